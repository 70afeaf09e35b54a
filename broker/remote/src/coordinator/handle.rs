//! The commands of operators to a coordinator, and its status.

use std::collections::BTreeMap;

use futures_channel::oneshot;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Timestamp;

use super::expiration::{ExpiryPlan, ExpiryRequest, Waiting};
use crate::cluster::BackupError;
use crate::names::PointId;
use crate::pack::PartitionKey;

/// How many commands are remembered.
const COMMANDS_MAX: usize = 1_000;

/// The interface of one run of the coordinator. No method waits.
#[derive(Debug)]
pub struct Handle {
    id: u64,
    commands: Mutex<BTreeMap<u64, (Command, Option<Outcome>)>>,
    pub(super) expiry: Mutex<Option<Waiting>>,
    pub(super) status: Mutex<Status>,
}

/// What an operator can request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// A complete point whose cut is after the command.
    Point,
    /// The same, as the first point of a new generation.
    Full,
    /// Makes this cluster the only owner of the store. The next point begins a new generation.
    Adopt,
}

/// Identifies a submitted command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ticket {
    handle: u64,
    number: u64,
}

/// The result of a command. An adoption has no point.
pub type Outcome = Result<Option<PointId>, BackupError>;

/// The state of the backups, for monitoring.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Whether this coordinator has checked the points in the store. If not, `newest_complete` is unknown.
    pub is_known: bool,
    /// The newest complete point whose objects exist.
    pub newest_complete: Option<PointId>,
    /// Whether a copy of the cluster has stopped the backups and all deletions.
    pub has_foreign_owner: bool,
    /// When and why this coordinator last gave up a damaged generation.
    pub damage: Option<(Timestamp, String)>,
    /// The error of the last expiry pass.
    pub expiry_error: Option<BackupError>,
    pub current: LaneStatus,
    /// The generation whose bases are being uploaded, which may be the first one.
    pub next: LaneStatus,
    pub deletion: DeletionStatus,
}

/// The state of the deletion of remote segments.
#[derive(Clone, Debug, Default)]
pub struct DeletionStatus {
    /// Why the last check of the store and its owner has failed. No pass runs meanwhile, unless only the
    /// token could not be written.
    pub owner_error: Option<BackupError>,
    /// The number of consecutive checks that have failed.
    pub owner_failures: u32,
    /// The number of passes that have ended. The fields below are unknown before the first one.
    pub passes: u64,
    /// The error of the last pass, and the number of consecutive passes that have failed.
    pub error: Option<BackupError>,
    pub failures: u32,
    /// The first prefixes under `data/` that belong to no tiered or purging topic. They are never deleted.
    pub unknown_prefixes: Vec<String>,
    /// The size of the segments from before a partition restarted empty. They stay as long as their topic.
    pub stranded_bytes: BTreeMap<PartitionKey, u64>,
}

impl DeletionStatus {
    /// Whether the last check of the owner has failed because of the store.
    pub fn is_store_failing(&self) -> bool {
        matches!(self.owner_error, Some(BackupError::Store(_) | BackupError::Unmarked))
    }
}

/// The state of one generation.
#[derive(Clone, Debug, Default)]
pub struct LaneStatus {
    /// Why the last attempt has not resulted in a complete point.
    pub error: Option<BackupError>,
    /// The number of consecutive attempts that have failed.
    pub failures: u32,
    /// The stale partitions of the newest point.
    pub stale: Vec<PartitionKey>,
    /// The stored bytes of the running upload, and an estimate of its total.
    pub upload: Option<(u64, u64)>,
}

impl Handle {
    /// `id` must be random, so that the tickets of other coordinators are rejected.
    pub fn new(id: u64) -> Self {
        Self { id, commands: Mutex::default(), expiry: Mutex::default(), status: Mutex::default() }
    }

    /// Queues a command. Equal commands that wait together are executed once.
    pub fn submit(&self, command: Command) -> Ticket {
        let mut commands = self.commands.lock();
        let number = commands.keys().next_back().map_or(1, |last| last + 1);
        commands.insert(number, (command, None));
        if commands.len() > COMMANDS_MAX {
            commands.pop_first();
        }
        Ticket { handle: self.id, number }
    }

    /// `None` until the command has ended.
    pub fn outcome(&self, ticket: Ticket) -> Option<Outcome> {
        match self.commands.lock().get(&ticket.number) {
            Some((_, outcome)) if ticket.handle == self.id => outcome.clone(),
            _ => Some(Err(BackupError::UnknownTicket)),
        }
    }

    /// Submits a request for an early expiry, which replaces one that still waits. The result does not keep
    /// the handle alive. Dropping it withdraws the request, unless the coordinator has begun to execute it.
    pub fn expire(
        &self,
        request: ExpiryRequest,
    ) -> impl Future<Output = Result<ExpiryPlan, BackupError>> + use<> {
        let (reply, response) = oneshot::channel();
        *self.expiry.lock() = Some(Waiting { request, reply });
        async move { response.await.unwrap_or(Err(BackupError::UnknownTicket)) }
    }

    pub fn status(&self) -> Status {
        self.status.lock().clone()
    }

    /// The number of the last command.
    pub(super) fn submitted(&self) -> u64 {
        self.commands.lock().keys().next_back().copied().unwrap_or(0)
    }

    pub(super) fn is_waiting(&self, command: Command) -> bool {
        self.commands.lock().values().any(|it| it.0 == command && it.1.is_none())
    }

    /// Ends the waiting commands of one kind, up to the number `through`.
    pub(super) fn complete(&self, command: Command, through: u64, outcome: &Outcome) {
        for (_, (kind, slot)) in self.commands.lock().range_mut(..=through) {
            if *kind == command && slot.is_none() {
                *slot = Some(outcome.clone());
            }
        }
    }
}
