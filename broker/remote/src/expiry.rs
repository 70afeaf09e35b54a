//! Decides which generations have expired, and deletes them.
//!
//! **Invariant:** a generation is deleted only if it is both [`covered`] and [`outlived`].
//!
//! - It is *covered* if complete points of newer generations span the current retention in time and in
//!   number, and all their objects exist. So neither a stalled backup nor a lifecycle rule of the bucket
//!   makes the coordinator delete the last good point. A stale listing or a deposed coordinator sees fewer
//!   new points, and deletes less.
//! - It is *outlived* if its last point is older than the retentions of all its points. No request can lower
//!   those, and more points do not make it older. So this holds whatever the settings are now.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use vltava_protocol::ids::Timestamp;

use crate::catalog::REQUESTS_MAX;
use crate::cluster::Settings;
use crate::names::{PointId, Serial};
use crate::store::{Store, StoreError};

/// How many complete points remain at least.
const POINTS_MIN: i64 = 3;
/// The time between two points counts as at most this fraction of a retention.
const STEPS_PER_RETENTION: i64 = 4;

/// What is known about the life of a generation, apart from the names of its points.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Life {
    /// The longest retention of its points.
    pub(crate) retention_ms: i64,
    /// The age of its last point on a steady clock, if this coordinator has written it.
    pub(crate) measured_age_ms: Option<i64>,
}

/// Selects the `generations` that the `usable` points make unnecessary. Points are sorted, oldest first.
pub(crate) fn covered(
    generations: &BTreeSet<Serial>,
    points: &[PointId],
    usable: &[PointId],
    settings: Settings,
    now: Timestamp,
) -> BTreeSet<Serial> {
    let Some(newest) = usable.last() else { return BTreeSet::new() };
    let start = Timestamp(newest.time.min(now).0.saturating_sub(settings.retention_ms));
    let count = settings.retention_ms.checked_div(settings.interval_ms).unwrap_or(0);
    let mut candidates = usable.iter().rev().skip(count.max(POINTS_MIN) as usize - 1);
    let Some(oldest_needed) = candidates.find(|it| it.time <= start) else {
        return BTreeSet::new();
    };
    // A time in the future is wrong, and must not keep its generation forever.
    let is_kept = |it: &&PointId| *it >= oldest_needed || (start < it.time && it.time <= now);
    let kept = points.iter().filter(is_kept).map(|it| it.generation);
    generations.range(..kept.fold(oldest_needed.generation, Ord::min)).copied().collect()
}

/// Selects the generations in `lives` whose retention has ended. Points are sorted, oldest first.
pub(crate) fn outlived(
    lives: &BTreeMap<Serial, Life>,
    points: &[PointId],
    now: Timestamp,
) -> BTreeSet<Serial> {
    let mut outlived = BTreeSet::new();
    // The longest gap that still counts in full for all earlier generations that remain.
    let mut gap_ms_max: Option<i64> = None;
    for (generation, life) in lives {
        let is_member = |it: &PointId| it.generation == *generation;
        let ends = points.iter().position(is_member).zip(points.iter().rposition(is_member));
        let Some((first, last)) = ends else {
            outlived.insert(*generation);
            continue;
        };
        let estimate = || estimated_age_ms(&points[last..], life.retention_ms, now);
        if life.measured_age_ms.unwrap_or_else(estimate) < life.retention_ms {
            let step_ms = step_ms(life.retention_ms);
            gap_ms_max = Some(gap_ms_max.map_or(step_ms, |max_ms| max_ms.min(step_ms)));
            continue;
        }
        // A few generations stay longer, because only their points prove the age of the earlier ones.
        let previous = points[..first].iter().rfind(|it| !outlived.contains(&it.generation));
        let gap = previous.zip(points.get(last + 1)).map(|(previous, next)| gap_ms(previous, next));
        if gap.zip(gap_ms_max).is_none_or(|(gap_ms, max_ms)| (0..=max_ms).contains(&gap_ms)) {
            outlived.insert(*generation);
        }
    }
    outlived
}

/// Estimates the age of the first of `points` from their times, which may come from wrong clocks.
///
/// A jump of a clock looks like a long gap between two points. So each gap counts as one step at most, and
/// the longest one does not count. A jump back cancels a jump forward, because nodes may lead in turns.
fn estimated_age_ms(points: &[PointId], retention_ms: i64, now: Timestamp) -> i64 {
    let step_ms = step_ms(retention_ms);
    let gaps = points.windows(2).map(|pair| gap_ms(&pair[0], &pair[1]).clamp(-step_ms, step_ms));
    let longest_ms = gaps.clone().fold(0, i64::max);
    let age_ms = gaps.fold(-longest_ms, i64::saturating_add);
    // A time in the future is wrong, and must not keep its generation forever.
    let wall_age_ms = now.0.saturating_sub(points[0].time.0);
    if wall_age_ms < 0 { age_ms } else { age_ms.min(wall_age_ms) }
}

fn step_ms(retention_ms: i64) -> i64 {
    (retention_ms / STEPS_PER_RETENTION).max(1)
}

