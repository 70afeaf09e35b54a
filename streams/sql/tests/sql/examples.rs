//! Runs every example of the SQL pages in `docs`, and of the pages in `scenarios`.
//!
//! An example is a block of SQL whose comments give its input and its result:
//!
//! ```text
//! -- topic totals [partitions=3] [table] [compacted]
//! -- schema orders-value avro|protobuf|json TEXT            encodes the records after it
//! -- in orders [key=c1] [time=2024-01-01T10:00:00Z] [partition=1] [header.x=y] {"id":1}
//! -- dialect 1|2|3                                          without it, the block holds in 2 and 3
//! SELECT …;
//! -- out [topic] [key=…] [time=…] [header.x=y] {"id":1}     each row; of a table, the final ones
//! -- change …                                               instead: each record, in order
//! -- out nothing
//! -- rejected part of the reason                            each rejected record
//! -- error at WORD: part of the message and the help
//! -- plan part of the text of EXPLAIN
//! -- flag has_weights                                       it fails if this flag is inverted: see rules.rs
//! ```
//!
//! The value `null` is a tombstone. A topic keeps its records until another block of the page has new ones
//! for it. A statement without a result must bind, and reject nothing. Each row of a Markdown table whose
//! last columns are `example | result` is an example too. The pages in `docs/reference/sql` run only in
//! dialect 3, so they need no comment `dialect`.

use std::collections::BTreeSet;
use std::path::Path;

use vltava_protocol::ids::{PartitionIndex, Timestamp};
use vltava_schemas::SchemaType;
use vltava_sql::ast::Statement;
use vltava_sql::run::{Answer, Mode, Row};
use vltava_sql::{Declaration, Plan, SqlError, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS, values};

/// The pages of the statements and clauses, which describe only dialect 3.
const REFERENCE: &str = "../../docs/reference/sql";

/// A text of SQL, with the topics that exist for it.
pub(crate) struct Example {
    /// The page and the line.
    pub(crate) place: String,
    pub(crate) text: String,
    pub(crate) cluster: Cluster,
}

/// The examples of all pages. Those that name no dialect get this one.
pub(crate) fn all(dialect: &str) -> Vec<Example> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages = BTreeSet::new();
    for (directory, start) in [
        ("../../docs/reference", "sql"),
        (REFERENCE, ""),
        ("../../docs/develop", "sql"),
        ("tests/sql/scenarios", ""),
    ] {
        let names = root.join(directory).read_dir().unwrap().map(|it| it.unwrap().file_name());
        let names = names.map(|name| name.into_string().unwrap());
        let names = names.filter(|it| it.starts_with(start) && Path::new(it).extension().is_some());
        pages.extend(names.map(|name| format!("{directory}/{name}")));
    }
    let examples_of =
        |page: &String| read(page, &std::fs::read_to_string(root.join(page)).unwrap(), dialect);
    pages.iter().flat_map(examples_of).collect()
}

fn read(page: &str, text: &str, dialect: &str) -> Vec<Example> {
    let mut examples = Vec::new();
    let mut cluster = Cluster::default();
    let mut is_in_table = false;
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let was_in_table = is_in_table;
        is_in_table =
            line.ends_with("| example | result |") || is_in_table && line.starts_with('|');
        let text = if line.trim() == "```sql" {
            let block =
                lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```");
            block.collect::<Vec<_>>().join("\n")
        } else if was_in_table && is_in_table && !line.contains("| ---") {
            of_row(line)
        } else {
            continue;
        };
        load(&mut cluster, &text, dialect);
        examples.push(Example {
            place: format!("{page}:{number}"),
            text,
            cluster: cluster.clone(),
        });
    }
    examples
}

/// The example in a row of a table.
fn of_row(line: &str) -> String {
    let line = line.replace("\\|", "\0");
    let mut cells =
        line.rsplit('|').skip(1).map(|it| it.trim().trim_matches('`').replace('\0', "|"));
    let (result, example) = (cells.next().unwrap(), cells.next().unwrap());
    match result.strip_prefix("error: ") {
        Some(error) => format!("SELECT {example} AS it\n-- fails {}", error.replace('`', "")),
        None => format!("SELECT {example} AS it\n-- out {{\"it\":{result}}}"),
    }
}

/// The rest of the comments that start with a word.
pub(crate) fn comments<'a>(text: &'a str, word: &str) -> Vec<&'a str> {
    let start = format!("-- {word} ");
    text.lines().filter_map(|line| line.trim().strip_prefix(&start)).collect()
}

