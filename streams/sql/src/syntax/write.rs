//! `INSERT`, `UPDATE`, `DELETE` and `TRUNCATE`.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::{is, is_one_of};
use crate::ast::{
    Delete, Expr, Insert, InsertQuery, Join, JoinKind, Name, Statement, TableName, Update,
};
use crate::error::{SqlError, SqlState};

const NO_RETURNING: &str = "leave it out, and query the rows afterwards";

impl Cursor<'_> {
    /// Parses what follows `INSERT INTO`.
    pub(super) fn insert(&mut self) -> Parsed<Statement> {
        self.begin_write()?;
        let table = self.table_name()?;
        let columns = self.columns()?;
        if !self.sees("VALUES") && self.sees_query() {
            let query = self.query()?;
            self.end_insert()?;
            return Ok(Statement::InsertQuery(InsertQuery { table, columns, query }));
        }
        self.reject(&["OVERRIDING", "AS"], "list the columns and their values")?;
        let span = self.span();
        let rows = if columns.is_empty() && self.eat("DEFAULT VALUES") {
            self.end_insert()?;
            vec![vec![Expr::default_at(span)]]
        } else {
            self.expect("VALUES")?;
            self.inserted_rows()?
        };
        Ok(Statement::Insert(Insert { table, columns, rows, more_rows: Vec::new(), copy: None }))
    }

    /// Parses what follows `VALUES`.
    pub(super) fn inserted_rows(&mut self) -> Parsed<Vec<Vec<Expr>>> {
        let rows = self.list(Self::inserted_row)?;
        self.end_insert()?;
        Ok(rows)
    }

    fn end_insert(&self) -> Parsed<()> {
        let help = "leave it out to replace the row with the same key; to keep that row, write \
                    INSERT … SELECT … WHERE NOT EXISTS (…)";
        self.reject(&["ON CONFLICT"], help)?;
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

    /// Parses what follows `UPDATE`.
    pub(super) fn update(&mut self) -> Parsed<Statement> {
        self.begin_write()?;
        let table = self.changed_table()?;
        let alias = if self.sees("SET") { None } else { self.alias()? };
        self.expect("SET")?;
        let assignments = self.list(|this| {
            if this.sees("(") {
                let message = "columns cannot be assigned together";
                return Err(SqlError::new(this.span(), message, "write SET a = …, b = …")
                    .with_state(SqlState::FeatureNotSupported));
            }
            let column = this.name()?;
            this.expect("=")?;
            Ok((column, this.assigned_value()?))
        })?;
        let rows = self.changed_rows(table, alias, "FROM")?;
        Ok(Statement::Update(Update { rows, assignments }))
    }

    /// Parses what follows `DELETE FROM`.
    pub(super) fn delete(&mut self) -> Parsed<Statement> {
        self.begin_write()?;
        let table = self.changed_table()?;
        let alias = self.alias()?;
        self.changed_rows(table, alias, "USING").map(Statement::Delete)
    }

    /// Parses what follows `TRUNCATE`. Its options have no effect without sequences and foreign keys.
    pub(super) fn truncate(&mut self) -> Parsed<Statement> {
        self.begin_statement();
        self.eat("TABLE");
        let all = self.list(|this| {
            this.count_part()?;
            let table = this.changed_table()?;
            Ok(Statement::Delete(Delete { table, alias: None, joins: Vec::new(), filter: None }))
        })?;
        _ = self.eat("RESTART IDENTITY") || self.eat("CONTINUE IDENTITY");
        _ = self.eat("CASCADE") || self.eat("RESTRICT");
        Ok(Statement::Truncate(all))
    }

    /// Rejects `RETURNING` first, because a table or a column before it would take the word as its alias.
    fn begin_write(&mut self) -> Parsed<()> {
        self.begin_statement();
        let mut places =
            (1..).take_while(|at| !matches!(self.peek(*at), Token::EOF | Token::SemiColon));
        let is_clause = |at: &usize| {
            is(self.peek(*at), "returning")
                && !is_one_of(self.peek(at - 1), ". , ( as set select where and or")
        };
        let Some(at) = places.find(is_clause) else { return Ok(()) };
        (0..at).for_each(|_| self.skip_token());
        self.reject(&["RETURNING"], NO_RETURNING)
    }

    /// No table inherits from another, so `ONLY` has no effect.
    fn changed_table(&mut self) -> Parsed<TableName> {
        if matches!(self.peek(1), Token::Word(_)) && !is_one_of(self.peek(1), "set where using as")
        {
            self.eat("ONLY");
        }
        self.table_name()
    }

    /// Parses the other relations, which follow `word`, and the condition.
    fn changed_rows(
        &mut self,
        table: TableName,
        alias: Option<Name>,
        word: &str,
    ) -> Parsed<Delete> {
        let mut joins = Vec::new();
        if self.eat(word) {
            let (kind, relation) = (JoinKind::Cross, self.relation()?);
            joins.push(Join { kind, relation, on: None, using: Vec::new(), is_comma: true });
            joins.extend(self.joins()?);
        }
        self.reject(&["WHERE CURRENT OF"], "name the key, as in WHERE id = 1")?;
        Ok(Delete { table, alias, joins, filter: self.expr_after("WHERE")? })
    }
}
