//! Groups rows into rounds, each of which is sent at once.
//!
//! A round has the rows that have already arrived, so a typed line does not wait for the next one. The number
//! and the size of rounds are limited, so a large file is read only as fast as it is sent.

use std::io::Read;

use tokio::sync::mpsc;
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;

use super::rows::{Row, RowError, Rows};

/// The most rows of one round.
const ROUND_ROWS_MAX: usize = 10_000;
/// The most bytes of one round, unless it has a single row. All of it may go to one partition.
const ROUND_BYTES_MAX: usize = 512 << 10;
/// Bytes of a record beside key, value and headers: its length, deltas, and their lengths.
const RECORD_FRAME_BYTES: usize = 24;
/// Bytes of a header beside key and value: two lengths.
const HEADER_FRAME_BYTES: usize = 10;
/// How many rounds are read before they are sent.
const ROUNDS_AHEAD_MAX: usize = 4;

/// Consecutive rows, including the bad ones.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) rows: Vec<Result<Row, RowError>>,
    /// How much of the input has been read.
    pub(super) bytes_read: u64,
}

/// The rounds of an input.
pub(super) struct Rounds<R> {
    rows: Rows<R>,
    /// The row that did not fit into the last round.
    carried: Option<Result<Row, RowError>>,
    /// Bytes that each record needs in addition to its key and value.
    framing_bytes: usize,
    bytes_max: usize,
}

impl<R: Read> Rounds<R> {
    /// Each record gets `headers`, and a batch may have `batch_bytes_max`.
    pub(super) fn new(rows: Rows<R>, headers: &[(String, String)], batch_bytes_max: usize) -> Self {
        let header = |(key, value): &(String, String)| HEADER_FRAME_BYTES + key.len() + value.len();
        let framing_bytes = RECORD_FRAME_BYTES + headers.iter().map(header).sum::<usize>();
        let bytes_max = batch_bytes_max.saturating_sub(BATCH_HEADER_BYTES).min(ROUND_BYTES_MAX);
        Self { rows, carried: None, framing_bytes, bytes_max }
    }

    /// Reads on a separate thread, which ends with the input or after the receiver is dropped.
    pub(super) fn spawn(mut self) -> mpsc::Receiver<Round>
    where
        R: Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(ROUNDS_AHEAD_MAX);
        std::thread::spawn(move || self.all(|round| sender.blocking_send(round).is_ok()));
        receiver
    }
}

impl<R: Read> Iterator for Rounds<R> {
    type Item = Round;

    fn next(&mut self) -> Option<Round> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while rows.len() < ROUND_ROWS_MAX
            && (rows.is_empty() || self.rows.lines.has_buffered_line())
        {
            let Some(row) = self.carried.take().or_else(|| self.rows.next()) else { break };
            bytes += row.as_ref().map_or(0, Row::bytes) + self.framing_bytes;
            if bytes > self.bytes_max && !rows.is_empty() {
                self.carried = Some(row);
                break;
            }
            rows.push(row);
        }
        let bytes_read = self.rows.lines.bytes_read;
        (!rows.is_empty()).then_some(Round { rows, bytes_read })
    }
}
