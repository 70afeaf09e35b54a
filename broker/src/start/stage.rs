//! Reports what a starting node waits for: on the admin port, and in the log if the start is slow.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;
use vltava_base::tasks::{self, Task};
use vltava_metadata::config::BrokerConfig;
use vltava_security::tls::ListenerTls;
use vltava_web::admin;
use vltava_web::http::HttpServer;

/// How long the start waits for the responses that say that it has not ended.
const HANDOVER_MAX: Duration = Duration::from_millis(100);
/// The pause between two log lines about a start that has not ended.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What the start of a node is doing. The admin port responds with it until [`Stage::end`].
#[derive(Debug)]
pub(super) struct Stage {
    text: watch::Sender<String>,
    server: Option<HttpServer>,
    _logging: Task,
}

impl Stage {
    /// Serves a duplicate of the `admin` socket, so that no connection is refused when the pages take over.
    pub(super) fn start(
        admin: Option<&TcpListener>,
        config: &BrokerConfig,
        tls: Option<Arc<ListenerTls>>,
    ) -> io::Result<Self> {
        let (text, receiver) = watch::channel("starting".to_owned());
        let logging = Task::new(tasks::spawn(log_regularly(receiver.clone())));
        let serve = |listener: &TcpListener| {
            let duplicate = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
            admin::start_unavailable(duplicate, config, tls, receiver)
        };
        Ok(Self { text, server: admin.map(serve).transpose()?, _logging: logging })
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

/// Logs the current stage. This needs a task of its own, because the recovery of the logs blocks the thread
/// of the start.
async fn log_regularly(text: watch::Receiver<String>) {
    let begun = Instant::now();
    loop {
        tokio::time::sleep(LOG_INTERVAL).await;
        let stage = text.borrow().clone();
        tracing::info!(stage, seconds = begun.elapsed().as_secs(), "the node is still starting");
    }
}
