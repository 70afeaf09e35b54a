//! The services that have their own threads.
//!
//! ```text
//! ticker      ticks the replicas that need it          may write for an election, or wait for a lock
//! disk-watch  checks whether the disk hangs            touches no files, never waits for a replica
//! flusher     makes appends durable, in rounds         syncs for all replicas
//! write-back  makes the kernel write the data of       blocks while the disk is busy
//!             page-cache topics
//! ```
//!
//! A panic of the flusher or of write-back counts as a failed sync, because nobody knows what it has left
//! unwritten: the disk goes offline, and other nodes take over.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Poll;
use std::time::{Duration, Instant};

use vltava_base::host::{self, Thread};
use vltava_base::supervisor::{Supervisor, Watchdog};
use vltava_base::telemetry::failures::ON_DEMAND;
use vltava_base::telemetry::metrics::Metrics;
use vltava_storage::disk::pacer::PART_BYTES_MIN;
use vltava_storage::flush::Unwritten;
use vltava_storage::flusher::{FlushError, FlushQueue, Flusher};

use crate::log_dir::append_quota::{AppendQuota, UNWRITTEN_BYTES_MAX};
use crate::partitions::Partitions;
use crate::wakeups;

/// The tick interval of the Raft groups.
const TICK: Duration = Duration::from_millis(100);
/// The pause before a failed flush round is retried.
const FLUSH_RETRY: Duration = Duration::from_millis(200);
/// The assumed time between two attempts to remove a file. Each flush round makes one, so it depends on the
/// load.
const REMOVAL_RETRY: Duration = Duration::from_mins(1);
/// The maximum number of file parts queued for write-back. Appends wait before they fill half of this queue.
const WRITE_BACK_PARTS_MAX: usize = (2 * UNWRITTEN_BYTES_MAX / PART_BYTES_MIN) as usize;

/// The node's threads. Dropping this ends and joins them, so that nothing writes to the directory once its
/// lock is released, even if a start fails halfway.
#[derive(Debug)]
pub struct Threads {
    stop: Arc<AtomicBool>,
    /// Whether all logs were closed, so that the disk may be marked clean.
    is_whole: Arc<AtomicBool>,
    queue: Arc<FlushQueue>,
    flusher: Option<Thread>,
    /// Ends after the flusher, which holds the other end of its channel.
    write_back: Option<Thread>,
    /// The ticker and the disk watch.
    timers: Vec<Thread>,
}

impl Threads {
    /// Starts all threads.
    pub fn start(
        flusher: Flusher,
        partitions: &Arc<Partitions>,
        metrics: Arc<Metrics>,
        supervisor: &Supervisor,
    ) -> io::Result<Self> {
        let log_dir = partitions.log_dir();
        let (stop, is_whole) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (write_back, parts) = mpsc::sync_channel(WRITE_BACK_PARTS_MAX);
        let flushing = Flushing {
            flusher,
            write_back,
            queue: log_dir.queue.clone(),
            append_quota: log_dir.append_quota.clone(),
            partitions: partitions.clone(),
            metrics,
            stop: stop.clone(),
            is_whole: is_whole.clone(),
            has_failed: false,
        };
        let watchdog = supervisor.watch("sync its logs");
        let flusher =
            disk_thread("flusher", watchdog, partitions, async |it| flushing.run(it).await)?;
        let queue = log_dir.queue.clone();
        let flusher = Some(flusher);
        let mut threads =
            Self { stop, is_whole, queue, flusher, write_back: None, timers: Vec::new() };
        let on_failure = {
            let partitions = partitions.clone();
            move || partitions.on_disk_failed()
        };
        let queue = log_dir.queue.clone();
        let append_quota = log_dir.append_quota.clone();
        let writing = WriteBack { parts, queue, append_quota, on_failure };
        let watchdog = supervisor.watch("write back its logs");
        threads.write_back = Some(disk_thread("write-back", watchdog, partitions, async |it| {
            writing.run(it).await;
        })?);
        threads.start_timer("ticker", supervisor.watch("tick its replicas"), partitions, tick)?;
        // The ticker may hang with the disk, so it cannot make this check.
        let check_disk = |partitions: &Partitions, _: &Watchdog| partitions.check_disk();
        threads.start_timer(
            "disk-watch",
            supervisor.watch("check its disk"),
            partitions,
            check_disk,
        )?;
        Ok(threads)
    }

