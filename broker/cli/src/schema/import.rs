//! `vltava schema import`: copies another registry through its HTTP API.
//!
//! ```text
//! read all ─> compare with this registry ─> mode IMPORT ─> register ─> soft delete ─> levels and modes
//! ```
//!
//! Nothing is written if an id or a version has another schema here. Only the imported subjects enter the
//! mode `IMPORT`, so the others keep working. Every step can be repeated, and an import that was interrupted
//! is completed by the next one.

mod source;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{
    self, Config, Definition, Deleted, Listed, Mode, NewSchema, SchemaKey, Stored, SubjectVersion,
    names,
};
use vltava_client::Client;
use vltava_findings::text::plural;
use vltava_mirror::Selection;

use self::source::Source;
use super::fail_with;
use super::registry::{self, call, find};
use crate::progress::Progress;
use crate::{ClientArgs, CommandError, output};

/// The scope from which all contexts inherit.
const GLOBAL: &str = ":.__GLOBAL:";

/// `vltava schema import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// URL of the other registry.
    url: String,
    /// Settings for the other registry: a properties file with basic.auth.user.info and Kafka's ssl.* keys.
    #[arg(long, value_name = "FILE")]
    other_config: Option<PathBuf>,
    /// Copy only these subjects, and those that they refer to. A name may end with *.
    #[arg(long, value_delimiter = ',', value_name = "NAMES", default_value = "*")]
    subjects: Vec<String>,
    /// Only compare the two registries.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// A subject of the other registry.
#[derive(Debug, Default)]
struct Subject {
    versions: BTreeMap<i32, Version>,
    config: Option<Config>,
    mode: Option<Mode>,
}

#[derive(Debug)]
struct Version {
    id: u32,
    definition: Definition,
    is_deleted: bool,
}

type Subjects = BTreeMap<String, Subject>;
/// A version with its subject and its number.
type Entry<'a> = (&'a str, i32, &'a Version);

/// What this registry lacks.
#[derive(Default)]
struct Plan<'a> {
    /// Each comes after those that it refers to.
    register: Vec<Entry<'a>>,
    /// In the same order.
    delete: Vec<Entry<'a>>,
    conflicts: Vec<String>,
}

pub(super) async fn run(args: ImportArgs) -> Result<(), CommandError> {
    let timeout = Duration::from_millis(args.client.request_timeout);
    let source = Source::new(&args.url, args.other_config.as_deref(), timeout)?;
    let client = &mut args.client.connect().await?;
    let subjects = read(&source, &args).await?;
    let plan = Plan::new(client, &subjects).await?;
    if !plan.conflicts.is_empty() {
        let consequence = "nothing is imported; select other subjects with --subjects";
        return Err(fail_with(&plan.conflicts, consequence));
    }
    if !args.dry_run {
        let scopes = scopes(client, &source, &subjects).await?;
        let written = plan.write(client).await;
        // Also after a failure: no subject may stay in the mode IMPORT.
        let configured = configure(client, subjects.iter().chain(&scopes)).await;
        written.and(configured)?;
    }
    let versions: usize = subjects.values().map(|subject| subject.versions.len()).sum();
    let (new, deleted) = (plan.register.len(), plan.delete.len());
    if args.client.json {
        return output::json(&json!({
            "subjects": subjects.len(), "versions": versions, "new": new, "deleted": deleted,
            "imported": !args.dry_run,
        }));
    }
    output::line(&format!(
        "{} with {} {}: {new} new here, {deleted} soft deleted",
        plural(subjects.len(), "subject"),
        plural(versions, "version"),
        if args.dry_run { "would be imported" } else { "imported" }
    ))
}

/// Reads the selected subjects, and all that they refer to.
async fn read(source: &Source, args: &ImportArgs) -> Result<Subjects, CommandError> {
    let selection = Selection::new(&args.subjects, &[]);
    let all = source.subjects().await?;
    if let Some(name) = selection.named().find(|name| !all.contains(*name)) {
        return Err(CommandError::Failed(format!("{} has no subject {name}", args.url)));
    }
    let mut pending: BTreeSet<_> = all.into_iter().filter(|it| selection.contains(it)).collect();
    let mut progress = Progress::items(pending.len() as u64, "subjects");
    let mut subjects = Subjects::new();
    while let Some(name) = pending.pop_first() {
        let subject = source.subject(&name).await?;
        let referred = subject.versions.values().flat_map(|it| references(&name, it));
        pending
            .extend(referred.map(|it| it.0).filter(|it| *it != name && !subjects.contains_key(it)));
        subjects.insert(name, subject);
        progress.add(1);
    }
    Ok(subjects)
}

/// The subjects and numbers of the versions that a version of `subject` refers to.
fn references<'a>(
    subject: &'a str,
    version: &'a Version,
) -> impl Iterator<Item = (String, i32)> + 'a {
    let references = version.definition.references.iter();
    references.map(|it| (names::referenced(subject, &it.subject), it.version))
}

