//! Prints the lines of responses, and remembers what the answers lack.

use serde_json::json;
use vltava_findings::text::{self, count, plural, printable};
use vltava_sql::SqlError;
use vltava_sql::response::{Line, ROWS_MAX, Summary};
use vltava_sql::run::{Field, Rejected};

use super::rows::{Expected, Fields};
use crate::{CommandError, output};

/// An answer with more columns is printed as JSON.
const COLUMNS_MAX: usize = 100;
/// Longer cells are shortened.
const CELL_CHARS_MAX: usize = 200;
/// How many rejected records of a finished answer, and how many differences, are shown.
const EXAMPLES_MAX: usize = 5;
const DIFFERENCES_MAX: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Printer {
    is_json: bool,
    /// With these, rows are compared instead of printed.
    expected: Option<Expected>,
    /// The parts of the current answer that wait for its end.
    rows: Vec<Fields>,
    columns: Vec<Field>,
    examples: Vec<Rejected>,
    is_following: bool,
    /// Of all answers.
    rows_omitted: u64,
    rejected: u64,
}

impl Printer {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, ..Self::default() }
    }

    pub(super) fn expecting(self, expected: Option<Expected>) -> Self {
        Self { expected, ..self }
    }

    pub(super) fn print(&mut self, line: Line) -> Result<(), CommandError> {
        match line {
            Line::Row(row) => match &mut self.expected {
                Some(expected) => expected.found(Fields::of(&row)),
                None if self.is_json => output::verbatim(&Fields::of(&row).json())?,
                None => {
                    // The widths of a table need all its rows, so a longer answer has several tables.
                    if self.rows.len() == ROWS_MAX {
                        self.print_rows()?;
                    }
                    self.rows.push(Fields::of(&row));
                }
            },
            Line::Change(row) => output::verbatim(&Fields::of(&row).json())?,
            Line::Rejected(record) if self.is_following => note_rejected(&record),
            Line::Rejected(record) => self.examples.push(record),
            Line::Columns(columns) => self.columns = columns,
            Line::Summary(summary) => self.end_answer(&summary)?,
            Line::Following {} => {
                self.is_following = true;
                note("Waiting for records. Ctrl-C ends the query.");
            }
            Line::Message(message) if self.is_json => {
                output::json_line(&json!({ "_message": message }))?;
            }
            Line::Message(message) => output::lines(message.trim_end())?,
            Line::Warning(warning) => output::warn(&warning),
            Line::Confirm { .. } | Line::Error(_) | Line::End {} => {}
        }
        Ok(())
    }

    fn print_rows(&mut self) -> Result<(), CommandError> {
        let rows = std::mem::take(&mut self.rows);
        match column_names(&rows).filter(|names| !names.is_empty()) {
            Some(names) => print_table(&names, &rows),
            None => rows.iter().try_for_each(|row| output::verbatim(&row.json())),
        }
    }

    fn end_answer(&mut self, summary: &Summary) -> Result<(), CommandError> {
        self.print_rows()?;
        let columns = std::mem::take(&mut self.columns);
        if !columns.is_empty() && !self.is_json && self.expected.is_none() {
            output::line("")?;
            print_columns(&columns)?;
        }
        self.examples.drain(..).take(EXAMPLES_MAX).for_each(|record| note_rejected(&record));
        note(&format!("({})", describe(summary)));
        self.is_following = false;
        self.rows_omitted += summary.rows_omitted;
        self.rejected += summary.rejected;
        Ok(())
    }

    /// Fails if an answer has lacked rows or records.
    pub(super) fn check_complete(&self) -> Result<(), CommandError> {
        if self.rejected > 0 {
            let records = plural(self.rejected, "rejected record");
            return Err(CommandError::Incomplete(format!("the result lacks {records}")));
        }
        self.check_rows()
    }

    fn check_rows(&self) -> Result<(), CommandError> {
        if self.rows_omitted == 0 {
            return Ok(());
        }
        let rows = plural(self.rows_omitted, "row");
        Err(CommandError::Incomplete(format!("the result lacks {rows}: see --max-rows and --last")))
    }

    /// Fails if the rows are not the expected ones, or if a program has got only a part of them.
    pub(super) fn check_dry_run(&self) -> Result<(), CommandError> {
        if self.is_json || self.expected.is_some() {
            self.check_rows()?;
        }
        let Some(expected) = &self.expected else { return Ok(()) };
        let differences = expected.differences();
        if differences.is_empty() {
            return output::line("the rows are as expected");
        }
        differences.iter().take(DIFFERENCES_MAX).try_for_each(|line| output::line(line))?;
        Err(CommandError::Failed(format!(
            "{} from the expected rows",
            plural(differences.len(), "difference")
        )))
    }
}

