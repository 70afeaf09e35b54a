//! The items of `FROM`, and their joins.

use std::collections::BTreeSet;

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::{is, is_one_of};
use crate::ast::{
    Argument, Expr, ExprKind, Join, JoinKind, Name, Relation, RelationKind, TableName,
};
use crate::error::SqlError;
use crate::from_functions::takes_relations;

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
    pub(super) fn joins(&mut self) -> Parsed<Vec<Join>> {
        let mut joins = Vec::new();
        while let Some((words, kind)) = JOINS.into_iter().find(|(words, _)| self.eat(words)) {
            let relation = self.relation()?;
            let (on, using) = if kind == JoinKind::Cross {
                (None, Vec::new())
            } else if self.sees("USING (") && self.eat("USING") {
                (None, self.columns()?)
            } else {
                let on = self.expr_after("ON")?;
                (Some(on.ok_or_else(|| self.unexpected("ON and a condition"))?), Vec::new())
            };
            joins.push(Join { kind, relation, on, using, is_comma: words == "," });
        }
        Ok(joins)
    }

    pub(super) fn relation(&mut self) -> Parsed<Relation> {
        self.count_part()?;
        // A function always sees the relations before it.
        if is(self.peek(2), "(") && matches!(self.peek(1), Token::Word(_)) {
            self.eat("LATERAL");
        }
        self.reject_lacking(&["TABLE ( CUMULATE (", "ROWS FROM ("])?;
        let is_window = is_one_of(self.peek(2), "tumble hop session") && is(self.peek(3), "(");
        let mut span = self.span();
        let kind = if self.sees("LATERAL (") && self.eat_new("LATERAL") {
            RelationKind::Lateral(self.subquery()?)
        } else if self.sees_subquery(0) {
            RelationKind::Query(self.subquery()?)
        } else if self.eat_new("(") {
            let (first, joins) = self.nested(|this| Ok((this.relation()?, this.joins()?)))?;
            self.expect(")")?;
            let kind = RelationKind::Joined(Box::new(first), joins);
            return Ok(Relation { kind, alias: None, columns: Vec::new(), span });
        } else {
            let is_wrapped = is_window && self.eat_new("TABLE (");
            let name = self.table_name()?;
            span = name.span;
            // The catalog has the rows of this function as a relation.
            let is_relation = name.text.eq_ignore_ascii_case("pg_get_keywords") && self.eat("( )");
            let kind = if !is_relation && self.eat("(") {
                self.function(name)?
            } else {
                RelationKind::Named(name)
            };
            if is_wrapped {
                self.expect(")")?;
            }
            kind
        };
        let relation = self.aliased(Relation { kind, alias: None, columns: Vec::new(), span })?;
        let span = self.span();
        if !self.eat("MATCH_RECOGNIZE") {
            return Ok(relation);
        }
        let kind = RelationKind::Pattern(self.match_recognize(relation)?);
        self.aliased(Relation { kind, alias: None, columns: Vec::new(), span })
    }

    /// Parses the alias of a relation, with the names of its columns.
    fn aliased(&mut self, mut relation: Relation) -> Parsed<Relation> {
        relation.alias = self.alias()?;
        let columns = if relation.alias.is_some() { self.columns()? } else { Vec::new() };
        match &mut relation.kind {
            RelationKind::Query(query) | RelationKind::Lateral(query) => query.columns = columns,
            _ => relation.columns = columns,
        }
        Ok(relation)
    }

    /// Parses different names in parentheses, if they come next.
    pub(super) fn columns(&mut self) -> Parsed<Vec<Name>> {
        if self.sees_subquery(0) || !self.eat_new("(") {
            return Ok(Vec::new());
        }
        let names = self.list(Self::name)?;
        let mut seen = BTreeSet::new();
        if let Some(Name { text, span }) = names.iter().find(|it| !seen.insert(&it.text)) {
            return Err(SqlError::new(*span, format!("{text} is listed twice"), "list it once"));
        }
        self.expect(")")?;
        Ok(names)
    }

    /// Parses a function in `FROM`, after its opening parenthesis.
    fn function(&mut self, TableName { text, span, .. }: TableName) -> Parsed<RelationKind> {
        let name = Name { text: text.to_lowercase(), span };
        let is_flinks = self.sees("DATA => TABLE")
            || self.sees("TABLE") && matches!(self.peek(1), Token::Word(_));
        if !takes_relations(&name.text) {
            let args = if self.sees(")") { Vec::new() } else { self.list(Self::value_argument)? };
            self.expect(")")?;
            let has_ordinality = self.eat("WITH ORDINALITY");
            return Ok(RelationKind::Function { name, args, has_ordinality });
        }
        let args = if is_flinks && ["tumble", "hop", "session"].contains(&&*name.text) {
            self.flink_arguments(&name)?
        } else if self.sees(")") {
            Vec::new()
        } else {
            self.list(Self::argument)?
        };
        if let Some(Argument { value: Expr { kind: ExprKind::Binary(..), span }, .. }) =
            args.first()
        {
            let help = "write a name with a dash in quotes, as \"orders-eu\"";
            return Err(SqlError::new(*span, "this is not the name of a topic", help));
        }
        self.expect(")")?;
        Ok(RelationKind::Function { name, args, has_ordinality: false })
    }

    fn value_argument(&mut self) -> Parsed<Argument> {
        let name = is(self.peek(1), "=>").then(|| self.label()).transpose()?;
        self.eat("=>");
        Ok(Argument { name, value: self.expr()? })
    }

    /// Parses `TABLE t, DESCRIPTOR(time), …`. Arguments with names must have the same order.
    fn flink_arguments(&mut self, function: &Name) -> Parsed<Vec<Argument>> {
        self.eat("DATA =>");
        self.eat_new("TABLE");
        let mut args = vec![self.argument()?];
        let names: &[&str] = match &*function.text {
            "tumble" => &["TIMECOL =>", "SIZE =>"],
            "hop" => &["TIMECOL =>", "SLIDE =>", "SIZE =>"],
            _ => {
                let has_keys = self.eat("PARTITION BY");
                let mut keys = self.columns()?;
                if has_keys && keys.is_empty() {
                    keys.push(self.name()?);
                }
                self.session = Some((function.span, keys));
                &["TIMECOL =>", "GAP =>"]
            }
        };
        for name in names {
            self.expect(",")?;
            self.eat(name);
            args.push(self.argument()?);
        }
        for (at, mut arg) in self.list_after(",", Self::argument)?.into_iter().enumerate() {
            if at == 0 {
                arg.name.get_or_insert(Name { text: "offset".to_owned(), span: arg.value.span });
            }
            args.push(arg);
        }
        Ok(args)
    }

    /// Each group has its own sessions. Flink's `PARTITION BY` means the same only if it has those keys.
    pub(super) fn check_session(&mut self, group_by: &[Expr]) -> Parsed<()> {
        let Some((span, keys)) = self.session.take() else { return Ok(()) };
        let names = group_by.iter().map(|key| match &key.kind {
            ExprKind::Path(path) => path.last().map_or("", |name| &name.text),
            _ => "",
        });
        let names: BTreeSet<_> =
            names.filter(|name| !["window_start", "window_end"].contains(name)).collect();
        if names == keys.iter().map(|key| &*key.text).collect() {
            return Ok(());
        }
        let help = "write the same columns after PARTITION BY and in GROUP BY";
        Err(SqlError::new(span, "sessions are partitioned by the keys of their groups", help))
    }

    fn argument(&mut self) -> Parsed<Argument> {
        let name = is(self.peek(1), "=>").then(|| self.label()).transpose()?;
        self.eat("=>");
        let span = self.span();
        if self.sees("TABLE") && matches!(self.peek(1), Token::Word(_)) {
            let help = "write the topic alone: TUMBLE(orders, _time, INTERVAL '1 minute')";
            return Err(SqlError::new(span, "there is no TABLE before an argument", help));
        }
        let value = if ["( SELECT", "( WITH", "( VALUES ("].iter().any(|it| self.sees(it)) {
            Expr { kind: ExprKind::Query(self.subquery()?), span }
        } else if self.eat_new("DESCRIPTOR (") {
            let time = self.expr()?;
            self.expect(")")?;
            time
        } else {
            self.expr()?
        };
        Ok(Argument { name, value })
    }
}
