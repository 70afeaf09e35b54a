//! Searches the partitions that this node leads, for a text in any field, a key or a header, the newest
//! records first.
//!
//! Each step searches the last `STEP_BYTES` of the partition whose unsearched part has the newest
//! records. A batch is searched as a whole, and only parsed if it contains the text, or records with a
//! schema. These are also searched as JSON, because their numbers and symbols are no texts in the log.
//! Searching a terabyte takes many short requests, and each response says how far back it reached. For a key,
//! the partitions where producers send it are searched first.
//! Records that are only in the object store are searched on request, because downloads cost money.
//!
//! Limits: [`BUDGET_MS_MAX`] and half a core per search, a few searches at a time; a step of the log and an
//! uncompressed batch in memory; [`MATCHES_MAX`] records, each truncated.

mod filter;
mod pattern;
mod view;

use std::collections::BinaryHeap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_base::resources::pause;
use vltava_coordinator::patterns::PatternError;
use vltava_metadata::ClusterVersion;
use vltava_metadata::image::{SCHEMAS_TOPIC, TopicKind};
use vltava_metadata::security::Operation;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::{hidden, open_transactions};
use vltava_node::peers::hello::Purpose;
use vltava_node::peers::request::PeerRequest;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{Offset, ProducerId, Timestamp};
use vltava_protocol::record::Records;
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::PageCache;

pub(crate) use self::filter::Filter;
pub use self::pattern::Pattern;
use self::view::time_of;
pub(crate) use self::view::{Decoding, NoRecord};
pub use self::view::{RecordView, SchemaView};
use crate::collect::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};

/// The longest duration of a search.
pub const BUDGET_MS_MAX: u64 = 10_000;
/// The most records in a response.
pub const MATCHES_MAX: usize = 500;
/// How much of a partition is read in one step.
const STEP_BYTES: u64 = 4 << 20;
/// How much of a step is in memory at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// How long a step may continue after the budget is used up. Highly compressed batches would take minutes.
pub const OVERRUN_MAX: Duration = Duration::from_secs(2);
/// How far timestamps in a partition may be out of order.
const DISORDER_MS: i64 = 5_000;

/// A search. All given conditions must match.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Search {
    /// A [`Pattern`] in the key, the value or a header.
    pub text: Option<String>,
    /// The whole key.
    pub key: Option<String>,
    /// The name of a header, or `name=value`.
    pub header: Option<String>,
    /// If empty, all topics except the internal ones and that of the schemas.
    pub topics: Vec<String>,
    /// The range of timestamps, inclusive.
    pub from_ms: Option<i64>,
    pub to_ms: Option<i64>,
    pub limit: usize,
    pub budget_ms: u64,
    /// The most bytes of a value that are shown.
    pub value_bytes: usize,
    /// Whether it downloads the records that are only in the object store.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub includes_remote: Since<6, bool>,
}

/// The result of a search, the newest records first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SearchResult {
    pub matches: Vec<RecordView>,
    pub scanned_records: u64,
    /// Uncompressed.
    pub scanned_bytes: u64,
    pub took_us: u64,
    /// Everything newer than this was searched. To continue, use it as `to`.
    pub reached_ms: Option<i64>,
    pub ended: Ended,
    /// Partitions that were not searched, because they have no leader that responds.
    pub leaderless: u64,
    /// Whether records were searched only as bytes, because the registry did not respond.
    pub lacks_schemas: bool,
    /// Whether records were not searched, because they are damaged or cannot be read.
    pub has_damage: bool,
    /// Present if records were not searched, because they are only in the object store.
    #[serde(default, skip_serializing_if = "Since::is_absent")]
    pub skips_remote: Since<6, bool>,
}

/// Why a search ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ended {
    /// Everything was searched.
    #[default]
    All,
    /// There may be older matches.
    Limit,
    /// The time limit was reached.
    Time,
    /// Matching the text has reached its limit. The result is incomplete, and is not returned to the user.
    TooCostly,
}

/// The part of a partition that was not searched yet.
struct SearchCursor {
    partition: Arc<Partition>,
    view: ReadView,
    /// The producers with an open transaction, and the offsets of its first records.
    open: Vec<(ProducerId, Offset)>,
    start: Offset,
    /// The end of that part.
    end: Offset,
    newest_ms: i64,
}

impl Ord for SearchCursor {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let key = |cursor: &Self| (cursor.newest_ms, cursor.partition.replica_id());
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for SearchCursor {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SearchCursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SearchCursor {}

/// A search in progress.
struct Searcher<'a> {
    search: &'a Search,
    filter: Filter<'a>,
    from_ms: i64,
    to_ms: i64,
    /// When an unfinished step is abandoned.
    abort_at: Instant,
    inflated: Vec<u8>,
    decoding: Decoding,
    found: SearchResult,
}

impl Search {
    fn budget(&self) -> Duration {
        Duration::from_millis(self.budget_ms.min(BUDGET_MS_MAX))
    }
}

impl PeerRequest for Search {
    const API: u8 = 21;
    const PURPOSE: Purpose = Purpose::Reads;
    type Response = SearchResult;

