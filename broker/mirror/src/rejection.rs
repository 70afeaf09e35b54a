//! The reasons for which a topic is not copied. Each holds for all of its partitions.

use std::time::Duration;

use vltava_findings::text::plural;
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_protocol::ids::{Offset, PartitionIndex};

/// When a rejected topic is checked again, unless one of the two topics changes before.
const RECHECK_INTERVAL: Duration = Duration::from_secs(20);
/// The same if that may read all its records.
const RECOMPARE_INTERVAL: Duration = Duration::from_mins(10);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum CopyRejection {
    /// The topic in the target has records, and is not known to be a copy.
    Foreign,
    /// It is a copy of a topic with another id.
    Recreated,
    /// It is empty, but has these settings.
    Lossy(String),
    /// The numbers of partitions differ, and the mirror must not add any.
    Partitions { original: usize, copy: usize },
    /// Both clusters have records of their own from this offset of the original on.
    Diverged(PartitionIndex, Offset),
    /// The original has lost copied records from this offset on.
    Truncated(PartitionIndex, Offset),
    /// The copy has lost records, and the mirror cannot append them again.
    CopyTruncated(PartitionIndex),
    /// The copy is longer than the original, and no checkpoint explains that.
    Longer(PartitionIndex),
    /// The copy may have keys that were deleted in the original.
    Tombstones(PartitionIndex),
}

impl CopyRejection {
    /// Whether the records before the rejection are a copy, so that positions of groups in them are valid.
    pub(super) fn keeps_positions(&self) -> bool {
        matches!(self, Self::Partitions { .. } | Self::Diverged(..) | Self::Tombstones(_))
    }

    pub(super) fn recheck_interval(&self) -> Duration {
        match self {
            Self::Diverged(..) | Self::Longer(_) | Self::Tombstones(_) => RECOMPARE_INTERVAL,
            _ => RECHECK_INTERVAL,
        }
    }

    /// `from` and `to` name the clusters.
    pub(super) fn explain(&self, name: &str, from: &str, to: &str) -> String {
        let advice = format!(
            "If its clients have moved, leave it out with --except. Otherwise, delete the copy in {to} to \
             copy it again"
        );
        match self {
            Self::Foreign if name == SCHEMAS_TOPIC => format!(
                "{name} is not copied: the registry in {to} has schemas of its own. Merge the two with \
                 `vltava schema import`, and leave the topic out with --except {name}"
            ),
            Self::Foreign => format!(
                "{name} is not copied: it has records in {to} that are not known to be from {from}. Leave \
                 it out with --except or, if nobody needs them, delete the topic in {to}"
            ),
            Self::Recreated => format!(
                "{name} is not copied: it was deleted and created again in {from}, or the copy in {to} \
                 is from another cluster. {advice}"
            ),
            Self::Lossy(settings) => format!(
                "{name} is not copied: it already exists in {to}, and would retain less data \
                 there, with {settings}. Change that, or delete the empty topic in {to}"
            ),
            Self::Partitions { original, copy } => format!(
                "{name} is not copied: it has {} in {from} and {copy} in {to}. Add the missing ones, or \
                 leave it out with --except",
                plural(*original, "partition")
            ),
            Self::Diverged(partition, at) => format!(
                "{name} is not copied any more: in partition {partition}, both clusters have records of \
                 their own. Those of {from} from offset {at} on are missing in {to}"
            ),
            Self::Truncated(partition, at) => format!(
                "{name} is not copied any more: {from} has lost records of partition {partition} from \
                 offset {at} on, which the copy has. {advice}"
            ),
            Self::CopyTruncated(partition) => format!(
                "{name} is not copied any more: {to} has lost copied records of partition {partition}. \
                 {advice}"
            ),
            Self::Longer(partition) => format!(
                "{name} is not copied: partition {partition} is longer in {to}. Either producers have \
                 switched, or {from} has lost records. {advice}"
            ),
            Self::Tombstones(partition) => format!(
                "{name} is not copied any more: {from} may have removed tombstones of partition \
                 {partition} before they were copied, so the copy would keep deleted keys. {advice}, \
                 with a delete.retention.ms in {from} that is longer than the copy takes"
            ),
        }
    }
}
