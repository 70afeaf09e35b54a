//! Finds the fields of the inputs whose values can reach a column without being converted.
//!
//! A column that is not a plain copy has no branches. Each [`Flow`] into it is checked against the target:
//! here with the statement's version of the schema, and at the source with the version of each record.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_schemas::{Flow, MessageId, Rounding, Schema, Step, Type};

use super::Binder;
use super::originals::TYPE_OF;
use super::scope::{Names, words};
use super::tree::{Flows, Member, Slot};
use crate::ast::{BinaryOperator, Call, Expr, ExprKind, Name};
use crate::error::{Span, SqlError};

/// A value whose flows take more memory counts as having any part of their records at any place.
const FLOWS_BYTES_MAX: usize = 64 << 10;
/// A path with more steps counts as leading to any place.
const STEPS_MAX: usize = 16;

impl FromIterator<Self> for Flows {
    fn from_iter<I: IntoIterator<Item = Self>>(all: I) -> Self {
        Self::bounded(all.into_iter().flat_map(|it| it.0))
    }
}

impl Flows {
    fn bounded(mut flows: impl Iterator<Item = (Option<Slot>, Flow)>) -> Self {
        let mut all = BTreeSet::new();
        let mut bytes = 0;
        while bytes <= FLOWS_BYTES_MAX {
            let Some(next) = flows.next() else { return Self(all) };
            let size = bytes_of(&next.1);
            bytes += if all.insert(next) { size } else { 0 };
        }
        let anywhere = |(record, flow): (Option<Slot>, Flow)| {
            let Flow { is_edited, is_quoted, cuts_times, .. } = flow;
            let any = Flow {
                from: vec![Step::Deep],
                to: vec![Step::Deep],
                cuts_times,
                ..Flow::default()
            };
            [(record, any.clone()), (record, Flow { is_edited, is_quoted, ..any })]
        };
        // Unlike `collect`, this never holds the duplicates.
        let mut few = BTreeSet::new();
        few.extend(all.into_iter().chain(flows).flat_map(anywhere));
        Self(few)
    }

    fn of(record: Option<Slot>) -> Self {
        Self([(record, Flow::default())].into())
    }

    /// Whether any part of the value is computed.
    pub(super) fn is_computed(&self) -> bool {
        self.0.iter().any(|it| it.0.is_none())
    }

    fn and(self, other: Self) -> Self {
        [self, other].into_iter().collect()
    }

    pub(super) fn map(self, change: impl Fn(&mut Flow)) -> Self {
        let changed = self.0.into_iter().map(|(record, mut flow)| {
            change(&mut flow);
            (record, flow)
        });
        Self::bounded(changed)
    }

    /// The flows into an object or an array that has this value as a member.
    pub(super) fn inside(self, step: &Step) -> Self {
        self.map(|it| it.to.insert(0, step.clone()))
    }

    /// The flows into a member of this value.
    pub(super) fn member(mut self, step: &Step) -> Self {
        self.0.retain(|(_, flow)| match (flow.to.first(), step) {
            (Some(Step::Field(own)), Step::Field(name)) => own == name,
            (Some(Step::Item), Step::Field(_)) => false,
            (None, Step::Field(name)) => !flow.except.contains(name),
            _ => true,
        });
        self.map(|flow| {
            match (flow.to.first(), step) {
                (None, _) => flow.from.push(step.clone()),
                (Some(Step::Deep), _) | (_, Step::Deep) => {
                    flow.from.push(Step::Deep);
                    flow.to = vec![Step::Deep];
                }
                _ => return drop(flow.to.remove(0)),
            }
            flow.only = None;
            flow.except = Vec::new();
            flow.is_edited = false;
        })
    }

    fn edited(self) -> Self {
        self.map(|it| it.is_edited |= it.to.is_empty()).and(Self::of(None))
    }

    /// The flows into the result of `||`, which can also make a value an item of an array.
    fn concatenated(self) -> Self {
        let mut items = self.clone();
        items.0.retain(|it| it.1.to.first() != Some(&Step::Item));
        self.edited().and(items.and(Self::of(None)).inside(&Step::Item))
    }

    /// The flows into the result of a worker that gets this value.
    pub(super) fn echoed(self) -> Self {
        self.map(|it| it.is_echo = true).and(Self::of(None))
    }
}

