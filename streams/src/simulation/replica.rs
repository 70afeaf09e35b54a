//! The log of one partition on all nodes. The leader appends, followers copy, and entries on a majority are
//! committed, by the rules of Raft. The simulator decides which messages arrive, and when.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use vltava_protocol::ids::{
    LeaderEpoch, OFFSETS_SKIPPED, Offset, ProducerEpoch, ProducerId, Sequence, TopicId,
    TopicPartition,
};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::record::{Record, Records};

use super::checker::{Plain, records};
use crate::log_access::{AppendError, Position, Ticket};

/// How many batches of a producer a partition recognizes.
const KNOWN_BATCHES: usize = 5;

/// The result of an append. It is reported once.
#[derive(Clone, Default)]
pub(super) struct Response(Arc<Mutex<Reported>>, Option<Run>);

/// The reported result, and the waker of the sender.
type Reported = (Option<Result<(), AppendError>>, Option<Waker>);

/// The appends of one writer on one connection. After one was rejected, no later one is accepted.
#[derive(Clone, Default)]
pub(super) struct Run {
    /// The writer knows that one was rejected.
    pub(super) is_broken: Arc<AtomicBool>,
    /// The receiver knows that one was rejected.
    pub(super) is_ended: Arc<AtomicBool>,
}

impl Response {
    pub(super) fn in_run(run: &Run) -> Self {
        Self(Arc::default(), Some(run.clone()))
    }

    /// Sets the receiver's result.
    pub(super) fn give(&self, result: Result<(), AppendError>) {
        if let (Err(_), Some(run)) = (&result, &self.1) {
            run.is_ended.store(true, Ordering::Relaxed);
        }
        self.report(result);
    }

    /// Reports a result to the writer, unless there was one before.
    pub(super) fn report(&self, result: Result<(), AppendError>) {
        let waker = {
            let (known, waker) = &mut *self.0.lock();
            if known.is_some() {
                return;
            }
            if let (Err(_), Some(run)) = (&result, &self.1) {
                run.is_broken.store(true, Ordering::Relaxed);
            }
            *known = Some(result);
            waker.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) fn is_given(&self) -> bool {
        self.0.lock().0.is_some()
    }
}

impl Ticket<Result<(), AppendError>> for Response {
    fn poll(&mut self, waker: &Waker) -> Poll<Result<(), AppendError>> {
        let (known, waiting) = &mut *self.0.lock();
        *waiting = Some(waker.clone());
        known.clone().map_or(Poll::Pending, Poll::Ready)
    }
}

#[derive(Clone)]
pub(super) struct Entry {
    epoch: i32,
    /// The offset after the entry.
    pub(super) end: Offset,
    /// `None` in the first entry of a leader.
    pub(super) batch: Option<Bytes>,
    producer: (ProducerId, ProducerEpoch),
    sequences: (Sequence, Sequence),
}

/// The producer of an entry without one.
const NO_PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId::NONE, ProducerEpoch(-1));

pub(super) struct Replica {
    pub(super) log: Vec<Entry>,
    pub(super) epoch: i32,
    pub(super) is_leader: bool,
    /// How many entries it knows to be committed.
    pub(super) committed: usize,
    pub(super) start: Offset,
    /// The replica is isolated until this time.
    pub(super) stuck: u64,
    /// The leader, as far as it knows.
    pub(super) leader: Option<usize>,
    /// When it last had everything that the leader had.
    pub(super) current: u64,
    /// On the leader: how many entries match on each replica, and when it last heard from each.
    matched: Vec<usize>,
    pub(super) heard: Vec<u64>,
    waiting: Vec<(usize, Response)>,
    watches: Vec<Weak<Waker>>,
}

impl Replica {
    fn new(nodes: usize) -> Self {
        Self {
            log: Vec::new(),
            epoch: 0,
            is_leader: false,
            committed: 0,
            start: Offset::ZERO,
            stuck: 0,
            leader: None,
            current: 0,
            matched: vec![0; nodes],
            heard: vec![0; nodes],
            waiting: Vec::new(),
            watches: Vec::new(),
        }
    }

