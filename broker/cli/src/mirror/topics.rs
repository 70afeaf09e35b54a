//! Finds the topics to copy, and creates their copies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vltava_client::admin::{ConfigEntry, NewTopic};
use vltava_client::{Client, ClientError, ClusterPartition, ClusterTopic};
use vltava_node::clock::Clock;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::{Clusters, settings};
use crate::CommandError;

/// The settings of the original may change.
const REFRESH_INTERVAL: Duration = Duration::from_mins(10);
/// How often, and after which pause, a new topic is looked up until it is ready.
const READY_ATTEMPTS: usize = 300;
const READY_BACKOFF: Duration = Duration::from_millis(100);

/// A topic and its copy.
#[derive(Clone, Debug)]
pub(super) struct TopicCopy {
    pub name: String,
    pub source: ClusterTopic,
    pub target: ClusterTopic,
    /// The id of the topic that the copy is of.
    pub of: String,
    /// The settings of the original.
    pub settings: Vec<ConfigEntry>,
    /// Whether records may be missing anywhere, since the topic is compacted.
    pub is_compacted: bool,
    /// When it was copied last, by the wall clock.
    pub copied_ms: i64,
    /// Whether the mirror has just created the copy.
    pub is_new: bool,
    pub prepared: Instant,
    /// Up to where partitions are copied, in offsets of the original.
    pub positions: BTreeMap<PartitionIndex, Offset>,
    /// The other partitions: they must not be copied.
    pub refused: BTreeMap<PartitionIndex, Refused>,
    /// Whether the copy has partitions that the original lacks.
    pub has_extra_partitions: bool,
}

impl TopicCopy {
    /// Describes a topic and its copy, and creates what is missing of the copy.
    pub(super) async fn prepare(
        clusters: &Clusters,
        source: &mut Client,
        target: &mut Client,
        original: &ClusterTopic,
    ) -> Result<Self, CommandError> {
        let name = &original.name;
        let source_topic = source.topic(name, false).await?;
        let settings = settings::describe(source, name).await?;
        let policy = settings.iter().find(|entry| entry.name == "cleanup.policy");
        let policy = policy.and_then(|entry| entry.value.as_deref()).unwrap_or_default();
        let is_compacted = policy.contains("compact");
        let count = source_topic.partitions.len();
        let is_new = match target.topic(name, false).await {
            Err(ClientError::Refused { code, .. }) => {
                code == ErrorCode::UnknownTopicOrPartition.code()
            }
            known => known.map(|_| false)?,
        };
        if is_new {
            create(target, &source_topic).await?;
        }
        let mut copy = wait_until_ready(target, name, 1).await?;
        if copy.partitions.len() < count {
            let wanted = i32::try_from(count).unwrap_or(i32::MAX);
            target.create_partitions(name, wanted, false).await?;
            copy = wait_until_ready(target, name, count).await?;
        }
        let (led, leaderless): (Vec<_>, Vec<_>) =
            source_topic.partitions.iter().partition(|partition| partition.leader.is_some());
        let refused = |partition: &ClusterPartition| {
            let (index, source) = (partition.index, clusters.source_name());
            let reason = format!("{name}-{index} has no leader in {source}");
            (index, Refused { at: Offset::ZERO, reason })
        };
        Ok(Self {
            name: name.clone(),
            positions: led.iter().map(|partition| (partition.index, Offset::ZERO)).collect(),
            refused: leaderless.into_iter().map(refused).collect(),
            has_extra_partitions: copy.partitions.len() > count,
            of: source_topic.id.to_string(),
            source: source_topic,
            target: copy,
            is_compacted,
            copied_ms: Clock::default().now().0,
            is_new,
            settings,
            prepared: Instant::now(),
        })
    }

    pub(super) fn partitions(&self) -> Vec<PartitionIndex> {
        self.positions.keys().copied().collect()
    }

    /// A setting of the original that is a number.
    pub(super) fn setting(&self, name: &str) -> Option<i64> {
        self.settings.iter().find(|entry| entry.name == name)?.value.as_deref()?.parse().ok()
    }

    /// Whether the copy was deleted. A client may have created it again.
    pub(super) async fn is_deleted(&self, target: &mut Client) -> Result<bool, ClientError> {
        match target.topic(&self.name, false).await {
            Err(ClientError::Refused { code, .. })
                if code == ErrorCode::UnknownTopicOrPartition.code() =>
            {
                Ok(true)
            }
            known => Ok(known?.id != self.target.id),
        }
    }

    /// Stops copying a partition.
    pub(super) fn refuse(
        &mut self,
        clusters: &Clusters,
        partition: PartitionIndex,
        refusal: Refusal,
    ) {
        let (name, from, to) = (&self.name, clusters.source_name(), clusters.target_name());
        let (at, reason) = match refusal {
            Refusal::Recreated => (
                Offset::ZERO,
                format!(
                    "{name} was deleted and created again in {from}. To copy the new topic, delete the copy in {to}"
                ),
            ),
            Refusal::Diverged(at) => (
                at,
                format!(
                    "{name}-{partition} is not copied any more: both clusters have records of their own. Those of \
                     {from} from offset {at} on are missing in {to}"
                ),
            ),
            Refusal::Foreign => (
                Offset::ZERO,
                format!(
                    "{name}-{partition} is not copied: it has records in {to} that are not from {from}. If nobody \
                     needs them, delete the topic in {to}"
                ),
            ),
        };
        self.positions.remove(&partition);
        self.refused.insert(partition, Refused { at, reason });
    }

