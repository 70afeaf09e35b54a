//! Finds the statements whose results reach a topic, from the metadata alone.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Weak};

use vltava_metadata::config::layers::Overrides;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::image::TopicImage;
use vltava_metadata::statements::{Fence, Phase, Statement, Statements, base_name};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::{Offset, TopicId, TopicName};

use super::inputs::ChangedInput;
use crate::Node;

/// Everything in the metadata on which the freshness of a topic depends.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Graph {
    /// Each statement follows those that write its inputs.
    pub(super) statements: Vec<Member>,
    /// The topic and then the inputs of the statements, each with its number of partitions.
    pub(super) topics: Vec<(TopicId, i32)>,
    /// Whether the topic is a materialized view.
    pub(super) is_view: bool,
    pub(super) halt: Option<Halt>,
    /// One of the topics that no wait can bring up to date.
    pub(super) defect: Option<(TopicName, Defect)>,
    /// Whether all nodes know the requests of a wait, as they do from cluster version 7 on.
    pub(super) can_wait: bool,
}

/// A statement of a [`Graph`].
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Member {
    pub(super) fence: Fence,
    /// The indexes of the statements that write its inputs.
    pub(super) writers: Vec<usize>,
}

/// A statement that will not continue by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Halt {
    /// Its index in the graph.
    pub(super) statement: usize,
    pub(super) cause: Cause,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    Paused,
    Restoring,
    /// With the name of the topic.
    DeletedInput(String),
    ChangedInput(ChangedInput),
    /// With the reason, which may quote a record.
    Stopped(String),
}

/// Why the table of a pipeline can differ from its query although no statement is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Defect {
    /// Its pipeline was dropped.
    Orphaned,
    /// Its topic was deleted, and its pipeline has written only the later changes to the new one.
    Recreated,
}

impl Graph {
    /// The graph of the statements that write a topic, and of all before them.
    pub(super) fn of_topic(node: &Node, image: &MetadataImage, topic: &TopicImage) -> Self {
        let mut search = Search::new(node, image);
        // A rebuild writes to its table only once it has taken the place of its statement.
        let writers = image.statements.iter();
        for writer in
            writers.filter(|(name, it)| it.phase != Phase::Dropping && base_name(name) == *name)
        {
            let (name, statement) = (writer.0.as_str(), &**writer.1);
            for output in &statement.uses.writes {
                search.writers.entry(output).or_default().push((name, statement));
            }
            search.routers.extend(statement.uses.prefix.as_ref().map(|_| (name, statement)));
        }
        search.graph.is_view = image.materialized_view(&topic.name).is_some();
        search.add_topic(topic);
        search.add_statements(search.writers_of(&topic.name));
        let mut topics = search.graph.topics.iter().filter_map(|(id, _)| image.topic_by_id(*id));
        search.graph.defect = topics.find_map(|it| Some((it.name.clone(), search.defect_of(it)?)));
        search.finish()
    }

    /// The graph of one statement, as if no other wrote its inputs.
    pub(super) fn of_statement(
        node: &Node,
        image: &MetadataImage,
        name: &str,
        statement: &Statement,
    ) -> Self {
        let mut search = Search::new(node, image);
        search.add_statements(vec![(name, statement)]);
        search.finish()
    }
}

/// The parts of an image from which a graph was made. They keep their addresses while they are unchanged, so
/// most changes of the metadata need no new search.
#[derive(Debug)]
pub(super) struct Basis {
    pub(super) applied: Offset,
    version: ClusterVersion,
    statements: Weak<Statements>,
    /// These say which pipelines are paused.
    configs: Weak<BTreeMap<(ResourceKind, String), Overrides>>,
    /// It says whether a topic without a policy of its own is compacted.
    cluster_config: Weak<Overrides>,
    topics: Vec<(TopicId, Weak<TopicImage>)>,
}

impl Basis {
    pub(super) fn of(image: &MetadataImage, graph: &Graph) -> Self {
        let topics = graph.topics.iter().filter_map(|(id, _)| image.topic_by_id(*id));
        Self {
            applied: image.applied,
            version: image.version,
            statements: Arc::downgrade(&image.statements),
            configs: Arc::downgrade(&image.resource_configs),
            cluster_config: Arc::downgrade(&image.cluster_config),
            topics: topics.map(|topic| (topic.id, Arc::downgrade(topic))).collect(),
        }
    }

