//! Socket operations for Linux, with the same items as `unix.rs`.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::net::sockopt::set_tcp_congestion;
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use tokio::io::{AsyncWrite, Interest};
use tokio::net::TcpStream;
use vltava_storage::slice::LogSlice;

use super::Socket;

impl Socket for TcpStream {
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
        more: bool,
    ) -> Poll<io::Result<usize>> {
        if !more {
            return Pin::new(self).poll_write_vectored(cx, slices);
        }
        let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
        poll_ready(self, cx, |socket| {
            Ok(sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags)?)
        })
    }

    fn poll_send_file(
        &mut self,
        cx: &mut Context<'_>,
        slice: &LogSlice,
        sent: usize,
    ) -> Poll<io::Result<usize>> {
        poll_ready(self, cx, |socket| slice.send(sent, socket.as_fd()))
    }
}

/// Sends with a system call that tokio does not provide, as soon as the socket is writable.
fn poll_ready(
    socket: &TcpStream,
    cx: &mut Context<'_>,
    mut send: impl FnMut(&TcpStream) -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(socket.poll_write_ready(cx))?;
        match socket.try_io(Interest::WRITABLE, || send(socket)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return Poll::Ready(sent),
        }
    }
}

/// Selects a congestion control without pacing, for loopback.
///
/// BBR, the default on many machines, sets a timer for each chunk that it sends, but loopback has no
/// bottleneck to probe for. Reno is available in every kernel, without privileges.
pub(crate) fn do_not_pace(socket: &TcpStream) {
    // An error only costs speed.
    let _ = set_tcp_congestion(socket, "reno");
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt::tcp_congestion;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn reno_can_be_set_without_privileges() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        do_not_pace(&socket);
        assert_eq!(tcp_congestion(&socket).unwrap(), "reno");
    }
}
