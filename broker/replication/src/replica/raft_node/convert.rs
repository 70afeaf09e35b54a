//! Converts between raft's messages and entries and our own. Batches are not copied, and raft's encoding
//! of messages is never used.

use raft::prelude::{Entry, EntryType, Message, MessageType};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::Durability;

use crate::replica::message::{Payload, PeerBody, PeerEntry, PeerMessage};

/// The context with which raft marks the vote requests of a leadership transfer.
const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// Converts one of raft's entries to ours.
pub(super) fn from_entry(entry: Entry) -> PeerEntry {
    let payload = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => Payload::Noop,
        EntryType::EntryNormal => Payload::Batch(entry.data),
        EntryType::EntryConfChange => Payload::ConfChange(entry.data),
        EntryType::EntryConfChangeV2 => Payload::ConfChangeV2(entry.data),
    };
    PeerEntry { index: LogIndex(entry.index), term: entry.term, payload }
}

/// The inverse of [`from_entry`].
pub(super) fn into_entry(entry: PeerEntry) -> Entry {
    let (entry_type, data) = match entry.payload {
        Payload::Batch(data) => (EntryType::EntryNormal, data),
        Payload::Noop => (EntryType::EntryNormal, bytes::Bytes::new()),
        Payload::ConfChange(data) => (EntryType::EntryConfChange, data),
        Payload::ConfChangeV2(data) => (EntryType::EntryConfChangeV2, data),
    };
    Entry { entry_type, data, index: entry.index.0, term: entry.term, ..Entry::default() }
}

/// Converts one of raft's messages to ours. Returns `None` for kinds that peers never send.
pub(super) fn from_raft(mut message: Message, durability: Durability) -> Option<PeerMessage> {
    let commit = LogIndex(message.commit);
    let body = match message.msg_type {
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => PeerBody::RequestVote {
            pre: message.msg_type == MessageType::MsgRequestPreVote,
            transfer: message.context == TRANSFER_CONTEXT,
            last_index: LogIndex(message.index),
            last_term: message.log_term,
            commit,
            commit_term: message.commit_term,
        },
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
            PeerBody::VoteResponse {
                pre: message.msg_type == MessageType::MsgRequestPreVoteResponse,
                reject: message.reject,
                commit,
                commit_term: message.commit_term,
            }
        }
        MessageType::MsgAppend => PeerBody::Append {
            prev_index: LogIndex(message.index),
            prev_term: message.log_term,
            commit,
            durability,
            entries: message.take_entries().into_iter().map(from_entry).collect(),
        },
        MessageType::MsgAppendResponse => PeerBody::AppendResponse {
            index: LogIndex(message.index),
            reject: message.reject,
            hint_index: LogIndex(message.reject_hint),
            hint_term: message.log_term,
            commit,
        },
        MessageType::MsgHeartbeat => PeerBody::Heartbeat { commit, is_quiescent: false },
        MessageType::MsgHeartbeatResponse => PeerBody::HeartbeatResponse { commit },
        MessageType::MsgTimeoutNow => PeerBody::TimeoutNow,
        MessageType::MsgSnapshot => {
            let snapshot = message.take_snapshot();
            PeerBody::Snapshot {
                index: LogIndex(snapshot.get_metadata().index),
                last_term: snapshot.get_metadata().term,
                manifest: snapshot.data,
            }
        }
        _ => return None,
    };
    let (from, to) = (ReplicaId(message.from), ReplicaId(message.to));
    Some(PeerMessage { from, to, term: message.term, body })
}

/// The inverse of [`from_raft`], for the kinds that raft handles itself. Limits the commit index of a
/// heartbeat to `commit_max`.
pub(super) fn into_raft(message: PeerMessage, commit_max: LogIndex) -> Message {
    let mut raft = Message {
        from: message.from.0,
        to: message.to.0,
        term: message.term,
        ..Message::default()
    };
    match message.body {
        PeerBody::RequestVote { pre, transfer, last_index, last_term, commit, commit_term } => {
            raft.msg_type =
                if pre { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote };
            if transfer {
                raft.context = bytes::Bytes::from_static(TRANSFER_CONTEXT);
            }
            raft.index = last_index.0;
            raft.log_term = last_term;
            raft.commit = commit.0;
            raft.commit_term = commit_term;
        }
        PeerBody::VoteResponse { pre, reject, commit, commit_term } => {
            raft.msg_type = if pre {
                MessageType::MsgRequestPreVoteResponse
            } else {
                MessageType::MsgRequestVoteResponse
            };
            raft.reject = reject;
            raft.commit = commit.0;
            raft.commit_term = commit_term;
        }
        PeerBody::Append { prev_index, prev_term, commit, entries, .. } => {
            raft.msg_type = MessageType::MsgAppend;
            raft.index = prev_index.0;
            raft.log_term = prev_term;
            raft.commit = commit.0;
            raft.entries = entries.into_iter().map(into_entry).collect::<Vec<_>>().into();
        }
        PeerBody::AppendResponse { index, reject, hint_index, hint_term, commit } => {
            raft.msg_type = MessageType::MsgAppendResponse;
            raft.index = index.0;
            raft.reject = reject;
            raft.commit = commit.0;
            raft.reject_hint = hint_index.0;
            raft.log_term = hint_term;
        }
        PeerBody::Heartbeat { commit, .. } => {
            raft.msg_type = MessageType::MsgHeartbeat;
            raft.commit = commit.min(commit_max).0;
        }
        PeerBody::HeartbeatResponse { commit } => {
            raft.msg_type = MessageType::MsgHeartbeatResponse;
            raft.commit = commit.0;
        }
        PeerBody::TimeoutNow => raft.msg_type = MessageType::MsgTimeoutNow,
        PeerBody::Reachable
        | PeerBody::Snapshot { .. }
        | PeerBody::SnapshotDeclined { .. }
        | PeerBody::ChunkRequest { .. }
        | PeerBody::Chunk { .. }
        | PeerBody::TailLost { .. }
        | PeerBody::LogEndRequest { .. }
        | PeerBody::LogEndReport { .. }
        | PeerBody::TailRefill { .. } => unreachable!("the shell handles these itself"),
    }
    raft
}
