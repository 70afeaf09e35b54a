//! Describes a topic and its copy, and creates the copy if it is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vltava_client::admin::NewTopic;
use vltava_client::{ClientError, ClusterTopic};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::checkpoint::{Checkpoints, Origin};
use super::environment::{Client, warn};
use super::purge;
use super::rejection::CopyRejection;
use super::settings::Settings;
use super::{Clients, Clusters};

/// How often the settings and the log starts are read again.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// How often, and after which pause, a new topic is looked up until it is ready.
const READY_ATTEMPTS: usize = 100;
const READY_BACKOFF: Duration = Duration::from_millis(100);

/// A topic and its copy. What was verified about them holds while both keep their ids, partitions and leader
/// epochs: a log loses its end only when it gets a new leader.
#[derive(Clone, Debug)]
pub(super) struct TopicCopy {
    pub name: String,
    pub source: Arc<ClusterTopic>,
    pub target: Arc<ClusterTopic>,
    /// The settings of the original and of the copy.
    pub settings: Settings,
    pub copy_settings: Settings,
    /// A partition whose first records were deleted in the copy only, and where it starts there.
    purged: Option<(PartitionIndex, Offset)>,
    reviewed: Option<Instant>,
    /// Whether the mirror has just created the copy.
    pub is_new: bool,
    /// Whether nothing was fetched since the two were compared.
    pub is_just_compared: bool,
    /// Up to where partitions are copied, in offsets of the original. Omits those without a leader.
    pub positions: BTreeMap<PartitionIndex, Offset>,
    /// Why nothing is copied, and when to check that again.
    pub rejection: Option<(CopyRejection, Instant)>,
}

impl TopicCopy {
    /// Describes a topic and its copy, and loads the checkpoints. Creates the copy if there is none.
    pub(super) async fn describe(
        clusters: &Clusters,
        (source, target): &mut Clients,
        name: &str,
        checkpoints: &mut Checkpoints,
    ) -> Result<Self, ClientError> {
        let original = source.topic(name, false).await?;
        let settings = Settings::describe(source, name).await?;
        let mut is_new = false;
        if find(target, name).await?.is_none()
            && let Some(copy) = create(target, &original, &settings, clusters.is_outbound()).await?
        {
            is_new = true;
            *checkpoints =
                Checkpoints::new(Origin { original: original.id, copy, is_created: true });
        }
        let copy = wait_until_ready(target, name, 1).await?;
        checkpoints.load(target, &copy).await?;
        let common = original.partitions.iter().take(copy.partitions.len());
        let led = common.filter(|partition| partition.leader.is_some());
        Ok(Self {
            name: name.to_owned(),
            positions: led.map(|partition| (partition.index, Offset::ZERO)).collect(),
            source: Arc::new(original),
            target: Arc::new(copy),
            settings,
            copy_settings: Settings::describe(target, name).await?,
            purged: None,
            reviewed: None,
            is_new,
            is_just_compared: true,
            rejection: None,
        })
    }

    pub(super) fn partitions(&self) -> Vec<PartitionIndex> {
        self.positions.keys().copied().collect()
    }

    /// Whether records may be missing anywhere in one of the two.
    pub(super) fn is_compacted(&self) -> bool {
        self.settings.is_compacted() || self.copy_settings.is_compacted()
    }

    /// The settings with which the copy keeps less than the original.
    pub(super) fn lossy_settings(&self, clusters: &Clusters) -> Option<String> {
        self.settings.lossy_in(&self.copy_settings, clusters.is_outbound())
    }

    pub(super) async fn read_settings(
        &mut self,
        (source, target): &mut Clients,
    ) -> Result<(), ClientError> {
        self.settings = Settings::describe(source, &self.name).await?;
        self.copy_settings = Settings::describe(target, &self.name).await?;
        Ok(())
    }

    /// Checks from time to time what changes without a new id or leader: the settings, and the log starts.
    pub(super) async fn review(
        &mut self,
        clusters: &Clusters,
        clients: &mut Clients,
    ) -> Result<(), ClientError> {
        match self.reviewed {
            Some(at) if at.elapsed() < REVIEW_INTERVAL => return Ok(()),
            Some(_) => self.read_settings(clients).await?,
            // They were just read.
            None => {}
        }
        self.purged = purge::find(clusters, clients, self).await?;
        self.reviewed = Some(Instant::now());
        Ok(())
    }

    /// Where the copied records end in the copy. Other clients may have appended more.
    pub(super) fn copied_end(&self, clusters: &Clusters, partition: PartitionIndex) -> Offset {
        let end = match &clusters.tables {
            Some(tables) => tables.end(&self.name, partition),
            None => self.positions.get(&partition).copied(),
        };
        end.unwrap_or_default()
    }

    /// Whether both topics are still as they were described. Requests address a topic by its name, so only
    /// this shows that earlier responses were about the same logs.
    pub(super) async fn is_unchanged(
        &self,
        (source, target): &mut Clients,
    ) -> Result<bool, ClientError> {
        Ok(is_unchanged(source, &self.source).await? && is_unchanged(target, &self.target).await?)
    }

