//! Reads the types that JSON does not show, and gives them to the encoder of the result.

use std::collections::BTreeMap;
use std::fmt::Display;

use jiff::SignedDuration;
use vltava_schemas::{
    self as schemas, Branches, Changes, DataError, ReaderVersion, Resolution, Schema, SchemaType,
};

use super::reader::Parts;
use crate::plan::has_open_type;
use crate::plan::tree::{Member, Output, Slot};
use crate::value::{Arena, Failure, Value};

/// No number of SQL has this sign, so rows have it as a text.
pub(super) const NEGATIVE_ZERO: &str = "-0.0";
/// A null that the record has. In SQL it equals an absent field, but a `google.protobuf.Value` can hold it.
pub(super) const PRESENT_NULL: &str = "null";

impl Parts {
    /// Sets the slots of [`Member::TypeAt`] and [`Member::Branches`].
    pub(super) fn read_types<'a>(
        &self,
        (schema, payload): (&Schema, &[u8]),
        (resolution, changes): (Option<&Resolution>, &Changes),
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<(), DataError> {
        let renamed = || resolution.into_iter().flat_map(|it| &it.renamed);
        for (member, slot) in &self.others {
            slots[*slot] = match member {
                Member::TypeAt(place) => {
                    let old = renamed().find_map(|(old, new)| rename(place, new, old));
                    let name = schema.type_at(payload, old.as_ref().unwrap_or(place))?;
                    name.map_or(Value::Null, |name| Value::Text(arena.text(name)))
                }
                Member::Branches => {
                    let mut all: BTreeMap<_, _> = resolution.map_or_default(|it| it.types.clone());
                    let own = self.schema.as_deref().filter(|_| changes.lacks_unions());
                    for (place, name) in
                        schema.types_for(payload, own.or(self.target.as_deref()))?
                    {
                        let new = renamed().find_map(|(old, new)| rename(&place, old, new));
                        let place = new.unwrap_or(place);
                        let branch = own.map(|it| it.type_in_version(&place, &name).to_owned());
                        all.entry(place).or_insert(branch.unwrap_or(name));
                    }
                    if let Some(name) = self.other_type(schema, payload)? {
                        all.insert(String::new(), name.to_owned());
                    }
                    let json = || serde_json::to_string(&all).expect("its keys are texts");
                    Value::Json(if all.is_empty() { "{}" } else { arena.text(&json()) })
                }
                _ => continue,
            };
        }
        Ok(())
    }

