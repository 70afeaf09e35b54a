//! Handles the messages of peers, and decides which ones may be sent to them.

use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::ReadError;

use super::{Output, Replica, State};
use crate::replica::message::{PeerBody, PeerMessage};
use crate::replica::raft_node::{Batches, ColdRead, MessageRejection, RaftNode, StartedRead};
use crate::replica::vote_suspension::{LogEnd, LogEndReport};

impl<W> Replica<W> {
    pub(super) fn dispatch(
        &mut self,
        message: PeerMessage,
        output: &mut Output<W>,
    ) -> Result<(), MessageRejection> {
        let from = message.from;
        let is_from_any_leader = matches!(
            message.body,
            PeerBody::Append { .. } | PeerBody::Heartbeat { .. } | PeerBody::Snapshot { .. }
        ) && message.term >= self.active().term();
        if let Some(suspension) = self.suspension.as_mut().filter(|_| is_from_any_leader) {
            suspension.on_leader_heard();
        }
        match message.body {
            PeerBody::Snapshot { index, last_term, manifest } => {
                self.on_snapshot_offer(from, message.term, index, last_term, manifest, output);
            }
            PeerBody::SnapshotDeclined { index } => {
                let Self { state: State::Active(group), sent, .. } = self else { return Ok(()) };
                sent.declined(from, index, group.log_mut());
            }
            PeerBody::ChunkRequest { index, base_index, position } => {
                let Self { state: State::Active(group), sent, .. } = self else { return Ok(()) };
                let chunk = sent.chunk(from, index, base_index, position, group.log());
                self.send(from, chunk, output);
            }
            PeerBody::Chunk { index, base_index, position, data } => {
                self.on_chunk(from, index, base_index, position, &data, output);
            }
            PeerBody::TailLost { nonce, last_index, .. } => {
                if let Some(until) = self.active().forget_progress(from, last_index) {
                    self.send(from, PeerBody::TailRefill { nonce, until }, output);
                }
            }
            PeerBody::TailRefill { nonce, until } => {
                // The refill of a deposed leader does not make the current one forget anything.
                let group = self.active();
                let is_current = group.leader() == Some(from) && group.term() == message.term;
                if let Some(suspension) = self.suspension.as_mut().filter(|_| is_current) {
                    suspension.on_refill(nonce, message.term, until);
                }
            }
            PeerBody::LogEndRequest { nonce, known } => {
                self.active().learn_committed(known);
                let end = self.log_end();
                let report = PeerBody::LogEndReport {
                    nonce,
                    abstains: self.suspension.is_some(),
                    last_index: end.index,
                    last_term: end.term,
                    voter_set: self.voter_set(),
                    known: self.active().known_committed(),
                };
                self.send(from, report, output);
            }
            PeerBody::LogEndReport { nonce, abstains, last_index, last_term, voter_set, known } => {
                self.active().learn_committed(known);
                if let Some(suspension) = &mut self.suspension {
                    let end = LogEnd { term: last_term, index: last_index };
                    suspension.on_log_end_report(
                        nonce,
                        from,
                        LogEndReport { abstains, end, voter_set },
                    );
                }
            }
            // If this replica has lost entries, its vote could elect a leader that lacks them.
            PeerBody::RequestVote { .. } if !self.may_vote_for(from) => {
                if let Some(suspension) = &mut self.suspension {
                    suspension.on_candidate(from);
                }
            }
            PeerBody::RequestVote { pre: false, .. } => {
                self.note_vote_for(from, output);
                return self.active().step(message);
            }
            PeerBody::Reachable => self.repeat_lost_messages(),
            // A replica that abstains must not campaign, even at the request of its leader.
            PeerBody::TimeoutNow if self.suspension.is_some() => {}
            _ => return self.active().step(message),
        }
        Ok(())
    }

    /// Chooses the entries of one of [`Output::reads`], once there is memory for them. `None` if the read is
    /// no longer needed.
    pub fn start_read(&self, read: ColdRead) -> Option<StartedRead> {
        self.group()?.start_read(read)
    }

    /// Handles the result of [`StartedRead::read`]: sends the batches, unless they are no longer needed.
    ///
    /// Errors: the read has failed, and the follower still needs its batches. After damage, the replica is
    /// fenced. Otherwise it asks for the read again when the follower next responds.
    pub fn on_read(
        &mut self,
        read: StartedRead,
        batches: Result<Batches, ReadError>,
        output: &mut Output<W>,
    ) -> Result<(), ReadError> {
        let mut result = Ok(false);
        self.guarded(output, |replica, _| result = replica.active().on_read(read, batches));
        output.sends_read = result?;
        Ok(())
    }

    /// Keeps the segments of all snapshots that are offered in `messages`.
    pub(super) fn keep_offered_snapshots<'a>(
        &mut self,
        messages: impl Iterator<Item = &'a PeerMessage>,
    ) {
        let Self { state: State::Active(group), sent, .. } = self else { return };
        for message in messages {
            if let PeerBody::Snapshot { index, .. } = message.body {
                sent.offered(message.to, index, group.log_mut());
            }
        }
    }

    /// Returns a promise if it may be sent, now that it is durable. An acknowledgement also
    /// names the last index that this replica has *applied*, which tells the leader which
    /// membership changes it remembers.
    pub(super) fn release_promise(&self, mut promise: PeerMessage) -> Option<PeerMessage> {
        let PeerBody::AppendResponse { index, reject, commit, .. } = &mut promise.body else {
            return Some(promise);
        };
        *commit = self.log().map_or(LogIndex(0), |log| log.state().vote.commit);
        // Index 0 acknowledges nothing: it tells a leader of an older term that there is a newer one.
        let acknowledges = !*reject && *index > LogIndex(0);
        let abstains = self.suspension.as_ref().is_some_and(|it| !it.may_acknowledge(promise.term));
        (!(acknowledges && abstains)).then_some(promise)
    }

    /// Sends a promise as soon as everything before it is durable.
    pub(super) fn promise(&mut self, to: ReplicaId, body: PeerBody, output: &mut Output<W>) {
        let term = self.group().map_or(0, RaftNode::term);
        let promise = PeerMessage { from: self.id, to, term, body };
        if let Some(promise) = self.unpersisted.hold_behind_all(promise) {
            output.messages.extend(self.release_promise(promise));
        }
    }

    /// Sends a message at once, so it must not depend on anything being durable.
    pub(super) fn send(&self, to: ReplicaId, body: PeerBody, output: &mut Output<W>) {
        let term = self.group().map_or(0, RaftNode::term);
        output.messages.push(PeerMessage { from: self.id, to, term, body });
    }
}
