//! The processes of the cluster: how they start, fail, join and leave.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::Duration;

use kafka_protocol::messages::metadata_response::MetadataResponsePartition;

use super::schedule::{Fault, Layout, REPLICAS, Schedule};
use super::site::{LOGIN_LIFETIME, PARTITIONS, Site};
use super::{operator, watchdog};
use crate::harness::backlog::Backlog;
use crate::harness::{
    Broker, BrokerOptions, Cluster, Failed, PeerProxy, RawClient, Release, Tested, http, paths,
    requests, streams_group,
};

/// Long enough for the watchdog to ask `vltava doctor`, and for its response.
const OUTAGE: Duration = watchdog::STALL.saturating_add(Duration::from_secs(15));

/// The partitions that get a backlog.
const BACKLOG_PARTITIONS: i32 = 6;

/// The `memory.bytes` of every second node: the smallest value.
const SMALL_MEMORY_BYTES: u64 = 256 << 20;
/// Its `store.cache.bytes`, which is less than the audits read.
const SMALL_CACHE_BYTES: usize = 256 << 10;
/// The `memory.bytes` of the other nodes. The default would depend on the machine.
const LARGE_MEMORY_BYTES: u64 = 4 << 30;

/// Mostly shorter times than the defaults, so that a lost member or a compaction takes less than a stall.
const SETTINGS: [(&str, &str); 11] = [
    // All nodes and clients share one machine, which may be busy.
    ("cluster.node.timeout.ms", "3000"),
    ("group.consumer.heartbeat.interval.ms", "1000"),
    ("group.consumer.min.heartbeat.interval.ms", "1000"),
    ("group.consumer.min.session.timeout.ms", "10000"),
    ("group.consumer.session.timeout.ms", "10000"),
    ("group.initial.rebalance.delay.ms", "500"),
    ("log.cleaner.backoff.ms", "500"),
    // The store gets a deletion pass in every twelfth interval.
    ("log.retention.check.interval.ms", "1000"),
    ("log.scrub.interval.ms", "5000"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "2000"),
    ("workers.allow", "http://127.0.0.1:*"),
];

pub(super) struct Nodes {
    binary: String,
    site: Arc<Site>,
    layout: Layout,
    /// The releases before and after an upgrade.
    old: Release,
    new: Release,
    cluster: Cluster,
    /// In front of the [first nodes](Layout::proxied).
    proxy: Option<PeerProxy>,
    /// The nodes that have joined and were not removed.
    members: Vec<usize>,
    /// The logs of the previous cluster, by node.
    source_logs: Vec<String>,
}

impl Nodes {
    pub(super) fn start(binary: &str, site: &Arc<Site>, schedule: &Schedule) -> Tested<Self> {
        let layout = schedule.layout;
        let old = schedule.release;
        let (cluster, proxy) = form(binary, layout, |it, node| {
            let options = with_pipelines(site, options(site, it, node));
            if old == Release::Current { options } else { old.options(options) }
        })?;
        Ok(Self {
            binary: binary.to_owned(),
            site: Arc::clone(site),
            layout,
            old,
            new: if old == Release::Current { Release::Next } else { Release::Current },
            cluster,
            proxy,
            members: (1..=layout.founders()).collect(),
            source_logs: Vec::new(),
        })
    }

    /// Kills all nodes, and deletes their directories.
    pub(super) fn destroy(&mut self) -> Tested {
        self.check_running()?;
        self.cluster.in_parallel(|broker, _| broker.wipe())
    }

    /// Starts a new cluster in place of the destroyed one. It has no pipelines in Rust yet: they would create
    /// their topics, and a restore needs an empty cluster.
    pub(super) fn replace(&mut self, count: usize) -> Tested {
        let site = &self.site;
        let layout = Layout::Fixed(count);
        let (cluster, proxy) = form(&site.binary, layout, |it, node| options(site, it, node))?;
        self.layout = layout;
        self.proxy = proxy;
        self.members = (1..=count).collect();
        let source = std::mem::replace(&mut self.cluster, cluster);
        self.source_logs = source.brokers().iter().map(Broker::stderr).collect::<Tested<_>>()?;
        // On this thread, the logs of all earlier clusters would be added to the report of a failure.
        Ok(thread::spawn(move || drop(source)).join().map_err(|_| "a thread panicked")?)
    }

