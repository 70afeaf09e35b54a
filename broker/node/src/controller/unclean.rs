//! Unclean elections (KIP-460), for partitions that have lost most of their replicas permanently.
//!
//! Raft elects no leader without a majority, so only an operator can accept the loss of acknowledged records.
//! Then the replica with the longest intact log leads. New replicas on the same nodes replace all others,
//! and the leader fills them. An old replica that returns has no vote.
//! Each recovery first makes a [`Plan`] from the reports of the nodes.
//!
//! **Invariant:** no replica is abandoned on a running node that has not reported it. One that is out of
//! service is abandoned or cut only by a plan that an operator has accepted. Stopping its node is no
//! alternative: the intact replicas of other partitions there would be abandoned, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_base::tasks;
use vltava_metadata::decide::{ControlError, Decision};
use vltava_metadata::recovery::{Condition, IntactEnd, PartitionPlan, Plan, Remedy, ReplicaFacts};
use vltava_metadata::restore::Phase;
use vltava_metadata::{ClusterVersion, MetadataImage, decide};
use vltava_protocol::format::Since;
use vltava_protocol::ids::{METADATA_TOPIC, NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::ids::ReplicaId;
use vltava_storage::node::MetadataReplica;

use super::Controller;
use crate::partitions::intact::LogReport;
use crate::peer_request;
use crate::peers::membership;
use crate::peers::messages::{DescribeNode, DiscardMetadata, LogEnds, RecoverUnclean};
use crate::peers::request::THIS_NODE;

/// How long the new leaders may take to apply the metadata that makes them the only replicas.
const FOLLOW_MAX: Duration = Duration::from_secs(10);
const FOLLOW_PAUSE: Duration = Duration::from_millis(50);

/// A partition: its topic's id, and its index.
pub type PartitionKey = (TopicId, PartitionIndex);

/// The key that stands for the log of group 0.
const METADATA: PartitionKey = (TopicId::ZERO, PartitionIndex(0));

peer_request!(52, DescribeLogs -> Vec<LogReport>, Duration::from_secs(10));

/// Requests the state and the intact end of the receiver's replica of each partition. It replaces [`LogEnds`]
/// from cluster version 6 on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DescribeLogs {
    pub of: Vec<PartitionKey>,
}

impl Controller {
    /// Plans the recovery of these partitions, which have no leader. Changes nothing.
    pub async fn plan_recovery(&self, partitions: &[PartitionKey]) -> Result<Plan, ControlError> {
        self.check_links().await?;
        let image = self.image();
        if !partitions.is_empty() && image.is_restoring_before(Phase::Ready) {
            let reason = "the cluster is being restored, and a recovery would lose records that the backup \
                has: start all nodes, or restore into a new cluster if a disk is lost";
            return Err(ControlError::Request(reason.to_owned()));
        }
        // The order of the partitions is part of the plan's id, and must be the same on all nodes.
        let find = |&(id, index): &PartitionKey| {
            let topic = image.topic_by_id(id)?;
            Some((topic.name.to_string(), (id, index), topic.partition(index)?.replicas.clone()))
        };
        let mut found: Vec<_> = partitions.iter().filter_map(find).collect();
        found.sort_unstable();
        let keys: Vec<_> = found.iter().map(|(_, key, _)| *key).collect();
        let nodes: BTreeSet<NodeId> =
            found.iter().flat_map(|(.., replicas)| replicas).map(|(_, node)| *node).collect();
        let mut reports = BTreeMap::new();
        for node in nodes {
            let is_running =
                node == self.peers.own_id() || self.is_running_with_its_disk(node).await;
            if is_running {
                reports.insert(node, self.logs_on(node, &keys).await);
            } else if self.waits_with_empty_directory(node) {
                reports
                    .insert(node, vec![LogReport::unknown(Condition::EmptyDirectory); keys.len()]);
            }
        }
        let mut plans = Vec::new();
        for (at, (topic, key, replicas)) in found.into_iter().enumerate() {
            let facts = |(replica, node): (ReplicaId, NodeId)| {
                facts_of(replica, node, reports.get(&node).map(Vec::as_slice), at)
            };
            let planned = PartitionPlan::new(topic, key, replicas.into_iter().map(facts).collect());
            let last_leader_epoch = self.peers.leaders.get(key.0, key.1).map(|it| it.epoch.0);
            plans.push(PartitionPlan { last_leader_epoch, ..planned });
        }
        Ok(self.plan_of(plans))
    }

