//! Tests of reading: examples, and random tables that are written in random dialects and read back.

use std::fmt::Write as _;
use std::io::Read;
use std::path::Path;

use clap::Parser;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;

use super::limits::TopicLimits;
use super::rounds::Rounds;
use super::rows::{Format, FormatArgs, Row, Rows};

#[derive(Parser)]
struct Options {
    #[command(flatten)]
    args: FormatArgs,
}

fn args(options: &str) -> FormatArgs {
    Options::parse_from(["produce"].into_iter().chain(options.split_whitespace())).args
}

fn rows<R: Read>(options: &str, input: R) -> Rows<R> {
    let args = args(options);
    Rows::new(input, args.resolve(None).unwrap(), args)
}

/// Each row as `LINE [KEY] [@TIMESTAMP] VALUE`, and each error as `LINE bad|fatal: REASON`.
fn read(options: &str, input: impl AsRef<[u8]>) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let shown = rows(options, input.as_ref()).map(|row| match row {
        Ok(Row { line, key, value, timestamp }) => {
            let key = key.map_or_default(|key| format!("[{}] ", text(&key)));
            let timestamp = timestamp.map_or_default(|at| format!("@{} ", at.0));
            format!("{line} {key}{timestamp}{}", text(&value))
        }
        Err(error) => {
            let kind = if error.is_skippable { "bad" } else { "fatal" };
            format!("{} {kind}: {}", error.line, error.reason)
        }
    });
    shown.collect()
}

/// Delivers at most `size` bytes per read, like a pipe.
struct Pipe<'a> {
    rest: &'a [u8],
    size: usize,
}

impl Read for Pipe<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let size = self.size.min(buffer.len());
        self.rest.read(&mut buffer[..size])
    }
}

#[test]
fn format_follows_the_option_or_the_extension() {
    for (options, file, expected) in [
        ("", "a.txt", Ok(Format::Lines)),
        ("", "a.CSV", Ok(Format::Csv)),
        ("", "a.tsv", Ok(Format::Tsv)),
        ("", "a.ndjson", Ok(Format::Jsonl)),
        ("--format lines", "a.csv", Ok(Format::Lines)),
        ("--key-separator ,", "a.csv", Ok(Format::Lines)),
        ("--key-field id", "a.txt", Err("--key-field needs --format csv or jsonl")),
        ("--null NA", "a.jsonl", Err("--null needs --format csv")),
        ("--format csv --key-separator ,", "a", Err("--key-separator needs --format lines")),
    ] {
        let format = args(options).resolve(Some(Path::new(file))).map_err(|it| it.to_string());
        assert_eq!(format, expected.map_err(str::to_owned), "{options} {file}");
    }
}

#[test]
fn lines_split_at_the_first_separator() {
    let lines = read("--key-separator =>", "k=>v=>w\r\n=>v\n\nplain");
    assert_eq!(lines, ["1 [k] v=>w", "2 [] v", "3 ", "4 plain"]);
    assert_eq!(read("--key-separator=", "k:v"), ["1 k:v"]);
    assert_eq!(read("--from-line 2", "a\nb\n"), ["2 b"]);
}

