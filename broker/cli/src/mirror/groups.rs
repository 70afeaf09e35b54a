//! Carries the positions of consumer groups over.
//!
//! A position in the target may have been changed by somebody else: consumers that have switched, or a
//! reset. Then it stays as it is. To tell, the mirror notes in a group of its own what it commits,
//! before it does, together with what was there before.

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
use super::{Clusters, LOOK_EVERY};

/// Committed offsets expire, so they are committed again after this time.
pub(super) const RENEWED_EVERY: Duration = Duration::from_hours(1);
/// How often to try again while a group has members in the target.
const REFUSED_EVERY: Duration = Duration::from_secs(5);
/// How often to look at a group in the target whose positions have not changed in the source.
const CHECKED_EVERY: Duration = Duration::from_mins(1);

pub(super) type Place = (String, PartitionIndex);
/// Committed offsets with their metadata.
type Positions = BTreeMap<Place, (Offset, String)>;

/// The groups of the source, as far as they read copied topics.
#[derive(Default)]
pub(super) struct Groups {
    connected: Option<(Client, Client)>,
    known: BTreeMap<String, Carried>,
}

/// Which groups were looked at.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Names {
    pub all: usize,
    /// Groups with positions that the copy has not reached.
    pub waiting: Vec<String>,
    /// Groups with members or positions of their own in the target.
    pub switched: Vec<String>,
}

/// The state of a group.
struct Carried {
    /// The positions in the source that were last looked at.
    positions: Positions,
    /// The ids of the copies that they were carried to.
    copies: Vec<TopicId>,
    /// When to look again, even if nothing has changed.
    next: Instant,
    renewed: Instant,
    /// Whether some of them are after the end of the copy.
    waits: bool,
    /// Whether the group has members or positions of its own in the target.
    has_switched: bool,
    /// Why its positions cannot be committed.
    problem: Option<String>,
}

impl Carried {
    /// The target does not take the positions.
    fn refused(error: &ClientError) -> Self {
        let now = Instant::now();
        Self {
            positions: Positions::new(),
            copies: Vec::new(),
            next: now,
            renewed: now,
            waits: false,
            has_switched: false,
            problem: Some(error.to_string()),
        }
    }
}

/// What the rounds over the groups have found.
#[derive(Clone, Debug, Default)]
pub(super) struct Rounds {
    pub names: Names,
    /// Why positions are not carried over.
    pub problems: Vec<String>,
    /// When the last complete round began.
    pub completed: Option<Instant>,
}

/// Carries positions over until the mirror ends, and once more then.
pub(super) async fn run(work: &Work, rounds: &Mutex<Rounds>) {
    let (mut groups, clusters, progress) = (Groups::default(), &work.clusters, &work.progress);
    loop {
        let (begun, is_last) = (Instant::now(), work.is_ended());
        let failure = groups.carry(clusters, progress).await.err();
        let failure = failure.map(|error| format!("positions of groups: {error}"));
        {
            let mut rounds = rounds.lock();
            if failure.is_none() {
                rounds.completed = Some(begun);
            }
            let refused = groups.known.values().filter_map(|group| group.problem.clone());
            rounds.problems = failure.into_iter().chain(refused).collect();
            rounds.names = groups.names();
        }
        if is_last {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

impl Groups {
    fn names(&self) -> Names {
        let of = |is_wanted: fn(&Carried) -> bool| {
            let groups = self.known.iter().filter(|(_, group)| is_wanted(group));
            groups.map(|(name, _)| name.clone()).collect()
        };
        Names {
            all: self.known.len(),
            waiting: of(|group| group.waits),
            switched: of(|group| group.has_switched),
        }
    }

    /// Carries over what has changed. If it fails, the next call connects again.
    async fn carry(&mut self, clusters: &Clusters, progress: &Progress) -> Result<(), ClientError> {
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
                is_same && !known.waits && Instant::now() < known.next
            });
            if !positions.is_empty() && !is_done {
                let group = group.group;
                let ends = (&mut source, &mut target);
                match self.carry_group(clusters, progress, ends, &group, positions).await {
                    Ok(carried) => drop(self.known.insert(group, carried)),
                    // The others may succeed.
                    Err(error @ ClientError::Refused { .. }) if error.is_passing() => {
                        failed = Some(error);
                    }
                    Err(error @ ClientError::Refused { .. }) => {
                        self.known.insert(group, Carried::refused(&error));
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        self.connected = Some((source, target));
        failed.map_or(Ok(()), Err)
    }

    /// Commits the positions that the copy has reached.
    async fn carry_group(
        &self,
        clusters: &Clusters,
        progress: &Progress,
        (source, target): (&mut Client, &mut Client),
        group: &str,
        positions: Positions,
    ) -> Result<Carried, ClientError> {
        let (known, copies) = (self.known.get(group), copies(progress, &positions));
        let is_reached = |(tp, at): &(&Place, &(Offset, String))| {
            // The ends were asked for after the last look at the group: a position that is still after
            // the end of the original is so in the copy, too.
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
        let waits = reached.len() < positions.len();
        let here = target.committed(group, None).await?;
        let notes = target.committed(&mirror_group_of(group), None).await?;
        let now = Instant::now();
        let is_renewal = known.is_none_or(|known| known.renewed.elapsed() > RENEWED_EVERY);
        let wanted = reached.len();
        reached.retain(|tp, _| {
            let Some(here) = here.get(tp) else { return true };
            notes.get(tp).is_some_and(|note| {
                note.offset == here.offset || note.metadata == here.offset.to_string()
            })
        });
        let has_own = reached.len() < wanted;
        reached.retain(|tp, (offset, _)| {
            is_renewal || here.get(tp).is_none_or(|here| here.offset != *offset)
        });
        let renewed = known.filter(|_| !is_renewal).map_or(now, |known| known.renewed);
        let (next, has_switched) = (now + CHECKED_EVERY, has_own);
        let mut carried =
            Carried { positions, copies, next, renewed, waits, has_switched, problem: None };
        if reached.is_empty() {
            return Ok(carried);
        }
        let note = |(tp, (offset, _)): (&Place, &(Offset, String))| {
            let before = here.get(tp).map_or_else(String::new, |here| here.offset.to_string());
            (tp.clone(), (*offset, before))
        };
        target
            .set_noted_offsets(&mirror_group_of(group), &reached.iter().map(note).collect())
            .await?;
        match target.set_noted_offsets(group, &reached).await {
            Err(ClientError::Refused { code, .. }) if code == ErrorCode::UnknownMemberId.code() => {
                carried.has_switched = true;
                carried.waits = false;
                // Perhaps it was only a test, and they leave.
                carried.next = now + REFUSED_EVERY;
            }
            done => {
                done?;
                // From now on, somebody else may set one back to where it was before.
                let done =
                    reached.into_iter().map(|(tp, (offset, _))| (tp, (offset, String::new())));
                target.set_noted_offsets(&mirror_group_of(group), &done.collect()).await?;
            }
        }
        Ok(carried)
    }
}

/// The ids of the copies that these positions belong to.
fn copies(progress: &Progress, positions: &Positions) -> Vec<TopicId> {
    positions.keys().filter_map(|(topic, _)| progress.get(topic, |topic| topic.copy_id)).collect()
}