    /// Moves on to a newer image, unless that may have another graph. Returns whether the graph is current.
    pub(super) fn advance(&mut self, image: &MetadataImage, graph: &Graph) -> bool {
        let is_same = |(id, known): &(TopicId, Weak<TopicImage>)| {
            image.topic_by_id(*id).map(Arc::as_ptr) == Some(known.as_ptr())
        };
        // A halt can also end because a missing topic is created, or a restore is finished.
        if self.applied < image.applied
            && graph.halt.is_none()
            && !image.is_restoring()
            && self.version == image.version
            && self.statements.as_ptr() == Arc::as_ptr(&image.statements)
            && self.configs.as_ptr() == Arc::as_ptr(&image.resource_configs)
            && self.cluster_config.as_ptr() == Arc::as_ptr(&image.cluster_config)
            && self.topics.iter().all(is_same)
        {
            self.applied = image.applied;
        }
        self.applied >= image.applied
    }
}

/// A statement with its name.
type Named<'i> = (&'i str, &'i Statement);

/// A depth-first search. It does not recurse, because a chain can have thousands of statements.
struct Search<'i> {
    node: &'i Node,
    image: &'i MetadataImage,
    /// The statements by the topics that they name, and those that choose a topic for each record.
    writers: HashMap<&'i str, Vec<Named<'i>>>,
    routers: Vec<Named<'i>>,
    /// Each statement that was visited, with its index once it is in the graph.
    indexes: HashMap<&'i str, Option<usize>>,
    topics: HashSet<TopicId>,
    graph: Graph,
}

impl<'i> Search<'i> {
    fn new(node: &'i Node, image: &'i MetadataImage) -> Self {
        let graph = Graph { can_wait: image.version >= ClusterVersion::V7, ..Graph::default() };
        let (writers, routers, indexes, topics) = Default::default();
        Self { node, image, writers, routers, indexes, topics, graph }
    }

    fn writers_of(&self, topic: &str) -> Vec<Named<'i>> {
        let mut writers = self.writers.get(topic).cloned().unwrap_or_default();
        writers.extend(self.routers.iter().filter(|(_, it)| it.uses.writes_to(topic)));
        writers
    }

    fn defect_of(&self, topic: &TopicImage) -> Option<Defect> {
        let writers = self.writers_of(&topic.name);
        if writers.is_empty() {
            return self.image.is_orphaned_table(topic.id).then_some(Defect::Orphaned);
        }
        let has_lost_it = |(_, statement): &Named<'_>| {
            statement.uses.table.as_deref() == Some(topic.name.as_str())
                && statement.uses.table_layout.is_some_and(|(id, _)| id != topic.id)
        };
        writers.iter().any(has_lost_it).then_some(Defect::Recreated)
    }

    fn add_topic(&mut self, topic: &TopicImage) {
        if self.topics.insert(topic.id) {
            self.graph.topics.push((topic.id, topic.partitions.len() as i32));
        }
    }

    /// Adds these statements, each after all that are before it. The controller rejects cycles.
    fn add_statements(&mut self, mut stack: Vec<Named<'i>>) {
        while let Some((name, statement)) = stack.pop() {
            let inputs = statement.uses.reads.keys();
            let writers: Vec<_> = inputs.flat_map(|input| self.writers_of(input)).collect();
            match self.indexes.get(name) {
                None => {
                    self.indexes.insert(name, None);
                    stack.push((name, statement));
                    stack.extend(writers.iter().filter(|it| !self.indexes.contains_key(it.0)));
                }
                Some(None) => {
                    let index = self.graph.statements.len();
                    let writers =
                        writers.iter().filter_map(|it| *self.indexes.get(it.0)?).collect();
                    self.graph.statements.push(Member { fence: statement.fence(name), writers });
                    self.indexes.insert(name, Some(index));
                    self.add_inputs(index, statement);
                }
                Some(Some(_)) => {}
            }
        }
    }

    fn add_inputs(&mut self, index: usize, statement: &Statement) {
        let (image, uses) = (self.image, &statement.uses);
        for input in uses.reads.keys() {
            if let Some(topic) = image.topic(input) {
                self.add_topic(topic);
            } else {
                let cause = Cause::DeletedInput(input.clone());
                self.graph.halt.get_or_insert(Halt { statement: index, cause });
            }
        }
        if self.graph.halt.is_none() {
            let cause = ChangedInput::find(self.node, image, uses).map(Cause::ChangedInput);
            self.graph.halt = cause.map(|cause| Halt { statement: index, cause });
        }
    }

    fn finish(self) -> Graph {
        let Self { image, graph, .. } = self;
        let paused = image.paused_pipelines();
        let halt_of = |(statement, member): (usize, &Member)| {
            let is_paused = paused.contains(&member.fence.name);
            let cause = image.is_restoring().then_some(Cause::Restoring);
            Some(Halt { statement, cause: cause.or(is_paused.then_some(Cause::Paused))? })
        };
        let halt = graph.statements.iter().enumerate().find_map(halt_of);
        Graph { halt: graph.halt.clone().or(halt), ..graph }
    }
}
