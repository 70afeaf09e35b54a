//! Notes what happens to the newest input records of a task, while they are processed.
//!
//! The notes are a ring of fixed-size spans, each with one effect of consecutive offsets. So a record costs a
//! few comparisons per operator and one store, and no closure is ever run again for an explanation. Nothing
//! is durable: a new task starts without notes, so none outlives a step that was lost.
//!
//! Operators need no code for this. One that changes the state has [stored](EffectKind::Stored) the record,
//! and one that returns without any effect has [dropped](EffectKind::Dropped) it. It may name a better cause.
//!
//! **Invariant:** a record has all of its effects or none, and only its own. Timers are not traced.

use std::collections::VecDeque;

use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::BatchHeader;

use super::outcome::{EffectKind, RecordId};
use crate::bugs::{Bug, planted};

/// The most spans, of 32 bytes each.
const SPANS_MAX: usize = if cfg!(test) { 256 } else { 16_384 };
/// The most effects that are noted for one record.
const EFFECTS_MAX: usize = 16;
/// An effect may extend one of this many newest spans: records often have two effects.
const OPEN_SPANS: usize = 2;
/// The spans of one record are at most this far apart.
const RECORD_SPANS_MAX: usize = OPEN_SPANS + EFFECTS_MAX + 3;
/// The most reasons, and the most bytes of each.
const REASONS_MAX: usize = 256;
const REASON_BYTES_MAX: usize = 1000;
/// A reason is compared with this many of the newest ones before it is stored.
const REASONS_COMPARED: usize = 32;
/// The most batches from other tasks whose sequences are remembered.
const BATCHES_MAX: usize = 4096;
/// The partition of an output while the number of partitions of its topic is not known.
pub(super) const UNPLACED: i32 = -1;

/// The effects of a task's newest input records.
#[derive(Default, Debug)]
pub(crate) struct Trace {
    spans: VecDeque<Span>,
    reasons: VecDeque<String>,
    /// The number of reasons that were removed to make room.
    reasons_removed: u64,
    batches: VecDeque<Batch>,
    /// The input and the offset of the newest record.
    record: Option<(u16, i64)>,
    /// That record when the newest batch was noted.
    record_before_batch: Option<(u16, i64)>,
    /// Whether that record is still being processed.
    is_active: bool,
    /// The number of its effects so far.
    effects: usize,
    /// The node of the operator that is running.
    node: Option<u32>,
    /// The size of the state's changes when an operator was last entered or left.
    changed_bytes: usize,
}

/// One effect of `count` records with consecutive offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span {
    first: i64,
    /// For an output, that of the first record: see [`Place`]. Otherwise the number of the reason, if any.
    pub(super) number: u64,
    pub(super) node: u32,
    pub(super) partition: i32,
    pub(super) topic: u16,
    input: u16,
    count: u16,
    pub(super) kind: EffectKind,
}

/// Where an output was written.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Place {
    /// The index among the task's output topics.
    pub(super) topic: u16,
    /// The partition, or [`UNPLACED`].
    pub(super) partition: i32,
    /// How many records the task had written there before.
    pub(super) number: u64,
}

/// A batch that another task has written to an input.
#[derive(Clone, Copy, Debug)]
struct Batch {
    first: RecordId,
    base_offset: Offset,
    records: i32,
    input: u16,
}

/// What is needed to [leave](Trace::leave) an operator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    outer: Option<u32>,
    effects: usize,
}

impl Trace {
    /// Starts an input record. `changed_bytes` is always that of the task's state.
    #[inline]
    pub(super) fn begin(&mut self, input: usize, offset: Offset, changed_bytes: usize) {
        self.record = Some((input as u16, offset.0));
        self.is_active = true;
        self.effects = 0;
        self.node = None;
        self.changed_bytes = changed_bytes;
    }

    /// Ends the record: what follows is the work of timers, or of the task itself.
    #[inline]
    pub(super) fn end(&mut self) {
        self.is_active &= planted(Bug::TimerOutputTraced);
    }

    /// Call before an operator gets a record.
    #[inline]
    pub(super) fn enter(&mut self, node: usize, changed_bytes: usize) -> Scope {
        self.check_state(changed_bytes);
        Scope { outer: self.node.replace(node as u32), effects: self.effects }
    }

