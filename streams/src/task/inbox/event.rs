//! The row of an event in an inbox.
//!
//! ```text
//! flags u8 | offset i64 | timestamp i64 | task time i64 | arrived i64 | parts…
//! parts    topic | key | value | asked key | asked value | for each header: name | value
//! part     length i32, or -1 for a null | bytes
//! ```

use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::record::{Header, Headers};

use crate::record::RawRecord;

/// It is the timer of its key, not a record.
pub(crate) const TIMER: u8 = 1;
/// The worker gets the asked key and value instead of the record's.
pub(crate) const ASKED: u8 = 2;
/// The worker does not get it. It only waits for the earlier events of its key.
pub(crate) const UNSENT: u8 = 4;
/// An operator has decided that it fails.
pub(crate) const SKIPPED: u8 = 8;

/// A key and a value; `None` is a null.
pub(crate) type KeyValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

/// A record or a timer that waits for a worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event<'r> {
    flags: u8,
    /// The topic and the offset of the input record.
    pub(crate) topic: &'r [u8],
    pub(crate) offset: Offset,
    pub(crate) timestamp: Timestamp,
    /// The task's time, and the wall clock, when it was added.
    pub(crate) task_time: Timestamp,
    pub(crate) arrived: Timestamp,
    /// Those of the record.
    pub(crate) own: KeyValue<'r>,
    /// Those for the worker. Events with the same key stay in order.
    pub(crate) sent: KeyValue<'r>,
    headers: &'r [u8],
}

impl<'r> Event<'r> {
    /// Replaces the content of `row`.
    pub(crate) fn write(
        row: &mut Vec<u8>,
        record: &RawRecord<'_>,
        (flags, asked): (u8, KeyValue<'_>),
        (task_time, arrived): (Timestamp, Timestamp),
    ) {
        row.clear();
        row.push(flags);
        for number in [record.offset.0, record.timestamp.0, task_time.0, arrived.0] {
            row.extend(number.to_be_bytes());
        }
        let topic = Some(record.source.topic.as_bytes());
        let headers = record.headers.iter().flat_map(|header| [Some(header.key), header.value]);
        for part in [topic, record.key, record.value, asked.0, asked.1].into_iter().chain(headers) {
            row.extend(part.map_or(-1, |bytes| bytes.len() as i32).to_be_bytes());
            row.extend_from_slice(part.unwrap_or_default());
        }
    }

    /// `None` if the row is something else.
    pub(crate) fn parse(mut row: &'r [u8]) -> Option<Self> {
        let rest = &mut row;
        let flags = *rest.split_off_first()?;
        let mut number = || take(rest).map(i64::from_be_bytes);
        let offset = Offset(number()?);
        let timestamp = Timestamp(number()?);
        let (task_time, arrived) = (Timestamp(number()?), Timestamp(number()?));
        let topic = part(rest)??;
        let own = (part(rest)?, part(rest)?);
        let asked = (part(rest)?, part(rest)?);
        let sent = if flags & ASKED == 0 { own } else { asked };
        Some(Self { flags, topic, offset, timestamp, task_time, arrived, own, sent, headers: rest })
    }

    /// Whether it has any of these flags.
    pub(crate) fn is(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }

    /// The record's headers, encoded in `buffer`.
    pub(crate) fn headers<'b>(&self, buffer: &'b mut Vec<u8>) -> Headers<'b> {
        let mut rest = self.headers;
        let next = || Some(Header { key: part(&mut rest)??, value: part(&mut rest)? });
        Headers::write_all(std::iter::from_fn(next), buffer)
    }

    /// The greatest watermark that may come before its results. `delay_ms` is how far the records of its step
    /// lag behind the task's time.
    pub(crate) fn hold(&self, delay_ms: i64) -> Timestamp {
        let is_ahead = self.timestamp.0.saturating_add(delay_ms) > self.task_time.0;
        Timestamp(self.task_time.0.saturating_sub(i64::from(!is_ahead)))
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

#[allow(clippy::option_option)] // A part may be missing, or be a null.
fn part<'r>(rest: &mut &'r [u8]) -> Option<Option<&'r [u8]>> {
    match usize::try_from(i32::from_be_bytes(take(rest)?)) {
        Ok(length) => rest.split_off(..length).map(Some),
        Err(_) => Some(None),
    }
}
