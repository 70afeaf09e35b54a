//! The records that wait for their commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::append::NotCommitted;
use vltava_access::commit::conflicts::{CONFLICT, ReadKeys};
use vltava_base::resources::Reservation;
use vltava_client::security::random;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicId;
use vltava_sql::write::Record;
use vltava_sql::{Span, SqlError, SqlState};

/// How often and how long a statement is repeated after conflicts.
const RETRIES_MAX: u32 = 30;
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
/// The random pause before a repetition has a bound, which doubles from the first of these to the second.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The writes of a transaction. Dropping them is a rollback.
#[derive(Debug, Default)]
pub struct Writes {
    statements: Vec<Staged>,
    /// The index of the first statement for each topic.
    topics: BTreeMap<TopicId, usize>,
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
    /// `None` if the records do not depend on existing rows.
    pub(super) reads: Option<Box<Reads>>,
}

/// What a statement has read.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The number of rows that it changes.
    pub(super) rows: u64,
    /// The keys that nobody else may write before its commit.
    pub(super) keys: Option<ReadKeys>,
    /// If its transaction has written its table before: the keys that this must not have written.
    pub(super) named: Option<BTreeSet<Vec<u8>>>,
    pub(super) warnings: Vec<String>,
}

/// Decides whether a statement is repeated after an error.
#[derive(Debug, Default)]
pub struct Retries {
    count: u32,
    deadline: Option<Instant>,
}

impl Retries {
    /// Returns the time to wait first, or else the error. A conflict has written nothing.
    pub fn pause_after(&mut self, error: SqlError) -> Result<Duration, SqlError> {
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + RETRY_TIME_MAX);
        if error.state != SqlState::SerializationFailure
            || self.count == RETRIES_MAX
            || Instant::now() >= deadline
        {
            return Err(error);
        }
        let longest = PAUSE_MAX.min(FIRST_PAUSE_MAX * (1 << self.count));
        self.count += 1;
        Ok(longest * u32::from(u8::from_be_bytes(random())) / u32::from(u8::MAX))
    }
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
        self.topics.keys().copied().collect()
    }

    /// Rolls back to an earlier [length](Self::len).
    pub fn truncate(&mut self, len: usize) {
        for staged in self.statements.drain(len.min(self.statements.len())..) {
            self.memory -= staged.memory.amount();
        }
        self.topics.retain(|_, first| *first < len);
        self.statements.shrink_to(2 * len);
    }

    /// Adds all parts of a statement, or none. Returns the number of its rows, and `warnings` followed by
    /// those of the parts.
    pub(super) fn add(
        &mut self,
        mut parts: Vec<Staged>,
        mut warnings: Vec<String>,
    ) -> Result<(u64, Vec<String>), SqlError> {
        for Staged { topic, reads, .. } in &mut parts {
            let Some(reads) = reads else { continue };
            warnings.append(&mut reads.warnings);
            let Some(named) = reads.named.take() else { continue };
            let earlier = self.statements.iter().filter(|it| it.topic == *topic);
            let mut keys = earlier.flat_map(|it| &it.records).filter_map(|it| it.key.as_ref());
            if keys.any(|key| named.contains(key)) {
                let message = "the statement cannot read a row that its transaction has written";
                let help = "run COMMIT first, or make both changes in one statement";
                return Err(SqlError::new(Span::default(), message, help)
                    .with_state(SqlState::ActiveSqlTransaction));
            }
        }
        Ok((parts.into_iter().map(|part| self.push(part)).sum(), warnings))
    }

    /// Returns the number of the statement's rows.
    fn push(&mut self, staged: Staged) -> u64 {
        let rows = staged.reads.as_ref().map_or(staged.records.len() as u64, |it| it.rows);
        if rows > 0 {
            self.topics.entry(staged.topic).or_insert(self.statements.len());
            self.memory += staged.memory.amount();
            self.statements.push(staged);
        }
        rows
    }

    pub(super) async fn commit(mut self, access: &Access) -> Result<(), SqlError> {
        let (mut all, mut read) = (Vec::new(), Vec::new());
        for Staged { topic, partition_count, records, reads, .. } in &mut self.statements {
            all.push((*topic, *partition_count, std::mem::take(records)));
            read.extend(reads.take().and_then(|it| it.keys));
        }
        let producer = access.transactional_producer();
        Box::pin(producer.commit_unless_changed(all, read)).await.map_err(not_committed)
    }
}

fn not_committed(NotCommitted { code, is_unknown, reason }: NotCommitted) -> SqlError {
    let reason = if reason.is_empty() { code.name().to_owned() } else { reason };
    if is_unknown {
        return unknown_outcome(&reason);
    }
    let (state, help) = match code {
        ErrorCode::TopicAuthorizationFailed => (
            SqlState::InsufficientPrivilege,
            "this needs the permission to write each topic, and to read each row that it changes",
        ),
        ErrorCode::UnknownTopicId => (SqlState::UndefinedTable, "a topic was deleted meanwhile"),
        ErrorCode::InvalidPartitions | CONFLICT => {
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
