//! The only way to append batches to a partition.
//!
//! ```text
//! admit              the kind of topic, the leader, the in-sync replicas      no batch needed
//! validate           every record, under the topic's rules                    outside of any lock
//! wait_for_capacity  backpressure if the disk is behind                       await, or reject
//! append             producer, epoch, log                                     under the partition's lock
//! ```
//!
//! Clients, HTTP requests and pipelines validate through `access::validation`, which adds the schemas.
//!
//! Callers differ in how they wait between the steps: a request awaits the blocking pool and the disk,
//! a stream thread cannot.

use std::cell::RefCell;

use bytes::Bytes;
use vltava_metadata::config::value::{SchemaValidation, SubjectNameStrategy};
use vltava_metadata::image::TopicKind;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use vltava_protocol::record::batch::{split_batches, verify_crc};
use vltava_protocol::record::memory::has_large_window;
use vltava_protocol::record::plain::validate_plain;
use vltava_protocol::record::validate::{
    Rejected, SCRATCH_BYTES_KEPT_MAX, Scratch, Validated, ValidationRules, Visitor,
    validate_visiting,
};
use vltava_protocol::record::{BatchHeader, Codec, TimestampType};
use vltava_replication::replica::{AppendRejection, Conditions};

use super::{AckFuture, Partition, position, wait};

/// Larger compressed batches are not validated on a worker thread. Decompressing them takes long, while a hop
/// to the blocking pool costs only tens of microseconds.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The same limit for the decompressed size. The length of a batch does not reveal it: a small one may
/// contain a hundred megabytes of zeros. About a millisecond with the slowest codec.
const INLINE_INFLATED_BYTES_MAX: usize = 512 << 10;
/// Each attempt on the blocking pool may decompress this many times as much as the previous one.
const ATTEMPT_FACTOR: usize = 6;
/// The highest zstd level that compresses a small batch in well under a millisecond; also its default.
const INLINE_ZSTD_LEVEL_MAX: i32 = 3;
/// The Produce version whose rules apply to the broker's own writers: the newest.
const PRODUCE_VERSION: i16 = 13;
/// The first Produce version of clients that get a new epoch for each transaction (KIP-890).
const EPOCH_PER_TRANSACTION_FROM: i16 = 12;

/// The origin of a batch. It determines which topics accept the batch, and under which rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writer {
    /// A Produce request. Unlike in Kafka, no client id allows it to write to internal topics.
    Client { produce_version: i16, acks: Acks },
    /// A request over HTTP, or an `INSERT` or `DELETE`.
    Http,
    /// A mirror of another cluster. Its batches keep their offsets.
    Mirror,
    /// A task of a pipeline. With an epoch, the batch is only appended while this node leads in that epoch.
    Task(Option<LeaderEpoch>),
    /// The coordinator whose state is in this partition, with its leader epoch. For group 0, this is the
    /// controller.
    Coordinator(LeaderEpoch),
}

/// When a producer gets its response (`acks` of a Produce request).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    /// Never: 0.
    None,
    /// When the leader has written the batch: 1.
    Leader,
    /// When the batch is committed and on `min.insync.replicas` replicas: -1.
    All,
}

impl TryFrom<i16> for Acks {
    type Error = ErrorCode;

    fn try_from(acks: i16) -> Result<Self, ErrorCode> {
        match acks {
            0 => Ok(Self::None),
            1 => Ok(Self::Leader),
            -1 => Ok(Self::All),
            _ => Err(ErrorCode::InvalidRequiredAcks),
        }
    }
}

/// The conditions under which a partition accepts batches of one writer.
#[derive(Clone, Copy, Debug)]
pub struct Admission {
    writer: Writer,
    kind: TopicKind,
    /// The topic's rules for this writer.
    pub rules: ValidationRules,
    /// What the topic requires of the schemas of keys and values.
    pub schemas: SchemaRules,
    /// The start of the transaction that the batch belongs to, if its coordinator was asked.
    pub transaction: Option<Timestamp>,
    /// If set, the batch is only appended if the log ends at this offset.
    pub at: Option<Offset>,
    /// How many replicas must have a batch before it is acknowledged. It is always at least a majority.
    min_insync_replicas: usize,
}

