//! The findings of the whole cluster, as a caller may see them. The console, `vltava doctor` and
//! `vltava cluster status` all get them from here.

use std::collections::HashSet;
use std::sync::Arc;

use vltava_access::Access;
use vltava_access::verdict::PendingVerdict;
use vltava_base::resources::FixedPool;
use vltava_findings::mutes::{is_active, mute_of};
use vltava_findings::overview::{Cluster, Overview, ShownFinding};
use vltava_findings::rules::{Commands, Finding, Level};
use vltava_findings::stats::{NodeStats, Observed, Outage};
use vltava_findings::verdict::{Verdict, obstacles};
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::{NodeId, PartitionIndex};

use super::health::stall_line;
use super::history::{Event, EventKind};
use super::queries::Stats;
use super::sampler::is_led;
use super::{Collector, Responses, backups, visible};

impl Collector {
    /// The statistics of all nodes, with what this node has observed. They are not filtered.
    pub(crate) async fn all_stats(&self) -> Responses<NodeStats> {
        let mut responses = self.query_all(Stats).await;
        let node = &self.shared.node;
        let image = node.metadata.image();
        let wrong_clocks = node.peers.wrong_clocks();
        let count = |replicas: usize| {
            let partitions = image.topics().flat_map(|topic| topic.partitions.iter());
            let count = partitions.filter(|it| it.replicas.len() == replicas).count();
            if image.controllers.members.len() > replicas { count } else { 0 }
        };
        let (single_replicas, two_replicas) = (count(1), count(2));
        let outage = self.outage(&responses.parts);
        let stalls = node.peers.disk_stalls();
        let stalled_disks: Vec<_> =
            stalls.iter().map(|(node, it)| (node.0, stall_line(it))).collect();
        for part in &mut responses.parts {
            let is_clock_wrong = wrong_clocks.contains(&NodeId(part.node));
            let waiting_nodes = node.peers.waiting_nodes().iter().map(|it| it.0).collect();
            let outage = outage.clone();
            part.observed = Observed {
                is_clock_wrong,
                single_replicas,
                two_replicas,
                waiting_nodes,
                stalled_disks: stalled_disks.clone(),
                outage,
                ..Observed::default()
            };
        }
        responses
    }

    /// The topics and the nodes of the partitions for which this node knows no leader.
    fn outage(&self, parts: &[NodeStats]) -> Outage {
        let node = &self.shared.node;
        let image = node.metadata.image();
        let now_ms = node.clock.now().0;
        let mut outage = Outage { mutes: node.live_config.get().mutes(), ..Outage::default() };
        outage.mutes.retain(|mute| is_active(mute, now_ms));
        if parts.iter().all(|part| part.leaderless == 0) {
            return outage;
        }
        for topic in image.topics() {
            for (index, partition) in (0..).map(PartitionIndex).zip(&topic.partitions) {
                if !is_led(node, topic.id, index, |it| node.peers.is_running(it)) {
                    outage.topics.insert(topic.name.to_string());
                    outage.nodes.extend(partition.replicas.iter().map(|(_, host)| host.0));
                }
            }
        }
        outage
    }

    /// The statistics and findings that the caller may see, and the ids of the nodes that did not respond.
    pub async fn cluster(&self, commands: &Commands) -> (Cluster, Vec<i32>) {
        let Responses { mut parts, unresponsive, down } = self.visible_stats().await;
        if let Some(part) = parts.first_mut()
            && self.access.metadata().may(Operation::Describe, Resource::Cluster)
        {
            part.observed.exposure = backups::exposure(&self.shared.node);
            let image = self.shared.node.metadata.image();
            part.observed.has_old_dialect = image.version >= ClusterVersion::V7
                && image.sql_dialect(&self.access.live_config()) < vltava_sql::DIALECT;
        }
        let mut cluster = Cluster::new(parts, down, commands);
        if self.shared.node.live_config.get().backup_interval_ms > 0 {
            cluster.expect_backups(commands);
        }
        let mutes = self.access.live_config().mutes();
        let now_ms = self.access.clock().now().0;
        let ledger = self.alerting().ledger.lock();
        for shown in &mut cluster.findings {
            let mute = mute_of(&mutes, &shown.finding, now_ms);
            shown.since_ms = ledger.open(&shown.key()).map(|alert| alert.since_ms);
            shown.is_muted = mute.is_some();
            shown.muted_until_ms = mute.and_then(|mute| mute.until_ms);
        }
        (cluster, unresponsive)
    }

    /// The open problems that are not among the current findings, as far as the caller may see them.
    pub fn unconfirmed(&self, current: &[ShownFinding]) -> Vec<Event> {
        let mutes = self.access.live_config().mutes();
        let now_ms = self.access.clock().now().0;
        let current: HashSet<_> = current.iter().map(|finding| finding.key()).collect();
        let is_listed = |finding: &Finding| {
            finding.level != Level::Info
                && !current.contains(&finding.key())
                && mute_of(&mutes, finding, now_ms).is_none()
        };
        let ledger = self.alerting().ledger.lock();
        let metadata = self.access.metadata();
        let open = ledger.alerts().filter(|alert| alert.is_open() && is_listed(&alert.finding));
        let events =
            open.map(|it| Event::of_finding(EventKind::Opened, &it.finding, it.since_ms, now_ms));
        events.filter_map(|event| visible::event(event, &metadata)).collect()
    }

    /// The overview for a result of [`Self::cluster`]. `lists_all` adds remarks and muted findings.
    pub fn overview(&self, cluster: Cluster, unresponsive: Vec<i32>, lists_all: bool) -> Overview {
        let metadata = self.access.metadata();
        let own = metadata.topics(Operation::Describe).filter(|it| it.kind() == TopicKind::Data);
        let (topics, partitions) =
            own.fold((0, 0), |(topics, all), topic| (topics + 1, all + topic.partitions.len()));
        let unconfirmed = self.unconfirmed(&cluster.findings).len();
        Overview {
            unconfirmed,
            is_restricted: !metadata.may(Operation::Describe, Resource::Cluster),
            ..cluster.overview(topics, partitions, unresponsive, lists_all)
        }
    }

    /// Lets the node respond to `vltava cluster status`, as long as a clone of this collector exists.
    pub(super) fn serve_verdicts(&self) {
        let shared = Arc::downgrade(&self.shared);
        let permits = FixedPool::Verdicts.create();
        self.shared.node.verdict.set(move |access: Access| -> PendingVerdict {
            let permits = access.portion(&permits);
            let collector = shared.upgrade().map(|shared| Self { access, shared });
            Box::pin(async move {
                let _permit = permits.acquire(1).await;
                let collector = collector?;
                let (cluster, unresponsive) = collector.cluster(&Commands::default()).await;
                let obstacles = obstacles(&cluster);
                let overview = collector.overview(cluster, unresponsive, false);
                let waiting = collector.shared.node.peers.waiting_nodes();
                let waiting_nodes = waiting.iter().map(|node| node.0).collect();
                let verdict = Verdict { waiting_nodes, ..Verdict::new(overview, obstacles) };
                serde_json::to_vec(&verdict).ok()
            })
        });
    }
}