    /// Restarts the nodes of a restored cluster with the pipelines in Rust, if the round has them.
    pub(super) fn start_pipelines(&mut self) -> Tested {
        if !self.site.has_rust_pipelines {
            return Ok(());
        }
        for node in &self.members {
            let site = &self.site;
            let binary = Some(PathBuf::from(&self.binary));
            self.cluster.node(*node).next_options(|it| with_pipelines(site, it).substitute(binary));
        }
        self.inject(Fault::KillAll, || Ok(()))?;
        self.await_in_sync()
    }

    pub(super) fn members(&self) -> &[usize] {
        &self.members
    }

    /// Causes a fault and ends it. `await_progress` returns once all workloads have continued.
    pub(super) fn inject(&mut self, fault: Fault, await_progress: impl Fn() -> Tested) -> Tested {
        let pause = |ms| {
            sleep(Duration::from_millis(ms));
            Ok(())
        };
        match fault {
            Fault::Kill { node, ms } => self.kill_during(&[node], || pause(ms)),
            Fault::KillTwo { nodes, ms } => self.kill_during(&nodes, || pause(ms)),
            Fault::KillAll => self.kill_during(&self.members.clone(), || Ok(())),
            Fault::KillLeader => {
                self.await_redundant()?;
                let partitions = self.partitions()?;
                let led = |node: &&usize| {
                    partitions.iter().filter(|it| it.leader_id.0 as usize == **node).count()
                };
                let leader = *self.members.iter().max_by_key(led).expect("a cluster has a node");
                self.kill_during(&[leader], await_progress)
            }
            Fault::Outage { survivor } => {
                let others: Vec<_> = self.others(survivor).collect();
                self.kill_during(&others, || pause(OUTAGE.as_millis() as u64))
            }
            Fault::Terminate { node, ms } => {
                self.terminate(node)?;
                pause(ms)?;
                self.cluster.node(node).restart()
            }
            Fault::Suspend { node, ms } => {
                self.cluster.node(node).freeze()?;
                pause(ms)?;
                self.cluster.node(node).thaw()
            }
            Fault::Wipe { node } => self.wipe(node),
            Fault::CutInbound { node, ms } => {
                let proxy = self.proxy.as_ref().ok_or("this layout has no proxy")?;
                proxy.cut_inbound(node);
                pause(ms).map(|()| proxy.restore())
            }
        }
    }

    fn kill_during(&mut self, nodes: &[usize], meanwhile: impl FnOnce() -> Tested) -> Tested {
        self.check_running()?;
        nodes.iter().try_for_each(|node| self.cluster.node(*node).kill9())?;
        meanwhile()?;
        self.cluster.restart(nodes)
    }

