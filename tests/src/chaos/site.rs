//! What workloads and the operator know of the cluster: its addresses, users and topics.
//!
//! Nodes use mutual TLS. The operator and the mirrors use TLS and SCRAM. Each workload logs in as its own
//! user, who has permissions only on its own names. Audits use a listener without a login.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU16, AtomicU32, Ordering};
use std::time::Duration;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, FindCoordinatorRequest};
use parking_lot::Mutex;
use rdkafka::ClientConfig;
use tempfile::TempDir;
use vltava_metadata::ClusterVersion;
use vltava_security::setup::Setup;

use super::Binaries;
use super::memory::Memory;
use super::schedule::{Schedule, Step};
use super::stalls::Stalls;
use super::store::Store;
use super::webhook::Webhook;
use crate::harness::broker::Addresses;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{
    BrokerOptions, RawClient, Release, Tested, eventually, paths, process, requests,
};

/// The partitions of a new topic.
pub(super) const PARTITIONS: i32 = crate::numbers::audit::PARTITIONS;
/// How long a command may take.
pub(super) const COMMAND_DEADLINE: Duration = Duration::from_mins(2);
/// `connections.max.reauth.ms`: clients re-authenticate under load, and during the faults.
pub(super) const LOGIN_LIFETIME: Duration = Duration::from_secs(30);
pub(super) const PASSWORD: &str = "pencil";
/// A restore skips a multiple of this.
pub(super) const OFFSETS_SKIPPED: i64 = 1_000_000_000;
/// `ConfigResource.Type.TOPIC`.
pub(super) const TOPIC_RESOURCE: i8 = 2;
/// `ConfigResource.Type.BROKER`.
const BROKER_RESOURCE: i8 = 4;

pub(super) struct Site {
    /// Has the command line of `vltava`.
    pub binary: String,
    /// The same of the release that is upgraded, if that is a real one.
    pub old_binary: Option<PathBuf>,
    keys: TempDir,
    /// Whether the nodes run the pipelines of [`numbers`](crate::numbers).
    pub has_rust_pipelines: bool,
    /// The cluster version whose features the round uses.
    version: AtomicU16,
    /// The client settings of the first user.
    pub admin_settings: PathBuf,
    /// By node id, from 1, including nodes that have not joined yet or were removed.
    pub addresses: Vec<Addresses>,
    pub webhook: Webhook,
    pub memory: Memory,
    pub stalls: Stalls,
    store: Store,
    topics: Mutex<Vec<Topic>>,
}

/// What the operator may do to a topic, besides moving and configuring it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    AddPartitions,
    Recreate,
}

/// A topic of a workload. Clones share what the operator changes.
#[derive(Clone, Debug)]
pub(super) struct Topic {
    pub name: String,
    pub configs: &'static [&'static str],
    pub change: Change,
    /// Grows once all nodes know the new partitions.
    pub partitions: Arc<AtomicI32>,
    /// Grows before the topic is deleted, and again once all nodes know the new one. So it is odd in between.
    pub generation: Arc<AtomicU32>,
    /// The generation and the number of partitions after each change. A deleted topic has no partitions.
    pub changes: Arc<Mutex<Timeline<(u32, i32)>>>,
}

impl Topic {
    pub(super) fn new(name: &str, configs: &'static [&'static str], change: Change) -> Self {
        let partitions = Arc::new(PARTITIONS.into());
        let generation = Arc::default();
        let changes = Arc::new(Mutex::new(Timeline::new((0, PARTITIONS))));
        Self { name: name.to_owned(), configs, change, partitions, generation, changes }
    }

    pub(super) fn partitions(&self) -> i32 {
        self.partitions.load(Ordering::SeqCst)
    }

    pub(super) fn generation(&self) -> u32 {
        self.generation.load(Ordering::SeqCst)
    }

    /// The arguments of `vltava` that create it.
    pub(super) fn create_command(&self) -> String {
        let create = format!("topic create {} --partitions {}", self.name, self.partitions());
        [&[create.as_str()], self.configs].concat().join(" --config ")
    }
}

impl Site {
    pub(super) fn new(binaries: Binaries<'_>, schedule: &Schedule) -> Tested<Self> {
        let Schedule { release, is_tiered, .. } = *schedule;
        let keys = paths::fresh("keys")?;
        let admin_settings = Setup::prepare(keys.path())?.client_settings();
        let addresses = (0..schedule.node_id_max()).map(|_| Addresses::choose());
        let mut serve = process::isolated(binaries.vltava);
        let help = process::succeed(serve.args(["serve", "--help"]), b"", COMMAND_DEADLINE)?;
        let served = if help.stdout.contains("--postgres") { release } else { Release::First };
        if is_tiered && served == Release::First {
            return Err("release 1.0 has no tiered storage".into());
        }
        let old_binary = release.real_binary();
        let has_rust_pipelines = binaries.pipelines.is_some();
        if has_rust_pipelines && old_binary.is_some() && release.real_pipelines().is_none() {
            return Err("cannot find `vltava-pipelines` next to the older release".into());
        }
        let has_stalls = schedule.steps.iter().any(|step| matches!(step, Step::StallDisk(_)));
        Ok(Self {
            binary: binaries.vltava.to_owned(),
            old_binary,
            keys,
            has_rust_pipelines,
            version: served.version().into(),
            admin_settings,
            addresses: addresses.collect::<Tested<_>>()?,
            webhook: Webhook::start()?,
            memory: Memory::default(),
            stalls: Stalls::new(if has_stalls { schedule.node_id_max() } else { 0 })?,
            store: Store::new(is_tiered)?,
            topics: Mutex::default(),
        })
    }

