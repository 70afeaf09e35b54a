//! Sends a share group member's requests to its coordinator. Common to ShareFetch and ShareAcknowledge.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use vltava_access::listener::ClientConnection;
use vltava_access::{Access, Group};
use vltava_base::tasks;
use vltava_coordinator::group::ids::TopicIdPartition;
use vltava_coordinator::group::share::request::{
    AcknowledgeType, Acknowledgement, Acquired, MemberRequest, PartitionRequest, SessionEnd,
    ShareRequest, ShareResponse,
};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_coordinator::replay::ReplayError;
use vltava_metadata::config::offset_reset::OffsetReset;
use vltava_metadata::security::Operation;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::Isolation;
use vltava_node::router::{FailedAttempt, Retry};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::messages::share::RENEWALS_FROM;
use vltava_protocol::messages::{GroupId, StrBytes};
use vltava_storage::log::ReadError;

use super::{dead_letters, read};
use crate::context::RequestContext;
use crate::handlers::blocking;
use crate::handlers::downloads::Downloads;
use crate::sessions::share::{
    ConnectionKey, SessionKey, SessionPartition, ShareSession, ShareSessions,
};

/// How long requests are retried while the coordinator is changing.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of ranges of candidates in one request, over all partitions. It keeps the request below
/// the limit for peer requests.
const CANDIDATES_MAX: usize = 20_000;

/// The acknowledgements of a request, by partition, or why they are rejected.
pub(in crate::handlers) type Acknowledgements =
    HashMap<TopicIdPartition, Result<Vec<Acknowledgement>, ErrorCode>>;

/// What a request to the coordinator does after it has applied the acknowledgements.
#[derive(Clone, Copy)]
pub(in crate::handlers) enum Intent {
    /// Acquires at most this many records.
    Acquire(u64),
    AcknowledgeOnly,
    /// Ends the session, and releases the records that the member still holds.
    Close,
}

/// One partition of a client's request, and its part of the response.
pub(in crate::handlers) struct Target {
    pub(in crate::handlers) id: TopicIdPartition,
    /// An error unless this node leads the partition and the member may read it.
    pub(super) partition: Result<Arc<Partition>, ErrorCode>,
    /// Sent with the next request to the coordinator.
    pub(super) acknowledgements: Vec<Acknowledgement>,
    /// Where the log has no records. Also sent with the next request.
    pub(super) gaps: Vec<(Offset, Offset)>,
    /// Why the client's acknowledgements were not applied.
    pub(in crate::handlers) acknowledge_error: Option<ErrorCode>,
    pub(super) acquired: Vec<Acquired>,
    /// The batches that contain the acquired records.
    pub(super) records: Bytes,
    /// An offset that a read has missed in the cache. Its download starts after the next request.
    pub(super) remote: Option<Offset>,
}

/// A member of a share group, for the duration of one authorized request.
pub(in crate::handlers) struct ShareMember<'a> {
    cx: &'a RequestContext,
    group: Group<'a>,
    key: SessionKey,
    settings: ShareSettings,
    pub(super) isolation: Isolation,
    pub(super) downloads: Downloads,
}

