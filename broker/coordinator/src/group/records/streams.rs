//! The records of streams groups. They need cluster version 6.
//!
//! | part | type |
//! | --- | --- |
//! | [`Part::Epoch`], [`Part::TargetEpoch`] | 17 and 20, which are encoded with those of other groups |
//! | [`Part::Member`] | `StreamsGroupMemberMetadata` (19) |
//! | [`Part::Target`] | `StreamsGroupTargetAssignmentMember` (21) |
//! | [`Part::Current`] | `StreamsGroupCurrentMemberAssignment` (22) |
//! | [`Part::Topology`] | `StreamsGroupTopology` (23) |
//! | [`Part::StreamsStatus`] | 1010, a type of our own |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use vltava_protocol::ids::Offset;
use vltava_protocol::messages::streams::{Assignment, KeyValue};

use super::modern::{Part, end, put_indexes, read_indexes};
use crate::group::assignment::{MemberAssignment, MemberState};
use crate::group::client::Client;
use crate::group::ids::{MemberId, Text};
use crate::group::streams::member::StreamsMember;
use crate::group::streams::task::{Role, Task, Tasks, from_lists, to_lists};
use crate::group::streams::topology::Topology;
use crate::wire::{
    DecodeError, Reader, put_compact_length, put_compact_text, put_nullable_compact_text,
    put_structure,
};

pub(super) const STATUS_KEY: i16 = 1010;

/// The value of a record that only a streams group has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamsValue {
    Member(Arc<StreamsMember>),
    Target(Arc<Tasks>),
    Current(Arc<MemberAssignment<(Task, Role)>>),
    Topology(Arc<Topology>),
    Status(StreamsStatus),
}

/// The state of a streams group that Kafka's records lack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsStatus {
    /// Whether all topics exist, with the right number of partitions.
    pub is_ready: bool,
    /// Metadata from before this offset may result in other tasks than the group has.
    pub metadata_offset: Offset,
    /// The member that has asked the application to shut down.
    pub shutdown_by: Option<MemberId>,
}

impl StreamsValue {
    /// The approximate size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let task = |(task, _): &(Task, Role)| 16 + task.subtopology.len();
        match self {
            Self::Member(member) => member.bytes(),
            Self::Target(tasks) => tasks.iter().map(task).sum(),
            Self::Current(current) => current.owned().map(task).sum(),
            Self::Topology(topology) => topology.weight(),
            Self::Status(status) => status.shutdown_by.as_deref().map_or(0, str::len),
        }
    }

    pub(super) fn encode(&self, value: &mut BytesMut) {
        match self {
            Self::Target(tasks) => return put_structure(value, &to_lists(tasks.iter())),
            Self::Topology(topology) => return put_structure(value, topology.sorted()),
            Self::Member(member) => member.encode(value),
            Self::Current(current) => {
                value.put_i32(current.epoch);
                value.put_i32(current.previous_epoch);
                // The states of these members are numbered from 1.
                value.put_i8(current.state.code() + 1);
                put_tasks(value, &current.assigned);
                put_tasks(value, &current.revoking);
            }
            Self::Status(status) => {
                value.put_i8(status.is_ready.into());
                value.put_i64(status.metadata_offset.0);
                put_nullable_compact_text(value, status.shutdown_by.as_deref());
            }
        }
        end(value);
    }

    pub(super) fn decode(part: &Part, value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let decoded = match part {
            Part::Target(_) => {
                let Assignment { active_tasks, standby_tasks, warmup_tasks } = value.structure()?;
                let target = Self::Target(Arc::new(from_lists(&active_tasks, &standby_tasks)));
                return if warmup_tasks.is_empty() { Ok(target) } else { Err(DecodeError) };
            }
            Part::Topology => {
                let topology = Topology::new(value.structure()?).map_err(|_| DecodeError)?;
                return Ok(Self::Topology(Arc::new(topology)));
            }
            Part::Member(_) => Self::Member(Arc::new(StreamsMember::decode(value)?)),
            Part::Current(_) => Self::Current(Arc::new(MemberAssignment {
                epoch: value.i32()?,
                previous_epoch: value.i32()?,
                state: MemberState::from_code(value.i8()?.wrapping_sub(1)).ok_or(DecodeError)?,
                assigned: read_tasks(value)?,
                revoking: read_tasks(value)?,
            })),
            Part::StreamsStatus => Self::Status(StreamsStatus {
                is_ready: value.i8()? != 0,
                metadata_offset: Offset(value.i64()?),
                shutdown_by: value.nullable_text()?.map(Into::into),
            }),
            _ => return Err(DecodeError),
        };
        value.no_tags()?;
        Ok(decoded)
    }
}

