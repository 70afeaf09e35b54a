//! Reads the types that JSON does not show, and gives them to the encoder of the result.

use std::collections::BTreeMap;
use std::fmt::Display;

use jiff::SignedDuration;
use vltava_schemas::{self as schemas, Branches, DataError, Resolution, Schema};

use super::reader::Parts;
use crate::plan::tree::{Member, Output};
use crate::value::{Arena, Failure, Value};

/// No number of SQL has this sign, so rows have it as a text.
pub(super) const NEGATIVE_ZERO: &str = "-0.0";

impl Parts {
    /// Sets the slots of [`Member::TypeAt`] and [`Member::Branches`].
    pub(super) fn read_types<'a>(
        &self,
        (schema, payload): (&Schema, &[u8]),
        resolution: Option<&Resolution>,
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
                    let mut all: BTreeMap<_, _> =
                        resolution.map(|it| it.types.clone()).unwrap_or_default();
                    for (place, name) in schema.types_for(payload, self.target.as_deref())? {
                        let new = renamed().find_map(|(old, new)| rename(&place, old, new));
                        all.insert(new.unwrap_or(place), name);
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
    ) -> Result<(), Failure> {
        for (name, field, exact) in &self.exact {
            slots[*exact] = match slots[*field] {
                Value::Text(text) if has_nanos(text) => slots[*field],
                Value::Number(number) if number.signum() == 0 => {
                    let mut members = object.members('{', arena)?.map_while(Result::ok);
                    let own = members.find(|it| it.name(arena).is_ok_and(|own| own == name));
                    if own.is_some_and(|it| it.json.starts_with('-')) {
                        Value::Text(NEGATIVE_ZERO)
                    } else {
                        Value::Null
                    }
                }
                _ => Value::Null,
            };
        }
        Ok(())
    }

    /// Sets the slots of [`Member::Exact`] for nested values. The objects around them still have their JSON.
    pub(super) fn read_nested_exact<'a>(&self, slots: &mut [Value<'a>], arena: &'a Arena) {
        let find = |object: Value<'a>, name: &str| {
            let Value::Json(_) = object else { return None };
            let mut members = object.members('{', arena).ok()?.map_while(Result::ok);
            members.find(|it| it.name(arena).is_ok_and(|own| own == name))
        };
        for (path, outer, exact) in &self.nested_exact {
            let (mut value, mut is_negative) = (slots[*outer], false);
            for name in path {
                let member = find(value, name.as_str());
                is_negative = member.is_some_and(|it| it.json.starts_with('-'));
                value = member.and_then(|it| it.value(arena).ok()).unwrap_or(Value::Null);
            }
            slots[*exact] = match value {
                Value::Text(text) if has_nanos(text) => value,
                Value::Number(number) if is_negative && number.signum() == 0 => {
                    Value::Text(NEGATIVE_ZERO)
                }
                _ => Value::Null,
            };
        }
    }

    /// The name of a record's type, unless it is the one whose columns the statement has.
    fn other_type<'s>(
        &self,
        schema: &'s Schema,
        payload: &[u8],
    ) -> Result<Option<&'s str>, DataError> {
        let (own, message) = (self.message.unwrap_or_default(), schema.message_of(payload)?);
        let is_declared =
            self.schema.as_ref().is_some_and(|it| it.is_version_of(own, schema, message));
        // The title of a JSON Schema only describes it.
        Ok(schema
            .name(message)
            .filter(|_| !is_declared && schema.schema_type() != schemas::SchemaType::Json))
    }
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
    // A named column replaces the field of a `*`.
    let is_replaced = |place: &str| {
        originals
            .iter()
            .any(|it| !it.place.is_empty() && Branches::within(place, &it.place).is_some())
    };
    for (original, (_, field)) in originals.iter().zip(fields) {
        let Some((slot, from)) = original.branches.as_ref().filter(|it| !slots[it.0].is_null())
        else {
            if original.may_have_branches && !slots[*field].is_null() {
                known.lost.push(original.place.clone());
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

/// Whether the text of a time has digits after the microseconds.
fn has_nanos(text: &str) -> bool {
    text.split_once('.')
        .is_some_and(|(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count() > 6)
}

/// The [`Member::Exact`] of a field.
pub(super) fn exact_of<'a>(value: schemas::Value<'_>, arena: &'a Arena) -> Value<'a> {
    let text = |time: &dyn Display| {
        let mut out = arena.writer();
        out.write_fmt(format_args!("{time}"));
        out.finish().map_or(Value::Null, Value::Text)
    };
    match value {
        schemas::Value::Float(value) if value == 0.0 && value.is_sign_negative() => {
            Value::Text(NEGATIVE_ZERO)
        }
        schemas::Value::Timestamp(nanos) if nanos % 1000 != 0 => {
            jiff::Timestamp::from_nanosecond(nanos).map_or(Value::Null, |instant| text(&instant))
        }
        schemas::Value::Time(nanos) if nanos % 1000 != 0 => {
            text(&jiff::civil::Time::midnight().wrapping_add(SignedDuration::from_nanos(nanos)))
        }
        _ => Value::Null,
    }
}
