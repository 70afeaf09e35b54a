//! `vltava schema show`.

use clap::Args;
use serde_json::json;
use vltava_access::schema_calls::Call;
use vltava_access::schemas::{Deleted, Reference, SchemaKey, Stored, SubjectVersion, Version};
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;
use vltava_schemas::SchemaType;

use super::{listed_json, registry};
use crate::{ClientArgs, CommandError, output};

/// An object or an array stays on one line if it has at most so many bytes.
const LINE_BYTES_MAX: usize = 88;

/// `vltava schema show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Name of the subject. With --id, it only selects the context.
    #[arg(required_unless_present = "id")]
    subject: Option<String>,
    /// Show this version, even if it is deleted.
    #[arg(long, value_name = "N|latest", default_value = "latest", conflicts_with = "id")]
    version: Version,
    /// Show the schema with this id or GUID, and the versions that have it.
    #[arg(long, value_name = "ID", value_parser = key)]
    id: Option<SchemaKey>,
    /// Print only the text of the schema.
    #[arg(long, conflicts_with = "json")]
    text: bool,
    #[command(flatten)]
    client: ClientArgs,
}

fn key(text: &str) -> Result<SchemaKey, &'static str> {
    let guid = |_| text.parse().map(SchemaKey::Guid);
    text.parse().map(SchemaKey::Id).or_else(guid).map_err(|_| "expected a number or a GUID")
}

pub(super) async fn run(args: ShowArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let (subject, version) = (args.subject.unwrap_or_default(), args.version);
    let Stored { version, usages } = if let Some(key) = args.id {
        registry::call(&mut client, &Call::Schema { key, subject }).await?
    } else {
        let deleted = if version == Version::Latest { Deleted::Exclude } else { Deleted::Include };
        let call = Call::Version { subject, version, deleted };
        Stored { version: registry::call(&mut client, &call).await?, usages: Vec::new() }
    };
    let SubjectVersion { subject, version, id, guid, is_deleted, timestamp, definition } = version;
    if args.client.json {
        return output::json(&json!({
            "subject": subject, "version": version, "id": id, "guid": guid.to_string(),
            "type": definition.schema_type, "deleted": is_deleted, "timestamp": timestamp,
            "references": definition.references, "metadata": definition.metadata,
            "rule_set": definition.rule_set, "schema": definition.schema,
            "usages": args.id.map(|_| usages.iter().map(listed_json).collect::<Vec<_>>()),
        }));
    }
    if !args.text {
        let note = |is_deleted| if is_deleted { " (deleted)" } else { "" };
        output::line(&format!("{subject} v{version}{}", note(is_deleted)))?;
        for it in usages.iter().filter(|it| (&it.subject, it.version) != (&subject, version)) {
            output::line(&format!("also: {} v{}{}", it.subject, it.version, note(it.is_deleted)))?;
        }
        output::line(&format!("id: {id}"))?;
        output::line(&format!("guid: {guid}"))?;
        output::line(&format!("type: {}", definition.schema_type.name()))?;
        if let Some(timestamp) = timestamp {
            output::line(&format!("registered: {}", time::show(Timestamp(timestamp))))?;
        }
        for Reference { name, subject, version } in &definition.references {
            output::line(&format!("reference: {name}={subject}@{version}"))?;
        }
        output::line("")?;
    }
    match definition.schema_type {
        SchemaType::Protobuf => output::lines(definition.schema.trim_end()),
        // Escapes keep the schema the same.
        _ => output::lines(&output::escape_hidden(indented(&definition.schema))),
    }
}

/// Breaks the long objects and arrays of a JSON text into lines. Only white space changes.
fn indented(json: &str) -> String {
    let mut out = String::new();
    let mut depth = 0_usize;
    let break_line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.push_str(&"  ".repeat(depth.min(LINE_BYTES_MAX)));
    };
    // The end of the value that is being written on one line.
    let mut flat_until = 0;
    for (at, c, is_syntax) in characters(json) {
        let is_flat = at < flat_until;
        match c {
            _ if !is_syntax => out.push(c),
            _ if c.is_ascii_whitespace() => {}
            ':' => out.push_str(": "),
            ',' if is_flat => out.push_str(", "),
            ',' => {
                out.push(c);
                break_line(&mut out, depth);
            }
            '{' | '[' if !is_flat => {
                out.push(c);
                if let Some(length) = short_length(&json[at..]) {
                    flat_until = at + length;
                } else {
                    depth += 1;
                    break_line(&mut out, depth);
                }
            }
            '}' | ']' if !is_flat => {
                depth = depth.saturating_sub(1);
                break_line(&mut out, depth);
                out.push(c);
            }
            _ => out.push(c),
        }
    }
    out
}

/// The length of the object or array with which `json` begins, if it fits on a line.
fn short_length(json: &str) -> Option<usize> {
    let mut depth = 0;
    for (at, c, is_syntax) in characters(json).take_while(|(at, ..)| *at < LINE_BYTES_MAX) {
        match c {
            '{' | '[' if is_syntax => depth += 1,
            '}' | ']' if is_syntax && depth == 1 => return Some(at + 1),
            '}' | ']' if is_syntax => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Each character with its position, and whether it is outside of all strings.
fn characters(json: &str) -> impl Iterator<Item = (usize, char, bool)> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    json.char_indices().map(move |(at, c)| {
        is_in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        (at, c, !is_in_string)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_values_are_broken_into_lines() {
        assert_eq!(indented(r#"{"b":[1.50,{}],"a":"\\"}"#), r#"{"b": [1.50, {}], "a": "\\"}"#);
        let doc = r#"{, \"]: "#.repeat(12);
        let json = format!(r#"{{"doc":"{doc}","fields":[{{"name":"a"}}]}}"#);
        let expected =
            format!("{{\n  \"doc\": \"{doc}\",\n  \"fields\": [{{\"name\": \"a\"}}]\n}}");
        assert_eq!(indented(&json), expected);
    }
}
