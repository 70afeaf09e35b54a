//! Connects the outputs and the state of a task with its [trace](crate::task::trace).

use vltava_protocol::ids::{Offset, PartitionIndex, TopicPartition};

use super::{OutputId, Outputs};
use crate::repartition::is_repartition;
use crate::task::outcome::{Effect, EffectKind, OutputRecord, RecordId};
use crate::task::processor::ProcessorId;
use crate::task::resources::Resources;
use crate::task::trace::{Place, Scope, Span, UNPLACED};

/// The id that a task's producer gives to its next record for a partition, if it has a producer.
pub(crate) type NextId<'a> = &'a dyn Fn(&TopicPartition) -> Option<RecordId>;

impl Resources {
    /// Starts to trace an input record. Nobody can ask for the traces of a query.
    #[inline]
    pub(crate) fn begin_trace(&mut self, input: usize, offset: Offset) {
        if !self.paged.is_query {
            self.trace.begin(input, offset, self.state.changed_bytes());
        }
    }

    /// Call before an operator gets a record.
    #[inline]
    pub(crate) fn enter(&mut self, node: ProcessorId) -> Scope {
        self.trace.enter(node.0, self.state.changed_bytes())
    }

    /// Call when that operator has returned.
    #[inline]
    pub(crate) fn leave(&mut self, scope: Scope) {
        self.trace.leave(scope, self.state.changed_bytes());
    }

    /// The effects of an input record. Empty if they are not known.
    pub(crate) fn effects(&self, input: usize, offset: Offset, next_id: NextId<'_>) -> Vec<Effect> {
        let mut spans = self.trace.effects(input, offset);
        spans.sort_unstable_by_key(|it| (it.node, it.kind, it.topic, it.partition, it.number));
        spans.dedup();
        // An output that has no partition yet is not written yet.
        if spans.iter().any(|span| span.partition == UNPLACED) {
            return Vec::new();
        }
        let effect = |span: &Span| {
            let has_reason = matches!(span.kind, EffectKind::Rejected | EffectKind::Failed);
            let reason = self.trace.reason(span.number).filter(|_| has_reason).map(str::to_owned);
            let output =
                (span.kind == EffectKind::Written).then(|| self.outputs.output(span, next_id));
            let is_passed =
                output.is_some() && is_repartition(&self.outputs.topics[span.topic as usize].name);
            let kind = if is_passed { EffectKind::Passed } else { span.kind };
            Effect { node: self.nodes[span.node as usize].name.clone(), kind, reason, output }
        };
        spans.iter().map(effect).collect()
    }
}

impl Outputs {
    /// The place of the newest record in a slot.
    #[inline]
    pub(super) fn newest(&self, id: OutputId, at: usize) -> Place {
        let topic = &self.topics[id.0];
        let slot = &topic.slots[at];
        Place {
            topic: id.0 as u16,
            partition: if topic.is_known { at as i32 } else { UNPLACED },
            number: slot.closed_records + slot.builder.record_count() as u64 - 1,
        }
    }

    fn output(&self, span: &Span, next_id: NextId<'_>) -> OutputRecord {
        let topic = &self.topics[span.topic as usize];
        let tp = TopicPartition::new(topic.name.clone(), PartitionIndex(span.partition));
        // The producer has numbered the batches that were taken, and no others.
        let waiting = self.closed.iter().filter(|batch| batch.tp == tp);
        let waiting: u64 = waiting.map(|batch| u64::from(batch.records)).sum();
        let taken = topic.slots[span.partition as usize].closed_records - waiting;
        let age = i32::try_from(taken.saturating_sub(span.number)).ok().filter(|age| *age > 0);
        let id = age.zip(next_id(&tp)).map(|(age, next)| next.before(age));
        OutputRecord { topic: topic.name.to_string(), partition: span.partition, id }
    }
}