    fn terminate(&mut self, node: usize) -> Tested {
        let status = self.cluster.node(node).terminate()?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("node {node} stops with {status}").into())
        }
    }

    fn wipe(&mut self, node: usize) -> Tested {
        // Three replicas do not survive the loss of two disks at once.
        self.await_redundant()?;
        self.cluster.node(node).wipe()?;
        if node > self.layout.proxied() {
            // With its first command line, it would found a new cluster, or ask a node that was removed.
            let member = self.others(node).next().expect("a redundant cluster has other nodes");
            let [member, own] = [member, node].map(|it| self.cluster.peer_address(it).to_owned());
            self.cluster.node(node).next_joining(&member, &own);
        }
        self.cluster.node(node).restart()?;
        self.await_redundant()
    }

    /// Writes a record to a new topic, changes it on the disk of one replica, and returns the topic. No
    /// workload reads it: consumers would get the changed bytes, and only the scrubber is to find them.
    pub(super) fn damage(&mut self, replica: usize) -> Tested<String> {
        let topic = requests::unique("damaged");
        self.site.run(&format!("topic create {topic} --partitions 1"))?;
        self.site.run(&format!("produce {topic} --value {}", value_in(&topic)))?;
        self.await_intact(&topic)?;
        self.await_redundant()?;
        let node = self.cluster.partitions(&topic)?[0].replica_nodes[replica].0 as usize;
        self.cluster.node(node).damage(value_in(&topic).as_bytes(), b"V")?;
        Ok(topic)
    }

    /// Waits for the repair of [`Self::damage`]. A node whose repair a fault has interrupted may keep the
    /// damaged replica, which the operator then deletes.
    pub(super) fn await_repaired(&mut self, topic: &str, had_fault: bool) -> Tested {
        self.await_intact(topic)?;
        for node in self.members.iter().filter(|_| had_fault) {
            let abandoned = self.cluster.node(*node).data_dir().join("abandoned");
            for dir in std::fs::read_dir(abandoned).into_iter().flatten() {
                let dir = dir?;
                if dir.file_name().to_string_lossy().starts_with(topic) {
                    std::fs::remove_dir_all(dir.path())?;
                }
            }
        }
        self.await_redundant()
    }

    /// Waits until all replicas serve the record of [`Self::damage`] unchanged.
    fn await_intact(&self, topic: &str) -> Tested {
        self.cluster.await_that(|cluster| {
            for node in &cluster.partitions(topic)?.first().ok_or("no partition")?.replica_nodes {
                let address = &self.site.addresses[node.0 as usize - 1].plain;
                let records = requests::fetch(&mut RawClient::connect(address)?, topic, 0)?.records;
                memchr::memmem::find(&records.unwrap_or_default(), value_in(topic).as_bytes())
                    .ok_or_else(|| format!("node {} lacks the intact record of {topic}", node.0))?;
            }
            Ok(Some(()))
        })
    }

    /// Stops a node, writes to each partition of a new topic of which it has replicas, and starts it again.
    pub(super) fn build_backlog(&mut self, node: usize, mebibytes: usize) -> Tested<Backlog> {
        let topic = requests::unique("backlog");
        // With one segment, a leader would send a small backlog from memory.
        let mut create = format!(
            "topic create {topic} --partitions {BACKLOG_PARTITIONS} --config segment.bytes={}",
            (mebibytes / 4).max(1) << 20
        );
        if self.site.store().is_some() {
            // Otherwise each restore, and each verification of a backup, would read these records.
            create += " --config backup.enable=false";
        }
        // Otherwise the cluster may move these replicas to a node that has just joined.
        self.site.run("config alter cluster --set cluster.balance.enable=false")?;
        self.site.run(&create)?;
        if self.members.len() > REPLICAS {
            let hosts = self.others(node).take(REPLICAS - 1).chain([node]);
            self.cluster.reassign(&topic, &hosts.map(|host| host as i32).collect::<Vec<_>>())?;
        }
        // A replica without any entry would get a snapshot instead.
        let first = Backlog::write(&self.cluster, &topic, BACKLOG_PARTITIONS, 1)?;
        first.await_on(&self.site.addresses[node - 1].plain)?;
        self.await_redundant()?;
        self.terminate(node)?;
        let backlog = Backlog::write(&self.cluster, &topic, BACKLOG_PARTITIONS, mebibytes << 20)?;
        self.cluster.node(node).restart().map(|()| backlog)
    }

    /// Waits until a node has its backlog, and deletes the topic.
    pub(super) fn await_caught_up(&self, node: usize, backlog: &Backlog) -> Tested {
        backlog.await_on(&self.site.addresses[node - 1].plain)?;
        self.await_redundant()?;
        self.site.run(&format!("topic delete {}", backlog.topic))?;
        self.site.run("config alter cluster --delete cluster.balance.enable").map(drop)
    }

    pub(super) fn restart_one_by_one(&mut self) -> Tested {
        for node in self.members.clone() {
            self.await_in_sync()?;
            self.terminate(node)?;
            self.cluster.node(node).restart()?;
        }
        Ok(())
    }

    pub(super) fn upgrade(&mut self, node: usize) -> Tested {
        self.await_in_sync()?;
        self.terminate(node)?;
        self.new.restart(self.cluster.node(node))
    }

    pub(super) fn roll_back(&mut self, node: usize) -> Tested {
        self.check_running()?;
        self.old.restart(self.cluster.node(node))
    }

    pub(super) fn fail_to_roll_back(&mut self, node: usize) -> Tested {
        self.check_running()?;
        self.old.check_rejects(self.cluster.node(node), "or later")?;
        self.new.restart(self.cluster.node(node))
    }

    /// Restarts the nodes of a finalized cluster with the settings that the older release lacks.
    pub(super) fn use_new_features(&mut self) -> Tested {
        let site = &self.site;
        let is_from_first = self.old == Release::First;
        for node in &self.members {
            self.cluster.node(*node).next_options(|it| {
                with_version_7(
                    site,
                    if is_from_first { with_version_6(site, it, *node) } else { it },
                )
            });
        }
        self.restart_one_by_one()
    }

    pub(super) fn grow(&mut self) -> Tested {
        let site = &self.site;
        let node =
            self.cluster.join_with(|it, node| with_pipelines(site, options(site, it, node)))?;
        self.members.push(node);
        Ok(())
    }

    /// Removes a drained node in the documented order, and stops it.
    pub(super) fn remove(&mut self, node: usize) -> Tested {
        self.site.run(&format!("cluster remove {node}"))?;
        self.members.retain(|member| *member != node);
        self.cluster.node(node).kill9()
    }

    /// Checks that no node has exited by itself.
    pub(super) fn check_running(&mut self) -> Tested {
        for node in &self.members {
            if !self.cluster.node(*node).is_running()? {
                return Err(Failed::from(format!("node {node} has exited")));
            }
        }
        Ok(())
    }

    pub(super) fn await_coordinators(&self) -> Tested {
        self.cluster.await_coordinators()
    }

    /// Waits until each node has released the memory of its pools, except for state and cached schemas.
    pub(super) fn await_pools_drained(&self) -> Tested {
        for node in &self.members {
            let admin = &self.site.addresses[node - 1].admin;
            self.cluster.await_that(|_| {
                let metrics = http::request(admin, "GET /metrics", &[], "")?.body;
                let pools: Vec<&str> = metrics
                    .lines()
                    .filter_map(|line| line.strip_prefix("vltava_memory_pool_used_bytes"))
                    .filter(|it| !it.contains("pipeline_state") && !it.contains("schema_cache"))
                    .collect();
                if pools.is_empty() || pools.iter().any(|pool| !pool.ends_with(" 0")) {
                    return Err(format!("the pools of node {node} do not drain: {pools:?}").into());
                }
                Ok(Some(()))
            })?;
        }
        Ok(())
    }

    /// Waits until all replicas of all partitions are in sync.
    pub(super) fn await_in_sync(&self) -> Tested {
        self.await_partitions(|it| it.isr_nodes.len() == it.replica_nodes.len())
    }

    /// Waits until any node may fail.
    pub(super) fn await_redundant(&self) -> Tested {
        self.await_partitions(|it| [it.isr_nodes.len(), it.replica_nodes.len()] == [REPLICAS; 2])?;
        self.cluster.await_that(|_| match self.site.run("cluster status")? {
            status if status.contains("any single node can be stopped") => Ok(Some(())),
            status => Err(status.into()),
        })
    }

    fn await_partitions(&self, holds: fn(&MetadataResponsePartition) -> bool) -> Tested {
        self.cluster.await_that(|_| match self.partitions()?.iter().find(|it| !holds(it)) {
            None => Ok(Some(())),
            Some(partition) => Err(format!("{partition:?}").into()),
        })
    }

    fn partitions(&self) -> Tested<Vec<MetadataResponsePartition>> {
        let topics = operator::all_topics(&self.site.plain())?;
        Ok(topics.into_iter().flat_map(|topic| topic.partitions).collect())
    }

    fn others(&self, node: usize) -> impl Iterator<Item = usize> {
        self.members.iter().copied().filter(move |member| *member != node)
    }

    /// Saves the logs of this cluster and the previous one, and the backups.
    pub(super) fn save_logs(self, seed: u64) -> Tested<PathBuf> {
        let directory = save_logs(&self.cluster, seed)?;
        for (log, node) in self.source_logs.iter().zip(1..) {
            std::fs::write(directory.join(format!("source-node-{node}.log")), log)?;
        }
        // Running nodes would log the move of the store's files as an outage.
        let site = Arc::clone(&self.site);
        drop(self);
        if let Some(store) = site.store() {
            store.save(&directory.join("store"))?;
        }
        Ok(directory)
    }
}

