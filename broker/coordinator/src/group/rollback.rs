//! Rollback when the log rejects an append: the state is as if the request had never been made.

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::classic::ClassicGroup;
use super::ids::{GroupId, MemberId};
use super::modern::ModernGroup;
use super::response::GroupResponse;
use super::store::AfterCommit;
use super::timers::Timer;
use super::{Effect, Group, GroupShard};

impl GroupShard {
    /// Responds to a request whose append was rejected, and rolls back its effect on the group.
    pub(crate) fn rejected(
        &mut self,
        after: AfterCommit,
        code: ErrorCode,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) {
        match after {
            AfterCommit::Reply(token, _) => {
                let response = GroupResponse::Failed(response_error(code));
                self.store.reply(token, response, out);
            }
            AfterCommit::Created(group_id) => {
                let code = response_error(code);
                self.with_classic(&group_id, now, out, |group, cx| group.abandon(code, cx));
                self.forget_group(&group_id);
                self.restore(&group_id, now, out);
            }
            AfterCommit::Assigned { group_id, generation, .. } => {
                let code = response_error(code);
                self.with_classic(&group_id, now, out, |group, cx| {
                    group.assignment_rejected(generation, code, cx);
                });
            }
            AfterCommit::StaticReplaced { group_id, member_id, old, .. } => {
                let code = response_error(code);
                self.with_classic(&group_id, now, out, |group, cx| {
                    group.static_rejected(&member_id, old, code, cx);
                });
            }
        }
    }

    /// Loads a group again, after its records were rolled back. A classic group that has members keeps them.
    pub(crate) fn restore(&mut self, group_id: &GroupId, now: Timestamp, out: &mut Vec<Effect>) {
        let (is_modern, deliveries) = match self.groups.get_mut(group_id) {
            Some(Group::Modern(group)) => (true, group.take_deliveries()),
            Some(Group::Streams(_)) => (true, None),
            _ => (false, None),
        };
        if is_modern || self.store.modern_of(group_id).next().is_some() {
            self.forget_group(group_id);
        }
        let recorded = self.store.recorded_group(group_id, now);
        match (self.groups.get(group_id), recorded) {
            (None, Some(mut group)) => {
                if let Group::Modern(group) = &mut group {
                    group.load_deliveries(deliveries, &self.store);
                }
                self.groups.insert(group_id.clone(), group);
                self.with_classic(group_id, now, out, ClassicGroup::resume);
                self.with_modern(group_id, now, out, ModernGroup::resume);
                self.with_streams(group_id, now, out, |group, cx| group.roster.resume(cx));
            }
            (Some(Group::Classic(group)), None) if group.is_idle() => self.forget_group(group_id),
            _ => {}
        }
    }

    /// Removes a group and its timers.
    pub(crate) fn forget_group(&mut self, group_id: &GroupId) {
        let Some(group) = self.groups.remove(group_id) else { return };
        self.store.usages.touch(group_id);
        self.timers.cancel(&Timer::Join(group_id.clone()));
        self.timers.cancel(&Timer::Sync(group_id.clone()));
        self.timers.cancel(&Timer::Lock(group_id.clone()));
        self.timers.cancel(&Timer::Load(group_id.clone()));
        let members: Vec<&MemberId> = match &group {
            Group::Classic(group) => group.members().keys().chain(group.pending.keys()).collect(),
            Group::Modern(group) => group.roster.members().keys().collect(),
            Group::Streams(group) => group.roster.members().keys().collect(),
        };
        for member_id in members {
            self.timers.cancel(&Timer::Session(group_id.clone(), member_id.clone()));
            self.timers.cancel(&Timer::Rebalance(group_id.clone(), member_id.clone()));
        }
    }
}

/// Maps a Produce error to the error of a group request
/// (`GroupMetadataManager.appendGroupMetadataErrorToResponseError`). Kafka 4.3 responds to a commit that is
/// too large for a batch in the same way.
fn response_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::MessageTooLarge
        | ErrorCode::RecordListTooLarge
        | ErrorCode::InvalidFetchSize => ErrorCode::UnknownServerError,
        code => code,
    }
}
