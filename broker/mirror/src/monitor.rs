//! Polls the source, prints the overall progress, and decides when `--until-in-sync` is done.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;
use vltava_client::ClientError;
use vltava_findings::text::{duration, escape_hidden};

use super::access::AccessSummary;
use super::environment::{Client, line};
use super::groups::{GroupStatus, GroupSummary};
use super::progress::{EndOffsets, Progress, Summary, SyncState};
use super::selection::Selection;
use super::topics;
use super::work::Work;
use super::{MirrorError, POLL_INTERVAL};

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
    /// Which selected topics the source lacked when they were last listed.
    pub missing: Option<String>,
}

impl Monitor<'_> {
    /// Runs forever, or with `until_in_sync` until the records that the source had at the start are copied.
    pub(super) async fn run(mut self, until_in_sync: bool, json: bool) -> Result<(), MirrorError> {
        let progress = &self.work.progress;
        let mut initial_copy = InitialCopy::default();
        let mut printed: Option<Status> = None;
        for poll in 0_u32.. {
            let is_listed = poll.is_multiple_of(POLLS_PER_TOPIC_LIST) || progress.is_outdated();
            let mut status = self.poll(is_listed).await;
            let was_in_sync = printed.as_ref().is_some_and(|it| it.state() == SyncState::InSync);
            if status.state() == SyncState::InSync && !was_in_sync && !is_listed {
                // The source may have new topics or partitions.
                status = self.poll(true).await;
            }
            initial_copy.update(progress);
            let groups = self.group_status.lock().clone();
            let has_access = (self.work.access.lock().as_ref())
                .is_none_or(|access| access.completed > initial_copy.reached_at);
            let is_done = until_in_sync && initial_copy.is_done(progress, &groups) && has_access;
            let is_known = poll >= POLLS_BEFORE_FIRST_LINE_MAX || progress.is_known();
            let is_due = is_known && status.is_due(printed.as_ref(), poll);
            if is_due || (is_done && printed.as_ref() != Some(&status)) {
                status.print(json)?;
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
    async fn poll(&mut self, lists_topics: bool) -> Status {
        let result = match tokio::time::timeout(POLL_TIMEOUT, self.read_source(lists_topics)).await
        {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("{} does not respond", self.work.clusters.source.name)),
        };
        *self.work.source_error.lock() = result.clone().err();
        if result.is_err() {
            self.source = None;
            self.work.progress.clear_ends();
        }
        self.status(result.err())
    }

    /// Reads the end offsets of the source, and its topics if `lists_topics`.
    async fn read_source(&mut self, lists_topics: bool) -> Result<(), ClientError> {
        // After a failure, the list may be old. Listing also loads the addresses of the nodes.
        let lists_topics = lists_topics || self.source.is_none();
        if self.source.is_none() {
            self.source = Some(self.work.clusters.source().await?);
        }
        let source = self.source.as_mut().expect("just connected");
        if lists_topics {
            let mut topics = self.selection.topics(source).await?;
            let listed: HashSet<_> = topics.iter().map(|topic| topic.name.clone()).collect();
            let unlisted = self
                .work
                .progress
                .all(|name, topic| (!listed.contains(name)).then(|| topic.original.clone()));
            for known in unlisted.into_iter().flatten() {
                match topics::find(source, &known.name).await {
                    // The list also omits a topic once the permission on it is revoked. Its worker reports
                    // that.
                    Err(ClientError::Rejected { .. }) => topics.push(known),
                    found => topics.extend(found?),
                }
            }
            self.missing = self.selection.missing(&topics, &self.work.clusters.source.name);
            self.work.update_topics(topics);
        }
        self.work.progress.update_ends(source).await
    }

    fn status(&self, source_error: Option<String>) -> Status {
        let groups = self.group_status.lock().clone();
        let mut topics = self.work.progress.summary(&self.work.clusters.source.name);
        topics.reasons.extend(
            source_error
                .into_iter()
                .chain(self.missing.clone())
                .chain(groups.problems.iter().cloned()),
        );
        let access = self.work.access.lock().clone();
        let has_access = access.as_ref().is_none_or(|access| access.completed.is_some());
        let access = access.unwrap_or_default();
        let staleness = access.staleness();
        topics.reasons.extend(access.problems);
        topics.warnings.extend(access.warnings.into_iter().chain(staleness.clone()));
        // A cluster that is down is the problem of each topic.
        let mut seen = HashSet::new();
        topics.reasons.retain(|reason| seen.insert(reason.clone()));
        Status {
            topics,
            groups: groups.summary.clone(),
            has_all_groups: groups.completed > self.work.progress.known_since(),
            positions_age_ms: groups.excessive_age_ms(),
            access: access.summary,
            has_access,
            is_access_stale: staleness.is_some(),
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
        } else {
            self.reached_at = None;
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
    /// Whether a pass over all groups has completed since all copies are known.
    has_all_groups: bool,
    /// The age of the positions of groups, if they are not current.
    positions_age_ms: Option<i64>,
    access: AccessSummary,
    /// Whether ACLs and quotas were compared, if they are copied, and whether that is too long ago.
    has_access: bool,
    is_access_stale: bool,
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
    /// Null while the positions are current.
    positions_age_ms: Option<i64>,
    /// Null unless they were compared.
    acls: Option<usize>,
    quotas: Option<usize>,
    users_without_password: &'a [String],
    problems: &'a [String],
    warnings: &'a [String],
}

impl Status {
    /// Whether to print it. A new state or problem is printed at once, changed numbers at intervals.
    fn is_due(&self, printed: Option<&Self>, poll: u32) -> bool {
        let Some(printed) = printed else { return true };
        if printed.state() != self.state() || !printed.remarks().eq(self.remarks()) {
            return true;
        }
        let interval = match self.state() {
            SyncState::Following
                if printed.positions_age_ms.or(self.positions_age_ms).is_none() =>
            {
                POLLS_PER_LINE_FOLLOWING
            }
            _ => POLLS_PER_LINE,
        };
        poll.is_multiple_of(interval) && printed != self
    }

    fn state(&self) -> SyncState {
        let has_positions = self.has_all_groups && self.groups.waiting.is_empty();
        match self.topics.state {
            _ if !has_positions || !self.has_access => SyncState::Copying,
            _ if !self.topics.reasons.is_empty() => SyncState::Copying,
            SyncState::InSync if self.positions_age_ms.is_some() || self.is_access_stale => {
                SyncState::Following
            }
            state => state,
        }
    }

    /// What is printed below the line.
    fn remarks(&self) -> impl Iterator<Item = &String> {
        self.topics.reasons.iter().chain(&self.topics.warnings)
    }

    fn print(&self, as_json: bool) -> Result<(), MirrorError> {
        let Summary { partitions, behind, reasons, warnings, .. } = &self.topics;
        let GroupSummary { all: groups, waiting, switched } = &self.groups;
        let AccessSummary { acls, quotas, users_without_password } = &self.access;
        let state = match self.state() {
            SyncState::InSync => "in sync",
            SyncState::Following => "following",
            SyncState::Copying => "copying",
        };
        if as_json {
            let json = serde_json::to_value(StatusJson {
                state,
                partitions: *partitions,
                behind: *behind,
                groups: *groups,
                groups_waiting: waiting.len(),
                groups_switched: switched.len(),
                in_sync: self.state() == SyncState::InSync,
                positions_age_ms: self.positions_age_ms,
                acls: *acls,
                quotas: *quotas,
                users_without_password,
                problems: reasons,
                warnings,
            });
            return line(&escape_hidden(json.expect("it has no maps").to_string()));
        }
        let age = self.positions_age_ms.map(|ms| format!("  positions {} old", duration(ms)));
        let count =
            |what, count: &Option<usize>| count.map_or_default(|count| format!("  {what} {count}"));
        line(&format!(
            "{state}  partitions {partitions}  records behind {behind}  groups {groups}  \
             waiting {}  switched {}{}{}{}",
            count_and_names(waiting),
            count_and_names(switched),
            count("acls", acls),
            count("quotas", quotas),
            age.unwrap_or_default()
        ))?;
        self.remarks().try_for_each(|remark| line(&format!("  {remark}")))
    }

    /// The result of the command, if this is the final status.
    fn into_result(self) -> Result<(), MirrorError> {
        match self.topics.reasons.first() {
            Some(reason) => {
                Err(MirrorError::Failed(format!("not everything could be copied: {reason}")))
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
