//! The wire format between nodes: small heads in one buffer, followed by batches that are never copied.
//!
//! ```text
//! frame    length u32 | version u8 | epoch u64 | sent_at i64 | crc32 u32 | heads_len u32 | heads | bulk
//! heads    any number: kind u8 | length u32 | fields of the kind, which are
//!          a message: from u64 | to u64 | term u64 | fields of its body
//!          a leader:  topic id 16 bytes | partition, epoch, version, node u32 | in sync: count, nodes u32
//!                     | log start offset u64
//! bulk     the batches, chunks and manifests that the heads name by their length, in that order
//! ```
//!
//! All integers are big-endian; `length` counts what follows it. A frame with an unknown kind of head, or
//! with more fields in a head, is rejected as a whole: the other heads may depend on it.
//!
//! The frame's CRC-32 covers version, epoch, time and heads, and the 17 bytes of each batch that
//! the batch's own CRC-32C does not cover. Other bulk data has a CRC-32 in its head. So damaged
//! data never reaches a log.
//!
//! **Invariants:** decoding allocates in proportion to the bytes received, never to a count that they
//! claim. After an error the connection must be closed, because the start of the next frame is unknown.
//!
//! The links between nodes use an [`Encoder`] and [`decode`]. Only [`EpochFilter`] outlives a connection.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, Timestamp, TopicId};
use vltava_protocol::record::batch::{BATCH_PREFIX_BYTES, verify_crc};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;

use crate::leaders::Leader;
use crate::replica::message::{Known, Payload, PeerBody, PeerEntry, PeerMessage, VoterSet};

/// Bytes of a batch that its own checksum does not cover, apart from the checksum itself:
/// the prefix and the magic.
const BATCH_UNCHECKED_BYTES: usize = BATCH_PREFIX_BYTES + 1;
/// The version of this format. A peer of another version is rejected.
pub const FRAME_VERSION: u8 = 4;
/// Maximum size of a frame, including its length field: the largest client request (Kafka's
/// `socket.request.max.bytes`) plus room for heads.
pub const FRAME_BYTES_MAX: usize = (100 << 20) + HEADS_BYTES_MAX;
/// Maximum size of a frame's heads.
pub const HEADS_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a membership change in raft's encoding.
pub const CONF_CHANGE_BYTES_MAX: usize = 64 << 10;

/// The largest buffer that an [`Encoder`] keeps.
const HEADS_BYTES_KEPT: usize = 16 << 10;
const LENGTH_BYTES: usize = 4;
const CRC_AT: usize = LENGTH_BYTES + 1 + 8 + 8;
const HEADS_AT: usize = CRC_AT + 4 + 4;
/// Minimum size of an entry in the heads.
const ENTRY_HEAD_BYTES_MIN: usize = 8 + 8 + 1;
const _: () = assert!(CONF_CHANGE_BYTES_MAX < HEADS_BYTES_MAX && HEADS_BYTES_MAX < FRAME_BYTES_MAX);

/// What one node sends to another at once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerFrame {
    /// The epoch of the sender's process: a later process has a higher one. See [`EpochFilter`].
    pub broker_epoch: u64,
    /// The wall-clock time of the sender.
    pub sent_at: Timestamp,
    /// Messages between replicas.
    pub messages: Vec<PeerMessage>,
    /// Announcements for the leader table.
    pub leaders: Vec<Leader>,
}

/// Why a frame cannot be decoded. The connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodecError {
    /// Longer than [`FRAME_BYTES_MAX`], or shorter than a frame's fixed part.
    #[error("frame of {0} bytes is out of bounds")]
    Length(u32),
    /// The format has an unsupported version.
    #[error("peer frame of version {0}, only {FRAME_VERSION} is supported")]
    Version(u8),
    /// The heads are longer than the frame or than [`HEADS_BYTES_MAX`].
    #[error("heads of {0} bytes are out of bounds")]
    HeadsLength(u32),
    /// Version, epoch, heads or the prefix of a batch were damaged.
    #[error("peer frame fails its checksum")]
    Crc,
    /// A batch was damaged.
    #[error("batch of entry {index} fails its checksum")]
    BatchCrc {
        /// The index of the entry.
        index: LogIndex,
    },
    /// A chunk or a manifest was damaged.
    #[error("bulk data of {0} bytes fails its checksum")]
    BulkCrc(usize),
    /// A head ends in the middle, or bulk data is missing.
    #[error("peer frame ends in the middle of a {0}")]
    Truncated(&'static str),
    /// A number that is not defined.
    #[error("unknown {what} {number}")]
    Unknown {
        /// What the number stands for.
        what: &'static str,
        number: u8,
    },
    /// The frame is intact, but has an unknown kind of head or an unknown field.
    #[error(transparent)]
    Newer(Newer),
    /// A membership change beyond [`CONF_CHANGE_BYTES_MAX`].
    #[error("membership change of {0} bytes is too long")]
    ConfChangeLength(u32),
    /// Bytes that belong to no head.
    #[error("{0} unexpected bytes at the end of the frame")]
    Excess(usize),
}

