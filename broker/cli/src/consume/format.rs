//! The output formats of `vltava consume`.

use std::borrow::Cow;
use std::io::{IsTerminal, Write};
use std::str::FromStr;

use serde::Serialize;
use serde_json::value::RawValue;
use vltava_client::ConsumedRecord;
use vltava_findings::text::printable;
use vltava_metadata::shell::is_hidden;

use crate::output::{Data, escape_hidden};
use crate::schema::registry::UsedSchema;

/// A record to print. A key or a value that has a schema is JSON.
pub(super) struct Shown {
    pub(super) record: ConsumedRecord,
    pub(super) key_schema: Option<UsedSchema>,
    pub(super) value_schema: Option<UsedSchema>,
}

impl From<ConsumedRecord> for Shown {
    fn from(record: ConsumedRecord) -> Self {
        Self { record, key_schema: None, value_schema: None }
    }
}

/// How records are printed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Json,
    Parts(Vec<Part>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Text(String),
    Key,
    Value,
    Offset,
    Partition,
    Timestamp,
    Headers,
    Schema,
}

impl FromStr for Format {
    type Err = String;

    fn from_str(format: &str) -> Result<Self, String> {
        if format == "json" {
            return Ok(Self::Json);
        }
        let mut parts = Vec::new();
        let mut plain = String::new();
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            let part = match (c, c == '%' || c == '\\') {
                (c, false) => {
                    plain.push(c);
                    continue;
                }
                (escape, true) => match (escape, chars.next()) {
                    ('%', Some('k')) => Part::Key,
                    ('%', Some('v')) => Part::Value,
                    ('%', Some('o')) => Part::Offset,
                    ('%', Some('p')) => Part::Partition,
                    ('%', Some('t')) => Part::Timestamp,
                    ('%', Some('h')) => Part::Headers,
                    ('%', Some('s')) => Part::Schema,
                    (escape, Some(c)) => {
                        plain.push(literal(escape, c)?);
                        continue;
                    }
                    (escape, None) => return Err(format!("incomplete {escape} at the end")),
                },
            };
            if !plain.is_empty() {
                parts.push(Part::Text(std::mem::take(&mut plain)));
            }
            parts.push(part);
        }
        if !plain.ends_with('\n') {
            plain.push('\n');
        }
        parts.push(Part::Text(plain));
        Ok(Self::Parts(parts))
    }
}

fn literal(escape: char, c: char) -> Result<char, String> {
    match (escape, c) {
        ('%', '%') => Ok('%'),
        ('\\', 'n') => Ok('\n'),
        ('\\', 't') => Ok('\t'),
        ('\\', '\\') => Ok('\\'),
        _ => Err(format!("unknown {escape}{c}")),
    }
}

/// Prints records and flushes, so that they appear at once. A pipe or a file gets their exact bytes.
pub(super) fn print(records: &[Shown], format: &Format) -> std::io::Result<()> {
    let is_terminal = std::io::stdout().is_terminal();
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for record in records {
        match format {
            Format::Json => writeln!(out, "{}", RecordJson::of(record).text())?,
            Format::Parts(parts) => {
                for part in parts {
                    write_part(&mut out, part, record, is_terminal)?;
                }
            }
        }
    }
    out.flush()
}

fn write_part(
    out: &mut impl Write,
    part: &Part,
    Shown { record, value_schema, .. }: &Shown,
    is_terminal: bool,
) -> std::io::Result<()> {
    let shown = |bytes| if is_terminal { for_terminal(bytes) } else { Cow::Borrowed(bytes) };
    match part {
        Part::Text(text) => out.write_all(text.as_bytes()),
        Part::Key => out.write_all(&shown(record.key.as_deref().unwrap_or_default())),
        Part::Value => out.write_all(&shown(record.value.as_deref().unwrap_or_default())),
        Part::Offset => write!(out, "{}", record.offset),
        Part::Partition => write!(out, "{}", record.partition),
        Part::Timestamp => write!(out, "{}", record.timestamp),
        Part::Schema => {
            value_schema.iter().try_for_each(|it| write!(out, "{}", printable(&it.to_string())))
        }
        Part::Headers => {
            for (place, (key, value)) in record.headers.iter().enumerate() {
                if place > 0 {
                    out.write_all(b",")?;
                }
                out.write_all(&shown(key))?;
                out.write_all(b"=")?;
                out.write_all(&shown(value.as_deref().unwrap_or_default()))?;
            }
            Ok(())
        }
    }
}

/// Replaces what could control a terminal. Newlines and tabs stay, because values are often documents.
fn for_terminal(bytes: &[u8]) -> Cow<'_, [u8]> {
    let is_replaced = |c: char| is_hidden(c) && !matches!(c, '\n' | '\t');
    String::from_utf8_lossy(bytes).replace(is_replaced, "\u{fffd}").into_bytes().into()
}

