//! A topology: which topics to read, what to do with the records, and where to write them. It is defined
//! once, checked when it is built, and run by as many tasks as its topics have partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_schemas::ReaderVersion;

use crate::buffer::Buffer;
use crate::format::decoded::Form;
use crate::format::{Format, Raw};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::repartition::is_repartition;
use crate::schemas::decoder::{DecodedParts, Decoder};
use crate::schemas::encoded::Side;
use crate::schemas::encoder::OutputSchema;
use crate::state::changelog;
use crate::state::schema::{self, ExpectedStores, StoreSchemas};
use crate::state::timers::Timer;
use crate::task::chain::{Head, Root, Running};
use crate::task::inbox::InboxLimits;
use crate::task::placement::{self, ByKey};
use crate::task::processor::{
    Entry, Fault, InputBatch, Meter, OnFault, ProcessorId, ProcessorNode, Run, Site, Stage,
    TaskContext,
};
use crate::task::resources::Resources;
use crate::task::resources::failures::{Policy, Rewrite, Seal};
use crate::task::resources::paged::PAGE_ROWS;
use crate::task::time::InputTime;
use crate::task::{Input, StreamTask};
use crate::topology::explain::Explanation;
use crate::topology::limits::{Limits, OnDeleted};
use crate::topology::order::{TopicIndex, read_before};
use crate::topology::plan::{BuildError, Plan, PlanNode, Store};
use crate::topology::sink::SinkNode;
use crate::topology::stream::Stream;
use crate::topology::timing::Timing;

pub(crate) mod explain;
pub(crate) mod limits;
pub(crate) mod operator;
pub(crate) mod order;
pub(crate) mod plan;
pub(crate) mod sink;
pub(crate) mod stream;
pub(crate) mod timing;
pub(crate) mod view;

/// Defines a topology.
///
/// ```
/// use vltava_streams::{Topology, utf8};
///
/// let shouts = Topology::new("shouts");
/// shouts
///     .stream("words", (utf8(), utf8()))
///     .filter(|word| !word.value.is_empty())
///     .map_values(utf8(), |word, out| out.text(&word.value.to_uppercase()))
///     .to("shouts");
/// let program = shouts.build()?;
/// assert_eq!(program.name(), "shouts");
/// # Ok::<(), vltava_streams::BuildError>(())
/// ```
#[derive(Debug)]
pub struct Topology {
    pub(crate) plan: Arc<Mutex<Plan>>,
    on_fault: OnFault,
    limits: Limits,
    view: Option<view::OnError>,
    is_at_least_once: bool,
    forgotten: BTreeSet<String>,
    /// See [`Topology::renamed`].
    new_name: Option<String>,
}

/// A topology that has been checked and can run.
pub struct Program {
    name: String,
    /// The name that its internal topics have.
    pub(crate) namespace: String,
    nodes: Arc<[ProcessorNode]>,
    sources: Vec<Source>,
    pub(crate) sinks: Vec<SinkNode>,
    pub(crate) output_schemas: Vec<Arc<OutputSchema>>,
    pub(crate) on_fault: OnFault,
    pub(crate) limits: Limits,
    pub(crate) view: Option<view::OnError>,
    pub(crate) inbox: InboxLimits,
    /// The rows at which a page of a weighted operator is full.
    pub(crate) page_rows: usize,
    rewrite: Option<Rewrite>,
    pub(crate) seal: Option<Seal>,
    pub(crate) on_deleted: Option<OnDeleted>,
    is_at_least_once: bool,
    forgotten: BTreeSet<String>,
    has_state: bool,
    /// The stores of its nodes.
    stores: Vec<Store>,
    /// The number of partitions with which topics are created, where the program sets it.
    partitions: BTreeMap<String, i32>,
    /// How each node depends on keys.
    by_key: Arc<[ByKey]>,
    /// The topics that [wait for themselves](Self::waits_for_itself). A query asks for them in every step.
    loops: OnceLock<BTreeSet<TopicName>>,
    /// The groups of topics that are read by the same tasks.
    groups: Vec<Vec<TopicName>>,
    index: TopicIndex,
    /// See [`plan::ranks`].
    ranks: BTreeMap<TopicName, usize>,
    timing: Timing,
}

/// A node that reads a topic.
pub(crate) struct Source {
    node: ProcessorId,
    topic: String,
    decoded: DecodedParts,
    /// See [`Stream::expecting`].
    expected: Arc<OnceLock<(Side, ReaderVersion)>>,
    /// Builds the chain after this source for a task.
    start: StageFactory,
}

