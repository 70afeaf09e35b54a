//! Decodes the keys and values of a source.

use std::sync::{Arc, Weak};

use vltava_protocol::ids::Offset;
use vltava_protocol::record::record::Headers;
use vltava_schemas::wire::{self, WireError};
use vltava_schemas::{Changes, MessageId, ReaderVersion, Schema, SchemaType};

use super::encoded::{Encoded, Side};
use super::{KNOWN_MAX, Known, Schemas, header, without};
use crate::buffer::free_if_large;
use crate::format::decoded::Form;
use crate::format::json::Json;
use crate::record::RawRecord;

/// The size to which a buffer shrinks after a larger record.
const BYTES_KEPT_MAX: usize = 1 << 20;

/// The buffers of one source in one task.
#[derive(Debug)]
pub struct Decoder {
    key: Option<Part>,
    value: Option<Part>,
    headers: Vec<u8>,
}

/// Decodes the keys, or the values.
#[derive(Debug)]
struct Part {
    side: Side,
    form: Form,
    payload: Vec<u8>,
    json: Vec<u8>,
    scalar: Vec<u8>,
    /// See [`Stream::expecting`](crate::Stream::expecting).
    expected: Option<ReaderVersion>,
    /// How each message that was read differs from that.
    compared: Vec<(Weak<Schema>, MessageId, Changes)>,
}

impl Decoder {
    /// A part without a form stays as it is.
    pub(crate) fn new(
        key: Option<Form>,
        value: Option<Form>,
        expected: Option<&(Side, ReaderVersion)>,
    ) -> Self {
        let part = |side: Side, form: Option<Form>| {
            let (payload, json, scalar, compared) = Default::default();
            let expected = expected.filter(|it| it.0 == side).map(|it| it.1.clone());
            Some(Part { side, form: form?, payload, json, scalar, expected, compared })
        };
        let (key, value) = (part(Side::Key, key), part(Side::Value, value));
        Self { key, value, headers: Vec::new() }
    }

    /// Whether [`Self::decode`] may change a record.
    #[inline]
    pub(crate) fn applies_to(&self, record: &RawRecord<'_>) -> bool {
        DecodedParts { key: self.key.is_some(), value: self.value.is_some() }
            .may_name_schema(record)
    }

    /// The decoded record, or why it fails.
    pub(crate) fn decode<'a>(
        &'a mut self,
        mut record: RawRecord<'a>,
        schemas: &Schemas,
    ) -> Result<RawRecord<'a>, String> {
        let names =
            [&self.key, &self.value].map(|part| part.as_ref().map(|part| part.side.header()));
        for (part, data) in [(&mut self.key, &mut record.key), (&mut self.value, &mut record.value)]
        {
            if let (Some(part), Some(bytes)) = (part, *data) {
                *data =
                    part.decode(bytes, record.headers, record.source.topic.as_str(), schemas)?;
            }
        }
        Ok(RawRecord { headers: without(record.headers, names, &mut self.headers), ..record })
    }

    pub(crate) fn free_buffers(&mut self) {
        free_if_large(&mut self.headers);
        for part in [&mut self.key, &mut self.value].into_iter().flatten() {
            free_if_large(&mut part.payload);
            free_if_large(&mut part.json);
            free_if_large(&mut part.scalar);
            part.compared.retain(|it| it.0.strong_count() > 0);
        }
    }
}

/// Which parts of a record need their schemas.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DecodedParts {
    pub(crate) key: bool,
    pub(crate) value: bool,
}

impl DecodedParts {
    #[inline]
    pub(crate) fn may_name_schema(self, record: &RawRecord<'_>) -> bool {
        let may_name =
            |data: Option<&[u8]>| matches!(data, Some([0, ..])) || !record.headers.is_empty();
        self.value && may_name(record.value) || self.key && may_name(record.key)
    }