    /// The offset after this many entries.
    fn end_of(&self, entries: usize) -> Offset {
        entries.checked_sub(1).map_or(Offset::ZERO, |last| self.log[last].end)
    }

    pub(super) fn high_watermark(&self) -> Offset {
        self.end_of(self.committed)
    }

    /// Whether it leads and has committed an entry of its own epoch, so that it knows what is committed.
    pub(super) fn is_confirmed(&self) -> bool {
        let last = self.committed.checked_sub(1).map(|last| &self.log[last]);
        self.is_leader && last.is_some_and(|entry| entry.epoch == self.epoch)
    }

    /// Committed batches, starting with the one that contains `from`.
    pub(super) fn batches_from(&self, from: Offset) -> impl Iterator<Item = &Bytes> {
        let first = self.log.partition_point(|entry| entry.end <= from);
        let entries = &self.log[first.min(self.committed)..self.committed];
        entries.iter().filter_map(|entry| entry.batch.as_ref())
    }

    /// The start of the committed records from leaders after `epoch`. Like a real log, it knows nothing
    /// before its start.
    pub(super) fn begin_behind(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let committed = &self.log[..self.committed];
        let later = committed.partition_point(|entry| entry.epoch <= epoch.0);
        let first = later + committed[later..].iter().position(|entry| entry.batch.is_some())?;
        Some(self.end_of(first).max(self.start))
    }

    fn last(&self) -> (i32, usize) {
        (self.log.last().map_or(0, |entry| entry.epoch), self.log.len())
    }

    pub(super) fn watch(&mut self, waker: Waker) -> Arc<Waker> {
        let watch = Arc::new(waker);
        self.watches.push(Arc::downgrade(&watch));
        watch
    }

    fn wake(&mut self) {
        self.watches.retain(|watch| {
            let watch = watch.upgrade();
            if let Some(watch) = &watch {
                watch.wake_by_ref();
            }
            watch.is_some()
        });
    }

    /// Follows the leader of `epoch`.
    fn become_follower(&mut self, epoch: i32, leader: Option<usize>) {
        let is_new = (self.epoch, self.leader) != (epoch, leader) || self.is_leader;
        self.epoch = epoch;
        self.leader = leader;
        self.is_leader = false;
        for (_, response) in self.waiting.drain(..) {
            response.give(Err(AppendError::Elsewhere(None)));
        }
        if is_new {
            self.wake();
        }
    }

    fn commit(&mut self, entries: usize) {
        if entries <= self.committed {
            return;
        }
        self.committed = entries;
        self.waiting.retain(|(end, response)| {
            if *end <= entries {
                response.give(Ok(()));
            }
            *end > entries
        });
        self.wake();
    }

    /// Ends the process. The log is kept.
    pub(super) fn crash(&mut self) {
        self.is_leader = false;
        self.leader = None;
        self.waiting = Vec::new();
        self.watches = Vec::new();
    }

    /// Checks that a producer's batch follows its last one, as a broker does. For a duplicate, returns the
    /// number of entries up to the existing batch.
    fn admit(&self, header: &BatchHeader) -> Result<Option<usize>, AppendError> {
        if !header.has_producer() {
            return Ok(None);
        }
        let sequences = (header.base_sequence, header.last_sequence());
        let own = self.log.iter().enumerate().rev();
        let own = own.filter(|(_, entry)| entry.producer.0 == header.producer_id);
        let mut last = None;
        for (at, entry) in own.take(KNOWN_BATCHES) {
            let epoch = entry.producer.1;
            if last.is_none() && header.producer_epoch != epoch {
                let is_new = header.producer_epoch > epoch;
                last = is_new.then_some(Sequence::NONE);
                last.ok_or(AppendError::Fenced)?;
                break;
            }
            if (epoch, entry.sequences) == (header.producer_epoch, sequences) {
                return Ok(Some(at + 1));
            }
            last = last.or(Some(entry.sequences.1));
        }
        match last {
            Some(last) if last.plus(1) != header.base_sequence => {
                Err(AppendError::OutOfOrder { last })
            }
            _ => Ok(None),
        }
    }

