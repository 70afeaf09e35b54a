//! Runs the whole mirror against a model of both clusters, in virtual time and in both directions.
//!
//! `VLTAVA_SIM_SEEDS=2000 cargo test --workspace --lib keep_the_rules` tries more histories.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Endpoint, MirrorError, Options, Selection};
use environment::{WORLD, world};
use log::{Kind, Log};
use world::Side::{Source, Target};
use world::World;

mod access;
mod checker;
pub(super) mod environment;
mod history;
mod log;
mod world;

const SEEDS: u64 = 2;
/// Seeds that have found a bug.
const REGRESSION_SEEDS: [u64; 6] = [21, 57, 83, 145, 307, 342];
const COMPACTED: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("delete.retention.ms", "20000")];

fn seeds() -> u64 {
    std::env::var("VLTAVA_SIM_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap())
}

/// Runs a test once for each direction. It fails if the mirror has violated a rule.
fn simulate(seed: u64, test: impl AsyncFn()) {
    for is_outbound in [false, true] {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            WORLD.set(Some(World::new(is_outbound, seed)));
            let _trace = TraceOnPanic(seed);
            test().await;
            let violation = world(|world| world.violations.first().cloned());
            assert_eq!(violation, None);
        });
    }
}

struct TraceOnPanic(u64);

impl Drop for TraceOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (trace, is_outbound) = world(|world| (world.trace.join("\n"), world.is_outbound));
            eprintln!("{trace}\nseed {}, outbound: {is_outbound}", self.0);
        }
    }
}

/// A running `vltava mirror --topics '*'`.
struct Mirror(JoinHandle<Result<(), MirrorError>>);

impl Mirror {
    fn start(options: &[&str]) -> Self {
        let is_outbound = world(|world| {
            world.note("the mirror starts");
            world.status.clear();
            world.is_outbound
        });
        let select = |name: &str| Selection::new(&[name.to_owned()], &[]);
        let groups = options.iter().find_map(|option| option.strip_prefix("--groups="));
        let topics = options.iter().find_map(|option| option.strip_prefix("--topics="));
        Self(tokio::spawn(super::run(Options {
            source: Endpoint::new("source".to_owned(), || environment::connect(Source)),
            target: Endpoint::new("target".to_owned(), || environment::connect(Target)),
            is_outbound,
            topics: select(topics.unwrap_or("*")),
            groups: groups.map(select),
            acls: options.contains(&"--acls"),
            quotas: options.contains(&"--quotas"),
            until_in_sync: options.contains(&"--until-in-sync"),
            json: false,
        })))
    }

    /// Runs `--until-in-sync`. It must succeed, or fail with this text in its error.
    async fn once(options: &[&str], expected: Result<(), &str>) {
        let mut mirror = Self::start(&[options, &["--until-in-sync"]].concat());
        let result = tokio::time::timeout(Duration::from_mins(1), &mut mirror.0).await;
        match (result.unwrap().unwrap(), expected) {
            (Ok(()), Ok(())) => assert!(world(|world| world.is_in_sync())),
            (Err(error), Err(expected)) if error.to_string().contains(expected) => {}
            (result, _) => panic!("{result:?}, expected {expected:?}"),
        }
    }

    fn has_ended(&self) -> bool {
        self.0.is_finished()
    }

