//! Derives the declaration of a statement's table, so that its readers know its types and its key.
//!
//! **Invariant:** reading a row through that declaration gives the values that the statement has computed,
//! and the key of its record is made from the columns of the primary key.

use std::collections::BTreeSet;

use super::Binder;
use super::index::key_columns;
use super::inference::Basis;
use super::options::Format;
use super::tree::{KeyForm, Member, Output, Slot};
use crate::ast::{CreatePipeline, Name, Target, TypeName};
use crate::column::{ColumnType, Modifier, Shape};
use crate::declaration::{ANY, Declaration, ResultTable};
use crate::error::{Span, SqlError, SqlState};

impl Binder<'_> {
    /// The declaration of the result, if that is a table in a topic which no user has declared. `spans` has
    /// the place of each field.
    pub(super) fn declare_result(
        &mut self,
        create: &CreatePipeline,
        output: &mut Output,
        spans: &[Span],
    ) -> Result<Option<Declaration>, SqlError> {
        let (Target::Topic(topic), Some(key), true) =
            (&create.target, &output.table, self.rules.declares_results)
        else {
            return Ok(None);
        };
        let declared = self.find_declaration(&topic.text, topic.span)?;
        if create.view.is_none() && declared.is_some_and(|it| !it.is_derived()) {
            // The statement stores this fact, so that it is bound in the same way at each start.
            self.uses.tables.insert(topic.text.clone(), Declaration::plain(&topic.text));
            return Ok(None);
        }
        let mut result = ResultTable {
            columns: Vec::new(),
            has_other_columns: false,
            primary_key: key_columns(output, &self.columns).unwrap_or_default(),
            has_one_row: key.slots.is_empty(),
        };
        if let ([slot], KeyForm::Typed, None) = (&key.slots[..], key.form, &output.key_encoder) {
            output.marks_keys = !output.is_copy
                && matches!(
                    self.certain_type(*slot),
                    None | Some(ColumnType::Text | ColumnType::Array(_))
                );
        }
        if output.value_encoder.is_none() {
            self.declare_columns(output, spans, &mut result)?;
        } else if !matches!(self.options.format, Some(Format::Schema(_))) {
            // The schema gives the types. One that the statement has not defined may round its key.
            result.primary_key.clear();
        }
        Declaration::of_result(&topic.text, topic.span, result).map(Some)
    }

    fn declare_columns(
        &mut self,
        output: &mut Output,
        spans: &[Span],
        result: &mut ResultTable,
    ) -> Result<(), SqlError> {
        let mut taken: BTreeSet<_> = output.fields.iter().filter_map(|it| it.0.clone()).collect();
        for ((name, slot), &span) in output.fields.iter().zip(spans) {
            let Some(name) = name else {
                let fields = self.declared(*slot).map(<[_]>::to_vec);
                result.has_other_columns |= fields.is_none();
                for field in fields.into_iter().flatten().filter(|it| taken.insert(it.name.clone()))
                {
                    let member = self.member(*slot, &Member::Field(field.name.clone()));
                    result.columns.push((field.name, self.declared_type(member, span)));
                }
                continue;
            };
            if matches!(self.shape(*slot, Basis::Certain), Shape::Uncertain) {
                if self.time_kind(*slot).is_some() {
                    let message =
                        format!("{name} is a time, and its readers must know of which type");
                    let help = "cast the fields that it is computed from, as in time::timestamptz";
                    return Err(
                        SqlError::new(span, message, help).with_state(SqlState::DatatypeMismatch)
                    );
                }
                output.untyped.push((name.clone(), *slot));
            }
            result.columns.push((name.clone(), self.declared_type(*slot, span)));
        }
        Ok(())
    }

    /// Like [`Self::certain_type`], but it can also be `jsonb`.
    pub(super) fn result_type(&mut self, slot: Slot) -> Option<ColumnType> {
        self.certain_type(slot).or_else(|| self.shape(slot, Basis::Certain).scalar())
    }

    fn declared_type(&mut self, slot: Slot, span: Span) -> TypeName {
        let text = match self.result_type(slot) {
            None => ANY.to_owned(),
            // A declaration has these types under their short names.
            Some(ColumnType::Array(time)) if time.is_time() => {
                format!("{}[]", time.internal_name())
            }
            Some(time) if time.is_time() => time.internal_name().to_owned(),
            Some(ty) => ty.name().to_owned(),
        };
        let (text, args) = match self.written_modifier(slot) {
            Modifier::Digits { precision, scale } => (text, vec![precision, scale]),
            Modifier::Varying(length) => ("varchar".to_owned(), length.into_iter().collect()),
            Modifier::Clock => ("time".to_owned(), Vec::new()),
            Modifier::None | Modifier::Vector | Modifier::Names => (text, Vec::new()),
        };
        TypeName { name: Name { text, span }, args }
    }

    /// As in PostgreSQL, only declared columns, the results of casts, and their unions have a modifier.
    pub(super) fn written_modifier(&self, slot: Slot) -> Modifier {
        let column = &self.columns[slot];
        let parts = column.parts.iter().map(|part| self.written_modifier(*part));
        parts.reduce(Modifier::common).unwrap_or(column.modifier)
    }
}
