//! Follows columns back to their records, for what JSON does not show: branches, messages and exact digits.
//!
//! Values in SQL have none of that. It is read at the source, and travels beside them in slots of its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_schemas::{Branches, MessageId, Schema, SchemaType, Type};

use super::Binder;
use super::options::text;
use super::scope::Names;
use super::tree::{Member, Node, Original, Output, Slot};
use crate::ast::{BinaryOperator, Call, Expr, ExprKind};
use crate::error::{Span, SqlError};

pub(super) const TYPE_OF: &str = "type_of";

impl Binder<'_> {
    /// Makes a scan read only one message of its Protobuf schema. Returns the name of that message.
    pub(super) fn select_message(&mut self, record: Slot, name: &Expr) -> Result<String, SqlError> {
        let span = name.span;
        let name = text(name)?;
        let column = &mut self.columns[record];
        let schema = column.schema.as_ref().filter(|it| it.schema_type() == SchemaType::Protobuf);
        let Some(schema) = schema else {
            let message = "the subject of this topic has no Protobuf schema";
            return Err(SqlError::new(span, message, "write WHERE type_of(_value) = '…' instead"));
        };
        let message = schema.find_message(&name).ok_or_else(|| no_message(schema, &name, span))?;
        column.ty = schema.columns(message).map(|all| Type::Record(all).into());
        column.message = Some(message);
        self.uses.names_types = Some(span);
        Ok(name)
    }

    /// Rejects a comparison of `type_of` with a name that only lacks its namespace. Any other unknown name
    /// is allowed, because a later version of a schema can add it.
    pub(super) fn check_type_names(&self, expr: &Expr) -> Result<(), SqlError> {
        let operands: Vec<&Expr> = match &expr.kind {
            ExprKind::Binary(left, BinaryOperator::Equal | BinaryOperator::NotEqual, right) => {
                vec![&**left, &**right]
            }
            ExprKind::In { value, list } => list.iter().chain([&**value]).collect(),
            _ => return Ok(()),
        };
        if !operands
            .iter()
            .any(|it| matches!(&it.kind, ExprKind::Call(call) if call.name.text == TYPE_OF))
        {
            return Ok(());
        }
        let schemas = self.columns.iter().filter_map(|column| column.schema.as_deref());
        let names: BTreeSet<&str> = schemas.flat_map(Schema::type_names).collect();
        for operand in operands {
            let ExprKind::Text(name) = &operand.kind else { continue };
            let meant = names.iter().filter(|it| it.rsplit('.').next() == Some(name.as_str()));
            let meant: Vec<_> = meant.map(|it| format!("'{it}'")).collect();
            if !meant.is_empty() && !names.contains(name.as_str()) {
                let message = format!("type_of returns full names, so it is never {name}");
                return Err(SqlError::new(
                    operand.span,
                    message,
                    format!("write {}", meant.join(" or ")),
                ));
            }
        }
        Ok(())
    }

    /// Checks that the rows of a node still have the records that `type_of` asks about.
    pub(super) fn check_type_tests(&mut self, node: &Node) -> Result<(), SqlError> {
        let tests = std::mem::take(&mut self.type_tests);
        let lost = tests.into_iter().find(|(slot, _)| !node.slots(&self.columns).contains(slot));
        lost.map_or(Ok(()), |(_, span)| Err(no_record(span)))
    }

    /// The message of `target` for a statement that names none: that with the name of the input's if the
    /// result has one `*`, and otherwise the first. A new statement is rejected if the first is a guess.
    pub(super) fn choose_message(
        &self,
        output: &Output,
        target: &Schema,
        span: Span,
        fits: impl Fn(MessageId) -> bool,
    ) -> Result<MessageId, SqlError> {
        let record = self.copied_record(output);
        let input = record.and_then(|record| self.declared_message(record));
        let same = input.and_then(|(_, name)| target.find_message(name));
        if let Some(message) = same.filter(|it| fits(*it)) {
            return Ok(message);
        }
        let is_checked = target.schema_type() == SchemaType::Protobuf
            && self.rules.preserves_types
            && !self.catalog.origin().is_stored
            && fits(MessageId::FIRST);
        let Some(first) = target.name(MessageId::FIRST).filter(|_| is_checked) else {
            return Ok(MessageId::FIRST);
        };
        // A record of a topic without a subject names its message itself.
        let names_itself =
            input.is_none() && record.is_some_and(|it| self.columns[it].parts.is_empty());
        let problem = match (input, target.twin()) {
            (Some((schema, name)), _) if name != first && schema.find_message(first).is_some() => {
                format!("the message {name} would become {first}")
            }
            (_, Some(twin)) if !names_itself => {
                format!("the rows fit both {first} and {twin}")
            }
            _ => return Ok(MessageId::FIRST),
        };
        let help = if self.catalog.origin().is_finalized {
            "choose the target's message: add WITH (message = '…')"
        } else {
            "choose the target's message: add WITH (message = '…'), which needs `vltava cluster finalize`"
        };
        Err(SqlError::new(span, problem, help))
    }

    /// The record that the only `*` of a result copies.
    fn copied_record(&self, output: &Output) -> Option<Slot> {
        let stars = output.fields.iter().filter(|(name, _)| name.is_none());
        let stars: Vec<Slot> = stars.map(|(_, slot)| *slot).collect();
        match stars[..] {
            [star] => self.place_in_record(star).filter(|it| it.1.is_empty()).map(|it| it.0),
            _ => None,
        }
    }

    /// Rejects a new statement that writes a `*` as `message`, although the target has its own, which fits.
    pub(super) fn check_message_is_kept(
        &self,
        output: &Output,
        (target, message): (&Schema, MessageId),
        span: Span,
        fits: impl Fn(MessageId) -> bool,
    ) -> Result<(), SqlError> {
        let is_new = self.rules.preserves_types && !self.catalog.origin().is_stored;
        let Some(other) = target.name(message).filter(|_| is_new) else { return Ok(()) };
        let mut records: Vec<Slot> = self.copied_record(output).into_iter().collect();
        while let Some(record) = records.pop() {
            let Some((_, name)) = self.declared_message(record) else {
                records.extend(&self.columns[record].parts);
                continue;
            };
            if name != other && target.find_message(name).is_some_and(&fits) {
                let problem = format!("the message {name} would become {other}");
                let help = "to keep it, copy its topic without the option message; to convert it, \
                    select its fields by name";
                return Err(SqlError::new(span, problem, help));
            }
        }
        Ok(())
    }

    /// The schema and the name of the message whose columns a record has, in all parts of a `UNION ALL`.
    fn declared_message(&self, record: Slot) -> Option<(&Schema, &str)> {
        let column = &self.columns[record];
        let mut parts = column.parts.iter().map(|part| self.declared_message(*part));
        let Some(first) = parts.next() else {
            let schema = column.schema.as_deref()?;
            return Some((schema, schema.name(column.message.unwrap_or_default())?));
        };
        first.filter(|(_, name)| parts.all(|part| part.is_some_and(|it| it.1 == *name)))
    }

    /// Lets the columns of a result, whose rows come from `root`, keep their types in the schema `target`.
    pub(super) fn keep_originals(
        &mut self,
        output: &mut Output,
        root: &Node,
        target: &Arc<Schema>,
        message: MessageId,
    ) {
        for column in &mut self.columns {
            column.target = Some(target.clone());
            column.target_message = message;
        }
        let mut inputs = self.columns.iter().filter_map(|column| column.schema.as_deref());
        let sources: Arc<[_]> = inputs.clone().flat_map(Schema::union_records).collect();
        let reads_unions = inputs.any(Schema::has_unions);
        let is_protobuf = target.schema_type() == SchemaType::Protobuf;
        // Any field can have a union, or another type, in another version of its schema.
        let is_avro = target.schema_type() == SchemaType::Avro;
        for (name, slot) in &output.fields {
            let ty = self.columns[*slot].ty.clone();
            let is_open = ty.as_deref().is_none_or(has_open_type);
            let needs_branches = name.is_none() || is_avro || is_open && reads_unions;
            let source = self.place_in_record(*slot);
            let branches = source.clone().filter(|_| needs_branches);
            let input = source.as_ref().map(|(record, _)| &self.columns[*record]);
            let star = input.filter(|it| name.is_none() && it.message.is_none());
            let schema = star.and_then(|it| it.schema.as_deref());
            let other_messages = schema.map_or_default(Schema::other_messages);
            let twin = schema.and_then(Schema::twin);
            let can_be_inexact = match ty.as_deref() {
                Some(Type::Timestamp | Type::Time | Type::Float | Type::Double) => true,
                Some(Type::Any) => reads_unions || is_protobuf,
                Some(_) => false,
                // The fields of `_value` and of a topic without a subject have no declared types.
                None => input.is_some_and(|it| it.schema.is_some() || !output.takes_first_branch),
            };
            // The exact value of a field of `SEAL` would be its plain text.
            let is_direct =
                self.uses.keys.is_none() || self.flows(*slot).0.iter().all(|it| it.1.cuts_times);
            let exact =
                source.filter(|_| can_be_inexact && is_direct).and_then(|(record, place)| {
                    let field = place.strip_prefix('/').filter(|field| !field.contains('~'))?;
                    Some(self.member(record, &Member::Exact(field.to_owned())))
                });
            output.originals.push(Original {
                place: place_of(name.as_deref()),
                branches: branches
                    .map(|(record, place)| (self.member(record, &Member::Branches), place)),
                may_have_branches: is_open && reads_unions,
                is_proven: false,
                sources: sources.clone(),
                exact,
                other_messages,
                twin,
            });
        }
        // A group keeps its keys, but nothing else of its records.
        let present = root.slots(&self.columns);
        for original in &mut output.originals {
            original.branches.take_if(|(slot, _)| !present.contains(slot));
            original.exact.take_if(|slot| !present.contains(slot));
        }
        let loses_branches = output.originals.iter().zip(&output.fields).any(|(it, (_, slot))| {
            it.branches.is_none()
                && match self.columns[*slot].ty.as_deref() {
                    None | Some(Type::Any | Type::Record(_) | Type::Array(_) | Type::Map(_)) => {
                        true
                    }
                    Some(Type::Text | Type::Bytes) => self.place_in_record(*slot).is_some(),
                    Some(_) => false,
                }
        });
        for column in &mut self.columns {
            column.loses_branches = loses_branches;
        }
        if target.has_unions() && output.originals.iter().any(|it| it.branches.is_none()) {
            self.expect_new_unions(output, root);
        }
    }

    /// Records can have unions that the statement does not know: in later versions, or without a subject.
    fn expect_new_unions(&mut self, output: &mut Output, root: &Node) {
        let mut records = root.slots(&self.columns);
        records.retain(|slot| self.is_record(*slot));
        output.new_unions = records.iter().map(|it| self.member(*it, &Member::NewUnions)).collect();
        let present = root.slots(&self.columns);
        output.new_unions.retain(|slot| present.contains(slot));
    }

    /// Checks the columns of a result for what [`Self::keep_originals`] could not keep.
    pub(super) fn check_originals(
        &mut self,
        output: &mut Output,
        target: &Arc<Schema>,
        spans: &[Span],
    ) -> Result<(), SqlError> {
        if output.takes_first_branch {
            return Ok(());
        }
        let rounding = output.fields.iter().map(|(name, slot)| {
            (name.clone().unwrap_or_default(), self.rounding(*slot, name.is_none()))
        });
        output.rounding = Some(Arc::new(rounding.collect()));
        let columns = output.originals.iter_mut().zip(spans);
        for ((original, span), flows) in columns.zip(self.flows_of_row(&output.fields)) {
            original.is_proven = original.branches.is_none() && !flows.is_computed();
            let flows = flows.map(|it| it.cuts_times &= original.exact.is_none());
            match original.branches {
                Some(_) => self.keep_branches(flows, target),
                None => self.lose_branches(flows, target, *span)?,
            }
        }
        Ok(())
    }

    /// The record of a topic from which the value in a slot is taken, and its place in that record.
    pub(super) fn place_in_record(&self, slot: Slot) -> Option<(Slot, String)> {
        if self.is_record(slot) {
            return Some((slot, String::new()));
        }
        let column = &self.columns[slot];
        if !column.parts.is_empty() && column.copy_of.is_none() && column.member_of.is_none() {
            return self.place_in_all_records(&column.parts);
        }
        let (outer, rest) = column.copy_of.clone().or_else(|| {
            let outer = column.member_of?;
            match &self.columns[outer].members.iter().find(|(_, own)| *own == slot)?.0 {
                Member::Field(name) => Some((outer, place_of([name.as_str()]))),
                Member::Value => Some((outer, String::new())),
                _ => None,
            }
        })?;
        self.place_in_record(outer).map(|(record, place)| (record, place + &rest))
    }

    /// The same for the `parts` of a column of `UNION ALL`, if they all have the same place.
    fn place_in_all_records(&self, parts: &[Slot]) -> Option<(Slot, String)> {
        let all: Vec<_> =
            parts.iter().map(|part| self.place_in_record(*part)).collect::<Option<_>>()?;
        let (records, mut places): (Vec<Slot>, BTreeSet<String>) = all.into_iter().unzip();
        let place = places.pop_first().filter(|_| places.is_empty())?;
        Some((self.columns.iter().rposition(|it| it.parts == records)?, place))
    }

    /// Whether a slot has the records of a topic, or after `UNION ALL` those of several.
    pub(super) fn is_record(&self, slot: Slot) -> bool {
        let column = &self.columns[slot];
        if column.parts.is_empty() {
            column.value_of.is_some() && column.copy_of.is_none()
        } else {
            column.parts.iter().all(|part| self.is_record(*part))
        }
    }
}