    /// Call when that operator has returned.
    #[inline]
    pub(super) fn leave(&mut self, scope: Scope, changed_bytes: usize) {
        self.check_state(changed_bytes);
        if self.effects == scope.effects {
            self.note(EffectKind::Dropped);
        }
        self.node = scope.outer;
    }

    #[inline]
    fn check_state(&mut self, changed_bytes: usize) {
        if changed_bytes != self.changed_bytes {
            self.changed_bytes = changed_bytes;
            self.note(EffectKind::Stored);
        }
    }

    /// Notes what the running operator does with its record.
    #[inline]
    pub(crate) fn note(&mut self, kind: EffectKind) {
        self.add(kind, Place::default());
    }

    /// Notes that the running operator rejects its record.
    pub(crate) fn note_rejected(&mut self, reason: &str) {
        if self.is_active {
            let number = self.number_of(reason);
            self.add(EffectKind::Rejected, Place { number, ..Place::default() });
        }
    }

    /// Notes that the record has failed in `node`, which voids its earlier effects.
    pub(super) fn note_failed(&mut self, node: usize, reason: &str) {
        if self.is_active {
            // A panic is caught at the source, and has left the operators without a return.
            self.node.get_or_insert(node as u32);
            self.effects = 0;
            let number = self.number_of(reason);
            self.add(EffectKind::Failed, Place { number, ..Place::default() });
        }
    }

    /// Notes that the running operator has written a record.
    #[inline]
    pub(super) fn note_written(&mut self, place: Place) {
        self.add(EffectKind::Written, place);
    }

    fn add(&mut self, kind: EffectKind, Place { topic, partition, number }: Place) {
        let (true, Some(node), Some((input, first))) = (self.is_active, self.node, self.record)
        else {
            return;
        };
        let kind = if self.effects == EFFECTS_MAX { EffectKind::More } else { kind };
        self.effects += 1;
        if self.effects > EFFECTS_MAX + 1 {
            return;
        }
        let span = Span { first, number, node, partition, topic, input, count: 1, kind };
        // The order of spans says what a failure has voided, so nothing moves across one.
        let count = self.spans.len();
        for age in 0..OPEN_SPANS.min(count) {
            let open = &mut self.spans[count - 1 - age];
            if kind == EffectKind::Failed || open.kind == EffectKind::Failed {
                break;
            }
            if open.is_continued_by(&span) {
                open.count += 1;
                return;
            }
        }
        if self.spans.len() == SPANS_MAX {
            self.spans.pop_front();
        }
        self.spans.push_back(span);
    }

    /// The number of a reason. A new one reuses the buffer of the oldest.
    fn number_of(&mut self, reason: &str) -> u64 {
        let shown = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        let mut newest = self.reasons.iter().rev().take(REASONS_COMPARED);
        let age = newest.position(|known| known == reason).unwrap_or_else(|| {
            let is_full = self.reasons.len() == REASONS_MAX;
            let mut buffer = self.reasons.pop_front_if(|_| is_full).unwrap_or_default();
            self.reasons_removed += u64::from(is_full);
            buffer.clear();
            buffer.extend([shown, if shown.len() < reason.len() { "…" } else { "" }]);
            self.reasons.push_back(buffer);
            0
        });
        self.reasons_removed + (self.reasons.len() - 1 - age) as u64
    }

    /// The reason with this number, if it is still known.
    pub(super) fn reason(&self, number: u64) -> Option<&str> {
        let at = usize::try_from(number.checked_sub(self.reasons_removed)?).ok()?;
        self.reasons.get(at).map(String::as_str)
    }

    /// Notes a batch from another task, before its records are processed.
    pub(super) fn note_batch(&mut self, input: usize, header: &BatchHeader) {
        // Batches with nothing but watermarks would push out the others.
        if self.record == self.record_before_batch {
            self.batches.pop_back();
        } else if self.batches.len() == BATCHES_MAX {
            self.batches.pop_front();
        }
        self.record_before_batch = self.record;
        self.batches.push_back(Batch {
            first: RecordId::first_in(header),
            base_offset: header.base_offset,
            records: header.record_count,
            input: input as u16,
        });
    }

