//! The socket of a client, with limits on the size, the memory and the time of messages.
//!
//! Responses are buffered until the connection waits for the client, so a batch of small messages takes one
//! read and one write. The listener limits the total time until the login.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use pgwire::messages::Message;
use pgwire::messages::response::{ErrorResponse, SslResponse};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use vltava_access::Access;
use vltava_access::handshakes::Handshakes;
use vltava_access::listener::Shutdown;
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::limits::request_memory::UNCOUNTED_BYTES;
use vltava_base::resources::{Reservation, Use};
use vltava_client::stream::Stream;
use vltava_metadata::quotas::QuotaKey;
use vltava_security::tls::ClientCertificate;
use vltava_sql::{SqlError, SqlState};

use crate::messages::{self, HEADER_BYTES, Incoming, STARTUP_HEADER_BYTES, error, violation};

/// The maximum size of a message after the login, and that of the startup message.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
const STARTUP_BYTES_MAX: usize = 10_000;
/// Other tasks run before a larger message is decoded.
const CHEAP_BYTES_MAX: usize = 1 << 10;
/// The free space for each read.
const READ_BYTES: usize = 4 << 10;
/// Responses are sent once this much is buffered.
const FLUSH_BYTES: usize = 16 << 10;
/// How long a large message waits for its memory.
const MEMORY_WAIT: Duration = Duration::from_secs(10);
/// How long a client may take to read a fatal error, or a response for which there is no memory.
const URGENT_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection has ended. If possible, the client was told why.
#[derive(Debug)]
pub(crate) struct Closed;

/// Why a statement must stop.
pub(crate) enum Interrupt {
    Canceled,
    Timeout,
    Shutdown,
    Closed,
}

pub(crate) struct Connection {
    stream: Stream,
    /// It is anonymous until the login.
    access: Access,
    quota: Option<Arc<ClientQuota>>,
    shutdown: Shutdown,
    cancel: (watch::Sender<()>, watch::Receiver<()>),
    input: BytesMut,
    output: BytesMut,
    /// The memory of the last message, if that is large.
    held: Option<Reservation>,
    /// Whether a message could not be encoded, so that the output is unusable.
    is_broken: bool,
    /// The limit on the wait for the next message, if the session is idle in a transaction.
    pub(crate) idle_timeout: Option<Duration>,
}

impl Connection {
    pub(crate) fn new(stream: Stream, access: Access, shutdown: Shutdown) -> Self {
        Self {
            stream,
            access,
            quota: None,
            shutdown,
            cancel: watch::channel(()),
            input: BytesMut::new(),
            output: BytesMut::new(),
            held: None,
            is_broken: false,
            idle_timeout: None,
        }
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }

    /// Accepts an `SSLRequest`, and performs the handshake.
    pub(crate) async fn encrypt(
        mut self,
        tls: &Handshakes,
    ) -> Result<(Self, Option<ClientCertificate>), Closed> {
        // Such bytes would later look as if they had been encrypted (CVE-2021-23214).
        if !self.input.is_empty() {
            return Err(self.fail(&violation("data has arrived before the TLS handshake")).await);
        }
        self.send(&SslResponse::Accept);
        self.flush().await?;
        let Stream::Plain(socket) = self.stream else { return Err(Closed) };
        let accepted = tls.accept(socket, self.access.caller().host).await;
        let (stream, certificate) = accepted.map_err(|error| {
            tracing::debug!(%error, "the TLS handshake of a PostgreSQL client has failed");
            Closed
        })?;
        let stream = Stream::Tls(Box::new(stream.into()));
        Ok((Self::new(stream, self.access, self.shutdown), certificate))
    }

    /// Applies the limits and the quotas of a user from now on.
    pub(crate) fn log_in(&mut self, access: Access, quota: Arc<ClientQuota>) {
        self.access = access;
        self.quota = Some(quota);
    }

    /// The signal that [interrupts](Self::interrupted) the current statement.
    pub(crate) fn cancel_signal(&self) -> watch::Sender<()> {
        self.cancel.0.clone()
    }

    /// Reads a message without a type: the startup message, or a request in its place.
    pub(crate) async fn read_startup(&mut self) -> Result<BytesMut, Closed> {
        self.fill(4).await?;
        let length = (&self.input[..]).get_u32() as usize;
        if !(STARTUP_HEADER_BYTES..=STARTUP_BYTES_MAX).contains(&length) {
            return Err(self.fail(&violation("this port expects PostgreSQL's protocol")).await);
        }
        self.fill(length).await?;
        Ok(self.input.split_to(length))
    }