/// The `confluent.*` settings of a topic.
#[derive(Clone, Copy, Debug, Default)]
pub struct SchemaRules {
    pub key: (SchemaValidation, SubjectNameStrategy),
    pub value: (SchemaValidation, SubjectNameStrategy),
}

impl SchemaRules {
    pub fn is_off(self) -> bool {
        self.key.0 == SchemaValidation::Off && self.value.0 == SchemaValidation::Off
    }

    /// Whether payloads are decoded. What that costs depends on a schema that a client has written.
    pub fn is_full(self) -> bool {
        self.key.0 == SchemaValidation::Full || self.value.0 == SchemaValidation::Full
    }
}

/// A batch that is in the log, but may not be committed yet.
#[derive(Debug)]
pub struct Appended {
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The broker's time if the topic uses log append time, otherwise [`Timestamp::NONE`].
    pub log_append_time: Timestamp,
    pub log_start_offset: Offset,
    /// Resolves when the batch is committed.
    pub ack: AckFuture,
}

impl Partition {
    /// Makes all checks that do not need the batch. Errors: `INVALID_TOPIC_EXCEPTION`,
    /// `NOT_LEADER_OR_FOLLOWER`, `KAFKA_STORAGE_ERROR`, `NOT_ENOUGH_REPLICAS`.
    pub fn admit(&self, writer: Writer) -> Result<Admission, ErrorCode> {
        let kind = TopicKind::of(&self.identity.tp.topic);
        if !writer.may_write(kind) {
            return Err(ErrorCode::InvalidTopicException);
        }
        if kind == TopicKind::Schemas
            && !matches!(writer, Writer::Coordinator(_))
            && !self.config().follows_registry
        {
            let remedy =
                "if a mirror or another registry should write it, run `vltava schema follow`";
            tracing::warn!(remedy, "rejecting records for _schemas: this schema registry leads");
            return Err(ErrorCode::InvalidTopicException);
        }
        let leadership = self.leadership();
        leadership.check(LeaderEpoch::NONE)?;
        let config = self.config.read();
        let min_insync_replicas = match writer {
            Writer::Client { acks: Acks::None | Acks::Leader, .. } => 1,
            // As in Kafka (`Partition.effectiveMinIsr`), a topic with fewer replicas needs all of them.
            _ => (config.min_insync_replicas.unsigned_abs() as usize).min(self.replica_count()),
        };
        // The broker's own writers wait until enough replicas are back.
        let is_rejected_early =
            matches!(writer, Writer::Client { acks: Acks::All, .. } | Writer::Http);
        if is_rejected_early && !leadership.is_offline && self.in_sync_count() < min_insync_replicas
        {
            return Err(ErrorCode::NotEnoughReplicas);
        }
        let produce_version = match writer {
            Writer::Client { produce_version, .. } => produce_version,
            _ => PRODUCE_VERSION,
        };
        let rules = config.validation_rules(produce_version);
        let schemas = match kind {
            TopicKind::Data => SchemaRules {
                key: (
                    config.confluent_key_schema_validation,
                    config.confluent_key_subject_name_strategy,
                ),
                value: (
                    config.confluent_value_schema_validation,
                    config.confluent_value_subject_name_strategy,
                ),
            },
            _ => SchemaRules::default(),
        };
        Ok(Admission {
            writer,
            kind,
            rules,
            schemas,
            transaction: None,
            at: None,
            min_insync_replicas,
        })
    }

    /// Appends a batch. When this returns, the batch has its place in the log; [`Appended::ack`] reports
    /// whether it is committed. A retry of a batch that is already in the log gets the original's offset and
    /// waits for the original's commit.
    pub fn append(
        &self,
        admission: &Admission,
        batch: &Validated,
        now: Timestamp,
    ) -> Result<Appended, AppendRejection> {
        if self.lacks_space() {
            return Err(AppendRejection::DiskFull);
        }
        let only_in = match admission.writer {
            Writer::Client { .. } | Writer::Http | Writer::Mirror => None,
            Writer::Task(epoch) => epoch,
            Writer::Coordinator(epoch) => Some(epoch),
        };
        let is_mirror = admission.writer == Writer::Mirror;
        let at = is_mirror.then_some(batch.header.base_offset).or(admission.at);
        let has_epoch_per_transaction = matches!(
            admission.writer,
            Writer::Client { produce_version: EPOCH_PER_TRANSACTION_FROM.., .. }
        );
        let transaction = admission.transaction;
        let conditions = Conditions { only_in, transaction, has_epoch_per_transaction, at };
        self.drive(|replica, output| {
            let info = replica.append(conditions, &batch.batch, &batch.header, now, output)?;
            if !info.is_duplicate {
                self.traffic.appended(batch.batch.len(), batch.header.record_count);
            }
            let log_append_time =
                if info.is_duplicate { info.timestamp } else { batch.log_append_time };
            Ok::<_, AppendRejection>(Appended {
                base_offset: info.base_offset,
                log_append_time,
                log_start_offset: position(replica).1,
                ack: wait(replica, &info, admission.min_insync_replicas),
            })
        })
    }
}