/// Encodes frames. It reuses its memory once the pieces of the earlier frames are dropped.
#[derive(Debug, Default)]
pub struct Encoder {
    heads: BytesMut,
}

impl Encoder {
    /// Appends a frame to `pieces`, for one vectored write: the heads, then the bulk data without copying it.
    /// Returns its size in bytes.
    ///
    /// # Panics
    /// If the frame exceeds [`FRAME_BYTES_MAX`] or its heads [`HEADS_BYTES_MAX`]. Callers use
    /// [`message_bytes`] to stay below the limits.
    pub fn encode(&mut self, frame: &PeerFrame, pieces: &mut VecDeque<Bytes>) -> usize {
        let heads = &mut self.heads;
        let first = pieces.len();
        pieces.push_back(Bytes::new());
        heads.reserve(HEADS_AT + 128 * frame.messages.len());
        heads.put_bytes(0, LENGTH_BYTES);
        heads.put_u8(FRAME_VERSION);
        heads.put_u64(frame.broker_epoch);
        heads.put_i64(frame.sent_at.0);
        heads.put_bytes(0, HEADS_AT - CRC_AT);
        for message in &frame.messages {
            put_head(kind_of(&message.body), heads, |heads| put_message(message, heads, pieces));
        }
        for leader in &frame.leaders {
            put_head(kind::LEADER, heads, |heads| put_leader(leader, heads));
        }
        let heads_len = heads.len() - HEADS_AT;
        assert!(heads_len <= HEADS_BYTES_MAX, "heads of {heads_len} bytes");
        let total = heads.len() + pieces.range(first..).map(Bytes::len).sum::<usize>();
        assert!(total <= FRAME_BYTES_MAX, "frame of {total} bytes");
        let mut crc = crc32fast::Hasher::new();
        crc.update(&heads[LENGTH_BYTES..CRC_AT]);
        crc.update(&heads[HEADS_AT..]);
        for message in &frame.messages {
            let PeerBody::Append { entries, .. } = &message.body else { continue };
            for entry in entries {
                if let Payload::Batch(batch) = &entry.payload {
                    crc.update(&batch[..BATCH_UNCHECKED_BYTES]);
                }
            }
        }
        heads[..LENGTH_BYTES].copy_from_slice(&((total - LENGTH_BYTES) as u32).to_be_bytes());
        heads[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.finalize().to_be_bytes());
        heads[CRC_AT + 4..HEADS_AT].copy_from_slice(&(heads_len as u32).to_be_bytes());
        let own =
            if heads.capacity() > HEADS_BYTES_KEPT { std::mem::take(heads) } else { heads.split() };
        pieces[first] = own.freeze();
        total
    }
}

/// Encodes a frame into one buffer, which copies its bulk data.
pub fn encode_contiguous(frame: &PeerFrame) -> BytesMut {
    let mut pieces = VecDeque::new();
    let mut bytes = BytesMut::new();
    Encoder::default().encode(frame, &mut pieces);
    bytes.extend(pieces);
    bytes
}

