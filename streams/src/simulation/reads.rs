//! Reads from leaders on other nodes. Their responses are late or lost, and their links are cut.

use std::sync::{Arc, Weak};
use std::task::Waker;

use parking_lot::Mutex;
use rand::RngExt;

use super::cluster::{Cluster, Handle, IN_TOUCH_MS, State};
use crate::log_access::Position;
use crate::log_access::remote::{ReadError, ReadState, RemoteRead};

/// A read in progress. The cluster forgets it when the reader has dropped it.
pub(super) struct Read {
    pub(super) node: usize,
    leader: usize,
    partition: usize,
    from: Position,
    bytes_max: usize,
    /// What the reader knows, and its waker.
    known: Weak<Mutex<Known>>,
    /// A response on its way.
    in_transit: Option<ReadState>,
    /// When the reader last heard from the leader's node.
    heard: u64,
}

type Known = (ReadState, Option<Waker>);

struct Reading(Arc<Mutex<Known>>);

impl RemoteRead for Reading {
    fn poll(&mut self, waker: &Waker) -> ReadState {
        let (state, waiting) = &mut *self.0.lock();
        *waiting = Some(waker.clone());
        state.clone()
    }
}

impl State {
    /// Starts a read by a node at the leader of a partition.
    pub(super) fn begin_read(
        &mut self,
        (partition, node): (usize, usize),
        from: Position,
        bytes_max: usize,
    ) -> Box<dyn RemoteRead> {
        let Some(leader) = self.partitions[partition].leader().filter(|it| *it != node) else {
            return Box::new(ReadError::NoLeader);
        };
        // A node that is known to be down is not asked.
        if !self.can_read(node, leader) && self.random.random_ratio(9, 10) {
            return Box::new(ReadError::Unreachable);
        }
        let reading = Arc::new(Mutex::new((ReadState::Pending, None)));
        let known = Arc::downgrade(&reading);
        let in_transit = None;
        let heard = self.now;
        self.reads.push(Read {
            node,
            leader,
            partition,
            from,
            bytes_max,
            known,
            in_transit,
            heard,
        });
        Box::new(Reading(reading))
    }

    fn can_read(&self, node: usize, leader: usize) -> bool {
        self.can_talk(node, leader) && self.nodes[node].reads_cut <= self.now
    }
}

impl Cluster {
    /// Lets the leaders respond to reads, and delivers some of the responses.
    pub(super) fn serve_reads(self: &Arc<Self>) {
        let mut reads = std::mem::take(&mut self.0.lock().reads);
        reads.retain_mut(|read| {
            let Some(known) = read.known.upgrade() else { return false };
            let Some(next) = self.serve(read) else { return true };
            let is_done = matches!(next, ReadState::Done(_));
            let (state, waker) = &mut *known.lock();
            if *state != next {
                *state = next;
                waker.iter().for_each(Waker::wake_by_ref);
            }
            !is_done
        });
        self.0.lock().reads.append(&mut reads);
    }

    /// What the reader learns now, if anything.
    fn serve(self: &Arc<Self>, read: &mut Read) -> Option<ReadState> {
        let mut state = self.0.lock();
        let now = state.now;
        let leader = state.partitions[read.partition].leader();
        let is_lost = state.has_mid_turn_faults && state.random.random_ratio(1, 200);
        if is_lost || read.heard + IN_TOUCH_MS <= now {
            return Some(ReadState::Done(Err(ReadError::Unreachable)));
        }
        if leader.is_some_and(|leader| leader != read.leader) && state.random.random() {
            return Some(ReadState::Done(Err(ReadError::NoLeader)));
        }
        if !state.can_read(read.node, read.leader) {
            return None;
        }
        read.heard = now;
        let is_slow = state.nodes[read.node].reads_slow > now;
        let is_late = state.random.random_ratio(1, 4);
        drop(state);
        let leader = Handle::open(self, (read.partition, read.leader));
        let response = read.in_transit.take();
        let response =
            response.unwrap_or_else(|| ReadState::of(&leader, read.from, read.bytes_max));
        match response {
            // The leader says at once that it has records, however long it takes to read them.
            ReadState::Done(Ok(_)) if is_slow => Some(ReadState::Pending),
            _ if is_late => {
                read.in_transit = Some(response);
                None
            }
            _ => Some(response),
        }
    }
}
