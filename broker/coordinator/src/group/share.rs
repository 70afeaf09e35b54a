//! The records that a share group works on (KIP-932): who has which, how often it was delivered, and what
//! waits.
//!
//! One coordinator decides for all partitions of a group. The leader of a partition reads records for it,
//! and passes on what the members say ([`request`]). A record is delivered once its delivery is committed.
//! So a new coordinator knows who has what, and nothing is given away by an old one.
//!
//! ```text
//!            ┌───────────── released, or the lock ran out ◀─┐
//!   new ──▶ ready ──▶ held ──▶ accepted                     │
//!            ▲          └──────────────────────────────────┘
//!            │          └──▶ set aside: rejected, or delivered too often
//!            └────────────────── redriven ◀──┘
//! ```
//!
//! A partition keeps only *open* records, as runs of equal state, and the offset at which new ones begin.
//! So one slow record costs one run, however far the others are.
//!
//! **With `share.order=key`**, a record is delivered only if no earlier one with its key is open, except
//! those that were set aside.

mod acknowledge;
pub mod administer;
mod deliver;
mod locks;
pub mod records;
pub mod request;
pub mod settings;
pub mod summary;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId};

use self::administer::Voided;
use self::records::ShareKey;
use self::suspects::Draining;
use super::ids::MemberId;
use super::modern::ModernGroup;
use super::modern::assignment::TopicIdPartition;
use super::modern::records::{ModernValue, Part};
use super::records::GroupRecord;

/// Runs are stored in blocks of this many offsets, so that a change writes only what is near it.
const BLOCK_OFFSETS: i64 = 256;
/// The most runs of a partition. No new records are delivered beyond it.
const RUNS_MAX: usize = 20_000;

/// Neighboring records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub last: i64,
    /// How often they were delivered.
    pub deliveries: u16,
    /// How many of the deliveries do not count as attempts, because other records may have ended them.
    pub excused: u16,
    /// A hash of the key, if keys are kept in order. Such a run has one record.
    pub key: Option<u64>,
    pub state: RunState,
}

/// The state of open records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Waits for a consumer, and for this time. `ended` is the member that lost them when its lock ran out.
    /// If they are lost, their last consumer has died with them, or had them for too long.
    Ready { not_before: Timestamp, is_lost: bool, ended: Option<Holder> },
    /// Delivered at `since`, and locked until `until`. If it is alone, its member has no other record, so
    /// that a loss can be blamed on it.
    Held { by: Holder, since: Timestamp, until: Timestamp, is_alone: bool },
    SetAside {
        reason: Reason,
        /// Tells this time from an earlier one, before a redrive or a reset.
        at: Timestamp,
        is_copied: bool,
    },
}

impl RunState {
    fn ready(not_before: Timestamp) -> Self {
        Self::Ready { not_before, is_lost: false, ended: None }
    }

    fn set_aside(reason: Reason, at: Timestamp) -> Self {
        Self::SetAside { reason, at, is_copied: false }
    }
}

/// A member, and how it got a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub member_id: MemberId,
    /// Each session of the member with a node has a term. It ends when one of its locks runs out, and with
    /// it the session: the protocol does not tell which delivery an acknowledgement is for, but none
    /// survives that.
    pub term: u32,
    /// The number of the request, so that one that is repeated gets the same records.
    pub request: u32,
}

/// What only the coordinator knows of a share group's members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sharing {
    /// As far as they are known.
    terms: BTreeMap<MemberId, Terms>,
    draining: BTreeMap<MemberId, Draining>,
    voided: Vec<Voided>,
}

impl Sharing {
    pub(super) fn forget(&mut self, member_id: &MemberId) {
        self.terms.remove(member_id);
        self.draining.remove(member_id);
    }
}

/// The terms of a member.
#[derive(Clone, Debug, Default)]
struct Terms {
    last: u32,
    ended: BTreeSet<u32>,
}

/// The most ended terms that are remembered of a member. Nobody uses older ones any more.
const ENDED_MAX: usize = 64;

impl Terms {
    /// The term of a request: the one that it names, or a new one. `None` if it has ended.
    fn enter(&mut self, named: Option<u32>) -> Option<u32> {
        let term = named.unwrap_or(self.last + 1);
        self.last = self.last.max(term);
        (!self.ended.contains(&term)).then_some(term)
    }

    fn end(&mut self, term: u32) {
        self.last = self.last.max(term);
        self.ended.insert(term);
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_first();
        }
    }
}

/// Why a record was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected,
    /// It has had `share.delivery.count.limit` attempts.
    Undeliverable,
    /// Its header `deliver-at` is no time. Delivering it at once could be too early.
    InvalidDeliverAt,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Undeliverable => "undeliverable",
            Self::InvalidDeliverAt => "invalid-deliver-at",
        }
    }
}

