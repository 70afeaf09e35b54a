//! Collects the facts for the decisions of the real controller, and executes them.

use std::collections::BTreeSet;

use vltava_metadata::recovery::{Condition, PartitionPlan, Plan, Remedy, ReplicaFacts};
use vltava_metadata::{ClusterVersion, decide};
use vltava_node::controller::admission::may_need;
use vltava_node::controller::repair::{Situation, Step};
use vltava_node::partition::damage::Verdict;
use vltava_node::partitions::intact::LogReport;
use vltava_protocol::ids::NodeId;
use vltava_replication::replica::Replica;
use vltava_storage::ids::ReplicaId;
use vltava_storage::recovery::repair::Offered;

use super::metadata::{KEY, NODES, TOPIC, partition_of};
use super::node::Broker;
use super::{ELECTION_TICKS, Simulation};
use crate::checker::Violation;

impl Simulation {
    fn member(&self, node: NodeId) -> Option<&Broker> {
        self.members().find(|it| it.id == node)
    }

    /// Ends a move, raises the offset bound, and lets the last of two replicas continue alone.
    pub(super) fn reconcile(&mut self) {
        let image = &self.metadata.image;
        let partition = partition_of(image);
        let Some(leader) = self.leader().and_then(|at| self.machines[at].replica()) else {
            if partition.target.len() == 2 {
                for (own, machine) in NODES.into_iter().zip(&mut self.machines) {
                    let Some((replica, output)) = machine.replica_mut() else { continue };
                    replica.drop_lost_voter(|id| image.may_drop_voter(partition, own, id), output);
                }
            }
            return;
        };
        let end = leader.view().read().log_end_offset;
        if let Some(record) = image.raise_offset_bound(KEY.0, KEY.1, end) {
            self.coverage.hit("offset bound raised");
            self.metadata.append(record);
            self.metadata.protect();
            self.follow();
        } else if partition.is_moving() && leader.is_as_targeted() {
            let moved = [(TOPIC.to_owned(), KEY.1, partition.clone())];
            self.metadata.change(|image| decide::finish(image, &moved));
            self.follow();
        }
    }

    /// Moves the partition to these nodes, or cancels its move.
    pub(super) fn reassign(&mut self, nodes: Option<Vec<NodeId>>) {
        let (topic, partition) = (TOPIC.to_owned(), KEY.1);
        let wanted = decide::Reassignment { topic, partition, nodes, is_manual: true };
        self.metadata.change(|image| decide::reassign(image, &[wanted]));
        self.follow();
    }

    /// Admits the nodes with an empty directory whose old one is not needed.
    pub(super) fn admit(&mut self) {
        for (at, node) in NODES.into_iter().enumerate() {
            let waiting = self.machines[at].broker.as_ref().filter(|_| self.member(node).is_none());
            let Some(directory_id) = waiting.map(|it| it.directory_id.clone()) else { continue };
            let complete = self.members().filter(|it| it.verdict() == Verdict::Intact);
            let complete: BTreeSet<_> = complete.filter_map(|it| it.assigned).collect();
            let leader = self.leader().map(|at| NODES[at]);
            let image = &self.metadata.image;
            if may_need(image, partition_of(image), node, leader, &complete) {
                self.coverage.hit("empty directory waits");
            } else {
                self.coverage.hit("empty directory admitted");
                self.metadata.change(|it| vec![decide::admit(it, node, &directory_id, "", false)]);
                self.follow();
            }
        }
    }

    /// Repairs the replica of a node batch by batch if it is damaged, or takes a step toward its replacement.
    pub(super) fn repair(&mut self, at: usize) {
        let damaged = |this: &Self| {
            let broker = this.member(NODES[at])?;
            broker
                .assigned
                .filter(|_| broker.is_out_of_service() || broker.verdict() == Verdict::Damaged)
        };
        if self.metadata.image.version >= ClusterVersion::V6
            && damaged(self).is_some()
            && self.repair_batches(NODES[at]).is_some_and(|restored| restored > 0)
        {
            self.coverage.hit("batches repaired");
            self.follow();
        }
        let Some(id) = damaged(self) else { return };
        let Some(situation) = self.situation(NODES[at]) else { return };
        let intact = situation.others.iter().find(|(_, verdict)| *verdict == Verdict::Intact);
        let intact = intact.and_then(|(node, _)| self.member(*node)?.assigned);
        let Some(broker) = &mut self.machines[at].broker else { return };
        match (situation.step(false), &mut broker.replica, intact) {
            (Step::TransferLeadership, Some(replica), Some(intact)) => {
                return replica.transfer_to(intact, &mut broker.output);
            }
            (Step::Fence, Some(replica), _) => replica.fence("damaged", &mut broker.output),
            (Step::Replace, ..) => {}
            _ => return,
        }
        let has_diverged = broker.replica.as_ref().is_some_and(Replica::has_diverged)
            || broker.log_dir.has_diverged(id, KEY);
        broker.evidence.repaired = if has_diverged { Vec::new() } else { vec![id] };
        self.coverage.hit("damaged replica replaced");
        self.metadata.change(|image| decide::replace(image, &[(KEY.0, KEY.1, id)]));
        self.follow();
    }

