//! The tasks that write to a task's inputs: checks whether idle writers are still idle. A writer that has
//! reported itself as idle may have new input since, and be slow or without a leader. Then time waits for it.
//! The same holds if that input is still in an earlier task.

use std::collections::BTreeMap;

use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};

use super::execution::Execution;
use crate::bugs::{Bug, planted};
use crate::repartition::{RepartitionInput, is_repartition};
use crate::runtime::inputs::writer_count;
use crate::runtime::reader::{ReadContext, Reader};
use crate::runtime::shared::Shared;
use crate::runtime::waits::{Cause, WaitReason};

/// The end of a partition that may have more records.
const UNSURE: Offset = Offset(i64::MAX);

/// Watches what the writers of a task read.
#[derive(Default)]
pub(super) struct Writers {
    /// For each repartition input and each of its writers: the user partitions that the writer reads.
    sources: Vec<Vec<Vec<Source>>>,
    /// For each repartition input: its [`upstream_partitions`].
    upstream: Vec<Vec<(Source, i64)>>,
    /// Topics have not changed since these were opened.
    is_valid: bool,
}

struct Source {
    tp: TopicPartition,
    /// `None` if the partition does not exist.
    reader: Option<Reader>,
}

/// The topics that the writers of a repartition topic read.
fn topics_before<'p>(pipeline: &'p Shared, topic: &TopicName) -> &'p [TopicName] {
    let program = pipeline.program();
    program.written_from(topic).map_or(&[], |from| program.read_with(&from))
}

/// Like [`topics_before`], without the tables that are only looked up.
fn streams_before(pipeline: &Shared, topic: &TopicName) -> Vec<TopicName> {
    let topics = topics_before(pipeline, topic).iter();
    topics.filter(|topic| !pipeline.program().is_looked_up(topic)).cloned().collect()
}

/// The user partitions that reach a writer of `input` through other tasks, each with the number of its paths.
/// The sum of offsets in the writer's watermarks includes a partition once for each path.
fn upstream_partitions(
    pipeline: &Shared,
    input: &RepartitionInput,
) -> BTreeMap<TopicPartition, i64> {
    let mut partitions = BTreeMap::<TopicPartition, i64>::new();
    let topics = streams_before(pipeline, &input.source.topic).into_iter().filter(is_repartition);
    let mut level: BTreeMap<TopicName, i64> = topics.map(|topic| (topic, 1)).collect();
    while !level.is_empty() {
        for (topic, paths) in std::mem::take(&mut level) {
            let writers = writer_count(pipeline, &topic);
            for before in streams_before(pipeline, &topic) {
                for task in (0..writers).map(PartitionIndex) {
                    let sum = if is_repartition(&before) {
                        level.entry(before.clone()).or_default()
                    } else {
                        partitions.entry(TopicPartition::new(before.clone(), task)).or_default()
                    };
                    *sum = sum.wrapping_add(paths);
                }
            }
        }
    }
    partitions
}

/// See [`RepartitionInput::upstream_end`]. `read` is the greatest such sum that an idle writer has reported.
fn upstream_end(sources: &mut [(Source, i64)], read: Option<i64>, cx: &ReadContext) -> Option<i64> {
    let known = sources.iter().map(|(source, paths)| source.known_end().0.wrapping_mul(*paths));
    let is_behind = |read: i64| read.wrapping_sub(known.fold(0, i64::wrapping_add)) < 0;
    let mut readers = sources.iter().filter_map(|(source, _)| source.reader.as_ref());
    if readers.any(Reader::is_remote) && read.is_some_and(is_behind) {
        // The writers may stay behind for a long time, and following the ends costs a request per append.
        for (source, _) in sources {
            source.sample(cx);
        }
        return None;
    }
    let mut sum = 0_i64;
    let mut is_known = true;
    for (source, paths) in sources {
        let end = source.follow_end(read.is_some(), cx);
        is_known &= end != UNSURE;
        sum = sum.wrapping_add(end.0.wrapping_mul(*paths));
    }
    is_known.then_some(sum)
}

impl Writers {
    /// Call this when topics have changed.
    pub(super) fn invalidate(&mut self) {
        self.is_valid = false;
    }

    /// Cancels all reads from other nodes.
    pub(super) fn cancel(&mut self) {
        *self = Self::default();
    }

    /// Opens the partitions. Reads in progress are kept: without them, time would stop at each change of an
    /// unrelated topic.
    fn open(&mut self, pipeline: &Shared, inputs: &[RepartitionInput]) {
        self.sources.resize_with(inputs.len(), Vec::new);
        for (input, tasks) in inputs.iter().zip(&mut self.sources) {
            let topics = streams_before(pipeline, &input.source.topic);
            tasks.resize_with(input.writers as usize, Vec::new);
            for (sources, task) in tasks.iter_mut().zip(0..) {
                let mut known = std::mem::take(sources).into_iter();
                for topic in topics.iter().filter(|topic| !is_repartition(topic)) {
                    let tp = TopicPartition::new(topic.clone(), PartitionIndex(task));
                    sources.push(Source::open(pipeline, tp, known.next()));
                }
            }
        }
        self.upstream.resize_with(inputs.len(), Vec::new);
        for (input, sources) in inputs.iter().zip(&mut self.upstream) {
            let mut known = std::mem::take(sources).into_iter().map(|(source, _)| source);
            for (tp, paths) in upstream_partitions(pipeline, input) {
                sources.push((Source::open(pipeline, tp, known.next()), paths));
            }
        }
        self.is_valid = true;
    }

