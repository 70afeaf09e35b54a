//! What every Unix has.

use std::io;

/// Nothing to do: a paused node has a process group of its own, which gets SIGCONT when it is orphaned. The
/// node then finds the end of its input.
#[allow(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(super) fn die_with_parent() -> io::Result<()> {
    Ok(())
}