    /// Gives the copy as many partitions as the original has.
    pub(super) async fn add_partitions(&self, target: &mut Client) -> Result<(), ClientError> {
        let count = self.source.partitions.len();
        target
            .create_partitions(&self.name, i32::try_from(count).unwrap_or(i32::MAX), false)
            .await?;
        wait_until_ready(target, &self.name, count).await.map(drop)
    }

    /// Stops copying all partitions.
    pub(super) fn reject(&mut self, rejection: CopyRejection) {
        if !rejection.keeps_positions() {
            self.positions.clear();
        }
        let recheck = Instant::now() + rejection.recheck_interval();
        self.rejection = Some((rejection, recheck));
    }

    /// Why the topic, or a part of it, is not copied.
    pub(super) fn problem(&self, clusters: &Clusters) -> Option<String> {
        let name = &self.name;
        let from = &clusters.source.name;
        let to = &clusters.target.name;
        if let Some((rejection, _)) = &self.rejection {
            return Some(rejection.explain(name, from, to));
        }
        if let Some((partition, start)) = self.purged {
            return Some(format!(
                "{name} is not copied completely: partition {partition} was deleted up to offset {start} in \
                 {to}, but {from} still has such records. If its clients have moved, leave it out with \
                 --except. Otherwise, delete the copy in {to} to copy it again"
            ));
        }
        let leaderless = self.source.partitions.iter().find(|it| it.leader.is_none())?;
        Some(format!("{name}-{} has no leader in {from}", leaderless.index))
    }
}

pub(super) fn leader_epoch(topic: &ClusterTopic, partition: PartitionIndex) -> LeaderEpoch {
    let found = topic.partitions.binary_search_by_key(&partition, |partition| partition.index);
    found.map_or(LeaderEpoch::NONE, |at| LeaderEpoch(topic.partitions[at].leader_epoch))
}

/// Whether two descriptions have the same id, partitions and leaders.
pub(super) fn is_same(topic: &ClusterTopic, other: &ClusterTopic) -> bool {
    let mut partitions = topic.partitions.iter().zip(&other.partitions);
    topic.id == other.id
        && topic.partitions.len() == other.partitions.len()
        && partitions.all(|(a, b)| (a.leader, a.leader_epoch) == (b.leader, b.leader_epoch))
}

/// Whether a topic is still as it was described.
pub(super) async fn is_unchanged(
    client: &mut Client,
    topic: &ClusterTopic,
) -> Result<bool, ClientError> {
    Ok(find(client, &topic.name).await?.is_some_and(|now| is_same(&now, topic)))
}

/// Describes a topic, if it exists.
pub(super) async fn find(
    client: &mut Client,
    name: &str,
) -> Result<Option<ClusterTopic>, ClientError> {
    match client.topic(name, false).await {
        Err(error) if has_code(&error, &[ErrorCode::UnknownTopicOrPartition]) => Ok(None),
        found => found.map(Some),
    }
}

pub(super) fn has_code(error: &ClientError, codes: &[ErrorCode]) -> bool {
    matches!(error, ClientError::Rejected { code, .. } if codes.iter().any(|it| it.code() == *code))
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

/// Creates a topic with the partitions and the settings of the original, and with as many replicas if there
/// are nodes for them. Returns its id, or `None` if another client has just created it.
async fn create(
    target: &mut Client,
    original: &ClusterTopic,
    settings: &Settings,
    is_outbound: bool,
) -> Result<Option<TopicId>, ClientError> {
    const REJECTED: [ErrorCode; 3] =
        [ErrorCode::InvalidConfig, ErrorCode::InvalidRequest, ErrorCode::PolicyViolation];
    let nodes = target.cluster(Some(&[]), false).await?.nodes.len();
    let replicas = original.partitions.first().map_or(1, |partition| partition.replicas.len());
    // A single replica is rarely intended: then the default of the target applies.
    let replicas = Some(replicas.min(nodes)).filter(|replicas| *replicas > 1);
    let mut new = NewTopic {
        name: original.name.clone(),
        partitions: i32::try_from(original.partitions.len()).ok(),
        replication_factor: replicas.and_then(|replicas| i16::try_from(replicas).ok()),
        configs: settings.for_copy(is_outbound),
    };
    let mut created = request_creation(target, &new, false).await;
    if created.as_ref().is_err_and(|error| has_code(error, &REJECTED)) {
        // The error does not say which settings the target rejects.
        for setting in std::mem::take(&mut new.configs) {
            new.configs.push(setting);
            match request_creation(target, &new, true).await {
                Err(error) if has_code(&error, &REJECTED) => drop(new.configs.pop()),
                checked => drop(checked?),
            }
        }
        created = request_creation(target, &new, false).await;
    }
    let not_applied = settings.not_applied(&new.configs, is_outbound).join(", ");
    if matches!(created, Ok(Some(_))) && !not_applied.is_empty() {
        warn(&format!("cannot apply these settings to the copy of {}: {not_applied}", new.name));
    }
    created
}

async fn request_creation(
    target: &mut Client,
    new: &NewTopic,
    validate_only: bool,
) -> Result<Option<TopicId>, ClientError> {
    match target.create_topics(std::slice::from_ref(new), validate_only).await?.pop().transpose() {
        Err(error) if has_code(&error, &[ErrorCode::TopicAlreadyExists]) => Ok(None),
        created => Ok(created?.map(|topic| topic.id)),
    }
}
