//! The declarations that statements derive for their own tables.

use std::collections::BTreeMap;

use super::{ANY, BYTES_MAX, Declaration, RECORD_PARTS};
use crate::ast::{CreateTable, Name, TypeName};
use crate::error::{Span, SqlError, SqlState};

/// The option that distinguishes such a declaration from one that a user has written.
pub(super) const DERIVED: (&str, &str) = ("declared_by", "statement");
/// The options of a table that also has undeclared columns, and of one with at most one row.
pub(super) const OTHER_COLUMNS: (&str, &str) = ("other_columns", "any");
pub(super) const ONE_ROW: (&str, &str) = ("rows", "one");

/// What the planner knows of a result.
pub(crate) struct ResultTable {
    pub(crate) columns: Vec<(String, TypeName)>,
    /// Whether it has a `*` whose fields are not known.
    pub(crate) has_other_columns: bool,
    pub(crate) primary_key: Vec<String>,
    pub(crate) has_one_row: bool,
}

impl Declaration {
    pub(crate) fn of_result(
        topic: &str,
        span: Span,
        result: ResultTable,
    ) -> Result<Self, SqlError> {
        let ResultTable { mut columns, has_other_columns, primary_key, has_one_row } = result;
        // A schema can have a field with such a name, which no statement can read.
        columns.retain(|(name, _)| !RECORD_PARTS.contains(&name.as_str()));
        let options = [
            Some(DERIVED),
            (has_other_columns && !columns.is_empty()).then_some(OTHER_COLUMNS),
            has_one_row.then_some(ONE_ROW),
            columns.iter().any(|(_, ty)| ty.name.text == "uuid").then_some(("uuids", "checked")),
        ];
        let options = options.into_iter().flatten().collect();
        let table = Self { columns, primary_key, options, ..Self::plain(topic) };
        if table.to_string().len() > BYTES_MAX {
            let message =
                format!("the declaration of {topic} would have more than {BYTES_MAX} bytes");
            return Err(SqlError::new(
                span,
                message,
                "select fewer columns, or shorten their names",
            )
            .with_state(SqlState::ProgramLimitExceeded));
        }
        Ok(table)
    }

    /// Whether a statement has derived it from its result, so that a later one may replace it.
    pub fn is_derived(&self) -> bool {
        self.options.contains(&DERIVED)
    }

    /// Rejects the options of a derived declaration in the statement of a user. Plans rely on them, and only
    /// the planner can know that they are true.
    pub(crate) fn check_written_options(create: &CreateTable) -> Result<(), SqlError> {
        for (Name { text, span }, _) in &create.options {
            if [DERIVED, OTHER_COLUMNS, ONE_ROW].iter().any(|it| text.eq_ignore_ascii_case(it.0)) {
                let message = format!("only the result of a statement has the option {text}");
                return Err(SqlError::new(*span, message, "remove it"));
            }
        }
        Ok(())
    }

    /// Whether the table has at most one row.
    pub fn has_one_row(&self) -> bool {
        self.options.contains(&ONE_ROW)
    }

    /// The declaration for a table that keeps rows which were written as `old`. They may lack a new key.
    #[must_use]
    pub fn after(mut self, old: &Self) -> Self {
        if (&self.primary_key, self.has_one_row()) != (&old.primary_key, old.has_one_row()) {
            self.primary_key.clear();
            self.options.remove(&ONE_ROW);
        }
        self
    }

    /// The columns of `old` that this declaration reads in another way, each with its new type if it stays.
    pub fn changed_columns(&self, old: &Self) -> BTreeMap<String, Option<String>> {
        let [own, others] = [self, old].map(|it| it.columns().collect::<BTreeMap<_, _>>());
        let [own_rest, others_rest] = [self, old].map(|it| (!it.has_all_columns()).then_some(ANY));
        let changed = own.keys().chain(others.keys()).filter_map(|name| {
            let before = others.get(name).map(String::as_str).or(others_rest)?;
            let now = own.get(name).map(String::as_str).or(own_rest);
            (now != Some(before)).then(|| ((*name).to_owned(), now.map(str::to_owned)))
        });
        changed.collect()
    }
}
