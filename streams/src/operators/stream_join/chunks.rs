//! Keeps one side of an inner join with several records in a row. That saves most rows, timers and
//! tombstones, but a search must scan the records. So it suits a side that is rarely read.
//!
//! ```text
//! chunk    key: that of a row with a fifth side, and the end of a period    value: records
//! record   place | length of the key u32 | length of the value u32 | key | value of a row
//! ```
//! The join's key is either in the key of the chunk or in each record. The records of a period are in the
//! order of their arrival, and have one timer. A record's number counts the bytes before it. When a period is
//! full, further records get ordinary rows, so a scan is bounded.
//!
//! **Invariant:** a record is in the first chunk of its period whose number is not less than its own.

use std::ops::Range;

use smallvec::SmallVec;
use vltava_protocol::ids::Timestamp;

use super::{JoinWindow, LEFT, PLACE_BYTES, RIGHT, place_of, row_key};
use crate::state::store::{Key, StateStore, StoreId};
use crate::state::timers::ordered;
use crate::task::work::count_work;

/// The side in the key of a chunk.
pub(super) const CHUNKS: u8 = 4;
/// These bits are set in the last millisecond of a period.
const PERIOD_MASK: i64 = 1023;
/// The number of the first record of a period. Ordinary rows have lower ones.
const FIRST: u32 = 1 << 31;
/// The number of the chunk to which records are added.
const OPEN: u32 = u32::MAX;
/// Each step logs the chunks that it changes, so only a chunk with one record is larger than this.
const CHUNK_BYTES_MAX: usize = 1280;
/// The bytes in all periods of one search, without the last record of each.
const SCANNED_BYTES_MAX: i64 = 32 << 20;
/// The most chunks that one timer removes.
const REMOVED_MAX: usize = 64;
const HEAD_BYTES: usize = PLACE_BYTES + 2 * size_of::<u32>();

/// Which side is kept in chunks, and how.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Chunks {
    pub(super) side: u8,
    is_by_key: bool,
    period_bytes_max: u32,
}

/// A record in a chunk.
struct Kept<'c> {
    place: &'c [u8],
    key: &'c [u8],
    value: &'c [u8],
    /// The position of the value in the chunk.
    start: usize,
}

impl JoinWindow {
    /// For SQL: keeps one side of an inner join in chunks, which all keys share unless `is_by_key`. It needs
    /// cluster version 6, and a store must keep this setting. Call it after the interval is set.
    #[doc(hidden)]
    #[must_use]
    pub fn in_chunks(self, is_left: bool, is_by_key: bool) -> Self {
        let periods = self.before.saturating_add(self.after) / PERIOD_MASK + 2;
        // With chunks by key, only the first and the last period have records that do not match.
        let period_bytes_max = (SCANNED_BYTES_MAX / if is_by_key { 2 } else { periods }) as u32;
        let side = if is_left { LEFT } else { RIGHT };
        Self { chunks: Some(Chunks { side, is_by_key, period_bytes_max }), ..self }
    }
}

impl Chunks {
    fn row(self, key: &[u8], at: i64, number: u32) -> Key {
        row_key(CHUNKS, if self.is_by_key { key } else { &[] }, at | PERIOD_MASK, number)
    }

