//! `MATCH_RECOGNIZE`, as in ISO/IEC 9075-2:2016, section 7.7, with one row per match.
//!
//! A condition or a measure reads the *current* row directly: the candidate, or the last row of the match.
//! Everything else is a [`Navigation`], which has its own slot.

use std::collections::BTreeMap;

use super::from::Joined;
use super::originals::{TYPE_OF, no_record};
use super::scope::Names;
use super::special::retimed;
use super::tree::special::{Choice, Formula, Navigation, Part, Recognizer, Special};
use super::tree::{Op, Slot};
use super::{Binder, Relation, Rows};
use crate::ast::{AfterMatch, Call, Expr, ExprKind, MatchRecognize, Name, Pattern};
use crate::error::{Span, SqlError, closest};
use crate::expr::{
    Aggregate, Binding, Program, Scope, Typing, canonical, column_name, compile, constant,
};
use crate::value::Value;

/// The most variables that are written in a pattern, with each order of a `PERMUTE`.
const SYMBOLS_MAX: usize = 128;
const PERMUTED_MAX: usize = 4;

impl<'a> Binder<'a> {
    pub(super) fn pattern(
        &mut self,
        clause: &'a MatchRecognize,
        span: Span,
    ) -> Result<Joined, SqlError> {
        let Joined { mut rows, relations, .. } = self.ordered(clause)?;
        let mut shape = Shape { span, symbols: 0, earliest: BTreeMap::new() };
        let (pattern, _) = shape.part(&clause.pattern, 0, true)?;
        let variables = shape.earliest;
        let mut items = Vec::new();
        let mut partition = Vec::new();
        for expr in &clause.partition_by {
            let slot = Names::new(self, &relations, rows.time).slot(expr, &mut rows.node.ops)?;
            partition.push(slot);
            if let Some(name) = column_name(expr) {
                add_column(&mut items, name, slot, expr.span)?;
            }
        }
        let known: Vec<_> = variables.keys().cloned().collect();
        let formula = |binder: &mut Self, expr: &Expr, own: Option<&str>| {
            let names =
                Names { variables: known.clone(), ..Names::new(binder, &relations, rows.time) };
            let mut scope = Match { names, variables: &variables, own, navigations: Vec::new() };
            let program = compile(expr, &mut scope)?;
            scope.names.binder.check_size(expr.span, 0)?;
            Ok::<_, SqlError>(Formula { navigations: scope.navigations, program })
        };
        let mut conditions = BTreeMap::new();
        let mut filters = rows.filters.clone();
        for (name, condition) in &clause.define {
            let variable = variable(name, &variables)?;
            filters.push(format!("{variable} AS {}", canonical(condition)));
            let condition = formula(self, condition, Some(&variable))?;
            if conditions.insert(variable, condition).is_some() {
                let message = format!("{} is defined twice", name.text);
                return Err(SqlError::new(name.span, message, "combine the conditions with AND"));
            }
        }
        let by = self.texts(&partition);
        let origin = format!("({} matching {} by [{by}])", rows.origin, pattern.text());
        let mut measures = Vec::new();
        for (expr, name) in &clause.measures {
            let slot = self.column(&format!("{origin}.{}", canonical(expr)));
            let skip = |path: &[Name]| {
                usize::from(path.len() > 1 && variables.contains_key(&path[0].text))
            };
            let mut names =
                Names { variables: known.clone(), ..Names::new(self, &relations, rows.time) };
            names.binder.columns[slot].ty = names.type_of(expr, &skip);
            measures.push((slot, formula(self, expr, None)?));
            self.columns[slot].flows =
                Some(Names::new(self, &relations, rows.time).flows(expr, &skip));
            Names { variables: known.clone(), ..Names::new(self, &relations, rows.time) }
                .note_shape(slot, expr);
            add_column(&mut items, &name.text, slot, name.span)?;
        }
        if items.is_empty() {
            let help = "add MEASURES, such as count(*) AS length";
            return Err(SqlError::new(span, "a match has no columns", help));
        }
        let after_match = match &clause.after_match {
            AfterMatch::PastLastRow => vltava_streams::AfterMatch::PastLast,
            AfterMatch::ToNextRow => vltava_streams::AfterMatch::ToNext,
            AfterMatch::ToFirst(name) => {
                vltava_streams::AfterMatch::ToFirst(variable(name, &variables)?)
            }
            AfterMatch::ToLast(name) => {
                vltava_streams::AfterMatch::ToLast(variable(name, &variables)?)
            }
        };
        // The operator drops its partial matches if any of these changes.
        let mut shape = format!("{origin} {after_match:?} within {:?}", self.options.within);
        let time = rows.node.event_time().filter(|_| self.rules.compares_micros);
        shape.extend(time.map(|_| " in microseconds"));
        let mut store = self.store(&format!("pattern {by}"), shape, &rows);
        store.filters.clone_from(&filters);
        let (input, placed) = self.grouped(rows, partition.clone());
        let recognizer = Recognizer { time, input, pattern, after_match, conditions, measures };
        let mut rows = self.special(Special::Pattern(recognizer), store, span, &origin);
        let key = self.column(&format!("{origin}._key"));
        self.make_key(key, &partition);
        rows.node.ops.push(Op::Key(key, partition));
        let relation =
            Relation { alias: None, items, record: None, key, time: key, is_element: false };
        Ok(retimed(Rows { placed: Some(placed), filters, ..rows }, vec![relation]))
    }

