//! Encodes the keys and values of an output.

use std::sync::{Arc, OnceLock};

use vltava_schemas::wire::{self, KEY_HEADER, VALUE_HEADER};
use vltava_schemas::{Branches, Column, DataError, MessageId, Schema, SchemaType, Type};

use super::encoded::{Encoded, Side};
use super::{Schemas, without};
use crate::format::decoded::Form;
use crate::format::json::Json;
use crate::format::protobuf::{without_indexes, without_prefix};
use crate::log_access::schemas::{Registered, SchemaRequest};
use crate::record::RawRecord;

/// The schema of the keys or the values that [`to_encoded`](crate::Stream::to_encoded) writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Encoding {
    choice: Choice,
    message: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Choice {
    Unchanged,
    Latest,
    Own(SchemaType, String),
}

impl Encoding {
    /// No schema: the bytes are written as they are.
    pub fn unchanged() -> Self {
        Self { choice: Choice::Unchanged, message: None }
    }

    /// The latest version of the subject when the pipeline starts.
    pub fn latest() -> Self {
        Self { choice: Choice::Latest, message: None }
    }

    /// This Avro schema, which is registered when the pipeline starts.
    pub fn avro(text: &str) -> Self {
        Self::own(SchemaType::Avro, text)
    }

    /// This `.proto` file, which is registered when the pipeline starts.
    pub fn protobuf(text: &str) -> Self {
        Self::own(SchemaType::Protobuf, text)
    }

    /// This JSON Schema, which is registered when the pipeline starts.
    pub fn json_schema(text: &str) -> Self {
        Self::own(SchemaType::Json, text)
    }

    /// Writes the Protobuf message with this full name, instead of the first one of the file.
    #[must_use]
    pub fn message(self, name: &str) -> Self {
        Self { message: Some(name.to_owned()), ..self }
    }

    fn own(schema_type: SchemaType, text: &str) -> Self {
        Self { choice: Choice::Own(schema_type, text.to_owned()), message: None }
    }
}

/// The schema of an output. It is known before the first task runs.
#[derive(Debug)]
pub(crate) struct OutputSchema {
    pub(crate) subject: String,
    pub(crate) request: SchemaRequest,
    message: Option<String>,
    encoder: OnceLock<Encoder>,
}

impl OutputSchema {
    pub(crate) fn new(subject: String, Encoding { choice, message }: Encoding) -> Option<Self> {
        let request = match choice {
            Choice::Unchanged => return None,
            Choice::Latest => SchemaRequest::Latest(subject.clone()),
            Choice::Own(schema_type, text) => {
                SchemaRequest::Register { subject: subject.clone(), schema_type, text }
            }
        };
        Some(Self { subject, request, message, encoder: OnceLock::new() })
    }

    pub(crate) fn is_known(&self) -> bool {
        self.encoder.get().is_some()
    }

    /// Takes the result of its request.
    pub(crate) fn set(&self, registered: Registered) -> Result<(), String> {
        let message = match &self.message {
            Some(name) => {
                registered.schema.find_message(name).ok_or(format!("it has no message {name}"))?
            }
            None => MessageId::FIRST,
        };
        self.encoder.get_or_init(|| Encoder::new(registered, message));
        Ok(())
    }