    /// Why some partitions are not copied.
    pub(super) fn refusal(&self) -> Option<String> {
        let mut reasons: Vec<_> = self.refused.values().map(|refused| &*refused.reason).collect();
        reasons.dedup();
        (!reasons.is_empty()).then(|| reasons.join("\n"))
    }

    /// Whether the original is still the same, with as many partitions, and was described recently.
    pub(super) fn is_current(&self, original: &ClusterTopic) -> bool {
        self.source.id == original.id
            && led(&self.source).eq(led(original))
            && self.prepared.elapsed() < REFRESH_INTERVAL
    }
}

/// Why a copy cannot be continued.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refusal {
    /// The original is another topic now.
    Recreated,
    /// Both clusters have records of their own from this offset of the original on.
    Diverged(Offset),
    /// The target has records that are not from the source.
    Foreign,
}

/// Which partitions have leaders.
fn led(topic: &ClusterTopic) -> impl Iterator<Item = bool> {
    topic.partitions.iter().map(|partition| partition.leader.is_some())
}

/// Why a partition must not be copied.
#[derive(Clone, Debug)]
pub(super) struct Refused {
    /// Up to where it is a copy.
    pub at: Offset,
    pub reason: String,
}

/// Which topics to copy.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    names: Vec<String>,
    except: Vec<String>,
}

impl Selection {
    pub(super) fn new(names: &[String], except: &[String]) -> Self {
        let trimmed = |names: &[String]| {
            names
                .iter()
                .map(|name| name.trim().to_owned())
                .filter(|name| !name.is_empty())
                .collect()
        };
        Self { names: trimmed(names), except: trimmed(except) }
    }

    /// The selected topics that the source has.
    pub(super) async fn topics(
        &self,
        source: &mut Client,
    ) -> Result<Vec<ClusterTopic>, ClientError> {
        let mut topics = source.cluster(None, false).await?.topics;
        let is_in = |names: &[String], topic: &str| names.iter().any(|name| is_named(name, topic));
        topics.retain(|topic| {
            !topic.internal && is_in(&self.names, &topic.name) && !is_in(&self.except, &topic.name)
        });
        Ok(topics)
    }

    /// Fails if there is nothing to copy, or if a named topic is not among `topics`.
    pub(super) fn check(&self, topics: &[ClusterTopic], source: &str) -> Result<(), CommandError> {
        let is_missing = |name: &&String| {
            !name.ends_with('*') && !topics.iter().any(|topic| topic.name == ***name)
        };
        let is_excepted = |name: &String| self.except.iter().any(|except| is_named(except, name));
        let reason = match self.names.iter().find(|name| is_missing(name) && !is_excepted(name)) {
            Some(name) if name.starts_with("__") => {
                format!("{name} is not copied: each cluster has its own internal topics")
            }
            Some(name) => format!("{source} has no topic {name}"),
            None if topics.is_empty() => format!("{source} has no such topics"),
            None => return Ok(()),
        };
        Err(CommandError::Failed(reason))
    }
}

/// Describes a topic as soon as it has so many partitions, and all of them have leaders.
async fn wait_until_ready(
    client: &mut Client,
    name: &str,
    partitions: usize,
) -> Result<ClusterTopic, ClientError> {
    let is_ready = |topic: &ClusterTopic| {
        let led = topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
        led >= partitions && led == topic.partitions.len()
    };
    for _ in 0..READY_ATTEMPTS {
        match client.topic(name, false).await {
            Ok(topic) if is_ready(&topic) => return Ok(topic),
            Err(error) if !error.is_transient() => return Err(error),
            _ => tokio::time::sleep(READY_BACKOFF).await,
        }
    }
    client.topic(name, false).await
}

fn is_named(name: &str, topic: &str) -> bool {
    match name.strip_suffix('*') {
        Some(prefix) => topic.starts_with(prefix),
        None => topic == name,
    }
}

/// Creates a topic with as many partitions and replicas as the original, if there are nodes for them.
async fn create(target: &mut Client, original: &ClusterTopic) -> Result<(), ClientError> {
    let nodes = target.cluster(Some(&[]), false).await?.nodes.len();
    let replicas = original.partitions.first().map_or(1, |partition| partition.replicas.len());
    // A single replica is rarely intended: then the default of the target applies.
    let replicas = Some(replicas.min(nodes)).filter(|replicas| *replicas > 1);
    let new = NewTopic {
        name: original.name.clone(),
        partitions: i32::try_from(original.partitions.len()).ok(),
        replication_factor: replicas.and_then(|replicas| i16::try_from(replicas).ok()),
        configs: Vec::new(),
    };
    match target.create_topics(&[new], false).await?.pop() {
        Some(Err(ClientError::Refused { code, .. }))
            if code == ErrorCode::TopicAlreadyExists.code() =>
        {
            Ok(())
        }
        created => created.transpose().map(drop),
    }
}
