//! Consumer groups: their members and their committed offsets.
//!
//! [`GroupShard`] is the coordinator of the groups that hash to one partition of `__consumer_offsets`. It is
//! a plain deterministic state machine without log, socket or clock. The caller passes in requests, the time
//! and commits, and executes the [`Effect`]s in order.
//!
//! Every replica of the partition has a shard and applies committed records to it; only the leader's shard
//! handles requests. What survives a failover is in the records ([`records`]): committed offsets, and each
//! group as of its last completed rebalance. Sessions, parked requests and a rebalance in progress exist only
//! on the leader and are lost with the leadership. The members then find the new leader and continue.
//!
//! Two rules keep the responses correct. Uncommitted state is never shown: reads use the committed part, and
//! the response to a change is sent once its records are committed. Decisions see everything decided before
//! them: they use the appended part as well.
//!
//! There are two families of groups. In a [classic] group, one of the members computes the assignment; in
//! a [modern] one or a [streams group](streams_group), the coordinator does. The semantics are those of
//! Kafka's `GroupMetadataManager` and `OffsetMetadataManager`.
//!
//! The modules, from the bottom up:
//!
//! | modules | contain |
//! | --- | --- |
//! | `ids`, `kind`, `client`, `counters`, `history`, `timers`, `rejection` | small, common types |
//! | `assignment`, `assignor`, `share`, `streams`, `config`, `missed` | logic that needs no shard |
//! | `records`, `request`, `response` | what goes into and out of a shard |
//! | `usage`, `store`, `context` | a group's access to the shard |
//! | `classic`, `roster`, `modern`, `streams_group` | the groups |
//! | `offsets`, `transactions`, `expiry`, `describe`, `rollback`, `summary` | operations on any group |
//! | `pipelines` | which requests may change the offsets of a pipeline |
//! | `limits` | what a request may add, and for whom it counts |

pub mod assignment;
pub mod assignor;
pub mod classic;
pub mod client;
pub mod config;
mod context;
pub mod counters;
mod describe;
mod expiry;
pub mod history;
pub mod ids;
pub mod kind;
mod limits;
pub mod missed;
pub mod modern;
mod offsets;
pub mod pipelines;
pub mod records;
mod rejection;
pub mod request;
pub mod response;
mod rollback;
pub mod roster;
pub mod share;
mod store;
pub mod streams;
pub mod streams_group;
pub mod summary;
mod timers;
mod transactions;
mod usage;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_metadata::MetadataImage;
use vltava_metadata::limits::UserLimits;
use vltava_protocol::ErrorCode;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{Offset, Timestamp, TopicId, TopicName};
use vltava_storage::bugs::{Bug, planted};

use self::classic::ClassicGroup;
pub use self::config::GroupConfig;
use self::context::GroupContext;
use self::counters::Counters;
use self::history::Cause;
use self::ids::{GroupId, MemberId};
use self::modern::ModernGroup;
use self::records::OffsetKey;
pub use self::records::{GroupRecord, OF_PIPELINE};
pub use self::request::GroupRequest;
pub use self::response::GroupResponse;
use self::response::Outcome;
use self::store::{AfterCommit, GroupStore, ParkedRequest};
use self::streams_group::StreamsGroup;
use self::timers::{Timer, Timers};
use self::transactions::EndedTransactions;
pub use super::shard::{CoordinatorShard, Token};
pub use super::timeline_map::Seq;
pub use super::wire::DecodeError;
use crate::replay::Replayed;
use crate::shard::Sender;

/// An action that the shard asks for. Actions are executed in order.
pub type Effect = super::shard::Effect<GroupRecord, GroupResponse>;

/// The coordinator of the groups of one partition.
#[derive(Debug)]
pub struct GroupShard {
    config: GroupConfig,
    rng: ChaCha8Rng,
    leading: bool,
    store: GroupStore,
    /// Only on a leader: every group that has metadata, offsets or members.
    groups: BTreeMap<GroupId, Group>,
    timers: Timers,
    /// The last group that was checked for expired offsets, while a check is in progress.
    expiry_cursor: Option<GroupId>,
    /// When this shard last began to lead.
    elected_at: Timestamp,
    /// Whether the clock may be wrong.
    is_clock_doubted: bool,
    /// When the log may say again that streams groups need a newer cluster version.
    version_warning_due: Timestamp,
    counters: Counters,
    ended: EndedTransactions,
    /// The newest metadata image of any request or election.
    metadata: Arc<MetadataImage>,
    /// The offset of the last of those images in which a pattern may match other topics than before.
    matches_changed_at: Offset,
    limits: Arc<UserLimits>,
}