    /// The types that `json` keeps. `input` is the payload from which the task has made it, if that is known.
    /// Only a value that is unchanged has the types of its input. One that `is_decoded` may come from another
    /// record, such as a row of a table, so an input without branches says nothing about it.
    fn types(
        &self,
        (encoder, json): (&Encoder, &[u8]),
        (input, is_decoded): (Option<(&Schema, &[u8])>, bool),
        scratch: &mut Vec<u8>,
    ) -> Result<Branches, DataError> {
        let own = &encoder.registered.schema;
        let mut known = Branches::default();
        if let Some((schema, payload)) = input {
            let message = schema.message_of(payload)?;
            match (schema.schema_type(), own.schema_type(), schema.name(message)) {
                (SchemaType::Avro, SchemaType::Avro, _) => {
                    for (place, name) in schema.types_for(payload, Some(&**own))? {
                        known.insert(place, &name);
                    }
                }
                (SchemaType::Protobuf, SchemaType::Protobuf, Some(name)) => {
                    let needs_name = match own.find_message(name) {
                        Some(same) => same != MessageId::FIRST || encoder.twin.is_some(),
                        None => message != MessageId::FIRST,
                    };
                    if needs_name && self.message.is_none() {
                        known.names.insert(String::new(), name.to_owned());
                    }
                }
                _ => {}
            }
            let has_choice = own.has_unions() || encoder.twin.is_some();
            let is_own = known.names.is_empty() && !(has_choice && is_decoded);
            if is_own && known.sole.is_empty() {
                return Ok(known);
            }
            scratch.clear();
            schema.to_json(payload, scratch)?;
            if scratch[..] == *json {
                return Ok(known);
            }
            if is_own {
                return Ok(Branches::default());
            }
        }
        match encoder.twin.as_ref().filter(|_| self.message.is_none()) {
            Some(twin) => Err(DataError::new(format!(
                "fits both the first message and {twin}; choose one with `Encoding::message`"
            ))),
            None if own.has_unions() => Ok(Branches::all_lost()),
            None => Ok(Branches::default()),
        }
    }
}

/// Writes keys or values with a schema, as Confluent's serializers do. Each method appends to `out`.
#[derive(Clone, Debug)]
pub struct Encoder {
    registered: Registered,
    message: MessageId,
    columns: Option<Vec<Column>>,
    /// Whether a text is more likely a number than a string.
    takes_numbers: bool,
    /// What comes between the prefix and a Protobuf message.
    indexes: Option<Vec<u8>>,
    /// See [`Schema::twin`].
    twin: Option<String>,
}

impl Encoder {
    /// An encoder for one message of a schema.
    pub fn new(registered: Registered, message: MessageId) -> Self {
        let schema = &registered.schema;
        let encoded = |json: &str| {
            let mut out = Vec::new();
            schema.encode(message, json.as_bytes(), &mut out).ok().map(|()| out)
        };
        let indexes = match schema.schema_type() {
            SchemaType::Protobuf if message == MessageId::FIRST => Some(vec![0]),
            SchemaType::Protobuf => {
                encoded("{}").filter(|it| without_indexes(it).is_some_and(<[u8]>::is_empty))
            }
            SchemaType::Avro | SchemaType::Json => None,
        };
        let takes_numbers = encoded("1").is_some() && encoded("\"one\"").is_none();
        let columns = schema.columns(message);
        let twin = schema.twin();
        Self { registered, message, columns, takes_numbers, indexes, twin }
    }

    /// Its schema.
    pub fn registered(&self) -> &Registered {
        &self.registered
    }

    /// The fields of its schema, if that is a record.
    pub fn columns(&self) -> Option<&[Column]> {
        self.columns.as_deref()
    }

    /// Encodes a JSON value.
    pub fn json(&self, json: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        self.typed_json(json, &Branches::default(), out)
    }

    /// Encodes a JSON value whose parts keep their types.
    pub fn typed_json(
        &self,
        json: &[u8],
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        let start = out.len();
        out.extend(wire::prefix(self.registered.id));
        self.registered
            .schema
            .encode_typed(self.message, json, known, out)
            .inspect_err(|_| out.truncate(start))
    }

    /// Encodes a string without its quotes, or any other value as JSON. For a record, this may also be the
    /// value of its only field, or an array with those of all fields. `scratch` is a buffer to reuse.
    pub fn text(
        &self,
        text: &[u8],
        scratch: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        self.typed_text(text, &Branches::default(), scratch, out)
    }

