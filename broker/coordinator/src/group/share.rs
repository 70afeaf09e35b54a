//! The delivery state of a share group (KIP-932): which member holds which record, how often each record was
//! delivered, and which records are waiting.
//!
//! One coordinator decides for all partitions of a group. The leader of a partition reads the records and
//! forwards the members' requests ([`request`]). A record is sent only after its delivery is committed. So a
//! new coordinator knows who holds what, and a deposed one cannot deliver anything.
//!
//! ```text
//!            ┌───────────── released, or the lock expired ◀─┐
//!   new ──▶ ready ──▶ held ──▶ accepted                     │
//!            ▲          └──────────────────────────────────┘
//!            │          └──▶ set aside: rejected, or delivered too often
//!            └────────────────── redriven ◀──┘
//! ```
//!
//! **With `share.order=key`**, a record is delivered only if no earlier record with its key is open, except
//! records that were set aside.
//!
//! [`ShareState`] knows nothing about membership, timers or the log. `modern::share` connects it to those.
//!
//! | file | contains |
//! | --- | --- |
//! | `run`, `blocks`, `open`, `keys` | the state of open records, and their indexes |
//! | `partition` | the progress in one partition |
//! | `journal`, `records`, `load` | which records the log has; their format; loading and rolling back |
//! | `topics` | where the group starts in a partition |
//! | `deliver` | the steps of a member's request, and which records it acquires |
//! | `acknowledge` | accepting, releasing, rejecting and renewing records |
//! | `locks` | expiry and renewal of locks |
//! | `sessions` | the end of sessions in which a lock has expired |
//! | `suspects` | isolation of records that make their whole batch fail |
//! | `losses` | counts of the records that can no longer be delivered |
//! | `administer` | reset, deletion and redrive |
//! | `assignor` | which members read which partitions |

mod acknowledge;
pub mod administer;
pub(super) mod assignor;
mod blocks;
pub(super) mod deliver;
mod journal;
mod keys;
mod load;
mod locks;
pub mod losses;
pub mod open;
pub mod partition;
pub mod records;
pub mod request;
pub mod run;
mod sessions;
pub mod settings;
pub mod summary;
mod suspects;
pub mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use vltava_protocol::ids::{Timestamp, TopicName};

use self::administer::Voided;
use self::partition::SharePartition;
use self::records::{ShareKey, ShareValue};
use self::run::{Holder, Run};
use self::sessions::Generations;
use self::settings::ShareSettings;
use self::suspects::Draining;
use self::topics::SubscribedTopic;
use super::ids::{MemberId, TopicIdPartition};

/// The delivery state of all partitions of one share group.
///
/// `partitions`, `topics` and `settings` are stored in the log. The other fields are lost with the
/// leadership.
#[derive(Clone, Debug, Default)]
pub struct ShareState {
    partitions: BTreeMap<TopicIdPartition, SharePartition>,
    topics: BTreeMap<TopicName, SubscribedTopic>,
    /// The settings of the last request. A new coordinator needs them before its first request.
    pub(super) settings: Arc<ShareSettings>,
    /// While the partitions are being loaded: the first record that was not applied yet.
    unloaded: Option<ShareKey>,
    generations: BTreeMap<MemberId, Generations>,
    draining: BTreeMap<MemberId, Draining>,
    voided: Vec<Voided>,
}

/// The sender of a request, and the settings and time under which the request is handled.
#[derive(Clone, Copy)]
struct Requester<'a> {
    holder: &'a Arc<Holder>,
    /// Whether a lock of its session has expired.
    has_session_ended: bool,
    settings: &'a ShareSettings,
    now: Timestamp,
}

impl ShareState {
    /// All partitions that the group has read.
    pub fn partitions(&self) -> &BTreeMap<TopicIdPartition, SharePartition> {
        &self.partitions
    }

    /// The partitions in which so many records are open that no new ones are delivered.
    pub fn full_partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        let group_runs = self.run_count();
        let partitions = self.partitions.iter();
        let full =
            partitions.filter(move |(_, it)| self.settings.is_full(it.open.len(), group_runs));
        full.map(|(id, _)| *id)
    }

    /// Whether a member holds records of a partition.
    pub(super) fn holds_records(&self, member_id: &MemberId, id: &TopicIdPartition) -> bool {
        self.partitions.get(id).is_some_and(|it| it.open.held_by(member_id).next().is_some())
    }

    /// Returns the records for everything that has changed since the last call, in the order for the log.
    pub(super) fn take_changes(&mut self) -> Vec<(ShareKey, Option<ShareValue>)> {
        let mut changes = Vec::new();
        let mut buffer = BytesMut::new();
        for (&partition, state) in &mut self.partitions {
            state.write_changes(&mut buffer, |part, value| {
                changes.push((ShareKey { partition, part }, value));
            });
        }
        changes
    }

    /// The keys of all records that describe the partitions, in order.
    pub(super) fn keys(&self) -> impl Iterator<Item = ShareKey> {
        self.partitions.iter().flat_map(|(&partition, state)| {
            state.parts().map(move |part| ShareKey { partition, part })
        })
    }

    /// Drops the in-memory state of a member that was removed. It keeps the records that it holds.
    pub(super) fn forget_member(&mut self, member_id: &MemberId) {
        self.generations.remove(member_id);
        self.draining.remove(member_id);
    }

    fn run_count(&self) -> usize {
        self.partitions.values().map(|partition| partition.open.len()).sum()
    }
}

impl Requester<'_> {
    /// The expiry of a lock that is taken or renewed now.
    fn lock_deadline(self) -> Timestamp {
        Timestamp(self.now.0.saturating_add(self.settings.lock_ms.into()))
    }

    /// Whether the sender may acknowledge a run. An ended session must not acknowledge a later delivery to
    /// the same member.
    fn holds(self, run: &Run) -> bool {
        run.holder().is_some_and(|by| {
            by.member_id == self.holder.member_id
                && (!self.has_session_ended || by.has_same_session(self.holder))
        })
    }
}
