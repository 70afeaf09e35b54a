//! The plan of a topology: its nodes, where each was defined in the user's source, and the checks of a build.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_protocol::ids::{InvalidTopicName, TopicName};

use crate::format::{Format, UnknownFormat};
use crate::pattern::PatternError;
use crate::repartition::is_repartition;
use crate::schemas::encoder::OutputSchema;
use crate::state::changelog;
use crate::state::schema::with_version;
use crate::task::chain::{Head, Root};
use crate::task::processor::{ProcessorId, ProcessorNode, Site};
use crate::task::resources::failures::{Rewrite, Seal};
use crate::topology::Source;
use crate::topology::limits::OnDeleted;
use crate::topology::sink::SinkNode;
use crate::topology::stream::Stream;
use crate::topology::timing::Start;
use crate::windows::zone::ZoneError;

/// Why a topology cannot run. Each error names the node and where it was defined.
#[derive(Clone, thiserror::Error)]
pub enum BuildError {
    /// Two nodes have the same name or the same store.
    #[error("two nodes are called {name:?}: one defined at {first}, one at {second}")]
    Duplicate {
        /// The name.
        name: String,
        /// Where the first was made.
        first: Site,
        /// Where the other was made.
        second: Site,
    },
    /// The name has a dot, so its internal topics could be confused with those of another topology.
    #[error("the name of topology {topology:?}, defined at {site}, cannot contain a dot")]
    Dot {
        /// The topology's name.
        topology: String,
        /// Where it was made.
        site: Site,
    },
    /// The names of the topology and of a source do not give a valid name for their changelog topic.
    #[error("topology {topology:?}, defined at {site}, cannot name the changelog {log:?}: {error}")]
    Changelog {
        /// The topology's name.
        topology: String,
        /// Where it was made.
        site: Site,
        /// The name that the changelog would have.
        log: String,
        /// What is wrong with it.
        error: InvalidTopicName,
    },
    /// The topology has state or a repartition topic, and [`at_least_once`](crate::Topology::at_least_once).
    #[error("node {node:?}, defined at {site}, needs a changelog: remove `at_least_once`")]
    AtLeastOnce {
        /// The first node that needs one.
        node: String,
        /// Where it was made.
        site: Site,
    },
    /// The topology has no source.
    #[error("topology {topology:?}, defined at {site}, has no source: call `stream`")]
    NoSource {
        /// The topology's name.
        topology: String,
        /// Where it was made.
        site: Site,
    },
    /// A stream has no end.
    #[error("node {node:?}, defined at {site}, leads nowhere: end the stream with `to`")]
    LeadsNowhere {
        /// The last node of the stream.
        node: String,
        /// Where it was made.
        site: Site,
    },
    /// The topic name is not valid.
    #[error("node {node:?}, defined at {site}, has an invalid topic name: {error}")]
    Topic {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// What is wrong with the name.
        error: InvalidTopicName,
    },
    /// The store name is not valid.
    #[error("{name:?}, defined at {site}, is not a valid store name: use 1 to 100 bytes")]
    Store {
        /// The name.
        name: String,
        /// Where it was made.
        site: Site,
    },
    /// The format does not exist.
    #[error("node {node:?}, defined at {site}: {error}")]
    Format {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// The unknown name.
        error: UnknownFormat,
    },
    /// The pattern is not valid.
    #[error("node {node:?}, defined at {site}, has an invalid pattern: {error}")]
    Pattern {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// What is wrong with it.
        error: PatternError,
    },
    /// The windows cannot follow their time zone.
    #[error("node {node:?}, defined at {site}: {error}")]
    Zone {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// What is wrong with the zone.
        error: ZoneError,
    },
    /// A `timed` follows an operator that uses time or changes the order of records.
    #[error(
        "node {node:?}, defined at {site}, comes after {after:?}: call `timed` once, before `merge`, \
         `group_by` and all operators with state"
    )]
    TimedTooLate {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// The node that must not come before it.
        after: String,
    },
    /// An operator with state gets the results of a worker in the same task, whose time has passed them.
    #[error(
        "node {node:?}, defined at {site}, has state and comes after the worker of {after:?}: put \
         `repartition` or `group_by` between them"
    )]
    AfterWorker {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
        /// The node that calls the worker.
        after: String,
    },
    /// An operator runs in event time, but some of its records have none.
    #[error(
        "node {node:?}, defined at {site}, runs in the same task as a timed stream, but gets \
         records that are not timed: call `timed` on their stream too, with `|record| \
         Ok(record.timestamp())` if their timestamps are correct"
    )]
    Untimed {
        /// The node.
        node: String,
        /// Where it was made.
        site: Site,
    },
}

