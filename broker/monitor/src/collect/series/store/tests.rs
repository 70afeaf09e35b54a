//! Compares the store, and its files, with a model that keeps every value for ever.

use std::collections::HashMap;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_protocol::ids::TopicId;

use super::*;
use crate::collect::series::files::Files;
use crate::collect::series::point::{Kind, Metric, Values};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;
const START_MS: i64 = 20_000 * DAY_MS;
/// A mean and a maximum.
const METRICS: [Metric; 2] = [Metric::RecordsInPerS, Metric::LagRecords];

/// The value of each series in each finest interval, unless it is unknown.
#[derive(Default)]
struct Model(HashMap<(Key, i64), f32>);

impl Model {
    fn value(&self, key: Key, metric: Metric, step_ms: i64, at_ms: i64) -> Option<f32> {
        let part_ms = match step_ms {
            STEP_MS => return self.0.get(&(key, at_ms)).copied(),
            MINUTE_MS => STEP_MS,
            _ => MINUTE_MS,
        };
        let starts = (at_ms..at_ms + step_ms).step_by(part_ms as usize);
        let parts: Vec<_> = starts.filter_map(|it| self.value(key, metric, part_ms, it)).collect();
        let greatest = parts.iter().copied().reduce(f32::max)?;
        let mean = parts.iter().sum::<f32>() / parts.len() as f32;
        Some(if metric == Metric::LagRecords { greatest } else { mean })
    }
}

fn topic(number: usize) -> Key {
    Key::topic(TopicId(uuid::Uuid::from_u128(number as u128)))
}

fn values(value: Option<f32>) -> Values {
    let mut values = Values::UNKNOWN;
    for metric in METRICS {
        values.set(metric, value.map(f64::from));
    }
    values
}

fn read(store: &Store, key: Key, step_ms: i64, start_ms: i64) -> Sample {
    store.read(key, Span { start_ms, step_ms, points: 1 })[0]
}

#[test]
fn store_equals_the_model_over_random_histories() {
    let keys = [topic(1), topic(2), Key::group("mailer")];
    let mut known = 0;
    for seed in 0..4 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut below = |end: i64| (rng.next_u64() % end as u64) as i64;
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::default();
        let mut files = Files::new(dir.path());
        let mut model = Model::default();
        let mut at_ms = START_MS;
        for _ in 0..500 {
            // Pauses from one step to a third of a day.
            let pause = [3_000, 300, 30, 30, 3, 3].get(below(60) as usize).copied();
            at_ms += (1 + pause.map_or(0, &mut below)) * STEP_MS;
            let idle = (below(10) > 0).then_some(0.0);
            let mut rows = Vec::new();
            for key in keys {
                let mut value = idle.filter(|_| key.is(Kind::Topic));
                if below(3) > 0 {
                    value = (below(10) > 0).then(|| below(1_000) as f32);
                    rows.push((key, values(value)));
                }
                model.0.extend(value.map(|value| ((key, at_ms), value)));
            }
            files.save(&store.push(at_ms, Point::new(rows, values(idle))));
            assert!(store.0.iter().zip(TIERS).all(|(it, size)| it.len() as i64 <= size.points));
            if below(50) == 0 {
                store = Store::restore(files.load());
            }
            if below(25) > 0 {
                continue;
            }
            let now_ms = at_ms + STEP_MS + below(STEP_MS);
            let longest_ms = [15 * MINUTE_MS, DAY_MS / 8, 2 * DAY_MS][below(3) as usize];
            let from_ms = now_ms - 1 - below(longest_ms);
            let span = Span::covering(&(from_ms..now_ms), now_ms);
            assert!(span.start_ms <= from_ms.max(now_ms - DAY_MS), "{span:?}");
            assert!(span.start_ms + span.points as i64 * span.step_ms >= now_ms, "{span:?}");
            for (key, metric) in keys.into_iter().flat_map(|key| METRICS.map(|it| (key, it))) {
                let found: Vec<_> = store.read(key, span).iter().map(|it| it.get(metric)).collect();
                let starts = (0..span.points as i64).map(|at| span.start_ms + at * span.step_ms);
                let expected: Vec<_> =
                    starts.map(|at_ms| model.value(key, metric, span.step_ms, at_ms)).collect();
                assert_eq!(found, expected, "seed {seed}: {metric:?} in {span:?}");
                known += found.iter().flatten().count();
            }
        }
    }
    assert!(known > 2_000, "{known}");
}

#[test]
fn series_beyond_the_limit_are_not_kept_instead_of_idle() {
    let topics = (1..=3_000).map(|it| (topic(it), values(Some(it as f32))));
    let groups = (1..=1_000).map(|it| (Key::group(&it.to_string()), values(Some(0.0))));
    let mut store = Store::default();
    let idle = values(Some(0.0));
    store.push(START_MS, Point::new(topics.chain(groups).collect(), idle));
    store.push(START_MS + STEP_MS, Point::new(vec![(topic(1), values(Some(9.0)))], idle));
    // The coarser points are open, and then complete.
    for _ in 0..2 {
        for step_ms in TIERS.map(|it| it.step_ms) {
            let read = |key| read(&store, key, step_ms, START_MS);
            assert!(matches!(read(topic(1)), Sample::NotKept), "{step_ms}");
            assert!(matches!(read(topic(2_000)), Sample::NotKept), "{step_ms}");
            assert_eq!(read(topic(2_001)).get(Metric::LagRecords), Some(2_001.0));
            assert_eq!(read(Key::group("1000")).get(Metric::LagRecords), Some(0.0));
        }
        store.push(START_MS + 10 * MINUTE_MS, Point::new(Vec::new(), Values::UNKNOWN));
    }
    for point in store.0.iter().flat_map(BTreeMap::values) {
        let mut bytes = Vec::new();
        point.encode(&mut bytes);
        assert!(bytes.len() < 81_000, "{}", bytes.len());
    }
}

#[test]
fn clock_that_is_set_back_removes_the_later_points() {
    let mut store = Store::default();
    for (minute, value) in [(0, 1.0), (5, 2.0), (20, 3.0), (1, 4.0)] {
        store.push(START_MS + minute * MINUTE_MS, Point::new(Vec::new(), values(Some(value))));
    }
    let lag = |step_ms, minute: i64| {
        read(&store, topic(1), step_ms, START_MS + minute * MINUTE_MS).get(Metric::LagRecords)
    };
    assert_eq!([0, 1, 5, 20].map(|it| lag(MINUTE_MS, it)), [Some(1.0), Some(4.0), None, None]);
    assert_eq!([0, 20].map(|it| lag(10 * MINUTE_MS, it)), [Some(4.0), None]);
}

#[test]
fn span_of_a_defective_node_is_bounded() {
    let read = |start_ms, step_ms| {
        Store::default().read(topic(1), Span { start_ms, step_ms, points: usize::MAX }).len()
    };
    assert_eq!((read(i64::MAX, 600_000), read(i64::MIN, STEP_MS), read(0, 0)), (150, 96, 0));
}
