//! Routes the requests of one connection to their handlers.
//!
//! On a listener that requires a login, only the requests of the login pass until it is complete, one at a
//! time. After it, each request checks that the user still exists with the same password.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::HostPort;
use vltava_metadata::config::listeners::Listener;
use vltava_metadata::security::{Caller, Principal};
use vltava_node::access::Access;
use vltava_node::security::login::{
    LoggedIn, Login, Mechanism, TOKEN_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX,
};
use vltava_node::telemetry::metrics::clients::ClientTraffic;
use vltava_protocol::api::ApiKey;
use vltava_protocol::frame::{HeadError, RequestHead, parse_head};

use crate::advertised::advertised;
use crate::connection::{Alarm, Boxed, CloseCause, Reply, Service, Stage};
use crate::context::{RequestContext, Shared};
use crate::handlers::{
    self, Handler, api_versions, find, sasl_authenticate, share_fetch, unshared,
};
use crate::server::{ClientConnection, Shutdown};

/// Makes the service of each connection of a listener.
pub fn router(
    access: Access,
    shared: Arc<Shared>,
    listener: Arc<Listener>,
) -> impl Fn(Arc<ClientConnection>, Shutdown) -> Router {
    let mechanisms = mechanisms(access.config(), &listener);
    move |peer, shutdown| Router {
        access: access.acting_as(Caller::anonymous(peer.addr.ip())).advertising(
            address_for(&access, &listener, &peer),
            Some(listener.name.as_str().into()),
        ),
        login: listener.needs_login.then(|| Arc::new(Login::new(mechanisms.clone()))),
        user: None,
        shared: Arc::clone(&shared),
        peer,
        shutdown,
        session_turn: Arc::new(Semaphore::new(1)),
        alarm: Arc::default(),
        traffic: None,
        watches_client: false,
    }
}

/// The address to advertise to a client.
fn address_for(access: &Access, listener: &Listener, client: &ClientConnection) -> HostPort {
    let reached = || advertised(&access.config().flags, client.addr, client.local);
    listener.advertise.clone().unwrap_or_else(reached)
}

/// The mechanisms that a listener offers. PLAIN sends passwords in clear text, so except on loopback it needs
/// TLS or an explicit setting.
fn mechanisms(config: &BrokerConfig, listener: &Listener) -> Vec<Mechanism> {
    let is_private = listener.is_encrypted || listener.listen.ip().is_loopback();
    let is_plain_allowed = is_private || config.settings.get("sasl.enabled.mechanisms").is_some();
    let enabled = config.sasl_enabled_mechanisms.iter().filter_map(|name| Mechanism::named(name));
    enabled.filter(|mechanism| is_plain_allowed || *mechanism != Mechanism::Plain).collect()
}

/// The service of one connection.
pub struct Router {
    access: Access,
    /// The login that the client must complete before any other request.
    login: Option<Arc<Login>>,
    /// Who has done it.
    user: Option<LoggedIn>,
    shared: Arc<Shared>,
    peer: Arc<ClientConnection>,
    shutdown: Shutdown,
    session_turn: Arc<Semaphore>,
    alarm: Arc<Alarm>,
    /// Set by the first request.
    traffic: Option<Arc<ClientTraffic>>,
    /// Whether the handler of the last request watches for a disconnect.
    watches_client: bool,
}

/// How a request is handled while the client logs in.
enum Gate {
    Open,
    /// It waits until the previous request is complete.
    Later,
    /// It is a token without a header.
    Token(Boxed<Stage>),
}

impl Service for Router {
    fn request_bytes_max(&self, api_key: i16) -> usize {
        if self.login.as_ref().is_some_and(|login| login.done().is_none()) {
            let is_token = api_key == ApiKey::SaslAuthenticate as i16;
            return if is_token { TOKEN_BYTES_MAX } else { UNAUTHENTICATED_BYTES_MAX };
        }
        handlers::request_bytes_max(api_key)
    }

    fn begin(&mut self, frame: &Bytes, idle: bool) -> Option<Boxed<Stage>> {
        if let Some(login) = &self.login {
            match self.check_login(&login.clone(), frame, idle) {
                Ok(Gate::Open) => {}
                Ok(Gate::Later) => return None,
                Ok(Gate::Token(begun)) => return Some(begun),
                Err(cause) => return Some(done(Reply::Close(CloseCause::Login(cause)))),
            }
        }
        let mut body = frame.clone();
        let head = match parse_head(&mut body) {
            Ok(head) => head,
            Err(error) => return Some(done(refuse(&error))),
        };
        let Some(handler) = find(head.api_key, head.api_version) else {
            let (api_key, api_version) = (head.api_key, head.api_version);
            let cause = format!("api key {api_key} version {api_version} is not supported");
            return Some(done(Reply::Close(CloseCause::Header(cause))));
        };
        if !idle && !handler.overlaps {
            return None;
        }
        if let Some(client_id) = &head.client_id {
            self.peer.set_client_id(client_id);
        }
        let traffic = self.traffic(head.client_id.as_deref().unwrap_or_default());
        traffic.received(frame.len());
        self.watches_client = handler.watches_client;
        Some((handler.begin)(self.context(handler, &head, traffic), body))
    }

