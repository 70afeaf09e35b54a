//! The trees of `sqlparser` to ours.
//!
//! Its nodes are visited in the order of the text, so the next mark of the dialect is the token of the next
//! operator. Patterns name all fields of a node that change its meaning: one that a later release adds fails
//! the build.

mod parts;
mod rows;

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast as their;
use sqlparser::ast::Expr as Their;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::dialect::{Level, Vltava, level, parameter_number, too_deep};
use super::qualifiers::compared;
use super::tokens::{is, span_of};
use crate::ast::{
    BinaryOperator, Call, Expr, ExprKind, Name, OrderBy, Over, Subquery, SubqueryKind, TypeName,
};
use crate::error::{Span, SqlError, SqlState};

/// The greatest depth of an expression. A chain of `AND` or `OR` is one level.
const DEPTH_MAX: usize = 64;

type Converted = Result<Expr, SqlError>;

/// The named windows of a `SELECT`.
pub(super) type Windows = BTreeMap<String, Part<Over>>;
/// The queries in an expression, by the indexes of their first tokens.
type Queries = BTreeMap<usize, Part<Box<Subquery>>>;

/// A part of an expression that is parsed by itself.
pub(super) struct Part<T> {
    pub(super) tree: T,
    /// The greatest depth of its expressions.
    pub(super) depth: usize,
    pub(super) tokens: usize,
}

/// Converts one expression.
pub(super) struct Converter<'a> {
    parser: &'a Parser<'a>,
    marks: BTreeSet<usize>,
    /// The index of the last mark, or of the start.
    last: usize,
    depth: usize,
    dialect: &'a Vltava,
    queries: Queries,
    windows: &'a Windows,
}

impl<'a> Converter<'a> {
    /// A converter for the expression that starts at the token with the index `start`.
    pub(super) fn new(
        parser: &'a Parser<'a>,
        dialect: &'a Vltava,
        marks: BTreeSet<usize>,
        (queries, windows): (Queries, &'a Windows),
        start: usize,
    ) -> Self {
        Self { parser, marks, last: start, depth: 0, dialect, queries, windows }
    }

    pub(super) fn expr(&mut self, mut expr: &Their) -> Converted {
        while let Their::Nested(inner) = expr {
            expr = inner;
        }
        self.deeper(1, |this| match expr {
            _ if parts::is_query(expr) => this.subquery(expr, SubqueryKind::Scalar),
            _ if let Some(rows) = rows::comparison(expr) => this.compare_rows(rows),
            Their::BinaryOp { left, op, right } => this.binary(left, op, right),
            Their::Function(function) => this.function(function),
            Their::CompoundFieldAccess { root, access_chain } => this.access(root, access_chain),
            Their::Identifier(name) => Ok(identifier(name)),
            Their::CompoundIdentifier(names) => Ok(path(names.iter().map(name_of).collect())),
            Their::Value(value) => this.literal(value),
            other => this.predicate(other),
        })
    }

    pub(super) fn order_by(&mut self, item: &their::OrderByExpr) -> Result<OrderBy, SqlError> {
        let their::OrderByExpr { expr, options, with_fill: None } = item else {
            return Err(self.lacks("WITH FILL", "leave it out"));
        };
        let is_descending = options.sort == Some(their::OrderBySort::Desc);
        let nulls_first = options.nulls_first.unwrap_or(is_descending);
        Ok(OrderBy { expr: self.expr(expr)?, is_descending, nulls_first })
    }

    fn deeper<T>(
        &mut self,
        levels: usize,
        convert: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        if self.depth + levels > DEPTH_MAX {
            return Err(too_deep(self.parser, self.marks.first().copied().unwrap_or(self.last)));
        }
        self.depth += levels;
        self.dialect.deepest.update(|deepest| deepest.max(self.depth));
        let converted = convert(self);
        self.depth -= levels;
        converted
    }

    fn boxed(&mut self, expr: &Their) -> Result<Box<Expr>, SqlError> {
        self.expr(expr).map(Box::new)
    }

    fn all<'e>(
        &mut self,
        list: impl IntoIterator<Item = &'e Their>,
    ) -> Result<Vec<Expr>, SqlError> {
        list.into_iter().map(|expr| self.expr(expr)).collect()
    }

    /// The place of the next operator.
    fn mark(&mut self) -> Span {
        self.last = self.marks.pop_first().unwrap_or(self.last);
        span_of(self.parser.token_at(self.last).span)
    }