/// A group, by the protocol that its members use. Code that depends on the protocol matches on this, so that
/// the compiler finds all such places when a variant is added.
#[derive(Clone, Debug)]
pub enum Group {
    Classic(ClassicGroup),
    Modern(ModernGroup),
    Streams(StreamsGroup),
}

impl GroupShard {
    /// An empty shard on a follower. `seed` is for the member ids that it generates. It must be random, or
    /// two leaders could generate the same id.
    pub fn new(config: GroupConfig, seed: u64) -> Self {
        Self {
            config,
            rng: ChaCha8Rng::seed_from_u64(seed),
            leading: false,
            store: GroupStore::default(),
            groups: BTreeMap::new(),
            timers: Timers::default(),
            expiry_cursor: None,
            elected_at: Timestamp::NONE,
            is_clock_doubted: false,
            version_warning_due: Timestamp::NONE,
            counters: Counters::default(),
            ended: EndedTransactions::default(),
            metadata: Arc::default(),
            matches_changed_at: Offset::NONE,
            limits: Arc::default(),
        }
    }

    /// The same shard with limits, which it shares with the other shards of its node.
    #[must_use]
    pub fn with_limits(self, limits: Arc<UserLimits>) -> Self {
        Self { limits, ..self }
    }

    /// Applies a committed record.
    fn apply_committed(&mut self, record: GroupRecord) {
        assert!(!self.leading, "a leader applies its own appends");
        match record {
            GroupRecord::Offset(key, value) => self.store.offsets.apply_committed(key, value),
            GroupRecord::Group(group_id, value) => {
                if value.is_none() && planted(Bug::TombstoneOfOtherKind) {
                    let offsets = self.store.offsets_of(&group_id).map(|(key, _)| key.clone());
                    for key in offsets.collect::<Vec<_>>() {
                        self.store.offsets.apply_committed(key, None);
                    }
                }
                self.store.metadata.apply_committed(group_id, value);
            }
            GroupRecord::Pending(key, Some(pending)) if planted(Bug::PendingOffsetLoaded) => {
                let key = OffsetKey { group_id: key.group_id, tp: key.tp };
                self.store.offsets.apply_committed(key, Some(pending.offset));
            }
            GroupRecord::Pending(key, value) => self.store.pending.apply_committed(key, value),
            GroupRecord::Modern(key, value) => self.store.modern.apply_committed(key, value),
            GroupRecord::Owner(key, value) => self.store.owners.apply_committed(key, value),
        }
    }

    /// The committed state, as records. Applied to an empty shard, they recreate it.
    pub fn iter_committed(&self) -> impl Iterator<Item = GroupRecord> {
        let groups = self.store.metadata.iter_committed();
        let groups = groups.map(|(id, value)| GroupRecord::Group(id.clone(), Some(value.clone())));
        let offsets = self.store.offsets.iter_committed();
        let offsets =
            offsets.map(|(key, value)| GroupRecord::Offset(key.clone(), Some(value.clone())));
        let pending = self.store.pending.iter_committed();
        let pending =
            pending.map(|(key, value)| GroupRecord::Pending(key.clone(), Some(value.clone())));
        let modern = self.store.modern.iter_committed();
        let modern =
            modern.map(|(key, value)| GroupRecord::Modern(key.clone(), Some(value.clone())));
        let owners = self.store.owners.iter_committed();
        let owners = owners.map(|(id, user)| GroupRecord::Owner(id.clone(), Some(user.clone())));
        groups.chain(offsets).chain(pending).chain(modern).chain(owners)
    }

