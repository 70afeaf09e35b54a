//! Finds the keys whose records are all that a query needs of a table with an index.
//!
//! **Invariant:** no other record can pass the conditions. There may be too many keys, because the conditions
//! are still tested.

use std::sync::Arc;

use bytes::Bytes;

use super::scope::Names;
use super::tree::{Column, Member, Node, Op, Output, Reading, Slot, Source, Tree};
use super::{Binder, Relation};
use crate::ast::{BinaryOperator, Expr, ExprKind, TableName, Target};
use crate::error::SqlError;
use crate::expr::{OneOf, Program, Run, to_bool};
use crate::pg_catalog::is_catalog_topic;
use crate::value::topic_key::{KeyKind, is_key_of};
use crate::value::{Arena, Decimal, Failure, Value, record_key};

/// With more keys, a query scans.
const KEYS_MAX: usize = 10_000;

/// The keys to look up.
#[derive(Debug, Default)]
pub struct LookupKeys {
    /// Whole keys.
    pub exact: Vec<Bytes>,
    /// The first bytes of keys.
    pub prefixes: Vec<Bytes>,
}

/// The conditions on the first columns of a key.
pub(crate) struct KeyConditions {
    columns: Vec<Arc<OneOf>>,
    is_whole_key: bool,
    /// See [`Column::has_marked_keys`].
    has_marks: bool,
}

impl Binder<'_> {
    /// Notes the index of a table, if the query ends. Each row fails that the index would not find by its
    /// columns, so a scan has no row that a lookup would miss.
    pub(super) fn apply_index(
        &mut self,
        scan: &mut Node,
        relation: &Relation,
    ) -> Result<(), SqlError> {
        let Source::Scan { topic, reading: Reading::Table { .. }, record } = &*scan.source else {
            return Ok(());
        };
        // A user's topic with the internal name of a catalog's relation must not provide its rows.
        let is_indexable = self.ends && !is_catalog_topic(topic);
        let Some(names) = self.catalog.index(topic).filter(|_| is_indexable) else { return Ok(()) };
        self.check_size(scan.span, names.len())?;
        let reason = format!(
            "its key is not the value of ({}), as the index on {topic} requires",
            names.join(", ")
        );
        let record = *record;
        // Earlier dialects ignore a derived declaration, but must find all rows too.
        let is_result = matches!(self.catalog.declaration(topic), Ok(Some(it)) if it.is_derived());
        let has_marks = is_result && names.len() == 1;
        self.columns[record].has_marked_keys = has_marks;
        let mut columns = Vec::new();
        for name in names {
            let cast = relation.items.iter().find(|(own, _)| own.as_ref() == Some(&name));
            columns.push(cast.map_or_else(|| self.member(record, &Member::Field(name)), |it| it.1));
        }
        self.columns[record].index = Some(columns.clone());
        if self.columns[record].has_encoded_key() || columns.is_empty() {
            return Ok(());
        }
        let run: Run = Arc::new(move |values, arena| {
            // NULL equals nothing, so no lookup asks for it.
            let expected = record_key(&values[1..], arena)?;
            if expected.is_some()
                && expected != record_key(&values[..1], arena)?
                && !(has_marks && is_key_of(values[0], values[1], arena)?)
            {
                return Err(Failure::new(&reason));
            }
            Ok(Value::Bool(true))
        });
        let slots: Vec<_> = [relation.key].into_iter().chain(columns).map(Program::slot).collect();
        scan.filter(Program::applied(run, &slots), "", &self.columns);
        Ok(())
    }

    /// Rejects a new pipeline whose rows the index of its target would not find.
    pub(super) fn check_indexed_target(
        &self,
        target: &Target,
        output: &Output,
    ) -> Result<(), SqlError> {
        let (Target::Topic(TableName { text, span, .. }), Some(key)) = (target, &output.table)
        else {
            return Ok(());
        };
        let indexed = self.catalog.index(text).unwrap_or_default();
        // A single value that is not selected, such as a `_key`, may be the text of the indexed columns.
        let may_match =
            key_columns(output, &self.columns).map_or(key.slots.len() == 1, |it| it == indexed);
        if may_match || indexed.is_empty() || self.catalog.origin().is_stored {
            return Ok(());
        }
        let message = format!(
            "{text} has an index on ({}), but the result has the key ({})",
            indexed.join(", "),
            self.texts(&key.slots)
        );
        Err(SqlError::new(*span, message, "drop the index first, and create it again afterwards"))
    }
}

