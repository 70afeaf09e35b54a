//! Clients of the simulated cluster: they find a leader, produce, retry, read, and remember the responses.

use bytes::Bytes;
use rand::RngExt;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, Timestamp};
use vltava_replication::replica::raft_node::{RaftNode, Role};
use vltava_replication::replica::{AppendInfo, AppendRejection, Conditions};
use vltava_storage::ids::{LogIndex, ReplicaId};
use vltava_storage::log::{Durability, ReadError};
use vltava_storage::slice::LogSlice;

use super::{Event, Kept, Live, Reply, TICK, World};
use crate::cluster::GroupId;
use crate::network::NodeId;
use crate::workload::{Acks, Outgoing, Producer, Token};

/// The most slices that readers hold during a history.
const KEPT_MAX: usize = 64;

/// The state that a rejected batch must not change: the term, the role, and both ends of the log.
fn standing(live: &Live) -> Option<(u64, Role, LogIndex, Offset)> {
    let group = live.replica.group()?;
    let log = live.replica.log()?;
    Some((group.term(), group.role(), log.last_index(), log.end_offset()))
}

impl World {
    /// Adds a producer to a group and returns its number.
    pub fn add_producer(&mut self, group: GroupId, acks: Acks) -> usize {
        let id = self.new_producer_id();
        self.producers.push(Producer::new(group, acks, id));
        self.producers.len() - 1
    }

    fn new_producer_id(&mut self) -> ProducerId {
        self.next_producer_id += 1;
        ProducerId(self.next_producer_id)
    }

    /// A producer creates a new batch.
    pub(crate) fn produce(&mut self, producer: usize, records: i32, value_bytes: usize) {
        let now = self.now;
        if self.producers[producer].produce(records, value_bytes, now) {
            self.coverage.hit("batch produced");
        }
        self.send_waiting(producer);
    }

    /// Checks the timeouts of all clients.
    pub(super) fn clients(&mut self) {
        for producer in 0..self.producers.len() {
            self.check_waits(producer);
            if self.producers[producer].is_overdue(self.now) {
                self.coverage.hit("batches sent again after a time-out");
                self.producers[producer].resend_all();
            }
            self.send_waiting(producer);
            self.send_astray(producer);
        }
    }

    /// Checks that a deposed leader has responded to all waiting clients.
    fn check_waits(&mut self, producer: usize) {
        let oldest = self.producers[producer].waiting.front().and_then(|oldest| oldest.sent);
        let Some((id, ..)) = oldest else { return };
        let assignment = &self.cluster.groups[self.producers[producer].group].assignment;
        if self.is_scripted
            || assignment.get(&id).is_none_or(|node| self.machines[*node].is_damaged)
        {
            return;
        }
        if self.live(id).is_some_and(|live| live.replica.role() != Role::Leader) {
            self.violate(format!("producer {producer} waits at replica {id}, which does not lead"));
        }
    }

    /// Sends a batch to a former leader while there is none, as a client may do. The next batch on the same
    /// connection arrives later, when that replica may have been elected.
    fn send_astray(&mut self, producer: usize) {
        let group = self.producers[producer].group;
        let Some(batch) = self.straggler_of(producer) else { return };
        let lives = self.lives(group);
        let has_leader = lives.iter().any(|(_, _, live)| live.replica.leading().is_some());
        let lives: Vec<_> = lives.into_iter().map(|(node, id, _)| (node, id)).collect();
        if has_leader || lives.is_empty() {
            return;
        }
        let (node, replica) = lives[self.rng.random_range(0..lives.len())];
        let at = self.now + self.rng.random_range(0..20 * TICK);
        self.schedule(at, Event::Straggler { producer, node, replica, batch });
    }

    /// Makes such batches of all producers of a group arrive at a replica now.
    pub(super) fn send_stragglers(&mut self, group: GroupId, node: NodeId, replica: ReplicaId) {
        for producer in 0..self.producers.len() {
            if self.producers[producer].group == group
                && let Some(batch) = self.straggler_of(producer)
            {
                self.schedule(self.now, Event::Straggler { producer, node, replica, batch });
            }
        }
    }

    /// The batch of a producer that may arrive without the one before it.
    fn straggler_of(&self, producer: usize) -> Option<Box<Outgoing>> {
        let Producer { acks, waiting, recent, .. } = &self.producers[producer];
        // A producer that the log does not know may start with any sequence.
        let second = waiting.get(1).filter(|_| *acks == Acks::All && !recent.is_empty());
        second.cloned().map(Box::new)
    }