/// A record in `--format json`. The fields are sorted, as in all JSON of the commands.
#[derive(Serialize)]
struct RecordJson<'a> {
    headers: Vec<(Data<'a>, Option<Data<'a>>)>,
    key: Option<Content<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema: Option<&'a UsedSchema>,
    offset: i64,
    partition: i32,
    timestamp: i64,
    value: Option<Content<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema: Option<&'a UsedSchema>,
}

/// A key or a value.
#[derive(Serialize)]
#[serde(untagged)]
enum Content<'a> {
    Decoded(&'a RawValue),
    Plain(Data<'a>),
}

impl<'a> Content<'a> {
    fn of(bytes: &'a [u8], is_decoded: bool) -> Self {
        let json = is_decoded.then(|| serde_json::from_slice(bytes).ok()).flatten();
        json.map_or_else(|| Self::Plain(Data::of(bytes)), Self::Decoded)
    }
}

impl<'a> RecordJson<'a> {
    fn of(Shown { record, key_schema, value_schema }: &'a Shown) -> Self {
        let headers = record.headers.iter();
        let headers = headers.map(|(key, value)| (Data::of(key), value.as_deref().map(Data::of)));
        Self {
            headers: headers.collect(),
            key: record.key.as_deref().map(|key| Content::of(key, key_schema.is_some())),
            key_schema: key_schema.as_ref(),
            offset: record.offset.0,
            partition: record.partition.0,
            timestamp: record.timestamp.0,
            value: record.value.as_deref().map(|value| Content::of(value, value_schema.is_some())),
            value_schema: value_schema.as_ref(),
        }
    }

    /// Unlike [`crate::output::json_text`], it keeps the digits and the order of a decoded value.
    fn text(&self) -> String {
        escape_hidden(serde_json::to_string(self).expect("it has no maps"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

    use super::*;
    use crate::output::to_json;

    fn record() -> ConsumedRecord {
        ConsumedRecord {
            partition: PartitionIndex(2),
            offset: Offset(17),
            timestamp: Timestamp(99),
            key: Some(b"k".to_vec()),
            value: None,
            headers: vec![(b"a".to_vec(), Some(b"1".to_vec())), (b"b".to_vec(), None)],
        }
    }

    #[test]
    fn placeholders_are_replaced_by_fields_of_the_record() {
        let check = |format: &str, expected: Result<&str, &str>| {
            let printed = format.parse::<Format>().map(|format| {
                let Format::Parts(parts) = format else { panic!("{format:?}") };
                let mut out = Vec::new();
                for part in &parts {
                    write_part(&mut out, part, &record().into(), false).unwrap();
                }
                String::from_utf8(out).unwrap()
            });
            assert_eq!(printed.as_deref().map_err(String::as_str), expected, "{format}");
        };
        check("%p:%o %t %k=%v [%h]", Ok("2:17 99 k= [a=1,b=]\n"));
        check("100%% %k\\t\\n", Ok("100% k\t\n"));
        check("", Ok("\n"));
        check("%x", Err("unknown %x"));
        check("%", Err("incomplete % at the end"));
        check("\\q", Err("unknown \\q"));
        assert_eq!("json".parse(), Ok(Format::Json));
    }

    #[test]
    fn control_characters_are_replaced_only_for_a_terminal() {
        let bytes = b"\x1b[2J\r\x9b\n\t".to_vec();
        let (key, value) = (Some(bytes.clone()), Some(bytes.clone()));
        let headers = vec![(bytes.clone(), None)];
        let record = Shown::from(ConsumedRecord { key, value, headers, ..record() });
        for part in [Part::Key, Part::Value, Part::Headers] {
            let mut piped = Vec::new();
            let mut shown = Vec::new();
            write_part(&mut piped, &part, &record, false).unwrap();
            write_part(&mut shown, &part, &record, true).unwrap();
            assert!(piped.starts_with(&bytes), "{part:?}");
            assert!(shown.starts_with("\u{fffd}[2J\u{fffd}\u{fffd}\n\t".as_bytes()), "{part:?}");
        }
    }

    #[test]
    fn missing_values_are_null_in_json() {
        let json = to_json(&RecordJson::of(&record().into()));
        assert_eq!(json["value"], Value::Null);
        assert_eq!(json["headers"], json!([["a", "1"], ["b", null]]));
    }

    #[test]
    fn decoded_value_is_embedded_in_json_with_all_its_digits() {
        let value = r#"{"z":12345678901234567890.10,"a":1}"#;
        let record = ConsumedRecord { value: Some(value.into()), headers: Vec::new(), ..record() };
        let value_schema = Some(UsedSchema {
            id: 4,
            subject: "s".to_owned(),
            version: 3,
            ..UsedSchema::default()
        });
        let text = RecordJson::of(&Shown { value_schema, ..record.into() }).text();
        let end =
            format!(r#""value":{value},"value_schema":{{"id":4,"subject":"s","version":3}}}}"#);
        assert!(text.ends_with(&end) && text.contains(r#""key":"k","offset""#), "{text}");
    }
}
