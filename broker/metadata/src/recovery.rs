//! The plan of an unclean recovery: what is known about each replica, and what the recovery would do.
//!
//! A plan is a pure function of the facts, and its [id](Plan::id) is their hash. So a node that is given an
//! id collects the facts again, and executes its own plan if that has the same id.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex, TopicId};
use vltava_storage::bugs::{Bug, planted};
use vltava_storage::ids::ReplicaId;

/// What a client sends in [`RECOVERY_TAG`](vltava_protocol::messages::extensions::RECOVERY_TAG).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecoveryCall {
    /// Whether it concerns the cluster's metadata, or the partitions without a leader.
    pub metadata: bool,
    /// The id of the plan to execute. Without it, nothing is changed.
    pub accepted: Option<String>,
    /// Asks only for the plan to skip the metadata record at this offset. Nothing is changed.
    #[serde(default)]
    pub skip: Option<Offset>,
    /// Only the partitions of these topics, or all if it is empty. Release 1.1 rejects this field and the
    /// next one, so it never recovers more than was asked for.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub topics: BTreeSet<String>,
    /// Asks only for [`Plan::paused`]. Nothing is changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

impl RecoveryCall {
    /// `None` if this is not the JSON of a call.
    pub fn decode(json: &[u8]) -> Option<Self> {
        vltava_protocol::format::from_json(json).ok()
    }

    /// Whether it concerns the partitions of this topic.
    pub fn selects(&self, topic: &str) -> bool {
        self.topics.is_empty() || self.topics.contains(topic)
    }
}

/// What a recovery would do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    pub partitions: Vec<PartitionPlan>,
    /// The process that made the plan, if the last leader of a partition is unknown.
    pub planner: Option<String>,
    /// The offset of the metadata record that would be skipped, and why it cannot be applied.
    pub skipped: Option<(Offset, String)>,
    /// The topics whose retention and compaction a loss of metadata has paused, if the call asks for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<String>,
}

impl Plan {
    /// The plan that the `process` of a node has made. A process that knows of no leader has seen none since
    /// it started, so it distinguishes this outage from earlier ones in place of the leader's epoch.
    pub fn new(partitions: Vec<PartitionPlan>, process: String) -> Self {
        let lacks_epoch = partitions.iter().any(|it| it.last_leader_epoch.is_none());
        Self { partitions, planner: lacks_epoch.then_some(process), ..Self::default() }
    }

    /// The plan as JSON.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings, numbers and lists are valid JSON")
    }

    /// A short text that changes with any fact of the plan.
    pub fn id(&self) -> String {
        plan_id(&self.encode())
    }
}

/// The id of a plan with this description.
pub fn plan_id(description: &[u8]) -> String {
    format!("{:016x}", stable_hash(&[description]))
}

/// What a recovery would do with one partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionPlan {
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    pub replicas: Vec<ReplicaFacts>,
    pub action: Remedy,
    /// The node whose replica continues.
    pub chosen_node: Option<NodeId>,
    /// The end of the chosen log, if it is known. The last lost offset never is: a lost disk may have had
    /// more records than any replica that is left. See also [`PartitionPlan::uncommitted_from`].
    pub lost_from: Option<Offset>,
    /// The epoch of the last known leader. It distinguishes two outages whose other facts are the same,
    /// although records were written in between.
    pub last_leader_epoch: Option<i32>,
}

/// The result for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remedy {
    /// One replica continues with its intact records, and the others are abandoned.
    Continue,
    /// All nodes have responded, and none has any entries.
    RestartEmpty,
    /// Nothing: a running node may have a longer log than those that were reported.
    WaitForReport,
    /// Nothing: no replica is known to have any entries, but one that cannot be reached may have.
    WaitForNode,
}

/// One replica in a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaFacts {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub state: Condition,
    /// `None` if it is unknown.
    pub end: Option<IntactEnd>,
}

