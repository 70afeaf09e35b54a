//! Random histories of both clusters and of the mirror.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use super::environment::world;
use super::log::{Kind, Log};
use super::world::Side::{Source, Target};
use super::world::{Side, World};
use super::{Mirror, Pause, checker, pause};

const TOPICS: [&str; 3] = ["t1", "t2", "t3"];
const GROUPS: [&str; 2] = ["g1", "g2"];
const STEPS: usize = 120;
/// The longest backoff, and time to catch up.
const SETTLING: Duration = Duration::from_secs(30);

/// What may make the mirror reject a topic. Each history has only some of them, so that the topics are also
/// copied for a while, and a rejection without a cause is noticed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Hazard {
    ForeignTopic,
    ForeignRecords,
    Recreation,
    Truncation,
    CopyTruncation,
    LostCheckpoints,
}

struct History {
    hazards: Vec<Hazard>,
    /// The topics that a hazard has hit.
    excused: BTreeSet<String>,
    /// The topics whose first records were deleted in the target.
    purged: BTreeSet<String>,
    /// Whether the mirror was stopped, frozen or disconnected.
    was_interrupted: bool,
}

pub(super) async fn run() {
    use Hazard::{
        CopyTruncation, ForeignRecords, ForeignTopic, LostCheckpoints, Recreation, Truncation,
    };
    let mut hazards =
        vec![ForeignTopic, ForeignRecords, Recreation, Truncation, CopyTruncation, LostCheckpoints];
    hazards.retain(|_| world(|world| world.rng.random_bool(0.4)));
    let (excused, purged) = Default::default();
    let mut history = History { hazards, excused, purged, was_interrupted: false };
    world(|world| {
        create(world, Source, "anchor");
        (0..20).for_each(|_| history.act(world));
    });
    let mut mirror = Mirror::start(&[]);
    for _ in 0..STEPS {
        history.step(&mut mirror).await;
        // Short pauses hit the mirror between two requests.
        let ms = world(|world| {
            let longest = pick(world, &[0, 20, 60, 300, 2_000]);
            world.rng.random_range(0..=longest)
        });
        sleep(Duration::from_millis(ms)).await;
        if mirror.has_ended() {
            // Its first requests have failed.
            mirror = Mirror::start(&[]);
        }
        world(|world| {
            if world.is_in_sync() {
                checker::in_sync(world, checker::STATUS_AGE);
            }
        });
    }
    history.finish(mirror).await;
}

impl History {
    async fn step(&mut self, mirror: &mut Mirror) {
        match world(|world| world.rng.random_range(0..100)) {
            0..8 => {
                self.was_interrupted = true;
                let how = world(|world| pick(world, &[Pause::Kill, Pause::Freeze, Pause::Suspend]));
                pause(mirror, how, |world| {
                    for _ in 0..world.rng.random_range(0..12) {
                        self.act(world);
                        world.skipped_ms += pick(world, &[0, 0, 1_000, 25_000]);
                        if world.rng.random_bool(0.3) {
                            compact_all(world);
                        }
                    }
                })
                .await;
            }
            8..11 => world(|world| {
                world.failure_rate = pick(world, &[0.0, 0.0, 0.02, 0.1]);
                world.note(&format!("requests fail at a rate of {}", world.failure_rate));
                self.was_interrupted |= world.failure_rate > 0.0;
            }),
            11..14 => world(|world| self.repair(world)),
            _ => world(|world| self.act(world)),
        }
    }

    /// What another client or a broker does.
    fn act(&mut self, world: &mut World) {
        let name = pick(world, &TOPICS);
        let side = pick(world, &[Source, Source, Source, Target]);
        let Some(topic) = world.cluster(side).topics.get(name) else {
            if side == Source {
                create(world, side, name);
            } else if self.may(Hazard::ForeignTopic, name) {
                create(world, side, name);
                if world.rng.random_bool(0.7) {
                    produce(world, side, name, 0);
                }
            }
            return;
        };
        let count = topic.logs.len();
        let is_compacted = topic.is_compacted();
        let partition = world.rng.random_range(0..count);
        let log = world.topic(side, name).logs[partition].clone();
        let truncation = if side == Source { Hazard::Truncation } else { Hazard::CopyTruncation };
        let what = match world.rng.random_range(0..100) {
            0..50 if side == Source => return produce(world, side, name, partition),
            0..12 if self.may(Hazard::ForeignRecords, name) => {
                return produce(world, side, name, partition);
            }
            50..58 => {
                let outcome = pick(world, &[Kind::Committed, Kind::Aborted]);
                world.end_transactions(side, name, outcome);
                format!("transactions are {outcome:?}")
            }
            58..66 => {
                world.compact(side, name);
                "compaction".to_owned()
            }
            66..76 if side == Source || world.rng.random_bool(0.2) => {
                let group = pick(world, &GROUPS);
                let offset = world.rng.random_range(0..=log.end);
                world.commit(side, group, name, partition, offset);
                format!("{group} commits {offset}")
            }
            76..80 => {
                let bases: Vec<_> = log.batches.iter().map(|it| it.base).chain([log.end]).collect();
                let offset = pick(world, &bases);
                world.topic(side, name).logs[partition].delete_before(offset, is_compacted);
                self.purged.extend((side == Target).then(|| name.to_owned()));
                format!("retention up to {offset}")
            }
            80..85 => {
                world.topic(side, name).logs[partition].elect();
                "election".to_owned()
            }
            85..88 if side == Source && count < 3 => {
                world.topic(side, name).logs.push(Log::default());
                "new partition".to_owned()
            }
            88..91 => {
                let changes = [
                    ("retention.ms", "1000"),
                    ("retention.ms", "-1"),
                    ("cleanup.policy", "compact,delete"),
                ];
                let (key, value) = pick(world, &changes);
                world.set(side, name, key, value);
                format!("{key}={value}")
            }
            91..96 if self.may(truncation, name) => {
                let batches = world.rng.random_range(1..4);
                world.truncate(side, name, partition, batches);
                format!("truncation at {}", world.topic(side, name).logs[partition].end)
            }
            96..98 if side == Target || self.may(Hazard::Recreation, name) => {
                world.delete(side, name);
                "deletion".to_owned()
            }
            98.. if self.may(Hazard::LostCheckpoints, name) => {
                world.lose_checkpoints();
                self.excused.extend(TOPICS.map(str::to_owned));
                "the mirror's groups expire".to_owned()
            }
            _ => return,
        };
        world.note(&format!("{side:?} {name}-{partition}: {what}"));
    }

