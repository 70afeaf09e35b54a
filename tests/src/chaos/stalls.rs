//! Stalls the disks of nodes, and checks that the monitors of all nodes respond meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::schedule::{DiskStall, Disks};
use super::site::Site;
use super::{Round, message};
use crate::harness::{BrokerOptions, Tested, http, process};
use crate::stalled_disk::DiskControl;

/// The time within which `/health`, `/metrics` and `vltava doctor` must respond.
const RESPONSE_MAX: Duration = Duration::from_secs(5);
/// The pause between two requests to one monitor.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);
/// Part of the response of a node that cannot do more than name its disk.
pub(super) const STALL_RESPONSE: &str = "the disk has stalled";

/// The disks of all nodes of a round.
pub(super) struct Stalls {
    /// By node id, from 1. It is empty in a round without stalls, whose nodes use their disks directly.
    controls: Vec<DiskControl>,
    /// Whether a disk is stalled now, while all partitions have a healthy majority.
    is_minority_stalled: AtomicBool,
}

impl Stalls {
    pub(super) fn new(nodes: usize) -> Tested<Self> {
        let controls = (0..nodes).map(|_| DiskControl::new()).collect::<Tested<_>>()?;
        Ok(Self { controls, is_minority_stalled: AtomicBool::new(false) })
    }

    pub(super) fn attach(&self, options: BrokerOptions, node: usize) -> BrokerOptions {
        match self.controls.get(node - 1) {
            Some(control) => control.attach(options),
            None => options,
        }
    }

    pub(super) fn is_minority_stalled(&self) -> bool {
        self.is_minority_stalled.load(Ordering::Relaxed)
    }
}

/// What an operator asks about a node.
#[derive(Clone, Copy, Debug)]
enum Monitor {
    Health,
    Metrics,
    Doctor,
}

impl Round<'_> {
    pub(super) fn stall_disks(&mut self, stall: DiskStall) -> Tested {
        let site = &**self.site;
        let members = self.nodes.members().to_vec();
        let stalled = match stall.disks {
            Disks::One { node } => self.nodes.await_redundant().map(|()| vec![node])?,
            Disks::All => members.clone(),
        };
        let begin = |node: &usize| site.stalls.controls[node - 1].stall(stall.calls, stall.wait);
        let stalls = stalled.iter().map(begin).collect::<Tested<Vec<_>>>()?;
        site.stalls.is_minority_stalled.store(stall.disks != Disks::All, Ordering::Relaxed);
        let end = Instant::now() + Duration::from_secs(stall.seconds);
        let checked = thread::scope(|scope| {
            let mut checks = Vec::new();
            for monitor in [Monitor::Health, Monitor::Metrics, Monitor::Doctor] {
                let check = |&node| scope.spawn(move || monitor.check_until(site, node, end));
                checks.extend(members.iter().map(check));
            }
            // Requests that end early must not end the stall early, nor late ones prolong it.
            thread::sleep(end.saturating_duration_since(Instant::now()));
            site.stalls.is_minority_stalled.store(false, Ordering::Relaxed);
            drop(stalls);
            let joined = checks.into_iter().map(|it| it.join().map_err(|_| "a check panicked")?);
            joined.collect::<Tested<Vec<_>>>()
        });
        let slowest = checked?.into_iter().max().unwrap_or_default();
        println!("        the slowest response of a monitor took {} ms", slowest.as_millis());
        self.nodes.await_in_sync()
    }
}

impl Monitor {
    /// Asks a node again and again, and returns the longest time for a response. A single request may get
    /// none, because the node may accept it just before all its threads block.
    fn check_until(self, site: &Site, node: usize, end: Instant) -> Tested<Duration> {
        let admin = &site.addresses[node - 1].admin;
        let mut slowest = Duration::ZERO;
        let mut has_failed = false;
        while Instant::now() < end {
            let begun = Instant::now();
            match self.ask(site, admin) {
                Ok(()) => (slowest, has_failed) = (slowest.max(begun.elapsed()), false),
                Err(failed) => {
                    let failure = format!("{self:?} of node {node}: {}", message(&failed));
                    if std::mem::replace(&mut has_failed, true) {
                        return Err(format!("no response twice from {failure}").into());
                    }
                    println!("        no response from {failure}");
                }
            }
            thread::sleep(REQUEST_PAUSE);
        }
        Ok(slowest)
    }

    fn ask(self, site: &Site, admin: &str) -> Tested {
        let (path, expected) = match self {
            Self::Health => ("/health", ""),
            Self::Metrics => ("/metrics", "vltava_topic_leaders"),
            Self::Doctor => {
                let mut doctor = site.command(&format!("doctor --json --admin {admin}"));
                let output = process::run(&mut doctor, b"", RESPONSE_MAX)?;
                let is_useful = !output.stdout.is_empty() || output.stderr.contains(STALL_RESPONSE);
                return if is_useful { Ok(()) } else { Err(output.stderr.into()) };
            }
        };
        let stream = http::Stream::open(admin, &format!("GET {path}"), &[])?;
        stream.writer.set_read_timeout(Some(RESPONSE_MAX))?;
        let http::Response { status, body, .. } = stream.response()?;
        let is_useful = body.contains(expected) || body.contains(STALL_RESPONSE);
        if is_useful && [200, 503].contains(&status) {
            Ok(())
        } else {
            Err(format!("{status} {body}").into())
        }
    }
}
