//! A record as the console shows it: shortened, and as JSON if it has a schema.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::timeout;
use vltava_access::Access;
use vltava_access::schema_decoder::{Decoder, Encoded, NotDecoded, Side};
use vltava_access::schemas::{Listed, Schemas};
use vltava_node::partition::Partition;
use vltava_node::partition::committed::{hidden, open_transactions};
use vltava_protocol::ids::{Offset, TopicName};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::{Codec, Record, Records};
use vltava_storage::log::ReadError;
use vltava_storage::scan::PageCache;

/// The most bytes of a key or a header that are shown.
const SHORT_BYTES_MAX: usize = 1 << 10;
/// The most headers that are shown, and the most bytes of all of them.
const HEADERS_MAX: usize = 50;
const HEADERS_BYTES_MAX: usize = 8 << 10;
/// How long a query waits for the registry. After that, it asks for no more schemas.
const REGISTRY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A record for display.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordView {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
    pub time_ms: i64,
    pub key: Option<String>,
    /// If truncated, the part around the match. Invalid UTF-8 is replaced.
    pub value: Option<String>,
    /// The length of the whole value, as it is stored.
    pub value_bytes: usize,
    pub is_truncated: bool,
    /// The schemas with which the key and the value were decoded to JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_schema: Option<SchemaView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_schema: Option<SchemaView>,
    /// Why a key or a value that names a schema is not decoded, as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_decoded: Option<String>,
    pub headers: Vec<(String, String)>,
    pub codec: String,
    /// `aborted` or `undecided`, if that keeps the record from consumers with `read_committed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<String>,
}

/// A version of a subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchemaView {
    subject: String,
    version: i32,
    id: u32,
}

/// Decodes the records of one query, with the schemas that its caller may read. It waits for the registry, so
/// it must be used on a thread that may block.
#[derive(Default)]
pub(crate) struct Decoding {
    /// `None` if the cluster has no schemas.
    registry: Option<Schemas>,
    decoders: HashMap<TopicName, Decoder>,
    pub(crate) memory: BatchMemory,
    /// Whether the registry has not responded.
    pub(crate) is_unavailable: bool,
}

impl Decoding {
    pub(crate) fn new(access: &Access) -> Self {
        let registry = Some(access.schemas()).filter(Schemas::exists);
        Self { registry, memory: access.batch_memory(), ..Self::default() }
    }

    /// Whether a record has named a schema so far.
    pub(super) fn has_begun(&self) -> bool {
        !self.decoders.is_empty()
    }

