//! Rows as lists of fields, for tables, JSON lines and comparisons. Values stay JSON texts, so that numbers
//! keep all their digits.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;
use vltava_sql::run::Row;

use crate::{CommandError, output};

/// The fields of a row, in order. Each value is JSON without spaces.
#[derive(Clone, Debug, Default)]
pub(super) struct Fields(pub(super) Vec<(String, String)>);

impl Fields {
    /// The fields of the value. Those of a pipeline's result start with `_topic` and `_key`, and a deletion
    /// is `_key` and `_deleted`.
    pub(super) fn of(row: &Row) -> Self {
        let text =
            |name: &str, text: Option<&str>| (name.to_owned(), Value::from(text).to_string());
        let mut fields = Vec::from_iter(row.topic.as_deref().map(|it| text("_topic", Some(it))));
        if row.topic.is_some() || row.value.is_none() {
            fields.push(text("_key", row.key.as_deref()));
        }
        match row.value.as_deref().map(RawValue::get) {
            None => fields.push(("_deleted".to_owned(), "true".to_owned())),
            Some(json) => match serde_json::from_str(json) {
                Ok(Self(own)) => fields.extend(own),
                Err(_) => fields.push(("_value".to_owned(), compact_text(json))),
            },
        }
        Self(fields)
    }

    /// The value of a field for people: a string without its quotes, anything else as JSON.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        let (_, json) = self.0.iter().find(|(known, _)| known == name)?;
        Some(serde_json::from_str(json).unwrap_or_else(|_| json.clone()))
    }

    /// A JSON object on one line, which is safe to print.
    pub(super) fn json(&self) -> String {
        let field =
            |(name, json): &(String, String)| format!("{}:{json}", Value::from(name.as_str()));
        let fields: Vec<String> = self.0.iter().map(field).collect();
        output::escape_hidden(format!("{{{}}}", fields.join(",")))
    }

    /// The same for all orders of the fields.
    fn sorted_json(mut self) -> String {
        self.0.sort_unstable();
        self.json()
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            self.0.push((name, compact_text(value.get())));
        }
        Ok(self)
    }
}

fn compact_text(json: &str) -> String {
    let mut out = Vec::new();
    vltava_schemas::scan::compact(json.as_bytes(), &mut out);
    String::from_utf8(out).expect("only ASCII bytes were removed")
}

/// Compares rows with those of a file, in any order.
#[derive(Debug)]
pub(super) struct Expected {
    /// For each row, how much more often it is expected than it was found.
    balance: BTreeMap<String, i64>,
}

impl Expected {
    pub(super) fn parse(path: &Path, text: &str) -> Result<Self, CommandError> {
        let mut balance = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            let fields: Fields = serde_json::from_str(line).map_err(|_| {
                CommandError::Failed(format!(
                    "{}, line {number}: not a JSON object",
                    path.display()
                ))
            })?;
            *balance.entry(fields.sorted_json()).or_default() += 1;
        }
        Ok(Self { balance })
    }

    pub(super) fn found(&mut self, row: Fields) {
        *self.balance.entry(row.sorted_json()).or_default() -= 1;
    }

    /// A line for each row that is missing or unexpected.
    pub(super) fn differences(&self) -> Vec<String> {
        let lines = self.balance.iter().flat_map(|(row, balance)| {
            let kind = if *balance > 0 { "missing:   " } else { "unexpected:" };
            (0..balance.abs()).map(move |_| format!("{kind} {row}"))
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(topic: Option<&str>, value: Option<&str>) -> Fields {
        let value = value.map(|json| RawValue::from_string(json.to_owned()).unwrap());
        Fields::of(&Row {
            topic: topic.map(str::to_owned),
            key: Some("k".into()),
            time: 0,
            headers: Vec::new(),
            value,
        })
    }

    #[test]
    fn json_keeps_digits_and_order_and_escapes_hidden_characters() {
        for (topic, value, json) in [
            (
                None,
                Some(r#"{"b": 12345678901234567.80, "a": [1, " \" \\", 2]}"#),
                r#"{"b":12345678901234567.80,"a":[1," \" \\",2]}"#,
            ),
            (None, Some("{\"\u{9b}\":\"\u{202e}\"}"), r#"{"\u009b":"\u202e"}"#),
            (None, Some("[1,\n2]"), r#"{"_value":[1,2]}"#),
            (None, None, r#"{"_key":"k","_deleted":true}"#),
            (Some("t"), Some(r#"{"a":1}"#), r#"{"_topic":"t","_key":"k","a":1}"#),
        ] {
            assert_eq!(fields(topic, value).json(), json);
        }
    }

    #[test]
    fn comparison_ignores_order_and_counts_repeated_rows() {
        let text = "{\"a\": 2}\n\n{\"b\":1,\"a\":1}\n{\"a\":2}\n";
        let mut expected = Expected::parse(Path::new("f"), text).unwrap();
        for row in [r#"{"a":1,"b":1}"#, r#"{"a":2}"#, r#"{"a":3}"#] {
            expected.found(fields(None, Some(row)));
        }
        assert_eq!(expected.differences(), [r#"missing:    {"a":2}"#, r#"unexpected: {"a":3}"#]);
        let error = Expected::parse(Path::new("f"), "{}\n[]").unwrap_err();
        assert_eq!(error.to_string(), "f, line 2: not a JSON object");
    }
}