/// The names of the columns that make up the key of a table, if they are all written.
pub(crate) fn key_columns(output: &Output, columns: &[Column]) -> Option<Vec<String>> {
    let is_named = |name| output.fields.iter().any(|(own, _)| own.as_ref() == Some(name));
    let names = output.table.as_ref()?.slots.iter().map(|slot| {
        output.fields.iter().find_map(|(name, field)| match name {
            Some(name) => (field == slot).then(|| name.clone()),
            None => match &columns[*field].members.iter().find(|it| it.1 == *slot)?.0 {
                // A named column replaces the field of a `*`.
                Member::Field(name) if !is_named(name) => Some(name.clone()),
                _ => None,
            },
        })
    });
    names.collect()
}

impl Names<'_, '_> {
    /// The parts of a condition that compares a column with constants by `=`, `IN` or `= ANY`.
    pub(super) fn one_of(&mut self, condition: &Expr) -> Result<Option<Arc<OneOf>>, SqlError> {
        let has_index = self.binder.columns.iter().any(|it| it.index.is_some());
        if self.group.is_some() || !has_index {
            return Ok(None);
        }
        let (column, list, is_array): (&Expr, &[Expr], _) = match &condition.kind {
            ExprKind::Binary(left, BinaryOperator::Equal, right) => {
                let is_left = matches!(left.kind, ExprKind::Path(_));
                let (column, value) = if is_left { (left, right) } else { (right, left) };
                (column.as_ref(), std::slice::from_ref(&**value), false)
            }
            ExprKind::In { value, list } => (value.as_ref(), list.as_slice(), false),
            ExprKind::Call(call) if call.name.text == "any_equal" && call.args.len() == 2 => {
                (&call.args[0], &call.args[1..], true)
            }
            _ => return Ok(None),
        };
        let Some(column) = self.program(column)?.0.as_slot() else { return Ok(None) };
        let mut values = Vec::new();
        for value in list {
            let (program, _) = self.program(value)?;
            if program.slots().any(|slot| slot >= self.binder.purpose.parameter_slots()) {
                return Ok(None);
            }
            values.push(program);
        }
        let has_times = self.binder.time_kind(column).is_some();
        Ok(Some(Arc::new(OneOf { column, has_times, values, is_array })))
    }
}

impl KeyConditions {
    /// `None` unless the topic is a table with an index. The error says why the query must scan it.
    pub(crate) fn of(tree: &Tree, topic: &str) -> Option<Result<Self, &'static str>> {
        let mut scans = tree.root.all().into_iter().filter_map(|node| match &*node.source {
            Source::Scan { topic: own, record, .. } if own == topic => {
                Some((&node.ops, &tree.columns[*record]))
            }
            _ => None,
        });
        let (ops, record) = scans.next()?;
        let indexed = record.index.as_ref()?;
        if scans.next().is_some() {
            return Some(Err("the query reads it more than once"));
        }
        if record.has_encoded_key() {
            return Some(Err("its keys are encoded"));
        }
        let key = record.members.iter().find(|it| it.0 == Member::Key)?.1;
        if let Some(conditions) = Self::on_column(ops, key) {
            return Some(Ok(conditions));
        }
        let columns: Vec<_> = indexed.iter().map_while(|it| condition_on(ops, *it)).collect();
        if columns.is_empty() {
            return Some(Err("no condition with =, IN or = ANY gives its key or the start of it"));
        }
        let is_whole_key = columns.len() == indexed.len();
        Some(Ok(Self { columns, is_whole_key, has_marks: record.has_marked_keys }))
    }

    /// The condition among the steps of a scan on a column that is a whole key.
    fn on_column(ops: &[Op], column: Slot) -> Option<Self> {
        Some(Self {
            columns: vec![condition_on(ops, column)?],
            is_whole_key: true,
            has_marks: false,
        })
    }

    /// `slots` has the parameters. The error says why the query must scan.
    pub(crate) fn keys<'a>(
        &'a self,
        slots: &[Value<'a>],
        arena: &'a Arena,
    ) -> Result<LookupKeys, Failure> {
        let mut rows: Vec<Vec<Value<'a>>> = vec![Vec::new()];
        for condition in &self.columns {
            let mut values = equal_values(condition, slots, arena)?;
            add_other_types(&mut values, self.columns.len() > 1 || !self.is_whole_key, arena)?;
            let count = rows.len() * values.len();
            check_count(count)?;
            arena.charge(count * self.columns.len() * size_of::<Value<'_>>())?;
            let longer = rows.iter().flat_map(|row| {
                values.iter().map(move |value| row.iter().chain([value]).copied().collect())
            });
            rows = longer.collect();
        }
        let mut keys = LookupKeys::default();
        for mut row in rows {
            // Of the values that can be looked up, only a text can follow another kind.
            if let ([Value::Text(text)], true) = (&row[..], self.has_marks)
                && KeyKind::Other.may_have(text.as_bytes())
            {
                keys.exact.push(KeyKind::Text.key(text.as_bytes(), false).into_owned().into());
            }
            if self.is_whole_key {
                keys.exact.extend(record_key(&row, arena)?.map(Bytes::copy_from_slice));
            } else {
                row.push(Value::Null);
                let prefix = record_key(&row, arena)?.and_then(|key| key.strip_suffix(b"null]"));
                keys.prefixes.extend(prefix.map(Bytes::copy_from_slice));
            }
        }
        Ok(keys)
    }
}

