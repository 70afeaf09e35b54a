//! `GET /topics/{topic}/partitions/{partition}/records?offset=17&limit=100&wait_ms=5000`: committed
//! records, from an offset on.
//!
//! ```text
//! {"records": [{"offset": 17, "timestamp": "…", "key": {"type": "JSON", "data": …}, "value": …,
//!               "headers": [{"name": …, "value": base64}]}],
//!  "next_offset": 18, "log_start_offset": 0, "high_watermark": 18}
//! ```
//!
//! Keys and values have the format of v3. Those with a schema are decoded, unless `raw=true`. At the end of
//! the log, the response waits for the next record, for up to `wait_ms`. Every node serves every partition.

use std::time::Duration;

use axum::extract::{Path, RawQuery};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use vltava_access::read::RecordsRead;
use vltava_access::schema_decoder::Decoder;
use vltava_base::tasks::spawn_blocking;
use vltava_client::StartOffset;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex};

use self::page::{PAGE_BYTES, Page, PageError};
use super::Api;
use super::error::RestError;
use crate::http::admission::Turn;

mod page;

/// Records in a response.
const LIMIT_MAX: usize = 10_000;
const LIMIT_DEFAULT: usize = 500;
const WAIT_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Query {
    from: StartOffset,
    limit: usize,
    wait: Duration,
    is_raw: bool,
}

/// Responds with the committed records of a partition, from the requested offset on.
pub(super) async fn records(
    api: Api,
    Path((topic, partition)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Result<Response, RestError> {
    let query = Query::read(query.as_deref().unwrap_or_default())?;
    let topic = api.topic(Operation::Read, &topic)?;
    let index = partition.parse().map(PartitionIndex).ok();
    let index = index.filter(|index| topic.partition(*index).is_some());
    let index = index.ok_or_else(RestError::partition_not_found)?;
    api.usage.admit(&api.access, QuotaKey::ConsumerByteRate).await?;
    let readable = api.access.topic(Operation::Read, topic.id).map_err(read_error)?;
    let found = tokio::select! {
        found = readable.read(index, query.from, query.wait) => found,
        // The client continues at another node.
        () = api.shutdown.requested() => readable.read(index, query.from, Duration::ZERO).await,
    };
    if found.as_ref().is_ok_and(|found| !found.batches.is_empty()) {
        api.usage.keep_turn(&api.access, Turn::Decode).await?;
    }
    // The permission may have been revoked while the client waited.
    api.topic(Operation::Read, &topic.name)?;
    let found = found.map_err(read_error)?;
    if found.is_out_of_range {
        return Err(out_of_range(&found));
    }
    let bytes = if found.batches.is_empty() { 0 } else { PAGE_BYTES };
    let reservation = api.reserve(bytes).await?;
    let schemas = api.access.schemas();
    let decoder =
        (!query.is_raw && schemas.exists()).then(|| Decoder::new(&topic.name, Vec::new()));
    let mut page = Page::new(found, query.limit, decoder, api.access.batch_memory());
    let mut inflated_bytes = 0;
    let written = loop {
        // It may wait for memory, so it must not hold a core. `Turn::Decode` limits these threads.
        let done = spawn_blocking(move || (page.write(), page)).await;
        let missing;
        (missing, page) = done.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic()));
        let bytes = std::mem::take(&mut page.inflated_bytes);
        api.usage.charge(QuotaKey::ConsumerByteRate, bytes);
        inflated_bytes += bytes;
        let missing = missing.map_err(|error| match error {
            PageError::TooLarge(_) => RestError::unprocessable(error.to_string()),
            PageError::Payload(error) => {
                tracing::warn!(topic = %topic.name, %index, %error, "cannot read records");
                read_error(ErrorCode::KafkaStorageError)
            }
        })?;
        let Some((missing, decoder)) = missing.zip(page.decoder.as_mut()) else {
            break page.finish();
        };
        schemas.supply(decoder, missing).await.map_err(RestError::of_schema)?;
    };
    // The last record may exceed the size of a page.
    let reservation = reservation.grow(written.len()).await.ok_or_else(RestError::busy)?;
    // In total, the larger of the two sizes is charged.
    api.usage.charge(QuotaKey::ConsumerByteRate, written.len().saturating_sub(inflated_bytes));
    Ok(([(header::CONTENT_TYPE, "application/json")], reservation.body(written)).into_response())
}

impl Query {
    fn read(text: &str) -> Result<Self, RestError> {
        let mut query = Self {
            from: StartOffset::Earliest,
            limit: LIMIT_DEFAULT,
            wait: Duration::ZERO,
            is_raw: false,
        };
        for part in text.split('&').filter(|part| !part.is_empty()) {
            let invalid =
                || RestError::new(StatusCode::BAD_REQUEST, format!("invalid parameter {part:?}"));
            let (name, value) = part.split_once('=').ok_or_else(invalid)?;
            let number = || value.parse::<u64>().map_err(|_| invalid());
            match (name, value) {
                ("offset", "earliest") => query.from = StartOffset::Earliest,
                ("offset", "latest") => query.from = StartOffset::Latest,
                ("offset", _) => {
                    let offset = i64::try_from(number()?).map_err(|_| invalid())?;
                    query.from = StartOffset::At(Offset(offset));
                }
                ("limit", _) => {
                    let limit = usize::try_from(number()?).map_err(|_| invalid())?;
                    query.limit = limit.clamp(1, LIMIT_MAX);
                }
                ("wait_ms", _) => query.wait = Duration::from_millis(number()?.min(WAIT_MS_MAX)),
                ("raw", _) => query.is_raw = value.parse().map_err(|_| invalid())?,
                _ => return Err(invalid()),
            }
        }
        Ok(query)
    }
}

fn out_of_range(found: &RecordsRead) -> RestError {
    let RecordsRead { from, log_start_offset, readable_end, .. } = found;
    if from < log_start_offset {
        let message =
            format!("offset {from} was deleted: the partition starts at {log_start_offset}");
        return RestError::new(StatusCode::GONE, message);
    }
    let message =
        format!("offset {from} is after the end {readable_end}: was the topic created again?");
    RestError::new(StatusCode::RANGE_NOT_SATISFIABLE, message)
}

fn read_error(code: ErrorCode) -> RestError {
    match code {
        ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower => {
            let code = 40_404;
            RestError { code, ..RestError::new(StatusCode::NOT_FOUND, "Leader not available.") }
        }
        ErrorCode::UnknownTopicId
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::TopicAuthorizationFailed => RestError::topic_not_found(),
        ErrorCode::KafkaStorageError => RestError::of_kafka(code, "cannot read the log"),
        code => RestError::of_kafka(code, &format!("cannot read the partition ({code})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_bounded() {
        let read = |text| Query::read(text).map_err(|error| error.code);
        let from = StartOffset::Earliest;
        let query = Query { from, limit: LIMIT_DEFAULT, wait: Duration::ZERO, is_raw: false };
        assert_eq!(read(""), Ok(query));
        let from = StartOffset::At(Offset(7));
        let most = Duration::from_millis(WAIT_MS_MAX);
        let query = Query { from, limit: LIMIT_MAX, wait: most, is_raw: true };
        assert_eq!(read("offset=7&limit=99999999&wait_ms=99999999&raw=true"), Ok(query));
        for invalid in ["offset", "offset=-1", "limit=x", "ofset=1", "offset=9223372036854775808"] {
            assert_eq!(read(invalid), Err(400), "{invalid}");
        }
    }
}
