//! All request decoders, called like for bytes from a socket: split a frame, read its header, and decode the
//! body as the type that the header specifies.
//!
//! Used by the randomized test and by the coverage-guided fuzz target.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::RequestHeader;
use vltava_protocol::api::KnownApi;
use vltava_protocol::frame::{FRAME_BYTES_MAX, FrameDecoder, parse_head};
use vltava_protocol::messages::{Encodable, RequestBody, StrBytes, decode_request};

use self::served::served_requests;

#[path = "served.rs"]
mod served;

/// The request of one API.
pub(crate) struct Decoder {
    /// Its API key.
    pub(crate) key: i16,
    newest_version: i16,
    decodes: fn(Bytes, i16) -> bool,
    /// The length of the valid body that some bytes begin with.
    length: fn(&[u8], i16) -> Option<usize>,
}

const fn of<R: RequestBody>(key: i16) -> Decoder {
    Decoder {
        key,
        newest_version: R::NEWEST_VERSION,
        decodes: |body, version| decode_request::<R>(body, version).is_ok(),
        length: |bytes, version| {
            let mut rest = bytes;
            R::read(&mut rest, version).ok().map(|_| bytes.len() - rest.len())
        },
    }
}

/// One for each API that the broker serves.
pub(crate) const DECODERS: &[Decoder] = served_requests!(of);

impl Decoder {
    pub(crate) fn api(&self) -> &'static KnownApi {
        KnownApi::find(self.key).expect("a served API is known")
    }

    /// The versions that the decoder supports.
    pub(crate) fn versions(&self) -> RangeInclusive<i16> {
        self.api().min..=self.newest_version
    }

    /// A whole frame with a length prefix, this API's header, and `body`.
    pub(crate) fn frame(&self, version: i16, body: &[u8]) -> Vec<u8> {
        let mut frame = BytesMut::from(&[0; 4][..]);
        RequestHeader::default()
            .with_request_api_key(self.key)
            .with_request_api_version(version)
            .with_correlation_id(7)
            .with_client_id(Some(StrBytes::from_static_str("fuzz")))
            .encode(&mut frame, self.api().request_header_version(version))
            .expect("a header of constants encodes");
        frame.extend_from_slice(body);
        set_length(&mut frame);
        frame.to_vec()
    }

    /// The valid body that these bytes begin with, if there is one.
    pub(crate) fn valid_prefix<'a>(&self, version: i16, bytes: &'a [u8]) -> Option<&'a [u8]> {
        Some(&bytes[..(self.length)(bytes, version)?])
    }
}

/// Corrects the length prefix of a frame.
pub(crate) fn set_length(frame: &mut [u8]) {
    let length = i32::try_from(frame.len() - 4).expect("fuzzed frames are small");
    frame[..4].copy_from_slice(&length.to_be_bytes());
}

/// Processes bytes like a connection: decodes all frames by their headers. Returns the number of valid
/// bodies.
pub(crate) fn enter(bytes: &[u8]) -> usize {
    let mut buffer = BytesMut::from(bytes);
    let mut splitter = FrameDecoder::new(FRAME_BYTES_MAX);
    let mut decoded = 0;
    while let Ok(Some(mut frame)) = splitter.decode(&mut buffer) {
        let Ok(head) = parse_head(&mut frame) else { continue };
        let found = DECODERS.iter().find(|decoder| decoder.key == head.api_key);
        if let Some(decoder) = found.filter(|it| it.versions().contains(&head.api_version)) {
            decoded += usize::from((decoder.decodes)(frame, head.api_version));
        }
    }
    decoded
}
