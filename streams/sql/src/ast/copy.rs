//! The parts of `COPY`.

use super::Name;
use crate::error::{SqlError, SqlState};

/// The rows of `COPY table [(columns)] FROM STDIN [options]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyInput {
    pub options: CopyOptions,
    /// `None` until the client has sent it.
    pub data: Option<Vec<u8>>,
}

/// The options of `COPY`, with the defaults of their format. They fit together, and fit the direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOptions {
    pub format: CopyFormat,
    /// This, `quote` and `escape` are ASCII.
    pub delimiter: u8,
    pub null: String,
    pub header: CopyHeader,
    pub quote: u8,
    pub escape: u8,
    pub force_quote: CopyColumns,
    pub force_not_null: CopyColumns,
    pub force_null: CopyColumns,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyFormat {
    Text,
    Csv,
    Binary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyHeader {
    Absent,
    Present,
    /// It must have the names of the columns.
    Matching,
}

/// The columns to which an option applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyColumns {
    All,
    Named(Vec<Name>),
}

impl CopyColumns {
    /// Whether the option applies to each of the copied columns.
    pub fn select(&self, columns: &[&str]) -> Result<Vec<bool>, SqlError> {
        let Self::Named(names) = self else { return Ok(vec![true; columns.len()]) };
        let mut selected = vec![false; columns.len()];
        for name in names {
            let other = name.respelled(columns.iter().copied());
            let Name { text, span } = other.as_ref().unwrap_or(name);
            let index = columns.iter().position(|it| it == text).ok_or_else(|| {
                let message = format!("{text} is not among the copied columns");
                SqlError::new(*span, message, "leave it out").with_state(SqlState::UndefinedColumn)
            })?;
            selected[index] = true;
        }
        Ok(selected)
    }
}
