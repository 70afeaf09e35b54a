//! A cluster under load from librdkafka's producers and consumers.

use std::sync::Arc;
use std::time::Duration;

use super::load::{self, Load, Shape};
use super::members::Members;
use super::{Cluster, RawClient, Tested, requests};

/// How long the cluster may take to become healthy.
pub const RECOVERY_DEADLINE: Duration = Duration::from_mins(1);

const REPLICAS_MAX: usize = 3;
const PARTITIONS: i32 = 3;
const PRODUCERS: u32 = 2;
/// Each producer sends 25 batches a second. The load runs for the whole test, so it is light.
const BURST: u64 = 8;
const PAUSE: Duration = Duration::from_millis(40);
const MEMBERS: usize = 2;
/// How many records to wait for between two events.
const SOME: usize = 120;

/// A cluster with idempotent producers and a consumer group, on topics with both durabilities.
pub struct LoadedCluster {
    pub cluster: Cluster,
    pub topics: Vec<String>,
    load: Load,
    members: Members,
}

impl LoadedCluster {
    /// Creates the topics and starts the clients.
    pub fn start(cluster: Cluster) -> Tested<Self> {
        let mut client = RawClient::connect(&cluster.bootstrap())?;
        let mut create = |durability| {
            let configs = [("durability", durability), ("segment.bytes", "1048576")];
            requests::create_topic(&mut client, durability, PARTITIONS, &configs)
        };
        let topics = vec![create("fsync")?, create("page-cache")?];
        let shape = Shape {
            topics: topics.clone(),
            partitions: Arc::new(PARTITIONS.into()),
            producers: PRODUCERS,
            burst: BURST,
            pause: PAUSE,
        };
        let load = Load::start_with(&load::producer_config(&cluster.bootstrap()), &shape)?;
        let group = requests::unique("readers");
        let members = Members::start(&cluster.bootstrap(), &group, &topics, MEMBERS)?;
        load.await_more(SOME, RECOVERY_DEADLINE)?;
        members.await_more(1, RECOVERY_DEADLINE)?;
        Ok(Self { cluster, topics, load, members })
    }

    /// Waits until some more records are acknowledged.
    ///
    /// Errors: it takes longer than [`RECOVERY_DEADLINE`].
    pub fn await_progress(&self) -> Tested {
        self.load.await_more(SOME, RECOVERY_DEADLINE)
    }

    /// Waits until some more records are acknowledged for each index of a partition.
    pub fn await_progress_in_each_partition(&self) -> Tested {
        self.load.await_more_in_each(BURST)
    }

    /// The number of acknowledged records.
    pub fn count(&self) -> usize {
        self.load.count()
    }

    /// The longest time that a record has waited for its acknowledgement, without the first `skipped` ones.
    pub fn longest_delay_ms(&self, skipped: usize) -> i64 {
        self.load.acknowledged().iter().skip(skipped).map(|it| it.delay_ms).max().unwrap_or(0)
    }

    /// Waits until all replicas of both topics are in sync.
    pub fn await_in_sync(&self) -> Tested {
        let replicas = self.cluster.len().min(REPLICAS_MAX);
        self.topics.iter().try_for_each(|topic| self.cluster.await_in_sync(topic, replicas))
    }

    /// Checks that everything acknowledged so far exists, once and in order, including the group's commits.
    pub fn audit(&self) -> Tested {
        let acknowledged = self.load.acknowledged();
        let committed = self.members.committed();
        let bootstrap = self.cluster.bootstrap();
        load::audit(&bootstrap, &self.topics, PARTITIONS, &acknowledged)
            .and_then(|()| self.members.audit(&bootstrap, &committed))
    }

    /// Stops the clients and checks everything once more. The group must have read all records.
    pub fn finish(self) -> Tested<Cluster> {
        let Self { cluster, topics, load, members } = self;
        let acknowledged = load.finish()?;
        load::audit(&cluster.bootstrap(), &topics, PARTITIONS, &acknowledged)?;
        let places = acknowledged.iter().map(|it| (it.topic, it.partition, it.offset)).collect();
        members.await_read(&places, RECOVERY_DEADLINE)?;
        members.audit(&cluster.bootstrap(), &members.committed())?;
        members.finish()?;
        Ok(cluster)
    }
}