    fn plan_of(&self, partitions: Vec<PartitionPlan>) -> Plan {
        let own = self.peers.own();
        Plan::new(partitions, format!("{}/{}", own.directory_id, own.broker_epoch))
    }

    /// Recovers these partitions, which have no leader, and returns the plan that was executed.
    ///
    /// Changes nothing, and fails, if the plan does not have the id that an operator has `accepted`. Without
    /// an id, it fails if a running node has a replica that is not in service.
    pub async fn elect_unclean(
        &self,
        partitions: &[PartitionKey],
        accepted: Option<&str>,
    ) -> Result<Plan, ControlError> {
        let plan = self.plan_recovery(partitions).await?;
        check_accepted(&plan, accepted)?;
        let doubtful = plan.partitions.iter().find_map(|it| Some((it.doubtful_node()?, it.name())));
        if let (None, Some((node, partition))) = (accepted, doubtful) {
            tracing::warn!(
                %node, %partition,
                "rejecting an unclean election: a replica of a running node is not in service"
            );
            return Err(ControlError::ReplicaUnreported { node, partition });
        }
        let with = |action: Remedy| -> Vec<&PartitionPlan> {
            plan.partitions.iter().filter(|it| it.action == action).collect()
        };
        let (lost, continued) = (with(Remedy::RestartEmpty), with(Remedy::Continue));
        if !lost.is_empty() {
            tracing::error!(
                count = lost.len(), partitions = %names(&lost),
                "no replica of these partitions has any records left; they restart empty"
            );
            let keys: Vec<_> = lost.iter().map(|it| (it.topic_id, it.partition)).collect();
            let is_alive = |node| self.peers.is_alive(node);
            self.change_as_planned(&lost, |image| decide::restart_empty(image, &keys, is_alive))
                .await?;
        }
        if !continued.is_empty() {
            self.continue_from_chosen(&continued).await?;
        }
        Ok(plan)
    }

    /// Changes the metadata, unless it has other replicas than these plans by now.
    async fn change_as_planned(
        &self,
        plans: &[&PartitionPlan],
        decide: impl Fn(&MetadataImage) -> Vec<Decision<()>>,
    ) -> Result<(), ControlError> {
        let checked = |image: &MetadataImage| {
            let is_current = plans.iter().all(|plan| {
                let now =
                    image.topic_by_id(plan.topic_id).and_then(|it| it.partition(plan.partition));
                let planned = plan.replicas.iter().map(|it| (it.replica, it.node));
                now.is_some_and(|now| now.replicas.iter().copied().eq(planned))
            });
            if is_current { decide(image) } else { vec![Err(ControlError::PlanChanged)] }
        };
        self.change(checked).await?.into_iter().collect()
    }

