//! Random topologies and records: each explanation must equal what a plain loop finds, or be unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::record::Records;

use crate::bugs::{Bug, plant};
use crate::record::split;
use crate::testing::{TestDriver, TestRecord};
use crate::{
    BoxedStream, Effect, EffectKind, OnFault, Outcome, OutputRecord, Reject, Table, Topology, Utf8,
    tumbling, utf8,
};

const SEEDS: u64 = 60;
const RECORDS: i64 = 200;
/// These newest records must always be known.
const RECENT: i64 = 5;
const WINDOW_MS: i64 = 100;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// The keys that have a row in the table.
const ROWS: [&str; 2] = ["a", "c"];

/// An operator. Values are numbers; most operators single out the multiples of their own number.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Filter(u64),
    Reject(u64),
    Panic(u64),
    /// Sends them to the topic `side`.
    Branch(u64),
    /// Emits none, one or two records, the second with the next value.
    Split,
    /// Exchanges keys, so that outputs look like those of other records.
    Regroup,
    Join,
    Sum,
    Dedup,
}

/// A node, what it has done, and the reason or the record that it wrote.
type Seen = (String, EffectKind, String);

fn number(text: &str) -> u64 {
    text.parse().unwrap()
}

fn other_key(key: &str) -> &'static str {
    KEYS[(KEYS.iter().position(|it| *it == key).unwrap() + 1) % KEYS.len()]
}

fn extend(
    stream: BoxedStream<Utf8, Utf8>,
    (step, name): (Step, &str),
    table: &Table<Utf8, Utf8>,
) -> BoxedStream<Utf8, Utf8> {
    let is = |value: &str, of: u64| number(value).is_multiple_of(of);
    match step {
        Step::Filter(of) => stream.filter(move |it| !is(it.value, of)).named(name).boxed(),
        Step::Reject(of) => {
            let tried = stream.try_map(utf8(), move |it, out| {
                out.text(it.value);
                if is(it.value, of) {
                    Err(Reject::new(format!("bad {}", it.value)))
                } else {
                    Ok(())
                }
            });
            tried.drop_rejects().named(name).boxed()
        }
        Step::Panic(of) => {
            let checked = stream.peek(move |it| {
                if is(it.value, of) {
                    // Unlike `panic!`, this prints nothing.
                    std::panic::resume_unwind(Box::new("broken"));
                }
            });
            checked.named(name).boxed()
        }
        Step::Branch(of) => {
            let (side, others) = stream.branch(move |it| is(it.value, of));
            side.to("side").named(name);
            others
        }
        Step::Split => {
            let parts = stream.flat_map((utf8(), utf8()), |it, out| {
                for part in (number(it.value)..).take(number(it.value) as usize % 3) {
                    out.emit(Some(it.key.as_bytes()), Some(part.to_string().as_bytes()));
                }
            });
            parts.named(name).boxed()
        }
        Step::Regroup => stream.group_by(name, utf8(), |it, out| out.text(other_key(it.key))),
        Step::Join => {
            stream.join(table, utf8(), |it, _, out| out.text(it.value)).named(name).boxed()
        }
        Step::Sum => stream
            .aggregate(name, utf8(), |sum, it, out| {
                out.text(&(sum.map_or(0, number) + number(it.value)).to_string());
            })
            .boxed(),
        Step::Dedup => {
            stream.dedup(name, Duration::from_hours(1), |it, out| out.text(it.value)).boxed()
        }
    }
}

