//! Validates the batches of clients, HTTP requests and pipelines: the rules of the log, and the schemas if
//! the topic has `confluent.key.schema.validation` or `confluent.value.schema.validation`.
//!
//! ```text
//! pass over the records ──all schemas are cached──> accepted, or rejected with INVALID_RECORD
//!   ▲         │ some are not
//!   └─────────┴─> ask the registry's leader ──no response──> deferred: the writer retries
//! ```
//!
//! **Invariant:** a record is rejected for its schema's id only if the registry's leader has said so after
//! the batch arrived. Producers do not retry `INVALID_RECORD`, and one may have registered the schema a
//! moment ago, at another node.
//!
//! A batch that is large and compressed, or whose payloads are decoded, is validated on the blocking pool,
//! when it is the turn of its user.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use vltava_base::resources::{Reservation, Use};
use vltava_base::tasks;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::config::value::SchemaValidation;
use vltava_metadata::security::Caller;
use vltava_node::partition::Partition;
use vltava_node::partition::admission::Admission;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicId, TopicName};
use vltava_protocol::record::BatchHeader;
use vltava_protocol::record::validate::{Rejected, Validated, Visitor};

use self::check::{Objection, Question, Responses, SchemaCheck};
use super::Access;
use super::schemas::{RegistryError, Schemas};
use crate::Node;

mod check;

/// The code for a batch that could not be checked. All clients retry it, and know that nothing was written.
/// Kafka uses it in the same way if it cannot reach a transaction's coordinator.
pub const DEFERRED: ErrorCode = ErrorCode::NotEnoughReplicas;

/// How long one question to the registry may take. Later requests of the connection wait meanwhile.
const LOOKUP_MAX: Duration = Duration::from_secs(3);
/// How long the payloads of one batch may be decoded. The work for each is bounded, but a compressed batch
/// can hold millions.
const DECODING_MAX: Duration = Duration::from_secs(10);
/// How long the responses for a pipeline's batch wait for its next attempt.
const PARKED_MAX: Duration = Duration::from_secs(10);
/// The most topics whose deferred batches are reported, and for how long after the last one, in milliseconds.
const DEFERRALS_MAX: usize = 20;
const DEFERRAL_MS: i64 = 15_000;

/// The state of validation on one node.
#[derive(Debug, Default)]
pub struct Validator {
    /// The responses for batches of pipelines, which cannot wait for them; `None` while they are requested.
    parked: Mutex<HashMap<BatchName, (Instant, Option<Responses>)>>,
    deferrals: Mutex<Vec<Deferral>>,
}

/// Identifies a batch that is sent again: its partition and its checksum.
type BatchName = (TopicId, PartitionIndex, u32);

/// A series of batches for one topic that could not be checked.
#[derive(Clone, Debug)]
pub struct Deferral {
    pub topic: TopicName,
    /// Why the last one could not.
    pub reason: String,
    /// When the first and the last one were deferred, by the steady clock.
    pub first: Timestamp,
    pub last: Timestamp,
}

impl Validator {
    /// The topics for which batches were deferred in the last seconds. `now` is of the steady clock.
    pub fn deferrals(&self, now: Timestamp) -> Vec<Deferral> {
        let mut deferrals = self.deferrals.lock();
        deferrals.retain(|it| now.0 - it.last.0 < DEFERRAL_MS);
        deferrals.clone()
    }

    fn note_deferral(&self, topic: &TopicName, reason: &str, now: Timestamp) {
        let mut deferrals = self.deferrals.lock();
        deferrals.retain(|it| now.0 - it.last.0 < DEFERRAL_MS);
        let reason = reason.to_owned();
        if let Some(known) = deferrals.iter_mut().find(|it| it.topic == *topic) {
            known.reason = reason;
            known.last = now;
        } else if deferrals.len() < DEFERRALS_MAX {
            deferrals.push(Deferral { topic: topic.clone(), reason, first: now, last: now });
        }
    }
}

impl Access {
    /// Validates a batch for a partition that has admitted its writer. Waits for the schema registry at most
    /// until `deadline`; without its response, the error is `NOT_ENOUGH_REPLICAS`.
    pub fn validate(
        &self,
        partition: &Partition,
        admission: &Admission,
        records: &Bytes,
        now: Timestamp,
        deadline: Instant,
    ) -> impl Future<Output = Result<Validated, Rejected>> {
        validate(&self.node, &self.caller, partition, admission, records, now, deadline)
    }
}

