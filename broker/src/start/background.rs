//! Starts the work that a node does without a request.

use std::sync::Arc;

use vltava_access::background::{audit, limits, registry};
use vltava_access::{Node, freshness};
use vltava_base::supervisor::Supervisor;
use vltava_monitor::alerts;
use vltava_monitor::collect::{Collector, series};
use vltava_node::background::{cleaner, cluster, housekeeping, rollout, scrubber};

/// The running services of a node. Dropping this stops them.
#[derive(Debug)]
pub(super) struct Services {
    supervisor: Arc<Supervisor>,
    collector: Collector,
}

impl Services {
    pub(super) fn start(node: &Arc<Node>, collector: &Collector) -> Self {
        throttle(node);
        housekeeping::start(&node.kernel);
        cluster::start(&node.kernel, node.pipelines.clone());
        scrubber::start(&node.kernel);
        cleaner::start(&node.kernel);
        rollout::start(&node.kernel);
        node.objects.start();
        limits::start(node);
        registry::start(node);
        audit::start(node);
        vltava_statements::start(node);
        freshness::start(node, reports(collector.clone()));
        alerts::start(&node.supervisor, collector);
        series::start(&node.supervisor, collector);
        Self { supervisor: node.supervisor.clone(), collector: collector.clone() }
    }

    /// See [`alerts::announce_stop`].
    pub(super) async fn announce_stop(&self) {
        alerts::announce_stop(&self.collector).await;
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        self.supervisor.stop();
    }
}

/// The reports on a pipeline, for the warnings of its readers.
fn reports(collector: Collector) -> freshness::Reports {
    Arc::new(move |name| {
        let collector = collector.clone();
        Box::pin(async move { collector.pipeline_reports(Some(name)).await.0 })
    })
}

/// Applies the configured rate limit for copying logs to new replicas, also after changes.
fn throttle(node: &Node) {
    let peers = node.peers.clone();
    node.live_config.subscribe(move |config| {
        peers.throttle_chunks(config.leader_replication_throttled_rate.unsigned_abs());
    });
}
