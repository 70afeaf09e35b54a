//! Deletes old generations.
//!
//! **Invariant:** a generation is deleted only if complete points of newer generations cover the retention
//! both in time and in number, and all their objects exist. So neither a wrong clock, nor a stalled backup,
//! nor a lifecycle rule of the bucket makes it delete the last good point. A stale listing or a deposed
//! coordinator sees fewer new points, and deletes less.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use vltava_protocol::ids::Timestamp;

use crate::catalog::{Catalog, REQUESTS_MAX};
use crate::cluster::Settings;
use crate::manifest::ReadError;
use crate::names::{PointId, Serial, generation_of};
use crate::store::{Store, StoreError};

/// How many complete points remain at least.
const POINTS_MIN: i64 = 3;

/// Returns the objects of the expired generations before `in_use`.
pub(crate) async fn expired_objects(
    catalog: &mut Catalog<'_>,
    in_use: Serial,
    settings: Settings,
    now: Timestamp,
) -> Result<Vec<String>, ReadError> {
    let mut older: BTreeSet<_> =
        catalog.objects.keys().filter_map(|it| generation_of(it)).collect();
    older.retain(|generation| *generation < in_use);
    let complete: Vec<_> = catalog.points.iter().copied().filter(|it| it.is_complete).collect();
    // Most passes end here, and read no manifest.
    if expired(&older, &catalog.points, &complete, settings, now).is_empty() {
        return Ok(Vec::new());
    }
    let mut intact = Vec::new();
    for id in complete {
        if catalog.damage(id).await?.is_none() {
            intact.push(id);
        }
    }
    let expired = expired(&older, &catalog.points, &intact, settings, now);
    let is_expired = |name: &&String| generation_of(name).is_some_and(|it| expired.contains(&it));
    Ok(catalog.objects.keys().filter(is_expired).cloned().collect())
}

/// Selects the `generations` that the `usable` points make unnecessary. Points are sorted, oldest first.
fn expired(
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

    #[test]
    fn generation_expires_only_if_newer_points_cover_the_retention() {
        let serial = |counter| Serial { counter, ..Serial::default() };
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
            let expired = expired(&all, &points, &points[..usable], settings, Timestamp(now));
            assert_eq!(expired, (0..expected).map(serial).collect::<BTreeSet<_>>(), "{case}");
        }
    }
}