type StageFactory = Box<dyn Fn(&mut Resources) -> Box<dyn Stage> + Send + Sync>;

struct SourceStage<K, V> {
    entry: Entry<K, V>,
    decoder: Decoder,
    chain: Running<K, V>,
    meter: Meter,
}

impl<K: Format, V: Format> Stage for SourceStage<K, V> {
    fn run(&mut self, batch: &InputBatch<'_>, run: &mut Run<'_>) {
        self.chain.process_batch(self.entry, &mut self.decoder, batch, run);
        run.taken.drain_to(&mut self.meter);
    }

    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault> {
        self.chain.on_timer(timer, cx)
    }

    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        self.chain.flush(cx)
    }

    fn delete(&mut self, record: RawRecord<'_>, task: &mut Resources) -> bool {
        let origin = RawRecord { value: None, ..record };
        let decoded = self.decoder.decode(origin, &task.schemas).ok();
        let record = decoded.and_then(|it| Record::new(self.entry.key, self.entry.value, it).ok());
        record.is_some_and(|it| self.chain.process(it, &mut TaskContext { origin, task }).is_ok())
    }

    fn node(&self) -> ProcessorId {
        self.entry.node
    }

    fn report(&mut self, meters: &mut [Meter]) {
        self.meter.drain_to(&mut meters[self.entry.node.0]);
        self.chain.report(meters);
    }

    fn free_buffers(&mut self) {
        self.decoder.free_buffers();
        self.chain.free_buffers();
    }
}

impl Topology {
    /// An empty topology. Its name is also the consumer group for its offsets.
    #[track_caller]
    pub fn new(name: &str) -> Self {
        let plan = Plan::new(name, Site::caller());
        let plan = Arc::new(Mutex::new(plan));
        let on_fault = OnFault::default();
        Self {
            plan,
            on_fault,
            limits: Limits::default(),
            view: None,
            is_at_least_once: false,
            forgotten: BTreeSet::new(),
            new_name: None,
        }
    }

    /// Sets what to do with records that fail: those that an operator cannot read in its format, those
    /// beyond a limit, and those for which the user's code panics or calls
    /// [`fail_record`](crate::fail_record).
    #[must_use]
    pub fn on_fault(mut self, on_fault: OnFault) -> Self {
        self.on_fault = on_fault;
        self
    }

