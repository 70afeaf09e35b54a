//! The page *Find*, and `vltava find`: searches the records of all topics, and traces one of them.

use axum::extract::Query;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde::Deserialize;
use vltava_metadata::security::Operation;
use vltava_monitor::search::{BUDGET_MS_MAX, Ended, MATCHES_MAX, Pattern, Search, SearchResult};
use vltava_monitor::trace::{RecordQuery, TraceError, trace};
use vltava_protocol::format::Since;

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::quota::{SearchCharge, charged};
use crate::http::routing::get;

/// Defaults of a search.
const MATCHES_DEFAULT: usize = 50;
const BUDGET_MS_DEFAULT: u64 = 2_000;
const VALUE_BYTES_DEFAULT: usize = 400;
/// The most bytes of a value in the results of a search.
const VALUE_BYTES_MAX: usize = 16 << 10;

/// `search?text=&key=&header=&topic=&since=&from=&to=&limit=&budget=&bytes=&remote=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SearchParams {
    text: Option<String>,
    key: Option<String>,
    header: Option<String>,
    topic: Option<String>,
    /// Instead of `from`: milliseconds before the current time of the broker.
    since: Option<i64>,
    from: Option<i64>,
    to: Option<i64>,
    limit: Option<usize>,
    budget: Option<u64>,
    bytes: Option<usize>,
    remote: bool,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/search", get(search)).route("/record", get(record))
}

async fn search(
    cx: RequestContext,
    Query(query): Query<SearchParams>,
) -> Result<Response, ApiError> {
    cx.check_records()?;
    let given = |text: Option<String>| text.filter(|text| !text.is_empty());
    let topic = given(query.topic);
    if let Some(topic) = &topic
        && cx.access().metadata().topic(Operation::Read, topic.as_str()).is_err()
    {
        return Err(ApiError::missing("topic", topic));
    }
    let quota = cx.admit_reading().await?;
    let text = given(query.text);
    if let Some(text) = &text
        && let Err(error) = Pattern::check(cx.access(), text.clone()).await
    {
        return Err(ApiError::BadRequest(format!(
            "This regular expression is not valid: {error}."
        )));
    }
    let limit = query.limit.unwrap_or(MATCHES_DEFAULT).clamp(1, MATCHES_MAX);
    let version = cx.access().metadata().version();
    let search = Search {
        text,
        key: given(query.key),
        header: given(query.header),
        topics: topic.clone().into_iter().collect(),
        from_ms: query
            .since
            .map(|ms| cx.access().clock().now().0.saturating_sub(ms))
            .or(query.from),
        to_ms: query.to,
        limit,
        budget_ms: query.budget.unwrap_or(BUDGET_MS_DEFAULT).min(BUDGET_MS_MAX),
        value_bytes: query.bytes.unwrap_or(VALUE_BYTES_DEFAULT).min(VALUE_BYTES_MAX),
        includes_remote: version
            .map_or_else(Since::default, |(version, _)| Since::new(version, query.remote)),
    };
    let charge = SearchCharge::start(&quota, cx.access().metadata().brokers().len());
    let responses = cx.collector.query_all(search).await;
    charge.end(responses.parts.iter().map(|part| part.took_us));
    let missing = responses.missing();
    let mut parts = responses.parts;
    if parts.iter().any(|part| part.ended == Ended::TooCostly) {
        let error =
            "This text is too costly to search for. Use a shorter one, with fewer repetitions.";
        return Err(ApiError::BadRequest(error.to_owned()));
    }
    // A search takes seconds, and permissions may have been revoked meanwhile.
    for part in &mut parts {
        part.matches.retain(|record| cx.may_read(&record.topic));
    }
    let metadata = cx.access().metadata();
    let searched = metadata
        .topics(Operation::Read)
        .filter(|it| topic.as_ref().is_none_or(|name| it.name == **name));
    let leaderless = searched.map(|topic| cx.collector.leaderless(topic, &missing)).sum();
    let found = SearchResult { leaderless, ..SearchResult::merge(parts, limit) };
    Ok(charged(&quota, Json(found).into_response()))
}

async fn record(
    cx: RequestContext,
    Query(query): Query<RecordQuery>,
) -> Result<Response, ApiError> {
    cx.check_records()?;
    let quota = cx.admit_reading().await?;
    let traced = trace(&cx.collector, query).await.map_err(|error| match error {
        TraceError::NotFound(text) => ApiError::NotFound(text.to_owned()),
        TraceError::Unavailable(text) => ApiError::Unavailable(text.to_owned()),
    })?;
    Ok(charged(&quota, Json(traced).into_response()))
}