impl Binder<'_> {
    pub(super) fn flows(&self, slot: Slot) -> Flows {
        let column = &self.columns[slot];
        match (&column.flows, column.member_of) {
            (Some(flows), _) => flows.clone(),
            _ if !column.parts.is_empty() => {
                column.parts.iter().map(|it| self.flows(*it)).collect()
            }
            (_, Some(outer)) => match self.columns[outer].members.iter().find(|it| it.1 == slot) {
                Some((Member::Field(name), _)) => self
                    .flows(outer)
                    .member(&Step::Field(name.clone()))
                    .map(|it| it.cuts_times |= self.is_record(outer)),
                Some((Member::Key, _)) if self.columns[outer].key_schema.is_some() => {
                    Flows::of(Some(slot)).member(&Step::Key).map(|it| it.is_quoted = true)
                }
                Some((Member::Value, _)) => self.flows(outer),
                _ => Flows::of(None),
            },
            _ => Flows::of(column.value_of.is_some().then_some(slot)),
        }
    }

    /// Notes that an operator makes the `_key` in `key` from the values in `slots`.
    pub(super) fn make_key(&mut self, key: Slot, slots: &[Slot]) {
        let flows: Flows = slots.iter().map(|it| self.flows(*it)).collect();
        self.columns[key].key_of = vec![slots.to_vec()];
        self.columns[key].flows = Some(flows.map(|flow| {
            flow.is_quoted = true;
            if slots.len() > 1 || !flow.to.is_empty() {
                flow.to = vec![Step::Deep];
            }
        }));
    }

    /// The flows into a row, for each of its columns.
    pub(super) fn flows_of_row(&self, fields: &[(Option<String>, Slot)]) -> Vec<Flows> {
        let names = || fields.iter().filter_map(|it| it.0.clone());
        let columns = fields.iter().map(|(name, slot)| {
            let mut flows = self.flows(*slot);
            if let Some(name) = name {
                return flows.inside(&Step::Field(name.clone()));
            }
            // A named column replaces the field of a `*`.
            flows.0.retain(|it| names().all(|name| it.1.to.first() != Some(&Step::Field(name))));
            flows.map(|it| it.except.extend(names().filter(|_| it.to.is_empty())))
        });
        columns.collect()
    }

    /// Notes flows that carry their branches, unless they come from a table that is stored as JSON.
    pub(super) fn keep_branches(&mut self, flows: Flows, target: &Arc<Schema>) {
        for (record, flow) in flows.0.into_iter().filter_map(|it| Some((it.0?, it.1))) {
            self.columns[record].copied.push((flow, target.clone()));
        }
    }

    /// Makes the sources check flows that reach `target` without their branches.
    pub(super) fn lose_branches(
        &mut self,
        flows: Flows,
        target: &Arc<Schema>,
        span: Span,
    ) -> Result<(), SqlError> {
        let is_new = !self.catalog.origin().is_stored && self.catalog.origin().is_finalized;
        for (record, flow) in flows.0.into_iter().filter_map(|it| Some((it.0?, it.1))) {
            let column = &self.columns[record];
            let of_key = column.member_of.and_then(|it| self.columns[it].key_schema.as_ref());
            // A statement that tests types may leave out the records that would fail.
            let tests_types = column.members.iter().any(|it| matches!(it.0, Member::TypeAt(_)));
            let schema = of_key.or(column.schema.as_ref()).filter(|_| is_new && !tests_types);
            if let Some(loss) = schema.and_then(|it| flow.loss(it, target, &mut self.budget)) {
                return Err(SqlError::new(span, loss.problem, loss.remedy));
            }
            self.columns[record].lost.push((flow, target.clone()));
        }
        Ok(())
    }

    /// The same for the key of a result, which consists of the values in `slots`.
    pub(super) fn lose_key_branches(
        &mut self,
        slots: &[Slot],
        target: &Arc<Schema>,
        span: Span,
    ) -> Result<(), SqlError> {
        let fields = target.columns(MessageId::FIRST).unwrap_or_default();
        let &[slot] = slots else {
            let step =
                |at: usize| fields.get(at).map_or(Step::Item, |it| Step::Field(it.name.clone()));
            let flows = slots.iter().enumerate().map(|(at, it)| self.flows(*it).inside(&step(at)));
            return self.lose_branches(flows.collect(), target, span);
        };
        let mut inputs = self.columns[slot].key_of.clone();
        inputs.extend(self.columns[slot].parts.iter().map(|part| vec![*part]));
        if !inputs.is_empty() {
            inputs.iter().try_for_each(|slots| self.lose_key_branches(slots, target, span))
        } else if let Some(record) = self.record_of_key(slot) {
            self.columns[record].is_key_written = true;
            Ok(())
        } else {
            // The items of an array become the fields of a key that has several.
            let mut arrays = self.flows(slot);
            arrays.0.retain(|it| fields.len() > 1 && matches!(it.1.to[..], [] | [Step::Item, ..]));
            let flows = self.flows(slot).and(arrays.member(&Step::Item).inside(&Step::Any));
            self.lose_branches(flows.map(|it| it.is_text = true), target, span)
        }
    }

    /// How the numbers of a column, or with `is_star` those of a `*`, may become floats.
    pub(super) fn rounding(&self, slot: Slot, is_star: bool) -> Rounding {
        let flows = self.flows(slot);
        match self.columns[slot].ty.as_deref() {
            Some(Type::Int | Type::Long) => Rounding::None,
            _ if flows.0.iter().any(|it| it.0.is_some() && it.1.is_echo) => Rounding::Fractions,
            _ if flows.is_computed() => Rounding::Nearest,
            Some(Type::Decimal { .. }) => Rounding::None,
            _ if is_star => Rounding::None,
            _ => Rounding::SameDigits,
        }
    }
}