    /// Lets `write` replace the key and the value of each record that fails, is rejected or is late. After a
    /// repartition topic, these are in a format that only the topology knows. What it does not write stays.
    /// It must not panic.
    #[must_use]
    pub fn rewrite_dead_letters(
        self,
        write: impl Fn(&RawRecord<'_>, &mut Buffer, &mut Buffer) + Send + Sync + 'static,
    ) -> Self {
        self.plan.lock().rewrite = Some(Arc::new(write));
        self
    }

    /// Runs without a changelog. Outputs are written to the disk once instead of twice, and appear earlier by
    /// one sync. After a crash or a leader change, those of about the last half second can appear twice.
    ///
    /// Only for a topology without state: otherwise the build fails with [`BuildError::AtLeastOnce`]. A
    /// pipeline that has a changelog already stays exactly once, until `vltava pipeline reset` deletes it.
    #[must_use]
    pub fn at_least_once(self) -> Self {
        Self { is_at_least_once: true, ..self }
    }

    /// Deletes the state that an earlier version of this topology has left under a store name that no longer
    /// exists, or with another shape. Without this, the state is kept, because that version may return; and
    /// if this version would start with an empty store instead, the task does not start. `vltava pipeline
    /// forget` does the same without a new build.
    #[must_use]
    pub fn forget(mut self, store: &str) -> Self {
        self.forgotten.insert(store.to_owned());
        self
    }

    /// Runs under another name, which is also that of its consumer group. The internal topics keep the name
    /// that the topology was created with, so it continues with the state that it had under that one.
    #[must_use]
    pub fn renamed(self, name: &str) -> Self {
        Self { new_name: Some(name.to_owned()), ..self }
    }

    /// For a topology that is made from a text: sets the place in it of the nodes that are added from now on.
    /// Errors and [`explain`](Topology::explain) show that instead of a place in the Rust source.
    pub fn at(&self, line: u32, column: u32) {
        let mut plan = self.plan.lock();
        if plan.nodes.is_empty() {
            plan.site = Site::Text { line, column };
        }
        plan.text_site = Some(Site::Text { line, column });
    }

    /// Reads a topic, with keys and values in these formats. Each partition has its own task, which reads it
    /// in order.
    #[track_caller]
    pub fn stream<K: Format, V: Format>(
        &self,
        topic: &str,
        (key, value): (K, V),
    ) -> Stream<Root<K, V>> {
        let forms = (key.decodes_to(), value.decodes_to());
        read_decoding(&self.plan, topic, Root { formats: (key, value), delay_ms: 0 }, forms)
    }

    /// Reads a topic as plain bytes, for a closure of [`Stream::flat_map_counting`] that decodes the values
    /// itself. A value that names a schema begins with its id, even if a header has named it, and the closure
    /// gets that schema. With `decodes_keys`, the keys are those of `decoded(raw())`.
    #[track_caller]
    pub fn stream_prefixed(&self, topic: &str, decodes_keys: bool) -> Stream<Root<Raw, Raw>> {
        let forms = (decodes_keys.then_some(Form::Text), Some(Form::Prefixed));
        read_decoding(&self.plan, topic, Root { formats: (Raw, Raw), delay_ms: 0 }, forms)
    }

    pub(crate) fn plan(&self) -> &Arc<Mutex<Plan>> {
        &self.plan
    }

    /// Like [`Topology::stream`], but deletes the topic's records as soon as everything made from them is
    /// durable. Nothing else should read the topic.
    #[track_caller]
    pub fn drain<K: Format, V: Format>(&self, topic: &str, formats: (K, V)) -> Stream<Root<K, V>> {
        let stream = self.stream(topic, formats);
        stream.node.plan.lock().nodes[stream.node.id.0].operator = OperatorKind::Drain;
        stream
    }

    /// Describes the topology, as text or JSON.
    pub fn explain(&self) -> Explanation {
        let plan = self.plan.lock();
        Explanation::new(&plan.name, &plan.nodes)
    }

    /// Checks the topology. It is an error if one of its streams has no end.
    pub fn build(self) -> Result<Program, BuildError> {
        let mut plan = self.plan.lock();
        if let OnFault::DeadLetter(topic) = &self.on_fault {
            let node = ProcessorNode::new(OperatorKind::DeadLetters, Some(topic), None, plan.site);
            plan.add(ProcessorNode { name: "dead-letters".to_owned(), ..node });
        }
        plan.check()?;
        if let Some(store) = plan.stores.first().filter(|_| self.is_at_least_once) {
            let ProcessorNode { name, site, .. } = &plan.nodes[store.node.0];
            return Err(BuildError::AtLeastOnce { node: name.clone(), site: *site });
        }
        let has_state = !plan.stores.is_empty();
        let source = |source: &Source| (source.node, TopicName::new(&source.topic));
        let topics: Vec<_> = plan.sources.iter().map(source).collect();
        let ranks = plan::ranks(&plan.nodes, &topics);
        let groups = if has_state {
            plan::groups(&plan.nodes, &topics, &ranks)
        } else {
            // Without state, nothing is lost if each topic has its own tasks.
            let topics: BTreeSet<_> = topics.iter().map(|(_, topic)| topic.clone()).collect();
            topics.into_iter().map(|topic| vec![topic]).collect()
        };
        plan.check_changelogs(&groups)?;
        Ok(Program {
            timing: Timing::of(&plan, &topics, &groups)?,
            index: TopicIndex::new(&plan.nodes, &groups),
            groups,
            ranks,
            has_state,
            partitions: std::mem::take(&mut plan.partitions),
            loops: OnceLock::new(),
            by_key: placement::by_key(&plan.nodes, &plan.stateful_nodes()),
            stores: std::mem::take(&mut plan.stores),
            name: self.new_name.clone().unwrap_or_else(|| plan.name.clone()),
            namespace: plan.name.clone(),
            nodes: std::mem::take(&mut plan.nodes).into(),
            sources: std::mem::take(&mut plan.sources),
            sinks: std::mem::take(&mut plan.sinks),
            output_schemas: std::mem::take(&mut plan.output_schemas),
            on_fault: self.on_fault.clone(),
            limits: self.limits,
            inbox: InboxLimits::DEFAULT,
            view: self.view,
            page_rows: PAGE_ROWS,
            rewrite: plan.rewrite.take(),
            seal: plan.seal.take(),
            on_deleted: plan.on_deleted.take(),
            is_at_least_once: self.is_at_least_once,
            forgotten: self.forgotten.clone(),
        })
    }
}

/// A stream of the records in an internal topic. They are decoded already.
#[track_caller]
pub(crate) fn read_topic<K: Format, V: Format>(
    plan: &Arc<Mutex<Plan>>,
    topic: &str,
    root: Root<K, V>,
) -> Stream<Root<K, V>> {
    read_decoding(plan, topic, root, (None, None))
}

/// A stream of the records in a topic, with the forms to which its keys and values are decoded.
#[track_caller]
pub(crate) fn read_decoding<K: Format, V: Format>(
    plan: &Arc<Mutex<Plan>>,
    topic: &str,
    root: Root<K, V>,
    forms: (Option<Form>, Option<Form>),
) -> Stream<Root<K, V>> {
    let (key, value) = root.formats;
    let formats = Some((K::NAME, V::NAME));
    let node = ProcessorNode::new(OperatorKind::Stream, Some(topic), formats, Site::caller());
    let id = plan.lock().add(node);
    let node = PlanNode { plan: plan.clone(), id };
    node.check_formats(key, value);
    let head = Head::default();
    let stream = node.stream(root, head.clone());
    let expected = Arc::new(OnceLock::<(Side, ReaderVersion)>::new());
    let version = expected.clone();
    let start: StageFactory = Box::new(move |task| {
        let entry = Entry { node: id, key, value };
        let decoder = Decoder::new(forms.0, forms.1, version.get());
        Box::new(SourceStage { entry, decoder, chain: head.start(task), meter: Meter::default() })
    });
    let decoded = DecodedParts { key: forms.0.is_some(), value: forms.1.is_some() };
    plan.lock().sources.push(Source {
        node: id,
        topic: topic.to_owned(),
        decoded,
        expected,
        start,
    });
    stream
}

impl<K: Format, V: Format> Stream<Root<K, V>> {
    /// For SQL: a record fails if its decoded key or value has another version of its schema, and would be
    /// changed by a reader of `version`. Call it once, directly on a source.
    #[doc(hidden)]
    pub fn expecting(self, side: Side, version: Option<ReaderVersion>) -> Self {
        let id = self.node.id;
        if let Some(version) = version
            && let Some(source) = self.node.plan.lock().sources.iter().find(|it| it.node == id)
        {
            source.expected.get_or_init(|| (side, version));
        }
        self
    }
}

/// A store whose keys are those of a topic.
#[derive(Clone, Debug)]
pub(crate) struct SourceTable {
    pub(crate) store: String,
    pub(crate) kind: TableKind,
}

/// What a [`SourceTable`] keeps of each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableKind {
    Latest,
    Versioned,
    /// Only the key. The records go to all partitions of this topic, for a global table.
    Broadcast(String),
}

