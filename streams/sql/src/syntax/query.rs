//! Queries and their clauses.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::{is, is_bare_alias, is_one_of};
use crate::ast::{
    Argument, Expr, ExprKind, Join, JoinKind, Name, Query, Relation, RelationKind, Select,
    SelectItem,
};
use crate::error::SqlError;

/// The most `SELECT`s and relations in a statement. Each makes its plan deeper.
const PARTS_MAX: usize = 64;

const JOINS: [(&str, JoinKind); 10] = [
    (",", JoinKind::Cross),
    ("CROSS JOIN", JoinKind::Cross),
    ("JOIN", JoinKind::Inner),
    ("INNER JOIN", JoinKind::Inner),
    ("LEFT JOIN", JoinKind::Left),
    ("LEFT OUTER JOIN", JoinKind::Left),
    ("RIGHT JOIN", JoinKind::Right),
    ("RIGHT OUTER JOIN", JoinKind::Right),
    ("FULL JOIN", JoinKind::Full),
    ("FULL OUTER JOIN", JoinKind::Full),
];

impl Cursor<'_> {
    /// Whether a query comes next.
    pub(super) fn sees_query(&self) -> bool {
        is_one_of(self.peek(0), "select with (")
    }

    pub(super) fn query(&mut self) -> Parsed<Query> {
        let with = self.list_after("WITH", |this| {
            this.refuse(&["RECURSIVE"])?;
            let name = this.name()?;
            this.refuse_columns()?;
            this.expect("AS")?;
            Ok((name, *this.subquery()?))
        })?;
        let mut selects = vec![self.term()?];
        while self.eat("UNION ALL") {
            selects.push(self.term()?);
        }
        let order_by = self.list_after("ORDER BY", Self::order_by)?;
        let span = self.span();
        let has_limit = !self.eat("LIMIT ALL") && self.eat("LIMIT");
        let limit = has_limit.then(|| self.number()).transpose()?.map(|limit| (limit, span));
        Ok(Query { with, selects, order_by, limit })
    }

    /// Parses a query in parentheses.
    fn subquery(&mut self) -> Parsed<Box<Query>> {
        self.expect("(")?;
        let query = self.nested(Self::query)?;
        self.expect(")")?;
        Ok(Box::new(query))
    }

    /// Parses a `SELECT`, or a query in parentheses as the `SELECT` of all its rows.
    fn term(&mut self) -> Parsed<Select> {
        self.count_part()?;
        let span = self.span();
        if !self.sees("(") {
            return self.select();
        }
        let from =
            Some(Relation { kind: RelationKind::Query(self.subquery()?), alias: None, span });
        let (items, joins, group_by) = (vec![SelectItem::All { of: None, span }], vec![], vec![]);
        Ok(Select {
            span,
            distinct: None,
            items,
            from,
            joins,
            filter: None,
            group_by,
            having: None,
        })
    }

    fn select(&mut self) -> Parsed<Select> {
        let span = self.span();
        self.expect("SELECT")?;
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
        let items = self.list(Self::item)?;
        if is_bare_alias(self.peek(0)) {
            return Err(self.unexpected("a comma between columns, or FROM"));
        }
        let from = self.eat("FROM").then(|| self.relation()).transpose()?;
        let joins = if from.is_some() { self.joins()? } else { Vec::new() };
        let filter = self.expr_after("WHERE")?;
        let group_by = self.list_after("GROUP BY", |this| {
            this.refuse(&["ROLLUP (", "CUBE (", "GROUPING SETS"])?;
            this.expr()
        })?;
        let having = self.expr_after("HAVING")?;
        Ok(Select { span, distinct, items, from, joins, filter, group_by, having })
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
        Ok(SelectItem::Expr { expr: self.expr()?, alias: self.alias()? })
    }

    fn joins(&mut self) -> Parsed<Vec<Join>> {
        let mut joins = Vec::new();
        while let Some((_, kind)) = JOINS.into_iter().find(|(words, _)| self.eat(words)) {
            let relation = self.relation()?;
            let on = if kind == JoinKind::Cross {
                None
            } else {
                Some(self.expr_after("ON")?.ok_or_else(|| self.unexpected("ON and a condition"))?)
            };
            joins.push(Join { kind, relation, on });
        }
        Ok(joins)
    }

    fn relation(&mut self) -> Parsed<Relation> {
        self.count_part()?;
        // A function always sees the relations before it.
        if is(self.peek(2), "(") && matches!(self.peek(1), Token::Word(_)) {
            self.eat("LATERAL");
        }
        if self.sees("LATERAL (") {
            let help = "JOIN the query ON a condition, or write UNNEST(o.items)";
            return Err(SqlError::new(self.span(), "there is no LATERAL query", help));
        }
        self.refuse(&[
            "TABLE ( TUMBLE (",
            "TABLE ( HOP (",
            "TABLE ( SESSION (",
            "TABLE ( CUMULATE (",
        ])?;
        let (span, kind) = if self.sees("(") {
            (self.span(), RelationKind::Query(self.subquery()?))
        } else {
            let name = self.dotted_name()?;
            (
                name.span,
                if self.eat("(") { self.function(name)? } else { RelationKind::Named(name) },
            )
        };
        let relation = Relation { kind, alias: self.relation_alias()?, span };
        let span = self.span();
        if !self.eat("MATCH_RECOGNIZE") {
            return Ok(relation);
        }
        let kind = RelationKind::Pattern(self.match_recognize(relation)?);
        Ok(Relation { kind, alias: self.relation_alias()?, span })
    }

    /// Parses a function in `FROM`, after its opening parenthesis.
    fn function(&mut self, Name { text, span }: Name) -> Parsed<RelationKind> {
        let name = Name { text: text.to_lowercase(), span };
        let args = if self.sees(")") { Vec::new() } else { self.list(Self::argument)? };
        if let Some(Argument { value: Expr { kind: ExprKind::Binary(..), span }, .. }) =
            args.first()
            && name.text != "unnest"
        {
            let help = "write a name with a dash in quotes, as \"orders-eu\"";
            return Err(SqlError::new(*span, "this is not the name of a topic", help));
        }
        self.expect(")")?;
        Ok(RelationKind::Function { name, args })
    }

    fn argument(&mut self) -> Parsed<Argument> {
        let name = is(self.peek(1), "=>").then(|| self.label()).transpose()?;
        self.eat("=>");
        let span = self.span();
        if self.sees("TABLE") && matches!(self.peek(1), Token::Word(_)) {
            let help = "write the topic alone: TUMBLE(orders, _time, INTERVAL '1 minute')";
            return Err(SqlError::new(span, "there is no TABLE before an argument", help));
        }
        let value = if self.sees("( SELECT") || self.sees("( WITH") {
            Expr { kind: ExprKind::Query(self.subquery()?), span }
        } else {
            self.expr()?
        };
        Ok(Argument { name, value })
    }

    fn relation_alias(&mut self) -> Parsed<Option<Name>> {
        let alias = self.alias()?;
        self.refuse_columns()?;
        Ok(alias)
    }

    pub(super) fn refuse_columns(&self) -> Parsed<()> {
        if !self.sees("(") || self.sees("( SELECT") {
            return Ok(());
        }
        let help = "leave it out, and name the columns in SELECT, with AS";
        Err(SqlError::new(self.span(), "there is no list of columns after a name", help))
    }

    fn count_part(&mut self) -> Parsed<()> {
        self.parts += 1;
        if self.parts <= PARTS_MAX {
            return Ok(());
        }
        let message = format_args!("the statement has more than {PARTS_MAX} SELECTs and relations");
        Err(SqlError::new(self.span(), message, "split it into several pipelines"))
    }
}