    /// The offset of a record from another task, if its batch is still known.
    pub(super) fn offset_of(&self, input: usize, id: RecordId) -> Option<Offset> {
        let mut batches = self.batches.iter().rev().filter(|it| usize::from(it.input) == input);
        batches
            .find_map(|it| Some(it.base_offset + i64::from(id.index_from(it.first, it.records)?)))
    }

    /// Replaces the places of the outputs that have waited for a topic's number of partitions.
    pub(super) fn place(&mut self, topic: u16, places: &[Place]) {
        let is_waiting = |span: &&mut Span| span.partition == UNPLACED && span.topic == topic;
        for span in self.spans.iter_mut().filter(is_waiting) {
            if let Some(place) = places.get(span.number as usize) {
                span.partition = place.partition;
                span.number = place.number;
            }
        }
    }

    /// Forgets all records, because offsets will be read again.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The effects of a record, as spans of only that record. Empty unless all of them are known.
    pub(super) fn effects(&self, input: usize, offset: Offset) -> Vec<Span> {
        let mut effects = Vec::new();
        for (at, span) in self.spans.iter().enumerate() {
            let Some(own) = span.of_record(input, offset) else { continue };
            let may_be_partial = self.spans.len() == SPANS_MAX && at < RECORD_SPANS_MAX;
            if may_be_partial && !planted(Bug::PartialTraceBelieved) {
                return Vec::new();
            }
            if own.kind == EffectKind::Failed && !planted(Bug::RolledBackEffectsTraced) {
                effects.clear();
            }
            effects.push(own);
        }
        effects
    }
}

impl Span {
    /// The number of its record at `index`.
    #[inline]
    fn number_at(&self, index: u16) -> u64 {
        self.number + if self.kind == EffectKind::Written { u64::from(index) } else { 0 }
    }

    #[inline]
    fn is_continued_by(&self, next: &Self) -> bool {
        let first = self.first + i64::from(self.count);
        let number = self.number_at(self.count);
        Self { first, number, count: 1, ..*self } == *next
            && self.count < u16::MAX
            && self.partition != UNPLACED
    }

    fn of_record(&self, input: usize, offset: Offset) -> Option<Self> {
        let index = u16::try_from(offset.0.checked_sub(self.first)?).ok()?;
        (usize::from(self.input) == input && index < self.count).then(|| Self {
            first: offset.0,
            number: self.number_at(index),
            count: 1,
            ..*self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(trace: &mut Trace, offset: i64, work: impl FnOnce(&mut Trace)) {
        trace.begin(0, Offset(offset), 0);
        let scope = trace.enter(1, 0);
        work(trace);
        trace.leave(scope, 0);
        trace.end();
    }

    #[test]
    fn records_with_the_same_effects_share_their_spans() {
        let mut trace = Trace::default();
        for offset in 0..100_000 {
            process(&mut trace, offset, |trace| {
                trace.note_rejected("no price");
                trace.note_written(Place { topic: 0, partition: 0, number: offset as u64 + 5 });
            });
        }
        assert_eq!((trace.spans.len(), trace.reasons.len(), size_of::<Span>()), (4, 1, 32));
        let effects = trace.effects(0, Offset(70_000));
        assert_eq!(
            (trace.reason(effects[0].number), effects[1].number),
            (Some("no price"), 70_005)
        );
        assert_eq!(trace.effects(1, Offset(70_000)), []);
    }

    #[test]
    fn record_with_many_outputs_does_not_push_out_the_others() {
        let mut trace = Trace::default();
        process(&mut trace, 0, |_| ());
        process(&mut trace, 1, |trace| {
            (0..10_000).for_each(|number| trace.note_written(Place { number, ..Place::default() }));
        });
        let kinds = |offset| trace.effects(0, Offset(offset)).into_iter().map(|it| it.kind);
        assert!(kinds(0).eq([EffectKind::Dropped]));
        assert!(
            kinds(1).eq([EffectKind::Written; EFFECTS_MAX].into_iter().chain([EffectKind::More]))
        );
    }

    #[test]
    fn old_reason_is_unknown_and_never_that_of_another_record() {
        let mut trace = Trace::default();
        let numbers: Vec<_> = (0..300).map(|at| trace.number_of(&at.to_string())).collect();
        for (at, number) in numbers.into_iter().enumerate() {
            let expected = (at >= 300 - REASONS_MAX).then(|| at.to_string());
            assert_eq!(trace.reason(number), expected.as_deref());
        }
    }
}
