//! Completes keywords, functions, topics, and the fields of the topics that a statement names.

use std::time::Duration;

use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use tokio::runtime::Handle;
use vltava_metadata::shell::is_hidden;
use vltava_sql::response::{Line, ROWS_MAX, Request};
use vltava_sql::{KEYWORDS, functions};

use super::response;
use super::rows::Fields;
use crate::CommandError;

/// How long Tab waits for the broker.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most topics of one statement whose fields are requested, and from how many records.
const TOPICS_MAX: usize = 4;
const RECORDS: u64 = 100;
/// The words after which only a topic makes sense.
const BEFORE_TOPIC: [&str; 9] =
    ["FROM", "JOIN", "INTO", "DESCRIBE", "TABLE", "CHANGES", "TUMBLE", "HOP", "SESSION"];
const METADATA_FIELDS: [&str; 6] = ["_headers", "_key", "_offset", "_partition", "_time", "_topic"];

/// Requests names from a broker whenever Tab is pressed, so they are never out of date.
pub(super) struct Names {
    admin: String,
    runtime: Handle,
    /// The lines of the statement before the one that is edited.
    earlier_lines: String,
}

impl Names {
    /// Fails if the broker does not respond.
    pub(super) async fn connect(admin: &str) -> Result<Self, CommandError> {
        column(admin, "SHOW TOPICS", "topic").await?;
        Ok(Self {
            admin: admin.to_owned(),
            runtime: Handle::current(),
            earlier_lines: String::new(),
        })
    }

    pub(super) fn begin_line(&mut self, earlier_lines: &str) {
        earlier_lines.clone_into(&mut self.earlier_lines);
    }

    /// Blocks. After a failure there are no names; the next statement reports it.
    fn request(&self, sql: &str, name: &str) -> Vec<String> {
        let names = async { tokio::time::timeout(TIMEOUT, column(&self.admin, sql, name)).await };
        self.runtime.block_on(names).ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// One column of the answer to a statement.
async fn column(admin: &str, sql: &str, name: &str) -> Result<Vec<String>, CommandError> {
    let last = Some(RECORDS);
    let max_rows = Some(ROWS_MAX);
    let request = Request { sql: sql.to_owned(), last, max_rows, ..Request::default() };
    let mut values = Vec::new();
    let mut receive = |line| {
        if let Line::Row(row) = line {
            values.extend(Fields::of(&row).text(name));
        }
        Ok(())
    };
    response::read(admin, &request, &mut receive).await?;
    Ok(values)
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let topics = self.request("SHOW TOPICS", "topic");
        let fields = |topic: &str| self.request(&format!("DESCRIBE \"{topic}\""), "field");
        let earlier = self.earlier_lines.len();
        let text = self.earlier_lines.clone() + line;
        let (start, names) = complete(&text, earlier + at, &topics, &fields);
        Ok((start - earlier, names))
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}
impl Validator for Names {}
impl Helper for Names {}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Where the word that ends at `at` starts, and what can replace it.
fn complete(
    text: &str,
    at: usize,
    topics: &[String],
    fields: &dyn Fn(&str) -> Vec<String>,
) -> (usize, Vec<String>) {
    let is_in_name = |c| is_in_word(c) || ".-\"".contains(c);
    let before_name = text[..at].trim_end_matches(is_in_name);
    let previous = before_name.trim_end_matches([' ', '\n', '(']).rsplit(|c| !is_in_word(c)).next();
    if previous.is_some_and(|word| BEFORE_TOPIC.contains(&word.to_uppercase().as_str())) {
        let typed = text[before_name.len()..at].trim_start_matches('"');
        let names = topics.iter().filter(|topic| topic.starts_with(typed));
        return (before_name.len(), names.map(|topic| quoted(topic)).collect());
    }
    let start = text[..at].trim_end_matches(is_in_word).len();
    let typed = &text[start..at];
    let words: Vec<&str> = text.split(|c| !is_in_name(c)).map(|it| it.trim_matches('"')).collect();
    let named = topics.iter().filter(|topic| words.contains(&topic.as_str())).take(TOPICS_MAX);
    let paths: Vec<String> = named.flat_map(|topic| fields(topic)).collect();
    let parts = paths.iter().flat_map(|path| path.split('.')).map(|it| it.trim_end_matches("[]"));
    let parts = parts.filter(|part| !part.contains(is_hidden)).chain(METADATA_FIELDS);
    let mut names: Vec<String> = parts.filter(|it| it.starts_with(typed)).map(quoted).collect();
    if !typed.is_empty() && !text[..start].ends_with('.') {
        let (lower, upper) = (typed.to_lowercase(), typed.to_uppercase());
        let keywords = KEYWORDS.iter().filter(|keyword| keyword.starts_with(&upper));
        names.extend(
            keywords.map(|it| if typed == lower { it.to_lowercase() } else { (*it).to_owned() }),
        );
        let functions = functions().map(|function| function.name);
        names.extend(functions.filter(|name| name.starts_with(&lower)).map(|it| format!("{it}(")));
    }
    names.sort_unstable();
    names.dedup();
    (start, names)
}

/// A name as a statement must write it.
fn quoted(name: &str) -> String {
    let is_word = name.chars().all(is_in_word) && name.starts_with(|c: char| !c.is_numeric());
    if is_word && !KEYWORDS.contains(&name.to_uppercase().as_str()) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_at_the_cursor_is_completed_by_its_position() {
        let topics = ["orders", "orders.in", "payments"].map(str::to_owned);
        let fields = |topic: &str| {
            let names = ["zip", "zone name", "zap\u{1b}[2J", "items[].sku"].map(str::to_owned);
            if topic == "orders.in" { names.to_vec() } else { Vec::new() }
        };
        for (text, start, names) in [
            ("SELE|", 0, &["SELECT"][..]),
            ("sele|", 0, &["select"]),
            ("SELECT coales|", 7, &["coalesce("]),
            ("SELECT * from ord|", 14, &["orders", "\"orders.in\""]),
            ("SELECT * FROM\nTABLE(\"orders.|", 20, &["\"orders.in\""]),
            ("SELECT o.z| FROM \"orders.in\" o", 9, &["\"zone name\"", "zip"]),
            ("SELECT o.z| FROM orders o", 9, &[]),
            ("SELECT ř, i.sk| FROM \"orders.in\"", 13, &["sku"]),
            ("SELECT _k|", 7, &["_key"]),
        ] {
            let found = complete(&text.replace('|', ""), text.find('|').unwrap(), &topics, &fields);
            assert_eq!(found, (start, names.iter().map(|it| (*it).to_owned()).collect()), "{text}");
        }
    }
}