impl Program {
    /// The topology's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The nodes, indexed by [`ProcessorId`].
    pub fn nodes(&self) -> &[ProcessorNode] {
        &self.nodes
    }

    /// The topics that the program reads.
    pub fn topics(&self) -> BTreeSet<TopicName> {
        self.sources.iter().map(|source| TopicName::new(&source.topic)).collect()
    }

    /// The number of streams and tables that read a topic.
    pub(crate) fn source_count(&self, topic: &TopicName) -> usize {
        self.sources.iter().filter(|source| source.topic == topic.as_str()).count()
    }

    /// The workers that it calls.
    pub fn workers(&self) -> BTreeSet<&str> {
        self.nodes.iter().filter_map(|node| node.worker.as_deref()).collect()
    }

    /// The topics that are read by the same tasks as this one, including itself, in order.
    pub(crate) fn read_with(&self, topic: &TopicName) -> &[TopicName] {
        let group = self.group_of(topic);
        assert!(!group.is_empty(), "it is one of the program's topics");
        group
    }

    /// Like [`Program::read_with`], but empty for a topic that only sinks read.
    pub(crate) fn group_of(&self, topic: &TopicName) -> &[TopicName] {
        self.index.groups.get(topic).map_or(&[], |at| &self.groups[*at])
    }

    /// The number of partitions with which a topic is created, if the program sets it.
    pub(crate) fn partitions_of(&self, topic: &TopicName) -> Option<i32> {
        self.partitions.get(topic.as_str()).copied()
    }

