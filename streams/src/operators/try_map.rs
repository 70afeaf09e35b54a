//! Writes a new value for each record, or rejects the record.

use std::borrow::Cow;

use super::{Function, Next, Operator, Then};
use crate::buffer::Buffer;
use crate::format::Format;
use crate::operators::encryption::Keys;
use crate::record::Record;
use crate::task::chain::Chain;
use crate::task::outputs::{OutputId, Outputs};
use crate::task::processor::{Fault, Processor, TaskContext};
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

impl<C: Chain> Stream<C> {
    /// Writes a new value for each record, in the format `value`, or rejects the record. The key stays. Call
    /// [`Tried::rejects_to`] or [`Tried::drop_rejects`] next, to say what happens to rejected records.
    pub fn try_map<V, F>(self, value: V, write: F) -> Tried<C, V, F>
    where
        V: Format,
        F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) -> Result<(), Reject>
            + Function,
    {
        Tried { stream: self, value, write, keys: None }
    }
}

/// A stream whose records may be rejected. See [`Stream::try_map`].
#[must_use = "handle the rejected records with `rejects_to` or `drop_rejects`"]
#[derive(Debug)]
pub struct Tried<C: Chain, V, F> {
    stream: Stream<C>,
    value: V,
    write: F,
    keys: Option<Keys>,
}

impl<C: Chain, V, F> Tried<C, V, F>
where
    V: Format,
    F: for<'a> FnMut(Record<'a, C::Key, C::Value>, &mut Buffer) -> Result<(), Reject> + Function,
{
    /// Encrypts the whole value of each rejected record, with the purpose `record`, because a secret could be
    /// anywhere in it. See [`Keys`]. Keys and headers stay as they are, and so does a value that is already
    /// encrypted with these keys.
    pub fn seal_rejects(self, keys: &Keys) -> Self {
        Self { keys: Some(keys.clone()), ..self }
    }

    /// Writes the *input* record of each rejected one to `topic`: key, value and headers unchanged, plus
    /// headers that say why and where it was rejected, and which record it was.
    #[track_caller]
    pub fn rejects_to(self, topic: &str) -> Stream<Then<C, TryMap<V, F>>> {
        self.finish(Some(topic))
    }

    /// Drops rejected records. They are still counted.
    #[track_caller]
    pub fn drop_rejects(self) -> Stream<Then<C, TryMap<V, F>>> {
        self.finish(None)
    }

    #[track_caller]
    fn finish(self, rejects_topic: Option<&str>) -> Stream<Then<C, TryMap<V, F>>> {
        let Self { stream, value: format, write, keys } = self;
        let (value, topic) = (Buffer::default(), rejects_topic.map(ToOwned::to_owned));
        let operator = TryMap { format, write, value, rejects_topic: topic, rejects: None, keys };
        let stream = stream.then("try_map", operator);
        stream.node.leaf("rejects", rejects_topic);
        stream
    }

    #[doc(hidden)]
    pub fn to(self, _: &str) -> End
    where
        Self: IsStream,
    {
        unreachable!("nothing implements `IsStream`")
    }
}

#[derive(Clone, Debug)]
pub struct TryMap<V, F> {
    format: V,
    write: F,
    value: Buffer,
    rejects_topic: Option<String>,
    rejects: Option<OutputId>,
    keys: Option<Keys>,
}

impl<K: Format, V: Format, V2: Format, F> Operator<K, V> for TryMap<V2, F>
where
    F: for<'a> FnMut(Record<'a, K, V>, &mut Buffer) -> Result<(), Reject> + Function,
{
    type Key = K;
    type Value = V2;

    fn formats(&self, (key, _): (K, V)) -> (K, V2) {
        (key, self.format)
    }

    fn init(&mut self, outputs: &mut Outputs) {
        self.rejects = self.rejects_topic.as_deref().map(|topic| outputs.open(topic));
    }

    #[inline]
    fn process<N: Processor<K, V2>>(
        &mut self,
        record: Record<'_, K, V>,
        next: &mut Next<'_, N>,
        cx: &mut TaskContext<'_>,
    ) -> Result<(), Fault> {
        self.value.clear();
        if let Err(reject) = (self.write)(record, &mut self.value) {
            next.meter.rejects += 1;
            cx.outputs.trace.note_rejected(reject.reason());
            if let Some(output) = self.rejects {
                let value = self.keys.as_ref().zip(cx.origin.value);
                let sealed = value.and_then(|(keys, value)| {
                    let text = String::from_utf8_lossy(value);
                    keys.open(&text).is_none().then(|| keys.seal("record", &text))
                });
                let sealed = sealed.as_deref().map(str::as_bytes);
                let letter = cx.origin.with(cx.origin.key, sealed.or(cx.origin.value));
                cx.outputs.write_dead_letter(output, &letter, next.node, reject.reason());
            }
            return Ok(());
        }
        let bytes = self.value.get();
        let value = self.format.view(bytes).map_err(|malformed| next.fault(malformed))?;
        next.process(record.shorten().with_value(value, bytes), cx)
    }
}
