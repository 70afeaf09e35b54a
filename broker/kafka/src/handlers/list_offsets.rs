//! `ListOffsets` (key 2), versions 1-11: offsets by time.
//!
//! | timestamp | from version | offset |
//! | --- | --- | --- |
//! | −1 | 1 | the end of the readable log: the high watermark or the last stable offset |
//! | −2 | 1 | the log start |
//! | −3 | 7 | the record with the greatest timestamp |
//! | −4 | 8 | the first one on this replica's disk (KIP-405) |
//! | −5 | 9 | the last one in the store, or −1 (KIP-1005) |
//! | −6 | 11 | the first readable one of a tiered topic that is not uploaded, or −1 (KIP-1023) |
//!
//! Any other negative timestamp, or one that the version does not support, is `UNSUPPORTED_VERSION`. A
//! partition that is requested twice is `INVALID_REQUEST`.
//!
//! A new leader does not know the high watermark until it has committed an entry of its own epoch. It waits
//! briefly for that commit, which takes one disk write after a topic is created. Then the error is
//! `OFFSET_NOT_AVAILABLE`, or `LEADER_NOT_AVAILABLE` before version 5.
//!
//! With the replica id −2, which is for debugging, every replica responds, and up to the end of its own log.
//!
//! Searches by timestamp may read cold segments and decompress a batch, so they run on the blocking pool.
//! Only they need downloads. A partition whose download fails gets `KAFKA_STORAGE_ERROR`, and one whose
//! download takes too long gets `REQUEST_TIMED_OUT` (KIP-1075).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};
use tracing::warn;
use vltava_metadata::security::Operation;
use vltava_node::partition::{Partition, Waiter};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp};
use vltava_protocol::messages::list_offsets_request::ListOffsetsPartition;
use vltava_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use vltava_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use vltava_protocol::record::BatchHeader;
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;

use super::blocking;
use super::downloads::Downloads;
use crate::context::RequestContext;

/// Key and versions. Version 11 has the same body as version 10.
pub const API: Api = Api::new(ApiKey::ListOffsets, 1..=11);

const READ_COMMITTED: i8 = 1;
/// The replica id of a tool that inspects a replica (`ListOffsetsRequest.DEBUGGING_REPLICA_ID`).
const DEBUGGING_REPLICA_ID: i32 = -2;
/// How long a new leader waits for the first commit of its epoch before it returns an error. Clients retry
/// after about the same time.
const CONFIRM_MS_MAX: u64 = 500;
/// The timeout of a request without one. It is Kafka's default for `remote.list.offsets.request.timeout.ms`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// What to look up in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    Latest,
    Earliest,
    MaxTimestamp,
    EarliestLocal,
    LatestTiered,
    EarliestPendingUpload,
    At(Timestamp),
}

/// How much of the log a request sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Up to the leader's last stable offset.
    Stable,
    /// Up to the leader's high watermark.
    Committed,
    /// All that this replica has, whether it leads or not.
    Local,
}

/// An offset with its timestamp (or −1) and its leader epoch.
type ListedOffset = (Offset, Timestamp, LeaderEpoch);

const NO_OFFSET: ListedOffset = (Offset::NONE, Timestamp::NONE, LeaderEpoch::NONE);

/// Why a search has no result.
#[derive(Clone, Copy, Debug)]
enum SearchError {
    /// It needs the remote segment with this offset.
    Remote(Offset),
    Failed(ErrorCode),
}

/// A lookup whose partition exists.
struct Question {
    partition: Arc<Partition>,
    wanted: Wanted,
    believed: LeaderEpoch,
}

/// A lookup that this leader may respond to, with the view of the log to search.
struct Search {
    partition: Arc<Partition>,
    view: ReadView,
    wanted: Wanted,
    /// Results at or after this offset are hidden.
    limit: Offset,
    /// Whether `limit` is up to date. A new leader does not know it yet.
    is_limit_known: bool,
    epoch: LeaderEpoch,
}

