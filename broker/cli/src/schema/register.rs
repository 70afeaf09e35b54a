//! `vltava schema check` and `vltava schema register`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{
    Compatibility, Definition, Deleted, Listed, NewSchema, Reference, RegistryError,
    SubjectVersion, Version,
};
use vltava_schemas::limits::MAX_SCHEMA_BYTES;
use vltava_schemas::{SchemaError, SchemaType};

use super::{fail_with, registry};
use crate::{ClientArgs, CommandError, output};

/// `vltava schema register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Name of the subject.
    subject: String,
    /// The file with the schema, or - for standard input.
    file: PathBuf,
    /// Format of the schema. By default, the extension of the file determines it: avsc, json or proto.
    #[arg(long = "type", value_name = "avro|json|protobuf", value_parser = schema_type)]
    schema_type: Option<SchemaType>,
    /// A schema that this one imports under NAME; by default its latest version. Can be repeated.
    #[arg(long = "reference", value_name = "NAME=SUBJECT[@VERSION]", value_parser = reference)]
    references: Vec<Reference>,
    /// Normalize the text, so that the order of its properties does not matter.
    #[arg(long)]
    normalize: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// `vltava schema check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Compare the schema with this version only. By default, the compatibility level of the subject selects
    /// the versions.
    #[arg(long, value_name = "N|latest")]
    version: Option<Version>,
    #[command(flatten)]
    schema: RegisterArgs,
}

fn schema_type(text: &str) -> Result<SchemaType, &'static str> {
    SchemaType::from_name(text).ok_or("expected avro, json or protobuf")
}

fn reference(text: &str) -> Result<Reference, &'static str> {
    let (name, target) = text.split_once('=').ok_or("expected NAME=SUBJECT[@VERSION]")?;
    let numbered =
        target.rsplit_once('@').and_then(|(subject, it)| Some((subject, it.parse().ok()?)));
    let (subject, version) = match numbered {
        Some((subject, Version::Number(number))) => (subject, number),
        Some((subject, Version::Latest)) => (subject, -1),
        None => (target, -1),
    };
    Ok(Reference { name: name.to_owned(), subject: subject.to_owned(), version })
}

impl RegisterArgs {
    fn read(&self) -> Result<NewSchema, CommandError> {
        let what = self.file.display().to_string();
        let schema_type = match (self.schema_type, self.file.extension().and_then(|it| it.to_str()))
        {
            (Some(schema_type), _) => schema_type,
            (None, Some("avsc")) => SchemaType::Avro,
            (None, Some("json")) => SchemaType::Json,
            (None, Some("proto")) => SchemaType::Protobuf,
            _ => {
                return Err(CommandError::Usage(format!(
                    "{what} needs --type: avro, json or protobuf"
                )));
            }
        };
        let text = read_text(&self.file).map_err(|error| CommandError::Io { what, error })?;
        let references = self.references.clone();
        let definition = Definition { references, ..Definition::new(schema_type, text) };
        Ok(NewSchema { normalize: self.normalize, ..definition.into() })
    }
}

#[allow(clippy::disallowed_methods, reason = "a file of the user's, not of the broker's")]
fn read_text(path: &Path) -> std::io::Result<String> {
    let input: Box<dyn Read> =
        if path == "-" { Box::new(std::io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    if input.take(MAX_SCHEMA_BYTES as u64 + 1).read_to_end(&mut bytes)? > MAX_SCHEMA_BYTES {
        return Err(std::io::Error::other(SchemaError::TooLarge));
    }
    let text = String::from_utf8(bytes).map_err(std::io::Error::other)?;
    // The registry would take an empty text for that of the latest version.
    if text.trim().is_empty() {
        return Err(std::io::Error::other("there is no schema in it"));
    }
    Ok(text)
}

pub(super) async fn check(
    CheckArgs { version, schema: args }: CheckArgs,
) -> Result<(), CommandError> {
    let subject = args.subject.clone();
    let schema = args.read()?;
    let mut client = args.client.connect().await?;
    let call = Call::Check { subject, schema, with: version };
    let Compatibility { problems, warnings } = registry::call(&mut client, &call).await?;
    if args.client.json {
        let is_compatible = problems.is_empty();
        output::json(
            &json!({ "compatible": is_compatible, "problems": problems, "warnings": warnings }),
        )?;
        return if is_compatible { Ok(()) } else { Err(CommandError::Reported) };
    }
    warn_of(&warnings);
    if !problems.is_empty() {
        return Err(incompatible(&args.subject, &problems));
    }
    // A misspelled subject must not look like a passed check.
    let versions = Call::Versions { subject: args.subject.clone(), deleted: Deleted::Exclude };
    if registry::find::<Vec<Listed>>(&mut client, &versions).await?.is_none() {
        return output::line(&format!(
            "the schema is valid; {} has no version to compare it with",
            args.subject
        ));
    }
    output::line(&format!("the schema is compatible with {}", args.subject))
}

pub(super) async fn register(args: RegisterArgs) -> Result<(), CommandError> {
    let subject = args.subject.clone();
    let schema = args.read()?;
    let mut client = args.client.connect().await?;
    // Only a check has warnings. If it is rejected, the registration gives the reason, or needs no check.
    let check = Call::Check { subject: subject.clone(), schema: schema.clone(), with: None };
    let warnings = match registry::call::<Compatibility>(&mut client, &check).await {
        Err(CommandError::Registry(error)) if !error.is_retriable() => Vec::new(),
        checked => checked?.warnings,
    };
    let registered = match registry::call(&mut client, &Call::Register { subject, schema }).await {
        Err(CommandError::Registry(RegistryError::Incompatible { subject, problems })) => {
            return Err(incompatible(&subject, &problems));
        }
        registered => registered?,
    };
    let SubjectVersion { subject, version, id, guid, .. } = registered;
    if args.client.json {
        return output::json(&json!({
            "subject": subject, "version": version, "id": id, "guid": guid.to_string(),
            "warnings": warnings,
        }));
    }
    warn_of(&warnings);
    output::line(&format!("{subject} v{version} has the schema, with id {id}"))
}

fn warn_of(warnings: &[String]) {
    for warning in warnings {
        output::warn(&format!("warning: {warning}"));
    }
}

fn incompatible(subject: &str, problems: &[String]) -> CommandError {
    fail_with(problems, &format!("the schema is not compatible with {subject}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_without_a_version_is_to_the_latest() {
        for (text, subject, version) in [
            ("a=s@2", "s", 2),
            ("a=:.eu:s", ":.eu:s", -1),
            ("a=s@x", "s@x", -1),
            ("a=s@latest", "s", -1),
        ] {
            let found = reference(text).unwrap();
            assert_eq!((&*found.name, &*found.subject, found.version), ("a", subject, version));
        }
        assert!(reference("s@2").is_err());
    }
}
