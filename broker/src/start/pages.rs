//! The HTTP listeners and the PostgreSQL port.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpListener;
use vltava_access::handshakes::Handshakes;
use vltava_access::{Access, Node};
use vltava_metadata::config::BrokerConfig;
use vltava_monitor::collect::Collector;
use vltava_postgres::PostgresServer;
use vltava_query::Capacity;
use vltava_security::tls::ListenerTls;
use vltava_web::http::HttpServer;
use vltava_web::rest::{SealedTopics, Served};
use vltava_web::{admin, rest};

use super::stage::Stage;
use super::tls::Tls;
use super::{StartError, listeners};

/// Those that are configured.
#[derive(Debug)]
pub(super) struct Pages {
    /// For operators.
    pub(super) admin: Option<HttpServer>,
    /// For records and schemas.
    pub(super) rest: Option<HttpServer>,
    /// For schemas alone.
    pub(super) registry: Option<HttpServer>,
    /// For SQL.
    pub(super) postgres: Option<PostgresServer>,
}

impl Pages {
    /// Binds the sockets for [`serve`](Self::serve). The admin port responds from now on, and `config` gets
    /// its actual number, for which commands ask.
    pub(super) fn bind(
        config: &mut BrokerConfig,
        tls: Option<Arc<ListenerTls>>,
    ) -> Result<([Option<TcpListener>; 4], Stage), StartError> {
        let flags = &config.flags;
        let listen = |option: &'static str, address: Option<SocketAddr>| {
            address.map(|address| listeners::listen(option, address)).transpose()
        };
        let sockets = [
            listen("--admin", flags.admin)?,
            listen("--http", flags.http)?,
            listen("--registry", flags.registry)?,
            listen("--postgres", flags.postgres)?,
        ];
        config.flags.admin = sockets[0].as_ref().and_then(|socket| socket.local_addr().ok());
        let stage = Stage::start(sockets[0].as_ref(), config, tls).map_err(StartError::Thread)?;
        Ok((sockets, stage))
    }

    /// Ends the stage, and serves the sockets.
    pub(super) async fn serve(
        [admin, http, registry, postgres]: [Option<TcpListener>; 4],
        stage: Stage,
        node: &Arc<Node>,
        collector: &Collector,
        tls: &Tls,
        sealed: SealedTopics,
    ) -> Result<Self, StartError> {
        stage.end().await;
        if admin.is_some() {
            vltava_monitor::metrics::register(node);
        }
        let capacity = Capacity::default();
        let postgres = postgres.map(|socket| {
            let access = Access::new(node.clone(), listeners::anonymous_caller());
            let handshakes = |tls| Handshakes::new(access.clone(), Some("postgres"), tls);
            // Even without a login, the time until the startup message is limited.
            let security = listeners::security(node, tls.postgres.clone().map(handshakes), true);
            let limits = listeners::connection_limits(node);
            let reports = collector.clone().into();
            PostgresServer::start(socket, limits, security, &access, reports, capacity.clone())
        });
        let tls = tls.http(node);
        let admin =
            admin.map(|it| admin::start(it, collector, tls.clone(), sealed.clone(), capacity));
        let serve = |listener: Option<TcpListener>, served| {
            let access = Access::new(node.clone(), listeners::anonymous_caller());
            let server = listener.map(|it| rest::start(it, access, tls.clone(), served));
            server.transpose().map_err(StartError::Thread)
        };
        Ok(Self {
            admin: admin.transpose().map_err(StartError::Thread)?,
            rest: serve(http, Served::All(sealed))?,
            registry: serve(registry, Served::Registry)?,
            postgres: postgres.transpose().map_err(StartError::Thread)?,
        })
    }
}
