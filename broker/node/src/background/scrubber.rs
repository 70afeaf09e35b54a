//! Periodically reads all logs and verifies their checksums. Disks lose bits silently, and in data that is
//! rarely read, the damage would only be noticed when the last intact replica is gone.
//!
//! The scrubber saves its progress in `scrub.json`, so that a restart neither postpones the next round
//! nor hides known damage. The file is a cache and is never synced: if it is unreadable, a round begins at
//! once. It holds running time instead of dates, so a wrong clock has no effect.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use vltava_base::supervisor::{Watchdog, blocking};
use vltava_protocol::format::from_json;
use vltava_protocol::ids::Offset;
use vltava_storage::disk::Disk;
use vltava_storage::ids::{LogIndex, ReplicaId};

use crate::Kernel;
use crate::log_dir::small_file::{self, Durability};
use crate::partition::damage::scan;
use crate::partitions::Partitions;

/// In the data directory.
const FILE_NAME: &str = "scrub.json";
/// The pause after each mebibyte: at most 10 MiB per second.
const PAUSE: Duration = Duration::from_millis(100);
/// How often the progress is saved, and so how much of it a crash can lose.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// Starts the scrubber. A round begins when the node has run for `log.scrub.interval.ms` since the start of
/// the previous one. The progress is also saved when the node stops.
pub fn start(kernel: &Arc<Kernel>) {
    let interval = Duration::from_millis(kernel.config.log_scrub_interval_ms.unsigned_abs());
    let scrubber = Arc::new(Scrubber {
        partitions: Arc::clone(&kernel.partitions),
        progress: Mutex::new(Progress::load(&*kernel.partitions.log_dir().disk)),
        has_save_failed: Mutex::new(false),
    });
    kernel.partitions.log_dir().suspects.lock().extend(&scrubber.progress.lock().damaged);
    let supervisor = &kernel.supervisor;
    supervisor.run("verify its logs", &scrubber, move |scrubber, watchdog| {
        scrubber.run_rounds(interval, watchdog)
    });
    supervisor.run("verify its damaged logs", &scrubber, Scrubber::verify_suspects);
    supervisor.every("save scrub.json", SAVE_EVERY, &scrubber, |it| blocking(move || it.save()));
    supervisor.on_stop(move || scrubber.save());
}

/// The replicas that were out of service when the node last saved its progress on `disk`.
pub fn fenced_replicas(disk: &dyn Disk) -> BTreeSet<ReplicaId> {
    saved(disk).map_or_default(|progress| progress.fenced)
}

/// The replicas that needed a truncation for their state to load when the node last saved its progress.
pub fn unloadable_replicas(disk: &dyn Disk) -> BTreeSet<ReplicaId> {
    saved(disk).map_or_default(|progress| progress.unloadable)
}

fn saved(disk: &dyn Disk) -> Option<Progress> {
    // The scrubber reports an unreadable file when it starts.
    let text = small_file::read(disk, FILE_NAME).unwrap_or_default();
    from_json(&text).ok()
}

struct Scrubber {
    partitions: Arc<Partitions>,
    progress: Mutex<Progress>,
    /// Whether the last save has failed. The lock is held during a save.
    has_save_failed: Mutex<bool>,
}

impl Scrubber {
    async fn run_rounds(self: Arc<Self>, interval: Duration, watchdog: Watchdog) {
        loop {
            let wait = self.progress.lock().until_due(interval);
            tokio::time::sleep(wait).await;
            let from = self.progress.lock().begin_round();
            let mut partitions = self.partitions.all();
            partitions.retain(|partition| partition.replica_id() >= from.replica);
            partitions.sort_unstable_by_key(|partition| partition.replica_id());
            for partition in partitions {
                let _pass = watchdog.pass();
                let replica = partition.replica_id();
                let first = if replica == from.replica { from } else { Position::default() };
                let start = (Offset(first.offset), LogIndex(first.index));
                let on_step = |offset: Offset, index: LogIndex| {
                    let position = Position { replica, offset: offset.0, index: index.0 };
                    self.progress.lock().position = Some(position);
                    watchdog.note_progress();
                };
                scan(&Arc::downgrade(&partition), PAUSE, start, on_step).await;
            }
            let open: BTreeSet<_> =
                self.partitions.all().iter().map(|it| it.replica_id()).collect();
            self.progress.lock().position = None;
            self.partitions.log_dir().suspects.lock().retain(|replica| open.contains(replica));
        }
    }

    /// Scans the replicas that were damaged before the start, without pauses. Until then they are reported,
    /// but not repaired or replaced, because they may have been repaired since the file was saved.
    async fn verify_suspects(self: Arc<Self>, watchdog: Watchdog) {
        let suspects = &self.partitions.log_dir().suspects;
        loop {
            let replicas = suspects.lock().clone();
            for replica in replicas {
                if let Some(partition) = self.partitions.by_replica(replica) {
                    let _pass = watchdog.pass();
                    let start = (Offset::ZERO, LogIndex(0));
                    let on_step = |_, _| watchdog.note_progress();
                    scan(&Arc::downgrade(&partition), Duration::ZERO, start, on_step).await;
                    suspects.lock().remove(&replica);
                }
            }
            // A replica may open later, and may only then become a suspect.
            tokio::time::sleep(SAVE_EVERY).await;
        }
    }

