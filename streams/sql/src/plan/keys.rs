//! Keys are texts or JSON in SQL, so different branches and messages can have equal ones.

use std::sync::Arc;

use vltava_schemas::{Branches, MessageId, Schema, SchemaType, Type};

use super::Binder;
use super::originals::has_open_type;
use super::tree::{KeyTarget, KeyTypes, Member, Node, Op, Output, Slot, Source};
use crate::error::{Span, SqlError};

impl Binder<'_> {
    /// Lets the key of a result, whose rows come from `root`, keep its types in the schema `target`.
    pub(super) fn key_types(
        &mut self,
        output: &Output,
        root: &Node,
        target: &Arc<Schema>,
        span: Span,
    ) -> Result<KeyTypes, SqlError> {
        let of_window = root.ops.iter().find_map(|op| match op {
            Op::Key(slot, values) if *slot == output.key => Some(values.clone()),
            _ => None,
        });
        let of_table = output.table.as_ref().map(|key| key.slots.clone());
        let slots = of_table.or(of_window).unwrap_or_else(|| vec![output.key]);
        let keys: Vec<_> = self.columns.iter().filter_map(|it| it.key_schema.clone()).collect();
        let format = target.schema_type();
        let has_choice = target.has_unions()
            || target.has_ambiguous_text(MessageId::FIRST) && !output.takes_first_branch
            || format == SchemaType::Json
            || !target.other_messages().is_empty();
        for column in &mut self.columns {
            let expects_format = !output.takes_first_branch
                && column.key_schema.as_ref().is_some_and(|it| it.schema_type() == format);
            column.key_target =
                Some(KeyTarget { schema: target.clone(), has_choice, expects_format });
        }
        // A deletion has no row, so the key of a table is known only where its record is read.
        let is_known = !keys.is_empty()
            && (output.table.is_none() || matches!(*root.source, Source::Scan { .. }));
        let exact = self.record_of_key(output.key).filter(|_| is_known);
        let exact = exact.map(|it| self.member(it, &Member::ExactKey));
        let exact = exact.filter(|slot| root.slots(&self.columns).contains(slot));
        // An older statement must still be able to update and delete the rows that it has written.
        if output.takes_first_branch {
            return Ok(KeyTypes { exact, ..KeyTypes::default() });
        }
        self.lose_key_branches(&slots, target, span)?;
        let fields = target.columns(MessageId::FIRST);
        // A union in the only field would read the text `5` as a number.
        let is_text = |slot: &Slot| {
            matches!(self.columns[*slot].ty.as_deref(), None | Some(Type::Text | Type::Any))
        };
        let is_misread = matches!(fields.as_deref(), Some([only]) if only.ty == Type::Any)
            && slots.iter().all(is_text);
        let fields = fields.filter(|_| slots.len() > 1);
        let names = fields.into_iter().flatten().map(|it| it.name).chain([String::new()]);
        let rounding = names.zip(slots.iter().map(|slot| self.rounding(*slot, false)));
        let rounding =
            (output.reads_schemas || !keys.is_empty()).then(|| Arc::new(rounding.collect()));
        let mut values = self.columns.iter().filter_map(|it| it.schema.as_deref());
        let is_open = |slot: &Slot| self.columns[*slot].ty.as_deref().is_none_or(has_open_type);
        let reads_unions = keys.iter().any(|it| it.has_unions())
            || values.any(Schema::has_unions) && slots.iter().any(is_open);
        let is_copied = slots.iter().any(|slot| self.record_of_key(*slot).is_some());
        // Any JSON Schema may allow both 5 and "5".
        let is_json =
            format == SchemaType::Json && keys.iter().any(|it| it.schema_type() == format);
        let twin = keys.iter().find_map(|it| it.twin());
        Ok(KeyTypes {
            exact,
            rounding,
            may_have_branches: (reads_unions || is_misread) && target.has_unions()
                || is_copied && is_json,
            twin: twin.filter(|_| is_copied && format == SchemaType::Protobuf),
        })
    }

    /// The record whose `_key` is in a slot.
    pub(super) fn record_of_key(&self, slot: Slot) -> Option<Slot> {
        let column = &self.columns[slot];
        if column.parts.is_empty() {
            let is_key = |of: &Slot| self.columns[*of].members.contains(&(Member::Key, slot));
            return column.member_of.filter(is_key);
        }
        let records: Vec<_> =
            column.parts.iter().map(|part| self.record_of_key(*part)).collect::<Option<_>>()?;
        self.columns.iter().rposition(|it| it.parts == records)
    }

    /// Rejects a new statement whose `clause` would merge values of different types that have equal JSON.
    pub(super) fn check_branches_differ(
        &self,
        keys: &[Slot],
        clause: &str,
        span: Span,
    ) -> Result<(), SqlError> {
        if self.catalog.origin().is_stored || !self.rules.preserves_types {
            return Ok(());
        }
        for (record, outer) in keys.iter().filter_map(|key| self.place_in_record(*key)) {
            for (place, has_name) in self.unions_of(record) {
                let test = Member::TypeAt(place.clone());
                let mut members = self.columns[record].members.iter();
                let is_tested = has_name && members.any(|it| it.0 == test && keys.contains(&it.1));
                if is_tested || Branches::within(&place, &outer).is_none() {
                    continue;
                }
                let path = place.strip_prefix('/').unwrap_or("_value").replace('/', ".");
                let message = format!("{path} has several types, whose values can look the same");
                let cast = "cast the key to text, to compare only what it shows";
                let help = if has_name {
                    format!("add type_of({path}) to {clause}, or {cast}")
                } else {
                    cast.to_owned()
                };
                return Err(SqlError::new(span, message, help));
            }
        }
        Ok(())
    }

    /// The places at which a record can have several types, each with whether `type_of` names them.
    fn unions_of(&self, record: Slot) -> Vec<(String, bool)> {
        let column = &self.columns[record];
        let mut all: Vec<_> = column.parts.iter().flat_map(|part| self.unions_of(*part)).collect();
        let Some(schema) = &column.schema else { return all };
        if schema.has_unions() {
            find_unions(column.ty.as_deref().unwrap_or(&Type::Any), "", &mut all);
        } else if column.message.is_none() && schema.twin().is_some() {
            all.push((String::new(), true));
        }
        all
    }
}

fn find_unions(ty: &Type, place: &str, all: &mut Vec<(String, bool)>) {
    if let Type::Record(columns) = ty {
        for column in columns {
            let mut inner = place.to_owned();
            Branches::descend(&mut inner, &column.name);
            find_unions(&column.ty, &inner, all);
        }
    } else if has_open_type(ty) {
        all.push((place.to_owned(), *ty == Type::Any));
    }
}
