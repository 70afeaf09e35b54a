//! Takes a connection from its first byte to its session, and closes it when its login ends.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::response::SslResponse;
use pgwire::messages::startup::{
    Authentication, GssEncRequest, NegotiateProtocolVersion, SslRequest, Startup,
};
use pgwire::messages::{DecodeContext, Message};
use tokio::net::TcpListener;
use tokio::sync::watch;
use vltava_access::Access;
use vltava_access::handshakes::Handshakes;
use vltava_access::listener::{
    ClientConnection, Disconnector, Limits, ListenerSecurity, Server, Serving, Shutdown, keep_alive,
};
use vltava_base::resources::{FixedPool, Pool};
use vltava_client::net::TcpStream;
use vltava_client::stream::Stream;
use vltava_metadata::security::{Caller, Principal};
use vltava_query::{Capacity, Client, FrontEnd, PipelineReports};
use vltava_security::tls::{ClientCertificate, certificate_ended};
use vltava_sql::{SqlError, SqlState};

use crate::cancel::CancelKeys;
use crate::connection::{Closed, Connection};
use crate::login::Login;
use crate::messages::{decode_startup, error};
use crate::session;

/// The client id whose quotas apply.
const CLIENT_ID: &str = "postgres";
const LOGIN_ENDED: &str =
    "the user was deleted, its password has changed, or its token is no longer valid";

/// The parameters of a startup message.
type Parameters = BTreeMap<String, String>;

/// A running PostgreSQL port.
#[derive(Debug)]
pub struct PostgresServer {
    server: Server,
    /// Ends the running queries.
    shutdown: watch::Sender<bool>,
}

/// What all connections share.
struct Shared {
    access: Access,
    capacity: Capacity,
    /// If it is set, sessions must use TLS.
    tls: Option<Handshakes>,
    password_checks: Pool,
    cancel_keys: CancelKeys,
    front_end: FrontEnd,
}

impl PostgresServer {
    /// Serves `listener`, which the caller has bound.
    pub fn start(
        listener: TcpListener,
        limits: watch::Receiver<Limits>,
        security: ListenerSecurity,
        access: &Access,
        reports: PipelineReports,
        capacity: Capacity,
    ) -> io::Result<Self> {
        let shutdown = watch::Sender::new(false);
        let shared = Arc::new(Shared {
            access: access.on_postgres_port(),
            capacity,
            tls: security.tls.clone(),
            password_checks: FixedPool::PostgresPasswordChecks.create(),
            cancel_keys: CancelKeys::default(),
            front_end: FrontEnd { client_id: CLIENT_ID, shutdown: shutdown.clone(), reports },
        });
        let serve =
            move |socket: TcpStream, peer: Arc<ClientConnection>, shutdown: Shutdown| -> Serving {
                let shared = Arc::clone(&shared);
                // The connection has reported its error.
                Box::pin(async move { _ = shared.serve(socket, &peer, shutdown).await })
            };
        let metrics = access.metrics().connections.clone();
        Ok(Self { server: Server::start(listener, limits, metrics, security, serve)?, shutdown })
    }

    /// The bound address, with the actual port.
    pub fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    /// Returns a handle that can end all connections.
    pub fn disconnector(&self) -> Disconnector {
        self.server.disconnector()
    }

    /// Ends all queries and idle sessions, and aborts the other statements after `grace`.
    pub async fn shutdown_within(self, grace: Duration) {
        self.shutdown.send_replace(true);
        self.server.shutdown_within(grace).await;
    }
}