    /// Passes a request to the code for its kind. That code takes `new_owner` if it stores the owner itself.
    fn dispatch(
        &mut self,
        token: Token,
        id: &GroupId,
        request: GroupRequest,
        new_owner: &mut Option<&str>,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        match request {
            GroupRequest::Join(request) => Ok(self.join(token, id, &request, now, out)),
            GroupRequest::Sync(request) => self.sync(token, id, request, now, out),
            GroupRequest::Heartbeat(request) => self.heartbeat(id, &request, now).map(Some),
            GroupRequest::ModernHeartbeat(request) => {
                Ok(self.modern_heartbeat(token, id, *request, now, out))
            }
            GroupRequest::StreamsHeartbeat(request) => {
                Ok(self.streams_heartbeat(token, id, &request, new_owner, now, out))
            }
            GroupRequest::StreamsTopicsFailed(reason) => {
                self.with_streams(id, now, out, |group, _| group.creation_failed(&reason));
                Ok(Some(GroupResponse::Heartbeat))
            }
            GroupRequest::Leave(members) => Ok(self.leave(token, id, &members, now, out)),
            GroupRequest::OffsetCommit(request) => self.commit(token, id, request, now, out),
            GroupRequest::OffsetFetch(request) => self.fetch(token, id, &request, out),
            GroupRequest::CommitInTransaction(request) => {
                self.commit_in_transaction(token, id, request, now, out)
            }
            GroupRequest::EndTransaction(ended) => {
                self.end_transaction(token, ended, out);
                Ok(None)
            }
            GroupRequest::Describe { knows_group_id_not_found } => {
                Ok(Some(self.describe(id, knows_group_id_not_found)))
            }
            GroupRequest::Share(request) => self.share(token, id, &request, now, out),
            GroupRequest::AlterShareGroup(change) => {
                self.alter_share_group(token, id, &change, now, out)
            }
            GroupRequest::DescribeShareOffsets => self.describe_share_offsets(id),
            GroupRequest::DescribeModern(kind) => Ok(Some(self.describe_modern(id, kind))),
            GroupRequest::Delete => self.delete(token, id, out),
            GroupRequest::OffsetDelete(topics) => self.delete_offsets(token, id, &topics, out),
        }
    }

    /// Removes a member from a roster. The others get its partitions with their next heartbeats.
    fn fence(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        cause: Cause,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        if self.downgrades_without(group_id, member_id) {
            return self.downgrade(group_id, member_id, now, out);
        }
        self.with_modern(group_id, now, out, |group, cx| {
            group.remove(member_id, cause.clone(), cx);
        });
        self.with_streams(group_id, now, out, |group, cx| {
            group.roster.remove(member_id, cause, cx);
            group.forget_removed();
        });
    }

    /// The session timer of a member in a roster. The deadline may have moved since it was set.
    fn modern_session_timer(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let session = match self.groups.get(group_id) {
            Some(Group::Modern(group)) => &group.roster.session,
            Some(Group::Streams(group)) => &group.roster.session,
            Some(Group::Classic(_)) | None => return,
        };
        let Some(&deadline) = session.deadlines.get(member_id) else { return };
        if deadline > now {
            self.timers.set(Timer::Session(group_id.clone(), member_id.clone()), deadline);
        } else {
            self.fence(group_id, member_id, Cause::SessionExpired, now, out);
        }
    }

    /// A random id for a member.
    fn random_id(&mut self) -> MemberId {
        let mut bytes = [0; 16];
        self.rng.fill_bytes(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid().hyphenated().to_string().into()
    }

    /// Whether a pipeline commits its offsets as this group.
    fn is_of_pipeline(&self, group_id: &GroupId) -> bool {
        self.store.offsets_of(group_id).any(|(_, offset)| &*offset.metadata == OF_PIPELINE)
    }

    /// Adds a group, in place of an idle classic one if that exists. Returns the tombstone of the latter.
    fn replace_idle(&mut self, group: Group) -> Vec<GroupRecord> {
        let id = group.id().clone();
        self.forget_group(&id);
        self.groups.insert(id.clone(), group);
        self.store.needed(vec![GroupRecord::Group(id, None)]).collect()
    }

    /// The groups, and what one of them has access to in one step.
    fn parts<'a>(
        &'a mut self,
        now: Timestamp,
        out: &'a mut Vec<Effect>,
    ) -> (&'a mut BTreeMap<GroupId, Group>, GroupContext<'a>) {
        let cx = GroupContext {
            config: &self.config,
            metadata: &self.metadata,
            store: &mut self.store,
            timers: &mut self.timers,
            counters: &mut self.counters,
            now,
            out,
        };
        (&mut self.groups, cx)
    }