    /// Appends a batch, if this replica leads in the epoch.
    pub(super) fn append(
        &mut self,
        epoch: Option<LeaderEpoch>,
        batch: &Bytes,
        response: &Response,
    ) -> Result<(), AppendError> {
        if epoch.is_some_and(|epoch| epoch.0 != self.epoch) {
            return Err(AppendError::Fenced);
        }
        if !self.is_leader {
            return Err(AppendError::Elsewhere(None));
        }
        let mut header = BatchHeader::parse(batch).expect("a builder has built it");
        let end = if let Some(end) = self.admit(&header)? {
            end
        } else {
            header.base_offset = self.end_of(self.log.len());
            header.leader_epoch = LeaderEpoch(self.epoch);
            let mut placed = batch.to_vec();
            header.write(&mut placed);
            self.push(Some(placed.into()), &header);
            self.log.len()
        };
        if end <= self.committed {
            response.give(Ok(()));
        } else {
            self.waiting.push((end, response.clone()));
        }
        Ok(())
    }

    fn push(&mut self, batch: Option<Bytes>, header: &BatchHeader) {
        self.log.push(Entry {
            epoch: self.epoch,
            end: header.end_offset(),
            batch,
            producer: (header.producer_id, header.producer_epoch),
            sequences: (header.base_sequence, header.last_sequence()),
        });
    }
}

pub(super) struct Partition {
    pub(super) tp: TopicPartition,
    pub(super) id: TopicId,
    /// By node. Empty on nodes that do not have the partition.
    pub(super) replicas: Vec<Replica>,
    /// The nodes whose replicas vote.
    pub(super) voters: Vec<usize>,
    /// A voter, and the node that will replace it when it has copied the log.
    pub(super) moving: Option<(usize, usize)>,
    /// The first offset of an open transaction.
    pub(super) undecided: Option<Offset>,
    pub(super) losses: Vec<Loss>,
    /// Tombstones before this offset are removed.
    pub(super) dropped: Offset,
}

/// A loss of the log's end on all nodes.
pub(super) struct Loss {
    /// All later entries have a later epoch.
    epoch: i32,
    /// The end of what is left.
    end: Offset,
    /// The start of the next records.
    next: Offset,
    /// What was committed before the loss.
    batches: Vec<Bytes>,
}

impl Partition {
    pub(super) fn new(tp: TopicPartition, id: TopicId, nodes: usize) -> Self {
        Self {
            tp,
            id,
            replicas: (0..nodes).map(|_| Replica::new(nodes)).collect(),
            voters: (0..nodes).collect(),
            moving: None,
            undecided: None,
            losses: Vec::new(),
            dropped: Offset::ZERO,
        }
    }

    /// Whether a node has a replica.
    pub(super) fn is_on(&self, node: usize) -> bool {
        self.voters.contains(&node) || self.moving.is_some_and(|(_, to)| to == node)
    }

    /// Ends a move if the new replica has all that the leader has. Returns whether it did.
    pub(super) fn complete_move(&mut self) -> bool {
        let (Some((from, to)), Some(node)) = (self.moving, self.leader()) else { return false };
        let (leader, new) = (&self.replicas[node], &self.replicas[to]);
        let state = |it: &Replica| (it.epoch, it.last(), it.committed, it.start);
        if !leader.is_confirmed() || leader.epoch < self.epoch() || state(leader) != state(new) {
            return false;
        }
        self.voters.retain(|voter| *voter != from);
        self.voters.push(to);
        self.moving = None;
        // A deposed leader must not count what it has once sent there.
        self.replicas.iter_mut().for_each(|replica| replica.matched[to] = 0);
        let empty = Replica::new(self.replicas.len());
        let mut old = std::mem::replace(&mut self.replicas[from], empty);
        old.become_follower(old.epoch, None);
        old.wake();
        true
    }

