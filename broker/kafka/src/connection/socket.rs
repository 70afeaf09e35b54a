//! The stream of a connection, which can send from memory and from files.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::server::TlsStream;
use vltava_access::listener::TcpStream;
use vltava_storage::slice::LogSlice;

/// How much to copy or encrypt at a time.
const TURN_BYTES: usize = 256 << 10;

/// A stream that can send responses. By default, everything is sent through memory. Only plain sockets on
/// Linux override that.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {
    /// Sends as much from memory as the socket accepts. `more` means that the rest of the response follows
    /// immediately. Sending its head in a separate packet would wake the client for almost nothing.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        _more: bool,
    ) -> Poll<io::Result<usize>> {
        Pin::new(self).poll_write_vectored(cx, slices)
    }

    /// Sends as much of `slice` after its first `sent` bytes as the socket accepts.
    fn poll_send_file(
        &mut self,
        cx: &mut Context<'_>,
        slice: &LogSlice,
        sent: usize,
    ) -> Poll<io::Result<usize>> {
        poll_copy(self, cx, slice, sent)
    }
}

impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        more: bool,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::System(stream) => stream.socket_mut().poll_send(cx, slices, more),
            Self::Simulated(socket) => Pin::new(socket).poll_write_vectored(cx, slices),
        }
    }

    fn poll_send_file(
        &mut self,
        cx: &mut Context<'_>,
        slice: &LogSlice,
        sent: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::System(stream) => stream.socket_mut().poll_send_file(cx, slice, sent),
            Self::Simulated(socket) => poll_copy(socket, cx, slice, sent),
        }
    }
}

/// Batches are encrypted from their memory-mapped file.
impl Socket for TlsStream<TcpStream> {}

/// Sends a part of `slice` after its first `sent` bytes through memory.
fn poll_copy(
    socket: &mut (impl AsyncWrite + Unpin + ?Sized),
    cx: &mut Context<'_>,
    slice: &LogSlice,
    sent: usize,
) -> Poll<io::Result<usize>> {
    let bytes = slice.bytes()?;
    let end = bytes.len().min(sent + TURN_BYTES);
    Pin::new(socket).poll_write(cx, &bytes[sent..end])
}
