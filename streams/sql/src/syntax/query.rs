//! Queries and their clauses.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::dialect::parameter_number;
use super::tokens::{is, is_bare_alias, is_one_of};
use crate::ast::{
    Argument, Expr, ExprKind, Limit, Name, Query, Relation, RelationKind, Select, SelectItem,
    SetOperator, TableName,
};
use crate::error::{Span, SqlError, SqlState};

/// The most `SELECT`s and relations in a statement. Each makes its plan deeper.
const PARTS_MAX: usize = 64;

/// The word of a set operator, and its meanings with and without `ALL`.
type SetWord = (&'static str, SetOperator, SetOperator);

/// The set operators by their precedence, from the weakest.
const SET_WORDS: [&[SetWord]; 2] = [
    &[
        ("UNION", SetOperator::UnionAll, SetOperator::Union),
        ("EXCEPT", SetOperator::ExceptAll, SetOperator::Except),
    ],
    &[("INTERSECT", SetOperator::IntersectAll, SetOperator::Intersect)],
];

impl Cursor<'_> {
    /// Whether a query comes next.
    pub(super) fn sees_query(&self) -> bool {
        is_one_of(self.peek(0), "select with (") || self.sees("VALUES (") || self.sees_table()
    }

    /// Whether `TABLE name` comes next, which means `SELECT * FROM name`.
    fn sees_table(&self) -> bool {
        self.sees("TABLE") && matches!(self.peek(1), Token::Word(_))
    }

    pub(super) fn query(&mut self) -> Parsed<Query> {
        let outer = (std::mem::take(&mut self.windows), self.session.take());
        let with = self.list_after("WITH", |this| {
            this.reject_lacking(&["RECURSIVE"])?;
            let name = this.name()?;
            let columns = this.columns()?;
            this.expect("AS")?;
            if !this.eat_new("MATERIALIZED") {
                this.eat_new("NOT MATERIALIZED");
            }
            Ok((name, Query { columns, ..*this.subquery()? }))
        })?;
        let query = self.combined(0)?;
        let order_by = self.list_after("ORDER BY", Self::order_by)?;
        let before = self.offset()?;
        let span = self.span();
        let limit = self.limit()?.map(|limit| (limit, span));
        let offset = if before.is_some() { before } else { self.offset()? };
        (self.windows, self.session) = outer;
        Ok(Query { with, order_by, limit, offset, ..query })
    }

    fn offset(&mut self) -> Parsed<Option<(Limit, Span)>> {
        let span = self.span();
        if !self.eat("OFFSET") {
            return Ok(None);
        }
        self.dialect.note_third(span);
        let rows = self.row_count()?;
        if !self.eat("ROW") {
            self.eat("ROWS");
        }
        Ok(Some((rows, span)))
    }

    fn limit(&mut self) -> Parsed<Option<Limit>> {
        if !self.eat_new("FETCH FIRST") && !self.eat_new("FETCH NEXT") {
            return (!self.eat("LIMIT ALL") && self.eat("LIMIT"))
                .then(|| self.row_count())
                .transpose();
        }
        let limit =
            if is_one_of(self.peek(0), "row rows") { Limit::Rows(1) } else { self.row_count()? };
        if !self.eat("ROW") {
            self.expect("ROWS")?;
        }
        self.expect("ONLY")?;
        Ok(Some(limit))
    }

    fn row_count(&mut self) -> Parsed<Limit> {
        if !is_one_of(self.peek(0), "( null") {
            let rows = self.plain_row_count()?;
            let span = self.span();
            // SQLAlchemy casts each parameter.
            if [":: INTEGER", ":: INT", ":: BIGINT"].into_iter().any(|cast| self.eat(cast)) {
                self.dialect.note_third(span);
            }
            if !is_one_of(self.peek(0), "+ - * / % ::") {
                return Ok(rows);
            }
        }
        let help = "write a whole number, or a parameter";
        Err(SqlError::new(self.span(), "a number of rows cannot be an expression", help)
            .with_state(SqlState::FeatureNotSupported))
    }

    fn plain_row_count(&mut self) -> Parsed<Limit> {
        if let Token::Placeholder(text) = self.peek(0)
            && let Some(number) = parameter_number(text)
        {
            self.skip_token();
            return Ok(Limit::Parameter(number));
        }
        // Some drivers write all arguments in quotes.
        if let Token::SingleQuotedString(text) = self.peek(0)
            && let Ok(rows) = text.parse::<u64>()
        {
            self.dialect.note_new(self.span());
            self.skip_token();
            return Ok(Limit::Rows(rows));
        }
        self.number().map(Limit::Rows)
    }

    /// Parses terms with the set operators of this level of precedence, and of stronger ones.
    fn combined(&mut self, level: usize) -> Parsed<Query> {
        let Some(words) = SET_WORDS.get(level) else { return self.term().map(query_of) };
        let mut query = self.combined(level + 1)?;
        while let Some(operator) = self.set_operator(words)? {
            if query.operator != operator {
                query = Query { operator, ..query_of(self.single(query)?) };
            }
            let next = self.combined(level + 1)?;
            query.selects.push(self.single(next)?);
        }
        Ok(query)
    }

    fn set_operator(&mut self, words: &[SetWord]) -> Parsed<Option<SetOperator>> {
        if !self.sees_subquery(1) {
            self.reject_lacking(&["EXCEPT ("])?;
        }
        let span = self.span();
        let Some(&(_, all, distinct)) = words.iter().find(|it| self.eat(it.0)) else {
            return Ok(None);
        };
        let operator = if !self.eat("DISTINCT") && self.eat("ALL") { all } else { distinct };
        if operator != SetOperator::UnionAll {
            self.dialect.note_new(span);
        }
        Ok(Some(operator))
    }

    /// The result of [`Self::combined`] as one `SELECT`.
    fn single(&mut self, mut query: Query) -> Parsed<Select> {
        if query.selects.len() == 1 {
            return Ok(query.selects.remove(0));
        }
        // It adds a `SELECT` and a relation.
        self.parts += 1;
        self.count_part()?;
        Ok(select_all(query.selects[0].span, Box::new(query)))
    }

    /// Parses a query in parentheses.
    pub(super) fn subquery(&mut self) -> Parsed<Box<Query>> {
        self.expect("(")?;
        let query = self.nested(Self::query)?;
        self.expect(")")?;
        Ok(Box::new(query))
    }

    /// Parses a `SELECT`, or a query in parentheses as the `SELECT` of all its rows.
    fn term(&mut self) -> Parsed<Select> {
        self.count_part()?;
        let span = self.span();
        if self.eat("VALUES") {
            return self.values_term(span);
        }
        if self.sees_table() && self.eat("TABLE") {
            self.dialect.note_third(span);
            self.count_part()?;
            let table = self.table_name()?;
            return Ok(select_from(table.span, RelationKind::Named(table)));
        }
        if !self.sees("(") {
            return self.select();
        }
        Ok(select_all(span, self.subquery()?))
    }

    /// Parses the rows after `VALUES`.
    fn values_term(&mut self, span: Span) -> Parsed<Select> {
        let rows = self.list(|this| {
            let span = this.span();
            this.expect("(")?;
            let row = this.list(Self::expr)?;
            this.expect(")")?;
            Ok((span, row))
        })?;
        let mut columns = vec![Vec::new(); rows[0].1.len()];
        for (span, row) in rows {
            if row.len() != columns.len() {
                let help = "write as many values as the first row has";
                return Err(SqlError::new(span, "the rows of VALUES differ in length", help));
            }
            columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
        }
        let array = |all| Argument { name: None, value: Expr { kind: ExprKind::Array(all), span } };
        let name = Name { text: RelationKind::VALUES.to_owned(), span };
        let args = columns.into_iter().map(array).collect();
        Ok(select_from(span, RelationKind::Function { name, args, has_ordinality: false }))
    }

    fn select(&mut self) -> Parsed<Select> {
        let span = self.span();
        self.expect("SELECT")?;
        let windows = self.read_windows()?;
        let distinct = if self.eat("DISTINCT ON (") {
            let on = self.list(Self::expr)?;
            self.expect(")")?;
            Some(on)
        } else {
            (!self.eat("ALL") && self.eat("DISTINCT")).then(Vec::new)
        };
        if self.sees("TOP") && matches!(self.peek(1), Token::Number(..)) {
            return Err(SqlError::new(self.span(), "there is no TOP", "write LIMIT 10 at the end"));
        }
        let items = if self.sees("FROM") && self.follows("EXISTS ( SELECT") {
            // Nothing reads the columns, so they can be left out.
            self.dialect.note_third(span);
            vec![SelectItem::Expr { expr: Expr { kind: ExprKind::Bool(true), span }, alias: None }]
        } else {
            self.list(Self::item)?
        };
        if is_bare_alias(self.peek(0)) {
            return Err(self.unexpected("a comma between columns, or FROM"));
        }
        let from = self.eat("FROM").then(|| self.relation()).transpose()?;
        let joins = if from.is_some() { self.joins()? } else { Vec::new() };
        let filter = self.expr_after("WHERE")?;
        let (group_by, grouping_sets) = self.group_by()?;
        let having = self.expr_after("HAVING")?;
        self.check_session(&group_by)?;
        // Dialects differ in the order of these two clauses.
        self.skip_windows(windows);
        let qualify = self.eat_new("QUALIFY").then(|| self.expr()).transpose()?;
        self.skip_windows(windows);
        Ok(Select {
            span,
            distinct,
            items,
            from,
            joins,
            filter,
            group_by,
            grouping_sets,
            having,
            qualify,
        })
    }

    fn item(&mut self) -> Parsed<SelectItem> {
        let is_qualified = is(self.peek(1), ".") && is(self.peek(2), "*");
        let of = is_qualified.then(|| self.name()).transpose()?;
        if is_qualified {
            self.expect(".")?;
        }
        let span = self.span();
        if self.eat("*") {
            return Ok(SelectItem::All { of, span });
        }
        // With a `FROM`, the word is the name of a field.
        let is_last = matches!(self.peek(1), Token::EOF | Token::SemiColon);
        if is_last && (self.sees("current_user") || self.sees("session_user")) {
            let name = Expr { kind: ExprKind::Text("session_authorization".to_owned()), span };
            let expr = Expr::call("current_setting", span, vec![name]);
            return Ok(SelectItem::Expr { expr, alias: Some(self.label()?) });
        }
        if is_last && self.sees("current_catalog") {
            let expr = Expr::call("current_database", span, Vec::new());
            return Ok(SelectItem::Expr { expr, alias: Some(self.label()?) });
        }
        let expr = self.expr()?;
        self.reject_lacking(&["IGNORE NULLS", "RESPECT NULLS"])?;
        if self.eat_new(". *") {
            return Ok(SelectItem::Fields(expr));
        }
        Ok(SelectItem::Expr { expr, alias: self.alias()? })
    }

    pub(super) fn count_part(&mut self) -> Parsed<()> {
        self.parts += 1;
        if self.parts <= PARTS_MAX {
            return Ok(());
        }
        let message = format_args!("the statement has more than {PARTS_MAX} SELECTs and relations");
        Err(SqlError::new(self.span(), message, "split it into several pipelines")
            .with_state(SqlState::ProgramLimitExceeded))
    }
}

