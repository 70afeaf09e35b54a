//! A model of a group, its consumers and its partitions, in steps of one second.

use std::collections::VecDeque;

use vltava_protocol::ids::{PartitionIndex, TopicName, TopicPartition};

use crate::tracker::{BlockedKey, Consumers, Member, Observation, PartitionState, UNFETCHED_MS};

/// The defaults of Kafka's clients, in seconds.
pub(super) const SESSION_S: i64 = 45;
const POLL_INTERVAL_S: i64 = 300;
const REBALANCE_S: i64 = 3;
const HISTORY_MAX: usize = 16;
/// The coordinator's clock at second 0.
const EPOCH_MS: i64 = 1_800_000_000_000;

pub(super) fn ms(second: i64) -> i64 {
    EPOCH_MS + 1_000 * second
}

#[derive(Default)]
pub(super) struct World {
    pub(super) now: i64,
    pub(super) consumers: Consumers,
    pub(super) logs: Vec<Log>,
    pub(super) processes: Vec<Process>,
    /// Records per second that one process reads.
    pub(super) speed: f64,
    /// `None` if it never commits.
    pub(super) commit_interval_s: Option<i64>,
    /// No partition has a leader until then.
    pub(super) unavailable_until: i64,
    /// The logs get only aborted transactions.
    pub(super) is_aborting: bool,
    /// No process gets past the committed offset of this partition.
    pub(super) poisoned: Option<usize>,
    pub(super) blocked_key: Option<BlockedKey>,
    pub(super) rebalance_began_at: Option<i64>,
    pub(super) changed_at: i64,
    pub(super) committed_at: Option<i64>,
    pub(super) history: VecDeque<(i64, Member)>,
    pub(super) last_id: u64,
}

#[derive(Clone, Default)]
pub(super) struct Log {
    /// The last stable offset.
    pub(super) end: f64,
    pub(super) read: f64,
    pub(super) committed: i64,
    pub(super) owner: Option<u64>,
}

pub(super) struct Process {
    member: Member,
    pub(super) state: State,
    pub(super) started_at: i64,
    committed_at: i64,
    /// It reads this partition to its end before it turns to another.
    partition: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Hung { since: i64 },
    Killed { at: i64 },
}

impl World {
    pub(super) fn start(&mut self, client_id: &str) {
        self.last_id += 1;
        let id = self.last_id;
        let client_id = client_id.to_owned();
        let member = Member { id, client_id, has_partitions: true, is_awaited: false };
        self.rebalance(&member);
        let state = State::Running;
        let now = self.now;
        self.processes.push(Process {
            member,
            state,
            started_at: now,
            committed_at: now,
            partition: 0,
        });
    }

    /// The process leaves the group. If it is running, it commits first.
    pub(super) fn stop(&mut self, at: usize) {
        self.rebalance(&self.processes[at].member.clone());
        self.commit(at);
        let id = self.processes.remove(at).member.id;
        self.logs.iter_mut().for_each(|log| log.owner = log.owner.filter(|owner| *owner != id));
    }

    pub(super) fn stop_all(&mut self) {
        (0..self.processes.len()).rev().for_each(|at| self.stop(at));
    }

    /// As in the classic protocol, only the member that begins a rebalance is in the history.
    fn rebalance(&mut self, by: &Member) {
        if self.rebalance_began_at.is_some() {
            return;
        }
        (0..self.processes.len()).for_each(|at| self.commit(at));
        self.rebalance_began_at = Some(self.now);
        if self.consumers != Consumers::Unmanaged {
            self.changed_at = self.now;
            self.history.push_back((ms(self.now), by.clone()));
            self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
        }
    }

    fn commit(&mut self, at: usize) {
        let process = &mut self.processes[at];
        if process.state != State::Running || self.commit_interval_s.is_none() || self.is_aborting {
            return;
        }
        (process.committed_at, self.committed_at) = (self.now, Some(ms(self.now)));
        for log in self.logs.iter_mut().filter(|log| log.owner == Some(process.member.id)) {
            log.committed = log.read as i64;
        }
    }

    pub(super) fn produce(&mut self, records: f64) {
        let each = records / self.logs.len() as f64;
        self.logs.iter_mut().for_each(|log| log.end += each);
    }

