//! The records of a topic: pages in both directions, following the newest ones, and writing one.
//!
//! A page lies between two cursors, and the next one begins at either of them. To follow, the browser asks
//! again and again for the last records after its cursor; `gaps` lists what it does not get. The broker keeps
//! no state between requests, and checks the permissions for each. Reading counts against the quotas of a
//! search.

use std::ops::Range;
use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::browse::{
    Browse, Cursor, PARTITIONS_MAX, Page, Position, Reading, ask_leaders,
};
use vltava_monitor::search::Pattern;

use self::produce::ProduceRecord;
use super::change;
use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::quota::{SearchCharge, charged};
use crate::http::routing::get;

mod produce;

/// Records of a page, by default and at most.
const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 200;
/// The most bytes of a value in a list, and of a single record.
const LISTED_BYTES_MAX: usize = 300;
const SINGLE_BYTES_MAX: usize = 256 << 10;
const READ_DENIED: &str = "You are not authorized to read the records of this topic.";

/// The parameters of a page. With none of `oldest`, `offset`, `time`, `older`, `newer` and `follow`, it has
/// the newest records.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PageParams {
    /// `3` or `1000-1999`. By default, the first [`PARTITIONS_MAX`].
    partition: Option<String>,
    oldest: bool,
    offset: Option<String>,
    /// Milliseconds since the Unix epoch.
    time: Option<String>,
    /// A cursor, for the [`Reading`] of that name.
    older: Option<String>,
    newer: Option<String>,
    follow: Option<String>,
    /// As in a search.
    text: Option<String>,
    key: Option<String>,
    header: Option<String>,
    /// Hides the records of aborted transactions, and ends at the first open one.
    committed: bool,
    limit: Option<usize>,
}

#[derive(Serialize)]
struct PageResponse {
    #[serde(flatten)]
    page: Page,
    /// The partitions that the page is about: `{start, end}`.
    partitions: Range<i32>,
}

/// What the page needs for its controls.
#[derive(Serialize)]
struct Abilities {
    partition_count: usize,
    partitions_max: usize,
    /// Why the user cannot read records, or cannot write them.
    #[serde(rename = "read_refusal")]
    read_rejection: Option<&'static str>,
    #[serde(rename = "write_refusal")]
    write_rejection: Option<&'static str>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/topics/{name}/records", get(records))
        .route("/topics/{name}/records/abilities", get(abilities))
        .route("/topics/{name}/records/{partition}/{offset}", get(record))
        .route("/changes/produce-record", change::route::<ProduceRecord>())
}

async fn abilities(
    cx: RequestContext,
    Path(name): Path<String>,
) -> Result<Json<Abilities>, ApiError> {
    let metadata = cx.access().metadata();
    let topic = metadata.topic(Operation::Describe, name.as_str());
    let topic = topic.map_err(|_| ApiError::missing("topic", &name))?;
    let read_rejection = match cx.check_records() {
        Err(ApiError::Forbidden(reason)) => Some(reason),
        _ => (!cx.may_read(&name)).then_some(READ_DENIED),
    };
    let write_rejection = if topic.kind() != TopicKind::Data {
        Some(produce::INTERNAL)
    } else if cx.access().metadata().view_owning(&name).is_some() {
        Some("Only its materialized view can write to this topic.")
    } else if cx.may_change(Operation::Write, Resource::Topic(name.as_str().into())) {
        None
    } else {
        Some("You are not authorized to write to this topic.")
    };
    let partition_count = topic.partitions.len();
    Ok(Json(Abilities {
        partition_count,
        partitions_max: PARTITIONS_MAX,
        read_rejection,
        write_rejection,
    }))
}

/// Fails unless the user may see the records of this topic now.
fn readable(cx: &RequestContext, name: &str) -> Result<Arc<TopicImage>, ApiError> {
    cx.check_records()?;
    let topic = cx.access().topic(Operation::Read, name);
    let topic = topic.map_err(|_| ApiError::Forbidden(READ_DENIED))?;
    topic.image().map_err(|_| ApiError::missing("topic", name))
}

async fn records(
    cx: RequestContext,
    Path(name): Path<String>,
    Query(params): Query<PageParams>,
) -> Result<Response, ApiError> {
    let topic = readable(&cx, &name)?;
    let partitions = params.partitions(topic.partitions.len())?;
    let query = params.query(&topic, partitions.clone())?;
    let quota = cx.admit_reading().await?;
    if let Some(text) = &query.text
        && let Err(error) = Pattern::check(cx.access(), text.clone()).await
    {
        let error = format!("This regular expression is not valid: {error}.");
        return Err(ApiError::field("text", error));
    }
    let page = read(&cx, &topic, &query, SearchCharge::start(&quota, nodes(&cx))).await?;
    Ok(charged(&quota, Json(PageResponse { page, partitions }).into_response()))
}

