//! Polls the source, prints the overall progress, and decides when `--until-in-sync` is done.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use vltava_client::{Client, ClientError};

use super::POLL_INTERVAL;
use super::groups::{GroupStatus, GroupSummary};
use super::progress::{EndOffsets, Progress, Summary, SyncState};
use super::topics::Selection;
use super::work::Work;
use crate::{CommandError, output};

/// A poll of the source fails after this time.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the topics of the source are listed.
const POLLS_PER_TOPIC_LIST: u32 = 10;
/// How often changed numbers are printed.
const POLLS_PER_LINE: u32 = 10;
/// The same while the mirror follows the source, when the numbers change all the time.
const POLLS_PER_LINE_FOLLOWING: u32 = 120;
/// The first line waits until the progress of every topic is known, but at most for so many polls.
const POLLS_BEFORE_FIRST_LINE_MAX: u32 = 6;
/// How many groups are named in a line.
const NAMES_MAX: usize = 5;

/// Tracks and reports overall progress.
pub(super) struct Monitor<'a> {
    pub selection: Selection,
    pub work: &'a Work,
    /// `None` after a failure: the next poll connects again.
    pub source: Option<Client>,
    pub group_status: Arc<Mutex<GroupStatus>>,
}

impl Monitor<'_> {
    /// Runs forever, or with `until_in_sync` until the records that the source had at the start are copied.
    pub(super) async fn run(mut self, until_in_sync: bool) -> Result<(), CommandError> {
        let progress = &self.work.progress;
        let mut initial_copy = InitialCopy::default();
        let mut printed = None;
        for poll in 0_u32.. {
            let source_error = self.poll(poll).await.err();
            let groups = self.group_status.lock().clone();
            let status = self.status(source_error, &groups);
            initial_copy.update(progress);
            let is_done = until_in_sync && initial_copy.is_done(progress, &groups);
            let is_known = poll >= POLLS_BEFORE_FIRST_LINE_MAX || progress.is_known();
            let is_due = is_known && status.is_due(printed.as_ref(), poll);
            if is_due || (is_done && printed.as_ref() != Some(&status)) {
                status.print(self.work.clusters.this.json)?;
                printed = Some(status.clone());
            }
            if is_done {
                return status.into_result();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Updates what is known about the source. After a failure, its end offsets are unknown.
    async fn poll(&mut self, poll: u32) -> Result<(), String> {
        let result = match tokio::time::timeout(POLL_TIMEOUT, self.read_source(poll)).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("{} does not respond", self.work.clusters.source_name())),
        };
        *self.work.source_error.lock() = result.clone().err();
        if result.is_err() {
            self.source = None;
            self.work.progress.clear_ends();
        }
        result
    }

    /// Reads the end offsets of the source, and from time to time its topics.
    async fn read_source(&mut self, poll: u32) -> Result<(), ClientError> {
        if self.source.is_none() {
            let source = self.source.insert(self.work.clusters.source().await?);
            // Loads the addresses of the nodes.
            source.cluster(Some(&[]), false).await?;
        }
        let source = self.source.as_mut().expect("just connected");
        if poll.is_multiple_of(POLLS_PER_TOPIC_LIST) {
            self.work.update_topics(self.selection.topics(source).await?);
        }
        self.work.progress.update_ends(source).await
    }

    fn status(&self, source_error: Option<String>, groups: &GroupStatus) -> Status {
        let mut topics = self.work.progress.summary(self.work.clusters.source_name());
        topics.reasons.extend(source_error.into_iter().chain(groups.problems.iter().cloned()));
        Status {
            topics,
            groups: groups.summary.clone(),
            has_all_groups: groups.completed.is_some(),
        }
    }
}

/// The copy of the records that the source had when the mirror started.
#[derive(Default)]
struct InitialCopy {
    /// The end offsets of the source at the first poll that returned all of them.
    ends: Option<EndOffsets>,
    /// When the copy reached them.
    reached_at: Option<Instant>,
}

impl InitialCopy {
    fn update(&mut self, progress: &Progress) {
        if self.ends.is_none() {
            self.ends = progress.ends();
        }
        if self.ends.as_ref().is_some_and(|ends| progress.has_all(ends)) {
            self.reached_at.get_or_insert_with(Instant::now);
        }
    }

    /// Whether the records are copied, and after them the positions of the groups, as far as possible.
    fn is_done(&self, progress: &Progress, groups: &GroupStatus) -> bool {
        let has_positions = self.reached_at.is_some_and(|at| groups.completed > Some(at));
        has_positions && (groups.summary.waiting.is_empty() || progress.has_permanent_problem())
    }
}

/// What one line of output shows.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Status {
    topics: Summary,
    groups: GroupSummary,
    /// Whether a pass over all groups has completed.
    has_all_groups: bool,
}

/// The JSON of `vltava mirror`, one object per line.
#[derive(Serialize)]
struct StatusJson<'a> {
    state: &'static str,
    partitions: usize,
    behind: i64,
    groups: usize,
    groups_waiting: usize,
    groups_switched: usize,
    in_sync: bool,
    problems: &'a [String],
}

impl Status {
    /// Whether to print it. A new state or problem is printed at once, changed numbers at intervals.
    fn is_due(&self, printed: Option<&Self>, poll: u32) -> bool {
        let Some(printed) = printed else { return true };
        if printed.state() != self.state() || printed.topics.reasons != self.topics.reasons {
            return true;
        }
        let interval = match self.state() {
            SyncState::Following => POLLS_PER_LINE_FOLLOWING,
            SyncState::InSync | SyncState::Copying => POLLS_PER_LINE,
        };
        poll.is_multiple_of(interval) && printed != self
    }

    fn state(&self) -> SyncState {
        let has_positions = self.has_all_groups && self.groups.waiting.is_empty();
        if has_positions && self.topics.reasons.is_empty() {
            self.topics.state
        } else {
            SyncState::Copying
        }
    }

    fn print(&self, as_json: bool) -> Result<(), CommandError> {
        let Summary { partitions, behind, reasons, .. } = &self.topics;
        let GroupSummary { all: groups, waiting, switched } = &self.groups;
        let state = match self.state() {
            SyncState::InSync => "in sync",
            SyncState::Following => "following",
            SyncState::Copying => "copying",
        };
        if as_json {
            return output::json_line(&StatusJson {
                state,
                partitions: *partitions,
                behind: *behind,
                groups: *groups,
                groups_waiting: waiting.len(),
                groups_switched: switched.len(),
                in_sync: self.state() == SyncState::InSync,
                problems: reasons,
            });
        }
        output::line(&format!(
            "{state}  partitions {partitions}  records behind {behind}  groups {groups}  \
             waiting {}  switched {}",
            count_and_names(waiting),
            count_and_names(switched)
        ))?;
        let mut lines = reasons.iter().flat_map(|reason| reason.lines());
        lines.try_for_each(|line| output::line(&format!("  {line}")))
    }

    /// The result of the command, if this is the final status.
    fn into_result(self) -> Result<(), CommandError> {
        match self.topics.reasons.first() {
            Some(reason) => {
                Err(CommandError::Failed(format!("not everything could be copied: {reason}")))
            }
            None => Ok(()),
        }
    }
}

/// The number of these groups, and the names of the first ones.
fn count_and_names(groups: &[String]) -> String {
    match groups.len() {
        0 => "0".to_owned(),
        count @ ..=NAMES_MAX => format!("{count} ({})", groups.join(", ")),
        count => format!("{count} ({}, …)", groups[..NAMES_MAX].join(", ")),
    }
}
