//! `vltava schema delete`.
//!
//! A permanent deletion cannot be undone: the same schema would get a new id, and records have the old one.
//! So the command first names the ids that would be lost, and the topics that may have records with them.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{Deleted, Listed, RegistryError, SchemaKey, Stored, Version, names};
use vltava_client::{Client, ClientError, EARLIEST, LATEST};
use vltava_findings::text::plain_list;

use super::{numbered, registry};
use crate::{ClientArgs, CommandError, output};

/// `vltava schema delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Name of the subject.
    subject: String,
    /// Delete only this version.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Also remove the schemas that no other version has. Records with these schemas can no longer be
    /// decoded.
    #[arg(long)]
    permanent: bool,
    /// Confirm that these schemas are no longer needed.
    #[arg(long, requires = "permanent")]
    yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: DeleteArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let (subject, version) = (&args.subject, args.version.map(Version::Number));
    let delete = |is_permanent| Call::Delete { subject: subject.clone(), version, is_permanent };
    let mut lost = BTreeSet::new();
    if args.permanent {
        let versions = selected(&mut client, &args).await?;
        lost = lost_ids(&mut client, &versions).await?;
        if !lost.is_empty() && !args.yes {
            return Err(CommandError::Failed(format!(
                "nothing is deleted: records with the {} could never be read again. {}. To delete \
                 them anyway, add --yes",
                numbered("schema id", &lost),
                topics_at_risk(&mut client, subject).await?
            )));
        }
        if versions.iter().any(|it| !it.is_deleted) {
            registry::call::<Vec<i32>>(&mut client, &delete(false)).await?;
        }
    }
    let deleted: Vec<i32> = registry::call(&mut client, &delete(args.permanent)).await?;
    if args.client.json {
        return output::json(&json!({
            "subject": subject, "versions": deleted, "permanent": args.permanent, "removed_ids": lost,
        }));
    }
    let effect = match (args.permanent, lost.is_empty()) {
        (false, _) => "; records stay readable".to_owned(),
        (true, true) => " permanently; other versions have the same schemas".to_owned(),
        (true, false) => format!(" permanently, with the {}", numbered("schema id", &lost)),
    };
    output::line(&format!("{} of {subject} deleted{effect}", numbered("version", deleted)))
}

/// The versions to delete, including those that are soft deleted.
async fn selected(client: &mut Client, args: &DeleteArgs) -> Result<Vec<Listed>, CommandError> {
    let call = Call::Versions { subject: args.subject.clone(), deleted: Deleted::Include };
    let mut versions: Vec<Listed> = registry::call(client, &call).await?;
    if let Some(number) = args.version {
        versions.retain(|it| it.version == number);
        if versions.is_empty() {
            return Err(RegistryError::VersionNotFound(number).into());
        }
    }
    Ok(versions)
}

/// The ids that only these versions have, as far as the user may see other subjects.
async fn lost_ids(client: &mut Client, versions: &[Listed]) -> Result<BTreeSet<u32>, CommandError> {
    let is_selected = |usage: &Listed| {
        versions.iter().any(|it| (&it.subject, it.version) == (&usage.subject, usage.version))
    };
    let mut lost = BTreeSet::new();
    for Listed { subject, id, .. } in versions {
        let call = Call::Schema { key: SchemaKey::Id(*id), subject: subject.clone() };
        if registry::call::<Stored>(client, &call).await?.usages.iter().all(is_selected) {
            lost.insert(*id);
        }
    }
    Ok(lost)
}

/// A sentence on the topics that may have records with the schemas of a subject.
async fn topics_at_risk(client: &mut Client, subject: &str) -> Result<String, ClientError> {
    let mut topics = client.cluster(None, false).await?.topics;
    topics.retain(|topic| is_named_after(subject, &topic.name));
    if topics.is_empty() {
        return Ok(
            "The subject is named after no topic, so any topic may have such records".to_owned()
        );
    }
    let mut named = Vec::new();
    for topic in &topics {
        let partitions: Vec<_> = topic.partitions.iter().map(|it| it.index).collect();
        let starts = client.list_offsets(topic, &partitions, EARLIEST).await;
        let ends = client.list_offsets(topic, &partitions, LATEST).await;
        let is_empty = matches!((starts, ends), (Ok(starts), Ok(ends)) if starts == ends);
        named.push(format!("{}{}", topic.name, if is_empty { " (empty now)" } else { "" }));
    }
    Ok(format!(
        "Such records may be in {}, and wherever records were copied from there",
        plain_list(&named)
    ))
}

/// Whether a subject name strategy can give `subject` for this topic. The name of a type has no hyphen.
fn is_named_after(subject: &str, topic: &str) -> bool {
    names::unqualified(subject).rsplit_once('-').is_some_and(|(name, _)| name == topic)
}
