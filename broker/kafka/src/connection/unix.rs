//! Socket operations for any Unix. Linux uses `linux.rs` instead, which has the same items.

use tokio::net::TcpStream;

use super::Socket;

/// Sends everything through memory.
impl Socket for TcpStream {}

/// Keeps the system's congestion control.
pub(crate) fn do_not_pace(_: &TcpStream) {}
