//! Keeps the log of a coordinator short, without a log cleaner: the leader appends the live records once
//! more, and then moves the log start past their old offsets.
//!
//! ```text
//!            log start              until                             end
//!   before:      │ a=1  b=1  a=2  b=- c=1 │ a=3                        │
//!   after:                                │ a=3   c=1                  │
//! ```
//!
//! A record is live if it is the latest value of its key, so the log means the same before, during and after
//! a sweep. A key that was written since the sweep began is left out, because its latest value is already
//! after `until`.
//!
//! **Invariant:** the log start moves only when all live records are committed after it. A replica that has
//! applied less has missed tombstones, and reloads from an empty state.

use std::collections::HashSet;

use bytes::Bytes;
use vltava_protocol::ids::Offset;

/// Live records are appended in batches of at most this size, one at a time. A larger one is appended alone,
/// as it was before: together with others, it could exceed `max.message.bytes`.
const BATCH_BYTES: usize = 64 << 10;

/// A key with its latest value.
pub type Row = (Bytes, Bytes);

/// What a sweep needs from outside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SweepStep {
    /// Read the compacted log, which is committed up to this offset, and pass it to
    /// [`CoordinatorState::on_rows`](super::state::CoordinatorState::on_rows).
    ReadRows(Offset),
    /// Move the log start to this offset.
    MoveLogStart(Offset),
}

/// A sweep in progress, on a leader.
#[derive(Debug)]
pub(super) struct Sweep {
    until: Offset,
    /// The keys of all records from `until` on.
    written: HashSet<Bytes>,
    rows: Rows,
    /// Whether a batch of live records is not committed yet.
    is_waiting: bool,
}

#[derive(Debug)]
enum Rows {
    /// The records before `until` are not all committed.
    Unread,
    Reading,
    Left(std::vec::IntoIter<Row>),
}

/// What a sweep does next.
pub(super) enum Next {
    Wait,
    Read,
    Append(Vec<Row>),
    /// All live records are committed.
    Finish,
}

impl Sweep {
    /// Begins at the end of the log.
    pub(super) fn new(until: Offset) -> Self {
        Self { until, written: HashSet::new(), rows: Rows::Unread, is_waiting: false }
    }

    pub(super) fn until(&self) -> Offset {
        self.until
    }

    pub(super) fn on_written(&mut self, keys: Vec<Bytes>) {
        self.written.extend(keys);
    }

    pub(super) fn on_rows(&mut self, rows: Vec<Row>) {
        self.rows = Rows::Left(rows.into_iter());
    }

    pub(super) fn on_committed(&mut self) {
        self.is_waiting = false;
    }

    pub(super) fn next(&mut self, applied: Offset) -> Next {
        match &mut self.rows {
            Rows::Unread if applied >= self.until => {
                self.rows = Rows::Reading;
                Next::Read
            }
            Rows::Left(rows) if !self.is_waiting => {
                let mut batch = Vec::new();
                let mut bytes = 0;
                while let Some((key, value)) = rows.as_slice().first() {
                    if self.written.contains(key) {
                        rows.next();
                        continue;
                    }
                    bytes += key.len() + value.len();
                    if bytes > BATCH_BYTES && !batch.is_empty() {
                        break;
                    }
                    batch.extend(rows.next());
                }
                self.is_waiting = true;
                if batch.is_empty() { Next::Finish } else { Next::Append(batch) }
            }
            _ => Next::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_record_is_appended_alone() {
        let row = |(key, bytes): (&'static str, usize)| (Bytes::from(key), vec![0; bytes].into());
        let mut sweep = Sweep::new(Offset(9));
        sweep.on_rows([("a", 10), ("b", 10), ("c", 1 << 20), ("d", 10), ("e", 10)].map(row).into());
        sweep.on_written(vec!["d".into()]);
        let mut batches = Vec::new();
        while let Next::Append(rows) = sweep.next(Offset(9)) {
            batches.push(rows.into_iter().flat_map(|(key, _)| key).collect::<Vec<_>>());
            sweep.on_committed();
        }
        assert_eq!(batches, [&b"ab"[..], b"c", b"e"]);
    }
}
