//! A member's business with the coordinator of its share group. Common to ShareFetch and ShareAcknowledge.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_coordinator::group::share::request::{
    Acknowledgement, ShareAnswer, ShareRequest, SharedPartition,
};
use vltava_coordinator::group::share::settings::ShareSettings;
use vltava_metadata::config::offset_reset::OffsetReset;
use vltava_metadata::security::Operation;
use vltava_node::access::{Access, Group};
use vltava_node::partition::Partition;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};
use vltava_protocol::messages::share::RENEWALS_FROM;
use vltava_protocol::messages::{GroupId, StrBytes};

use super::{Served, dead_letters, look_ahead};
use crate::context::RequestContext;
use crate::handlers::blocking;
use crate::server::ClientConnection;
use crate::sessions::share::{ConnectionKey, SessionKey, ShareSession, ShareSessions};

/// How long to wait for a coordinator that is changing.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);
/// The last `AcknowledgeType` of version 1.
const REJECT: i8 = 3;

/// What a member says about the records of each partition.
pub(in crate::handlers) type Acknowledgements =
    HashMap<(TopicId, PartitionIndex), Vec<Acknowledgement>>;

/// One question to the coordinator.
pub(in crate::handlers) struct Asked {
    pub(in crate::handlers) records_max: u64,
    pub(in crate::handlers) gives_back: bool,
    pub(in crate::handlers) acknowledgements: Acknowledgements,
    /// Records that the member did not get, because the response was full or the member is gone.
    pub(in crate::handlers) unsent: Acknowledgements,
}

/// See the module.
pub(in crate::handlers) struct Share<'a> {
    pub(super) cx: &'a RequestContext,
    pub(super) group: Group<'a>,
    pub(super) key: SessionKey,
    pub(super) settings: ShareSettings,
}

impl<'a> Share<'a> {
    pub(in crate::handlers) fn open(
        cx: &'a RequestContext,
        group_id: Option<&'a GroupId>,
        member_id: Option<&StrBytes>,
    ) -> Result<Self, ErrorCode> {
        let group_id = group_id.ok_or(ErrorCode::InvalidRequest)?;
        let member_id = member_id.filter(|id| !id.is_empty()).ok_or(ErrorCode::InvalidRequest)?;
        let group = cx.group(Operation::Read, group_id)?;
        let key = (group_id.to_string(), member_id.to_string());
        Ok(Self { cx, group, key, settings: group.share_settings() })
    }

    pub(in crate::handlers) fn take_session(&self, epoch: i32) -> Result<ShareSession, ErrorCode> {
        self.cx.shared.share_sessions.take(&self.key, epoch, self.cx.clock().now())
    }

    pub(in crate::handlers) fn keep_session(&self, mut session: ShareSession) {
        // With an order by key, a member must be able to go on over another connection: nobody else gets its
        // records before their locks run out.
        session.connection = (!self.settings.is_ordered).then(|| connection_of(&self.cx.client));
        self.cx.shared.share_sessions.keep(self.key.clone(), session, self.cx.clock().now());
    }

    /// The partitions of the session, and others that have acknowledgements.
    pub(in crate::handlers) fn targets(
        &self,
        session: &ShareSession,
        acknowledgements: &mut Acknowledgements,
    ) -> Vec<Served> {
        let read = session.partitions.iter().map(|it| (it.topic, it.index));
        let read: Vec<_> = read.collect();
        let others = acknowledgements.keys().filter(|key| !read.contains(key));
        let targets = read.iter().chain(others).map(|&(topic, index)| Served {
            topic,
            index,
            partition: self.led(topic, index),
            refused: None,
            acquired: Vec::new(),
            records: None,
        });
        let mut targets: Vec<Served> = targets.collect();
        let may_renew = self.cx.api_version >= RENEWALS_FROM && self.settings.may_renew;
        let last_type = if may_renew { Acknowledgement::RENEW } else { REJECT };
        for target in &mut targets {
            let id = (target.topic, target.index);
            let Some(words) = acknowledgements.get(&id) else { continue };
            target.refused = match &target.partition {
                _ if !words.iter().all(|it| is_valid(it, last_type)) => {
                    Some(ErrorCode::InvalidRequest)
                }
                // The coordinator knows what the member got from the leader before.
                Ok(_) | Err(ErrorCode::NotLeaderOrFollower) => continue,
                Err(code) => Some(*code),
            };
            acknowledgements.remove(&id);
        }
        targets
    }

    /// A partition that this node leads and the member may read.
    fn led(&self, topic: TopicId, index: PartitionIndex) -> Result<Arc<Partition>, ErrorCode> {
        let partition = self.cx.topic(Operation::Read, topic)?.partition(index)?;
        let is_leader = partition.leadership().is_leader;
        if is_leader { Ok(partition) } else { Err(ErrorCode::NotLeaderOrFollower) }
    }