/// One partition, as a share group sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharePartition {
    /// Everything from here on is new. What is before and not open is done.
    pub end: i64,
    /// The open records, by their first offset. No run crosses the border of a block.
    pub open: BTreeMap<i64, Run>,
}

impl SharePartition {
    /// Applies a record.
    pub(super) fn set(&mut self, block: i64, value: Option<&ModernValue>) {
        match value {
            Some(ModernValue::ShareEnd(end)) => self.end = *end,
            None if block == ShareKey::END => *self = Self::default(),
            value => {
                let offsets = block * BLOCK_OFFSETS..(block + 1) * BLOCK_OFFSETS;
                let old: Vec<i64> = self.open.range(offsets).map(|(first, _)| *first).collect();
                for first in old {
                    self.open.remove(&first);
                }
                if let Some(ModernValue::ShareRuns(runs)) = value {
                    self.open.extend(runs.iter().cloned());
                }
            }
        }
    }

    /// The blocks that have records in the log.
    pub(super) fn blocks(&self) -> BTreeSet<i64> {
        let open = self.open.keys().map(|first| block_of(*first));
        open.chain([ShareKey::END]).collect()
    }

    /// The run with this offset, if it is open.
    fn run_at(&self, offset: i64) -> Option<&Run> {
        let (_, run) = self.open.range(..=offset).next_back()?;
        (run.last >= offset).then_some(run)
    }

    /// Makes a run begin at this offset, if it is open.
    fn cut(&mut self, at: i64) {
        let Some((first, run)) = self.open.range(..at).next_back() else { return };
        if run.last >= at {
            let (first, rest) = (*first, run.clone());
            self.open.insert(at, rest);
            self.open.get_mut(&first).expect("just found").last = at - 1;
        }
    }

    /// Adds new open records, in runs within their blocks.
    fn add(&mut self, first: i64, run: &Run) {
        let mut at = first;
        while at <= run.last {
            let last = run.last.min((block_of(at) + 1) * BLOCK_OFFSETS - 1);
            self.open.insert(at, Run { last, ..run.clone() });
            at = last + 1;
        }
    }

    /// The runs of a block, with equal neighbors joined.
    fn runs_of(&self, block: i64) -> Vec<(i64, Run)> {
        let offsets = block * BLOCK_OFFSETS..(block + 1) * BLOCK_OFFSETS;
        let mut runs: Vec<(i64, Run)> = Vec::new();
        for (first, run) in self.open.range(offsets) {
            match runs.last_mut() {
                Some((_, before)) if before.last + 1 == *first && before.is_like(run) => {
                    before.last = run.last;
                }
                _ => runs.push((*first, run.clone())),
            }
        }
        runs
    }
}

impl Run {
    fn is_like(&self, other: &Self) -> bool {
        self.key.is_none() && Self { last: other.last, ..self.clone() } == *other
    }

    fn is_due(&self, now: Timestamp) -> bool {
        matches!(self.state, RunState::Ready { not_before, .. } if not_before <= now)
    }

    fn is_held_by(&self, member_id: &str) -> bool {
        matches!(&self.state, RunState::Held { by, .. } if *by.member_id == *member_id)
    }
}

fn block_of(offset: i64) -> i64 {
    offset.div_euclid(BLOCK_OFFSETS)
}

/// The blocks of a group that a request has changed.
type Changed = BTreeSet<(TopicIdPartition, i64)>;

impl ModernGroup {
    /// The records of changed blocks.
    fn write_shared(&mut self, changed: Changed, records: &mut Vec<GroupRecord>) {
        for ((topic, partition), block) in changed {
            let shared = &self.shared[&(topic, partition)];
            let value = if block == ShareKey::END {
                Some(ModernValue::ShareEnd(shared.end))
            } else {
                let runs = shared.runs_of(block);
                (!runs.is_empty()).then(|| ModernValue::ShareRuns(Arc::new(runs)))
            };
            self.write(Part::Share(ShareKey { topic, partition, block }), value, records);
        }
    }

    /// The terms of a member. After another coordinator has taken over, the records tell.
    fn terms_of(&mut self, member_id: &MemberId) -> &mut Terms {
        let shared = &self.shared;
        self.session.sharing.terms.entry(member_id.clone()).or_insert_with(|| {
            let mut terms = Terms::default();
            for run in shared.values().flat_map(|partition| partition.open.values()) {
                match &run.state {
                    RunState::Held { by, .. } if by.member_id == *member_id => {
                        terms.last = terms.last.max(by.term);
                    }
                    RunState::Ready { ended: Some(by), .. } if by.member_id == *member_id => {
                        terms.end(by.term);
                    }
                    _ => {}
                }
            }
            terms
        })
    }

    /// What the group has of a partition.
    pub fn shared_partition(
        &self,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> Option<&SharePartition> {
        self.shared.get(&(topic, partition))
    }

    /// All partitions that the group has read.
    pub fn shared(&self) -> &BTreeMap<TopicIdPartition, SharePartition> {
        &self.shared
    }
}
