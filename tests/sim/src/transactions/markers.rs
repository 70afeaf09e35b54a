//! Writes the markers of decided transactions, as the broker's `MarkerWriter` does. Some arrive again, much
//! later.

use std::collections::BTreeMap;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::transaction::records::TransactionalId;
use vltava_coordinator::transaction::request::MarkersToWrite;
use vltava_protocol::ids::{LeaderEpoch, Timestamp};
use vltava_replication::replica::{AppendInfo, TransactionEnd};
use vltava_storage::ids::ReplicaId;

use super::history::History;
use super::is_committed;
use super::late::Late;
use crate::cluster::GroupId;
use crate::coordinators::now;
use crate::coverage::Coverage;
use crate::world::World;

/// The markers of decided transactions that are not written yet.
#[derive(Default)]
pub(super) struct Markers {
    ending: Vec<Ending>,
    pub(super) late: Late<(GroupId, TransactionEnd)>,
}

/// A transaction whose markers are being written.
struct Ending {
    coordinator: ReplicaId,
    epoch: LeaderEpoch,
    id: TransactionalId,
    started: Timestamp,
    end: TransactionEnd,
    /// The partitions that have no committed marker yet, each with its last attempt.
    left: BTreeMap<GroupId, Option<AppendInfo>>,
}

impl Markers {
    pub(super) fn add(&mut self, coordinator: ReplicaId, epoch: LeaderEpoch, work: MarkersToWrite) {
        let MarkersToWrite { id, producer, started, result, partitions } = work;
        let end = TransactionEnd {
            producer: producer.id,
            epoch: producer.epoch,
            result,
            started: Some(started),
            coordinator_epoch: epoch.0,
            first_offset: None,
        };
        let left = partitions.iter().map(|it| (it.partition.0 as GroupId, None)).collect();
        self.ending.push(Ending { coordinator, epoch, id, started, end, left });
    }

    pub(super) fn are_written(&self) -> bool {
        self.ending.is_empty()
    }

    /// Sends some markers. Returns the transactions that have all of theirs, each with its coordinator.
    pub(super) fn act(
        &mut self,
        world: &mut World,
        rng: &mut ChaCha8Rng,
        history: &mut History,
        coverage: &mut Coverage,
        is_leading: impl Fn(ReplicaId, LeaderEpoch) -> bool,
    ) -> Vec<(ReplicaId, TransactionalId, Timestamp)> {
        self.ending.retain(|ending| is_leading(ending.coordinator, ending.epoch));
        for ending in &mut self.ending {
            for (group, attempt) in &mut ending.left {
                let is_lost =
                    attempt.is_some_and(|it| is_committed(world, *group, &it) == Some(false));
                if (attempt.is_none() || is_lost) && rng.random_ratio(1, 4) {
                    *attempt = send(world, *group, &ending.end);
                    if rng.random_ratio(1, 3) {
                        self.late.push((*group, ending.end), world.now(), rng);
                    }
                }
            }
            let is_written = |group: &GroupId, attempt: &mut Option<AppendInfo>| {
                attempt.is_some_and(|it| is_committed(world, *group, &it) == Some(true))
            };
            for (group, _) in ending.left.extract_if(.., is_written) {
                history.marked(world, group, (ending.id.to_string(), ending.started), coverage);
            }
        }
        for (group, end) in self.late.take_due(world.now()) {
            if send(world, group, &end).is_some() {
                coverage.hit("marker written again");
            }
        }
        let written = self.ending.extract_if(.., |ending| ending.left.is_empty());
        written.map(|it| (it.coordinator, it.id, it.started)).collect()
    }
}

fn send(world: &mut World, group: GroupId, end: &TransactionEnd) -> Option<AppendInfo> {
    let (node, id, _) = world.leader(group)?;
    let now = now(world);
    world.drive(node, id, |replica, output| replica.end_transaction(end, now, output))?.ok()
}
