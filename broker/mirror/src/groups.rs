//! Copies the positions of consumer groups.
//!
//! A position in the target is left alone if another client has changed it: consumers that have switched, or
//! a reset. To detect that, the mirror saves each position in a group of its own before it commits it,
//! together with the previous position.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use vltava_client::ClientError;
use vltava_client::group::Committed;
use vltava_findings::mirror::{is_of_mirror, mirror_group_of};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};

use super::environment::Client;
use super::progress::Progress;
use super::topics::is_unchanged;
use super::work::Work;
use super::{Clients, POLL_INTERVAL};

/// Older positions do not count as in sync.
const POSITIONS_AGE_MAX: Duration = Duration::from_secs(5);
/// How many groups are copied at once, each over its own connections, and for how many groups one more set of
/// connections is opened.
const LANES_MAX: usize = 16;
const GROUPS_PER_LANE: usize = 4;
/// Committed offsets expire, so they are committed again after this time.
const RECOMMIT_INTERVAL: Duration = Duration::from_hours(1);
/// How often to try again while a group has members in the target.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often to check a group in the target whose positions have not changed in the source.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

pub(super) type TopicPartition = (String, PartitionIndex);
/// Committed offsets with their metadata.
type Positions = BTreeMap<TopicPartition, (Offset, String)>;