    /// The input, with the time of `ORDER BY`.
    fn ordered(&mut self, clause: &'a MatchRecognize) -> Result<Joined, SqlError> {
        let joined = self.relation(&clause.input)?;
        joined.check_no_window(clause.input.span)?;
        joined.check_stream(clause.input.span)?;
        self.wait_for_order();
        match &clause.order_by[..] {
            [] => Ok(joined),
            [order] if !order.is_descending => {
                let Joined { rows, relations, .. } = self.timed(joined, &order.expr)?;
                Ok(retimed(rows, relations))
            }
            [.., last] => {
                let help = "write ORDER BY _time, or one field with a time";
                Err(SqlError::new(
                    last.expr.span,
                    "rows are matched in the order of their time",
                    help,
                ))
            }
        }
    }
}

fn add_column(
    items: &mut Vec<(Option<String>, Slot)>,
    name: &str,
    slot: Slot,
    span: Span,
) -> Result<(), SqlError> {
    if name == "_time" || items.iter().any(|(other, _)| other.as_deref() == Some(name)) {
        let message = format!("two columns are called {name}");
        return Err(SqlError::new(span, message, "give one of them another name"));
    }
    items.push((Some(name.to_owned()), slot));
    Ok(())
}

/// The variables of a pattern, each with the fewest rows that a match has before one of its own.
type Variables = BTreeMap<String, usize>;

fn variable(name: &Name, variables: &Variables) -> Result<String, SqlError> {
    if variables.contains_key(&name.text) {
        return Ok(name.text.clone());
    }
    let help = match closest(&name.text, variables.keys().map(String::as_str)) {
        Some(near) => format!("write {near}"),
        None => "add it to PATTERN".to_owned(),
    };
    Err(SqlError::new(name.span, format!("the pattern has no variable {}", name.text), help))
}

/// Checks the shape of a pattern.
struct Shape {
    span: Span,
    symbols: usize,
    earliest: Variables,
}

impl Shape {
    /// Binds a part that has at least `before` rows before it, and with `is_last` needs none after it. Also
    /// returns the fewest rows up to its end.
    fn part(
        &mut self,
        pattern: &Pattern,
        before: usize,
        is_last: bool,
    ) -> Result<(Part, usize), SqlError> {
        match pattern {
            Pattern::Symbol(name) => {
                self.symbols += 1;
                if self.symbols > SYMBOLS_MAX {
                    let message = format!("the pattern has more than {SYMBOLS_MAX} steps");
                    return Err(SqlError::new(name.span, message, "write a{3} instead of a a a"));
                }
                let earliest = self.earliest.entry(name.text.clone()).or_insert(before);
                *earliest = before.min(*earliest);
                Ok((Part::Variable(name.text.clone()), before.saturating_add(1)))
            }
            Pattern::Sequence(all) => {
                let needed = all.iter().rposition(|part| !can_be_empty(part)).unwrap_or(0);
                let mut parts = Vec::new();
                let mut rows = before;
                for (at, part) in all.iter().enumerate() {
                    let (part, after) = self.part(part, rows, is_last && at >= needed)?;
                    parts.push(part);
                    rows = after;
                }
                Ok((Part::Sequence(parts), rows))
            }
            Pattern::Alternatives(all) => {
                let all = all.iter().map(|part| self.part(part, before, is_last));
                let (parts, rows): (_, Vec<_>) = all.collect::<Result<_, _>>()?;
                Ok((Part::Alternatives(parts), rows.into_iter().min().unwrap_or(before)))
            }
            Pattern::Permute(names) if names.len() > PERMUTED_MAX => {
                let message = format!("PERMUTE takes at most {PERMUTED_MAX} variables");
                Err(SqlError::new(
                    names[PERMUTED_MAX].span,
                    message,
                    "write the orders that you need",
                ))
            }
            Pattern::Permute(names) => {
                self.part(&Pattern::Alternatives(orders(names)), before, false)
            }
            Pattern::Repeat { pattern, min, max } => {
                let (min, max) = (*min, *max);
                let (part, after) = self.part(pattern, before, false)?;
                let rows = before.saturating_add((after - before).saturating_mul(min as usize));
                match part {
                    part if !is_last || max == Some(min) && is_fixed(pattern) => {
                        Ok((Part::Repeat { part: Box::new(part), min, max }, rows))
                    }
                    Part::Variable(variable) => Ok((Part::Trailing { variable, min, max }, rows)),
                    _ => {
                        let message = "the pattern ends with a group whose length is not fixed";
                        let help = "add a variable for the row that ends it";
                        Err(SqlError::new(self.span, message, help))
                    }
                }
            }
        }
    }
}