/// Returns an upper bound for the size of `message` in a frame.
pub fn message_bytes(message: &PeerMessage) -> usize {
    const MESSAGE_BYTES_MAX: usize = 100;
    const ENTRY_BYTES_MAX: usize = ENTRY_HEAD_BYTES_MIN + 4;
    let entry = |entry: &PeerEntry| match &entry.payload {
        Payload::Noop => ENTRY_BYTES_MAX,
        Payload::Batch(data) | Payload::ConfChange(data) | Payload::ConfChangeV2(data) => {
            ENTRY_BYTES_MAX + data.len()
        }
    };
    MESSAGE_BYTES_MAX
        + match &message.body {
            PeerBody::Append { entries, .. } => entries.iter().map(entry).sum(),
            PeerBody::Snapshot { manifest: data, .. } | PeerBody::Chunk { data, .. } => data.len(),
            PeerBody::LogEndReport { voter_set: VoterSet { voters, outgoing, .. }, .. } => {
                size_of::<u64>() * (voters.len() + outgoing.len())
            }
            _ => 0,
        }
}

/// Splits the next frame off `buffer` and decodes it. Returns `None` while the frame is incomplete.
pub fn decode(buffer: &mut BytesMut) -> Result<Option<PeerFrame>, CodecError> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(*length);
    let total = LENGTH_BYTES + length as usize;
    if !(HEADS_AT..=FRAME_BYTES_MAX).contains(&total) {
        return Err(CodecError::Length(length));
    }
    if buffer.len() < total {
        return Ok(None);
    }
    let frame = buffer.split_to(total).freeze();
    let mut fixed = &frame[LENGTH_BYTES..];
    let version = fixed.get_u8();
    if version != FRAME_VERSION {
        return Err(CodecError::Version(version));
    }
    let broker_epoch = fixed.get_u64();
    let sent_at = Timestamp(fixed.get_i64());
    let (crc, heads_len) = (fixed.get_u32(), fixed.get_u32());
    if heads_len as usize > HEADS_BYTES_MAX.min(total - HEADS_AT) {
        return Err(CodecError::HeadsLength(heads_len));
    }
    let bulk_at = HEADS_AT + heads_len as usize;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&frame[LENGTH_BYTES..CRC_AT]);
    hasher.update(&frame[HEADS_AT..bulk_at]);
    let mut reader =
        Reader { heads: frame.slice(HEADS_AT..bulk_at), bulk: frame.slice(bulk_at..), hasher };
    let mut messages = Vec::new();
    let mut leaders = Vec::new();
    let mut unknown = None;
    while reader.heads.has_remaining() {
        let (kind, others) = reader.begin_head()?;
        match kind {
            kind::LEADER => leaders.push(reader.leader()?),
            kind::REQUEST_VOTE..=kind::TAIL_REFILL | kind::SNAPSHOT_DECLINED | kind::REACHABLE => {
                messages.push(reader.message(kind)?);
            }
            _ => unknown = Some(kind),
        }
        if reader.heads.has_remaining() {
            unknown = Some(kind);
        }
        reader.heads = others;
    }
    if reader.bulk.has_remaining() {
        return Err(CodecError::Excess(reader.bulk.len()));
    }
    if reader.hasher.finalize() != crc {
        return Err(CodecError::Crc);
    }
    if let Some(kind) = unknown {
        return Err(CodecError::Newer(Newer::new(format!("a frame with a head of kind {kind}"))));
    }
    Ok(Some(PeerFrame { broker_epoch, sent_at, messages, leaders }))
}

/// Detects frames from earlier processes of a node, which must be dropped: they may acknowledge entries
/// that the node has lost since.
#[derive(Clone, Debug)]
pub struct EpochFilter<N> {
    newest: BTreeMap<N, u64>,
}

impl<N> Default for EpochFilter<N> {
    fn default() -> Self {
        Self { newest: BTreeMap::new() }
    }
}

impl<N: Ord> EpochFilter<N> {
    /// Whether a later process of `node` than that of `epoch` has already sent a frame.
    pub fn is_past(&self, node: &N, epoch: u64) -> bool {
        self.newest.get(node).is_some_and(|newest| *newest > epoch)
    }

    /// Whether a frame of `node` with this epoch comes from its newest process.
    pub fn admits(&mut self, node: N, epoch: u64) -> bool {
        let newest = self.newest.entry(node).or_insert(epoch);
        *newest = epoch.max(*newest);
        *newest == epoch
    }
}