impl Names<'_, '_> {
    /// The flows into the value of an expression. See [`Self::type_of`] for `skip`.
    pub(super) fn flows(&mut self, expr: &Expr, skip: &dyn Fn(&[Name]) -> usize) -> Flows {
        use BinaryOperator::{Concat, JsonGet, JsonPath, Subtract};
        let field = |name: &Name| Step::Field(name.text.clone());
        if let Some(slot) = self.equal_row_result(expr) {
            return self.binder.flows(slot);
        }
        let mut of = |expr: &Expr| self.flows(expr, skip);
        match &expr.kind {
            ExprKind::Null | ExprKind::Bool(_) | ExprKind::Text(_) => Flows::default(),
            // Every float keeps the digits of a short number.
            ExprKind::Number(digits) if digits.len() <= 6 && !digits.contains(['e', 'E']) => {
                Flows::default()
            }
            ExprKind::Path(path) => {
                let path = &path[skip(path)..];
                let Ok((slot, taken)) = self.resolve(path) else { return Flows::of(None) };
                path[taken..].iter().fold(self.binder.flows(slot), |all, it| all.member(&field(it)))
            }
            ExprKind::Field(outer, name) => of(outer).member(&field(name)),
            ExprKind::Index(outer, key) | ExprKind::Binary(outer, JsonGet, key) => {
                of(outer).member(&step(key))
            }
            ExprKind::Binary(outer, JsonPath, path) => {
                steps(path).iter().fold(of(outer), Flows::member)
            }
            ExprKind::Binary(left, Concat, right) => of(left).and(of(right)).concatenated(),
            ExprKind::Binary(left, Subtract, _) => of(left).edited(),
            ExprKind::Array(items) => items.iter().map(|it| of(it).inside(&Step::Item)).collect(),
            ExprKind::Case { value, branches, otherwise } => {
                let tested = branches
                    .iter()
                    .map(|(when, then)| (then, tested_type(value.as_deref(), when, then)));
                let results = tested.chain(otherwise.as_deref().map(|it| (it, None)));
                let flows = results.map(|(result, only)| match only {
                    Some(name) => of(result).map(|it| it.only = Some(name.to_owned())),
                    None => of(result),
                });
                flows.collect()
            }
            ExprKind::Subquery(_) => {
                let result = self.binder.subqueries.result_at(expr.span);
                result.map_or_else(|| Flows::of(None), |slot| self.binder.flows(slot))
            }
            ExprKind::Call(call) => flows_of_call(call, &mut of),
            _ => Flows::of(None),
        }
    }
}

