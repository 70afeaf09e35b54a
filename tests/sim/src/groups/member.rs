//! A simulated member: it looks for the coordinator of its group, loses patience, and falls silent.

use std::collections::BTreeMap;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::group::ids::MemberId;
use vltava_coordinator::group::{GroupRequest, GroupResponse, Token};
use vltava_protocol::ids::Timestamp;
use vltava_storage::ids::ReplicaId;

use super::application::{self, Application};
use super::commits::Commits;
use super::jobs::Queue;
use super::owners::Owners;
use super::{MIXED, SESSION_MS};
use crate::checker::Violation;
use crate::coverage::Coverage;

/// How long a member waits for a response that does not depend on other members.
const PATIENCE_MS: i64 = 400;

/// How a member speaks with its group.
pub(super) trait Client: Send + Sync {
    fn copy(&self) -> Box<dyn Client>;

    fn group(&self) -> &'static str;

    /// Its next request, if it has one.
    fn speak(&mut self, turn: &mut Turn<'_>) -> Option<GroupRequest>;

    fn session_ms(&self) -> i32 {
        SESSION_MS
    }

    /// How long the response may wait for other members.
    fn others_ms(&self) -> i64 {
        0
    }

    /// There was no response in time.
    fn miss(&mut self) {}

    /// Handles the response to its last request. Returns whether it asks the same coordinator again.
    fn hear(&mut self, response: GroupResponse, turn: &mut Turn<'_>) -> Result<bool, Violation>;

    /// Whether it is a full member of the group.
    fn is_working(&self) -> bool;
}

/// A moment in which a member acts.
pub(super) struct Turn<'a> {
    pub(super) now: Timestamp,
    /// There are no more faults, and members neither leave nor fall silent.
    pub(super) is_steady: bool,
    /// No newer coordinator has replaced the one that responds. The data of a deposed one may be old, as in
    /// Kafka.
    pub(super) is_newest: bool,
    pub(super) rng: &'a mut ChaCha8Rng,
    pub(super) promises: &'a mut Promises,
    pub(super) coverage: &'a mut Coverage,
}

impl Turn<'_> {
    /// Whether a member leaves its group now.
    pub(super) fn leaves(&mut self) -> bool {
        !self.is_steady && self.rng.random_ratio(1, 150)
    }

    /// A member got partitions. Generations identify an assignment only in groups that keep their protocol:
    /// as in Kafka, they start again when an empty group gets the other one.
    pub(super) fn own(
        &mut self,
        group: &'static str,
        (member, generation): (&MemberId, i32),
        partitions: impl IntoIterator<Item = i32>,
    ) -> Result<(), Violation> {
        if group == MIXED || group == application::GROUP {
            Ok(())
        } else {
            self.commits(group).own(generation, partitions, member)
        }
    }

    pub(super) fn commits(&mut self, group: &'static str) -> &mut Commits {
        self.promises.commits.entry(group).or_default()
    }
}

/// The combined knowledge of all members.
#[derive(Clone, Debug)]
pub(super) struct Promises {
    /// By group.
    pub(super) commits: BTreeMap<&'static str, Commits>,
    pub(super) queue: Queue,
    pub(super) application: Application,
    pub(super) owners: Owners,
    /// When the last acknowledged request to shut down the application was sent.
    pub(super) shutdown_at: Option<Timestamp>,
}

/// A member's request, and its destination.
pub(super) struct Said {
    pub(super) coordinator: ReplicaId,
    pub(super) group: &'static str,
    pub(super) request: GroupRequest,
}

/// A simulated member of a group, with its pending request and its timeouts.
pub(super) struct Member {
    client: Box<dyn Client>,
    coordinator: Option<ReplicaId>,
    waiting: Option<(Token, Timestamp)>,
    silent_until: Timestamp,
}

impl Member {
    pub(super) fn new(client: Box<dyn Client>) -> Self {
        Self { client, coordinator: None, waiting: None, silent_until: Timestamp(0) }
    }

    /// A copy that has lost its connection, and with it the response that it waits for.
    pub(super) fn disconnected(&self) -> Self {
        let mut client = self.client.copy();
        if self.waiting.is_some() {
            client.miss();
        }
        Self::new(client)
    }

    pub(super) fn group(&self) -> &'static str {
        self.client.group()
    }

    pub(super) fn is_working(&self) -> bool {
        self.client.is_working()
    }

    /// Whether it has waited too long. Then it asks again, perhaps at another coordinator.
    pub(super) fn give_up(&mut self, now: Timestamp) -> Option<Token> {
        let patience = PATIENCE_MS + self.client.others_ms();
        let (token, _) = self.waiting.take_if(|(_, since)| now.0 - since.0 >= patience)?;
        self.coordinator = None;
        self.client.miss();
        Some(token)
    }

    /// Its next request, for the coordinator that it knows or has `found`.
    pub(super) fn speak(&mut self, found: Option<ReplicaId>, turn: &mut Turn<'_>) -> Option<Said> {
        let is_silent = !turn.is_steady && turn.now < self.silent_until;
        if self.waiting.is_some() || is_silent || !turn.rng.random_ratio(1, 4) {
            return None;
        }
        if !turn.is_steady && turn.rng.random_ratio(1, 400) {
            self.silent_until = Timestamp(turn.now.0 + i64::from(self.client.session_ms()) * 3 / 2);
            return None;
        }
        self.coordinator = self.coordinator.or(found);
        let coordinator = self.coordinator?;
        let request = self.client.speak(turn)?;
        Some(Said { coordinator, group: self.client.group(), request })
    }

    /// The request was sent.
    pub(super) fn wait(&mut self, token: Token, now: Timestamp) {
        self.waiting = Some((token, now));
    }

    pub(super) fn hear(
        &mut self,
        token: Token,
        response: GroupResponse,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        if self.waiting.take_if(|(waiting, _)| *waiting == token).is_none() {
            return Ok(());
        }
        if !self.client.hear(response, turn)? {
            turn.coverage.hit("member looks for another coordinator");
            self.coordinator = None;
        }
        Ok(())
    }
}
