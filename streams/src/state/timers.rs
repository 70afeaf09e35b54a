//! Timers of operators, as rows sorted by time. So one lookup finds the next due timer.
//!
//! Each timer belongs to a store. They run in task time, which follows the timestamps of the records read,
//! and advances while there are none.

use vltava_protocol::ids::Timestamp;

use crate::bugs::{Bug, planted};
use crate::state::store::{Key, StateStore};

/// The prefix of a timer's key, followed by `due | prefix of the store | payload`.
pub(crate) const TIMER: u8 = 3;

/// The prefix of a parked timer's key: it was due while another version of the program ran, which does not
/// have its operator. The rest of the key is the same.
pub(crate) const PARKED: u8 = 5;

/// A timer that is due.
#[derive(Clone, Copy, Debug)]
pub struct Timer<'a> {
    pub(crate) due: Timestamp,
    store: &'a [u8],
}

impl<'a> Timer<'a> {
    pub(crate) fn parse(row: &'a [u8]) -> Self {
        let parts = row.get(1..).and_then(<[u8]>::split_first_chunk);
        let (due, store) = parts.map_or((0, &[][..]), |(due, store)| (from_ordered(*due), store));
        Self { due: Timestamp(due), store }
    }

    /// A timer that has no row.
    pub(crate) fn named(due: Timestamp, name: &'a [u8]) -> Self {
        Self { due, store: name }
    }

    /// The timer's payload, if it belongs to the store with this prefix.
    pub(crate) fn of(&self, prefix: &[u8]) -> Option<&'a [u8]> {
        self.store.strip_prefix(prefix)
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

/// The time of a timer, from the key of its row.
pub(crate) fn due_of(row: &[u8]) -> Timestamp {
    Timer::parse(row).due
}

fn row(due: Timestamp, prefix: &[u8], what: &[u8]) -> Key {
    Key::concat(&[&[TIMER], &ordered(due.0), prefix, what])
}

impl StateStore {
    /// Sets a timer for the task time `due`.
    pub(crate) fn set_timer(&mut self, due: Timestamp, prefix: &[u8], what: &[u8]) {
        self.put(&row(due, prefix, what), Some(b""));
    }

    /// Cancels a timer.
    pub(crate) fn drop_timer(&mut self, due: Timestamp, prefix: &[u8], what: &[u8]) {
        self.put(&row(due, prefix, what), None);
    }

    /// Removes and returns the first timer that is due at `now`.
    pub(crate) fn take_due(&mut self, now: Timestamp) -> Option<Key> {
        self.next_due.filter(|due| *due <= now)?;
        let row = Key::from_slice(self.first_timer()?);
        self.put(&row, None);
        Some(row)
    }

    /// Keeps a timer that belongs to no operator of the program, because another version may have that
    /// operator.
    pub(crate) fn park(&mut self, timer: &[u8]) {
        if !planted(Bug::OthersTimersDropped) {
            self.put(&[&[PARKED][..], &timer[1..]].concat(), Some(b""));
        }
    }

    /// Restores some parked timers. Returns whether none was left.
    pub(crate) fn unpark_some(&mut self, most: usize) -> bool {
        let parked: Vec<_> =
            self.at(&[PARKED]).take(most).map(|(timer, _)| timer.to_vec()).collect();
        for timer in &parked {
            self.put(&[&[PARKED][..], timer].concat(), None);
            self.put(&[&[TIMER][..], timer].concat(), Some(b""));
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
        rows.put(&[2, 0], Some(b"another row"));
        for due in [7, -3, 40, 7] {
            rows.set_timer(Timestamp(due), b"store", &[due as u8]);
        }
        rows.set_timer(Timestamp(5), b"other", b"x");
        assert_eq!(rows.next_due, Some(Timestamp(-3)));
        let mut due = Vec::new();
        while let Some(row) = rows.take_due(Timestamp(7)) {
            due.push(Timer::parse(&row).of(b"store").map(<[u8]>::to_vec));
        }
        assert_eq!(due, [Some(vec![253]), None, Some(vec![7])]);
        assert_eq!(rows.next_due, Some(Timestamp(40)));
    }
}