    /// Sets the slots of [`Member::Exact`], after the fields were read from the JSON of `object`.
    pub(super) fn read_exact<'a>(
        &self,
        object: Value<'a>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) {
        // Each search reads the object again, and only Protobuf tells a null from an absent field.
        let keeps_nulls =
            || self.target.as_ref().is_some_and(|it| it.schema_type() == SchemaType::Protobuf);
        for (name, field, exact) in &self.exact {
            slots[*exact] = match slots[*field] {
                Value::Text(text) if has_nanos(text) => slots[*field],
                Value::Number(number) if number.signum() == 0 => {
                    if find(object, name, arena).is_some_and(|it| it.0.starts_with('-')) {
                        Value::Text(NEGATIVE_ZERO)
                    } else {
                        Value::Null
                    }
                }
                Value::Null if keeps_nulls() && find(object, name, arena).is_some() => {
                    Value::Text(PRESENT_NULL)
                }
                _ => Value::Null,
            };
        }
    }

    /// Sets the slots of [`Member::Exact`] for nested values. The objects around them still have their JSON.
    pub(super) fn read_nested_exact<'a>(&self, slots: &mut [Value<'a>], arena: &'a Arena) {
        for (path, outer, exact) in &self.nested_exact {
            let mut json = "";
            let mut value = slots[*outer];
            for name in path {
                (json, value) = find(value, name, arena).unwrap_or(("", Value::Null));
            }
            slots[*exact] = match value {
                Value::Text(text) if has_nanos(text) => value,
                Value::Number(number) if json.starts_with('-') && number.signum() == 0 => {
                    Value::Text(NEGATIVE_ZERO)
                }
                Value::Null if json == "null" => Value::Text(PRESENT_NULL),
                _ => Value::Null,
            };
        }
    }

    /// Sets the [`Member::Exact`] of a decoded field. Returns its name if it [loses](Self::cut_field)
    /// nanoseconds.
    #[inline]
    pub(super) fn keep_exact<'a>(
        &self,
        field: Slot,
        value: schemas::Value<'_>,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Option<&str> {
        if let Some((_, _, exact)) = self.exact.iter().find(|it| it.1 == field) {
            slots[*exact] = exact_of(value, arena);
        }
        match value {
            schemas::Value::Time(nanos) => self.cut_field(field).filter(|_| nanos % 1000 != 0),
            schemas::Value::Timestamp(nanos) => self.cut_field(field).filter(|_| nanos % 1000 != 0),
            _ => None,
        }
    }

    /// The name of the field in `slot`, if its time reaches a schema without its nanoseconds.
    pub(super) fn cut_field(&self, slot: Slot) -> Option<&str> {
        self.cut_fields.iter().find(|it| it.1 == slot).map(|it| it.0.as_str())
    }

    /// Sets the slot of [`Member::NewUnions`] for a record that has them.
    pub(super) fn note_new_unions(&self, slots: &mut [Value<'_>]) {
        if let Some((_, slot)) = self.others.iter().find(|it| it.0 == Member::NewUnions) {
            slots[*slot] = Value::Bool(true);
        }
    }

    /// Whether the records of `schema` have [`Member::NewUnions`].
    pub(super) fn has_new_unions(&self, schema: &Schema, resolution: Option<&Resolution>) -> bool {
        let declared = self.schema.as_ref().and_then(|it| it.columns(schemas::MessageId::FIRST));
        let reads_all = self.reads_all();
        let is_new = |column: &schemas::Column| {
            let name =
                resolution.and_then(|it| it.renamed.get(&column.name)).unwrap_or(&column.name);
            let is_read =
                reads_all || self.object.iter().any(|(_, fields)| fields.slot(name).is_some());
            is_read
                && has_open_type(&column.ty)
                && declared.iter().flatten().all(|it| it.name != *name || it.ty != column.ty)
        };
        let columns = schema.columns(schemas::MessageId::FIRST);
        schema.has_unions() && columns.is_none_or(|all| all.iter().any(is_new))
    }

    /// Whether the statement uses whole records, as `*` or `_value`.
    pub(super) fn reads_all(&self) -> bool {
        self.is_whole || self.others.iter().any(|it| it.0 == Member::Value)
    }

    /// What the records of other versions are compared with, if there is anything to check.
    pub(super) fn version(&self) -> Option<ReaderVersion> {
        let fields = self.object.iter().flat_map(|(_, fields)| fields.iter());
        (self.schema.is_some() || !self.lost.is_empty()).then(|| ReaderVersion {
            schema: self.schema.clone(),
            target: self.target.clone(),
            target_message: self.target_message,
            named: fields.map(|(name, _)| name.to_owned()).collect(),
            reads_all: self.reads_all(),
            resolves_names: true,
            loses_branches: self.loses_branches,
            lost: self.lost.clone(),
        })
    }

    /// The name of a record's type, unless it is the one whose columns the statement has.
    fn other_type<'s>(
        &self,
        schema: &'s Schema,
        payload: &[u8],
    ) -> Result<Option<&'s str>, DataError> {
        let own = self.message.unwrap_or_default();
        let message = schema.message_of(payload)?;
        let is_declared =
            self.schema.as_ref().is_some_and(|it| it.is_version_of(own, schema, message));
        // The title of a JSON Schema only describes it.
        Ok(schema
            .name(message)
            .filter(|_| !is_declared && schema.schema_type() != SchemaType::Json))
    }
}

/// The JSON and the value of an object's field.
fn find<'a>(object: Value<'a>, name: &str, arena: &'a Arena) -> Option<(&'a str, Value<'a>)> {
    let Value::Json(_) = object else { return None };
    let mut members = object.members('{', arena).ok()?.map_while(Result::ok);
    let member = members.find(|it| it.name(arena).is_ok_and(|own| own == name))?;
    Some((member.json, member.value(arena).ok()?))
}

/// A row without its named columns that are NULL, except those that were a null in their record.
pub(super) fn without_absent<'a>(
    row: &'a str,
    output: &Output,
    slots: &[Value<'_>],
    arena: &'a Arena,
) -> Result<&'a str, Failure> {
    let is_present = |slot: Slot| matches!(slots[slot], Value::Text(PRESENT_NULL));
    let columns = output.fields.iter().zip(&output.originals);
    let absent: Vec<&str> = columns
        .filter(|((_, slot), it)| slots[*slot].is_null() && !it.exact.is_some_and(is_present))
        .filter_map(|((name, _), _)| name.as_deref())
        .collect();
    if absent.is_empty() {
        return Ok(row);
    }
    let mut out = arena.row_writer();
    out.push('{');
    for member in Value::Json(row).members('{', arena)? {
        let member = member?;
        if !absent.contains(&member.name(arena)?) {
            member.write_name(&mut out);
            out.push_str(member.json);
        }
    }
    out.push('}');
    out.finish()
}

/// The place after a top-level field has got another name, if it is in that field.
fn rename(place: &str, from: &str, to: &str) -> Option<String> {
    Branches::within(place.strip_prefix('/')?, from).map(|rest| format!("/{to}{rest}"))
}

