//! The queue between the logs and the flusher.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use parking_lot::{Condvar, Mutex};

use crate::flush::FlushItem;
use crate::ids::ReplicaId;

/// The capacity that an empty queue keeps. Otherwise the memory for thousands of new replicas would never be
/// freed.
const KEPT_ITEMS: usize = 1024;

/// The fractions of a round below which the whole queue, and the items of one replica, count as small.
const LITTLE_OF_ALL: u64 = 16;
const LITTLE_OF_ONE: u64 = 128;

/// The items of all replicas of a disk that are not durable yet. The lock is held only to copy handles, never
/// while something blocks. The queue is bounded by the disk's byte credits, which an append takes before it
/// pushes: [`FlushQueue::queued_bytes`] returns how many are in use, and [`FlushQueue::unwritten_bytes`] does
/// the same for page-cache logs, which do not wait.
#[derive(Debug, Default)]
pub struct FlushQueue {
    inner: Mutex<Inner>,
    filled: Condvar,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of a queue")]
struct Inner {
    items: VecDeque<FlushItem>,
    /// The bytes of the items, including those in an unfinished round.
    bytes: u64,
    /// The bytes of the ranges that the kernel should write back, but has not written yet.
    unwritten: u64,
    closed: bool,
    poisoned: bool,
    /// The last round contained only replicas with few bytes.
    was_for_few: bool,
    /// A round has taken items, and has not ended.
    is_in_round: bool,
    /// Totals since the start, for [`FlushProgress`].
    rounds: u64,
    write_back_steps: u64,
    completed_bytes: u64,
}

/// How far the work of a queue is. Two of these show whether the disk has made progress between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FlushProgress {
    /// The number of the round that runs or is due. `None` if no item waits.
    pub round: Option<u64>,
    /// The number of the step of write-back that runs or is due. `None` if nothing awaits write-back.
    pub write_back: Option<u64>,
    /// The bytes of batches that have become durable since the start.
    pub completed_bytes: u64,
    /// See [`FlushQueue::queued_bytes`].
    pub queued_bytes: u64,
}

impl FlushQueue {
    /// Appends items. The items of one replica must be pushed in the order of events. After a failed sync,
    /// items are dropped, because they would never complete.
    pub fn push(&self, items: impl IntoIterator<Item = FlushItem>) {
        self.enqueue(items);
        self.wake();
    }

    /// Like [`FlushQueue::push`], but the caller must call [`FlushQueue::wake`], once it has added all items
    /// that should share a round.
    pub fn enqueue(&self, items: impl IntoIterator<Item = FlushItem>) {
        let mut inner = self.inner.lock();
        if inner.poisoned {
            return;
        }
        let before = inner.items.len();
        inner.items.extend(items);
        let bytes: u64 = inner.items.range(before..).map(bytes_of).sum();
        inner.bytes += bytes;
        let unwritten: u64 = inner.items.range(before..).map(unwritten_bytes_of).sum();
        inner.unwritten += unwritten;
    }

    /// Wakes the thread in [`FlushQueue::wait`].
    pub fn wake(&self) {
        self.filled.notify_one();
    }

    /// The bytes of batches that were pushed and are not durable yet.
    pub fn queued_bytes(&self) -> u64 {
        self.inner.lock().bytes
    }

    /// The bytes of page-cache logs that were passed on for write-back and are still only in memory. Ranges
    /// that are too small for a write of their own are not included.
    pub fn unwritten_bytes(&self) -> u64 {
        self.inner.lock().unwritten
    }

    /// Subtracts bytes that were written back, or are left to the kernel.
    pub fn written_back(&self, bytes: u64) {
        let mut inner = self.inner.lock();
        inner.unwritten = inner.unwritten.checked_sub(bytes).expect("they were pushed before");
        inner.write_back_steps += 1;
    }

    /// Notes that the kernel has accepted a range for write-back, which also waits for a busy disk.
    pub fn write_back_started(&self) {
        self.inner.lock().write_back_steps += 1;
    }

    /// How far the rounds and write-back are.
    pub fn progress(&self) -> FlushProgress {
        let inner = self.inner.lock();
        FlushProgress {
            round: (inner.is_in_round || !inner.items.is_empty()).then_some(inner.rounds),
            write_back: (inner.unwritten > 0).then_some(inner.write_back_steps),
            completed_bytes: inner.completed_bytes,
            queued_bytes: inner.bytes,
        }
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.inner.lock().items.is_empty()
    }

