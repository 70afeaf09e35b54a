//! A model of users, tasks and waits, in which the decisions of this module run with random delays.
//!
//! ```text
//! topic 0 ─> statement 0, with two levels ─> topic 2 ─> statement 1 ─> topic 3 ─> statement 2 ─> topic 4
//!    └────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Each task copies its records. So a record of topic 0 has had all its effects once topic 4 has it twice.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tokio::time::Instant;
use vltava_metadata::statements::Fence;
use vltava_node::peers::messages::PartitionId;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};
use vltava_streams::weighted::plant;

use super::commits::{OwnCommits, Unconfirmed};
use super::graph::Member;
use super::requests::End;
use super::round::{Group, Layout, Outcome, Round, Step, TaskState};
use super::waits::{Moment, Need, Waits};

const PARTITIONS: usize = 2;
const USERS: [&str; 4] = ["ada", "bob", "eve", "joe"];
/// The statement, the inputs and the output of each group of tasks.
const GROUPS: [(usize, &[usize], usize); 4] =
    [(0, &[0], 1), (0, &[1], 2), (1, &[2], 3), (2, &[3, 0], 4)];
const VIEW: usize = 4;
/// The steps in which readers arrive.
const STEPS: usize = 4000;
/// The changelog of a group has its index plus this number.
const CHANGELOGS: usize = 10;

fn id(topic: usize) -> TopicId {
    format!("{topic:A>21}A").parse().unwrap()
}

fn locate((topic, partition): PartitionId) -> (usize, usize) {
    ((0..20).find(|it| id(*it) == topic).unwrap(), partition.0 as usize)
}

fn statements() -> Vec<Member> {
    let member =
        |writers| Member { fence: Fence { name: String::new(), revision: Offset::ZERO }, writers };
    [vec![], vec![0], vec![1]].map(member).into()
}

fn layouts(skipping: Option<usize>) -> Vec<Layout> {
    let layout = |statement| {
        let groups = GROUPS.iter().enumerate().filter(|(_, it)| it.0 == statement);
        let levels = groups.map(|(at, (_, inputs, _))| {
            let inputs = inputs.iter().map(|it| (id(*it), PARTITIONS as i32)).collect();
            vec![Group { changelog: id(CHANGELOGS + at), inputs }]
        });
        Layout { levels: levels.collect(), skips_errors: skipping == Some(statement) }
    };
    (0..3).map(layout).collect()
}

/// A record of topic 0. Its index is its value.
struct Write {
    user: &'static str,
    /// It fails in statement 0, which then counts it.
    fails: bool,
    stable_at: Option<Moment>,
}

struct Reader {
    user: &'static str,
    need: Need,
    /// The commits that must be stable before it asks for a wait.
    unconfirmed: Vec<End>,
    /// The number of records that were written before it arrived.
    written: usize,
}

struct Model {
    random: ChaCha8Rng,
    now: Moment,
    logs: [[Vec<usize>; PARTITIONS]; 5],
    /// The last stable offsets of topic 0, which open transactions hold back.
    stable: [usize; PARTITIONS],
    /// By group, input and partition.
    positions: BTreeMap<(usize, usize, usize), usize>,
    writes: Vec<Write>,
    commits: OwnCommits,
    waits: Waits<Outcome>,
    round: Option<Round>,
    readers: Vec<Reader>,
    /// The reads that have ended, and those of them that have not waited for a round.
    reads: [usize; 2],
}

impl Model {
    fn below(&mut self, end: usize) -> usize {
        self.random.next_u32() as usize % end
    }

    fn tick(&mut self) -> Moment {
        // The clock often stands still.
        let passed = Duration::from_millis(self.below(2) as u64);
        self.now = Moment { at: self.now.at + passed, number: self.now.number + 1 };
        self.now
    }

    fn end(&self, topic: usize, partition: usize) -> usize {
        if topic == 0 { self.stable[partition] } else { self.logs[topic][partition].len() }
    }

    fn write(&mut self) {
        let (user, partition) = (USERS[self.below(USERS.len())], self.below(PARTITIONS));
        self.logs[0][partition].push(self.writes.len());
        let fails = self.below(40) == 0;
        self.writes.push(Write { user, fails, stable_at: None });
        let end = Offset(self.logs[0][partition].len() as i64);
        let ends = [((id(0), PartitionIndex(partition as i32)), end)];
        self.commits.note(user, &ends, self.now.at, &|_| true);
    }

