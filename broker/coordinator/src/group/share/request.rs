//! The messages between the leader of partitions and the coordinator of a share group.

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, Timestamp};

use super::run::Reason;
use crate::group::ids::{MemberId, TopicIdPartition};

/// A request of a partition leader to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareRequest {
    Member(MemberRequest),
    /// The leader has copied these records to the dead letter topic. The response has one partition, with
    /// the next records to copy.
    Copied {
        partition: TopicIdPartition,
        records: Vec<SetAside>,
    },
}

/// Forwards a member's acknowledgements, and acquires records for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRequest {
    pub member_id: MemberId,
    /// From the coordinator's last response in this session; `None` opens a new session.
    pub session_generation: Option<u32>,
    /// The maximum number of records to acquire, over all partitions.
    pub records_max: u64,
    /// Unique within the session.
    pub number: u32,
    /// Whether this is a retry of a request that the coordinator may already have handled.
    pub is_retry: bool,
    /// Set in the last request of a session.
    pub session_end: Option<SessionEnd>,
    pub partitions: Vec<PartitionRequest>,
}

/// How a share session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEnd {
    /// The member has closed it, and releases all records that it holds of the request's partitions.
    Closed,
    /// Its connection was closed. The member may still be processing the records of the session.
    Disconnected,
}

/// One partition of a [`MemberRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRequest {
    pub id: TopicIdPartition,
    pub acknowledgements: Vec<Acknowledgement>,
    /// Records before this offset are deleted. `None` if the sender does not lead the partition, and so
    /// cannot deliver its records.
    pub log_start: Option<Offset>,
    /// The first and last offset of ranges in which the log has no records, because it was compacted.
    pub gaps: Vec<(Offset, Offset)>,
    /// The offset that `share.auto.offset.reset` means, if the group may never have read the partition.
    pub initial_offset: Option<Offset>,
    /// The records from [`PartitionResponse::end`] on, if the last response has asked for them.
    pub candidates: Option<Candidates>,
}

/// The outcome of a range of records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    pub first: Offset,
    pub last: Offset,
    /// One for each record, or one for all. Never empty.
    pub types: Vec<AcknowledgeType>,
}

/// The outcome of a record (Kafka's `AcknowledgeType`). Nodes exchange it as a number, because a request may
/// have one for each record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "i8", try_from = "i8")]
pub enum AcknowledgeType {
    /// There is no record at the offset.
    Gap,
    /// The record was processed.
    Accept,
    /// The record should be delivered again.
    Release,
    /// The record cannot be processed.
    Reject,
    /// The member needs more time (KIP-1222).
    Renew,
    /// The record was never sent: the response was full, the client had disconnected, or the log did not
    /// have it. This type is not in Kafka's protocol; only the leader of the partition uses it.
    Unsent,
}

impl AcknowledgeType {
    /// Converts Kafka's number. `None` if it is unknown.
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Gap),
            1 => Some(Self::Accept),
            2 => Some(Self::Release),
            3 => Some(Self::Reject),
            4 => Some(Self::Renew),
            _ => None,
        }
    }

    /// Whether the record is done afterwards.
    pub(super) fn completes(self) -> bool {
        matches!(self, Self::Gap | Self::Accept)
    }
}

impl From<AcknowledgeType> for i8 {
    fn from(kind: AcknowledgeType) -> Self {
        kind as Self
    }
}

impl TryFrom<i8> for AcknowledgeType {
    type Error = &'static str;

    fn try_from(code: i8) -> Result<Self, Self::Error> {
        let unsent = (code == i8::from(Self::Unsent)).then_some(Self::Unsent);
        Self::from_code(code).or(unsent).ok_or("unknown acknowledge type")
    }
}

impl Acknowledgement {
    /// The same outcome for all records from `first` to `last`.
    pub fn uniform(first: Offset, last: Offset, kind: AcknowledgeType) -> Self {
        Self { first, last, types: vec![kind] }
    }

    /// The types of the records from `first` to `last`, which must be within the range: one for each record,
    /// or one for all.
    pub(super) fn types_of(&self, first: Offset, last: Offset) -> &[AcknowledgeType] {
        match self.types.len() {
            1 => &self.types,
            _ => &self.types[(first - self.first) as usize..=(last - self.first) as usize],
        }
    }

