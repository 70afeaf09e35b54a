//! The state of the schema registry, and a search for records whose schema it does not have.
//!
//! Each sample starts a check of a few partitions in the background, and reports what earlier ones have
//! found. A check reads the first batch, the last one, and one in between that differs each time.
//!
//! Any bytes can look like the id of a schema, and producers may use a registry elsewhere. So an unknown id
//! counts only if its topic has a subject here, or if this registry has given it and deleted it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_access::schema_decoder::Side;
use vltava_access::schemas::{Deleted, RegistryError, SchemaKey, Schemas};
use vltava_access::validation::Deferral;
use vltava_access::{Access, Node};
use vltava_base::tasks::{self, Task};
use vltava_findings::schemas::{
    ChangedMeaning, DeferredWrites, MissingSchema, RegistrySize, SchemaStats,
};
use vltava_findings::stats::RecordPosition;
use vltava_metadata::image::TopicKind;
use vltava_metadata::security::Caller;
use vltava_metadata::statements::base_name;
use vltava_node::partition::PartitionReader;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId};
use vltava_storage::scan::Inflater;

use super::formats::encoded;

/// The time between two checks of a partition, and the most partitions for one sample.
const INTERVAL_MS: i64 = 60_000;
const PARTITIONS_MAX: usize = 8;
/// The most schemas that one check looks up for keys, and for values.
const SCHEMAS_MAX: usize = 8;
/// The most subjects or topics in the statistics, for each kind of problem.
const REPORTED_MAX: usize = 20;

/// The checks of the partitions that this node leads.
#[derive(Default)]
pub(super) struct SchemaAudit {
    checks: Arc<Mutex<HashMap<(TopicId, PartitionIndex), Check>>>,
    running: Option<Task>,
}

/// The last check of a partition.
struct Check {
    /// By the steady clock.
    at: Timestamp,
    missing: Option<MissingSchema>,
    /// Whether keys name a schema, and the topic has a subject for them.
    has_key_schema: bool,
}

/// The schemas that the keys or the values of some records name, each with the offset of one of them, and
/// whether that is as likely a number.
type Named = BTreeMap<SchemaKey, (Offset, bool)>;

impl SchemaAudit {
    pub(super) fn stats(
        &mut self,
        node: &Arc<Node>,
        partitions: &[PartitionReader],
    ) -> SchemaStats {
        let registry = Access::new(Arc::clone(node), Caller::system("console")).schemas();
        let deferred = |Deferral { topic, reason, first, last }| DeferredWrites {
            topic: topic.to_string(),
            reason,
            ms: last.0 - first.0,
        };
        let deferrals = node.validator.deferrals(node.clock.steady());
        let mut stats = registry_stats(&registry);
        stats.deferred = deferrals.into_iter().map(deferred).collect();
        if registry.exists() {
            stats.missing = self.advance(node, registry, partitions);
            stats.undecoded_keys = self.undecoded_keys(node, partitions);
        }
        stats
    }

    /// The pipelines that were bound without the key schema that one of their inputs has now.
    fn undecoded_keys(&self, node: &Node, partitions: &[PartitionReader]) -> Vec<String> {
        let image = node.metadata.image();
        let checks = self.checks.lock();
        let encoded = partitions
            .iter()
            .filter(|it| checks.get(&name_of(it)).is_some_and(|it| it.has_key_schema));
        let topics: BTreeSet<_> = encoded.map(|it| it.tp().topic.to_string()).collect();
        let stale = image.statements.iter().filter(|(_, statement)| {
            let mut inputs = statement.uses.reads.keys().filter(|it| topics.contains(*it));
            inputs.any(|topic| !statement.uses.schemas.contains_key(&Side::Key.subject(topic)))
        });
        stale.take(REPORTED_MAX).map(|(name, _)| base_name(name).to_owned()).collect()
    }

    /// Starts the checks that are due, unless earlier ones still run. Returns what is known so far.
    fn advance(
        &mut self,
        node: &Arc<Node>,
        registry: Schemas,
        partitions: &[PartitionReader],
    ) -> Vec<MissingSchema> {
        let now = node.clock.steady();
        let mut checks = self.checks.lock();
        let mut before = std::mem::take(&mut *checks);
        let mut due = Vec::new();
        for partition in partitions.iter().filter(|partition| is_audited(partition)) {
            let check = before.remove(&name_of(partition));
            let at = check.as_ref().map(|check| check.at);
            if at.is_none_or(|at| now.0 - at.0 >= INTERVAL_MS) {
                due.push((at, partition));
            }
            checks.extend(check.map(|check| (name_of(partition), check)));
        }
        if !due.is_empty() && self.running.as_ref().is_none_or(Task::is_finished) {
            due.sort_unstable_by_key(|(at, _)| *at);
            let due = due.into_iter().take(PARTITIONS_MAX).map(|(_, it)| it.clone()).collect();
            let audit = audit(Arc::clone(node), registry, due, Arc::clone(&self.checks));
            self.running = Some(Task::new(tasks::spawn_on(node.peers.runtime(), audit)));
        }
        let mut missing: Vec<_> = checks.values().filter_map(|it| it.missing.as_ref()).collect();
        missing.sort_unstable_by_key(|it| (&it.record.topic, it.record.partition));
        missing.dedup_by_key(|it| &it.record.topic);
        missing.into_iter().take(REPORTED_MAX).cloned().collect()
    }
}

