//! Transactions and savepoints. They cover writes, settings and cursors, but not reads or the catalog.
//!
//! There always is a transaction. Without `BEGIN`, it is implicit, and ends with the Query or at the Sync.

use pgwire::messages::response::TransactionStatus;
use vltava_base::resources::Reservation;
use vltava_query::{Writes, planted};
use vltava_sql::ast::{Assignment, SessionStatement};
use vltava_sql::{SqlError, SqlState};

use super::settings::Snapshot;
use super::writes::Unreported;
use super::{Session, Stop, error};

pub(super) struct Transaction {
    /// `Idle` if it is implicit.
    pub(super) status: TransactionStatus,
    pub(super) writes: Writes,
    pub(super) unreported: Option<Unreported>,
    /// The number of its statements that a rollback cannot undo.
    pub(super) lasting_changes: u64,
    start: Mark,
    savepoints: Vec<Savepoint>,
}

/// A state to which a rollback returns.
#[derive(Clone)]
struct Mark {
    settings: Snapshot,
    opened: u64,
    writes: usize,
    lasting_changes: u64,
}

struct Savepoint {
    name: String,
    mark: Mark,
    _memory: Option<Reservation>,
}

impl Transaction {
    /// Starts an implicit transaction in a session that has opened this many portals.
    pub(super) fn new(settings: Snapshot, opened: u64) -> Self {
        Self {
            status: TransactionStatus::Idle,
            writes: Writes::default(),
            unreported: None,
            lasting_changes: 0,
            start: Mark { settings, opened, writes: 0, lasting_changes: 0 },
            savepoints: Vec::new(),
        }
    }

    /// After an error, rejects all statements but those that roll back.
    pub(super) fn admit(&self, statement: Option<&SessionStatement>) -> Result<(), SqlError> {
        use SessionStatement::{Commit, Rollback, RollbackTo};
        if self.status != TransactionStatus::Error
            || matches!(statement, Some(Commit | Rollback | RollbackTo(_)))
        {
            return Ok(());
        }
        let message = "the transaction is aborted, because an earlier statement has failed";
        Err(error(SqlState::InFailedSqlTransaction, message, "run ROLLBACK"))
    }

    pub(super) fn require_block(&self, what: &str) -> Result<(), SqlError> {
        if self.status != TransactionStatus::Idle {
            return Ok(());
        }
        let message = format!("{what} needs a transaction");
        Err(error(SqlState::NoActiveSqlTransaction, message, "run BEGIN first"))
    }

    pub(super) fn release(&mut self, name: &str) -> Result<(), SqlError> {
        let index = self.find(name)?;
        self.savepoints.truncate(index);
        Ok(())
    }

    fn find(&self, name: &str) -> Result<usize, SqlError> {
        self.require_block("a savepoint")?;
        self.savepoints.iter().rposition(|it| it.name == name).ok_or_else(|| {
            let message = format!("savepoint \"{name}\" does not exist");
            error(SqlState::InvalidSavepointSpecification, message, "")
        })
    }
}

impl Session {
    /// Makes the transaction explicit. It keeps what the statements before `BEGIN` have done.
    pub(super) fn begin(&mut self, modes: &[Assignment]) -> Result<(), SqlError> {
        if self.transaction.status != TransactionStatus::Idle {
            self.warn("a transaction is already open");
        }
        self.settings.assign(modes, true)?;
        self.transaction.status = TransactionStatus::Transaction;
        Ok(())
    }

    pub(super) async fn commit_implicit(&mut self) -> Result<(), Stop> {
        if self.transaction.status == TransactionStatus::Idle {
            if self.transaction.unreported.is_some() {
                Box::pin(self.commit_unreported()).await?;
            }
            self.commit().await
        } else {
            Ok(())
        }
    }

    /// Commits. That cannot be canceled, because the client must learn the outcome.
    pub(super) async fn commit(&mut self) -> Result<(), Stop> {
        // So the transaction also ends if the commit fails.
        self.transaction.status = TransactionStatus::Idle;
        self.portals.retain(|_, portal| portal.is_held);
        if !self.transaction.writes.is_empty() {
            Box::pin(self.client.commit(std::mem::take(&mut self.transaction.writes))).await?;
        }
        self.settings.commit();
        self.start_transaction();
        Ok(())
    }

    /// Handles an error: an implicit transaction is rolled back, and an explicit one waits for that.
    pub(super) fn abort(&mut self) {
        if self.transaction.status == TransactionStatus::Idle {
            self.roll_back();
        } else {
            self.transaction.status = TransactionStatus::Error;
        }
    }

    pub(super) fn roll_back(&mut self) {
        if planted("ROLLBACK writes") {
            self.transaction.status = TransactionStatus::Idle;
            return;
        }
        self.return_to(self.transaction.start.clone());
        self.start_transaction();
    }

    fn start_transaction(&mut self) {
        self.transaction = Transaction::new(self.settings.snapshot(), self.opened);
    }

    /// Frees the space of removed entries, because their reservations have ended.
    pub(super) fn shrink(&mut self) {
        self.portals.shrink_to(self.portals.len() * 2 + 1);
        self.statements.shrink_to(self.statements.len() * 2 + 1);
        let savepoints = &mut self.transaction.savepoints;
        savepoints.shrink_to(savepoints.len() * 2);
    }

    pub(super) fn add_savepoint(&mut self, name: &str) -> Result<(), SqlError> {
        self.transaction.require_block("a savepoint")?;
        let Transaction { writes, lasting_changes, start, savepoints, .. } = &self.transaction;
        let mark = Mark {
            settings: self.settings.snapshot(),
            opened: self.opened,
            writes: writes.len(),
            lasting_changes: *lasting_changes,
        };
        let previous = savepoints.last().map_or(start, |it| &it.mark);
        let bytes = 2 * size_of::<Savepoint>() + mark.settings.bytes_beyond(&previous.settings);
        let savepoint =
            Savepoint { name: name.to_owned(), mark, _memory: self.reserve(name, bytes)? };
        self.transaction.savepoints.push(savepoint);
        Ok(())
    }

    pub(super) fn roll_back_to(&mut self, name: &str) -> Result<(), SqlError> {
        let index = self.transaction.find(name)?;
        self.transaction.savepoints.truncate(index + 1);
        self.return_to(self.transaction.savepoints[index].mark.clone());
        self.transaction.status = TransactionStatus::Transaction;
        Ok(())
    }

    fn return_to(&mut self, Mark { settings, opened, writes, lasting_changes }: Mark) {
        if self.transaction.lasting_changes > lasting_changes {
            self.warn("the rollback does not undo the changes of pipelines, tables and indexes");
        }
        self.transaction.writes.truncate(writes);
        self.portals.retain(|_, portal| portal.number <= opened);
        self.settings.restore(settings);
    }
}
