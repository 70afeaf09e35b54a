//! Runs the passes that delete expired generations, and the early expiry that an operator requests.
//!
//! **Invariant:** only an accepted plan deletes a point before the end of its retention. The plan is computed
//! again while no lane runs, so it deletes no point that the operator has not seen.

use std::collections::{BTreeMap, BTreeSet};

use futures_channel::oneshot;
use serde::{Deserialize, Serialize};
use vltava_metadata::recovery::plan_id;
use vltava_protocol::ids::Timestamp;

use super::Coordinator;
use crate::catalog::{Catalog, Defect, separate_damage};
use crate::cluster::BackupError;
use crate::expiry::{self, Life};
use crate::manifest::ReadError;
use crate::names::{PointId, Serial, generation_of};

/// A request to delete the oldest generations, up to the first one with a point at or after `before`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpiryRequest {
    pub before: Timestamp,
    /// The id of the plan to execute. Without it, nothing is deleted.
    pub accepted: Option<String>,
}

/// What an early expiry deletes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExpiryPlan {
    pub id: String,
    pub expired: Option<Points>,
    /// The size of the manifests and packs, including those of interrupted uploads.
    pub bytes: u64,
    /// The oldest generation that remains.
    pub next_generation: Option<Points>,
    /// The newest complete point that remains, according to `Catalog::defect`.
    pub newest_kept: Option<PointId>,
}

/// The number and the times of some points.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Points {
    pub count: usize,
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

impl Points {
    fn of(points: &[PointId]) -> Option<Self> {
        let times = || points.iter().map(|id| id.time);
        Some(Self { count: points.len(), earliest: times().min()?, latest: times().max()? })
    }
}

/// A request that the coordinator has not taken yet.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) request: ExpiryRequest,
    pub(super) reply: oneshot::Sender<Result<ExpiryPlan, BackupError>>,
}

/// A pass follows an attempt at a point, so there is none while backups are off or the store is down.
pub(super) async fn run(cx: &Coordinator<'_>) {
    let mut passes = Passes { cx, recorded: BTreeMap::new() };
    let mut passed_ms = None;
    loop {
        cx.until(|| cx.is_pass_due(passed_ms)).await;
        let Some(in_use) = cx.in_use.lock().take() else { continue };
        let error = passes.pass(in_use).await.err();
        if let Some(error) = &error {
            tracing::warn!(%error, "cannot delete expired objects from the store");
        }
        cx.handle.status.lock().expiry_error = error;
        passed_ms = Some(cx.cluster.steady_ms());
    }
}

/// The state between passes.
struct Passes<'a> {
    cx: &'a Coordinator<'a>,
    /// The retention in each manifest that was read.
    recorded: BTreeMap<PointId, Option<i64>>,
}

impl Passes<'_> {
    async fn pass(&mut self, in_use: Serial) -> Result<(), BackupError> {
        let cx = self.cx;
        let mut catalog = cx.catalog().await?;
        let mut older = generations(&catalog);
        older.retain(|generation| *generation < in_use);
        self.recorded.retain(|id, _| older.contains(&id.generation));
        cx.written.lock().retain(|serial, _| *serial >= in_use || older.contains(serial));

        let mut usable = catalog.points.clone();
        usable.retain(|id| id.is_complete);
        let mut expired = self.expired(&older, &catalog.points, &usable).await?;
        // Most passes end here, and check no chain.
        if let Some(oldest) = expired.first().copied() {
            catalog.read_all_references().await?;
            for id in std::mem::take(&mut usable).into_iter().filter(|id| id.generation > oldest) {
                match catalog.defect(id, None).await? {
                    None => usable.push(id),
                    Some(Defect::Unchecked(error)) if error.is_undecryptable() => {
                        return Err(error.into());
                    }
                    Some(_) => {}
                }
            }
            expired = self.expired(&older, &catalog.points, &usable).await?;
        }

        let _ = cx.check_no_copy().await?;
        let mut names = objects_of(&catalog, &expired);
        if !names.is_empty() {
            tracing::info!(objects = names.len(), "deleting expired backups");
        }
        names.extend(cx.owner.lock().await.obsolete());
        Ok(expiry::delete(cx.store, names).await?)
    }

    /// Selects the expired ones of `generations`.
    async fn expired(
        &mut self,
        generations: &BTreeSet<Serial>,
        points: &[PointId],
        usable: &[PointId],
    ) -> Result<BTreeSet<Serial>, ReadError> {
        let cluster = self.cx.cluster;
        let settings = cluster.settings();
        let now = cluster.now();
        let mut lives = BTreeMap::new();
        for generation in expiry::covered(generations, points, usable, settings, now) {
            let mut retention_ms = settings.retention_ms;
            let mut last = None;
            for id in points.iter().filter(|id| id.generation == generation) {
                let recorded = self.recorded_retention_ms(*id).await?;
                retention_ms = retention_ms.max(settings.retention_ms_of(recorded));
                last = Some(*id);
            }
            let written = self.cx.written.lock().get(&generation).copied();
            let written = written.filter(|(id, _)| Some(*id) >= last);
            let measured_age_ms = written.map(|(_, written_ms)| cluster.steady_ms() - written_ms);
            lives.insert(generation, Life { retention_ms, measured_age_ms });
        }
        Ok(expiry::outlived(&lives, points, now))
    }

    /// A damaged manifest counts as one that records none, or it would never expire.
    async fn recorded_retention_ms(&mut self, id: PointId) -> Result<Option<i64>, ReadError> {
        if let Some(recorded) = self.recorded.get(&id) {
            return Ok(*recorded);
        }
        let manifest = self.cx.read_manifest(id).await;
        self.cx.wait_for_cut().await;
        let Ok(state) = separate_damage(manifest.and_then(|it| it.state()))? else {
            return Ok(None);
        };
        let recorded = state.retention_ms.get().copied();
        self.recorded.insert(id, recorded);
        Ok(recorded)
    }
}

