//! `Idempotency-Key`: the log itself recognizes retries, on every node, because such a request is written
//! as an idempotent producer of its own.
//!
//! ```text
//! producer id       hash of the key and of the number of the batch in the request
//! first sequence    hash of the body
//! ```
//!
//! So the same body is a duplicate, and gets the offsets of the first request; another body is out of
//! order. A request to several partitions consists of several batches that are recognized separately, so a
//! retry writes only what is missing. The hash is cryptographic, so that nobody can construct a key that
//! collides with another one.

use axum::http::HeaderMap;
use sha2::{Digest, Sha256};
use vltava_metadata::security::Principal;
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use vltava_protocol::record::builder::BatchFields;

use super::error::RestError;

const HEADER: &str = "idempotency-key";
/// The longest key.
const KEY_BYTES_MAX: usize = 255;
/// Bits of the hash in a producer id: the range between the first id of requests and that of tasks.
const ID_BITS: u32 = 61;
const _: () =
    assert!(ProducerId::FIRST_OF_REQUESTS.0 + (1 << ID_BITS) == ProducerId::FIRST_OF_TASKS.0);

/// The key of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IdempotencyKey([u8; 32]);

/// What identifies a request and its retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Identity {
    key: IdempotencyKey,
    body: Sequence,
}

impl IdempotencyKey {
    /// The key of a request, if it has one.
    pub(super) fn of(headers: &HeaderMap, by: &Principal) -> Result<Option<Self>, RestError> {
        let mut given = headers.get_all(HEADER).iter();
        let Some(key) = given.next() else { return Ok(None) };
        if key.is_empty() || key.len() > KEY_BYTES_MAX || given.next().is_some() {
            let reason = format!(
                "Idempotency-Key must be a single value of 1 to {KEY_BYTES_MAX} characters"
            );
            return Err(RestError::new(axum::http::StatusCode::BAD_REQUEST, reason));
        }
        // Includes the user, so that nobody can block the key of another one.
        let user = match by {
            Principal::User(name) => [name.as_bytes(), b"\0"].concat(),
            Principal::Anonymous | Principal::System(_) => Vec::new(),
        };
        Ok(Some(Self(hash(&[&user, key.as_bytes()]))))
    }

    /// The key of the object with this number in a stream.
    pub(super) fn of_object(self, number: u64) -> Self {
        Self(hash(&[&self.0, b"object", &number.to_be_bytes()]))
    }

    /// The identity of a request with this key, content type and body.
    pub(super) fn with_body(self, content_type: &str, body: &[u8]) -> Identity {
        let hash = hash(&[content_type.as_bytes(), b"\n", body]);
        let [a, b, c, d, ..] = hash;
        Identity { key: self, body: Sequence(i32::from_be_bytes([a & 0x7f, b, c, d])) }
    }
}

impl Identity {
    /// The partition of its records without a key, the same for retries.
    pub(super) fn partition(self, partitions: i32) -> PartitionIndex {
        let partitions = u64::try_from(partitions.max(1)).expect("it is positive");
        PartitionIndex((number(&self.key.0) % partitions) as i32)
    }

    /// The producer fields of the batch with this number.
    pub(super) fn fields(self, batch: u32) -> BatchFields {
        let hash = hash(&[&self.key.0, b"batch", &batch.to_be_bytes()]);
        let id = (number(&hash) >> (u64::BITS - ID_BITS)) as i64;
        BatchFields {
            producer_id: ProducerId(ProducerId::FIRST_OF_REQUESTS.0 + id),
            producer_epoch: ProducerEpoch(0),
            base_sequence: self.body,
            ..BatchFields::default()
        }
    }
}

fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

fn number(hash: &[u8; 32]) -> u64 {
    u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> IdempotencyKey {
        let headers = [(HEADER.parse().unwrap(), text.parse().unwrap())].into_iter().collect();
        IdempotencyKey::of(&headers, &Principal::Anonymous).unwrap().unwrap()
    }

    #[test]
    fn key_determines_producer_id_and_body_determines_sequence() {
        let first = key("order-1").with_body("application/json", b"{}");
        assert_eq!(first, key("order-1").with_body("application/json", b"{}"));
        let fields = first.fields(0);
        assert!(fields.producer_id.is_request(), "{fields:?}");
        assert!(fields.base_sequence.0 >= 0, "{fields:?}");
        let other_body = key("order-1").with_body("application/json", b"{ }").fields(0);
        assert_eq!(other_body.producer_id, fields.producer_id);
        assert_ne!(other_body.base_sequence, fields.base_sequence);
        for other in [
            key("order-2").with_body("application/json", b"{}").fields(0),
            first.fields(1),
            key("order-1").of_object(0).with_body("application/json", b"{}").fields(0),
        ] {
            assert_ne!(other.producer_id, fields.producer_id);
        }
    }

    #[test]
    fn empty_repeated_or_long_keys_are_rejected() {
        assert_eq!(IdempotencyKey::of(&HeaderMap::new(), &Principal::Anonymous), Ok(None));
        for values in [&[""][..], &["a", "b"], &["x".repeat(KEY_BYTES_MAX + 1).as_str()]] {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(HEADER, value.parse().unwrap());
            }
            assert_eq!(IdempotencyKey::of(&headers, &Principal::Anonymous).unwrap_err().code, 400);
        }
    }

    #[test]
    fn identities_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("idempotency-keys");
        let headers = [(HEADER.parse().unwrap(), "a".parse().unwrap())].into_iter().collect();
        let user = IdempotencyKey::of(&headers, &Principal::User("ada".into())).unwrap().unwrap();
        for (name, key) in [("anonymous", key("a")), ("user", user), ("object", user.of_object(1))]
        {
            let identity = key.with_body("application/json", b"{}");
            let BatchFields { producer_id, base_sequence, .. } = identity.fields(2);
            samples
                .text(name, format!("{producer_id} {base_sequence} {}", identity.partition(1000)));
        }
        samples.check();
    }
}
