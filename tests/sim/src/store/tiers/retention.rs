//! Runs local retention behind the real keepers. A report of a bad object reaches all replicas at once.
//!
//! Checks that no replica deletes records whose object was reported, and is still missing or corrupt.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use vltava_metadata::image::Suspects;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_remote::agent::Host;
use vltava_remote::keeper::{Holder, Keeper};
use vltava_remote::lineage::Lineage;
use vltava_remote::names;
use vltava_remote::pack::PartitionKey;
use vltava_remote::upload::Leader;
use vltava_storage::remote_index::RemoteSegment;

use super::{Local, Tiering, is_intact, lineage};
use crate::checker::{Violation, violated};
use crate::store::site::{Site, State};

/// The bad objects that a cluster has found.
#[derive(Default)]
pub(in crate::store) struct Reports {
    /// What the metadata has. It survives restarts, unlike the keepers.
    suspects: BTreeMap<PartitionKey, Suspects>,
    /// The objects that were reported since they were last intact.
    pub(in crate::store) names: BTreeSet<String>,
    count: i64,
}

/// Reports an object, unless it is intact or already reported.
pub(in crate::store) fn report(site: &Site, key: PartitionKey, segment: RemoteSegment) {
    let name = names::segment(key, &segment);
    if is_intact(site, &name) {
        return;
    }
    site.with(|state| {
        let reports = &mut state.tiers.reports;
        if reports.names.insert(name) {
            reports.count += 1;
            let RemoteSegment { base_offset, end_offset, .. } = segment;
            let found = Suspects { base_offset, end_offset, found_at: Timestamp(reports.count) };
            let earlier = reports.suspects.get(&key).copied();
            reports.suspects.insert(key, found.including(earlier, Offset::ZERO));
        }
    });
}

/// Applies local retention, and starts the checks that are due.
pub(super) fn apply(local: Local, keeper: &Arc<Keeper>) -> Result<(), Violation> {
    let site = local.process.site.clone();
    let key = local.key();
    if let Some((segment, _)) = keeper.first_bad() {
        site.bucket.with(|it| it.checker.segments.check_loss(&names::segment(key, &segment)))?;
        report(&site, key, segment);
    }
    if let Some(suspects) = site.with(|it| it.tiers.reports.suspects.get(&key).copied()) {
        keeper.observe(suspects, local.view().log_start_offset);
    }
    let Tiering { local_ms, local_bytes, .. } = site.tiering();
    let now = local.now();
    let before = local.view().local_start();
    let kept_from = keeper.kept_from();
    let due = local.drive(|it, _| {
        it.with_log(|log| log.apply_local_retention_before(kept_from, now, local_ms, local_bytes))
    });
    check_deletion(&local, before)?;
    let has_work = keeper.poll(&local.view(), due.unwrap_or_default(), site.steady_ms());
    if keeper.is_holding() && keeper.first_bad().is_some() {
        site.executor.hit("records of a bad object kept");
    }
    // Running checks have the second reference.
    if has_work && Arc::strong_count(keeper) == 1 {
        let keeper = keeper.clone();
        local.process.clone().spawn(Box::pin(async move { while keeper.step(&local).await {} }));
    }
    Ok(())
}

/// Checks the objects of the records that a replica has deleted since its local start was `before`.
fn check_deletion(local: &Local, before: Offset) -> Result<(), Violation> {
    let site = &local.process.site;
    let view = local.view();
    if view.local_start() <= before {
        return Ok(());
    }
    site.executor.hit("local segment deleted");
    let deleted =
        view.remote.iter_from(before).take_while(|it| it.base_offset < view.local_start());
    for segment in deleted.filter(|it| !it.is_lost) {
        let name = names::segment(local.key(), &segment);
        // A replica that lags does not know yet that an object has expired.
        let has_expired = site.bucket.with(|it| it.checker.segments.is_deleted(&name));
        let is_reported = site.with(|it| it.tiers.reports.names.contains(&name));
        if is_reported && !has_expired && !is_intact(site, &name) {
            violated!(
                "replica {} deletes its records of {name}, which is known to be bad",
                local.id
            );
        }
    }
    Ok(())
}

#[async_trait]
impl Holder for Local {
    fn stores(&self) -> Lineage {
        lineage(&self.process.site)
    }

    async fn confirm_topic(&self) -> Result<(), String> {
        let image = self.process.site.with(State::committed_image);
        image.topic_by_id(self.key().topic).map(drop).ok_or_else(|| "it was deleted".to_owned())
    }
}
