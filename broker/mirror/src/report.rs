//! Reports the progress to the target, for its console.
//!
//! It never waits for the source: otherwise the target would keep showing "in sync" while the source hangs.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_client::ClientError;
use vltava_findings::mirror::{GROUP, MirrorState};
use vltava_protocol::ids::PartitionIndex;

use super::POLL_INTERVAL;
use super::environment::Client;
use super::groups::{self, GroupStatus};
use super::work::Work;

/// The report on a topic is the metadata of an offset of this partition.
const PARTITION: PartitionIndex = PartitionIndex(0);
/// How often the progress is reported. At the start, it is reported after every poll.
const POLLS_PER_REPORT: u32 = 10;
/// How much of a problem's description is reported. The metadata of an offset has a limit.
const PROBLEM_CHARS_MAX: usize = 1_000;

/// Copies positions and reports until the mirror shuts down, and one last time then.
pub(super) async fn run(work: Arc<Work>, group_status: Arc<Mutex<GroupStatus>>) {
    if work.clusters.is_outbound() {
        return groups::run(&work, &group_status).await;
    }
    let mut reporter = Reporter::default();
    let reports = async {
        for poll in 0_u32.. {
            if work.is_ended() {
                break;
            }
            if poll < POLLS_PER_REPORT || poll.is_multiple_of(POLLS_PER_REPORT) {
                // If it fails, the next report may succeed.
                reporter.report(&work, &group_status).await.ok();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(groups::run(&work, &group_status), reports);
    reporter.report(&work, &group_status).await.ok();
}

#[derive(Default)]
struct Reporter {
    target: Option<Client>,
}

impl Reporter {
    /// If it fails, the next call connects again.
    async fn report(
        &mut self,
        work: &Work,
        group_status: &Mutex<GroupStatus>,
    ) -> Result<(), ClientError> {
        let mut target = match self.target.take() {
            Some(target) => target,
            None => work.clusters.target().await?,
        };
        let groups = group_status.lock().clone();
        let has_all_groups = groups.completed > work.progress.known_since();
        let source_error = work.source_error.lock().clone();
        let access = work.access.lock().as_ref().and_then(|it| it.problems.first().cloned());
        let reports = work.progress.all(|name, progress| {
            let problem = progress.problem.as_ref().map(|problem| &problem.reason);
            let problem =
                source_error.as_ref().or(problem).or(groups.problems.first()).or(access.as_ref());
            let state = MirrorState {
                from: work.clusters.source.name.clone(),
                behind: progress.verified_behind().filter(|_| has_all_groups),
                groups: groups.summary.all,
                waiting: groups.summary.waiting.len(),
                switched: groups.summary.switched.len(),
                positions_age_ms: groups.excessive_age_ms(),
                problem: problem.map_or("", |it| it).chars().take(PROBLEM_CHARS_MAX).collect(),
            };
            let state = serde_json::to_string(&state).expect("it has no maps");
            let copied = progress.copied.get(&PARTITION).copied().unwrap_or_default();
            // Otherwise the copy may not exist yet.
            (progress.verified.is_some() || problem.is_some() || !progress.copied.is_empty())
                .then(|| ((name.to_owned(), PARTITION), (copied, state)))
        });
        let offsets: BTreeMap<_, _> = reports.into_iter().flatten().collect();
        target.set_noted_offsets(GROUP, &offsets).await?;
        self.target = Some(target);
        Ok(())
    }
}