fn bytes_of(flow: &Flow) -> usize {
    let steps = flow.from.iter().chain(&flow.to);
    let names = steps.map(|it| if let Step::Field(name) = it { name.len() } else { 0 });
    let names = names.chain(flow.except.iter().chain(&flow.only).map(String::len));
    size_of::<Flow>() + names.map(|it| size_of::<Step>() + it).sum::<usize>()
}

/// The type `T` in `CASE type_of(x) WHEN 'T' THEN x` or `CASE WHEN type_of(x) = 'T' THEN x`.
fn tested_type<'e>(value: Option<&Expr>, when: &'e Expr, then: &Expr) -> Option<&'e str> {
    match (value.map(|it| &it.kind), &when.kind, &then.kind) {
        (None, ExprKind::And(all), _) => all.iter().find_map(|it| tested_type(None, it, then)),
        (None, ExprKind::Binary(left, BinaryOperator::Equal, right), _) => {
            tested_type(Some(&**left), right, then)
        }
        (Some(ExprKind::Call(call)), ExprKind::Text(name), ExprKind::Path(path)) => {
            let is_same =
                matches!(&call.args.first()?.kind, ExprKind::Path(it) if words(it) == words(path));
            (call.name.text == TYPE_OF && is_same).then_some(name.as_str())
        }
        _ => None,
    }
}

/// It must list each function that can return an argument, or a part of one, unchanged.
fn flows_of_call(call: &Call, of: &mut dyn FnMut(&Expr) -> Flows) -> Flows {
    match (&*call.name.text.replace("jsonb", "json"), &call.args[..]) {
        (_, [only]) if call.worker().is_some() => of(only).echoed(),
        (_, all) if call.worker().is_some() => {
            all.iter().map(|it| of(it).inside(&Step::Item).echoed()).collect()
        }
        ("coalesce" | "greatest" | "least", all) => all.iter().map(of).collect(),
        (
            "min" | "max" | "first" | "last" | "prev" | "nullif" | "to_json" | "array_remove"
            | "arg_min" | "arg_max" | "first_value" | "last_value",
            [value, ..],
        ) => of(value),
        ("lag" | "lead", all) => all.iter().step_by(2).map(of).collect(),
        ("percentile_disc", _) => call.order_by.iter().map(|key| of(&key.expr)).collect(),
        ("array_agg" | "json_agg" | "json_build_array", all) => {
            all.iter().map(|it| of(it).inside(&Step::Item)).collect()
        }
        ("array_cat", [left, right]) => of(left).and(of(right)),
        ("array_append", [array, item]) => of(array).and(of(item).inside(&Step::Item)),
        ("json_build_object", [key, value]) if step(key) == Step::Any => {
            of(value).inside(&Step::Tag)
        }
        ("json_build_object", all) => {
            all.as_chunks().0.iter().map(|[key, value]| of(value).inside(&step(key))).collect()
        }
        ("json_extract_path", [outer, path @ ..]) => {
            path.iter().fold(of(outer), |all, it| all.member(&step(it)))
        }
        ("json_strip_nulls", [value]) => {
            // It returns a scalar as it is.
            let flows = of(value);
            flows.clone().edited().and(flows)
        }
        ("json_set", [outer, path, value, ..]) => {
            of(outer).edited().and(steps(path).iter().rfold(of(value), Flows::inside))
        }
        ("reject", _) => Flows::default(),
        _ => Flows::of(None),
    }
}

fn step(key: &Expr) -> Step {
    if let ExprKind::Text(name) = &key.kind { named_step(name) } else { Step::Any }
}

/// A name that is a number can also be an index.
fn named_step(name: &str) -> Step {
    if name.parse::<i64>().is_ok() { Step::Any } else { Step::Field(name.to_owned()) }
}

/// The steps of a path such as `'{a,b}'`.
fn steps(path: &Expr) -> Vec<Step> {
    let steps: Vec<_> = match &path.kind {
        ExprKind::Array(keys) => keys.iter().map(step).collect(),
        ExprKind::Text(text) if text.starts_with('{') && !text.contains(['"', '\\']) => text
            .trim_matches(['{', '}', ' '])
            .split_terminator(',')
            .map(|it| named_step(it.trim()))
            .collect(),
        _ => vec![Step::Deep],
    };
    if steps.len() > STEPS_MAX { vec![Step::Deep] } else { steps }
}