    fn end_transaction(&mut self) {
        let partition = self.below(PARTITIONS);
        let now = self.tick();
        for write in &self.logs[0][partition][self.stable[partition]..] {
            self.writes[*write].stable_at = Some(now);
        }
        self.stable[partition] = self.logs[0][partition].len();
    }

    fn run_task(&mut self) {
        let (group, partition) = (self.below(GROUPS.len()), self.below(PARTITIONS));
        let (_, inputs, output) = GROUPS[group];
        let input = inputs[self.below(inputs.len())];
        let (end, target) = (self.end(input, partition), self.below(PARTITIONS));
        let position = self.positions.entry((group, input, partition)).or_default();
        let records = self.logs[input][partition][*position..end].to_vec();
        *position = end;
        self.logs[output][target].extend(records);
    }

    fn state_of(&self, changelog: PartitionId, ends: &[Offset]) -> TaskState {
        let (topic, partition) = locate(changelog);
        let group = topic - CHANGELOGS;
        let position = |input| self.positions.get(&(group, input, partition)).copied().unwrap_or(0);
        if GROUPS[group].1.iter().zip(ends).any(|(input, end)| (position(*input) as i64) < end.0) {
            return TaskState::Behind { records: 1, cause: None };
        }
        let read = self.logs[0][partition][..position(0)].iter().filter(|_| group == 0);
        TaskState::Reached {
            failing_rows: read.filter(|it| self.writes[**it].fails).count() as u64,
        }
    }

    /// Gives the running wait the responses to some of its requests, or abandons it.
    fn advance_wait(&mut self, may_abandon: bool) {
        let Some(mut round) = self.round.take() else { return };
        match round.step() {
            _ if may_abandon && self.below(400) == 0 => return self.waits.end(None),
            Step::Done(outcome) => return self.waits.end(Some(outcome)),
            Step::FindEnds(partitions) => {
                for partition in partitions {
                    let (topic, index) = locate(partition);
                    if self.below(4) > 0 {
                        round.on_end(partition, Offset(self.end(topic, index) as i64));
                    }
                }
            }
            Step::Reach(tasks) => {
                for (task, ends) in tasks {
                    let is_there = self.below(4) > 0;
                    let state = self.state_of(task.changelog, &ends);
                    round.on_state(
                        task.changelog,
                        if is_there { state } else { TaskState::Unavailable },
                    );
                }
            }
        }
        self.round = Some(round);
    }

    fn arrive(&mut self) -> Result<(), String> {
        let user = USERS[self.below(USERS.len())];
        let max_staleness = Duration::from_millis([0, 100, 1000][self.below(3)]);
        let Unconfirmed { ends, confirmed, .. } =
            self.commits.unconfirmed(user, [id(0)].into_iter());
        let need = Need { arrival: self.tick(), max_staleness, after: confirmed };
        let before = self.reads[0];
        self.advance_reader(Reader { user, need, unconfirmed: ends, written: self.writes.len() })?;
        self.reads[1] += self.reads[0] - before;
        Ok(())
    }

    fn advance_reader(&mut self, mut reader: Reader) -> Result<(), String> {
        let is_stable = |(partition, end): &End| self.stable[locate(*partition).1] as i64 >= end.0;
        if reader.unconfirmed.iter().all(is_stable) {
            if !reader.unconfirmed.is_empty() {
                reader.need.after = self.tick().number;
                let ends = std::mem::take(&mut reader.unconfirmed);
                self.commits.confirm(reader.user, &ends, reader.need.after);
            }
            let now = self.tick();
            let (known, starts) = self.waits.request(reader.need, now);
            if starts {
                let running = self.round.replace(Round::new(&statements(), &layouts(None)));
                assert!(running.is_none(), "two waits run");
            }
            if let Some((_, outcome)) = known {
                self.reads[0] += 1;
                return self.check(&reader, outcome.unwrap().iter().map(|it| it.rows).sum());
            }
        }
        self.readers.push(reader);
        Ok(())
    }