/// Responds to the requests for plans. Returns when a request to execute one is waiting.
pub(super) async fn serve_plans(cx: &Coordinator<'_>) {
    loop {
        cx.until(|| cx.handle.expiry.lock().is_some()).await;
        let waiting = cx.handle.expiry.lock().take_if(|it| it.request.accepted.is_none());
        let Some(waiting) = waiting else { return };
        respond(cx, waiting).await;
    }
}

/// Executes the waiting request. No lane may run meanwhile.
pub(super) async fn execute_plan(cx: &Coordinator<'_>) {
    let waiting = cx.handle.expiry.lock().take();
    if let Some(waiting) = waiting {
        respond(cx, waiting).await;
    }
}

async fn respond(cx: &Coordinator<'_>, Waiting { request, reply }: Waiting) {
    if !reply.is_canceled() {
        // The caller may be gone by now.
        let _ = reply.send(expire_early(cx, &request).await);
    }
}

async fn expire_early(
    cx: &Coordinator<'_>,
    request: &ExpiryRequest,
) -> Result<ExpiryPlan, BackupError> {
    let _ = cx.check_no_copy().await?;
    let mut catalog = cx.catalog().await?;
    // Later generations remain too, because their times may come from a clock that was behind.
    let recent = catalog.points.iter().filter(|id| id.time >= request.before);
    let first_kept = recent.map(|id| id.generation).min();
    let mut expired = generations(&catalog);
    expired.retain(|generation| first_kept.is_none_or(|kept| *generation < kept));
    let plan = plan(&mut catalog, &expired, first_kept).await?;
    let Some(accepted) = &request.accepted else { return Ok(plan) };
    if *accepted != plan.id {
        return Err(BackupError::PlanChanged);
    }
    let _ = cx.check_no_copy().await?;
    let points = plan.expired.map_or(0, |it| it.count);
    tracing::warn!(points, plan = %plan.id, "deleting restore points before their retention ends");
    {
        let mut status = cx.handle.status.lock();
        if status.newest_complete.is_some_and(|id| expired.contains(&id.generation)) {
            status.newest_complete = plan.newest_kept;
        }
    }
    expiry::delete(cx.store, objects_of(&catalog, &expired)).await?;
    Ok(plan)
}

async fn plan(
    catalog: &mut Catalog<'_>,
    expired: &BTreeSet<Serial>,
    first_kept: Option<Serial>,
) -> Result<ExpiryPlan, ReadError> {
    let (points, mut kept): (Vec<PointId>, Vec<PointId>) =
        catalog.points.iter().partition(|id| expired.contains(&id.generation));
    let mut newest_kept = None;
    for id in kept.iter().rev().filter(|id| id.is_complete) {
        if catalog.defect(*id, None).await?.is_none() {
            newest_kept = Some(*id);
            break;
        }
    }
    kept.retain(|id| Some(id.generation) == first_kept);
    // New points in the generations that remain do not change the id.
    let mut facts: Vec<_> = points.iter().map(|id| id.object()).collect();
    facts.push(newest_kept.is_some().to_string());
    let sizes = objects_of(catalog, expired).into_iter().map(|name| catalog.objects[&name]);
    Ok(ExpiryPlan {
        id: plan_id(facts.join(" ").as_bytes()),
        expired: Points::of(&points),
        bytes: sizes.fold(0, u64::saturating_add),
        next_generation: Points::of(&kept),
        newest_kept,
    })
}

/// All generations with an object, which may have no point.
fn generations(catalog: &Catalog<'_>) -> BTreeSet<Serial> {
    catalog.objects.keys().filter_map(|name| generation_of(name)).collect()
}

fn objects_of(catalog: &Catalog<'_>, generations: &BTreeSet<Serial>) -> Vec<String> {
    let is_member =
        |name: &&String| generation_of(name).is_some_and(|it| generations.contains(&it));
    catalog.objects.keys().filter(is_member).cloned().collect()
}
