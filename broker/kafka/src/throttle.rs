//! Applies quotas to the requests of a connection (KIP-219).
//!
//! A response is never delayed. It says in `throttle_time_ms` how long the client has to wait, and the
//! connection starts no request for that long. So clients that ignore the field, use a version without it, or
//! get no response (acks 0) are held to their quota, too.
//!
//! | quota | is charged |
//! | --- | --- |
//! | `producer_byte_rate` | with the request, when it starts |
//! | `consumer_byte_rate` | with the response, when it is complete |
//! | `request_percentage` | whenever a handler has run |
//! | `controller_mutation_rate` | by the handlers: see `handlers/mutations.rs` |
//!
//! The client id is that of the connection's first request after its login. Logins are not charged.
//!
//! **Whoever may change quotas can always do that at once.** For such a caller, the requests about quotas
//! never wait, and `request_percentage` does not delay the `SPARED_REQUESTS` with which a tool gets that
//! far.

use std::sync::Arc;

use tokio::time::Instant;
use vltava_access::Access;
use vltava_base::limits::quotas::ClientQuota;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::api::ApiKey;
use vltava_protocol::frame::FRAME_LENGTH_BYTES;
use vltava_protocol::messages::ResponseFrame;

use crate::connection::{Boxed, Part, Stage};

/// The first requests of a connection: enough to log in, and to find the cluster and its controller.
const SPARED_REQUESTS: u8 = 10;

/// The quotas of a connection. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    quota: Option<Arc<ClientQuota>>,
    /// How many requests have started, up to 255.
    started: u8,
    /// Whether `request_percentage` causes no wait before or after the latest request.
    is_spared: bool,
}

impl Throttle {
    /// If the request that begins with `next` has to wait: when to ask again. `access` is that of a client
    /// that has logged in.
    pub(crate) fn next_check(&mut self, access: &Access, next: &[u8]) -> Option<Instant> {
        if !access.has_quotas() {
            self.quota = None;
            return None;
        }
        let (api_key, version, client_id) = peek(next)?;
        let is_about_quotas = api_key == ApiKey::DescribeClientQuotas as i16
            || api_key == ApiKey::AlterClientQuotas as i16;
        self.is_spared = (is_about_quotas || self.started < SPARED_REQUESTS)
            && access.metadata().may(Operation::AlterConfigs, Resource::Cluster);
        let quota =
            self.quota.get_or_insert_with(|| access.quota(&String::from_utf8_lossy(client_id)));
        if api_key == ApiKey::Produce as i16 {
            quota.join(QuotaKey::ProducerByteRate);
        } else if is_unrejectable_mutation(api_key, version) {
            quota.join(QuotaKey::ControllerMutationRate);
        }
        if !self.is_spared {
            quota.join(QuotaKey::RequestPercentage);
        } else if is_about_quotas {
            return None;
        }
        quota.next_check()
    }

    /// `None` while the cluster has no quotas.
    pub(crate) fn quota(&self) -> Option<&Arc<ClientQuota>> {
        self.quota.as_ref()
    }

    /// Counts a request that is about to start.
    pub(crate) fn count(&mut self) {
        self.started = self.started.saturating_add(1);
    }

    /// Starts a request of this size with `begin`, and charges it.
    pub(crate) fn start(
        &self,
        api: ApiKey,
        bytes: usize,
        begin: impl FnOnce() -> Boxed<Stage>,
    ) -> Boxed<Stage> {
        let Some(quota) = &self.quota else { return begin() };
        if api == ApiKey::Produce {
            quota.charge(QuotaKey::ProducerByteRate, (FRAME_LENGTH_BYTES + bytes) as f64);
            quota.throttle(QuotaKey::ProducerByteRate);
        }
        let stage = begin();
        if quota.window(QuotaKey::RequestPercentage).is_none() {
            return stage;
        }
        let quota = quota.clone();
        Box::pin(async move {
            match quota.metered(stage).await {
                Stage::Ordered(rest) => {
                    Stage::Ordered(Box::pin(async move { quota.metered(rest).await }))
                }
                done @ Stage::Done(_) => done,
            }
        })
    }

    /// Whether a Fetch or ShareFetch must return at once and without records: it is the first one of its
    /// connection, and the quota is used up. Later ones have waited for their turn before they start.
    pub(crate) fn denies_records(&self) -> bool {
        self.quota.as_ref().is_some_and(|quota| quota.join(QuotaKey::ConsumerByteRate))
    }

