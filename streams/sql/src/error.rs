//! Errors in the text of a statement.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A place in a text. Lines and columns start at 1; columns and the length count characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The line of the first character.
    pub line: u32,
    /// The column of the first character.
    pub column: u32,
    /// The number of characters.
    pub length: u32,
}

/// Why a statement cannot run. As JSON, it is `{line, column, length, message, help}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("line {}, column {}: {message}; {help}", span.line, span.column)]
pub struct SqlError {
    /// The word that is wrong.
    #[serde(flatten)]
    pub span: Span,
    /// What is wrong.
    pub message: String,
    /// What to write instead.
    pub help: String,
}

impl SqlError {
    /// Creates an error. Neither text ends with a full stop.
    pub fn new(span: Span, message: impl fmt::Display, help: impl fmt::Display) -> Self {
        Self { span, message: message.to_string(), help: help.to_string() }
    }
}

/// The candidate that `word` is most likely a misspelling of, if one is near enough.
pub(crate) fn closest<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let word = word.to_lowercase();
    let limit = (word.len() / 3).clamp(1, 3);
    let near = candidates.into_iter().filter(|it| it.len().abs_diff(word.len()) <= limit);
    let distances = near.map(|it| (strsim::osa_distance(&word, &it.to_lowercase()), it));
    distances.min().filter(|(distance, _)| *distance <= limit).map(|(_, candidate)| candidate)
}
