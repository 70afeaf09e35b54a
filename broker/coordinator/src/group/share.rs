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
//! | `partition` | the open records of one partition |
//! | `deliver` | the steps of a member's request, and which records it acquires |
//! | `acknowledge` | accepting, releasing, rejecting and renewing records |
//! | `locks` | expiry and renewal of locks |
//! | `sessions` | rejection of requests whose session has expired |
//! | `suspects` | isolation of records that crash their consumers |
//! | `administer` | reset, deletion and redrive |

mod acknowledge;
pub mod administer;
mod deliver;
mod locks;
pub mod partition;
pub mod records;
pub mod request;
mod sessions;
pub mod settings;
pub mod summary;
mod suspects;

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_protocol::ids::Timestamp;

use self::administer::Voided;
use self::partition::{Holder, Run, SharePartition};
use self::records::{ShareKey, ShareValue};
use self::sessions::Generations;
use self::settings::ShareSettings;
use self::suspects::Draining;
use super::ids::{MemberId, TopicIdPartition};

/// The delivery state of all partitions of one share group.
///
/// `partitions` and `settings` are stored in the log. The other fields are lost with the leadership.
#[derive(Clone, Debug, Default)]
pub struct ShareState {
    partitions: BTreeMap<TopicIdPartition, SharePartition>,
    /// The settings of the last request. A new coordinator needs them before its first request.
    pub(super) settings: Arc<ShareSettings>,
    generations: BTreeMap<MemberId, Generations>,
    draining: BTreeMap<MemberId, Draining>,
    voided: Vec<Voided>,
}

/// The sender of a request, and the settings and time under which the request is handled.
#[derive(Clone, Copy)]
struct Requester<'a> {
    holder: &'a Holder,
    settings: &'a ShareSettings,
    now: Timestamp,
}

impl ShareState {
    /// All partitions that the group has read.
    pub fn partitions(&self) -> &BTreeMap<TopicIdPartition, SharePartition> {
        &self.partitions
    }

    /// Applies a record. `None` is a tombstone.
    pub(super) fn apply(&mut self, key: &ShareKey, value: Option<&ShareValue>) {
        self.partitions.entry(key.partition).or_default().apply(key.block, value);
    }

    /// Returns the records for everything that has changed since the last call, ordered by key.
    pub(super) fn take_changes(&mut self) -> Vec<(ShareKey, Option<ShareValue>)> {
        let mut changes = Vec::new();
        for (&partition, state) in &mut self.partitions {
            for block in state.take_changed() {
                changes.push((ShareKey { partition, block }, state.value_of(block)));
            }
        }
        changes
    }

    /// The keys of all records that describe the partitions, in order.
    pub(super) fn keys(&self) -> impl Iterator<Item = ShareKey> {
        self.partitions.iter().flat_map(|(&partition, state)| {
            state.blocks().into_iter().map(move |block| ShareKey { partition, block })
        })
    }

    /// Drops the in-memory state of a member that was removed. It keeps the records that it holds.
    pub(super) fn forget_member(&mut self, member_id: &MemberId) {
        self.generations.remove(member_id);
        self.draining.remove(member_id);
    }

    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.partitions.values().flat_map(|partition| partition.open.values())
    }
}

impl Requester<'_> {
    /// The expiry of a lock that is taken or renewed now.
    fn lock_deadline(self) -> Timestamp {
        Timestamp(self.now.0.saturating_add(self.settings.lock_ms.into()))
    }
}
