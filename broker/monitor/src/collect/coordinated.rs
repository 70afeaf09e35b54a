//! Lists the groups and the transactional ids of the cluster. Each node reports those that it coordinates.
//!
//! **Invariant:** a list says how incomplete it is.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};
use vltava_coordinator::group::request::ListFilter;
use vltava_coordinator::transaction::records::{TransactionMetadata, TransactionState};
use vltava_metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::peer_request;
use vltava_protocol::ids::{PartitionIndex, Timestamp};

use super::progress::{self, GroupProgress, measure};
use super::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};

/// The size of a node's part of a list: that of the names, and [`ROW_BYTES`] for each row.
const PART_BYTES_MAX: usize = 4 << 20;
const ROW_BYTES: usize = 200;

/// The groups whose names contain `filter`, in any case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Groups {
    filter: String,
}

/// Some transactional ids.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Transactions {
    /// Those that contain `filter`, in any case, without their partitions.
    Matching { filter: String, only_open: bool },
    /// This one, with its partitions.
    Named(String),
}

peer_request!(41, Groups -> Part<GroupEntry>, QUERY_TIMEOUT);
peer_request!(40, Transactions -> Part<TransactionEntry>, QUERY_TIMEOUT);

/// A node's part of a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part<T> {
    rows: Vec<T>,
    omitted: usize,
    /// The partitions of the coordinators' topic that it has read.
    shards: Vec<PartitionIndex>,
}

/// The list of all nodes.
pub struct Listing<T> {
    pub rows: Vec<T>,
    pub gaps: Gaps,
    pub unanswered: Vec<i32>,
}

/// What a list lacks.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Gaps {
    /// Rows that did not fit.
    pub omitted: usize,
    /// Partitions of the coordinators' topic that no node has reported, as during an election.
    pub unavailable_coordinators: usize,
}

/// A group in a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct GroupEntry {
    pub name: String,
    /// `classic`, `consumer`, `share`, or `pipeline` for the offsets of one.
    #[serde(rename = "type")]
    pub kind: String,
    /// Kafka's name.
    pub state: String,
    pub members: usize,
    /// The partitions with offsets, of the topics that the caller may describe.
    pub partitions: usize,
    /// None without such partitions, or if one of them is unavailable.
    pub lag_records: Option<i64>,
    pub coordinator: i32,
}

/// A transactional id with its latest transaction.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransactionEntry {
    pub id: String,
    /// Kafka's name.
    pub state: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub timeout_ms: i32,
    /// When the transaction began, and how long ago; none unless it is open.
    pub started_ms: Option<i64>,
    pub open_ms: Option<i64>,
    pub updated_ms: i64,
    pub coordinator: i32,
    /// Those of the topics that the caller may describe.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partitions: Vec<(String, PartitionIndex)>,
}

impl ClusterQuery for Groups {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Part<GroupEntry> {
        let node = &*collector.shared.node;
        let metadata = collector.access.metadata();
        let sees_all = metadata.may(Operation::Describe, Resource::Cluster);
        let sees = |resource: Resource<'_>| sees_all || metadata.may(Operation::Describe, resource);
        let matches = containing(&self.filter);
        let is_wanted = |name: &str| matches(name) && sees(Resource::Group(name));
        let mut listed = Vec::new();
        let mut shards = Vec::new();
        for context in node.groups.contexts() {
            if let Ok(groups) = context.read(|shard| shard.list(&ListFilter::default())) {
                listed.extend(groups.into_iter().filter(|group| is_wanted(&group.group_id)));
                shards.push(context.partition().tp().partition);
            }
        }
        let omitted = keep_fitting(&mut listed, |group| &*group.group_id);
        let mut known =
            progress::groups(node, |tp| sees(Resource::Topic(tp.topic.as_str().into())));
        known.retain(|group| is_wanted(&group.id));
        measure(node, known.iter_mut().flat_map(|group| &mut group.partitions), false);
        let known: HashMap<&str, &GroupProgress> = known.iter().map(|it| (&*it.id, it)).collect();
        let rows = listed.iter().map(|group| {
            let name = &*group.group_id;
            let progress = known.get(&*group.group_id);
            let is_pipeline = super::group_report::is_pipeline(node, name);
            GroupEntry {
                name: name.to_owned(),
                kind: if is_pipeline { "pipeline" } else { group.group_type }.to_owned(),
                state: group.state.to_owned(),
                members: progress.map_or(0, |it| it.members),
                partitions: progress.map_or(0, |it| it.partitions.len()),
                lag_records: progress.filter(|it| it.is_lag_known()).map(|it| it.lag_records()),
                coordinator: node.node_id.0,
            }
        });
        Part { rows: rows.collect(), omitted, shards }
    }
}