/// Numbers on the wire, whose meaning must never change.
mod kind {
    pub(super) const REQUEST_VOTE: u8 = 1;
    pub(super) const VOTE_RESPONSE: u8 = 2;
    pub(super) const APPEND: u8 = 3;
    pub(super) const APPEND_RESPONSE: u8 = 4;
    pub(super) const HEARTBEAT: u8 = 5;
    pub(super) const HEARTBEAT_RESPONSE: u8 = 6;
    pub(super) const TIMEOUT_NOW: u8 = 7;
    pub(super) const SNAPSHOT: u8 = 8;
    pub(super) const CHUNK_REQUEST: u8 = 9;
    pub(super) const CHUNK: u8 = 10;
    pub(super) const TAIL_LOST: u8 = 11;
    pub(super) const LOG_END_REQUEST: u8 = 12;
    pub(super) const LOG_END_REPORT: u8 = 13;
    pub(super) const TAIL_REFILL: u8 = 14;
    pub(super) const LEADER: u8 = 15;
    pub(super) const SNAPSHOT_DECLINED: u8 = 16;
    pub(super) const REACHABLE: u8 = 17;

    pub(super) const BATCH: u8 = 0;
    pub(super) const NOOP: u8 = 1;
    pub(super) const CONF_CHANGE: u8 = 2;
    pub(super) const CONF_CHANGE_V2: u8 = 3;
}

fn kind_of(body: &PeerBody) -> u8 {
    match body {
        PeerBody::RequestVote { .. } => kind::REQUEST_VOTE,
        PeerBody::VoteResponse { .. } => kind::VOTE_RESPONSE,
        PeerBody::Append { .. } => kind::APPEND,
        PeerBody::AppendResponse { .. } => kind::APPEND_RESPONSE,
        PeerBody::Heartbeat { .. } => kind::HEARTBEAT,
        PeerBody::HeartbeatResponse { .. } => kind::HEARTBEAT_RESPONSE,
        PeerBody::TimeoutNow => kind::TIMEOUT_NOW,
        PeerBody::Reachable => kind::REACHABLE,
        PeerBody::Snapshot { .. } => kind::SNAPSHOT,
        PeerBody::SnapshotDeclined { .. } => kind::SNAPSHOT_DECLINED,
        PeerBody::ChunkRequest { .. } => kind::CHUNK_REQUEST,
        PeerBody::Chunk { .. } => kind::CHUNK,
        PeerBody::TailLost { .. } => kind::TAIL_LOST,
        PeerBody::LogEndRequest { .. } => kind::LOG_END_REQUEST,
        PeerBody::LogEndReport { .. } => kind::LOG_END_REPORT,
        PeerBody::TailRefill { .. } => kind::TAIL_REFILL,
    }
}

/// Writes a head with the length of its fields.
fn put_head(kind: u8, heads: &mut BytesMut, put_fields: impl FnOnce(&mut BytesMut)) {
    heads.put_u8(kind);
    heads.put_u32(0);
    let fields_at = heads.len();
    put_fields(heads);
    let length = (heads.len() - fields_at) as u32;
    heads[fields_at - size_of::<u32>()..fields_at].copy_from_slice(&length.to_be_bytes());
}

