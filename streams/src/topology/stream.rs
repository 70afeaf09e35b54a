//! A stream of records in a topology that is being defined. Operators are its methods.

use std::fmt::Display;

use crate::format::Format;
use crate::operator_kind::OperatorKind;
use crate::task::chain::{Chain, Factory, Head, Root};
use crate::task::processor::{ProcessorId, ProcessorNode, Site};
use crate::topology::operator::{Operator, Then};
use crate::topology::plan::PlanNode;

/// The output of an operator: records with the formats `C::Key` and `C::Value`. Every operator takes the
/// stream and returns a new one. Each stream must end in a topic.
///
/// Closures get a [`Record`](crate::Record): `record.key`, `record.value`, its timestamp, offset and headers,
/// all borrowed from the log.
#[must_use = "a stream that leads nowhere does not run"]
pub struct Stream<C: Chain> {
    pub(crate) chain: C,
    pub(crate) node: PlanNode,
    pub(crate) head: Head<C::KeyIn, C::ValueIn>,
}

/// A stream whose type contains only its formats, for functions that return one:
///
/// ```
/// use vltava_streams::{BoxedStream, Topology, Utf8, utf8};
///
/// fn words(app: &Topology) -> BoxedStream<Utf8, Utf8> {
///     app.stream("words", (utf8(), utf8())).filter(|word| !word.value.is_empty()).boxed()
/// }
/// ```
pub type BoxedStream<K, V> = Stream<Root<K, V>>;

/// The end of a stream.
#[derive(Debug)]
pub struct End(pub(crate) PlanNode);

/// Makes the compiler explain what is missing if `to` is called too early. Nothing implements it.
#[diagnostic::on_unimplemented(
    message = "this is not a stream yet",
    label = "one more call is needed before `to`",
    note = "after `window`, reduce each window to a value, for example with `count` or `aggregate`",
    note = "after `try_map` or `timed`, say where rejected records go: `rejects_to` or `drop_rejects`"
)]
pub trait IsStream {}

impl End {
    /// The number of partitions of the topic, if the pipeline has to create it.
    ///
    /// # Panics
    /// If the number is not positive.
    #[allow(clippy::must_use_candidate, clippy::return_self_not_must_use)] // An end needs no further use.
    pub fn partitions(self, partitions: i32) -> Self {
        self.0.set_partitions(partitions);
        self
    }

    /// Names the last node. Metrics and [`explain`](crate::Topology::explain) show the name; it
    /// must be unique within the topology.
    #[allow(clippy::must_use_candidate, clippy::return_self_not_must_use)] // An end needs no further use.
    pub fn named(self, name: &str) -> Self {
        self.0.rename(name);
        self
    }

    /// Adds a store with values of these formats to the last node, and names the node after it.
    pub(crate) fn keeping<K: Format, V: Format>(self, store: &str) -> PlanNode {
        self.0.keep(store, Some(V::NAME.to_owned()));
        self.0.rename(store);
        self.0.plan.lock().nodes[self.0.id.0].formats = Some((K::NAME, V::NAME));
        self.0
    }
}

impl<K: Format, V: Format> Stream<Root<K, V>> {
    /// The number of partitions of the source topic, if the pipeline has to create it. It limits how many
    /// tasks can share the work. An existing topic stays as it is. Topics that are joined or merged need the
    /// same number of partitions, so setting it for one of them is enough.
    ///
    /// # Panics
    /// If the number is not positive.
    pub fn partitions(self, partitions: i32) -> Self {
        self.node.set_partitions(partitions);
        self
    }
}

impl<C: Chain> Stream<C> {
    /// Names the last operator. Metrics and [`explain`](crate::Topology::explain) show the name; it
    /// must be unique within the topology.
    pub fn named(self, name: &str) -> Self {
        self.node.rename(name);
        self
    }

    /// The same stream as a [`BoxedStream`]. Records then pass through one more virtual call.
    pub fn boxed(self) -> BoxedStream<C::Key, C::Value> {
        let Self { chain, node, head: begun } = self;
        let root = Root { formats: chain.formats(), delay_ms: chain.delay_ms() };
        let head = Head::default();
        let next = head.clone();
        begun.end(Box::new(move |task| chain.close(next.start(task), task)));
        Stream { chain: root, node, head }
    }