    fn watches_client(&self) -> bool {
        self.watches_client
    }

    fn client_ended(&mut self) {
        self.peer.end();
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        // After a shutdown, the members continue with the next leaders.
        if !self.shutdown.is_requested() {
            share_fetch::member::disconnect(&self.access, &self.shared.share_sessions, &self.peer);
        }
    }
}

impl Router {
    /// Checks a request on a listener that requires a login. An error is the reason to close the connection.
    fn check_login(
        &mut self,
        login: &Arc<Login>,
        frame: &Bytes,
        idle: bool,
    ) -> Result<Gate, String> {
        if self.user.is_none()
            && let Some(logged_in) = login.done()
        {
            let principal = Principal::User(logged_in.name.clone());
            let host = self.access.caller().host;
            self.access = self.access.acting_as(Caller { principal, host });
            self.traffic = None;
            self.user = Some(logged_in);
        }
        if let Some(user) = &self.user {
            if user.is_valid(&self.access.login_metadata()) {
                return Ok(Gate::Open);
            }
            return Err(format!("user {} was deleted, or its password has changed", user.name));
        }
        if !idle {
            // The requests of a login run one at a time.
            return Ok(Gate::Later);
        }
        if login.awaits_raw_token() {
            let head = RequestHead {
                api_key: ApiKey::SaslAuthenticate as i16,
                api_version: 0,
                correlation_id: 0,
                client_id: None,
            };
            let handler = find(head.api_key, 0).expect("tokens are served");
            let traffic = self.traffic("");
            let context = self.context(handler, &head, traffic);
            return Ok(Gate::Token(Box::pin(sasl_authenticate::raw(context, frame.clone()))));
        }
        let api_key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
        if login.admits(api_key) {
            Ok(Gate::Open)
        } else {
            Err(format!("received a request with api key {api_key} before authentication"))
        }
    }

    /// The client's traffic counters. Unauthenticated clients count as `[other]`, so that they cannot fill
    /// the table, and all logins together do not look like one client that reconnects.
    fn traffic(&mut self, client_id: &str) -> Arc<ClientTraffic> {
        let is_unauthenticated = self.login.is_some() && self.user.is_none();
        let clients = &self.access.metrics().clients;
        let user = self.access.caller().principal.name();
        let new = || {
            let traffic = if is_unauthenticated { clients.other() } else { clients.of(client_id) };
            traffic.connected(user);
            traffic
        };
        Arc::clone(self.traffic.get_or_insert_with(new))
    }

    fn context(
        &self,
        handler: &Handler,
        head: &RequestHead,
        traffic: Arc<ClientTraffic>,
    ) -> RequestContext {
        RequestContext {
            access: self.access.clone(),
            shared: Arc::clone(&self.shared),
            api: handler.api.key,
            api_key: head.api_key,
            api_version: head.api_version,
            correlation_id: head.correlation_id,
            client_id: head.client_id.as_ref().map(unshared),
            connection: self.peer.connection,
            client: Arc::clone(&self.peer),
            login: self.login.clone(),
            peer: self.peer.addr,
            shutdown: self.shutdown.clone(),
            session_turn: Arc::clone(&self.session_turn),
            alarm: Arc::clone(&self.alarm),
            traffic,
            begun: Instant::now(),
            is_long: false,
            #[cfg(feature = "otlp")]
            trace_parent: std::sync::OnceLock::new(),
        }
    }
}

/// Like Kafka, closes the connection on an unknown API or version, without a response. Only `ApiVersions` is
/// answered, so that the client can try an older version (KIP-35).
fn refuse(error: &HeadError) -> Reply {
    match *error {
        HeadError::UnsupportedVersion { api_key, correlation_id, .. }
            if api_key == ApiKey::ApiVersions as i16 =>
        {
            api_versions::unsupported(correlation_id)
        }
        _ => Reply::Close(CloseCause::Header(error.to_string())),
    }
}

fn done(reply: Reply) -> Boxed<Stage> {
    Box::pin(std::future::ready(Stage::Done(reply)))
}