fn put_message(message: &PeerMessage, heads: &mut BytesMut, bulk: &mut VecDeque<Bytes>) {
    heads.put_u64(message.from.0);
    heads.put_u64(message.to.0);
    heads.put_u64(message.term);
    match &message.body {
        PeerBody::RequestVote { pre, transfer, last_index, last_term, commit, commit_term } => {
            heads.put_u8(u8::from(*pre) | u8::from(*transfer) << 1);
            put_u64s(heads, &[last_index.0, *last_term, commit.0, *commit_term]);
        }
        PeerBody::VoteResponse { pre, reject, commit, commit_term } => {
            heads.put_u8(u8::from(*pre) | u8::from(*reject) << 1);
            put_u64s(heads, &[commit.0, *commit_term]);
        }
        PeerBody::Append { prev_index, prev_term, commit, durability, entries } => {
            put_u64s(heads, &[prev_index.0, *prev_term, commit.0]);
            heads.put_u8(u8::from(*durability == Durability::PageCache));
            heads.put_u32(entries.len() as u32);
            for entry in entries {
                put_entry(entry, heads, bulk);
            }
        }
        PeerBody::AppendResponse { index, reject, hint_index, hint_term, commit } => {
            heads.put_u8(u8::from(*reject));
            put_u64s(heads, &[index.0, hint_index.0, *hint_term, commit.0]);
        }
        PeerBody::Heartbeat { commit, is_quiescent } => {
            heads.put_u8(u8::from(*is_quiescent));
            heads.put_u64(commit.0);
        }
        PeerBody::HeartbeatResponse { commit } => heads.put_u64(commit.0),
        PeerBody::TimeoutNow | PeerBody::Reachable => {}
        PeerBody::LogEndRequest { nonce, known } => {
            put_u64s(heads, &[*nonce, known.index.0, known.term]);
        }
        PeerBody::Snapshot { index, last_term, manifest } => {
            put_u64s(heads, &[index.0, *last_term]);
            put_bulk(manifest, heads, bulk);
        }
        PeerBody::SnapshotDeclined { index } => heads.put_u64(index.0),
        PeerBody::ChunkRequest { index, base_index, position } => {
            put_u64s(heads, &[index.0, base_index.0, *position]);
        }
        PeerBody::Chunk { index, base_index, position, data } => {
            put_u64s(heads, &[index.0, base_index.0, *position]);
            put_bulk(data, heads, bulk);
        }
        PeerBody::TailLost { nonce, last_index, last_term } => {
            put_u64s(heads, &[*nonce, last_index.0, *last_term]);
        }
        PeerBody::LogEndReport { nonce, abstains, last_index, last_term, voter_set, known } => {
            heads.put_u64(*nonce);
            heads.put_u8(u8::from(*abstains));
            put_u64s(heads, &[last_index.0, *last_term, known.index.0, known.term]);
            heads.put_u64(voter_set.since.0);
            for replicas in [&voter_set.voters, &voter_set.outgoing] {
                heads.put_u32(replicas.len() as u32);
                for replica in replicas {
                    heads.put_u64(replica.0);
                }
            }
        }
        PeerBody::TailRefill { nonce, until } => put_u64s(heads, &[*nonce, until.0]),
    }
}

fn put_leader(leader: &Leader, heads: &mut BytesMut) {
    heads.put_slice(leader.topic.0.as_bytes());
    heads.put_i32(leader.partition.0);
    heads.put_i32(leader.epoch.0);
    heads.put_u32(leader.version);
    heads.put_i32(leader.node.0);
    heads.put_u32(leader.in_sync.len() as u32);
    leader.in_sync.iter().for_each(|node| heads.put_i32(node.0));
    heads.put_i64(leader.log_start_offset.0);
}

fn put_u64s(heads: &mut BytesMut, numbers: &[u64]) {
    for number in numbers {
        heads.put_u64(*number);
    }
}

fn put_bulk(data: &Bytes, heads: &mut BytesMut, bulk: &mut VecDeque<Bytes>) {
    heads.put_u32(data.len() as u32);
    heads.put_u32(crc32fast::hash(data));
    if !data.is_empty() {
        bulk.push_back(data.clone());
    }
}

fn put_entry(entry: &PeerEntry, heads: &mut BytesMut, bulk: &mut VecDeque<Bytes>) {
    heads.put_u64(entry.index.0);
    heads.put_u64(entry.term);
    match &entry.payload {
        Payload::Batch(batch) => {
            heads.put_u8(kind::BATCH);
            heads.put_u32(batch.len() as u32);
            bulk.push_back(batch.clone());
        }
        Payload::Noop => heads.put_u8(kind::NOOP),
        Payload::ConfChange(change) => put_change(kind::CONF_CHANGE, change, heads),
        Payload::ConfChangeV2(change) => put_change(kind::CONF_CHANGE_V2, change, heads),
    }
}

fn put_change(kind: u8, change: &Bytes, heads: &mut BytesMut) {
    heads.put_u8(kind);
    heads.put_u32(change.len() as u32);
    heads.put_slice(change);
}

/// Reads a frame. Both parts shrink as they are read.
struct Reader {
    heads: Bytes,
    bulk: Bytes,
    hasher: crc32fast::Hasher,
}

impl Reader {
    /// Limits `heads` to the fields of the next head. Returns its kind, and the heads after it.
    fn begin_head(&mut self) -> Result<(u8, Bytes), CodecError> {
        let kind = self.u8()?;
        let length = self.u32()? as usize;
        if length > self.heads.len() {
            return Err(CodecError::Truncated("head"));
        }
        let fields = self.heads.split_to(length);
        Ok((kind, std::mem::replace(&mut self.heads, fields)))
    }

