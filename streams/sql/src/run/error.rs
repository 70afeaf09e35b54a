//! Why a run has no answer.

use std::fmt::Display;

use vltava_streams::in_memory::SpillError;

use crate::compile::Fallback;
use crate::error::SqlState;

/// Why a query, a dry run or a `DESCRIBE` has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// State, rows and unprocessed batches have exceeded [`Limits::bytes_max`](super::Limits::bytes_max).
    #[error(
        "the query needs more than {} MiB of memory at record {records}; read fewer records with WHERE, \
         or create a pipeline, whose state is on disk",
        bytes_max.div_ceil(1 << 20)
    )]
    Memory {
        /// The limit.
        bytes_max: usize,
        /// The number of records that were read.
        records: u64,
    },
    /// The state does not fit into the memory, and the disk cannot take it.
    #[error("the query exceeds its memory, and cannot continue on the disk: {0}")]
    Disk(#[from] SpillError),
    /// A topic was deleted after the statement was bound.
    #[error("topic {0} no longer exists")]
    Deleted(String),
    /// A batch of the log is corrupt.
    #[error("cannot read a batch of the log: {0}")]
    Batch(String),
    /// A call has failed, or its response breaks the contract.
    #[error("cannot get results from the worker {worker}: {reason}")]
    Worker {
        /// Its name.
        worker: String,
        /// What went wrong.
        reason: String,
    },
    /// The fast way to run the query has failed, and no row has been returned. Run the
    /// [slower plan](crate::Plan::fall_back) instead.
    #[error("the query must be repeated in a slower way")]
    Repeat(Fallback),
    /// The topology does not start, or one of its tasks has stopped.
    #[error("cannot run the statement: {0}")]
    CannotRun(String),
}

impl RunError {
    /// Its SQLSTATE.
    pub fn state(&self) -> SqlState {
        match self {
            Self::Memory { .. } => SqlState::OutOfMemory,
            Self::Disk(_) => SqlState::InsufficientResources,
            Self::Deleted(_) => SqlState::UndefinedTable,
            Self::Batch(_) | Self::Worker { .. } | Self::Repeat(_) | Self::CannotRun(_) => {
                SqlState::SystemError
            }
        }
    }

    pub(super) fn batch(error: impl Display) -> Self {
        Self::Batch(error.to_string())
    }

    pub(super) fn cannot_run(error: impl Display) -> Self {
        Self::CannotRun(error.to_string())
    }
}