    /// Starts a thread that calls `pass` once per [`TICK`]. A panic causes no pause, because elections need
    /// the ticks.
    fn start_timer(
        &mut self,
        name: &'static str,
        watchdog: Watchdog,
        partitions: &Arc<Partitions>,
        pass: fn(&Partitions, &Watchdog),
    ) -> io::Result<()> {
        let partitions = partitions.clone();
        let stop = self.stop.clone();
        self.timers.push(Thread::spawn(name, async move || {
            while !stop.load(Ordering::Relaxed) {
                host::sleep(TICK).await;
                let _pass = watchdog.pass();
                watchdog.survive(|| pass(&partitions, &watchdog));
            }
        })?);
        Ok(())
    }

    /// Stops the timers, closes the logs, then stops the other threads. So no closed log is ticked, and the
    /// flusher outlives all open logs.
    pub fn close(mut self, partitions: &Partitions) {
        self.end_timers();
        self.is_whole.store(partitions.close(), Ordering::Relaxed);
    }

    fn end_timers(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.timers.drain(..).for_each(Thread::join);
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.end_timers();
        self.queue.close();
        for thread in [self.flusher.take(), self.write_back.take()].into_iter().flatten() {
            thread.join();
        }
    }
}

/// Starts a thread whose panic takes the disk offline.
fn disk_thread(
    name: &'static str,
    watchdog: Watchdog,
    partitions: &Arc<Partitions>,
    work: impl AsyncFnOnce(&Watchdog) + Send + 'static,
) -> io::Result<Thread> {
    let partitions = partitions.clone();
    Thread::spawn(name, async move || {
        let mut work = pin!(work(&watchdog));
        let has_panicked = poll_fn(|cx| match watchdog.survive(|| work.as_mut().poll(cx)) {
            Some(polled) => polled.map(|()| false),
            None => Poll::Ready(true),
        });
        if has_panicked.await {
            tracing::error!("the disk is offline until the next start");
            partitions.log_dir().queue.poison();
            partitions.log_dir().append_quota.freed();
            partitions.on_disk_failed();
        }
    })
}

/// The state of the flusher thread.
struct Flushing {
    flusher: Flusher,
    /// Sends file parts to the write-back thread, because starting a write-back blocks while the disk is
    /// busy. The queue is bounded; the kernel writes parts that do not fit at its own pace.
    write_back: mpsc::SyncSender<Unwritten>,
    queue: Arc<FlushQueue>,
    append_quota: Arc<AppendQuota>,
    partitions: Arc<Partitions>,
    metrics: Arc<Metrics>,
    stop: Arc<AtomicBool>,
    is_whole: Arc<AtomicBool>,
    /// Whether the last round failed to write.
    has_failed: bool,
}

impl Flushing {
    async fn run(mut self, watchdog: &Watchdog) {
        while host::wait(|| self.queue.wait(), || self.queue.try_wait()).await {
            let _pass = watchdog.pass();
            let should_continue = self.round().await;
            for part in self.flusher.take_unwritten() {
                let bytes = part.bytes();
                if self.write_back.try_send(part).is_err() {
                    self.queue.written_back(bytes);
                }
            }
            self.append_quota.freed();
            if !should_continue {
                return;
            }
        }
        if !self.is_whole.load(Ordering::Relaxed) {
            tracing::warn!("cannot close all logs; the disk is not marked clean");
        } else if let Err(error) = self.flusher.shutdown() {
            tracing::error!(%error, "cannot mark the disk clean");
        }
    }

    /// Runs one round. Returns whether there may be another.
    async fn round(&mut self) -> bool {
        let begun = Instant::now();
        match self.flusher.round() {
            Ok(round) => {
                let log_dir = self.partitions.log_dir();
                if std::mem::take(&mut self.has_failed) {
                    *log_dir.flush_failure.lock() = None;
                }
                if round.stats.has_failed_removal {
                    log_dir.note_failure("remove deleted files", REMOVAL_RETRY);
                }
                if round.stats.has_failed_side_file {
                    log_dir.note_failure("write indexes or producer snapshots", ON_DEMAND);
                }
                self.flusher.node().inspect(|node| log_dir.on_saved(node));
                log_dir.on_completed(&round.completed);
                wakeups::coalesce(|| {
                    for (replica, ticket) in &round.completed {
                        if let Some(partition) = self.partitions.by_replica(*replica) {
                            partition.on_durable(*ticket);
                        }
                    }
                });
                let metrics = &self.metrics.flush;
                metrics.rounds.inc();
                metrics.items.inc_by(round.stats.items);
                metrics.bytes.inc_by(round.stats.wal_bytes);
                metrics.duration.observe(begun.elapsed());
                true
            }
            Err(error @ FlushError::Write { .. }) if self.stop.load(Ordering::Relaxed) => {
                tracing::error!(%error, "cannot write the final flush round");
                false
            }
            Err(error @ FlushError::Write { .. }) => {
                tracing::error!(%error, "cannot write a flush round; retrying");
                self.has_failed = true;
                *self.partitions.log_dir().flush_failure.lock() = Some(error.to_string());
                host::sleep(FLUSH_RETRY).await;
                true
            }
            Err(error) => {
                tracing::error!(%error, "the disk is offline until the next start");
                self.partitions.on_disk_failed();
                false
            }
        }
    }
}

