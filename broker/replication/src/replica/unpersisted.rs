//! Tracks what a replica has handed to the flusher and is not durable yet, and the
//! messages that wait for it.
//!
//! Tickets are numbered per replica and only increase. Raft's steps cannot replace them: their numbers
//! start again with each group, so a late completion could be mistaken for a new one.

use std::collections::VecDeque;

use vltava_storage::ids::LogIndex;
use vltava_storage::state::ReplicaState;

use super::message::{Messages, PeerMessage};

/// The capacity that an empty list of promises keeps. There are thousands of replicas.
const PROMISES_KEPT: usize = 4;

/// An executed step that is not durable.
struct Step {
    number: u64,
    /// The step is durable when this ticket is.
    ticket: u64,
    vote_changed: bool,
}

/// The steps that are not durable yet, and the messages that wait for them.
pub(super) struct Unpersisted {
    last_ticket: u64,
    /// Oldest first, as are the messages.
    steps: VecDeque<Step>,
    /// A leader's messages that wait for a vote to become durable, by their step.
    parked: VecDeque<(u64, PeerMessage)>,
    /// Promises that wait for steps to become durable, by their step.
    promises: VecDeque<(u64, PeerMessage)>,
    /// The ticket of the segment that seals off the position of a failed write.
    seal: Option<u64>,
    /// The index since which the newest membership in a durable row is in force. Then the ticket and
    /// index of a newer one, while its row is not durable.
    durable_membership: LogIndex,
    pending_membership: Option<(u64, LogIndex)>,
    /// Whether the last row that was handed over says that some batches may be only in memory. Then the
    /// ticket of the first row that says so, while that is not durable.
    is_marked_unsynced: bool,
    pending_mark: Option<u64>,
}

impl Unpersisted {
    /// Starts with a durable row and no steps.
    pub(super) fn new(row: &ReplicaState) -> Self {
        Self {
            last_ticket: 0,
            steps: VecDeque::with_capacity(1),
            parked: VecDeque::new(),
            promises: VecDeque::new(),
            seal: None,
            durable_membership: row.memberships.last().map_or(LogIndex(0), |(since, _)| *since),
            pending_membership: None,
            is_marked_unsynced: row.unsynced,
            pending_mark: None,
        }
    }

    /// The last ticket. Once it is durable, so is everything that was handed over.
    pub(super) fn last_ticket(&self) -> u64 {
        self.last_ticket
    }

    /// Returns a new ticket for the items that are being handed over.
    pub(super) fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Adds an executed step, which is durable when `ticket` is.
    pub(super) fn push_step(&mut self, number: u64, ticket: u64, vote_changed: bool) {
        self.steps.push_back(Step { number, ticket, vote_changed });
    }

    /// Whether there are steps that are not durable.
    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Whether one of these steps changed term or vote.
    pub(super) fn has_vote(&self) -> bool {
        self.steps.iter().any(|step| step.vote_changed)
    }

    /// Holds a leader's messages back until the vote of their step or an earlier one is durable.
    pub(super) fn park(&mut self, step: u64, messages: Messages) {
        self.parked.extend(messages.into_iter().map(|message| (step, message)));
    }

    /// Holds promises back until their step and all earlier ones are durable.
    pub(super) fn hold(&mut self, step: u64, promises: Messages) {
        self.promises.extend(promises.into_iter().map(|promise| (step, promise)));
    }

    /// Holds a promise back until all present steps are durable. Returns it if there is nothing to wait for.
    pub(super) fn hold_behind_all(&mut self, promise: PeerMessage) -> Option<PeerMessage> {
        let Some(last) = self.steps.back() else { return Some(promise) };
        self.promises.push_back((last.number, promise));
        None
    }

    /// Removes the steps that are durable with `ticket`. Returns the number of the last one, if any.
    pub(super) fn take_steps(&mut self, ticket: u64) -> Option<u64> {
        // Nothing is promised until a restart would find the membership, and know that
        // batches were only in memory.
        if self.pending_membership.is_some() || self.pending_mark.is_some() {
            return None;
        }
        let mut last = None;
        while let Some(step) = self.steps.pop_front_if(|step| step.ticket <= ticket) {
            last = Some(step.number);
        }
        last
    }

    /// Returns the oldest promise, unless a step after `durable` made it.
    pub(super) fn take_promise(&mut self, durable: u64) -> Option<PeerMessage> {
        if self.promises.is_empty() {
            self.promises.shrink_to(PROMISES_KEPT);
        }
        self.promises.pop_front_if(|(step, _)| *step <= durable).map(|(_, promise)| promise)
    }

    /// Returns the oldest of a leader's messages, if it no longer waits for a vote.
    pub(super) fn take_parked(&mut self) -> Option<PeerMessage> {
        let barrier = self.steps.iter().find(|step| step.vote_changed);
        let barrier = barrier.map_or(u64::MAX, |step| step.number);
        self.parked.pop_front_if(|(step, _)| *step < barrier).map(|(_, message)| message)
    }

    /// Drops everything that was held back, because the group has ended.
    pub(super) fn clear(&mut self) {
        self.steps.clear();
        self.parked.clear();
        self.promises.clear();
        self.seal = None;
    }

    /// Whether the position of a failed write is being sealed off.
    pub(super) fn is_sealing(&self) -> bool {
        self.seal.is_some()
    }

    /// Notes that the position of a failed write is sealed off once `ticket` is durable.
    pub(super) fn seal(&mut self, ticket: u64) {
        self.seal = Some(ticket);
    }

    /// Returns whether the position of a failed write is sealed off, now that `ticket` is durable.
    pub(super) fn take_seal(&mut self, ticket: u64) -> bool {
        self.seal.take_if(|seal| *seal <= ticket).is_some()
    }

    /// Notes that the row of `ticket`, or an earlier one, contains the membership in force since `since`.
    pub(super) fn note_membership(&mut self, ticket: u64, since: LogIndex) {
        if since > self.durable_membership
            && self.pending_membership.is_none_or(|(_, pending)| since > pending)
        {
            self.pending_membership = Some((ticket, since));
        }
    }

    /// Notes whether the row of the last ticket says that some batches may be only in memory.
    pub(super) fn note_mark(&mut self, is_unsynced: bool) {
        if !is_unsynced {
            self.pending_mark = None;
        } else if !self.is_marked_unsynced {
            self.pending_mark = Some(self.last_ticket);
        }
        self.is_marked_unsynced = is_unsynced;
    }

    /// Handles the durability of all rows up to `ticket`. Returns whether a newer membership became
    /// durable, so that a restart would find it.
    pub(super) fn take_row(&mut self, ticket: u64) -> bool {
        self.pending_mark.take_if(|mark| *mark <= ticket);
        let Some((_, since)) = self.pending_membership.take_if(|(at, _)| *at <= ticket) else {
            return false;
        };
        self.durable_membership = since;
        true
    }

    /// Whether a restart would find the membership that is in force since `since`.
    pub(super) fn remembers(&self, since: LogIndex) -> bool {
        self.durable_membership >= since
    }
}
