//! Routes the requests of one connection to their handlers.
//!
//! On a listener that requires a login, only the requests of the login pass until it is complete, one at a
//! time. After it, each request checks that the login was not revoked, and that its session has not expired.
//! An expired session may still re-authenticate (KIP-368).

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::listener::{ClientConnection, Shutdown};
use vltava_base::telemetry::metrics::clients::ClientTraffic;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::HostPort;
use vltava_metadata::config::listeners::Listener;
use vltava_metadata::security::{Caller, Principal};
use vltava_protocol::api::ApiKey;
use vltava_protocol::frame::{HeadError, RequestHead, parse_head};
use vltava_security::login::{
    LoggedIn, Login, Mechanism, Session, TOKEN_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX,
};

use crate::advertised::advertised;
use crate::backlog::Backlog;
use crate::connection::{Alarm, Boxed, CloseCause, Reply, Service, Stage};
use crate::context::{RequestContext, Shared};
use crate::handlers::{
    self, Handler, api_versions, find, sasl_authenticate, share_fetch, unshared,
};
use crate::throttle::Throttle;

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
        // Clients that are logging in must not be able to delay each other.
        backlog: if listener.needs_login {
            None
        } else {
            shared.backlogs.of(&access.acting_as(Caller::anonymous(peer.addr.ip())))
        },
        is_logging_in: listener.needs_login,
        session_end: None,
        shared: Arc::clone(&shared),
        peer,
        shutdown,
        session_turn: Arc::new(Semaphore::new(1)),
        alarm: Arc::default(),
        traffic: None,
        throttle: Throttle::default(),
        watches_client: false,
    }
}

/// The address to advertise to a client.
fn address_for(access: &Access, listener: &Listener, client: &ClientConnection) -> HostPort {
    let reached =
        || advertised(&access.config().flags, listener.listen.ip(), client.addr, client.local);
    listener.advertise.clone().unwrap_or_else(reached)
}

/// The mechanisms that a listener offers. PLAIN and OAUTHBEARER send secrets in clear text, so except on
/// loopback they need TLS or an explicit setting.
fn mechanisms(config: &BrokerConfig, listener: &Listener) -> Vec<Mechanism> {
    let explicit = config.explicit_mechanisms(&listener.name);
    let is_private = listener.is_encrypted || listener.listen.ip().is_loopback();
    let allows_clear_text = is_private || explicit.is_some();
    let default = || config.sasl_enabled_mechanisms.iter().map(String::as_str).collect();
    let enabled = explicit.unwrap_or_else(default).into_iter().filter_map(Mechanism::named);
    let has_issuer = config.sasl_oauthbearer_expected_issuer.is_some();
    let is_offered = |mechanism: &Mechanism| match mechanism {
        Mechanism::Scram(_) => true,
        Mechanism::Plain => allows_clear_text,
        Mechanism::OAuthBearer => allows_clear_text && has_issuer,
    };
    enabled.filter(is_offered).collect()
}

/// The service of one connection.
pub struct Router {
    access: Access,
    /// The login that the client must complete before any other request.
    login: Option<Arc<Login>>,
    /// Who has done it.
    user: Option<LoggedIn>,
    backlog: Option<Arc<Backlog>>,
    /// Whether the login may have changed since `user` and `session_end` were taken from it.
    is_logging_in: bool,
    session_end: Option<Instant>,
    shared: Arc<Shared>,
    peer: Arc<ClientConnection>,
    shutdown: Shutdown,
    session_turn: Arc<Semaphore>,
    alarm: Arc<Alarm>,
    /// Set by the first request.
    traffic: Option<Arc<ClientTraffic>>,
    throttle: Throttle,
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
    fn certified(&mut self, user: LoggedIn) {
        self.act_as(user);
    }

    fn backlog(&self) -> Option<&Arc<Backlog>> {
        self.backlog.as_ref()
    }

