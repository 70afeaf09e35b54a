//! One client connection: starts requests in order, and sends their responses in the same order.
//!
//! ```text
//!            decode           ordered half            rest, one at a time at the head
//! socket ─▶ buffer ─▶ [starting: 0..1] ─▶ [waiting: 0..=PIPELINE_MAX] ─▶ [outgoing] ─▶ socket
//! ```
//!
//! * A request starts only after the previous one has fixed its order: a Produce once its batches are in
//!   the log, a Fetch once its session is open. The rest of these requests (waiting for the quorum, long
//!   polling) overlaps with later ones, as does that of OffsetCommit, JoinGroup and SyncGroup. Every other
//!   request starts when all earlier ones are complete.
//! * Responses are sent in request order. Only the head of `waiting` is polled: later requests could not get
//!   their responses earlier, and make progress without being polled.
//! * Memory is bounded. Frames stay in the buffer until their requests may start, so the connection stops
//!   reading from a client that does not read its responses. Large frames use memory that all connections
//!   share ([`vltava_base::limits::request_memory`]).
//! * While the [backlog](crate::backlog) of its user is full, only heartbeats and commits start, and the
//!   connection closes if its client leaves large responses unread.
//! * While its service mutes it, no request starts, and it reads only what needs no shared memory.
//! * A connection whose requests are always ready yields its worker after a time slice.
//! * A request must arrive completely within a time limit after its first byte, or the connection closes.
//!   The limit does not apply while the connection is not reading. A large request must arrive faster while
//!   others wait for memory.
//! * A request that panics or cannot get a response closes only this connection, after the earlier responses.
//! * A started request is polled until its order is fixed, and an exclusive one until it completes, even if
//!   the client disconnects. It is only interrupted if the process ends, a shutdown times out, or the
//!   client's login is revoked.
//!
//! Requests are handled by a [`Service`], so this module depends on the frame format, but not on any
//! API. All state belongs to the single task of the connection and ends with it, so there are no locks
//! and no channels.

use std::any::Any;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_base::limits::request_memory::{RequestMemory, RequestReservation};
use vltava_base::telemetry::metrics::{ConnectionMetrics, Histogram};
use vltava_protocol::messages::ResponseFrame;
use vltava_security::login::LoggedIn;

pub use self::alarm::Alarm;
use self::alarm::Timer;
use self::incoming::{Frame, Incoming, Read};
use self::outgoing::{Next, Outgoing, Waiting};
pub use self::outgoing::{OUTGOING_BYTES_MAX, Part};
pub use self::socket::Socket;
use self::timers::{Expired, Timers};
pub(crate) use self::unix::do_not_pace;
use crate::backlog::{BACKLOG_RETRY, Backlog, Charged, is_exempt};

mod alarm;
mod incoming;
mod outgoing;
mod socket;
mod timers;
/// Platform-specific socket operations. `linux.rs` has the same items as `unix.rs`, but faster.
#[cfg_attr(target_os = "linux", path = "connection/linux.rs")]
mod unix;

