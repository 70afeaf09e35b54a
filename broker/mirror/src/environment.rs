//! Everything through which the mirror reaches the outside: clients, the wall clock and the terminal. Unit
//! tests replace this module with a model of both clusters (`tests/environment.rs`).

use std::io::Write;
use std::time::SystemTime;

pub(super) use vltava_client::Client;
use vltava_findings::text::printable;

use super::MirrorError;

pub(super) fn line(text: &str) -> Result<(), MirrorError> {
    writeln!(std::io::stdout().lock(), "{}", printable(text)).map_err(MirrorError::Output)
}

pub(super) fn warn(text: &str) {
    eprintln!("vltava: {}", printable(text));
}

/// Unlike a monotonic clock, it also advances while the machine is suspended.
#[allow(clippy::disallowed_methods, reason = "this is the edge that reads the wall clock")]
pub(super) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
