//! Writes the response with the records of a read.
//!
//! The size of the batches does not limit the response, because they may be compressed. So they are
//! decompressed one at a time, and only until the page is full.

use std::borrow::Cow;
use std::io::{self, Write};

use serde::{Serialize, Serializer};
use vltava_access::read::{LOG_BYTES_MAX, RecordsRead};
use vltava_access::schema_decoder::{Decoder, Encoded, Side};
use vltava_access::schemas::SchemaKey;
use vltava_metadata::time;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::plain::lost_offsets;
use vltava_protocol::record::record::{Headers, PayloadError};
use vltava_protocol::record::{Codec, Record, Records};

use crate::rest::json::{Shown, base64};

/// A page ends with the record that makes it this long.
pub(super) const PAGE_BYTES: usize = 3 * LOG_BYTES_MAX;
/// A record that would make a page longer than this is not sent.
const PAGE_BYTES_MAX: usize = 32 << 20;
/// A page ends before a record that needs more schemas than this: each one decompresses a batch again.
const LOOKUPS_MAX: usize = 16;

/// A response that is being written.
pub(super) struct Page {
    found: RecordsRead,
    limit: usize,
    pub(super) decoder: Option<Decoder>,
    /// The size of the batches that were decompressed for it.
    pub(super) inflated_bytes: usize,
    memory: BatchMemory,
    text: Text,
    /// The records before it are written.
    next: Offset,
    count: usize,
    lookups: usize,
}

/// A schema, and the subject to find it by.
type Missing = (SchemaKey, String);

/// Why there is no page.
#[derive(Debug, thiserror::Error)]
pub(super) enum PageError {
    #[error(transparent)]
    Payload(#[from] PayloadError),
    #[error(
        "the record at offset {0} exceeds {PAGE_BYTES_MAX} bytes as JSON: read it with a Kafka \
         client, and continue with the next offset"
    )]
    TooLarge(Offset),
}

/// The text of a page. A write fails at [`PAGE_BYTES_MAX`].
struct Text(Vec<u8>);

#[derive(Serialize)]
struct RecordJson<'a> {
    offset: i64,
    timestamp: String,
    key: Option<Shown<'a>>,
    value: Option<Shown<'a>>,
    #[serde(serialize_with = "serialize_headers")]
    headers: Headers<'a>,
}

#[derive(Serialize)]
struct HeaderJson<'a> {
    name: Cow<'a, str>,
    value: Option<String>,
}

impl Page {
    /// A page for the first records of a read, at most `limit`. Without a decoder, schemas are ignored.
    pub(super) fn new(
        found: RecordsRead,
        limit: usize,
        decoder: Option<Decoder>,
        memory: BatchMemory,
    ) -> Self {
        let text = Text(br#"{"records":["#.to_vec());
        let next = Offset(found.from);
        Self { found, limit, decoder, inflated_bytes: 0, memory, text, next, count: 0, lookups: 0 }
    }

    /// Writes records until the page is complete. If it returns a schema instead, call it again once the
    /// decoder has that.
    pub(super) fn write(&mut self) -> Result<Option<Missing>, PageError> {
        let mut inflated = Vec::new();
        let batches = self.found.batches.clone();
        for (header, batch) in batches.iter().flat_map(|it| split_batches(it).map_while(Result::ok))
        {
            if !header.attributes.is_control() && header.end_offset() > self.next {
                let payload = self.memory.payload(&header, &batch, &mut inflated);
                let payload = payload.map_err(PayloadError::from)?;
                if header.attributes.codec() != Some(Codec::None) {
                    self.inflated_bytes += payload.len();
                }
                for record in Records::new(&payload, header.record_count) {
                    let record = record.map_err(PayloadError::from)?;
                    let offset = header.offset_of(record.offset_delta);
                    let length = self.text.0.len();
                    if offset < self.next {
                        continue;
                    }
                    self.next = offset;
                    if self.count == self.limit || length >= PAGE_BYTES {
                        return Ok(None);
                    }
                    if let Some(missing) = self.missing(&record) {
                        self.lookups += 1;
                        return Ok((self.lookups <= LOOKUPS_MAX).then_some(missing));
                    }
                    if self.write_record(&header, &record).is_err() {
                        self.text.0.truncate(length);
                        return if self.count == 0 {
                            Err(PageError::TooLarge(offset))
                        } else {
                            Ok(None)
                        };
                    }
                    self.count += 1;
                }
            }
            // Compaction may have removed the last records of a batch, so the end offset of the batch counts.
            self.next = self.next.max(header.end_offset());
        }
        Ok(None)
    }

    /// The response.
    pub(super) fn finish(self) -> Vec<u8> {
        let Self { found, text: Text(mut text), next, .. } = self;
        let RecordsRead { log_start_offset: start, readable_end: end, .. } = found;
        let lost = lost_offsets(&found.batches).map_or_else(String::new, |lost| {
            format!(r#","lost_offsets":{{"first":{},"last":{}}}"#, lost.start, lost.end.previous())
        });
        let rest = format!(
            r#"],"next_offset":{next},"log_start_offset":{start},"high_watermark":{end}{lost}}}"#
        );
        text.extend_from_slice(rest.as_bytes());
        text
    }

    fn missing(&self, record: &Record<'_>) -> Option<Missing> {
        let decoder = self.decoder.as_ref()?;
        let mut sides = [(Side::Key, record.key), (Side::Value, record.value)].into_iter();
        sides.find_map(|(side, data)| decoder.missing(&encoded(record, side, data?)?))
    }

    fn write_record(&mut self, header: &BatchHeader, record: &Record<'_>) -> io::Result<()> {
        // Before anything is copied for base64.
        let bytes =
            [record.key, record.value].into_iter().flatten().map(<[u8]>::len).sum::<usize>();
        self.text.check(bytes + record.headers.bytes())?;
        if self.count > 0 {
            self.text.write_all(b",")?;
        }
        let (mut key, mut value) = (Vec::new(), Vec::new());
        let sides = [(Side::Key, record.key, &mut key), (Side::Value, record.value, &mut value)];
        let [key, value] = sides.map(|(side, data, json)| {
            let data = data?;
            let decoding =
                self.decoder.as_mut().and_then(|it| Some((it, encoded(record, side, data)?)));
            Some(match decoding {
                Some((decoder, encoded)) => Shown::decoded(data, &encoded, decoder, json),
                None => Shown::of(data),
            })
        });
        let json = RecordJson {
            offset: header.offset_of(record.offset_delta).0,
            timestamp: time::show(header.timestamp_of(record.timestamp_delta)),
            key,
            value,
            headers: record.headers,
        };
        Ok(serde_json::to_writer(&mut self.text, &json)?)
    }
}

fn encoded<'a>(record: &Record<'a>, side: Side, data: &'a [u8]) -> Option<Encoded<'a>> {
    Encoded::of(side, data, record.headers.iter().map(|header| (header.key, header.value)))
}

fn serialize_headers<S: Serializer>(headers: &Headers<'_>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(headers.iter().map(|header| HeaderJson {
        name: String::from_utf8_lossy(header.key),
        value: header.value.map(base64),
    }))
}