    /// The first and last offset of each range of records with the same type.
    pub(super) fn parts(&self) -> impl Iterator<Item = (Offset, Offset, AcknowledgeType)> {
        let mut next = self.first;
        self.types.chunk_by(|a, b| a == b).map(move |same| {
            let first = next;
            let last =
                if self.types.len() == 1 { self.last } else { first + (same.len() as i64 - 1) };
            next = last.next();
            (first, last, same[0])
        })
    }

    /// Whether it ends the delivery of the record at this offset.
    pub(super) fn ends_delivery_of(&self, offset: Offset) -> bool {
        (self.first..=self.last).contains(&offset)
            && self.types_of(offset, offset) != [AcknowledgeType::Renew]
    }
}

/// The next records in a partition's log, which the group has never delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidates {
    pub from: Offset,
    /// `records` has all records between `from` and this offset, which is exclusive.
    pub until: Offset,
    pub records: Vec<NewRecords>,
}

/// Consecutive records of [`Candidates`], with the same key and delivery time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "NewRecordsTuple", into = "NewRecordsTuple")]
pub struct NewRecords {
    pub first: Offset,
    pub last: Offset,
    /// A hash of the key, with `share.order=key`.
    pub key: Option<u64>,
    pub delivery_time: DeliveryTime,
}

/// The serialized form of [`NewRecords`]. A request has thousands, so the names of the fields are omitted.
type NewRecordsTuple = (Offset, Offset, Option<u64>, DeliveryTime);

impl From<NewRecordsTuple> for NewRecords {
    fn from((first, last, key, delivery_time): NewRecordsTuple) -> Self {
        Self { first, last, key, delivery_time }
    }
}

impl From<NewRecords> for NewRecordsTuple {
    fn from(new: NewRecords) -> Self {
        (new.first, new.last, new.key, new.delivery_time)
    }
}

/// The earliest time of a record's first delivery, from its header `deliver-at`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryTime {
    #[default]
    Now,
    At(Timestamp),
    /// The header cannot be parsed.
    Invalid,
}

/// The response to a [`ShareRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareResponse {
    /// To be sent with the next request of the session.
    pub session_generation: u32,
    /// Whether a lock of the session has expired. Its next request without acknowledgements is rejected.
    pub has_session_ended: bool,
    /// How long the member may hold records.
    pub lock_ms: i32,
    /// Whether the member holds records of the request's partitions.
    pub holds_records: bool,
    /// Whether the member only gets records that must be delivered alone, which another node may have.
    pub is_draining: bool,
    /// In the order of the request.
    pub partitions: Vec<PartitionResponse>,
}

/// One partition of a [`ShareResponse`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionResponse {
    /// Whether the acknowledgements were applied. Either all are or none.
    pub is_acknowledged: bool,
    pub acquired: Vec<Acquired>,
    /// New records begin here. `None` if the group has never read the partition.
    pub end: Option<Offset>,
    /// Whether the next request should have candidates: no open record can be delivered to the member.
    pub wants_candidates: bool,
    /// Records to copy to the dead letter topic.
    pub to_copy: Vec<SetAside>,
}

/// Consecutive records that the member has acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquired {
    pub first: Offset,
    pub last: Offset,
    /// The number of deliveries, including this one.
    pub deliveries: u16,
}

/// A record that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    pub offset: Offset,
    pub reason: Reason,
    /// When it was set aside.
    pub at: Timestamp,
    pub deliveries: u16,
}

#[cfg(test)]
mod tests {
    use super::AcknowledgeType::{self, *};

    #[test]
    fn acknowledge_types_take_two_bytes_each_between_nodes() {
        let all = [Gap, Accept, Release, Reject, Renew, Unsent];
        let json = serde_json::to_string(&all).unwrap();
        assert_eq!(json, "[0,1,2,3,4,5]");
        assert_eq!(serde_json::from_str::<Vec<AcknowledgeType>>(&json).unwrap(), all);
        assert_eq!(AcknowledgeType::from_code(Unsent.into()), None, "clients cannot send it");
    }
}