    /// Offers the copies of all other replicas for each damaged batch. Returns how many were restored.
    fn repair_batches(&self, node: NodeId) -> Option<usize> {
        let mut search = self.member(node).filter(|it| !it.is_fenced())?.files()?.search();
        let others = self.members().filter(|it| it.id != node);
        let sources: Vec<_> = others.filter_map(Broker::files).collect();
        let mut restored = 0;
        while !search.is_complete() {
            let Some(mut gap) = search.step().ok()? else { continue };
            let mut remaining = sources.iter();
            while let Some(source) = remaining.next() {
                let Some(copy) = source.batch(gap.wanted()).ok()? else { continue };
                match gap.offer(copy).ok()? {
                    Offered::Rejected => {}
                    Offered::Incomplete => remaining = sources.iter(),
                    Offered::Restored(count) => {
                        restored += count;
                        break;
                    }
                }
            }
        }
        Some(restored)
    }

    fn situation(&self, own: NodeId) -> Option<Situation> {
        let partition = partition_of(&self.metadata.image);
        let nodes = || partition.replicas.iter().map(|(_, node)| *node);
        let verdict = |node| (node, self.member(node).map_or(Verdict::Unknown, Broker::verdict));
        let others: Vec<_> = nodes().filter(|node| *node != own).map(verdict).collect();
        let is_in_service = !self.member(own)?.is_out_of_service();
        let source = match others[..] {
            [(other, _)] if partition.target.len() == 2 && !is_in_service => Some(other),
            _ => self.leader().map(|at| NODES[at]),
        };
        let end = |node: NodeId| Some(self.member(node)?.replica.as_ref()?.log()?.last_index());
        Some(Situation {
            own,
            is_in_service,
            source,
            are_all_in_sync: self.leader().is_some() && nodes().all(|node| end(node) == end(own)),
            others,
        })
    }

    /// The plan for the current facts; `None` if the partition has a leader.
    fn plan(&self) -> Option<Plan> {
        if self.leader().is_some() {
            return None;
        }
        let facts = |&(replica, node): &(ReplicaId, NodeId)| {
            let is_running = self.machines[node.0 as usize].broker.is_some();
            let LogReport { state, end } = match self.member(node) {
                Some(broker) => broker.report(&self.settings),
                None if is_running => LogReport::unknown(Condition::EmptyDirectory),
                None => LogReport::unknown(Condition::NodeDown),
            };
            ReplicaFacts { replica, node, state, end }
        };
        let replicas = partition_of(&self.metadata.image).replicas.iter().map(facts).collect();
        let planned = PartitionPlan::new(TOPIC.to_owned(), KEY, replicas);
        let last_leader_epoch = self.last_leader_epoch.map(|epoch| epoch.0);
        let partitions = vec![PartitionPlan { last_leader_epoch, ..planned }];
        Some(Plan { partitions, ..Plan::default() })
    }

    pub(super) fn print_plan(&mut self) {
        if let Some(plan) = self.plan() {
            self.printed = Some((plan, self.written));
        }
    }

    /// Executes the current plan if it has the id of the printed one. The checker learns only the latter.
    pub(super) fn accept_plan(&mut self) -> Result<(), Violation> {
        let Some((printed, written)) = self.printed.clone() else { return Ok(()) };
        let Some(current) = self.plan().filter(|it| it.id() == printed.id()) else {
            self.coverage.hit("stale plan rejected");
            return Ok(());
        };
        let (printed, current) = (&printed.partitions[0], &current.partitions[0]);
        if !current.is_recovered() {
            self.coverage.hit("plan waits for a node");
            return Ok(());
        }
        for facts in &printed.replicas {
            // The log of a fenced replica is read only after a restart, which the plan must advise.
            let advises_restart = facts.state == Condition::OutOfService && facts.end.is_none();
            if self.member(facts.node).is_some_and(|it| !(it.is_fenced() && advises_restart)) {
                let disk = &self.machines[facts.node.0 as usize].disk;
                self.checker.check_plan(printed, facts.replica, disk)?;
            }
        }
        if self.checker.on_accepted(printed, written) > 0 {
            self.coverage.hit("uncommitted records replace acknowledged ones");
        }
        if let (Remedy::Continue, Some(chosen)) = (current.action, current.chosen_node) {
            return self.continue_from(current, chosen);
        }
        self.coverage.hit("plan restarts the partition empty");
        if self.metadata.image.version < ClusterVersion::V6 {
            self.checker.forget_offsets();
            self.ids.forget_offsets();
        }
        let alive: Vec<_> = self.members().map(|it| it.id).collect();
        self.metadata.change(|it| decide::restart_empty(it, &[KEY], |node| alive.contains(&node)));
        self.metadata.protect();
        self.follow();
        self.pass(ELECTION_TICKS)
    }

    fn continue_from(&mut self, plan: &PartitionPlan, chosen: NodeId) -> Result<(), Violation> {
        let others = plan.replicas.iter().filter(|it| it.node != chosen);
        let abandoned: Vec<_> = others.map(|it| (KEY.0, KEY.1, it.replica)).collect();
        self.metadata.change(|image| decide::replace(image, &abandoned));
        self.metadata.protect();
        self.follow();
        let at = chosen.0 as usize;
        let broker = self.machines[at].broker.as_mut().expect("it has reported its replica");
        if broker.continue_damaged(&self.settings).is_some() {
            self.coverage.hit("plan continues from a damaged log");
        } else {
            self.coverage.hit("plan continues from a replica in service");
            for _ in 0..ELECTION_TICKS {
                let image = &self.metadata.image;
                let partition = partition_of(image);
                let is_gone =
                    |id: ReplicaId| id.0 < image.next_replica_id && partition.node_of(id).is_none();
                let Some((replica, output)) = self.machines[at].replica_mut() else { break };
                if replica.recover_unclean(partition.offset_bound(), is_gone, output) {
                    break;
                }
                self.pass(1)?;
            }
        }
        self.pass(ELECTION_TICKS)
    }
}
