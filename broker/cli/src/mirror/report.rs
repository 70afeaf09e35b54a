//! Reports the progress to the target, for its console and for the next run of the mirror.
//!
//! It never waits for the source: otherwise the target would keep showing "in sync" while the source hangs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use vltava_client::{Client, ClientError};
use vltava_findings::mirror::{GROUP, MirrorState};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::POLL_INTERVAL;
use super::groups::{self, GroupStatus, GroupSummary, RECOMMIT_INTERVAL, TopicPartition};
use super::work::Work;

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
    /// The ids and ends of the copies that were reported, and when all of them were last reported.
    reported: HashMap<TopicPartition, (TopicId, Offset)>,
    reported_all: Option<Instant>,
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
        let GroupSummary { all: groups, waiting, switched } = group_status.lock().summary.clone();
        let source_error = work.source_error.lock().clone();
        let reports = work.progress.all(|name, progress| {
            let problem = progress.problem.as_ref().map(|problem| &*problem.reason);
            let problem = source_error.as_deref().or(problem).unwrap_or_default();
            let state = MirrorState {
                from: work.clusters.other.clone(),
                topic: progress.copy_of.clone(),
                at_ms: progress.copied_ms,
                behind: progress.behind(),
                groups,
                waiting: waiting.len(),
                switched: switched.len(),
                problem: problem.chars().take(PROBLEM_CHARS_MAX).collect(),
            };
            let state = serde_json::to_string(&state).expect("it has no maps");
            let report = |(partition, end): (&PartitionIndex, &Offset)| {
                let state = if partition.0 == 0 { state.clone() } else { String::new() };
                ((name.to_owned(), *partition), (progress.copy_id, *end), state)
            };
            progress.copied.iter().map(report).collect::<Vec<_>>()
        });
        if self.reported_all.is_none_or(|at| at.elapsed() > RECOMMIT_INTERVAL) {
            self.reported_all = Some(Instant::now());
            self.reported.clear();
        }
        let mut reports: Vec<_> = reports.into_iter().flatten().collect();
        reports.retain(|(tp, copy, _)| tp.1.0 == 0 || self.reported.get(tp) != Some(copy));
        let offsets =
            reports.iter().map(|(tp, (_, end), state)| (tp.clone(), (*end, state.clone())));
        let offsets: BTreeMap<_, _> = offsets.collect();
        target.set_noted_offsets(GROUP, &offsets).await?;
        self.reported.extend(reports.into_iter().map(|(tp, copy, _)| (tp, copy)));
        self.target = Some(target);
        Ok(())
    }
}
