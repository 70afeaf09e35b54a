//! Request frames: a big-endian `i32` length, then the header and the body.
//!
//! Sans-IO: the connection owns the socket and the buffer, and this module splits whole frames off the
//! buffer. Nothing is copied, so a frame and everything decoded from it keep the read buffer's allocation
//! alive. After an invalid frame the start of the next one is unknown, so the connection must be closed.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;

use crate::api::KnownApi;
use crate::record::varint::read_unsigned;

/// Default limit of a frame's length (`socket.request.max.bytes`).
pub const FRAME_BYTES_MAX: usize = 104_857_600;
/// Size of a frame's length prefix.
pub const FRAME_LENGTH_BYTES: usize = 4;

/// Why the bytes of a connection are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A length below zero.
    #[error("frame length {0} is negative")]
    Negative(i32),
    /// A frame without even an API key.
    #[error("frame is empty")]
    Zero,
    /// A length above the connection's limit.
    #[error("frame of {len} bytes exceeds the limit of {max}{}", language_of(*.len))]
    TooLarge {
        /// As on the wire.
        len: usize,
        /// The limit in force.
        max: usize,
    },
    /// A length above the limit of its API.
    #[error("request of api key {api_key} has {len} bytes, more than {max}")]
    TooLargeForApi {
        /// As on the wire.
        api_key: i16,
        /// As on the wire.
        len: usize,
        /// The API's limit.
        max: usize,
    },
}

/// What a client probably speaks whose first bytes were taken for this length.
fn language_of(len: usize) -> &'static str {
    match (len as u32).to_be_bytes() {
        [0x16, 0x03, ..] => ": the client speaks TLS, and this port does not",
        [b'G', b'E', b'T', b' '] | [b'P', b'O', b'S', b'T'] | [b'P', b'U', b'T', b' '] => {
            ": the client speaks HTTP, and this port Kafka's protocol"
        }
        _ => "",
    }
}

/// Splits frames off a connection's buffer.
#[derive(Clone, Copy, Debug)]
pub struct FrameDecoder {
    max_bytes: usize,
}

impl FrameDecoder {
    /// Creates a decoder that rejects frames longer than `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes }
    }

    /// Changes the limit, from the next frame on. It is small until the client is authenticated.
    pub fn set_max(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// Splits the first frame off `buf`, without its length prefix. Returns `None` while
    /// the frame is incomplete.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        let Some(len) = self.length(buf)? else { return Ok(None) };
        if buf.len() < FRAME_LENGTH_BYTES + len {
            return Ok(None);
        }
        buf.advance(FRAME_LENGTH_BYTES);
        Ok(Some(buf.split_to(len).freeze()))
    }

    /// Rejects the first frame if it is longer than `max_bytes` allows for its API. The check needs only
    /// the API key, not the rest of the frame.
    pub fn check_api(
        &self,
        buf: &BytesMut,
        max_bytes: impl FnOnce(i16) -> usize,
    ) -> Result<(), FrameError> {
        let Some(len) = self.length(buf)? else { return Ok(()) };
        let Some(api_key) = buf[FRAME_LENGTH_BYTES..].first_chunk() else { return Ok(()) };
        let api_key = i16::from_be_bytes(*api_key);
        let max = max_bytes(api_key);
        if len > max { Err(FrameError::TooLargeForApi { api_key, len, max }) } else { Ok(()) }
    }

    /// Returns how many bytes of the first frame are missing in `buf`, or of its length prefix while that
    /// is incomplete. Returns 0 if [`FrameDecoder::decode`] would return a frame or an error. The reader
    /// reserves this many bytes.
    pub fn missing(&self, buf: &BytesMut) -> usize {
        match self.length(buf) {
            Ok(Some(len)) => (FRAME_LENGTH_BYTES + len).saturating_sub(buf.len()),
            Ok(None) => FRAME_LENGTH_BYTES - buf.len(),
            Err(_) => 0,
        }
    }

    fn length(self, buf: &BytesMut) -> Result<Option<usize>, FrameError> {
        let Some(length) = buf.first_chunk::<FRAME_LENGTH_BYTES>() else { return Ok(None) };
        let length = i32::from_be_bytes(*length);
        match usize::try_from(length) {
            Err(_) => Err(FrameError::Negative(length)),
            Ok(0) => Err(FrameError::Zero),
            Ok(len) if len > self.max_bytes => {
                Err(FrameError::TooLarge { len, max: self.max_bytes })
            }
            Ok(len) => Ok(Some(len)),
        }
    }
}

/// A request header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// The API, always one that [`KnownApi::find`] returns.
    pub api_key: i16,
    /// A version that Kafka supports, but not necessarily one that we serve.
    pub api_version: i16,
    /// Repeated in the response.
    pub correlation_id: i32,
    /// A slice of the frame: copy it before keeping it.
    pub client_id: Option<StrBytes>,
}