    /// Whether the registry has responded for the schemas of a record in the batch with this first offset. If
    /// not, the task [waits](Schemas::wanted).
    pub(crate) fn are_ready(
        self,
        record: &RawRecord<'_>,
        batch: Offset,
        schemas: &mut Schemas,
    ) -> bool {
        let key = record.key.filter(|_| self.key).map(|data| (Side::Key, data));
        let value = record.value.filter(|_| self.value).map(|data| (Side::Value, data));
        let parts = key.into_iter().chain(value);
        let mut named =
            parts.filter_map(|(side, data)| Encoded::in_batch(side, data, record.headers));
        named.all(|encoded| schemas.require(&encoded, record.source, batch))
    }
}

impl Part {
    fn decode<'a>(
        &'a mut self,
        data: &'a [u8],
        headers: Headers<'a>,
        topic: &str,
        schemas: &Schemas,
    ) -> Result<Option<&'a [u8]>, String> {
        let name = self.side.name();
        let header = header(headers, self.side.header());
        for buffer in [&mut self.payload, &mut self.json, &mut self.scalar] {
            buffer.clear();
            buffer.shrink_to(BYTES_KEPT_MAX);
        }
        let encoded = match Encoded::in_batch(self.side, data, headers) {
            Some(encoded) => encoded,
            None if header.is_none() => return Ok(Some(data)),
            None => return Err(format!("its {name} {}", WireError::Header)),
        };
        if self.form == Form::Prefixed && header.is_none() {
            // Also if the schema does not exist: the closure may need only the headers, as of a dead letter.
            return Ok(Some(data));
        }
        let Known { registered, only_field } = schemas.known_or_reason(&encoded, topic)?;
        let key = encoded.key();
        let payload = encoded.payload(&mut self.payload);
        if self.form == Form::Prefixed {
            self.scalar.extend(wire::prefix(registered.id));
            self.scalar.extend_from_slice(payload);
            return Ok(Some(&self.scalar));
        }
        let decoded = registered.schema.to_json(payload, &mut self.json);
        decoded.map_err(|error| format!("its {name} does not match the schema {key}: {error}"))?;
        if let Some(expected) = &self.expected {
            let schema = &registered.schema;
            let all = &mut self.compared;
            let message = schema.message_of(payload).map_err(|error| error.to_string())?;
            let known =
                all.iter().position(|it| it.0.as_ptr() == Arc::as_ptr(schema) && it.1 == message);
            let at = known.unwrap_or_else(|| {
                if all.len() >= KNOWN_MAX {
                    all.clear();
                }
                all.push((Arc::downgrade(schema), message, expected.compare(schema, message)));
                all.len() - 1
            });
            let checked = all[at].2.check(schema, registered.id, payload);
            let checked = checked.and_then(|()| all[at].2.check_losses(schema, payload));
            checked.map_err(|reason| format!("its {name}: {reason}"))?;
        }
        if self.form == Form::Json {
            return Ok(Some(&self.json));
        }
        let whole = Json::lazy(&self.json).map_err(|error| format!("its {name}: {error}"))?;
        // Another message must not lose its other fields, and neither must an object of JSON Schema.
        let is_only = |field: &&String| {
            registered.schema.schema_type() != SchemaType::Json
                && registered.schema.message_of(payload) == Ok(MessageId::FIRST)
                || whole.fields().all(|(name, _)| name == **field)
        };
        let value =
            only_field.as_ref().filter(is_only).map_or(Some(whole), |field| whole.get(field));
        let Some(value) = value.filter(|value| !value.is_null()) else { return Ok(None) };
        let no_integer = || format!("its {name} is not an integer of the format's size");
        match (self.form, value.as_str()) {
            (Form::Int32, _) => {
                let number = value.as_i64().and_then(|it| i32::try_from(it).ok());
                self.scalar.extend(number.ok_or_else(no_integer)?.to_be_bytes());
            }
            (Form::Int64, _) => {
                self.scalar.extend(value.as_i64().ok_or_else(no_integer)?.to_be_bytes());
            }
            (_, Some(text)) => self.scalar.extend_from_slice(text.as_bytes()),
            (_, None) => self.scalar.extend_from_slice(value.text().as_bytes()),
        }
        Ok(Some(&self.scalar))
    }
}