/// The plain loop.
#[derive(Clone, Default)]
struct Model {
    steps: Vec<Step>,
    has_window: bool,
    time: i64,
    sums: BTreeMap<(usize, &'static str), u64>,
    ids: BTreeSet<(usize, u64)>,
}

/// A record on its way: the index of its next step, its key and its value.
type Moving = (usize, &'static str, u64);

impl Model {
    /// The effects of a record in its task, followed by those in later tasks.
    fn process(&mut self, record: Moving, at: i64) -> Vec<Seen> {
        let before = self.clone();
        let mut seen = Vec::new();
        let mut passed = Vec::new();
        if let Err(node) = self.run(record, at, &mut seen, &mut passed) {
            *self = before;
            let letter = format!("dead {} {}", record.1, record.2);
            let failed = (node.clone(), EffectKind::Failed, "panic: broken".to_owned());
            return vec![failed, (node, EffectKind::Written, letter)];
        }
        seen.extend(passed.into_iter().flat_map(|record| self.process(record, at)));
        seen
    }

    fn run(
        &mut self,
        (index, key, mut value): Moving,
        at: i64,
        seen: &mut Vec<Seen>,
        passed: &mut Vec<Moving>,
    ) -> Result<(), String> {
        let name = format!("s{index}");
        let mut note = |kind, text: String| seen.push((name.clone(), kind, text));
        match self.steps.get(index).copied() {
            None if !self.has_window => note(EffectKind::Written, format!("out {key} {value}")),
            None if (at / WINDOW_MS + 1) * WINDOW_MS <= self.time => {
                note(EffectKind::Late, String::new());
            }
            None => note(EffectKind::Stored, String::new()),
            Some(Step::Filter(of)) if value % of == 0 => note(EffectKind::Dropped, String::new()),
            Some(Step::Reject(of)) if value % of == 0 => {
                note(EffectKind::Rejected, format!("bad {value}"));
            }
            Some(Step::Panic(of)) if value % of == 0 => return Err(name),
            Some(Step::Branch(of)) if value % of == 0 => {
                note(EffectKind::Written, format!("side {key} {value}"));
            }
            Some(Step::Split) if value % 3 == 0 => note(EffectKind::Dropped, String::new()),
            Some(Step::Split) => {
                for part in value..value + value % 3 {
                    self.run((index + 1, key, part), at, seen, passed)?;
                }
            }
            Some(Step::Regroup) => {
                seen.push((String::new(), EffectKind::Passed, String::new()));
                passed.push((index + 1, other_key(key), value));
            }
            Some(Step::Join) if !ROWS.contains(&key) => note(EffectKind::NoMatch, String::new()),
            Some(Step::Dedup) if !self.ids.insert((index, value)) => {
                note(EffectKind::Dropped, String::new());
            }
            Some(step) => {
                if matches!(step, Step::Sum | Step::Dedup) {
                    note(EffectKind::Stored, String::new());
                }
                if step == Step::Sum {
                    let sum = self.sums.entry((index, key)).or_default();
                    *sum += value;
                    value = *sum;
                }
                self.run((index + 1, key, value), at, seen, passed)?;
            }
        }
        Ok(())
    }
}

fn random_model(random: &mut ChaCha8Rng) -> Model {
    let mut model = Model { has_window: random.random_ratio(1, 3), ..Model::default() };
    for _ in 0..random.random_range(1..6) {
        let of = random.random_range(3..8);
        let by_value = [Step::Filter(of), Step::Reject(of), Step::Panic(of), Step::Branch(of)];
        let others = [Step::Split, Step::Regroup, Step::Join, Step::Sum, Step::Dedup];
        let step = [&by_value[..], &others].concat()[random.random_range(0..9)];
        // The loop has one time for all tasks, and no limit on the effects of a record.
        let is_excluded = match step {
            Step::Regroup => model.has_window || model.steps.contains(&step),
            _ => step == Step::Split && model.steps.contains(&step),
        };
        model.steps.extend((!is_excluded).then_some(step));
    }
    model
}

fn driver_of(model: &Model) -> TestDriver {
    let app = Topology::new("why").on_fault(OnFault::DeadLetter("dead".to_owned()));
    let table = app.table("rows", (utf8(), utf8()));
    let mut stream = app.stream("in", (utf8(), utf8()));
    for (index, step) in model.steps.iter().enumerate() {
        stream = extend(stream, (*step, &format!("s{index}")), &table);
    }
    let last = format!("s{}", model.steps.len());
    if model.has_window {
        stream.window(tumbling(Duration::from_millis(WINDOW_MS as u64))).count(&last).to("out");
    } else {
        stream.to("out").named(&last);
    }
    let mut driver = TestDriver::new(app.build().unwrap()).partitions("out", 3);
    for key in ROWS {
        driver.send("rows", TestRecord::new(key, "row"));
    }
    driver
}

/// The topic, the key and the value of the record that has an output's id.
fn written(driver: &TestDriver, output: &OutputRecord) -> Option<String> {
    let (batches, _) =
        &driver.runner.topics[&TopicName::new(&output.topic)].partitions[output.partition as usize];
    batches.iter().find_map(|batch| {
        let (header, payload) = split(batch).unwrap();
        let index = output.id?.offset_in(&header)? - header.base_offset.0;
        let record = Records::new(payload, header.record_count).nth(index as usize)?.unwrap();
        let text = |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap()).into_owned();
        Some(format!("{} {} {}", output.topic, text(record.key), text(record.value)))
    })
}

/// Returns the kinds of effects that were compared.
fn check(seed: u64) -> Result<BTreeSet<EffectKind>, String> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut model = random_model(&mut random);
    let mut driver = driver_of(&model);
    let mut expected = Vec::new();
    for offset in 0..RECORDS {
        let (key, value) = (KEYS[random.random_range(0..KEYS.len())], random.random_range(1..60));
        // Many records have the same key and timestamp.
        let at = (offset / 10 + random.random_range(0..3)) * WINDOW_MS / 2;
        model.time = model.time.max(at);
        expected.push(BTreeSet::from_iter(model.process((0, key, value), at)));
        let record = TestRecord::new(key, value.to_string()).at(Timestamp(at));
        driver.send("in", record.to_partition(PartitionIndex(0)));
    }
    assert_eq!(driver.why("in", 0, RECORDS), Outcome::NotRead);
    let seen = |Effect { node, kind, reason, output }| match (kind, output) {
        (EffectKind::Passed, _) => (String::new(), kind, String::new()),
        (_, Some(output)) => (node, kind, written(&driver, &output).unwrap_or_default()),
        (_, None) => (node, kind, reason.unwrap_or_default()),
    };
    let mut kinds = BTreeSet::new();
    for (offset, expected) in (0..).zip(expected) {
        let found = match driver.why("in", 0, offset) {
            Outcome::Processed(effects) => effects.into_iter().map(seen).collect(),
            Outcome::Unknown if offset < RECORDS - RECENT => continue,
            Outcome::Unknown | Outcome::NotRead => BTreeSet::new(),
        };
        if found != expected {
            let steps = &model.steps;
            return Err(format!(
                "seed {seed}, {steps:?}, offset {offset}: {found:?}, not {expected:?}"
            ));
        }
        kinds.extend(found.iter().map(|(_, kind, _)| *kind));
    }
    driver.fail_over();
    assert_eq!(driver.why("in", 0, RECORDS - 1), Outcome::Unknown);
    Ok(kinds)
}

