//! The steps that concern backups: an outage of the store, and the restore of a random point.
//!
//! Only points that were taken while all clients ran are restored. The clients stop before the nodes are
//! killed, so that none of them sends an old request to the new cluster, which has the same addresses.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::nodes::Nodes;
use super::operator::retry;
use super::schedule::Fault;
use super::site::Site;
use super::workloads::Restore;
use super::{Round, message, watchdog};
use crate::harness::{Tested, now_ms, until};

/// A user who is added after the last point that may be restored.
const LOST_USER: &str = "lost-user";
/// The longest time from the start of a restore to its fault.
const FAULT_DELAY_MAX: Duration = Duration::from_secs(5);
/// That time is halved less often than this. Most delays are short, because the first phases are.
const FAULT_DELAY_HALVINGS: u16 = 9;

/// The output of `vltava backup verify --json`.
#[derive(Deserialize)]
struct Verified {
    points: Vec<Point>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Point {
    #[serde(rename = "point")]
    id: String,
    time: i64,
    complete: bool,
}

impl Round<'_> {
    /// Without the store, nodes must start and workloads must continue. Backups must resume afterwards.
    /// With tiering, only producers must continue: a reader that is behind needs the store.
    pub(super) fn fail_store(&mut self, fault: Option<Fault>) -> Tested {
        let site = self.site;
        let Some(store) = site.store() else {
            println!("        skipped: release 1.0 has no backups");
            return Ok(());
        };
        if site.is_tiered() {
            self.watchdog.stop()?;
            store.lose_responses();
            self.await_writes()?;
        }
        store.fail_during(|| {
            if let Ok(output) = run(site, "backup now") {
                return Err(format!("a backup succeeds without the store: {output}").into());
            }
            fault.map_or(Ok(()), |fault| self.inject(fault))?;
            if site.is_tiered() { self.await_writes() } else { self.await_progress() }
        })?;
        if site.is_tiered() {
            self.watchdog = watchdog::start(Arc::clone(site), Arc::clone(&self.workloads));
        }
        take_point(site).map(drop)
    }

    /// Replaces the cluster with one of `count` nodes, and restores the point that `choice` selects.
    pub(super) fn restore(&mut self, count: usize, choice: u16, fault: Option<Fault>) -> Tested {
        let site = self.site;
        let store = site.store().ok_or("release 1.0 has no backups")?;
        let times_ms = self.running_since_ms..=take_point(site)?.time;
        // Every workload is to lose something in every partition.
        site.run(&format!("user add {LOST_USER}"))?;
        self.await_progress()?;
        self.watchdog.stop()?;
        let workloads = Arc::get_mut(&mut self.workloads).expect("the watchdog has ended");
        workloads.stop(site)?;
        self.nodes.destroy()?;

        let url = store.url();
        let mut points = verify(site, &url)?;
        points.retain(|point| point.complete && times_ms.contains(&point.time));
        let index = usize::from(choice).checked_rem(points.len());
        let point = &points[index.ok_or("the point of `backup now` is not listed")?];
        let age_ms = now_ms() - point.time;
        println!("        restoring {point:?} from {url}, which is {age_ms} ms old");
        store.add_cluster()?;
        self.nodes.replace(count)?;
        let begun_ms = now_ms();
        let start = format!("restore start --from {url} --at {}", point.id);
        if let Some(fault) = fault {
            let delay = FAULT_DELAY_MAX / 2_u32.pow(u32::from(choice % FAULT_DELAY_HALVINGS));
            start_with_fault(site, self.nodes, &start, fault, delay)?;
        } else {
            run(site, &start)?;
        }
        self.nodes.await_in_sync()?;
        let restore = Restore { instant_ms: point.time, unfinished_ms: begun_ms..now_ms() };
        run(site, "restore finish")?;
        println!("        the restore is finished after {} ms", now_ms() - begun_ms);

        self.nodes.start_pipelines()?;
        self.nodes.await_coordinators()?;
        if site.run("user list")?.contains(LOST_USER) {
            return Err("a user from after the point is restored".into());
        }
        site.rewind_topics(point.time)?;
        workloads.resume(site, &restore)?;
        println!("        every workload accepts the restored state");
        self.watchdog = watchdog::start(Arc::clone(site), Arc::clone(&self.workloads));
        self.await_running()
    }
}

/// Starts a restore, causes a fault after it has begun, and waits until it is ready.
fn start_with_fault(
    site: &Site,
    nodes: &mut Nodes,
    start: &str,
    fault: Fault,
    delay: Duration,
) -> Tested {
    let phase = || -> Tested<Value> {
        let status: Value = serde_json::from_str(&run(site, "restore status")?)?;
        Ok(status["restore"]["phase"].clone())
    };
    thread::scope(|scope| -> Tested {
        let command = scope.spawn(|| run(site, start));
        let first = until("the restore begins", || {
            let current = phase()?;
            Ok((command.is_finished() || !current.is_null()).then_some(current))
        })?;
        thread::sleep(delay);
        let has_ended = command.is_finished();
        println!("        the fault happens {delay:?} after the phase was {first}");
        nodes.inject(fault, || Ok(()))?;
        match command.join().map_err(|_| "the operator panicked")? {
            Err(failed) if has_ended => return Err(failed),
            // The restore must continue without the command.
            Err(failed) => println!("        {}", message(&failed)),
            Ok(_) => {}
        }
        Ok(())
    })?;
    // A node that has just started may not have applied the restore yet.
    retry(|| match run(site, "restore status --wait").and_then(|_| phase())? {
        phase if phase == "Ready" => Ok(()),
        phase => Err(format!("the restore is in the phase {phase}").into()),
    })
}

/// Requests points until one is complete. That may fail while leaders move.
pub(super) fn take_point(site: &Site) -> Tested<Point> {
    let begun_ms = now_ms();
    let output = retry(|| {
        run(site, "backup now").inspect_err(|failed| println!("        {}", message(failed)))
    })?;
    let point: Point = serde_json::from_str(&output)?;
    if !point.complete || !(begun_ms..=now_ms()).contains(&point.time) {
        return Err(format!("`backup now` at {begun_ms} returns {point:?}").into());
    }
    Ok(point)
}

/// Checks that no point is damaged, and returns all. No node may run, or points could expire meanwhile.
pub(super) fn verify(site: &Site, url: &str) -> Tested<Vec<Point>> {
    // The cluster gets its key only after an upgrade.
    let unencrypted = if site.old_binary.is_some() { " --accept-unencrypted" } else { "" };
    let output = site.run(&format!("backup verify --json --from {url}{unencrypted}"))?;
    let Verified { points } = serde_json::from_str(&output)?;
    let complete = points.iter().filter(|point| point.complete).count();
    println!("        restore points: {}, complete: {complete}", points.len());
    Ok(points)
}

/// Runs a command at the admin listener, and returns its JSON.
fn run(site: &Site, arguments: &str) -> Tested<String> {
    site.run(&format!("{arguments} --json --admin {}", site.admin()?))
}