fn condition_on(ops: &[Op], column: Slot) -> Option<Arc<OneOf>> {
    ops.iter().find_map(|op| match op {
        Op::Filter(program) => program.one_of.clone().filter(|it| it.column == column),
        _ => None,
    })
}

fn check_count(keys: usize) -> Result<(), Failure> {
    if keys > KEYS_MAX {
        return Err(Failure::new(format_args!("the query has more than {KEYS_MAX} keys")));
    }
    Ok(())
}

/// The values of a column that can pass its condition. Equal values of one type have the same key.
fn equal_values<'a>(
    condition: &'a OneOf,
    slots: &[Value<'a>],
    arena: &'a Arena,
) -> Result<Vec<Value<'a>>, Failure> {
    let mut all = Vec::new();
    for program in &condition.values {
        let value = program.eval(slots, arena)?;
        if condition.is_array {
            for element in value.elements(arena)? {
                add_equal(element?, condition.has_times, &mut all)?;
            }
        } else {
            add_equal(value, condition.has_times, &mut all)?;
        }
    }
    Ok(all)
}

/// Adds `1` for `'01'`, an instant for a local time, and so on. So a comparison with the wrong type fails as
/// in a scan, instead of finding nothing. `1` and `'1'` differ only in a key that is an array.
fn add_other_types<'a>(
    values: &mut Vec<Value<'a>>,
    is_array: bool,
    arena: &'a Arena,
) -> Result<(), Failure> {
    let mut others = Vec::new();
    for &value in &*values {
        let other = match value {
            Value::Text(text) => Decimal::parse(text.trim_ascii())
                .map(Value::Number)
                .or_else(|| to_bool(value).map(Value::Bool)),
            Value::Number(_) | Value::Bool(_) if is_array => value.to_text(arena)?.map(Value::Text),
            Value::Local(micros) => Some(Value::Instant(micros)),
            Value::Instant(micros) => {
                others.push(Value::date(micros));
                Some(Value::Local(micros))
            }
            _ => None,
        };
        if let Some(other) = other
            && (is_array || record_key(&[other], arena)? != record_key(&[value], arena)?)
        {
            others.push(other);
        }
    }
    values.append(&mut others);
    Ok(())
}

fn add_equal<'a>(
    value: Value<'a>,
    has_times: bool,
    all: &mut Vec<Value<'a>>,
) -> Result<(), Failure> {
    match value {
        Value::Null => {}
        Value::Bool(_) | Value::Number(_) | Value::Text(_) => all.push(value),
        Value::Json(_) => {
            return Err(Failure::new("its key is compared with an array or an object"));
        }
        _ if has_times => {}
        // Many texts are equal to one time.
        _ => {
            return Err(Failure::new(
                "its key is compared with a time, and is not declared as one",
            ));
        }
    }
    if let Some(instant @ Value::Instant(_)) = value.to_time() {
        all.push(instant);
    } else if let Some(micros) = value.to_time().and_then(Value::micros) {
        all.extend([Value::Local(micros), Value::date(micros)]);
    }
    if has_times {
        all.extend(value.to_interval().map(Value::Interval));
    }
    check_count(all.len())
}
