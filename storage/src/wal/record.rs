//! The records in the write-ahead files.
//!
//! ```text
//! Write    1  file          position u64  length u32  bytes
//! Create   2  segment header, as in the file
//! Synced   3  file          position u64
//! Delete   4  file
//! State    5  replica u64   length u32    state
//! Forget   6  replica u64
//! Node     7  length u32    node
//!
//! file  = replica u64, segment u64        text = length u32, UTF-8
//! node  = node_id i32, clean u8, cluster_id text, boot_id text, directory_id text,
//!        directory_epoch u64, followed i64, is_founder u8,
//!        controllers: count u32 of { replica u64, node i32, directory_id text, address text, key text },
//!        peer_epochs: count u32 of { directory_id text, epoch u64 },
//!        peer_epochs_at: count u32 of { directory_id text, time i64 }
//! state = generation u32, term u64, vote u64, commit u64,
//!        first_index u64, epoch_before i32, offset i64,
//!        memberships: count u32 of { index u64, 4 lists of ids, auto_leave u8 },
//!        vote_suspended: 0 | 1, committed u64, epochs;
//!        unsynced | has_parted << 1 u8,
//!        durable: 0 | 1, segment u64, position u64, epochs,
//!        partition: 0 | 1, topic id u128, index i32,
//!        compacted list u32 (0: none), tombstones_dropped i64,
//!        only with a saved remote index: number u32, bytes u64
//!
//! epochs = first_index u64, before i32, count u32 of { epoch i32, first_index u64, offset i64 }
//! ```
//!
//! All numbers are big-endian. Records are decoded only from rounds with a correct checksum, so an unknown
//! kind, an unknown value or a longer row is [`Newer`]. Skipping a record could restore what it deletes, and
//! an ignored field would be lost with the next checkpoint.

use bytes::{Buf, BufMut, Bytes};
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use crate::epochs::Epochs;
use crate::ids::{FileId, Generation, LogIndex, Place, ReplicaId, SegmentId};
use crate::node::{MetadataReplica, NodeState};
use crate::segment_header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::state::{LogStart, LostTail, Membership, RemoteFile, ReplicaState, VoteState};

/// A change of the disk's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// Bytes at a position of a segment.
    Write {
        /// The segment.
        file: FileId,
        /// The start position in its file.
        position: u64,
        bytes: Bytes,
    },
    /// A segment was created with this header.
    Create {
        /// The first bytes of its file, which include the segment's id.
        header: SegmentHeader,
    },
    /// All bytes of a segment below a position are durable in its own file.
    Synced {
        /// The segment.
        file: FileId,
        /// The end of the durable part.
        position: u64,
    },
    /// A segment is no longer part of any log.
    Delete {
        /// The segment.
        file: FileId,
    },
    /// The new row of a replica.
    State {
        /// The replica.
        replica: ReplicaId,
        /// The row.
        state: ReplicaState,
    },
    /// A replica was deleted with all its segments.
    Forget {
        /// The replica.
        replica: ReplicaId,
    },
    /// The new row of the node.
    Node(NodeState),
}

const WRITE: u8 = 1;
const CREATE: u8 = 2;
const SYNCED: u8 = 3;
const DELETE: u8 = 4;
const STATE: u8 = 5;
const FORGET: u8 = 6;
const NODE: u8 = 7;

