//! Finds the schema that a key or a value names. All readers use this: tasks, queries, commands and HTTP.
//!
//! An id can mean another schema in each context of the registry. So it is always looked up together with the
//! [subject](Encoded::subject) of its record.

use vltava_protocol::ids::TopicName;
use vltava_protocol::record::record::Headers;
use vltava_schemas::wire::{self, KEY_HEADER, SchemaKey, VALUE_HEADER};

/// The header that names the input record, as `topic/partition/offset`.
pub const ORIGIN_HEADER: &str = "vltava.origin";
/// The header in which a dead letter of a share group names its topic (KIP-1191).
const SHARE_ORIGIN_HEADER: &str = "__dlq.errors.topic";

/// The part of a record that a schema describes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Side {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Side {
    /// `key` or `value`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The header that may name its schema.
    pub fn header(self) -> &'static str {
        match self {
            Self::Key => KEY_HEADER,
            Self::Value => VALUE_HEADER,
        }
    }

    /// The subject that serializers use by default, such as `orders-value`.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }
}

/// A key or a value that seems to name a schema.
#[derive(Clone, Copy, Debug)]
pub struct Encoded<'a> {
    side: Side,
    key: SchemaKey,
    data: &'a [u8],
    header: Option<&'a [u8]>,
    /// The topic that a dead letter comes from.
    origin: Option<&'a str>,
}

impl<'a> Encoded<'a> {
    /// `None` unless `data` or one of the record's `headers` has the id of a schema.
    pub fn of(
        side: Side,
        data: &'a [u8],
        headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Option<Self> {
        let own = side.header();
        let (mut header, mut origin) = (None, None);
        for (name, value) in headers {
            if name == own.as_bytes() {
                header = value;
            } else if name == ORIGIN_HEADER.as_bytes() || name == SHARE_ORIGIN_HEADER.as_bytes() {
                origin = value.and_then(|it| std::str::from_utf8(it).ok()?.split('/').next());
            }
        }
        let key = match header {
            Some(header) => wire::split_header(header).ok()?.0,
            None => SchemaKey::Id(wire::split_prefix(data).ok()?.0),
        };
        let origin = origin.filter(|topic| TopicName::validate(topic).is_ok());
        Some(Self { side, key, data, header, origin })
    }

    /// Like [`Self::of`], with the headers as a batch has them.
    pub fn in_batch(side: Side, data: &'a [u8], headers: Headers<'a>) -> Option<Self> {
        Self::of(side, data, headers.iter().map(|header| (header.key, header.value)))
    }

    /// The part of its record that it is.
    pub fn side(&self) -> Side {
        self.side
    }

    /// The topic for which it was written, if it is read from `topic`. They differ for a dead letter.
    pub fn written_for<'t>(&'t self, topic: &'t str) -> &'t str {
        self.origin.unwrap_or(topic)
    }

    /// The subject that selects the context of its schema, if it is read from `topic`.
    pub fn subject(&self, topic: &str) -> String {
        self.side.subject(self.written_for(topic))
    }

    /// What its schema describes. `scratch` is a buffer to reuse.
    pub fn payload<'s>(&self, scratch: &'s mut Vec<u8>) -> &'s [u8]
    where
        'a: 's,
    {
        wire::split(self.data, self.header, scratch).expect("it was split before").1
    }

    /// The schema that it names.
    pub fn key(&self) -> SchemaKey {
        self.key
    }

    /// Whether it is as likely a number of 64 bits.
    pub fn may_be_number(&self) -> bool {
        self.header.is_none() && self.data.len() == size_of::<u64>()
    }
}