/// See [`Access::validate`].
pub(super) async fn validate(
    node: &Arc<Node>,
    caller: &Caller,
    partition: &Partition,
    admission: &Admission,
    records: &Bytes,
    now: Timestamp,
    deadline: Instant,
) -> Result<Validated, Rejected> {
    let mut responses = Responses::default();
    // Each round adds a response, and a batch has a limited number of questions.
    loop {
        let pass = Pass { node, topic: &partition.tp().topic, admission, responses: &responses };
        let outcome = match pass.run(|visitor| admission.validate_inline(records, now, visitor)) {
            Some(outcome) => outcome,
            None => Box::pin(pass.run_on_pool(caller.principal.name(), records, now)).await,
        };
        match conclude(node, partition, outcome) {
            Ok(result) => return result,
            Err(questions) => {
                let asked = Box::pin(ask(node, questions, &mut responses, deadline)).await;
                asked.map_err(|reason| defer(node, partition, reason))?;
            }
        }
    }
}

/// Validates the batch of a pipeline on this thread. If the registry must be asked, that happens in the
/// background, and the error is [`DEFERRED`] until the same batch finds its responses.
pub fn validate_without_waiting(
    node: &Arc<Node>,
    partition: &Partition,
    admission: &Admission,
    batch: &Bytes,
) -> Result<Validated, Rejected> {
    let now = node.clock.now();
    if admission.schemas.is_off() {
        return admission.validate(batch, now, None);
    }
    let pending = || Rejected::new(DEFERRED, "the schemas are being requested");
    let checksum = BatchHeader::parse(batch).map_or(0, |header| header.crc);
    let name = (partition.topic_id(), partition.tp().partition, checksum);
    let mut responses = {
        let mut parked = node.validator.parked.lock();
        parked.retain(|_, (since, responses)| responses.is_none() || since.elapsed() < PARKED_MAX);
        if parked.get(&name).is_some_and(|(_, responses)| responses.is_none()) {
            return Err(pending());
        }
        parked.remove(&name).and_then(|(_, responses)| responses).unwrap_or_default()
    };
    let pass = Pass { node, topic: &partition.tp().topic, admission, responses: &responses };
    let questions = match conclude(node, partition, pass.run_here(batch, now)) {
        Ok(result) => return result,
        Err(questions) => questions,
    };
    node.validator.parked.lock().insert(name, (Instant::now(), None));
    let shared = Arc::clone(node);
    tasks::spawn_on(node.peers.runtime(), async move {
        let asked = ask(&shared, questions, &mut responses, Instant::now() + PARKED_MAX).await;
        if let (Err(reason), Some(partition)) = (asked, shared.partitions.get_by_id(name.0, name.1))
        {
            defer(&shared, &partition, reason);
        }
        shared.validator.parked.lock().insert(name, (Instant::now(), Some(responses)));
    });
    Err(pending())
}

/// Whether the settings of a topic make even the validation of an uncompressed batch slow.
pub fn is_slow(config: &TopicConfig) -> bool {
    let validations =
        [config.confluent_key_schema_validation, config.confluent_value_schema_validation];
    config.recompression().is_some() || validations.contains(&SchemaValidation::Full)
}

/// One pass over the records of a batch.
#[derive(Clone, Copy)]
struct Pass<'a> {
    node: &'a Arc<Node>,
    topic: &'a TopicName,
    admission: &'a Admission,
    responses: &'a Responses,
}

/// The result under the rules of the log, unless the schemas stand against a batch that these accept.
type Outcome = Result<Result<Validated, Rejected>, Objection>;