    pub(super) fn step(&mut self) {
        self.now += 1;
        for at in (0..self.processes.len()).rev() {
            let is_removed = match self.processes[at].state {
                State::Running => false,
                State::Hung { since } => {
                    self.consumers == Consumers::Members && self.now - since >= POLL_INTERVAL_S
                }
                State::Killed { at } => self.now - at >= SESSION_S,
            };
            if is_removed {
                self.stop(at);
            }
        }
        if let Some(began_at) = self.rebalance_began_at {
            let have_joined = self.processes.iter().all(|it| it.state == State::Running);
            let is_done = have_joined && self.now - began_at >= REBALANCE_S;
            if !is_done && !self.processes.is_empty() && self.consumers == Consumers::Members {
                return;
            }
            self.assign();
        }
        if self.now >= self.unavailable_until {
            (0..self.processes.len()).for_each(|at| self.work(at));
        }
    }

    fn assign(&mut self) {
        self.rebalance_began_at = None;
        if self.consumers != Consumers::Unmanaged {
            self.changed_at = self.now;
        }
        let mut owners = self.processes.iter().map(|it| it.member.id).cycle();
        for log in &mut self.logs {
            log.owner = owners.next();
            log.read = log.committed as f64;
        }
    }

    fn work(&mut self, at: usize) {
        let process = &mut self.processes[at];
        let mut left = self.speed;
        if process.state != State::Running {
            return;
        }
        for _ in 0..self.logs.len() {
            let log = &mut self.logs[process.partition];
            if log.owner == Some(process.member.id) && self.poisoned != Some(process.partition) {
                let records = left.min(log.end - log.read);
                log.read += records;
                left -= records;
            }
            if left <= 0.0 {
                break;
            }
            process.partition = (process.partition + 1) % self.logs.len();
        }
        if self.commit_interval_s.is_some_and(|it| self.now - process.committed_at >= it) {
            self.commit(at);
        }
    }

    /// The records that the group has not committed.
    pub(super) fn lag(&self) -> i64 {
        self.logs.iter().map(|log| log.end as i64 - log.committed).sum()
    }

    pub(super) fn observation(&self) -> Observation {
        let is_rebalancing = self.consumers == Consumers::Members
            && self.rebalance_began_at.is_some()
            && !self.processes.is_empty();
        let members = self.processes.iter().filter(|_| self.consumers != Consumers::Unmanaged);
        let members = members.map(|it| Member {
            is_awaited: is_rebalancing && it.state != State::Running,
            ..it.member.clone()
        });
        let logs = self.logs.iter().enumerate().filter(|_| self.commit_interval_s.is_some());
        Observation {
            consumers: self.consumers,
            members: members.collect(),
            rebalanced_by: self.history.iter().cloned().collect(),
            is_rebalancing,
            changed_at: ms(self.changed_at),
            committed_at: self.committed_at.filter(|_| self.consumers != Consumers::Queue),
            session_timeout_ms: 1_000 * SESSION_S,
            partitions: logs.map(|(index, log)| self.partition(index, log)).collect(),
            ..Observation::default()
        }
    }

    fn partition(&self, index: usize, log: &Log) -> PartitionState {
        let unread = (self.now >= self.unavailable_until).then_some(log.end as i64 - log.committed);
        let owner = self.processes.iter().find(|it| Some(it.member.id) == log.owner);
        let is_unfetched = owner.is_some_and(|owner| match owner.state {
            State::Running => false,
            State::Hung { since: at } | State::Killed { at } => {
                ms(self.now) - ms(at) >= UNFETCHED_MS
            }
        });
        let (topic, partition) = (TopicName::new("orders"), PartitionIndex(index as i32));
        PartitionState {
            tp: TopicPartition { topic, partition },
            position: log.committed,
            owner: log.owner.filter(|_| self.consumers == Consumers::Members),
            unread,
            has_record: unread.map(|unread| unread > 0 && !self.is_aborting),
            is_unfetched: is_unfetched && self.consumers == Consumers::Queue,
            blocked_key: self.blocked_key.filter(|_| index == 0),
        }
    }
}
