//! The errors of the measurements.

use std::io;

use vltava_kit::{Failed, Process};
use vltava_protocol::ErrorCode;

/// Why a measurement failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// An error of the operating system.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The cause.
        source: io::Error,
    },
    /// A process or a connection failed.
    #[error("{0}")]
    Kit(String),
    /// The broker could not be built.
    #[error("cargo could not build the broker")]
    Build,
    /// The broker did not report that it is ready.
    #[error("the broker is not ready; its output: {said}")]
    NotReady {
        /// The end of its log.
        said: String,
    },
    /// The broker responded with an error.
    #[error("the broker rejected {what}: {}", describe(*code))]
    Rejected {
        /// The request.
        what: &'static str,
        /// Kafka's error code.
        code: i16,
    },
    /// The broker's response does not follow the protocol.
    #[error("malformed response to {0}")]
    Malformed(&'static str),
    /// A third-party program or library failed.
    #[error("{what} failed: {said}")]
    Foreign {
        /// The program or library.
        what: String,
        /// The end of its output.
        said: String,
    },
    /// The consumed records are not the produced ones, so no figure of this run counts.
    #[error("{consumed} was consumed where {produced} was produced")]
    Mismatch {
        /// What was produced.
        produced: String,
        /// What was consumed.
        consumed: String,
    },
    /// It ended before anything could be measured.
    #[error("{0} finished too quickly to be measured")]
    TooShort(&'static str),
    /// It took too long.
    #[error("{0} timed out")]
    TooLong(&'static str),
}

impl From<Failed> for BenchError {
    fn from(failed: Failed) -> Self {
        Self::Kit(failed.message().unwrap_or_default().to_owned())
    }
}

/// Adds what was tried to an error of the operating system.
pub(crate) fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> BenchError {
    let what = what.into();
    move |source| BenchError::Io { what, source }
}

/// Adds what failed to the error of a third-party library.
pub(crate) fn foreign<E: std::fmt::Display>(
    what: impl Into<String>,
) -> impl FnOnce(E) -> BenchError {
    let what = what.into();
    move |error| BenchError::Foreign { what, said: error.to_string() }
}

/// Adds the end of a third-party program's log to an error that it may have caused.
pub(crate) fn with_stderr(name: &str, error: &BenchError, process: &Process) -> BenchError {
    foreign(name)(format!("{error}; its output: {}", process.stderr_tail()))
}

/// Kafka's name for `code`, or the number if it has none.
fn describe(code: i16) -> String {
    ErrorCode::from_code(code).map_or_else(|| format!("error code {code}"), |it| it.to_string())
}