    fn request_bytes_max(&self, api_key: i16) -> usize {
        if self.is_logging_in && self.login.as_ref().is_some_and(|it| it.session().is_none()) {
            let is_token = api_key == ApiKey::SaslAuthenticate as i16;
            return if is_token { TOKEN_BYTES_MAX } else { UNAUTHENTICATED_BYTES_MAX };
        }
        let of_api = handlers::request_bytes_max(api_key);
        let is_limited = self.backlog.is_some();
        if is_limited {
            of_api.min(self.shared.user_request.bytes(self.access.limits()))
        } else {
            of_api
        }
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
            Err(error) => return Some(done(reject(&error))),
        };
        let Some(handler) = find(head.api_key, head.api_version) else {
            let api_key = head.api_key;
            let api_version = head.api_version;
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
        self.throttle.count();
        let begin = || {
            let cx = self.context(handler, &head, traffic);
            match &self.shared.faults {
                None => (handler.begin)(cx, body),
                Some(faults) => faults.begin(handler, cx, body),
            }
        };
        Some(self.throttle.start(handler.api.key, frame.len(), begin))
    }

    fn muted_until(&mut self, next: &[u8]) -> Option<Instant> {
        if !self.adopt_login() {
            return None;
        }
        self.throttle.next_check(&self.access, next)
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
    /// Acts as the user once a login is complete. Returns whether none is in progress.
    fn adopt_login(&mut self) -> bool {
        if self.is_logging_in
            && let Some(Session { user, end }) =
                self.login.as_ref().and_then(|login| login.session())
        {
            self.is_logging_in = false;
            self.session_end = end;
            self.act_as(user);
        }
        !self.is_logging_in
    }

    /// Checks a request on a listener that requires a login. An error is the reason to close the connection.
    fn check_login(
        &mut self,
        login: &Arc<Login>,
        frame: &Bytes,
        idle: bool,
    ) -> Result<Gate, String> {
        self.adopt_login();
        let api_key = frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key));
        if let Some(user) = self.user.as_ref().filter(|_| !self.is_logging_in) {
            if !user.is_valid(&self.access.login_metadata()) {
                return Err(format!(
                    "the {} of user {} is no longer valid",
                    user.method(),
                    user.name
                ));
            }
            if api_key == ApiKey::SaslHandshake as i16 {
                self.is_logging_in = true;
            } else if self.session_end.is_some_and(|end| end <= Instant::now()) {
                return Err(format!(
                    "the session of user {} has expired with its token or connections.max.reauth.ms, \
                     and the client has not re-authenticated",
                    user.name
                ));
            }
            return Ok(Gate::Open);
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
        if login.admits(api_key) {
            Ok(Gate::Open)
        } else {
            Err(format!("received a request with api key {api_key} before authentication"))
        }
    }

    /// Takes the user of a login. That of a re-authentication has the same name.
    fn act_as(&mut self, logged_in: LoggedIn) {
        if self.user.is_none() {
            let principal = Principal::User(logged_in.name.clone());
            let host = self.access.caller().host;
            self.access = self.access.acting_as(Caller { principal, host });
            self.backlog = self.shared.backlogs.of(&self.access);
            self.traffic = None;
        }
        self.user = Some(logged_in);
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
            session_end: self.session_end,
            peer: self.peer.addr,
            shutdown: self.shutdown.clone(),
            session_turn: Arc::clone(&self.session_turn),
            alarm: Arc::clone(&self.alarm),
            traffic,
            throttle: self.throttle.clone(),
            begun: Instant::now(),
            is_long: false,
            listing: std::sync::OnceLock::new(),
            #[cfg(feature = "otlp")]
            trace_parent: std::sync::OnceLock::new(),
        }
    }
}

/// Like Kafka, closes the connection on an unknown API or version, without a response. Only `ApiVersions`
/// gets one, so that the client can try an older version (KIP-35).
fn reject(error: &HeadError) -> Reply {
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
