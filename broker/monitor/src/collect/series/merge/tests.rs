//! Records a simulated cluster whose leaders move and whose nodes fail, and compares that with what was
//! written.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_protocol::ids::TopicId;

use super::*;
use crate::collect::series::reading::{GroupReading, Slices};

const NODES: usize = 3;
/// Each has two partitions.
const TOPICS: usize = 3;

#[derive(Default)]
struct SimulatedNode {
    is_down: bool,
    /// It runs, but does not respond.
    is_silent: bool,
    clock_ahead_ms: i64,
    counts: HashMap<Key, Counts>,
    slices: Slices,
}

impl SimulatedNode {
    fn count(&mut self, now_ms: i64) {
        self.slices.push(now_ms + self.clock_ahead_ms, std::mem::take(&mut self.counts));
    }
}

fn topic(number: usize) -> Key {
    Key::topic(TopicId(uuid::Uuid::from_u128(number as u128)))
}

fn ask(nodes: &mut [SimulatedNode], leaders: &[usize], marks: &[(i32, i64)], now_ms: i64) -> Round {
    let mut round = Round::default();
    for (node, state) in (0..).zip(nodes) {
        if state.is_down || state.is_silent {
            round.missing.push(node);
            continue;
        }
        state.count(now_ms);
        let mark = marks.iter().find(|(id, _)| *id == node);
        let traffic = mark.and_then(|(_, mark_ms)| state.slices.since(*mark_ms));
        let mark_ms = state.slices.end_ms().unwrap();
        round.readings.push(Reading { node, mark_ms, traffic, ..Reading::default() });
    }
    let unled = leaders.iter().enumerate().filter(|(_, it)| round.missing.contains(&(**it as i32)));
    round.unled = unled.map(|(partition, _)| topic(partition / 2)).collect();
    round
}

#[test]
fn rate_is_exact_or_unknown_while_leaders_move_and_nodes_fail() {
    let (mut known_without_a_node, mut unknown) = (0, 0);
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut below = |end: usize| rng.next_u32() as usize % end;
        let mut nodes: [SimulatedNode; NODES] = Default::default();
        let mut leaders = [0; 2 * TOPICS];
        let mut merger = Merger::default();
        let mut healthy_rounds = 0;
        for start in (0..600_i64).step_by(10) {
            let mut written = [0; TOPICS];
            let fault_at = start + below(30) as i64;
            for second in start..start + 10 {
                let node = &mut nodes[1 + below(NODES - 1)];
                if second == fault_at {
                    healthy_rounds = 0;
                    let clock_ahead_ms = below(99_999) as i64;
                    let restarted = SimulatedNode { clock_ahead_ms, ..SimulatedNode::default() };
                    match below(3) {
                        _ if node.is_silent => node.is_silent = false,
                        1 if !node.is_down => node.is_down = true,
                        2 if !node.is_down => node.is_silent = true,
                        _ => *node = restarted,
                    }
                }
                // The recorder of another node asks at another time.
                if second > start && below(4) == 0 {
                    node.count(second * 1_000);
                }
                let (partition, to) = (below(leaders.len()), below(NODES));
                if !nodes[to].is_down && !nodes[to].is_silent {
                    leaders[partition] = to;
                }
                for (partition, leader) in leaders.iter().enumerate() {
                    let records = if nodes[*leader].is_down { 0 } else { below(100) as u64 };
                    nodes[*leader].counts.entry(topic(partition / 2)).or_default().0[0] += records;
                    written[partition / 2] += records;
                }
            }
            let round = ask(&mut nodes, &leaders, &merger.marks(), (start + 10) * 1_000);
            healthy_rounds = if round.missing.is_empty() { healthy_rounds + 1 } else { 0 };
            let point = merger.merge(&round);
            for (number, records) in written.into_iter().enumerate() {
                if let Some(per_s) = point.get(topic(number)).get(Metric::RecordsInPerS) {
                    assert_eq!((per_s * 10.0).round() as u64, records, "seed {seed} at {start}");
                    known_without_a_node += usize::from(!round.missing.is_empty());
                } else {
                    assert!(healthy_rounds < 2, "seed {seed} at {start}");
                    unknown += 1;
                }
            }
        }
    }
    assert!(known_without_a_node > 500 && unknown > 500, "{known_without_a_node}, {unknown}");
}

#[test]
fn lag_needs_all_coordinators_and_counts_a_moving_group_once() {
    let mailer = Key::group("mailer");
    let coordinator = |shard, lag: Option<i64>| {
        let mut values = Values::UNKNOWN;
        values.set(Metric::LagRecords, Some(40.0));
        let (groups, lags) = (vec![(mailer, values)], vec![(topic(0), lag)]);
        Reading { groups: GroupReading { shards: vec![shard], groups, lags }, ..Reading::default() }
    };
    for (readings, expected) in [
        ([coordinator(0, Some(40)), coordinator(1, Some(7))], [Some(40.0), Some(40.0), Some(0.0)]),
        ([coordinator(0, Some(40)), coordinator(1, None)], [Some(40.0), None, Some(0.0)]),
        ([coordinator(0, Some(40)), coordinator(0, Some(40))], [Some(40.0), None, None]),
    ] {
        let round = Round { readings: readings.into(), shards: 2, ..Round::default() };
        let point = Merger::default().merge(&round);
        let lags = [mailer, topic(0), topic(1)].map(|key| point.get(key).get(Metric::LagRecords));
        assert_eq!(lags, expected);
    }
}

#[test]
fn pipeline_lag_needs_all_tasks_and_counts_a_moving_one_once() {
    let shop = Key::pipeline("shop");
    for (first, second, expected) in [
        ([Some((5, 100)), None], [None, Some((7, 30))], [Some(12.0), Some(100.0)]),
        ([Some((5, 100)), Some((9, 400))], [None, Some((7, 30))], [Some(12.0), Some(100.0)]),
        ([Some((5, 100)), None], [None, None], [None, None]),
    ] {
        let readings = [first, second].map(|tasks| Reading {
            pipelines: vec![(shop, (0..).zip(tasks).collect())],
            ..Reading::default()
        });
        let point =
            Merger::default().merge(&Round { readings: readings.into(), ..Round::default() });
        assert_eq!([Metric::LagRecords, Metric::LagMs].map(|it| point.get(shop).get(it)), expected);
    }
}