    /// Runs `act` on a classic group, if it exists.
    fn with_classic(
        &mut self,
        group_id: &str,
        now: Timestamp,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut ClassicGroup, &mut GroupContext<'_>),
    ) {
        self.store.usages.touch(group_id);
        let (groups, mut cx) = self.parts(now, out);
        if let Some(Group::Classic(group)) = groups.get_mut(group_id) {
            act(group, &mut cx);
        }
    }

    /// Runs `act` on a modern group, if it exists.
    fn with_modern(
        &mut self,
        group_id: &str,
        now: Timestamp,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut ModernGroup, &mut GroupContext<'_>),
    ) {
        self.store.usages.touch(group_id);
        let (groups, mut cx) = self.parts(now, out);
        if let Some(Group::Modern(group)) = groups.get_mut(group_id) {
            act(group, &mut cx);
        }
    }

    /// Runs `act` on a streams group, if it exists.
    fn with_streams(
        &mut self,
        group_id: &str,
        now: Timestamp,
        out: &mut Vec<Effect>,
        act: impl FnOnce(&mut StreamsGroup, &mut GroupContext<'_>),
    ) {
        self.store.usages.touch(group_id);
        let (groups, mut cx) = self.parts(now, out);
        if let Some(Group::Streams(group)) = groups.get_mut(group_id) {
            act(group, &mut cx);
        }
    }
}

impl CoordinatorShard for GroupShard {
    type Request = (GroupId, GroupRequest);
    type Response = GroupResponse;
    type Record = GroupRecord;
    type Work = Infallible;

    fn encode(record: &GroupRecord) -> (Bytes, Option<Bytes>) {
        record.encode()
    }

    fn replay(&mut self, replayed: Replayed<'_>) -> Result<(), Newer> {
        let Replayed::Record { key: Some(key), value, .. } = replayed else { return Ok(()) };
        self.apply_committed(GroupRecord::decode(key, value)?);
        Ok(())
    }

    /// Groups resume as of their last completed rebalance, with new sessions for their members.
    fn on_elected(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        assert!(!self.leading, "leads already");
        self.leading = true;
        self.elected_at = now;
        self.schedule_expiry(now);
        for group_id in self.store.committed_groups() {
            self.restore(&group_id, now, out);
        }
        let owned: Vec<_> = self.store.owners.iter_committed().map(|(id, _)| id.clone()).collect();
        for group_id in &owned {
            self.recount(group_id);
        }
        self.settle(out);
    }

    fn on_lost(&mut self, out: &mut Vec<Effect>) {
        self.leading = false;
        self.store.lose(out);
        self.groups.clear();
        self.timers.clear();
        self.expiry_cursor = None;
    }

    fn handle(
        &mut self,
        token: Token,
        request: (GroupId, GroupRequest),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        self.handle_for(Sender::NODE, token, request, now, out);
    }

    fn handle_for(
        &mut self,
        sender: Sender<'_>,
        token: Token,
        (id, request): (GroupId, GroupRequest),
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        let response = match request.check(&id) {
            _ if !self.leading => Err(ErrorCode::NotCoordinator),
            Err(code) => Err(code),
            Ok(()) if self.is_loading(&id) => Err(ErrorCode::CoordinatorLoadInProgress),
            Ok(()) if !sender.is_node && self.harms_pipeline(&id, &request) => {
                Err(pipelines::PROTECTED_ERROR)
            }
            Ok(()) => match self.admit(sender, &id, &request) {
                Err(rejection) => Ok(Some(GroupResponse::Rejected(rejection))),
                Ok(mut new_owner) => {
                    let outcome = self.dispatch(token, &id, request, &mut new_owner, now, out);
                    if let Some(user) = new_owner {
                        self.set_owner(&id, user, out);
                    }
                    self.store.usages.touch(&id);
                    self.settle(out);
                    outcome
                }
            },
        };
        let response = response.unwrap_or_else(|code| Some(GroupResponse::Failed(code)));
        if let Some(response) = response {
            out.push(Effect::Reply { token, response });
        }
    }

