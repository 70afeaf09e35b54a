//! The memory budget that the state stores of a node share, and the disk for their checkpoints.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::state::checkpoint::Disk;
use crate::state::checkpoint::lsm::LsmDisk;

/// The cache for the disk is one part in this many of the budget.
const CACHE_PART: usize = 8;
const CACHE_BYTES_MIN: usize = 1 << 20;
/// Five eighths of the budget, up to this, are left for the checkpoints' buffers and filters and for steps.
const BUFFER_BYTES_MAX: usize = 160 << 20;
/// A smaller state is replayed so fast that it needs no checkpoint, unless it must spill.
const CHECKPOINTED_BYTES_MIN: usize = 16 << 20;
/// One write to a checkpoint covers a quarter of the budget, within these bounds.
const WRITE_BYTES_MIN: usize = 8 << 20;
const WRITE_BYTES_MAX: usize = 64 << 20;

/// The memory limit that all state stores of a node share.
pub(crate) struct StateBudget {
    /// The part of the limit that rows may use.
    bytes: usize,
    /// `None`: there are no checkpoints, and everything stays in memory.
    disk: Option<Arc<dyn Disk>>,
    sizes: Sizes,
    /// The memory that tasks use now, and the number of tasks.
    used: AtomicUsize,
    tasks: AtomicUsize,
}

/// The sizes that decide when checkpoints are written, in bytes. The simulator scales them down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The smallest state that gets a checkpoint without having to spill: 16 MiB.
    pub(crate) state_min: usize,
    /// How much of the changelog one write to a checkpoint covers at most, and so holds in memory.
    pub(crate) write_max: usize,
}

/// A task's share of the budget.
pub(crate) struct Share {
    budget: Arc<StateBudget>,
    used: usize,
}

impl StateBudget {
    pub(crate) fn new(bytes: usize, directory: Option<&Path>) -> Arc<Self> {
        let cache_bytes = (bytes / CACHE_PART).max(CACHE_BYTES_MIN);
        let disk = directory.map(|it| Arc::new(LsmDisk::new(it, cache_bytes)) as Arc<dyn Disk>);
        let row_bytes = bytes - bytes / CACHE_PART - (bytes / 8 * 5).min(BUFFER_BYTES_MAX);
        let write_max = (bytes / 4).clamp(WRITE_BYTES_MIN, WRITE_BYTES_MAX);
        Self::with_disk(row_bytes, disk, Sizes { state_min: CHECKPOINTED_BYTES_MIN, write_max })
    }

    pub(crate) fn with_disk(bytes: usize, disk: Option<Arc<dyn Disk>>, sizes: Sizes) -> Arc<Self> {
        let (used, tasks) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(Self { bytes, disk, sizes, used, tasks })
    }

    pub(crate) fn disk(&self) -> Option<&Arc<dyn Disk>> {
        self.disk.as_ref()
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.sizes
    }
}

impl Sizes {
    /// Whether a task in memory should start a checkpoint: at 64 MiB of state, or at 16 MiB if a restart
    /// would replay 256 MiB. A state that is large only during a burst thus often needs none.
    pub(crate) fn needs_checkpoint(self, state_bytes: usize, log_bytes: usize) -> bool {
        state_bytes >= self.state_min * if log_bytes < self.state_min * 16 { 4 } else { 1 }
    }

    /// How many bytes of new entries make a checkpoint due: a quarter of the state, 16 to 64 MiB.
    pub(crate) fn interval(self, state_bytes: usize) -> usize {
        (state_bytes / 4).clamp(self.state_min, self.state_min * 4)
    }

    /// How much memory a task fills from its checkpoint in one turn: 1 MiB.
    pub(crate) fn load_slice(self) -> usize {
        self.state_min / 16
    }

    /// How much memory a task may use however small the budget is: 64 KiB.
    fn share_min(self) -> usize {
        self.state_min / 256
    }
}

impl Share {
    pub(crate) fn new(budget: &Arc<StateBudget>) -> Self {
        budget.tasks.fetch_add(1, Ordering::Relaxed);
        Self { budget: budget.clone(), used: 0 }
    }

    /// Sets the memory that the task uses.
    pub(crate) fn set_used(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.used, bytes);
        if bytes != before {
            self.budget.used.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Whether the task must spill: the budget is exceeded, and the task uses more than its share. If the
    /// budget is exceeded, there is always such a task.
    pub(crate) fn is_exceeded(&self) -> bool {
        let StateBudget { bytes, sizes, used, tasks, .. } = &*self.budget;
        used.load(Ordering::Relaxed) > *bytes
            && self.used > (bytes / tasks.load(Ordering::Relaxed)).max(sizes.share_min())
    }

    /// Sets the memory that the task uses to `bytes`, if the budget has room for that. A task that has
    /// spilled must leave a quarter of the budget free, so that it does not spill again at once.
    pub(crate) fn try_reserve(&mut self, bytes: usize, has_spilled: bool) -> bool {
        let limit = self.budget.bytes - if has_spilled { self.budget.bytes / 4 } else { 0 };
        let reserve = |all: usize| (all - self.used).checked_add(bytes).filter(|all| *all <= limit);
        let reserved = self.budget.used.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve);
        if reserved.is_ok() {
            self.used = bytes;
        }
        reserved.is_ok()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_used(0);
        self.budget.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_leave_room_for_the_cache_and_the_buffers() {
        let rows = [0, 64, 1024].map(|mib| StateBudget::new(mib << 20, None).bytes >> 20);
        assert_eq!(rows, [0, 16, 736]);
        let writes =
            [0, 64, 1024].map(|mib| StateBudget::new(mib << 20, None).sizes.write_max >> 20);
        assert_eq!(writes, [8, 16, 64]);
    }

    #[test]
    fn only_tasks_above_their_share_spill() {
        let sizes = Sizes { state_min: 16 << 20, write_max: 64 << 20 };
        let budget = StateBudget::with_disk(100 << 20, None, sizes);
        let [mut small, mut large] = [(); 2].map(|()| Share::new(&budget));
        large.set_used(90 << 20);
        assert!(!large.is_exceeded(), "the budget has room");
        small.set_used(20 << 20);
        assert_eq!((small.is_exceeded(), large.is_exceeded()), (false, true));
        large.set_used(1 << 20);
        assert!(!large.try_reserve(90 << 20, false));
        assert!(!large.try_reserve(70 << 20, true));
        assert!(large.try_reserve(70 << 20, false));
        drop(small);
        assert!(large.try_reserve(100 << 20, false));
    }
}