    /// The last status must have this text. "in sync" must be true.
    #[track_caller]
    fn expect(&self, text: &str) {
        let status = world(|world| {
            if world.is_in_sync() {
                checker::in_sync(world, checker::ANNOUNCEMENT_AGE);
            }
            world.status.join("\n")
        });
        assert!(!self.has_ended() && status.contains(text), "{status}");
        assert_eq!(status.starts_with("in sync"), text.starts_with("in sync"), "{status}");
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pause {
    /// It is killed and started again.
    Kill,
    /// Its process is stopped.
    Freeze,
    /// Its machine is suspended, which also stops the monotonic clock.
    Suspend,
}

/// Lets something happen while the mirror does not run. `meanwhile` may skip time.
async fn pause(mirror: &mut Mirror, how: Pause, meanwhile: impl FnOnce(&mut World)) {
    let frozen_ms = world(|world| {
        world.note(&format!("{how:?}"));
        let before = world.skipped_ms;
        meanwhile(world);
        let skipped_ms = world.skipped_ms - before;
        world.note(&format!("the pause ends after {skipped_ms} ms"));
        let frozen_ms = if how == Pause::Freeze { skipped_ms } else { 0 };
        world.skipped_ms -= frozen_ms;
        world.frozen_ms += frozen_ms;
        frozen_ms
    });
    if how == Pause::Kill {
        world(World::interrupt);
        *mirror = Mirror::start(&[]);
    }
    tokio::time::advance(Duration::from_millis(frozen_ms as u64)).await;
}

async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Creates the original `t`, with a batch for each word in its first partition.
fn original(partitions: usize, settings: &[(&str, &str)], words: &str) {
    world(|world| {
        world.create(Source, "t", partitions, settings);
        write(world, words);
    });
}

fn write(world: &mut World, words: &str) {
    words.split_whitespace().for_each(|keys| world.produce(Source, "t", 0, Kind::Plain, keys));
}

/// Everything about the topic `t` in the target.
fn copy() -> String {
    world(|world| format!("{:?}", world.target.topics["t"]))
}

#[test]
fn random_histories_keep_the_rules_and_make_progress() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| simulate(*seed, history::run)).is_err();
    let failed: Vec<_> = REGRESSION_SEEDS.into_iter().chain(0..seeds()).filter(fails).collect();
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

#[test]
fn foreign_topic_is_left_as_it_is() {
    // It is shorter than the original, longer, or has only a partition that the original has nothing in.
    for (partitions, partition, keys) in [(1, 0, "x"), (1, 0, "xxxxx"), (4, 3, "x"), (5, 4, "x")] {
        simulate(0, async || {
            original(4, &[("retention.ms", "60000")], "a b c");
            world(|world| {
                world.commit(Source, "shop", "t", 0, 0);
                world.create(Target, "t", partitions, &[("retention.ms", "-1")]);
                world.produce(Target, "t", partition, Kind::Plain, keys);
            });
            let before = copy();
            for _ in 0..2 {
                Mirror::once(&[], Err("not known to be from source")).await;
            }
            assert_eq!(copy(), before);
            assert!(world(|world| !world.target.groups.contains_key("shop")));
        });
    }
}

#[test]
fn tiered_topic_is_resumed_although_downloads_leave_fetches_empty() {
    let tiered = "remote.storage.enable";
    let no_uploads = "remote.log.copy.disable";
    simulate(0, async || {
        original(1, &[(tiered, "true"), (no_uploads, "true")], "a");
        for _ in 0..6 {
            world(|world| write(world, "b c"));
            Mirror::once(&[], Ok(())).await;
        }
        let settings = world(|world| world.target.topics["t"].settings.clone());
        assert!(
            settings.contains_key(tiered) && !settings.contains_key(no_uploads),
            "{settings:?}"
        );
    });
}

#[test]
fn warning_names_only_the_settings_that_the_copy_needs() {
    simulate(0, async || {
        original(1, &[("remote.log.copy.disable", "true"), ("vltava.rows", "table")], "a");
        Mirror::once(&[], Ok(())).await;
        let trace = world(|world| world.trace.clone());
        let warning = trace.iter().find(|line| line.contains("cannot apply")).unwrap();
        assert!(warning.contains("remote.log") && !warning.contains("vltava.rows"), "{warning}");
    });
}

#[test]
fn empty_topic_is_filled_only_if_it_fits() {
    for (partitions, setting, expected) in [
        (2, ("retention.ms", "-1"), Ok(())),
        (2, ("retention.ms", "1000"), Err("retention.ms=1000 instead of 60000")),
        (2, ("cleanup.policy", "compact"), Err("cleanup.policy=compact instead of delete")),
        (1, ("retention.ms", "-1"), Err("2 partitions in source and 1 in target")),
        (3, ("retention.ms", "-1"), Err("2 partitions in source and 3 in target")),
    ] {
        simulate(0, async || {
            original(2, &[("retention.ms", "60000")], "a b c");
            world(|world| world.create(Target, "t", partitions, &[setting]));
            let before = copy();
            Mirror::once(&[], expected).await;
            assert_eq!(copy() == before, expected.is_err());
            assert_eq!(
                world(|world| world.target.topics["t"].settings[setting.0].clone()),
                setting.1
            );
        });
    }
}

#[test]
fn copy_keeps_the_settings_with_which_it_was_created() {
    simulate(0, async || {
        original(1, &[("retention.ms", "60000"), ("durability", "fsync")], "a b c");
        let mut mirror = Mirror::start(&[]);
        wait(2).await;
        pause(&mut mirror, Pause::Kill, |world| world.set(Source, "t", "retention.ms", "1000"))
            .await;
        wait(2).await;
        mirror.expect("in sync");
        world(|world| {
            assert_eq!(world.status.len(), 1);
            world.set(Source, "t", "retention.ms", "-1");
            world.topic(Source, "t").logs.push(Log::default());
        });
        wait(2).await;
        mirror.expect(
            "in sync  partitions 2  records behind 0  groups 0  waiting 0  switched 0\n\
             t retains less data in target than in source, with retention.ms=60000 instead of -1",
        );
    });
}

/// Compaction removes the tombstone of `a`, or only a value of `b`.
fn compact_during_long_pause(world: &mut World, words: &str) {
    write(world, words);
    world.compact(Source, "t");
    world.skipped_ms += 21_000;
    world.compact(Source, "t");
}

#[test]
fn copy_that_has_missed_a_tombstone_is_rejected() {
    for how in [Pause::Kill, Pause::Freeze, Pause::Suspend] {
        for loses_checkpoints in [false, true] {
            simulate(0, async || {
                original(1, &COMPACTED, "a b");
                let mut mirror = Mirror::start(&[]);
                wait(2).await;
                pause(&mut mirror, how, |world| {
                    compact_during_long_pause(world, "A c d");
                    world.set(Source, "t", "delete.retention.ms", "86400000");
                    if loses_checkpoints {
                        world.lose_checkpoints();
                    }
                })
                .await;
                wait(3).await;
                let is_unknown =
                    loses_checkpoints && how == Pause::Kill && world(|it| it.is_outbound);
                mirror.expect(if is_unknown {
                    "not known to be from"
                } else {
                    "would keep deleted keys"
                });
            });
        }
    }
}

#[test]
fn long_pause_without_a_missed_tombstone_is_harmless() {
    simulate(0, async || {
        original(1, &COMPACTED, "a b");
        let mut mirror = Mirror::start(&[]);
        wait(2).await;
        pause(&mut mirror, Pause::Kill, |world| compact_during_long_pause(world, "c d")).await;
        wait(2).await;
        mirror.expect("in sync");
        // Only with the same offsets can the keys be compared.
        if !world(|world| world.is_outbound) {
            pause(&mut mirror, Pause::Freeze, |world| compact_during_long_pause(world, "b b c"))
                .await;
            wait(2).await;
            mirror.expect("in sync");
        }
    });
}

#[test]
fn truncated_original_is_reported() {
    for how in [Pause::Kill, Pause::Freeze] {
        for rewritten in ["", "x y z"] {
            simulate(0, async || {
                original(1, &[], "a b c d");
                let mut mirror = Mirror::start(&[]);
                wait(2).await;
                pause(&mut mirror, how, |world| {
                    world.truncate(Source, "t", 0, 2);
                    write(world, rewritten);
                })
                .await;
                wait(2).await;
                mirror.expect("source has lost records of partition 0 from offset 2 on");
            });
        }
    }
}

#[test]
fn longer_copy_is_in_sync_only_with_its_checkpoints() {
    simulate(0, async || {
        original(1, &[], "a b");
        Mirror::once(&[], Ok(())).await;
        world(|world| world.produce(Target, "t", 0, Kind::Plain, "x"));
        Mirror::once(&[], Ok(())).await;
        world(World::lose_checkpoints);
        Mirror::once(&[], Err("t is not copied")).await;
    });
}

#[test]
fn hidden_groups_are_reported() {
    simulate(0, async || {
        original(1, &[], "a b c");
        world(|world| {
            world.commit(Source, "shop", "t", 0, 2);
            world.source.hides_groups = true;
        });
        Mirror::once(&[], Err("cannot list all groups of source")).await;
        Mirror::once(&["--groups=shop"], Err("not authorized to access the group")).await;
        Mirror::once(&["--groups="], Ok(())).await;
    });
}

#[test]
fn permission_that_is_revoked_later_is_reported() {
    let hide_groups: fn(&mut World) = |world| world.source.hides_groups = true;
    let hide_topic: fn(&mut World) = |world| world.source.hidden_topics = ["t".to_owned()].into();
    for (options, revoke, expected) in [
        (&[][..], hide_groups, "cannot list all groups of source"),
        (&["--groups=sh*"], hide_groups, "not authorized to access the group"),
        (&[], hide_topic, "not authorized to access the topic"),
    ] {
        simulate(0, async || {
            original(1, &[], "a b c");
            world(|world| {
                world.create(Source, "other", 1, &[]);
                world.commit(Source, "shop", "t", 0, 2);
            });
            let mirror = Mirror::start(options);
            wait(2).await;
            mirror.expect("in sync");
            world(revoke);
            wait(12).await;
            mirror.expect(expected);
        });
    }
}

#[test]
fn purged_copy_is_in_sync_only_if_retention_or_a_switch_explains_it() {
    for (retention_ms, has_switched, expected) in [
        ("-1", false, "partition 0 was deleted up to offset 2 in target"),
        ("-1", true, "in sync"),
        ("60000", false, "in sync"),
    ] {
        simulate(0, async || {
            original(1, &[("retention.ms", retention_ms)], "a b c");
            let mirror = Mirror::start(&[]);
            wait(2).await;
            world(|world| {
                world.topic(Target, "t").logs[0].delete_before(2, false);
                if has_switched {
                    world.produce(Target, "t", 0, Kind::Plain, "x");
                }
            });
            wait(12).await;
            mirror.expect(expected);
        });
    }
}

#[test]
fn deleted_copy_among_many_idle_topics_is_noticed_at_once() {
    simulate(0, async || {
        let names: Vec<_> = (0..100).map(|it| format!("t{it}")).collect();
        world(|world| names.iter().for_each(|name| world.create(Source, name, 1, &[])));
        let _mirror = Mirror::start(&[]);
        wait(3).await;
        world(|world| names.iter().step_by(10).for_each(|name| world.delete(Target, name)));
        wait(2).await;
        assert_eq!(world(|world| world.target.topics.len()), names.len());
    });
}

#[test]
fn node_failure_after_an_outage_costs_one_backoff() {
    // Timers are a little late, as on a real machine. Otherwise the worker that has put the topic back would
    // wake exactly when it is due, and no other worker would take it.
    let pass = async |ms: u64| {
        for _ in 0..ms / 3 {
            tokio::time::advance(Duration::from_millis(3)).await;
        }
    };
    simulate(0, async || {
        original(1, &[], "a");
        let _mirror = Mirror::start(&[]);
        wait(2).await;
        // A topic without leaders passes from worker to worker, and each of them connects.
        world(|world| {
            world.source.node_failures += 1;
            world.topic(Source, "t").has_leaders = false;
        });
        pass(30_000).await;
        world(|world| world.topic(Source, "t").has_leaders = true);
        pass(5_000).await;
        world(|world| {
            world.source.node_failures += 1;
            write(world, "b");
        });
        pass(1_200).await;
        assert_eq!(world(|world| world.topic(Target, "t").logs[0].end), 2);
    });
}

#[test]
fn positions_of_many_groups_are_current_or_their_age_is_shown() {
    simulate(0, async || {
        original(1, &[], "a b c");
        let commit_all = |offset| {
            world(|world| {
                (0..300).for_each(|it| world.commit(Source, &format!("g{it}"), "t", 0, offset));
            });
        };
        let copied = |offset: i64| {
            let groups = world(|world| world.target.groups.clone()).into_iter();
            groups
                .filter(|(name, it)| {
                    name.starts_with('g') && it.values().all(|it| it.offset.0 == offset)
                })
                .count()
        };
        // One group after the other, they would take twelve seconds.
        commit_all(1);
        let mirror = Mirror::start(&[]);
        wait(3).await;
        mirror.expect("in sync");
        assert_eq!(copied(1), 300);
        world(|world| world.latency_ms_max = 100);
        commit_all(2);
        wait(8).await;
        assert!(copied(2) < 300);
        mirror.expect("switched 0  positions 5 s old");
    });
}
