//! Checks that no workload stalls for 30 seconds while the verdict says "No problems".

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use vltava_client::{Client, ClientError};
use vltava_findings::overview::{Overview, ShownFinding};
use vltava_findings::verdict::Verdict;
use vltava_protocol::ids::PartitionIndex;

use crate::ledger::{self, Writer};
use crate::system;
use crate::workload::Workload;

/// The verdict is requested this often while a workload has made no progress for this long.
const INTERVAL: Duration = Duration::from_secs(5);
/// With this many verdicts without a problem, a stall has lasted at least 30 seconds.
const CLEAR_VERDICTS_MAX: usize = 6;

/// Something that must keep making progress.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Activity {
    Writes(Writer, PartitionIndex),
    Reads(PartitionIndex),
    OffsetCommits,
    Transactions,
}

/// For each activity that has begun, its last progress and the number of clear verdicts since then.
#[derive(Debug, Default)]
pub(crate) struct Progress(BTreeMap<Activity, (Duration, usize)>);

impl Progress {
    pub(crate) fn note(&mut self, activity: Activity) {
        self.0.insert(activity, (system::now(), 0));
    }

    pub(crate) fn has_advanced_since(&self, activity: Activity, time: Duration) -> bool {
        self.0.get(&activity).is_some_and(|(last, _)| *last > time)
    }
}

/// Watches the workloads until the ledger is closed.
pub(crate) async fn watch(mut workload: Workload) {
    let shared = workload.ledger.clone();
    while !shared.borrow().is_closed {
        let before = system::now();
        sleep(INTERVAL).await;
        if shared.borrow().progress.0.values().all(|(last, _)| *last > before) {
            continue;
        }
        let Ok(mut client) = workload.connect().await else { continue };
        let overview = overview(&mut client).await;
        if !overview.is_ok_and(|overview| without_panics(overview).is_clear()) {
            continue;
        }
        let progress = &mut shared.borrow_mut().progress;
        for (activity, (last, clear)) in progress.0.iter_mut().filter(|(_, it)| it.0 <= before) {
            *clear += 1;
            if *clear >= CLEAR_VERDICTS_MAX {
                ledger::violate(format!(
                    "{activity:?} has stalled since {last:.3?}, but the verdict has no problem"
                ));
            }
        }
    }
}

/// What `vltava doctor` would show.
pub(crate) async fn overview(client: &mut Client) -> Result<Overview, ClientError> {
    let verdict = client.verdict(&[]).await?;
    Ok(serde_json::from_slice::<Verdict>(&verdict).expect("a verdict is JSON").overview)
}

/// Removes the problems that only report panics of services. The simulator has caused those, since any other
/// panic fails the run. They are reported for five minutes, and must not excuse a stall meanwhile.
pub(crate) fn without_panics(mut overview: Overview) -> Overview {
    let is_only_panics = |shown: &mut ShownFinding| {
        let mut failures = shown.finding.cause.trim_end_matches('.').split(", and cannot ");
        shown.is_problem() && failures.all(|failure| failure.ends_with(" without a panic"))
    };
    overview.problems -= overview.findings.extract_if(.., is_only_panics).count();
    overview
}