impl Writer {
    fn may_write(self, kind: TopicKind) -> bool {
        match (self, kind) {
            (Self::Coordinator(_), _)
            | (_, TopicKind::Data)
            | (Self::Client { .. } | Self::Mirror, TopicKind::Schemas)
            | (Self::Task(_), TopicKind::Repartition) => true,
            // Only the task that owns the changelog has an epoch.
            (Self::Task(epoch), TopicKind::Changelog) => epoch.is_some(),
            _ => false,
        }
    }
}

impl Admission {
    /// Validates a batch, however long that takes.
    pub fn validate(
        &self,
        records: &Bytes,
        now: Timestamp,
        visitor: Option<Visitor<'_>>,
    ) -> Result<Validated, Rejected> {
        self.check_producer(checked(records, now, &self.rules, visitor)?)
    }

    /// The first attempt to validate a batch on the blocking pool, which needs no reserved memory.
    ///
    /// The memory of a validation grows with the decompressed size if the batch is checked against schemas,
    /// gets another codec, or has a large window. That size is unknown, so it starts with a low limit.
    #[must_use]
    pub fn first_attempt(&self, records: &Bytes) -> Self {
        let Ok(header) = BatchHeader::parse(records) else { return *self };
        let codec = header.attributes.codec();
        let is_converted = self.rules.compression.is_some_and(|(target, _)| codec != Some(target));
        let is_growing = codec != Some(Codec::None)
            && (is_converted || !self.schemas.is_off() || has_large_window(&header, records));
        if is_growing { self.limited_to(SCRATCH_BYTES_KEPT_MAX) } else { *self }
    }

    /// An attempt with a higher limit, if the limit of `last` may have caused its rejection.
    pub fn next_attempt(&self, last: &Self, rejected: &Rejected) -> Option<Self> {
        let limit = last.rules.inflated_bytes_max;
        (rejected.code == ErrorCode::MessageTooLarge && limit < self.rules.inflated_bytes_max)
            .then(|| self.limited_to(limit * ATTEMPT_FACTOR))
    }

    fn limited_to(&self, bytes: usize) -> Self {
        let inflated_bytes_max = self.rules.inflated_bytes_max.min(bytes);
        Self { rules: ValidationRules { inflated_bytes_max, ..self.rules }, ..*self }
    }

    /// Accepts a batch of a task on this node by its header. Returns `None` if a rule needs the records, or
    /// would change or reject the batch. The caller then validates it.
    pub fn accept_own(&self, batch: &Bytes, now: Timestamp) -> Option<Validated> {
        BatchHeader::parse(batch).ok().filter(|header| header.size() == batch.len())?;
        let own = Validated::own(batch.clone());
        let rules = &self.rules;
        let is_accepted = self.schemas.is_off()
            && !rules.compacted
            && rules.compression.is_none()
            && rules.timestamp_type == TimestampType::CreateTime
            && rules.timestamp_before_max_ms == i64::MAX
            && own.header.max_timestamp.0 <= now.0.saturating_add(rules.timestamp_after_max_ms)
            && own.header.record_count > 0
            && batch.len() as i64 <= i64::from(rules.max_message_bytes.min(rules.segment_bytes))
            // An entry was just sealed, but an output may have been read from the disk.
            && (self.kind == TopicKind::Changelog || verify_crc(batch));
        self.check_producer(own).ok().filter(|_| is_accepted)
    }

    /// Validates a batch, or returns `None` if that would take more than about a millisecond. The caller then
    /// uses the blocking pool.
    pub fn validate_inline(
        &self,
        records: &Bytes,
        now: Timestamp,
        visitor: Option<Visitor<'_>>,
    ) -> Option<Result<Validated, Rejected>> {
        if self.schemas.is_full() || is_slow(records, &self.rules) {
            return None;
        }
        let validation = checked_inline(records, now, &self.rules, visitor)?;
        Some(validation.and_then(|batch| self.check_producer(batch)))
    }

