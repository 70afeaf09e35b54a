//! This node's copy of the alerts, and what it knows about restarts and the webhook.
//!
//! The copy is written to `alerts.json` in the data directory after each change, so that a restart of the
//! whole cluster neither repeats nor forgets an alert. Announcements of stops are only in memory: every other
//! node has them too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use vltava_base::tasks::Tasks;
use vltava_findings::alerting::{AlertingStats, StoppedNode, WebhookFailure};
use vltava_findings::alerts::Ledger;
use vltava_node::peer_request;
use vltava_protocol::format::from_json;
use vltava_protocol::ids::NodeId;

use super::disk_waits::Writer;
use super::{Collector, QUERY_TIMEOUT};

/// A node that hangs must not delay the stop of another one for long.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that is alive so long after it announced its stop has started again, and that announcement was
/// lost.
const STOPPING_MAX: Duration = Duration::from_mins(2);
/// A node that stops again sooner than this after its start was not back, and gets no new grace.
const RUNNING_MIN: Duration = Duration::from_mins(1);

/// Sends a copy of the alerts, or only its digest. The response is the receiver's copy, unless that has the
/// same digest after the merge. Repeating it changes nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExchangeAlerts {
    digest: u64,
    ledger: Option<Ledger>,
}

/// The sender begins to stop in order, or has started.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AnnounceStop {
    is_stopping: bool,
}

peer_request!(43, ExchangeAlerts -> Option<Ledger>, QUERY_TIMEOUT);
peer_request!(45, AnnounceStop -> (), ANNOUNCE_TIMEOUT);

/// The state of alerting on one node.
pub(crate) struct Alerting {
    pub(crate) ledger: Mutex<Ledger>,
    path: PathBuf,
    /// The digest of the file's content, or `None` if the last write has failed. Held while it is written.
    saved: Mutex<Option<u64>>,
    writer: Writer,
    /// The recent stops of other nodes.
    stops: Mutex<BTreeMap<NodeId, Stop>>,
    /// Since when the webhook fails, and the reason of the last failure.
    webhook_failure: Mutex<Option<(Instant, String)>>,
}

impl Alerting {
    /// Reads the alerts from the data directory. Other nodes replace a copy that is lost.
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join("alerts.json");
        let read = std::fs::read(&path).and_then(|text| Ok(from_json::<Ledger>(&text)?));
        let ledger = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %path.display(), "cannot read the alerts, which are damaged or of a newer version; some may be repeated");
            }
            Ledger::default()
        });
        Self {
            saved: Mutex::new(Some(ledger.digest())),
            ledger: Mutex::new(ledger),
            path,
            writer: Writer::default(),
            stops: Mutex::default(),
            webhook_failure: Mutex::default(),
        }
    }

    /// Records the result of a delivery: the reason if it has failed. Returns whether the webhook has just
    /// begun to fail, or recovered.
    pub(crate) fn note_delivery(&self, reason: Option<String>) -> bool {
        let mut failure = self.webhook_failure.lock();
        let since = failure.take().map(|(since, _)| since);
        *failure = reason.map(|reason| (since.unwrap_or_else(Instant::now), reason));
        since.is_some() != failure.is_some()
    }

    pub(crate) fn webhook_failure(&self) -> Option<WebhookFailure> {
        let (since, reason) = self.webhook_failure.lock().clone()?;
        let waiting = self.ledger.lock().due().len() as u64;
        Some(WebhookFailure { for_ms: since.elapsed().as_millis() as i64, waiting, reason })
    }

    /// Returns whether the file is up to date. Logs only the first of consecutive failures. Blocks.
    fn save(&self) -> bool {
        let mut saved = self.saved.lock();
        let ledger = self.ledger.lock().clone();
        let digest = ledger.digest();
        if *saved == Some(digest) {
            return true;
        }
        let text = serde_json::to_vec(&ledger).expect("alerts are valid JSON");
        let written = replace(&self.path, &text);
        if let Err(error) = &written
            && saved.is_some()
        {
            tracing::warn!(%error, "cannot write the alerts; a restart may repeat some");
        }
        *saved = written.is_ok().then_some(digest);
        saved.is_some()
    }
}

/// A stop of another node, or several in a loop.
#[derive(Clone, Copy)]
struct Stop {
    /// The start of its grace.
    since: Instant,
    /// The node's last announcement, and its time.
    is_stopping: bool,
    announced_at: Instant,
}

impl Stop {
    /// The state after an announcement.
    fn after(previous: Option<Self>, is_stopping: bool, now: Instant) -> Self {
        let continued = previous.filter(|it| !is_stopping || now - it.announced_at < RUNNING_MIN);
        Self { since: continued.map_or(now, |it| it.since), is_stopping, announced_at: now }
    }
}

/// A crash leaves the old content or the new.
#[allow(clippy::disallowed_methods, reason = "this file may be lost, unlike those of a log")]
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(new, path)
}

impl Collector {
    /// The number of messages that have not been delivered to the webhook yet.
    pub fn alerts_waiting(&self) -> usize {
        self.alerting().ledger.lock().due().len()
    }

    /// Not filtered by the permissions of the caller.
    pub(crate) fn alerting(&self) -> &Alerting {
        &self.shared.alerting
    }

