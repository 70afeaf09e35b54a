use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const TICK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

/// What a disk can be busy with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Work {
    Round,
    WriteBack,
    Lock,
    Read,
}

const ALL_WORK: [Work; 4] = [Work::Round, Work::WriteBack, Work::Lock, Work::Read];

struct Scene {
    now: Instant,
    watch: DiskWatch,
    calls: u64,
}

impl Scene {
    fn new() -> Self {
        Self { now: Instant::now(), watch: DiskWatch::default(), calls: 0 }
    }

    /// Checks after `gap`, while the current call does this work.
    fn check(&mut self, gap: Duration, work: Option<Work>) -> DiskHealth {
        self.now += gap;
        let call = |kind| (work == Some(kind)).then_some(self.calls);
        let progress = FlushProgress {
            round: call(Work::Round),
            write_back: call(Work::WriteBack),
            ..FlushProgress::default()
        };
        let lock = call(Work::Lock).filter(|_| self.watch.needs_locks());
        let locks = Vec::from_iter(lock.map(|holder| (ReplicaId(1), holder)));
        self.watch.check(self.now, progress, &locks, call(Work::Read))
    }

    /// Begins a call, and returns the time until the health satisfies `is_reached`.
    fn time_until(&mut self, work: Option<Work>, is_reached: fn(DiskHealth) -> bool) -> Duration {
        self.calls += 1;
        let ticks = (1..100_000).find(|_| is_reached(self.check(TICK, work)));
        TICK * ticks.expect("the state is reached")
    }
}

#[test]
fn call_that_hangs_makes_the_disk_slow_and_then_stalled() {
    for (work, slow_after) in
        [(Work::Round, 5), (Work::WriteBack, 5), (Work::Lock, 15), (Work::Read, 15)]
    {
        let until = |state| Scene::new().time_until(Some(work), state).as_secs();
        assert_eq!(until(DiskHealth::is_slow), slow_after, "{work:?}");
        assert_eq!(until(DiskHealth::is_stalled), 15, "{work:?}");
        assert_eq!(until(DiskHealth::stays_slow), slow_after + 120, "{work:?}");
    }
}

#[test]
fn long_queue_makes_the_disk_slow_but_not_stalled() {
    for (queued_bytes, is_slow) in [(0, false), (49, false), (52, true), (1_000, true)] {
        let mut scene = Scene::new();
        for round in 0..2_000 {
            scene.now += TICK;
            let progress = FlushProgress {
                round: Some(round),
                write_back: None,
                completed_bytes: round,
                queued_bytes,
            };
            assert!(!scene.watch.check(scene.now, progress, &[], None).is_stalled());
        }
        assert_eq!(scene.watch.health().is_slow(), is_slow, "{queued_bytes}");
    }
}

#[test]
fn slow_disk_recovers_under_a_saturating_load_unless_its_queue_is_nearly_too_long() {
    // Each tick completes one byte, so the newest one waits three seconds, or four and a half.
    for (queued_bytes, is_slow) in [(30, false), (45, true)] {
        let mut scene = Scene::new();
        scene.time_until(Some(Work::WriteBack), DiskHealth::is_slow);
        for round in 0..400 {
            scene.now += TICK;
            let progress = FlushProgress {
                round: Some(round),
                write_back: None,
                completed_bytes: round,
                queued_bytes,
            };
            scene.watch.check(scene.now, progress, &[], None);
        }
        assert_eq!(scene.watch.health().is_slow(), is_slow, "{queued_bytes}");
    }
}

#[test]
fn recovery_takes_longer_after_each_relapse_until_the_disk_stays_healthy() {
    let mut scene = Scene::new();
    for (healthy_minutes, expected) in
        [(0, 30), (0, 60), (7, 120), (0, 240), (0, 480), (0, 480), (8, 30)]
    {
        for _ in 0..healthy_minutes * 600 {
            scene.check(TICK, None);
        }
        scene.time_until(Some(Work::Round), DiskHealth::is_slow);
        assert_eq!(scene.time_until(None, |it| !it.is_slow()), expected * SECOND);
    }
}

/// Calls of random lengths, in a process that is often suspended for up to an hour. The model knows for how
/// long the process has run during each call.
#[test]
fn health_follows_the_time_in_which_the_process_runs() {
    let (mut stalls, mut recoveries) = (0, 0);
    for seed in 0..40 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut scene = Scene::new();
        let is_disk_good = seed % 2 == 0;
        // The checks since a call has certainly, and has possibly, waited for a second.
        let (mut since_certain, mut since_possible) = (u32::MAX, u32::MAX);
        for _ in 0..1_000 {
            let is_long = !is_disk_good && random.random_ratio(1, 200);
            let checks = random.random_range(1..if is_long { 300 } else { 5 });
            let work = ALL_WORK.get(random.random_range(0..5)).copied();
            scene.calls += 1;
            for check in 0..checks {
                let is_suspended = random.random_ratio(1, 10);
                let gap = if is_suspended { random.random_range(1..3_600) * SECOND } else { TICK };
                let before = scene.watch.health();
                let health = scene.check(gap, work);
                // A lock may be noticed only at the next scan.
                let unnoticed = if work == Some(Work::Lock) { CHECKS_PER_SCAN as u32 } else { 0 };
                let waited = if work.is_some() { check } else { 0_u32 };
                let (least, most) = (TICK * waited.saturating_sub(unnoticed), STEP_MAX * waited);
                let context = (seed, work, check, health);
                assert!((least..=most).contains(&health.blocked_for), "{context:?}");
                assert!(health.is_slow() || !health.is_stalled(), "{context:?}");
                assert!(!(is_disk_good && health.is_slow()), "{context:?}");
                let is_flush = matches!(work, Some(Work::Round | Work::WriteBack));
                assert!(health.is_slow() || least < SLOW_AFTER || !is_flush, "{context:?}");
                assert!(before.is_slow() || !health.is_slow() || most >= SLOW_AFTER, "{context:?}");
                since_certain = if least >= SECOND { 0 } else { since_certain.saturating_add(1) };
                since_possible = if most >= SECOND { 0 } else { since_possible.saturating_add(1) };
                if health.is_slow() {
                    assert!(TICK * since_possible < RECOVERY_MAX, "{context:?}");
                } else if before.is_slow() {
                    assert!(STEP_MAX * since_certain >= RECOVERY_MIN, "{context:?}");
                    recoveries += 1;
                }
                stalls += u32::from(health.is_stalled() && !before.is_stalled());
            }
        }
    }
    assert!(stalls > 10 && recoveries > 10, "{stalls} stalls, {recoveries} recoveries");
}
