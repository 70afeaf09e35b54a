//! Writes `throttle_time_ms` into a response that is already encoded (KIP-124, KIP-219).
//!
//! Nearly all responses have it at a fixed place, so their handlers need not know about quotas. Only
//! Produce and ApiVersions have it behind a list.

use bytes::BytesMut;

use super::{ApiKey, ResponseFrame, ResponsePart};
use crate::api::KnownApi;
use crate::frame::FRAME_LENGTH_BYTES;

/// The offset of the field in the body of a response, if it has a fixed one. `body_bytes` excludes the
/// tagged fields.
fn offset(api: ApiKey, version: i16, body_bytes: usize) -> Option<usize> {
    let first_version = match api {
        ApiKey::Produce
        | ApiKey::ApiVersions
        | ApiKey::SaslHandshake
        | ApiKey::SaslAuthenticate
        | ApiKey::WriteTxnMarkers
        | ApiKey::DescribeQuorum => return None,
        // Behind the error code.
        ApiKey::OffsetDelete => return Some(size_of::<i16>()),
        // The last field.
        ApiKey::CreateDelegationToken
        | ApiKey::RenewDelegationToken
        | ApiKey::ExpireDelegationToken
        | ApiKey::DescribeDelegationToken => return Some(body_bytes - size_of::<i32>()),
        ApiKey::Metadata | ApiKey::OffsetCommit | ApiKey::OffsetFetch => 3,
        ApiKey::ListOffsets | ApiKey::JoinGroup => 2,
        ApiKey::FindCoordinator
        | ApiKey::Heartbeat
        | ApiKey::LeaveGroup
        | ApiKey::SyncGroup
        | ApiKey::DescribeGroups
        | ApiKey::ListGroups => 1,
        _ => 0,
    };
    (version >= first_version).then_some(0)
}

impl<P: ResponsePart> ResponseFrame<P> {
    /// Returns the same response with this `throttle_time_ms`, if that has a fixed place in it. Copies only
    /// the bytes up to there.
    #[must_use]
    pub fn throttled(mut self, api: ApiKey, version: i16, throttle_time_ms: i32) -> Self {
        let known = KnownApi::find(api as i16).expect("the table defines the keys");
        let tags_bytes = usize::from(known.response_header_version(version) >= 1);
        let body_start = FRAME_LENGTH_BYTES + size_of::<i32>() + tags_bytes;
        let body_bytes = self.bytes().saturating_sub(body_start + tags_bytes);
        let Some(offset) = offset(api, version, body_bytes) else { return self };
        let start = body_start + offset;
        let end = start + size_of::<i32>();
        // The head of a shared response is a part of its own.
        let mut head = BytesMut::with_capacity(end);
        let mut used = 0;
        let mut rest = None;
        while head.len() < end {
            let part = self.parts[used].in_memory().expect("only records are in files");
            let taken = part.len().min(end - head.len());
            head.extend_from_slice(&part[..taken]);
            rest = (taken < part.len()).then(|| part.slice(taken..));
            used += 1;
        }
        head[start..].copy_from_slice(&throttle_time_ms.to_be_bytes());
        self.parts.splice(..used, std::iter::once(head.freeze()).chain(rest).map(P::from));
        self
    }
}
