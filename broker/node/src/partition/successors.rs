//! Which replicas of a changelog could take over its task at once. A replica whose log is in sync may still
//! be restoring the task's state, and the task would stand still until that is done.

use std::time::{Duration, Instant};

use vltava_protocol::ids::NodeId;

use super::Partition;

/// How long a leader whose replica is being removed waits for a node that has restored the state.
const RESTORE_WAIT_MAX: Duration = Duration::from_mins(5);

/// What the nodes with in-sync replicas have reported about their task. Those in neither list did not
/// respond.
#[derive(Default, Debug)]
pub struct Successors {
    /// The nodes that are at most 4 MiB of the changelog behind, or do not run the pipeline.
    pub ready: Vec<NodeId>,
    /// The nodes that are further behind.
    pub restoring: Vec<NodeId>,
}

/// The last report, and since when the leader's own replica is being removed.
#[derive(Default)]
pub(super) struct Succession {
    successors: Option<Successors>,
    leaving_since: Option<Instant>,
}

impl Partition {
    /// Sets which nodes could take over the task of this changelog. `None` if no task runs here, so that all
    /// replicas are equally good.
    pub fn set_successors(&self, successors: Option<Successors>) {
        if successors.is_none() && self.succession.lock().successors.is_none() {
            return;
        }
        let own = self.peers.own_id();
        let assignment = self.assignment.read().to_vec();
        let replicas_on = |nodes: &[NodeId]| -> Vec<_> {
            let found = assignment.iter().filter(|(_, node)| nodes.contains(node));
            found.map(|(replica, _)| *replica).collect()
        };
        let stays =
            replicas_on(&[own]).iter().any(|own| self.replica.lock().target().contains(own));
        let transferees = {
            let succession = &mut *self.succession.lock();
            succession.update(successors, !stays, Instant::now()).map(replicas_on)
        };
        self.drive(|replica, _| replica.set_transferees(transferees.as_deref()));
    }

    /// Whether a node has reported that it is restoring the state of this changelog's task.
    pub fn is_restoring_on(&self, node: NodeId) -> bool {
        self.succession.lock().successors.as_ref().is_some_and(|it| it.restoring.contains(&node))
    }

    /// Starts to transfer the leadership to a node, if its replica is in sync and it is not restoring the
    /// state of a task from it. Returns whether it has started.
    pub fn transfer_leadership_to(&self, to: NodeId) -> bool {
        !self.is_restoring_on(to) && self.transfer_leadership(|node| node == to)
    }
}

impl Succession {
    /// Records a report. Returns the nodes to which a leader that is being removed may transfer its
    /// leadership, or `None` for any.
    fn update(
        &mut self,
        successors: Option<Successors>,
        is_leaving: bool,
        now: Instant,
    ) -> Option<&[NodeId]> {
        let since = self.leaving_since.unwrap_or(now);
        self.leaving_since = (is_leaving && successors.is_some()).then_some(since);
        self.successors = successors;
        let is_overdue = self.leaving_since.is_some_and(|since| now - since >= RESTORE_WAIT_MAX);
        self.successors.as_ref().filter(|_| !is_overdue).map(|it| &it.ready[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaving_leader_waits_for_a_restored_node_but_not_forever() {
        let mut succession = Succession::default();
        let start = Instant::now();
        let mut allowed = |ready: &[NodeId], is_leaving, minutes| {
            let successors = Successors { ready: ready.to_vec(), restoring: vec![NodeId(3)] };
            let now = start + Duration::from_mins(minutes);
            succession.update(Some(successors), is_leaving, now).map(<[NodeId]>::to_vec)
        };
        assert_eq!(allowed(&[NodeId(2)], false, 0), Some(vec![NodeId(2)]));
        assert_eq!(allowed(&[], true, 60), Some(vec![]));
        assert_eq!(allowed(&[], true, 64), Some(vec![]));
        assert_eq!(allowed(&[], true, 65), None);
        assert_eq!(allowed(&[], false, 66), Some(vec![]), "the move was canceled");
    }
}
