//! From JSON to a payload, with the bytes that Google's libraries write: fields in the order of their
//! numbers, and no zero values that an absent field stands for.
//!
//! It also takes Protobuf's own JSON for fields and scalars: names in camel case, and numbers in strings.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_PAD_INDIFFERENT, URL_SAFE_PAD_INDIFFERENT};

use super::check::missing;
use super::model::{Field, Kind, Message, Model, Shape};
use super::scalar::Scalar;
use super::well_known::{WellKnown, scaled};
use super::wire::{WireType, insert_length, put_bits, put_bytes, put_tag};
use crate::error::{excerpt, suggestion};
use crate::limits::MAX_DEPTH;
use crate::tree::Json;
use crate::varint::put_varint;
use crate::{Branches, DataError, Rounding};

type Done = Result<(), DataError>;

pub(super) fn payload(
    model: &Model,
    message: usize,
    json: &[u8],
    known: &Branches,
    out: &mut Vec<u8>,
) -> Done {
    let message = &model.messages[message];
    out.extend_from_slice(&message.indexes);
    Encoder { model, out, depth: 0, known, rounding: known.rounding_of("") }.message(
        message,
        &Json::parse(json)?,
        None,
    )
}

struct Encoder<'a> {
    model: &'a Model,
    out: &'a mut Vec<u8>,
    depth: usize,
    known: &'a Branches,
    /// That of the current top-level field.
    rounding: Rounding,
}