/// Copies the whole logs to a directory that outlasts the run, and returns it.
pub(super) fn save_logs(cluster: &Cluster, seed: u64) -> Tested<PathBuf> {
    let directory = paths::target()?.join(format!("chaos/{seed}"));
    std::fs::create_dir_all(&directory)?;
    for (broker, node) in cluster.brokers().iter().zip(1..) {
        std::fs::copy(broker.stderr_path(), directory.join(format!("node-{node}.log")))?;
    }
    Ok(directory)
}

fn value_in(topic: &str) -> String {
    format!("value-in-{topic}.")
}

fn form(
    binary: &str,
    layout: Layout,
    options: impl Fn(BrokerOptions, usize) -> BrokerOptions,
) -> Tested<(Cluster, Option<PeerProxy>)> {
    let count = layout.founders();
    let proxy = (layout.proxied() > 0).then(|| PeerProxy::start(count)).transpose()?;
    let cluster = match &proxy {
        Some(proxy) => Cluster::start_behind(binary, proxy, options),
        None => Cluster::start_with(binary, count, options),
    }?;
    Ok((cluster, proxy))
}

fn with_pipelines(site: &Site, options: BrokerOptions) -> BrokerOptions {
    if site.has_rust_pipelines { options.argument("--counts").argument("--parts") } else { options }
}

