//! Tells the target how far the copies are, for its console and for the next mirror.
//!
//! It never waits for the source: otherwise, the target would go on saying "in sync" while that hangs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use vltava_client::{Client, ClientError};
use vltava_findings::mirror::{GROUP, MirrorState};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::LOOK_EVERY;
use super::groups::{self, Names, Place, RENEWED_EVERY, Rounds};
use super::work::Work;

/// The target is told once in so many looks, and at the first ones.
const LOOKS_A_REPORT: u32 = 10;
/// How much of a problem's description is reported. The metadata of an offset has a limit.
const PROBLEM_CHARS_MAX: usize = 1_000;

/// Carries positions over and reports until the mirror ends, and once more then.
pub(super) async fn run(work: Arc<Work>, rounds: Arc<Mutex<Rounds>>) {
    if work.clusters.is_leaving() {
        return groups::run(&work, &rounds).await;
    }
    let mut reporter = Reporter::default();
    let reports = async {
        for look in 0_u32.. {
            if work.is_ended() {
                break;
            }
            if look < LOOKS_A_REPORT || look.is_multiple_of(LOOKS_A_REPORT) {
                // If it fails, the next report may succeed.
                reporter.report(&work, &rounds).await.ok();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::join!(groups::run(&work, &rounds), reports);
    reporter.report(&work, &rounds).await.ok();
}

#[derive(Default)]
struct Reporter {
    target: Option<Client>,
    /// The ids and ends of the copies that the target was told, and when it was told all.
    reported: BTreeMap<Place, (TopicId, Offset)>,
    reported_all: Option<Instant>,
}

impl Reporter {
    /// If it fails, the next call connects again.
    async fn report(&mut self, work: &Work, rounds: &Mutex<Rounds>) -> Result<(), ClientError> {
        let mut target = match self.target.take() {
            Some(target) => target,
            None => work.clusters.target().await?,
        };
        let Names { all: groups, waiting, switched } = rounds.lock().names.clone();
        let silence = work.silence.lock().clone();
        let reports = work.progress.all(|name, progress| {
            let problem = progress.problem.as_ref().map(|problem| &*problem.reason);
            let problem = silence.as_deref().or(problem).unwrap_or_default();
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
            let note = |(partition, end): (&PartitionIndex, &Offset)| {
                let state = if partition.0 == 0 { state.clone() } else { String::new() };
                ((name.to_owned(), *partition), (progress.copy_id, *end), state)
            };
            progress.copied.iter().map(note).collect::<Vec<_>>()
        });
        if self.reported_all.is_none_or(|at| at.elapsed() > RENEWED_EVERY) {
            self.reported_all = Some(Instant::now());
            self.reported.clear();
        }
        let mut reports: Vec<_> = reports.into_iter().flatten().collect();
        reports.retain(|(tp, copy, _)| tp.1.0 == 0 || self.reported.get(tp) != Some(copy));
        let notes = reports.iter().map(|(tp, (_, end), state)| (tp.clone(), (*end, state.clone())));
        let notes: BTreeMap<_, _> = notes.collect();
        target.set_noted_offsets(GROUP, &notes).await?;
        self.reported.extend(reports.into_iter().map(|(tp, copy, _)| (tp, copy)));
        self.target = Some(target);
        Ok(())
    }
}