    /// An error at the last operator.
    fn lacks(&self, what: &str, help: &str) -> SqlError {
        lacks(span_of(self.parser.token_at(self.last).span), what, help)
    }

    fn literal(&self, their::ValueWithSpan { value, span }: &their::ValueWithSpan) -> Converted {
        let kind = match value {
            their::Value::Null => ExprKind::Null,
            their::Value::Boolean(value) => ExprKind::Bool(*value),
            their::Value::Number(digits, _) => ExprKind::Number(digits.clone()),
            their::Value::SingleQuotedString(text) => ExprKind::Text(text.clone()),
            their::Value::Placeholder(text) => ExprKind::Parameter(
                parameter_number(text).ok_or_else(|| self.lacks("such parameter", "write $1"))?,
            ),
            _ => return Err(self.lacks("such literal", "write a number, or a text in ' quotes")),
        };
        Ok(Expr { kind, span: span_of(*span) })
    }

    fn access(&mut self, root: &Their, chain: &[their::AccessExpr]) -> Converted {
        self.deeper(chain.len(), |this| {
            let mut value = this.expr(root)?;
            let is_named = matches!(root, Their::Identifier(_));
            for step in chain {
                let (kind, span) = match step {
                    their::AccessExpr::Dot(Their::Identifier(name)) => {
                        if let (ExprKind::Path(names), true) = (value.kind.clone(), is_named) {
                            value = path([names, vec![name_of(name)]].concat());
                            continue;
                        }
                        (ExprKind::Field(Box::new(value), name_of(name)), span_of(name.span))
                    }
                    their::AccessExpr::Subscript(their::Subscript::Index { index }) => {
                        let span = value.span;
                        let index = this.boxed(index)?;
                        (ExprKind::Index(Box::new(value), index), span)
                    }
                    their::AccessExpr::Subscript(their::Subscript::Slice { .. }) => {
                        return Err(lacks(value.span, "slice", "read one element, as items[1]"));
                    }
                    their::AccessExpr::Dot(Their::Function(_)) => {
                        let help = "put the call in parentheses, as (WORKER.name(a)).field";
                        return Err(lacks(value.span, "such call", help));
                    }
                    their::AccessExpr::Dot(_) => {
                        let help = "write a name after the dot, or an index as items[1]";
                        return Err(lacks(value.span, "such field", help));
                    }
                };
                value = Expr { kind, span };
            }
            Ok(value)
        })
    }

    fn binary(&mut self, left: &Their, op: &their::BinaryOperator, right: &Their) -> Converted {
        if matches!(op, their::BinaryOperator::And | their::BinaryOperator::Or) {
            return self.chain(left, op, right);
        }
        let is_bare = matches!(left, Their::BinaryOp { .. });
        let is_negated = matches!(
            op,
            their::BinaryOperator::PGRegexNotMatch | their::BinaryOperator::PGRegexNotIMatch
        );
        self.deeper(usize::from(is_negated), |this| {
            let left = this.expr(left)?;
            let span = this.mark();
            let token = &this.parser.token_at(this.last).token;
            if is_bare && level(token, &Token::EOF) == Level::Comparison && is_comparison(&left) {
                return Err(lacks(span, "chain of comparisons", "write a < b AND b < c"));
            }
            Ok(negate(is_negated, operation(left, token, span, this.expr(right)?)))
        })
    }

    /// Flattens a chain of `AND` or of `OR`, without recursion.
    fn chain(&mut self, left: &Their, op: &their::BinaryOperator, right: &Their) -> Converted {
        let mut first = left;
        let mut rest = vec![right];
        while let Their::BinaryOp { left, op: inner, right } = first
            && inner == op
        {
            rest.push(right);
            first = left;
        }
        let mut terms = vec![self.expr(first)?];
        let mut span = None;
        for term in rest.into_iter().rev() {
            span.get_or_insert(self.mark());
            terms.push(self.expr(term)?);
        }
        let is_and = *op == their::BinaryOperator::And;
        let kind = if is_and { ExprKind::And(terms) } else { ExprKind::Or(terms) };
        Ok(Expr { kind, span: span.unwrap_or_default() })
    }

    /// Converts an operator that is made of words.
    fn predicate(&mut self, expr: &Their) -> Converted {
        let Some((value, is_negated)) = subject(expr) else { return self.special(expr) };
        self.deeper(usize::from(is_negated), |this| {
            if let Some(query) = parts::compared_query(expr) {
                return Ok(negate(is_negated, this.any(value, expr, query)?));
            }
            let value = this.boxed(value)?;
            let span = this.mark();
            let kind = this.predicate_of(value, expr, span)?;
            Ok(negate(is_negated, Expr { kind, span }))
        })
    }