fn options(site: &Site, options: BrokerOptions, node: usize) -> BrokerOptions {
    let addresses = &site.addresses[node - 1];
    let options = site.secure(options, addresses).argument("--http").argument(&addresses.http);
    let options = with_version_7(site, with_version_6(site, site.webhook.configure(options), node));
    let options = site.stalls.attach(options, node);
    let options = options.set("num.partitions", &PARTITIONS.to_string());
    let options = options.set("connections.max.reauth.ms", &LOGIN_LIFETIME.as_millis().to_string());
    SETTINGS.iter().fold(options, |options, (key, value)| options.set(key, value))
}

/// Adds the settings that release 1.0 lacks, if the round uses them.
fn with_version_6(site: &Site, options: BrokerOptions, node: usize) -> BrokerOptions {
    let Some(store) = site.store() else { return options };
    let mut options = streams_group::configure(store.configure(options));
    options = options.argument("--postgres").argument(&site.addresses[node - 1].postgres);
    options = options.set("postgres.ssl.enable", "false");
    let is_small = node.is_multiple_of(2);
    if is_small && site.is_tiered() {
        options = options.set("store.cache.bytes", &SMALL_CACHE_BYTES.to_string());
    }
    site.memory.limit(options, node, if is_small { SMALL_MEMORY_BYTES } else { LARGE_MEMORY_BYTES })
}

/// Adds the settings that release 1.1 lacks, if the round uses them.
fn with_version_7(site: &Site, options: BrokerOptions) -> BrokerOptions {
    match site.store() {
        Some(store) if site.has_version_7() => store.encrypt(options),
        _ => options,
    }
}