    /// Called in the order of the appends, but not necessarily for each of them.
    fn on_committed(&mut self, seq: Seq, now: Timestamp, out: &mut Vec<Effect>) {
        if !self.leading {
            return;
        }
        while let Some(after) = self.store.commit(seq) {
            match after {
                AfterCommit::Reply(token, response) => self.store.reply(token, response, out),
                AfterCommit::Created(_) => {}
                AfterCommit::Assigned { group_id, generation, assignments } => {
                    self.with_classic(&group_id, now, out, |group, cx| {
                        group.assigned(generation, &assignments, cx);
                    });
                }
                AfterCommit::StaticReplaced {
                    group_id,
                    member_id,
                    leader,
                    can_skip_assignment,
                    ..
                } => {
                    self.with_classic(&group_id, now, out, |group, cx| {
                        group.static_replaced(&member_id, leader, can_skip_assignment, cx);
                    });
                }
            }
        }
        self.settle(out);
    }

    fn on_rejected(&mut self, seq: Seq, code: ErrorCode, now: Timestamp, out: &mut Vec<Effect>) {
        if !self.leading {
            return;
        }
        let (rolled_back, modern_keys, waiting) = self.store.reject(seq);
        self.roll_back_deliveries(&modern_keys);
        for group_id in &rolled_back {
            self.recount(group_id);
        }
        for group_id in rolled_back {
            self.restore(&group_id, now, out);
        }
        for after in waiting {
            self.rejected(after, code, now, out);
        }
        self.update_charges();
    }

    fn on_topics_deleted(&mut self, topics: &BTreeMap<TopicName, TopicId>, out: &mut Vec<Effect>) {
        if self.leading {
            self.delete_offsets_of(topics, out);
            self.delete_share_state_of(topics, out);
            self.settle(out);
        }
    }

    /// Keeps the newest metadata.
    fn update_metadata(&mut self, metadata: &Arc<MetadataImage>) {
        if metadata.applied > self.metadata.applied {
            self.compare_matches(metadata);
            self.metadata = Arc::clone(metadata);
        }
    }

    fn doubt_clock(&mut self, is_doubted: bool) {
        self.is_clock_doubted = is_doubted;
    }

    fn on_time(&mut self, now: Timestamp, out: &mut Vec<Effect>) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Session(group_id, member_id) => {
                    self.modern_session_timer(&group_id, &member_id, now, out);
                    self.with_classic(&group_id, now, out, |group, cx| {
                        group.session_timer(&member_id, cx);
                    });
                }
                Timer::Join(group_id) => {
                    self.with_classic(&group_id, now, out, ClassicGroup::join_timer);
                }
                Timer::Sync(group_id) => {
                    self.with_classic(&group_id, now, out, ClassicGroup::sync_timer);
                }
                Timer::Rebalance(group_id, member_id) => {
                    self.fence(&group_id, &member_id, Cause::RevocationTimedOut, now, out);
                }
                Timer::Lock(group_id) => self.lock_timer(&group_id, now, out),
                Timer::Load(group_id) => self.load_timer(&group_id, now, out),
                Timer::Expiry if self.is_clock_doubted => self.schedule_expiry(now),
                Timer::Expiry => {
                    // Checks some of the groups and sets the timer again, so that requests are not delayed.
                    self.expire_offsets(now, out);
                    break;
                }
            }
        }
        self.settle(out);
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.timers.next()
    }

    /// The member stays in the group, and its request still counts.
    fn cancel(&mut self, token: Token) {
        let Some(
            ParkedRequest::Join(group_id, member_id) | ParkedRequest::Sync(group_id, member_id),
        ) = self.store.cancel(token)
        else {
            return;
        };
        if let Some(Group::Classic(group)) = self.groups.get_mut(&group_id)
            && let Some(member) = group.member_mut(&member_id)
        {
            let waiting = [&mut member.join, &mut member.sync].into_iter().flatten();
            waiting.for_each(|waiting| waiting.forget(token));
        }
    }
}

#[cfg(test)]
mod tests;
