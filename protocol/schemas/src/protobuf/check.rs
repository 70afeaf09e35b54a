//! Checks a payload in one pass, without allocation. Decoding relies on it for structure and depth.

use super::model::{Field, Kind, MAX_REQUIRED, Message, Model, Shape};
use super::scalar::Scalar;
use super::wire::{Item, WireType};
use crate::DataError;
use crate::limits::MAX_DEPTH;

/// Returns the payload's message, and the bytes of its fields.
#[inline]
pub(super) fn payload(model: &Model, payload: &[u8]) -> Result<(usize, Item), DataError> {
    let (message, body) = model.split(payload)?;
    Checker { model, payload }.message(&model.messages[message], body, 1)?;
    Ok((message, body))
}

struct Checker<'a> {
    model: &'a Model,
    payload: &'a [u8],
}

impl Checker<'_> {
    fn message(&self, message: &Message, body: Item, depth: usize) -> Result<(), DataError> {
        if depth > MAX_DEPTH {
            return Err(DataError::too_deep());
        }
        let mut seen = [0_u64; MAX_REQUIRED / 64];
        let mut reader = body.reader(self.payload);
        while !reader.is_done() {
            let item = reader.item()?;
            let Some(index) = message.position(item.number) else { continue };
            let field = &message.fields[index];
            self.field(field, item, depth).map_err(|error| error.in_field(&field.name))?;
            if let Some(bit) = field.required {
                seen[bit / 64] |= 1 << (bit % 64);
            }
        }
        let mut required = message.required.iter().enumerate();
        match required.find(|(bit, _)| seen[bit / 64] & (1 << (bit % 64)) == 0) {
            Some((_, &index)) => Err(missing(&message.fields[index])),
            None => Ok(()),
        }
    }

    #[inline]
    fn field(&self, field: &Field, item: Item, depth: usize) -> Result<(), DataError> {
        if item.wire_type != field.wire_type && Some(item.wire_type) != field.alternative {
            return Err(self.mismatch(field, item.wire_type));
        }
        match field.kind {
            Kind::Message(index) => {
                // The entry of a map is not a level of its own.
                let depth = depth + usize::from(!matches!(field.shape, Shape::Map(_)));
                self.message(&self.model.messages[index], item, depth)
            }
            Kind::Scalar(Scalar::String) => text(item.bytes(self.payload)).map(drop),
            _ if item.wire_type == field.wire_type => Ok(()),
            _ => {
                let mut packed = item.reader(self.payload);
                while !packed.is_done() {
                    packed.value(field.number, field.wire_type)?;
                }
                Ok(())
            }
        }
    }

    #[cold]
    fn mismatch(&self, field: &Field, found: WireType) -> DataError {
        let expected = crate::error::excerpt(self.model.type_name(field.kind));
        DataError::new(format!("expected {expected}, found {}", found.describe()))
    }
}

#[inline]
pub(super) fn text(bytes: &[u8]) -> Result<&str, DataError> {
    str::from_utf8(bytes).map_err(|_| DataError::new("is not UTF-8"))
}

#[cold]
pub(super) fn missing(field: &Field) -> DataError {
    DataError::new("is required, and missing").in_field(&field.name)
}