/// The maximum number of started requests that wait for their responses.
pub const PIPELINE_MAX: usize = 64;
/// How long a connection may keep its worker while requests are ready.
const SLICE: Duration = Duration::from_micros(500);
/// The maximum number of slices in one `writev`. Linux allows far more (`IOV_MAX`), but that gains nothing.
const WRITE_SLICES_MAX: usize = 64;
/// How long a connection may take to respond to the started requests at shutdown.
pub const DRAIN_MS_MAX: u64 = 5_000;
/// The number of waiting requests that are not part of the backlog. An idempotent producer sends no more.
const UNCOUNTED_REQUESTS: usize = 5;
/// The estimated memory of each further request. Handlers add to it for a request with many partitions.
const REQUEST_BYTES: usize = 4 << 10;
/// While the backlog is full, a client with more unsent bytes in it must read within [`UNREAD_TIMEOUT`].
const UNREAD_BYTES_MAX: usize = 64 << 10;
const UNREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A boxed future of a connection's task.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Responds to the requests of a connection.
pub trait Service: Send + 'static {
    /// Starts the request in `frame` (header and body, without the length). Returns `None` if the request
    /// must wait until all earlier ones are complete; the connection then tries again. If `idle` is set,
    /// they are, and the request must start.
    fn begin(&mut self, frame: &Bytes, idle: bool) -> Option<Boxed<Stage>>;

    /// Called before the first request, if the client's certificate names its user.
    fn certified(&mut self, _user: LoggedIn) {}

    /// The backlog of the client's user, if that has limits. Once there is one, it does not change.
    fn backlog(&self) -> Option<&Arc<Backlog>> {
        None
    }

    /// The maximum size of a request with this API key, if it is lower than the connection's own limit.
    fn request_bytes_max(&self, _api_key: i16) -> usize {
        usize::MAX
    }

    /// If the next request may not start yet: when to ask again. `next` is what has arrived of its frame,
    /// with the length.
    fn muted_until(&mut self, _next: &[u8]) -> Option<tokio::time::Instant> {
        None
    }

    /// Whether the latest request must be notified of a disconnect before its order is fixed. Otherwise
    /// nothing is read until then.
    fn watches_client(&self) -> bool {
        false
    }

    /// Called when the client has closed its side and will send nothing more. Requests that wait for other
    /// clients may be abandoned, but those that are almost complete still get a response.
    fn client_ended(&mut self) {}
}

/// The progress of a started request.
pub enum Stage {
    Done(Reply),
    /// Its order is fixed. The next request may start while the rest of this one is pending.
    Ordered(Boxed<Reply>),
}

/// The result of a request.
pub enum Reply {
    Frame(ResponseFrame<Part>),
    /// The last response. The connection closes once it is sent, for this reason.
    Last(ResponseFrame<Part>, CloseCause),
    /// No response, as for a Produce with acks 0.
    Silent,
    /// No response. The connection closes after the earlier responses, for this reason.
    Close(CloseCause),
}

/// Why the server closes a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseCause {
    /// The length prefix is outside the bounds.
    #[error("bad frame: {0}")]
    Frame(String),
    /// The request header cannot be read, or its API key or version is not supported.
    #[error("bad request header: {0}")]
    Header(String),
    /// The request body cannot be read.
    #[error("malformed request: {0}")]
    Malformed(String),
    /// The request, or its response, exceeds a limit.
    #[error("{0}")]
    Limit(String),
    /// A response could not be encoded, which is a bug.
    #[error("{0}")]
    Encode(String),
    /// A request did not arrive completely in time.
    #[error("a request was received too slowly")]
    Slow,
    /// A Produce with acks 0 failed. Closing the connection is the only way to signal that.
    #[error("produce without acknowledgement failed: {0}")]
    Unacknowledged(String),
    /// The client failed to log in, or its user was changed.
    #[error("{0}")]
    Login(String),
    /// A test has asked for it.
    #[error("an injected fault has discarded the response")]
    Fault,
    /// A handler panicked, which is a bug.
    #[error("request panicked: {0}")]
    Panicked(String),
}

/// How a connection ended.
#[derive(Debug)]
pub enum Ended {
    /// The client closed it.
    ByClient,
    /// No data was transferred for `connections.max.idle.ms`.
    Idle,
    /// The server shuts down.
    Shutdown,
    /// The server closed it.
    Closed(CloseCause),
    /// The socket failed.
    Failed(io::Error),
}

/// The settings and the shared resources of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionConfig {
    /// `socket.request.max.bytes`: the maximum size of a request.
    pub request_bytes_max: usize,
    /// `connections.max.idle.ms`; `None` keeps idle connections.
    pub idle_max: Option<Duration>,
    /// `socket.request.receive.timeout.ms`; `None` means no limit.
    pub receive_max: Option<Duration>,
    /// The memory that large requests share.
    pub memory: RequestMemory,
    /// The metrics of all connections.
    pub metrics: ConnectionMetrics,
}

