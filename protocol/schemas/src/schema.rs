//! One interface to the three formats.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::avro::AvroSchema;
use crate::branches::SOLE;
use crate::error::excerpt;
use crate::json::JsonSchema;
use crate::limits::{MAX_IMPORTED_BYTES, MAX_SCHEMA_BYTES, NAME_BYTES, NAME_BYTES_PER_BYTE};
use crate::protobuf::ProtobufSchema;
use crate::versions::{FieldChange, VisitField};
use crate::{
    Branches, Column, CompatibilityReport, DataError, Difference, Resolution, SchemaError, Value,
    avro, json, protobuf,
};

/// The format of a schema. Serde uses the names of [`SchemaType::name`].
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    /// Apache Avro, which Confluent's API assumes if no type is named.
    #[default]
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl SchemaType {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    /// The name in Confluent's API: `AVRO`, `JSON` or `PROTOBUF`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }

    /// The format with this [`name`](Self::name), in upper or lower case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

/// The name in a sentence: `Avro`, `JSON Schema` or `Protobuf`.
impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Json => "JSON Schema",
            Self::Protobuf => "Protobuf",
        })
    }
}

/// The text of a schema that another one refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Import<'a> {
    /// The name of the reference: an Avro type, the path of a `.proto` file, or a URL of `$ref`.
    pub name: &'a str,
    /// In the format of the schema that refers to it.
    pub text: &'a str,
}

/// One of the messages of a Protobuf schema, nested ones included. The other formats have only
/// [`MessageId::FIRST`]. An id means something only to the schema that gave it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub(crate) usize);

impl MessageId {
    /// The first message of the file, which serializers write unless they are given another one.
    pub const FIRST: Self = Self(0);
}

/// A parsed schema with all that it imports. It never changes: share it in an `Arc`.
///
/// Functions that append to `out` leave it as it was if they fail.
#[derive(Debug)]
pub struct Schema(
    Format,
    /// The bytes of its imports.
    usize,
);

#[derive(Debug)]
enum Format {
    Avro(Box<AvroSchema>),
    Json(Box<JsonSchema>),
    Protobuf(Box<ProtobufSchema>),
}

/// Evaluates `$call` with the schema of whichever format `$this` has.
macro_rules! dispatch {
    ($this:expr, $schema:ident => $call:expr) => {
        match &$this.0 {
            Format::Avro($schema) => $call,
            Format::Json($schema) => $call,
            Format::Protobuf($schema) => $call,
        }
    };
}