    /// Handles the arrival of such a batch. After a gap error, its producer does what librdkafka does: it
    /// writes everything unacknowledged again, assuming that none of it will ever be in the log.
    pub(super) fn straggle(
        &mut self,
        producer: usize,
        node: NodeId,
        replica: ReplicaId,
        batch: &Outgoing,
    ) {
        let Producer { group, id, ref waiting, .. } = self.producers[producer];
        let is_waiting = waiting.iter().skip(1).any(|waits| waits.sequence == batch.sequence);
        let epoch = self.live(replica).and_then(|live| live.replica.leading());
        if id != batch.header.producer_id || !is_waiting {
            return;
        }
        let Some(Err(AppendRejection::Producer(_))) = self.append(node, replica, batch) else {
            return;
        };
        let model = &self.models[group];
        if model.may_have_lost() || !epoch.is_some_and(|epoch| model.is_newest(epoch)) {
            return self.producers[producer].resend_all();
        }
        self.coverage.hit("gap reported to a producer");
        let first = self.producers[producer].waiting[0].sequence;
        self.check(|world| world.models[group].on_gap_told(id, first));
        let id = self.new_producer_id();
        let now = self.now;
        self.producers[producer].begin_again(id, now);
    }

    /// Sends the batches that the current leader has not got, in order, until it rejects one.
    fn send_waiting(&mut self, producer: usize) {
        let group = self.producers[producer].group;
        let Some((node, id, epoch)) = self.leader_for_clients(group) else { return };
        let mut at = 0;
        while let Some(outgoing) = self.producers[producer].waiting.get(at) {
            if outgoing.sent.is_some_and(|(_, known, _)| known >= epoch) {
                at += 1;
                continue;
            }
            if !self.producers[producer].follows(at, (id, epoch)) {
                self.producers[producer].resend_all();
                at = 0;
                continue;
            }
            let outgoing = outgoing.clone();
            match self.append(node, id, &outgoing) {
                Some(Ok(info)) => {
                    let sent = Some((id, epoch, self.now));
                    self.producers[producer].waiting[at].sent = sent;
                    if !self.info(producer, node, id, &outgoing, info) {
                        at += 1;
                    }
                }
                Some(Err(AppendRejection::Producer(error))) => {
                    if !self.models[group].is_newest(epoch) {
                        // A deposed leader does not know the newer batches.
                        return self.producers[producer].resend_all();
                    }
                    return self.sequence_rejected(producer, &error.to_string());
                }
                Some(Err(_)) => {
                    self.coverage.hit("append rejected");
                    return self.producers[producer].resend_all();
                }
                None => return,
            }
        }
    }

    pub(super) fn append(
        &mut self,
        node: NodeId,
        id: ReplicaId,
        outgoing: &Outgoing,
    ) -> Option<Result<AppendInfo, AppendRejection>> {
        let now = Timestamp((self.now / 1000) as i64);
        let sequence = outgoing.sequence;
        let before = self.live(id).map(standing);
        let result = self.drive(node, id, |replica, output| {
            replica.append(Conditions::default(), &outgoing.batch, &outgoing.header, now, output)
        });
        let is_rejected = matches!(
            result,
            Some(Err(AppendRejection::Log(_)
                | AppendRejection::FailedWrite
                | AppendRejection::Producer(_)))
        );
        if is_rejected && self.live(id).map(standing) != before {
            self.violate(format!("replica {id} rejected a batch, and is not as it was before"));
        }
        let producer = outgoing.header.producer_id;
        self.note(|| match &result {
            Some(Ok(info)) => {
                format!("producer {producer} sequence {sequence} at {id}: {info:?}")
            }
            Some(Err(error)) => format!("producer {producer} sequence {sequence} at {id}: {error}"),
            None => format!("producer {producer} finds {id} gone"),
        });
        result
    }

