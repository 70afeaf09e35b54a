//! Incidents that try to make points expire too soon, or to keep them from expiring.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use vltava_protocol::ids::Timestamp;
use vltava_remote::cluster::{BackupError, Settings};
use vltava_remote::coordinator::{Command, ExpiryPlan, ExpiryRequest};

use super::bucket::{DELAYS, SLOW};
use super::ending::{execute, expire_all, recover};
use super::faults::LENGTH;
use super::site::Site;
use crate::checker::{Violation, violated};
use crate::coordinators::faults::NODES;
use crate::network::Time;
use crate::plan::Action;
use crate::world::TICK;

/// The number of random requests and clock jumps in one history.
const CHANGES: usize = 30;

/// A user changes the settings and requests points, while clocks jump and the coordinator moves. Afterwards,
/// all points must still expire.
pub(super) async fn change_settings(site: &Site) -> Result<(), Violation> {
    let executor = &site.executor;
    let own = site.config.settings;
    site.with(|it| it.metadata.is_finalized = executor.one_in(2));
    for _ in 0..CHANGES {
        match executor.below(12) {
            0..4 => {
                let retention_ms = own.retention_ms;
                let interval_ms = own.interval_ms;
                let retention_ms = executor.one_of(&[7, 7, retention_ms / 2, retention_ms * 2]);
                let interval_ms = executor.one_of(&[0, interval_ms / 4, interval_ms * 100]);
                alter(site, Settings { retention_ms, interval_ms, ..own });
            }
            4 => {
                let error_ms = executor.one_of(&[-100_i64, -1, 0, 1, 100]) * own.retention_ms;
                site.bucket.with(|it| it.checker.has_wrong_clocks = true);
                site.with(|it| it.clock_errors_ms.fill(error_ms));
            }
            5 => move_coordinator(site),
            6 if executor.one_in(3) => site.with(|it| it.metadata.is_finalized = true),
            _ => _ = site.with(|it| it.handle.submit(Command::Full)),
        }
        executor.pass(executor.within(TICK..6 * TICK)).await;
    }
    alter(site, own);
    site.with(|it| it.clock_errors_ms.fill(0));
    expire_all(site).await
}

fn alter(site: &Site, settings: Settings) {
    let retention = (settings.retention_ms / site.config.pace) as Time;
    site.with(|it| it.settings = settings);
    site.bucket.with(|it| it.checker.requests.changed = Some((site.executor.now(), retention)));
}

fn move_coordinator(site: &Site) {
    site.with(|state| {
        let transfer =
            Action::Transfer { group: state.metadata.group, pick: site.executor.below(NODES) };
        state.workload.world().plan(site.executor.now(), transfer);
    });
}

/// Makes the store reject all writes, and waits for a new coordinator, which cannot write its token.
pub(super) async fn fill_store(site: &Site) -> Result<(), Violation> {
    site.bucket.with(|it| it.is_full = true);
    site.executor.hit("store: full");
    let earlier = site.with(|it| it.handle.clone());
    let moved = site.executor.retry(|| async {
        move_coordinator(site);
        site.executor.pass(SLOW).await;
        let has_moved = site.with(|it| !Arc::ptr_eq(&it.handle, &earlier));
        has_moved.then_some(()).ok_or_else(|| "the coordinator does not move".to_owned())
    });
    moved.await
}

/// An operator makes room in a full store by deleting some points, or all. Backups must then continue.
pub(super) async fn expire_in_full_store(site: &Site) -> Result<(), Violation> {
    let executor = &site.executor;
    fill_store(site).await?;
    // A write from the time of the faults could otherwise bring a deleted point back.
    executor.pass((LENGTH + DELAYS.late + SLOW).saturating_sub(executor.now())).await;
    let listed = || site.bucket.with(|it| it.checker.listed().map(|it| it.id).collect::<Vec<_>>());
    let before = executor.one_of(&[executor.one_of(&listed()).time, Timestamp(i64::MAX)]);
    if executor.one_in(2) {
        meet_foreign_token(site, before).await?;
    }
    site.bucket.with(|it| it.checker.requests.accepted_before = Some(before));
    let plan = executor.retry(|| execute_plan(site, before)).await?;
    site.bucket.with(|it| it.checker.requests.accepted_before = None);
    let remaining = listed();
    if !remaining.is_empty() && remaining.iter().all(|id| id.time < before) {
        violated!("{plan:?} has left {remaining:?}");
    }
    if plan.newest_kept.is_some_and(|id| !remaining.contains(&id)) {
        violated!("{plan:?} has deleted the point that it promised to keep");
    }
    site.bucket.with(|it| it.is_full = false);
    recover(site).await
}

/// A foreign token stops deletions in a full store too, and an adoption needs no space.
async fn meet_foreign_token(site: &Site, before: Timestamp) -> Result<(), Violation> {
    site.bucket.with(|state| {
        state.checker.is_cloned = true;
        state.set(site.executor.now(), "owner/500000-00000000", Some(Bytes::new()));
    });
    let rejected = site.executor.retry(|| async {
        match execute_plan(site, before).await {
            Err(error) if error == BackupError::Foreign.to_string() => Ok(()),
            result => Err(format!("an early expiry ignores a foreign token: {result:?}")),
        }
    });
    rejected.await?;
    site.executor.hit("foreign token in a full store");
    execute(site, Command::Adopt).await.map(drop)
}

async fn execute_plan(site: &Site, before: Timestamp) -> Result<ExpiryPlan, String> {
    let call = |accepted| {
        let response = site.with(|it| it.handle.expire(ExpiryRequest { before, accepted }));
        response.map(|result| result.map_err(|error| error.to_string()))
    };
    let plan = call(None).await?;
    call(Some(plan.id)).await
}