    /// All replicas lose everything after the first `kept` entries. The next leader continues after a gap.
    pub(super) fn lose(&mut self, kept: usize, gap: i64) {
        let epoch = self.epoch();
        let truth = self.truth();
        let end = truth.end_of(kept);
        let next = end + gap;
        let mut log = truth.log[..kept].to_vec();
        if next > end {
            skip_offsets(&mut log, gap);
        }
        let batches = truth.batches_from(Offset::ZERO).cloned().collect();
        self.losses.push(Loss { epoch, end, next, batches });
        for node in (0..self.replicas.len()).filter(|node| self.is_on(*node)).collect::<Vec<_>>() {
            let replica = &mut self.replicas[node];
            replica.log.clone_from(&log);
            replica.committed = log.len();
            replica.current = 0;
            replica.become_follower(epoch, None);
            replica.wake();
        }
    }

    /// Gives the voters new replicas with the committed log, which then skips offsets and epochs.
    pub(super) fn restore(&mut self, billions: usize, keeps_producers: bool) {
        let epoch = self.epoch() + 1000;
        let truth = self.truth();
        let nodes = self.replicas.len();
        let mut log = truth.log[..truth.committed].to_vec();
        let start = truth.start;
        for entry in log.iter_mut().filter(|_| !keeps_producers) {
            entry.producer = NO_PRODUCER;
        }
        for _ in 0..billions {
            skip_offsets(&mut log, OFFSETS_SKIPPED);
        }
        self.moving = None;
        self.replicas.fill_with(|| Replica::new(nodes));
        for node in &self.voters {
            let (log, committed) = (log.clone(), log.len());
            self.replicas[*node] = Replica { log, epoch, committed, start, ..Replica::new(nodes) };
        }
    }

    /// Compacts what all replicas have committed, and removes the tombstones there.
    pub(super) fn compact(&mut self) {
        if self.moving.is_some() {
            return;
        }
        let committed = self.voters.iter().map(|node| self.replicas[*node].committed);
        let entries = committed.min().unwrap_or_default();
        let first = self.voters[0];
        let mut log = self.replicas[first].log[..entries].to_vec();
        let mut newest = BTreeMap::new();
        for batch in log.iter().filter_map(|entry| entry.batch.as_ref()) {
            let (header, records) = parse(batch);
            let place = |it: Record<'_>| (header.base_offset, it.offset_delta);
            newest.extend(records.map(|it| (it.key.map(<[u8]>::to_vec), place(it))));
        }
        for batch in log.iter_mut().filter_map(|entry| entry.batch.as_mut()) {
            let (header, records) = parse(batch);
            let BatchHeader { base_offset, leader_epoch, last_offset_delta, .. } = header;
            let mut builder = BatchBuilder::new(Codec::None, None);
            for it in records.filter(|it| it.value.is_some()) {
                if newest[&it.key.map(<[u8]>::to_vec)] == (base_offset, it.offset_delta) {
                    let timestamp = header.timestamp_of(it.timestamp_delta);
                    builder.append_record(it.offset_delta, timestamp, &it);
                }
            }
            let fields = BatchFields { base_offset, leader_epoch, ..BatchFields::default() };
            *batch = builder.build_spanning(&fields, last_offset_delta).expect("not compressed");
        }
        for node in &self.voters {
            self.replicas[*node].log[..entries].clone_from_slice(&log);
        }
        self.dropped = self.replicas[first].end_of(entries);
    }

    /// The last value of each key that is not deleted.
    pub(super) fn table(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let records = self.truth().batches_from(Offset::ZERO).flat_map(|batch| parse(batch).1);
        let last: BTreeMap<_, _> = records.map(|it| (it.key, it.value)).collect();
        last.into_iter().filter_map(|(key, value)| Some((key?.to_vec(), value?.to_vec()))).collect()
    }