    fn timeout(&self) -> Duration {
        QUERY_TIMEOUT + self.budget()
    }
}

impl ClusterQuery for Search {
    const IS_SEARCH: bool = true;

    fn run(&self, collector: &Collector, cancellation: &Cancellation) -> SearchResult {
        search(collector.access(), self, cancellation)
    }
}

/// Searches the partitions that this node leads. Reads files, and sleeps as long as it works, so it must run
/// on a thread that may block.
fn search(access: &Access, search: &Search, cancellation: &Cancellation) -> SearchResult {
    let started = Instant::now();
    let budget = search.budget();
    let limit = search.limit.clamp(1, MATCHES_MAX);
    // The node that started the search has validated the text.
    let Ok(mut searcher) = Searcher::new(search) else { return SearchResult::default() };
    searcher.decoding = Decoding::new(access);
    let is_likely = |cursor: &SearchCursor| {
        search.key.as_ref().is_some_and(|key| is_partition_of_key(access, cursor, key))
    };
    let (mut likely, mut cursors): (BinaryHeap<_>, BinaryHeap<_>) =
        searcher.cursors(access).into_iter().partition(is_likely);
    if !likely.is_empty() {
        searcher.search_backwards(access, &mut likely, limit, started + budget / 2, cancellation);
        cursors.append(&mut likely);
    }
    searcher.search_backwards(access, &mut cursors, limit, started + budget, cancellation);
    searcher.finish(limit, started)
}

/// Whether producers of Java or librdkafka send records with this key to this partition.
fn is_partition_of_key(access: &Access, cursor: &SearchCursor, key: &str) -> bool {
    let tp = cursor.partition.tp();
    let metadata = access.metadata();
    let topic = metadata.topic(Operation::Read, tp.topic.as_str());
    let partitions = topic.map_or(1, |topic| topic.partitions.len().max(1));
    let of_librdkafka = crc32fast::hash(key.as_bytes()) as usize % partitions;
    tp.partition == partition_of_key(key.as_bytes(), partitions as i32)
        || tp.partition.0 as usize == of_librdkafka
}

impl<'a> Searcher<'a> {
    fn new(search: &'a Search) -> Result<Self, PatternError> {
        let Search { text, key, header, .. } = search;
        Ok(Self {
            search,
            filter: Filter::new(text.as_deref(), key.as_deref(), header.as_deref())?,
            from_ms: search.from_ms.unwrap_or(i64::MIN),
            to_ms: search.to_ms.unwrap_or(i64::MAX),
            abort_at: Instant::now() + search.budget() + OVERRUN_MAX,
            inflated: Vec::new(),
            decoding: Decoding::default(),
            found: SearchResult::default(),
        })
    }

    /// Searches backwards until everything was searched, there are enough matches, the time is over, or the
    /// search is cancelled.
    fn search_backwards(
        &mut self,
        access: &Access,
        cursors: &mut BinaryHeap<SearchCursor>,
        limit: usize,
        deadline: Instant,
        cancellation: &Cancellation,
    ) {
        self.found.ended = Ended::All;
        self.found.reached_ms = None;
        while !self.filter.is_too_costly()
            && let Some(mut cursor) = cursors.pop()
        {
            if cursor.newest_ms < self.from_ms {
                return;
            }
            if self.has_newest(limit, cursor.newest_ms) {
                self.found.ended = Ended::Limit;
            } else if Instant::now() >= deadline || cancellation.is_cancelled() {
                self.found.ended = Ended::Time;
            }
            if self.found.ended != Ended::All {
                self.found.reached_ms = Some(cursor.newest_ms);
                cursors.push(cursor);
                return;
            }
            let started = Instant::now();
            if self.step(access, &mut cursor, cancellation) {
                cursors.push(cursor);
            }
            pause(started, deadline);
        }
    }

    /// The partitions that are led here and may contain matches.
    fn cursors(&mut self, access: &Access) -> BinaryHeap<SearchCursor> {
        let search = self.search;
        let wanted = |partition: &Arc<Partition>| {
            let topic = partition.tp().topic.as_str();
            let is_selected = match &search.topics[..] {
                [] => topic != SCHEMAS_TOPIC && !TopicKind::of(topic).is_internal(),
                topics => topics.iter().any(|selected| selected == topic),
            };
            is_selected && partition.leadership().is_leader
        };
        let partitions = access.local(Operation::Read).into_iter().filter(wanted);
        // `local` only lists. The check is what the audit log counts.
        let may_read = |it: &Arc<Partition>| access.topic(Operation::Read, it.topic_id()).is_ok();
        partitions.filter(may_read).filter_map(|partition| self.cursor(partition)).collect()
    }

