//! Reads the records of a query from the indexes of its tables.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use vltava_access::Access;
use vltava_access::freshness::Tolerance;
use vltava_access::look_up::{Found, Keys, LookupError};
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::{Reservation, Use};
use vltava_metadata::image::TopicImage;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{TopicId, TopicName, TopicPartition};
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Record};
use vltava_sql::response::{Line, Summary};
use vltava_sql::run::{Lookup, Row, Run, RunError};
use vltava_sql::{Argument, Input, LookupKeys, Plan, Span, SqlError, SqlState};
use vltava_streams::log_access::schemas::SchemaRequest;
use vltava_streams::{Encoded, RawRecord, Schemas, Side};

use super::cursor::held_warning;
use super::session::{Session, Stop};

/// How long a bound lookup is reused in a cluster with schemas. A new version does not change the topic.
const SCHEMA_AGE_MAX: Duration = Duration::from_secs(1);
/// With more records, or with larger schemas in total, a query needs a run.
const DIRECT_RECORDS_MAX: usize = 1_000;
const DIRECT_SCHEMA_BYTES_MAX: usize = 32 << 10;
/// The found records of a query may take its memory divided by this.
const FOUND_PER_QUERY: usize = 4;

/// The records that replace scans, by their topics.
pub(super) type FoundTables = BTreeMap<String, Found>;

/// The lookup of a prepared statement, which later executions use for as long as its topic is unchanged.
pub(super) struct Reusable {
    lookup: Lookup,
    topic: Weak<TopicImage>,
    bound_at: Instant,
    _memory: Reservation,
}

/// The result of [`Reusable::execute`].
pub(super) enum Reused {
    /// The whole response and its memory.
    Done(Vec<Line>, Reservation),
    MustScan(String),
    Failed(SqlError),
}

impl Reusable {
    /// `None` if `bind` gives no lookup of this topic, or the memory is used up.
    pub(super) fn new(
        access: &Access,
        topic: &str,
        bind: impl FnOnce() -> Option<Lookup>,
    ) -> Option<Self> {
        // This comes first, so that a change during the binding is noticed.
        let image = Arc::downgrade(access.metadata().visible_topic(topic)?);
        let lookup = bind().filter(|lookup| lookup.topic == topic)?;
        let memory = access.memory(Use::SqlSessions).try_reserve(lookup.bytes).ok()?;
        Some(Self { lookup, topic: image, bound_at: Instant::now(), _memory: memory })
    }

    fn is_current(&self, access: &Access) -> bool {
        let topic = access.metadata().visible_topic(&self.lookup.topic).map(Arc::as_ptr);
        topic == Some(self.topic.as_ptr())
            && (self.bound_at.elapsed() < SCHEMA_AGE_MAX || !access.schemas().exists())
    }

    /// After `None`, the statement must run on a thread, which reports any error.
    /// The caller charges the CPU time of its own task.
    pub(super) async fn execute(
        &self,
        access: &Access,
        quota: &ClientQuota,
        arguments: &[Argument],
        tolerance: Tolerance,
        uncommitted: &[TopicId],
    ) -> Option<Reused> {
        if !self.is_current(access) {
            return None;
        }
        let lookup = &self.lookup;
        let topic = &self.lookup.topic;
        let LookupKeys { exact, prefixes } = lookup.keys(arguments)?;
        let warnings = match access.await_fresh(&[topic], tolerance, uncommitted).await {
            Ok(warnings) => warnings,
            Err(error) => return Some(Reused::Failed(error)),
        };
        let found = match access.lookup(topic, &Keys { exact, prefixes }, quota).find().await {
            Ok(found) => found,
            Err(LookupError::MustScan(reason)) => return Some(Reused::MustScan(reason)),
            Err(LookupError::Failed(code)) => {
                let is_unavailable = code != ErrorCode::TopicAuthorizationFailed
                    && access.metadata().visible_topic(topic).is_some();
                return is_unavailable.then(|| Reused::Failed(failed(topic, code)));
            }
        };
        let schemas = schemas_of(access, topic, &found).await?;
        let rows =
            rows_of(lookup, arguments, &found, &schemas).filter(|_| self.is_current(access))?;
        let size = |row: &Row| {
            let value = row.value.as_ref().map_or(0, |value| value.get().len());
            size_of::<Line>() + row.key.as_ref().map_or(0, String::len) + value
        };
        let memory =
            access.memory(Use::SqlSessions).try_reserve(rows.iter().map(size).sum()).ok()?;
        let mut lines = lines_of(rows, &found);
        lines.extend(warnings.into_iter().map(Line::Warning));
        lines.extend(warning(topic, &found).into_iter().chain([Line::End {}]));
        Some(Reused::Done(lines, memory))
    }
}

/// Like [`find_tables`], and warns of the records that open transactions hold back.
pub(super) fn search(session: &mut Session, plan: &Plan) -> Result<FoundTables, Stop> {
    let tables = find_tables(session, plan)?;
    for line in tables.iter().filter_map(|(topic, found)| warning(topic, found)) {
        session.send_owned(line)?;
    }
    Ok(tables)
}

