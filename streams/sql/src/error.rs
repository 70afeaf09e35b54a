//! Errors in the text of a statement.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The most characters of a line that are shown on each side of an error.
const CONTEXT_CHARS: usize = 80;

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

    /// The error in four lines, for a terminal: the place and the message, the line of `text` with the error,
    /// a line that underlines the word, and the help. Control characters become spaces.
    pub fn render(&self, text: &str) -> String {
        let Span { line, column, length } = self.span;
        let clean = |text: &str| text.replace(char::is_control, " ");
        let source = text.lines().nth((line as usize).saturating_sub(1)).unwrap_or_default();
        let before = (column as usize).saturating_sub(1).min(source.chars().count());
        let skipped = before.saturating_sub(CONTEXT_CHARS);
        let length = (length as usize).clamp(1, CONTEXT_CHARS);
        let shown = source.chars().skip(skipped).take(before - skipped + length + CONTEXT_CHARS);
        format!(
            "line {line}, column {column}: {}\n{line} | {}\n{} | {}{}\nhelp: {}",
            clean(&self.message),
            clean(&shown.collect::<String>()),
            " ".repeat(line.to_string().len()),
            " ".repeat(before - skipped),
            "^".repeat(length),
            clean(&self.help),
        )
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