    /// Validates the batches of a mirror, however long that takes. Their schemas are not checked: a copy
    /// must also have the records that were written before the original began to validate.
    pub fn validate_mirrored(&self, records: &Bytes) -> Result<Vec<Validated>, Rejected> {
        let batch = |batch: Result<(BatchHeader, Bytes), _>| match batch {
            Ok((header, batch)) => {
                let bytes_max = self.rules.segment_bytes;
                let limit = self.rules.inflated_bytes_max;
                validate_plain(&header, &batch, bytes_max, limit)
            }
            Err(_) => Err(Rejected {
                code: ErrorCode::CorruptMessage,
                message: "not a record batch".into(),
                record_errors: Vec::new(),
            }),
        };
        split_batches(records).map(batch).collect()
    }

    /// Rejects transactional batches of other writers than clients and SQL, and producer ids that are
    /// reserved for tasks or HTTP requests.
    fn check_producer(&self, batch: Validated) -> Result<Validated, Rejected> {
        let producer = batch.header.producer_id;
        let is_foreign = match self.writer {
            Writer::Client { .. } => producer.is_task() || producer.is_request(),
            Writer::Task(_) => self.kind == TopicKind::Repartition && !producer.is_task(),
            Writer::Http | Writer::Mirror | Writer::Coordinator(_) => false,
        };
        let may_be_transactional = (matches!(self.writer, Writer::Client { .. })
            || self.transaction.is_some())
            && self.kind != TopicKind::Schemas;
        let (code, message) = if batch.header.attributes.is_transactional() && !may_be_transactional
        {
            (ErrorCode::InvalidTxnState, "this topic does not accept transactional records")
        } else if is_foreign {
            (
                ErrorCode::InvalidProducerIdMapping,
                "this producer id belongs to another kind of producer",
            )
        } else {
            return Ok(batch);
        };
        Err(Rejected { code, message: message.into(), record_errors: Vec::new() })
    }
}

/// Whether the length of a batch or the topic's compression alone shows that validation takes long.
fn is_slow(records: &Bytes, rules: &ValidationRules) -> bool {
    // A batch without a readable header is rejected at once.
    let Ok(header) = BatchHeader::parse(records) else { return false };
    let codec = header.attributes.codec();
    match rules.compression {
        Some((target, level)) if codec != Some(target) => {
            let is_slow_target = match target {
                Codec::Gzip => true,
                Codec::Zstd => level.is_some_and(|level| level > INLINE_ZSTD_LEVEL_MAX),
                Codec::None | Codec::Snappy | Codec::Lz4 => false,
            };
            is_slow_target || records.len() > INLINE_BYTES_MAX
        }
        _ => codec != Some(Codec::None) && records.len() > INLINE_BYTES_MAX,
    }
}

/// Validates a batch, or returns `None` if its decompressed size is too large for a worker thread.
fn checked_inline(
    records: &Bytes,
    now: Timestamp,
    rules: &ValidationRules,
    visitor: Option<Visitor<'_>>,
) -> Option<Result<Validated, Rejected>> {
    let limit = rules.inflated_bytes_max.min(INLINE_INFLATED_BYTES_MAX);
    let validation =
        checked(records, now, &ValidationRules { inflated_bytes_max: limit, ..*rules }, visitor);
    // A batch that is too large for its topic has the same code. Validating that one again is fast.
    let may_be_the_limit = limit < rules.inflated_bytes_max
        && matches!(&validation, Err(rejected) if rejected.code == ErrorCode::MessageTooLarge);
    (!may_be_the_limit).then_some(validation)
}

fn checked(
    records: &Bytes,
    now: Timestamp,
    rules: &ValidationRules,
    visitor: Option<Visitor<'_>>,
) -> Result<Validated, Rejected> {
    thread_local! {
        /// Decompression buffers of this thread; validation does not await.
        static SCRATCH: RefCell<Scratch> = RefCell::default();
    }
    SCRATCH.with_borrow_mut(|scratch| validate_visiting(records, now, rules, scratch, visitor))
}

#[cfg(test)]
mod tests;
