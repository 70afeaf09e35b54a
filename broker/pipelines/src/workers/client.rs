//! One call: the request with its signature, and the response within its limits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HOST, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use vltava_base::clock::Clock;
use vltava_base::resources::{Pool, Reservation};
use vltava_metadata::workers::WorkerUrl;
use vltava_streams::log_access::calls::{CallError, CallRequest};

use super::CLUSTER_HEADER;
use super::connection::{Connection, ConnectionPool};
use super::guard::Guard;
use super::secrets::{SecretFile, Secrets};

/// The largest response.
pub(super) const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// A response of up to this size never waits for memory. A larger one reserves all that it may still need in
/// one step, so that no two responses each hold a part and wait for more.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// How much of the body of an error is quoted, and how long that may take to arrive.
const QUOTED_CHARS_MAX: usize = 200;
const QUOTE_WAIT_MAX: Duration = Duration::from_secs(1);
/// How much of it is read: enough for a whole token that starts in the quote.
const ERROR_BYTES_MAX: usize = 32 << 10;

/// Calls one URL.
pub(super) struct Client {
    pub(super) pool: ConnectionPool,
    timeout: Duration,
    secrets: SecretFile,
    clock: Arc<Clock>,
    /// `None` outside a node.
    guard: Option<Arc<Guard>>,
    memory: Pool,
}

/// The body of a response with a status of 2xx, and its memory.
pub(super) struct CallResponse {
    pub(super) body: Bytes,
    pub(super) held: Option<Reservation>,
}

/// As [`CallError`]. The texts are printable ASCII.
#[derive(Debug)]
pub(super) struct Error {
    pub(super) is_outage: bool,
    /// The worker has responded with the status of an outage, which an event may have caused.
    pub(super) has_outage_status: bool,
    /// For the statistics, which other users and alerts get, too.
    pub(super) reason: String,
    /// The start of the body, after a colon. It may have parts of records.
    pub(super) quote: String,
}

impl Client {
    pub(super) fn new(
        url: WorkerUrl,
        timeout: Duration,
        tls: TlsConnector,
        secrets: SecretFile,
        clock: Arc<Clock>,
    ) -> Self {
        let pool = ConnectionPool::new(url, tls);
        let memory = Pool::new(usize::MAX);
        Self { pool, timeout, secrets, clock, guard: None, memory }
    }

    /// The same client, within the rules and the memory of a node.
    pub(super) fn of_node(self, guard: Arc<Guard>, memory: Pool) -> Self {
        Self { guard: Some(guard), memory, ..self }
    }

    /// Dropping the future closes its connection.
    pub(super) async fn call(&self, call: &CallRequest) -> Result<CallResponse, Error> {
        // Also before a connection is reused: a single node may have become a cluster.
        let guard = self.guard.as_deref();
        let permit = guard.map(|guard| guard.permit(&self.pool.url)).transpose();
        let permit = permit.map_err(|reason| Error::outage(&reason))?;
        let secrets = self.secrets.load().await.map_err(|reason| Error::outage(&reason))?;
        let mut broken = None;
        if let Some(connection) = self.pool.take().await {
            // The worker may have closed it just now, as idle. That cannot be distinguished from a crash.
            match self.exchange(connection, call, &secrets).await {
                Ok(result) => return result,
                Err(error) => broken = Some(error),
            }
        }
        let opened = self.pool.open(guard.zip(permit.as_ref())).await;
        // If it was a crash, this call may be its cause, and must not pass for an outage.
        let connection =
            opened.map_err(|reason| broken.unwrap_or_else(|| Error::outage(&reason)))?;
        self.exchange(connection, call, &secrets).await?
    }

    /// The outer error says that the connection has ended before any response.
    async fn exchange(
        &self,
        mut connection: Connection,
        call: &CallRequest,
        secrets: &Secrets,
    ) -> Result<Result<CallResponse, Error>, Error> {
        let request = match self.request(call, secrets) {
            Ok(request) => request,
            Err(error) => return Ok(Err(Error::failure(&format!("invalid request: {error}")))),
        };
        let deadline = Instant::now() + self.timeout;
        let response = match timeout_at(deadline, connection.sender.send_request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.is_parse() => {
                return Ok(Err(Error::outage(&format!("the response is not HTTP/1: {error}"))));
            }
            Ok(Err(error)) => return Err(Error::broken(&error)),
            Err(_) => return Ok(Err(self.timed_out())),
        };
        if !response.status().is_success() {
            return Ok(Err(rejection(response, secrets).await));
        }
        let result = self.read(response.into_body(), deadline).await;
        Ok(result.inspect(|_| self.pool.keep(connection)))
    }