impl<'a> ShareMember<'a> {
    pub(in crate::handlers) fn new(
        cx: &'a RequestContext,
        group_id: Option<&'a GroupId>,
        member_id: Option<&StrBytes>,
    ) -> Result<Self, ErrorCode> {
        let group_id = group_id.ok_or(ErrorCode::InvalidRequest)?;
        let member_id = member_id.filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidRequest)?;
        let group = cx.group(Operation::Read, group_id)?;
        let key = (group_id.to_string(), member_id.to_string());
        Ok(Self {
            cx,
            group,
            key,
            settings: group.share_settings(),
            isolation: group.share_isolation(),
            downloads: Downloads::default(),
        })
    }

    pub(in crate::handlers) fn take_session(&self, epoch: i32) -> Result<ShareSession, ErrorCode> {
        self.cx.shared.share_sessions.take(
            self.cx.sender(),
            &self.key,
            epoch,
            self.cx.clock().now(),
        )
    }

    pub(in crate::handlers) fn keep_session(&self, mut session: ShareSession) {
        // With `share.order=key`, a member must be able to continue on another connection, because no other
        // member gets its records before their locks expire.
        session.connection = (!self.settings.is_ordered).then(|| connection_of(&self.cx.client));
        self.cx.shared.share_sessions.keep(self.key.clone(), session, self.cx.clock().now());
    }

    /// Converts the `AcknowledgementBatch`es of a partition: their first and last offsets, and their types.
    ///
    /// Errors, as in Kafka: `INVALID_REQUEST` if one is malformed or they do not ascend,
    /// `INVALID_RECORD_STATE` for a renewal that the group does not allow.
    pub(in crate::handlers) fn parse_acknowledgements<'b>(
        &self,
        batches: impl Iterator<Item = (i64, i64, &'b [i8])>,
    ) -> Result<Vec<Acknowledgement>, ErrorCode> {
        let acks =
            batches.map(|(first, last, codes)| self.parse_acknowledgement(first, last, codes));
        let acks = acks.collect::<Option<Vec<_>>>();
        let acks = acks.filter(|acks| acks.is_sorted_by(|a, b| a.last <= b.first));
        let acks = acks.ok_or(ErrorCode::InvalidRequest)?;
        let renews = acks.iter().any(|ack| ack.types.contains(&AcknowledgeType::Renew));
        if renews && !self.settings.may_renew {
            Err(ErrorCode::InvalidRecordState)
        } else {
            Ok(acks)
        }
    }

    /// `None` if the types are unknown in this version, or do not match the offsets.
    fn parse_acknowledgement(
        &self,
        first: i64,
        last: i64,
        codes: &[i8],
    ) -> Option<Acknowledgement> {
        let span = usize::try_from(last.checked_sub(first)?).ok()?;
        let has_one_per_record = codes.len().checked_sub(1) == Some(span);
        if last == i64::MAX || codes.len() != 1 && !has_one_per_record {
            return None;
        }
        let may_renew = self.cx.api_version >= RENEWALS_FROM;
        let is_allowed = |kind: &_| may_renew || *kind != AcknowledgeType::Renew;
        let types = codes.iter().map(|code| AcknowledgeType::from_code(*code).filter(is_allowed));
        Some(Acknowledgement {
            first: Offset(first),
            last: Offset(last),
            types: types.collect::<Option<_>>()?,
        })
    }

    /// The partitions of the session, followed by the others that have acknowledgements.
    pub(in crate::handlers) fn targets(
        &self,
        session: &ShareSession,
        mut acknowledgements: Acknowledgements,
    ) -> Vec<Target> {
        let mut ids: Vec<_> = session.partitions.iter().map(|it| it.id).collect();
        ids.extend(acknowledgements.keys().filter(|id| session.partition(**id).is_none()));
        let target = |id| {
            let partition = self.led_partition(id);
            let (acknowledgements, acknowledge_error) =
                match (acknowledgements.remove(&id), &partition) {
                    (None, _) => (Vec::new(), None),
                    (Some(Err(code)), _) => (Vec::new(), Some(code)),
                    // The coordinator knows what the member has acquired through a former leader.
                    (Some(Ok(acks)), Ok(_) | Err(ErrorCode::NotLeaderOrFollower)) => (acks, None),
                    (Some(Ok(_)), Err(code)) => (Vec::new(), Some(*code)),
                };
            let gaps = Vec::new();
            let acquired = Vec::new();
            let records = Bytes::new();
            Target {
                id,
                partition,
                acknowledgements,
                gaps,
                acknowledge_error,
                acquired,
                records,
                remote: None,
            }
        };
        ids.into_iter().map(target).collect()
    }

    /// Checks the permissions again after a wait. Fails without the permission on the group, and gives an
    /// error to each target whose topic may no longer be read. False if any target has an error.
    pub(super) fn is_still_authorized(&self, targets: &mut [Target]) -> Result<bool, ErrorCode> {
        self.cx.group(Operation::Read, &self.key.0)?;
        let mut is_authorized = targets.iter().all(|it| it.partition.is_ok());
        for target in targets {
            if let Err(code) = self.cx.topic(Operation::Read, target.id.0) {
                target.partition = Err(code);
                is_authorized = false;
            }
        }
        Ok(is_authorized)
    }

    fn led_partition(&self, (topic, index): TopicIdPartition) -> Result<Arc<Partition>, ErrorCode> {
        let partition = self.cx.topic(Operation::Read, topic)?.partition(index)?;
        let is_leader = partition.leadership().is_leader;
        if is_leader { Ok(partition) } else { Err(ErrorCode::NotLeaderOrFollower) }
    }

    /// Sends one request to the coordinator, with the pending acknowledgements of the targets. The response
    /// has the partitions in the order of the targets.
    pub(in crate::handlers) async fn send(
        &self,
        session: &mut ShareSession,
        targets: &mut [Target],
        intent: Intent,
    ) -> Result<ShareResponse, ErrorCode> {
        let (records_max, session_end) = match intent {
            Intent::Acquire(records_max) => (records_max, None),
            Intent::AcknowledgeOnly => (0, None),
            Intent::Close => (0, Some(SessionEnd::Closed)),
        };
        let mut partitions = Vec::with_capacity(targets.len());
        let mut ranges_left = CANDIDATES_MAX;
        for target in &mut *targets {
            let known = session.partition(target.id);
            let request = self.partition_request(target, known, records_max, ranges_left).await?;
            ranges_left -= request.candidates.as_ref().map_or(0, |it| it.records.len());
            partitions.push(request);
        }
        let request = MemberRequest {
            member_id: self.key.1.as_str().into(),
            session_generation: session.generation,
            records_max,
            number: session.next_number(),
            is_retry: false,
            session_end,
            partitions,
        };
        let mut response = self.send_with_retries(request).await?;
        session.generation = Some(response.session_generation);
        for (target, response) in targets.iter_mut().zip(&mut response.partitions) {
            let Ok(partition) = &target.partition else { continue };
            // Each new session searches for an initial offset, but the group usually has a position.
            let has_searched = session.partition(target.id).is_none_or(|it| it.end.is_none());
            if let Some(offset) = target.remote.take()
                && (!has_searched || response.end.is_none())
            {
                self.downloads.start(self.cx, partition, offset);
            }
            if let Some(topic) = &self.settings.dead_letter_topic {
                let records = std::mem::take(&mut response.to_copy);
                dead_letters::start_copy(self.cx, &self.key.0, partition, topic, records);
            }
        }
        Ok(response)
    }

    /// Retries while the coordinator is changing, so that clients do not notice a failover.
    async fn send_with_retries(
        &self,
        mut request: MemberRequest,
    ) -> Result<ShareResponse, ErrorCode> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut attempts = self.cx.write_attempts(Retry::Idempotent, deadline);
        loop {
            let (error, is_unknown) =
                match self.group.share(ShareRequest::Member(request.clone())).await {
                    Err(code @ ErrorCode::CoordinatorLoadInProgress) => (code, false),
                    // A coordinator may resign after it has appended the acknowledgements.
                    Err(
                        code @ (ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable),
                    ) => (code, true),
                    // The client needs the other errors in order to recover its session.
                    result => return result,
                };
            attempts.retry_write(FailedAttempt { error, is_unknown, is_temporary: true }).await?;
            request.is_retry = attempts.is_unknown();
        }
    }

    /// Describes a partition for the coordinator. `known` is what the session knows of it.
    async fn partition_request(
        &self,
        target: &mut Target,
        known: Option<&SessionPartition>,
        records_max: u64,
        ranges_max: usize,
    ) -> Result<PartitionRequest, ErrorCode> {
        let acknowledgements = std::mem::take(&mut target.acknowledgements);
        let id = target.id;
        let gaps = std::mem::take(&mut target.gaps);
        let mut request =
            PartitionRequest { id, acknowledgements, gaps, ..PartitionRequest::default() };
        let Ok(partition) = &target.partition else { return Ok(request) };
        let view = partition.view();
        let isolation = self.isolation;
        request.log_start = Some(view.log_start_offset);
        let may_read =
            records_max > 0 && ranges_max > 0 && known.is_some_and(|it| it.wants_candidates);
        match known.and_then(|it| it.end) {
            None => match self.initial_offset(partition, known).await {
                Ok(offset) => request.initial_offset = Some(offset),
                Err(ReadError::Remote { offset }) => target.remote = Some(offset),
                Err(_) => return Err(ErrorCode::KafkaStorageError),
            },
            Some(end) if may_read && end < isolation.limit(&view) => {
                let source = Arc::clone(partition);
                let settings = self.settings.clone();
                let memory = self.cx.access.admit_reader().await;
                let read = move || {
                    read::candidates(
                        &source,
                        isolation,
                        end,
                        records_max,
                        ranges_max,
                        &settings,
                        &memory,
                    )
                };
                match blocking(read).await {
                    Ok(candidates) => request.candidates = Some(candidates),
                    Err(ReplayError::Read(ReadError::Remote { offset })) => {
                        target.remote = Some(offset);
                    }
                    // An error would fail the whole request: its acknowledgements, and the other partitions.
                    Err(error) => {
                        tracing::warn!(partition = %partition.tp(), %error, "cannot read records for share group");
                    }
                }
            }
            Some(_) => {}
        }
        Ok(request)
    }

    /// The offset that `share.auto.offset.reset` means in a partition.
    async fn initial_offset(
        &self,
        partition: &Partition,
        known: Option<&SessionPartition>,
    ) -> Result<Offset, ReadError> {
        let view = partition.view();
        match self.settings.reset {
            OffsetReset::Earliest => Ok(view.log_start_offset),
            OffsetReset::Latest => Ok(self.isolation.limit(&view)),
            OffsetReset::ByDuration(ms) => {
                let now = known.map_or_else(|| self.cx.clock().now(), |it| it.added_at);
                let from = Timestamp(now.0 - ms);
                let found = blocking(move || view.offset_for_timestamp(from)).await?;
                Ok(found.map_or(self.isolation.limit(&partition.view()), |found| found.0))
            }
        }
    }
}

/// Ends the sessions of a closed connection, so that other members get their records at once
/// (`ShareSessionCache.connectionDisconnectListener`). If the coordinator is unreachable, the locks expire.
pub(crate) fn disconnect(access: &Access, sessions: &ShareSessions, client: &ClientConnection) {
    for ((group, member_id), session) in sessions.take_of(connection_of(client)) {
        let request = ShareRequest::Member(MemberRequest {
            member_id: member_id.into(),
            session_generation: session.generation,
            session_end: Some(SessionEnd::Disconnected),
            ..MemberRequest::default()
        });
        let access = access.clone();
        // Nobody joins this task. The timeout of a request to the coordinator bounds it.
        tasks::spawn(async move {
            let sent = async { access.group(Operation::Read, &group)?.share(request).await };
            if let Err(code) = sent.await {
                tracing::debug!(%group, %code, "cannot release the records of a closed connection");
            }
        });
    }
}

fn connection_of(client: &ClientConnection) -> ConnectionKey {
    (client.local, client.connection)
}
