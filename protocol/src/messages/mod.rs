//! Requests and responses: the types of the `kafka-protocol` crate, and how they are decoded and encoded.
//!
//! The exception is [`FetchResponse`], which is our own so that records are not copied. Decoding does not
//! copy either: the strings and records of a request are slices of its frame and keep it alive. Copy
//! whatever outlives the request. Only the messages of [`streams`], which are also ours, own their strings.
//!
//! `kafka-protocol` reserves memory for all elements of an array before it reads them, and only checks that
//! the frame has one byte for each. So a hostile count reserves many times the size of its frame.
//! The program must therefore use an allocator that reserves without committing (mimalloc): with the system
//! allocator, one large request can abort the process.

pub mod admin;
pub mod by_topic_id;
pub mod extensions;
pub mod fetch;
mod flexible;
mod metered;
pub mod produce;
pub mod share;
pub mod streams;
mod structures;
mod throttle;

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::buf::ByteBuf;

use self::metered::{Metered, VALUES_MAX};
use crate::frame::FRAME_LENGTH_BYTES;
use crate::ids;

// These two shadow types of `kafka-protocol`: our keys come from our table, and records are not copied.
pub use crate::api::ApiKey;
pub use fetch::FetchResponse;
pub use kafka_protocol::messages::*;
pub use kafka_protocol::protocol::{
    Decodable, Encodable, HeaderVersion, Message, Request, StrBytes, VersionRange,
};

/// Why the body of a request cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("malformed request body of version {version}: {reason}")]
pub struct DecodeError {
    /// The version used for decoding.
    pub version: i16,
    reason: String,
}

/// Why a response cannot be encoded: a field is set that the version does not have, or a part is too long
/// for its length field. This is always a bug of ours, never the client's fault.
#[derive(Debug, thiserror::Error)]
#[error("response of {api_key:?} version {version} cannot be encoded: {reason}")]
pub struct EncodeError {
    /// Which API.
    pub api_key: ApiKey,
    /// The version used for encoding.
    pub version: i16,
    reason: String,
}

/// What is wrong with a body.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(Cow<'static, str>);

impl Malformed {
    const fn of(reason: &'static str) -> Self {
        Self(Cow::Borrowed(reason))
    }
}

/// A request body: a type of `kafka-protocol`, or one of ours that reads some versions by hand.
pub trait RequestBody: Sized {
    /// The newest version that it can read.
    const NEWEST_VERSION: i16;

    /// Reads the body without any limit. For bytes from a client, use [`decode_request`].
    fn read(body: &mut impl ByteBuf, version: i16) -> Result<Self, Malformed>;
}

impl<R: Decodable + Message> RequestBody for R {
    const NEWEST_VERSION: i16 = R::VERSIONS.max;

    fn read(body: &mut impl ByteBuf, version: i16) -> Result<Self, Malformed> {
        flexible::generated(body, version)
    }
}

/// Decodes the body of a request, after [`parse_head`](crate::frame::parse_head) has
/// split the header off `frame`. It fails if the body has too many values.
///
/// Bytes after the body are ignored, as in Kafka 4.3 (`RequestContext.parseRequest`).
pub fn decode_request<R: RequestBody>(frame: Bytes, version: i16) -> Result<R, DecodeError> {
    let mut body = Metered::new(frame);
    R::read(&mut body, version).map_err(|error| {
        let reason = if body.is_exhausted() {
            format!("it has more than {VALUES_MAX} values")
        } else {
            error.to_string()
        };
        DecodeError { version, reason }
    })
}

/// A part of a response: bytes in memory or, in other implementations, a range of a file.
pub trait ResponsePart: Clone + From<Bytes> {
    /// Length in bytes.
    fn bytes(&self) -> usize;

    /// The bytes, if they are in memory.
    fn in_memory(&self) -> Option<&Bytes>;
}

impl ResponsePart for Bytes {
    fn bytes(&self) -> usize {
        self.len()
    }

    fn in_memory(&self) -> Option<&Bytes> {
        Some(self)
    }
}

/// An encoded response: parts to write to the socket in order, in one vectored write if possible. The
/// first part starts with the frame length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResponseFrame<P = Bytes> {
    parts: Vec<P>,
}

impl<P: ResponsePart> ResponseFrame<P> {
    /// Creates a frame from its parts. The first part must start with the frame length.
    pub(crate) fn new(parts: Vec<P>) -> Self {
        Self { parts }
    }

    /// The parts in order; none is empty.
    pub fn parts(&self) -> &[P] {
        &self.parts
    }

    /// The parts in order; none is empty.
    pub fn into_parts(self) -> Vec<P> {
        self.parts
    }

    /// Total length of all parts.
    pub fn bytes(&self) -> usize {
        self.parts.iter().map(P::bytes).sum()
    }
}

impl ResponseFrame {
    /// Creates a frame with a SASL token and no header, as before KIP-152.
    pub fn of_token(token: &[u8]) -> Self {
        let mut frame = BytesMut::with_capacity(FRAME_LENGTH_BYTES + token.len());
        frame.put_u32(token.len() as u32);
        frame.put_slice(token);
        Self::new(vec![frame.freeze()])
    }

