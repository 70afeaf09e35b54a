//! The invariants of remote segments in the store.
//!
//! 1. An object of an index is deleted only with its topic, or after the log start has passed it.
//! 2. The objects that a listed point refers to exist.
//! 3. An object is reported or accepted as lost only after a fault, or after a correct deletion. A replica
//!    that lags may still want a deleted object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use vltava_metadata::MetadataImage;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_remote::names;
use vltava_remote::pack::PartitionKey;

use super::{Checker, KnownPoint, Logs};
use crate::checker::{Violation, violated};

/// What is known about the remote segments, by the names of their objects.
#[derive(Default)]
pub(in crate::store) struct Segments {
    /// The committed metadata.
    pub(in crate::store) image: Arc<MetadataImage>,
    /// The log start that the leader of each epoch has applied.
    pub(in crate::store) starts: BTreeMap<(PartitionKey, LeaderEpoch), Offset>,
    /// The objects that a leader has proposed for its index.
    pub(in crate::store) proposed: BTreeSet<String>,
    /// The objects that a fault has removed or corrupted.
    pub(in crate::store) damaged: BTreeSet<String>,
    /// An unclean election can move the log start back, so that deleted objects are needed again.
    pub(in crate::store) has_unclean_election: bool,
    deleted: BTreeSet<String>,
}

impl Segments {
    /// The highest log start in `epoch` or later.
    pub(in crate::store) fn start_since(&self, key: PartitionKey, epoch: LeaderEpoch) -> Offset {
        let starts = self.starts.range((key, epoch)..=(key, LeaderEpoch(i32::MAX)));
        starts.map(|(_, start)| *start).max().unwrap_or(Offset::ZERO)
    }

    /// Whether a fault explains the loss of an object that is needed.
    pub(in crate::store) fn may_be_lost(&self, name: &str) -> bool {
        self.damaged.contains(name) || (self.has_unclean_election && self.deleted.contains(name))
    }

    /// Whether the cluster has deleted an object.
    pub(in crate::store) fn is_deleted(&self, name: &str) -> bool {
        self.deleted.contains(name)
    }

    /// Invariant 3.
    pub(in crate::store) fn check_loss(&self, name: &str) -> Result<(), Violation> {
        if !self.damaged.contains(name) && !self.deleted.contains(name) {
            violated!("{name} counts as lost, but it was neither damaged nor deleted");
        }
        Ok(())
    }
}

impl Checker {
    /// Whether the store has an object with the content that was written.
    pub(in crate::store) fn has_original(&self, name: &str) -> bool {
        let is_sent = |content: &Bytes| self.sent.get(name) == Some(content);
        self.objects
            .get(name)
            .is_some_and(|it| is_sent(self.decrypted(name, it).as_ref().unwrap_or(it)))
    }

    pub(in crate::store) fn has_segments_of(&self, point: &KnownPoint) -> bool {
        point.segments.iter().all(|name| self.objects.contains_key(name))
    }

    /// Invariant 1.
    pub(super) fn check_segment_deletion(&mut self, name: &str) -> Result<(), Violation> {
        let Some((key, end_offset, epoch)) = names::parse_segment(name) else { return Ok(()) };
        let start = self.segments.start_since(key, epoch);
        if !self.segments.proposed.contains(name) {
            self.coverage.hit("unused object deleted");
        } else if self.segments.image.topic_by_id(key.topic).is_none() {
            self.coverage.hit("object of a deleted topic deleted");
        } else if end_offset <= start {
            self.coverage.hit("expired object deleted");
        } else {
            violated!("{name} is deleted, although its log starts at {start} since epoch {epoch}");
        }
        self.owner_requests += 1;
        self.segments.deleted.insert(name.to_owned());
        Ok(())
    }

    /// Invariant 2. It is checked after each change, because a manifest may arrive after a deletion.
    pub(in crate::store) fn check_references(&self) -> Result<(), Violation> {
        for point in self.listed().filter(|point| !self.late.contains(&point.id)) {
            for name in &point.segments {
                if !self.objects.contains_key(name) && !self.segments.may_be_lost(name) {
                    violated!("{name} is deleted, although {} refers to it", point.id.object());
                }
            }
        }
        Ok(())
    }
}

/// The objects in the remote indexes of a point.
pub(super) fn segments_of(logs: &Logs) -> Vec<String> {
    let mut all = Vec::new();
    for (key, (position, model)) in logs {
        let retained = model.uploads().filter(|segment| segment.end_offset > position.log_start);
        all.extend(retained.map(|segment| names::segment(*key, &segment)));
    }
    all
}
