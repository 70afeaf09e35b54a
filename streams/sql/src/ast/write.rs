//! The parts of the statements that write rows.

use super::{Delete, Expr, ExprKind, Insert, Name, Query, Statement, TableName};
use crate::error::Span;

/// The name of the call that stands for the keyword `DEFAULT`. Those of functions are in lower case.
const DEFAULT: &str = "DEFAULT";
/// The functions whose values a write provides.
const PROVIDED: [&str; 3] = ["now", "current_date", "gen_random_uuid"];

/// Some rows of a long `INSERT`. A tree takes many times the memory of its text, so they are parsed again
/// when they are needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowsText {
    pub(crate) text: String,
    /// Its start in the text of the statement.
    pub(crate) start: Span,
}

/// `INSERT INTO table [(columns)] query`
#[derive(Clone, Debug, PartialEq)]
pub struct InsertQuery {
    pub table: TableName,
    pub columns: Vec<Name>,
    pub query: Query,
}

/// `UPDATE table [alias] SET column = value, … [FROM relations] [WHERE filter]`
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// It chooses its rows as this would.
    pub rows: Delete,
    pub assignments: Vec<(Name, Expr)>,
}

impl Statement {
    /// Whether it writes rows.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::Truncate(_)) || self.written_table().is_some()
    }

    /// The statements of a write that each have one [table](Self::written_table).
    pub fn writes(&self) -> &[Self] {
        if let Self::Truncate(all) = self { all } else { std::slice::from_ref(self) }
    }

    /// The table of an `INSERT`, an `UPDATE` or a `DELETE`.
    pub fn written_table(&self) -> Option<&TableName> {
        match self {
            Self::Insert(Insert { table, .. })
            | Self::InsertQuery(InsertQuery { table, .. })
            | Self::Update(Update { rows: Delete { table, .. }, .. })
            | Self::Delete(Delete { table, .. }) => Some(table),
            _ => None,
        }
    }
}

impl Expr {
    /// The keyword `DEFAULT` in the place of a value.
    pub(crate) fn default_at(span: Span) -> Self {
        Self::call(DEFAULT, span, Vec::new())
    }

    pub(crate) fn is_default(&self) -> bool {
        self.plain_call() == Some(DEFAULT)
    }

    /// The name of the function, if this is a call without arguments and clauses.
    pub(crate) fn plain_call(&self) -> Option<&str> {
        let ExprKind::Call(call) = &self.kind else { return None };
        let is_plain = call.args.is_empty() && call.filter.is_none() && call.over.is_none();
        (is_plain && call.order_by.is_empty()).then_some(&call.name.text)
    }

    /// The expression without one outer cast.
    pub(crate) fn uncast(&self) -> &Self {
        if let ExprKind::Cast { value, is_try: false, .. } = &self.kind { value } else { self }
    }

    /// Whether it is a constant, a parameter, a [provided](PROVIDED) value, or an array of those. Each may
    /// have one cast. So its cost is proportional to its text.
    pub(crate) fn is_literal(&self) -> bool {
        use ExprKind::{Array, Bool, Negate, Null, Number, Parameter, Text};
        let is_scalar = |expr: &Self| match &expr.uncast().kind {
            Null | Bool(_) | Number(_) | Text(_) | Parameter(_) => true,
            Negate(number) => matches!(number.kind, Number(_)),
            _ => expr.uncast().plain_call().is_some_and(|name| PROVIDED.contains(&name)),
        };
        if let Array(all) = &self.uncast().kind {
            all.iter().all(is_scalar)
        } else {
            is_scalar(self)
        }
    }
}