    /// Blocks on the disk.
    fn save(&self) {
        let mut has_failed = self.has_save_failed.lock();
        let mut progress = self.progress.lock().clone();
        // The suspects are read first: one that is removed meanwhile has its finding by then.
        progress.damaged.clone_from(&self.partitions.log_dir().suspects.lock());
        let damaged = self.partitions.all().into_iter().filter(|it| it.damaged_records().is_some());
        progress.damaged.extend(damaged.map(|partition| partition.replica_id()));
        let is_fenced = |replica: &ReplicaId| {
            self.partitions.by_replica(*replica).is_none_or(|it| it.leadership().is_offline)
        };
        let replicas = self.partitions.damaged().into_iter().map(|(.., replica)| replica);
        progress.fenced = replicas.filter(is_fenced).collect();
        let unloadable = self.partitions.all().into_iter().filter(|it| it.needs_truncation());
        progress.unloadable = unloadable.map(|partition| partition.replica_id()).collect();
        let saved = progress.save(&*self.partitions.log_dir().disk);
        if let Err(error) = &saved
            && !*has_failed
        {
            tracing::warn!(file = FILE_NAME, %error, "cannot save the progress of the check of all records");
        }
        *has_failed = saved.is_err();
        if *has_failed {
            self.partitions.log_dir().note_failure("save scrub.json", SAVE_EVERY);
        }
    }
}

/// The content of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Progress {
    /// How long the node had run since the start of the last round, as of `counted_at`.
    age_ms: u64,
    #[serde(skip, default = "Instant::now")]
    counted_at: Instant,
    /// Where the current round continues; `None` between rounds.
    position: Option<Position>,
    /// The replicas with damaged records.
    damaged: BTreeSet<ReplicaId>,
    /// The replicas that are out of service. The next start verifies their logs before it opens them.
    #[serde(default)]
    fenced: BTreeSet<ReplicaId>,
    /// The replicas that need a truncation for their state to load. `vltava log repair` verifies their logs.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unloadable: BTreeSet<ReplicaId>,
}

/// A position in a round, which scans the replicas in the order of their ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Position {
    replica: ReplicaId,
    /// The next offset in the compacted part.
    offset: i64,
    /// The next index in the replicated log.
    index: u64,
}

impl Progress {
    fn new(position: Option<Position>) -> Self {
        let (damaged, fenced, unloadable) = Default::default();
        Self { age_ms: 0, counted_at: Instant::now(), position, damaged, fenced, unloadable }
    }

    fn load(disk: &dyn Disk) -> Self {
        match small_file::read(disk, FILE_NAME).and_then(|text| Ok(from_json::<Self>(&text)?)) {
            Ok(progress) => progress,
            Err(error) if error.kind() == ErrorKind::NotFound => Self::new(None),
            Err(error) => {
                tracing::warn!(file = FILE_NAME, %error, "cannot read the saved progress; checking all records now");
                Self::new(Some(Position::default()))
            }
        }
    }

    fn save(mut self, disk: &dyn Disk) -> io::Result<()> {
        self.age_ms = u64::try_from(self.age().as_millis()).unwrap_or(u64::MAX);
        small_file::replace(disk, FILE_NAME, &serde_json::to_vec(&self)?, Durability::Unsynced)
    }

    fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms).saturating_add(self.counted_at.elapsed())
    }

    /// The time until a round begins or continues.
    fn until_due(&self, interval: Duration) -> Duration {
        if self.position.is_some() { Duration::ZERO } else { interval.saturating_sub(self.age()) }
    }

    /// Begins a round, unless one was interrupted. Returns its position.
    fn begin_round(&mut self) -> Position {
        if self.position.is_none() {
            self.age_ms = 0;
            self.counted_at = Instant::now();
        }
        *self.position.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use vltava_storage::disk::sim::SimDisk;

    use super::*;

    const DAY: Duration = Duration::from_hours(24);
    const WEEK: Duration = Duration::from_hours(7 * 24);

    fn restarted(progress: Progress, disk: &SimDisk) -> Progress {
        progress.save(disk).unwrap();
        Progress::load(disk)
    }

    #[tokio::test(start_paused = true)]
    async fn daily_restarts_neither_postpone_nor_restart_a_round() {
        let disk = SimDisk::new(0);
        let mut progress = Progress::load(&disk);
        for days_left in (1..=7_u32).rev() {
            assert_eq!(progress.until_due(WEEK), DAY * days_left);
            tokio::time::advance(DAY).await;
            progress = restarted(progress, &disk);
        }
        assert_eq!(progress.until_due(WEEK), Duration::ZERO);
        assert_eq!(progress.begin_round(), Position::default());

        let position = Position { replica: ReplicaId(7), offset: i64::MAX, index: 9 };
        progress.position = Some(position);
        tokio::time::advance(DAY).await;
        progress = restarted(progress, &disk);
        assert_eq!(progress.until_due(WEEK), Duration::ZERO);
        assert_eq!(progress.begin_round(), position);
        progress.position = None;
        assert_eq!(restarted(progress, &disk).until_due(WEEK), DAY * 6);
    }

    #[tokio::test]
    async fn unreadable_file_begins_a_round_at_once() {
        let disk = SimDisk::new(0);
        small_file::replace(&disk, FILE_NAME, b"", Durability::Unsynced).unwrap();
        assert_eq!(Progress::load(&disk).until_due(WEEK), Duration::ZERO);
    }
}
