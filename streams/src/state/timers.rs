//! Timers of operators, as rows sorted by time. So one lookup finds the next due timer.
//!
//! Each timer belongs to a store. They run in task time, which follows the timestamps of the records read,
//! and advances while there are none.

use vltava_protocol::ids::Timestamp;

use crate::bugs::{Bug, planted};
use crate::state::store::{FullKey, StateStore, StoreId, TIMER};

/// The prefix of a parked timer's key: it was due while another version of the program ran, which does not
/// have its operator. The rest of the key is the same.
pub(crate) const PARKED: u8 = 5;

/// A timer that is due.
#[derive(Clone, Copy, Debug)]
pub struct Timer<'a> {
    pub(crate) due: Timestamp,
    pub(crate) store: StoreId,
    pub(crate) payload: &'a [u8],
}

impl<'a> Timer<'a> {
    /// The timer's payload, if it belongs to this store.
    pub(crate) fn of(&self, store: StoreId) -> Option<&'a [u8]> {
        (self.store == store).then_some(self.payload)
    }
}

/// Encodes a time so that the bytes sort like the number.
pub(crate) fn ordered(time: i64) -> [u8; 8] {
    // With the sign bit flipped, big-endian bytes sort like the numbers.
    (time.cast_unsigned() ^ 1 << 63).to_be_bytes()
}

/// Decodes a time from [`ordered`].
pub(crate) fn from_ordered(bytes: [u8; 8]) -> i64 {
    (u64::from_be_bytes(bytes) ^ 1 << 63).cast_signed()
}

/// The time of a timer, from its full key.
pub(crate) fn due_of(row: &[u8]) -> Timestamp {
    Timestamp(row[1..].first_chunk().copied().map_or(0, from_ordered))
}

impl StateStore {
    /// Sets a timer for the task time `due`.
    pub(crate) fn set_timer(&mut self, due: Timestamp, store: StoreId, what: &[u8]) {
        self.put_timer(due, store, what, true);
    }

    /// Cancels a timer.
    pub(crate) fn drop_timer(&mut self, due: Timestamp, store: StoreId, what: &[u8]) {
        self.put_timer(due, store, what, false);
    }

    /// Removes the first timer that is due at `now`, and returns its full key. Timers with the same time are
    /// in the order of their full keys.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<FullKey> {
        self.next_due.filter(|due| *due <= now)?;
        let row = FullKey::from(self.first_timer()?);
        self.put_by_full_key(&row, None);
        Some(row)
    }

    /// Keeps a timer that belongs to no operator of the program, because another version may have that
    /// operator.
    pub(crate) fn park(&mut self, timer: &[u8]) {
        if !planted(Bug::OthersTimersDropped) {
            self.put_by_full_key(&[&[PARKED][..], &timer[1..]].concat(), Some(b""));
        }
    }

    /// Restores some parked timers. Returns whether none was left.
    pub(crate) fn unpark_some(&mut self, most: usize) -> bool {
        let parked: Vec<_> =
            self.at(StoreId::TASK, &[PARKED]).take(most).map(|(timer, _)| timer.to_vec()).collect();
        for timer in &parked {
            self.put_by_full_key(&[&[PARKED][..], timer].concat(), None);
            self.put_by_full_key(&[&[TIMER][..], timer].concat(), Some(b""));
        }
        parked.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_timers_fire_in_time_order() {
        let mut rows = StateStore::default();
        let [store, other] = [b"\x01\x01s", b"\x01\x01o"].map(|prefix| rows.open(prefix));
        rows.put(store, b"key", Some(b"another row"));
        for due in [7, -3, 40, 7] {
            rows.set_timer(Timestamp(due), store, &[due as u8]);
        }
        rows.set_timer(Timestamp(5), other, b"x");
        assert_eq!(rows.next_due, Some(Timestamp(-3)));
        let mut due = Vec::new();
        while let Some(row) = rows.take_due(Timestamp(7)) {
            due.push(rows.timer(&row).of(store).map(<[u8]>::to_vec));
        }
        assert_eq!(due, [Some(vec![253]), None, Some(vec![7])]);
        assert_eq!(rows.next_due, Some(Timestamp(40)));
    }
}