    fn message(&mut self, kind: u8) -> Result<PeerMessage, CodecError> {
        let from = ReplicaId(self.u64()?);
        let to = ReplicaId(self.u64()?);
        let term = self.u64()?;
        let body = self.body(kind)?;
        Ok(PeerMessage { from, to, term, body })
    }

    fn leader(&mut self) -> Result<Leader, CodecError> {
        let (high, low) = (self.u64()?, self.u64()?);
        Ok(Leader {
            topic: TopicId(Uuid::from_u64_pair(high, low)),
            partition: PartitionIndex(self.i32()?),
            epoch: LeaderEpoch(self.i32()?),
            version: self.u32()?,
            node: NodeId(self.i32()?),
            in_sync: {
                let count = self.u32()?;
                // Collected one by one, so that a wrong count reserves no memory.
                let nodes = (0..count).map(|_| self.i32().map(NodeId));
                nodes.collect::<Result<Vec<_>, _>>()?.into()
            },
            log_start_offset: Offset(self.u64()?.cast_signed()),
        })
    }

    fn body(&mut self, kind: u8) -> Result<PeerBody, CodecError> {
        Ok(match kind {
            kind::REQUEST_VOTE => {
                let [pre, transfer] = self.flags()?;
                let (last_index, last_term) = (self.index()?, self.u64()?);
                let commit = self.index()?;
                let commit_term = self.u64()?;
                PeerBody::RequestVote { pre, transfer, last_index, last_term, commit, commit_term }
            }
            kind::VOTE_RESPONSE => {
                let [pre, reject] = self.flags()?;
                let commit = self.index()?;
                let commit_term = self.u64()?;
                PeerBody::VoteResponse { pre, reject, commit, commit_term }
            }
            kind::APPEND => {
                let (prev_index, prev_term) = (self.index()?, self.u64()?);
                let commit = self.index()?;
                let [is_page_cache, _] = self.flags()?;
                let durability =
                    if is_page_cache { Durability::PageCache } else { Durability::Fsync };
                let entries = self.entries()?;
                PeerBody::Append { prev_index, prev_term, commit, durability, entries }
            }
            kind::APPEND_RESPONSE => {
                let [reject, _] = self.flags()?;
                let (index, hint_index) = (self.index()?, self.index()?);
                let hint_term = self.u64()?;
                let commit = self.index()?;
                PeerBody::AppendResponse { index, reject, hint_index, hint_term, commit }
            }
            kind::HEARTBEAT => {
                let [is_quiescent, _] = self.flags()?;
                PeerBody::Heartbeat { commit: self.index()?, is_quiescent }
            }
            kind::HEARTBEAT_RESPONSE => PeerBody::HeartbeatResponse { commit: self.index()? },
            kind::TIMEOUT_NOW => PeerBody::TimeoutNow,
            kind::REACHABLE => PeerBody::Reachable,
            kind::SNAPSHOT => {
                let index = self.index()?;
                let last_term = self.u64()?;
                PeerBody::Snapshot { index, last_term, manifest: self.bulk()? }
            }
            kind::SNAPSHOT_DECLINED => PeerBody::SnapshotDeclined { index: self.index()? },
            kind::CHUNK_REQUEST => {
                let (index, base_index) = (self.index()?, self.index()?);
                PeerBody::ChunkRequest { index, base_index, position: self.u64()? }
            }
            kind::CHUNK => {
                let (index, base_index) = (self.index()?, self.index()?);
                let position = self.u64()?;
                PeerBody::Chunk { index, base_index, position, data: self.bulk()? }
            }
            kind::TAIL_LOST => {
                let nonce = self.u64()?;
                let last_index = self.index()?;
                let last_term = self.u64()?;
                PeerBody::TailLost { nonce, last_index, last_term }
            }
            kind::LOG_END_REQUEST => {
                PeerBody::LogEndRequest { nonce: self.u64()?, known: self.known()? }
            }
            kind::LOG_END_REPORT => {
                let nonce = self.u64()?;
                let [abstains, _] = self.flags()?;
                let (last_index, last_term) = (self.index()?, self.u64()?);
                let known = self.known()?;
                let since = self.index()?;
                let (voters, outgoing) = (self.replicas()?, self.replicas()?);
                let voter_set = VoterSet { since, voters, outgoing };
                PeerBody::LogEndReport { nonce, abstains, last_index, last_term, voter_set, known }
            }
            kind::TAIL_REFILL => PeerBody::TailRefill { nonce: self.u64()?, until: self.index()? },
            number => return Err(CodecError::Unknown { what: "kind of message", number }),
        })
    }