    fn request(
        &self,
        call: &CallRequest,
        secrets: &Secrets,
    ) -> hyper::http::Result<Request<Full<Bytes>>> {
        let url = &self.pool.url;
        let timestamp = self.clock.now().0.div_euclid(1000);
        let mut request = Request::post(&url.target)
            .header(HOST, url.authority())
            .header(USER_AGENT, concat!("vltava/", env!("CARGO_PKG_VERSION")))
            .header("webhook-id", &call.id)
            .header("webhook-timestamp", timestamp);
        if let Some(signature) = secrets.sign(&call.id, timestamp, &call.body) {
            request = request.header("webhook-signature", signature);
        }
        if let Some(authorization) = &secrets.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        if let Some(guard) = &self.guard {
            request = request.header(CLUSTER_HEADER, guard.cluster_id());
        }
        for (name, value) in &call.headers {
            request = request.header(*name, value);
        }
        // Without it, hyper sends no length for an empty body, which simple servers need.
        request.header("content-length", call.body.len()).body(Full::new(call.body.clone()))
    }

    async fn read(&self, mut body: Incoming, mut deadline: Instant) -> Result<CallResponse, Error> {
        let too_large = || Error::failure("the response is larger than 16 MiB");
        let announced = body.size_hint().exact();
        if announced.is_some_and(|bytes| bytes > RESPONSE_BYTES_MAX as u64) {
            return Err(too_large());
        }
        let bytes_max = announced.map_or(RESPONSE_BYTES_MAX, |bytes| bytes as usize);
        let mut bytes = Vec::new();
        let mut held = None;
        while let Some(frame) =
            timeout_at(deadline, body.frame()).await.map_err(|_| self.timed_out())?
        {
            let Ok(data) = frame.map_err(|error| Error::broken(&error))?.into_data() else {
                continue;
            };
            let length = bytes.len() + data.len();
            if length > bytes_max {
                return Err(too_large());
            }
            if length > UNCOUNTED_BYTES && held.is_none() {
                // Neither this wait nor its failure is the fault of an event.
                let began = Instant::now();
                let reserved = timeout(self.timeout, self.memory.acquire(bytes_max)).await;
                let full =
                    |_| Error::outage("other large responses are using all memory for responses");
                held = Some(reserved.map_err(full)?);
                deadline += began.elapsed();
            }
            if length > bytes.capacity() {
                bytes.reserve_exact((length * 2).min(bytes_max) - bytes.len());
            }
            bytes.extend_from_slice(&data);
        }
        if let Some(held) = &mut held {
            held.shrink_to(bytes.capacity());
        }
        Ok(CallResponse { body: bytes.into(), held })
    }

    fn timed_out(&self) -> Error {
        Error::failure(&format!("no complete response within {} ms", self.timeout.as_millis()))
    }
}

/// The error for a status other than 2xx.
async fn rejection(response: Response<Incoming>, secrets: &Secrets) -> Error {
    let status = response.status();
    let mut body = response.into_body();
    let mut bytes = Vec::new();
    let read = async {
        while bytes.len() < ERROR_BYTES_MAX
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    };
    // The status is enough.
    let _ = timeout(QUOTE_WAIT_MAX, read).await;
    let text = secrets.redact(&String::from_utf8_lossy(&bytes));
    let mut quote = printable(&text.trim().chars().take(QUOTED_CHARS_MAX).collect::<String>());
    if !quote.is_empty() {
        quote.insert_str(0, ": ");
    }
    let mut reason = format!("status {}", status.as_u16());
    if status.is_redirection() {
        reason.push_str(", and redirects are not followed");
    }
    let is_outage = is_outage(status);
    Error { is_outage, has_outage_status: is_outage, reason, quote }
}

/// Whether a status is normally about the worker, its route or its credentials, and not about the events.
fn is_outage(status: StatusCode) -> bool {
    matches!(status.as_u16(), 300..=399 | 401 | 403 | 404 | 429 | 502..=504)
}

/// A text on one line, in printable ASCII.
fn printable(text: &str) -> String {
    let words =
        text.split_whitespace().map(|word| word.replace(|it: char| !it.is_ascii_graphic(), "?"));
    words.collect::<Vec<_>>().join(" ")
}

impl Error {
    pub(super) fn outage(reason: &str) -> Self {
        Self { is_outage: true, ..Self::failure(reason) }
    }

    fn failure(reason: &str) -> Self {
        let reason = printable(reason);
        let quote = String::new();
        Self { is_outage: false, has_outage_status: false, reason, quote }
    }

    fn broken(error: &hyper::Error) -> Self {
        let cause = std::error::Error::source(error).unwrap_or(error);
        Self::failure(&format!("the connection ended without a complete response: {cause}"))
    }
}

impl From<Error> for CallError {
    fn from(Error { is_outage, has_outage_status, reason, quote }: Error) -> Self {
        match (is_outage, has_outage_status) {
            (true, _) => Self::Outage(reason + &quote),
            (false, true) => Self::Declined(reason + &quote),
            (false, false) => Self::Failure(reason + &quote),
        }
    }
}