impl ClusterQuery for Transactions {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Part<TransactionEntry> {
        let node = &*collector.shared.node;
        let metadata = collector.access.metadata();
        let sees = |resource: Resource<'_>| metadata.may(Operation::Describe, resource);
        let entry = |id: &str, transaction: &TransactionMetadata| {
            TransactionEntry::new(id, transaction, node.node_id.0, node.clock.agreed())
        };
        let mut rows = Vec::new();
        let mut shards = Vec::new();
        for context in node.transactions.contexts() {
            let read = context.read(|shard| match self {
                Self::Matching { filter, only_open } => {
                    let matches = containing(filter);
                    for (id, transaction) in shard.iter_committed() {
                        if (!only_open || is_open(transaction)) && matches(id) {
                            rows.push(entry(id, transaction));
                        }
                    }
                }
                Self::Named(id) => rows.extend(shard.get(id).map(|transaction| {
                    let partitions = transaction.partitions.iter();
                    let partitions = partitions.map(|it| (it.topic.to_string(), it.partition));
                    TransactionEntry { partitions: partitions.collect(), ..entry(id, transaction) }
                })),
            });
            shards.extend(read.ok().map(|()| context.partition().tp().partition));
        }
        rows.retain(|row| sees(Resource::TransactionalId(&row.id)));
        for row in &mut rows {
            row.partitions.retain(|(topic, _)| sees(Resource::Topic(topic.as_str().into())));
        }
        let omitted = keep_fitting(&mut rows, |row| row.id.as_str());
        Part { rows, omitted, shards }
    }
}

impl TransactionEntry {
    fn new(id: &str, transaction: &TransactionMetadata, coordinator: i32, now: Timestamp) -> Self {
        let started_ms = is_open(transaction).then_some(transaction.started.0);
        Self {
            id: id.to_owned(),
            state: transaction.state.name().to_owned(),
            producer_id: transaction.producer_id.0,
            producer_epoch: transaction.producer_epoch.0,
            timeout_ms: transaction.timeout_ms,
            started_ms,
            open_ms: started_ms.map(|started_ms| now.0.saturating_sub(started_ms).max(0)),
            updated_ms: transaction.updated.0,
            coordinator,
            partitions: Vec::new(),
        }
    }
}

impl Collector {
    /// The groups that the caller may describe, and whose names contain `filter`. In the order of the names.
    pub async fn groups(&self, filter: &str) -> Listing<GroupEntry> {
        let responses = self.query_all(Groups { filter: filter.to_owned() }).await;
        let unanswered = responses.missing();
        let shards = self.shards(OFFSETS_TOPIC);
        Listing::of(responses.parts, unanswered, shards, |row| row.name.as_str())
    }

    /// The transactional ids that the caller may describe, in their order.
    pub async fn transactions(&self, query: Transactions) -> Listing<TransactionEntry> {
        let responses = self.query_all(query).await;
        let unanswered = responses.missing();
        let shards = self.shards(TRANSACTIONS_TOPIC);
        Listing::of(responses.parts, unanswered, shards, |row| row.id.as_str())
    }

    fn shards(&self, topic: &str) -> usize {
        self.shared.node.metadata.image().topic(topic).map_or(0, |topic| topic.partitions.len())
    }
}

impl<T> Listing<T> {
    fn of(parts: Vec<Part<T>>, unanswered: Vec<i32>, shards: usize, name: fn(&T) -> &str) -> Self {
        let mut rows = Vec::new();
        let mut omitted = 0;
        let mut reported = HashSet::new();
        for part in parts {
            rows.extend(part.rows);
            omitted += part.omitted;
            reported.extend(part.shards);
        }
        rows.sort_unstable_by(|a, b| name(a).cmp(name(b)));
        // A deposed coordinator reports its rows until it notices.
        rows.dedup_by(|a, b| name(a) == name(b));
        let gaps =
            Gaps { omitted, unavailable_coordinators: shards.saturating_sub(reported.len()) };
        Self { rows, gaps, unanswered }
    }
}

/// Whether readers of committed records wait for it.
fn is_open(transaction: &TransactionMetadata) -> bool {
    transaction.state == TransactionState::Ongoing || transaction.state.is_prepared()
}

fn containing(filter: &str) -> impl Fn(&str) -> bool + use<> {
    let part = filter.to_lowercase();
    move |name| part.is_empty() || name.to_lowercase().contains(&part)
}

/// Removes the rows that do not fit into a response, and returns their number. Those with the longest names
/// go first, so that they displace no ordinary one.
fn keep_fitting<T>(rows: &mut Vec<T>, name: fn(&T) -> &str) -> usize {
    rows.sort_unstable_by(|a, b| (name(a).len(), name(a)).cmp(&(name(b).len(), name(b))));
    let all = rows.len();
    let mut bytes = 0;
    rows.retain(|row| {
        bytes += ROW_BYTES + name(row).len();
        bytes <= PART_BYTES_MAX
    });
    all - rows.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_counted_and_displace_no_ordinary_one() {
        let mut rows = vec!["x".repeat(32_000); 1_000];
        rows.push("billing".to_owned());
        let omitted = keep_fitting(&mut rows, String::as_str);
        assert_eq!((rows[0].as_str(), rows.len(), omitted), ("billing", 131, 870));
    }

    #[test]
    fn list_has_each_row_once_and_counts_the_coordinators_that_it_lacks() {
        let part = |rows: &[&str], shards: &[i32]| Part {
            rows: rows.iter().map(|row| (*row).to_owned()).collect(),
            omitted: 1,
            shards: shards.iter().copied().map(PartitionIndex).collect(),
        };
        let parts = vec![part(&["b", "a"], &[0, 1]), part(&["b"], &[1])];
        let Listing { rows, gaps, .. } = Listing::of(parts, Vec::new(), 3, String::as_str);
        assert_eq!(rows, ["a", "b"]);
        assert_eq!((gaps.omitted, gaps.unavailable_coordinators), (2, 1));
    }
}
