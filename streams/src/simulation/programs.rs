//! The topologies that the simulated nodes run, and their expected results.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vltava_protocol::ids::Timestamp;

use super::changes::GROWING;
use super::checker::Plain;
use super::{timed, weighted, workers};
use crate::task::chain::Root;
use crate::{Event, OnFault, Stream, Topology, Utf8, int64, raw, tumbling, utf8, within};

const WINDOW_MS: i64 = 5000;
/// Some of the windows are in a larger one that ends at the same time.
const LARGE_MS: i64 = 3 * WINDOW_MS;
const NEAR_MS: i64 = 2000;
const SEEN_MS: i64 = 600_000;
const SEEN_AGAIN_MS: i64 = 3000;
/// Longer than any leader counts an input as silent while it cannot commit a record: otherwise that record
/// would be late.
pub(super) const GRACE: Duration = Duration::from_secs(10);

thread_local! {
    /// A different number for each call.
    static DRAWN: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Program {
    /// Counts by key.
    Counts,
    /// Counts by another key, after a repartition topic.
    Groups,
    /// Counts the records of two topics.
    Merged,
    /// Counts by key and window. Windows also close while inputs are silent.
    Windows,
    /// Counts by another key and window, then combines these windows in larger ones without grace.
    Nested,
    /// Counts by window, behind a task that has no timers. Only a scenario uses it.
    Relayed,
    /// Counts by another key and window in event time. It takes half of the seeds of `Nested`.
    Timed,
    /// Joins two topics.
    Joined,
    /// Drops duplicates.
    Dedup,
    /// Counts by key during an upgrade: some nodes have a newer version with an additional store.
    Upgraded,
    /// Keeps a compacted topic as a table, and as a global one. Its tombstones are removed early.
    Tables,
    /// Has no state. Gives each record a random key or none, and writes it to a topic that grows.
    Stateless,
    /// Like `Stateless`, but at least once until a node starts with the newer version.
    Switched,
    /// Like `Counts`, with offsets that are reset while no node runs.
    Reset,
    /// Calls workers, with a window behind them. It has its own seeds: see [`workers`].
    Workers,
    /// Joins and groups two tables with weighted rows. It has its own seeds: see [`weighted::has_seed`].
    Weighted,
}

/// The final results.
pub(super) struct Found {
    pub(super) partitions: i32,
    /// The records of each source.
    pub(super) inputs: Vec<Vec<Plain>>,
    pub(super) traces: Vec<Plain>,
    /// In the order of each partition.
    pub(super) outputs: Vec<Plain>,
    /// The records that only the newer version writes.
    pub(super) news: Vec<Plain>,
}

/// A source. Each of its records is written to a trace topic with a random number, and continues with the
/// same number.
fn traced(t: &Topology, topic: &str) -> Stream<Root<Utf8, Utf8>> {
    let drawn = t.stream(topic, (utf8(), utf8())).flat_map((utf8(), utf8()), |record, out| {
        let draw = DRAWN.get() + 1;
        DRAWN.set(draw);
        for what in ["trace", "record"] {
            let value = format!("{} {draw} {what}", record.value);
            out.emit(Some(record.key.as_bytes()), Some(value.as_bytes()));
        }
    });
    let (traces, records) = drawn.branch(|record| record.value.ends_with("trace"));
    traces.to("trace");
    records
}

/// Numbers the records of each key, and writes them to `out`.
fn number(records: Stream<Root<Utf8, Utf8>>) {
    let counted = records.aggregate("counts", utf8(), |before, record, out| {
        let count = before.and_then(|before| before.split(' ').nth(2)?.parse().ok());
        let (number, draw) = parts(record.value);
        out.text(&format!("{number} {draw} {}", count.unwrap_or(0) + 1));
    });
    counted.to("out");
}

/// Gives the records a key that differs if they are processed again, or none.
fn spread(records: Stream<Root<Utf8, Utf8>>) {
    let keyed = records.flat_map((raw(), utf8()), |record, out| {
        let key = DRAWN.get() % 7;
        out.emit(
            (key > 1).then(|| key.to_string()).as_deref().map(str::as_bytes),
            Some(record.value.as_bytes()),
        );
    });
    keyed.to(GROWING);
}

/// Groups the records by another key, so that each task gets some from each partition.
fn grouped(records: Stream<Root<Utf8, Utf8>>) -> Stream<Root<Utf8, Utf8>> {
    records.group_by("by-number", utf8(), |record, key| {
        let number = parts(record.value).0.split(':').next().and_then(|it| it.parse().ok());
        let number: u64 = number.unwrap_or_default();
        key.text(&(number % 5).to_string());
    })
}

/// Numbers the records of each key that this version reads, and writes them to `news` at once and again after
/// some time.
fn see(t: &Topology) {
    let formats = (utf8(), utf8());
    t.stream("in", formats)
        .process("seen", formats, int64(), |event, seen, work| {
            let (key, seen, what) = match event {
                Event::Record(record) => (record.key, seen.unwrap_or(0) + 1, "seen"),
                Event::Due(key) => (key, seen.unwrap_or(0), "due"),
            };
            work.emit(Some(key.as_bytes()), Some(format!("{seen} {what}").as_bytes()));
            if what == "seen" {
                work.state().int64(seen);
                work.wake_at(Timestamp(work.now().0 + SEEN_AGAIN_MS));
            }
        })
        .to("news");
}

/// Keeps the tables that [`Checker::compare_tables`](super::checker::Checker::compare_tables) reads.
fn tables(t: &Topology) {
    let _table = t.table("in", (utf8(), utf8()));
    let all = t.global_table("in", (utf8(), utf8()));
    let records = t.stream("in", (utf8(), raw()));
    records.join_global("all", &all, |it, key| key.text(it.key), utf8(), |_, _, _| {}).to("out");
}

/// The store and its timers are kept while another version runs.
fn check_seen(news: &[Plain]) -> Result<(), String> {
    let mut last = BTreeMap::new();
    for it in news {
        let (seen, what) = parts(&it.value);
        let (before, _) = last.get(&it.key).copied().unwrap_or((0, ""));
        if seen.parse() != Ok(before + i64::from(what == "seen")) {
            return Err(format!("{:?} of {} comes after {before}", it.value, it.key));
        }
        last.insert(&it.key, (before + i64::from(what == "seen"), what));
    }
    let waits = last.iter().find(|(_, (_, what))| *what == "seen");
    waits.map_or(Ok(()), |(key, _)| Err(format!("{key} is not seen again")))
}

/// Splits a value into its number and its random number.
fn parts(value: &str) -> (&str, &str) {
    let mut parts = value.split(' ');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Resets the random numbers, so that each seed gives one history.
pub(super) fn begin() {
    DRAWN.set(0);
}

impl Program {
    pub(super) const ALL: [Self; 9] = [
        Self::Counts,
        Self::Groups,
        Self::Merged,
        Self::Windows,
        Self::Nested,
        Self::Joined,
        Self::Dedup,
        Self::Upgraded,
        Self::Tables,
    ];

    /// Whether an operator changes its topics or its offsets: see [`super::guarantees`].
    pub(super) fn is_changed(self) -> bool {
        self == Self::Stateless || self.moves_offsets()
    }

    /// Whether its tasks start at offsets that are not in their changelog.
    pub(super) fn moves_offsets(self) -> bool {
        matches!(self, Self::Switched | Self::Reset)
    }

    pub(super) fn sources(self) -> &'static [&'static str] {
        match self {
            Self::Merged | Self::Joined | Self::Weighted => &["in", "other"],
            _ => &["in"],
        }
    }

    /// The program; the newer version if there are two.
    pub(super) fn build(self) -> crate::Program {
        self.build_version(true)
    }

    pub(super) fn build_version(self, is_new: bool) -> crate::Program {
        let t = Topology::new("simulated");
        let records = || traced(&t, "in");
        match self {
            Self::Tables => tables(&t),
            Self::Weighted => weighted::build(&t),
            Self::Counts | Self::Reset => number(records()),
            Self::Stateless | Self::Switched => spread(records()),
            Self::Groups => number(grouped(records())),
            Self::Merged => number(records().merge(traced(&t, "other"))),
            Self::Windows => {
                let size = Duration::from_millis(WINDOW_MS as u64);
                let counts = records().window(tumbling(size).grace(GRACE)).count("windows");
                counts.map_values(utf8(), |it, out| out.text(&it.value.to_string())).to("out");
            }
            Self::Nested => {
                let [small, large] =
                    [WINDOW_MS, LARGE_MS].map(|it| Duration::from_millis(it as u64));
                let counts = grouped(records()).window(tumbling(small).grace(GRACE)).count("small");
                let all = counts.group_by("all", utf8(), |_, key| key.text("all"));
                let sums =
                    all.window(tumbling(large)).aggregate("large", int64(), |sum, it, out| {
                        out.int64(sum.unwrap_or(0) + it.value);
                    });
                sums.map_values(utf8(), |it, out| out.text(&it.value.to_string())).to("out");
            }
            Self::Relayed => {
                let size = Duration::from_millis(LARGE_MS as u64);
                let all = grouped(records()).group_by("all", utf8(), |_, key| key.text("all"));
                let counts = all.window(tumbling(size).grace(GRACE)).count("windows");
                counts.map_values(utf8(), |it, out| out.text(&it.value.to_string())).to("out");
            }
            Self::Workers => workers::call(records()),
            Self::Timed => timed::count(records()),
            Self::Joined => {
                let near = within(Duration::from_millis(NEAR_MS as u64)).grace(GRACE);
                let records = records();
                let other = traced(&t, "other");
                let pairs =
                    records.join_within("pairs", other, near, utf8(), |_, one, other, out| {
                        write!(out, "{}+{}", parts(one).0, parts(other).0);
                    });
                pairs.to("out");
            }
            Self::Dedup => {
                let seen = Duration::from_millis(SEEN_MS as u64);
                let once = records().dedup("seen", seen, |record, id| {
                    write!(id, "{} {}", record.key, id_of(record.value));
                });
                once.to("out");
            }
            Self::Upgraded => {
                number(records());
                if is_new {
                    see(&t);
                }
            }
        }
        let t = match self {
            Self::Switched if !is_new => t.at_least_once(),
            Self::Workers => t.on_fault(OnFault::DeadLetter("errors".to_owned())),
            _ => t,
        };
        let mut program = t.build().expect("it is right");
        program.inbox = workers::INBOX;
        program.page_rows = weighted::PAGE_ROWS;
        program
    }

    /// Returns what is wrong or missing, if anything.
    pub(super) fn check(self, found: &Found) -> Result<(), String> {
        let all: Vec<_> = found.inputs.iter().flatten().collect();
        let draws: BTreeMap<_, _> = found.traces.iter().map(|it| parts(&it.value)).collect();
        if (draws.len(), found.traces.len()) != (all.len(), all.len()) {
            let traces = found.traces.len();
            return Err(format!("{} records, {traces} traces of {}", all.len(), draws.len()));
        }
        let outputs: Vec<_> =
            found.outputs.iter().map(|it| (it.key.as_str(), it.value.as_str())).collect();
        let count = |expected: usize| {
            let is_all = outputs.len() == expected;
            is_all.then_some(()).ok_or(format!("{} outputs instead of {expected}", outputs.len()))
        };
        match self {
            Self::Tables | Self::Weighted => unreachable!("their records leave no traces"),
            Self::Workers => unreachable!("the workers know a part of the results"),
            Self::Switched | Self::Reset => unreachable!("they may read records twice"),
            Self::Stateless => {
                let made: BTreeMap<_, _> = outputs.iter().map(|(_, value)| parts(value)).collect();
                count(all.len())?;
                (made == draws).then_some(()).ok_or("the outputs differ from the traces".to_owned())
            }
            Self::Counts | Self::Groups | Self::Merged | Self::Upgraded => {
                let mut counts = BTreeMap::new();
                for (key, value) in &outputs {
                    let (number, draw) = parts(value);
                    let count = counts.entry(*key).or_insert(0);
                    *count += 1;
                    if !value.ends_with(&format!(" {count}")) || draws.get(number) != Some(&draw) {
                        return Err(format!("{value:?} is number {count} of {key}"));
                    }
                }
                check_seen(&found.news)?;
                count(all.len())
            }
            Self::Windows | Self::Nested | Self::Relayed => {
                let is_nested = self != Self::Windows;
                let size = if is_nested { LARGE_MS } else { WINDOW_MS };
                let mut windows = BTreeMap::new();
                for record in &all {
                    let end = (record.time.0.div_euclid(size) + 1) * size - 1;
                    let key = if is_nested { "all" } else { &record.key };
                    *windows.entry((key, Timestamp(end))).or_insert(0) += 1;
                }
                for it in &found.outputs {
                    let expected = windows.get(&(it.key.as_str(), it.time));
                    if expected.map(ToString::to_string).as_ref() != Some(&it.value) {
                        return Err(format!("{it:?} instead of {expected:?}"));
                    }
                }
                count(windows.len())
            }
            Self::Timed => timed::check(found),
            Self::Joined => {
                let mut pairs = BTreeSet::new();
                for one in &found.inputs[0] {
                    let near = found.inputs[1].iter().filter(|other| {
                        other.key == one.key && (other.time.0 - one.time.0).abs() <= NEAR_MS
                    });
                    pairs.extend(near.map(|other| format!("{}+{}", one.number(), other.number())));
                }
                if let Some(pair) = outputs.iter().find(|(_, pair)| !pairs.contains(*pair)) {
                    return Err(format!("{pair:?} are not near each other"));
                }
                count(pairs.len())
            }
            Self::Dedup => {
                let mut seen = BTreeMap::new();
                let mut ids: Vec<_> =
                    all.iter().map(|it| (it.time.0, &it.key, id_of(&it.value))).collect();
                ids.sort_unstable();
                ids.retain(|(time, key, id)| {
                    let is_new = seen.get(&(*key, *id)).is_none_or(|last| time - last >= SEEN_MS);
                    if is_new {
                        seen.insert((*key, *id), *time);
                    }
                    is_new
                });
                count(ids.len())
            }
        }
    }
}

/// The id that identifies duplicates: the producer sends `number:id`.
fn id_of(value: &str) -> &str {
    parts(value).0.split(':').nth(1).unwrap_or_default()
}