    /// Reads a message of any type, including its header.
    pub(crate) async fn read_frame(&mut self, bytes_max: usize) -> Result<BytesMut, Closed> {
        self.held = None;
        self.fill(1).await?;
        self.idle_timeout = None;
        self.fill(HEADER_BYTES).await?;
        let length = ((&self.input[1..]).get_u32() as usize).saturating_add(1);
        if !(HEADER_BYTES..=bytes_max).contains(&length) {
            let message = format!(
                "a message must have {HEADER_BYTES} to {bytes_max} bytes, and not {length}"
            );
            return Err(self.fail(&violation(message)).await);
        }
        if length <= UNCOUNTED_BYTES {
            self.fill(length).await?;
            return Ok(self.input.split_to(length));
        }
        // Decoding copies the message once.
        let memory = self.access.memory(Use::HttpBodies);
        self.held = memory.reserve(2 * length, Instant::now() + MEMORY_WAIT).await.ok();
        if self.held.is_none() {
            let message = "there is no memory for another large message";
            return Err(self.fail(&error(SqlState::OutOfMemory, message, "try again later")).await);
        }
        self.input.reserve(length + READ_BYTES);
        self.fill(length).await?;
        let frame = self.input.split_to(length);
        // The large buffer is freed with the message.
        self.input = BytesMut::from(&self.input[..]);
        Ok(frame)
    }

    /// Reads the next message of a session, and waits until the user's quota admits it.
    pub(crate) async fn read(&mut self) -> Result<Incoming, Closed> {
        loop {
            self.flush_if_full().await?;
            let frame = self.read_frame(MESSAGE_BYTES_MAX).await?;
            self.await_quota().await;
            // The runtime would let a hundred messages run in one turn, whatever they cost.
            if frame.len() > CHEAP_BYTES_MAX {
                tokio::task::yield_now().await;
            }
            match frame[0] {
                b'X' => return self.flush().await.and(Err(Closed)),
                // A client may send the data of a COPY before it learns that the statement has failed.
                b'd' | b'c' | b'f' => {}
                _ => return self.or_fail(messages::decode(frame)).await,
            }
        }
    }

    /// Reads the next message during `COPY FROM`, unless the statement is canceled, or `expiry` comes first.
    pub(crate) async fn read_copy(
        &mut self,
        expiry: impl Future<Output = ()>,
    ) -> Result<BytesMut, Interrupt> {
        // Reading discards a request to cancel, because usually no statement runs meanwhile.
        let mut cancel = self.cancel.1.clone();
        self.held = None;
        tokio::task::coop::consume_budget().await;
        self.await_quota().await;
        let interrupt = tokio::select! {
            biased;
            _ = cancel.changed() => Some(Interrupt::Canceled),
            () = expiry => Some(Interrupt::Timeout),
            filled = self.fill(1) => filled.err().map(|Closed| Interrupt::Closed),
        };
        if let Some(interrupt) = interrupt {
            self.cancel.1.mark_unchanged();
            return Err(interrupt);
        }
        let frame = self.read_frame(MESSAGE_BYTES_MAX).await.map_err(|Closed| Interrupt::Closed)?;
        self.cancel.1 = cancel;
        Ok(frame)
    }

    /// Waits while the user's quota of processing time is used up.
    pub(crate) async fn await_quota(&mut self) {
        if let Some(quota) = self.quota.as_ref().filter(|_| self.access.has_quotas()) {
            quota.throttle(QuotaKey::RequestPercentage);
            quota.wait().await;
        }
    }

    /// Waits until the input has `length` bytes.
    async fn fill(&mut self, length: usize) -> Result<(), Closed> {
        if self.input.len() >= length {
            return Ok(());
        }
        self.flush().await?;
        let config = self.access.config();
        let idle_max = time_limit(config.connections_max_idle_ms);
        let (limit, state, setting) = if !self.input.is_empty() {
            let limit = time_limit(config.socket_request_receive_timeout_ms);
            (limit, SqlState::ProtocolViolation, "socket.request.receive.timeout.ms")
        } else if let Some(limit) = self.idle_timeout.filter(|limit| *limit < idle_max) {
            let state = SqlState::IdleInTransactionSessionTimeout;
            (limit, state, "idle_in_transaction_session_timeout")
        } else {
            (idle_max, SqlState::IdleSessionTimeout, "connections.max.idle.ms")
        };
        let receiving = async {
            while self.input.len() < length {
                receive(&mut self.stream, &mut self.input).await?;
            }
            // No statement was running.
            self.cancel.1.mark_unchanged();
            Ok::<(), Closed>(())
        };
        let reason = tokio::select! {
            biased;
            () = self.shutdown.requested() => shutting_down(),
            received = timeout(limit, receiving) => match received {
                Ok(received) => return received,
                Err(_) => error(state, format!("the connection has exceeded {setting}"), "connect again"),
            },
        };
        Err(self.fail(&reason).await)
    }

