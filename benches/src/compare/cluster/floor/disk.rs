//! The files of a node of the floor: one for each partition and, with `fsync`, a write-ahead file.
//!
//! The partitions' files are written back but never synced, although the write-ahead file is reused. A broker
//! must also pay for those syncs.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::{mem, process};

use rustix::event::{EventfdFlags, eventfd};
use vltava_storage::disk::Disk;
use vltava_storage::disk::mapped::MappedDisk;

use crate::compare::cluster::NODES;

/// Whenever a node has written this much, it starts the write-back of the next partition. So partitions that
/// grow at the same rate cause no bursts.
const WRITE_BACK_BYTES: usize = 256 << 10;
const PAGE_BYTES: u64 = 4096;
/// The size of the write-ahead file, and of the writes that fill it with zeros. A sync of blocks that were
/// written before changes no metadata.
const WRITE_AHEAD_BYTES: usize = 64 << 20;
const FILL_BYTES: usize = 64 << 10;

/// A number of requests for each node.
pub(super) type Counts = [u64; NODES];

pub(super) fn log_name(partition: usize) -> PathBuf {
    format!("{partition}.log").into()
}

/// The partitions' files.
pub(super) struct Logs {
    /// Each file, and its part for which no write-back was started yet.
    files: Vec<(File, Range<u64>)>,
    /// The bytes that were written since the last write-back, and the partition of the next one.
    written: usize,
    turn: usize,
    write_back: SyncSender<(usize, Range<u64>)>,
}

impl Logs {
    /// Creates the files, and starts the thread for their write-back.
    pub(super) fn create(dir: &Path, partitions: usize) -> io::Result<Self> {
        let disk = MappedDisk::open(dir)?;
        let mut files = Vec::new();
        let mut handles = Vec::new();
        for name in (0..partitions).map(log_name) {
            files.push((File::create_new(dir.join(&name))?, 0..0));
            // Only this handle offers `sync_file_range` without unsafe code.
            handles.push(disk.open(&name, u64::MAX)?);
        }
        let (write_back, parts) = mpsc::sync_channel::<(usize, Range<u64>)>(partitions);
        thread::spawn(move || {
            for (partition, range) in parts {
                handles[partition].start_write_back(range);
            }
        });
        Ok(Self { files, written: 0, turn: 0, write_back })
    }

    pub(super) fn partitions(&self) -> usize {
        self.files.len()
    }

    /// Appends a batch with one system call.
    pub(super) fn append(&mut self, partition: usize, batch: &[u8]) -> io::Result<()> {
        let (file, dirty) = &mut self.files[partition];
        file.write_all_at(batch, dirty.end)?;
        dirty.end += batch.len() as u64;
        self.written += batch.len();
        if self.written >= WRITE_BACK_BYTES {
            self.start_write_back();
        }
        Ok(())
    }

    fn start_write_back(&mut self) {
        let (_, dirty) = &mut self.files[self.turn];
        // The next batch changes the last page again.
        let pages = dirty.start..dirty.end - dirty.end % PAGE_BYTES;
        // If the thread is behind, the range is part of this partition's next turn.
        if !pages.is_empty() && self.write_back.try_send((self.turn, pages.clone())).is_ok() {
            dirty.start = pages.end;
        }
        self.written = 0;
        self.turn = (self.turn + 1) % self.files.len();
    }
}

/// The thread that appends to the write-ahead file. One write and one sync cover all that is queued.
pub(super) struct Flusher {
    shared: Arc<Shared>,
    thread: Thread,
}

struct Shared {
    queue: Mutex<Queue>,
    /// An `eventfd` that is written after each sync.
    wakeup: OwnedFd,
}

#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    /// The requests that are synced when `bytes` are, and those that are synced now.
    queued: Counts,
    synced: Counts,
}

impl Flusher {
    pub(super) fn start(dir: &Path) -> io::Result<Self> {
        let (mut file, zeros) = (File::create_new(dir.join("write-ahead"))?, vec![0; FILL_BYTES]);
        for _ in 0..WRITE_AHEAD_BYTES / FILL_BYTES {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        let wakeup = eventfd(0, EventfdFlags::CLOEXEC)?;
        let shared = Arc::new(Shared { queue: Mutex::default(), wakeup });
        let of_thread = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            if let Err(error) = of_thread.flush(&file) {
                // Otherwise the other two nodes would hide the failure.
                eprintln!("cannot write and sync the write-ahead file: {error}");
                process::exit(1);
            }
        });
        Ok(Self { shared, thread: thread.thread().clone() })
    }

    pub(super) fn wakeup(&self) -> &OwnedFd {
        &self.shared.wakeup
    }

    /// Queues requests, after which the node has written `counts`. They are copied, so that the link can
    /// reuse its buffer.
    pub(super) fn queue(&self, requests: &[u8], counts: Counts) {
        let mut queue = self.shared.lock();
        queue.bytes.extend_from_slice(requests);
        queue.queued = counts;
        drop(queue);
        self.thread.unpark();
    }

    pub(super) fn synced(&self) -> Counts {
        self.shared.lock().synced
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nobody panics while holding this")
    }

    fn flush(&self, file: &File) -> io::Result<()> {
        let mut round = Vec::new();
        let mut position = 0;
        loop {
            let counts = {
                let mut queue = self.lock();
                mem::swap(&mut queue.bytes, &mut round);
                queue.queued
            };
            if round.is_empty() {
                thread::park();
                continue;
            }
            if position + round.len() > WRITE_AHEAD_BYTES {
                position = 0;
            }
            file.write_all_at(&round, position as u64)?;
            file.sync_data()?;
            position += round.len();
            round.clear();
            self.lock().synced = counts;
            rustix::io::write(&self.wakeup, &1_u64.to_ne_bytes())?;
        }
    }
}
