//! Compares the results of a query: all records of a stream in any order, or the final rows of a table.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;

use serde_json::value::RawValue;

use super::input::Input;
use crate::compare::contents::read_each;
use crate::error::{BenchError, foreign};

/// Averages are compared without their fractions, because Flink's average of integers is an integer.
const AVERAGES: [&str; 2] = ["average", "avg_price"];
/// The rankings in which bids can tie, with the columns that are equal whichever of these bids wins.
const TIES: [(&str, [&str; 3]); 2] =
    [("q18", ["auction", "bidder", "dateTime"]), ("q19", ["auction", "price", "place"])];

pub(super) struct Rows {
    /// The number of records in the topic, including the interim rows of a table.
    pub(super) records: u64,
    /// The rows in their canonical form, sorted.
    pub(super) sorted: Vec<String>,
}

impl Rows {
    pub(super) fn read(
        address: SocketAddr,
        topic: (&str, i32),
        is_table: bool,
    ) -> Result<Self, BenchError> {
        let mut records = 0;
        let mut stream = Vec::new();
        let mut table = HashMap::new();
        read_each(address, topic, |record| {
            records += 1;
            let key = record.key.unwrap_or_default();
            if !is_table {
                stream.push(record.value.unwrap_or_default().to_vec());
            } else if let Some(value) = record.value {
                table.insert(key.to_vec(), value.to_vec());
            } else {
                table.remove(key);
            }
        })?;
        let sorted = sorted(stream.into_iter().chain(table.into_values()), |_| true)?;
        Ok(Self { records, sorted })
    }

    /// Returns an error with examples unless both are the same result of `query` over `input`.
    pub(super) fn must_equal(
        &self,
        expected: &Self,
        query: &str,
        input: &Input,
    ) -> Result<(), BenchError> {
        let [missing, extra] = differences(&expected.sorted, &self.sorted);
        if (missing.is_empty() && extra.is_empty()) || are_ties(query, &missing, &extra, input)? {
            return Ok(());
        }
        let [missing, extra] = [missing, extra].map(|rows| match rows.first() {
            Some(first) => format!("{}, such as {first}", rows.len()),
            None => "none".to_owned(),
        });
        let rows = format!("rows only in the first run: {missing}; only in this run: {extra}");
        Err(foreign("comparing the results")(rows))
    }
}

/// The rows that only the first of two sorted lists has, and those that only the second has.
pub(super) fn differences<'a>(
    mut left: &'a [String],
    mut right: &'a [String],
) -> [Vec<&'a String>; 2] {
    let (mut only_left, mut only_right) = (Vec::new(), Vec::new());
    while let Some((one, other)) = left.first().zip(right.first()) {
        match one.cmp(other) {
            Ordering::Less => only_left.extend(left.split_off_first()),
            Ordering::Greater => only_right.extend(right.split_off_first()),
            Ordering::Equal => (left, right) = (&left[1..], &right[1..]),
        }
    }
    only_left.extend(left);
    only_right.extend(right);
    [only_left, only_right]
}

/// Whether all of these rows are bids of the input, and each left one ties with a right one.
fn are_ties(
    query: &str,
    left: &[&String],
    right: &[&String],
    input: &Input,
) -> Result<bool, BenchError> {
    let Some((_, columns)) = TIES.iter().find(|(name, _)| *name == query) else { return Ok(false) };
    let is_determined = |column: &str| columns.contains(&column);
    if sorted(left.iter(), is_determined)? != sorted(right.iter(), is_determined)? {
        return Ok(false);
    }
    let bids = sorted(left.iter().chain(right), |column| column != "place")?;
    let mut unknown: HashSet<String> = bids.into_iter().collect();
    input.for_each_value(|bid| {
        unknown.remove(&canonical(bid, |_| true).expect("an event is a JSON object"));
    });
    Ok(unknown.is_empty())
}

pub(super) fn sorted(
    rows: impl Iterator<Item = impl AsRef<[u8]>>,
    keeps: impl Fn(&str) -> bool,
) -> Result<Vec<String>, BenchError> {
    let rows: Result<Vec<_>, _> = rows.map(|row| canonical(row.as_ref(), &keeps)).collect();
    let mut rows = rows.map_err(foreign("reading a result"))?;
    rows.sort_unstable();
    Ok(rows)
}