    /// Looks up how much the writers still have to read, and applies their watermarks. Call this before
    /// applying watermarks that were just read or replayed, so that the ends are at least as new as these.
    pub(super) fn update(&mut self, cx: &mut Execution) {
        let (inputs, rows) = cx.task.repartition_inputs();
        if inputs.is_empty() {
            return;
        }
        if planted(Bug::NewInputOfIdleWriterIgnored) {
            return cx.task.apply_watermarks();
        }
        if !self.is_valid {
            self.open(&cx.pipeline, inputs);
        }
        let reads = cx.inputs.context();
        for (input, tasks) in inputs.iter_mut().zip(&mut self.sources) {
            let ends = |(sources, task): (&mut Vec<Source>, i32)| {
                let idle_at =
                    |at: usize| input.progress_of(rows, task)?.1.idle?.positions.get(at).copied();
                let sources = sources.iter_mut().enumerate();
                sources.map(|(at, source)| source.end(|| idle_at(at), reads)).collect()
            };
            input.ends = tasks.iter_mut().zip(0..).map(ends).collect();
        }
        for (input, sources) in inputs.iter_mut().zip(&mut self.upstream) {
            let writers = (0..input.writers).filter_map(|task| input.progress_of(rows, task));
            let idle = writers.filter(|(_, progress)| progress.idle.is_some());
            let read = idle.map(|(_, progress)| progress.upstream.1);
            let read = if sources.is_empty() { None } else { read.max() };
            input.upstream_end = upstream_end(sources, read, reads);
        }
        cx.task.apply_watermarks();
    }

    /// The writer that holds back time in the first input that `is_awaited`.
    pub(super) fn slowest(
        &self,
        cx: &mut Execution,
        is_awaited: impl Fn(&TopicPartition) -> bool,
    ) -> Option<Cause> {
        let (inputs, rows) = cx.task.repartition_inputs();
        let mut inputs = inputs.iter().zip(&self.sources).zip(&self.upstream);
        inputs.find_map(|((input, tasks), upstream)| {
            let (task, read) = input.slowest_writer(rows).filter(|_| is_awaited(&input.source))?;
            let topic = topics_before(&cx.pipeline, &input.source.topic).first()?;
            let tp = TopicPartition::new(topic.clone(), PartitionIndex(task));
            let upstream = upstream.iter().map(|(source, _)| source);
            let cause = tasks.get(task as usize)?.iter().chain(upstream).find_map(Source::cause);
            Some(cause.unwrap_or_else(|| Cause::new(WaitReason::Writer, &tp, read)))
        })
    }
}

/// Whether to check again later, because no waker is called when the contact to a leader returns, or when the
/// end of an upstream partition changes.
pub(super) fn is_unsure_of_writers(cx: &mut Execution) -> bool {
    cx.task.repartition_inputs().0.iter().any(|input| {
        input.upstream_end != Some(0) || input.ends.iter().flatten().any(|end| *end == UNSURE)
    })
}

impl Source {
    /// Keeps the reader of `known` if that is the same partition.
    fn open(pipeline: &Shared, tp: TopicPartition, known: Option<Self>) -> Self {
        let known = known.filter(|source| source.tp == tp).and_then(|source| source.reader);
        let reader = pipeline.access().open(&tp).map(|access| {
            let is_same = |it: &Reader| it.access().topic_id() == access.topic_id();
            known.filter(is_same).unwrap_or_else(|| Reader::new(access))
        });
        Self { tp, reader }
    }

    /// Like [`Self::end`], without a position of a writer. If `is_needed`, a leader on another node is asked
    /// to confirm the end that it has last reported.
    fn follow_end(&mut self, is_needed: bool, cx: &ReadContext) -> Offset {
        if !is_needed {
            return self.end(|| None, cx);
        }
        let asked = self.known_end();
        let end = self.end(|| Some(asked), cx);
        let reported = self.known_end();
        if reported == asked { end } else { self.end(|| Some(reported), cx) }
    }

    /// Asks a leader on another node for the end, about once a second at most.
    fn sample(&mut self, cx: &ReadContext) {
        let end = self.known_end();
        if let Some(reader) = &mut self.reader
            && reader.local_view(cx).is_none()
        {
            reader.sample(end, cx);
        }
    }

    /// The last end that this node has learned, which may be out of date.
    fn known_end(&self) -> Offset {
        self.reader.as_ref().map_or(Offset::ZERO, |reader| reader.view().high_watermark)
    }

    /// The end of the partition, as far as this node knows. A leader on another node is asked only whether
    /// there is anything after the position at which the writer has reported itself as idle.
    fn end(&mut self, idle_at: impl FnOnce() -> Option<Offset>, cx: &ReadContext) -> Offset {
        let Some(reader) = &mut self.reader else { return Offset::ZERO };
        let view = reader.local_view(cx).unwrap_or_else(|| {
            match idle_at() {
                Some(position) => reader.probe(position, cx),
                None => reader.cancel(),
            }
            reader.view()
        });
        match () {
            () if reader.is_remote() && planted(Bug::RemoteWriterNotSeen) => Offset::ZERO,
            () if view.is_current() => view.high_watermark,
            () => UNSURE,
        }
    }

    /// Why the writer cannot count as idle, if this partition is the reason.
    fn cause(&self) -> Option<Cause> {
        let reader = self.reader.as_ref()?;
        let view = reader.view();
        let error = reader.response().and_then(Result::err);
        let error = error.map(|error| Cause::new(error.into(), &self.tp, view.high_watermark.0));
        error.or_else(|| Cause::transaction(&self.tp, &view, view.high_watermark))
    }
}
