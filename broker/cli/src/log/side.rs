//! Shows indexes and producer snapshots.

use bytes::Bytes;

use vltava_findings::text::plural;
use vltava_protocol::ids::Offset;
use vltava_remote::names;
use vltava_storage::dump::{IndexFile, SideFile, side_file};
use vltava_storage::remote_index::RemoteSegment;

use super::json::{Entry, EpochStart, InternalBatch, Producer, SparseIndex};
use super::{Line, Printer};
use crate::CommandError;

/// Returns false if the file is neither, or its checksum is wrong.
pub(super) fn dump(printer: &mut Printer<'_>, content: &Bytes) -> Result<bool, CommandError> {
    match side_file(content) {
        Ok(None) => return Ok(false),
        Err(newer) => printer.newer(0, &newer)?,
        Ok(Some(SideFile::Index(index))) => printer.print(&index_line(&index))?,
        Ok(Some(SideFile::Remote(index, bytes))) => {
            index.iter_from(Offset::ZERO).try_for_each(|it| printer.print(&remote_line(&it)))?;
            if bytes > 0 {
                let position = content.len() - bytes;
                let nonzero = content[position..].iter().filter(|byte| **byte != 0).count();
                let size = plural(bytes, "byte");
                let text = format!("  {position:>10}  an incomplete append or damage: {size}");
                printer.print(&Line { text, json: Entry::Tail { position, bytes, nonzero } })?;
            }
        }
        Ok(Some(SideFile::Producers { index, epoch, producers })) => {
            let listed = producers.iter().map(|(id, epoch, sequence)| Producer {
                id: id.0,
                epoch: epoch.0,
                last_sequence: sequence.0,
            });
            let text =
                format!("  producers as of index {} epoch {epoch}: {}", index.0, producers.len());
            let json =
                Entry::Producers { index: index.0, epoch: epoch.0, producers: listed.collect() };
            let mut line = Line { text, json };
            for (id, epoch, sequence) in &producers {
                line.add(&format!("\n    producer {id} epoch {epoch} last sequence {sequence}"));
            }
            printer.print(&line)?;
        }
    }
    Ok(true)
}

fn remote_line(segment: &RemoteSegment) -> Line<'static> {
    let RemoteSegment { bytes, crc, is_lost: lost, .. } = *segment;
    let (base_offset, end_offset) = (segment.base_offset.0, segment.end_offset.0);
    let object = names::segment_in_partition(segment);
    let max_timestamp = segment.max_timestamp.0;
    let note = if lost { ", lost" } else { "" };
    let text =
        format!("  object {object}: offset {base_offset}..{end_offset}, {bytes} bytes{note}");
    let json = Entry::Remote { object, base_offset, end_offset, bytes, crc, max_timestamp, lost };
    Line { text, json }
}

fn index_line(index: &IndexFile) -> Line<'static> {
    let ((base_index, base_offset), (end_index, end_offset)) = (index.base, index.end);
    let entries =
        format!("{} {}", index.entries, if index.entries == 1 { "entry" } else { "entries" });
    let text = format!(
        "  index of segment {} of replica {}: {entries}, index {}..{} offset {}..{} up to byte {}",
        index.file.segment.0,
        index.file.replica,
        base_index.0,
        end_index.0,
        base_offset,
        end_offset,
        index.end_position,
    );
    let epochs = index.epochs.iter().map(|start| EpochStart {
        epoch: start.epoch.0,
        first_index: start.first_index.0,
        first_offset: start.first_offset.0,
    });
    let internal = index.internal.iter().map(|(at, position, kind)| InternalBatch {
        index: at.0,
        position: *position,
        kind: format!("{kind:?}"),
    });
    let json = Entry::Index(SparseIndex {
        segment: index.file.segment.0,
        replica: index.file.replica.0,
        generation: index.generation.0,
        base_index: base_index.0,
        base_offset: base_offset.0,
        end_index: end_index.0,
        end_offset: end_offset.0,
        end_position: index.end_position,
        max_timestamp: index.max_timestamp.0,
        entries: index.entries,
        epochs: epochs.collect(),
        internal: internal.collect(),
    });
    let mut line = Line { text, json };
    for start in &index.epochs {
        line.add(&format!(
            "\n    epoch {} from index {} offset {}",
            start.epoch, start.first_index.0, start.first_offset
        ));
    }
    for (at, position, kind) in &index.internal {
        line.add(&format!("\n    internal {kind:?} at index {} byte {position}", at.0));
    }
    line
}
