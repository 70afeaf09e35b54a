//! A single connection of the client: frames, correlation ids and the versions that the broker supports.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use vltava_protocol::api::KnownApi;
use vltava_protocol::frame::FrameDecoder;
use vltava_protocol::messages::{
    ApiVersionsRequest, Decodable, Encodable, HeaderVersion, Request, RequestHeader, ResponseHeader,
};

use super::net::TcpStream;
use super::security::ClientSecurity;
use super::security::tls::{explain, explain_handshake};
use super::stream::{Stream, TLS_ALERT};
use super::throttle::Throttle;
use super::{ClientError, text, waiting};
use login::{Proof, Session};

mod login;

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Minimum space for a single read.
const READ_BYTES: usize = 64 << 10;
/// The client id in request headers.
pub(super) const CLIENT_ID: &str = "vltava";

/// The versions of an API that a caller supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    min: i16,
    max: i16,
}

impl Versions {
    pub const fn of(min: i16, max: i16) -> Self {
        assert!(min <= max);
        Self { min, max }
    }

    /// Returns the highest version that both sides support.
    fn agree(self, broker: Option<&(i16, i16)>) -> Option<i16> {
        let &(min, max) = broker?;
        let highest = self.max.min(max);
        (highest >= self.min.max(min)).then_some(highest)
    }
}

/// A connection to a broker whose versions are known.
///
/// If an exchange does not complete (the connection broke, it timed out, or its future was dropped), some
/// of its bytes may still arrive. So the next exchange reconnects first.
#[derive(Debug)]
pub(super) struct Connection {
    address: String,
    security: ClientSecurity,
    stream: Stream,
    input: BytesMut,
    correlation_id: i32,
    versions: BTreeMap<i16, (i16, i16)>,
    is_abandoned: bool,
    session: Session,
    throttle: Option<Throttle>,
}

impl Connection {
    /// Connects, asks for the versions and logs in.
    pub(super) async fn open(
        address: &str,
        limit: Duration,
        security: &ClientSecurity,
    ) -> Result<Self, ClientError> {
        // First, because a broker allows little time for a login.
        let proof = Proof::of(security, limit).await?;
        let api_versions = ApiVersionsRequest::KEY;
        let mut connection = Self {
            address: address.to_owned(),
            security: security.clone(),
            stream: dial(address, limit, security.tls.as_ref()).await?,
            input: BytesMut::new(),
            correlation_id: 0,
            versions: [(api_versions, (0, 3))].into(),
            is_abandoned: false,
            session: Session::Unlimited,
            throttle: None,
        };
        let request = |_| {
            ApiVersionsRequest::default()
                .with_client_software_name(text(CLIENT_ID))
                .with_client_software_version(text(env!("CARGO_PKG_VERSION")))
        };
        let mut response = connection.call(Versions::of(3, 3), limit, request).await;
        let is_silent = matches!(response, Err(ClientError::Timeout { .. }));
        if !is_silent && !matches!(&response, Ok(response) if response.error_code == 0) {
            // Older brokers respond in version 0 that they do not know version 3.
            response = connection.call(Versions::of(0, 0), limit, request).await;
        }
        let versions = response?.api_keys;
        connection.versions =
            versions.iter().map(|api| (api.api_key, (api.min_version, api.max_version))).collect();
        connection.log_in(&proof, limit).await?;
        Ok(connection)
    }

    /// Whether the last exchange did not complete.
    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Waits while the broker throttles this connection, but at most for `limit`. Returns whether that has
    /// ended.
    pub(super) async fn await_throttle(&mut self, limit: Duration) -> bool {
        if let Some(throttle) = &self.throttle
            && throttle.wait(&self.address, limit).await
        {
            self.throttle = None;
        }
        self.throttle.is_none()
    }

