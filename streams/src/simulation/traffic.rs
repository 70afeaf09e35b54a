//! The messages between the nodes, with random timing.

use std::collections::VecDeque;

use rand::RngExt;

use super::cluster::{IN_TOUCH_MS, State};

impl State {
    /// Delivers some messages between the nodes.
    pub(super) fn exchange(&mut self) {
        self.service.respond(self.now);
        for at in 0..self.partitions.len() {
            if self.random.random_ratio(3, 4) {
                self.replicate(at);
            }
        }
        let connections: Vec<_> = self.frames.keys().copied().collect();
        for (from, to) in connections {
            if !self.nodes[to].is_up {
                self.disconnect(from, to, 0);
            } else if !self.works(to) && self.random.random_ratio(1, 20) {
                // The connection was silent for too long. Frames in transit may arrive when the node resumes.
                let arriving = self.random.random_range(0..4);
                self.disconnect(from, to, arriving);
            }
            if !self.can_talk(from, to) {
                continue;
            }
            for _ in 0..self.random.random_range(0..4) {
                let frame = self.frames.get_mut(&(from, to)).and_then(VecDeque::pop_front);
                if let Some(frame) = frame {
                    self.receive(&frame);
                }
            }
        }
        if self.random.random_ratio(1, 20)
            && let Some(frame) = self.late.pop_front()
            && self.works(frame.to)
        {
            self.receive(&frame);
        }
    }

    /// Skips a long time in which the nodes run, but no client writes. Deposed leaders resign meanwhile.
    /// Otherwise one would still count as in sync, although it lacks records from before that time.
    pub(super) fn skip_time(&mut self, ms: u64) {
        self.now += ms;
        for partition in &mut self.partitions {
            for node in 0..partition.replicas.len() {
                let replica = &partition.replicas[node];
                if replica.is_leader && replica.epoch < partition.epoch() {
                    partition.resign(node);
                }
            }
        }
    }

    /// Lets other nodes act while a task on a node uses a partition.
    pub(super) fn meanwhile(&mut self, own: (usize, usize)) {
        if self.random.random_ratio(1, 100) {
            let at = self.random.random_range(0..self.partitions.len());
            self.replicate(at);
        }
        if self.has_mid_turn_faults && self.random.random_ratio(1, 3000) {
            let at = self.random.random_range(0..self.partitions.len());
            let node = self.random.random_range(0..self.nodes.len());
            self.elect(at, node);
        }
        if self.has_mid_turn_faults && self.random.random_ratio(1, 3000) {
            self.hold_up(own);
        }
    }

    /// Delays a task's thread in the middle of its turn. The other threads of its node continue, and its
    /// partition may change its leader, even back to the old one.
    fn hold_up(&mut self, (at, node): (usize, usize)) {
        for round in 0..self.random.random_range(2..20) {
            self.now += self.random.random_range(1..=20);
            if round == 0 || self.random.random_ratio(1, 4) {
                let other = self.random.random_range(0..self.nodes.len());
                self.elect(at, other);
            }
            self.exchange();
        }
        if self.random.random() {
            self.elect(at, node);
        }
    }

    /// Whether two replicas of a partition can communicate.
    fn hears(&self, at: usize, one: usize, other: usize) -> bool {
        let is_stuck = |node: usize| self.partitions[at].replicas[node].stuck > self.now;
        one == other && self.works(one)
            || self.can_talk(one, other) && !is_stuck(one) && !is_stuck(other)
    }

    /// Starts an election for a node.
    pub(super) fn elect(&mut self, at: usize, node: usize) {
        let voters = self.partitions[at].voters.iter().copied();
        let reachable: Vec<_> = voters.filter(|other| self.hears(at, node, *other)).collect();
        if reachable.contains(&node) {
            self.partitions[at].elect(node, &reachable, self.now);
        }
    }

    /// Followers copy missing entries, and elect a new leader if there is none.
    fn replicate(&mut self, at: usize) {
        let now = self.now;
        let nodes = self.nodes.len();
        let voters = self.partitions[at].voters.clone();
        for from in 0..nodes {
            if !self.partitions[at].replicas[from].is_leader || !self.works(from) {
                continue;
            }
            for to in (0..nodes).filter(|to| *to != from) {
                if self.partitions[at].is_on(to)
                    && self.hears(at, from, to)
                    && self.random.random_ratio(2, 3)
                {
                    let most = [1, 3, 1000][self.random.random_range(0..3)];
                    let gets_response = self.random.random_ratio(9, 10);
                    self.partitions[at].copy(from, to, most, gets_response, now);
                }
            }
            let leader = &self.partitions[at].replicas[from];
            let is_heard = |to: &&usize| **to == from || leader.heard[**to] + IN_TOUCH_MS > now;
            let heard = voters.iter().filter(is_heard).count();
            if leader.is_leader && heard * 2 <= voters.len() && self.random.random_ratio(1, 10) {
                self.partitions[at].resign(from);
            }
        }
        let is_led = self.partitions[at].leader().is_some_and(|leader| {
            voters.iter().filter(|node| self.hears(at, leader, **node)).count() * 2 > voters.len()
        });
        if !is_led && self.random.random_ratio(1, 20) {
            let node = voters[self.random.random_range(0..voters.len())];
            self.elect(at, node);
        }
        self.is_reassigned |= self.partitions[at].complete_move();
    }
}
