//! The clients of a round. To add one, implement [`Workload`] in a file here, and add a row to [`KINDS`].

mod audited;
mod called;
mod compacted;
mod events;
mod groups;
mod lookups;
mod mirror;
mod pipeline;
mod producers;
mod recreated;
mod schemas;
mod sender;
mod share;
mod sql;
mod streams;
mod tables;
mod throttled;
mod transactional;
mod trimmed;
mod updates;
mod views;
mod written;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use std::{fmt, thread};

use super::message;
use super::site::Site;
use crate::harness::{Clients, Tested};

/// The time between two requests of a client. The rates are low, because faults find more than load does,
/// and because saturated CPUs stall workloads by themselves.
const PAUSE: Duration = Duration::from_secs(1);

/// Running clients, and the history of what the cluster has promised them.
trait Workload: Send + Sync {
    /// Counters that must all keep growing, by what they count. It must not wait for the cluster.
    ///
    /// Errors: a client has failed.
    fn progress(&self) -> Tested<Counters>;

    /// Checks the history so far. The clients continue meanwhile, and all nodes run.
    fn audit(&self, site: &Site) -> Tested;

    /// What its clients have met recently, oldest first, to diagnose a stall.
    fn recent_events(&self) -> Vec<String> {
        Vec::new()
    }

    /// All its clients that connect to the cluster.
    fn clients(&mut self) -> Vec<&mut Clients>;

    /// Stops the clients before the cluster is destroyed.
    fn stop(&mut self, _: &Site) -> Tested {
        Clients::stop_all(self.clients())
    }

    /// Checks that a restored cluster has the state of one instant, and forgets the history after it. The
    /// clients start again afterwards. The topics of the site are already rewound, and pipelines run.
    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested;

    /// Stops the clients, waits until their work is complete, checks it, and says how much it was.
    fn finish(self: Box<Self>, site: &Site) -> Tested<String>;
}

/// The times of a restore, in milliseconds since 1970.
pub(super) struct Restore {
    /// The instant of its point.
    pub instant_ms: i64,
    /// From `restore start` to `restore finish`.
    pub unfinished_ms: Range<i64>,
}

type Counters = Vec<(String, u64)>;
type Started = Tested<Box<dyn Workload>>;

struct Kind {
    name: &'static str,
    /// How the names of its topics, groups, pipelines and clients begin.
    prefixes: &'static [&'static str],
    start: fn(&Site, &str) -> Started,
}

impl Kind {
    /// A workload with the first prefix as its name.
    const fn new(prefixes: &'static [&'static str], start: fn(&Site, &str) -> Started) -> Self {
        Self { name: prefixes[0], prefixes, start }
    }
}

const KINDS: &[Kind] = &[
    Kind::new(&["plain"], producers::start_plain),
    Kind::new(&["idempotent"], producers::start_idempotent),
    Kind::new(&["throttled"], throttled::start),
    Kind::new(&["transactional"], transactional::start),
    Kind::new(&["classic"], groups::start_classic),
    Kind::new(&["consumer"], groups::start_consumer),
    Kind::new(&[streams::NAME], streams::start),
    Kind::new(&["share"], share::start_unordered),
    Kind::new(&["ordered"], share::start_ordered),
    Kind::new(&["compacted"], compacted::start),
    Kind::new(&["sql"], sql::start),
    Kind::new(&[tables::NAME], tables::start),
    Kind::new(&[lookups::NAME], lookups::start),
    Kind::new(&[updates::NAME], updates::start),
    Kind::new(&[views::NAME], views::start),
    Kind::new(&["called"], called::start),
    Kind::new(&["schemas"], schemas::start),
    Kind::new(&["recreated"], recreated::start),
    Kind::new(&[trimmed::NAME], trimmed::start),
    Kind::new(&["audited"], audited::start),
    Kind::new(&["mirror-in"], mirror::start_inbound),
    Kind::new(&["mirror-out"], mirror::start_outbound),
    Kind::new(pipeline::PREFIXES, pipeline::start),
];

/// The workloads that release 1.0 cannot serve.
const NEW_KINDS: [&str; 3] = [streams::NAME, tables::NAME, lookups::NAME];

/// The names of all workloads.
pub fn workload_names() -> Vec<&'static str> {
    KINDS.iter().map(|kind| kind.name).collect()
}

/// Something that must keep growing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Counter {
    pub workload: &'static str,
    pub what: String,
    /// How the subject of a finding begins if it is about this workload.
    pub prefixes: &'static [&'static str],
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.workload, self.what)
    }
}

pub(super) type Progress = BTreeMap<Counter, u64>;

