//! Serves the connections of a [listener](vltava_access::listener) with Kafka's protocol. The [`Service`] of
//! each connection is created by a function that is passed in, so this module does not depend on any handler.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tracing::{debug, warn};
use vltava_access::handshakes::Handshakes;
use vltava_access::listener::{
    ClientConnection, Limits, ListenerSecurity, Server, Serving, Shutdown, TcpListener, TcpStream,
};
use vltava_base::telemetry::metrics::ConnectionMetrics;
use vltava_security::tls::certificate_ended;

use crate::connection::{CloseCause, Connection, ConnectionConfig, Ended, Service, do_not_pace};

/// Serves `listener`. `make` creates the service of each connection. At shutdown, requests in progress get at
/// most [`DRAIN_MS_MAX`](crate::connection::DRAIN_MS_MAX).
pub fn start<V: Service>(
    listener: impl Into<TcpListener>,
    limits: watch::Receiver<Limits>,
    config: ConnectionConfig,
    security: ListenerSecurity,
    make: impl Fn(Arc<ClientConnection>, Shutdown) -> V + Send + 'static,
) -> io::Result<Server> {
    let metrics = config.metrics.clone();
    let tls = security.tls.clone();
    let has_sasl = security.needs_login;
    let serve =
        move |socket: TcpStream, peer: Arc<ClientConnection>, shutdown: Shutdown| -> Serving {
            if let Some(socket) = socket.system().filter(|_| peer.addr.ip().is_loopback()) {
                do_not_pace(socket);
            }
            let service = make(Arc::clone(&peer), shutdown.clone());
            let signal = async move { shutdown.requested().await };
            let config = config.clone();
            let tls = tls.clone();
            Box::pin(async move {
                let ended = if let Some(tls) = &tls {
                    // Boxed, so that connections without TLS need no memory for it.
                    Box::pin(serve_tls(socket, (tls, has_sasl), &peer, service, &config, signal))
                        .await
                } else {
                    Connection::new(socket, service, &config, signal).serve().await
                };
                report(&peer, &ended, &config.metrics);
            })
        };
    Server::start(listener, limits, metrics, security, serve)
}

/// Performs the TLS handshake, and serves the connection for as long as the client's certificate is accepted.
/// Without SASL, the handshake is the whole login.
async fn serve_tls(
    socket: TcpStream,
    (tls, has_sasl): (&Handshakes, bool),
    peer: &ClientConnection,
    mut service: impl Service,
    config: &ConnectionConfig,
    signal: impl Future<Output = ()> + Send + 'static,
) -> Ended {
    let (stream, certificate) = match tls.accept(socket, peer.addr.ip()).await {
        Ok(accepted) => accepted,
        Err(error) => return Ended::Failed(io::Error::other(error)),
    };
    if let Some(user) = certificate.as_ref().and_then(|it| it.login.clone()) {
        peer.count_for(tls.access(), &user.name).await;
        service.certified(user);
    }
    if !has_sasl {
        peer.log_in();
    }
    tokio::select! {
        ended = Connection::new(stream, service, config, signal).serve() => ended,
        reason = certificate_ended(certificate.as_ref()) => Ended::Closed(CloseCause::Login(reason)),
    }
}

fn report(peer: &ClientConnection, ended: &Ended, metrics: &ConnectionMetrics) {
    let addr = peer.addr;
    let client_id = peer.client_id();
    match ended {
        Ended::Closed(cause) => {
            metrics.closed_for_cause.inc();
            warn!(peer = %addr, client_id, %cause, "connection closed");
        }
        Ended::Failed(error) => debug!(peer = %addr, client_id, %error, "connection failed"),
        Ended::Idle => {
            metrics.closed_idle.inc();
            debug!(peer = %addr, client_id, "connection closed: idle");
        }
        Ended::ByClient | Ended::Shutdown => debug!(peer = %addr, client_id, "connection ended"),
    }
}

#[cfg(test)]
mod tests;