fn can_be_empty(pattern: &Pattern) -> bool {
    match pattern {
        Pattern::Symbol(_) | Pattern::Permute(_) => false,
        Pattern::Sequence(all) => all.iter().all(can_be_empty),
        Pattern::Alternatives(all) => all.iter().any(can_be_empty),
        Pattern::Repeat { pattern, min, .. } => *min == 0 || can_be_empty(pattern),
    }
}

/// Whether it has no quantifier with a choice.
fn is_fixed(pattern: &Pattern) -> bool {
    match pattern {
        Pattern::Symbol(_) | Pattern::Permute(_) => true,
        Pattern::Sequence(all) | Pattern::Alternatives(all) => all.iter().all(is_fixed),
        Pattern::Repeat { pattern, min, max } => *max == Some(*min) && is_fixed(pattern),
    }
}

/// Each variable, followed by the others in any order.
fn orders(names: &[Name]) -> Vec<Pattern> {
    let starting_with = |at: usize| {
        let mut others = names.to_vec();
        let first = Pattern::Symbol(others.remove(at));
        if others.is_empty() {
            first
        } else {
            Pattern::Sequence(vec![first, Pattern::Permute(others)])
        }
    };
    (0..names.len()).map(starting_with).collect()
}

impl Part {
    fn text(&self) -> String {
        let all = |parts: &[Self], between| {
            parts.iter().map(Self::text).collect::<Vec<_>>().join(between)
        };
        let times = |min, max: &Option<u32>| {
            format!("{{{min},{}}}", max.map_or_default(|max| max.to_string()))
        };
        match self {
            Self::Variable(name) => name.clone(),
            Self::Sequence(parts) => format!("({})", all(parts, " ")),
            Self::Alternatives(parts) => format!("({})", all(parts, " | ")),
            Self::Repeat { part, min, max } => part.text() + &times(min, max),
            Self::Trailing { variable, min, max } => variable.clone() + &times(min, max),
        }
    }
}

/// The names in a condition or a measure.
struct Match<'s, 'a> {
    names: Names<'s, 'a>,
    variables: &'s Variables,
    /// The variable whose condition it is.
    own: Option<&'s str>,
    navigations: Vec<Navigation>,
}

/// The names in the argument of a navigation, which reads one row at a time.
struct Argument<'m, 's, 'a> {
    outer: &'m mut Match<'s, 'a>,
    variable: Option<String>,
}

