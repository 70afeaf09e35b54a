//! Nexmark's queries give the rows that PostgreSQL gives. They and their events are those of the benchmark.

#[path = "../../../../../benches/src/nexmark.rs"]
#[allow(unreachable_pub, reason = "it is public in its own crate")]
mod benchmark;

use std::fmt::Write;

use serde_json::Value;

use super::case::Case;
use benchmark::{Event, OPTIONS, Query, TOPICS, events, side};

/// The events span 200 seconds, so there are many windows and sessions, and two days.
const EVENTS: usize = 2_000;
const PERIOD_MS: u64 = 100;
/// More than the highest id of an auction.
const SIDE_ROWS: usize = 1_500;

const TABLES: &str = r#"SET timezone = 'UTC'; SET jit = off;
    CREATE FUNCTION bin(seconds int, at timestamptz) RETURNS timestamptz
        RETURN date_bin(seconds * INTERVAL '1 second', at, 'epoch');
    CREATE TEMP TABLE side (id bigint, label text);
    CREATE TEMP TABLE event ("dateTime" text, at timestamptz, extra text);
    CREATE TEMP TABLE person (LIKE event, id bigint, name text, city text, state text);
    CREATE TEMP TABLE auction (LIKE event, id bigint, "itemName" text, description text, "initialBid" bigint,
        reserve bigint, expires text, seller bigint, category bigint);
    CREATE TEMP TABLE bid (LIKE event, auction bigint, bidder bigint, price bigint, channel text, url text);"#;

fn all_events() -> impl Iterator<Item = Event> {
    side().take(SIDE_ROWS).chain(events(&TOPICS, PERIOD_MS).take(EVENTS))
}

fn value_of(event: &Event) -> Value {
    serde_json::from_str(&event.value).unwrap()
}

/// What a session of PostgreSQL runs first: the tables, with all rows.
pub(super) fn schema() -> String {
    let mut schema = TABLES.to_owned();
    for Event { topic, value, .. } in all_events() {
        let row =
            format!("jsonb '{value}' || jsonb_build_object('at', jsonb '{value}' -> 'dateTime')");
        writeln!(
            schema,
            "INSERT INTO {topic} SELECT * FROM jsonb_populate_record(NULL::{topic}, {row});"
        )
        .unwrap();
    }
    schema
}

/// `ask` returns the only column of a query's rows in PostgreSQL.
pub(super) fn compare(ask: &mut dyn FnMut(&str) -> Vec<String>) {
    let (ours, theirs) = (Query::all(), Query::parse(include_str!("nexmark.sql")));
    assert_eq!((ours.len(), theirs.len()), (22, 22));
    let events: Vec<_> = all_events().collect();
    let mut failures = Vec::new();
    for (ours, theirs) in ours.iter().zip(theirs) {
        assert_eq!(ours.name, theirs.name);
        let rows = ask(&format!("SELECT to_jsonb(q)::text FROM ({}) q", theirs.text));
        assert!(!rows.is_empty(), "{} has no rows", ours.name);
        let topics = ours.topics();
        let mut case = Case::of_query(ours.text, OPTIONS, &topics, theirs.note == "table");
        for event in events.iter().filter(|event| topics.contains(&event.topic)) {
            case.write(event.topic, event.key.clone(), Some(value_of(event)), event.time);
        }
        failures.extend(case.check(&rows).err().map(|error| format!("{}: {error}", ours.name)));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