    /// Completes when the client cancels its statement or disconnects, or the node stops. Cancel-safe.
    pub(crate) async fn interrupted(&mut self) -> Interrupt {
        loop {
            let has_room = self.input.len() < UNCOUNTED_BYTES / 2;
            tokio::select! {
                biased;
                // Cannot fail, because `self` owns a sender.
                _ = self.cancel.1.changed() => return Interrupt::Canceled,
                () = self.shutdown.requested() => return Interrupt::Shutdown,
                received = receive(&mut self.stream, &mut self.input), if has_room => {
                    if received.is_err() {
                        return Interrupt::Closed;
                    }
                }
            }
        }
    }

    /// Buffers a message. Its strings must not contain a zero byte.
    pub(crate) fn send(&mut self, message: &impl Message) {
        if let Err(error) = message.encode(&mut self.output) {
            tracing::warn!(%error, "cannot encode a message for a PostgreSQL client");
            self.is_broken = true;
        }
    }

    /// Sends the buffered messages if there are enough, and lets other tasks run from time to time.
    pub(crate) async fn flush_if_full(&mut self) -> Result<(), Closed> {
        tokio::task::coop::consume_budget().await;
        if self.output.len() >= FLUSH_BYTES {
            self.flush().await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Sends the buffered messages.
    pub(crate) async fn flush(&mut self) -> Result<(), Closed> {
        let bytes = self.output.len();
        let held = (bytes > UNCOUNTED_BYTES)
            .then(|| self.access.memory(Use::HttpResponses).try_reserve(bytes));
        let limit = match held {
            Some(Err(_)) => URGENT_WRITE_TIMEOUT,
            _ => time_limit(self.access.config().connections_max_idle_ms),
        };
        self.write_within(limit).await?;
        if held.is_some() {
            self.output = BytesMut::new();
        }
        Ok(())
    }

    async fn write_within(&mut self, limit: Duration) -> Result<(), Closed> {
        if self.is_broken {
            return Err(Closed);
        }
        let writing = async {
            self.stream.write_all_buf(&mut self.output).await?;
            self.stream.flush().await
        };
        timeout(limit, writing).await.ok().and_then(Result::ok).ok_or(Closed)
    }

    /// Ends the connection with an error.
    pub(crate) async fn fail(&mut self, error: &SqlError) -> Closed {
        let (peer, metrics) = (self.access.caller().host, &self.access.metrics().connections);
        tracing::debug!(%peer, cause = %error.message, "PostgreSQL connection closed");
        match error.state {
            SqlState::AdminShutdown => {}
            SqlState::IdleSessionTimeout | SqlState::IdleInTransactionSessionTimeout => {
                metrics.closed_idle.inc();
            }
            SqlState::TooManyConnections => _ = metrics.rejected.inc(),
            _ => _ = metrics.closed_for_cause.inc(),
        }
        let fields = messages::fields("FATAL", error.state.code(), &error.message, &error.help);
        self.send(&ErrorResponse::new(fields));
        self.close().await
    }

    /// Ends the connection if `result` is an error.
    pub(crate) async fn or_fail<T>(&mut self, result: Result<T, SqlError>) -> Result<T, Closed> {
        match result {
            Ok(value) => Ok(value),
            Err(error) => Err(self.fail(&error).await),
        }
    }

    /// Sends the buffered messages, and ends TLS in order. Otherwise, libpq would report an error of its own.
    pub(crate) async fn close(&mut self) -> Closed {
        if self.write_within(URGENT_WRITE_TIMEOUT).await.is_ok() {
            // The client may have left already.
            let _ = timeout(URGENT_WRITE_TIMEOUT, self.stream.shutdown()).await;
        }
        Closed
    }
}

pub(crate) fn shutting_down() -> SqlError {
    error(SqlState::AdminShutdown, "the node is shutting down", "connect to another node")
}

/// Reads at least one byte. Cancel-safe.
async fn receive(stream: &mut Stream, input: &mut BytesMut) -> Result<(), Closed> {
    input.reserve(READ_BYTES);
    match stream.read_buf(input).await {
        Ok(0) | Err(_) => Err(Closed),
        Ok(_) => Ok(()),
    }
}

/// A negative setting means no limit.
fn time_limit(ms: i64) -> Duration {
    u64::try_from(ms).map_or(Duration::MAX, Duration::from_millis)
}
