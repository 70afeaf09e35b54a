//! One text for all ways to write an expression, and walks over its tree.
//!
//! The shapes of stores contain these texts. If one changes, running statements lose their state.

use super::cast::Cast;
use crate::ast::{
    BinaryOperator, Call, Expr, ExprKind, Frame, FrameBound, Name, OrderBy, SelectItem,
    SubqueryKind,
};

/// The expression as SQL, with fixed spacing and case, and brackets around nested operators.
pub(crate) fn canonical(expr: &Expr) -> String {
    canonical_with(expr, &|path| join(path.iter().map(|name| quoted(&name.text)), "."))
}

/// Like [`canonical`], with the caller's text for each path.
pub(crate) fn canonical_with(expr: &Expr, path: &dyn Fn(&[Name]) -> String) -> String {
    Printer { path }.text(expr)
}

struct Printer<'a> {
    path: &'a dyn Fn(&[Name]) -> String,
}

impl Printer<'_> {
    fn text(&self, expr: &Expr) -> String {
        let operand = |expr| self.operand(expr);
        match &expr.kind {
            ExprKind::Null => "NULL".into(),
            ExprKind::Bool(value) => value.to_string(),
            ExprKind::Number(digits) => digits.to_ascii_lowercase(),
            ExprKind::Text(text) => format!("'{}'", text.replace('\'', "''")),
            ExprKind::Parameter(number) => format!("${number}"),
            ExprKind::Path(path) => (self.path)(path),
            ExprKind::Field(value, name) => format!("{}.{}", operand(value), quoted(&name.text)),
            ExprKind::Index(value, index) => format!("{}[{}]", operand(value), self.text(index)),
            ExprKind::Array(items) => format!("ARRAY[{}]", self.list(items)),
            ExprKind::Not(value) => match &value.kind {
                ExprKind::IsNotDistinct(left, right) => self.is(left, right, true),
                _ => format!("NOT {}", operand(value)),
            },
            ExprKind::Negate(value) => format!("-{}", operand(value)),
            ExprKind::And(all) => join(all.iter().map(|it| self.condition(it)), " AND "),
            ExprKind::Or(any) => join(any.iter().map(|it| self.condition(it)), " OR "),
            ExprKind::Binary(left, operator, right) => {
                format!("{} {} {}", operand(left), symbol(*operator), operand(right))
            }
            ExprKind::IsNotDistinct(left, right) => self.is(left, right, false),
            ExprKind::Between { value, low, high } => {
                format!("{} BETWEEN {} AND {}", operand(value), operand(low), operand(high))
            }
            ExprKind::In { value, list } => format!("{} IN ({})", operand(value), self.list(list)),
            ExprKind::Case { value, branches, otherwise } => {
                let mut words = vec!["CASE".to_owned()];
                words.extend(value.iter().map(|value| self.text(value)));
                for (when, then) in branches {
                    words.push(format!("WHEN {} THEN {}", self.text(when), self.text(then)));
                }
                words.extend(otherwise.iter().map(|value| format!("ELSE {}", self.text(value))));
                words.join(" ") + " END"
            }
            ExprKind::Cast { value, to, is_try } => {
                let to = Cast::named(to).map_or_else(|_| to.name.text.clone(), |to| to.to_string());
                if *is_try {
                    format!("try_cast({} AS {to})", self.text(value))
                } else {
                    format!("{}::{to}", operand(value))
                }
            }
            ExprKind::Call(call) => self.call(call),
            ExprKind::Query(_) => "(SELECT …)".into(),
            ExprKind::Subquery(query) => match &query.kind {
                SubqueryKind::Scalar => format!("({})", query.text),
                SubqueryKind::Array => format!("ARRAY({})", query.text),
                SubqueryKind::Exists => format!("EXISTS ({})", query.text),
                SubqueryKind::Any { values, operator } => {
                    format!("(({}) {} ANY ({}))", self.list(values), symbol(*operator), query.text)
                }
            },
        }
    }

    fn operand(&self, expr: &Expr) -> String {
        match expr.kind {
            ExprKind::Not(_)
            | ExprKind::Negate(_)
            | ExprKind::And(_)
            | ExprKind::Or(_)
            | ExprKind::Binary(..)
            | ExprKind::IsNotDistinct(..)
            | ExprKind::Between { .. }
            | ExprKind::In { .. } => format!("({})", self.text(expr)),
            _ => self.text(expr),
        }
    }

    /// An operand of `AND` or `OR`, which bind less than all else.
    fn condition(&self, expr: &Expr) -> String {
        match expr.kind {
            ExprKind::And(_) | ExprKind::Or(_) => self.operand(expr),
            _ => self.text(expr),
        }
    }

    fn list(&self, items: &[Expr]) -> String {
        join(items.iter().map(|item| self.text(item)), ", ")
    }

    fn is(&self, left: &Expr, right: &Expr, is_negated: bool) -> String {
        let words = match (&right.kind, is_negated) {
            (ExprKind::Null | ExprKind::Bool(_), false) => "IS",
            (ExprKind::Null | ExprKind::Bool(_), true) => "IS NOT",
            (_, false) => "IS NOT DISTINCT FROM",
            (_, true) => "IS DISTINCT FROM",
        };
        format!("{} {words} {}", self.operand(left), self.operand(right))
    }

    fn order(&self, keys: &[OrderBy]) -> String {
        let text = |key: &OrderBy| {
            let direction = if key.is_descending { " DESC" } else { "" };
            let nulls = match (key.is_descending, key.nulls_first) {
                (false, true) => " NULLS FIRST",
                (true, false) => " NULLS LAST",
                _ => "",
            };
            format!("{}{direction}{nulls}", self.text(&key.expr))
        };
        join(keys.iter().map(text), ", ")
    }

    fn bounds(&self, Frame { start, end, .. }: &Frame) -> String {
        let text = |bound: &FrameBound, side: &str| match bound {
            FrameBound::Unbounded => format!("UNBOUNDED {side}"),
            FrameBound::Preceding(distance) => format!("{} PRECEDING", self.operand(distance)),
            FrameBound::CurrentRow => "CURRENT ROW".to_owned(),
            FrameBound::Following(distance) => format!("{} FOLLOWING", self.operand(distance)),
        };
        format!("BETWEEN {} AND {}", text(start, "PRECEDING"), text(end, "FOLLOWING"))
    }

    fn call(&self, call: &Call) -> String {
        let name = &call.name.text;
        let distinct = if call.is_distinct { "DISTINCT " } else { "" };
        let args = if name == "count" && call.args.is_empty() {
            "*".into()
        } else {
            self.list(&call.args)
        };
        let order = match (self.order(&call.order_by), call.is_within_group) {
            (order, _) if order.is_empty() => order,
            (order, true) => format!(") WITHIN GROUP (ORDER BY {order}"),
            (order, false) => format!(" ORDER BY {order}"),
        };
        let mut parts = vec![format!("{name}({distinct}{args}{order})")];
        parts.extend(call.filter.iter().map(|it| format!("FILTER (WHERE {})", self.text(it))));
        if let Some(over) = &call.over {
            let is_range = over.frame.as_ref().is_some_and(|frame| frame.is_range);
            let bounds = over.frame.as_ref().map_or_default(|frame| self.bounds(frame));
            let clauses = [
                ("PARTITION BY", self.list(&over.partition_by)),
                ("ORDER BY", self.order(&over.order_by)),
                (if is_range { "RANGE" } else { "ROWS" }, bounds),
            ];
            let clauses = clauses.iter().filter(|(_, list)| !list.is_empty());
            let clauses = join(clauses.map(|(words, list)| format!("{words} {list}")), " ");
            parts.push(format!("OVER ({clauses})"));
        }
        parts.join(" ")
    }
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.collect::<Vec<_>>().join(separator)
}

