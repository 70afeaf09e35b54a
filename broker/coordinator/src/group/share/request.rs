//! What the leader of partitions and the coordinator of a share group say to each other.

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{PartitionIndex, TopicId};

use super::Reason;
use crate::group::modern::assignment::TopicIdPartition;

/// Passes on a member's acknowledgements, and asks for records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRequest {
    /// Empty if the leader only reports [copies](SharedPartition::copied).
    pub member_id: String,
    /// The term that the coordinator gave with the last response; `None` in a new session.
    pub term: Option<u32>,
    /// How many records the member wants, of all partitions together.
    pub records_max: u64,
    /// Unlike that of the requests before it in the session.
    pub number: u32,
    /// Whether the same request may have arrived before.
    pub is_repeated: bool,
    /// Whether the member gives back everything that it holds of these partitions.
    pub gives_back: bool,
    /// Whether the connection of the session is closed, so that the member loses what it got in it.
    pub is_disconnected: bool,
    pub partitions: Vec<SharedPartition>,
}

/// One partition of a [`ShareRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedPartition {
    pub topic: TopicId,
    pub partition: i32,
    pub acknowledgements: Vec<Acknowledgement>,
    /// Records before this offset are deleted. `None` if the node does not lead the partition. Then it
    /// cannot deliver records of it.
    pub log_start: Option<i64>,
    /// Where the group begins if it has never read the partition. Only its leader knows that.
    pub initial: Option<i64>,
    /// The records that follow [`SharedAnswer::end`], as far as they are known.
    pub ahead: Option<Ahead>,
    /// Records that were copied to the dead letter topic.
    pub copied: Vec<SetAside>,
}

impl SharedPartition {
    pub(super) fn id(&self) -> TopicIdPartition {
        (self.topic, PartitionIndex(self.partition))
    }
}

/// What became of a range of records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    pub first: i64,
    pub last: i64,
    /// One for each record, or one for all: 0 for an offset without a record, 1 accept, 2 release, 3
    /// reject, [`RENEW`](Self::RENEW), or [`UNSENT`](Self::UNSENT).
    pub types: Vec<i8>,
}

impl Acknowledgement {
    /// The part from this offset on, if there is one.
    pub fn from(&self, start: i64) -> Option<Self> {
        let Self { first, last, ref types } = *self;
        (last >= start).then(|| {
            let before = (start - first).clamp(0, types.len() as i64 - 1) as usize;
            let types = if types.len() > 1 { &types[before..] } else { &types[..] };
            Self { first: first.max(start), last, types: types.to_vec() }
        })
    }

    /// Whether it ends the delivery of a record.
    pub(super) fn ends(&self, offset: i64) -> bool {
        (self.first..=self.last).contains(&offset)
            && self.types.get((offset - self.first) as usize).or(self.types.first())
                != Some(&Self::RENEW)
    }

    /// The member needs more time (KIP-1222).
    pub const RENEW: i8 = 4;

    /// The member never got the record, because the response was full or the member is gone. Only the
    /// leader of the partition says so.
    pub const UNSENT: i8 = -1;
}

/// New records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ahead {
    pub from: i64,
    /// Between `from` and here, there are no others.
    pub until: i64,
    pub records: Vec<NewRecords>,
}

/// Neighboring new records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecords {
    pub first: i64,
    pub last: i64,
    /// A hash of the key, if keys are kept in order.
    pub key: Option<u64>,
    /// The time before which they must not be delivered, or 0.
    pub not_before: i64,
    /// Whether their header `deliver-at` cannot be read.
    pub has_invalid_time: bool,
}

/// The response to a [`ShareRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareAnswer {
    pub term: u32,
    /// How long the member may hold records.
    pub lock_ms: i32,
    /// Whether the member holds any.
    pub holds: bool,
    /// Whether the member gets no records but those that must be alone, which may be at another node.
    pub is_draining: bool,
    /// In the order of the request.
    pub partitions: Vec<SharedAnswer>,
}

/// One partition of a [`ShareAnswer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedAnswer {
    /// Whether the acknowledgements counted. Either all do or none.
    pub is_acknowledged: bool,
    pub acquired: Vec<Acquired>,
    /// New records begin here; -1 if the group does not know the partition.
    pub end: i64,
    /// Records to copy to the dead letter topic.
    pub to_copy: Vec<SetAside>,
}

/// Records that the member holds now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquired {
    pub first: i64,
    pub last: i64,
    pub deliveries: u16,
}

/// A record that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    pub offset: i64,
    pub reason: Reason,
    pub at_ms: i64,
    pub deliveries: u16,
}