/// A store of a node, or a name that it gives to a topic.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) node: ProcessorId,
    pub(crate) name: String,
    /// The shape of the values, or empty if any will do. `None` for a topic.
    pub(crate) values: Option<String>,
}

/// A topology while it is being defined.
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) site: Site,
    /// The place of new nodes, if the topology is made from a text.
    pub(crate) text_site: Option<Site>,
    pub(crate) seal: Option<Seal>,
    pub(crate) rewrite: Option<Rewrite>,
    pub(crate) on_deleted: Option<OnDeleted>,
    pub(crate) nodes: Vec<ProcessorNode>,
    /// How far the numbers in the names of new nodes are ahead of their indexes.
    pub(crate) skipped_numbers: usize,
    pub(crate) sources: Vec<Source>,
    pub(crate) sinks: Vec<SinkNode>,
    pub(crate) output_schemas: Vec<Arc<OutputSchema>>,
    /// The last nodes of the streams without an end.
    open: Vec<ProcessorId>,
    unknown_formats: Vec<(ProcessorId, UnknownFormat)>,
    impossible_patterns: Vec<(ProcessorId, PatternError)>,
    invalid_zones: Vec<(ProcessorId, ZoneError)>,
    /// The tables that are read before their streams.
    pub(crate) read_first: Vec<ProcessorId>,
    /// The sources that are always read from the beginning.
    pub(crate) whole: Vec<ProcessorId>,
    pub(crate) start: Start,
    /// The stores of its nodes.
    pub(crate) stores: Vec<Store>,
    /// The number of partitions with which topics are created, where the program sets it.
    pub(crate) partitions: BTreeMap<String, i32>,
}

impl Plan {
    pub(crate) fn new(name: &str, site: Site) -> Self {
        Self {
            name: name.to_owned(),
            site,
            text_site: None,
            seal: None,
            rewrite: None,
            on_deleted: None,
            nodes: Vec::new(),
            skipped_numbers: 0,
            sources: Vec::new(),
            sinks: Vec::new(),
            output_schemas: Vec::new(),
            open: Vec::new(),
            unknown_formats: Vec::new(),
            impossible_patterns: Vec::new(),
            invalid_zones: Vec::new(),
            read_first: Vec::new(),
            whole: Vec::new(),
            start: Start::default(),
            stores: Vec::new(),
            partitions: BTreeMap::new(),
        }
    }

    /// Adds a node. Without a name, it gets one.
    pub(crate) fn add(&mut self, mut node: ProcessorNode) -> ProcessorId {
        let id = ProcessorId(self.nodes.len());
        if node.name.is_empty() {
            node.name = format!("{}-{}", node.operator, id.0 + self.skipped_numbers);
        }
        node.site = self.text_site.unwrap_or(node.site);
        self.nodes.push(node);
        id
    }

    /// The indexes of the nodes with stores.
    pub(crate) fn stateful_nodes(&self) -> BTreeSet<usize> {
        let stores = self.stores.iter().filter(|store| store.values.is_some());
        stores.map(|store| store.node.0).collect()
    }

    pub(crate) fn check(&self) -> Result<(), BuildError> {
        if self.sources.is_empty() && self.sinks.is_empty() {
            return Err(BuildError::NoSource { topology: self.name.clone(), site: self.site });
        }
        if let Some((id, error)) = self.unknown_formats.first().copied() {
            let ProcessorNode { name, site, .. } = &self.nodes[id.0];
            return Err(BuildError::Format { node: name.clone(), site: *site, error });
        }
        if let Some((id, error)) = self.impossible_patterns.first().cloned() {
            let ProcessorNode { name, site, .. } = &self.nodes[id.0];
            return Err(BuildError::Pattern { node: name.clone(), site: *site, error });
        }
        if let Some((id, error)) = self.invalid_zones.first().cloned() {
            let ProcessorNode { name, site, .. } = &self.nodes[id.0];
            return Err(BuildError::Zone { node: name.clone(), site: *site, error });
        }
        if let Some(store) = self.stores.iter().find(|store| !is_store_name(&store.name)) {
            let site = self.nodes[store.node.0].site;
            return Err(BuildError::Store { name: store.name.clone(), site });
        }
        // An internal topic belongs to the pipeline whose name is before its dot.
        if !self.sources.is_empty() && self.name.contains('.') {
            return Err(BuildError::Dot { topology: self.name.clone(), site: self.site });
        }
        let mut stores = HashMap::new();
        for Store { node, name, .. } in self.stores.iter().filter(|store| store.values.is_some()) {
            let second = self.nodes[node.0].site;
            if let Some(first) = stores.insert(name, second) {
                return Err(BuildError::Duplicate { name: name.clone(), first, second });
            }
        }
        let mut names = HashMap::new();
        for node in &self.nodes {
            if let Some(first) = names.insert(&node.name, node.site) {
                let name = node.name.clone();
                let second = node.site;
                return Err(BuildError::Duplicate { name, first, second });
            }
        }
        for ProcessorNode { name, site, topic, .. } in &self.nodes {
            if let Some(Err(error)) = topic.as_deref().map(TopicName::validate) {
                return Err(BuildError::Topic { node: name.clone(), site: *site, error });
            }
        }
        if let Some(id) = self.open.first() {
            let ProcessorNode { name, site, .. } = &self.nodes[id.0];
            return Err(BuildError::LeadsNowhere { node: name.clone(), site: *site });
        }
        Ok(())
    }

