//! Runs a node until the process receives a signal to stop, then shuts the node down in order. Used by
//! `vltava serve` and by programs that embed a broker.
//!
//! SIGTERM, SIGINT and SIGHUP stop the node; with a stop timeout, it first serves on while the cluster needs
//! it. Only a later SIGINT, another Ctrl-C, ends that wait, or ends the process during its shutdown. One
//! request to stop often arrives as two signals: from `timeout`, or a terminal that closes.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};
use vltava_node::background::rollout;

use crate::start::{RunningNode, StartError};

mod hangup;

/// A SIGINT within this time repeats the first signal, as with `timeout --signal INT`.
const REPEAT_MAX: Duration = Duration::from_millis(250);

/// The signals that stop a node. Once this exists, they no longer end the process by themselves.
#[derive(Debug)]
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the signal handlers. Must be called inside a tokio runtime.
    pub fn take() -> io::Result<Self> {
        // With a handler for SIGXFSZ, exceeding the file size limit (`ulimit -f`) is only a write error.
        drop(signal(SignalKind::from_raw(Number::XFSZ.as_raw()))?);
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            // Under `nohup`, SIGHUP is ignored, and must remain so.
            hangup: (!hangup::is_ignored()).then(|| signal(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next signal and returns its name. Cancel-safe.
    pub async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }

    /// Waits for a SIGINT that does not just repeat the first signal.
    async fn interrupted_again(&mut self) {
        let repeats = async { while self.interrupt.recv().await.is_some() {} };
        let _ = tokio::time::timeout(REPEAT_MAX, repeats).await;
        self.interrupt.recv().await;
    }
}

/// Runs a node until a signal arrives or `other` completes, then shuts it down in order. After a signal,
/// it waits for at most `stop_timeout` until the other nodes can do without it.
///
/// # Errors
///
/// The [failure](RunningNode::failure) of the node, if it had to stop by itself.
pub async fn run(
    running: RunningNode,
    mut signals: StopSignals,
    stop_timeout: Duration,
    other: impl Future<Output = &'static str>,
) -> Result<(), StartError> {
    if let Some(admin) = running.admin_addr() {
        let scheme = if running.node().config.http_ssl_enable { "https" } else { "http" };
        tracing::info!("the console is at {scheme}://{admin}/");
    }
    notify("READY=1");
    let mut ended = Ok(());
    let signaled = async {
        let signal = signals.next().await;
        tracing::info!("{signal}: stopping");
        if !stop_timeout.is_zero() {
            // Otherwise systemd kills the node after the `TimeoutStopSec` of its unit.
            let extension = stop_timeout.saturating_add(Duration::from_mins(1)).as_micros();
            notify(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={extension}"));
            await_safe_stop(&running, &mut signals, stop_timeout).await;
        }
    };
    tokio::select! {
        () = signaled => {}
        reason = other => tracing::info!("{reason}: stopping"),
        error = running.failure() => {
            tracing::error!(%error, "stopping");
            ended = Err(error);
        }
    }
    notify("STOPPING=1");
    tokio::select! {
        () = running.shutdown() => ended,
        () = signals.interrupted_again() => {
            // Exit here, because returning would wait for all threads, perhaps for one that hangs.
            eprintln!("vltava: stopped before the logs were closed");
            std::process::exit(1)
        }
    }
}

async fn await_safe_stop(running: &RunningNode, signals: &mut StopSignals, timeout: Duration) {
    let cause = tokio::select! {
        () = rollout::await_safe_stop(&running.node().kernel) => return,
        () = tokio::time::sleep(timeout) => "the stop timeout has passed",
        () = signals.interrupted_again() => "SIGINT",
    };
    tracing::warn!("{cause}: stopping although partitions may become unavailable");
}

/// Notifies the service manager, if there is one (`sd_notify(3)`).
fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let sent = UnixDatagram::unbound().and_then(|own| own.send_to(state.as_bytes(), socket));
    if let Err(error) = sent {
        tracing::warn!(%error, state, "cannot notify the service manager");
    }
}