/// One record, with more of its value.
async fn record(
    cx: RequestContext,
    Path((name, partition, offset)): Path<(String, String, String)>,
) -> Result<Response, ApiError> {
    let topic = readable(&cx, &name)?;
    let wanted = number("offset", &offset)?;
    let (partition, offset) = (Some(partition), Some(offset));
    let params = PageParams { partition, offset, limit: Some(1), ..PageParams::default() };
    let partitions = params.partitions(topic.partitions.len())?;
    if partitions.len() > 1 {
        return Err(ApiError::field("partition", "A record is in one partition."));
    }
    let query = Browse { value_bytes: SINGLE_BYTES_MAX, ..params.query(&topic, partitions)? };
    let quota = cx.admit_reading().await?;
    let page = read(&cx, &topic, &query, SearchCharge::start(&quota, 1)).await?;
    if !page.unread.is_empty() {
        return Err(ApiError::Unavailable("The record's partition cannot be read now.".to_owned()));
    }
    let record = page.records.into_iter().find(|record| record.view.offset == wanted);
    let missing = "There is no record at this offset. It was deleted or compacted, is not written \
                   yet, or is the marker of a transaction.";
    let record = record.ok_or_else(|| ApiError::NotFound(missing.to_owned()))?;
    Ok(charged(&quota, Json(record).into_response()))
}

fn nodes(cx: &RequestContext) -> usize {
    cx.access().metadata().brokers().len()
}

async fn read(
    cx: &RequestContext,
    topic: &TopicImage,
    query: &Browse,
    charge: SearchCharge<'_>,
) -> Result<Page, ApiError> {
    let responses = ask_leaders(&cx.collector, topic, query).await;
    charge.end(responses.parts.iter().map(|part| part.took_us));
    // The permission may have been revoked meanwhile, or the topic deleted.
    if readable(cx, &topic.name)?.id != topic.id {
        return Err(recreated());
    }
    if responses.parts.iter().any(|part| part.is_too_costly) {
        let error =
            "This text is too costly to search for. Use a shorter one, with fewer repetitions.";
        return Err(ApiError::field("text", error));
    }
    Ok(Page::new(query, responses))
}

fn recreated() -> ApiError {
    let error = "The topic was deleted and created again, so this position no longer exists.";
    ApiError::Conflict(error.to_owned())
}

fn number(field: &str, text: &str) -> Result<i64, ApiError> {
    let number = text.trim().parse().ok().filter(|number| *number >= 0);
    number.ok_or_else(|| ApiError::field(field, "Enter a whole number, 0 or more."))
}

fn given(text: Option<&String>) -> Option<&str> {
    text.map(String::as_str).filter(|text| !text.is_empty())
}

impl PageParams {
    /// The selected ones of so many partitions. The range is never empty.
    fn partitions(&self, count: usize) -> Result<Range<i32>, ApiError> {
        let (first, last) = match given(self.partition.as_ref()) {
            None => (0, PARTITIONS_MAX as i64 - 1),
            Some(text) => {
                let (first, last) = text.split_once('-').unwrap_or((text, text));
                (number("partition", first)?, number("partition", last)?)
            }
        };
        let last = last.min(count as i64 - 1);
        let error = if first > last {
            format!("This topic has the partitions 0 to {}.", count.saturating_sub(1))
        } else if last - first >= PARTITIONS_MAX as i64 {
            format!("Select at most {PARTITIONS_MAX} partitions.")
        } else {
            return Ok(first as i32..last as i32 + 1);
        };
        Err(ApiError::field("partition", error))
    }

    fn query(&self, topic: &TopicImage, partitions: Range<i32>) -> Result<Browse, ApiError> {
        let everywhere = |position| vec![position; partitions.len()];
        let mut starts = Vec::new();
        if self.oldest {
            starts.push((Reading::Newer, everywhere(Position::Start)));
        }
        if let Some(offset) = given(self.offset.as_ref()) {
            starts.push((Reading::Newer, everywhere(Position::Before(number("offset", offset)?))));
        }
        if let Some(time) = given(self.time.as_ref()) {
            starts.push((Reading::Newer, everywhere(Position::Time(number("time", time)?))));
        }
        for (reading, cursor) in [
            (Reading::Older, &self.older),
            (Reading::Newer, &self.newer),
            (Reading::Follow, &self.follow),
        ] {
            if let Some(cursor) = given(cursor.as_ref()) {
                starts.push((reading, positions(cursor, topic, &partitions)?));
            }
        }
        if starts.len() > 1 {
            let error = "Give only one of oldest, offset, time, older, newer and follow.";
            return Err(ApiError::BadRequest(error.to_owned()));
        }
        let (reading, positions) =
            starts.pop().unwrap_or_else(|| (Reading::Older, everywhere(Position::End)));
        let owned = |text: &Option<String>| given(text.as_ref()).map(str::to_owned);
        Ok(Browse {
            topic: topic.id,
            positions: partitions.zip(positions).collect(),
            reading,
            text: owned(&self.text),
            key: owned(&self.key),
            header: owned(&self.header),
            is_committed: self.committed,
            limit: self.limit.unwrap_or(LIMIT_DEFAULT).clamp(1, LIMIT_MAX),
            value_bytes: LISTED_BYTES_MAX,
        })
    }
}

/// The position of a cursor in each of the partitions.
fn positions(
    cursor: &str,
    topic: &TopicImage,
    partitions: &Range<i32>,
) -> Result<Vec<Position>, ApiError> {
    let invalid = || ApiError::BadRequest("The position in this link is not valid.".to_owned());
    let Cursor { topic: id, first, mut positions } = cursor.parse().map_err(|_| invalid())?;
    if id != topic.id {
        return Err(recreated());
    }
    if first != partitions.start || positions.len() > partitions.len() {
        return Err(invalid());
    }
    // All records of a partition that was added since are newer than the cursor.
    positions.resize(partitions.len(), Position::Before(0));
    Ok(positions)
}
