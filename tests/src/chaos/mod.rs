//! Runs all kinds of clients on one secured cluster, while faults happen and an operator changes it.
//!
//! | module | contains |
//! | --- | --- |
//! | [`schedule`] | the steps of a round, which follow from its seed |
//! | `nodes` | the processes of the cluster, and their faults |
//! | `stalls` | disks that hang, and the check that the monitors respond meanwhile |
//! | `leak` | a client that leaks producers |
//! | `operator` | the commands of the operator |
//! | `store`, `backups` | the store of the backups; its outages, and restores into new clusters |
//! | `tiering` | the settings of tiered topics, and the check that their records leave the disks |
//! | `site` | addresses, users and topics: what a workload needs to start |
//! | `workloads` | the clients, each with its checker; a new feature adds a file there |
//! | `watchdog` | the check that `vltava doctor` names whatever makes no progress for 30 seconds |
//! | `memory` | the check that no node exceeds its `memory.bytes` |
//! | `webhook` | the check of the alerts that the nodes send |
//! | [`disasters`] | other rounds, with more faults than replication tolerates |
//!
//! After each step, every workload must continue on every partition, every group must have a coordinator,
//! and every checker must accept the history so far. A round fails if a node exits by itself, if it
//! exceeds its `memory.bytes`, if its memory pools do not drain at the end, or if a backup is damaged.
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files and clocks")]

mod backups;
pub mod disasters;
mod leak;
mod memory;
mod nodes;
mod operator;
pub mod schedule;
mod site;
mod stalls;
mod store;
mod tiering;
mod watchdog;
mod webhook;
mod workloads;

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use self::nodes::Nodes;
use self::operator::Operator;
use self::schedule::{Command, Fault, Schedule, Step};
use self::site::Site;
pub use self::workloads::workload_names;
use self::workloads::{Counter, Workloads};
use crate::harness::{Failed, Tested, Worker, eventually, now_ms};

/// The programs that a round starts.
#[derive(Clone, Copy, Debug)]
pub struct Binaries<'a> {
    /// Has the command line of `vltava`: commands, and the brokers of the mirrors.
    pub vltava: &'a str,
    /// Runs [`embedded::main`](crate::embedded::main): the nodes. Without it, they run `vltava`, and the
    /// workload of the pipelines in Rust is left out.
    pub pipelines: Option<&'a str>,
}

/// Runs one round on a new cluster, and prints its steps and what each workload has done. `selects`
/// says whether the workload with a name takes part.
///
/// Errors: a check has failed. The error names the directory with the logs of the nodes.
pub fn run(binaries: Binaries<'_>, schedule: &Schedule, selects: &dyn Fn(&str) -> bool) -> Tested {
    let Schedule { seed, layout, release, steps, .. } = schedule;
    println!("seed {seed}: {layout:?}, release {release:?}, {} steps", steps.len());
    let site = Arc::new(Site::new(binaries, schedule)?);
    let binary = binaries.pipelines.filter(|_| site.has_rust_pipelines).unwrap_or(binaries.vltava);
    let mut nodes = Nodes::start(binary, &site, schedule)?;
    run_on(&site, &mut nodes, steps, selects).map_err(|failed| {
        let saved = nodes.save_logs(*seed).map(|path| path.display().to_string());
        let logs = saved.unwrap_or_else(|failed| format!("not saved: {}", message(&failed)));
        Failed::from(format!("seed {seed}: {}\nlogs: {logs}", message(&failed)))
    })
}

fn run_on(
    site: &Arc<Site>,
    nodes: &mut Nodes,
    steps: &[Step],
    selects: &dyn Fn(&str) -> bool,
) -> Tested {
    let begun = Instant::now();
    let workloads = Arc::new(Workloads::start(site, selects)?);
    let watchdog = watchdog::start(Arc::clone(site), Arc::clone(&workloads));
    let mut round = Round { site, nodes, selects, workloads, watchdog, running_since_ms: 0 };
    if site.is_tiered() {
        // So that the first step, and every point that may be restored, has remote records.
        round.await_progress()?;
        tiering::enable(site)?.await_advanced(site)?;
    }
    round.await_running()?;
    for step in steps {
        println!("{:4} s  {step:?}", begun.elapsed().as_secs());
        let done = round.apply(step).and_then(|()| round.check());
        // What the watchdog has seen is the earlier failure.
        let done = round.watchdog.check().and(site.memory.check()).and(done);
        done.map_err(|failed| format!("{step:?}: {}", message(&failed)))?;
    }
    round.nodes.await_in_sync()?;
    round.await_progress()?;
    if site.store().is_some() {
        backups::take_point(site)?;
    }
    let Round { nodes, workloads, watchdog, .. } = round;
    watchdog.finish()?;
    println!("{:4} s  the workloads finish", begun.elapsed().as_secs());
    Arc::into_inner(workloads).expect("the watchdog has ended").finish(site)?;
    site.webhook.finish()?;
    nodes.check_running()?;
    site.memory.finish()?;
    nodes.await_pools_drained()?;
    nodes.destroy()?;
    let Some(store) = site.store() else { return Ok(()) };
    store.check_downloads()?;
    backups::verify(site, &store.url()).map(drop)
}

