//! Writes the response with the records of a read.
//!
//! The size of the batches does not limit the response, because they may be compressed. So they are
//! decompressed one at a time, and only until the page is full.

use std::borrow::Cow;
use std::io::{self, Write};

use serde::{Serialize, Serializer};
use vltava_metadata::time;
use vltava_node::access::read::{LOG_BYTES_MAX, RecordsRead};
use vltava_protocol::ids::Offset;
use vltava_protocol::record::Record;
use vltava_protocol::record::batch::{BatchHeader, split_batches};
use vltava_protocol::record::record::{Headers, PayloadError};

use crate::rest::json::{Shown, base64};

/// A page ends with the record that makes it this long.
pub(super) const PAGE_BYTES: usize = 3 * LOG_BYTES_MAX;
/// A record that would make a page longer than this is not sent.
const PAGE_BYTES_MAX: usize = 32 << 20;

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

/// The response with the first records of a read, at most `limit`.
pub(super) fn write(found: &RecordsRead, limit: usize) -> Result<Vec<u8>, PageError> {
    let mut text = Text(br#"{"records":["#.to_vec());
    let next = write_records(&mut text, found, limit)?;
    let RecordsRead { log_start_offset: start, high_watermark: end, .. } = found;
    let rest =
        format!(r#"],"next_offset":{next},"log_start_offset":{start},"high_watermark":{end}}}"#);
    text.0.extend_from_slice(rest.as_bytes());
    Ok(text.0)
}

/// Returns the offset at which the next page begins.
fn write_records(text: &mut Text, found: &RecordsRead, limit: usize) -> Result<Offset, PageError> {
    let (mut next, mut count, mut inflated) = (Offset(found.from), 0, Vec::new());
    let batches = found.batches.iter().flat_map(|it| split_batches(it).map_while(Result::ok));
    for (header, batch) in batches {
        if !header.attributes.is_control() {
            for record in header.records(&batch, &mut inflated).map_err(PayloadError::from)? {
                let record = record.map_err(PayloadError::from)?;
                let (offset, length) = (header.offset_of(record.offset_delta), text.0.len());
                if offset < next {
                    continue;
                }
                if count == limit || length >= PAGE_BYTES {
                    return Ok(offset);
                }
                if write_record(text, &header, &record, count == 0).is_err() {
                    text.0.truncate(length);
                    return if count == 0 { Err(PageError::TooLarge(offset)) } else { Ok(offset) };
                }
                count += 1;
            }
        }
        // Compaction may have removed the last records of a batch, so the end offset of the batch counts.
        next = next.max(header.end_offset());
    }
    Ok(next)
}

fn write_record(
    text: &mut Text,
    header: &BatchHeader,
    record: &Record<'_>,
    is_first: bool,
) -> io::Result<()> {
    // Before anything is copied for base64.
    let bytes = [record.key, record.value].into_iter().flatten().map(<[u8]>::len).sum::<usize>();
    text.check(bytes + record.headers.bytes())?;
    if !is_first {
        text.write_all(b",")?;
    }
    let json = RecordJson {
        offset: header.offset_of(record.offset_delta).0,
        timestamp: time::show(header.timestamp_of(record.timestamp_delta)),
        key: record.key.map(Shown::of),
        value: record.value.map(Shown::of),
        headers: record.headers,
    };
    Ok(serde_json::to_writer(text, &json)?)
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
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header};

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
        let high_watermark = end;
        RecordsRead { from, log_start_offset: 0, high_watermark, is_out_of_range: false, batches }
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