    /// Like [`Self::text`]. If its branches are [lost](Branches::lost), `5` may also be the string "5".
    pub fn typed_text(
        &self,
        text: &[u8],
        known: &Branches,
        scratch: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        let text = str::from_utf8(text).map_err(|_| DataError::new("is not UTF-8"))?;
        scratch.clear();
        match self.columns() {
            _ if known.lost.is_empty() => {}
            None => return self.lost_text(text, None, known, out),
            Some([only]) if only.ty == Type::Any && !text.starts_with('{') => {
                return self.lost_text(text, Some(&only.name), known, out);
            }
            // An object of JSON Schema with undeclared fields has its whole JSON as its text.
            Some([only])
                if is_string(&only.ty)
                    && text.starts_with('{')
                    && self.json(text.as_bytes(), &mut Vec::new()).is_ok() =>
            {
                return Err(DataError::new("fits both the whole record and its only field"));
            }
            Some(_) => {}
        }
        let Some(columns) = &self.columns else {
            write_string(text, scratch);
            let (first, second) = if self.takes_numbers {
                (text.as_bytes(), &scratch[..])
            } else {
                (&scratch[..], text.as_bytes())
            };
            return self
                .typed_json(first, known, out)
                .or_else(|error| self.typed_json(second, known, out).map_err(|_| error));
        };
        let write_name = |column: &Column, out: &mut Vec<u8>| {
            out.push(if out.is_empty() { b'{' } else { b',' });
            write_string(&column.name, out);
            out.push(b':');
        };
        // An object is the whole record, or else the value of its only field.
        let is_field = || {
            matches!(&columns[..], [only] if matches!(only.ty, Type::Record(_) | Type::Map(_)))
                && self.typed_json(text.as_bytes(), known, &mut Vec::new()).is_err()
        };
        match &columns[..] {
            [only] if is_string(&only.ty) => {
                write_name(only, scratch);
                write_string(text, scratch);
            }
            _ if text.starts_with('{') && !is_field() => {
                return self.typed_json(text.as_bytes(), known, out);
            }
            [only] => {
                // Otherwise the text could add fields.
                Json::checked(text.as_bytes())
                    .map_err(|_| DataError::new("is a string").in_field(&only.name))?;
                write_name(only, scratch);
                scratch.extend_from_slice(text.as_bytes());
            }
            _ => {
                let array = Json::checked(text.as_bytes()).ok();
                let array = array.filter(|array| array.items().count() == columns.len());
                let array = array.ok_or_else(|| DataError::new("needs a value for each field"))?;
                for (column, item) in columns.iter().zip(array.items()) {
                    write_name(column, scratch);
                    scratch.extend_from_slice(item.text().as_bytes());
                }
            }
        }
        scratch.push(b'}');
        self.typed_json(scratch, known, out)
    }

    /// Encodes the text of a union, which is the whole value or its only `field`.
    fn lost_text(
        &self,
        text: &str,
        field: Option<&str>,
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        let whole = |json: &str| match field {
            Some(name) => format!("{{{}:{json}}}", serde_json::Value::from(name)),
            None => json.to_owned(),
        };
        let any = Branches { takes_first: true, ..Branches::default() };
        let fits = |json: &str| self.typed_json(json.as_bytes(), &any, &mut Vec::new()).is_ok();
        let (string, other) = (whole(&serde_json::Value::from(text).to_string()), whole(text));
        let is_other =
            !text.starts_with('"') && Json::checked(text.as_bytes()).is_ok() && fits(&other);
        if is_other && fits(&string) {
            let remedy =
                field.map(|it| format!("; give the whole key: jsonb_build_object('{it}', …)"));
            let remedy = remedy.unwrap_or_default();
            return Err(DataError::new(format!("fits both a string and another branch{remedy}")));
        }
        let json = if is_other { other } else { string };
        self.typed_json(json.as_bytes(), known, out)
    }

