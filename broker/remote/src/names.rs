//! The names of remote segments, owner tokens, generations and restore points, and their order.
//!
//! ```text
//! data/<topic id>/<partition>/<end offset>-<epoch>-<random>
//! owner/12-9f3a11c2
//! backup/7-05c1e2aa-1/points/12-9f3a11c2-40_1795545005250_complete
//!        generation          serial         time
//! ```
//!
//! The order never depends on a clock. A name has all that is needed to select a point from a listing.

use std::fmt;

use serde::{Deserialize, Serialize};
use vltava_metadata::time;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp};
use vltava_storage::remote_index::RemoteSegment;

use crate::pack::PartitionKey;

/// The prefix of all generations.
pub const BACKUP: &str = "backup/";
/// The prefix of all remote segments.
pub const DATA: &str = "data/";

/// The prefix of a partition's remote segments.
pub fn partition(key: PartitionKey) -> String {
    format!("{DATA}{}/{}/", key.topic, key.partition)
}

/// A value that a coordinator commits in group 0 before it writes to the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Token {
    /// Higher than that of all earlier tokens. Unlike the epoch of group 0, it also rises if a cluster
    /// continues from older copies of its disks.
    pub sequence: u64,
    /// Distinguishes the copies of a cluster.
    pub random: u32,
}

impl Token {
    /// Accepts only what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (sequence, random) = text.split_once('-')?;
        let random = u32::from_str_radix(random, 16).ok()?;
        let token = Self { sequence: sequence.parse().ok()?, random };
        (token.to_string() == text).then_some(token)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:08x}", self.sequence, self.random)
    }
}

/// Identifies and orders the generations and the points of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Serial {
    /// The newest token of the coordinator. No other coordinator uses it.
    pub token: Token,
    pub counter: u64,
}

impl Serial {
    /// Accepts only what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (token, counter) = text.rsplit_once('-')?;
        let serial = Self { token: Token::parse(token)?, counter: counter.parse().ok()? };
        (serial.to_string() == text).then_some(serial)
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.token, self.counter)
    }
}

/// What the name of a manifest says about its restore point. Points are ordered by their cuts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PointId {
    /// The id that users see.
    pub serial: Serial,
    pub generation: Serial,
    /// The coordinator's wall clock at the cut.
    pub time: Timestamp,
    /// Whether the point has all saved partitions as they were at its cut.
    pub is_complete: bool,
}

impl PointId {
    /// The name of the point's manifest.
    pub fn object(self) -> String {
        let state = if self.is_complete { "complete" } else { "incomplete" };
        format!("{BACKUP}{}/points/{}_{}_{state}", self.generation, self.serial, self.time)
    }

    /// The point whose manifest has this name.
    pub fn of_object(name: &str) -> Option<Self> {
        let mut parts = name.split_once("/points/")?.1.split('_');
        let id = Self {
            serial: Serial::parse(parts.next()?)?,
            generation: generation_of(name)?,
            time: Timestamp(parts.next()?.parse().ok()?),
            is_complete: parts.next()? == "complete",
        };
        (id.object() == name).then_some(id)
    }
}

impl fmt::Display for PointId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.serial, time::show(self.time))
    }
}

/// The generation to which an object belongs.
pub fn generation_of(name: &str) -> Option<Serial> {
    Serial::parse(name.strip_prefix(BACKUP)?.split_once('/')?.0)
}

/// The name of a remote segment's object. A listing has those of a partition in the order of their offsets.
pub fn segment(key: PartitionKey, segment: &RemoteSegment) -> String {
    partition(key) + &segment_in_partition(segment)
}

/// The last part of that name.
pub fn segment_in_partition(segment: &RemoteSegment) -> String {
    let RemoteSegment { end_offset, epoch, random, .. } = segment;
    format!("{:020}-{epoch}-{random:016x}", end_offset.0)
}

/// The partition, the end offset and the epoch in a name. Accepts only what [`segment`] writes.
pub fn parse_segment(name: &str) -> Option<(PartitionKey, Offset, LeaderEpoch)> {
    let (topic, rest) = name.strip_prefix(DATA)?.split_once('/')?;
    let mut parts = rest.split(['/', '-']);
    let partition = PartitionIndex(parts.next()?.parse().ok()?);
    let key = PartitionKey { topic: topic.parse().ok()?, partition };
    let named = RemoteSegment {
        end_offset: Offset(parts.next()?.parse().ok()?),
        epoch: LeaderEpoch(parts.next()?.parse().ok()?),
        random: u64::from_str_radix(parts.next()?, 16).ok()?,
        ..RemoteSegment::default()
    };
    (segment(key, &named) == name).then_some((key, named.end_offset, named.epoch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_of_a_segment_is_parsed() {
        let name = "data/A-AAAAAAAAAAAAAAAAAAAA/3/00000000000000000040-7-00000000000000ff";
        let (key, end, epoch) = parse_segment(name).unwrap();
        assert_eq!((key.partition.0, end.0, epoch.0), (3, 40, 7));
        for (from, to) in [("/3", "/03"), ("040", "40"), ("ff", "FF"), ("ff", "ff-1"), ("3/", "3-")]
        {
            assert_eq!(parse_segment(&name.replace(from, to)), None, "{to}");
        }
    }

    #[test]
    fn only_the_exact_name_of_a_manifest_is_a_point() {
        let name = "backup/7-05c1e2aa-1/points/12-9f3a11c2-40_-5_incomplete";
        let id = PointId::of_object(name).unwrap();
        assert_eq!((id.serial.counter, id.time, id.is_complete), (40, Timestamp(-5), false));
        assert!(id.generation < id.serial, "sequences are compared as numbers");
        for (from, to) in [("/12", "/012"), ("9f", "9F"), ("ete", "ete.tmp"), ("points", "packs")] {
            assert_eq!(PointId::of_object(&name.replace(from, to)), None, "{to}");
        }
    }
}