fn load(cluster: &mut Cluster, text: &str, dialect: &str) {
    let dialect = comments(text, "dialect").pop().unwrap_or(dialect);
    cluster.has_first_dialect = dialect == "1";
    cluster.has_third_dialect = dialect == "3";
    // A declaration lasts for the rest of its page.
    for statement in parse(text).unwrap_or_default() {
        if let Statement::CreateTable(create) = statement
            && let Ok(table) = Declaration::in_dialect(&create, cluster)
        {
            cluster.declare(&table.to_string());
        }
    }
    for line in comments(text, "topic") {
        let mut words = line.split(' ');
        let name = words.next().unwrap();
        cluster.compacted.extend(line.ends_with(" compacted").then(|| name.to_owned()));
        let topic = cluster.create(name);
        for word in words {
            match word.strip_prefix("partitions=") {
                Some(count) => topic.partitions = count.parse().unwrap(),
                None => topic.is_table |= word == "table",
            }
        }
    }
    let records: Vec<_> = comments(text, "in").into_iter().map(|line| record(line, true)).collect();
    cluster.records.retain(|(old, _)| records.iter().all(|(new, _)| new != old));
    for line in text.lines().map(str::trim) {
        if let Some(line) = line.strip_prefix("-- in ") {
            let (topic, record) = record(line, true);
            cluster.send(&topic, cluster.encode(&topic, record));
        } else if let ["--", "schema", subject, format, text] =
            line.splitn(5, ' ').collect::<Vec<_>>()[..]
        {
            cluster.register(subject, SchemaType::from_name(format).unwrap(), text);
        }
    }
}

/// Parses `[topic] [name=value …] value`.
fn record(line: &str, has_topic: bool) -> (String, TestRecord) {
    let (topic, mut rest) = line.split_once(' ').filter(|_| has_topic).unwrap_or(("", line));
    let mut record = TestRecord::default();
    while let Some((word, after)) = rest.trim_start().split_once(' ')
        && let Some((name, value)) = word.split_once('=')
    {
        match (name, name.strip_prefix("header.")) {
            (_, Some(name)) => record = record.header(name, value),
            ("key", _) => record.key = Some(value.into()),
            ("partition", _) => record.partition = Some(PartitionIndex(value.parse().unwrap())),
            ("time", _) => {
                let time: jiff::Timestamp = value.parse().unwrap();
                record.timestamp = Some(Timestamp(time.as_millisecond()));
            }
            _ => break,
        }
        rest = after;
    }
    record.value = Some(rest.trim()).filter(|it| *it != "null").map(Vec::from);
    (topic.to_owned(), record)
}

fn is_match(line: &str, row: &Row) -> bool {
    let (topic, expected) = record(line, row.topic.is_some());
    let has_header = |(name, value): &(String, Option<Vec<u8>>)| {
        row.headers
            .iter()
            .any(|it| it.0 == *name && it.1.as_ref().map(String::as_bytes) == value.as_deref())
    };
    row.topic.as_ref().is_none_or(|it| *it == topic)
        && expected.value_text() == row.value.as_ref().map(|it| it.get())
        && expected.key_text().is_none_or(|key| Some(key) == row.key.as_deref())
        && expected.timestamp.is_none_or(|time| time.0 == row.time)
        && expected.headers.iter().all(has_header)
}

/// Whether each expected line has its own item, and no item is left.
fn are_matched<T>(
    lines: &[&str],
    items: &[T],
    is_ordered: bool,
    is_match: fn(&str, &T) -> bool,
) -> bool {
    let mut left: Vec<_> = items.iter().collect();
    let mut take = |line: &&str| {
        let at = left.iter().position(|item| is_match(line, item));
        at.filter(|at| !is_ordered || *at == 0).map(|at| left.remove(at)).is_some()
    };
    lines.len() == items.len() && lines.iter().all(&mut take)
}

impl Example {
    pub(crate) fn check(&self) -> Result<(), String> {
        let mut cluster = self.cluster.clone();
        let mut all = Answer::default();
        let mut plans = String::new();
        let statements = match parse(&self.text) {
            Ok(statements) => statements,
            Err(error) => return self.check_error(&error),
        };
        let mut is_ordered = false;
        for statement in &statements {
            let plan = match cluster.plan(statement) {
                Ok(Some(plan)) => plan,
                Ok(None) => continue,
                Err(error) => return self.check_error(&error),
            };
            plans += &plan.explain();
            is_ordered |= plan.is_sorted;
            if !matches!(statement, Statement::Explain(_)) {
                let answer = self.run(&mut cluster, statement, &plan)?;
                all.rows.extend(answer.rows);
                all.rejected.extend(answer.rejected);
            }
        }
        let lines = |word| comments(&self.text, word);
        let (changes, mut out) = (lines("change"), lines("out"));
        let has_rows = !out.is_empty();
        out.retain(|line| *line != "nothing");
        let rejected = [lines("rejected"), lines("fails")].concat();
        if lines("error at").is_empty()
            && lines("plan").iter().all(|line| plans.contains(line))
            && (!has_rows || are_matched(&out, &all.rows, is_ordered, is_match))
            && (changes.is_empty() || are_matched(&changes, &all.rows, true, is_match))
            && are_matched(&rejected, &all.rejected, false, |line, it| it.reason.contains(line))
        {
            return Ok(());
        }
        let rows = all.rows.iter().zip(values(&all));
        let rows = rows.map(|(row, value)| {
            format!("{:?} key={:?} time={} {value}", row.topic, row.key, row.time)
        });
        let rejected = all.rejected.iter().map(|it| format!("rejected {}", it.reason));
        let plans = (!lines("plan").is_empty()).then_some(plans);
        Err(rows.chain(rejected).chain(plans).collect::<Vec<_>>().join("\n"))
    }

