//! What needs a secret: sealed fields, and a database as the target.

use std::sync::Arc;

use vltava_schemas::{Column, Type};
use vltava_streams::{Buffer, Json, Keys};

use super::Binder;
use super::from::{Arguments, Joined};
use super::options::text;
use super::tree::{Op, Output, Slot};
use crate::ast::{Expr, ExprKind, Name};
use crate::catalog::{DatabaseTable, SECRET_DENIED};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Program, Run};
use crate::value::{Arena, Failure, RowWriter, Value};

impl<'a> Binder<'a> {
    /// `SEAL` or `UNSEAL`: the same records, with another object as their value.
    pub(super) fn sealed(&mut self, args: &Arguments<'a>, seals: bool) -> Result<Joined, SqlError> {
        let all = args.unnamed(&[])?;
        let [input, secret, fields @ ..] = &all[..] else { return Err(args.miscounted()) };
        if fields.is_empty() {
            return Err(args.miscounted());
        }
        let mut names: Vec<String> = Vec::new();
        for field in fields {
            names.push(field_name(field, &names)?);
        }
        let span = secret.span;
        let secret = text(secret)?;
        let keys = self.catalog.keys(&secret).map_err(|reason| unusable(span, &reason))?;
        self.uses.add_secret(&secret);
        // Also for `UNSEAL`: after a repartition, the rows that fail have the plain text.
        self.uses.keys.get_or_insert_with(|| keys.clone());
        let mut joined = self.argument(input)?;
        let [(None, object)] = joined.relations[0].items[..] else {
            let help = "name the topic here, and select its columns outside";
            return Err(SqlError::new(input.span, "whole records are expected here", help));
        };
        let function = if seals { "SEAL" } else { "UNSEAL" };
        let element =
            self.column(&format!("{function}({}, {})", self.texts(&[object]), names.join(", ")));
        let mut value_of = self.columns[object].value_of.clone();
        if let Some(value) = value_of.as_mut().filter(|_| seals) {
            value.added.extend(names.iter().map(|name| format!("{name}_token")));
        }
        self.columns[element].value_of = value_of;
        self.columns[element].flows = Some(self.flows(object));
        self.columns[element].copy_of = Some((object, String::new()));
        if let Some(columns) = self.declared(object) {
            let mut columns = columns.to_vec();
            for field in &all[2..] {
                if let ExprKind::Path(path) = &field.kind {
                    self.type_within(object, path)?;
                }
            }
            for name in names.iter().filter(|_| seals).map(|name| format!("{name}_token")) {
                columns.retain(|column| column.name != name);
                columns.push(Column { name, ty: Type::Text, nullable: false });
            }
            self.columns[element].ty = Some(Arc::new(Type::Record(columns)));
        }
        let run: Run = if seals {
            Arc::new(move |args, arena| seal(&keys, &names, args[0], arena))
        } else {
            let row =
                RowWriter::new([None].into_iter().chain(names.iter().map(|it| Some(&it[..]))));
            Arc::new(move |args, arena| unseal(&keys, (&names, &row), args[0], arena))
        };
        // As the only element of an array, the new object is checked whichever columns are selected, and its
        // fields are read in one pass.
        let array = Program::call(run, object);
        joined.rows.node.ops.push(Op::Unnest { element, array, keeps_empty: false, number: None });
        let relation = &mut joined.relations[0];
        // The record's `_value` would be the old object.
        (relation.items, relation.record) = (vec![(None, element)], None);
        Ok(joined)
    }

    /// Makes the results go to a table of a database.
    pub(super) fn database(
        &mut self,
        (secret, table): (&Name, &Name),
        output: &Output,
    ) -> Result<(), SqlError> {
        let error = |message: &str, help: &str| Err(SqlError::new(table.span, message, help));
        if output.topic.is_some() {
            return error("a database has no topics", "remove _topic");
        }
        let names = output.fields.iter().map(|(name, _)| name.clone());
        let Some(mut columns) = names.collect::<Option<Vec<_>>>() else {
            return error("the columns of this table are not known", "list them instead of *");
        };
        let is_key = |slot: Slot| {
            slot == output.key || output.table.as_ref().is_some_and(|key| key.slots == [slot])
        };
        let Some(at) = output.fields.iter().position(|(_, slot)| is_key(*slot)) else {
            let can_choose = self.rules.has_weights && output.table.is_some();
            let help = if can_choose {
                "select a unique column twice, as in id, id AS _key"
            } else {
                "select it, as in _key AS id"
            };
            return error("no column has the key of the rows", help);
        };
        let key = columns.remove(at);
        if columns.is_empty() {
            return error("the table has only its key", "select another column");
        }
        let wanted = DatabaseTable { name: table.text.clone(), key, columns };
        let sink = self.catalog.database(&secret.text, &wanted);
        let sink = sink.map_err(|reason| unusable(secret.span, &reason))?;
        self.uses.add_secret(&secret.text);
        self.uses.database =
            Some((sink, format!("{}.{} by {}", secret.text, wanted.name, wanted.key)));
        Ok(())
    }
}

fn unusable(span: Span, reason: &str) -> SqlError {
    let error = SqlError::new(span, reason, "name a file in secrets.dir that you may use");
    if reason.starts_with(SECRET_DENIED) {
        error.with_state(SqlState::InsufficientPrivilege)
    } else {
        error
    }
}

/// The name of a field that is not among `others`. It is also the purpose of the sealed text.
fn field_name(field: &Expr, others: &[String]) -> Result<String, SqlError> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
    match &field.kind {
        ExprKind::Path(path)
            if let [Name { text, .. }] = &path[..]
                && !text.is_empty()
                && text.chars().all(is_plain)
                && !others.contains(text) =>
        {
            Ok(text.clone())
        }
        _ => {
            let help = "name each field of the record once, with letters, digits, '_', '-' and '.'";
            Err(SqlError::new(field.span, "the name of a field is expected here", help))
        }
    }
}

/// An array with the sealed object.
fn seal<'a>(
    keys: &Keys,
    names: &[String],
    object: Value<'a>,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    let Value::Json(object) = object else { return Ok(Value::Json("[null]")) };
    let object = Json::lazy(object.as_bytes()).map_err(Failure::new)?;
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut out = Buffer::default();
    keys.seal_fields(object, &names, &mut out).map_err(|reject| Failure::new(reject.reason()))?;
    only_element(&String::from_utf8_lossy(out.get().unwrap_or_default()), arena)
}

/// An array with the decrypted object.
fn unseal<'a>(
    keys: &Keys,
    (names, row): (&[String], &RowWriter),
    object: Value<'a>,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    if object.is_null() {
        return Ok(Value::Json("[null]"));
    }
    let values = arena.slots(1 + names.len());
    values[0] = object;
    for (value, name) in values[1..].iter_mut().zip(names) {
        let plain = match object.field(name, arena)? {
            Value::Text(sealed) => keys.open(sealed),
            _ => None,
        };
        let plain =
            plain.ok_or_else(|| Failure::new(format!("{name} is not sealed with these keys")))?;
        *value = Value::Text(arena.text(&plain));
    }
    only_element(row.write(values, arena)?, arena)
}

fn only_element<'a>(json: &str, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    let mut array = arena.row_writer();
    write!(array, "[{json}]");
    array.finish().map(Value::Json)
}
