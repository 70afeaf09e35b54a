//! Selects the point to restore.
//!
//! **Invariant:** a request matches one point, whatever its state. If that point has a defect, the request
//! fails, and only names an older one. A restore cannot be canceled, so the operator must ask for that loss.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use vltava_metadata::decide::restore::is_selected;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::time;
use vltava_protocol::ids::{Timestamp, TopicId};

use super::{Catalog, Defect, Point, separate_damage, separate_unreadable};
use crate::manifest::ReadError;
use crate::names::{PointId, Serial};

/// The most chains that are read in search of an older point. A forged one may fail only at its end.
const CHAIN_READS_MAX: usize = 16;

/// Which point to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Wanted {
    Newest,
    AtOrBefore(Timestamp),
    Point(Serial),
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("newest"),
            Self::AtOrBefore(at) => f.write_str(&time::show(*at)),
            Self::Point(serial) => write!(f, "{serial}"),
        }
    }
}

/// The result of [`Catalog::choose`].
#[derive(Debug)]
pub struct Choice {
    pub point: Point,
    /// The defect that the caller has accepted.
    pub defect: Option<Defect>,
}

/// Why no point is restored.
#[derive(Debug, thiserror::Error)]
pub enum ChoiceError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("no restore point matches: see `vltava backup list`")]
    NoPoint,
    #[error(
        "a clock was wrong, so the time does not identify a point: {} was taken after {}. Choose a point \
         with --at POINT; `vltava backup list` shows them in the order in which they were taken",
        .0.later, .0.earlier
    )]
    WrongClock(Box<Inversion>),
    #[error("{0}")]
    Rejected(Box<Rejection>),
}

/// Two points whose times contradict their order.
#[derive(Debug)]
pub struct Inversion {
    pub earlier: PointId,
    pub later: PointId,
}

/// The matching point, with a defect that was not accepted.
#[derive(Debug)]
pub struct Rejection {
    pub id: PointId,
    pub defect: Defect,
    /// The newest older point that is complete for the selected topics.
    pub older: Option<PointId>,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "nothing was restored, because point {} is {}.", self.id, self.defect)?;
        f.write_str(match self.defect {
            // The older point is encrypted, and encryption cannot be turned off.
            Defect::Damaged(ReadError::Unencrypted(_)) if self.older.is_some() => {
                " An older point is encrypted, so the cluster has not written that object. Check who can \
                 write to the store."
            }
            Defect::Damaged(ReadError::Unencrypted(_)) => {
                " If the cluster had no key at that time, and you trust the store, add --accept-unencrypted."
            }
            Defect::Damaged(_) => {
                " Put the object back. If it is a pack, the topics that it does not contain can be restored \
                 with --topics."
            }
            Defect::Stale => {
                " With --accept-incomplete --dry-run, the plan names the partitions that it lacks. Restore \
                 it with --accept-incomplete, or only the other topics with --topics."
            }
            Defect::Segment(_) => {
                " Put the object back, restore only the other topics with --topics, or add \
                 --accept-incomplete, which lets readers stop at that object."
            }
            Defect::Unchecked(_) => " Fix that error, or restore it with --accept-incomplete.",
        })?;
        let Some(older) = self.older else { return Ok(()) };
        write!(
            f,
            " The newest older point that is complete is {older}: --at {} restores it, without any later \
             changes",
            older.serial
        )
    }
}