/// The query with only this `SELECT`.
pub(crate) fn query_of(select: Select) -> Query {
    let (with, order_by, limit, offset, columns) = Default::default();
    Query {
        with,
        selects: vec![select],
        operator: SetOperator::UnionAll,
        order_by,
        limit,
        offset,
        columns,
    }
}

/// The query `SELECT * FROM (query)`.
pub(crate) fn select_all_of(span: Span, query: Query) -> Query {
    query_of(select_all(span, Box::new(query)))
}

/// The query `SELECT columns FROM table`. Without columns, it has `*`.
pub(super) fn select_columns(table: TableName, columns: Vec<Name>) -> Query {
    let span = table.span;
    let item = |name: Name| {
        let expr = Expr { span: name.span, kind: ExprKind::Path(vec![name]) };
        SelectItem::Expr { expr, alias: None }
    };
    let mut items: Vec<_> = columns.into_iter().map(item).collect();
    if items.is_empty() {
        items.push(SelectItem::All { of: None, span });
    }
    let from =
        Relation { kind: RelationKind::Named(table), alias: None, columns: Vec::new(), span };
    query_of(Select { span, items, from: Some(from), ..Select::default() })
}

/// `SELECT * FROM (query)`
fn select_all(span: Span, query: Box<Query>) -> Select {
    select_from(span, RelationKind::Query(query))
}

fn select_from(span: Span, kind: RelationKind) -> Select {
    let from = Relation { kind, alias: None, columns: Vec::new(), span };
    let items = vec![SelectItem::All { of: None, span }];
    Select { span, items, from: Some(from), ..Select::default() }
}