    /// Lowers a limit on the records of a response, so that the wait after it is about one window.
    pub(crate) fn limit_records(&self, bytes_max: usize) -> usize {
        let window = self.quota.as_ref().and_then(|quota| quota.window(QuotaKey::ConsumerByteRate));
        window.map_or(bytes_max, |window| bytes_max.min(window as usize))
    }

    /// How long the client has to wait after the response that is being built.
    pub(crate) fn time_ms(&self) -> i32 {
        let Some(quota) = &self.quota else { return 0 };
        if !self.is_spared {
            quota.throttle(QuotaKey::RequestPercentage);
        }
        i32::try_from(quota.remaining().as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX)
    }

    /// Charges a response, and writes the wait into it. The handlers of Produce and ApiVersions do that
    /// themselves, with [`Self::time_ms`].
    pub(crate) fn finish(
        &self,
        api: ApiKey,
        version: i16,
        frame: ResponseFrame<Part>,
    ) -> ResponseFrame<Part> {
        let Some(quota) = &self.quota else { return frame };
        match api {
            ApiKey::Produce | ApiKey::ApiVersions => return frame,
            ApiKey::Fetch | ApiKey::ShareFetch => {
                quota.charge(QuotaKey::ConsumerByteRate, frame.bytes() as f64);
                quota.throttle(QuotaKey::ConsumerByteRate);
            }
            _ => {}
        }
        match self.time_ms() {
            0 => frame,
            time_ms => frame.throttled(api, version, time_ms),
        }
    }
}

/// Whether a request changes partitions, in a version that does not know `THROTTLING_QUOTA_EXCEEDED`.
pub(crate) fn is_unrejectable_mutation(api_key: i16, version: i16) -> bool {
    [(ApiKey::CreateTopics, 6), (ApiKey::CreatePartitions, 3), (ApiKey::DeleteTopics, 5)]
        .into_iter()
        .any(|(api, knows_from)| api_key == api as i16 && version < knows_from)
}

