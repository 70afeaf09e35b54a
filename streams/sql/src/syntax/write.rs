//! `INSERT … VALUES` and `DELETE`.

use super::cursor::{Cursor, Parsed};
use crate::ast::{Delete, Expr, Insert, Statement};

const NO_RETURNING: &str = "leave it out, and query the rows afterwards";

impl Cursor<'_> {
    /// Parses what follows `INSERT INTO`.
    pub(super) fn insert(&mut self) -> Parsed<Statement> {
        let table = self.table_name()?;
        let columns = self.columns()?;
        self.reject(
            &["SELECT", "WITH", "( SELECT"],
            "put CREATE PIPELINE name AS before the statement, or write VALUES",
        )?;
        self.reject(&["OVERRIDING", "AS"], "list the columns and their values")?;
        let span = self.span();
        let rows = if columns.is_empty() && self.eat("DEFAULT VALUES") {
            self.end_insert()?;
            vec![vec![Expr::default_at(span)]]
        } else {
            self.expect("VALUES")?;
            self.inserted_rows()?
        };
        Ok(Statement::Insert(Insert { table, columns, rows, more_rows: Vec::new() }))
    }

    /// Parses what follows `VALUES`.
    pub(super) fn inserted_rows(&mut self) -> Parsed<Vec<Vec<Expr>>> {
        let rows = self.list(Self::inserted_row)?;
        self.end_insert()?;
        Ok(rows)
    }

    fn end_insert(&self) -> Parsed<()> {
        self.reject(&["ON CONFLICT"], "leave it out: a row always replaces the one with its key")?;
        self.reject(&["RETURNING"], NO_RETURNING)
    }

    /// Parses an expression, or `DEFAULT`.
    fn assigned_value(&mut self) -> Parsed<Expr> {
        let span = self.span();
        if self.eat("DEFAULT") { Ok(Expr::default_at(span)) } else { self.expr() }
    }

    fn inserted_row(&mut self) -> Parsed<Vec<Expr>> {
        // Rows do not make a tree deeper, so each has its own limit on operators.
        self.begin_statement();
        self.expect("(")?;
        let values = self.list(Self::assigned_value)?;
        self.expect(")")?;
        Ok(values)
    }

    /// Parses what follows `DELETE FROM`.
    pub(super) fn delete(&mut self) -> Parsed<Statement> {
        self.begin_statement();
        let table = self.table_name()?;
        self.reject(&["RETURNING"], NO_RETURNING)?;
        let alias = self.alias()?;
        self.reject(&["USING", "WHERE CURRENT OF"], "list the keys, as in WHERE id IN (1, 2)")?;
        let filter = self.expr_after("WHERE")?;
        self.reject(&["RETURNING"], NO_RETURNING)?;
        Ok(Statement::Delete(Delete { table, alias, filter }))
    }
}