    /// Handles a batch that a leader has accepted. Returns whether the producer is done with it.
    pub(super) fn info(
        &mut self,
        producer: usize,
        node: NodeId,
        id: ReplicaId,
        outgoing: &Outgoing,
        info: AppendInfo,
    ) -> bool {
        let Producer { acks, group, id: producer_id, .. } = self.producers[producer];
        let base_offset = info.base_offset;
        let token = Token { producer, id: producer_id, sequence: outgoing.sequence, base_offset };
        if info.is_duplicate {
            self.coverage.hit("duplicate recognized");
        }
        if acks == Acks::Leader {
            self.producers[producer].acknowledged(token);
            return true;
        }
        if self.machines[node].is_damaged {
            return false;
        }
        let Some(broker) = &mut self.machines[node].broker else { return false };
        let Some(super::Slot::Open(live)) = broker.slots.get_mut(&id) else { return false };
        // If the original was written with page-cache durability, it is no safer now.
        let is_lazy = info.is_duplicate && self.cluster.groups[group].was_page_cache;
        let state = live.replica.group().filter(|_| !is_lazy);
        let durability = state.map_or(Durability::PageCache, RaftNode::durability);
        let mut is_committed = true;
        live.replica.wait(&info, 1, || {
            is_committed = false;
            (token, durability)
        });
        if is_committed {
            self.acks.push(Reply { node, group, token, durability });
        }
        false
    }

    fn sequence_rejected(&mut self, producer: usize, error: &str) {
        let Producer { acks, group, .. } = self.producers[producer];
        if acks == Acks::All && !self.models[group].may_have_lost() {
            return self
                .violate(format!("an acks=all producer of group {group} receives: {error}"));
        }
        self.coverage.hit("producer began again after a loss");
        let id = self.new_producer_id();
        let now = self.now;
        self.producers[producer].begin_again(id, now);
    }

    /// Handles the acknowledgement of a commit at the producer.
    pub(super) fn acknowledge(&mut self, reply: Reply) {
        let Reply { group, token, durability, .. } = reply;
        let Some(outgoing) = self.producers[token.producer].acknowledged(token) else { return };
        self.coverage.hit("batch acknowledged");
        self.note(|| format!("acknowledged: {token:?} {durability:?}"));
        self.check(|world| {
            world.models[group].on_acked(token.base_offset, &outgoing.batch, durability)
        });
    }

    /// A producer repeats an acknowledged batch: the response must be the same.
    pub(crate) fn repeat(&mut self, producer: usize) {
        let group = self.producers[producer].group;
        if self.producers[producer].acks != Acks::All {
            return;
        }
        let Some((outgoing, offset)) = self.producers[producer].recent.back().cloned() else {
            return;
        };
        let Some((node, id, epoch)) = self.leader_for_clients(group) else { return };
        if let Some(Ok(info)) = self.append(node, id, &outgoing) {
            self.coverage.hit("acknowledged batch sent again");
            // A deposed leader may not know it, or may have another offset. It will not acknowledge what it
            // accepted.
            let may_differ =
                self.models[group].may_have_lost() || !self.models[group].is_newest(epoch);
            if !(may_differ || info.is_duplicate && info.base_offset == offset) {
                self.violate(format!(
                    "a batch acknowledged at {offset} was taken again at {}",
                    info.base_offset
                ));
            }
        }
    }

    /// The leader as a client would find it: usually the newest, sometimes a deposed one.
    fn leader_for_clients(&mut self, group: GroupId) -> Option<(NodeId, ReplicaId, LeaderEpoch)> {
        let lives = self.lives(group).into_iter();
        let leading: Vec<_> = lives
            .filter_map(|(node, id, live)| Some((node, id, live.replica.leading()?)))
            .collect();
        if leading.len() > 1 && self.rng.random_bool(0.3) {
            self.coverage.hit("client found a deposed leader");
            return leading.into_iter().min_by_key(|(_, _, epoch)| *epoch);
        }
        leading.into_iter().max_by_key(|(_, _, epoch)| *epoch)
    }

    /// Reads from a random replica, at a random position in its log.
    pub(crate) fn read(&mut self, group: GroupId, pick: usize, permille: u64, max_bytes: usize) {
        let lives = self.lives(group);
        if lives.is_empty() {
            return;
        }
        let (node, id, live) = lives[pick % lives.len()];
        let Some(log) = live.replica.log() else { return };
        let view = log.view().read();
        let span = (view.high_watermark.0 - view.log_start_offset.0).max(0) as u64;
        let from = Offset(view.log_start_offset.0 + (span * permille / 1000) as i64);
        let slices = match view.read(from, view.high_watermark, max_bytes, true) {
            Ok(slices) => slices,
            Err(error) => return self.read_failed(node, id, &error),
        };
        let records: Result<Vec<Bytes>, _> = slices.iter().map(LogSlice::bytes).collect();
        let records = match records {
            Ok(records) => records,
            Err(error) => return self.read_failed(node, id, &ReadError::Io(error)),
        };
        if records.is_empty() && from < view.high_watermark {
            return self.violate(format!("replica {id} hands out nothing at {from}"));
        }
        self.coverage.hit("read");
        let what = format!("a reader of replica {id}");
        let all: Bytes = records.concat().into();
        match self.models[group].on_read(&what, from, view.high_watermark, &all) {
            Err(_) if self.machines[node].is_damaged => self.coverage.hit("damage read"),
            Err(violation) => self.violate(violation.0),
            Ok(_) => self.keep(node, slices, records),
        }
    }