    fn predicate_of(
        &mut self,
        value: Box<Expr>,
        expr: &Their,
        span: Span,
    ) -> Result<ExprKind, SqlError> {
        let is = |value, kind| ExprKind::IsNotDistinct(value, Box::new(Expr { kind, span }));
        Ok(match expr {
            Their::IsNull(_)
            | Their::IsNotNull(_)
            | Their::IsUnknown(_)
            | Their::IsNotUnknown(_) => is(value, ExprKind::Null),
            Their::IsTrue(_) | Their::IsNotTrue(_) => is(value, ExprKind::Bool(true)),
            Their::IsFalse(_) | Their::IsNotFalse(_) => is(value, ExprKind::Bool(false)),
            Their::IsDistinctFrom(_, other) | Their::IsNotDistinctFrom(_, other) => {
                ExprKind::IsNotDistinct(value, self.boxed(other)?)
            }
            Their::Between { low, high, expr: _, negated: _ } => {
                ExprKind::Between { value, low: self.boxed(low)?, high: self.boxed(high)? }
            }
            Their::In {
                target: their::InTarget::List(list),
                global: false,
                expr: _,
                negated: _,
            } => {
                let list = self.all(list)?.into_iter().map(compared).collect();
                ExprKind::In { value: compared(*value).into(), list }
            }
            Their::Like { any: false, pattern, escape_char, expr: _, negated: _ }
            | Their::ILike { any: false, pattern, escape_char, expr: _, negated: _ }
            | Their::SimilarTo { pattern, escape_char, expr: _, negated: _ } => {
                let name = match expr {
                    Their::Like { .. } => "like",
                    Their::ILike { .. } => "ilike",
                    _ => "similar_to",
                };
                let mut args = vec![*value, self.expr(pattern)?];
                args.extend(self.all(escape_char.as_deref())?);
                Expr::call(name, span, args).kind
            }
            Their::AtTimeZone { time_zone, timestamp: _ } => {
                Expr::call("timezone", span, vec![self.expr(time_zone)?, *value]).kind
            }
            Their::AnyOp { compare_op: their::BinaryOperator::Eq, right, .. }
            | Their::AllOp { compare_op: their::BinaryOperator::NotEq, right, .. } => {
                match self.expr(right)? {
                    Expr { kind: ExprKind::Array(list), .. } if !list.is_empty() => {
                        ExprKind::In { value, list }
                    }
                    array => Expr::call("any_equal", span, vec![*value, array]).kind,
                }
            }
            _ => {
                let help = "write x = ANY(list), x <> ALL(list), or a chain of AND or OR";
                return Err(self.lacks("ANY or ALL with this operator", help));
            }
        })
    }

    /// Converts what starts with a keyword, and casts.
    fn special(&mut self, expr: &Their) -> Converted {
        match expr {
            Their::Cast { kind, expr, data_type, format: None } => self.cast(kind, expr, data_type),
            Their::TypedString(their::TypedString {
                data_type,
                value,
                uses_odbc_syntax: false,
            }) => {
                let to = self.type_name(data_type)?;
                let value = Box::new(self.literal(value)?);
                Ok(Expr { span: value.span, kind: ExprKind::Cast { value, to, is_try: false } })
            }
            Their::UnaryOp { op, expr } => {
                let span = self.mark();
                let value = self.boxed(expr)?;
                Ok(match op {
                    their::UnaryOperator::Not => Expr { kind: ExprKind::Not(value), span },
                    their::UnaryOperator::Minus => Expr { kind: ExprKind::Negate(value), span },
                    _ => *value,
                })
            }
            Their::Array(array) => {
                let span = self.mark();
                Ok(Expr { kind: ExprKind::Array(self.all(&array.elem)?), span })
            }
            Their::Case { operand, conditions, else_result, case_token: _, end_token: _ } => {
                let span = self.mark();
                let value = operand.as_deref().map(|it| self.boxed(it)).transpose()?;
                let mut branches = Vec::new();
                for their::CaseWhen { condition, result } in conditions {
                    branches.push((self.expr(condition)?, self.expr(result)?));
                }
                let otherwise = else_result.as_deref().map(|it| self.boxed(it)).transpose()?;
                Ok(Expr { kind: ExprKind::Case { value, branches, otherwise }, span })
            }
            Their::Tuple(items) => {
                let span = self.all(items.first())?.first().map_or_default(|it| it.span);
                Err(lacks(
                    span,
                    "row value here, but only around =, <> or IN",
                    "leave the parentheses out, or write jsonb_build_array(a, b)",
                ))
            }
            other => self.keyword_call(other),
        }
    }