impl StreamsMember {
    /// The size of the strings that the client has chosen, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let host = self.endpoint.as_ref().map(|endpoint| endpoint.host.as_str());
        let texts = [self.instance_id.as_deref(), self.rack.as_deref(), host].into_iter().flatten();
        let tags = self.tags.iter().map(|it| size_of::<KeyValue>() + it.key.len() + it.value.len());
        self.client.id.len()
            + self.process_id.len()
            + texts.map(str::len).chain(tags).sum::<usize>()
    }

    fn encode(&self, value: &mut BytesMut) {
        put_nullable_compact_text(value, self.instance_id.as_deref());
        put_nullable_compact_text(value, self.rack.as_deref());
        put_compact_text(value, &self.client.id);
        put_compact_text(value, &self.client.host);
        value.put_i32(self.rebalance_timeout_ms);
        value.put_i32(self.topology_epoch);
        put_compact_text(value, &self.process_id);
        value.put_i8(if self.endpoint.is_some() { 1 } else { -1 });
        if let Some(endpoint) = &self.endpoint {
            put_structure(value, endpoint);
        }
        put_compact_length(value, self.tags.len());
        for tag in &*self.tags {
            put_structure(value, tag);
        }
    }

    fn decode(value: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            instance_id: value.nullable_text()?.map(Into::into),
            rack: value.nullable_text()?.map(Into::into),
            client: Client { id: value.text()?.into(), host: value.text()?.into() },
            rebalance_timeout_ms: value.i32()?,
            topology_epoch: value.i32()?,
            process_id: value.text()?.into(),
            endpoint: if value.i8()? < 0 { None } else { Some(value.structure()?) },
            tags: (0..value.array_length()?)
                .map(|_| value.structure::<KeyValue>())
                .collect::<Result<_, _>>()?,
        })
    }
}

/// Writes the active tasks, the standbys and no warm-up tasks, with the epochs in which they were assigned.
fn put_tasks(value: &mut BytesMut, tasks: &BTreeMap<(Task, Role), i32>) {
    let lists = to_lists(tasks.keys());
    for (list, role) in [(lists.active_tasks, Role::Active), (lists.standby_tasks, Role::Standby)] {
        let mut epochs = tasks.iter().filter(|(task, _)| task.1 == role).map(|(_, epoch)| *epoch);
        put_compact_length(value, list.len());
        for ids in list {
            let epochs: Vec<_> = epochs.by_ref().take(ids.partitions.len()).collect();
            put_compact_text(value, &ids.subtopology_id);
            put_indexes(value, &ids.partitions, &epochs);
        }
    }
    put_compact_length(value, 0);
}

fn read_tasks(value: &mut Reader<'_>) -> Result<BTreeMap<(Task, Role), i32>, DecodeError> {
    let mut tasks = BTreeMap::new();
    for role in [Role::Active, Role::Standby] {
        for _ in 0..value.array_length()? {
            let id = Text::from(value.text()?);
            for (partition, epoch) in read_indexes(value)? {
                tasks.insert((Task { subtopology: id.clone(), partition }, role), epoch);
            }
        }
    }
    if value.array_length()? == 0 { Ok(tasks) } else { Err(DecodeError) }
}