    /// The records that a reader gets between two positions. `None` if no reader can get from one to the
    /// other.
    pub(super) fn read_between(&self, from: Position, to: Position) -> Option<Vec<Plain>> {
        let is_a_loss = self.losses.iter().any(|it| [it.end, it.next].contains(&to.offset));
        if is_a_loss && to.offset < from.offset && to.leader_epoch == from.leader_epoch {
            // The reader has gone back, and has read nothing since.
            return Some(Vec::new());
        }
        let is_older = |loss: &&Loss| to.leader_epoch.0 <= loss.epoch;
        let mut gaps = self.losses.iter().filter(|loss| loss.next > loss.end);
        let gap = gaps.rfind(|loss| is_older(loss) && loss.next == to.offset);
        let (lost, end, epoch) = match gap {
            // The reader has read up to the gap, and skipped it.
            Some(gap) => (Some(gap), gap.end, gap.epoch + 1),
            None => (self.losses.iter().find(is_older), to.offset, to.leader_epoch.0),
        };
        let losses =
            self.losses.iter().filter(|it| (from.leader_epoch.0..epoch).contains(&it.epoch));
        let begin = losses.map(|loss| loss.end).fold(from.offset, Offset::min);
        let is_before_end = |batch: &&Bytes| parse(batch).0.base_offset < end;
        let (last, read) = if let Some(Loss { batches, .. }) = lost {
            let first = batches.partition_point(|batch| parse(batch).0.end_offset() <= begin);
            let last = batches.last().map_or(Offset::ZERO, |last| parse(last).0.end_offset());
            (last, records(batches[first..].iter().take_while(is_before_end)))
        } else {
            let truth = self.truth();
            (truth.high_watermark(), records(truth.batches_from(begin).take_while(is_before_end)))
        };
        let read = read.into_iter().filter(|(at, _)| (begin..end).contains(at));
        (begin <= end && end <= last).then(|| read.map(|(_, record)| record).collect())
    }

    /// Whether the log has no record after the offset at which it has once lost its end.
    pub(super) fn ends_at_loss(&self) -> bool {
        self.losses.iter().any(|loss| self.truth().high_watermark() <= loss.end)
    }

    /// The end of the last offsets that were skipped after a loss.
    pub(super) fn skipped_to(&self) -> Offset {
        self.losses.iter().rfind(|loss| loss.next > loss.end).map_or(Offset::ZERO, |loss| loss.next)
    }

    /// The records that this partition has lost.
    pub(super) fn lost(&self) -> impl Iterator<Item = Plain> {
        self.losses.iter().flat_map(|loss| {
            let lost = records(loss.batches.iter()).into_iter();
            lost.filter(|(offset, _)| *offset >= loss.end).map(|(_, record)| record)
        })
    }

    /// The replica that knows the most committed entries.
    pub(super) fn truth(&self) -> &Replica {
        self.replicas.iter().max_by_key(|replica| replica.committed).expect("there are nodes")
    }

    /// Whether no entry is left that could be lost or committed later.
    pub(super) fn is_committed(&self) -> bool {
        let committed = self.truth().committed;
        self.replicas.iter().all(|replica| replica.log.len() <= committed)
    }

    /// The latest epoch.
    pub(super) fn epoch(&self) -> i32 {
        self.replicas.iter().map(|replica| replica.epoch).max().unwrap_or_default()
    }

    /// The node that leads in the latest epoch.
    pub(super) fn leader(&self) -> Option<usize> {
        let leaders = self.replicas.iter().enumerate().filter(|(_, replica)| replica.is_leader);
        leaders.max_by_key(|(_, replica)| replica.epoch).map(|(node, _)| node)
    }

    /// Starts an election among the voters that the candidate can reach, including itself. Returns whether it
    /// wins.
    pub(super) fn elect(&mut self, candidate: usize, reachable: &[usize], now: u64) -> bool {
        let last = self.replicas[candidate].last();
        let votes = reachable.iter().filter(|node| self.replicas[**node].last() <= last).count();
        if votes * 2 <= self.voters.len() {
            return false;
        }
        let epochs = reachable.iter().map(|node| self.replicas[*node].epoch);
        let epoch = epochs.max().unwrap_or_default() + 1;
        // Tasks treat this as a recovery that may have lost records, and must handle it without losing any.
        let epoch = if epoch % 5 == 0 { epoch + 1000 } else { epoch };
        for node in reachable {
            self.replicas[*node].become_follower(epoch, Some(candidate));
        }
        let nodes = self.replicas.len();
        let leader = &mut self.replicas[candidate];
        leader.is_leader = true;
        leader.matched = vec![0; nodes];
        leader.heard = vec![now; nodes];
        let end = leader.end_of(leader.log.len());
        let producer = NO_PRODUCER;
        let sequences = (Sequence::NONE, Sequence::NONE);
        leader.log.push(Entry { epoch, end, batch: None, producer, sequences });
        leader.wake();
        self.count(candidate);
        true
    }