/// All versions, each after those that it refers to. A missing one is left for the registry to report.
fn in_order(subjects: &Subjects) -> Vec<Entry<'_>> {
    let entry = |(name, number): (String, i32)| {
        let (name, subject) = subjects.get_key_value(&name)?;
        Some((name.as_str(), number, subject.versions.get(&number)?))
    };
    let all = subjects.iter().flat_map(|(name, subject)| {
        subject.versions.iter().map(move |(number, version)| (name.as_str(), *number, version))
    });
    let mut ordered = Vec::new();
    let mut seen = HashSet::new();
    // With `true` once its references are above it.
    let mut stack: Vec<_> = all.rev().map(|entry| (entry, false)).collect();
    while let Some((next @ (name, number, version), is_ready)) = stack.pop() {
        if is_ready {
            ordered.push(next);
        } else if seen.insert((name, number)) {
            stack.push((next, true));
            stack.extend(references(name, version).filter_map(entry).map(|entry| (entry, false)));
        }
    }
    ordered
}

impl<'a> Plan<'a> {
    async fn new(client: &mut Client, subjects: &'a Subjects) -> Result<Self, CommandError> {
        let mut here = BTreeMap::new();
        for name in subjects.keys() {
            let versions = Call::Versions { subject: name.clone(), deleted: Deleted::Include };
            for listed in find::<Vec<Listed>>(client, &versions).await?.into_iter().flatten() {
                here.insert((name.as_str(), listed.version), listed);
            }
        }
        let mut plan = Self::default();
        for entry @ (name, number, version) in in_order(subjects) {
            let listed = here.get(&(name, number));
            let id = version.id;
            if let Some(Listed { id: other, .. }) = listed.filter(|it| it.id != id) {
                plan.conflicts
                    .push(format!("{name} v{number} has the id {id} there, but {other} here"));
            } else if let Some(other) = other_schema(client, name, version).await? {
                plan.conflicts.push(format!(
                    "{name} v{number} has the id {id}, which here is another schema: {} v{}",
                    other.subject, other.version
                ));
            }
            if listed.is_none() {
                plan.register.push(entry);
            }
            if version.is_deleted && listed.is_none_or(|it| !it.is_deleted) {
                plan.delete.push(entry);
            }
        }
        Ok(plan)
    }

    async fn write(&self, client: &mut Client) -> Result<(), CommandError> {
        let subjects: BTreeSet<_> =
            self.register.iter().chain(&self.delete).map(|it| it.0).collect();
        for name in subjects {
            let scope = Some(name.to_owned());
            call::<()>(client, &Call::SetMode { scope, mode: Mode::Import, is_forced: true })
                .await?;
        }
        let failed = |(name, number, _): Entry<'_>, error: &dyn std::fmt::Display| {
            CommandError::Failed(format!("the import has stopped at {name} v{number}: {error}"))
        };
        let mut progress = Progress::items(self.register.len() as u64, "versions");
        for &entry @ (name, number, version) in &self.register {
            let id = version.id;
            let definition = version.definition.clone();
            let schema =
                NewSchema { definition, id: Some(id), version: Some(number), normalize: false };
            let registered =
                call(client, &Call::Register { subject: name.to_owned(), schema }).await;
            let it: SubjectVersion = registered.map_err(|error| failed(entry, &error))?;
            if (it.id, it.version) != (id, number) {
                return Err(failed(
                    entry,
                    &format_args!("it has become v{}, with id {}", it.version, it.id),
                ));
            }
            progress.add(1);
        }
        // A version cannot be deleted before those that refer to it.
        for &entry @ (name, number, _) in self.delete.iter().rev() {
            let version = Some(schemas::Version::Number(number));
            let delete = Call::Delete { subject: name.to_owned(), version, is_permanent: false };
            call::<Vec<i32>>(client, &delete).await.map_err(|error| failed(entry, &error))?;
        }
        Ok(())
    }
}

/// A version of this registry that has the id of `version`, in the context of `subject`, but another schema.
async fn other_schema(
    client: &mut Client,
    subject: &str,
    version: &Version,
) -> Result<Option<SubjectVersion>, CommandError> {
    let by_id = Call::Schema { key: SchemaKey::Id(version.id), subject: subject.to_owned() };
    let Some(Stored { version: found, .. }) = find(client, &by_id).await? else { return Ok(None) };
    if names::context(&found.subject) != names::context(subject)
        || *found.definition == version.definition
    {
        return Ok(None);
    }
    // The other registry may print the same schema differently.
    let schema = version.definition.clone().into();
    let lookup = Call::Lookup { subject: found.subject.clone(), schema };
    let is_same = match call::<SubjectVersion>(client, &lookup).await {
        Err(CommandError::Registry(error)) if !error.is_retriable() => false,
        // A lookup without references also finds a schema that has some.
        same => {
            same?.guid == found.guid && found.definition.references == version.definition.references
        }
    };
    Ok((!is_same).then_some(found))
}