/// Looks up the keys of each table that the plan need not scan. Warns if it must scan one after all.
pub(super) fn find_tables(session: &mut Session, plan: &Plan) -> Result<FoundTables, Stop> {
    let mut tables = FoundTables::new();
    let mut room = session.query_bytes() / FOUND_PER_QUERY;
    for Input { topic, span, .. } in plan.reads.iter().filter(|input| input.is_table) {
        let keys = session.prepare(|| plan.lookup_keys(topic))?;
        // The index of a materialized view has its rows without their history.
        let is_scan = keys.is_none();
        let is_view = session.access().metadata().view_owning(topic) == Some(topic);
        let all = || Ok(LookupKeys { exact: Vec::new(), prefixes: vec![Bytes::new()] });
        let Some(keys) = keys.or_else(|| (is_view && plan.reads_only_rows(topic)).then(all)) else {
            continue;
        };
        session.begin_reading(topic, *span)?;
        let found = match session.must_scan.take().map_or(keys, Err) {
            Ok(LookupKeys { exact, prefixes }) => {
                let keys = Keys { exact, prefixes };
                let search = session.access().lookup(topic, &keys, &session.quota).find();
                session.wait(session.quota.metered(search))?
            }
            Err(reason) => Err(LookupError::MustScan(reason)),
        };
        let reason = match found {
            Ok(found) if bytes_of(&found) <= room => {
                room -= bytes_of(&found);
                tables.insert(topic.clone(), found);
                continue;
            }
            Ok(_) | Err(LookupError::MustScan(_)) if is_scan => continue,
            Ok(_) => "the records do not fit into its memory".to_owned(),
            Err(LookupError::MustScan(reason)) => reason,
            Err(LookupError::Failed(code)) => return Err(failed(topic, code).into()),
        };
        session.send(&Line::Warning(format!("the query scans {topic}, because {reason}")))?;
    }
    Ok(tables)
}

pub(super) fn failed(topic: &str, code: ErrorCode) -> SqlError {
    SqlError::new(Span::default(), format!("cannot look up keys in {topic}: {code}"), "try again")
        .with_state(SqlState::SystemError)
}

fn bytes_of(found: &Found) -> usize {
    let sizes = found.records.iter().map(|found| {
        let Record { key, value, headers, .. } = found.record();
        size_of_val(found)
            + key.unwrap_or_default().len()
            + value.unwrap_or_default().len()
            + headers.bytes()
    });
    sizes.sum()
}

fn warning(topic: &str, found: &Found) -> Option<Line> {
    held_warning(topic, &found.held).map(Line::Warning)
}

/// Gives a run the records of one of its sources.
pub(super) fn feed(run: &mut Run, source: usize, found: &Found) -> Result<(), RunError> {
    for record in &found.records {
        if record.partition.0 >= run.sources()[source].partitions {
            return Err(RunError::Deleted(run.sources()[source].topic.clone()));
        }
        let mut batch = BatchBuilder::new(Codec::None, None);
        batch.append_record(0, record.timestamp, &record.record());
        let fields = BatchFields { base_offset: record.offset, ..BatchFields::default() };
        let batch = batch.build(&fields).expect("nothing is compressed");
        run.push(source, record.partition.0, record.offset, &batch)?;
    }
    Ok(())
}

/// The lines of a result, unless it needs a run. This takes no query permit.
pub(super) fn respond(
    session: &mut Session,
    lookup: &Lookup,
    found: &Found,
    rows_max: usize,
) -> Result<Option<Vec<Line>>, Stop> {
    let schemas = session.wait(schemas_of(session.access(), &lookup.topic, found))?;
    let rows = session.prepare(|| rows_of(lookup, &[], found, &schemas?))?;
    Ok(rows.filter(|rows| rows.len() <= rows_max).map(|rows| lines_of(rows, found)))
}

/// The schemas that the values name. `None` if the records need a run.
async fn schemas_of(access: &Access, topic: &str, found: &Found) -> Option<Schemas> {
    if found.records.len() > DIRECT_RECORDS_MAX {
        return None;
    }
    let mut schemas = Schemas::default();
    let mut room = DIRECT_SCHEMA_BYTES_MAX;
    for record in &found.records {
        let Record { value, headers, .. } = record.record();
        let Some(encoded) = Encoded::in_batch(Side::Value, value?, headers) else { continue };
        if schemas.get(&encoded, topic).is_err() {
            let request =
                SchemaRequest::Named { key: encoded.key(), subject: encoded.subject(topic) };
            let registered = Box::pin(access.request_schema(&request)).await.ok()?;
            room = room.checked_sub(registered.schema.text().len())?;
            schemas.add(&encoded, topic, registered);
        }
    }
    Some(schemas)
}

fn rows_of(
    lookup: &Lookup,
    arguments: &[Argument],
    found: &Found,
    schemas: &Schemas,
) -> Option<Vec<Row>> {
    let topic = TopicName::new(&lookup.topic);
    let sources: Vec<_> =
        found.records.iter().map(|it| TopicPartition::new(topic.clone(), it.partition)).collect();
    let records = found.records.iter().zip(&sources).map(|(found, source)| {
        let Record { key, value, headers, .. } = found.record();
        RawRecord { source, offset: found.offset, timestamp: found.timestamp, key, value, headers }
    });
    lookup.rows(arguments, &records.collect::<Vec<_>>(), schemas)
}

fn lines_of(rows: Vec<Row>, found: &Found) -> Vec<Line> {
    let records_read = Some(found.records.len() as u64);
    let summary = Summary { rows: rows.len() as u64, records_read, ..Summary::default() };
    rows.into_iter().map(Line::Row).chain([Line::Summary(summary)]).collect()
}