    /// Returns the same response with another correlation id.
    #[must_use]
    pub fn with_correlation_id(&self, correlation_id: i32) -> Self {
        const HEAD_BYTES: usize = FRAME_LENGTH_BYTES + size_of::<i32>();
        let (first, rest) = self.parts.split_first().expect("a frame has its length");
        let mut head = BytesMut::with_capacity(HEAD_BYTES);
        head.put_slice(&first[..FRAME_LENGTH_BYTES]);
        head.put_i32(correlation_id);
        let shared = [head.freeze(), first.slice(HEAD_BYTES..)];
        Self::new(shared.into_iter().chain(rest.iter().cloned()).collect())
    }

    /// Converts the frame to another type of part.
    pub fn into_frame_of<P: ResponsePart>(self) -> ResponseFrame<P> {
        ResponseFrame::new(self.parts.into_iter().map(P::from).collect())
    }
}

/// Encodes a response with its header and frame length.
pub fn encode_response<R: Encodable + HeaderVersion>(
    correlation_id: i32,
    api_key: ApiKey,
    version: i16,
    response: &R,
) -> Result<ResponseFrame, EncodeError> {
    let failed = |reason: String| EncodeError { api_key, version, reason };
    let header_version = R::header_version(version);
    let body_bytes = response.compute_size(version).map_err(|error| failed(error.to_string()))?;
    let mut frame = BytesMut::with_capacity(RESPONSE_HEAD_BYTES_MAX + body_bytes);
    put_response_head(&mut frame, correlation_id, header_version);
    response.encode(&mut frame, version).map_err(|error| failed(error.to_string()))?;
    let length = i32::try_from(frame.len() - FRAME_LENGTH_BYTES)
        .map_err(|_| failed(format!("{} bytes are too many", frame.len())))?;
    frame[..FRAME_LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(ResponseFrame::new(vec![frame.freeze()]))
}

/// Frame length, correlation id and an empty set of tagged fields.
const RESPONSE_HEAD_BYTES_MAX: usize = 9;

/// Appends a placeholder for the frame length, and the response header.
fn put_response_head(frame: &mut BytesMut, correlation_id: i32, header_version: i16) {
    frame.put_i32(0);
    frame.put_i32(correlation_id);
    if header_version >= 1 {
        frame.put_u8(0);
    }
}

impl From<&ids::TopicName> for TopicName {
    fn from(name: &ids::TopicName) -> Self {
        Self(StrBytes::from_string(name.as_str().to_owned()))
    }
}

impl From<&TopicName> for ids::TopicName {
    /// Copies the text, so that the name does not keep its request's frame alive.
    fn from(name: &TopicName) -> Self {
        Self::new(&name.0)
    }
}

impl From<ids::NodeId> for BrokerId {
    fn from(node: ids::NodeId) -> Self {
        Self(node.0)
    }
}

impl From<ids::ProducerId> for ProducerId {
    fn from(producer_id: ids::ProducerId) -> Self {
        Self(producer_id.0)
    }
}

impl From<ProducerId> for ids::ProducerId {
    fn from(producer_id: ProducerId) -> Self {
        Self(producer_id.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_carry_length_and_header() {
        let response = HeartbeatResponse::default();
        for (version, expected) in [
            (0, &[0, 0, 0, 6, 0, 0, 0, 7, 0, 0][..]),
            (1, &[0, 0, 0, 10, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0]),
            (4, &[0, 0, 0, 12, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            let frame = encode_response(7, ApiKey::Heartbeat, version, &response).unwrap();
            assert_eq!(frame.parts(), [Bytes::from_static(expected)], "v{version}");
            assert_eq!(frame.bytes(), expected.len());
        }
    }

    #[test]
    fn the_response_to_api_versions_has_the_oldest_header() {
        let response = ApiVersionsResponse::default().with_error_code(35);
        let frame = encode_response(7, ApiKey::ApiVersions, 0, &response).unwrap();
        assert_eq!(frame.parts(), [&[0, 0, 0, 10, 0, 0, 0, 7, 0, 35, 0, 0, 0, 0][..]]);
        let frame = encode_response(7, ApiKey::ApiVersions, 3, &response).unwrap();
        assert_eq!(frame.parts()[0][8..10], [0, 35]);
    }

    #[test]
    fn requests_borrow_from_their_frame() {
        let frame = Bytes::from_static(&[0, 1, b'g', 0, 0, 0, 5, 0, 1, b'm', 0xee]);
        let request: HeartbeatRequest = decode_request(frame.clone(), 0).unwrap();
        assert_eq!((request.group_id.as_str(), request.generation_id), ("g", 5));
        assert_eq!(request.group_id.0.as_ptr(), frame[2..].as_ptr());
        assert!(decode_request::<HeartbeatRequest>(frame.slice(..9), 0).is_err());
        assert!(decode_request::<HeartbeatRequest>(frame, 99).is_err());
    }

    #[test]
    fn a_field_of_another_version_is_an_error() {
        let response = fetch_response::FetchResponse::default().with_session_id(1);
        let error = encode_response(1, ApiKey::Fetch, 4, &response).unwrap_err();
        assert_eq!((error.api_key, error.version), (ApiKey::Fetch, 4));
    }
}