impl Record {
    /// Appends the record, except for the bytes of a write. These are returned, so that the caller can append
    /// them without a copy.
    pub(super) fn encode<'a>(&'a self, to: &mut Vec<u8>) -> Option<&'a Bytes> {
        match self {
            Self::Write { file, position, bytes } => {
                let length = u32::try_from(bytes.len()).expect("a write is at most a segment long");
                to.put_u8(WRITE);
                put_file(to, *file);
                to.put_u64(*position);
                to.put_u32(length);
                return Some(bytes);
            }
            Self::Create { header } => {
                to.put_u8(CREATE);
                to.put_slice(&header.encode());
            }
            Self::Synced { file, position } => {
                to.put_u8(SYNCED);
                put_file(to, *file);
                to.put_u64(*position);
            }
            Self::Delete { file } => {
                to.put_u8(DELETE);
                put_file(to, *file);
            }
            Self::State { replica, state } => {
                to.put_u8(STATE);
                to.put_u64(replica.0);
                put_sized(to, |to| put_state(to, state));
            }
            Self::Forget { replica } => {
                to.put_u8(FORGET);
                to.put_u64(replica.0);
            }
            Self::Node(node) => {
                to.put_u8(NODE);
                put_sized(to, |to| put_node(to, node));
            }
        }
        None
    }

    /// Decodes a record from the front.
    pub(super) fn decode(from: &mut Bytes) -> Result<Self, Newer> {
        let kind = from.try_get_u8().unwrap_or(0);
        let record = match kind {
            WRITE => take_write(from),
            CREATE => take_create(from),
            SYNCED => take_file(from)
                .and_then(|file| Some(Self::Synced { file, position: from.try_get_u64().ok()? })),
            DELETE => take_file(from).map(|file| Self::Delete { file }),
            STATE => take_replica(from).and_then(|replica| {
                Some(Self::State { replica, state: take_sized(from, take_state)? })
            }),
            FORGET => take_replica(from).map(|replica| Self::Forget { replica }),
            NODE => take_sized(from, take_node).map(Self::Node),
            _ => return Err(Newer::new(format!("a record of the unknown kind {kind}"))),
        };
        record.ok_or_else(|| Newer::new(format!("a record of kind {kind}")))
    }
}

fn put_file(to: &mut Vec<u8>, file: FileId) {
    to.put_u64(file.replica.0);
    to.put_u64(file.segment.0);
}

fn put_text(to: &mut Vec<u8>, text: &str) {
    to.put_u32(u32::try_from(text.len()).expect("an id is short"));
    to.put_slice(text.as_bytes());
}