    /// Whether the round uses what release 1.0 lacks, such as backups and the PostgreSQL port.
    pub(super) fn has_version_6(&self) -> bool {
        self.version.load(Ordering::SeqCst) >= ClusterVersion::V6.0
    }

    /// Whether the round uses what release 1.1 lacks, such as the encryption of the store.
    pub(super) fn has_version_7(&self) -> bool {
        self.version.load(Ordering::SeqCst) >= ClusterVersion::V7.0
    }

    /// Lets a finalized cluster use all features of this build, and selects dialect 3.
    pub(super) fn use_new_features(&self) -> Tested {
        self.version.store(Release::Current.version(), Ordering::SeqCst);
        self.run("config alter cluster --set sql.dialect=3")?;
        eventually("the cluster has dialect 3", || self.has_third_dialect())
    }

    /// The store of the backups, if the round has them.
    pub(super) fn store(&self) -> Option<&Store> {
        self.has_version_6().then_some(&self.store)
    }

    /// The binary for commands. The operator keeps that of the old release until the upgrade is complete.
    fn vltava(&self) -> &Path {
        let old = self.old_binary.as_deref().filter(|_| !self.has_version_7());
        old.unwrap_or(Path::new(&self.binary))
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.store.is_bucket()
    }

    /// Secures a broker with the keys of the cluster.
    pub(super) fn secure(&self, options: BrokerOptions, addresses: &Addresses) -> BrokerOptions {
        options.secured_at(addresses, self.keys.path())
    }

    /// The options of a secured broker outside the cluster, which has the same first user.
    pub(super) fn other_broker(&self, addresses: &Addresses) -> BrokerOptions {
        self.secure(BrokerOptions::new(self.vltava()), addresses)
    }

    /// The `cluster.secret.file` of all nodes.
    pub(super) fn secret_file(&self) -> PathBuf {
        self.keys.path().join("cluster.secret")
    }

    /// The addresses for audits.
    pub(super) fn plain(&self) -> String {
        self.bootstrap(|it| &it.plain)
    }

    /// The addresses for the users of workloads.
    pub(super) fn login(&self) -> String {
        self.bootstrap(|it| &it.login)
    }

    /// The addresses for commands.
    pub(super) fn tls(&self) -> String {
        self.bootstrap(|it| &it.tls)
    }

    /// The admin listener of the first node that runs.
    pub(super) fn admin(&self) -> Tested<&str> {
        let mut all = self.addresses.iter().map(|it| it.admin.as_str());
        Ok(all.find(|admin| TcpStream::connect(admin).is_ok()).ok_or("no node runs")?)
    }

    fn bootstrap(&self, listener: fn(&Addresses) -> &str) -> String {
        self.addresses.iter().map(listener).collect::<Vec<_>>().join(",")
    }