/// One connection over a stream `S`: a socket, or a pipe in tests.
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct Connection<S, V> {
    socket: S,
    service: V,
    incoming: Incoming,
    /// A complete frame whose request must wait until all earlier ones are complete.
    parked: Option<Frame>,
    /// Set while the service holds back the next request: when to ask it again.
    muted: Option<tokio::time::Instant>,
    mute_timer: Timer,
    starting: Option<Starting>,
    waiting: VecDeque<Waiting>,
    /// Bytes of the responses in `waiting`.
    waiting_bytes: usize,
    outgoing: Outgoing,
    /// This connection's part of its user's backlog.
    charged: Option<Charged>,
    /// Whether the next request was counted as delayed by that backlog.
    is_delayed: bool,
    /// When the client will have left large responses unread for too long.
    unread_until: Option<tokio::time::Instant>,
    unread_timer: Timer,
    /// Whether the socket has sent all data that it accepted. With TLS, it may hold some back.
    is_flushed: bool,
    queue_time: Histogram,
    /// When data last arrived, which completed all frames that have not started yet.
    arrived: Instant,
    /// Whether more requests may start. Not after one that closes the connection, nor during a shutdown.
    accepting: bool,
    /// Set when no further requests get a response. The result of the current one is then dropped.
    abandoned: bool,
    /// Set when nothing more is read: how the connection ends once all started requests have a response.
    ending: Option<Ended>,
    timers: Timers,
    shutdown: Boxed<()>,
}

/// A request whose order is not fixed yet, and the memory reserved for its frame.
struct Starting {
    stage: Boxed<Stage>,
    _held: RequestReservation,
}