    /// Checks that the view has the reader's own records, and all that are older than it accepts.
    fn check(&self, reader: &Reader, failing_rows: u64) -> Result<(), String> {
        let Need { arrival, max_staleness, .. } = reader.need;
        let mut copies = vec![0; self.writes.len()];
        self.logs[VIEW].iter().flatten().for_each(|write| copies[*write] += 1);
        let mut failing = 0;
        for (at, write) in self.writes[..reader.written].iter().enumerate() {
            let is_old =
                |it: Moment| it.number < arrival.number && it.at + max_staleness <= arrival.at;
            if write.user == reader.user || write.stable_at.is_some_and(is_old) {
                failing += u64::from(write.fails);
                if copies[at] != 2 {
                    return Err(format!(
                        "{} misses the record {at} of {}",
                        reader.user, write.user
                    ));
                }
            }
        }
        if failing_rows < failing { Err(format!("{failing} rows fail in silence")) } else { Ok(()) }
    }
}

/// Returns [`Model::reads`].
fn run(seed: u64) -> Result<[usize; 2], String> {
    let (logs, stable, positions, writes, commits, waits, round, readers, reads) =
        Default::default();
    let random = ChaCha8Rng::seed_from_u64(seed);
    let now = Moment { at: Instant::now(), number: 0 };
    let mut model = Model {
        random,
        now,
        logs,
        stable,
        positions,
        writes,
        commits,
        waits,
        round,
        readers,
        reads,
    };
    for step in 0..2 * STEPS {
        // In the end, all readers must finish although the input continues.
        if step >= STEPS && model.readers.is_empty() {
            return Ok(model.reads);
        }
        match model.below(40) {
            0 => model.write(),
            1 if step < STEPS => model.arrive()?,
            2 | 3 => model.end_transaction(),
            4..20 => model.advance_wait(step < STEPS),
            20..28 if !model.readers.is_empty() => {
                let at = model.below(model.readers.len());
                let reader = model.readers.swap_remove(at);
                model.advance_reader(reader)?;
            }
            _ => model.run_task(),
        }
    }
    Err("a reader starves".to_owned())
}

const SEEDS: u64 = 20;

#[test]
fn read_has_own_writes_and_all_that_is_older_than_it_accepts() {
    let scale = std::env::var("VLTAVA_TEST_SCALE").map_or(1, |it| it.parse().unwrap());
    let (mut reads, mut at_once) = (0, 0);
    for seed in 0..SEEDS * scale {
        let counts = run(seed).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}"));
        reads += counts[0];
        at_once += counts[1];
    }
    assert!(0 < at_once && at_once < reads, "{at_once} of {reads} reads have not waited");
}

#[test]
fn planted_bugs_are_caught() {
    for bug in [
        "all offsets taken at the start",
        "T noted at the end",
        "joining a wait that began before the write",
        "an ignored failure upstream",
    ] {
        plant(Some(bug));
        assert!((0..SEEDS).any(|seed| run(seed).is_err()), "{bug}");
    }
}

#[test]
fn wait_is_renewed_once_at_half_its_age() {
    let start = Instant::now();
    let mut waits = Waits::default();
    let request = |waits: &mut Waits<()>, ms: u64| {
        let moment = |number| Moment { at: start + Duration::from_millis(ms), number };
        let need =
            Need { arrival: moment(2 * ms), max_staleness: Duration::from_secs(1), after: 0 };
        let (known, starts) = waits.request(need, moment(2 * ms + 1));
        (known.is_some(), starts)
    };
    assert_eq!([0, 1].map(|ms| request(&mut waits, ms)), [(false, true), (false, false)]);
    waits.end(Some(()));
    let found = [500, 501, 502, 1000].map(|ms| request(&mut waits, ms));
    assert_eq!(found, [(true, false), (true, true), (true, false), (false, false)]);
}

#[test]
fn view_that_skips_errors_also_skips_those_before_it() {
    for (skipping, expected) in [
        (None, [false, false, false]),
        (Some(0), [true, false, false]),
        (Some(1), [true, true, false]),
        (Some(2), [true, true, true]),
    ] {
        let mut round = Round::new(&statements(), &layouts(skipping));
        let failing = loop {
            match round.step() {
                Step::FindEnds(all) => all.iter().for_each(|it| round.on_end(*it, Offset::ZERO)),
                Step::Reach(tasks) => tasks.iter().for_each(|(task, _)| {
                    round.on_state(task.changelog, TaskState::Reached { failing_rows: 1 });
                }),
                Step::Done(outcome) => break outcome.unwrap(),
            }
        };
        let found: Vec<_> = failing.iter().map(|it| (it.rows, it.is_skipped)).collect();
        assert_eq!(found, [(4, expected[0]), (2, expected[1]), (2, expected[2])]);
    }
}
