//! Copies the positions of consumer groups.
//!
//! A position in the target is left alone if another client has changed it: consumers that have switched, or
//! a reset. To detect that, the mirror saves each position in a group of its own before it commits it,
//! together with the previous position.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_client::group::Committed;
use vltava_client::{Client, ClientError};
use vltava_findings::mirror::{is_of_mirror, mirror_group_of};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::progress::Progress;
use super::work::Work;
use super::{Clusters, POLL_INTERVAL};

/// Committed offsets expire, so they are committed again after this time.
pub(super) const RECOMMIT_INTERVAL: Duration = Duration::from_hours(1);
/// How often to try again while a group has members in the target.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often to check a group in the target whose positions have not changed in the source.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

pub(super) type TopicPartition = (String, PartitionIndex);
/// Committed offsets with their metadata.
type Positions = BTreeMap<TopicPartition, (Offset, String)>;

/// The groups of the source, as far as they read copied topics.
#[derive(Default)]
pub(super) struct Groups {
    connected: Option<(Client, Client)>,
    known: BTreeMap<String, MirroredGroup>,
}

/// The groups that the mirror has seen.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct GroupSummary {
    pub all: usize,
    /// Groups with positions that the copy has not reached.
    pub waiting: Vec<String>,
    /// Groups with members or positions of their own in the target.
    pub switched: Vec<String>,
}

/// The state of a group.
struct MirroredGroup {
    /// The positions in the source at the last check.
    positions: Positions,
    /// The ids of the copies that they were committed for.
    copies: Vec<TopicId>,
    /// When to check again, even if nothing has changed.
    next: Instant,
    renewed: Instant,
    /// Whether some of them are after the end of the copy.
    is_waiting: bool,
    /// Whether the group has members or positions of its own in the target.
    has_switched: bool,
    /// Why its positions cannot be committed.
    problem: Option<String>,
}

impl MirroredGroup {
    /// A group whose positions the target has rejected.
    fn refused(error: &ClientError) -> Self {
        let now = Instant::now();
        Self {
            positions: Positions::new(),
            copies: Vec::new(),
            next: now,
            renewed: now,
            is_waiting: false,
            has_switched: false,
            problem: Some(error.to_string()),
        }
    }
}

/// The result of the passes over all groups.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupStatus {
    pub summary: GroupSummary,
    /// Why positions are not copied.
    pub problems: Vec<String>,
    /// When the last complete pass began.
    pub completed: Option<Instant>,
}

