//! The admin port during the start, so that a probe learns what the node waits for.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use vltava_metadata::config::BrokerConfig;
use vltava_security::tls::ListenerTls;
use vltava_web::admin;
use vltava_web::http::HttpServer;

/// How long the start waits for the responses that say that it has not ended.
const HANDOVER_MAX: Duration = Duration::from_millis(100);

/// What the start of a node is doing. The admin port responds with it until [`Stage::end`].
#[derive(Debug)]
pub(super) struct Stage {
    text: watch::Sender<String>,
    server: Option<HttpServer>,
}

impl Stage {
    /// Serves a duplicate of the `admin` socket, so that no connection is refused when the pages take over.
    pub(super) fn start(
        admin: Option<&TcpListener>,
        config: &BrokerConfig,
        tls: Option<Arc<ListenerTls>>,
    ) -> io::Result<Self> {
        let (text, receiver) = watch::channel("starting".to_owned());
        let serve = |listener: &TcpListener| {
            let duplicate = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
            admin::start_unavailable(duplicate, config, tls, receiver)
        };
        Ok(Self { text, server: admin.map(serve).transpose()? })
    }

    /// Anybody can read `text`, so it must contain no address or name.
    pub(super) fn set(&self, text: &str) {
        self.text.send_replace(text.to_owned());
    }

    /// Returns when no further connection is accepted. New ones wait for the pages.
    pub(super) async fn end(self) {
        if let Some(server) = self.server {
            server.shutdown_within(HANDOVER_MAX).await;
        }
    }
}