impl Match<'_, '_> {
    /// The variable with which a path starts, if it has one.
    fn variable_of<'p>(&self, path: &'p [Name]) -> Option<&'p Name> {
        path.first().filter(|first| path.len() > 1 && self.variables.contains_key(&first.text))
    }

    fn add(&mut self, variable: Option<String>, choice: Choice, argument: Program) -> Binding {
        let result = self.names.binder.column("navigation");
        self.navigations.push(Navigation { variable, choice, argument, result });
        Binding::Slot(result)
    }

    /// `FIRST`, `LAST` or `PREV`.
    fn navigate(&mut self, call: &Call) -> Result<Binding, SqlError> {
        let Name { text: name, span } = &call.name;
        let (value, offset) = match &call.args[..] {
            [value] if call.filter.is_none() => (value, usize::from(name == "prev")),
            [value, offset] if call.filter.is_none() => (value, rows(offset)?),
            _ => {
                let message = format!("{name} takes a value, and optionally a number of rows");
                return Err(SqlError::new(*span, message, format!("write {name}(a.price)")));
            }
        };
        let mut scope = Argument { outer: self, variable: None };
        let argument = compile(value, &mut scope)?;
        let mut variable = scope.variable;
        if name == "prev" {
            let own = self.own.filter(|own| variable.take().is_none_or(|other| other == *own));
            if own.is_none_or(|own| self.variables[own] < offset) {
                let message =
                    "PREV can only read an earlier row of the match, from the row that is tested";
                let help =
                    "start the pattern with a variable that takes any row, or write LAST(a.price)";
                return Err(SqlError::new(*span, message, help));
            }
        }
        let choice = if name == "first" { Choice::First(offset) } else { Choice::Last(offset) };
        Ok(self.add(variable, choice, argument))
    }
}

impl Scope for Match<'_, '_> {
    fn charge_bytes(&mut self, span: Span, bytes: usize) -> Result<(), SqlError> {
        self.names.charge_bytes(span, bytes)
    }

    fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        self.names.typing(expr)
    }

    fn substitute(&mut self, expr: &Expr) -> Result<Option<Binding>, SqlError> {
        reject_type_test(expr)?;
        let call = match &expr.kind {
            ExprKind::Call(call) if call.over.is_none() => call,
            _ => return self.names.substitute(expr),
        };
        let function = Aggregate::named(&call.name.text);
        if function.is_none() && !["first", "last", "prev"].contains(&&call.name.text[..]) {
            return self.names.substitute(expr);
        }
        if call.is_distinct {
            let message = "DISTINCT cannot be used in a pattern";
            return Err(SqlError::new(call.name.span, message, "remove it"));
        }
        let Some(function) = function else { return self.navigate(call).map(Some) };
        self.names.binder.check_aggregate(function, call)?;
        let mut scope = Argument { outer: self, variable: None };
        let (function, argument) = function.bind(call, &mut scope)?;
        let variable = scope.variable;
        Ok(Some(self.add(variable, Choice::All(function), argument)))
    }

    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
        let Some(variable) = self.variable_of(path) else { return self.names.column(path) };
        let (slot, taken) = self.names.resolve(&path[1..])?;
        self.names.binder.note_field(&path[1..], (slot, taken));
        if self.own == Some(&variable.text) {
            return Ok((Binding::Slot(slot), taken + 1));
        }
        Ok((self.add(Some(variable.text.clone()), Choice::Last(0), Program::slot(slot)), taken + 1))
    }
}

impl Scope for Argument<'_, '_, '_> {
    fn charge_bytes(&mut self, span: Span, bytes: usize) -> Result<(), SqlError> {
        self.outer.charge_bytes(span, bytes)
    }

    fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        self.outer.typing(expr)
    }

    fn substitute(&mut self, expr: &Expr) -> Result<Option<Binding>, SqlError> {
        reject_type_test(expr)?;
        self.outer.names.substitute(expr)
    }

    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
        let Some(variable) = self.outer.variable_of(path) else {
            return self.outer.names.column(path);
        };
        if *self.variable.get_or_insert_with(|| variable.text.clone()) != variable.text {
            let message = "this function reads the rows of one variable";
            return Err(SqlError::new(variable.span, message, "call it once for each"));
        }
        let (slot, taken) = self.outer.names.resolve(&path[1..])?;
        self.outer.names.binder.note_field(&path[1..], (slot, taken));
        Ok((Binding::Slot(slot), taken + 1))
    }
}

/// Its argument would take the name of a variable for that of a field.
fn reject_type_test(expr: &Expr) -> Result<(), SqlError> {
    match &expr.kind {
        ExprKind::Call(call) if call.name.text == TYPE_OF => Err(no_record(call.name.span)),
        _ => Ok(()),
    }
}

/// A number of rows, which may be zero.
fn rows(expr: &Expr) -> Result<usize, SqlError> {
    let rows = match constant(expr)?.get() {
        Value::Number(number) => number.to_i64().and_then(|it| usize::try_from(it).ok()),
        _ => None,
    };
    rows.ok_or_else(|| {
        SqlError::new(expr.span, "a number of rows is expected here", "write 0 or more")
    })
}