    /// Copies up to `most` entries from a leader to a follower. The response may be lost.
    pub(super) fn copy(
        &mut self,
        from: usize,
        to: usize,
        most: usize,
        gets_response: bool,
        now: u64,
    ) {
        let Some([leader, follower]) = self.replicas.get_disjoint_mut([from, to]).ok() else {
            return;
        };
        if !leader.is_leader {
            // It has just learned from another node that it was deposed.
            return;
        }
        if follower.epoch > leader.epoch {
            leader.become_follower(follower.epoch, None);
            return;
        }
        if follower.epoch < leader.epoch || follower.leader != Some(from) {
            follower.become_follower(leader.epoch, Some(from));
        }
        let sure = follower.committed.min(leader.log.len());
        let rest = leader.log[sure..].iter().zip(&follower.log[sure..]);
        let agreed = sure + rest.take_while(|(one, other)| one.epoch == other.epoch).count();
        if agreed < follower.log.len() && agreed < leader.log.len() {
            assert!(agreed >= follower.committed, "{}: a committed entry is cut", self.tp);
            follower.log.truncate(agreed);
        }
        let more = leader.log[agreed..].iter().take(most).cloned();
        follower.log.extend(more);
        let has = follower.log.len().min(leader.log.len());
        follower.commit(leader.committed.min(has));
        if follower.start < leader.start {
            follower.start = leader.start;
            follower.wake();
        }
        if follower.committed == leader.committed && leader.is_confirmed() {
            follower.current = now;
        }
        if gets_response {
            leader.matched[to] = has;
            leader.heard[to] = now;
            self.count(from);
        }
    }

    /// Commits what a majority has, once that includes an entry of the leader's epoch.
    fn count(&mut self, node: usize) {
        let leader = &mut self.replicas[node];
        leader.matched[node] = leader.log.len();
        let mut matched: Vec<_> = self.voters.iter().map(|voter| leader.matched[*voter]).collect();
        matched.sort_unstable_by(|one, other| other.cmp(one));
        let most = matched[matched.len() / 2];
        if most > 0 && leader.log[most - 1].epoch == leader.epoch {
            leader.commit(most);
        }
    }

    /// Deposes a leader without contact to the others.
    pub(super) fn resign(&mut self, node: usize) {
        let epoch = self.replicas[node].epoch;
        self.replicas[node].become_follower(epoch, None);
    }

    /// Commits immediately what a leader without followers appends.
    pub(super) fn commit_if_alone(&mut self, node: usize) {
        if self.replicas[node].is_leader {
            self.count(node);
        }
    }
}

/// Appends an empty batch with the last epoch, as a broker does.
fn skip_offsets(log: &mut Vec<Entry>, count: i64) {
    let (epoch, base_offset) = log.last().map_or((0, Offset::ZERO), |last| (last.epoch, last.end));
    let fields =
        BatchFields { base_offset, leader_epoch: LeaderEpoch(epoch), ..BatchFields::default() };
    let batch =
        BatchBuilder::new(Codec::None, None).build_spanning(&fields, (count - 1) as i32).ok();
    let producer = NO_PRODUCER;
    let sequences = (Sequence::NONE, Sequence::NONE);
    log.push(Entry { epoch, end: base_offset + count, batch, producer, sequences });
}

fn parse(batch: &Bytes) -> (BatchHeader, impl Iterator<Item = Record<'_>>) {
    let header = BatchHeader::parse(batch).expect("a builder has built it");
    let records = Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count);
    (header, records.map(|record| record.expect("a builder has built it")))
}
