//! What a materialized view may contain, and the names of its columns.
//!
//! Each stream in a view is the table of its records, so only the operators over tables occur in it. Their
//! results depend neither on the order of the records nor on when they arrive. Everything else is rejected.

use std::collections::BTreeSet;

use super::Binder;
use super::scope::is_metadata;
use super::select::{SUFFIX, Selected};
use super::tree::Source;
use crate::ast::{CreatePipeline, Name};
use crate::error::{Span, SqlError, SqlState};
use crate::rules::needs_dialect;

/// The options that are about streams.
const STREAM_OPTIONS: [&str; 10] = [
    "ahead",
    "emit",
    "grace",
    "idle",
    "keep",
    "late",
    "matches_limit",
    "repartition",
    "start",
    "within",
];
const WRITE_PIPELINE: &str = "write a pipeline, and read its topic";

impl Binder<'_> {
    pub(super) fn begin_view(&mut self, create: &CreatePipeline) -> Result<(), SqlError> {
        if !self.rules.has_materialized_views {
            return Err(needs_dialect("a materialized view", create.name.span));
        }
        self.has_only_tables = true;
        self.with_header = create.query.selects.iter().map(|select| select.span).collect();
        for (Name { text, span }, _) in &create.options {
            if STREAM_OPTIONS.iter().any(|it| text.eq_ignore_ascii_case(it)) {
                self.require_streams(&format!("the option {text}"), *span)?;
            }
        }
        Ok(())
    }

    /// Rejects a construct that needs streams, if they are all tables.
    pub(super) fn require_streams(&mut self, what: &str, span: Span) -> Result<(), SqlError> {
        if !self.has_only_tables {
            return Ok(());
        }
        self.needs_streams = true;
        Err(SqlError::new(span, format!("a materialized view cannot use {what}"), WRITE_PIPELINE)
            .with_state(SqlState::FeatureNotSupported))
    }
}

/// Whether a query could avoid this error if its streams were tables. Another attempt must not report a
/// denial again, or double the work of a query that is at its limit.
pub(super) fn may_avoid(error: &SqlError) -> bool {
    use SqlState::{InsufficientPrivilege, ProgramLimitExceeded, UndefinedTable};
    !matches!(error.state, InsufficientPrivilege | ProgramLimitExceeded | UndefinedTable)
}

/// Gives the first columns of a view these names, and checks the names of all.
pub(super) fn name_columns(view: &mut Selected, names: &[Name]) -> Result<(), SqlError> {
    if matches!(*view.rows.node.source, Source::Nothing) {
        let message = "a materialized view needs FROM";
        return Err(SqlError::new(view.rows.node.span, message, "insert the rows into a table")
            .with_state(SqlState::FeatureNotSupported));
    }
    for (at, Name { text, span }) in names.iter().enumerate() {
        let (message, help) = match view.relation.items.get_mut(at) {
            Some((Some(own), _)) => {
                (*own, view.spans[at]) = (text.clone(), *span);
                continue;
            }
            Some(_) => ("the columns of * are not known", "select the columns by their names"),
            None => ("the view has more names than columns", "remove this name"),
        };
        return Err(SqlError::new(*span, message, help).with_state(SqlState::SyntaxError));
    }
    let mut taken = BTreeSet::new();
    for ((name, _), span) in view.relation.items.iter_mut().zip(&view.spans) {
        let Some(name) = name else { continue };
        name.truncate(name.find(SUFFIX).unwrap_or(name.len()));
        if !taken.insert(name.clone()) {
            let message = format!("two columns are called {name}");
            return Err(SqlError::new(*span, message, "give one of them another name, with AS")
                .with_state(SqlState::DuplicateColumn));
        }
        // In a pipeline, such a column sets a part of the record, and the rows then lack it.
        if is_metadata(name) {
            let message = format!("a materialized view cannot have a column that is called {name}");
            let help = format!("give the column another name, with AS; or {WRITE_PIPELINE}");
            return Err(
                SqlError::new(*span, message, help).with_state(SqlState::FeatureNotSupported)
            );
        }
    }
    Ok(())
}
