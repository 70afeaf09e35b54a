//! The records that wait for their commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::append::NotCommitted;
use vltava_access::commit::DeletedKeys;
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
    /// The [bytes](Staged::bytes) of all statements.
    pub(super) memory: usize,
}

/// The records of one statement.
#[derive(Debug)]
pub(super) struct Staged {
    pub(super) topic: TopicId,
    /// The partition count with which the keys were located, if the topic is a table.
    pub(super) partition_count: Option<i32>,
    pub(super) records: Vec<Record>,
    /// For a `TRUNCATE`: the keys of each partition.
    pub(super) truncated: Option<Vec<DeletedKeys>>,
    /// For a `DELETE` by key that counts rows: whether the log has a row for each record.
    pub(super) had_rows: Option<Vec<bool>>,
    /// What counts toward the limit of a transaction. That is its memory without the truncated keys.
    pub(super) bytes: usize,
    pub(super) _memory: Vec<Reservation>,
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
            self.memory -= staged.bytes;
        }
        self.topics.retain(|_, first| *first < len);
        self.statements.shrink_to(2 * len);
    }

    /// Adds all parts of a statement, or none. Returns the number of its rows.
    pub(super) fn add(&mut self, mut parts: Vec<Staged>) -> Result<u64, SqlError> {
        for Staged { topic, reads, .. } in &mut parts {
            let Some(named) = reads.as_mut().and_then(|it| it.named.take()) else { continue };
            let has_named_key = |earlier: &Staged| {
                let mut keys = earlier.records.iter().filter_map(|it| it.key.as_ref());
                earlier.truncated.is_some() || keys.any(|key| named.contains(key))
            };
            if self.statements.iter().filter(|it| it.topic == *topic).any(has_named_key) {
                let message = "the statement cannot read a row that its transaction has written";
                let help = "run COMMIT first, or make both changes in one statement";
                return Err(SqlError::new(Span::default(), message, help)
                    .with_state(SqlState::ActiveSqlTransaction));
            }
        }
        Ok(parts.into_iter().map(|part| self.push(part)).sum())
    }

    /// Returns the number of the statement's rows.
    fn push(&mut self, staged: Staged) -> u64 {
        let rows = match (&staged.reads, &staged.had_rows) {
            (_, Some(had_rows)) => self.count_deleted(&staged, had_rows),
            (Some(reads), None) => reads.rows,
            (None, None) => staged.records.len() as u64,
        };
        let has_effect = staged.truncated.as_ref().map_or(!staged.records.is_empty(), |all| {
            self.topics.contains_key(&staged.topic) || all.iter().any(|keys| !keys.is_empty())
        });
        if has_effect {
            self.topics.entry(staged.topic).or_insert(self.statements.len());
            self.memory += staged.bytes;
            self.statements.push(staged);
        }
        rows
    }

    /// The number of the keys of a `DELETE` that have a row after the earlier statements.
    fn count_deleted(&self, delete: &Staged, had_rows: &[bool]) -> u64 {
        let keys = delete.records.iter().map(|it| &it.key);
        let mut have_rows: BTreeMap<_, _> = keys.zip(had_rows.iter().copied()).collect();
        for earlier in self.statements.iter().filter(|it| it.topic == delete.topic) {
            if earlier.truncated.is_some() {
                for has_row in have_rows.values_mut() {
                    *has_row = false;
                }
            }
            for Record { key, value, .. } in &earlier.records {
                have_rows.entry(key).and_modify(|has_row| *has_row = value.is_some());
            }
        }
        have_rows.into_values().map(u64::from).sum()
    }

    pub(super) async fn commit(mut self, access: &Access) -> Result<(), SqlError> {
        let (mut all, mut read, mut deleted) = (Vec::new(), Vec::new(), BTreeMap::new());
        // A `TRUNCATE` replaces the earlier writes to its table.
        for Staged { topic, partition_count, records, truncated, reads, .. } in
            self.statements.iter_mut().rev()
        {
            if !deleted.contains_key(&*topic) {
                all.push((*topic, *partition_count, std::mem::take(records)));
                read.extend(reads.take().and_then(|it| it.keys));
                deleted.extend(truncated.take().map(|keys| (*topic, keys)));
            }
        }
        all.reverse();
        read.reverse();
        let producer = access.transactional_producer();
        Box::pin(producer.commit_unless_changed(deleted, all, read)).await.map_err(not_committed)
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