    /// Checks the names of the changelogs, one for each group of topics.
    pub(crate) fn check_changelogs(&self, groups: &[Vec<TopicName>]) -> Result<(), BuildError> {
        for group in groups {
            let log = changelog::name_of(&self.name, &group[0]).to_string();
            if let Err(error) = TopicName::validate(&log) {
                let topology = self.name.clone();
                let site = self.site;
                return Err(BuildError::Changelog { topology, site, log, error });
            }
        }
        Ok(())
    }
}

/// The groups of topics that the same tasks must read, because they are joined or merged. `topics` are those
/// of the sources, with their nodes; `ranks` is the result of [`ranks`].
pub(crate) fn groups(
    nodes: &[ProcessorNode],
    topics: &[(ProcessorId, TopicName)],
    ranks: &BTreeMap<TopicName, usize>,
) -> Vec<Vec<TopicName>> {
    // The group of each node, identified by one of its members.
    let mut group: Vec<usize> = (0..nodes.len()).collect();
    let mut join = |one: usize, other: usize| {
        let (kept, gone) = (group[one], group[other]);
        if kept != gone {
            group.iter_mut().filter(|it| **it == gone).for_each(|it| *it = kept);
        }
    };
    for (id, node) in nodes.iter().enumerate() {
        [node.input, node.with].into_iter().flatten().for_each(|other| join(id, other.0));
    }
    for (id, topic) in topics {
        let same = topics.iter().filter(|(_, other)| other == topic);
        same.for_each(|(other, _)| join(id.0, other.0));
    }
    let mut groups = BTreeMap::<usize, BTreeSet<TopicName>>::new();
    for (id, topic) in topics {
        groups.entry(group[id.0]).or_default().insert(topic.clone());
    }
    let in_order = |group: BTreeSet<TopicName>| {
        // Tasks are named after the first topic. A stream comes before the tables that it looks up, so that
        // the name is the same without the join.
        let mut group = Vec::from_iter(group);
        group.sort_by_key(|topic| (Reverse(ranks[topic]), is_repartition(topic)));
        group
    };
    groups.into_values().map(in_order).collect()
}

/// The order of topics for records with equal timestamps, lowest first: a table comes before the streams that
/// are joined with it.
pub(crate) fn ranks(
    nodes: &[ProcessorNode],
    topics: &[(ProcessorId, TopicName)],
) -> BTreeMap<TopicName, usize> {
    // The topics whose records reach a node.
    let sources = |from: ProcessorId| {
        let mut seen = BTreeSet::new();
        let mut next = vec![from];
        while let Some(id) = next.pop() {
            if seen.insert(id) {
                next.extend([nodes[id.0].input, nodes[id.0].with].into_iter().flatten());
            }
        }
        let found = topics.iter().filter(move |(id, _)| seen.contains(id));
        found.map(|(_, topic)| topic.clone()).collect::<BTreeSet<_>>()
    };
    let looks_up = |node: &&ProcessorNode| node.operator.looks_up_by_key();
    let pairs = nodes.iter().filter(looks_up).filter_map(|node| Some((node.input?, node.with?)));
    let pairs: Vec<_> = pairs.map(|(stream, table)| (sources(stream), sources(table))).collect();
    let mut ranks: BTreeMap<_, _> = topics.iter().map(|(_, topic)| (topic.clone(), 0)).collect();
    // One round per topic is enough, unless tables are joined with each other in a cycle, which has no order.
    for _ in 0..ranks.len() {
        let mut has_changed = false;
        for (streams, tables) in &pairs {
            let behind = tables.iter().map(|table| ranks[table] + 1).max().unwrap_or_default();
            for stream in streams.difference(tables) {
                let rank = ranks.entry(stream.clone()).or_default();
                has_changed |= behind > *rank;
                *rank = behind.max(*rank);
            }
        }
        if !has_changed {
            break;
        }
    }
    ranks
}