/// Why a request header cannot be read. Kafka then closes the connection without a response, except for
/// an unsupported version of `ApiVersions`: it responds with error 35 in a body of version 0, so that the
/// client can retry with an older version (KIP-35).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    /// An API that Kafka does not have, or no longer has.
    #[error("request of unknown api key {api_key}, version {api_version}")]
    UnknownKey {
        /// As on the wire.
        api_key: i16,
        /// As on the wire.
        api_version: i16,
        /// As on the wire.
        correlation_id: i32,
    },
    /// A version that Kafka does not support, or no longer supports.
    #[error("request of api key {api_key} has unsupported version {api_version}")]
    UnsupportedVersion {
        /// As on the wire.
        api_key: i16,
        /// As on the wire.
        api_version: i16,
        /// As on the wire.
        correlation_id: i32,
    },
    /// The header is cut off, or the client id is not UTF-8.
    #[error("malformed request header")]
    Malformed,
}

const HEAD_BYTES_MIN: usize = 8;
/// Maximum number of tagged fields in a header.
const HEADER_TAGS_MAX: u32 = 1000;

/// Splits the header off `frame` and leaves the body. After an error, `frame` is unchanged.
pub fn parse_head(frame: &mut Bytes) -> Result<RequestHead, HeadError> {
    let Some(&[k0, k1, v0, v1, c0, c1, c2, c3]) = frame.first_chunk::<HEAD_BYTES_MIN>() else {
        return Err(HeadError::Malformed);
    };
    let api_key = i16::from_be_bytes([k0, k1]);
    let api_version = i16::from_be_bytes([v0, v1]);
    let correlation_id = i32::from_be_bytes([c0, c1, c2, c3]);
    let Some(api) = KnownApi::find(api_key) else {
        return Err(HeadError::UnknownKey { api_key, api_version, correlation_id });
    };
    if api_version < api.min || api_version > api.max {
        return Err(HeadError::UnsupportedVersion { api_key, api_version, correlation_id });
    }
    let (client_id, mut rest) = split_client_id(frame)?;
    if api.request_header_version(api_version) >= 2 {
        skip_tagged_fields(&mut rest).ok_or(HeadError::Malformed)?;
    }
    let header_bytes = frame.len() - rest.len();
    frame.advance(header_bytes);
    Ok(RequestHead { api_key, api_version, correlation_id, client_id })
}

fn split_client_id(frame: &Bytes) -> Result<(Option<StrBytes>, &[u8]), HeadError> {
    let rest = &frame[HEAD_BYTES_MIN..];
    let (length, rest) = rest.split_first_chunk::<2>().ok_or(HeadError::Malformed)?;
    let Ok(length) = usize::try_from(i16::from_be_bytes(*length)) else {
        return Ok((None, rest));
    };
    let (text, rest) = rest.split_at_checked(length).ok_or(HeadError::Malformed)?;
    let text = StrBytes::from_utf8(frame.slice_ref(text)).map_err(|_| HeadError::Malformed)?;
    Ok((Some(text), rest))
}