fn gap_ms(earlier: &PointId, later: &PointId) -> i64 {
    later.time.0.saturating_sub(earlier.time.0)
}

/// Deletes the manifests, newest first, and then the packs. So an interruption leaves only valid points.
pub(crate) async fn delete(store: &dyn Store, mut names: Vec<String>) -> Result<(), StoreError> {
    let points: BTreeSet<_> = names.iter().filter_map(|it| PointId::of_object(it)).collect();
    for id in points.into_iter().rev() {
        store.delete(&id.object()).await?;
    }
    names.retain(|name| PointId::of_object(name).is_none());
    let deletions = stream::iter(names).map(|name| async move { store.delete(&name).await });
    deletions.buffered(REQUESTS_MAX).boxed().try_collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serial(counter: u64) -> Serial {
        Serial { counter, ..Serial::default() }
    }

    /// A point that is alone in its generation.
    fn full_point(counter: u64, time: i64) -> PointId {
        let serial = serial(counter);
        PointId { serial, generation: serial, time: Timestamp(time), is_complete: true }
    }

    #[test]
    fn wrong_clock_does_not_make_a_point_older() {
        for (case, times, measured_age_ms, is_outlived) in [
            ("old", &[0, 10, 20, 30, 40, 50][..], None, true),
            ("rare points", &[0, 100, 200, 300, 400, 500], None, true),
            ("many requested points", &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9], None, false),
            ("clock ahead", &[0, 10, 20, 30, 39, 900], None, false),
            ("clock was behind", &[-900, 1, 10, 20, 30, 39], None, false),
            ("clock was ahead", &[900, 10, 20, 30, 40, 50, 60, 70], None, true),
            ("leaders in turns", &[0, 901, 2, 903, 4, 905, 6, 907, 8, 909, 10, 911], None, false),
            ("clock corrected", &[0, 100, 200, 300, 400, 500, 600, 7], None, false),
            ("fast clock", &[0, 100, 200, 300, 400, 500], Some(39), false),
            ("measured", &[0, 1], Some(40), true),
        ] {
            let points: Vec<_> = (0..).zip(times).map(|(at, time)| full_point(at, *time)).collect();
            let lives = [(serial(0), Life { retention_ms: 40, measured_age_ms })].into();
            let outlived = outlived(&lives, &points, points.last().unwrap().time);
            assert_eq!(!outlived.is_empty(), is_outlived, "{case}");
        }
    }

    #[test]
    fn long_retention_ends_although_later_generations_expire_first() {
        for first_time in [0, 90_000, -90_000] {
            let first = full_point(0, first_time);
            let mut points = vec![first];
            for time in 1..=1_600 {
                points.push(full_point(time as u64, time));
                let life = |id: &PointId| Life {
                    retention_ms: if *id == first { 1_000 } else { 8 },
                    measured_age_ms: None,
                };
                let lives = points.iter().map(|id| (id.generation, life(id))).collect();
                let outlived = outlived(&lives, &points, Timestamp(time));
                points.retain(|id| !outlived.contains(&id.generation));
                assert!(time > 1_000 || points[0] == first, "{first_time}: it expires at {time}");
                assert!(points.len() <= 20, "{points:?}");
            }
            assert!(points[0].serial.counter > 1_590, "{points:?}");
        }
    }

    #[test]
    fn generation_expires_only_if_newer_points_cover_the_retention() {
        let regular = [0, 10, 20, 30, 40, 50, 60];
        let second = [1, 1, 2, 2, 2, 2, 2];
        for (case, generations, times, usable, interval_ms, now, expected) in [
            ("covered", second, regular, 7, 10, 60, 2),
            ("without a schedule", second, regular, 7, 0, 60, 2),
            ("too few points", second, regular, 7, 5, 60, 0),
            ("stalled or damaged", second, regular, 6, 10, 9_000, 1),
            ("nothing usable", second, regular, 0, 10, 9_000, 0),
            ("two lanes", [1, 1, 2, 1, 2, 2, 2], regular, 7, 10, 60, 1),
            ("clock ahead", [1, 1, 1, 1, 2, 2, 2], [0, 1, 2, 3, 4, 5, 900], 7, 10, 900, 1),
            ("clock was behind", second, [0, 1, -900, 3, 4, 5, 6], 7, 10, 6, 1),
            ("clock was ahead", second, [0, 900, 20, 30, 40, 50, 60], 7, 10, 60, 2),
        ] {
            let point = |at: usize| PointId {
                serial: serial(at as u64),
                generation: serial(generations[at]),
                time: Timestamp(times[at]),
                is_complete: true,
            };
            let points: Vec<_> = (0..7).map(point).collect();
            let settings = Settings { interval_ms, retention_ms: 40, ..Settings::default() };
            // Generation 0 has only packs.
            let all = (0..3).map(serial).collect();
            let expired = covered(&all, &points, &points[..usable], settings, Timestamp(now));
            assert_eq!(expired, (0..expected).map(serial).collect::<BTreeSet<_>>(), "{case}");
        }
    }
}
