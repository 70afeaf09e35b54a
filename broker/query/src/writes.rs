//! The records of `INSERT` and `DELETE` that wait for their commit.

use vltava_access::Access;
use vltava_access::append::NotCommitted;
use vltava_base::resources::Reservation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicId;
use vltava_sql::write::Record;
use vltava_sql::{Span, SqlError, SqlState};

/// The writes of a transaction. Dropping them is a rollback.
#[derive(Debug, Default)]
pub struct Writes {
    statements: Vec<Staged>,
    /// The memory of all statements, in bytes.
    pub(super) memory: usize,
}

/// The records of one statement.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) topic: TopicId,
    /// The partition count with which the keys were located, if the topic is a table.
    pub(super) partition_count: Option<i32>,
    pub(super) records: Vec<Record>,
    pub(super) memory: Reservation,
}

impl Writes {
    /// The number of statements that have records.
    pub fn len(&self) -> usize {
        self.statements.len()
    }

    /// Whether there is nothing to commit.
    pub fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    /// The topics that it writes.
    pub fn topics(&self) -> Vec<TopicId> {
        let mut topics: Vec<_> = self.statements.iter().map(|staged| staged.topic).collect();
        topics.sort_unstable();
        topics.dedup();
        topics
    }

    /// Rolls back to an earlier [length](Self::len).
    pub fn truncate(&mut self, len: usize) {
        for staged in self.statements.drain(len.min(self.statements.len())..) {
            self.memory -= staged.memory.amount();
        }
        self.statements.shrink_to(2 * len);
    }

    /// Returns the number of the statement's rows.
    pub(super) fn push(&mut self, staged: Staged) -> u64 {
        let rows = staged.records.len() as u64;
        if rows > 0 {
            self.memory += staged.memory.amount();
            self.statements.push(staged);
        }
        rows
    }

    pub(super) async fn commit(mut self, access: &Access) -> Result<(), SqlError> {
        let mut all = Vec::new();
        for Staged { topic, partition_count, records, .. } in &mut self.statements {
            all.push((*topic, *partition_count, std::mem::take(records)));
        }
        Box::pin(access.transactional_producer().commit(all)).await.map_err(not_committed)
    }
}

fn not_committed(NotCommitted { code, is_unknown, reason }: NotCommitted) -> SqlError {
    let reason = if reason.is_empty() { code.name().to_owned() } else { reason };
    if is_unknown {
        return unknown_outcome(&reason);
    }
    let (state, help) = match code {
        ErrorCode::TopicAuthorizationFailed => {
            (SqlState::InsufficientPrivilege, "this needs the permission to write each topic")
        }
        ErrorCode::UnknownTopicId => (SqlState::UndefinedTable, "a topic was deleted meanwhile"),
        ErrorCode::InvalidPartitions => {
            (SqlState::SerializationFailure, "run the transaction again")
        }
        ErrorCode::MessageTooLarge => {
            (SqlState::ProgramLimitExceeded, "shorten the row, or raise max.message.bytes")
        }
        ErrorCode::RecordListTooLarge => (SqlState::ProgramLimitExceeded, "commit fewer rows"),
        ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp => {
            (SqlState::DataException, "the settings of the topic reject this row")
        }
        ErrorCode::InvalidTopicException => {
            (SqlState::FeatureNotSupported, "write to another topic")
        }
        ErrorCode::PolicyViolation => {
            (SqlState::ReadOnlySqlTransaction, "see `vltava restore status`")
        }
        ErrorCode::UnsupportedVersion => {
            (SqlState::FeatureNotSupported, "upgrade all nodes, and run `vltava cluster finalize`")
        }
        _ => (SqlState::TransactionRollback, "try again, or see `vltava cluster status`"),
    };
    SqlError::new(Span::default(), format!("nothing was written: {reason}"), help).with_state(state)
}

pub(super) fn unknown_outcome(reason: &str) -> SqlError {
    let message = format!("it is not known whether the rows were written: {reason}");
    SqlError::new(
        Span::default(),
        message,
        "all or none of them were, so check before you try again",
    )
    .with_state(SqlState::StatementCompletionUnknown)
}