/// Prints a line for people on standard error.
pub(super) fn note(text: &str) {
    eprintln!("{}", printable(text));
}

fn note_rejected(Rejected { reason, origin, value, .. }: &Rejected) {
    let origin = origin.as_deref().unwrap_or("a record");
    let value = value.as_deref().map_or_default(|value| format!(": {}", text::excerpt(value)));
    note(&format!("rejected {origin}: {reason}{value}"));
}

/// Prints an error, with its word underlined.
pub(super) fn report(error: &SqlError, file: Option<&str>, sql: &str) {
    let text = match error {
        SqlError { span, .. } if span.line > 0 => error.render(sql),
        SqlError { message, help, .. } if help.is_empty() => message.clone(),
        SqlError { message, help, .. } => format!("{message}; {help}"),
    };
    let file = file.map_or_default(|file| format!("{file}: "));
    format!("vltava: {file}{text}").lines().for_each(note);
}

/// The names of the fields of all rows, in the order of their appearance; `None` if there are too many.
fn column_names(rows: &[Fields]) -> Option<Vec<&str>> {
    let mut names = Vec::new();
    for (name, _) in rows.iter().flat_map(|row| &row.0) {
        if !names.contains(&name.as_str()) {
            if names.len() == COLUMNS_MAX {
                return None;
            }
            names.push(name.as_str());
        }
    }
    Some(names)
}

fn print_table(names: &[&str], rows: &[Fields]) -> Result<(), CommandError> {
    let cells =
        |row: &Fields| names.iter().map(|name| cell(&row.text(name).unwrap_or_default())).collect();
    let header: Vec<String> = names.iter().map(|name| cell(name)).collect();
    let header: Vec<&str> = header.iter().map(String::as_str).collect();
    output::table(&header, rows.iter().map(cells).collect())
}

fn cell(text: &str) -> String {
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => printable(&text[..end]) + "…",
        None => printable(text),
    }
}

fn print_columns(columns: &[Field]) -> Result<(), CommandError> {
    let row =
        |column: &Field| vec![cell(&column.name), column.types_text(), count(column.nulls as i64)];
    output::table(&["COLUMN", "TYPES", "NULLS"], columns.iter().map(row).collect())
}

fn describe(summary: &Summary) -> String {
    let mut text = summary.pipeline.as_ref().map_or_default(|name| format!("{name}: "));
    if summary.rows_omitted > 0 {
        text += &(count(summary.rows as i64) + " of ");
    }
    text += &plural(summary.rows + summary.rows_omitted, "row");
    if let Some(records) = summary.records_read {
        text += if summary.is_sample { " from the newest " } else { " from " };
        text += &plural(records, "record");
    }
    let rejected = (summary.rejected > 0).then(|| count(summary.rejected as i64) + " rejected");
    let has_state = summary.pipeline.is_some() && summary.state_bytes > 0;
    let state = has_state.then(|| text::bytes(summary.state_bytes) + " of state");
    [Some(text), rejected, state].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_all_that_an_answer_lacks() {
        let whole = Summary { rows: 1, records_read: Some(2), ..Summary::default() };
        assert_eq!(describe(&whole), "1 row from 2 records");
        let part = Summary { rows_omitted: 1_000, is_sample: true, rejected: 1, ..whole };
        assert_eq!(describe(&part), "1 of 1,001 rows from the newest 2 records, 1 rejected");
    }
}
