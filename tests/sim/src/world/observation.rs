//! Compares the state of the replicas with the models, after each event.

use vltava_storage::ids::ReplicaId;
use vltava_storage::paths::replica_dir;

use super::memberships::Memberships;
use super::{Live, Machine, Slot, World};
use crate::checker::{Model, Violation, violated};
use crate::network::NodeId;

impl World {
    /// Compares the state of a replica with the model, and responds to waiting producers.
    pub(super) fn observe(&mut self, node: NodeId, id: ReplicaId) {
        let Self { machines, models, lossy, coverage, memberships, known, .. } = self;
        let Machine { broker, disk, is_damaged, .. } = &mut machines[node];
        let (is_damaged, Some(broker)) = (*is_damaged, broker) else { return };
        let Some(Slot::Open(live)) = broker.slots.get_mut(&id) else { return };
        let model = &mut models[live.group];
        let is_diverged = model.may_have_lost()
            && live.replica.fenced().is_some_and(|why| why.0.contains("lacks committed entries"));
        if is_diverged {
            // The operator replaces it.
            let group = live.group;
            coverage.hit("replica with more than the loss left was fenced");
            self.cluster.replace_replicas(group, node, &[id]);
            self.retargeted[group] = self.now;
            return;
        }
        let was_opening = live.is_opening;
        live.is_opening = live.replica.log().is_some() && live.replica.group().is_none();
        if live.is_opening && !was_opening {
            coverage.hit("replica began again after a failed write");
            let dir = replica_dir(id);
            let failed =
                disk.failed().iter().filter(|failed| failed.path.starts_with(&dir)).count();
            if failed <= live.failures {
                let text = format!("replica {id} begins again, and nothing of its own failed");
                self.violation.get_or_insert(Violation(text));
            }
            live.failures = failed;
        }
        let result = live.observe(id, model, &mut memberships[live.group], is_damaged);
        let membership = live.replica.membership();
        if known.get(&id).is_some_and(|known| *known != membership) {
            coverage.hit("membership changed");
        }
        known.insert(id, membership);
        // Until the end of its suspension is durable, a restart may restore it.
        let is_over = !live.replica.abstains() && broker.log_dir.queue.is_empty();
        if is_over && lossy.remove(&id) {
            coverage.hit("lost tail refilled or given up");
        }
        if let Err(violation) = result {
            self.violation.get_or_insert(violation);
        }
    }
}

impl Live {
    /// Compares the state of this replica with the model.
    fn observe(
        &mut self,
        id: ReplicaId,
        model: &mut Model,
        memberships: &mut Memberships,
        is_damaged: bool,
    ) -> Result<(), Violation> {
        if let Some(fenced) = self.replica.fenced() {
            if is_damaged {
                return Ok(());
            }
            violated!("replica {id} was fenced: {}", fenced.0);
        }
        let Some(log) = self.replica.log() else { return Ok(()) };
        if is_damaged {
            // It does not count until it is noticed and replaced.
            return Ok(());
        }
        let committed = log.committed();
        let from = self.verified.next().max(log.first_index());
        if from > self.verified.next() {
            let epoch = log.state().log_start.epoch_before;
            model.on_unseen(self.verified.next(), from.prev(), epoch, log.high_watermark())?;
        }
        if from <= committed {
            let batches = match log.batches(from..committed.next(), u64::MAX) {
                Ok(batches) => batches,
                Err(error) => violated!("replica {id} cannot read what it committed: {error}"),
            };
            for (index, epoch, batch) in batches {
                if model.is_lost(index, &batch) {
                    // Nothing after it counts, either.
                    break;
                }
                model.on_committed(id, index, log.first_index(), epoch, &batch)?;
            }
        }
        self.verified = committed;
        model.on_log_start(log.state().log_start.offset);
        if let Some(newest) = log.state().memberships.last() {
            memberships.shown(id, newest, self.replica.is_membership_durable());
        }
        let Some(epoch) = self.replica.leading() else { return Ok(()) };
        model.on_leader(epoch, id, committed, log.epoch_at(committed))?;
        if self
            .replica
            .group()
            .is_some_and(vltava_replication::replica::raft_node::RaftNode::is_confirmed)
        {
            model.on_response(epoch, log.high_watermark(), log.state().log_start.offset)?;
        }
        Ok(())
    }
}
