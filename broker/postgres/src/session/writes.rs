//! Stages the statements that write rows, and repeats one that is its own transaction after a conflict.
//!
//! A repetition may change another number of rows. So the command tag of such a statement waits for the next
//! message, which shows whether the transaction ends there.

use std::sync::Arc;

use pgwire::messages::response::{CommandComplete, TransactionStatus};
use vltava_query::{Prepared, Retries};
use vltava_sql::Argument;
use vltava_sql::ast::Statement;

use super::commands::command_tag;
use super::{Session, Stop, wait};

/// The only write of an implicit transaction, whose tag the client does not have yet.
pub(super) struct Unreported {
    prepared: Arc<Prepared>,
    arguments: Vec<Argument>,
    rows: u64,
}

impl Session {
    /// Adds the records of a statement to the transaction, and returns the number of its rows.
    pub(super) async fn write(
        &mut self,
        prepared: &Arc<Prepared>,
        arguments: Vec<Argument>,
    ) -> Result<u64, Stop> {
        let is_first = self.transaction.status == TransactionStatus::Idle
            && self.transaction.writes.is_empty();
        if !is_first || matches!(prepared.statement, Statement::Insert(_)) {
            return self.stage(prepared, arguments).await;
        }
        let rows = self.stage(prepared, arguments.clone()).await?;
        let prepared = Arc::clone(prepared);
        self.transaction.unreported = Some(Unreported { prepared, arguments, rows });
        Ok(rows)
    }

    async fn stage(
        &mut self,
        prepared: &Arc<Prepared>,
        arguments: Vec<Argument>,
    ) -> Result<u64, Stop> {
        let (options, writes) = (self.settings.options(), &mut self.transaction.writes);
        let mut warnings = Vec::new();
        let work = Box::pin(self.client.stage(prepared, arguments, options, writes, &mut warnings));
        let rows = wait(&mut self.connection, self.deadline, work).await;
        for warning in warnings {
            self.warn(&warning);
        }
        Ok(rows??)
    }

    /// Sends the tag that has waited, if there is one. Its statement can then no longer be repeated.
    pub(super) fn report_write(&mut self) {
        if let Some(Unreported { prepared, rows, .. }) = self.transaction.unreported.take() {
            self.connection.send(&CommandComplete::new(command_tag(&prepared.statement, rows)));
        }
    }

    /// Commits the records of a statement whose tag has waited, and sends that.
    pub(super) async fn commit_unreported(&mut self) -> Result<(), Stop> {
        let Some(mut write) = self.transaction.unreported.take() else { return Ok(()) };
        let mut retries = Retries::default();
        loop {
            let writes = std::mem::take(&mut self.transaction.writes);
            let Err(error) = Box::pin(self.client.commit(writes)).await else { break };
            let pause = retries.pause_after(error)?;
            wait(&mut self.connection, self.deadline, tokio::time::sleep(pause)).await?;
            write.rows = self.stage(&write.prepared, write.arguments.clone()).await?;
        }
        self.transaction.unreported = Some(write);
        self.report_write();
        Ok(())
    }
}
