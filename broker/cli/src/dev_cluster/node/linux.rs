//! What Linux does better than `unix.rs`.

use std::io;

use rustix::process::{Signal, set_parent_process_death_signal};

/// Has this process killed when the thread that has started it ends, even if it is paused then.
pub(super) fn die_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}
