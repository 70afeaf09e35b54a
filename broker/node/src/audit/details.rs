//! Limits the size of an event's details, which come from a client.

use serde_json::{Map, Value};
use vltava_metadata::audit::Outcome;
use vltava_metadata::decide::statements::TEXT_BYTES_MAX;

/// The most members of objects and items of lists in the details of an event.
const VALUES_MAX: usize = 1024;
/// What remains of a text even after the budget is used up. So a long one cannot hide those after it.
const TEXT_BYTES_MIN: usize = 64;
/// The longest key: that is the longest name of a topic.
const KEY_BYTES_MAX: usize = 255;

struct Budget {
    /// Members of objects and items of lists.
    values: usize,
    text_bytes: usize,
    is_exceeded: bool,
}

/// Shortens details, and marks them with `"truncated": true` if it does. Anybody can cause an attempt that is
/// rejected, so these keep less.
pub fn limited(details: Map<String, Value>, result: Outcome) -> Map<String, Value> {
    let (values, text_bytes) = match result {
        // A text gets half of what is left, and that of a pipeline must fit.
        Outcome::Ok | Outcome::Unknown => (VALUES_MAX, 2 * (TEXT_BYTES_MAX + KEY_BYTES_MAX)),
        Outcome::Denied | Outcome::Failed => (16, 1 << 10),
    };
    let mut budget = Budget { values, text_bytes, is_exceeded: false };
    let mut details = budget.object(details);
    if budget.is_exceeded {
        details.insert("truncated".to_owned(), true.into());
    }
    details
}

/// The members of an object, without those that are null or empty.
pub fn members(details: Value) -> Map<String, Value> {
    let Value::Object(mut members) = details else { return Map::new() };
    members.retain(|_, value| match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    });
    members
}

impl Budget {
    fn value(&mut self, value: Value) -> Option<Value> {
        self.is_exceeded |= self.values == 0;
        self.values = self.values.checked_sub(1)?;
        Some(match value {
            Value::String(text) => self.text(text, usize::MAX).into(),
            Value::Array(items) => items.into_iter().map_while(|item| self.value(item)).collect(),
            Value::Object(members) => self.object(members).into(),
            other => other,
        })
    }

    fn object(&mut self, members: Map<String, Value>) -> Map<String, Value> {
        let member = |(key, value)| Some((self.text(key, KEY_BYTES_MAX), self.value(value)?));
        members.into_iter().map_while(member).collect()
    }

    fn text(&mut self, text: String, bytes_max: usize) -> String {
        let bytes_max = bytes_max.min(TEXT_BYTES_MIN.max(self.text_bytes / 2));
        self.text_bytes = self.text_bytes.saturating_sub(text.len().min(bytes_max));
        if text.len() <= bytes_max {
            return text;
        }
        self.is_exceeded = true;
        format!("{}…", &text[..text.floor_char_boundary(bytes_max)])
    }
}

/// A detail that lists the entries of a request. It takes only one more than an event can keep, which
/// marks the event as truncated: a description can be a hundred times as large as its entry.
pub fn list(items: impl IntoIterator<Item = impl Into<Value>>) -> Value {
    items.into_iter().take(VALUES_MAX + 1).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn limit(details: Value, result: Outcome) -> Value {
        let Value::Object(details) = details else { panic!("an object") };
        limited(details, result).into()
    }

    #[test]
    fn ordinary_details_are_unchanged() {
        let statement = json!({ "statement": "x".repeat(TEXT_BYTES_MAX) });
        assert_eq!(limit(statement.clone(), Outcome::Ok), statement);
        let details = json!({"set": {"retention.ms": "5"}, "nodes": [1, 2], "replace": true});
        assert_eq!(limit(details.clone(), Outcome::Denied), details);
    }

    #[test]
    fn long_texts_do_not_hide_later_ones() {
        let mut texts = vec!["ř".repeat(100_000); 30];
        texts.push("last".to_owned());
        let limited = limit(json!({ "texts": texts }), Outcome::Ok);
        assert_eq!((&limited["texts"][30], &limited["truncated"]), (&json!("last"), &json!(true)));
        assert!(limited.to_string().len() < 135_000);
    }

    #[test]
    fn endless_list_is_truncated() {
        let limited = limit(json!({ "items": list(0..) }), Outcome::Ok);
        let items: Vec<_> = (0..VALUES_MAX - 1).collect();
        assert_eq!(limited, json!({"items": items, "truncated": true}));
    }

    #[test]
    fn rejected_attempt_keeps_few_values() {
        let limited = limit(json!({"items": vec![7; 1000]}), Outcome::Denied);
        assert_eq!(limited, json!({"items": vec![7; 15], "truncated": true}));
    }
}
