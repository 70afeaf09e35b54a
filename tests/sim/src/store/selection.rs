//! Damages the store, and compares what the real catalog verifies and chooses with what is in it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_remote::catalog::{Catalog, Choice, ChoiceError, Point, Wanted};
use vltava_remote::manifest::{Highest, ReadError, Required};
use vltava_remote::names::PointId;
use vltava_remote::store::StoreError;

use super::bucket::Bucket;
use super::checker::KnownPoint;
use crate::checker::{Violation, violated};

/// The point to restore.
pub(super) struct Selected {
    pub(super) point: Point,
    pub(super) highest: Highest,
    pub(super) known: Arc<KnownPoint>,
}

fn listed_in(bucket: &Bucket) -> BTreeMap<PointId, Arc<KnownPoint>> {
    bucket.with(|state| state.checker.listed().map(|it| (it.id, it.clone())).collect())
}

/// Asks for a random point. `None` if there is no usable one.
pub(super) async fn select(bucket: &Bucket) -> Result<Option<Selected>, Violation> {
    let executor = &bucket.executor;
    let points: Vec<_> = listed_in(bucket).into_values().collect();
    if points.is_empty() {
        return Ok(None);
    }
    let aim = executor.one_of(&points);
    // The store of a tiered history has its own damage.
    if points.iter().all(|point| point.segments.is_empty()) && executor.one_in(3) {
        damage(bucket, &aim);
        verify(bucket).await?;
    }
    let mut matching = listed_in(bucket);
    let mut wanted = match executor.below(4) {
        0 => Wanted::Newest,
        1 => {
            matching.retain(|id, _| *id == aim.id);
            Wanted::Point(aim.id.serial)
        }
        _ => {
            matching.retain(|id, _| id.time <= aim.id.time);
            Wanted::AtOrBefore(aim.id.time)
        }
    };
    let accepts_incomplete = executor.one_in(2);
    let mut catalog = Catalog::list(bucket, Required::default()).await?;
    // The operator follows the advice of each error.
    loop {
        let newest = matching.pop_last();
        let (point, known) = match (catalog.choose(wanted, None, accepts_incomplete).await, newest)
        {
            (Err(ChoiceError::NoPoint), None) => return Ok(None),
            (Err(ChoiceError::Read(error)), _) => return Err(error.into()),
            (Err(ChoiceError::WrongClock(inversion)), Some((id, known)))
                if inversion.later == id && has_wrong_time(bucket, id) =>
            {
                executor.hit("time rejected after a wrong clock");
                wanted = Wanted::Point(id.serial);
                matching = [(id, known)].into();
                continue;
            }
            (Err(ChoiceError::Rejected(rejection)), Some((id, known))) if rejection.id == id => {
                executor.hit("point rejected");
                check_rejection(bucket, &known, rejection.older, accepts_incomplete)?;
                let Some(older) = rejection.older else { return Ok(None) };
                wanted = Wanted::Point(older.serial);
                matching = listed_in(bucket);
                matching.retain(|id, _| *id == older);
                continue;
            }
            (Ok(Choice { point, .. }), Some((id, known))) if point.id == id => (point, known),
            (result, newest) => violated!(
                "{wanted:?} matches {:?}, but results in {:?}",
                newest.map(|(id, _)| id),
                result.map(|choice| choice.point.id)
            ),
        };
        let exists =
            bucket.with(|it| known.needs.iter().all(|name| it.checker.objects.contains_key(name)));
        let is_allowed = point.id.is_complete || accepts_incomplete;
        if !is_allowed || !exists || point.metadata != known.metadata {
            violated!("{} is chosen, but is incomplete, damaged or misread", point.id.object());
        }
        if matches!(wanted, Wanted::AtOrBefore(_)) && has_wrong_time(bucket, point.id) {
            violated!("{} is chosen by a time that may be wrong", point.id.object());
        }
        let (highest, _) = catalog.highest(&point).await?;
        return Ok(Some(Selected { point, highest, known }));
    }
}

/// Whether an older point has a later time.
fn has_wrong_time(bucket: &Bucket, id: PointId) -> bool {
    listed_in(bucket).range(..id).any(|(older, _)| older.time > id.time)
}

/// Checks that a point is rejected for a reason, and that the advice skips no complete point.
fn check_rejection(
    bucket: &Bucket,
    rejected: &KnownPoint,
    advised: Option<PointId>,
    accepts_incomplete: bool,
) -> Result<(), Violation> {
    let is_intact = |point: &KnownPoint| bucket.with(|it| it.checker.is_intact(point));
    let is_complete = |point: &KnownPoint| {
        point.id.is_complete && bucket.with(|it| it.checker.has_segments_of(point))
    };
    if is_intact(rejected) && (accepts_incomplete || is_complete(rejected)) {
        violated!("{} is rejected without a reason", rejected.id.object());
    }
    for (id, point) in listed_in(bucket).range(..rejected.id) {
        if Some(*id) > advised && is_intact(point) && is_complete(point) {
            violated!("{advised:?} is advised, although {} is complete", id.object());
        }
    }
    Ok(())
}

/// Removes or truncates the manifest or a new pack of a point, or flips a bit in it.
fn damage(bucket: &Bucket, point: &KnownPoint) {
    let executor = &bucket.executor;
    let pack = point.packs.get(executor.below(point.packs.len() + 1));
    let name = pack.map_or_else(|| point.id.object(), |pack| pack.name.clone());
    let Some(data) = bucket.with(|it| it.checker.objects.remove(&name)) else { return };
    // A pack may have bytes that no point uses.
    let piece = pack.map(|pack| executor.one_of(&pack.pieces));
    let used = piece.map_or(0..data.len() as u64, |it| it.start..it.start + it.bytes);
    let mut data = data.to_vec();
    let position = executor.within(used) as usize;
    match executor.below(4) {
        0 => return executor.hit("object removed"),
        1 => data.truncate(position),
        _ => data[position] ^= 1_u8 << executor.below(8),
    }
    executor.hit(if pack.is_some() { "pack corrupted" } else { "manifest corrupted" });
    bucket.with(|state| {
        state.checker.objects.insert(name.clone(), data.into());
        state.checker.corrupted.insert(name);
    });
}

/// Checks that a verification names exactly the damaged objects and points.
async fn verify(bucket: &Bucket) -> Result<(), Violation> {
    let is_intact = |name: &str| bucket.with(|it| it.checker.has_intact(name));
    let mut catalog = Catalog::list(bucket, Required::default()).await?;
    let mut named = BTreeSet::new();
    for error in catalog.verify(None, &|_| {}).await? {
        match error {
            ReadError::Damaged { name, .. } | ReadError::Store(StoreError::NotFound(name))
                if !is_intact(&name) =>
            {
                named.insert(name);
            }
            error => violated!("a verification reports what is not damaged: {error}"),
        }
    }
    for (id, point) in listed_in(bucket) {
        // Older damage may be hidden behind a manifest that cannot be read.
        let damaged = point.needs.iter().rfind(|name| !is_intact(name));
        let reported = catalog.damage(id).await?;
        if reported.is_some() != damaged.is_some() || damaged.is_some_and(|it| !named.contains(it))
        {
            violated!(
                "{} lacks {damaged:?}, and a verification reports {reported:?} and {named:?}",
                id.object()
            );
        }
    }
    Ok(())
}