#[test]
fn effects_of_random_records_equal_those_of_a_plain_loop() {
    let kinds: BTreeSet<_> = (0..SEEDS).flat_map(|seed| check(seed).unwrap()).collect();
    assert_eq!(kinds.len(), 8, "all but `More`: {kinds:?}");
}

#[test]
fn planted_bugs_of_the_trace_are_caught() {
    for bug in [Bug::TimerOutputTraced, Bug::PartialTraceBelieved, Bug::RolledBackEffectsTraced] {
        plant(Some(bug));
        let is_caught = (0..5 * SEEDS).any(|seed| check(seed).is_err());
        plant(None);
        assert!(is_caught, "{bug:?}");
    }
}

#[test]
fn event_time_names_late_and_rejected_records() {
    let app = Topology::new("why");
    app.stream("in", (utf8(), utf8()))
        .timed("at", Duration::ZERO, |it| {
            it.value.parse().map(Timestamp).map_err(|_| Reject::new("no time"))
        })
        .drop_rejects()
        .to("out");
    let mut driver = TestDriver::new(app.build().unwrap());
    for (offset, value, kind, reason) in [
        (0, "50", EffectKind::Written, None),
        (1, "49", EffectKind::Late, None),
        (2, "soon", EffectKind::Rejected, Some("no time")),
    ] {
        driver.send("in", TestRecord::new("a", value));
        let Outcome::Processed(effects) = driver.why("in", 0, offset) else { panic!("{value}") };
        assert!(
            effects.iter().map(|it| (it.kind, it.reason.as_deref())).eq([(kind, reason)]),
            "{effects:?}"
        );
    }
    assert_eq!(driver.meters()[1].late, 1);
}
