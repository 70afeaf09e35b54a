//! The records of an `UPDATE`, and of a `DELETE` with any condition.
//!
//! **Invariant:** an update changes only the assigned fields of a record. It keeps the other fields, also
//! those that are not declared, and the headers. If it cannot, it fails.

use std::collections::BTreeMap;

use vltava_schemas::SchemaType;
use vltava_schemas::wire::{self, SchemaKey};
use vltava_streams::{Encoded, Encoder, Side};

use super::reading::{Action, Selection};
use super::target::{KEY, TIME};
use super::{Execution, Record, Staging, Write, failed_at, not_null};
use crate::column::Argument;
use crate::error::{SqlError, SqlState};
use crate::run::Row;
use crate::value::{Arena, Failure, Value};

/// The encoders for the schemas that existing records [name](Record::schema).
pub type Encoders = BTreeMap<SchemaKey, Encoder>;

impl Record {
    /// The schema that its value names.
    pub fn schema(&self) -> Option<SchemaKey> {
        self.encoded().map(|it| it.key())
    }

    fn encoded(&self) -> Option<Encoded<'_>> {
        let headers = self.headers.iter().map(|(name, value)| (&name[..], value.as_deref()));
        Encoded::of(Side::Value, self.value.as_deref()?, headers)
    }
}

impl Write<'_> {
    /// Whether it needs more than the keys of the records that it changes.
    pub fn is_update(&self) -> bool {
        self.reads() && matches!(self.reading().action, Action::Update(_))
    }

    /// The record that replaces each existing one, from its row of the query. It may have another key.
    pub fn changed(
        &self,
        selection: &Selection<'_>,
        (rows, encoders): (&[(Row, Record)], &Encoders),
        arguments: &[Argument],
        staging: &mut Staging,
    ) -> Result<Vec<Record>, SqlError> {
        let mut records = Vec::new();
        self.execute(arguments, staging, rows, &mut |run, (row, old)| {
            let deleted = Record { key: old.key.clone(), ..Record::default() };
            if !self.is_update() {
                records.push(run.count(deleted)?);
                return Ok(());
            }
            let fields = run.selected(selection, row)?;
            let new = run.updated(old, fields, encoders)?;
            if new.key != old.key {
                run.count(deleted)?;
            }
            records.push(run.count(new)?);
            Ok(())
        })?;
        Ok(records)
    }
}

impl<'a> Execution<'a> {
    fn updated(
        &mut self,
        old: &Record,
        mut fields: Vec<(&'a str, Value<'a>)>,
        encoders: &Encoders,
    ) -> Result<Record, SqlError> {
        let (Write { target, columns, span, .. }, arena) = (self.write, self.arena);
        let failed = failed_at(*span);
        let is_assigned = |name: &str| columns.iter().any(|it| it.name == name);
        self.add_defaults(&mut fields, &is_assigned, *span)?;
        let field = |name: &str| fields.iter().find(|it| it.0 == name).map(|it| it.1);
        let is_missing =
            |name: &&String| is_assigned(name) && field(name).is_none_or(Value::is_null);
        if let Some(name) = target.required.iter().find(is_missing) {
            return Err(not_null(name, *span));
        }
        let time = field(TIME).map(|it| self.timestamp(it)).transpose().map_err(&failed)?;
        let own = old.schema().map(|key| &encoders[&key]);
        let json = self.json_of(old, own)?;
        let row = merged(json, &fields, &is_assigned, arena).map_err(&failed)?;
        let key = match field(KEY) {
            _ if !self.write.makes_keys() => old.key.clone(),
            Some(key) => target.encode_key(&[key], arena).map_err(&failed)?,
            None => target.key_of_row(row, arena).map_err(&failed)?,
        };
        let key = key.ok_or_else(|| not_null("the key", *span))?;
        if !target.indexed.is_empty() {
            let indexed = target.values_of_row(&target.indexed, row, arena).map_err(&failed)?;
            let text = Value::from_utf8(Some(arena.bytes(&key)), "the key").map_err(&failed)?;
            self.check_index(&indexed, &[text], *span)?;
        }
        // Its own schema has all its fields. The latest one may have a new column.
        let mut value = Vec::new();
        let mut encoded = Ok(());
        for encoder in own.into_iter().chain(&target.value_encoder) {
            encoded = encoder.json(row, &mut value);
            // As for an `INSERT`, JSON Schema may allow a missing field, but no null.
            if encoded.is_err() && encoder.registered().schema.schema_type() == SchemaType::Json {
                let present: Vec<_> = fields.iter().copied().filter(|it| !it.1.is_null()).collect();
                let shorter = merged(json, &present, &is_assigned, arena).map_err(&failed)?;
                encoded = encoder.json(shorter, &mut value).or(encoded);
            }
            if encoded.is_ok() {
                break;
            }
        }
        let mismatch = |it| Failure::new(format_args!("the row does not match its schema: {it}"));
        encoded.map_err(mismatch).map_err(&failed)?;
        let value = Some(if value.is_empty() { row.to_vec() } else { value });
        Ok(Record {
            key: Some(key),
            value,
            time,
            headers: old.headers.clone(),
            ..Record::default()
        })
    }

    /// The value of a record as JSON. Fails if encoding that again would lose something, such as the branch
    /// of a union or an unknown field of Protobuf.
    fn json_of(&self, old: &Record, own: Option<&Encoder>) -> Result<&'a [u8], SqlError> {
        let value = old.value.as_deref().unwrap_or_default();
        let Some((encoded, own)) = old.encoded().zip(own) else {
            return Ok(self.arena.bytes(value));
        };
        let registered = own.registered();
        let (mut json, mut again) = (Vec::new(), Vec::new());
        let is_read =
            registered.schema.to_json(encoded.payload(&mut Vec::new()), &mut json).is_ok();
        let is_kept = if registered.schema.schema_type() == SchemaType::Json {
            value.starts_with(&wire::prefix(registered.id))
        } else {
            own.json(&json, &mut again).is_ok() && again == value
        };
        if is_read && is_kept {
            return Ok(self.arena.bytes(&json));
        }
        let message = format!(
            "a record with the schema {} cannot be written again without other changes",
            registered.id
        );
        Err(SqlError::new(self.write.span, message, "replace the row with INSERT")
            .with_state(SqlState::FeatureNotSupported))
    }
}

/// An object whose assigned fields are replaced in their places, or removed if they have no value.
fn merged<'a>(
    json: &'a [u8],
    fields: &[(&str, Value<'a>)],
    is_assigned: &dyn Fn(&str) -> bool,
    arena: &'a Arena,
) -> Result<&'a [u8], Failure> {
    let mut left: Vec<_> = fields.iter().filter(|it| ![KEY, TIME].contains(&it.0)).collect();
    let mut out = arena.row_writer();
    out.push('{');
    for member in Value::parse_json(json, arena)?.members('{', arena)? {
        let member = member?;
        let name = member.name(arena)?;
        arena.charge(fields.len())?;
        if let Some(at) = left.iter().position(|it| it.0 == name) {
            member.write_name(&mut out);
            left.remove(at).1.write_json(&mut out);
        } else if !is_assigned(name) || [KEY, TIME].contains(&name) {
            member.write_name(&mut out);
            out.push_str(member.json);
        }
    }
    for (name, value) in left {
        out.separate();
        Value::Text(name).write_json(&mut out);
        out.push(':');
        value.write_json(&mut out);
    }
    out.push('}');
    Ok(out.finish()?.as_bytes())
}