/// Copies positions until the mirror shuts down, and one last time then.
pub(super) async fn run(work: &Work, group_status: &Mutex<GroupStatus>) {
    let (mut groups, clusters, progress) = (Groups::default(), &work.clusters, &work.progress);
    loop {
        let (begun, is_last) = (Instant::now(), work.is_ended());
        let failure = groups.sync(clusters, progress).await.err();
        let failure = failure.map(|error| format!("cannot copy the positions of groups: {error}"));
        {
            let mut group_status = group_status.lock();
            if failure.is_none() {
                group_status.completed = Some(begun);
            }
            let refused = groups.known.values().filter_map(|group| group.problem.clone());
            group_status.problems = failure.into_iter().chain(refused).collect();
            group_status.summary = groups.summary();
        }
        if is_last {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Groups {
    fn summary(&self) -> GroupSummary {
        let of = |is_wanted: fn(&MirroredGroup) -> bool| {
            let groups = self.known.iter().filter(|(_, group)| is_wanted(group));
            groups.map(|(name, _)| name.clone()).collect()
        };
        GroupSummary {
            all: self.known.len(),
            waiting: of(|group| group.is_waiting),
            switched: of(|group| group.has_switched),
        }
    }

    /// Copies the positions that have changed. If it fails, the next call connects again.
    async fn sync(&mut self, clusters: &Clusters, progress: &Progress) -> Result<(), ClientError> {
        let (mut source, mut target) = match self.connected.take() {
            Some(connected) => connected,
            None => (clusters.source().await?, clusters.target().await?),
        };
        let mut failed = None;
        for group in source.list_groups(&[], &[]).await? {
            if !matches!(&*group.kind, "" | "classic" | "consumer" | "streams")
                || is_of_mirror(&group.group)
            {
                continue;
            }
            let committed = source.committed(&group.group, None).await?;
            let committed = committed
                .into_iter()
                .filter(|((topic, _), _)| progress.get(topic, |_| ()).is_some());
            let position =
                |(tp, committed): (_, Committed)| (tp, (committed.offset, committed.metadata));
            let positions: Positions = committed.map(position).collect();
            let is_done = self.known.get(&group.group).is_some_and(|known| {
                let is_same =
                    known.positions == positions && known.copies == copies(progress, &positions);
                is_same && !known.is_waiting && Instant::now() < known.next
            });
            if !positions.is_empty() && !is_done {
                let group = group.group;
                let ends = (&mut source, &mut target);
                match self.sync_group(clusters, progress, ends, &group, positions).await {
                    Ok(mirrored) => drop(self.known.insert(group, mirrored)),
                    // The others may succeed.
                    Err(error @ ClientError::Refused { .. }) if error.is_transient() => {
                        failed = Some(error);
                    }
                    Err(error @ ClientError::Refused { .. }) => {
                        self.known.insert(group, MirroredGroup::refused(&error));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        self.connected = Some((source, target));
        failed.map_or(Ok(()), Err)
    }

    /// Commits the positions that the copy has reached.
    async fn sync_group(
        &self,
        clusters: &Clusters,
        progress: &Progress,
        (source, target): (&mut Client, &mut Client),
        group: &str,
        positions: Positions,
    ) -> Result<MirroredGroup, ClientError> {
        let (known, copies) = (self.known.get(group), copies(progress, &positions));
        let is_reached = |(tp, at): &(&TopicPartition, &(Offset, String))| {
            // The end offsets were read after the last check of the group. So a position that is still
            // beyond the end of the original may be beyond the end of the copy, too.
            let is_old = known.is_some_and(|known| known.positions.get(*tp) == Some(at));
            let is_reached = progress.get(&tp.0, |topic| {
                topic.copied.get(&tp.1).is_some_and(|end| at.0 <= *end)
                    || is_old && topic.is_beyond(tp.1, at.0)
            });
            is_reached == Some(true)
        };
        let reached = positions.iter().filter(is_reached);
        let mut reached: Positions = reached.map(|(tp, at)| (tp.clone(), at.clone())).collect();
        if let Some(tables) = &clusters.tables {
            for (tp, (offset, metadata)) in std::mem::take(&mut reached) {
                // Without a translation, the position in the target stays as it is.
                if let Some(offset) = tables.translate(source, &tp, offset).await? {
                    reached.insert(tp, (offset, metadata));
                }
            }
        }
        let is_waiting = reached.len() < positions.len();
        let in_target = target.committed(group, None).await?;
        let saved = target.committed(&mirror_group_of(group), None).await?;
        let now = Instant::now();
        let is_renewal = known.is_none_or(|known| known.renewed.elapsed() > RECOMMIT_INTERVAL);
        let wanted = reached.len();
        reached.retain(|tp, _| {
            let Some(in_target) = in_target.get(tp) else { return true };
            saved.get(tp).is_some_and(|saved| {
                saved.offset == in_target.offset || saved.metadata == in_target.offset.to_string()
            })
        });
        let has_own = reached.len() < wanted;
        reached.retain(|tp, (offset, _)| {
            is_renewal || in_target.get(tp).is_none_or(|in_target| in_target.offset != *offset)
        });
        let renewed = known.filter(|_| !is_renewal).map_or(now, |known| known.renewed);
        let (next, has_switched) = (now + CHECK_INTERVAL, has_own);
        let mut mirrored = MirroredGroup {
            positions,
            copies,
            next,
            renewed,
            is_waiting,
            has_switched,
            problem: None,
        };
        if reached.is_empty() {
            return Ok(mirrored);
        }
        let with_previous = |(tp, (offset, _)): (&TopicPartition, &(Offset, String))| {
            let before = in_target
                .get(tp)
                .map_or_else(String::new, |in_target| in_target.offset.to_string());
            (tp.clone(), (*offset, before))
        };
        target
            .set_noted_offsets(
                &mirror_group_of(group),
                &reached.iter().map(with_previous).collect(),
            )
            .await?;
        match target.set_noted_offsets(group, &reached).await {
            Err(ClientError::Refused { code, .. }) if code == ErrorCode::UnknownMemberId.code() => {
                mirrored.has_switched = true;
                mirrored.is_waiting = false;
                // The members may belong to a test, and leave again.
                mirrored.next = now + RETRY_INTERVAL;
            }
            done => {
                done?;
                // From now on, a position that equals the previous one was reset by another client.
                let done =
                    reached.into_iter().map(|(tp, (offset, _))| (tp, (offset, String::new())));
                target.set_noted_offsets(&mirror_group_of(group), &done.collect()).await?;
            }
        }
        Ok(mirrored)
    }
}

/// The ids of the copies that these positions belong to.
fn copies(progress: &Progress, positions: &Positions) -> Vec<TopicId> {
    positions.keys().filter_map(|(topic, _)| progress.get(topic, |topic| topic.copy_id)).collect()
}