/// The name, in quotes unless it is a plain word.
pub(crate) fn quoted(name: &str) -> String {
    let is_plain = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_alphanumeric() || it == '_')
        && !["NULL", "true", "false"].contains(&name);
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

pub(crate) fn symbol(operator: BinaryOperator) -> &'static str {
    match operator {
        BinaryOperator::Add => "+",
        BinaryOperator::Subtract => "-",
        BinaryOperator::Multiply => "*",
        BinaryOperator::Divide => "/",
        BinaryOperator::Remainder => "%",
        BinaryOperator::Power => "^",
        BinaryOperator::Concat => "||",
        BinaryOperator::Equal => "=",
        BinaryOperator::NotEqual => "<>",
        BinaryOperator::Less => "<",
        BinaryOperator::LessOrEqual => "<=",
        BinaryOperator::Greater => ">",
        BinaryOperator::GreaterOrEqual => ">=",
        BinaryOperator::JsonGet => "->",
        BinaryOperator::JsonGetText => "->>",
        BinaryOperator::JsonPath => "#>",
        BinaryOperator::JsonPathText => "#>>",
        BinaryOperator::JsonContains => "@>",
        BinaryOperator::JsonHas => "?",
    }
}

/// The expressions directly within one, in the order in which they are written.
pub(crate) fn children(expr: &Expr) -> Vec<&Expr> {
    match &expr.kind {
        ExprKind::Null
        | ExprKind::Bool(_)
        | ExprKind::Number(_)
        | ExprKind::Text(_)
        | ExprKind::Parameter(_)
        | ExprKind::Path(_)
        | ExprKind::Query(_) => Vec::new(),
        // The expressions of the query have their own scope.
        ExprKind::Subquery(query) => match &query.kind {
            SubqueryKind::Any { values, .. } => values.iter().collect(),
            SubqueryKind::Scalar | SubqueryKind::Exists | SubqueryKind::Array => Vec::new(),
        },
        ExprKind::Field(value, _)
        | ExprKind::Not(value)
        | ExprKind::Negate(value)
        | ExprKind::Cast { value, .. } => vec![value],
        ExprKind::Index(left, right)
        | ExprKind::Binary(left, _, right)
        | ExprKind::IsNotDistinct(left, right) => vec![left, right],
        ExprKind::Array(items) | ExprKind::And(items) | ExprKind::Or(items) => {
            items.iter().collect()
        }
        ExprKind::Between { value, low, high } => vec![value, low, high],
        ExprKind::In { value, list } => [&**value].into_iter().chain(list).collect(),
        ExprKind::Case { value, branches, otherwise } => {
            let branches = branches.iter().flat_map(|(when, then)| [when, then]);
            value.as_deref().into_iter().chain(branches).chain(otherwise.as_deref()).collect()
        }
        ExprKind::Call(call) => {
            let order = call.order_by.iter().map(|key| &key.expr);
            let mut children: Vec<_> = call.args.iter().chain(order).chain(&call.filter).collect();
            if let Some(over) = &call.over {
                children.extend(&over.partition_by);
                children.extend(over.order_by.iter().map(|order| &order.expr));
            }
            children
        }
    }
}

/// Whether an expression or one of its parts is of a wanted kind.
pub(crate) fn has(expr: &Expr, is_wanted: fn(&ExprKind) -> bool) -> bool {
    is_wanted(&expr.kind) || children(expr).into_iter().any(|it| has(it, is_wanted))
}

/// The name of a column without `AS`, as PostgreSQL chooses it.
pub(crate) fn column_name(expr: &Expr) -> Option<&str> {
    match &expr.kind {
        ExprKind::Path(path) => Some(&path.last()?.text),
        ExprKind::Field(_, name) => Some(&name.text),
        ExprKind::Call(call) => Some(call.worker().unwrap_or(&call.name.text)),
        ExprKind::Cast { value, .. } | ExprKind::Index(value, _) => column_name(value),
        ExprKind::Subquery(it) => match (&it.kind, &it.query.selects[0].items[..]) {
            (SubqueryKind::Exists, _) => Some("exists"),
            (SubqueryKind::Array, _) => Some("array"),
            (SubqueryKind::Scalar, [SelectItem::Expr { expr, alias }]) => {
                alias.as_ref().map(|alias| &*alias.text).or_else(|| column_name(expr))
            }
            _ => None,
        },
        _ => None,
    }
}