    /// Converts a function that has keywords between its arguments.
    fn keyword_call(&mut self, expr: &Their) -> Converted {
        let span = self.mark();
        let (name, args) = match expr {
            Their::Extract { field: their::DateTimeField::Custom(field), expr, syntax: _ } => {
                let kind = ExprKind::Text(field.value.to_lowercase());
                let place = if field.span.start.line == 0 { span } else { span_of(field.span) };
                ("extract", vec![Expr { kind, span: place }, self.expr(expr)?])
            }
            Their::Position { expr, r#in } => {
                let needle = self.expr(expr)?;
                ("strpos", vec![self.expr(r#in)?, needle])
            }
            Their::Substring { expr, substring_from, substring_for, special: _, shorthand: _ } => {
                let mut args = self.all([&**expr].into_iter().chain(substring_from.as_deref()))?;
                if substring_from.is_none() && substring_for.is_some() {
                    args.push(Expr { kind: ExprKind::Number("1".to_owned()), span });
                }
                args.extend(self.all(substring_for.as_deref())?);
                ("substring", args)
            }
            Their::Trim { trim_where, trim_what, expr, trim_characters } => {
                let name = match trim_where {
                    Some(their::TrimWhereField::Leading) => "ltrim",
                    Some(their::TrimWhereField::Trailing) => "rtrim",
                    Some(their::TrimWhereField::Both) | None => "btrim",
                };
                let mut args = self.all(trim_what.as_deref())?;
                args.insert(0, self.expr(expr)?);
                args.extend(self.all(trim_characters.iter().flatten())?);
                (name, args)
            }
            Their::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
                let args = [&**expr, overlay_what, overlay_from];
                ("overlay", self.all(args.into_iter().chain(overlay_for.as_deref()))?)
            }
            _ => return Err(self.lacks("such expression", "use an operator or a function")),
        };
        Ok(Expr::call(name, span, args))
    }

    fn cast(&mut self, kind: &their::CastKind, value: &Their, to: &their::DataType) -> Converted {
        let (span, value) = if *kind == their::CastKind::DoubleColon {
            let value = self.boxed(value)?;
            (self.mark(), value)
        } else {
            (self.mark(), self.boxed(value)?)
        };
        let is_try = *kind == their::CastKind::TryCast;
        let to = self.type_name(to)?;
        Ok(Expr { kind: ExprKind::Cast { value, to, is_try }, span })
    }

    fn type_name(&self, data_type: &their::DataType) -> Result<TypeName, SqlError> {
        let help = "write a type such as text, decimal(10, 2), timestamptz or jsonb";
        let their::DataType::Custom(name, modifiers) = data_type else {
            return Err(self.lacks("such type", help));
        };
        let name = lowercase_name(name)?;
        let args: Result<_, _> = modifiers.iter().map(|it| it.to_string().parse()).collect();
        let args = args.map_err(|_| lacks(name.span, "such size of a type", help))?;
        let written = TypeName { name, args };
        let Some(float) = written.of_float_bits() else { return Ok(written) };
        self.dialect.note_third(float.name.span);
        Ok(float)
    }

    fn function(&mut self, function: &their::Function) -> Converted {
        let name = match &names_of(&function.name)[..] {
            [first, name] if first.text.eq_ignore_ascii_case("worker") => {
                Name { text: format!("{}{}", Call::WORKER, name.text), span: name.span }
            }
            _ => lowercase_name(&function.name)?,
        };
        let span = name.span;
        let their::Function {
            name: _,
            args: their::FunctionArguments::List(list),
            filter,
            over,
            parameters: their::FunctionArguments::None,
            null_treatment: None,
            uses_odbc_syntax: false,
            within_group,
        } = function
        else {
            return Err(lacks(span, "such call", "write name(a, b)"));
        };
        let their::FunctionArgumentList { duplicate_treatment, args, clauses } = list;
        if let [their::FunctionArg::Unnamed(their::FunctionArgExpr::Expr(query))] = &args[..]
            && matches!(name.text.as_str(), "exists" | "array")
            && parts::is_query(query)
            && matches!((filter, over, &clauses[..], &within_group[..]), (None, None, [], []))
        {
            let kind =
                if name.text == "array" { SubqueryKind::Array } else { SubqueryKind::Exists };
            return Ok(Expr { span, ..self.subquery(query, kind)? });
        }
        if name.text == "position" {
            return Err(lacks(span, "such call", "write position('@' IN email)"));
        }
        let is_distinct = *duplicate_treatment == Some(their::DuplicateTreatment::Distinct);
        let is_count = name.text == "count" && args.len() == 1 && !is_distinct;
        let mut converted = Vec::new();
        let is_named = |arg: &their::FunctionArg| matches!(arg, their::FunctionArg::Named { .. });
        let first_named = args.iter().position(is_named).filter(|_| name.text == "make_interval");
        let (args, named) = args.split_at(first_named.unwrap_or(args.len()));
        for arg in args {
            let their::FunctionArg::Unnamed(arg) = arg else {
                return Err(lacks(
                    span,
                    "named argument here",
                    "write the arguments in their order",
                ));
            };
            match arg {
                their::FunctionArgExpr::Expr(expr) => converted.push(self.expr(expr)?),
                their::FunctionArgExpr::Wildcard if is_count => {}
                their::FunctionArgExpr::QualifiedWildcard(of) if is_count => {
                    converted.push(path(names_of(of)));
                }
                _ => return Err(lacks(span, "* in this function", "name a field")),
            }
        }
        if !named.is_empty() {
            self.interval_parts(named, &mut converted, span)?;
        }
        let order_by = self.order_in_call(clauses, within_group, span)?;
        let is_within_group = !within_group.is_empty();
        let filter = filter.as_deref().map(|it| self.expr(it)).transpose()?;
        let over = over.as_ref().map(|it| self.over(it)).transpose()?;
        let call =
            Call { name, args: converted, is_distinct, order_by, is_within_group, filter, over };
        Ok(Expr { kind: ExprKind::Call(Box::new(call)), span })
    }

    /// Puts the named arguments of `make_interval` in their places after `args`. The others are 0.
    fn interval_parts(
        &mut self,
        named: &[their::FunctionArg],
        args: &mut Vec<Expr>,
        span: Span,
    ) -> Result<(), SqlError> {
        const PARTS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
        let mut parts: Vec<_> = PARTS.iter().skip(args.len()).map(|name| (name, None)).collect();
        for arg in named {
            let their::FunctionArg::Named {
                name, arg: their::FunctionArgExpr::Expr(value), ..
            } = arg
            else {
                return Err(lacks(span, "such call", "write make_interval(days => 1, hours => 2)"));
            };
            let part = parts.iter_mut().find(|(own, _)| own.eq_ignore_ascii_case(&name.value));
            let Some((_, part @ None)) = part else {
                let message =
                    format!("{} is not an argument of make_interval, or occurs twice", name.value);
                let help = format!("write one of {}", PARTS.join(", "));
                return Err(SqlError::new(span_of(name.span), message, help));
            };
            *part = Some(self.expr(value)?);
        }
        let zero = || Expr { kind: ExprKind::Number("0".to_owned()), span };
        args.extend(parts.into_iter().map(|(_, part)| part.unwrap_or_else(zero)));
        Ok(())
    }
}

/// The value on the left of an operator that is made of words, and whether the operator is negated.
fn subject(expr: &Their) -> Option<(&Their, bool)> {
    match expr {
        Their::IsNull(value)
        | Their::IsUnknown(value)
        | Their::IsTrue(value)
        | Their::IsFalse(value)
        | Their::IsNotDistinctFrom(value, _)
        | Their::AtTimeZone { timestamp: value, .. }
        | Their::AnyOp { left: value, .. } => Some((value, false)),
        Their::IsNotNull(value)
        | Their::IsNotUnknown(value)
        | Their::IsNotTrue(value)
        | Their::IsNotFalse(value)
        | Their::IsDistinctFrom(value, _)
        | Their::AllOp { left: value, .. } => Some((value, true)),
        Their::Between { expr, negated, .. }
        | Their::In { expr, negated, .. }
        | Their::Like { expr, negated, .. }
        | Their::ILike { expr, negated, .. }
        | Their::SimilarTo { expr, negated, .. } => Some((expr, *negated)),
        _ => None,
    }
}

/// The expression for an operator that is a symbol, without its negation.
fn operation(left: Expr, token: &Token, span: Span, right: Expr) -> Expr {
    let operator = match token {
        Token::Plus => BinaryOperator::Add,
        Token::Minus => BinaryOperator::Subtract,
        Token::Mul => BinaryOperator::Multiply,
        Token::Div => BinaryOperator::Divide,
        Token::Mod => BinaryOperator::Remainder,
        Token::Caret => BinaryOperator::Power,
        Token::StringConcat => BinaryOperator::Concat,
        Token::Eq => BinaryOperator::Equal,
        Token::Neq => BinaryOperator::NotEqual,
        Token::Lt => BinaryOperator::Less,
        Token::LtEq => BinaryOperator::LessOrEqual,
        Token::Gt => BinaryOperator::Greater,
        Token::GtEq => BinaryOperator::GreaterOrEqual,
        Token::Arrow => BinaryOperator::JsonGet,
        Token::LongArrow => BinaryOperator::JsonGetText,
        Token::HashArrow => BinaryOperator::JsonPath,
        Token::HashLongArrow => BinaryOperator::JsonPathText,
        Token::AtArrow => BinaryOperator::JsonContains,
        Token::ArrowAt => return operation(right, &Token::AtArrow, span, left),
        Token::Tilde | Token::ExclamationMarkTilde => {
            return Expr::call("regexp_like", span, vec![left, right]);
        }
        Token::TildeAsterisk | Token::ExclamationMarkTildeAsterisk => {
            let flags = Expr { kind: ExprKind::Text("i".to_owned()), span };
            return Expr::call("regexp_like", span, vec![left, right, flags]);
        }
        _ if is(token, "&") => return Expr::call("int8and", span, vec![left, right]),
        _ if is(token, "^@") => return Expr::call("starts_with", span, vec![left, right]),
        _ if is(token, "?|") => return Expr::call("jsonb_exists_any", span, vec![left, right]),
        _ if is(token, "?&") => return Expr::call("jsonb_exists_all", span, vec![left, right]),
        _ => {
            assert!(is(token, "?"), "the dialect gives {token} no precedence");
            BinaryOperator::JsonHas
        }
    };
    let is_compared = level(token, &Token::EOF) == Level::Comparison;
    let [left, right] = [left, right].map(|it| if is_compared { compared(it) } else { it });
    Expr { kind: ExprKind::Binary(Box::new(left), operator, Box::new(right)), span }
}

fn is_comparison(expr: &Expr) -> bool {
    use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
    matches!(
        expr.kind,
        ExprKind::Binary(_, Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual, _)
    )
}

fn negate(is_negated: bool, expr: Expr) -> Expr {
    if is_negated { Expr { span: expr.span, kind: ExprKind::Not(Box::new(expr)) } } else { expr }
}

fn identifier(name: &their::Ident) -> Expr {
    let is = |word: &str| name.quote_style.is_none() && name.value.eq_ignore_ascii_case(word);
    match [("current_timestamp", "now"), ("current_date", "current_date")]
        .iter()
        .find(|it| is(it.0))
    {
        Some((_, function)) => Expr::call(function, span_of(name.span), Vec::new()),
        None => path(vec![name_of(name)]),
    }
}

/// A path. Its span covers all names in the line of the first one.
fn path(names: Vec<Name>) -> Expr {
    let span = names.iter().map(|name| name.span).reduce(extend).unwrap_or_default();
    Expr { kind: ExprKind::Path(names), span }
}

/// A span up to the end of a later one, if that is in the same line.
pub(super) fn extend(first: Span, last: Span) -> Span {
    let length = (last.column + last.length).saturating_sub(first.column);
    if first.line == last.line { Span { length, ..first } } else { first }
}

fn name_of(name: &their::Ident) -> Name {
    Name { text: name.value.clone(), span: span_of(name.span) }
}

fn names_of(name: &their::ObjectName) -> Vec<Name> {
    name.0.iter().filter_map(their::ObjectNamePart::as_ident).map(name_of).collect()
}

/// The name of a function or a type.
fn lowercase_name(name: &their::ObjectName) -> Result<Name, SqlError> {
    match &names_of(name)[..] {
        [name] => Ok(Name { text: name.text.to_lowercase(), span: name.span }),
        names => {
            let span = names.last().map_or_default(|name| name.span);
            Err(lacks(span, "function or type after a dot", "write lower(name), or (a::jsonb).b"))
        }
    }
}

fn lacks(span: Span, what: &str, help: &str) -> SqlError {
    SqlError::new(span, format_args!("there is no {what}"), help)
        .with_state(SqlState::FeatureNotSupported)
}
