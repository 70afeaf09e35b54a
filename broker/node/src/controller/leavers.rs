//! Verifies the remaining replicas of a partition before this node removes the one that a move has left
//! behind (see [`removal`](crate::partitions::removal)). The move itself does not wait for that.

use std::collections::BTreeSet;

use vltava_metadata::image::PartitionImage;
use vltava_protocol::ids::NodeId;

use super::Controller;
use super::repair::VerifyReplica;
use crate::partition::damage::Verdict;
use crate::tasks;

impl Controller {
    /// Removes the replicas that have left their partitions, if there is a verdict on the remaining ones.
    pub(super) async fn remove_leavers(&self) {
        let mut silent = BTreeSet::new();
        for (replica, key) in self.partitions.leavers() {
            let image = self.image();
            let verdict = match image.topic_by_id(key.0).and_then(|it| it.partition(key.1)) {
                Some(partition) => self.verify_remaining(partition, &mut silent).await,
                None => Verdict::Unknown,
            };
            let partitions = self.partitions.clone();
            let remove = move || partitions.remove_leaver(&image, replica, key, verdict);
            if !matches!(tasks::spawn_blocking(remove).await, Ok(true)) {
                self.note_failure("verify the remaining replicas of a moved partition");
            } else if self.partitions.leavers_are_gone() {
                tracing::info!("no moved replica is left to verify");
            }
        }
    }

    /// Nodes that do not respond are added to `silent`, and get no further request.
    async fn verify_remaining(
        &self,
        partition: &PartitionImage,
        silent: &mut BTreeSet<NodeId>,
    ) -> Verdict {
        // The partition has moved back. Other nodes would take a request for a report of damage.
        if let Some(own) = partition.replica_on(self.peers.own_id()) {
            return self.partitions.by_replica(own).map_or(Verdict::Unknown, |it| it.verdict());
        }
        let mut verdicts = Vec::new();
        for &(replica, node) in &partition.replicas {
            let mut verdict = Verdict::Unknown;
            if self.peers.is_alive(node) && !silent.contains(&node) {
                if let Ok(response) = self.peers.ask(node, &VerifyReplica { replica }).await {
                    verdict = response;
                } else {
                    silent.insert(node);
                }
            }
            verdicts.push(verdict);
        }
        combine(&verdicts)
    }
}

/// An intact replica may be behind. But a majority had caught up when the move completed, so any half of the
/// replicas includes one that has all records of the leaver.
fn combine(verdicts: &[Verdict]) -> Verdict {
    let intact = verdicts.iter().filter(|it| **it == Verdict::Intact).count();
    if 2 * intact >= verdicts.len() {
        Verdict::Intact
    } else if verdicts.contains(&Verdict::Unknown) {
        Verdict::Unknown
    } else {
        Verdict::Damaged
    }
}

#[cfg(test)]
mod tests {
    use super::combine;
    use crate::partition::damage::Verdict::{Damaged, Intact, Unknown};

    #[test]
    fn half_of_the_remaining_replicas_must_be_intact() {
        assert_eq!(combine(&[Damaged, Intact]), Intact);
        assert_eq!(combine(&[Damaged, Unknown]), Unknown);
        assert_eq!(combine(&[Damaged, Damaged]), Damaged);
        assert_eq!(combine(&[Intact, Unknown, Damaged]), Unknown);
        assert_eq!(combine(&[Intact, Damaged, Damaged]), Damaged);
    }
}