pub async fn handle(cx: &RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut times_named: HashMap<(&str, i32), usize> = HashMap::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            *times_named.entry((&topic.name, asked.partition_index)).or_default() += 1;
        }
    }
    let scope = match (request.replica_id.0, request.isolation_level) {
        (DEBUGGING_REPLICA_ID, _) => Scope::Local,
        (_, READ_COMMITTED) => Scope::Stable,
        _ => Scope::Committed,
    };
    let mut questions = Vec::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            let name: &str = &topic.name;
            questions.push(if times_named[&(name, asked.partition_index)] > 1 {
                Err(ErrorCode::InvalidRequest)
            } else {
                find(cx, &topic.name, asked)
            });
        }
    }
    wait_for_confirmation(&questions).await;
    let deadline = cx.begun + download_wait(cx, request.timeout_ms);
    let results = search_all(cx, &questions, scope, deadline).await;
    let mut results = results.into_iter();
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|asked| {
            let result = results.next().expect("a result for each partition");
            respond(cx, asked, result)
        });
        ListOffsetsTopicResponse::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name.clone())
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

fn respond(
    cx: &RequestContext,
    asked: &ListOffsetsPartition,
    result: Result<ListedOffset, ErrorCode>,
) -> ListOffsetsPartitionResponse {
    let code = match result {
        Err(ErrorCode::OffsetNotAvailable) if cx.api_version < 5 => ErrorCode::LeaderNotAvailable,
        Err(code) => code,
        Ok(_) => ErrorCode::None,
    };
    cx.count(code);
    let (offset, timestamp, epoch) = result.unwrap_or(NO_OFFSET);
    let response = ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_error_code(code.code())
        .with_timestamp(timestamp.0)
        .with_offset(offset.0);
    if cx.api_version >= 4 { response.with_leader_epoch(epoch.0) } else { response }
}