/// Writes a length prefix for everything that `put` appends.
fn put_sized(to: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let at = to.len();
    to.put_u32(0);
    put(to);
    let length = u32::try_from(to.len() - at - 4).expect("what is known of a replica is short");
    to[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

fn put_node(to: &mut Vec<u8>, node: &NodeState) {
    to.put_i32(node.node_id);
    to.put_u8(u8::from(node.clean));
    put_text(to, &node.cluster_id);
    put_text(to, &node.boot_id);
    put_text(to, &node.directory_id);
    to.put_u64(node.directory_epoch);
    to.put_i64(node.followed.0);
    to.put_u8(u8::from(node.is_founder));
    to.put_u32(u32::try_from(node.controllers.len()).expect("a cluster has few of them"));
    for controller in &node.controllers {
        to.put_u64(controller.replica.0);
        to.put_i32(controller.node);
        put_text(to, &controller.directory_id);
        put_text(to, &controller.address);
        put_text(to, &controller.key);
    }
    to.put_u32(u32::try_from(node.peer_epochs.len()).expect("a cluster has few nodes"));
    for (directory_id, epoch) in &node.peer_epochs {
        put_text(to, directory_id);
        to.put_u64(*epoch);
    }
    to.put_u32(u32::try_from(node.peer_epochs_at.len()).expect("a cluster has few nodes"));
    for (directory_id, at) in &node.peer_epochs_at {
        put_text(to, directory_id);
        to.put_i64(at.0);
    }
}

fn put_state(to: &mut Vec<u8>, state: &ReplicaState) {
    to.put_u32(state.generation.0);
    to.put_u64(state.vote.term);
    to.put_u64(state.vote.vote);
    to.put_u64(state.vote.commit.0);
    to.put_u64(state.log_start.first_index.0);
    to.put_i32(state.log_start.epoch_before.0);
    to.put_i64(state.log_start.offset.0);
    to.put_u32(u32::try_from(state.memberships.len()).expect("few memberships are kept"));
    for (index, membership) in &state.memberships {
        to.put_u64(index.0);
        for ids in [
            &membership.voters,
            &membership.outgoing,
            &membership.learners,
            &membership.learners_next,
        ] {
            to.put_u32(u32::try_from(ids.len()).expect("a group is small"));
            for id in ids {
                to.put_u64(id.0);
            }
        }
        to.put_u8(u8::from(membership.auto_leave));
    }
    match &state.vote_suspended {
        None => to.put_u8(0),
        Some(lost) => {
            to.put_u8(1);
            to.put_u64(lost.committed.0);
            lost.epochs.encode(to);
        }
    }
    to.put_u8(u8::from(state.unsynced) | u8::from(state.has_parted) << 1);
    match state.durable {
        None => to.put_u8(0),
        Some(place) => {
            to.put_u8(1);
            to.put_u64(place.segment.0);
            to.put_u64(place.position);
        }
    }
    state.epochs.encode(to);
    match state.partition {
        None => to.put_u8(0),
        Some((topic, partition)) => {
            to.put_u8(1);
            to.put_slice(topic.0.as_bytes());
            to.put_i32(partition.0);
        }
    }
    to.put_u32(state.compacted.map_or(0, |list| list.0));
    to.put_i64(state.tombstones_dropped.0);
    if let Some(remote) = state.remote {
        to.put_u32(remote.number.0);
        to.put_u64(remote.bytes);
    }
}

fn take_replica(from: &mut Bytes) -> Option<ReplicaId> {
    from.try_get_u64().ok().map(ReplicaId)
}

fn take_file(from: &mut Bytes) -> Option<FileId> {
    let replica = take_replica(from)?;
    let segment = SegmentId(from.try_get_u64().ok()?);
    Some(FileId { replica, segment })
}

fn take_flag(from: &mut Bytes) -> Option<bool> {
    match from.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn take_bytes(from: &mut Bytes) -> Option<Bytes> {
    let length = from.try_get_u32().ok()? as usize;
    (length <= from.len()).then(|| from.split_to(length))
}

/// Reads what [`put_sized`] has written. `take` must use all of it.
fn take_sized<T>(from: &mut Bytes, take: fn(&mut Bytes) -> Option<T>) -> Option<T> {
    let mut fields = take_bytes(from)?;
    take(&mut fields).filter(|_| fields.is_empty())
}

fn take_text(from: &mut Bytes) -> Option<String> {
    String::from_utf8(take_bytes(from)?.into()).ok()
}

fn take_write(from: &mut Bytes) -> Option<Record> {
    let file = take_file(from)?;
    let position = from.try_get_u64().ok()?;
    let bytes = take_bytes(from)?;
    position.checked_add(bytes.len() as u64)?;
    Some(Record::Write { file, position, bytes })
}

fn take_create(from: &mut Bytes) -> Option<Record> {
    let length = (SEGMENT_HEADER_BYTES as usize).min(from.len());
    let header = SegmentHeader::decode(&from.split_to(length)).ok()?;
    Some(Record::Create { header })
}

fn take_node(from: &mut Bytes) -> Option<NodeState> {
    let peer_epoch = |from: &mut Bytes| Some((take_text(from)?, from.try_get_u64().ok()?));
    let peer_epoch_at =
        |from: &mut Bytes| Some((take_text(from)?, Timestamp(from.try_get_i64().ok()?)));
    Some(NodeState {
        node_id: from.try_get_i32().ok()?,
        clean: take_flag(from)?,
        cluster_id: take_text(from)?,
        boot_id: take_text(from)?,
        directory_id: take_text(from)?,
        directory_epoch: from.try_get_u64().ok()?,
        followed: Offset(from.try_get_i64().ok()?),
        is_founder: take_flag(from)?,
        controllers: take_list(from, take_controller)?,
        peer_epochs: take_list(from, peer_epoch)?,
        peer_epochs_at: take_list(from, peer_epoch_at)?,
    })
}

fn take_controller(from: &mut Bytes) -> Option<MetadataReplica> {
    Some(MetadataReplica {
        replica: take_replica(from)?,
        node: from.try_get_i32().ok()?,
        directory_id: take_text(from)?,
        address: take_text(from)?,
        key: take_text(from)?,
        leaves: false,
    })
}

fn take_list<T, C: FromIterator<T>>(
    from: &mut Bytes,
    take: impl Fn(&mut Bytes) -> Option<T>,
) -> Option<C> {
    let count = from.try_get_u32().ok()?;
    // Collected one by one, so that a wrong count reserves no memory.
    (0..count).map(|_| take(from)).collect()
}

fn take_membership(from: &mut Bytes) -> Option<(LogIndex, Membership)> {
    let index = LogIndex(from.try_get_u64().ok()?);
    let membership = Membership {
        voters: take_list(from, take_replica)?,
        outgoing: take_list(from, take_replica)?,
        learners: take_list(from, take_replica)?,
        learners_next: take_list(from, take_replica)?,
        auto_leave: take_flag(from)?,
    };
    Some((index, membership))
}

fn take_state(from: &mut Bytes) -> Option<ReplicaState> {
    let generation = Generation(from.try_get_u32().ok()?);
    let vote = VoteState {
        term: from.try_get_u64().ok()?,
        vote: from.try_get_u64().ok()?,
        commit: LogIndex(from.try_get_u64().ok()?),
    };
    let log_start = LogStart {
        first_index: LogIndex(from.try_get_u64().ok()?),
        epoch_before: LeaderEpoch(from.try_get_i32().ok()?),
        offset: Offset(from.try_get_i64().ok()?),
    };
    let memberships = take_list(from, take_membership)?;
    let vote_suspended = if take_flag(from)? {
        let committed = LogIndex(from.try_get_u64().ok()?);
        Some(Box::new(LostTail { committed, epochs: Epochs::decode(from)? }))
    } else {
        None
    };
    let flags = from.try_get_u8().ok().filter(|flags| *flags < 4)?;
    let durable = if take_flag(from)? {
        let segment = SegmentId(from.try_get_u64().ok()?);
        Some(Place { segment, position: from.try_get_u64().ok()? })
    } else {
        None
    };
    let epochs = Epochs::decode(from)?;
    let partition = if take_flag(from)? {
        let topic = TopicId::from_bits(from.try_get_u128().ok()?);
        Some((topic, PartitionIndex(from.try_get_i32().ok()?)))
    } else {
        None
    };
    // No list has the number 0.
    let compacted = Some(Generation(from.try_get_u32().ok()?)).filter(|list| list.0 > 0);
    let tombstones_dropped = Offset(from.try_get_i64().ok()?);
    let remote = if from.is_empty() {
        None
    } else {
        let number = Generation(from.try_get_u32().ok()?);
        Some(RemoteFile { number, bytes: from.try_get_u64().ok()? })
    };
    Some(ReplicaState {
        partition,
        generation,
        vote,
        log_start,
        memberships,
        vote_suspended,
        unsynced: flags & 1 != 0,
        has_parted: flags & 2 != 0,
        epochs,
        durable,
        compacted,
        tombstones_dropped,
        remote,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Record> {
        let replica = ReplicaId(u64::MAX);
        let file = FileId { replica, segment: SegmentId(4) };
        let membership = Membership {
            voters: vec![ReplicaId(1), ReplicaId(2)],
            outgoing: vec![ReplicaId(3)],
            learners: vec![],
            learners_next: vec![ReplicaId(9)],
            auto_leave: true,
        };
        let mut epochs = Epochs::new(LeaderEpoch(1), LogIndex(2));
        epochs.push(LeaderEpoch(3), LogIndex(2), Offset(10));
        epochs.push(LeaderEpoch(5), LogIndex(9), Offset(10));
        let state = ReplicaState {
            partition: Some((TopicId::from_bits(7), PartitionIndex(3))),
            generation: Generation(2),
            vote: VoteState { term: 5, vote: 1, commit: LogIndex(77) },
            log_start: LogStart {
                first_index: LogIndex(2),
                epoch_before: LeaderEpoch(1),
                offset: Offset(10),
            },
            memberships: vec![(LogIndex(1), Membership::default()), (LogIndex(8), membership)],
            vote_suspended: Some(Box::new(LostTail {
                committed: LogIndex(6),
                epochs: epochs.clone(),
            })),
            unsynced: true,
            has_parted: true,
            epochs,
            durable: Some(Place { segment: SegmentId(4), position: 4096 }),
            compacted: Some(Generation(8)),
            tombstones_dropped: Offset(99),
            remote: None,
        };
        let header = SegmentHeader {
            id: file,
            generation: Generation(2),
            base_index: LogIndex(3),
            base_offset: Offset(4),
            epoch_before: LeaderEpoch(5),
        };
        let remote = Some(RemoteFile { number: Generation(9), bytes: 100 });
        vec![
            Record::Write { file, position: 64, bytes: Bytes::from_static(b"batch") },
            Record::Create { header },
            Record::Synced { file, position: 1 << 40 },
            Record::Delete { file },
            Record::State { replica, state },
            Record::State { replica, state: ReplicaState::default() },
            Record::Forget { replica },
            Record::Node(NodeState {
                node_id: -1,
                cluster_id: "4L6g3nShT-eMCtK--X86sw".into(),
                boot_id: String::new(),
                clean: true,
                directory_id: "i".into(),
                directory_epoch: 3,
                followed: Offset(7),
                is_founder: true,
                controllers: vec![MetadataReplica {
                    replica: ReplicaId(1),
                    node: 2,
                    directory_id: "j".into(),
                    address: "h:1".into(),
                    key: "k".into(),
                    leaves: false,
                }],
                peer_epochs: [("j".into(), 9)].into(),
                peer_epochs_at: [("j".into(), Timestamp(5))].into(),
            }),
            Record::State { replica, state: ReplicaState { remote, ..ReplicaState::default() } },
        ]
    }

    fn encoded(record: &Record) -> Bytes {
        let mut to = Vec::new();
        let tail = record.encode(&mut to).cloned().unwrap_or_default();
        to.extend_from_slice(&tail);
        to.into()
    }

    #[test]
    fn records_read_back_one_after_the_other() {
        let mut bytes: Bytes = samples().iter().map(encoded).collect::<Vec<_>>().concat().into();
        for sample in samples() {
            assert_eq!(Record::decode(&mut bytes), Ok(sample));
        }
        assert!(bytes.is_empty());
    }

    #[test]
    fn a_cut_record_is_an_error() {
        for sample in samples() {
            let whole = encoded(&sample);
            for length in 0..whole.len() {
                let cut = Record::decode(&mut whole.slice(..length));
                assert!(cut.is_err(), "{sample:?} cut to {length}: {cut:?}");
            }
        }
    }

    /// In both records, the second field is the length, after the kind, and in one case after an id.
    #[test]
    fn row_with_more_fields_is_newer() {
        for (sample, length_at) in [(&samples()[4], 9), (&samples()[7], 1)] {
            let mut longer = encoded(sample).to_vec();
            let length = longer.len() - length_at - 4;
            longer.extend_from_slice(b"more");
            let length = u32::try_from(length + 4).unwrap();
            longer[length_at..length_at + 4].copy_from_slice(&length.to_be_bytes());
            assert!(Record::decode(&mut longer.into()).is_err(), "{sample:?}");
        }
    }

    #[test]
    fn records_match_their_samples() {
        let mut stored = vltava_samples::Samples::new("write-ahead-records");
        let all: Vec<_> = samples().iter().map(encoded).collect();
        for record in &all {
            stored.bytes(format!("kind-{}", record[0]), record);
        }
        stored.check();
        for kind in 0..=u8::MAX {
            let error = Record::decode(&mut vec![kind].into()).unwrap_err().to_string();
            let has_sample = all.iter().any(|record| record[0] == kind);
            assert_eq!(has_sample, !error.contains("unknown kind"), "{error}");
        }
    }

    #[test]
    fn invalid_values_are_errors() {
        // An invalid flag, and an absurd number of memberships.
        assert!(Record::decode(&mut vec![NODE, 0, 0, 0, 5, 0, 0, 0, 1, 2].into()).is_err());
        let mut state = encoded(&samples()[5]).to_vec();
        let memberships = 1 + 8 + 4 + 4 + 24 + 8 + 4 + 8;
        state[memberships..memberships + 4].copy_from_slice(&u32::MAX.to_be_bytes());
        assert!(Record::decode(&mut state.into()).is_err());
    }
}