impl Shared {
    async fn serve(
        &self,
        socket: TcpStream,
        peer: &ClientConnection,
        shutdown: Shutdown,
    ) -> Result<(), Closed> {
        peer.set_client_id(CLIENT_ID);
        // The protocol has no heartbeat, so `EMIT CHANGES` of a quiet topic could keep its permit forever.
        if let Err(error) = keep_alive(&socket) {
            tracing::debug!(%error, "cannot enable TCP keepalive");
        }
        let mut caller = Caller::anonymous(peer.addr.ip());
        let access = self.access.acting_as(caller.clone());
        let connection = Connection::new(Stream::Plain(socket), access.clone(), shutdown);
        let (mut connection, certificate, parameters) =
            Box::pin(self.negotiate(connection)).await?;
        let Some(name) = parameters.get("user").filter(|name| !name.is_empty()) else {
            let state = SqlState::InvalidAuthorizationSpecification;
            return Err(connection
                .fail(&error(state, "the startup message names no user", ""))
                .await);
        };
        let login = Login {
            connection: &mut connection,
            access: &access,
            name,
            certified: certificate.as_ref().and_then(|it| it.login.clone()),
            checks: &self.password_checks,
        };
        let user = Box::pin(login.run()).await?;
        if let Some(user) = &user {
            let counted = peer.try_count_for(&access, &user.name);
            connection
                .or_fail(counted.map_err(|it| error(SqlState::TooManyConnections, it, "")))
                .await?;
            caller.principal = Principal::User(user.name.clone());
        }
        peer.log_in();
        let login_ended = async {
            match &user {
                Some(user) => access.login_ended(user).await,
                None => pending().await,
            }
        };
        let revoked = async {
            let reason = tokio::select! {
                () = login_ended => LOGIN_ENDED.to_owned(),
                reason = certificate_ended(certificate.as_ref()) => reason,
            };
            tracing::info!(peer = %peer.addr, reason, "the login of a PostgreSQL client has ended");
            let help = "log in again; a commit that was in progress may have taken effect";
            error(SqlState::InvalidAuthorizationSpecification, reason, help)
        };
        Box::pin(self.run_session(connection, caller, parameters, revoked)).await;
        Ok(())
    }

    /// Agrees on the encryption and the version of the protocol.
    async fn negotiate(
        &self,
        mut connection: Connection,
    ) -> Result<(Connection, Option<ClientCertificate>, Parameters), Closed> {
        let mut frame = connection.read_startup().await?;
        let mut certificate = None;
        // A client may ask for GSSAPI and for TLS, in either order. Both are declined with the same byte.
        for _ in 0..2 {
            let wants_tls = SslRequest::is_ssl_request_packet(&frame);
            if let Some(tls) = self.tls.as_ref().filter(|_| wants_tls) {
                (connection, certificate) = connection.encrypt(tls).await?;
            } else if wants_tls || GssEncRequest::is_gss_enc_request_packet(&frame) {
                connection.send(&SslResponse::Refuse);
            } else {
                break;
            }
            frame = connection.read_startup().await?;
        }
        // Most clients send this request without TLS, even if their session uses it.
        if CancelRequest::is_cancel_request_packet(&frame) {
            if let Ok(Some(request)) = CancelRequest::decode(&mut frame, &DecodeContext::default())
            {
                self.cancel_keys.cancel(&request);
            }
            return Err(connection.close().await);
        }
        let startup = connection.or_fail(decode_startup(frame)).await?;
        if self.tls.is_some() && !connection.is_encrypted() {
            let state = SqlState::InvalidAuthorizationSpecification;
            let error = error(state, "this port requires TLS", "connect with sslmode=verify-full");
            return Err(connection.fail(&error).await);
        }
        let (extensions, parameters): (Parameters, Parameters) =
            startup.parameters.into_iter().partition(|(name, _)| name.starts_with("_pq_."));
        if startup.protocol_number_minor > 0 || !extensions.is_empty() {
            let unsupported = extensions.into_keys().collect();
            connection
                .send(&NegotiateProtocolVersion::new(Startup::PROTOCOL_VERSION_3_0, unsupported));
        }
        Ok((connection, certificate, parameters))
    }

    /// Runs a session, and charges the time of its task. The threads of queries charge their own time.
    async fn run_session(
        &self,
        mut connection: Connection,
        caller: Caller,
        parameters: Parameters,
        revoked: impl Future<Output = SqlError>,
    ) {
        let access = self.access.acting_as(caller);
        let quota = access.quota(CLIENT_ID);
        connection.log_in(access.clone(), Arc::clone(&quota));
        let key = self.cancel_keys.register(connection.cancel_signal());
        connection.send(&Authentication::Ok);
        connection.send(&key.message());
        let client = Client::new(access, &self.capacity, self.front_end.clone());
        quota.metered(Box::pin(session::serve(connection, client, parameters, revoked))).await;
    }
}