/// The state of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Its log counts as a whole. Its records are not read for a plan.
    InService,
    /// It is out of service, and all its records before the end were verified.
    Damaged,
    /// It is out of service, and its node knows of no part that could continue. Its end is empty if its node
    /// has no log for it, and unknown otherwise.
    OutOfService,
    /// Its node is running, but has not opened it yet, or does not respond.
    Unreported,
    NodeDown,
    /// Its node has come back without its data, and waits to be admitted.
    EmptyDirectory,
}

/// The end of the intact part of a log. The greater one is the longer log, as in a Raft election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct IntactEnd {
    /// The term of the last batch.
    pub term: u64,
    /// The index of the last batch; 0 for a new replica that was never filled.
    pub index: u64,
    /// The offset after the last record. Other nodes report it from cluster version 6 on.
    pub offset: Option<Offset>,
    /// The offset after the last record that the replica knows to be committed. It is known if `offset` is.
    pub high_watermark: Option<Offset>,
    /// Every transaction that began before this offset has ended. Only a replica in service knows it.
    pub last_stable_offset: Option<Offset>,
}

impl PartitionPlan {
    /// Chooses the replica with the longest intact log. Among equal ones, one in service is preferred.
    pub fn new(
        topic: String,
        (topic_id, partition): (TopicId, PartitionIndex),
        replicas: Vec<ReplicaFacts>,
    ) -> Self {
        let has = |state| replicas.iter().any(|it| it.state == state);
        let filled =
            replicas.iter().filter_map(|it| Some((it, it.end.filter(|end| end.index > 0)?)));
        let filled = filled
            .filter(|(it, _)| !(planted(Bug::DamagedLogIgnored) && it.state == Condition::Damaged));
        let longest = filled.max_by_key(|(it, end)| {
            (end.term, end.index, it.state == Condition::InService, it.replica)
        });
        let (action, chosen_node, lost_from) = match longest {
            _ if has(Condition::Unreported) && !planted(Bug::UnopenedReplicaIgnored) => {
                (Remedy::WaitForReport, None, None)
            }
            Some((chosen, end)) => (Remedy::Continue, Some(chosen.node), end.offset),
            None if has(Condition::NodeDown) => (Remedy::WaitForNode, None, None),
            None => (Remedy::RestartEmpty, None, Some(Offset::ZERO)),
        };
        let last_leader_epoch = None;
        Self {
            topic,
            topic_id,
            partition,
            replicas,
            action,
            chosen_node,
            lost_from,
            last_leader_epoch,
        }
    }

    /// `orders-0`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    /// Whether the plan changes this partition.
    pub fn is_recovered(&self) -> bool {
        matches!(self.action, Remedy::Continue | Remedy::RestartEmpty)
    }

    /// The end of the log that continues.
    pub fn chosen_end(&self) -> Option<IntactEnd> {
        self.replicas.iter().find(|it| Some(it.node) == self.chosen_node)?.end
    }

    /// The first offset of the chosen log that is not known to be committed, if it reports one. A later
    /// leader may have acknowledged other records from there on, which the recovery would replace.
    pub fn uncommitted_from(&self) -> Option<Offset> {
        let end = self.chosen_end()?;
        end.high_watermark.filter(|_| end.high_watermark < end.offset)
    }

    /// A running node that may have records which the recovery would give up, although they could not be
    /// compared with the chosen log. Only an operator who has seen the plan can accept that.
    pub fn doubtful_node(&self) -> Option<NodeId> {
        let is_known = |it: &&ReplicaFacts| {
            matches!(
                it.state,
                Condition::InService | Condition::NodeDown | Condition::EmptyDirectory
            )
        };
        let has_records = |it: &ReplicaFacts| it.end.is_some_and(|end| end.index > 0);
        let is_affected = self.is_recovered() || self.replicas.iter().any(has_records);
        self.replicas.iter().find(|it| is_affected && !is_known(it)).map(|it| it.node)
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Damaged, InService, NodeDown, OutOfService, Unreported};
    use super::*;