/// All workloads of a round.
pub(super) struct Workloads(Vec<(&'static Kind, Box<dyn Workload>)>);

impl Workloads {
    pub(super) fn start(site: &Site, selects: &dyn Fn(&str) -> bool) -> Tested<Self> {
        let mut workloads = Self(Vec::new());
        workloads.start_more(site, selects)?;
        if workloads.0.is_empty() { Err("there is no such workload".into()) } else { Ok(workloads) }
    }

    /// Starts the selected workloads that do not run yet, and names those that the nodes cannot serve.
    pub(super) fn start_more(&mut self, site: &Site, selects: &dyn Fn(&str) -> bool) -> Tested {
        let mut kinds = Vec::new();
        for kind in KINDS.iter().filter(|kind| selects(kind.name)) {
            let name = kind.name;
            if !site.has_rust_pipelines && kind.prefixes == pipeline::PREFIXES {
                println!("        {name} is omitted: the nodes have no pipelines in Rust");
            } else if !site.has_version_6() && NEW_KINDS.contains(&name) {
                println!("        {name} is omitted until the cluster has version 6");
            } else if [views::NAME, updates::NAME].contains(&name) && !site.has_third_dialect()? {
                println!("        {name} is omitted: the cluster does not have dialect 3");
            } else if (site.is_tiered() || name != trimmed::NAME)
                && self.0.iter().all(|(running, _)| running.name != name)
            {
                kinds.push((kind, ()));
            }
        }
        self.0.extend(side_by_side(kinds, |kind, ()| (kind.start)(site, kind.name))?);
        Ok(())
    }

    pub(super) fn progress(&self) -> Tested<Progress> {
        let mut progress = Progress::new();
        for (kind, counters) in all(self.0.iter().map(|(kind, it)| (*kind, it.progress())))? {
            for (what, value) in counters {
                progress
                    .insert(Counter { workload: kind.name, what, prefixes: kind.prefixes }, value);
            }
        }
        Ok(progress)
    }

    /// One line for each recent event of each workload.
    pub(super) fn recent_events(&self) -> String {
        let events = self.0.iter().flat_map(|(kind, workload)| {
            workload
                .recent_events()
                .into_iter()
                .map(|event| [kind.name, ": ", &event, "\n"].concat())
        });
        events.collect()
    }

    pub(super) fn audit(&self, site: &Site) -> Tested {
        all(self.0.iter().map(|(kind, it)| (*kind, it.audit(site)))).map(drop)
    }

    pub(super) fn stop(&mut self, site: &Site) -> Tested {
        let workloads = self.0.iter_mut().map(|(kind, workload)| (*kind, workload));
        side_by_side(workloads, |_, workload| workload.stop(site)).map(drop)
    }

    /// Checks a restored cluster, and starts the clients again.
    pub(super) fn resume(&mut self, site: &Site, restore: &Restore) -> Tested {
        let workloads = self.0.iter_mut().map(|(kind, workload)| (*kind, workload));
        side_by_side(workloads, |_, workload| workload.rewind(site, restore))?;
        for (_, workload) in &mut self.0 {
            workload.clients().into_iter().for_each(Clients::start);
        }
        Ok(())
    }

    pub(super) fn finish(self, site: &Site) -> Tested {
        for (kind, summary) in side_by_side(self.0, |_, workload| workload.finish(site))? {
            println!("        {:14} {summary}", kind.name);
        }
        Ok(())
    }
}

fn side_by_side<A: Send, B: Send>(
    inputs: impl IntoIterator<Item = (&'static Kind, A)>,
    work: impl Fn(&Kind, A) -> Tested<B> + Sync,
) -> Tested<Vec<(&'static Kind, B)>> {
    let work = &work;
    thread::scope(|scope| {
        let spawn = |(kind, input)| (kind, scope.spawn(move || work(kind, input)));
        let threads: Vec<_> = inputs.into_iter().map(spawn).collect();
        all(threads
            .into_iter()
            .map(|(kind, thread)| (kind, thread.join().unwrap_or_else(|_| Err("panicked".into())))))
    })
}

/// The outputs of all workloads, or the errors of all that have failed.
fn all<T>(
    results: impl Iterator<Item = (&'static Kind, Tested<T>)>,
) -> Tested<Vec<(&'static Kind, T)>> {
    let mut outputs = Vec::new();
    let mut errors = Vec::new();
    for (kind, result) in results {
        match result {
            Ok(output) => outputs.push((kind, output)),
            Err(failed) => errors.push(format!("{}: {}", kind.name, message(&failed))),
        }
    }
    if errors.is_empty() { Ok(outputs) } else { Err(errors.join("\n").into()) }
}

/// A counter for each partition, so that one that stalls alone is noticed, even if it never began.
fn by_partition(what: &str, partitions: i32, counts: &BTreeMap<i32, u64>) -> Counters {
    let count = |partition| counts.get(&partition).copied().unwrap_or_default();
    (0..partitions).map(|partition| (format!("{what} [{partition}]"), count(partition))).collect()
}
