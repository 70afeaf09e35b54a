//! Closes a connection without losing its last response.
//!
//! A request may be rejected before its body is read. If the socket is then closed while data still arrives,
//! the kernel resets the connection, and the client may never see the response (RFC 9112, section 9.6). So
//! the server closes only its own side, and discards what arrives until the client is done.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// The most bytes that are discarded.
const LINGER_BYTES_MAX: usize = 64 << 20;
const BUFFER_BYTES: usize = 16 << 10;

/// Discards the input of a connection whose last response was sent.
#[derive(Debug)]
pub(super) struct Linger {
    /// Restarts whenever data arrives: a fixed time for everything would cut off large or slow uploads.
    idle: Pin<Box<Sleep>>,
    idle_timeout: Duration,
    /// Ends it even if data still arrives.
    deadline: Instant,
    bytes_left: usize,
}

impl Linger {
    pub(super) fn new(idle_timeout: Duration, time_max: Duration) -> Self {
        let idle = Box::pin(sleep(idle_timeout));
        Self {
            idle,
            idle_timeout,
            deadline: Instant::now() + time_max,
            bytes_left: LINGER_BYTES_MAX,
        }
    }

    /// Ready when the client has closed its side or is idle, or when a limit is reached.
    pub(super) fn poll_discard(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> Poll<()> {
        let mut discarded = [0; BUFFER_BYTES];
        while self.bytes_left > 0 && Instant::now() < self.deadline {
            let mut buffer = ReadBuf::new(&mut discarded);
            // Reading comes first: if this task was delayed, the timer may have expired while data waits.
            let Poll::Ready(read) = Pin::new(&mut *stream).poll_read(cx, &mut buffer) else {
                return self.idle.as_mut().poll(cx);
            };
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
            self.bytes_left = self.bytes_left.saturating_sub(buffer.filled().len());
            self.idle.as_mut().reset(Instant::now() + self.idle_timeout);
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncWriteExt, duplex};

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
    const TIME_MAX: Duration = Duration::from_mins(1);
    const CHUNK_INTERVAL: Duration = Duration::from_millis(500);

    /// How long the server lingers, in simulated time, if the client sends so many chunks and then stays
    /// connected.
    async fn linger_time(chunks: u32, chunk_bytes: usize) -> Duration {
        let (mut client, mut server) = duplex(1 << 20);
        let started = Instant::now();
        let sending = async {
            for _ in 0..chunks {
                sleep(CHUNK_INTERVAL).await;
                client.write_all(&vec![7; chunk_bytes]).await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        let mut linger = Linger::new(IDLE_TIMEOUT, TIME_MAX);
        tokio::select! {
            () = sending => {}
            () = poll_fn(|cx| linger.poll_discard(cx, &mut server)) => {}
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn lingers_while_the_client_sends_and_ends_when_it_is_idle() {
        assert_eq!(linger_time(0, 1).await, IDLE_TIMEOUT);
        assert_eq!(linger_time(20, 1).await, 20 * CHUNK_INTERVAL + IDLE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn endless_upload_ends_at_the_time_or_size_limit() {
        assert_eq!(linger_time(u32::MAX, 1).await, TIME_MAX);
        assert_eq!(linger_time(u32::MAX, LINGER_BYTES_MAX / 8).await, 8 * CHUNK_INTERVAL);
    }
}
