//! Simulates backups and restores: a cluster with faults writes restore points to a store with faults. Then
//! a random point is loaded on another number of nodes, and the workload continues there.
//!
//! ```text
//! faults, ending ──▶ site: replicas, workload ◀──▶ agents, coordinators ──▶ bucket ──▶ checker
//!                                              new cluster ◀── restore ◀── selection ◀──┘
//! ```
//!
//! **Real:** all of `vltava_remote`, the replicas and their logs, the images of the metadata, and the
//! coordinators of groups and transactions.
//!
//! **Modeled:** the controller, and the order of the steps of a restore. The metadata is never lost, and a
//! restore computes its identifiers but does not import it. A node restarts between loading its logs and
//! using them.
//!
//! Some histories have keys, and each one ends with the attacks of an adversary.
//!
//! The histories of [`tiered`] have a tiered topic instead of these workloads.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use self::bucket::{Bucket, DELAYS};
use self::executor::Executor;
use self::faults::{LENGTH, source_world};
use self::site::{Config, Site};
use crate::checker::Violation;
use crate::coordinators::Outcome;
use crate::groups::Groups;
use crate::network::Time;
use crate::plan::Action;
use crate::transactions::Transactions;

mod adversary;
mod bucket;
mod checker;
mod ending;
mod executor;
mod expiry;
mod faults;
mod ids;
mod keys;
mod metadata;
mod node;
mod restore;
mod selection;
mod site;
pub mod tiered;
mod tiers;

/// Runs the history of a seed.
pub fn run(seed: u64) -> Outcome {
    let site = create_site(seed);
    keys::plan(&site, seed, LENGTH / 2);
    outcome_of(&site, run_history)
}

fn outcome_of(
    site: &Arc<Site>,
    history: impl FnOnce(&Arc<Site>, &mut Vec<(Time, Action)>) -> Result<(), Violation>,
) -> Outcome {
    site.bucket.with(|it| {
        it.checker.interval = site.config.interval;
        it.checker.retention = site.config.retention;
    });
    let mut scenario = Vec::new();
    let result = catch_unwind(AssertUnwindSafe(|| history(site, &mut scenario)));
    let result = result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().copied();
        let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        Err(Violation(format!("a task has panicked: {}", text.unwrap_or("no message"))))
    });
    let mut coverage = site.executor.coverage.lock().clone();
    site.bucket.with(|it| coverage.add(&it.checker.coverage));
    Outcome { steps: site.executor.steps(), coverage, violation: result.err(), scenario }
}

/// Transactions and groups take much more CPU time than plain records, so only some seeds have them.
fn create_site(seed: u64) -> Arc<Site> {
    let executor = Executor::new(seed);
    let bucket = Bucket::new(executor.clone(), DELAYS);
    let config = Config::random(&executor, seed, &[1, 10, 50], DELAYS);
    let rng = ChaCha8Rng::seed_from_u64(executor.random());
    if seed.is_multiple_of(4) {
        let (world, metadata) = source_world(&executor, Transactions::GROUPS);
        Site::new(bucket, config, Box::new(Transactions::in_world(world, rng)), metadata)
    } else if seed % 16 == 1 {
        let (world, metadata) = source_world(&executor, 1);
        Site::new(bucket, config, Box::new(Groups::in_world(world, rng)), metadata)
    } else {
        let (world, metadata) = source_world(&executor, 0);
        Site::new(bucket, config, Box::new(world), metadata)
    }
}

fn run_history(site: &Arc<Site>, scenario: &mut Vec<(Time, Action)>) -> Result<(), Violation> {
    let executor = &site.executor;
    let bucket = &site.bucket;
    executor.spawn(Box::pin(node::serve(site.clone())));
    executor.block_on(async {
        faults::inject(site, scenario).await;
        ending::run(site).await
    })?;
    site.world(|world| executor.coverage.lock().add(&world.coverage));
    executor.block_on(adversary::attack(site))?;
    if executor.one_in(2) {
        // The disaster was in the middle of the faults, and perhaps of an upload or an expiry pass.
        bucket.with(|it| it.checker.objects = it.objects_at(executor.within(LENGTH / 2..LENGTH)));
    }
    let Some(selected) = executor.block_on(selection::select(bucket))? else {
        executor.hit("no point to restore");
        return Ok(());
    };
    let result = executor.block_on(restore::run(bucket, &selected));
    result.map_err(|it| Violation(format!("in a restore of {}: {it}", selected.point.id.object())))
}