    /// `vltava` with arguments that are separated by spaces, as the first user of the cluster.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = process::isolated(self.vltava());
        command.args(arguments.split(' '));
        command.env("VLTAVA_COMMAND_CONFIG", &self.admin_settings);
        command.env("VLTAVA_BOOTSTRAP", self.tls()).env("VLTAVA_PASSWORD", PASSWORD);
        command.envs(self.store.variables());
        command
    }

    /// Runs a [command](Self::command) that must succeed, and returns its output.
    pub(super) fn run(&self, arguments: &str) -> Tested<String> {
        let output = process::succeed(&mut self.command(arguments), b"", COMMAND_DEADLINE);
        Ok(output.map_err(|it| format!("{arguments}: {}", super::message(&it)))?.stdout)
    }

    /// Adds a user who may read and write the topics, groups and transactional ids that begin with its name.
    pub(super) fn add_user(&self, name: &str) -> Tested<User> {
        self.run(&format!("user add {name}"))?;
        for (operations, resource) in
            [("read,write", "topic"), ("read", "group"), ("write", "transactional-id")]
        {
            self.run(&format!("acl allow User:{name} {operations} --{resource} {name}*"))?;
        }
        Ok(User { name: name.to_owned(), bootstrap: self.login() })
    }

    /// Creates a topic, which the operator changes from now on. `configs` have the form `key=value`.
    pub(super) fn create_topic(
        &self,
        name: &str,
        configs: &'static [&'static str],
        change: Change,
    ) -> Tested<Topic> {
        let topic = Topic::new(name, configs, change);
        self.run(&topic.create_command())?;
        self.add_topic(&topic);
        Ok(topic)
    }

    /// Lets the operator change a topic that exists.
    pub(super) fn add_topic(&self, topic: &Topic) {
        self.topics.lock().push(topic.clone());
    }

    /// The effective value of a topic's setting.
    pub(super) fn setting(&self, topic: &str, key: &str) -> Tested<String> {
        let value = describe(&self.plain(), TOPIC_RESOURCE, topic, key)?;
        Ok(value.ok_or_else(|| format!("{topic} has no {key}"))?)
    }

    /// Whether new statements have dialect 3. A cluster that an older release has founded keeps dialect 2,
    /// but its setting shows that only after finalizing. Node 1 must run.
    pub(super) fn has_third_dialect(&self) -> Tested<bool> {
        let dialect = describe(&self.addresses[0].plain, BROKER_RESOURCE, "1", "sql.dialect")?;
        Ok(self.has_version_7() && dialect.is_some_and(|it| it == "3"))
    }

    /// The result of ListOffsets.
    pub(super) fn offset(&self, topic: &str, partition: i32, timestamp: i64) -> Tested<i64> {
        requests::offset(&self.plain(), topic, partition, timestamp)
    }

    /// Checks that a restore has the topics of an instant, and forgets their later changes.
    pub(super) fn rewind_topics(&self, instant_ms: i64) -> Tested {
        let mut client = RawClient::connect(&self.plain())?;
        for topic in self.topics() {
            let response = client.call(12, &requests::metadata_request(&[&topic.name]))?;
            let count = response.topics[0].partitions.len() as i32;
            let found = format!("{} with {count} partitions", topic.name);
            let mut changes = topic.changes.lock();
            changes.rewind(instant_ms, &found, |it| it.1 == count)?;
            if count == 0 {
                // The point is from between a deletion and the creation that follows it.
                self.run(&topic.create_command())?;
                let generation = changes.last().0 + 1;
                changes.push(Span::PAST, (generation, topic.partitions()));
            }
            let (generation, partitions) = *changes.last();
            topic.generation.store(generation, Ordering::SeqCst);
            topic.partitions.store(partitions, Ordering::SeqCst);
        }
        Ok(())
    }

    /// The topics that the operator changes, by name.
    pub(super) fn topics(&self) -> Vec<Topic> {
        let mut topics = self.topics.lock().clone();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
    }
}

/// The effective value of a resource's setting, if the node knows that key.
fn describe(bootstrap: &str, resource_type: i8, name: &str, key: &str) -> Tested<Option<String>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(resource_type)
        .with_resource_name(name.to_owned().into())
        .with_configuration_keys(Some(vec![key.to_owned().into()]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response = RawClient::connect(bootstrap)?.call(4, &request)?;
    let result = &response.results[0];
    if result.error_code != 0 {
        return Err(format!("cannot describe {name}: error {}", result.error_code).into());
    }
    Ok(result.configs.first().and_then(|config| config.value.as_deref()).map(str::to_owned))
}

/// The login of a workload.
#[derive(Clone, Debug)]
pub(super) struct User {
    pub name: String,
    pub bootstrap: String,
}

impl User {
    /// The settings that `make` returns for the cluster's addresses, with the login.
    pub(super) fn config(&self, make: impl FnOnce(&str) -> ClientConfig) -> ClientConfig {
        let mut config = make(&self.bootstrap);
        config
            .set("client.id", &self.name)
            .set("security.protocol", "SASL_PLAINTEXT")
            .set("sasl.mechanism", "PLAIN")
            .set("sasl.username", &self.name)
            .set("sasl.password", PASSWORD)
            // Clients find new partitions only by asking, by default every five minutes.
            .set("topic.metadata.refresh.interval.ms", "3000")
            .set("metadata.max.age.ms", "900000");
        config
    }

    /// A connection that has logged in, and waits at most `timeout` for a response.
    pub(super) fn connect(&self, addresses: &str, timeout: Duration) -> Tested<RawClient> {
        let mut client = RawClient::connect(addresses)?;
        client.stream().set_read_timeout(Some(timeout))?;
        client.log_in(&self.name, PASSWORD)?;
        Ok(client)
    }

    /// Like [`Self::connect`], to the coordinator of the group with the user's name.
    pub(super) fn connect_to_coordinator(&self, timeout: Duration) -> Tested<RawClient> {
        let request = FindCoordinatorRequest::default().with_key(self.name.clone().into());
        let found = self.connect(&self.bootstrap, timeout)?.call(3, &request)?;
        if found.error_code != 0 {
            return Err(format!("error {}", found.error_code).into());
        }
        self.connect(&format!("{}:{}", &*found.host, found.port), timeout)
    }
}