/// The settings of the contexts, that of the default one under an empty name. They are left out where they
/// would also apply to subjects that are not imported.
async fn scopes(
    client: &mut Client,
    source: &Source,
    subjects: &Subjects,
) -> Result<Subjects, CommandError> {
    let mut own = registry::subjects(client, Deleted::Exclude).await?;
    own.retain(|it| !subjects.contains_key(&it.subject));
    let scope_of = |subject: &str| names::scope_of(names::context(subject));
    let contexts = subjects.keys().map(|it| scope_of(it)).chain([Some(GLOBAL.to_owned())]);
    let mut scopes = Subjects::new();
    for context in contexts.collect::<BTreeSet<_>>() {
        let scope = context.as_deref();
        let is_global = context.as_deref() == Some(GLOBAL);
        let config = source.config(scope).await?;
        if !own.iter().any(|it| is_global || scope_of(&it.subject) == context) {
            let mode = match scope {
                Some(scope) if !is_global => source.mode(scope).await?,
                _ => None,
            };
            scopes.insert(
                context.unwrap_or_default(),
                Subject { config, mode, ..Subject::default() },
            );
        } else if let Some(there) = config.and_then(|it| it.compatibility_level) {
            let read = Call::Config { scope: scope.map(str::to_owned), is_inherited: true };
            let here = call::<Config>(client, &read).await?.compatibility_level.unwrap_or_default();
            if here != there {
                let scope = scope.unwrap_or("the registry");
                let here = here.name();
                let there = there.name();
                output::warn(&format!(
                    "the compatibility of {scope} is {there} there, but stays {here} here, because \
                     it has other subjects too"
                ));
            }
        }
    }
    Ok(scopes)
}

/// Sets the configuration and the mode of each scope, where they differ.
async fn configure(
    client: &mut Client,
    scopes: impl Iterator<Item = (&String, &Subject)>,
) -> Result<(), CommandError> {
    let mut result = Ok(());
    for (name, wanted) in scopes {
        let scope = Some(name.clone()).filter(|it| !it.is_empty());
        match configure_one(client, scope, wanted).await {
            Err(CommandError::Registry(error)) if !error.is_retriable() => {
                let error = format!("cannot copy the level and the mode of {name:?}: {error}");
                result = result.and(Err(CommandError::Failed(error)));
            }
            done => done?,
        }
    }
    result
}

async fn configure_one(
    client: &mut Client,
    scope: Option<String>,
    wanted: &Subject,
) -> Result<(), CommandError> {
    let scope = || scope.clone();
    let set_mode = |mode| Call::SetMode { scope: scope(), mode, is_forced: true };
    let old: Option<Mode> =
        find(client, &Call::Mode { scope: scope(), is_inherited: false }).await?;
    let config: Option<Config> =
        find(client, &Call::Config { scope: scope(), is_inherited: false }).await?;
    let mut mode = old;
    if let Some(wanted) = &wanted.config
        && config.is_none_or(|config| wanted.clone().over(&config) != config)
    {
        // A read-only subject rejects a new level.
        if scope().is_some() && old == Some(Mode::ReadOnly) {
            call::<()>(client, &set_mode(Mode::Import)).await?;
            mode = Some(Mode::Import);
        }
        call::<()>(client, &Call::SetConfig { scope: scope(), config: wanted.clone() }).await?;
    }
    // A mode that was set only here stays.
    let kept = old.filter(|old| *old != Mode::Import || scope().is_none());
    match wanted.mode.or(kept) {
        same if same == mode => Ok(()),
        Some(mode) => call(client, &set_mode(mode)).await,
        None => find::<Mode>(client, &Call::DeleteMode { scope: scope() }).await.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use vltava_access::schemas::Reference;

    use super::*;

    #[test]
    fn each_version_comes_once_and_after_those_that_it_refers_to() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for _ in 0..200 {
            let names = ["a", "b", ":.eu:a", ":.eu:c"];
            let mut all: Vec<_> =
                names.iter().flat_map(|name| [1, 2, 5].map(|it| (*name, it))).collect();
            all.shuffle(&mut rng);
            let mut subjects = Subjects::new();
            let mut edges = Vec::new();
            for (at, &(name, number)) in all.iter().enumerate() {
                let mut definition = Definition::default();
                for &(other, version) in all[..at].iter().filter(|_| rng.random_bool(0.2)) {
                    let subject = match (name.starts_with(':'), other.strip_prefix(":.eu:")) {
                        (true, Some(plain)) => plain.to_owned(),
                        (true, None) => format!(":.:{other}"),
                        (false, _) => other.to_owned(),
                    };
                    definition.references.push(Reference { name: String::new(), subject, version });
                    edges.push(((other, version), (name, number)));
                }
                let version = Version { id: 0, definition, is_deleted: false };
                subjects.entry(name.to_owned()).or_default().versions.insert(number, version);
            }
            let ordered: Vec<_> = in_order(&subjects).into_iter().map(|it| (it.0, it.1)).collect();
            let place = |wanted| ordered.iter().position(|it| *it == wanted).unwrap();
            assert_eq!(ordered.len(), all.len());
            assert!(edges.into_iter().all(|(first, then)| place(first) < place(then)));
        }
    }
}