impl Text {
    /// Fails if there is no room for so many more bytes.
    fn check(&self, bytes: usize) -> io::Result<()> {
        let fits = self.0.len() + bytes <= PAGE_BYTES_MAX;
        if fits { Ok(()) } else { Err(io::ErrorKind::FileTooLarge.into()) }
    }
}

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check(bytes.len())?;
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use vltava_access::schemas::RegistryError;
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{BatchBuilder, BatchFields, Header};

    use super::*;

    /// A read from offset `from`, with a compressed batch for each list of values.
    fn read(from: i64, batches: &[&[&[u8]]]) -> RecordsRead {
        let mut end = 0;
        let batch = |values: &&[&[u8]]| {
            let mut builder = BatchBuilder::new(Codec::Zstd, None);
            for value in *values {
                let header = Header { key: b"h", value: Some(b"hi") };
                builder.append(Timestamp(0), None, Some(value), &[header]);
            }
            let fields = BatchFields { base_offset: Offset(end), ..BatchFields::default() };
            end += values.len() as i64;
            builder.build(&fields).unwrap()
        };
        let batches = batches.iter().map(batch).collect();
        let readable_end = end;
        RecordsRead {
            from,
            log_start_offset: 0,
            readable_end,
            is_out_of_range: false,
            batches,
            compacted_end: None,
        }
    }

    /// The page, if the registry has no schema.
    fn write(found: &RecordsRead, limit: usize) -> Result<Vec<u8>, PageError> {
        let decoder = Some(Decoder::new("t", Vec::new()));
        let mut page = Page::new(found.clone(), limit, decoder, BatchMemory::default());
        while let Some((key, _)) = page.write()? {
            let unknown = RegistryError::IdNotFound(key.to_string());
            page.decoder.as_mut().unwrap().insert(key, Err(unknown));
        }
        Ok(page.finish())
    }

    /// The number of records in a page, and its next offset.
    fn extent(found: &RecordsRead, limit: usize) -> (usize, i64) {
        let page: Value = serde_json::from_slice(&write(found, limit).unwrap()).unwrap();
        (page["records"].as_array().unwrap().len(), page["next_offset"].as_i64().unwrap())
    }

    #[test]
    fn next_offset_follows_the_last_record() {
        let found = read(1, &[&[b"0", b"{}"], &[b"2"]]);
        assert_eq!((extent(&found, 1), extent(&found, 2)), ((1, 2), (2, 3)));
        let record = r#"{"offset":1,"timestamp":"1970-01-01T00:00:00.000Z","key":null,"value":{"type":"JSON","data":{}},"headers":[{"name":"h","value":"aGk="}]}"#;
        let page = format!(
            r#"{{"records":[{record}],"next_offset":2,"log_start_offset":0,"high_watermark":3}}"#
        );
        assert_eq!(String::from_utf8(write(&found, 1).unwrap()).unwrap(), page);
    }

    #[test]
    fn page_continues_after_each_lookup_and_ends_after_many() {
        let values: Vec<_> = (0..40).map(|id| vltava_schemas::wire::prefix(id / 2)).collect();
        let values: Vec<_> = values.iter().map(|value| &value[..]).collect();
        let found = read(0, &[&values[..7], &values[7..]]);
        assert_eq!(extent(&found, 100), (2 * LOOKUPS_MAX, 2 * LOOKUPS_MAX as i64));
        assert_eq!(extent(&RecordsRead { from: 32, ..found }, 100), (8, 40));
    }

    #[test]
    fn page_of_highly_compressed_batches_ends_when_it_is_full() {
        let value = vec![b'x'; PAGE_BYTES / 2];
        assert_eq!(extent(&read(0, &[&[&value[..]][..]; 8]), 100), (2, 2));
    }

    #[test]
    fn record_that_is_too_large_ends_a_page_and_is_an_error_at_its_start() {
        let large = vec![b'x'; PAGE_BYTES_MAX];
        let found = read(0, &[&[b"0"], &[&large]]);
        assert_eq!(extent(&found, 100), (1, 1));
        let error = write(&RecordsRead { from: 1, ..found }, 100).unwrap_err();
        assert!(matches!(error, PageError::TooLarge(Offset(1))), "{error}");
    }
}
