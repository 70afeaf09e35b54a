//! Compares results whose rows are JSON objects, in any order.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The query for PostgreSQL that returns the rows of `query` as JSON.
pub(super) fn as_json(query: &str) -> String {
    format!("SELECT to_jsonb(q)::text FROM ({query}) q")
}

/// Compares all digits but trailing zeros, because PostgreSQL returns any one of `1.0` and `1.00`.
pub(crate) fn compare_with_postgres(found: &[String], expected: &[String]) -> Result<(), String> {
    let [found, expected] =
        [found, expected].map(|rows| rows.iter().map(|row| normalized(row)).collect::<Vec<_>>());
    compare("PostgreSQL", &found, &expected)
}

fn normalized(row: &str) -> String {
    let row: BTreeMap<String, &RawValue> = serde_json::from_str(row).unwrap();
    let columns =
        row.iter().map(|(name, value)| format!("{name}={}", without_trailing_zeros(value.get())));
    columns.collect::<Vec<_>>().join(" ")
}

pub(super) fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Compares the rows of a pipeline with those of `other`, byte for byte.
pub(super) fn compare(other: &str, found: &[String], expected: &[String]) -> Result<(), String> {
    let mut weights = BTreeMap::<&str, i64>::new();
    for (rows, weight) in [(found, 1), (expected, -1)] {
        for row in rows {
            *weights.entry(row).or_default() += weight;
        }
    }
    let different = weights.iter().filter(|(_, weight)| **weight != 0).take(6);
    let lines: Vec<_> = different.map(|(row, weight)| format!("  {weight:+} {row}")).collect();
    if lines.is_empty() {
        return Ok(());
    }
    Err(format!("the pipeline (+) differs from {other} (-):\n{}", lines.join("\n")))
}