/// Rewrites the columns that `keeps` selects in the order of their names, with one notation for numbers and
/// one for times.
fn canonical(row: &[u8], keeps: impl Fn(&str) -> bool) -> serde_json::Result<String> {
    let columns: BTreeMap<&str, &RawValue> = serde_json::from_slice(row)?;
    let mut text = String::with_capacity(row.len());
    text.push('{');
    for (name, value) in columns.into_iter().filter(|(name, _)| keeps(name)) {
        text.extend([if text.len() > 1 { ",\"" } else { "\"" }, name, "\":"]);
        let value = value.get();
        if let Some((date, time)) = date_and_time(value) {
            text.extend(["\"", date, "T", time, "\""]);
        } else if let Ok(number) = value.parse::<f64>() {
            // Except for averages, no number has more than the 15 digits that a float keeps.
            let number = if AVERAGES.contains(&name) { number.trunc() } else { number };
            text.push_str(&number.to_string());
        } else {
            text.push_str(value);
        }
    }
    text.push('}');
    Ok(text)
}

/// Splits a JSON string with a timestamp, and removes the offset of UTC and the zeros that end its fraction.
fn date_and_time(value: &str) -> Option<(&str, &str)> {
    let text = value.starts_with("\"2024-").then(|| value.trim_matches('"'))?;
    let (date, time) = text.split_once(['T', ' '])?;
    let time = time.trim_end_matches('Z').trim_end_matches("+00:00");
    Some((
        date,
        if time.contains('.') { time.trim_end_matches('0').trim_end_matches('.') } else { time },
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use vltava_benches::nexmark::{Query, events_apart};

    use super::*;

    /// The input is a hundred bids of one millisecond.
    fn are_equal(query: &str, left: &[&str], right: &[&str]) -> bool {
        let mut input = Input::new(&Query::all()[0], 4, 1, 100);
        input.part(0);
        let [left, right] = [left, right]
            .map(|rows| Rows { records: 0, sorted: sorted(rows.iter(), |_| true).unwrap() });
        left.must_equal(&right, query, &input).is_ok()
    }

    #[test]
    fn comparison_ignores_only_notation() {
        for (left, right, expected) in [
            (r#"{"a":9080.000,"b":1}"#, r#"{"b":1,"a":9.08E+3}"#, true),
            (r#"{"a":90799999.092}"#, r#"{"a":90799999.093}"#, false),
            (r#"{"a":1}"#, r#"{"a":"1"}"#, false),
            (r#"{"a":1}"#, r#"{"b":1}"#, false),
            (r#"{"average":7.9}"#, r#"{"average":7}"#, true),
            (r#"{"average":7.9}"#, r#"{"average":8}"#, false),
            (r#"{"a":"2024-01-01T23:58:10.000Z"}"#, r#"{"a":"2024-01-01 23:58:10"}"#, true),
            (r#"{"a":"2024-01-01T23:58:10+00:00"}"#, r#"{"a":"2024-01-01 23:58:10"}"#, true),
            (r#"{"a":"2024-01-01T23:58:10+01:00"}"#, r#"{"a":"2024-01-01 23:58:10"}"#, false),
            (r#"{"a":"2024-01-01T23:58:10.010Z"}"#, r#"{"a":"2024-01-01 23:58:10.1Z"}"#, false),
        ] {
            assert_eq!(are_equal("q0", &[left], &[right]), expected, "{left} and {right}");
        }
    }

    #[test]
    fn duplicated_and_missing_rows_fail() {
        let (one, two) = (r#"{"a":1}"#, r#"{"a":2}"#);
        assert!(are_equal("q0", &[one, two], &[two, one]));
        assert!(!are_equal("q0", &[one, one, two], &[one, two, two]));
        assert!(!are_equal("q0", &[one], &[one, two]));
        assert!(!are_equal("q0", &[one, two], &[one]));
    }

    #[test]
    fn tie_needs_an_input_bid_of_equal_rank() {
        let bids = events_apart(vec!["bid"], 1).take(100).map(|bid| bid.value);
        let (hot, others): (Vec<_>, Vec<_>) = bids.partition(|bid| {
            let bid: Value = serde_json::from_str(bid).unwrap();
            bid["auction"] == 1000 && bid["bidder"] == 1000
        });
        assert!(are_equal("q18", &[&hot[0]], &[&hot[1]]));
        assert!(!are_equal("q0", &[&hot[0]], &[&hot[1]]));
        assert!(!are_equal("q18", &[&hot[0]], &[&others[0]]));
        assert!(!are_equal("q18", &[&hot[0]], &[&hot[1].replace("https", "http")]));
    }
}