    /// Blocks until there is something to flush. Returns false if there never will be: the queue is closed
    /// and empty, or the disk is offline.
    pub fn wait(&self) -> bool {
        let mut inner = self.inner.lock();
        loop {
            if let Some(has_items) = inner.end_of_wait() {
                return has_items;
            }
            self.filled.wait(&mut inner);
        }
    }

    /// The result of [`FlushQueue::wait`]; `None` if that would block.
    pub fn try_wait(&self) -> Option<bool> {
        self.inner.lock().end_of_wait()
    }

    /// Closes the queue: nothing more will be pushed, and [`FlushQueue::wait`] ends when it is empty.
    pub fn close(&self) {
        self.inner.lock().closed = true;
        self.filled.notify_all();
    }

    /// Takes the disk offline for good, because a sync has failed and it is not known what is durable.
    pub fn poison(&self) {
        let mut inner = self.inner.lock();
        inner.poisoned = true;
        inner.items.clear();
        drop(inner);
        self.filled.notify_all();
    }

    /// Whether the disk is offline.
    pub fn is_poisoned(&self) -> bool {
        self.inner.lock().poisoned
    }

    /// Takes items from the front, until their bytes reach `bytes_max`; at least one if there is any. If the
    /// queue is long, every other call takes only the items of replicas with few bytes.
    pub(super) fn take(&self, bytes_max: u64) -> Vec<FlushItem> {
        let mut inner = self.inner.lock();
        inner.is_in_round = !inner.items.is_empty();
        let few = if inner.was_for_few { Vec::new() } else { inner.take_few(bytes_max) };
        inner.was_for_few = !few.is_empty();
        if inner.was_for_few {
            return few;
        }
        let mut bytes = 0;
        let taken = inner.items.iter().position(|item| {
            bytes += bytes_of(item);
            bytes >= bytes_max
        });
        let count = taken.map_or(inner.items.len(), |last| last + 1);
        let taken = inner.items.drain(..count).collect();
        if inner.items.is_empty() {
            inner.items.shrink_to(KEPT_ITEMS);
        }
        taken
    }

    /// Returns items to the queue that a round could not complete.
    pub(super) fn put_back(&self, items: Vec<FlushItem>) {
        let mut inner = self.inner.lock();
        inner.end_round(0);
        for item in items.into_iter().rev() {
            inner.items.push_front(item);
        }
    }

    /// Subtracts the bytes of completed items, and sets the flags of their barriers.
    pub(super) fn complete(&self, items: &[FlushItem]) {
        let bytes: u64 = items.iter().map(bytes_of).sum();
        self.inner.lock().end_round(bytes);
        for item in items {
            if let FlushItem::Barrier(is_durable) = item {
                is_durable.store(true, Ordering::Release);
            }
        }
    }
}

impl Inner {
    fn end_round(&mut self, completed_bytes: u64) {
        self.is_in_round = false;
        self.rounds += 1;
        self.bytes -= completed_bytes;
        self.completed_bytes += completed_bytes;
    }

    fn end_of_wait(&self) -> Option<bool> {
        let has_items = !self.poisoned && !self.items.is_empty();
        (has_items || self.poisoned || self.closed).then_some(has_items)
    }

    /// If the queue is long, the items of the replicas with few bytes. So a small batch does not wait until a
    /// flood is synced. The items of a replica stay in order, and none overtakes the node's own items.
    fn take_few(&mut self, bytes_max: u64) -> Vec<FlushItem> {
        if self.items.iter().map(bytes_of).sum::<u64>() <= bytes_max / LITTLE_OF_ALL {
            return Vec::new();
        }
        let mut queued: BTreeMap<ReplicaId, u64> = BTreeMap::new();
        let own = self.items.iter().map_while(|item| Some((item.replica()?, bytes_of(item))));
        let free = own.map(|(replica, bytes)| *queued.entry(replica).or_default() += bytes).count();
        let mut left = bytes_max;
        queued.retain(|_, bytes| {
            let is_little = *bytes <= bytes_max / LITTLE_OF_ONE && *bytes <= left;
            left -= if is_little { *bytes } else { 0 };
            is_little
        });
        let mut few = Vec::new();
        let mut rest = VecDeque::with_capacity(self.items.len());
        for (at, item) in std::mem::take(&mut self.items).into_iter().enumerate() {
            let is_taken = at < free && item.replica().is_some_and(|it| queued.contains_key(&it));
            if is_taken { few.push(item) } else { rest.push_back(item) }
        }
        self.items = rest;
        few
    }
}

