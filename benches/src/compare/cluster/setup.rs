//! Three nodes with an object store, for the benchmarks of backups and of tiering.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::Value;
use tempfile::TempDir;
use vltava_benches::fixtures::{self, Batch, Values};
use vltava_kit::requests::unique;
use vltava_kit::{Cluster, process, s3};
use vltava_protocol::record::compression::Codec;

use super::NODES;
use super::small_batches::{BATCH_BYTES, RECORD_BYTES};
use crate::client::{Client, until_served};
use crate::error::{BenchError, foreign};
use crate::vltava::{find_or_build, scratch};

/// The time between two backups while the latency is measured.
pub(super) const INTERVAL_MS: u32 = 10_000;
pub(super) const WARM_UP: Duration = Duration::from_secs(5);
const COMMAND_TIMEOUT: Duration = Duration::from_hours(1);

#[derive(Debug, Args)]
pub(super) struct NodeOptions {
    /// An S3 bucket to use instead of a temporary directory. The objects stay in it.
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// A setting of all nodes. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not
    /// exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

impl NodeOptions {
    pub(super) fn store_name(&self) -> &str {
        self.store.as_deref().unwrap_or("directory")
    }
}

/// An empty store, and what nodes and commands need to use it.
pub(super) struct Setup {
    binary: PathBuf,
    pub(super) url: String,
    settings: Vec<String>,
    /// The endpoint and the credentials of a bucket.
    variables: Vec<(String, String)>,
    _dir: TempDir,
}

impl Setup {
    pub(super) fn new(options: &NodeOptions) -> Result<Self, BenchError> {
        let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
        let dir = scratch()?;
        let url = match &options.store {
            Some(bucket) => format!("{bucket}/{}", unique("bench")),
            None => dir.path().display().to_string(),
        };
        let variables = std::env::vars().filter(|(name, _)| name.starts_with("AWS_")).collect();
        Ok(Self { binary, url, settings: options.set.clone(), variables, _dir: dir })
    }

    /// Replaces the store with one in an [`s3::Server`].
    pub(super) fn with_bucket(self, url: String, endpoint: &str) -> Self {
        let variables = s3::CREDENTIALS.into_iter().chain([("AWS_ENDPOINT", endpoint)]);
        let variables =
            variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { url, variables, ..self }
    }

    /// Gives the nodes a file with keys.
    pub(super) fn with_keys(mut self, file: &Path) -> Self {
        self.settings.push(format!("store.key.file={}", file.display()));
        self
    }

    pub(super) fn start(&self) -> Result<Cluster, BenchError> {
        let peers = Cluster::peer_addresses(NODES)?;
        Ok(Cluster::form(&self.binary, NODES, peers, |mut options, _| {
            options = options.set("store.url", &self.url).set("store.restore.urls", &self.url);
            for setting in &self.settings {
                options = options.argument("--set").argument(setting);
            }
            for (name, value) in &self.variables {
                options = options.environment(name, value);
            }
            Ok(options.argument("--until-stdin-ends"))
        })?)
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(super) fn command(
        &self,
        cluster: &Cluster,
        arguments: &[&str],
    ) -> Result<String, BenchError> {
        let mut command = process::isolated(&self.binary);
        command.envs(self.variables.clone()).env("VLTAVA_BOOTSTRAP", cluster.bootstrap());
        Ok(process::succeed(command.args(arguments), b"", COMMAND_TIMEOUT)?.stdout)
    }

    /// Changes settings of the cluster or of a topic. They have the form `key=value`.
    pub(super) fn configure(
        &self,
        cluster: &Cluster,
        resource: &[&str],
        settings: &[&str],
    ) -> Result<(), BenchError> {
        let mut arguments = vec!["config", "alter"];
        arguments.extend_from_slice(resource);
        arguments.extend(settings.iter().flat_map(|setting| ["--set", *setting]));
        self.command(cluster, &arguments).map(drop)
    }

    pub(super) fn complete_points(&self, cluster: &Cluster) -> Result<usize, BenchError> {
        let list = self.command(cluster, &["backup", "list", "--json", "--from", &self.url])?;
        let list: Value = serde_json::from_str(&list).map_err(foreign("backup list"))?;
        let points = list["points"].as_array().ok_or(BenchError::Malformed("backup list"))?;
        Ok(points.iter().filter(|point| point["complete"] == true).count())
    }
}

pub(super) fn batch(bytes: usize) -> Batch {
    fixtures::batch_of(Values::Noise(RECORD_BYTES), 0, bytes, Codec::None)
}

pub(super) fn connect(cluster: &Cluster) -> Result<Vec<Client>, BenchError> {
    cluster.brokers().iter().map(|broker| Client::connect(broker.address())).collect()
}

/// Creates a topic with a batch in each partition. Returns the index of the node that leads each one.
pub(super) fn create(
    cluster: &Cluster,
    topic: &str,
    partitions: i32,
) -> Result<Vec<usize>, BenchError> {
    let mut clients = connect(cluster)?;
    let batch = batch(BATCH_BYTES).bytes;
    let leaders = clients[0].create_led_topic(topic, partitions, NODES as i16)?;
    let leaders: Vec<_> = leaders.into_iter().map(|leader| leader as usize - 1).collect();
    for (partition, node) in (0..).zip(&leaders) {
        until_served(|| clients[*node].produce_to((topic, partition), &batch))?;
    }
    Ok(leaders)
}