    /// Replaces all replicas except the chosen ones, and makes those lead.
    async fn continue_from_chosen(&self, plans: &[&PartitionPlan]) -> Result<(), ControlError> {
        let mut abandoned = Vec::new();
        let mut waiting: BTreeMap<NodeId, Vec<PartitionKey>> = BTreeMap::new();
        for plan in plans {
            let Some(chosen) = plan.chosen_node else { continue };
            let others = plan.replicas.iter().filter(|it| it.node != chosen);
            abandoned.extend(others.map(|it| (plan.topic_id, plan.partition, it.replica)));
            waiting.entry(chosen).or_default().push((plan.topic_id, plan.partition));
        }
        tracing::warn!(
            count = plans.len(), partitions = %names(plans),
            "unclean leader election requested by an operator; records that only other replicas \
             had are lost"
        );
        let starts = self.announced_starts(plans);
        self.change_as_planned(plans, |image| decide::replace(image, &abandoned)).await?;
        let deadline = Instant::now() + FOLLOW_MAX;
        while !waiting.is_empty() && Instant::now() < deadline {
            for (node, keys) in &mut waiting {
                let begun = self.ask_to_recover(*node, keys, &starts).await;
                let mut begun = begun.into_iter();
                keys.retain(|_| begun.next() != Some(true));
            }
            waiting.retain(|_, keys| !keys.is_empty());
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        for (node, keys) in waiting {
            tracing::error!(
                %node, partitions = keys.len(),
                "the chosen node has not begun the recovery; repeat it if these partitions have no leader"
            );
        }
        Ok(())
    }

    /// Plans to recover the cluster's metadata from this node's copy. Fails if another live node has a longer
    /// one, or may have.
    pub async fn plan_metadata_recovery(&self) -> Result<Plan, ControlError> {
        self.check_links().await?;
        let own = self.peers.own_id();
        let image = self.image();
        let own_end = LogReport::of(&self.group_zero).end;
        let length = |end: Option<IntactEnd>| end.map(|end| (end.term, end.index));
        let mut replicas = Vec::new();
        for member in &image.controllers.members {
            let node = NodeId(member.node);
            let mut reports = None;
            if node == own || self.peers.is_alive(node) {
                reports = Some(self.logs_on(node, &[METADATA]).await);
            }
            let mut facts = facts_of(member.replica, node, reports.as_deref(), 0);
            if reports.is_some_and(|reports| reports.is_empty()) {
                if !self.has_lost_its_metadata(node).await {
                    return Err(ControlError::MetadataUnreported(node));
                }
                facts.state = Condition::OutOfService;
            }
            if facts.state == Condition::NodeDown && self.peers.waiting_nodes().contains(&node) {
                facts.state = Condition::EmptyDirectory;
            }
            if node != own && length(facts.end) > length(own_end) {
                return Err(ControlError::MetadataBehind(node));
            }
            replicas.push(facts);
        }
        let plan = PartitionPlan {
            topic: METADATA_TOPIC.to_owned(),
            topic_id: METADATA.0,
            partition: METADATA.1,
            replicas,
            action: Remedy::Continue,
            chosen_node: Some(own),
            lost_from: own_end.and_then(|end| end.offset),
            last_leader_epoch: None,
        };
        Ok(self.plan_of(vec![plan]))
    }

    /// Recovers the cluster's metadata from this node's copy, and returns the plan that was executed. Changes
    /// nothing, and fails, if an operator has `accepted` a plan with another id.
    pub async fn recover_metadata(&self, accepted: Option<&str>) -> Result<Plan, ControlError> {
        let plan = self.plan_metadata_recovery().await?;
        check_accepted(&plan, accepted)?;
        let own = self.peers.own_id();
        let replicas = plan.partitions.iter().flat_map(|it| &it.replicas);
        let absent = [Condition::NodeDown, Condition::EmptyDirectory];
        let others = replicas.filter(|it| it.node != own && !absent.contains(&it.state));
        let others: Vec<_> = others.map(|it| it.node).collect();
        let replica = self.group_zero.replica_id();
        let deadline = Instant::now() + FOLLOW_MAX;
        while !self.group_zero.recover_unclean(Offset::ZERO, |other| other != replica) {
            if Instant::now() >= deadline {
                return Err(ControlError::TimedOut);
            }
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        self.change(|image| decide::recover(image, own)).await?;
        for node in others {
            if let Err(error) = self.peers.ask(node, &DiscardMetadata).await {
                tracing::warn!(%node, %error, "cannot discard the node's metadata; restart that node");
            }
        }
        Ok(plan)
    }

    /// Whether a node waits for a new copy of the metadata. It can be alive meanwhile, but reports no log.
    async fn has_lost_its_metadata(&self, node: NodeId) -> bool {
        let own = self.partitions.log_dir().node();
        let Some(member) = own.controllers.iter().find(|it| it.node == node.0) else {
            return false;
        };
        let members = membership::members_known_to(&self.peers, &own, member).await;
        let is_lost =
            |it: &MetadataReplica| it.node == node.0 && it.replica == MetadataReplica::LOST;
        members.is_some_and(|members| members.iter().any(is_lost))
    }

    /// Fails if a node that seems to be down is running. Its partitions may have a leader that this node does
    /// not know, and a recovery would discard records that were acknowledged.
    async fn check_links(&self) -> Result<(), ControlError> {
        let image = self.image();
        for node in image.controllers.members.iter().map(|member| NodeId(member.node)) {
            if !self.peers.is_alive(node)
                && self.peers.ask_indirectly(THIS_NODE, node, &DescribeNode).await.is_ok()
            {
                return Err(ControlError::LinkDown(node));
            }
        }
        Ok(())
    }

    /// Takes this node's replica of the metadata out of service, because another node has recovered the
    /// metadata without it.
    pub fn lose_metadata(&self) {
        self.group_zero
            .on_damage("the metadata was recovered from another node, without this replica");
    }

    /// What a running node reports about its log of each partition; nothing if it does not respond.
    async fn logs_on(&self, node: NodeId, partitions: &[PartitionKey]) -> Vec<LogReport> {
        let of = partitions.to_vec();
        if node == self.peers.own_id() {
            return self.describe_logs(of).await;
        }
        let reports = if self.image().version >= ClusterVersion::V6 {
            self.peers.ask(node, &DescribeLogs { of }).await
        } else {
            let report = |end: Option<(u64, u64)>| LogReport {
                state: if end.is_some() { Condition::InService } else { Condition::OutOfService },
                end: end.map(|(term, index)| IntactEnd {
                    term,
                    index,
                    offset: None,
                    high_watermark: None,
                    last_stable_offset: None,
                }),
            };
            let ends = self.peers.ask(node, &LogEnds { of }).await;
            ends.map(|ends| ends.into_iter().map(report).collect())
        };
        reports.unwrap_or_else(|error| {
            tracing::warn!(%node, %error, "cannot get the node's log end offsets");
            Vec::new()
        })
    }

    /// The state and the intact end of each partition here. Damaged logs are read, which can take long.
    pub async fn describe_logs(&self, partitions: Vec<PartitionKey>) -> Vec<LogReport> {
        let controller = self.clone();
        let image = self.image();
        let reports = tasks::spawn_blocking(move || {
            let report = |key: PartitionKey| {
                if key == METADATA {
                    LogReport::of(&controller.group_zero)
                } else {
                    controller.partitions.report_log(&image, key)
                }
            };
            partitions.into_iter().map(report).collect::<Vec<_>>()
        });
        reports.await.unwrap_or_default()
    }

    /// Whether a node is alive, or is still starting. A node that waits for a new copy of the metadata may
    /// have no links yet, but it describes itself.
    async fn is_running_with_its_disk(&self, node: NodeId) -> bool {
        if self.peers.is_alive(node) {
            return true;
        }
        let image = self.image();
        let member = image.controllers.members.iter().find(|member| member.node == node.0);
        let Some(member) = member else { return false };
        let described = self.peers.ask_at(&member.address, &DescribeNode).await;
        described.is_ok_and(|described| described.directory_id == member.directory_id)
    }

    /// The log starts that the last leaders of the tiered partitions have announced.
    fn announced_starts(&self, plans: &[&PartitionPlan]) -> BTreeMap<PartitionKey, Offset> {
        let image = self.image();
        let tiered = plans
            .iter()
            .filter(|plan| image.topic_by_id(plan.topic_id).is_some_and(|it| it.was_tiered));
        let leaders =
            tiered.filter_map(|plan| self.peers.leaders.get(plan.topic_id, plan.partition));
        leaders.map(|it| ((it.topic, it.partition), it.log_start_offset)).collect()
    }

    async fn ask_to_recover(
        &self,
        node: NodeId,
        partitions: &[PartitionKey],
        starts: &BTreeMap<PartitionKey, Offset>,
    ) -> Vec<bool> {
        let starts = partitions.iter().map(|key| starts.get(key).copied().unwrap_or(Offset::ZERO));
        let log_starts = Since::new(self.image().version, starts.collect());
        let request = RecoverUnclean { partitions: partitions.to_vec(), log_starts };
        if node == self.peers.own_id() {
            return self.recover_unclean(&request).await;
        }
        self.peers.ask(node, &request).await.unwrap_or_default()
    }

    /// Term and index of the last entry of each partition here, zeros if it is empty; `None` if no replica is
    /// in service.
    pub fn log_ends(&self, partitions: &[PartitionKey]) -> Vec<Option<(u64, u64)>> {
        let end = |key: &PartitionKey| {
            let (topic, index) = *key;
            let topics = || self.partitions.get_by_id(topic, index);
            let local = if *key == METADATA { Some(self.group_zero.clone()) } else { topics() };
            let end = local?.raft_log_end()?;
            Some((end.term, end.index.0))
        };
        partitions.iter().map(end).collect()
    }

    /// Recovers these partitions from the replicas on this node. Returns for each whether the recovery has
    /// started, which requires that the metadata on this node already excludes the other replicas. If the log
    /// start must move, it also requires that this replica leads and has proposed that.
    pub async fn recover_unclean(&self, request: &RecoverUnclean) -> Vec<bool> {
        let partitions = &request.partitions;
        let is_out = |(topic, index): &PartitionKey| {
            self.partitions.get_by_id(*topic, *index).is_none_or(|it| it.leadership().is_offline)
        };
        let damaged: Vec<_> = partitions.iter().copied().filter(is_out).collect();
        if !damaged.is_empty() {
            let controller = self.clone();
            let cut = tasks::spawn_blocking(move || {
                controller.loader.repeat_after(|image| {
                    for key in damaged {
                        controller.partitions.continue_damaged(image, key);
                    }
                });
            });
            if let Err(failure) = cut.await {
                tracing::error!(%failure, "cannot continue from damaged logs");
            }
        }
        let image = self.image();
        let recover = |(at, (topic, index)): (usize, &PartitionKey)| {
            let partition = image.topic_by_id(*topic)?.partition(*index)?;
            let local = self.partitions.get_assigned(partition)?;
            let bound = partition.offset_bound();
            let has_begun = local.recover_unclean(bound, |id| image.has_left(partition, id));
            let start = request.log_starts.get().and_then(|starts| starts.get(at).copied());
            let start = start.filter(|start| *start > local.view().log_start_offset);
            Some(has_begun && start.is_none_or(|start| local.delete_records(start).is_ok()))
        };
        partitions.iter().enumerate().map(|it| recover(it).unwrap_or_default()).collect()
    }
}

/// A replica in a plan. `reports` are those of its node, if that is running, and `at` is its place in them.
fn facts_of(
    replica: ReplicaId,
    node: NodeId,
    reports: Option<&[LogReport]>,
    at: usize,
) -> ReplicaFacts {
    let LogReport { state, end } = match reports {
        Some(reports) => {
            reports.get(at).copied().unwrap_or(LogReport::unknown(Condition::Unreported))
        }
        None => LogReport::unknown(Condition::NodeDown),
    };
    ReplicaFacts { replica, node, state, end }
}

fn check_accepted(plan: &Plan, accepted: Option<&str>) -> Result<(), ControlError> {
    if accepted.is_some_and(|id| id != plan.id()) { Err(ControlError::PlanChanged) } else { Ok(()) }
}

/// These partitions for a log line: `orders-0,orders-1`.
fn names(plans: &[&PartitionPlan]) -> String {
    plans.iter().map(|it| it.name()).collect::<Vec<_>>().join(",")
}
