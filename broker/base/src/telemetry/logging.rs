//! Set-up of the log lines: level, human or JSON, always to standard error.
//!
//! Called once by the command line before anything else logs; [`loggers`] changes the levels later.
//! Standard output stays free for what a command prints.
//!
//! One thread writes the lines. If the output is blocked and the queue is full, lines are dropped and
//! counted, and the broker continues.

use std::io::IsTerminal;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use self::escape::EscapedFields;
use self::format::LineFormat;

mod escape;
mod format;
pub mod loggers;
mod moved;
mod repeats;

/// Lines that may wait to be written.
const QUEUED_LINES_MAX: usize = 4_000;

static DROPPED: OnceLock<ErrorCounter> = OnceLock::new();
static IS_QUEUE_CLOSED: AtomicBool = AtomicBool::new(false);

/// The queue of log lines. Dropping it writes them. Later lines, such as those of another broker in the same
/// process, are written directly.
#[derive(Debug)]
pub struct LogQueue {
    _worker: WorkerGuard,
}

impl Drop for LogQueue {
    fn drop(&mut self) {
        IS_QUEUE_CLOSED.store(true, Ordering::Relaxed);
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// One line for people, colored on a terminal.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// The level is neither one of `off error warn info debug trace` nor a filter such as
    /// `info,vltava_kafka::connection=debug`.
    #[error("invalid log level {given:?}: {cause}")]
    BadLevel {
        /// The invalid value.
        given: String,
        /// The parser's error.
        cause: String,
    },
    /// Something else has set up logging in this process.
    #[error("logging is already set up")]
    AlreadySet(#[from] TryInitError),
}

/// The number of lines dropped since the start because the output was blocked.
pub fn dropped_lines() -> u64 {
    DROPPED.get().map_or(0, |dropped| dropped.dropped_lines() as u64)
}

/// Sends log lines of `level` and above to standard error.
pub fn init(level: &str, format: LogFormat) -> Result<LogQueue, LoggingError> {
    let (filter, handle) = reload::Layer::new(parse(level)?);
    let registry = tracing_subscriber::registry().with(filter);
    let queue = NonBlockingBuilder::default().lossy(true).buffered_lines_limit(QUEUED_LINES_MAX);
    let (writer, guard) = queue.thread_name("log").finish(std::io::stderr());
    let dropped = writer.error_counter();
    let is_open = |_: &tracing::Metadata<'_>| !IS_QUEUE_CLOSED.load(Ordering::Relaxed);
    let writer = writer.with_filter(is_open).or_else(std::io::stderr);
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    match format {
        LogFormat::Text => {
            let color = std::io::stderr().is_terminal();
            let lines = lines.with_ansi(color).with_target(false).fmt_fields(EscapedFields);
            let lines = lines.map_event_format(LineFormat::text);
            registry.with(lines).try_init()?;
        }
        LogFormat::Json => {
            let lines = lines.json().flatten_event(true);
            let lines = lines.map_event_format(LineFormat::json);
            registry.with(lines).try_init()?;
        }
    }
    let _ = DROPPED.set(dropped);
    loggers::install(level, handle);
    Ok(LogQueue { _worker: guard })
}

fn parse(level: &str) -> Result<Targets, LoggingError> {
    let parts: String = level.split_whitespace().collect();
    parts.parse().map(moved::follow).map_err(|cause| LoggingError::BadLevel {
        given: level.to_owned(),
        cause: cause.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_levels_are_accepted_and_invalid_ones_named() {
        for good in ["info", "off", "warn, vltava_kafka::connection=debug"] {
            assert!(parse(good).is_ok(), "{good}");
        }
        let error = parse("info=what=now").unwrap_err();
        assert!(error.to_string().contains("info=what=now"), "{error}");
    }
}