impl Pass<'_> {
    /// Returns `None` if `validate` does.
    fn run(
        self,
        validate: impl FnOnce(Option<Visitor<'_>>) -> Option<Result<Validated, Rejected>>,
    ) -> Option<Outcome> {
        let rules = self.admission.schemas;
        if rules.is_off() {
            return validate(None).map(Ok);
        }
        let registry = registry(self.node);
        let cache = |key, subject: &str| registry.cached(key, subject);
        let mut check = SchemaCheck::new(self.topic, rules, (&cache, self.responses), DECODING_MAX);
        Some(match validate(Some(&mut |record| check.visit(record)))? {
            Ok(batch) => check.finish().map(|()| Ok(batch)),
            Err(rejected) => Ok(Err(rejected)),
        })
    }

    fn run_here(self, records: &Bytes, now: Timestamp) -> Outcome {
        let outcome = self.run(|visitor| Some(self.admission.validate(records, now, visitor)));
        outcome.expect("this validation always has a result")
    }

    /// Only a batch that is too large for its first attempt waits for memory.
    async fn run_on_pool(self, user: &str, records: &Bytes, now: Timestamp) -> Outcome {
        let mut attempt = self.admission.first_attempt(records);
        let mut memory = None;
        loop {
            let pass = Pass { admission: &attempt, ..self };
            let outcome = pass.run_attempt(user, memory, records, now).await;
            let Ok(Err(rejected)) = &outcome else { return outcome };
            let Some(next) = self.admission.next_attempt(&attempt, rejected) else {
                return outcome;
            };
            attempt = next;
            let pool = self.node.resources.pool(Use::Decompression).of(Some(user));
            memory = Some(pool.acquire(attempt.rules.inflated_bytes_max).await);
        }
    }

    async fn run_attempt(
        self,
        user: &str,
        memory: Option<Reservation>,
        records: &Bytes,
        now: Timestamp,
    ) -> Outcome {
        let permit = self.node.resources.cpu.permit(user).await;
        let node = Arc::clone(self.node);
        let topic = self.topic.clone();
        let admission = *self.admission;
        let records = records.clone();
        let responses = self.responses.clone();
        let outcome = tasks::spawn_blocking(move || {
            // The work holds the permit, not its caller: the work continues if the caller is dropped.
            let _held = (memory, permit);
            let pass =
                Pass { node: &node, topic: &topic, admission: &admission, responses: &responses };
            pass.run_here(&records, now)
        });
        outcome.await.unwrap_or_else(|error| {
            tracing::error!(%error, topic = %self.topic, "cannot validate a batch");
            Ok(Err(Rejected::new(ErrorCode::UnknownServerError, "cannot validate the batch")))
        })
    }
}

/// Counts the outcome of a pass. Returns the result, or what the registry must be asked first.
fn conclude(
    node: &Node,
    partition: &Partition,
    outcome: Outcome,
) -> Result<Result<Validated, Rejected>, Vec<Question>> {
    outcome.or_else(|objection| match objection {
        Objection::Invalid(rejected) => {
            partition.traffic().schema_rejections.fetch_add(1, Ordering::Relaxed);
            Ok(Err(rejected))
        }
        Objection::TooSlow => {
            let seconds = DECODING_MAX.as_secs();
            let reason = format!("decoding a batch takes more than {seconds} s: send smaller ones");
            Ok(Err(defer(node, partition, reason)))
        }
        Objection::Unresolved(questions) => Err(questions),
    })
}

fn defer(node: &Node, partition: &Partition, reason: String) -> Rejected {
    partition.traffic().schema_deferrals.fetch_add(1, Ordering::Relaxed);
    node.validator.note_deferral(&partition.tp().topic, &reason, node.clock.steady());
    Rejected::new(DEFERRED, reason)
}

/// Asks the registry, until a response makes the batch invalid: a batch of invented ids costs one request.
async fn ask(
    node: &Arc<Node>,
    questions: Vec<Question>,
    responses: &mut Responses,
    deadline: Instant,
) -> Result<(), String> {
    let registry = registry(node);
    for question in questions {
        let Question { key, subject } = &question;
        let lookup = async {
            match subject {
                Some(subject) => registry.resolve_in(*key, subject).await,
                None => registry.resolve(*key, "").await,
            }
        };
        let unavailable = |cause: &str| {
            format!("cannot check the schema {key}, because the schema registry {cause}")
        };
        let response = match timeout_at(deadline.min(Instant::now() + LOOKUP_MAX), lookup).await {
            Ok(Ok(resolved)) => Some(resolved).filter(|it| question.is_satisfied_by(it)),
            Ok(Err(RegistryError::Unavailable(cause))) => {
                return Err(unavailable(&format!("is not available: {cause}")));
            }
            Ok(Err(_)) => None,
            Err(_) => return Err(unavailable("has not responded in time")),
        };
        let is_invalid = response.is_none();
        responses.insert(question, response);
        if is_invalid {
            break;
        }
    }
    Ok(())
}

/// A writer needs no permission on the subjects: the topic's settings ask for the check.
fn registry(node: &Arc<Node>) -> Schemas {
    Access::new(Arc::clone(node), Caller::system("validation")).schemas()
}