    fn cursor(&mut self, partition: Arc<Partition>) -> Option<SearchCursor> {
        let mut view = partition.view();
        if self.search.includes_remote.get() != Some(&true) {
            let first = view
                .remote
                .iter_from(view.log_start_offset)
                .find(|it| it.max_timestamp.0 >= self.from_ms);
            if first
                .is_some_and(|it| it.base_offset.max(view.log_start_offset) < view.local_start())
            {
                // Remote records exist only from this version on.
                self.found.skips_remote = Since::new(ClusterVersion::V6, true);
            }
            view = view.local();
        }
        let newest_ms = view
            .pieces_of_both_tiers(view.log_start_offset)
            .map(|piece| piece.max_timestamp.0)
            .max()?;
        if newest_ms < self.from_ms {
            return None;
        }
        // If a lookup fails, the range stays wider, and the scan reports what it cannot read.
        let first_at = |ms: i64| view.offset_for_timestamp(Timestamp(ms));
        let start = match (self.from_ms > 0).then(|| first_at(self.from_ms)) {
            Some(Ok(first)) => first?.0,
            Some(Err(ReadError::Remote { offset })) => offset.max(view.log_start_offset),
            _ => view.log_start_offset,
        };
        let end_ms = self.to_ms.saturating_add(DISORDER_MS);
        let end = match (newest_ms > end_ms).then(|| first_at(end_ms)) {
            Some(Ok(Some((offset, ..)))) => Some(offset),
            Some(Err(ReadError::Remote { offset })) => {
                view.remote.find(offset).map(|it| it.end_offset)
            }
            _ => None,
        };
        let end = end.unwrap_or(view.high_watermark);
        let newest_ms = newest_ms.min(self.to_ms);
        let open = open_transactions(&partition, &view);
        (start < end).then_some(SearchCursor { partition, view, open, start, end, newest_ms })
    }

    /// Searches the next step. Returns whether the partition has more to search. An abandoned step does not
    /// move the cursor.
    fn step(
        &mut self,
        access: &Access,
        cursor: &mut SearchCursor,
        cancellation: &Cancellation,
    ) -> bool {
        let Some(step) = cursor.view.step_back(cursor.end, STEP_BYTES) else { return false };
        let from = step.from.max(cursor.start);
        self.found.has_damage |= cursor.view.is_damaged;
        let partition = &cursor.partition;
        let mut next = from;
        while next < cursor.end {
            let read = access.read_tiers_blocking(partition, &cursor.view, self.abort_at, |view| {
                view.chunk(next..cursor.end, CHUNK_BYTES, PageCache::Bypass)
            });
            let batches = match read.inspect_err(|error| partition.on_read_error(error)) {
                Ok(chunk) if chunk.end().is_some() => chunk.batches(),
                // The time has ended during a download.
                Err(ReadError::Remote { .. }) => return true,
                // The records were deleted during the search. After a local deletion, the read is repeated.
                Err(ReadError::OffsetOutOfRange { .. }) => return false,
                Err(ReadError::Io(error)) if error.kind() == ErrorKind::NotFound => return false,
                _ => {
                    self.found.has_damage = true;
                    return false;
                }
            };
            for batch in batches {
                next = batch.header.end_offset();
                if !batch.header.attributes.is_control() {
                    let transaction = hidden(&batch, &cursor.open);
                    self.search_batch(cursor, from, &batch.header, &batch.bytes, transaction);
                }
                if cancellation.is_cancelled()
                    || Instant::now() >= self.abort_at
                    || self.filter.is_too_costly()
                {
                    return true;
                }
            }
        }
        cursor.end = from;
        cursor.newest_ms = cursor.newest_ms.min(step.max_timestamp_before.0);
        from > cursor.start
    }

    fn search_batch(
        &mut self,
        cursor: &SearchCursor,
        from: Offset,
        header: &BatchHeader,
        batch: &[u8],
        transaction: Option<&'static str>,
    ) {
        if header.max_timestamp.0 < self.from_ms || header.base_timestamp.0 > self.to_ms {
            return;
        }
        let mut inflated = std::mem::take(&mut self.inflated);
        if let Ok(payload) = self.decoding.memory.payload(header, batch, &mut inflated) {
            self.found.scanned_records += u64::from(header.record_count.unsigned_abs());
            self.found.scanned_bytes += payload.len() as u64;
            if self.filter.may_match(header, &payload, &self.decoding) {
                self.search_records(cursor, from, header, &payload, transaction);
            }
        } else {
            self.found.has_damage = true;
        }
        self.inflated = inflated;
    }