    /// Whether the tasks with this first topic have state by key. Then a new partition would separate keys
    /// from their state.
    pub(crate) fn keeps_by_key(&self, first: &TopicName) -> bool {
        let is_own = |topic: &TopicName| is_repartition(topic);
        let is_by_key = |shape: &String| !schema::is_broadcast(shape) && !schema::is_inbox(shape);
        self.group_of(first).iter().any(is_own) || self.stores_of(first).values().any(is_by_key)
    }

    /// The order of topics for records with equal timestamps, the lowest number first.
    pub(crate) fn rank(&self, topic: &TopicName) -> usize {
        self.ranks.get(topic).copied().unwrap_or_default()
    }

    /// The first topic of each task.
    pub(crate) fn first_topics(&self) -> BTreeSet<TopicName> {
        self.groups.iter().filter_map(|group| group.first().cloned()).collect()
    }

    /// The changelog of the tasks that read a topic.
    pub(crate) fn changelog_of(&self, topic: &TopicName) -> TopicName {
        changelog::name_of(&self.namespace, &self.read_with(topic)[0])
    }

    /// Names each task after the topic that has a changelog already, if one has. So a version that joins or
    /// merges one more topic continues with the state of the version before.
    pub(crate) fn adopt_changelogs(&mut self, exists: impl Fn(&TopicName) -> bool) {
        for group in &mut self.groups {
            let has_log = |topic| exists(&changelog::name_of(&self.namespace, topic));
            if let Some(at) = group.iter().position(has_log) {
                group[..=at].rotate_right(1);
            }
        }
    }

    /// The output topics that its operators name.
    pub(crate) fn outputs(&self) -> Vec<TopicName> {
        let topics = self.topics_in_order();
        let inputs: Vec<_> = topics.into_iter().map(|topic| (topic, Offset::ZERO)).collect();
        self.task(PartitionIndex(0), &inputs).named_outputs()
    }

    /// The topics that the program reads, each after those from which its records come.
    pub(crate) fn topics_in_order(&self) -> Vec<TopicName> {
        let mut seen = BTreeSet::new();
        let topics = self.sources.iter().map(|source| source.topic.as_str());
        topics.filter(|topic| seen.insert(*topic)).map(TopicName::new).collect()
    }

    /// Whether every partition of the topic gets all records that the program writes to it.
    pub(crate) fn is_broadcast(&self, topic: &TopicName) -> bool {
        self.writer_of(topic).is_some_and(|node| node.operator == OperatorKind::Broadcast)
    }

    /// Whether the topic's records are deleted after they have been processed.
    pub(crate) fn is_purged(&self, topic: &TopicName) -> bool {
        let is_drained = |source: &Source| {
            source.topic == topic.as_str()
                && self.nodes[source.node.0].operator == OperatorKind::Drain
        };
        is_repartition(topic) || self.sources.iter().any(is_drained)
    }

    pub(crate) fn is_at_least_once(&self) -> bool {
        self.is_at_least_once
    }

    /// The stores of the tasks with this first topic.
    pub(crate) fn stores_of(&self, first: &TopicName) -> StoreSchemas {
        let mut kept = StoreSchemas::new();
        for Store { node, name, values } in &self.stores {
            let node = &self.nodes[node.0];
            let topic = read_before(&self.nodes, node);
            let is_here = topic.is_some_and(|topic| self.read_with(&topic).first() == Some(first));
            if let Some(values) = values.as_ref().filter(|_| is_here) {
                kept.insert(name.clone(), format!("{} {values}", node.operator));
            }
        }
        kept
    }

    /// The tables that are filled from a topic with its own keys, without any operator in between.
    pub(crate) fn tables_of(&self, topic: &TopicName) -> Vec<SourceTable> {
        let table = |store: &Store| {
            let node = &self.nodes[store.node.0];
            let source = &self.nodes[node.input?.0];
            let kind = match node.operator {
                OperatorKind::Table => TableKind::Latest,
                OperatorKind::VersionedTable => TableKind::Versioned,
                OperatorKind::Broadcast => TableKind::Broadcast(node.topic.clone()?),
                _ => return None,
            };
            let is_direct = source.input.is_none() && source.topic.as_deref()? == topic.as_str();
            let has_other_keys = |it: &Source| Some(it.node) == node.input && it.decoded.key;
            (is_direct && !self.sources.iter().any(has_other_keys))
                .then(|| SourceTable { store: store.name.clone(), kind })
        };
        self.stores.iter().filter_map(table).collect()
    }