    /// Runs a statement. What a pipeline writes is there for the next statements of the block.
    fn run(
        &self,
        cluster: &mut Cluster,
        statement: &Statement,
        plan: &Plan,
    ) -> Result<Answer, String> {
        let is_finished = matches!(statement, Statement::Select { emit_changes: false, .. });
        let mode = if is_finished { Mode::Answer } else { Mode::Changes };
        let mut answer = cluster.run(plan, mode, LIMITS).map_err(|error| error.to_string())?;
        if let (Statement::CreatePipeline(_), Some(topic)) = (statement, &plan.writes.topic) {
            cluster.create(topic).is_table = plan.writes.is_table;
        }
        for row in &answer.rows {
            let Some(topic) = &row.topic else { continue };
            let (key, value) =
                (row.key.clone().map(Vec::from), row.value.as_ref().map(|it| it.get().into()));
            cluster.send(
                topic,
                TestRecord { key, value, ..TestRecord::default() }.at(Timestamp(row.time)),
            );
        }
        if plan.writes.is_table && !is_finished && comments(&self.text, "change").is_empty() {
            let mut seen = BTreeSet::new();
            answer.rows.reverse();
            answer.rows.retain(|row| {
                seen.insert((row.topic.clone(), row.key.clone())) && row.value.is_some()
            });
        }
        Ok(answer)
    }

    fn check_error(&self, error: &SqlError) -> Result<(), String> {
        let line = self.text.lines().nth(error.span.line as usize - 1).unwrap_or_default();
        let word =
            line.chars().skip(error.span.column as usize - 1).take(error.span.length as usize);
        let start = format!("{}: ", word.collect::<String>());
        let text = error.to_string();
        let located =
            comments(&self.text, "error at").into_iter().filter_map(|it| it.strip_prefix(&start));
        let is_expected =
            located.chain(comments(&self.text, "fails")).any(|part| text.contains(part));
        if is_expected { Ok(()) } else { Err(error.render(&self.text)) }
    }
}

#[test]
fn examples_give_the_results_that_they_show() {
    check_all(&all("3"));
}

#[test]
fn examples_that_name_no_dialect_also_hold_in_dialect_2() {
    let mut examples = all("2");
    examples.retain(|it| comments(&it.text, "dialect").is_empty());
    examples.retain(|it| !Path::new(&it.place).starts_with(REFERENCE));
    check_all(&examples);
}

fn check_all(examples: &[Example]) {
    assert!(examples.len() > 100, "only {} examples found", examples.len());
    let failure =
        |it: &Example| Some(format!("{}\n{}\ngives:\n{}\n", it.place, it.text, it.check().err()?));
    let failures: Vec<_> = examples.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{} examples fail:\n\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn example_with_a_wrong_result_fails() {
    let check = |rest: &str| {
        let page = format!("```sql\n-- in t key=k {{\"a\":1}}\n-- in t {{\"a\":2}}\n{rest}\n```");
        read("page", &page, "3")[0].check()
    };
    assert_eq!(check("SELECT a FROM t;\n-- out {\"a\":2}\n-- out key=k {\"a\":1}"), Ok(()));
    for wrong in [
        "SELECT a FROM t;\n-- out {\"a\":1}",
        "SELECT a FROM t;\n-- out nothing",
        "SELECT a FROM t;\n-- out {\"a\":2}\n-- out key=other {\"a\":1}",
        "SELECT a FROM t ORDER BY a LIMIT 2;\n-- out {\"a\":2}\n-- out {\"a\":1}",
        "SELECT 1 / (a - 1) AS b FROM t;",
        "SELECT a FROM t;\n-- error at a: wrong",
        "SELECT a FROM u;\n-- error at a: no topic",
    ] {
        assert!(check(wrong).is_err(), "{wrong}");
    }
}
