//! Scans the bytes of a segment: which batches are intact, and what follows them.

use std::io;
use std::sync::Arc;

use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{
    BATCH_HEADER_BYTES, BatchHeader, MAGIC, MAGIC_AT, verify_crc,
};

use super::TAIL_CHUNK_BYTES;
use crate::control::Control;
use crate::epochs::Epochs;
use crate::ids::LogIndex;
use crate::index::{BatchStart, SegmentIndex};
use crate::segment_file::SegmentFile;
use crate::segment_header::SEGMENT_HEADER_BYTES;
use crate::walk::{Access, WalkError, Walker, read_at};

/// How many bytes are searched at a time for the next header.
const SEARCH_BYTES: usize = 1024;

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

/// The highest end offset in the plausible headers of a segment that starts at `base`. After a damaged batch,
/// whose length may be wrong, the next header is found by its magic byte.
pub(super) fn highest_end(file: Arc<SegmentFile>, length: u64, base: Offset) -> io::Result<Offset> {
    let mut walker = Walker::new(file, length, Access::Pread);
    let mut position = SEGMENT_HEADER_BYTES;
    let mut end = base;
    while position + BATCH_HEADER_BYTES as u64 <= length {
        match walker.header(position) {
            // The offsets of a segment, relative to its start, fit an `i32`.
            Ok(header) if i32::try_from(header.last_offset() - base).is_ok() => {
                end = end.max(header.end_offset());
                if verify_crc(&walker.bytes(position, header.size())?) {
                    position += header.size() as u64;
                    continue;
                }
            }
            Err(WalkError::Io(error)) => return Err(error),
            Ok(_) | Err(WalkError::Bad { .. }) => {}
        }
        position += 1;
        let ahead = walker.bytes(position + MAGIC_AT as u64, SEARCH_BYTES)?;
        let magic = ahead.iter().position(|byte| [*byte] == MAGIC.to_be_bytes());
        position += magic.unwrap_or(ahead.len()) as u64;
    }
    Ok(end)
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
