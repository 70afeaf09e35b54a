//! Limits how much of a disk's maps is resident.
//!
//! Pages that were read through a map stay in the page cache, but count as this process's memory while they
//! are mapped. So each map releases its pages some time after its first read, and is added to the list again
//! when it is read again. What is resident was read among the last [`RESIDENT_BYTES_MAX`] bytes, however many
//! files they belong to.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::mapped::{Map, PAGE_BYTES};

/// After how many bytes read from all maps a map in the list must release its pages.
pub(super) const RESIDENT_BYTES_MAX: u64 = 48 << 20;

/// How many maps release their pages at a time: more than were added meanwhile, but few enough to be fast.
const AT_A_TIME: usize = 2;

/// The maps of a disk that may have resident pages.
#[derive(Debug)]
pub(super) struct Resident {
    /// Bytes read since the disk was opened.
    handed_out: AtomicU64,
    /// The value of `handed_out` at which the next map must release its pages.
    due: AtomicU64,
    /// The maps in order, each with the value of `handed_out` at which it must release its pages.
    maps: Mutex<VecDeque<(u64, Weak<Map>)>>,
}

impl Default for Resident {
    fn default() -> Self {
        let handed_out = AtomicU64::new(0);
        let due = AtomicU64::new(u64::MAX);
        Self { handed_out, due, maps: Mutex::default() }
    }
}

impl Resident {
    /// Call this before `bytes` of a map are read.
    pub(super) fn hand_out(&self, map: &Arc<Map>, bytes: u64) {
        // The smallest slice makes a whole page resident.
        let bytes = bytes.next_multiple_of(*PAGE_BYTES as u64);
        let now = self.handed_out.fetch_add(bytes, Ordering::Relaxed);
        if now >= self.due.load(Ordering::Relaxed) {
            self.release_pages(now);
        }
        if map.list() {
            let mut maps = self.maps.lock();
            maps.push_back((now + RESIDENT_BYTES_MAX, Arc::downgrade(map)));
            self.note_due(&maps);
        }
    }

    fn release_pages(&self, now: u64) {
        let mut maps = self.maps.lock();
        let mut over = Vec::with_capacity(AT_A_TIME);
        while over.len() < AT_A_TIME && maps.front().is_some_and(|(due, _)| *due <= now) {
            // Some maps no longer exist, and neither do their pages.
            over.extend(maps.pop_front().and_then(|(_, map)| map.upgrade()));
        }
        self.note_due(&maps);
        drop(maps);
        for map in over {
            map.release_pages();
        }
    }

    fn note_due(&self, maps: &VecDeque<(u64, Weak<Map>)>) {
        let due = maps.front().map_or(u64::MAX, |(due, _)| *due);
        self.due.store(due, Ordering::Relaxed);
    }
}