    /// Whether this history has a hazard. If so, it now hits a topic.
    fn may(&mut self, hazard: Hazard, name: &str) -> bool {
        let may = self.hazards.contains(&hazard);
        self.excused.extend(may.then(|| name.to_owned()));
        may
    }

    /// The topics that the mirror rejects. Each must have a cause.
    fn rejected(&self, world: &mut World) -> Vec<String> {
        let mut rejected = Vec::new();
        for line in world.status.clone() {
            let Some((name, reason)) = line.split_once(" is not copied") else { continue };
            // The mirror may have lost the response to its creation of a topic.
            let is_unsure = ["tombstones", "Add the missing", "would retain less"];
            let has_cause = self.excused.contains(name)
                || self.purged.contains(name) && reason.contains("was deleted up to")
                || self.was_interrupted && is_unsure.iter().any(|it| reason.contains(it))
                || reason.contains("tombstones")
                    && world
                        .source
                        .topics
                        .get(name)
                        .is_some_and(|it| it.logs.iter().any(|log| log.start > 0));
            if !has_cause {
                world.violations.push(format!("rejected without a cause: {line}"));
            }
            rejected.push(name.to_owned());
        }
        rejected
    }

    /// An operator deletes the copies that the mirror rejects.
    fn repair(&self, world: &mut World) {
        for name in self.rejected(world) {
            world.note(&format!("the operator deletes the copy of {name}"));
            world.delete(Target, &name);
        }
    }

    /// Once the faults end, each topic is either copied or rejected. After a repair, all are in sync.
    async fn finish(self, mut mirror: Mirror) {
        world(|world| {
            world.note("the faults end");
            world.failure_rate = 0.0;
            for name in world.source.topics.keys().cloned().collect::<Vec<_>>() {
                world.end_transactions(Source, &name, Kind::Committed);
            }
        });
        sleep(Duration::from_secs(1)).await;
        if mirror.has_ended() {
            mirror = Mirror::start(&[]);
        }
        sleep(SETTLING).await;
        world(|world| {
            let rejected = self.rejected(world);
            let names = world.source.topics.keys().filter(|name| !rejected.contains(name));
            let stuck = names.filter_map(|name| checker::difference(world, name, i64::MAX));
            let stuck: Vec<_> =
                stuck.map(|it| format!("neither copied nor rejected: {it}")).collect();
            world.violations.extend(stuck);
            self.repair(world);
        });
        sleep(Duration::from_secs(12)).await;
        mirror.expect("in sync");
    }
}

pub(super) fn pick<T: Copy>(world: &mut World, choices: &[T]) -> T {
    choices[world.rng.random_range(0..choices.len())]
}

fn create(world: &mut World, side: Side, name: &str) {
    let partitions = world.rng.random_range(1..=2);
    let settings = [
        ("cleanup.policy", pick(world, &["delete", "compact"])),
        ("delete.retention.ms", "20000"),
        ("retention.ms", pick(world, &["60000", "-1"])),
    ];
    world.note(&format!("{side:?} {name}: created with {partitions} partitions, {settings:?}"));
    world.create(side, name, partitions, &settings);
}

fn produce(world: &mut World, side: Side, name: &str, partition: usize) {
    let count = world.rng.random_range(1..=3);
    let keys: String =
        (0..count).map(|_| pick(world, &['a', 'b', 'c', 'd', 'e', 'A', 'B', 'C'])).collect();
    let kind = if world.rng.random_bool(0.2) { Kind::Open } else { Kind::Plain };
    let offset = world.topic(side, name).logs[partition].end;
    world.note(&format!("{side:?} {name}-{partition}: {kind:?} {keys} at {offset}"));
    world.produce(side, name, partition, kind, &keys);
    if kind == Kind::Open && world.rng.random_bool(0.7) {
        let outcome = pick(world, &[Kind::Committed, Kind::Aborted]);
        world.note(&format!("{side:?} {name}: transactions are {outcome:?}"));
        world.end_transactions(side, name, outcome);
    }
}

fn compact_all(world: &mut World) {
    world.note("Source: compaction");
    for name in world.source.topics.keys().cloned().collect::<Vec<_>>() {
        world.compact(Source, &name);
    }
}
