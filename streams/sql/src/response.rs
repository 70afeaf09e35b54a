//! The request and the response of `POST /sql`, for the node and its clients.
//!
//! A response has one JSON object per line, each a [`Line`]. Empty lines keep an idle connection alive.
//!
//! **Invariant:** the last line is `end`, `error` or `confirm`. A response without one was cut off.

use serde::{Deserialize, Serialize};

use crate::error::SqlError;
use crate::run::{Field, Rejected, Row};

/// The most rows of an answer, unless the request asks for all.
pub const ROWS_MAX: usize = 100_000;
/// The rows of an answer if neither the request nor a `LIMIT` gives their number.
pub const ROWS_DEFAULT: usize = 100;

/// Statements to run, in order, up to the first that fails. Unknown fields are rejected, so that a misspelled
/// `dry_run` changes nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The statements, separated by semicolons.
    pub sql: String,
    /// Changes nothing: pipelines run in memory, and their results are the answer.
    #[serde(default)]
    pub dry_run: bool,
    /// Lets queries and dry runs call the workers whose responses they need. They never push to one.
    #[serde(default)]
    pub call_workers: bool,
    /// Reads only this many of the newest records of each topic. Tables are read completely.
    pub last: Option<u64>,
    /// The most rows of each answer, up to [`ROWS_MAX`]. With 0, there is no limit.
    pub max_rows: Option<usize>,
    /// Continues a request that has ended with [`Line::Confirm`]. The text must be the same.
    pub confirmed: Option<Confirmation>,
    /// Must be set too if the confirmed statement [loses history](Confirmation::loses_history).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}

/// The end of the token of a statement that loses history.
pub const LOSES_HISTORY: &str = "-loses-history";

/// The consent to replace or drop a pipeline, in the way that its preview has described.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Confirmation {
    /// The index of the statement in the text, from 0. Those before it have run, and are skipped.
    pub statement: usize,
    /// Identifies the preview.
    pub token: String,
}

impl Confirmation {
    /// Whether the statement destroys results that cannot be computed again.
    pub fn loses_history(&self) -> bool {
        self.token.ends_with(LOSES_HISTORY)
    }
}

/// A line of a response: an object with one field, whose name is that of the variant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    /// A row of an answer. A [`Line::Summary`] follows the last one, unless the statement fails.
    Row(Row),
    /// A record that has failed or was late, and so is missing from the answer.
    Rejected(Rejected),
    /// The types and nulls in the columns of a dry run.
    Columns(Vec<Field>),
    /// Ends an answer.
    Summary(Summary),
    /// `EMIT CHANGES` has found its start: every record that is written from now on is read.
    Following {},
    /// A row of `EMIT CHANGES`.
    Change(Row),
    /// What a statement has done, or the text of `EXPLAIN`. It may have several lines.
    Message(String),
    /// A likely mistake, or a reason why the answer may be incomplete.
    Warning(String),
    /// A statement would replace a pipeline, or lose history. Neither it nor a later one has run.
    Confirm {
        /// What it would do, one sentence each.
        changes: Vec<String>,
        /// The value of [`Request::confirmed`] with which it runs.
        confirmed: Confirmation,
    },
    /// A statement has failed, and no later one has run. The line is 0 if no word of the text is the cause.
    Error(SqlError),
    /// All statements have run.
    End {},
}

/// What an answer is based on, and what it lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The pipeline, in a dry run of one.
    pub pipeline: Option<String>,
    /// The rows that were sent.
    pub rows: u64,
    /// Further rows, beyond [`Request::max_rows`].
    pub rows_omitted: u64,
    /// The records that were read; `None` if the statement reads no topic.
    pub records_read: Option<u64>,
    /// Whether older records were skipped, because of [`Request::last`].
    pub is_sample: bool,
    /// The records that have failed or were late. Only the first are sent.
    pub rejected: u64,
    /// The largest size of the state.
    pub state_bytes: u64,
}

impl Field {
    /// Its types for people: `number`, or with their counts, `number (12), text (1)`.
    pub fn types_text(&self) -> String {
        if let [(only, _)] = &self.types[..] {
            return only.clone();
        }
        let types = self.types.iter().map(|(name, count)| format!("{name} ({count})"));
        types.collect::<Vec<_>>().join(", ")
    }
}