    /// Sets the version of the last operator's state: a number, or a text such as `sum(price)`. State of
    /// another version is never continued: the task stops and asks what to do. Formats and windows are
    /// compared in any case; a change of what a closure computes is only visible through this version.
    ///
    /// # Panics
    /// If the operator has no state.
    pub fn version(self, version: impl Display) -> Self {
        self.node.set_version(&version.to_string());
        self
    }

    /// Adds a store to the last operator, and names the operator after it.
    pub(crate) fn keeping(self, store: &str) -> Self {
        self.keeping_values(store, "")
    }

    /// Like [`Stream::keeping`], for stores whose values depend on a format or a shape.
    pub(crate) fn keeping_values(self, store: &str, values: &str) -> Self {
        // An integer key has other bytes than a text key.
        let key = self.chain.formats().0.shape();
        let key = if key.starts_with("int") { format!(" by {key}") } else { String::new() };
        self.node.keep(store, Some(format!("{values}{key}")));
        self.named(store)
    }

    /// Adds an operator.
    #[track_caller]
    pub(crate) fn then<O>(self, kind: OperatorKind, operator: O) -> Stream<Then<C, O>>
    where
        O: Operator<C::Key, C::Value>,
    {
        let formats = Some((O::Key::NAME, O::Value::NAME));
        let node = self.node.extend(ProcessorNode::new(kind, None, formats, Site::caller()));
        node.open();
        Stream { chain: Then { chain: self.chain, node: node.id, operator }, node, head: self.head }
    }

    /// Adds an operator without an output.
    #[track_caller]
    pub(crate) fn end<O>(self, kind: OperatorKind, topic: Option<&str>, operator: O) -> End
    where
        O: Operator<C::Key, C::Value>,
    {
        let node = self.node.extend(ProcessorNode::new(kind, topic, None, Site::caller()));
        let chain = Then { chain: self.chain, node: node.id, operator };
        self.head.end(Box::new(move |task| chain.close((), task)));
        End(node)
    }

    /// Ends this stream and another one in the same node, where a new stream starts.
    #[track_caller]
    pub(crate) fn unite<D, L, R>(
        self,
        kind: OperatorKind,
        other: Stream<D>,
        (left, right): (L, R),
    ) -> Stream<Root<L::Key, L::Value>>
    where
        D: Chain,
        L: Operator<C::Key, C::Value>,
        R: Operator<D::Key, D::Value, Key = L::Key, Value = L::Value>,
    {
        let formats = Some((L::Key::NAME, L::Value::NAME));
        let node = self.node.extend(ProcessorNode::new(kind, None, formats, Site::caller()));
        node.work_with(&other.node);
        other.node.end();
        let left = Then { chain: self.chain, node: node.id, operator: left };
        let right = Then { chain: other.chain, node: node.id, operator: right };
        let delay_ms = left.delay_ms().max(right.delay_ms());
        let root = Root { formats: left.formats(), delay_ms };
        let head = Head::default();
        // Each has its own chain, because all shared state is in the task.
        let next = head.clone();
        self.head.end(Box::new(move |task| left.close(next.start(task), task)));
        let next = head.clone();
        other.head.end(Box::new(move |task| right.close(next.start(task), task)));
        node.stream(root, head)
    }

    /// Adds a node where other streams start.
    #[track_caller]
    pub(crate) fn split(
        self,
        kind: OperatorKind,
        factory: impl FnOnce(C, ProcessorId) -> Factory<C::KeyIn, C::ValueIn>,
    ) -> PlanNode {
        let formats = Some((C::Key::NAME, C::Value::NAME));
        let node = self.node.extend(ProcessorNode::new(kind, None, formats, Site::caller()));
        self.head.end(factory(self.chain, node.id));
        node
    }
}

impl PlanNode {
    /// Adds a node that only marks the end of a side stream.
    #[track_caller]
    pub(crate) fn leaf(&self, kind: OperatorKind, topic: Option<&str>) -> End {
        End(self.add(ProcessorNode::new(kind, topic, None, Site::caller())))
    }
}

impl<C: Chain> std::fmt::Debug for Stream<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("node", &self.node).finish_non_exhaustive()
    }
}
