//! Decides whether a topic in the target is a copy that can be continued, and where. Until all partitions
//! have passed, nothing in that topic is changed.
//!
//! | the topic in the target | is continued if |
//! | --- | --- |
//! | has checkpoints | it is of this original, which has lost nothing, and its further records are the same |
//! | has never had a record | it has as many partitions, and keeps records at least as long |
//! | any other | it has the same offsets, is not longer, and all its records are the same |

use std::collections::BTreeMap;

use vltava_client::{ClientError, ClusterTopic, LATEST};
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};

use super::checkpoint::{Checkpoints, Extent, Observation, Origin};
use super::compare::compare;
use super::environment::{Client, now_ms};
use super::rejection::CopyRejection;
use super::topics::{TopicCopy, leader_epoch};
use super::{Clients, Clusters, MirrorError};

type Offsets = BTreeMap<PartitionIndex, Offset>;
type OriginalEnds = BTreeMap<PartitionIndex, OriginalEnd>;

/// Returns a copy with its positions, or with a rejection. Returns `None` if it must be called again, because
/// one of the two topics has changed meanwhile.
pub(super) async fn resume(
    clusters: &Clusters,
    clients: &mut Clients,
    name: &str,
    checkpoints: &mut Checkpoints,
) -> Result<Option<TopicCopy>, MirrorError> {
    let mut copy = TopicCopy::describe(clusters, clients, name, checkpoints).await?;
    let all: Vec<_> = copy.target.partitions.iter().map(|partition| partition.index).collect();
    let ends = clients.1.list_offsets(&copy.target, &all, LATEST).await?;
    let mut verified = checkpoints.clone();
    let verification = Resumption { clusters, copy: &mut copy, checkpoints: &mut verified, ends };
    let rejection = verification.run(clients).await?;
    if !copy.is_unchanged(clients).await? {
        return Ok(None);
    }
    if let Some(rejection) = rejection {
        if checkpoints.origin.is_none_or(|origin| origin.original != copy.source.id) {
            copy.positions.clear();
        } else {
            // Retention may delete the records that show the reason.
            for (partition, checkpoint) in &mut checkpoints.partitions {
                let extent = &mut checkpoint.extent;
                extent.truncated_at = verified.partitions[partition].extent.truncated_at;
                if let CopyRejection::Diverged(diverged, at) = rejection
                    && diverged == *partition
                    && !clusters.is_outbound()
                {
                    extent.copied = extent.copied.min(at);
                    extent.fetched = at;
                }
            }
            checkpoints.save(&mut clients.1, name).await?;
        }
        copy.reject(rejection);
        return Ok(Some(copy));
    }
    verified.save(&mut clients.1, name).await?;
    *checkpoints = verified;
    if copy.target.partitions.len() < copy.source.partitions.len() {
        copy.add_partitions(&mut clients.1).await?;
        return Ok(None);
    }
    Ok(Some(copy))
}

/// Sets the positions of a copy and updates its checkpoints.
struct Resumption<'a> {
    clusters: &'a Clusters,
    copy: &'a mut TopicCopy,
    checkpoints: &'a mut Checkpoints,
    /// Where the partitions of the copy end.
    ends: Offsets,
}