    /// Whether one of the records in the payload of a batch may have a schema.
    pub(super) fn may_decode(&self, header: &BatchHeader, payload: &[u8]) -> bool {
        let names_schema = |record: Record<'_>| {
            [Side::Key, Side::Value].into_iter().any(|side| encoded(&record, side).is_some())
        };
        self.registry.is_some()
            && Records::new(payload, header.record_count).flatten().any(names_schema)
    }

    /// The record with its key and value as JSON, which is written to `buffers`. `None` if neither of them is
    /// decoded.
    pub(super) fn decoded<'a>(
        &mut self,
        topic: &TopicName,
        record: &Record<'a>,
        [key, value]: &'a mut [Vec<u8>; 2],
    ) -> Option<Record<'a>> {
        let mut decode = |side, json: &'a mut Vec<u8>| {
            self.decode(topic, &encoded(record, side)?, json)?.ok()?;
            Some(json.as_slice())
        };
        let (key, value) = (decode(Side::Key, key), decode(Side::Value, value));
        key.or(value)?;
        Some(Record { key: key.or(record.key), value: value.or(record.value), ..*record })
    }

    /// Replaces the content of `json`. `None` if the cluster has no schemas.
    fn decode(
        &mut self,
        topic: &TopicName,
        encoded: &Encoded<'_>,
        json: &mut Vec<u8>,
    ) -> Option<Result<&Listed, NotDecoded>> {
        let registry = self.registry.as_ref()?;
        let new = || Decoder::new(topic.as_str(), Vec::new());
        let decoder = self.decoders.entry(topic.clone()).or_insert_with(new);
        if !self.is_unavailable
            && let Some(missing) = decoder.missing(encoded)
        {
            let fetch =
                async { timeout(REGISTRY_TIMEOUT, registry.supply(decoder, missing)).await };
            self.is_unavailable = !matches!(Handle::current().block_on(fetch), Ok(Ok(())));
        }
        json.clear();
        Some(decoder.decode(encoded, json))
    }

    /// The view of a record. `excerpt` selects the part of the value that is shown.
    pub(crate) fn view(
        &mut self,
        partition: &Partition,
        header: &BatchHeader,
        record: &Record<'_>,
        excerpt: impl Fn(&[u8]) -> &[u8],
    ) -> RecordView {
        let topic = &partition.tp().topic;
        let mut problem = None;
        let mut decode = |side: Side| {
            let encoded = encoded(record, side)?;
            let mut json = Vec::new();
            match self.decode(topic, &encoded, &mut json)? {
                Ok(Listed { subject, version, id, .. }) => Some((
                    json,
                    SchemaView { subject: subject.clone(), version: *version, id: *id },
                )),
                Err(reason) => {
                    problem =
                        problem.take().or((!encoded.may_be_number()).then_some((side, reason)));
                    None
                }
            }
        };
        let (value_json, value_schema) = decode(Side::Value).unzip();
        let (key_json, key_schema) = decode(Side::Key).unzip();
        let value = value_json.as_deref().or(record.value);
        let shown = value.map(excerpt);
        let not_decoded = problem.map(|(side, reason)| match reason {
            NotDecoded::NotFetched(_) if self.is_unavailable => {
                format!("The {} is not decoded: the schema registry does not respond.", side.name())
            }
            reason => format!("The {} is not decoded: it {reason}.", side.name()),
        });
        let start = |bytes: &[u8], most: usize| text(&bytes[..bytes.len().min(most)]);
        let headers = record.headers.iter().take(HEADERS_MAX);
        let share = HEADERS_BYTES_MAX / (2 * record.headers.len().clamp(1, HEADERS_MAX));
        let short = |bytes: &[u8]| start(bytes, share.min(SHORT_BYTES_MAX));
        RecordView {
            topic: topic.to_string(),
            partition: partition.tp().partition.0,
            offset: header.offset_of(record.offset_delta).0,
            time_ms: time_of(header, record),
            key: key_json.as_deref().or(record.key).map(|key| start(key, SHORT_BYTES_MAX)),
            value: shown.map(text),
            value_bytes: record.value.map_or(0, <[u8]>::len),
            is_truncated: shown.map(<[u8]>::len) < value.map(<[u8]>::len),
            key_schema,
            value_schema,
            not_decoded,
            headers: headers
                .map(|it| (short(it.key), short(it.value.unwrap_or_default())))
                .collect(),
            codec: header.attributes.codec().map_or("", Codec::name).to_owned(),
            transaction: None,
        }
    }

    /// The record at an offset, with all of its value up to `value_bytes`. It waits for a download until
    /// `deadline`.
    pub(crate) fn record_at(
        &mut self,
        access: &Access,
        partition: &Partition,
        offset: Offset,
        value_bytes: usize,
        deadline: Instant,
    ) -> Result<RecordView, NoRecord> {
        let view = partition.view();
        // A larger read would also fail if only the header of the next batch were damaged.
        let chunk = access.read_tiers_blocking(partition, &view, deadline, |view| {
            view.chunk(offset..view.high_watermark, 1, PageCache::Bypass)
        });
        let chunk = chunk.inspect_err(|error| partition.on_read_error(error))?;
        let batch = chunk.batches().pop().ok_or(NoRecord::Absent)?;
        let header = batch.header;
        if header.attributes.is_control() {
            return Err(NoRecord::Absent);
        }
        let transaction = hidden(&batch, &open_transactions(partition, &view));
        let mut inflated = Vec::new();
        let payload = self.memory.payload(&header, &batch.bytes, &mut inflated);
        let payload = payload.map_err(|_| NoRecord::Unreadable)?;
        for record in Records::new(&payload, header.record_count) {
            let record = record.map_err(|_| NoRecord::Unreadable)?;
            if header.offset_of(record.offset_delta) == offset {
                let shown = self.view(partition, &header, &record, |value| {
                    &value[..value.len().min(value_bytes)]
                });
                return Ok(RecordView { transaction: transaction.map(str::to_owned), ..shown });
            }
        }
        Err(NoRecord::Absent)
    }
}

/// Why the record at an offset cannot be shown.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NoRecord {
    /// The record was deleted or never written.
    Absent,
    /// Its batch is damaged or not downloaded, or the disk has returned an error.
    Unreadable,
}

impl From<ReadError> for NoRecord {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::OffsetOutOfRange { .. } => Self::Absent,
            // The segment was deleted during the read.
            ReadError::Io(error) if error.kind() == ErrorKind::NotFound => Self::Absent,
            _ => Self::Unreadable,
        }
    }
}

fn encoded<'a>(record: &Record<'a>, side: Side) -> Option<Encoded<'a>> {
    let data = if side == Side::Key { record.key } else { record.value };
    Encoded::of(side, data?, record.headers.iter().map(|header| (header.key, header.value)))
}

pub(super) fn time_of(header: &BatchHeader, record: &Record<'_>) -> i64 {
    use vltava_protocol::record::TimestampType::LogAppendTime;
    if header.attributes.timestamp_type() == LogAppendTime {
        return header.max_timestamp.0;
    }
    header.timestamp_of(record.timestamp_delta).0
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
