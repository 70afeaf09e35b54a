//! The latest rebalances of a group: why each started, how long it took and which member was the slowest.
//!
//! For information only: no decision depends on it, and it is lost with the leadership.

use std::collections::VecDeque;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::client::Client;
use super::ids::MemberId;

/// How many rebalances are kept per group.
pub const REBALANCES_MAX: usize = 16;

/// The longest reason that is kept, in bytes. Clients truncate theirs to 255 characters (KIP-800).
const REASON_BYTES_MAX: usize = 255;

/// The most removed members that are kept of a rebalance.
const REMOVED_MAX: usize = 16;

/// The cause of a rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A new member joined.
    MemberJoined,
    /// A member left or was removed, with the reason that the client gave.
    MemberLeft(Option<String>),
    /// A member's session timed out.
    SessionExpired,
    /// A member joined again with other protocols or other metadata.
    MetadataChanged,
    /// The leader joined again, as it does when partitions were added to a topic.
    LeaderRejoined,
    /// Another process replaced a static member, and the chosen protocol changed.
    StaticReplaced,
    /// Members joined, but did not send a SyncGroup in time.
    SyncTimedOut,
    /// The assignment could not be written to the log.
    AssignmentRejected(ErrorCode),
    /// The group was loaded with more members than `group.max.size` allows.
    OverCapacity,
    /// Topics that members read were created or deleted, or have more partitions.
    TopicsChanged,
    /// A member did not revoke partitions in time, or did not join again.
    RevocationTimedOut,
    /// The last member with the consumer protocol left.
    ProtocolChanged,
    /// An operator reset the group's offsets.
    OffsetsReset,
    /// A streams group has another number of standbys.
    StandbysChanged,
}

impl Cause {
    /// A short description.
    pub fn describe(&self) -> String {
        match self {
            Self::MemberJoined => "member joined".into(),
            Self::MemberLeft(None) => "member left".into(),
            Self::MemberLeft(Some(reason)) => format!("member left: {reason}"),
            Self::SessionExpired => "session expired".into(),
            Self::MetadataChanged => "metadata changed".into(),
            Self::LeaderRejoined => "leader rejoined".into(),
            Self::StaticReplaced => "static member replaced".into(),
            Self::SyncTimedOut => "members did not sync in time".into(),
            Self::AssignmentRejected(code) => format!("assignment not written: {code}"),
            Self::OverCapacity => "group over group.max.size".into(),
            Self::TopicsChanged => "topics or partitions changed".into(),
            Self::RevocationTimedOut => "partitions not revoked in time".into(),
            Self::ProtocolChanged => "back to the classic protocol".into(),
            Self::OffsetsReset => "offsets were reset".into(),
            Self::StandbysChanged => "number of standbys changed".into(),
        }
    }
}

/// A member at the time of a rebalance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    pub member_id: MemberId,
    pub client: Client,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rebalance {
    pub started: Timestamp,
    pub cause: Cause,
    /// The member that caused the rebalance, if it was a single one.
    pub member: Option<Participant>,
    /// The resulting generation, once all members have joined.
    pub generation: Option<i32>,
    /// The time until all members had joined, in milliseconds.
    pub join_ms: Option<i64>,
    /// The time until the assignment was committed, in milliseconds. `None` for a rebalance that is still
    /// running, or that was interrupted by the next one.
    pub total_ms: Option<i64>,
    /// The member that joined last, and how long it took, in milliseconds.
    pub slowest: Option<(Participant, i64)>,
    /// The first members that did not join in time and were removed.
    pub removed: Vec<Participant>,
}

/// The latest rebalances, oldest first.
#[derive(Clone, Debug, Default)]
pub struct History {
    rebalances: VecDeque<Rebalance>,
    total: u64,
}

impl History {
    /// The latest rebalances, oldest first.
    pub fn rebalances(&self) -> impl ExactSizeIterator<Item = &Rebalance> {
        self.rebalances.iter()
    }

    /// The number of rebalances since this node became the group's coordinator.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// The approximate memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let weight = |rebalance: &Rebalance| {
            let slowest = rebalance.slowest.iter().map(|(member, _)| member);
            let members = rebalance.member.iter().chain(slowest).chain(&rebalance.removed);
            let members = members.map(|it| it.member_id.len() + it.client.id.len());
            size_of::<Rebalance>() + members.sum::<usize>()
        };
        self.rebalances.iter().map(weight).sum()
    }

    pub fn begin(&mut self, now: Timestamp, mut cause: Cause, member: Option<Participant>) {
        if let Cause::MemberLeft(Some(reason)) = &mut cause {
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            reason.shrink_to_fit();
        }
        if self.rebalances.len() == REBALANCES_MAX {
            self.rebalances.pop_front();
        }
        self.total += 1;
        self.rebalances.push_back(Rebalance {
            started: now,
            cause,
            member,
            generation: None,
            join_ms: None,
            total_ms: None,
            slowest: None,
            removed: Vec::new(),
        });
    }

    /// All members have joined; `slowest` was the last, at the given time.
    pub fn joined(
        &mut self,
        now: Timestamp,
        generation: i32,
        slowest: Option<(Participant, Timestamp)>,
        removed: Vec<Participant>,
    ) {
        if let Some(last) = self.running() {
            let since = |time: Timestamp| (time.0 - last.started.0).max(0);
            last.slowest = slowest.map(|(member, at)| (member, since(at)));
            last.join_ms = Some(since(now));
            last.generation = Some(generation);
            last.removed = removed.into_iter().take(REMOVED_MAX).collect();
        }
    }

    /// The assignment is committed, or the group is empty.
    pub fn finished(&mut self, now: Timestamp) {
        if let Some(last) = self.running() {
            last.total_ms = Some((now.0 - last.started.0).max(0));
        }
    }

    fn running(&mut self) -> Option<&mut Rebalance> {
        self.rebalances.back_mut().filter(|last| last.total_ms.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_drops_oldest_rebalances_and_truncates_reasons() {
        let mut history = History::default();
        for n in 0..20 {
            let reason = "ř".repeat(200);
            history.begin(Timestamp(n), Cause::MemberLeft(Some(reason)), None);
        }
        assert_eq!((history.rebalances().len(), history.total()), (REBALANCES_MAX, 20));
        let first = history.rebalances().next().unwrap();
        assert_eq!(first.started, Timestamp(4));
        assert_eq!(first.cause, Cause::MemberLeft(Some("ř".repeat(127))));

        let slowest = (Participant::default(), Timestamp(24));
        history.joined(Timestamp(25), 7, Some(slowest), Vec::new());
        history.finished(Timestamp(30));
        history.finished(Timestamp(90));
        let last = history.rebalances().last().unwrap();
        assert_eq!((last.join_ms, last.total_ms, last.generation), (Some(6), Some(11), Some(7)));
        assert_eq!(last.slowest.as_ref().unwrap().1, 5);
    }
}
