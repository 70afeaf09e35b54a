//! System calls on other Unix systems than Linux, which has `linux.rs` with the same functions.

use std::io;

/// Does nothing: here, niceness applies to the whole process, including the threads that serve clients.
pub fn set_niceness(_: i32) -> io::Result<()> {
    Ok(())
}