fn registry_stats(registry: &Schemas) -> SchemaStats {
    let Some(status) = registry.status() else { return SchemaStats::default() };
    let stats = SchemaStats { failure: status.failure, ..SchemaStats::default() };
    if !status.is_leader || stats.failure.is_some() {
        return stats;
    }
    let busy = status.busy_subjects.into_iter().map(|(subject, count)| (subject, count as u64));
    let changed = |(subject, version, sentence)| ChangedMeaning { subject, version, sentence };
    SchemaStats {
        size: Some(RegistrySize {
            subjects: status.subjects as u64,
            versions: status.versions as u64,
        }),
        skipped: status.skipped,
        busy_subjects: busy.take(REPORTED_MAX).collect(),
        changed_meanings: status.warnings.into_iter().take(REPORTED_MAX).map(changed).collect(),
        ..stats
    }
}

fn name_of(partition: &PartitionReader) -> (TopicId, PartitionIndex) {
    (partition.topic_id(), partition.tp().partition)
}

fn is_audited(partition: &PartitionReader) -> bool {
    let view = partition.view().local();
    partition.leadership().is_leader
        && partition.topic_id() != TopicId::ZERO
        && TopicKind::of(&partition.tp().topic) == TopicKind::Data
        && view.log_start_offset < view.high_watermark
}

/// Checks these partitions. Ends early if the registry is not available: they are then still due.
async fn audit(
    node: Arc<Node>,
    registry: Schemas,
    partitions: Vec<PartitionReader>,
    checks: Arc<Mutex<HashMap<(TopicId, PartitionIndex), Check>>>,
) {
    for partition in partitions {
        let name = name_of(&partition);
        let known =
            checks.lock().get(&name).and_then(|it| Some(it.missing.as_ref()?.record.offset));
        let read = partition.clone();
        let named = tasks::spawn_blocking(move || read_samples(&read, known.map(Offset))).await;
        let Ok(named) = named else { return };
        let mut has_key_schema =
            named.iter().any(|(side, named)| matches!(side, Side::Key) && !named.is_empty());
        if has_key_schema {
            let subject = Side::Key.subject(&partition.tp().topic);
            let Ok(found) = exists(registry.versions(&subject, Deleted::Exclude).await) else {
                return;
            };
            has_key_schema = found;
        }
        let Ok(missing) = find_missing(&node, &registry, &partition, named).await else { return };
        checks.lock().insert(name, Check { at: node.clock.steady(), missing, has_key_schema });
    }
}

/// The schemas in some batches of a partition, including that of the record which was `known` to have none.
fn read_samples(partition: &PartitionReader, known: Option<Offset>) -> [(Side, Named); 2] {
    let view = partition.view().local();
    let (start, end) = (view.log_start_offset, view.high_watermark);
    let between = RandomState::new().hash_one(start) % (end - start).max(1).unsigned_abs();
    let mut named = [Side::Key, Side::Value].map(|side| (side, Named::new()));
    let mut inflater = Inflater::default();
    // The log may end with the marker of a transaction.
    let last = [1, 2].map(|count| view.start_of_newest(count));
    let mut done: Vec<RangeInclusive<Offset>> = Vec::new();
    for offset in known.into_iter().chain([start, start + between.cast_signed()]).chain(last) {
        if offset < start || done.iter().any(|range| range.contains(&offset)) {
            continue;
        }
        partition.sample(offset..offset.next(), &mut inflater, &mut |header, records| {
            done.push(header.base_offset..=header.last_offset());
            for record in records.flatten() {
                let offset = header.offset_of(record.offset_delta);
                for (side, named) in &mut named {
                    if let Some(data) = encoded(&record, *side)
                        && offset >= start
                        && named.len() < SCHEMAS_MAX
                    {
                        named.entry(data.key()).or_insert((offset, data.may_be_number()));
                    }
                }
            }
        });
    }
    named
}

/// Errors: the registry is not available.
async fn find_missing(
    node: &Node,
    registry: &Schemas,
    partition: &PartitionReader,
    named: [(Side, Named); 2],
) -> Result<Option<MissingSchema>, RegistryError> {
    let tp = partition.tp();
    for (side, named) in named.into_iter().filter(|(_, named)| !named.is_empty()) {
        let subject = side.subject(&tp.topic);
        let has_subject = exists(registry.versions(&subject, Deleted::Include).await)?;
        let highest_deleted_id = node.metadata.image().highest_schema_id;
        for (key, (offset, may_be_number)) in named {
            let may_be_deleted =
                matches!(key, SchemaKey::Id(id) if (1..=highest_deleted_id).contains(&id));
            if (has_subject || may_be_deleted && !may_be_number)
                && !exists(registry.schema(key, &subject).await)?
            {
                let (topic, partition) = (tp.topic.to_string(), tp.partition.0);
                let record = RecordPosition { topic, partition, offset: offset.0 };
                return Ok(Some(MissingSchema { record, schema: key.to_string() }));
            }
        }
    }
    Ok(None)
}

fn exists<T>(found: Result<T, RegistryError>) -> Result<bool, RegistryError> {
    match found {
        Err(error) if error.is_retriable() => Err(error),
        found => Ok(found.is_ok()),
    }
}