    type Log = (Condition, Option<u64>);

    fn plan(logs: [Log; 3]) -> PartitionPlan {
        let facts = |((state, last), id): (Log, u8)| ReplicaFacts {
            replica: ReplicaId(id.into()),
            node: NodeId(id.into()),
            state,
            end: last.map(|index| IntactEnd {
                term: 2,
                index,
                offset: Some(Offset(index as i64)),
                high_watermark: Some(Offset(index.min(5) as i64)),
                last_stable_offset: (state == InService).then_some(Offset(index.min(3) as i64)),
            }),
        };
        let key = (TopicId::ZERO, PartitionIndex(0));
        PartitionPlan::new("t".to_owned(), key, logs.into_iter().zip(1..).map(facts).collect())
    }

    #[test]
    fn longest_intact_log_continues_unless_a_running_node_has_not_reported() {
        use Remedy::{Continue, RestartEmpty, WaitForNode, WaitForReport};
        let (empty, short, long) =
            ((InService, Some(0)), (InService, Some(5)), (InService, Some(9)));
        let (down, silent, out) = ((NodeDown, None), (Unreported, None), (OutOfService, None));
        // The action, the chosen node, the first lost offset, and the doubtful node.
        for (logs, expected) in [
            ([down, down, long], (Continue, Some(3), Some(9), None)),
            ([empty, long, short], (Continue, Some(2), Some(9), None)),
            ([empty, (Damaged, Some(9)), short], (Continue, Some(2), Some(9), Some(2))),
            ([long, (Damaged, Some(9)), short], (Continue, Some(1), Some(9), Some(2))),
            ([out, down, short], (Continue, Some(3), Some(5), Some(1))),
            ([down, silent, long], (WaitForReport, None, None, Some(2))),
            ([empty, empty, silent], (WaitForReport, None, None, None)),
            ([empty, empty, down], (WaitForNode, None, None, None)),
            ([empty, empty, empty], (RestartEmpty, None, Some(0), None)),
            ([empty, empty, out], (RestartEmpty, None, Some(0), Some(3))),
        ] {
            let plan = plan(logs);
            let chosen = plan.chosen_node.map(|it| it.0);
            let doubtful = plan.doubtful_node();
            let lost_from = plan.lost_from.map(|it| it.0);
            assert_eq!(
                (plan.action, chosen, lost_from, doubtful.map(|it| it.0)),
                expected,
                "{logs:?}"
            );
        }
    }

    #[test]
    fn plan_names_the_uncommitted_records_of_the_chosen_log() {
        let down = (NodeDown, None);
        let committed = (InService, Some(5));
        assert_eq!(plan([committed, down, (Damaged, Some(9))]).uncommitted_from(), Some(Offset(5)));
        assert_eq!(plan([committed, down, down]).uncommitted_from(), None);
    }

    #[test]
    fn id_depends_on_the_process_only_without_a_last_leader() {
        let id = |last_leader_epoch, process: &str| {
            let planned = plan([(NodeDown, None), (NodeDown, None), (InService, Some(9))]);
            Plan::new(vec![PartitionPlan { last_leader_epoch, ..planned }], process.to_owned()).id()
        };
        assert_ne!(id(None, "first"), id(None, "restarted"));
        assert_eq!(id(Some(2), "first"), id(Some(2), "restarted"));
    }

    #[test]
    fn id_changes_with_a_replica_that_is_not_chosen() {
        let long = (InService, Some(9));
        let id = |other| Plan::new(vec![plan([long, other, long])], String::new()).id();
        assert_eq!(id((NodeDown, None)), id((NodeDown, None)));
        assert_ne!(id((NodeDown, None)), id((InService, Some(0))));
        assert_ne!(id((InService, Some(1))), id((InService, Some(0))));
    }
}
