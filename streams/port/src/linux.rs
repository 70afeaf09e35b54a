//! System calls on Linux. `unix.rs` has the same functions for other systems.

use std::io;

use rustix::process::setpriority_process;

/// Sets the niceness of this thread, which Linux keeps per thread.
pub fn set_niceness(niceness: i32) -> io::Result<()> {
    Ok(setpriority_process(None, niceness)?)
}
