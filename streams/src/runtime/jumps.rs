//! Notices when a fraction of records jumps: those in which a field is NULL or has some type, and those that
//! a join drops.
//!
//! Records are compared with all earlier ones in windows of a number of records, not of a time. So a quiet
//! input changes nothing, and costs nothing. All of this is in the memory of one node, and starts again with
//! the pipeline.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::task::fields::{InputField, JsonType};
use crate::task::processor::{Meter, ProcessorNode};

/// The records in a window, at first and at most.
const WINDOW_MIN: u64 = 100;
const WINDOW_MAX: u64 = 100_000;
/// A window is at least this many times as long as the bursts so far.
const WINDOW_BURSTS: u64 = 4;
/// A jump is a rise of the fraction by at least this, and by this many standard errors.
const RISE_MIN: f64 = 0.25;
const STANDARD_ERRORS_MIN: f64 = 7.0;
/// After this time, the new fraction is the usual one.
const REPORTED_FOR: Duration = Duration::from_hours(24);

/// A part of some records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Share {
    /// The records in the part.
    pub part: u64,
    /// All records.
    pub whole: u64,
}

impl Share {
    /// The part, from 0 to 1.
    pub fn ratio(self) -> f64 {
        self.part as f64 / self.whole.max(1) as f64
    }

    fn plus(self, other: Self) -> Self {
        Self { part: self.part + other.part, whole: self.whole + other.whole }
    }

    /// Whether it is far above `usual`, and not by chance: a two-proportion z-test.
    fn exceeds(self, usual: Self) -> bool {
        let rise = self.ratio() - usual.ratio();
        let pooled = self.plus(usual).ratio();
        let variance =
            pooled * (1.0 - pooled) * (1.0 / self.whole as f64 + 1.0 / usual.whole as f64);
        rise >= RISE_MIN && rise >= STANDARD_ERRORS_MIN * variance.sqrt()
    }
}

/// A fraction that has risen sharply within the last day, and has not returned.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Jump {
    /// The fraction before it.
    pub before: Share,
    /// The fraction since.
    pub since: Share,
    /// How long ago it was noticed, in milliseconds.
    pub ago_ms: u64,
}

impl Jump {
    /// The same jump on two nodes.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            before: self.before.plus(other.before),
            since: self.since.plus(other.since),
            ago_ms: self.ago_ms.max(other.ago_ms),
        }
    }
}

/// The values that an operator has found in a field.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FieldStatus {
    /// The field.
    #[serde(flatten)]
    pub field: InputField,
    /// How often it has had each type.
    pub types: BTreeMap<JsonType, u64>,
    /// The types whose fraction has jumped: that of NULL among all values, the others among those that are
    /// not NULL.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jumps: BTreeMap<JsonType, Jump>,
}

impl FieldStatus {
    /// Adds what another node has found.
    pub(crate) fn add(&mut self, other: &Self) {
        for (kind, count) in &other.types {
            *self.types.entry(*kind).or_default() += count;
        }
        for (kind, jump) in &other.jumps {
            self.jumps.entry(*kind).and_modify(|it| *it = it.plus(*jump)).or_insert(*jump);
        }
    }
}

/// The detectors of one operator.
pub(crate) struct Jumps {
    dropped: Option<Detector>,
    /// For each field, one per type.
    fields: Vec<[Detector; JsonType::ALL.len()]>,
}

impl Jumps {
    pub(crate) fn new(node: &ProcessorNode) -> Self {
        Self {
            // The fraction of any other join would jump after every start.
            dropped: node.operator.drops_unmatched_at_once().then(Detector::default),
            fields: vec![Default::default(); node.fields.len()],
        }
    }

    /// Takes the operator's totals.
    pub(crate) fn observe(&mut self, meter: &Meter, now: Instant) {
        if let Some(dropped) = &mut self.dropped {
            dropped.observe(Share { part: meter.dropped, whole: meter.records }, now);
        }
        for (detectors, counts) in self.fields.iter_mut().zip(&meter.fields) {
            let all = counts.total();
            let nulls = counts.of(JsonType::Null);
            for (detector, kind) in detectors.iter_mut().zip(JsonType::ALL) {
                // Fewer NULLs are no change of the type.
                let whole = if kind == JsonType::Null { all } else { all - nulls };
                detector.observe(Share { part: counts.of(kind), whole }, now);
            }
        }
    }

    pub(crate) fn dropped(&self, now: Instant) -> Option<Jump> {
        self.dropped.as_ref()?.jump(now)
    }

    pub(crate) fn fields(
        &self,
        node: &ProcessorNode,
        meter: &Meter,
        now: Instant,
    ) -> Vec<FieldStatus> {
        let status = |(at, field): (usize, &InputField)| {
            let counts = meter.fields.get(at).copied().unwrap_or_default();
            let types = JsonType::ALL.into_iter().map(|kind| (kind, counts.of(kind)));
            let jumps = JsonType::ALL.into_iter().zip(&self.fields[at]);
            FieldStatus {
                field: field.clone(),
                types: types.filter(|(_, count)| *count > 0).collect(),
                jumps: jumps.filter_map(|(kind, it)| Some((kind, it.jump(now)?))).collect(),
            }
        };
        node.fields.iter().enumerate().map(status).collect()
    }
}

/// Follows one fraction.
#[derive(Clone, Default)]
struct Detector {
    /// The totals at the end of the last window.
    compared: Share,
    usual: Share,
    /// The records since a jump, and when it was noticed.
    raised: Option<(Share, Instant)>,
    /// The records of the longest jump that has ended soon.
    burst: u64,
}