    fn read_failed(&mut self, node: NodeId, id: ReplicaId, error: &ReadError) {
        if self.machines[node].is_damaged {
            return self.coverage.hit("damage read");
        }
        self.violate(format!("replica {id} cannot be read: {error}"));
    }

    /// Keeps a slice for a slow reader. It must never change.
    fn keep(&mut self, node: NodeId, slices: Vec<LogSlice>, records: Vec<Bytes>) {
        let kernel = self.machines[node].boots;
        let kept = slices.into_iter().zip(records);
        let kept = kept.map(|(slice, bytes)| Kept { node, kernel, slice, bytes });
        self.kept.extend(kept.take(2));
        while self.kept.len() > KEPT_MAX {
            let oldest = self.kept.remove(0);
            self.check_kept(&oldest);
        }
    }

    /// Checks that all slices held by readers are unchanged.
    pub(crate) fn check_all_kept(&mut self) {
        for kept in std::mem::take(&mut self.kept) {
            self.check_kept(&kept);
        }
    }

    fn check_kept(&mut self, kept: &Kept) {
        let machine = &self.machines[kept.node];
        if machine.boots != kept.kernel || machine.broker.is_none() || machine.is_damaged {
            return;
        }
        self.coverage.hit("old slice checked");
        match kept.slice.bytes() {
            Ok(bytes) if bytes == kept.bytes => {}
            Ok(_) => self.violate("a slice changed while a reader held it".to_owned()),
            Err(error) => self.violate(format!("a slice that a reader holds is gone: {error}")),
        }
    }

    /// A client asks the leader to delete records.
    pub(crate) fn delete_records(&mut self, group: GroupId, permille: u64) {
        let Some((node, id, _)) = self.leader(group) else { return };
        let Some(log) = self.live(id).and_then(|live| live.replica.log()) else { return };
        let (start, high_watermark) = (log.state().log_start.offset, log.high_watermark());
        let span = (high_watermark.0 - start.0) as u64;
        let offset = Offset(start.0 + (span * permille / 1000) as i64);
        if offset <= start {
            return;
        }
        let result =
            self.drive(node, id, |replica, output| replica.propose_log_start(offset, output));
        if let Some(Ok(_)) = result {
            self.coverage.hit("log start proposed");
            self.note(|| format!("log start {offset} proposed at {id}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{PlannedCut, Setup, TICK};

    /// The response of one node's broker must not be lost when another node loses power. Otherwise a client
    /// would repeat the batch after five later ones were acknowledged, too late for any broker to recognize
    /// it.
    #[test]
    fn a_response_is_lost_only_with_the_node_that_gives_it() {
        for is_leaders in [false, true] {
            let mut world = World::new(Setup {
                nodes: 3,
                groups: vec![(vec![0, 1, 2], Durability::Fsync)],
                segment_bytes: 4000,
                wal_bytes: 16_384,
                append_bytes_max: 1 << 20,
                write_bytes_max: 4096,
                seed: 7,
            });
            let producer = world.add_producer(0, Acks::All);
            world.run_until(60 * TICK).expect("all is well");
            world.produce(producer, 1, 10);
            world.run_until(70 * TICK).expect("all is well");
            let (outgoing, _) = world.producers[producer].recent.pop_back().expect("acknowledged");
            world.producers[producer].waiting.push_back(Outgoing { sent: None, ..outgoing });
            let (leader, ..) = world.leader(0).expect("it acknowledged");
            let node = if is_leaders { leader } else { (leader + 1) % 3 };
            world.machines[node].cut_at = Some(PlannedCut { op: 0, seed: 1, down: TICK });
            world.send_waiting(producer);
            world.end_event().expect("all is well");
            assert_eq!(world.producers[producer].waiting.is_empty(), !is_leaders);
        }
    }
}
