//! What a group has access to while it handles an event: the rest of its shard, and the time.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::classic::member::{Member, Waiting};
use super::config::GroupConfig;
use super::counters::Counters;
use super::ids::{GroupId, MemberId};
use super::records::GroupRecord;
use super::response::{GroupResponse, JoinResponse};
use super::store::{AfterCommit, GroupStore, ParkedRequest};
use super::timers::{Timer, Timers};
use super::{Effect, Token};

/// The rest of the shard, borrowed by one group for one step.
pub(crate) struct GroupContext<'a> {
    pub(crate) config: &'a GroupConfig,
    pub(crate) metadata: &'a Arc<MetadataImage>,
    pub(crate) store: &'a mut GroupStore,
    pub(crate) timers: &'a mut Timers,
    pub(crate) counters: &'a mut Counters,
    pub(crate) now: Timestamp,
    /// The effects of the step.
    pub(crate) out: &'a mut Vec<Effect>,
}

impl GroupContext<'_> {
    /// The time `ms` milliseconds from now.
    pub(crate) fn after(&self, ms: impl Into<i64>) -> Timestamp {
        Timestamp(self.now.0.saturating_add(ms.into()))
    }

    /// Appends one batch.
    pub(crate) fn append(&mut self, records: Vec<GroupRecord>, after: Option<AfterCommit>) {
        self.store.append(records, after, self.out);
    }

    /// Appends records, and sends the response once they are committed, or everything before, if there are
    /// none.
    pub(crate) fn reply_after(
        &mut self,
        records: Vec<GroupRecord>,
        token: Token,
        response: GroupResponse,
    ) {
        if records.is_empty() {
            self.store.reply_after_last(token, response, self.out);
        } else {
            self.store.append_in_batches(records, self.out);
            self.store.after_last(AfterCommit::Reply(token, response));
        }
    }

    /// Parks a member's JoinGroup. One that is already parked gets a response, as it would otherwise hang
    /// forever.
    pub(crate) fn park_join(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        member: &mut Member,
        token: Token,
    ) {
        self.respond_to_join(
            member,
            JoinResponse::rejected(member_id.clone(), ErrorCode::RebalanceInProgress),
        );
        self.store.park(token, ParkedRequest::Join(group_id.clone(), member_id.clone()));
        member.join = Some(Waiting { token: Some(token) });
    }

    /// Parks a member's SyncGroup, like [`park_join`](Self::park_join).
    pub(crate) fn park_sync(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        member: &mut Member,
        token: Token,
    ) {
        self.respond_to_sync(member, GroupResponse::Failed(ErrorCode::RebalanceInProgress));
        self.store.park(token, ParkedRequest::Sync(group_id.clone(), member_id.clone()));
        member.sync = Some(Waiting { token: Some(token) });
    }

    /// Responds to a member's parked JoinGroup, if any.
    pub(crate) fn respond_to_join(&mut self, member: &mut Member, response: JoinResponse) {
        if let Some(Waiting { token: Some(token) }) = member.join.take() {
            self.store.reply(token, GroupResponse::Join(response), self.out);
        }
    }

    /// Responds to a member's parked SyncGroup, if any.
    pub(crate) fn respond_to_sync(&mut self, member: &mut Member, response: GroupResponse) {
        if let Some(Waiting { token: Some(token) }) = member.sync.take() {
            self.store.reply(token, response, self.out);
        }
    }

    /// Restarts a member's session: it now expires after `timeout_ms`.
    pub(crate) fn extend_session(
        &mut self,
        group_id: &GroupId,
        member_id: &MemberId,
        member: &mut Member,
        timeout_ms: i64,
    ) {
        member.session_deadline = self.after(timeout_ms);
        let timer = Timer::Session(group_id.clone(), member_id.clone());
        self.timers.no_later_than(timer, member.session_deadline);
    }
}
