//! What happens to the records that an operator rejects: they are counted, and dropped or written to a topic.
//!
//! An operator that rejects records has a field [`Rejects`], implements [`Rejecting`], and is returned to the
//! user in a [`Tried`], which becomes a stream when the user has chosen what happens to those records.

use std::borrow::Cow;

use super::{Next, Operator, Then};
use crate::operator_kind::OperatorKind;
use crate::operators::encryption::Keys;
use crate::task::chain::Chain;
use crate::task::processor::TaskContext;
use crate::task::resources::Resources;
use crate::task::resources::outputs::OutputId;
use crate::topology::stream::{End, IsStream, Stream};

/// Why a record is rejected: the record is wrong, not the program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reject(Cow<'static, str>);

impl Reject {
    /// A rejection with this reason, which is written to the record's headers.
    pub fn new(reason: impl Into<Cow<'static, str>>) -> Self {
        Self(reason.into())
    }

    /// The reason.
    pub fn reason(&self) -> &str {
        &self.0
    }
}

/// A stream whose records may be rejected. See [`Stream::try_map`] and [`Stream::timed`].
#[must_use = "handle the rejected records with `rejects_to` or `drop_rejects`"]
#[derive(Debug)]
pub struct Tried<C: Chain, O> {
    pub(super) stream: Stream<C>,
    pub(super) operator: O,
}

/// An operator that may reject records.
pub trait Rejecting: Sized {
    /// The operator's kind in the topology.
    const KIND: OperatorKind;

    fn rejects(&mut self) -> &mut Rejects;

    /// Completes the operator's node, which is the last one of `stream`: with a name or a store.
    #[track_caller]
    fn declare<C: Chain>(&self, stream: Stream<C>) -> Stream<C> {
        stream
    }
}

impl<C: Chain, O: Rejecting + Operator<C::Key, C::Value>> Tried<C, O> {
    /// Encrypts the whole value of each rejected record, with the purpose `record`, because a secret could be
    /// anywhere in it. See [`Keys`]. Keys and headers stay as they are, and so does a value that is already
    /// encrypted with these keys. Late records are encrypted too.
    pub fn seal_rejects(mut self, keys: &Keys) -> Self {
        self.operator.rejects().keys = Some(keys.clone());
        self
    }

    /// Writes the *input* record of each rejected one to `topic`: key, value, timestamp and headers
    /// unchanged, plus headers that say why and where it was rejected, and which record it was.
    #[track_caller]
    pub fn rejects_to(mut self, topic: &str) -> Stream<Then<C, O>> {
        self.operator.rejects().topic = Some(topic.to_owned());
        self.into_stream()
    }

    /// Drops rejected records. They are still counted.
    #[track_caller]
    pub fn drop_rejects(self) -> Stream<Then<C, O>> {
        self.into_stream()
    }

    #[track_caller]
    fn into_stream(mut self) -> Stream<Then<C, O>> {
        let topic = self.operator.rejects().topic.clone();
        let stream = self.stream.then(O::KIND, self.operator.clone());
        stream.node.leaf(OperatorKind::Rejects, topic.as_deref());
        self.operator.declare(stream)
    }

    #[doc(hidden)]
    pub fn to(self, _: &str) -> End
    where
        Self: IsStream,
    {
        unreachable!("nothing implements `IsStream`")
    }
}

/// Where an operator writes the records that it rejects.
#[derive(Clone, Debug, Default)]
pub struct Rejects {
    topic: Option<String>,
    keys: Option<Keys>,
    output: Option<OutputId>,
}

impl Rejects {
    pub(super) fn topic(&self) -> Option<&str> {
        self.topic.as_deref()
    }

    /// Opens the topic. Called by [`Operator::init`].
    pub(super) fn init(&mut self, task: &mut Resources) {
        self.output = self.topic().map(|topic| task.outputs.open(topic));
    }

    /// Rejects the record that is being processed.
    pub(super) fn reject<N>(
        &self,
        reject: &Reject,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) {
        cx.task.trace.note_rejected(reject.reason());
        if self.output.is_none() {
            cx.task.count_at((next.node, OperatorKind::Rejects), &cx.origin);
        }
        self.write((None, OperatorKind::Rejects), reject.reason(), next, cx);
    }

    /// Counts the record that is being processed as rejected, and writes it to `output`, or else to the topic
    /// for rejects. The caller notes the effect in the trace.
    pub(super) fn write<N>(
        &self,
        (output, outlet): (Option<OutputId>, OperatorKind),
        reason: &str,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) {
        next.meter.rejects += 1;
        let Some(output) = output.or(self.output) else { return };
        let value = self.keys.as_ref().zip(cx.origin.value);
        let sealed = value.and_then(|(keys, value)| keys.seal_record(value));
        let sealed = sealed.as_deref().map(str::as_bytes);
        let letter = cx.origin.with(cx.origin.key, sealed.or(cx.origin.value));
        cx.task.write_dead_letter(output, &letter, (next.node, outlet), reason);
    }
}
