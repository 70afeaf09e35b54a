//! Reads the types that JSON does not show, and gives them to the encoder of the result.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use vltava_schemas::{self as schemas, Branches, DataError, Resolution, Schema};

use super::reader::Parts;
use crate::plan::tree::{Member, Original, Slot};
use crate::value::{Arena, Failure, Value};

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
                    let mut all = BTreeMap::new();
                    if let Some(name) = self.other_type(schema, payload)? {
                        all.insert(String::new(), name.to_owned());
                    }
                    for (place, name) in schema.branches(payload)? {
                        let new = renamed().find_map(|(old, new)| rename(&place, old, new));
                        all.insert(new.unwrap_or(place), name);
                    }
                    let json = || serde_json::to_string(&all).expect("its keys are texts");
                    Value::Json(if all.is_empty() { "{}" } else { arena.text(&json()) })
                }
                _ => continue,
            };
        }
        Ok(())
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

/// The types that the parts of a result had in their records. `fields` has the slot of each column.
pub(super) fn branches_of(
    originals: &[Original],
    fields: &[Slot],
    slots: &[Value<'_>],
    arena: &Arena,
) -> Result<Branches, Failure> {
    let mut known = Branches::default();
    // A named column replaces the field of a `*`.
    let is_replaced = |place: &str| {
        originals
            .iter()
            .any(|it| !it.place.is_empty() && Branches::within(place, &it.place).is_some())
    };
    for (original, field) in originals.iter().zip(fields) {
        let Some((slot, from)) = original.branches.as_ref().filter(|it| !slots[it.0].is_null())
        else {
            known.is_incomplete |= original.may_have_branches && !slots[*field].is_null();
            continue;
        };
        for entry in slots[*slot].entries(arena)? {
            if let (place, Value::Text(name)) = entry?
                && let Some(rest) = Branches::within(place, from)
                && !(original.place.is_empty() && is_replaced(rest))
            {
                known.names.insert(format!("{}{rest}", original.place), name.to_owned());
            }
        }
    }
    Ok(known)
}

/// Whether the text of a time has digits after the microseconds.
pub(super) fn has_nanos(text: &str) -> bool {
    text.split_once('.')
        .is_some_and(|(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count() > 6)
}

/// The text of a time, if it has digits after the microseconds. Otherwise NULL.
pub(super) fn with_nanos<'a>(value: schemas::Value<'_>, arena: &'a Arena) -> Value<'a> {
    let text = match value {
        schemas::Value::Timestamp(nanos) if nanos % 1000 != 0 => {
            jiff::Timestamp::from_nanosecond(nanos).ok().map(|instant| instant.to_string())
        }
        schemas::Value::Time(nanos) if nanos % 1000 != 0 => Some(
            jiff::civil::Time::midnight()
                .wrapping_add(SignedDuration::from_nanos(nanos))
                .to_string(),
        ),
        _ => None,
    };
    text.map_or(Value::Null, |text| Value::Text(arena.text(&text)))
}