    fn search_records(
        &mut self,
        cursor: &SearchCursor,
        from: Offset,
        header: &BatchHeader,
        payload: &[u8],
        transaction: Option<&'static str>,
    ) {
        let mut decoding = std::mem::take(&mut self.decoding);
        let mut json = Default::default();
        for record in Records::new(payload, header.record_count).flatten() {
            let offset = header.offset_of(record.offset_delta);
            let time_ms = time_of(header, &record);
            let is_in_step = (from..cursor.end).contains(&offset);
            let is_in_time = (self.from_ms..=self.to_ms).contains(&time_ms);
            if !is_in_step || !is_in_time {
                continue;
            }
            // Decoding one batch can take long.
            if decoding.has_begun() && Instant::now() >= self.abort_at {
                break;
            }
            let topic = &cursor.partition.tp().topic;
            if !self.filter.matches(topic, &record, &mut decoding, &mut json) {
                continue;
            }
            let shown = decoding.view(&cursor.partition, header, &record, |value| {
                self.filter.excerpt(value, self.search.value_bytes)
            });
            let transaction = transaction.map(str::to_owned);
            self.found.matches.push(RecordView { transaction, ..shown });
            if self.found.matches.len() >= 2 * MATCHES_MAX {
                self.found.keep_newest(MATCHES_MAX);
            }
        }
        self.decoding = decoding;
    }

    /// Whether there are so many matches that no older record can be among the newest.
    fn has_newest(&mut self, limit: usize, before_ms: i64) -> bool {
        if self.found.matches.len() < limit {
            return false;
        }
        self.found.keep_newest(MATCHES_MAX);
        self.found.matches[limit - 1].time_ms >= before_ms
    }

    fn finish(mut self, limit: usize, started: Instant) -> SearchResult {
        if self.found.matches.len() > limit {
            self.found.ended = self.found.ended.max(Ended::Limit);
        }
        if self.filter.is_too_costly() {
            self.found.ended = Ended::TooCostly;
        }
        self.found.lacks_schemas = self.decoding.is_unavailable;
        self.found.keep_newest(limit);
        self.found.took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.found
    }
}

impl SearchResult {
    fn keep_newest(&mut self, limit: usize) {
        self.matches.sort_unstable_by(|a, b| {
            (b.time_ms, &a.topic, a.partition, a.offset).cmp(&(
                a.time_ms,
                &b.topic,
                b.partition,
                b.offset,
            ))
        });
        self.matches.truncate(limit);
    }

    /// Combines the results of several nodes.
    pub fn merge(parts: Vec<Self>, limit: usize) -> Self {
        let mut all = Self::default();
        for part in parts {
            all.matches.extend(part.matches);
            all.scanned_records += part.scanned_records;
            all.scanned_bytes += part.scanned_bytes;
            all.took_us = all.took_us.max(part.took_us);
            // All nodes have searched only what is newer.
            all.reached_ms = all.reached_ms.max(part.reached_ms);
            all.ended = all.ended.max(part.ended);
            all.lacks_schemas |= part.lacks_schemas;
            all.has_damage |= part.has_damage;
            if !part.skips_remote.is_absent() {
                all.skips_remote = part.skips_remote;
            }
        }
        if all.matches.len() > limit {
            all.ended = all.ended.max(Ended::Limit);
        }
        all.keep_newest(limit);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_ends_when_its_expression_is_too_costly() {
        let letters: String = ('A'..='Z').chain('a'..='z').chain('à'..='ÿ').collect();
        let search = Search { text: Some(format!("/1[01]{{20}}{letters}/")), ..Search::default() };
        let searcher = Searcher::new(&search).unwrap();
        let value: Vec<u8> = (0..5_000).flat_map(|it| format!("{it:b}").into_bytes()).collect();
        assert_eq!(searcher.filter.excerpt(&value, 1), b"0");
        assert_eq!(searcher.finish(1, Instant::now()).ended, Ended::TooCostly);
    }

    #[test]
    fn merge_keeps_the_newest_matches_of_all_nodes() {
        let record = |time_ms| RecordView { time_ms, ..RecordView::default() };
        let part = |times: &[i64], ended, reached_ms| SearchResult {
            matches: times.iter().copied().map(record).collect(),
            scanned_records: 10,
            ended,
            reached_ms,
            ..SearchResult::default()
        };
        let parts = [part(&[9, 5], Ended::Time, Some(4)), part(&[8, 7, 1], Ended::All, None)];
        let all = SearchResult::merge(parts.to_vec(), 4);
        assert_eq!(all.matches.iter().map(|it| it.time_ms).collect::<Vec<_>>(), [9, 8, 7, 5]);
        assert_eq!((all.ended, all.reached_ms, all.scanned_records), (Ended::Time, Some(4), 20));
        let all = SearchResult::merge(vec![part(&[3, 2], Ended::All, None)], 1);
        assert_eq!((all.matches.len(), all.ended), (1, Ended::Limit));
    }
}