    /// Adds a record, unless its period is full. `expiry` returns when a record with a given time expires.
    pub(super) fn add(
        self,
        (rows, store): (&mut StateStore, StoreId),
        (key, at, value): (&[u8], i64, &[u8]),
        buffer: &mut Vec<u8>,
        expiry: impl FnOnce(i64) -> Timestamp,
    ) -> bool {
        let open = rows.row_mut(store, &self.row(key, at, OPEN));
        let old = open.get().unwrap_or_default();
        let number =
            old.get(..PLACE_BYTES).map_or(FIRST, |first| place_of(first).1) + old.len() as u32;
        if number - FIRST >= self.period_bytes_max {
            return false;
        }
        let own_key: &[u8] = if self.is_by_key { &[] } else { key };
        let bytes = HEAD_BYTES + own_key.len() + value.len();
        // The buffer gets the chunk that is closed, if any, and then the record.
        let closed = if old.len() + bytes > CHUNK_BYTES_MAX { old.len() } else { 0 };
        buffer.clear();
        buffer.extend_from_slice(&old[..closed]);
        buffer.extend_from_slice(&ordered(at));
        for field in [number, own_key.len() as u32, value.len() as u32] {
            buffer.extend_from_slice(&field.to_be_bytes());
        }
        buffer.extend_from_slice(own_key);
        buffer.extend_from_slice(value);
        if closed > 0 {
            open.set(Some(&buffer[closed..]));
            rows.put(store, &self.row(key, at, number - 1), Some(&buffer[..closed]));
        } else {
            open.append(buffer);
        }
        if number == FIRST {
            rows.set_timer(expiry(at | PERIOD_MASK), store, &self.row(key, at, 0));
        }
        true
    }

    /// The place and the value of each record of a key between two times, both inclusive.
    pub(super) fn between<'r>(
        self,
        (rows, store): (&'r StateStore, StoreId),
        key: &'r [u8],
        (first, last): (i64, i64),
    ) -> impl Iterator<Item = (&'r [u8], &'r [u8])> {
        rows.between(store, &self.row(key, first, 0), &self.row(key, last, OPEN))
            .inspect(|(_, chunk)| count_work(chunk.len()))
            .flat_map(|(_, chunk)| records(chunk))
            .filter(move |it| self.is_by_key || it.key == key)
            .filter(move |it| (first..=last).contains(&place_of(it.place).0))
            .map(|it| (it.place, it.value))
    }

    /// If the record at a place is in a chunk: the chunk's key, the chunk, and where the record's value is.
    pub(super) fn find<'r>(
        self,
        (rows, store): (&'r StateStore, StoreId),
        key: &[u8],
        place: &[u8],
    ) -> Option<(Key, &'r [u8], Range<usize>)> {
        let (at, number) = place_of(place);
        if number < FIRST {
            return None;
        }
        let (row, chunk) =
            rows.between(store, &self.row(key, at, number), &self.row(key, at, OPEN)).next()?;
        let Kept { start, value, .. } = records(chunk).find(|it| it.place == place)?;
        Some((Key::from_slice(row), chunk, start..start + value.len()))
    }
}

/// Removes the chunks of a period from `first` on, and sets a timer for those that are left. Returns how many
/// of the removed records have had no match.
pub(super) fn remove(rows: &mut StateStore, store: StoreId, first: &[u8], now: Timestamp) -> u64 {
    let open = Key::concat(&[&first[..first.len() - size_of::<u32>()], &OPEN.to_be_bytes()]);
    let chunks = rows.between(store, first, &open).take(REMOVED_MAX + 1);
    let unmatched = |chunk: &[u8]| records(chunk).filter(|it| it.value[0] == 0).count() as u64;
    let chunks: SmallVec<(Key, u64), 4> =
        chunks.map(|(row, chunk)| (Key::from_slice(row), unmatched(chunk))).collect();
    if let Some((next, _)) = chunks.get(REMOVED_MAX) {
        rows.set_timer(now, store, next);
    }
    let mut dropped = 0;
    for (row, count) in chunks.iter().take(REMOVED_MAX) {
        rows.put(store, row, None);
        dropped += count;
    }
    dropped
}

fn records(chunk: &[u8]) -> impl Iterator<Item = Kept<'_>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let (place, rest) = chunk[end..].split_at_checked(PLACE_BYTES)?;
        let (key_bytes, rest) = rest.split_first_chunk::<4>()?;
        let (value_bytes, rest) = rest.split_first_chunk::<4>()?;
        let (key, rest) = rest.split_at(u32::from_be_bytes(*key_bytes) as usize);
        let value = &rest[..u32::from_be_bytes(*value_bytes) as usize];
        let start = end + HEAD_BYTES + key.len();
        end = start + value.len();
        Some(Kept { place, key, value, start })
    })
}