    /// The expected stores of these tasks, with what is needed to check them.
    pub(crate) fn expected_stores(&self, first: &TopicName) -> ExpectedStores<'_> {
        let here = self.stores_of(first);
        let all = self.stores.iter().filter(|store| store.values.is_some());
        let elsewhere = all.map(|store| &store.name).filter(|name| !here.contains_key(*name));
        let elsewhere = elsewhere.cloned().collect();
        ExpectedStores { pipeline: &self.name, here, elsewhere, forgotten: &self.forgotten }
    }

    /// The node with this store, and the first topic of its tasks.
    pub(crate) fn store(&self, name: &str) -> Option<(&ProcessorNode, TopicName)> {
        let store = self.stores.iter().find(|store| store.name == name)?;
        let node = &self.nodes[store.node.0];
        Some((node, self.read_with(&read_before(&self.nodes, node)?).first()?.clone()))
    }

    /// The nodes with stores. One with several stores occurs several times.
    pub(crate) fn stateful_nodes(&self) -> impl Iterator<Item = &ProcessorNode> {
        self.stores.iter().filter(|it| it.values.is_some()).map(|it| &self.nodes[it.node.0])
    }

    /// Whether any node has state.
    pub fn has_state(&self) -> bool {
        self.has_state
    }

    /// The first node that reads `topic`.
    pub fn reader_of(&self, topic: &TopicName) -> Option<&ProcessorNode> {
        let source = self.sources.iter().find(|source| source.topic == topic.as_str());
        let sink = self.sinks.iter().find(|sink| sink.topic == *topic);
        let node = source.map(|source| source.node).or(sink.map(|sink| sink.node))?;
        Some(&self.nodes[node.0])
    }

    /// Describes the topology, as text or JSON.
    pub fn explain(&self) -> Explanation {
        Explanation::new(&self.name, &self.nodes)
    }

    /// The task that reads `partition` of each of these topics, starting at the given offsets.
    pub fn task(&self, partition: PartitionIndex, inputs: &[(TopicName, Offset)]) -> StreamTask {
        let mut task = Resources::new(self.nodes.clone());
        task.failures.policy = match &self.on_fault {
            OnFault::Stop => Policy::Stop,
            OnFault::Skip => Policy::Skip,
            OnFault::DeadLetter(topic) => Policy::DeadLetter(task.outputs.open(topic)),
        };
        task.failures.rewrite.clone_from(&self.rewrite);
        task.failures.seal.clone_from(&self.seal);
        task.failures.state_bytes_max = self.limits.task_state_bytes;
        task.failures.counted_in = self.view.map(|_| task.open_failing());
        task.paged.page_rows = self.page_rows;
        task.inboxes.pipeline.clone_from(&self.name);
        task.placement.nodes = self.by_key.clone();
        let mut input = |(at, (topic, position)): (usize, &(TopicName, Offset))| {
            let time = self.input_time(topic);
            let clocks = task.time.clocks.count();
            let readers = self.sources.iter().filter(|source| source.topic == topic.as_str());
            let key = readers.clone().any(|source| source.decoded.key);
            let value = readers.clone().any(|source| source.decoded.value);
            let (tables, others): (Vec<_>, _) = readers.partition(|it| task.sends_rows_of(it.node));
            let readers = tables.iter().chain(&others);
            let stages: Vec<_> = readers.map(|source| (source.start)(&mut task)).collect();
            assert!(!stages.is_empty(), "{topic} is not a source of {}", self.name);
            let source = TopicPartition::new(topic.clone(), partition);
            match time {
                InputTime::Events => {
                    task.time.source = time;
                    task.time.clocks.follow(clocks, at);
                }
                InputTime::LookedUp => task.time.looked_up.push(source.clone()),
                InputTime::Timestamps => {}
            }
            Input::new(source, *position, (stages, tables.len()), time, DecodedParts { key, value })
        };
        let inputs = inputs.iter().enumerate().map(&mut input).collect();
        StreamTask::new(inputs, task)
    }
}

impl std::fmt::Debug for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Program")
            .field("name", &self.name)
            .field("nodes", &self.nodes)
            .field("on_fault", &self.on_fault)
            .finish_non_exhaustive()
    }
}
