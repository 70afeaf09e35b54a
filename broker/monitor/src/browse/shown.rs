//! A record on the page of its topic.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::{Record, TimestampType};

use crate::search::RecordView;

/// The most bytes that are shown in hexadecimal: of a key or a header, and of a value.
const SHORT_HEX_BYTES_MAX: usize = 64;
const VALUE_HEX_BYTES_MAX: usize = 16 << 10;

/// The view of a search, and what its texts cannot show.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShownRecord {
    #[serde(flatten)]
    pub view: RecordView,
    /// Whether the broker has set the timestamp.
    is_append_time: bool,
    /// `None` if it is null.
    stored_key: Option<Stored>,
    stored_value: Option<Stored>,
    /// One for each header of the view.
    stored_headers: Vec<Option<Stored>>,
    /// The view may have fewer.
    header_count: usize,
}

/// A key, a value or the value of a header, as it is in the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Stored {
    bytes: usize,
    /// Its beginning, if it is neither text nor decoded.
    hex: Option<String>,
}

impl ShownRecord {
    pub(super) fn new(
        view: RecordView,
        header: &BatchHeader,
        record: &Record<'_>,
        value_bytes: usize,
    ) -> Self {
        let key_hex = view.key_schema.is_none().then_some(SHORT_HEX_BYTES_MAX);
        let value_hex = view.value_schema.is_none().then_some(value_bytes.min(VALUE_HEX_BYTES_MAX));
        let short = |bytes| Stored::of(bytes, Some(SHORT_HEX_BYTES_MAX));
        let headers = record.headers.iter().take(view.headers.len());
        Self {
            is_append_time: header.attributes.timestamp_type() == TimestampType::LogAppendTime,
            stored_key: record.key.map(|key| Stored::of(key, key_hex)),
            stored_value: record.value.map(|value| Stored::of(value, value_hex)),
            stored_headers: headers.map(|header| header.value.map(short)).collect(),
            header_count: record.headers.len(),
            view,
        }
    }
}

impl Stored {
    /// `hex_bytes_max` is `None` if it is decoded.
    fn of(bytes: &[u8], hex_bytes_max: Option<usize>) -> Self {
        let hex = hex_bytes_max.filter(|_| !is_text(bytes)).map(|most| {
            bytes.iter().take(most).fold(String::new(), |mut hex, byte| {
                write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
                hex
            })
        });
        Self { bytes: bytes.len(), hex }
    }
}

/// A small number is valid UTF-8, too, but has control characters.
fn is_text(bytes: &[u8]) -> bool {
    let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    !bytes.iter().any(is_control) && str::from_utf8(bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binary_data_is_shown_in_hexadecimal() {
        for (bytes, hex) in [
            ("řeka\r\n\t".as_bytes(), None),
            (b"", None),
            (b"\0\0\0\x07", Some("000000")),
            (b"a\xff", Some("61ff")),
        ] {
            assert_eq!(Stored::of(bytes, Some(3)).hex.as_deref(), hex);
            assert_eq!(Stored::of(bytes, None), Stored { bytes: bytes.len(), hex: None });
        }
    }
}