struct Round<'a> {
    site: &'a Arc<Site>,
    nodes: &'a mut Nodes,
    selects: &'a dyn Fn(&str) -> bool,
    workloads: Arc<Workloads>,
    watchdog: Worker,
    /// Since when all workloads run on this cluster. Earlier points may lack their topics.
    running_since_ms: i64,
}

impl Round<'_> {
    fn apply(&mut self, step: &Step) -> Tested {
        match *step {
            Step::Fault(fault) => self.inject(fault),
            Step::Command(command, fault) => self.command(command, fault),
            Step::RollingRestart => self.nodes.restart_one_by_one(),
            Step::Damage { replica, fault } => {
                let topic = self.nodes.damage(replica)?;
                fault.map_or(Ok(()), |fault| self.inject(fault))?;
                self.nodes.await_repaired(&topic, fault.is_some())
            }
            Step::Backlog { node, mebibytes, fault } => {
                let backlog = self.nodes.build_backlog(node, mebibytes)?;
                fault.map_or(Ok(()), |fault| self.inject(fault))?;
                self.nodes.await_caught_up(node, &backlog)
            }
            Step::StallDisk(stall) => self.stall_disks(stall),
            Step::LeakProducers { thousands, fault } => {
                self.leak_producers(1_000 * thousands, fault)
            }
            Step::Upgrade { node } => self.nodes.upgrade(node),
            Step::RollBack { node } => self.nodes.roll_back(node),
            Step::RejectedRollBack { node } => self.nodes.fail_to_roll_back(node),
            Step::UseNewFeatures => self.use_new_features(),
            Step::StoreOutage { fault } => self.fail_store(fault),
            Step::Restore { nodes, choice, fault } => self.restore(nodes, choice, fault),
            Step::Grow => self.nodes.grow(),
            Step::DrainAndUndrain { node, fault } => {
                self.command(Command::Drain { node }, fault)?;
                self.await_progress()?;
                self.command(Command::Undrain { node }, None)
            }
            Step::Shrink { node, fault } => {
                self.command(Command::Drain { node }, fault)?;
                self.nodes.remove(node)
            }
        }
    }

    fn use_new_features(&mut self) -> Tested {
        self.site.use_new_features()?;
        self.nodes.use_new_features()?;
        self.nodes.await_in_sync()?;
        self.watchdog.stop()?;
        let workloads = Arc::get_mut(&mut self.workloads).expect("the watchdog has ended");
        workloads.start_more(self.site, self.selects)?;
        self.watchdog = watchdog::start(Arc::clone(self.site), Arc::clone(&self.workloads));
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Tested {
        let Self { nodes, workloads, watchdog, .. } = self;
        nodes.inject(fault, || await_progress(workloads, watchdog, |_| true))
    }

    /// Runs a command, and meanwhile a fault.
    fn command(&mut self, command: Command, fault: Option<Fault>) -> Tested {
        let members = self.nodes.members().to_vec();
        let operator = Operator { site: self.site, members, may_retry: fault.is_some() };
        thread::scope(|scope| {
            let running = scope.spawn(|| operator.run(command));
            let injected = fault.map_or(Ok(()), |fault| self.inject(fault));
            injected.and(running.join().map_err(|_| "the operator panicked")?)
        })
    }

    fn await_progress(&self) -> Tested {
        await_progress(&self.workloads, &self.watchdog, |_| true)
    }

    fn await_writes(&self) -> Tested {
        await_progress(&self.workloads, &self.watchdog, |it| it.what.contains("writes"))
    }

    /// Waits until the workloads run on a new cluster.
    fn await_running(&mut self) -> Tested {
        self.await_progress()?;
        self.running_since_ms = now_ms();
        Ok(())
    }

    fn check(&mut self) -> Tested {
        let continued = self.await_progress();
        self.nodes.check_running().and(continued)?;
        println!("        every workload continues; the audits begin");
        let local_starts = tiering::enable(self.site)?;
        self.nodes.await_coordinators()?;
        self.workloads.audit(self.site)?;
        local_starts.await_advanced(self.site)
    }
}

/// Waits until every selected counter of every workload has grown.
fn await_progress(
    workloads: &Workloads,
    watchdog: &Worker,
    selects: fn(&Counter) -> bool,
) -> Tested {
    let mut waiting = workloads.progress()?;
    waiting.retain(|counter, _| selects(counter));
    let continued = eventually("every workload continues", || {
        watchdog.check()?;
        let now = workloads.progress()?;
        waiting.retain(|counter, before| now.get(counter).is_none_or(|now| now <= before));
        Ok(waiting.is_empty())
    });
    let waiting: Vec<_> = waiting.keys().map(ToString::to_string).collect();
    Ok(continued.map_err(|it| format!("{}\nwaited for: {}", message(&it), waiting.join(", ")))?)
}

fn message(failed: &Failed) -> &str {
    failed.message().unwrap_or("no message")
}