impl Encoder<'_> {
    fn message(&mut self, message: &Message, json: &Json<'_>, decimal: Option<(u32, u32)>) -> Done {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(DataError::too_deep());
        }
        match (message.well_known, json) {
            (Some(WellKnown::Wrapper), _) => self.field(&message.fields[0], json)?,
            (Some(WellKnown::Value), _) => self.any_value(message, json)?,
            (_, Json::Object(entries)) => self.object(message, entries)?,
            (Some(WellKnown::Scalar(logical)), _) => {
                let text = literal(json).ok_or_else(|| expected(logical.describe(), json))?;
                for (field, value) in message.fields.iter().zip(logical.fields(text, decimal)?) {
                    self.field(field, &value)?;
                }
            }
            (None, _) => return Err(expected("an object", json)),
        }
        self.depth -= 1;
        Ok(())
    }

    fn any_value(&mut self, message: &Message, json: &Json<'_>) -> Done {
        let index = match json {
            Json::Null => return self.value(&message.fields[0], &Json::Number("0")),
            Json::Number(digits) => {
                let exact = |integer: i128| integer as f64 as i128 == integer;
                if !digits.parse().ok().is_none_or(exact) {
                    let digits = excerpt(digits);
                    return Err(DataError::new(format!("a double cannot hold {digits} exactly")));
                }
                1
            }
            Json::String(_) => 2,
            Json::Bool(_) => 3,
            Json::Object(_) => 4,
            Json::Array(_) => 5,
        };
        self.value(&message.fields[index], json)
    }

    fn object(&mut self, message: &Message, entries: &[(impl AsRef<str>, Json<'_>)]) -> Done {
        let mut present = Vec::with_capacity(entries.len());
        for (name, json) in entries {
            let name = name.as_ref();
            let Some(field) = message.by_name.get(name).map(|&index| &message.fields[index]) else {
                let hint = suggestion(name, message.fields.iter().map(|field| field.name.as_str()));
                let reason = format!("is not a field of {}{hint}", excerpt(&message.name));
                return Err(DataError::new(reason).in_field(name));
            };
            if !matches!(json, Json::Null) || self.holds_null(field) {
                present.push((field, json));
            }
        }
        present.sort_by_key(|(field, _)| field.slot);
        if let Some([(first, _), (second, _)]) =
            present.windows(2).find(|pair| pair[0].0.slot == pair[1].0.slot)
        {
            let reason = if first.number == second.number {
                "appears twice".to_owned()
            } else {
                format!("cannot be set together with {}: they are in a oneof", excerpt(&first.name))
            };
            return Err(DataError::new(reason).in_field(&second.name));
        }
        present.sort_by_key(|(field, _)| field.number);
        for field in message.required.iter().map(|&index| &message.fields[index]) {
            let found = present.binary_search_by_key(&field.number, |(field, _)| field.number);
            found.map_err(|_| missing(field))?;
        }
        present.into_iter().try_for_each(|(field, json)| {
            if self.depth == 1 {
                self.rounding = self.known.rounding_of(&field.name);
            }
            self.field(field, json).map_err(|error| error.in_field(&field.name))
        })
    }

    fn holds_null(&self, field: &Field) -> bool {
        let Kind::Message(index) = field.kind else { return false };
        !field.is_repeated() && self.model.messages[index].well_known == Some(WellKnown::Value)
    }

    fn field(&mut self, field: &Field, json: &Json<'_>) -> Done {
        match (field.shape, json) {
            (Shape::Optional, _) => self.value(field, json),
            (Shape::Implicit, _) => {
                let start = self.out.len();
                put_tag(field.number, field.wire_type, self.out);
                let value = self.out.len();
                self.untagged(field, json)?;
                if self.out[value..].iter().all(|byte| *byte == 0) {
                    self.out.truncate(start);
                }
                Ok(())
            }
            (Shape::List { packed }, Json::Array(items)) => self.list(field, packed, items),
            (Shape::List { .. }, _) => Err(expected("an array", json)),
            (Shape::Map(entry), Json::Object(entries)) => {
                let (key, value) = self.model.entry(entry);
                entries.iter().try_for_each(|(name, json)| {
                    put_tag(field.number, WireType::Bytes, self.out);
                    let start = self.out.len();
                    let name_as_json = match (key.kind, name.parse()) {
                        (Kind::Scalar(Scalar::Bool), Ok(flag)) => Json::Bool(flag),
                        _ => Json::String(name.as_ref().into()),
                    };
                    let written =
                        self.value(key, &name_as_json).and_then(|()| self.value(value, json));
                    insert_length(start, self.out);
                    written.map_err(|error| error.in_field(name))
                })
            }
            (Shape::Map(_), _) => Err(expected("an object", json)),
        }
    }

    fn list(&mut self, field: &Field, packed: bool, items: &[Json<'_>]) -> Done {
        let packed = packed && !items.is_empty();
        if packed {
            put_tag(field.number, WireType::Bytes, self.out);
        }
        let start = self.out.len();
        for (index, item) in items.iter().enumerate() {
            let written = if packed { self.untagged(field, item) } else { self.value(field, item) };
            written.map_err(|error| error.in_item(index))?;
        }
        if packed {
            insert_length(start, self.out);
        }
        Ok(())
    }

    fn value(&mut self, field: &Field, json: &Json<'_>) -> Done {
        put_tag(field.number, field.wire_type, self.out);
        self.untagged(field, json)
    }

    fn untagged(&mut self, field: &Field, json: &Json<'_>) -> Done {
        match field.kind {
            Kind::Scalar(scalar) => {
                put_scalar(scalar, json, self.out)?;
                if let (Scalar::Float | Scalar::Double, Some(number)) = (scalar, literal(json)) {
                    self.rounding.check(number, scalar == Scalar::Double)?;
                }
            }
            Kind::Enum(index) => put_varint(self.constant(index, json)? as u64, self.out),
            Kind::Message(index) => {
                let start = self.out.len();
                self.message(&self.model.messages[index], json, field.decimal)?;
                if field.wire_type == WireType::Group {
                    put_tag(field.number, WireType::GroupEnd, self.out);
                } else {
                    insert_length(start, self.out);
                }
            }
        }
        Ok(())
    }

    /// By its name, or any number.
    fn constant(&self, index: usize, json: &Json<'_>) -> Result<i32, DataError> {
        let enumeration = &self.model.enums[index];
        let text = literal(json).ok_or_else(|| expected("the name of a constant", json))?;
        enumeration.numbers.get(text).copied().or_else(|| text.parse().ok()).ok_or_else(|| {
            let mut names: Vec<_> = enumeration.numbers.keys().map(String::as_str).collect();
            names.sort_unstable();
            let name = excerpt(&enumeration.name);
            let hint = suggestion(text, names);
            DataError::new(format!("\"{}\" is not a constant of {name}{hint}", excerpt(text)))
        })
    }
}

fn put_scalar(scalar: Scalar, json: &Json<'_>, out: &mut Vec<u8>) -> Done {
    let bits = match (scalar, json) {
        (Scalar::String, Json::String(text)) => {
            put_bytes(text.as_bytes(), out);
            return Ok(());
        }
        (Scalar::Bytes, Json::String(text)) => {
            let bytes = STANDARD_PAD_INDIFFERENT.decode(text.as_bytes());
            let bytes = bytes.or_else(|_| URL_SAFE_PAD_INDIFFERENT.decode(text.as_bytes()));
            put_bytes(&bytes.map_err(|_| DataError::new("is not base64"))?, out);
            return Ok(());
        }
        (Scalar::String | Scalar::Bytes, _) => return Err(expected("a string", json)),
        (Scalar::Bool, Json::Bool(flag)) => u64::from(*flag),
        (Scalar::Bool, _) => return Err(expected("a boolean", json)),
        _ => {
            let text = literal(json).ok_or_else(|| expected("a number", json))?;
            number_bits(scalar, text).ok_or_else(|| {
                DataError::new(format!("{} is not a value of {}", excerpt(text), scalar.name()))
            })?
        }
    };
    put_bits(scalar.wire_type(), bits, out);
    Ok(())
}

fn number_bits(scalar: Scalar, text: &str) -> Option<u64> {
    // A number that is too large does not become infinite.
    let is_word = matches!(text, "NaN" | "Infinity" | "-Infinity");
    match scalar {
        Scalar::Double => {
            text.parse().ok().filter(|f: &f64| f.is_finite() || is_word).map(f64::to_bits)
        }
        Scalar::Float => {
            text.parse().ok().filter(|f: &f32| f.is_finite() || is_word).map(|f| f.to_bits().into())
        }
        _ => scalar.bits(text.parse().ok().or_else(|| scaled(text, 0))?),
    }
}

/// The text of a number or a string.
fn literal<'a>(json: &'a Json<'_>) -> Option<&'a str> {
    if let Json::Number(digits) = json { Some(digits) } else { json.as_str() }
}

fn expected(what: &str, found: &Json<'_>) -> DataError {
    DataError::new(format!("expected {what}, found {}", found.kind()))
}