impl<S, V> Connection<S, V>
where
    S: Socket,
    V: Service,
{
    /// A connection that serves `socket` until it ends or `shutdown` completes.
    pub fn new(
        socket: S,
        service: V,
        config: &ConnectionConfig,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self {
            socket,
            service,
            incoming: Incoming::new(config.request_bytes_max, config.memory.clone()),
            parked: None,
            muted: None,
            mute_timer: Timer::default(),
            starting: None,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            outgoing: Outgoing::new(config.metrics.unread_bytes.clone()),
            charged: None,
            is_delayed: false,
            unread_until: None,
            unread_timer: Timer::default(),
            is_flushed: true,
            queue_time: config.metrics.queue_time.clone(),
            arrived: Instant::now(),
            accepting: true,
            abandoned: false,
            ending: None,
            timers: Timers::new(config.idle_max, config.receive_max),
            shutdown: Box::pin(shutdown),
        }
    }

    /// Serves the connection until it ends. Dropping the future closes the connection immediately: appended
    /// batches remain, but unsent responses are lost, and the current request is interrupted.
    pub async fn serve(mut self) -> Ended {
        let ended = poll_fn(|cx| self.poll_until_shutdown(cx)).await;
        if !matches!(ended, Ended::Shutdown) {
            return ended;
        }
        // Start no more requests, and respond to those in progress within the time limit.
        self.accepting = false;
        self.ending = Some(Ended::Shutdown);
        let drained = poll_fn(|cx| self.poll_serve(cx));
        let limit = Duration::from_millis(DRAIN_MS_MAX);
        tokio::time::timeout(limit, drained).await.unwrap_or(Ended::Shutdown)
    }

    fn poll_until_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        if self.shutdown.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ended::Shutdown);
        }
        self.poll_serve(cx)
    }

    /// Repeats all steps while any makes progress, but yields to other tasks after a time slice.
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        let slice = Instant::now() + SLICE;
        loop {
            let mut moved = self.poll_begin(cx, slice);
            moved |= self.poll_waiting(cx);
            moved |= self.poll_write(cx).unwrap_or_else(|error| {
                self.lose(Ended::Failed(error));
                true
            });
            moved |= self.poll_backlog(cx);
            moved |= self.poll_read(cx);
            if !moved {
                break;
            }
            if Instant::now() >= slice {
                // This wakes the task after the worker has polled the sockets. A task that wakes itself
                // would run for 61 slices before the worker notices the requests of other clients.
                let _ = pin!(tokio::task::yield_now()).poll(cx);
                return Poll::Pending;
            }
        }
        if let Some(until) = self.muted
            && self.mute_timer.poll_until(cx, until).is_ready()
        {
            self.muted = None;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        // There was no progress, so the buffer contains no frame whose request could start. One that is
        // muted is still served: a producer without acks may have sent its last requests, and left.
        let is_held_back = self.muted.is_some() && self.has_frame();
        if self.is_quiet()
            && !is_held_back
            && let Some(ended) = self.ending.take()
        {
            return Poll::Ready(ended);
        }
        self.poll_timers(cx)
    }

    /// Whether a complete frame waits for its request to start.
    fn has_frame(&self) -> bool {
        self.parked.is_some() || self.incoming.is_ready()
    }

    /// Whether a full backlog delays the next request.
    fn waits_for_backlog(&self) -> bool {
        let parked = self.parked.as_ref().map(|frame| &frame.bytes[..]);
        match parked.or_else(|| self.incoming.peek()) {
            Some(frame) if is_exempt(frame) => !self.is_quiet(),
            // A complete oversized frame is not held back, because other users wait for its permit.
            Some(_) => !self.incoming.is_oversized(),
            None => self.incoming.deferrable().is_some(),
        }
    }

    /// Charges the connection's memory to its user. Closes the connection if its unread responses stop the
    /// user's other clients.
    fn poll_backlog(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(backlog) = self.service.backlog() else { return false };
        self.incoming.limit_to(&backlog.user);
        let mut bytes = self.outgoing.heap_bytes
            + self.waiting.len().saturating_sub(UNCOUNTED_REQUESTS) * REQUEST_BYTES;
        if self.waiting_bytes > 0 {
            bytes += self.waiting.iter().map(Waiting::heap_bytes).sum::<usize>();
        }
        if bytes != self.charged.as_ref().map_or(0, |it| it.bytes) {
            // Release it first, so that other connections never see it twice.
            drop(self.charged.take());
            self.charged = (bytes > 0).then(|| backlog.charge(bytes));
        }
        if bytes <= UNREAD_BYTES_MAX || self.outgoing.bytes == 0 {
            return false;
        }
        let from_now = || tokio::time::Instant::now() + UNREAD_TIMEOUT;
        let until = *self.unread_until.get_or_insert_with(from_now);
        if self.unread_timer.poll_until(cx, until).is_pending() {
            return false;
        }
        self.unread_until = None;
        if backlog.is_full() {
            let cause = "the client reads no responses, and its user's request backlog is full";
            self.lose(Ended::Closed(CloseCause::Limit(cause.to_owned())));
        }
        true
    }

    /// Whether no request is in progress and all responses are sent.
    fn is_quiet(&self) -> bool {
        self.starting.is_none()
            && self.waiting.is_empty()
            && self.outgoing.bytes == 0
            && self.is_flushed
    }

    /// Polls the request whose order is not fixed yet, and starts the ones after it, until `slice` ends.
    fn poll_begin(&mut self, cx: &mut Context<'_>, slice: Instant) -> bool {
        let mut moved = false;
        loop {
            if let Some(starting) = self.starting.as_mut() {
                match guarded(|| starting.stage.as_mut().poll(cx)) {
                    Ok(Poll::Pending) => return moved,
                    Ok(Poll::Ready(_)) if self.abandoned => self.starting = None,
                    Ok(Poll::Ready(Stage::Done(Reply::Close(cause)))) => {
                        self.starting = None;
                        self.close_in_order(cause);
                    }
                    Ok(Poll::Ready(Stage::Done(reply))) if self.waiting.is_empty() => {
                        self.starting = None;
                        self.finish(reply);
                    }
                    Ok(Poll::Ready(Stage::Done(reply))) => {
                        self.starting = None;
                        self.wait(Waiting::Ready(reply));
                    }
                    Ok(Poll::Ready(Stage::Ordered(rest))) => {
                        self.starting = None;
                        self.wait(Waiting::Rest(rest));
                    }
                    Err(panic) => {
                        self.starting = None;
                        self.close_in_order(CloseCause::Panicked(panic));
                    }
                }
                moved = true;
            }
            if self.is_full() || (moved && Instant::now() >= slice) {
                return moved;
            }
            let Some(frame) = self.next_frame() else {
                return moved;
            };
            let idle = self.waiting.is_empty();
            match guarded(|| self.service.begin(&frame.bytes, idle)) {
                Ok(Some(stage)) => {
                    self.queue_time.observe(self.arrived.elapsed());
                    self.starting = Some(Starting { stage, _held: frame.held });
                }
                Ok(None) => {
                    assert!(!idle, "an idle connection's request begins");
                    self.parked = Some(frame);
                    return moved;
                }
                Err(panic) => self.close_in_order(CloseCause::Panicked(panic)),
            }
            moved = true;
        }
    }

    /// The next frame, if it is complete.
    fn next_frame(&mut self) -> Option<Frame> {
        self.muted = None;
        if !self.accepting {
            return None;
        }
        if let Some(backlog) = self.service.backlog()
            && backlog.is_full()
            && self.waits_for_backlog()
        {
            if !std::mem::replace(&mut self.is_delayed, true) {
                backlog.count_delay();
            }
            self.muted = Some(tokio::time::Instant::now() + BACKLOG_RETRY);
            return None;
        }
        self.is_delayed = false;
        if let Some(frame) = self.parked.take() {
            return Some(frame);
        }
        if let Some(next) = self.incoming.deferrable() {
            self.muted = self.service.muted_until(next);
            if self.muted.is_some() {
                return None;
            }
        }
        let service = &self.service;
        match self.incoming.next(|api_key| service.request_bytes_max(api_key)) {
            Ok(None) => None,
            Ok(frame) => {
                self.timers.receiving(false);
                frame
            }
            Err(error) => {
                self.close_in_order(CloseCause::Frame(error.to_string()));
                None
            }
        }
    }

    /// Whether the maximum number of requests or response bytes is pending.
    fn is_full(&self) -> bool {
        self.waiting.len() >= PIPELINE_MAX
            || self.outgoing.bytes + self.waiting_bytes >= OUTGOING_BYTES_MAX
    }

    /// Queues a started request until it is its turn to get a response.
    fn wait(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.bytes();
        self.waiting.push_back(waiting);
    }

    /// Completes the waiting requests in order.
    fn poll_waiting(&mut self, cx: &mut Context<'_>) -> bool {
        let mut moved = false;
        while !self.outgoing.is_full()
            && let Some(head) = self.waiting.pop_front()
        {
            self.waiting_bytes -= head.bytes();
            let reply = match head {
                Waiting::Ready(reply) => reply,
                Waiting::Rest(mut rest) => match guarded(|| rest.as_mut().poll(cx)) {
                    Ok(Poll::Pending) => {
                        self.waiting.push_front(Waiting::Rest(rest));
                        break;
                    }
                    Ok(Poll::Ready(reply)) => reply,
                    Err(panic) => Reply::Close(CloseCause::Panicked(panic)),
                },
            };
            self.finish(reply);
            moved = true;
        }
        moved
    }

    /// Handles the result of the oldest request.
    fn finish(&mut self, reply: Reply) {
        match reply {
            Reply::Frame(frame) => self.outgoing.push(frame),
            Reply::Silent => {}
            Reply::Last(frame, cause) => {
                self.outgoing.push(frame);
                self.abandon(Ended::Closed(cause));
            }
            Reply::Close(cause) => {
                // Later requests get no response. Earlier responses are already queued.
                self.abandon(Ended::Closed(cause));
            }
        }
    }

    /// Closes the connection after the responses to all earlier requests. No further request starts.
    fn close_in_order(&mut self, cause: CloseCause) {
        self.accepting = false;
        self.wait(Waiting::Ready(Reply::Close(cause)));
    }

    /// Ends the connection without responding to any further request. The current request continues until its
    /// order is fixed, so a disconnect never interrupts a handler halfway through a change.
    fn abandon(&mut self, ended: Ended) {
        self.accepting = false;
        self.abandoned = true;
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.ending = Some(ended);
    }

    /// Ends the connection and discards all responses, since they cannot be sent.
    fn lose(&mut self, ended: Ended) {
        self.outgoing.clear();
        self.is_flushed = true;
        self.service.client_ended();
        self.abandon(ended);
    }

    /// Writes pending responses: many with one system call, and large sequences of batches directly
    /// from their files.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut moved = false;
        while self.outgoing.bytes > 0 {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES_MAX];
            let sent = match self.outgoing.next(&mut slices) {
                Next::Memory(count, more) => self.socket.poll_send(cx, &slices[..count], more)?,
                Next::File(batches, sent) => self.socket.poll_send_file(cx, batches, sent)?,
            };
            let written = match sent {
                Poll::Pending => return Ok(moved),
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => written,
            };
            self.outgoing.advance(written);
            self.unread_until = None;
            self.is_flushed = false;
            self.timers.touch();
            moved = true;
        }
        if !self.is_flushed {
            self.is_flushed = Pin::new(&mut self.socket).poll_flush(cx)?.is_ready();
        }
        Ok(moved)
    }

    /// Reads the available data, up to the free memory, unless the buffer already contains a frame that could
    /// start. Behind a request that watches the client, it keeps reading to detect a disconnect.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> bool {
        let has_use = match self.starting {
            None if self.muted.is_some() => self.incoming.is_uncounted(),
            None => !self.incoming.is_ready(),
            Some(_) => self.service.watches_client() && self.incoming.is_uncounted(),
        };
        let wanted = has_use
            && self.ending.is_none()
            && self.accepting
            && self.parked.is_none()
            && !self.is_full()
            // Behind a long poll, an oversized frame could keep its permit for as long as the client likes.
            && (self.waiting.is_empty() || !self.incoming.is_oversized());
        if !wanted {
            self.timers.receiving(false);
            return false;
        }
        let read = self.incoming.poll_read(&mut self.socket, cx);
        let is_awaited = self.starting.is_none() && self.muted.is_none();
        self.timers.receiving(is_awaited && self.incoming.awaits_client());
        if let Some(every) = self.incoming.check_interval() {
            self.timers.watch(every);
        }
        match read {
            Poll::Pending => return false,
            Poll::Ready(Ok(Read::End)) => {
                self.ending = Some(Ended::ByClient);
                self.service.client_ended();
            }
            Poll::Ready(Ok(Read::Some)) => {
                self.arrived = Instant::now();
                self.timers.touch();
            }
            Poll::Ready(Err(error)) => self.lose(Ended::Failed(error)),
        }
        true
    }

    /// Returns `Ready` when the connection has timed out: no data was transferred for too long and no
    /// request is in progress, or a request arrives too slowly.
    ///
    /// Unsent responses do not keep a connection open. Neither do waiting requests once the client
    /// has closed its side: it may be dead, and a long poll would occupy the connection for as
    /// long as it asked.
    fn poll_timers(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        let awaited = self.ending.is_none() && !self.waiting.is_empty();
        let busy = self.starting.is_some() || self.muted.is_some() || awaited;
        let incoming = &mut self.incoming;
        self.timers.poll(cx, busy, || incoming.is_too_slow()).map(|expired| match expired {
            Expired::Idle => Ended::Idle,
            Expired::Receiving => Ended::Closed(CloseCause::Slow),
        })
    }
}

/// Runs part of a request, and returns a panic as text. This is safe for state shared with other
/// connections: its locks do not poison, and its critical sections do not panic halfway. (An assertion that
/// fails there stops the partition's group, not the node.)
fn guarded<T>(piece: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(piece)).map_err(|payload| panic_text(payload.as_ref()))
}

fn panic_text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().copied();
    let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("of unknown kind").to_owned()
}

#[cfg(test)]
mod tests;