/// The meaning of a timestamp in a version.
fn wanted(timestamp: i64, version: i16) -> Result<Wanted, ErrorCode> {
    let (wanted, from) = match timestamp {
        -1 => (Wanted::Latest, 1),
        -2 => (Wanted::Earliest, 1),
        -3 => (Wanted::MaxTimestamp, 7),
        -4 => (Wanted::EarliestLocal, 8),
        -5 => (Wanted::LatestTiered, 9),
        -6 => (Wanted::EarliestPendingUpload, 11),
        0.. => (Wanted::At(Timestamp(timestamp)), 1),
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version >= from { Ok(wanted) } else { Err(ErrorCode::UnsupportedVersion) }
}

fn find(
    cx: &RequestContext,
    topic: &str,
    asked: &ListOffsetsPartition,
) -> Result<Question, ErrorCode> {
    let topic = cx.topic(Operation::Describe, topic)?;
    let wanted = wanted(asked.timestamp, cx.api_version)?;
    let partition = topic.partition(PartitionIndex(asked.partition_index))?;
    let believed = if cx.api_version >= 4 { asked.current_leader_epoch } else { -1 };
    Ok(Question { partition, wanted, believed: LeaderEpoch(believed) })
}

/// Waits until all leaders are confirmed, for a bounded time.
async fn wait_for_confirmation(questions: &[Result<Question, ErrorCode>]) {
    let is_new = |question: &Question| {
        let leadership = question.partition.leadership();
        leadership.is_leader && !leadership.confirmed
    };
    if !questions.iter().flatten().any(is_new) {
        return;
    }
    let waiter = Waiter::new();
    for question in questions.iter().flatten() {
        question.partition.watch(&waiter);
    }
    let confirmed = async {
        while questions.iter().flatten().any(is_new) {
            waiter.notified().await;
        }
    };
    // After a timeout, the partitions that are still unconfirmed return an error.
    let _ = timeout(Duration::from_millis(CONFIRM_MS_MAX), confirmed).await;
}

impl Question {
    fn prepare(&self, scope: Scope) -> Result<Search, ErrorCode> {
        let leadership = self.partition.leadership();
        match leadership.check(self.believed) {
            Err(ErrorCode::NotLeaderOrFollower) if scope == Scope::Local => {}
            checked => checked?,
        }
        let view = self.partition.view();
        let limit = match scope {
            Scope::Stable => view.last_stable_offset,
            Scope::Committed => view.high_watermark,
            Scope::Local => view.log_end_offset,
        };
        let is_limit_known = leadership.confirmed || scope == Scope::Local;
        let partition = Arc::clone(&self.partition);
        Ok(Search {
            partition,
            view,
            wanted: self.wanted,
            limit,
            is_limit_known,
            epoch: leadership.epoch,
        })
    }
}

/// How long a request may wait for downloads. Clients give up at their timeout, so the response is sent
/// earlier: they then keep the offsets that were found, and retry only the other partitions.
fn download_wait(cx: &RequestContext, timeout_ms: i32) -> Duration {
    let requested = u64::try_from(timeout_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
    if cx.is_long {
        Duration::ZERO
    } else {
        cx.wait_max(requested.unwrap_or(DEFAULT_TIMEOUT) * 9 / 10)
    }
}

/// Searches all partitions. Repeats the search in each one that needs a download as soon as that ends,
/// because the cache may be too small for all of them.
async fn search_all(
    cx: &RequestContext,
    questions: &[Result<Question, ErrorCode>],
    scope: Scope,
    deadline: Instant,
) -> Vec<Result<ListedOffset, ErrorCode>> {
    let mut results = vec![Err(ErrorCode::RequestTimedOut); questions.len()];
    let mut ready = Vec::new();
    let mut waiting = Vec::new();
    for (at, question) in questions.iter().enumerate() {
        match question {
            Ok(question) => ready.push((at, question)),
            Err(code) => results[at] = Err(*code),
        }
    }
    let downloads = Downloads::default();
    loop {
        let searches = ready.iter().map(|(_, question)| question.prepare(scope)).collect();
        let found = run(cx, searches).await;
        for ((at, question), found) in ready.into_iter().zip(found) {
            match found {
                Ok(found) => results[at] = Ok(found),
                Err(SearchError::Failed(code)) => results[at] = Err(code),
                Err(SearchError::Remote(offset)) => {
                    downloads.start(cx, &question.partition, offset);
                    if downloads.is_running(&question.partition) {
                        waiting.push((at, question));
                    } else if let Some(code) = downloads.error(&question.partition) {
                        results[at] = Err(code);
                    }
                }
            }
        }
        if waiting.is_empty() {
            return results;
        }
        let _charged = cx.charge_entries(questions.len());
        tokio::select! {
            () = downloads.any_ended() => {}
            () = sleep_until(deadline) => return results,
            () = cx.client.ended() => return results,
            () = cx.shutdown.requested() => return results,
        }
        ready = waiting.extract_if(.., |(_, it)| !downloads.is_running(&it.partition)).collect();
    }
}

/// Runs the searches at once if none needs the disk, otherwise all of them on the blocking pool.
async fn run(
    cx: &RequestContext,
    searches: Vec<Result<Search, ErrorCode>>,
) -> Vec<Result<ListedOffset, SearchError>> {
    let needs_disk = searches.iter().flatten().any(Search::needs_disk);
    let inflates = searches.iter().flatten().any(Search::inflates);
    let run_all = move || {
        let execute =
            |search: Result<Search, ErrorCode>| search.map_err(SearchError::Failed)?.execute();
        searches.into_iter().map(execute).collect()
    };
    if inflates {
        cx.compute(run_all).await
    } else if needs_disk {
        blocking(run_all).await
    } else {
        run_all()
    }
}

impl Search {
    fn needs_disk(&self) -> bool {
        self.wanted != Wanted::Latest
    }

    /// Whether the search may have to decompress a batch.
    fn inflates(&self) -> bool {
        matches!(self.wanted, Wanted::MaxTimestamp | Wanted::At(_))
    }

    fn execute(&self) -> Result<ListedOffset, SearchError> {
        let view = &self.view;
        let offset = match self.wanted {
            Wanted::Latest if !self.is_limit_known => {
                return Err(SearchError::Failed(ErrorCode::OffsetNotAvailable));
            }
            Wanted::Latest => return Ok((self.limit, Timestamp::NONE, self.epoch)),
            Wanted::MaxTimestamp => return self.visible(view.max_timestamp()),
            Wanted::At(timestamp) => return self.visible(view.offset_for_timestamp(timestamp)),
            Wanted::Earliest => Some(view.log_start_offset),
            Wanted::EarliestLocal => Some(view.local_start()),
            Wanted::LatestTiered => view.remote.end().map(Offset::previous),
            Wanted::EarliestPendingUpload => {
                let is_tiered = self.partition.config().remote_storage_enable;
                if is_tiered && view.upload_start() >= self.limit {
                    return self.visible(Ok(None));
                }
                is_tiered.then(|| view.upload_start())
            }
        };
        let Some(offset) = offset else { return Ok(NO_OFFSET) };
        let epoch = self.epoch_of(offset).map_err(|error| self.failed(&error))?;
        Ok((offset, Timestamp::NONE, epoch))
    }

    /// The epoch of the batch at an offset, without a download; at the end of the log, the leader's epoch.
    fn epoch_of(&self, offset: Offset) -> Result<LeaderEpoch, ReadError> {
        if offset < self.view.local_start() {
            return Ok(self.view.epoch_of(offset).unwrap_or(LeaderEpoch::NONE));
        }
        let first = self.view.read(offset, self.view.high_watermark, 0, true)?;
        Ok(match first.first() {
            Some(slice) => BatchHeader::parse(&slice.bytes()?)
                .map_or(LeaderEpoch::NONE, |header| header.leader_epoch),
            None => self.epoch,
        })
    }

    /// Hides offsets that a consumer may not read yet. An unconfirmed leader cannot determine whether there
    /// are any, so it returns an error.
    fn visible(
        &self,
        found: Result<Option<ListedOffset>, ReadError>,
    ) -> Result<ListedOffset, SearchError> {
        match found {
            Ok(Some(found)) if found.0 < self.limit => Ok(found),
            Ok(_) if !self.is_limit_known => {
                Err(SearchError::Failed(ErrorCode::OffsetNotAvailable))
            }
            Ok(_) => Ok(NO_OFFSET),
            Err(ReadError::Remote { offset }) => Err(SearchError::Remote(offset)),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Clients retry forever, so only a repair lets them continue after damage.
    fn failed(&self, error: &ReadError) -> SearchError {
        warn!(partition = %self.partition.tp(), %error, "cannot list offsets");
        self.partition.on_read_error(error);
        SearchError::Failed(ErrorCode::KafkaStorageError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_timestamps_depend_on_the_version() {
        let unsupported = Err(ErrorCode::UnsupportedVersion);
        for (timestamp, version, expected) in [
            (-1, 1, Ok(Wanted::Latest)),
            (-2, 1, Ok(Wanted::Earliest)),
            (-3, 6, unsupported),
            (-3, 7, Ok(Wanted::MaxTimestamp)),
            (-4, 7, unsupported),
            (-4, 8, Ok(Wanted::EarliestLocal)),
            (-5, 8, unsupported),
            (-5, 9, Ok(Wanted::LatestTiered)),
            (-6, 10, unsupported),
            (-6, 11, Ok(Wanted::EarliestPendingUpload)),
            (-7, 11, unsupported),
            (i64::MIN, 11, unsupported),
            (0, 1, Ok(Wanted::At(Timestamp(0)))),
            (i64::MAX, 1, Ok(Wanted::At(Timestamp(i64::MAX)))),
        ] {
            assert_eq!(wanted(timestamp, version), expected, "{timestamp} v{version}");
        }
    }
}
