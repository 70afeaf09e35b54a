//! The joins that Apache Kafka tests with these records: what comes of each.
//!
//! A line is the time of a record, its topic, its key and its value; then what each join makes of it. `-` is
//! a null that is sent, and `null` what is written for one.

use std::time::Duration;

use vltava_protocol::ids::Timestamp;
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    Buffer, JoinWindow, Nullable, OnFault, Topology, Utf8, nullable, utf8, within,
};

/// `StreamStreamJoinIntegrationTest`, with the records in order of `AbstractJoinIntegrationTest`: an inner, a
/// left and an outer join.
const STREAMS: &str = "
 1 left  k=- |                 |                 |
 2 right k=- |                 |                 |
 3 left  k=A |                 |                 |
 4 right k=a | A-a             | A-a             | A-a
 5 left  k=B | B-a             | B-a             | B-a
 6 right k=b | A-b B-b         | A-b B-b         | A-b B-b
 7 left  k=- |                 |                 |
 8 right k=- |                 |                 |
 9 left  k=C | C-a C-b         | C-a C-b         | C-a C-b
10 right k=c | A-c B-c C-c     | A-c B-c C-c     | A-c B-c C-c
11 right k=- |                 |                 |
12 left  k=- |                 |                 |
13 right k=- |                 |                 |
14 right k=d | A-d B-d C-d     | A-d B-d C-d     | A-d B-d C-d
15 left  k=D | D-a D-b D-c D-d | D-a D-b D-c D-d | D-a D-b D-c D-d
16 left  -=E |                 | E-null          | E-null
17 right -=e |                 |                 | null-e
";

/// `StreamTableJoinIntegrationTest`, with the records out of order: an inner and a left join, the same with a
/// versioned table; and `TableTableJoinIntegrationTest`: an inner, a left and an outer join.
const TABLES: &str = "
 1 left  k=- |     |        |     |        |      |        |
 2 right k=- |     |        |     |        |      |        |
 3 left  k=A |     | A-null |     | A-null |      | A-null | A-null
 4 right k=a |     |        |     |        | A-a  | A-a    | A-a
 5 left  k=B | B-a | B-a    | B-a | B-a    | B-a  | B-a    | B-a
 6 right k=b |     |        |     |        | B-b  | B-b    | B-b
 7 left  k=- |     |        |     |        | null | null   | null-b
 8 right k=- |     |        |     |        |      |        | null
 9 left  k=C |     | C-null |     | C-null |      | C-null | C-null
10 right k=c |     |        |     |        | C-c  | C-c    | C-c
11 right k=- |     |        |     |        | null | C-null | C-null
12 left  k=- |     |        |     |        |      | null   | null
13 right k=- |     |        |     |        |      |        |
 7 right k=d |     |        |     |        |      |        | null-d
 6 left  k=D | D-d | D-d    | D-b | D-b    | D-d  | D-d    | D-d
 2 left  k=- |     |        |     |        | null | null   | null-d
 3 right k=- |     |        |     |        |      |        | null
14 right k=e |     |        |     |        |      |        | null-e
15 left  k=E | E-e | E-e    | E-e | E-e    | E-e  | E-e    | E-e
10 left  k=- |     |        |     |        | null | null   | null-e
 9 right k=- |     |        |     |        |      |        | null
 4 left  k=F |     | F-null | F-a | F-a    |      | F-null | F-null
 3 right k=f |     |        |     |        | F-f  | F-f    | F-f
";

/// `StreamStreamJoinIntegrationTest`: a stream is joined with itself.
const ITSELF: &str = "
 1 left  k=- |
 2 left  k=A | A-A
 3 left  k=B | B-A A-B B-B
 4 left  k=- |
 5 left  k=C | C-A C-B A-C B-C C-C
 6 left  k=- |
 7 left  k=D | D-A D-B D-C A-D B-D C-D D-D
";

const HISTORY: Duration = Duration::from_mins(5);

fn text() -> Nullable<Utf8> {
    nullable(utf8())
}