/// The types that the parts of a result had in their records.
pub(super) fn branches_of(
    output: &Output,
    slots: &[Value<'_>],
    arena: &Arena,
) -> Result<Branches, Failure> {
    let Output { originals, fields, .. } = output;
    let mut known = Branches { takes_first: output.takes_first_branch, ..Branches::default() };
    // A number of plain JSON has no type to keep.
    let mut branches = originals.iter().filter_map(|it| it.branches.as_ref());
    if output.reads_schemas || branches.any(|it| !slots[it.0].is_null()) {
        known.rounding.clone_from(&output.rounding);
    }
    let has_new_unions = output.new_unions.iter().any(|slot| !slots[*slot].is_null());
    // A named column replaces the field of a `*`.
    let is_replaced = |place: &str| {
        originals
            .iter()
            .any(|it| !it.place.is_empty() && Branches::within(place, &it.place).is_some())
    };
    for (original, (_, field)) in originals.iter().zip(fields) {
        let Some((slot, from)) = original.branches.as_ref().filter(|it| !slots[it.0].is_null())
        else {
            let is_lost = (original.may_have_branches || has_new_unions) && !original.is_proven;
            if is_lost && !slots[*field].is_null() {
                known.lost.push(original.place.clone());
                known.sources.get_or_insert_with(|| original.sources.clone());
                // Only a `*` keeps the digits of its record's JSON.
                known.has_trimmed_floats |= !original.place.is_empty();
            }
            continue;
        };
        for entry in slots[*slot].entries(arena)? {
            if let (place, Value::Text(name)) = entry?
                && let Some(rest) = Branches::within(place, from)
                && !(original.place.is_empty() && is_replaced(rest))
            {
                known.insert(format!("{}{rest}", original.place), name);
            }
        }
    }
    Ok(known)
}

/// Whether a `*` whose message is not known, as of a table that is looked up, has only fields of another
/// message than the first.
pub(super) fn has_other_message(output: &Output, slots: &[Value<'_>], arena: &Arena) -> bool {
    output.originals.iter().zip(&output.fields).any(|(original, (_, field))| {
        let is_known = original.branches.as_ref().is_some_and(|it| !slots[it.0].is_null());
        if is_known || original.other_messages.is_empty() {
            return false;
        }
        let Ok(members) = slots[*field].members('{', arena) else { return false };
        let names: Vec<_> =
            members.map_while(Result::ok).filter_map(|it| it.name(arena).ok()).collect();
        let mut others = original.other_messages.iter();
        !names.is_empty()
            && others.any(|(_, fields)| names.iter().all(|name| fields.contains(*name)))
    })
}

/// Fails if a `*` whose message is not known can be another message than the first. The JSON of a message
/// has all its fields, also the absent ones.
pub(super) fn check_messages(
    output: &Output,
    slots: &[Value<'_>],
    arena: &Arena,
) -> Result<(), Failure> {
    for (original, (_, field)) in output.originals.iter().zip(&output.fields) {
        let is_known = original.branches.as_ref().is_some_and(|it| !slots[it.0].is_null());
        if is_known || original.other_messages.is_empty() || slots[*field].is_null() {
            continue;
        }
        let members = slots[*field].members('{', arena)?.map_while(Result::ok);
        let names: Vec<_> = members.filter_map(|it| it.name(arena).ok()).collect();
        let same = original.other_messages.iter().find(|(_, fields)| {
            fields.len() == names.len() && names.iter().all(|name| fields.contains(*name))
        });
        if let Some(other) = original.twin.as_ref().or(same.map(|(name, _)| name)) {
            return Err(Failure::new(format_args!(
                "the message of the row is not known, and may be {other}: select one with \
                 TABLE(topic, message => 'name') or MESSAGE(topic, 'name')"
            )));
        }
    }
    Ok(())
}

/// Whether the text of a time has digits other than zeros after the microseconds.
pub(super) fn has_nanos(text: &str) -> bool {
    let fraction = text.split_once('.').map_or("", |(_, rest)| rest);
    fraction.bytes().take_while(u8::is_ascii_digit).skip(6).any(|digit| digit != b'0')
}

/// The [`Member::Exact`] of a field.
fn exact_of<'a>(value: schemas::Value<'_>, arena: &'a Arena) -> Value<'a> {
    let text = |time: &dyn Display| {
        let mut out = arena.writer();
        out.write_fmt(format_args!("{time}"));
        out.finish().map_or(Value::Null, Value::Text)
    };
    match value {
        schemas::Value::Null => Value::Text(PRESENT_NULL),
        schemas::Value::Float(value) if value == 0.0 && value.is_sign_negative() => {
            Value::Text(NEGATIVE_ZERO)
        }
        schemas::Value::Timestamp(nanos) if nanos % 1000 != 0 => {
            // The range of `jiff::Timestamp` ends before the last day of the year 9999.
            let seconds = i64::try_from(nanos / 1_000_000_000).unwrap_or(i64::MAX);
            let since = SignedDuration::new(seconds, (nanos % 1_000_000_000) as i32);
            let utc = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0).checked_add(since);
            utc.map_or(Value::Null, |utc| text(&format_args!("{utc}Z")))
        }
        schemas::Value::Time(nanos) if nanos % 1000 != 0 => {
            text(&jiff::civil::Time::midnight().wrapping_add(SignedDuration::from_nanos(nanos)))
        }
        _ => Value::Null,
    }
}
