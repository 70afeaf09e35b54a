//! Reads numbered lines of a limited length.

use std::io::{self, BufRead, BufReader, Read};

/// The most bytes of a line, and of a row that has several. Far more than a topic accepts by default.
pub(super) const ROW_BYTES_MAX: usize = 32 << 20;
/// The most bytes of one read.
const BUFFER_BYTES: usize = 1 << 20;

/// The lines of a file or stream.
pub(super) struct Lines<R> {
    input: BufReader<R>,
    /// The number of the line that was read last, or could not be read. The first one is 1.
    pub(super) number: u64,
    pub(super) bytes_read: u64,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(source: R) -> Self {
        Self { input: BufReader::with_capacity(BUFFER_BYTES, source), number: 0, bytes_read: 0 }
    }

    /// Appends the next line to `row`, with its line break, which the last line may lack. Returns false at
    /// the end of the input. Fails if `row` would exceed [`ROW_BYTES_MAX`].
    pub(super) fn append_to(&mut self, row: &mut Vec<u8>) -> io::Result<bool> {
        self.number += 1;
        let limit = (ROW_BYTES_MAX + 1).saturating_sub(row.len());
        let bytes = self.input.by_ref().take(limit as u64).read_until(b'\n', row)?;
        self.bytes_read += bytes as u64;
        if row.len() > ROW_BYTES_MAX {
            let limit = ROW_BYTES_MAX >> 20;
            return Err(io::Error::other(format!("the row does not end within {limit} MiB")));
        }
        Ok(bytes > 0)
    }

    /// Whether the next line that is not empty has arrived, so that reading it does not block.
    pub(super) fn has_buffered_line(&self) -> bool {
        let mut buffered = self.input.buffer().iter().skip_while(|it| matches!(it, b'\r' | b'\n'));
        buffered.any(|byte| *byte == b'\n')
    }
}

/// A line without its line break.
pub(super) fn content(mut line: &[u8]) -> &[u8] {
    while let [rest @ .., b'\n' | b'\r'] = line {
        line = rest;
    }
    line
}