#[test]
fn csv_cells_are_numbers_only_if_nothing_is_lost() {
    let numbers = "0 -7 1.50 10.357019999999999 1e+05 2.5E10 1e-7 9223372036854775807";
    let strings =
        "007 -01 +1 1. .5 12E4 1e+ 1.e+5 1e+999 9223372036854775808 0x1f 1_0 - NA NaN true";
    for (cells, quote) in [(numbers, ""), (strings, "\"")] {
        for cell in cells.split(' ') {
            let expected = format!("2 {{\"a\":{quote}{cell}{quote}}}");
            assert_eq!(read("--format csv", format!("a\n{cell}")), [expected]);
        }
    }
    let row = read("--format csv --null NA --null -99 --text a", "a,b,c,d,e\n1,NA,-99,, 2");
    assert_eq!(row, [r#"2 {"a":"1","b":null,"c":null,"d":null,"e":" 2"}"#]);
}

#[test]
fn bad_csv_is_reported_with_its_line() {
    let next = r#"3 {"a":3,"b":4}"#;
    let carriage_return = "a carriage return outside of quotes is not followed by a line feed";
    for (input, expected) in [
        (&b"a,b\n1\n3,4"[..], &["2 bad: the row has 1 cell, but the header has 2", next][..]),
        (b"a,b\n1,\xff\n3,4", &["2 bad: cell 2 is not UTF-8", next]),
        (b"a,b\n\"1\"x,2\n3,4", &["2 bad: cell 1 continues after its closing quote", next]),
        (b"a,b\n1,2\r1,2\n3,4", &[&format!("2 bad: {carriage_return}"), next]),
        (b"a,b\n\r1,2\n3,4", &[&format!("2 bad: {carriage_return}"), next]),
        (b"a,b\r1,2\r", &[&format!("1 fatal: {carriage_return}")]),
        (b"a,b\n1,\"x\n3,4\n", &["2 fatal: a quoted cell has no closing quote"]),
        (b"a,b\n1,\"x\n3,\"y\"\n5,6", &["2 fatal: cell 2 continues after its closing quote"]),
        (b"a,a\n1,2", &["1 fatal: the header has the column a twice"]),
        (b"a;b\n1;2", &["1 fatal: the header has only the column a;b: set --delimiter"]),
        (b"\xff\xfea\0", &["1 fatal: cell 1 is not UTF-8"]),
        (b"a,b\n5\" disk,2", &[r#"2 {"a":"5\" disk","b":2}"#]),
        (b"", &[]),
    ] {
        assert_eq!(read("--format csv", input), expected, "{}", input.escape_ascii());
    }
    let missing = "1 fatal: the header has no column id, only a and b";
    assert_eq!(read("--format csv --key-field id", "a,b\n1,2"), [missing]);
}

#[test]
fn json_lines_keep_their_text_and_give_key_and_timestamp() {
    let unreadable = "bad: the timestamp 1.5 is neither like 2026-11-24T18:30:00Z nor a number";
    for (line, expected) in [
        (r#"{"k":"a\u0062", "t":5}"#, r#"[ab] @5 {"k":"a\u0062", "t":5}"#),
        (r#"{"k":123456789012345678901,"t":"7"}"#, "[123456789012345678901] @7 {"),
        (r#"{"k":"","t":"1970-01-01T01:00:01+01:00"}"#, "[] @1000 {"),
        (r#"{"k":null,"t":5}"#, "bad: the field k has no value"),
        (r#"{"k":1}"#, "bad: the field t has no value"),
        (r#"{"k":[],"t":5}"#, "bad: the field k is neither a string nor a number"),
        (r#"{"k":1,"t":"1969-12-31"}"#, "bad: the timestamp 1969-12-31 is before 1970"),
        (r#"{"k":1,"t":1.5}"#, unreadable),
        (r#"{"k":1,"t":5}x"#, "bad: not a JSON object (column 14)"),
        ("[1]", "bad: not a JSON object"),
    ] {
        let options = "--format jsonl --key-field k --timestamp-field t";
        let rows = read(options, format!("\u{feff}\r\n{line}\r\n\n"));
        assert!(rows.len() == 1 && rows[0].starts_with(&format!("2 {expected}")), "{rows:?}");
    }
}

#[test]
fn endless_row_ends_at_the_limit() {
    let error = rows("", std::io::repeat(b'x')).next().unwrap().unwrap_err();
    assert_eq!((&*error.reason, error.is_skippable), ("the row does not end within 32 MiB", false));
}

/// A random cell, and the JSON that it must become.
fn random_cell(rng: &mut ChaCha8Rng) -> (String, String) {
    let number = match rng.random_range(0..6) {
        0 => return ((*["", "NA"].choose(rng).unwrap()).to_owned(), "null".to_owned()),
        1 => rng.random::<i64>().to_string(),
        2 => format!("{}.{:03}", rng.random_range(-99..99), rng.random_range(0..999)),
        _ => {
            let parts = ["\"", ",", ";", "\t", "\n", "\r\n", "\r", " ", "\\", "ř", "7", "\u{1}"];
            let mut text = vec!["x"];
            for _ in 0..rng.random_range(0..5) {
                text.insert(rng.random_range(0..=text.len()), parts.choose(rng).unwrap());
            }
            return (text.concat(), Value::from(text.concat()).to_string());
        }
    };
    (number.clone(), number)
}

/// A random table as CSV, its options, and for each row its line and its record, unless it is bad.
fn random_table(rng: &mut ChaCha8Rng) -> (String, String, Vec<(u64, Option<Row>)>) {
    let (delimiter, named) = *[(",", ","), (";", ";"), ("\t", "tab")].choose(rng).unwrap();
    let line_break = *["\n", "\r\n"].choose(rng).unwrap();
    let mut csv = String::from(if rng.random() { "\u{feff}" } else { "" });
    let mut write_row = |rng: &mut ChaCha8Rng, cells: &[String]| {
        csv += &line_break.repeat(rng.random_range(0..5) / 3);
        let line = csv.matches('\n').count() as u64 + 1;
        let quoted = cells.iter().map(|cell| {
            let must = cell.starts_with('"') || cell.contains(['\r', '\n']);
            let is_quoted = must || cell.contains(delimiter) || rng.random_ratio(1, 4);
            if is_quoted { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell.clone() }
        });
        write!(csv, "{}{line_break}", quoted.collect::<Vec<_>>().join(delimiter)).unwrap();
        line
    };
    let mut header = vec!["key".to_owned(), "time".to_owned()];
    header.extend((0..rng.random_range(0..4)).map(|at| format!("{at}{}", random_cell(rng).0)));
    write_row(rng, &header);
    let mut expected = Vec::new();
    for _ in 0..rng.random_range(0..20) {
        let timestamp = Timestamp(rng.random_range(0..4_000_000_000_000));
        let (mut cells, mut json): (Vec<_>, Vec<_>) =
            header.iter().map(|_| random_cell(rng)).unzip();
        let shown = vltava_metadata::time::show(timestamp);
        (cells[1], json[1]) = if rng.random() {
            (timestamp.0.to_string(), timestamp.0.to_string())
        } else {
            (shown.clone(), format!("\"{shown}\""))
        };
        if rng.random_ratio(1, 10) {
            cells.push(random_cell(rng).0);
        }
        let line = write_row(rng, &cells);
        let field = |(name, json): (&String, _)| format!("{}:{json}", Value::from(&**name));
        let value =
            format!("{{{}}}", header.iter().zip(&json).map(field).collect::<Vec<_>>().join(","));
        let key = Some(cells[0].clone().into());
        let timestamp = Some(timestamp);
        let is_good = cells.len() == header.len() && json[0] != "null";
        expected.push((line, is_good.then(|| Row { line, key, value: value.into(), timestamp })));
    }
    if rng.random() {
        csv.truncate(csv.len() - line_break.len());
    }
    let options = format!("--format csv --delimiter {named} --null NA");
    (csv, options + " --key-field key --timestamp-field time", expected)
}

#[test]
fn random_tables_are_read_back_in_rounds_that_fit() {
    for seed in 0..200 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let (csv, options, expected) = random_table(rng);
        let first = rng.random_range(0..=expected.len()) / 2;
        let from_line = expected.get(first).map_or(1, |(line, _)| *line);
        let pipe = Pipe { rest: csv.as_bytes(), size: *[1, 7, 300, 9_999].choose(rng).unwrap() };
        let rows = rows(&format!("{options} --from-line {from_line}"), pipe);
        let batch_bytes_max = rng.random_range(100..1_000);
        let mut found = Vec::new();
        for round in Rounds::new(rows, &[], batch_bytes_max) {
            let mut batch = BatchBuilder::new(Codec::None, None);
            for row in round.rows.iter().flatten() {
                batch.append(row.timestamp.unwrap(), row.key.as_deref(), Some(&row.value), &[]);
            }
            let bytes = batch.build(&BatchFields::default()).unwrap().len();
            assert!(bytes <= batch_bytes_max || round.rows.len() == 1, "seed {seed}");
            found.extend(round.rows.into_iter().map(|row| match row {
                Ok(row) => (row.line, Some(row)),
                Err(error) => (error.line, None),
            }));
        }
        assert_eq!(found, expected[first..], "seed {seed}: {csv:?}");
    }
}

#[test]
fn random_bytes_give_errors_or_valid_json() {
    let rng = &mut ChaCha8Rng::seed_from_u64(0);
    let parts = ["\"", "\"", ",", ",", "\n", "\n", "\r", "0", "1", "-", ".", "e+", "\u{feff}"];
    for _ in 0..1_000 {
        let input: String = (0..12).map(|_| *parts.choose(rng).unwrap()).collect();
        for row in rows("--format csv", format!("a,b\n{input}").as_bytes()).flatten() {
            assert!(serde_json::from_slice::<Value>(&row.value).is_ok(), "{input:?}");
        }
    }
}

#[test]
fn round_ends_with_the_lines_that_have_arrived() {
    let sizes = |input: &str, size, headers: &[(String, String)]| {
        let rows = rows("", Pipe { rest: input.as_bytes(), size });
        Rounds::new(rows, headers, usize::MAX).map(|round| round.rows.len()).collect::<Vec<_>>()
    };
    assert_eq!(sizes("a\nb\ncc\ndddd", 5, &[]), [2, 1, 1]);
    assert_eq!(sizes("a\nb\nc\n", 9, &[("k".to_owned(), "x".repeat(200 << 10))]), [2, 1]);
}

#[test]
fn rows_are_checked_against_the_settings_of_the_topic() {
    let now = Timestamp(100_000);
    for (settings, timestamp, expected) in [
        ("", i64::MAX, ""),
        ("cleanup.policy=compact", 0, "bad: the record has no key"),
        ("max.message.bytes=65", 0, "bad: the record has 5 bytes"),
        ("message.timestamp.after.max.ms=1000", 101_000, ""),
        ("message.timestamp.after.max.ms=1000", 101_001, "bad: the timestamp 1970-01-01T00:01:41"),
        ("message.timestamp.before.max.ms=1000", 98_999, "bad: the timestamp 1970-01-01T00:01:38"),
        ("cleanup.policy=delete retention.ms=-1", 0, ""),
        ("cleanup.policy=delete retention.ms=1000", 99_000, ""),
        ("cleanup.policy=delete retention.ms=1000", 0, "topic alter t --config retention.ms=-1"),
        ("message.timestamp.type=LogAppendTime", 0, "message.timestamp.type=CreateTime"),
    ] {
        let value =
            |key: &str| settings.split(' ').find_map(|it| it.strip_prefix(key)?.strip_prefix('='));
        let mut limits = TopicLimits::new("t", Codec::None, value);
        let timestamp = Some(Timestamp(timestamp));
        let row = Row { line: 1, key: None, value: "value".into(), timestamp };
        let found = match limits.check(row, now) {
            Ok(row) => {
                let warning = limits.warning(&row, now);
                assert_eq!(limits.warning(&row, now), None, "only one warning");
                warning.unwrap_or_default()
            }
            Err(error) => format!("bad: {}", error.reason),
        };
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found}");
    }
}