    /// Responds to another node's [`ExchangeAlerts`].
    pub async fn on_exchange(&self, request: ExchangeAlerts) -> Option<Ledger> {
        if let Some(theirs) = request.ledger {
            self.alerting().ledger.lock().merge(theirs);
        }
        // This also repeats a write that has failed.
        self.save_alerts().await;
        let ledger = self.alerting().ledger.lock();
        (ledger.digest() != request.digest).then(|| ledger.clone())
    }

    /// Makes the copies of this node and of `nodes` equal, and durable, as far as they respond.
    pub(crate) async fn exchange_alerts(&self, nodes: &[NodeId]) {
        let digest = self.alerting().ledger.lock().digest();
        let differing = self.send_alerts(nodes, ExchangeAlerts { digest, ledger: None }).await;
        if !differing.is_empty() {
            let ledger = self.alerting().ledger.lock().clone();
            let request = ExchangeAlerts { digest: ledger.digest(), ledger: Some(ledger) };
            self.send_alerts(&differing, request).await;
        }
        self.save_alerts().await;
    }

    /// Merges the responses, and returns the nodes whose copies differed.
    async fn send_alerts(&self, nodes: &[NodeId], request: ExchangeAlerts) -> Vec<NodeId> {
        let mut tasks = Tasks::default();
        let mut pending = Vec::new();
        let mut differing = Vec::new();
        for &node in nodes {
            let collector = self.clone();
            let request = request.clone();
            pending.push((
                node,
                tasks.spawn(async move { collector.query_node(node, &request).await }),
            ));
        }
        for (node, response) in pending {
            if let Ok(Some(Some(theirs))) = response.await {
                self.alerting().ledger.lock().merge(theirs);
                differing.push(node);
            }
        }
        differing
    }

    async fn save_alerts(&self) {
        let shared = self.shared.clone();
        let saving = self.write(&self.alerting().writer, move || shared.alerting.save());
        let is_saved = saving.await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot write the alerts");
            false
        });
        if !is_saved {
            let interval_ms = self.access.live_config().findings_check_interval_ms;
            let interval = Duration::from_millis(interval_ms.unsigned_abs().into());
            self.shared.node.partitions.log_dir().note_failure("save alerts.json", interval);
        }
    }

    /// Reports to the other nodes that this one begins to stop in order, or that it has started. If none of
    /// them gets the first, the stop counts as a failure.
    pub(crate) async fn announce(&self, is_stopping: bool) {
        let mut tasks = Tasks::default();
        let mut pending = Vec::new();
        for other in self.other_nodes() {
            if is_stopping && !self.access.is_alive(other) {
                continue;
            }
            let peers = self.shared.node.peers.clone();
            pending.push(tasks.spawn(async move {
                if let Err(error) = peers.ask(other, &AnnounceStop { is_stopping }).await {
                    tracing::debug!(node = %other, %error, is_stopping, "cannot announce a restart");
                }
            }));
        }
        for sent in pending {
            // The task has logged its own error.
            let _ = sent.await;
        }
    }

    /// Handles the [`AnnounceStop`] of another node.
    pub fn on_announcement(&self, from: NodeId, announcement: AnnounceStop) {
        let mut stops = self.alerting().stops.lock();
        let previous = stops.remove(&from);
        // A start after a crash is not part of a loop of stops.
        if announcement.is_stopping || previous.is_some_and(|stop| stop.is_stopping) {
            stops.insert(from, Stop::after(previous, announcement.is_stopping, Instant::now()));
        }
    }

    /// Adds to the sampled statistics what changes faster than samples are taken.
    pub(super) fn alerting_stats(&self, sampled: &AlertingStats) -> AlertingStats {
        let stops = {
            let mut stops = self.alerting().stops.lock();
            stops.retain(|node, stop| {
                stop.announced_at.elapsed() < STOPPING_MAX || !self.access.is_alive(*node)
            });
            stops.clone()
        };
        let stopped = |(node, stop): (NodeId, Stop)| StoppedNode {
            node: node.0,
            ago_ms: stop.since.elapsed().as_millis() as i64,
            grace_ms: self.access.live_config().findings_restart_grace_ms.into(),
        };
        AlertingStats {
            broker_epoch: self.shared.node.peers.own().broker_epoch,
            uptime_ms: self.access.clock().uptime().as_millis() as i64,
            lasting_leaderless: sampled.lasting_leaderless,
            stopped: stops.into_iter().filter(|(_, stop)| stop.is_stopping).map(stopped).collect(),
            webhook_failure: self.alerting().webhook_failure(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_is_repeated_without_a_change() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("missing");
        let alerting = Alerting::load(&dir);
        *alerting.saved.lock() = Some(!Ledger::default().digest());
        assert_eq!([alerting.save(), alerting.save()], [false, false]);
        std::fs::create_dir(&dir).unwrap();
        assert!(alerting.save() && alerting.path.exists());
    }

    #[test]
    fn grace_is_renewed_only_after_the_node_has_run_for_a_while() {
        let first = Instant::now();
        let at = |seconds: u64| first + Duration::from_secs(seconds);
        let started = Stop::after(Some(Stop::after(None, true, first)), false, at(200));
        assert_eq!(Stop::after(Some(started), true, at(259)).since, first);
        assert_eq!(Stop::after(Some(started), true, at(260)).since, at(260));
    }
}
