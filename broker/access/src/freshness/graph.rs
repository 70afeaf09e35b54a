//! Finds the statements whose results reach a topic, from the metadata alone.

use std::collections::{BTreeMap, HashMap};

use vltava_metadata::image::TopicImage;
use vltava_metadata::statements::{Fence, Phase, Statement, base_name};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_protocol::ids::TopicId;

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
    /// With the reason, which may quote a record.
    Stopped(String),
}

impl Graph {
    /// The graph of the statements that write a topic, and of all before them.
    pub(super) fn of_topic(image: &MetadataImage, topic: &TopicImage) -> Self {
        let mut search = Search::new(image);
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
        let owner = image.statements.get(topic.name.as_str());
        search.graph.is_view =
            owner.is_some_and(|it| it.uses.is_view && it.phase != Phase::Dropping);
        search.add_topic(topic);
        search.finish()
    }

    /// The graph of one statement, as if no other wrote its inputs.
    pub(super) fn of_statement(image: &MetadataImage, name: &str, statement: &Statement) -> Self {
        let mut search = Search::new(image);
        search.add_statement(name, statement);
        search.finish()
    }
}

/// A depth-first search. The controller rejects cycles, so the number of statements bounds its depth.
struct Search<'i> {
    image: &'i MetadataImage,
    /// The statements by the topics that they name, and those that choose a topic for each record.
    writers: HashMap<&'i str, Vec<(&'i str, &'i Statement)>>,
    routers: Vec<(&'i str, &'i Statement)>,
    /// The index of each statement that was visited, and the writers of each topic.
    indexes: BTreeMap<&'i str, usize>,
    written_by: BTreeMap<TopicId, Vec<usize>>,
    graph: Graph,
}

impl<'i> Search<'i> {
    fn new(image: &'i MetadataImage) -> Self {
        let graph = Graph { can_wait: image.version >= ClusterVersion::V7, ..Graph::default() };
        let (writers, routers, indexes, written_by) = Default::default();
        Self { image, writers, routers, indexes, written_by, graph }
    }

    /// Returns the statements that write it.
    fn add_topic(&mut self, topic: &TopicImage) -> Vec<usize> {
        if let Some(known) = self.written_by.get(&topic.id) {
            return known.clone();
        }
        self.written_by.insert(topic.id, Vec::new());
        self.graph.topics.push((topic.id, topic.partitions.len() as i32));
        let mut writers = self.writers.get(topic.name.as_str()).cloned().unwrap_or_default();
        writers.extend(self.routers.iter().filter(|(_, it)| it.uses.writes_to(&topic.name)));
        let writers: Vec<_> =
            writers.iter().map(|(name, it)| self.add_statement(name, it)).collect();
        self.written_by.insert(topic.id, writers.clone());
        writers
    }

    /// Returns its index.
    fn add_statement(&mut self, name: &'i str, statement: &'i Statement) -> usize {
        if let Some(known) = self.indexes.get(name) {
            return *known;
        }
        let mut writers = Vec::new();
        let mut deleted = None;
        for input in statement.uses.reads.keys() {
            match self.image.topic(input) {
                Some(topic) => writers.extend(self.add_topic(topic)),
                None => deleted = Some(Cause::DeletedInput(input.clone())),
            }
        }
        let index = self.graph.statements.len();
        self.graph.statements.push(Member { fence: statement.fence(name), writers });
        self.indexes.insert(name, index);
        if self.graph.halt.is_none() {
            self.graph.halt = deleted.map(|cause| Halt { statement: index, cause });
        }
        index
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