    /// Puts the prefix before a Protobuf message, and checks it.
    fn message(&self, message: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        let (Some(indexes), Some(message)) = (&self.indexes, without_prefix(message)) else {
            return Err(DataError::new("a Protobuf message cannot be written with this schema"));
        };
        out.extend(wire::prefix(self.registered.id));
        let start = out.len();
        out.extend_from_slice(indexes);
        out.extend_from_slice(message);
        self.registered.schema.check(&out[start..])
    }
}

/// Whether the values of a type are strings in JSON.
fn is_string(ty: &Type) -> bool {
    matches!(ty, Type::Text | Type::Bytes | Type::Date | Type::Time | Type::Timestamp)
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("a string is JSON");
}

/// Encodes the records of one output in one task.
#[derive(Clone, Debug)]
pub(crate) struct RecordEncoder {
    /// For the key and the value.
    parts: [Option<Part>; 2],
    scratch: Vec<u8>,
    payload: Vec<u8>,
}

/// The schema, the form of the bytes, whether they have the format of a source that decodes, and a buffer.
type Part = (Arc<OutputSchema>, Form, bool, Vec<u8>);

impl RecordEncoder {
    pub(crate) fn new(parts: [(Option<Arc<OutputSchema>>, Form, bool); 2]) -> Self {
        let parts =
            parts.map(|(schema, form, is_decoded)| Some((schema?, form, is_decoded, Vec::new())));
        Self { parts, scratch: Vec::new(), payload: Vec::new() }
    }

    /// The encoded record, or why it fails. A null stays a null. `origin` is the task's input record.
    pub(crate) fn encode<'a>(
        &'a mut self,
        mut record: RawRecord<'a>,
        origin: &RawRecord<'_>,
        schemas: &Schemas,
    ) -> Result<RawRecord<'a>, String> {
        let Self { parts, scratch, payload } = self;
        let names =
            [parts[0].as_ref().and(Some(KEY_HEADER)), parts[1].as_ref().and(Some(VALUE_HEADER))];
        let sides = [
            (Side::Key, origin.key, &mut record.key),
            (Side::Value, origin.value, &mut record.value),
        ];
        for (part, (side, input, data)) in parts.iter_mut().zip(sides) {
            let (Some((schema, form, is_decoded, out)), Some(bytes)) = (part, *data) else {
                continue;
            };
            let subject = &schema.subject;
            let encoder = schema.encoder.get().ok_or_else(|| format!("{subject} is not known"))?;
            out.clear();
            let encoded = match form {
                Form::Json => {
                    let json = wire::split_prefix(bytes).map_or(bytes, |(_, json)| json);
                    let named = input.and_then(|it| Encoded::in_batch(side, it, origin.headers));
                    let found =
                        named.and_then(|it| schemas.find(&it, origin.source.topic.as_str()));
                    let input = match (found, named) {
                        (Some(found), Some(named)) => {
                            Some((&*found.registered.schema, named.payload(payload)))
                        }
                        _ => None,
                    };
                    if input.is_some() || *is_decoded {
                        let known = schema.types((encoder, json), (input, *is_decoded), scratch);
                        known.and_then(|known| encoder.typed_json(json, &known, out))
                    } else {
                        encoder.json(json, out)
                    }
                }
                Form::Protobuf => encoder.message(bytes, out),
                Form::Text | Form::Prefixed => encoder.text(bytes, scratch, out),
                Form::Int32 | Form::Int64 => {
                    let sign = i64::from(bytes[0].cast_signed() >> 7);
                    let number = bytes.iter().fold(sign, |sum, byte| sum << 8 | i64::from(*byte));
                    encoder.text(itoa::Buffer::new().format(number).as_bytes(), scratch, out)
                }
            };
            encoded
                .map_err(|error| format!("it does not match the schema of {subject}: {error}"))?;
            *data = Some(out);
        }
        Ok(RawRecord { headers: without(record.headers, names, scratch), ..record })
    }
}
