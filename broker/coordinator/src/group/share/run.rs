//! The state of open records. Consecutive records in the same state are one *run*.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, Timestamp};

use crate::group::ids::MemberId;

/// Consecutive records in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The offset of the last record.
    pub last: Offset,
    /// How often the records were delivered.
    pub deliveries: u16,
    /// How many deliveries do not count as attempts, because another record may have made them fail.
    pub uncounted_deliveries: u16,
    /// After failed deliveries: the maximum number of records in a response that has one of these.
    pub batch_size_max: Option<u16>,
    /// A hash of the key of all records, with `share.order=key`.
    pub key: Option<u64>,
    pub state: RunState,
}

/// The state of open records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Available for delivery from `not_before` on, unless another record blocks their key.
    Ready {
        not_before: Timestamp,
        /// The last holder, if its lock expired. A new coordinator learns from it which session has ended.
        expired: Option<Arc<Holder>>,
    },
    /// Delivered at `since`, and locked until `until`.
    Held { by: Arc<Holder>, since: Timestamp, until: Timestamp },
    /// Not delivered again unless an operator redrives the records.
    SetAside {
        reason: Reason,
        /// Distinguishes this occurrence from one before a redrive or a reset.
        at: Timestamp,
        /// Whether the records were copied to the dead letter topic.
        is_copied: bool,
    },
}

/// The member, session and request that acquired a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub member_id: MemberId,
    /// Identifies one session of the member with one node.
    pub session_generation: u32,
    /// The number of the request, so that a retry gets the same records.
    pub request: u32,
}

/// Why a record was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// A consumer rejected it.
    Rejected,
    /// It has had `share.delivery.count.limit` attempts.
    Undeliverable,
    /// Its header `deliver-at` is not a valid time. Delivering it at once could be too early.
    InvalidDeliverAt,
}

impl Run {
    /// Records that were never delivered.
    pub(super) fn new(last: Offset, key: Option<u64>, state: RunState) -> Self {
        Self { last, deliveries: 0, uncounted_deliveries: 0, batch_size_max: None, key, state }
    }

    /// The number of records, given the offset of the first one.
    pub(super) fn count(&self, first: Offset) -> u64 {
        (self.last - first + 1) as u64
    }

    /// How many of the records can be delivered at the same time.
    pub(super) fn deliverable_count(&self, first: Offset) -> u64 {
        if self.key.is_some() { 1 } else { self.count(first) }
    }

    pub(super) fn holder(&self) -> Option<&Arc<Holder>> {
        match &self.state {
            RunState::Held { by, .. } => Some(by),
            _ => None,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        matches!(self.state, RunState::Ready { .. })
    }

    pub(super) fn is_held(&self) -> bool {
        self.holder().is_some()
    }

    pub fn is_set_aside(&self) -> bool {
        matches!(self.state, RunState::SetAside { .. })
    }

    /// Whether each record is delivered alone, so that a failure can be attributed to it.
    pub(super) fn is_suspect(&self) -> bool {
        self.batch_size_max == Some(1)
    }

    /// Moves the expiry of the lock, if the run is held.
    pub(super) fn renew(&mut self, deadline: Timestamp) {
        if let RunState::Held { until, .. } = &mut self.state {
            *until = deadline;
        }
    }

    /// Whether the runs differ at most in their offsets and keys.
    pub(super) fn has_same_state(&self, other: &Self) -> bool {
        self.deliveries == other.deliveries
            && self.uncounted_deliveries == other.uncounted_deliveries
            && self.batch_size_max == other.batch_size_max
            && self.state == other.state
    }
}

impl RunState {
    /// Available for delivery at once.
    pub(super) const READY: Self = Self::ready_at(Timestamp(0));

    pub(super) const fn ready_at(not_before: Timestamp) -> Self {
        Self::Ready { not_before, expired: None }
    }

    pub(super) fn set_aside(reason: Reason, at: Timestamp) -> Self {
        Self::SetAside { reason, at, is_copied: false }
    }
}

impl Holder {
    pub(super) fn has_same_session(&self, other: &Self) -> bool {
        self.member_id == other.member_id && self.session_generation == other.session_generation
    }
}

impl Reason {
    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Undeliverable => "undeliverable",
            Self::InvalidDeliverAt => "invalid-deliver-at",
        }
    }
}