impl Names<'_, '_> {
    /// The column with which an expression starts and the place in it, if the expression is only a path.
    pub(super) fn copied(&mut self, expr: &Expr) -> Result<Option<(Slot, String)>, SqlError> {
        let ExprKind::Path(path) = &expr.kind else { return Ok(None) };
        let (slot, taken) = self.resolve(path)?;
        Ok(Some((slot, place_of(path[taken..].iter().map(|name| name.text.as_str())))))
    }

    /// The slot with the result of `type_of`.
    pub(super) fn type_test(&mut self, call: &Call) -> Result<Slot, SqlError> {
        let span = call.name.span;
        let ([argument], None, false) = (&call.args[..], &call.filter, call.is_distinct) else {
            let help = "write type_of(_value), or type_of(field)";
            return Err(SqlError::new(span, "type_of takes one argument", help));
        };
        let copied = self.copied(argument)?.filter(|_| self.group.is_none());
        let (slot, rest) = copied.ok_or_else(|| no_record(span))?;
        let (record, place) = self.binder.place_in_record(slot).ok_or_else(|| no_record(span))?;
        let result = self.binder.member(record, &Member::TypeAt(place + &rest));
        self.binder.type_tests.push((result, span));
        self.binder.uses.names_types = Some(span);
        Ok(result)
    }
}

pub(super) fn no_record(span: Span) -> SqlError {
    let help =
        "call it in the SELECT that reads the topic, and give the result a name or group by it";
    SqlError::new(span, "type_of needs _value or a field of a topic's record", help)
}

pub(super) fn no_message(schema: &Schema, name: &str, span: Span) -> SqlError {
    SqlError::new(span, format!("the schema has no message {name}"), schema.message_advice())
}

fn place_of<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    let mut place = String::new();
    for name in names {
        Branches::descend(&mut place, name);
    }
    place
}

/// Whether a type contains one that stands for any value, as a union of several types does.
pub(crate) fn has_open_type(ty: &Type) -> bool {
    match ty {
        Type::Any => true,
        Type::Array(item) | Type::Map(item) => has_open_type(item),
        Type::Record(columns) => columns.iter().any(|column| has_open_type(&column.ty)),
        _ => false,
    }
}