/// Skips the tagged fields. Kafka has not defined any for request headers yet, so a
/// large count is an error.
fn skip_tagged_fields(rest: &mut &[u8]) -> Option<()> {
    let count = read_unsigned(rest).filter(|count| *count <= HEADER_TAGS_MAX)?;
    for _ in 0..count {
        read_unsigned(rest)?;
        let length = read_unsigned(rest)?;
        *rest = rest.get(length as usize..)?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(bytes: &[u8]) -> BytesMut {
        BytesMut::from(bytes)
    }

    #[test]
    fn splits_frames_once_they_are_complete() {
        let mut decoder = FrameDecoder::new(100);
        let stream = [0, 0, 0, 2, b'a', b'b', 0, 0, 0, 1, b'c'];
        let mut buf = BytesMut::new();
        let mut frames = Vec::new();
        for (read, byte) in stream.into_iter().enumerate() {
            let missing = decoder.missing(&buf);
            assert!(missing > 0, "after {read}");
            buf.extend_from_slice(&[byte]);
            assert!(decoder.missing(&buf) < missing || buf.len() == 4, "after {read}");
            frames.extend(decoder.decode(&mut buf).unwrap());
        }
        assert_eq!(frames, [&b"ab"[..], b"c"]);
        assert!(buf.is_empty());
    }

    #[test]
    fn frames_share_the_buffer() {
        let mut buf = buffer(&[0, 0, 0, 1, 7, 0, 0, 0, 1, 8]);
        let start = buf.as_ptr();
        let mut decoder = FrameDecoder::new(100);
        let first = decoder.decode(&mut buf).unwrap().unwrap();
        assert_eq!(first.as_ptr(), start.wrapping_add(4));
        assert_eq!(decoder.decode(&mut buf).unwrap().unwrap(), [8][..]);
        assert_eq!(decoder.decode(&mut buf), Ok(None));
    }

    #[test]
    fn rejects_impossible_lengths() {
        let mut decoder = FrameDecoder::new(4);
        for (bytes, expected) in [
            ([0xff; 4], FrameError::Negative(-1)),
            ([0; 4], FrameError::Zero),
            ([0, 0, 0, 5], FrameError::TooLarge { len: 5, max: 4 }),
        ] {
            assert_eq!(decoder.missing(&buffer(&bytes)), 0);
            assert_eq!(decoder.decode(&mut buffer(&bytes)), Err(expected));
        }
        decoder.set_max(5);
        assert_eq!(decoder.decode(&mut buffer(&[0, 0, 0, 5])), Ok(None));
        assert_eq!(decoder.missing(&buffer(&[0, 0, 0, 5])), 5);
    }

    #[test]
    fn size_limit_applies_once_the_api_key_is_read() {
        let decoder = FrameDecoder::new(100);
        let max_bytes = |api_key| if api_key == 0 { usize::MAX } else { 10 };
        let rejected = FrameError::TooLargeForApi { api_key: 3, len: 90, max: 10 };
        for (bytes, expected) in [
            (&[0, 0, 0, 90][..], Ok(())),
            (&[0, 0, 0, 90, 0], Ok(())),
            (&[0, 0, 0, 90, 0, 3], Err(rejected)),
            (&[0, 0, 0, 10, 0, 3], Ok(())),
            (&[0, 0, 0, 90, 0, 0], Ok(())),
            (&[0, 0, 0, 101], Err(FrameError::TooLarge { len: 101, max: 100 })),
        ] {
            assert_eq!(decoder.check_api(&buffer(bytes), max_bytes), expected, "{bytes:?}");
        }
    }

    fn head(bytes: &[u8]) -> Result<(RequestHead, Vec<u8>), HeadError> {
        let mut frame = Bytes::copy_from_slice(bytes);
        parse_head(&mut frame).map(|head| (head, frame.to_vec()))
    }

    #[test]
    fn reads_both_headers() {
        // Metadata v1 is not flexible, v9 is; both with client id "c" and body 0x55.
        for (bytes, version) in [
            (&[0, 3, 0, 1, 0, 0, 0, 9, 0, 1, b'c', 0x55][..], 1),
            (&[0, 3, 0, 9, 0, 0, 0, 9, 0, 1, b'c', 0, 0x55], 9),
            (&[0, 3, 0, 9, 0, 0, 0, 9, 0, 1, b'c', 2, 0, 1, 7, 9, 0, 0x55], 9),
        ] {
            let client_id = Some(StrBytes::from_static_str("c"));
            let expected =
                RequestHead { api_key: 3, api_version: version, correlation_id: 9, client_id };
            assert_eq!(head(bytes), Ok((expected, vec![0x55])));
        }
        let anonymous = head(&[0, 3, 0, 1, 0, 0, 0, 9, 0xff, 0xff]).unwrap();
        assert_eq!(anonymous.0.client_id, None);
    }

    #[test]
    fn rejected_requests_keep_their_correlation_id() {
        assert_eq!(
            head(&[0, 18, 0, 99, 0, 0, 0, 9]),
            Err(HeadError::UnsupportedVersion { api_key: 18, api_version: 99, correlation_id: 9 })
        );
        assert_eq!(
            head(&[0, 0, 0, 2, 0, 0, 0, 9]),
            Err(HeadError::UnsupportedVersion { api_key: 0, api_version: 2, correlation_id: 9 })
        );
        assert_eq!(
            head(&[0, 4, 0, 1, 0, 0, 0, 9]),
            Err(HeadError::UnknownKey { api_key: 4, api_version: 1, correlation_id: 9 })
        );
        for bytes in [
            &[0, 3, 0, 1, 0, 0, 0][..],
            &[0, 3, 0, 1, 0, 0, 0, 9, 0],
            &[0, 3, 0, 1, 0, 0, 0, 9, 0, 2, b'c'],
            &[0, 3, 0, 1, 0, 0, 0, 9, 0, 1, 0xff],
            &[0, 3, 0, 9, 0, 0, 0, 9, 0, 0],
            &[0, 3, 0, 9, 0, 0, 0, 9, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f],
            &[0, 3, 0, 9, 0, 0, 0, 9, 0, 0, 1, 0, 0xff, 0xff, 0xff, 0xff, 0x0f],
        ] {
            assert_eq!(head(bytes), Err(HeadError::Malformed), "{bytes:?}");
        }
    }
}
