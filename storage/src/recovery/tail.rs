//! Scans the bytes of a segment: which batches are intact, and what follows them.

use std::io;
use std::sync::Arc;

use vltava_protocol::record::batch::{BatchHeader, verify_crc};

use super::TAIL_CHUNK_BYTES;
use crate::control::Control;
use crate::epochs::Epochs;
use crate::ids::LogIndex;
use crate::index::{BatchStart, SegmentIndex};
use crate::scan::{Access, WalkError, Walker, read_at};
use crate::segment_file::SegmentFile;

/// Adds the batches of a file to its index, up to `limit` or `length`. Verifies only headers below the
/// position `durable`, checksums too above it and at the limit, and always that the epoch is in the list.
/// Returns what is wrong with the bytes at the index's end, if the scan ended there for that reason. An
/// intact batch with unknown content is an error, because the caller would drop it.
pub(crate) fn scan_batches(
    index: &mut SegmentIndex,
    file: &Arc<SegmentFile>,
    length: u64,
    limit: Option<LogIndex>,
    durable: u64,
    epochs: &Epochs,
) -> io::Result<Option<String>> {
    let mut walker = Walker::new(file.clone(), length, Access::Pread);
    loop {
        let at = index.end();
        if limit.is_some_and(|limit| at.index >= limit) || at.position >= length {
            return Ok(None);
        }
        // No header follows the last batch to confirm its length, but its checksum does.
        let is_last = limit == Some(at.index.next());
        match next_batch(&mut walker, at, at.position < durable && !is_last, epochs)? {
            Ok((header, control)) => index.push(&header, control),
            Err(reason) => return Ok(Some(reason)),
        }
    }
}

type NextBatch = Result<(BatchHeader, Option<Control>), String>;

/// The batch at `at`, or what is wrong with the bytes there.
fn next_batch(
    walker: &mut Walker,
    at: BatchStart,
    durable: bool,
    epochs: &Epochs,
) -> io::Result<NextBatch> {
    let header = match walker.header(at.position) {
        Ok(header) => header,
        Err(WalkError::Io(error)) => return Err(error),
        Err(error @ WalkError::Bad { .. }) => return Ok(Err(error.to_string())),
    };
    let BatchHeader { base_offset, leader_epoch, .. } = header;
    if base_offset != at.offset
        || leader_epoch < at.epoch_before
        || !epochs.allows(at.index, leader_epoch)
    {
        let BatchStart { index, offset, epoch_before, .. } = at;
        let expected = epochs.at(index).unwrap_or(epoch_before);
        return Ok(Err(format!(
            "a batch of offset {base_offset} and epoch {leader_epoch} where offset {offset} and \
             epoch {expected} belong"
        )));
    }
    // Control batches are small, and always read completely, because the index contains their content.
    if durable && !header.attributes.is_control() {
        return Ok(Ok((header, None)));
    }
    let bytes = walker.whole(at.position, header.size())?;
    if !verify_crc(&bytes) {
        return Ok(Err("a batch fails its checksum".into()));
    }
    Ok(Ok((header, Control::stored(&header, &bytes)?)))
}

/// Whether the file has anything but zeros after `position`.
pub(super) fn has_content(file: &SegmentFile, mut position: u64, length: u64) -> io::Result<bool> {
    while position < length {
        let chunk = (length - position).min(TAIL_CHUNK_BYTES as u64) as usize;
        let bytes = read_at(file, position, chunk)?;
        if bytes.iter().any(|&byte| byte != 0) {
            return Ok(true);
        }
        if bytes.is_empty() {
            break;
        }
        position += bytes.len() as u64;
    }
    Ok(false)
}