fn tick(partitions: &Partitions, watchdog: &Watchdog) {
    // A panic skips no other replica.
    watchdog.survive(|| partitions.detect_silent_nodes());
    for partition in partitions.due_for_tick() {
        watchdog.survive(|| partition.tick());
    }
}

/// Makes the kernel write the data of page-cache topics to disk. All queued parts are started before the
/// oldest one is waited for, so that the disk is always busy. A complete segment is synced after its parts.
struct WriteBack<F> {
    parts: mpsc::Receiver<Unwritten>,
    queue: Arc<FlushQueue>,
    append_quota: Arc<AppendQuota>,
    /// Called when the disk is taken out of service.
    on_failure: F,
}

impl<F: Fn()> WriteBack<F> {
    /// Runs until the sender is dropped or the disk fails.
    async fn run(self, watchdog: &Watchdog) {
        let mut begun = VecDeque::new();
        let attempt = || match self.parts.try_recv() {
            Err(mpsc::TryRecvError::Empty) => None,
            received => Some(received.ok()),
        };
        while let Some(first) = host::wait(|| self.parts.recv().ok(), attempt).await {
            let mut next = Some(first);
            loop {
                let _pass = watchdog.pass();
                for part in next.take().into_iter().chain(self.parts.try_iter()) {
                    if let Unwritten::Part(segment, range) = &part {
                        segment.file.start_write_back(range.clone());
                        self.queue.write_back_started();
                    }
                    begun.push_back(part);
                }
                let Some(oldest) = begun.pop_front() else { break };
                if !self.finish(&oldest) {
                    return;
                }
            }
        }
    }

    /// Waits until a part is written, and returns whether the disk still works. An error counts as a failed
    /// sync, because no later sync would report it again.
    fn finish(&self, part: &Unwritten) -> bool {
        let finished = match part {
            Unwritten::Part(segment, range) => segment.file.finish_write_back(range.clone()),
            Unwritten::Whole(segment) => {
                Unwritten::sync(segment).map(|synced| self.queue.push(synced))
            }
        };
        if let Err(error) = finished {
            tracing::error!(%error, "write-back failed; taking the disk offline");
            self.queue.poison();
            (self.on_failure)();
        }
        self.queue.written_back(part.bytes());
        self.append_quota.freed();
        !self.queue.is_poisoned()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use vltava_storage::disk::Disk;
    use vltava_storage::disk::mapped::MappedDisk;
    use vltava_storage::flush::FlushItem;
    use vltava_storage::ids::FileId;
    use vltava_storage::log::Durability;
    use vltava_storage::segment_file::SegmentFile;

    use super::*;

    const PART_BYTES: u64 = 4 << 20;

    #[tokio::test]
    async fn appends_wait_until_something_is_written_back() {
        let dir = tempfile::tempdir().unwrap();
        let disk = MappedDisk::open(dir.path()).unwrap();
        let file = disk.create(Path::new("segment"), PART_BYTES).unwrap();
        let path = "segment".into();
        let segment = Arc::new(SegmentFile { id: FileId::default(), path, file });
        let queue = Arc::new(FlushQueue::default());
        let quota = AppendQuota::new(disk.clone(), queue.clone());
        let (sender, parts) = mpsc::channel();
        let count = UNWRITTEN_BYTES_MAX / PART_BYTES;
        for _ in 0..count {
            assert!(quota.has(1, Durability::PageCache));
            let file = segment.clone();
            let range = 0..PART_BYTES;
            queue.push([FlushItem::WriteBack { file: file.clone(), range: range.clone() }]);
            sender.send(Unwritten::Part(file, range)).unwrap();
        }
        assert!(!quota.has(1, Durability::PageCache));
        assert!(quota.has(1, Durability::Fsync), "a topic that syncs does not wait for others");
        let waiting = tokio::spawn({
            let quota = quota.clone();
            async move { quota.available(1, Durability::PageCache).await }
        });
        drop(sender);
        let writing =
            WriteBack { parts, queue: queue.clone(), append_quota: quota, on_failure: || {} };
        let watchdog = Supervisor::default().watch("write back");
        let thread =
            Thread::spawn("write-back", async move || writing.run(&watchdog).await).unwrap();
        tokio::task::spawn_blocking(|| thread.join()).await.unwrap();
        waiting.await.unwrap();
        assert_eq!((queue.unwritten_bytes(), queue.is_poisoned()), (0, false));
    }
}