impl Catalog<'_> {
    /// Returns the newest point that matches, without checking it.
    pub fn find(&self, wanted: Wanted) -> Result<PointId, ChoiceError> {
        find(&self.points, wanted)
    }

    /// Reads the point that matches, and checks it for these [topics](is_selected).
    pub async fn choose(
        &mut self,
        wanted: Wanted,
        topics: Option<&BTreeSet<String>>,
        accepts_incomplete: bool,
    ) -> Result<Choice, ChoiceError> {
        let id = self.find(wanted)?;
        // The other generations show whether the point must be encrypted.
        self.all_points().await?;
        let defect = match separate_damage(self.read(id).await)? {
            Ok(point) => {
                let ids = selected(&point, topics);
                // The next call may find corrupt references, but a restore does not load those.
                let is_loadable = self.damage_for(id, ids.as_ref()).await?.is_none();
                match self.defect(id, ids.as_ref()).await? {
                    Some(defect) if !(accepts_incomplete && is_loadable) => defect,
                    defect => return Ok(Choice { point, defect }),
                }
            }
            Err(damage) => Defect::Damaged(damage),
        };
        let older = match defect {
            // Nothing is known to be lost.
            Defect::Unchecked(_) => None,
            _ => self.newest_complete(id, topics).await?,
        };
        Err(ChoiceError::Rejected(Box::new(Rejection { id, defect, older })))
    }

    /// Returns the newest point before `end` that has no defect for these topics. It gives up if too many
    /// chains cannot be read.
    async fn newest_complete(
        &mut self,
        end: PointId,
        topics: Option<&BTreeSet<String>>,
    ) -> Result<Option<PointId>, ReadError> {
        let mut older = self.points.clone();
        older.retain(|id| *id < end);
        let mut ids = None;
        let mut reads = 0;
        while let Some(id) = older.pop() {
            // Only a whole chain has the names, so the first readable one provides them for all.
            if topics.is_some() && ids.is_none() {
                let damage = self.damage_for(id, Some(&BTreeSet::new())).await;
                if !matches!(separate_unreadable(damage)?, Ok(None)) {
                    continue;
                }
                if reads == CHAIN_READS_MAX {
                    break;
                }
                reads += 1;
                let Ok(point) = separate_damage(self.read(id).await)? else { continue };
                ids = selected(&point, topics);
            }
            if self.defect(id, ids.as_ref()).await?.is_none() {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}

/// `points` are in the order of their cuts, which depends on no clock.
fn find(points: &[PointId], wanted: Wanted) -> Result<PointId, ChoiceError> {
    let position = points.iter().rposition(|id| match wanted {
        Wanted::Newest => true,
        Wanted::AtOrBefore(time) => id.time <= time,
        Wanted::Point(serial) => id.serial == serial,
    });
    let position = position.ok_or(ChoiceError::NoPoint)?;
    let found = points[position];
    // It is unknown which of the two clocks was wrong, so the point may be from after the wanted time.
    if let Wanted::AtOrBefore(_) = wanted
        && let Some(earlier) = points[..position].iter().rfind(|it| it.time > found.time)
    {
        return Err(ChoiceError::WrongClock(Box::new(Inversion {
            earlier: *earlier,
            later: found,
        })));
    }
    Ok(found)
}

/// The ids of the topics that a restore of `topics` has. `None` stands for all.
fn selected(point: &Point, topics: Option<&BTreeSet<String>>) -> Option<BTreeSet<TopicId>> {
    let ids = point.metadata.iter().filter_map(|record| match record {
        MetadataRecord::TopicState { id, name, .. } if is_selected(topics, name) => Some(*id),
        _ => None,
    });
    topics.is_some().then(|| ids.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_selects_no_point_whose_clock_contradicts_an_earlier_one() {
        for (case, times, at, expected) in [
            ("regular", [10, 20, 30], 25, Ok(1)),
            ("one cut", [10, 20, 20], 25, Ok(2)),
            ("far behind", [10, -900, 30], 15, Err((0, 1))),
            ("slightly behind", [10, 20, 13], 15, Err((1, 2))),
            ("ahead", [900, 20, 30], 25, Err((0, 1))),
            ("after the wrong clock", [10, -900, 30], 35, Ok(2)),
            ("before the wrong clock", [10, 30, 20], 15, Ok(0)),
        ] {
            let point = |(counter, time)| PointId {
                serial: Serial { counter, ..Serial::default() },
                generation: Serial::default(),
                time: Timestamp(time),
                is_complete: true,
            };
            let points: Vec<_> = (0..).zip(times).map(point).collect();
            let found = match find(&points, Wanted::AtOrBefore(Timestamp(at))) {
                Ok(id) => Ok(id.serial.counter),
                Err(ChoiceError::WrongClock(it)) => {
                    Err((it.earlier.serial.counter, it.later.serial.counter))
                }
                Err(error) => panic!("{case}: {error}"),
            };
            assert_eq!(found, expected, "{case}");
            assert_eq!(find(&points, Wanted::Newest).unwrap(), points[2], "{case}");
        }
    }
}
