//! The errors of a log.

use std::io;

use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::BatchError;
use vltava_protocol::record::control::ControlError;

use crate::ids::{LogIndex, SegmentId};

/// Why a log could not be created or closed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The disk failed or is full.
    #[error("disk: {0}")]
    Io(#[from] io::Error),
}

/// Why a batch was not written. Except where stated, the log is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The disk failed or is full. If the write of a batch failed, see
    /// [`has_failed_write`](crate::log::PartitionLog::has_failed_write).
    #[error("disk: {0}")]
    Io(#[from] io::Error),
    /// An earlier write of this epoch has failed, and is not durably invalidated yet.
    #[error("a failed write in epoch {0} is not yet durably invalid")]
    FailedWrite(LeaderEpoch),
    /// The bytes are not exactly one batch.
    #[error("not a batch: {0}")]
    Batch(#[from] BatchError),
    /// The batch does not follow the last one in the log.
    #[error(
        "batch {index} has offset {got_offset} and epoch {got_epoch}, the log ends at offset \
         {end_offset} in epoch {epoch}"
    )]
    Mismatch {
        /// The index at which it should be appended.
        index: LogIndex,
        /// Its base offset.
        got_offset: Offset,
        got_epoch: LeaderEpoch,
        /// The end offset of the log.
        end_offset: Offset,
        /// The epoch of the log's last batch.
        epoch: LeaderEpoch,
    },
    /// The content of a control batch is malformed, or of a kind that this version does not know.
    #[error("control batch {index}: {reason}")]
    Control {
        /// The index at which it should be appended.
        index: LogIndex,
        /// What is wrong with it.
        reason: ControlError,
    },
    /// Data that the log needs for this is damaged: the replica cannot continue.
    #[error(transparent)]
    Damaged(ReadError),
}

impl From<ReadError> for AppendError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => Self::Io(error),
            damage => Self::Damaged(damage),
        }
    }
}

/// Why batches could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk failed, or the segment was deleted meanwhile (`NotFound`).
    #[error("disk: {0}")]
    Io(#[from] io::Error),
    /// The log does not have that offset.
    #[error("offset {offset} is outside of the log, [{start}, {end}]")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// The read needs a remote segment that is not downloaded. Repeat it after the download.
    #[error("offset {offset} is only in the object store")]
    Remote {
        /// An offset in that segment. It may be later than the requested one.
        offset: Offset,
    },
    /// The log does not have that index.
    #[error("index {index} is outside of the log, [{first}, {last}]")]
    IndexOutOfRange {
        /// The requested index.
        index: LogIndex,
        first: LogIndex,
        last: LogIndex,
    },
    /// Data on the disk is damaged.
    #[error("{} is damaged at position {position}: {reason}", .segment.describe())]
    Damaged {
        segment: SegmentId,
        /// The position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The producers of deleted batches are unknown, because every snapshot with them is missing or damaged.
    #[error("no producer snapshot exists for batch {0} or later, and earlier batches are deleted")]
    ProducersLost(LogIndex),
}

impl ReadError {
    /// Whether stored bytes are wrong or lost: they are damaged, the device cannot read them, or their file
    /// has been shortened. Other errors of the disk, such as a lack of descriptors, do not concern the data.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Io(error) => {
                error.raw_os_error() == Some(libc::EIO)
                    || error.kind() == io::ErrorKind::UnexpectedEof
            }
            _ => false,
        }
    }
}

/// Converts an error to text, so that the message can outlive it.
pub(crate) fn damaged(segment: SegmentId, position: u64, reason: &impl ToString) -> ReadError {
    ReadError::Damaged { segment, position, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_bytes_are_damage_but_other_errors_of_the_disk_are_not() {
        for (error, expected) in [
            (io::Error::from_raw_os_error(libc::EIO), true),
            (io::ErrorKind::UnexpectedEof.into(), true),
            (io::Error::from_raw_os_error(libc::EMFILE), false),
            (io::ErrorKind::NotFound.into(), false),
        ] {
            let error = ReadError::Io(error);
            assert_eq!(error.is_damage(), expected, "{error}");
        }
    }
}