fn topology() -> Topology {
    // A record without a value that should have one is dropped there, and fails here.
    Topology::new("t").on_fault(OnFault::DeadLetter("failed".into()))
}

fn window() -> JoinWindow {
    within(Duration::from_secs(10)).grace(Duration::from_hours(24))
}

fn pair(left: Option<&str>, right: Option<&str>, out: &mut Buffer) {
    write!(out, "{}-{}", left.unwrap_or("null"), right.unwrap_or("null"));
}

/// Sends the records of a table, and compares what comes of them with one of its columns.
fn check(table: &str, column: usize, topology: Topology) {
    let mut driver = TestDriver::new(topology.build().unwrap()).crashing();
    for line in table.trim_matches('\n').lines() {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let words: Vec<_> = cells[0].split_whitespace().collect();
        let (key, value) = words[2].split_once('=').unwrap();
        let bytes = |word: &str| (word != "-").then(|| word.into());
        let sent = TestRecord { key: bytes(key), value: bytes(value), ..TestRecord::default() };
        let at = Timestamp(words[0].parse().unwrap());
        driver.send(words[1], sent.at(at));
        let mut found = Vec::new();
        for record in driver.read("out") {
            assert_eq!(record.key_text().unwrap_or("-"), key, "column {column}, {line}");
            assert_eq!(record.timestamp, Some(at), "column {column}, {line}");
            found.push(record.value_text().unwrap_or("null").to_owned());
        }
        let mut expected: Vec<_> = cells[column].split_whitespace().collect();
        found.sort();
        expected.sort_unstable();
        assert_eq!(found, expected, "column {column}, {line}");
    }
}

#[test]
fn streams_are_joined() {
    for column in 1..=3 {
        let t = topology();
        let (left, right) =
            (t.stream("left", (text(), text())), t.stream("right", (text(), text())));
        match column {
            1 => left.join_within("met", right, window(), utf8(), |_, left, right, out| {
                pair(left, right, out);
            }),
            2 => left.left_join_within("met", right, window(), utf8(), |_, left, right, out| {
                pair(left, right.flatten(), out);
            }),
            _ => left.outer_join_within("met", right, window(), utf8(), |_, left, right, out| {
                pair(left.flatten(), right.flatten(), out);
            }),
        }
        .to("out");
        check(STREAMS, column, t);
    }
}

#[test]
fn a_stream_is_joined_with_itself() {
    let t = topology();
    let (one, other) = (t.stream("left", (utf8(), text())), t.stream("left", (utf8(), text())));
    one.join_within("met", other, window(), utf8(), |_, one, other, out| pair(one, other, out))
        .to("out");
    check(ITSELF, 1, t);
}

#[test]
fn streams_are_joined_with_tables() {
    for column in 1..=4 {
        let t = topology();
        let left = t.stream("left", (utf8(), utf8()));
        let table = match column {
            1 | 2 => t.table("right", (utf8(), utf8())),
            _ => t.versioned_table("right", (utf8(), utf8()), HISTORY),
        };
        if column % 2 == 1 {
            left.join(&table, utf8(), |left, row, out| pair(Some(left.value), Some(row), out))
                .to("out");
        } else {
            left.left_join(&table, utf8(), |left, row, out| pair(Some(left.value), row, out))
                .to("out");
        }
        check(TABLES, column, t);
    }
}

/// There, the time of what is made is the greater one of both rows.
#[test]
fn tables_are_joined() {
    for column in 5..=7 {
        let t = topology();
        let (left, right) =
            (t.stream("left", (utf8(), text())), t.stream("right", (utf8(), text())));
        left.join_table("both", right, text(), move |left, right, out| {
            let (left, right) = (left.flatten(), right.flatten());
            let is_there = match column {
                5 => left.is_some() && right.is_some(),
                6 => left.is_some(),
                _ => left.or(right).is_some(),
            };
            if is_there {
                pair(left, right, out);
            }
        })
        .to("out");
        check(TABLES, column, t);
    }
}