impl Schema {
    /// Parses `text`. `imports` has all schemas that it refers to, directly or not, each after
    /// those that it needs itself. A Protobuf text may also be a `FileDescriptorProto` in base64.
    pub fn parse(
        schema_type: SchemaType,
        text: &str,
        imports: &[Import<'_>],
    ) -> Result<Self, SchemaError> {
        let imported: usize = imports.iter().map(|import| import.text.len()).sum();
        if text.len() > MAX_SCHEMA_BYTES || text.len() + imported > MAX_IMPORTED_BYTES {
            return Err(SchemaError::TooLarge);
        }
        let format = match schema_type {
            SchemaType::Avro => Format::Avro(AvroSchema::parse(text, imports)?.into()),
            SchemaType::Json => Format::Json(JsonSchema::parse(text, imports)?.into()),
            SchemaType::Protobuf => Format::Protobuf(ProtobufSchema::parse(text, imports)?.into()),
        };
        Ok(Self(format, imported))
    }

    /// Fails if the schema may be read, but not registered as a new one: an Avro schema with an
    /// invalid name or default. Older registries have accepted these.
    pub fn validate_new(&self) -> Result<(), SchemaError> {
        match &self.0 {
            Format::Avro(schema) => schema.validate_new(),
            Format::Json(_) | Format::Protobuf(_) => Ok(()),
        }
    }

    /// Fails if the full names, which repeat their namespace or package, are far larger than the canonical
    /// text and the `imported_bytes` of its imports. A stored schema may be older than this limit.
    pub fn check_name_bytes(&self, imported_bytes: usize) -> Result<(), SchemaError> {
        let bytes = match &self.0 {
            Format::Avro(schema) => schema.name_bytes(),
            Format::Json(_) => 0,
            Format::Protobuf(schema) => schema.name_bytes,
        };
        let limit = NAME_BYTES + NAME_BYTES_PER_BYTE * (self.text().len() + imported_bytes);
        if bytes > limit {
            return Err(SchemaError::invalid(format!(
                "the full names in the schema take {bytes} bytes, and the limit for its size is \
                 {limit}; use a shorter namespace or package"
            )));
        }
        Ok(())
    }

    /// Whether a Protobuf group has other statements than fields. Release 1.0 cannot parse such a schema.
    pub fn has_extended_groups(&self) -> bool {
        matches!(&self.0, Format::Protobuf(schema) if schema.has_extended_groups())
    }

    /// The text of a schema for records with these columns. `name` is the name of the record or
    /// message, an identifier. Fails if the format cannot express a name or a type.
    pub fn define(
        schema_type: SchemaType,
        name: &str,
        columns: &[Column],
    ) -> Result<String, SchemaError> {
        match schema_type {
            SchemaType::Avro => avro::define(name, columns),
            SchemaType::Json => json::define(name, columns),
            SchemaType::Protobuf => protobuf::define(name, columns),
        }
    }

    /// What a cache must count for it, in addition to the bytes of its texts. Full names and regular
    /// expressions can take a thousand times the memory of their text.
    pub fn weight(&self) -> usize {
        dispatch!(self, schema => schema.steps + schema.text().len())
    }

    /// Its [weight](Self::weight) with its imports, of which it has its own copy.
    pub fn total_weight(&self) -> usize {
        self.weight() + self.1
    }

    /// The format.
    pub fn schema_type(&self) -> SchemaType {
        match self.0 {
            Format::Avro(_) => SchemaType::Avro,
            Format::Json(_) => SchemaType::Json,
            Format::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// The canonical text, which follows the format of Confluent's registry. The same text gets the same id.
    pub fn text(&self) -> &str {
        dispatch!(self, schema => schema.text())
    }

    /// The text that `normalize=true` stores, in which the order of properties does not count.
    pub fn normalized(&self) -> String {
        dispatch!(self, schema => schema.normalized())
    }

    /// What `format=resolved` returns: the text with the types of its references written out. Only Avro has
    /// such a form; the other formats return their canonical text. Fails if it exceeds a limit.
    pub fn resolved(&self) -> Result<String, SchemaError> {
        match &self.0 {
            Format::Avro(schema) => schema.resolved(),
            Format::Json(_) | Format::Protobuf(_) => Ok(self.text().to_owned()),
        }
    }

    /// A text that is equal for schemas that a lookup does not distinguish. In Avro, it depends neither on
    /// the order of properties and aliases, nor on whether a type is written out or comes from a reference.
    pub fn lookup_text(&self) -> String {
        match &self.0 {
            Format::Avro(schema) => schema.lookup_text(),
            Format::Json(_) | Format::Protobuf(_) => self.text().to_owned(),
        }
    }

    /// What `format=serialized` returns: the `FileDescriptorProto` in base64. Only for Protobuf.
    pub fn serialized(&self) -> Option<String> {
        match &self.0 {
            Format::Protobuf(schema) => Some(schema.serialized()),
            Format::Avro(_) | Format::Json(_) => None,
        }
    }

    /// Whether this schema can read all that `writer` describes. For the level `BACKWARD`, `self`
    /// is the new schema; for `FORWARD`, the old one.
    ///
    /// Fails with [`SchemaError::TooComplex`] or [`SchemaError::TooDeep`] if that stays unknown.
    pub fn can_read(&self, writer: &Self) -> Result<CompatibilityReport, SchemaError> {
        match (&self.0, &writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.can_read(writer),
            (Format::Json(reader), Format::Json(writer)) => reader.can_read(writer),
            (Format::Protobuf(reader), Format::Protobuf(writer)) => reader.can_read(writer),
            _ => {
                let (reader, writer) = (self.schema_type(), writer.schema_type());
                let problem = Difference {
                    kind: "SCHEMA_TYPE_CHANGED",
                    path: String::new(),
                    sentence: format!("the reader is {reader}, and the writer is {writer}"),
                    remedy: "keep the format, or use another subject".to_owned(),
                };
                Ok(CompatibilityReport { problems: vec![problem], warnings: Vec::new() })
            }
        }
    }

    /// The message that `payload` holds. It reads only the message indexes.
    pub fn message_of(&self, payload: &[u8]) -> Result<MessageId, DataError> {
        match &self.0 {
            Format::Protobuf(schema) => schema.message_of(payload),
            Format::Avro(_) | Format::Json(_) => Ok(MessageId::FIRST),
        }
    }

    /// The message with this full [`name`](Self::name).
    pub fn find_message(&self, name: &str) -> Option<MessageId> {
        match &self.0 {
            Format::Protobuf(schema) => schema.find_message(name),
            Format::Avro(_) | Format::Json(_) => {
                (self.name(MessageId::FIRST) == Some(name)).then_some(MessageId::FIRST)
            }
        }
    }

    /// The name that subject name strategies use: the full name of the Avro record or the Protobuf
    /// message, or the `title` of a JSON Schema.
    pub fn name(&self, message: MessageId) -> Option<&str> {
        match &self.0 {
            Format::Avro(schema) => schema.name(),
            Format::Json(schema) => schema.name(),
            Format::Protobuf(schema) => schema.name(message),
        }
    }

    /// All names that [`type_at`](Self::type_at) can return. Avro's keywords can occur several times.
    pub fn type_names(&self) -> Vec<&str> {
        match &self.0 {
            Format::Avro(schema) => schema.type_names(),
            Format::Json(schema) => schema.name().into_iter().collect(),
            Format::Protobuf(schema) => schema.type_names(),
        }
    }

    /// The advice for a name that [`find_message`](Self::find_message) does not find.
    pub fn message_advice(&self) -> String {
        let mut names = self.type_names();
        names.retain(|name| self.find_message(name).is_some());
        if names.is_empty() {
            return "it has no messages, so name none".to_owned();
        }
        format!("choose one of {}", names.join(", "))
    }

    /// The top-level fields. `None` if the schema describes no record, but for example a string.
    pub fn columns(&self, message: MessageId) -> Option<Vec<Column>> {
        match &self.0 {
            Format::Avro(schema) => schema.columns(),
            Format::Json(schema) => schema.columns(),
            Format::Protobuf(schema) => schema.columns(message),
        }
    }

    /// The top-level fields without which a message cannot be [encoded](Self::encode).
    pub fn required(&self, message: MessageId) -> Vec<String> {
        match &self.0 {
            Format::Avro(schema) => schema.required(),
            Format::Protobuf(schema) => schema.required(message),
            Format::Json(schema) => {
                let columns = schema.columns().into_iter().flatten();
                columns.filter(|it| !it.nullable).map(|it| it.name).collect()
            }
        }
    }

    /// How the type of the same name in this schema gets its top-level fields from `message` of `writer`: by
    /// name, or else by an Avro alias or a Protobuf number, or else from an Avro default.
    ///
    /// `None` if names are enough, or if the two are not versions of one type.
    pub fn resolve(&self, writer: &Self, message: MessageId) -> Option<Resolution> {
        let resolution = match (&self.0, &writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.resolve(writer),
            (Format::Protobuf(reader), Format::Protobuf(writer)) => reader.resolve(writer, message),
            _ => None,
        };
        resolution.filter(|it| *it != Resolution::default())
    }

    /// How `message` of `writer` differs from this schema, apart from added and removed fields. It only looks
    /// at the top-level fields that are read, by this schema's names.
    ///
    /// `None` if the two are not versions of one type.
    pub(crate) fn changes(
        &self,
        writer: &Self,
        message: MessageId,
        is_read: &dyn Fn(&str) -> bool,
    ) -> Option<BTreeSet<FieldChange>> {
        match (&self.0, &writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.changes(writer, is_read),
            (Format::Protobuf(reader), Format::Protobuf(writer)) => {
                reader.changes(writer, message, is_read)
            }
            _ => None,
        }
    }

    /// Visits the values of `payload` at all levels, without allocating. JSON Schema has no
    /// [changes](Self::changes), so its values are not visited.
    pub(crate) fn each_field(
        &self,
        payload: &[u8],
        visit: &mut VisitField<'_>,
    ) -> Result<(), DataError> {
        match &self.0 {
            Format::Avro(schema) => schema.each_field(payload, visit),
            Format::Protobuf(schema) => schema.each_field(payload, visit),
            Format::Json(_) => Ok(()),
        }
    }

    /// Whether it has a float of 32 bits.
    pub(crate) fn has_floats(&self) -> bool {
        match &self.0 {
            Format::Avro(schema) => schema.type_names().contains(&"float"),
            Format::Protobuf(schema) => schema.has_floats(),
            Format::Json(_) => false,
        }
    }

    /// The entry of [`Self::types_for`] for a record of another version, as one for this version: a sole type
    /// counts as a branch if this version has a union at `place`.
    pub fn type_in_version<'n>(&self, place: &str, name: &'n str) -> &'n str {
        let has_choice = matches!(&self.0, Format::Avro(schema) if schema.has_choice_at(place));
        name.strip_prefix(SOLE).filter(|_| has_choice).unwrap_or(name)
    }

    /// Whether `message` of this schema and `theirs` of `other` are versions of one type, by their names.
    /// Names of different formats cannot be compared, so those types count as one.
    pub fn is_version_of(&self, message: MessageId, other: &Self, theirs: MessageId) -> bool {
        match (&self.0, &other.0) {
            (Format::Avro(own), Format::Avro(other)) => own.is_version_of(other),
            (Format::Protobuf(own), Format::Protobuf(other)) => {
                own.name(message) == other.name(theirs)
            }
            _ => true,
        }
    }

    /// The top-level Protobuf messages after the first, with the names of their fields.
    pub fn other_messages(&self) -> Vec<(String, BTreeSet<String>)> {
        if let Format::Protobuf(schema) = &self.0 { schema.other_messages() } else { Vec::new() }
    }

    /// Such a message whose fields have the names of the first one's, so that JSON cannot tell them apart.
    pub fn twin(&self) -> Option<String> {
        if let Format::Protobuf(schema) = &self.0 { schema.twin() } else { None }
    }

    /// Whether `message` has only one field, whose text as a key can also be read as the whole key or as
    /// another kind of value. Avro unions have their own checks.
    pub fn has_ambiguous_text(&self, message: MessageId) -> bool {
        let columns = self.columns(message);
        let Some([only]) = columns.as_deref() else { return false };
        matches!(only.ty, crate::Type::Record(_) | crate::Type::Map(_))
            || only.ty == crate::Type::Any && !self.has_unions()
    }

    /// Whether it has an Avro union with more than one branch besides null.
    pub fn has_unions(&self) -> bool {
        matches!(&self.0, Format::Avro(schema) if schema.has_unions)
    }

    pub(crate) fn avro(&self) -> Option<&AvroSchema> {
        if let Format::Avro(schema) = &self.0 { Some(schema) } else { None }
    }

    /// The records of each Avro union that has several.
    pub fn union_records(&self) -> Vec<crate::UnionRecords> {
        if let Format::Avro(schema) = &self.0 { schema.union_records() } else { Vec::new() }
    }

    /// The [branches](Branches::names) that `payload` has in all Avro unions, except nulls. It also has the
    /// types of Avro bytes, which look like strings in JSON.
    pub fn branches(&self, payload: &[u8]) -> Result<BTreeMap<String, String>, DataError> {
        match &self.0 {
            Format::Avro(schema) => schema.branches(payload),
            _ => Ok(BTreeMap::new()),
        }
    }

    /// The entries for [`Branches::insert`] with which the value of `payload` keeps its types in `target`:
    /// its branches in [unions with a choice](Self::has_unions), and the [sole](Branches::sole) types if
    /// `target` has such a union.
    pub fn types_for(
        &self,
        payload: &[u8],
        target: Option<&Self>,
    ) -> Result<BTreeMap<String, String>, DataError> {
        match (&self.0, target.map(|it| &it.0)) {
            (Format::Avro(own), Some(Format::Avro(target))) => own.types_for(payload, Some(target)),
            (Format::Avro(own), _) => own.types_for(payload, None),
            _ => Ok(BTreeMap::new()),
        }
    }

    /// The type of the value at a [place](Branches) of `payload`. `None` for a null or a missing value. Only
    /// Avro has one for other places than the whole value.
    pub fn type_at(&self, payload: &[u8], place: &str) -> Result<Option<&str>, DataError> {
        match &self.0 {
            Format::Avro(schema) => schema.type_at(payload, place),
            _ => Ok(self.name(self.message_of(payload)?).filter(|_| place.is_empty())),
        }
    }

    /// Checks that `payload` is one value of this schema, to its last byte. Does not allocate.
    pub fn check(&self, payload: &[u8]) -> Result<(), DataError> {
        dispatch!(self, schema => schema.check(payload))
    }

    /// Appends the value of `payload` as [JSON](crate#values-as-json), on one line.
    pub fn to_json(&self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), DataError> {
        append(out, |out| dispatch!(self, schema => schema.to_json(payload, out)))
    }

    /// Calls `visit` with the index and the value of each wanted field of `payload`, at most once
    /// each and in any order. A field that it is not called for is null.
    ///
    /// Indexes are those of the [`columns`](Self::columns) of the payload's
    /// [message](Self::message_of). `wanted` has the same indexes; what lies beyond its end is not
    /// wanted. `scratch` is a buffer to reuse. After an error, discard the values.
    pub fn read_fields(
        &self,
        payload: &[u8],
        wanted: &[bool],
        scratch: &mut Vec<u8>,
        visit: &mut dyn FnMut(usize, Value<'_>),
    ) -> Result<(), DataError> {
        dispatch!(self, schema => schema.read_fields(payload, wanted, scratch, visit))
    }

    /// Appends the payload for a value in [JSON](crate#values-as-json), message indexes included.
    ///
    /// Avro's unions may also be tagged, as in `{"string":"x"}`, and its times may be numbers in
    /// the unit of the schema. A field that the schema does not allow is an error, and so is a value
    /// without a tag that fits two named types of a union equally well.
    pub fn encode(
        &self,
        message: MessageId,
        json: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        self.encode_typed(message, json, &Branches::default(), out)
    }

    /// Like [`encode`](Self::encode), for a value whose parts keep their types. It is an error if one would
    /// get another type, except for a number that Avro promotes exactly. In Protobuf, a type of the whole
    /// value replaces `message`.
    pub fn encode_typed(
        &self,
        message: MessageId,
        json: &[u8],
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        append(out, |out| match &self.0 {
            Format::Avro(schema) => schema.encode(json, avro::Dialect::Plain, known, out),
            Format::Json(schema) => schema.encode(json, out),
            Format::Protobuf(schema) => {
                let find = |name: &String| {
                    let lacking =
                        || format!("has the type {}, which the schema lacks", excerpt(name));
                    schema.find_message(name).ok_or_else(|| DataError::new(lacking()))
                };
                schema.encode(known.names.get("").map_or(Ok(message), find)?, json, known, out)
            }
        })
    }

    /// Like [`encode`](Self::encode), for the JSON that Confluent's REST Proxy takes. It differs
    /// only in Avro, where a string for bytes or a decimal has one character for each byte.
    pub fn encode_standard(
        &self,
        message: MessageId,
        json: &[u8],
        known: &Branches,
        out: &mut Vec<u8>,
    ) -> Result<(), DataError> {
        match &self.0 {
            Format::Avro(schema) => {
                append(out, |out| schema.encode(json, avro::Dialect::Standard, known, out))
            }
            Format::Json(_) | Format::Protobuf(_) => self.encode_typed(message, json, known, out),
        }
    }
}

/// Runs `write`, and removes what it has appended if it fails.
fn append(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let start = out.len();
    write(out).inspect_err(|_| out.truncate(start))
}