fn bytes_of(item: &FlushItem) -> u64 {
    if let FlushItem::Write { bytes, .. } = item { bytes.len() as u64 } else { 0 }
}

fn unwritten_bytes_of(item: &FlushItem) -> u64 {
    if let FlushItem::WriteBack { range, .. } = item { range.end - range.start } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::disk::Disk;
    use crate::disk::sim::SimDisk;
    use crate::ids::{FileId, ReplicaId};
    use crate::segment_file::SegmentFile;

    fn write(length: usize) -> FlushItem {
        let path = PathBuf::from(format!("{length}"));
        let file = SimDisk::new(0).create(&path, 0).unwrap();
        let id = FileId { replica: ReplicaId(1), ..FileId::default() };
        let file = Arc::new(SegmentFile { id, path, file });
        FlushItem::Write { file, position: 0, bytes: Bytes::from(vec![0; length]) }
    }

    fn ticket(ticket: u64) -> FlushItem {
        FlushItem::Ticket { replica: ReplicaId(1), ticket }
    }

    #[test]
    fn queue_is_bounded_and_releases_bytes_after_a_round() {
        let queue = FlushQueue::default();
        queue.push([write(100), ticket(1), write(50), ticket(2)]);
        assert_eq!(queue.queued_bytes(), 150);
        let taken = queue.take(100);
        assert_eq!(taken.len(), 1);
        queue.put_back(taken);
        let taken = queue.take(101);
        assert_eq!((taken.len(), queue.queued_bytes()), (3, 150));
        queue.complete(&taken);
        assert_eq!(queue.queued_bytes(), 0);
        assert!(queue.wait());
        assert_eq!(queue.take(1).len(), 1);
        queue.close();
        assert!(!queue.wait() && queue.is_empty());
    }

    #[test]
    fn progress_shows_one_round_from_the_push_until_it_ends() {
        let queue = FlushQueue::default();
        assert!(queue.take(1).is_empty());
        assert_eq!(queue.progress(), FlushProgress::default());
        queue.push([write(100)]);
        let due = queue.progress();
        assert_eq!((due.round, due.queued_bytes), (Some(0), 100));
        let taken = queue.take(100);
        assert_eq!(queue.progress(), due);
        queue.put_back(taken);
        assert_eq!(queue.progress(), FlushProgress { round: Some(1), ..due });
        queue.complete(&queue.take(100));
        assert_eq!(
            queue.progress(),
            FlushProgress { completed_bytes: 100, ..FlushProgress::default() }
        );
    }

    #[test]
    fn small_writer_does_not_wait_for_a_large_one() {
        let of = |replica, length| {
            let FlushItem::Write { file, position, bytes } = write(length) else { unreachable!() };
            let id = FileId { replica: ReplicaId(replica), ..file.id };
            let file = Arc::new(SegmentFile { id, ..SegmentFile::clone(&file) });
            FlushItem::Write { file, position, bytes }
        };
        let queue = FlushQueue::default();
        let small = [of(2, 5), FlushItem::Ticket { replica: ReplicaId(2), ticket: 1 }, of(3, 6)];
        queue.push((0..10).map(|_| of(1, 1000)).chain(small));
        queue.push([FlushItem::Node(crate::node::NodeState::default()), of(2, 4)]);
        let owners = |items: &[FlushItem]| -> Vec<_> {
            items.iter().map(|item| item.replica().map_or(0, |replica| replica.0)).collect()
        };
        assert_eq!(owners(&queue.take(1280)), [2, 2, 3]);
        assert_eq!(owners(&queue.take(1280)), [1, 1], "the flood is served every other time");
        while !queue.is_empty() {
            let taken = owners(&queue.take(1280));
            assert!(taken == [1, 1] || taken == [0, 2], "{taken:?}");
        }
    }

    #[test]
    fn a_waiting_thread_wakes() {
        for end in
            [FlushQueue::close, FlushQueue::poison, |queue: &FlushQueue| queue.push([ticket(1)])]
        {
            let queue = Arc::new(FlushQueue::default());
            let waiting = std::thread::spawn({
                let queue = queue.clone();
                move || queue.wait()
            });
            end(&queue);
            assert_eq!(waiting.join().unwrap(), !queue.is_empty());
        }
    }
}