    fn known(&mut self) -> Result<Known, CodecError> {
        Ok(Known { index: self.index()?, term: self.u64()? })
    }

    fn entries(&mut self) -> Result<Vec<PeerEntry>, CodecError> {
        let count = self.u32()? as usize;
        if count > self.heads.len() / ENTRY_HEAD_BYTES_MIN {
            return Err(CodecError::Truncated("list of entries"));
        }
        let mut entries = Vec::with_capacity(count);
        for _ in 0..count {
            let (index, term) = (self.index()?, self.u64()?);
            let payload = match self.u8()? {
                kind::BATCH => {
                    let length = self.u32()? as usize;
                    let batch = self.take_bulk(length)?;
                    if !verify_crc(&batch) {
                        return Err(CodecError::BatchCrc { index });
                    }
                    self.hasher.update(&batch[..BATCH_UNCHECKED_BYTES]);
                    Payload::Batch(batch)
                }
                kind::NOOP => Payload::Noop,
                kind::CONF_CHANGE => Payload::ConfChange(self.change()?),
                kind::CONF_CHANGE_V2 => Payload::ConfChangeV2(self.change()?),
                number => return Err(CodecError::Unknown { what: "kind of entry", number }),
            };
            entries.push(PeerEntry { index, term, payload });
        }
        Ok(entries)
    }

    fn change(&mut self) -> Result<Bytes, CodecError> {
        let length = self.u32()?;
        if length as usize > CONF_CHANGE_BYTES_MAX {
            return Err(CodecError::ConfChangeLength(length));
        }
        if self.heads.len() < length as usize {
            return Err(CodecError::Truncated("membership change"));
        }
        // A copy of a few bytes, so that raft's log does not keep the whole frame alive.
        Ok(Bytes::copy_from_slice(&self.heads.split_to(length as usize)))
    }

    fn bulk(&mut self) -> Result<Bytes, CodecError> {
        let length = self.u32()? as usize;
        let crc = self.u32()?;
        let data = self.take_bulk(length)?;
        if crc32fast::hash(&data) != crc {
            return Err(CodecError::BulkCrc(length));
        }
        Ok(data)
    }

    fn take_bulk(&mut self, length: usize) -> Result<Bytes, CodecError> {
        if self.bulk.len() < length {
            return Err(CodecError::Truncated("bulk"));
        }
        Ok(self.bulk.split_to(length))
    }

    fn replicas(&mut self) -> Result<Vec<ReplicaId>, CodecError> {
        let count = self.u32()? as usize;
        if count > self.heads.len() / size_of::<u64>() {
            return Err(CodecError::Truncated("list of replicas"));
        }
        (0..count).map(|_| self.u64().map(ReplicaId)).collect()
    }

    fn flags(&mut self) -> Result<[bool; 2], CodecError> {
        match self.u8()? {
            flags @ 0..=3 => Ok([flags & 1 != 0, flags & 2 != 0]),
            number => Err(CodecError::Unknown { what: "flags", number }),
        }
    }

    fn u8(&mut self) -> Result<u8, CodecError> {
        self.heads.try_get_u8().map_err(|_| CodecError::Truncated("head"))
    }

    fn u32(&mut self) -> Result<u32, CodecError> {
        self.heads.try_get_u32().map_err(|_| CodecError::Truncated("head"))
    }

    fn i32(&mut self) -> Result<i32, CodecError> {
        self.heads.try_get_i32().map_err(|_| CodecError::Truncated("head"))
    }

    fn u64(&mut self) -> Result<u64, CodecError> {
        self.heads.try_get_u64().map_err(|_| CodecError::Truncated("head"))
    }

    fn index(&mut self) -> Result<LogIndex, CodecError> {
        self.u64().map(LogIndex)
    }
}

#[cfg(test)]
mod tests;