fn is_store_name(name: &str) -> bool {
    (1..=100).contains(&name.len())
}

/// A node of a plan, with methods to add others after it.
#[derive(Clone)]
pub(crate) struct PlanNode {
    pub(crate) plan: Arc<Mutex<Plan>>,
    pub(crate) id: ProcessorId,
}

impl PlanNode {
    /// Adds a node after this one.
    pub(crate) fn add(&self, node: ProcessorNode) -> Self {
        let node = ProcessorNode { input: Some(self.id), ..node };
        Self { plan: self.plan.clone(), id: self.plan.lock().add(node) }
    }

    /// Continues the stream that ends at this node with a new node.
    pub(crate) fn extend(&self, node: ProcessorNode) -> Self {
        let next = self.add(node);
        let open = &mut self.plan.lock().open;
        let at = open.iter().position(|id| *id == self.id).expect("a stream has come here");
        open.remove(at);
        next
    }

    /// Connects this node with another one whose records it also reads, or whose table it looks up.
    pub(crate) fn work_with(&self, other: &Self) {
        assert!(
            Arc::ptr_eq(&self.plan, &other.plan),
            "both operands must belong to the same topology"
        );
        self.plan.lock().nodes[self.id.0].with = Some(other.id);
    }

    /// Ends the stream at this node.
    pub(crate) fn end(&self) {
        self.plan.lock().open.retain(|id| *id != self.id);
    }

    /// Marks a stream that leaves this node and needs an end.
    pub(crate) fn open(&self) {
        self.plan.lock().open.push(self.id);
    }

    /// A stream that starts at this node.
    pub(crate) fn stream<K: Format, V: Format>(
        &self,
        chain: Root<K, V>,
        head: Head<K, V>,
    ) -> Stream<Root<K, V>> {
        self.open();
        Stream { chain, node: self.clone(), head }
    }

    pub(crate) fn rename(&self, name: &str) {
        name.clone_into(&mut self.plan.lock().nodes[self.id.0].name);
    }

    /// Gives this node a store: see [`Store`].
    pub(crate) fn keep(&self, store: &str, values: Option<String>) {
        let store = Store { node: self.id, name: store.to_owned(), values };
        self.plan.lock().stores.push(store);
    }

    /// Sets the version of this node's stores.
    pub(crate) fn set_version(&self, version: &str) {
        let stores = &mut self.plan.lock().stores;
        let shapes = stores.iter_mut().filter(|store| store.node == self.id);
        let mut shapes = shapes.filter_map(|store| store.values.as_mut()).peekable();
        assert!(
            shapes.peek().is_some(),
            "the operator has no state store that could have a version"
        );
        shapes.for_each(|shape| *shape = with_version(shape, version));
    }

    /// Sets the number of partitions with which this node's topic is created.
    pub(crate) fn set_partitions(&self, partitions: i32) {
        assert!(partitions > 0, "a topic needs at least one partition");
        let plan = &mut *self.plan.lock();
        let mut node = &plan.nodes[self.id.0];
        while let Some(input) = node.input.filter(|_| node.topic.is_none()) {
            node = &plan.nodes[input.0];
        }
        plan.partitions.extend(node.topic.clone().map(|topic| (topic, partitions)));
    }

    /// Sets this node's pattern, or records why it is not valid.
    pub(crate) fn find(&self, pattern: String, error: Option<PatternError>) {
        let mut plan = self.plan.lock();
        plan.nodes[self.id.0].pattern = Some(pattern);
        plan.impossible_patterns.extend(error.map(|error| (self.id, error)));
    }

    /// Records why this node's windows cannot follow their time zone, if they cannot.
    pub(crate) fn check_zone(&self, error: Option<ZoneError>) {
        self.plan.lock().invalid_zones.extend(error.map(|error| (self.id, error)));
    }

    /// Records the formats of this node that do not exist.
    pub(crate) fn check_formats<K: Format, V: Format>(&self, key: K, value: V) {
        for error in [key.check(), value.check()].into_iter().filter_map(Result::err) {
            self.plan.lock().unknown_formats.push((self.id, error));
        }
    }
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan")
            .field("name", &self.name)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for PlanNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("PlanNode").field(&self.id).finish()
    }
}