/// The groups of the source, as far as they read copied topics.
#[derive(Default)]
struct Groups {
    connected: Vec<Clients>,
    known: Arc<Mutex<BTreeMap<String, MirroredGroup>>>,
    /// Whether the source may have omitted groups from its last list.
    may_be_hidden: bool,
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
#[derive(Clone)]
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
    /// A group whose positions cannot be read or committed.
    fn rejected(error: &ClientError) -> Self {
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

impl GroupStatus {
    /// The age of the positions in the target, if it is above [`POSITIONS_AGE_MAX`].
    pub(super) fn excessive_age_ms(&self) -> Option<i64> {
        let age = Some(self.completed?.elapsed()).filter(|age| *age > POSITIONS_AGE_MAX)?;
        i64::try_from(age.as_millis()).ok()
    }
}

/// Copies positions until the mirror shuts down, and one last time then.
pub(super) async fn run(work: &Arc<Work>, group_status: &Mutex<GroupStatus>) {
    let mut groups = Groups::default();
    loop {
        let begun = Instant::now();
        let is_last = work.is_ended();
        let failure = groups.sync(work).await.err();
        let failure =
            failure.map(|error| format!("cannot copy the committed offsets of groups: {error}"));
        {
            let mut group_status = group_status.lock();
            if failure.is_none() {
                group_status.completed = Some(begun);
            }
            let problems = groups.problems(&work.clusters.source.name);
            group_status.problems = failure.into_iter().chain(problems).collect();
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
        let known = self.known.lock();
        let of = |is_wanted: fn(&MirroredGroup) -> bool| {
            let groups = known.iter().filter(|(_, group)| is_wanted(group));
            groups.map(|(name, _)| name.clone()).collect()
        };
        GroupSummary {
            all: known.len(),
            waiting: of(|group| group.is_waiting),
            switched: of(|group| group.has_switched),
        }
    }

    fn problems(&self, source: &str) -> Vec<String> {
        let hidden = self.may_be_hidden.then(|| {
            format!(
                "cannot list all groups of {source}: allow the user to describe that cluster, or select \
                 the groups with --groups"
            )
        });
        let known = self.known.lock();
        hidden.into_iter().chain(known.values().filter_map(|it| it.problem.clone())).collect()
    }

    /// Copies the positions that have changed. Connections that fail are opened again by the next call.
    async fn sync(&mut self, work: &Arc<Work>) -> Result<(), ClientError> {
        let mut clients = match self.connected.pop() {
            Some(clients) => clients,
            None => work.clusters.connect().await?,
        };
        work.progress.check_copies(&mut clients.1).await?;
        let names = self.list(work, &mut clients.0).await?;
        let in_target = clients.1.list_groups(&[], &[]).await?;
        let in_target: BTreeSet<_> = in_target.into_iter().map(|listed| listed.group).collect();
        self.connected.push(clients);
        self.known.lock().retain(|name, group| {
            if !in_target.contains(name) {
                // It was deleted there.
                group.next = Instant::now();
            }
            names.contains(name)
        });
        let count = names.len().div_ceil(GROUPS_PER_LANE).clamp(1, LANES_MAX);
        let queue = Arc::new(Mutex::new(names));
        let mut lanes = JoinSet::new();
        for _ in 0..count {
            let lane = Lane { work: work.clone(), known: self.known.clone() };
            lanes.spawn(lane.run(self.connected.pop(), queue.clone()));
        }
        self.connected.clear();
        let mut result = Ok(());
        for (clients, done) in lanes.join_all().await {
            self.connected.extend(clients);
            result = result.and(done);
        }
        result
    }

    /// The selected groups of the source.
    async fn list(
        &mut self,
        work: &Work,
        source: &mut Client,
    ) -> Result<BTreeSet<String>, ClientError> {
        let selection = work.clusters.groups.as_ref();
        let listed = source.list_groups(&[], &[]).await?.into_iter();
        // Each time, because the permission may be revoked.
        self.may_be_hidden = selection.is_none() && !source.may_describe_cluster().await?;
        let listed =
            listed.filter(|it| matches!(&*it.kind, "" | "classic" | "consumer" | "streams"));
        let mut names: BTreeSet<_> = listed.map(|listed| listed.group).collect();
        if let Some(selection) = selection {
            // If the user may not describe a named or a known group, reading its positions reports that.
            names.extend(selection.named().chain(self.known.lock().keys()).cloned());
            names.retain(|name| selection.contains(name));
        }
        names.retain(|name| !is_of_mirror(name));
        Ok(names)
    }
}

/// Copies one group after the other.
struct Lane {
    work: Arc<Work>,
    known: Arc<Mutex<BTreeMap<String, MirroredGroup>>>,
}

impl Lane {
    /// Runs until the queue is empty. Returns the connections, unless one has failed.
    async fn run(
        self,
        clients: Option<Clients>,
        queue: Arc<Mutex<BTreeSet<String>>>,
    ) -> (Option<Clients>, Result<(), ClientError>) {
        let mut clients = match clients {
            Some(clients) => clients,
            None => match self.work.clusters.connect().await {
                Ok(clients) => clients,
                Err(error) => return (None, Err(error)),
            },
        };
        let mut result = Ok(());
        loop {
            let Some(group) = queue.lock().pop_first() else { return (Some(clients), result) };
            let known = self.known.lock().get(&group).cloned();
            match self.sync_group(&mut clients, &group, known).await {
                Ok(Some(mirrored)) => drop(self.known.lock().insert(group, mirrored)),
                Ok(None) => drop(self.known.lock().remove(&group)),
                // The others may succeed.
                Err(error @ ClientError::Rejected { .. }) if error.is_transient() => {
                    result = Err(error);
                }
                Err(error @ ClientError::Rejected { .. }) => {
                    self.known.lock().insert(group, MirroredGroup::rejected(&error));
                }
                Err(error) => return (None, Err(error)),
            }
        }
    }

    /// Returns the new state of a group, or `None` if it reads no copied topic.
    async fn sync_group(
        &self,
        clients: &mut Clients,
        group: &str,
        known: Option<MirroredGroup>,
    ) -> Result<Option<MirroredGroup>, ClientError> {
        let progress = &self.work.progress;
        let mut committed = clients.0.committed(group, None).await?;
        committed.retain(|(topic, _), _| progress.get(topic, |_| ()).is_some());
        let position = |(tp, it): (_, Committed)| (tp, (it.offset, it.metadata));
        let positions: Positions = committed.into_iter().map(position).collect();
        let is_done = known.as_ref().is_some_and(|known| {
            let is_same =
                known.positions == positions && known.copies == copies(progress, &positions);
            is_same && !known.is_waiting && Instant::now() < known.next
        });
        if positions.is_empty() {
            return Ok(None);
        } else if is_done {
            return Ok(known);
        }
        self.commit_reached(clients, group, positions, known.as_ref()).await.map(Some)
    }

    /// The positions that the copy has reached, in its offsets.
    async fn reached(
        &self,
        (source, target): &mut Clients,
        positions: &Positions,
        known: Option<&MirroredGroup>,
    ) -> Result<Positions, ClientError> {
        let mut reached = Positions::new();
        let mut topics = BTreeMap::new();
        for (tp, at) in positions {
            // The end offsets were read after the last check of the group. So a position that is still
            // beyond the end of the original may be beyond the end of the copy, too.
            let is_old = known.is_some_and(|known| known.positions.get(tp) == Some(at));
            let verified = self.work.progress.get(&tp.0, |topic| {
                let is_reached = topic.copied.get(&tp.1).is_some_and(|end| at.0 <= *end)
                    || is_old && topic.is_beyond(tp.1, at.0);
                topic.verified.clone().filter(|_| is_reached)
            });
            let Some(verified) = verified.flatten() else { continue };
            topics.entry(tp.0.clone()).or_insert(verified);
            let offset = match &self.work.clusters.tables {
                Some(tables) => tables.translate(source, tp, at.0).await?,
                None => Some(at.0),
            };
            // Without a translation, the position in the target stays as it is.
            reached.extend(offset.map(|offset| (tp.clone(), (offset, at.1.clone()))));
        }
        for (name, (original, copy)) in topics {
            if !is_unchanged(source, &original).await? || !is_unchanged(target, &copy).await? {
                reached.retain(|tp, _| tp.0 != name);
            }
        }
        Ok(reached)
    }

    /// Commits the positions that the copy has reached.
    async fn commit_reached(
        &self,
        clients: &mut Clients,
        group: &str,
        positions: Positions,
        known: Option<&MirroredGroup>,
    ) -> Result<MirroredGroup, ClientError> {
        let copies = copies(&self.work.progress, &positions);
        let mut reached = self.reached(clients, &positions, known).await?;
        let target = &mut clients.1;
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
        let next = now + CHECK_INTERVAL;
        let has_switched = has_own;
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
            Err(ClientError::Rejected { code, .. })
                if code == ErrorCode::UnknownMemberId.code() =>
            {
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