impl Detector {
    fn observe(&mut self, total: Share, now: Instant) {
        let length = WINDOW_MIN.max(WINDOW_BURSTS * self.burst);
        let Share { part, whole } = self.compared;
        let window = Share { part: total.part - part, whole: total.whole - whole };
        if window.whole < length {
            return;
        }
        self.compared = total;
        if let Some((since, _)) = self.raised.take_if(|(_, at)| now - *at >= REPORTED_FOR) {
            self.usual = since;
        }
        if self.usual.whole >= length && window.exceeds(self.usual) {
            let (since, _) = self.raised.get_or_insert((Share::default(), now));
            *since = since.plus(window);
            return;
        }
        // Producers and partitions differ, and their records come in batches. Longer windows even that out.
        if let Some((burst, _)) = self.raised.take()
            && WINDOW_BURSTS * burst.whole <= WINDOW_MAX
        {
            self.burst = self.burst.max(burst.whole);
            self.usual = self.usual.plus(burst);
        }
        self.usual = self.usual.plus(window);
    }

    fn jump(&self, now: Instant) -> Option<Jump> {
        let (since, at) = self.raised.filter(|(_, at)| now - *at < REPORTED_FOR)?;
        Some(Jump { before: self.usual, since, ago_ms: (now - at).as_millis() as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mining::random::Random;
    use crate::operator_kind::OperatorKind;
    use crate::task::fields::TypeCounts;
    use crate::task::processor::Site;

    struct Input {
        detector: Detector,
        total: Share,
        now: Instant,
    }

    impl Input {
        fn new() -> Self {
            Self { detector: Detector::default(), total: Share::default(), now: Instant::now() }
        }

        /// Adds equal batches. Returns the jump after them.
        fn batches(&mut self, batches: u64, part: u64, whole: u64) -> Option<Jump> {
            for _ in 0..batches {
                self.total = self.total.plus(Share { part, whole });
                self.detector.observe(self.total, self.now);
            }
            self.detector.jump(self.now)
        }
    }

    #[test]
    fn jump_is_reported_for_a_day_with_or_without_records_and_is_then_usual() {
        let mut input = Input::new();
        assert_eq!(input.batches(100, 0, 1), None);
        assert_eq!(input.batches(99, 1, 1), None);
        let (before, since) = (Share { part: 0, whole: 100 }, Share { part: 100, whole: 100 });
        assert_eq!(input.batches(1, 1, 1), Some(Jump { before, since, ago_ms: 0 }));
        input.now += Duration::from_hours(23);
        assert_eq!(input.batches(0, 0, 0), Some(Jump { before, since, ago_ms: 23 * 3_600_000 }));
        assert_eq!(input.batches(1000, 1000, 1000).map(|jump| jump.before), Some(before));
        input.now += Duration::from_hours(1);
        assert_eq!(input.batches(0, 0, 0), None);
        assert_eq!(input.batches(10, 1000, 1000), None);
    }

    #[test]
    fn long_jump_ends_with_the_first_usual_window_and_the_next_is_noticed_as_fast() {
        let mut input = Input::new();
        for _ in 0..2 {
            assert_eq!(input.batches(1, 0, 100), None);
            assert!(input.batches(1, 100, 100).is_some());
            assert!(input.batches(1, WINDOW_MAX, WINDOW_MAX).is_some());
        }
    }

    #[test]
    fn constant_share_never_jumps_by_chance() {
        let mut random = Random::new(1);
        for percent in [0, 1, 10, 50, 90, 100] {
            let mut input = Input::new();
            for _ in 0..100_000 {
                let part = u64::from(random.next() % 100 < percent);
                assert_eq!(input.batches(1, part, 1), None, "{percent} %");
            }
        }
    }

    #[test]
    fn gradual_rise_is_a_jump() {
        let mut input = Input::new();
        input.batches(1000, 0, 100);
        let first = (0..100).find(|percent| input.batches(5, *percent, 100).is_some());
        assert!(first.is_some_and(|percent| percent < 30), "{first:?}");
    }

    #[test]
    fn producer_that_differs_is_a_jump_only_if_it_has_changed() {
        for (equal_batches, has_changed) in [(0, false), (1000, true)] {
            let mut input = Input::new();
            input.batches(equal_batches, 0, 500);
            for round in 0..100 {
                for part in [0, 500] {
                    let jump = input.batches(1, part, 500);
                    assert!(round < 5 || jump.is_some() == has_changed, "{round}: {jump:?}");
                }
            }
        }
    }

    #[test]
    fn more_nulls_and_another_type_are_jumps_but_fewer_nulls_are_not() {
        use JsonType::{Null, Number, Text};
        let mut node = ProcessorNode::new(OperatorKind::FlatMap, None, None, Site::caller());
        node.fields = vec![InputField { topic: "orders".to_owned(), name: "total".to_owned() }];
        for (before, after, expected) in [
            ([Number, Number], Null, &[Null][..]),
            ([Number, Null], Text, &[Text]),
            ([Number, Null], Number, &[]),
            ([Null, Null], Text, &[]),
        ] {
            let mut jumps = Jumps::new(&node);
            let now = Instant::now();
            let mut meter = Meter { fields: vec![TypeCounts::default()], ..Meter::default() };
            for kind in before.repeat(200).into_iter().chain([after; 200]) {
                meter.fields[0].count(kind);
                jumps.observe(&meter, now);
            }
            let status = jumps.fields(&node, &meter, now).remove(0);
            assert!(status.jumps.keys().eq(expected), "{status:?}");
            assert_eq!(status.types.values().sum::<u64>(), 600);
        }
    }
}