    /// Asks the coordinator. While it is changing, tries again. The answer has the partitions in order.
    pub(in crate::handlers) async fn ask(
        &self,
        session: &mut ShareSession,
        served: &[Served],
        mut asked: Asked,
    ) -> Result<ShareAnswer, ErrorCode> {
        let mut partitions = Vec::with_capacity(served.len());
        for served in served {
            let id = (served.topic, served.index);
            let words = asked.acknowledgements.remove(&id).or_else(|| asked.unsent.remove(&id));
            let read = session.partitions.iter();
            let mut read = read.filter(|it| (it.topic, it.index) == (served.topic, served.index));
            let end = read.next().and_then(|read| read.end);
            partitions.push(self.describe(served, words, end, asked.records_max).await?);
        }
        let mut request = ShareRequest {
            member_id: self.key.1.clone(),
            term: session.term,
            records_max: asked.records_max,
            number: session.next_number(),
            is_repeated: false,
            gives_back: asked.gives_back,
            is_disconnected: false,
            partitions,
        };
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = self.group.share(request.clone()).await;
            match answer {
                Ok(mut answer) => {
                    session.term = Some(answer.term);
                    for (served, answer) in served.iter().zip(&mut answer.partitions) {
                        dead_letters::copy(self, served, std::mem::take(&mut answer.to_copy));
                    }
                    return Ok(answer);
                }
                Err(
                    code @ (ErrorCode::NotCoordinator
                    | ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::CoordinatorLoadInProgress),
                ) => {
                    if Instant::now() > deadline {
                        return Err(code);
                    }
                    request.is_repeated |= code == ErrorCode::CoordinatorNotAvailable;
                    tokio::time::sleep(PAUSE).await;
                }
                Err(code) => return Err(code),
            }
        }
    }

    /// What the coordinator must know about a partition.
    async fn describe(
        &self,
        served: &Served,
        words: Option<Vec<Acknowledgement>>,
        end: Option<i64>,
        records_max: u64,
    ) -> Result<SharedPartition, ErrorCode> {
        let mut described = SharedPartition {
            topic: served.topic,
            partition: served.index.0,
            acknowledgements: words.unwrap_or_default(),
            ..SharedPartition::default()
        };
        let Ok(partition) = &served.partition else { return Ok(described) };
        let view = partition.view();
        described.log_start = Some(view.log_start_offset.0);
        let Some(end) = end.filter(|_| records_max > 0) else {
            let initial = match self.settings.reset {
                OffsetReset::Earliest => view.log_start_offset.0,
                OffsetReset::Latest => view.last_stable_offset.0,
                OffsetReset::ByDuration(ms) => {
                    let from = Timestamp(self.cx.clock().now().0 - ms);
                    let found = blocking(move || view.offset_for_timestamp(from)).await;
                    let found = found.map_err(|_| ErrorCode::KafkaStorageError)?;
                    found.map_or(partition.view().last_stable_offset.0, |found| found.0.0)
                }
            };
            described.initial = Some(initial);
            return Ok(described);
        };
        if end < view.last_stable_offset.0 {
            let settings = self.settings.clone();
            let ahead =
                blocking(move || look_ahead::look(&view, end, records_max, &settings)).await;
            described.ahead = Some(ahead.map_err(|error| {
                tracing::warn!(partition = %partition.tp(), %error, "a share group cannot read on");
                ErrorCode::KafkaStorageError
            })?);
        }
        Ok(described)
    }
}

/// Ends the sessions of a closed connection, so that other members get their records at once
/// (`ShareSessionCache.connectionDisconnectListener`). If the coordinator is not reached, the locks run out.
pub(crate) fn disconnect(access: &Access, sessions: &ShareSessions, client: &ClientConnection) {
    for ((group, member_id), session) in sessions.take_of(connection_of(client)) {
        let request = ShareRequest {
            member_id,
            term: session.term,
            is_disconnected: true,
            ..ShareRequest::default()
        };
        let access = access.clone();
        // Nobody waits for it, and the timeout of a request to the coordinator bounds it.
        tokio::spawn(async move {
            let told = async { access.group(Operation::Read, &group)?.share(request).await };
            if let Err(code) = told.await {
                tracing::debug!(%group, %code, "the records of a closed connection stay locked");
            }
        });
    }
}

fn connection_of(client: &ClientConnection) -> ConnectionKey {
    (client.local, client.connection)
}

/// Whether offsets and types fit together.
fn is_valid(Acknowledgement { first, last, types }: &Acknowledgement, last_type: i8) -> bool {
    let count = last.checked_sub(*first).filter(|count| *count >= 0);
    count.is_some_and(|count| types.len() == 1 || types.len() as i64 - 1 == count)
        && *last < i64::MAX
        && types.iter().all(|it| (0..=last_type).contains(it))
}