    /// Sends one request and waits for its response.
    pub(super) async fn call<R: Request + 'static>(
        &mut self,
        versions: Versions,
        limit: Duration,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        self.begin(limit).await?;
        self.exchange(versions, limit, build).await
    }

    /// Sends one request and waits for its response, without reconnecting.
    async fn exchange<R: Request + 'static>(
        &mut self,
        versions: Versions,
        limit: Duration,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, ClientError> {
        let api = KnownApi::find(R::KEY).expect("every request of the wire crate is known");
        let version = versions.agree(self.versions.get(&R::KEY)).ok_or_else(|| {
            ClientError::Unsupported { address: self.address.clone(), api: api.name }
        })?;
        let frame = self.encode(api, version, &build(version))?;
        self.is_abandoned = true;
        let address = self.address.clone();
        let exchange = async {
            self.stream.write_all(&frame).await?;
            self.stream.flush().await?;
            self.receive().await
        };
        let frame = within(&address, api.name, limit, exchange)
            .await?
            .map_err(|error| ClientError::Broken { address: address.clone(), error })?;
        self.is_abandoned = false;
        let response: R::Response = self.decode(api, version, frame)?;
        self.throttle = Throttle::of(&response, api.name);
        Ok(response)
    }

    /// Sends one request that has no response (Produce with acks=0).
    pub(super) async fn send_without_response<R: Request>(
        &mut self,
        versions: Versions,
        limit: Duration,
        build: impl FnOnce(i16) -> R,
    ) -> Result<(), ClientError> {
        let api = KnownApi::find(R::KEY).expect("every request of the wire crate is known");
        let version = versions.agree(self.versions.get(&R::KEY)).ok_or_else(|| {
            ClientError::Unsupported { address: self.address.clone(), api: api.name }
        })?;
        self.begin(limit).await?;
        let frame = self.encode(api, version, &build(version))?;
        self.is_abandoned = true;
        let sent = async {
            self.stream.write_all(&frame).await?;
            self.stream.flush().await
        };
        within(&self.address, api.name, limit, sent)
            .await?
            .map_err(|error| ClientError::Broken { address: self.address.clone(), error })?;
        self.is_abandoned = false;
        Ok(())
    }

    /// Prepares a request: waits while the connection is throttled, and logs in again if that is due.
    async fn begin(&mut self, limit: Duration) -> Result<(), ClientError> {
        self.await_throttle(Duration::MAX).await;
        if self.is_abandoned || self.session.is_due(Instant::now()) {
            // Boxed, or every request would have room for this rare step.
            Box::pin(self.renew(limit)).await?;
        }
        Ok(())
    }

    /// Logs in again (KIP-368), on a new connection if this one cannot be used.
    async fn renew(&mut self, limit: Duration) -> Result<(), ClientError> {
        let proof = Proof::of(&self.security, limit).await?;
        if !self.is_abandoned && self.session != Session::Incomplete {
            match self.log_in(&proof, limit).await {
                // A broker may close a connection that is idle when its session ends.
                Err(ClientError::Broken { .. }) => {}
                done => return done,
            }
        }
        self.stream = dial(&self.address, limit, self.security.tls.as_ref()).await?;
        self.input.clear();
        self.log_in(&proof, limit).await
    }

    fn encode<R: Request>(
        &mut self,
        api: &'static KnownApi,
        version: i16,
        request: &R,
    ) -> Result<Bytes, ClientError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(text(CLIENT_ID)));
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header
            .encode(&mut frame, R::header_version(version))
            .and_then(|()| request.encode(&mut frame, version))
            .map_err(|error| self.malformed(api, &format!("request: {error}")))?;
        let length = i32::try_from(frame.len() - 4)
            .map_err(|_| self.malformed(api, &"request of more than 2 GiB"))?;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        Ok(frame.freeze())
    }

    async fn receive(&mut self) -> io::Result<Bytes> {
        let mut decoder = FrameDecoder::new(RESPONSE_BYTES_MAX);
        loop {
            if self.input.starts_with(&TLS_ALERT) {
                let text = "this port uses TLS: set security.protocol to SSL or SASL_SSL";
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            if self.input.starts_with(b"HTTP") {
                let text = "this port speaks HTTP: use the port for Kafka clients, by default 9092";
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            if let Some(frame) = decoder.decode(&mut self.input).map_err(invalid)? {
                return Ok(frame);
            }
            self.input.reserve(decoder.missing(&self.input).max(READ_BYTES));
            let read = self.stream.read_buf(&mut self.input).await;
            let is_over = read.as_ref().map_or_else(is_eof, |read| *read == 0);
            if is_over {
                let hint = if self.security.login.is_none() { "; it may need a login" } else { "" };
                let text = format!("the broker closed the connection{hint}");
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            read.map_err(explain)?;
        }
    }

    fn decode<R: Decodable + HeaderVersion>(
        &self,
        api: &'static KnownApi,
        version: i16,
        mut frame: Bytes,
    ) -> Result<R, ClientError> {
        let header = ResponseHeader::decode(&mut frame, R::header_version(version))
            .map_err(|error| self.malformed(api, &error))?;
        if header.correlation_id != self.correlation_id {
            return Err(self.malformed(api, &"it belongs to another request"));
        }
        R::decode(&mut frame, version).map_err(|error| self.malformed(api, &error))
    }

    fn malformed(&self, api: &'static KnownApi, reason: &dyn std::fmt::Display) -> ClientError {
        let address = self.address.clone();
        let api = api.name;
        ClientError::Malformed { address, api, reason: reason.to_string() }
    }
}

fn is_eof(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}

/// Connects to `HOST:PORT`, whose certificate must be valid for that host.
pub(super) async fn dial(
    address: &str,
    limit: Duration,
    tls: Option<&TlsConnector>,
) -> Result<Stream, ClientError> {
    let connect = |error| ClientError::Connect { address: address.to_owned(), error };
    let stream = within(address, "the connection request", limit, TcpStream::connect(address))
        .await?
        .map_err(connect)?;
    // Requests are written as a whole, so waiting for more data would only delay them.
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return Ok(Stream::Plain(stream)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let name = name.map_err(|error| connect(io::Error::other(error)))?;
    let stream = within(address, "the TLS handshake", limit, tls.connect(name, stream)).await?;
    Ok(Stream::Tls(Box::new(stream.map_err(|error| connect(explain_handshake(error)))?.into())))
}

/// Runs a step with a timeout.
async fn within<F: Future>(
    address: &str,
    what: &str,
    limit: Duration,
    step: F,
) -> Result<F::Output, ClientError> {
    waiting::for_step(address, what, limit, step).await.ok_or_else(|| ClientError::Timeout {
        address: address.to_owned(),
        timeout_ms: limit.as_millis(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_common_version_is_chosen() {
        let check = |ours: (i16, i16), broker: Option<(i16, i16)>, expected| {
            assert_eq!(Versions::of(ours.0, ours.1).agree(broker.as_ref()), expected);
        };
        check((1, 12), Some((0, 9)), Some(9));
        check((1, 4), Some((0, 9)), Some(4));
        check((5, 9), Some((0, 4)), None);
        check((0, 3), Some((4, 9)), None);
        check((0, 3), None, None);
    }
}