impl Resumption<'_> {
    async fn run(mut self, clients: &mut Clients) -> Result<Option<CopyRejection>, MirrorError> {
        let (original, copy) = (self.copy.source.id, self.copy.target.id);
        let origin = self.checkpoints.origin;
        let is_created = origin.is_some_and(|origin| origin.is_created);
        let is_empty = self.ends.values().all(|end| *end == Offset::ZERO);
        let is_known = origin.is_some_and(|origin| origin.original == original);
        if !is_known {
            let rejection = match origin {
                _ if is_empty => self.copy.lossy_settings(self.clusters).map(CopyRejection::Lossy),
                Some(_) => Some(CopyRejection::Recreated),
                // There, the offsets do not show which records to compare.
                None => self.clusters.is_outbound().then_some(CopyRejection::Foreign),
            };
            if rejection.is_some() {
                return Ok(rejection);
            }
            *self.checkpoints = Checkpoints::new(Origin { original, copy, is_created });
        }
        for partition in self.copy.partitions() {
            self.checkpoints.partitions.entry(partition).or_default();
        }
        let originals = self.original_ends(&mut clients.0).await?;
        let rejection = if let Some(tables) = &self.clusters.tables {
            let rejection = tables.resume(clients, self.copy, self.checkpoints).await?;
            self.truncation(&self.copy.positions, &originals).or(rejection)
        } else if let Some(truncation) = self.truncation(&self.ends, &originals) {
            Some(truncation)
        } else {
            self.compare(clients, &originals, is_known || is_empty).await?
        };
        if rejection.is_some() {
            return Ok(rejection);
        }
        for (&partition, &position) in &self.copy.positions {
            let is_empty = self.copy.copied_end(self.clusters, partition) == Offset::ZERO;
            let extent = &mut self.checkpoints.partitions.entry(partition).or_default().extent;
            *extent = Extent {
                copied: position,
                // An earlier append may still arrive.
                fetched: extent.fetched.min(originals[&partition].intact).max(position),
                epoch: leader_epoch(&self.copy.source, partition),
                truncated_at: None,
                copy_epoch: leader_epoch(&self.copy.target, partition),
                has_records: extent.has_records && !is_empty,
            };
        }
        let (original, copy) =
            (self.copy.source.partitions.len(), self.copy.target.partitions.len());
        // Once producers have switched, a new partition would move their keys. They may add some themselves.
        let is_in_use = self
            .ends
            .iter()
            .any(|(partition, end)| *end > self.copy.copied_end(self.clusters, *partition));
        let is_fit = original == copy
            || if original > copy { is_created && !is_in_use } else { is_known && is_in_use };
        Ok((!is_fit).then_some(CopyRejection::Partitions { original, copy }))
    }

    /// Where the leader epochs of the checkpoints end in one of the two topics.
    async fn epoch_ends(
        &self,
        client: &mut Client,
        topic: &ClusterTopic,
        epoch_of: fn(Extent) -> LeaderEpoch,
    ) -> Result<Offsets, ClientError> {
        let epoch = |partition: &PartitionIndex| {
            let extent = self.checkpoints.partitions[partition].extent;
            (extent.fetched > Offset::ZERO).then(|| (*partition, epoch_of(extent)))
        };
        client.epoch_ends(topic, &self.copy.positions.keys().filter_map(epoch).collect()).await
    }

    async fn original_ends(&mut self, source: &mut Client) -> Result<OriginalEnds, ClientError> {
        let topic = &self.copy.source;
        let epoch_ends = self.epoch_ends(source, topic, |extent| extent.epoch).await?;
        let mut ends = source.list_offsets(topic, &self.copy.partitions(), LATEST).await?;
        let with_epoch = |partition: &PartitionIndex| {
            let omitted = || ClientError::Missing(format!("no end of {}-{partition}", topic.name));
            let end = ends.remove(partition).ok_or_else(omitted)?;
            let extent = &mut self.checkpoints.partitions.entry(*partition).or_default().extent;
            let seen = epoch_ends.get(partition).copied().filter(|end| *end < extent.fetched);
            extent.truncated_at = seen.into_iter().chain(extent.truncated_at).min();
            let intact = extent.truncated_at.map_or(end, |at| end.min(at));
            Ok((*partition, OriginalEnd { end, intact }))
        };
        self.copy.positions.keys().map(with_epoch).collect()
    }

    /// Finds an original that has lost records which the mirror has appended before these positions.
    fn truncation(&self, positions: &Offsets, originals: &OriginalEnds) -> Option<CopyRejection> {
        originals.iter().find_map(|(partition, original)| {
            let fetched = self.checkpoints.partitions[partition].extent.fetched;
            let is_lost = original.intact < fetched.min(*positions.get(partition)?);
            is_lost.then_some(CopyRejection::Truncated(*partition, original.intact))
        })
    }

    /// Compares the records that the checkpoints do not vouch for. Unless the topic `is_known` to be a copy,
    /// its records must prove that.
    async fn compare(
        &mut self,
        clients: &mut Clients,
        originals: &OriginalEnds,
        is_known: bool,
    ) -> Result<Option<CopyRejection>, MirrorError> {
        if !is_known && let Some(problem) = self.copy.problem(self.clusters) {
            return Err(MirrorError::Failed(problem));
        }
        let mut rejection = None;
        let mut has_same = false;
        let kept_ms = self.copy.settings.tombstones_kept_ms();
        let intact = self.epoch_ends(&mut clients.1, &self.copy.target, |it| it.copy_epoch).await?;
        for (&partition, original) in originals {
            let checkpoint = self.checkpoints.partitions.entry(partition).or_default();
            let end = self.ends.get(&partition).copied().unwrap_or_default();
            let intact = intact.get(&partition).map_or(end, |it| end.min(*it));
            let copied = checkpoint.extent.copied;
            let at_ms = now_ms();
            let from = if !self.copy.is_compacted() {
                // The last record shows a truncation even if the source has no leader epochs.
                Offset((copied.min(intact).0 - 1).max(0))
            } else if intact < copied
                || end < original.end && checkpoint.may_miss_tombstones(at_ms, kept_ms)
            {
                Offset::ZERO
            } else {
                copied
            };
            let fetched = if intact < copied { intact } else { checkpoint.extent.fetched };
            let own = is_known.then_some(copied.min(intact)..fetched);
            let until = end.min(original.end);
            let compared = compare(clients, self.copy, partition, from..until, own).await?;
            checkpoint.extent.has_records |= compared.end > copied;
            if intact < copied {
                // A copy that has lost its end is behind every observation.
                checkpoint.restart(Observation::default());
            }
            if from == Offset::ZERO && compared.has_all_keys {
                checkpoint.restart(Observation { end: Offset::ZERO, at_ms, kept_ms });
            }
            // An open transaction may have ended the comparison among the records that are known.
            let known =
                if compared.rejection.is_none() { copied.min(intact) } else { Offset::ZERO };
            self.copy.positions.insert(partition, compared.end.max(known));
            has_same |= compared.has_same;
            let longer =
                (!is_known && end > original.end).then_some(CopyRejection::Longer(partition));
            rejection = rejection.or(compared.rejection).or(longer);
        }
        Ok(if is_known || has_same { rejection } else { Some(CopyRejection::Foreign) })
    }
}

#[derive(Clone, Copy)]
struct OriginalEnd {
    end: Offset,
    /// The log was not truncated before this offset since its checkpoint was written.
    intact: Offset,
}