/// The API key, the version and the client id of a frame with its length, if so much of it has arrived.
fn peek(frame: &[u8]) -> Option<(i16, i16, &[u8])> {
    let ([.., k0, k1, v0, v1, _, _, _, _, l0, l1], rest) =
        frame.split_first_chunk::<{ FRAME_LENGTH_BYTES + 10 }>()?;
    // A null id is the empty one.
    let length = usize::try_from(i16::from_be_bytes([*l0, *l1])).unwrap_or(0);
    Some((i16::from_be_bytes([*k0, *k1]), i16::from_be_bytes([*v0, *v1]), rest.get(..length)?))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::{self as m, Message, encode_response, fetch_response};

    use super::*;
    use crate::handlers::HANDLERS;

    #[test]
    fn head_is_read_once_its_client_id_has_arrived() {
        let frame = [0, 0, 1, 0, 0, 3, 0, 9, 0, 0, 0, 7, 0, 2, b'i', b'd', 0];
        assert!((0..16).all(|end| peek(&frame[..end]).is_none()));
        assert_eq!(peek(&frame), Some((3, 9, &b"id"[..])));
        assert_eq!(peek(&[&frame[..12], &[0xff, 0xff]].concat()), Some((3, 9, &b""[..])));
    }

    /// Compares with the generated encoders, in each version that both have. Returns the APIs.
    macro_rules! compare {
        ($($api:ident: $response:ty,)*) => {
            [$({
                let api = HANDLERS.iter().find(|it| it.api.key == ApiKey::$api).unwrap().api;
                for version in api.min..=api.max.min(<$response>::VERSIONS.max) {
                    let encode = |ms| {
                        let mut response = <$response>::default();
                        response.throttle_time_ms = ms;
                        encode_response(7, api.key, version, &response).unwrap()
                    };
                    for frame in [encode(0), encode(0).with_correlation_id(7)] {
                        let frame = frame.throttled(api.key, version, 0x0102_0304);
                        let expected = encode(0x0102_0304).parts().concat();
                        assert_eq!(frame.parts().concat(), expected, "{:?} {version}", api.key);
                    }
                }
                api.key
            },)*]
        };
    }

    #[test]
    fn throttle_time_is_written_where_each_response_has_it() {
        let compared = compare! {
            Fetch: fetch_response::FetchResponse,
            AddOffsetsToTxn: m::AddOffsetsToTxnResponse,
            AddPartitionsToTxn: m::AddPartitionsToTxnResponse,
            AlterClientQuotas: m::AlterClientQuotasResponse,
            AlterConfigs: m::AlterConfigsResponse,
            AlterPartitionReassignments: m::AlterPartitionReassignmentsResponse,
            AlterReplicaLogDirs: m::AlterReplicaLogDirsResponse,
            AlterShareGroupOffsets: m::AlterShareGroupOffsetsResponse,
            AlterUserScramCredentials: m::AlterUserScramCredentialsResponse,
            ConsumerGroupDescribe: m::ConsumerGroupDescribeResponse,
            ConsumerGroupHeartbeat: m::ConsumerGroupHeartbeatResponse,
            CreateAcls: m::CreateAclsResponse,
            CreateDelegationToken: m::CreateDelegationTokenResponse,
            CreatePartitions: m::CreatePartitionsResponse,
            CreateTopics: m::CreateTopicsResponse,
            DeleteAcls: m::DeleteAclsResponse,
            DeleteGroups: m::DeleteGroupsResponse,
            DeleteRecords: m::DeleteRecordsResponse,
            DeleteShareGroupOffsets: m::DeleteShareGroupOffsetsResponse,
            DeleteTopics: m::DeleteTopicsResponse,
            DescribeAcls: m::DescribeAclsResponse,
            DescribeClientQuotas: m::DescribeClientQuotasResponse,
            DescribeCluster: m::DescribeClusterResponse,
            DescribeConfigs: m::DescribeConfigsResponse,
            DescribeDelegationToken: m::DescribeDelegationTokenResponse,
            DescribeGroups: m::DescribeGroupsResponse,
            DescribeLogDirs: m::DescribeLogDirsResponse,
            DescribeProducers: m::DescribeProducersResponse,
            DescribeShareGroupOffsets: m::DescribeShareGroupOffsetsResponse,
            DescribeTopicPartitions: m::DescribeTopicPartitionsResponse,
            DescribeTransactions: m::DescribeTransactionsResponse,
            DescribeUserScramCredentials: m::DescribeUserScramCredentialsResponse,
            ElectLeaders: m::ElectLeadersResponse,
            EndTxn: m::EndTxnResponse,
            ExpireDelegationToken: m::ExpireDelegationTokenResponse,
            FindCoordinator: m::FindCoordinatorResponse,
            GetTelemetrySubscriptions: m::GetTelemetrySubscriptionsResponse,
            Heartbeat: m::HeartbeatResponse,
            IncrementalAlterConfigs: m::IncrementalAlterConfigsResponse,
            InitProducerId: m::InitProducerIdResponse,
            JoinGroup: m::JoinGroupResponse,
            LeaveGroup: m::LeaveGroupResponse,
            ListConfigResources: m::ListConfigResourcesResponse,
            ListGroups: m::ListGroupsResponse,
            ListOffsets: m::ListOffsetsResponse,
            ListPartitionReassignments: m::ListPartitionReassignmentsResponse,
            ListTransactions: m::ListTransactionsResponse,
            Metadata: m::MetadataResponse,
            OffsetCommit: m::OffsetCommitResponse,
            OffsetDelete: m::OffsetDeleteResponse,
            OffsetFetch: m::OffsetFetchResponse,
            OffsetForLeaderEpoch: m::OffsetForLeaderEpochResponse,
            PushTelemetry: m::PushTelemetryResponse,
            RenewDelegationToken: m::RenewDelegationTokenResponse,
            ShareAcknowledge: m::ShareAcknowledgeResponse,
            ShareFetch: m::ShareFetchResponse,
            ShareGroupDescribe: m::ShareGroupDescribeResponse,
            ShareGroupHeartbeat: m::ShareGroupHeartbeatResponse,
            StreamsGroupDescribe: m::streams::StreamsGroupDescribeResponse,
            StreamsGroupHeartbeat: m::streams::StreamsGroupHeartbeatResponse,
            SyncGroup: m::SyncGroupResponse,
            TxnOffsetCommit: m::TxnOffsetCommitResponse,
            UnregisterBroker: m::UnregisterBrokerResponse,
            UpdateFeatures: m::UpdateFeaturesResponse,
        };
        let by_handler = [ApiKey::Produce, ApiKey::ApiVersions];
        let without = [
            ApiKey::SaslHandshake,
            ApiKey::SaslAuthenticate,
            ApiKey::WriteTxnMarkers,
            ApiKey::DescribeQuorum,
        ];
        let known = [&compared[..], &by_handler, &without].concat();
        let unknown: Vec<_> = HANDLERS.iter().filter(|it| !known.contains(&it.api.key)).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
}
