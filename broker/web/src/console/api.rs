//! `/console/api/…`: JSON for the page, `vltava doctor` and `vltava find`. Fields are only added. `_ms` are
//! milliseconds, for points in time since the Unix epoch; `_per_s` are means over half a minute to a
//! minute. An error is `{"error": "…"}`, with a sentence for a person.
//!
//! `/groups/…` has the format of [`vltava_findings::group_report`], for `vltava group explain`.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_findings::action::Action;
use vltava_findings::group_report::ErrorReport;
use vltava_findings::overview::group_steps;
use vltava_findings::rules::{About, Step, restart_step};
use vltava_findings::stats::{PipelineState, PipelineStats};
use vltava_findings::text::plural;
use vltava_findings::workers::WorkerCalls;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::Operation;
use vltava_protocol::error_code::ErrorCode;

use super::actions::{act, drain_action};
use super::assets::add_security_headers;
use super::context::{ConsoleState, RequestContext, log_in};
use super::error::ApiError;
use super::history::{History, day_around};
use super::quota::{SearchCharge, charged};
use super::record::{RecordQuery, trace};
use super::search::{BUDGET_MS_MAX, Ended, MATCHES_MAX, Pattern, Search, SearchResult};
use super::{cleanup, schemas};
use crate::collect::history::{HISTORY_MS, HistoryPart};
use crate::collect::queries;
use crate::collect::topics::{self, TOPICS_MAX, TopicRow};
use crate::collect::visible::sees_settings;

/// Rows of a list in one response.
const ROWS_MAX: usize = 200;
/// Names that are suggested.
const NAMES_MAX: usize = 7;
/// Defaults of a search.
const MATCHES_DEFAULT: usize = 50;
const BUDGET_MS_DEFAULT: u64 = 2_000;
const VALUE_BYTES_DEFAULT: usize = 400;
/// The most bytes of a value in the results of a search.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Topics on the data flow map.
const MAP_TOPICS_MAX: usize = 40;
/// `?q=&limit=` of a list.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListParams {
    /// Part of the name.
    q: String,
    limit: Option<usize>,
}

/// `search?text=&key=&header=&topic=&since=&from=&to=&limit=&budget=&bytes=`.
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
}

/// `history?at=`, in milliseconds since the Unix epoch; now if there is none.
#[derive(Debug, Deserialize)]
struct HistoryParams {
    at: Option<String>,
}

pub(super) fn routes(state: ConsoleState) -> Router {
    let api = Router::new()
        .route("/overview", get(overview))
        .route("/groups", get(groups))
        .route("/groups/{name}", get(group))
        .route("/topics", get(topics))
        .route("/topics/{name}", get(topic))
        .route("/pipelines", get(pipelines))
        .route("/flow", get(flow))
        .route("/cluster", get(cluster))
        .route("/history", get(history))
        .route("/search", get(search))
        .route("/record", get(record))
        .route("/names", get(names))
        .route("/login", post(log_in))
        .route("/act", post(act))
        .layer(map_response(add_security_headers));
    Router::new().nest("/console/api", api).route("/groups/{name}", get(report)).with_state(state)
}

async fn overview(cx: RequestContext) -> Response {
    let (cluster, unresponsive) = cx.cluster().await;
    let metadata = cx.access().metadata();
    let own = metadata.topics(Operation::Describe).filter(|topic| topic.kind() == TopicKind::Data);
    let (topics, partitions) =
        own.fold((0, 0), |(topics, all), topic| (topics + 1, all + topic.partitions.len()));
    Json(cluster.overview(topics, partitions, unresponsive)).into_response()
}

async fn groups(cx: RequestContext, Query(params): Query<ListParams>) -> Response {
    let (cluster, _) = cx.cluster().await;
    let mut groups = cluster.groups();
    let part = params.q.to_lowercase();
    groups.retain(|group| group.stats.name.to_lowercase().contains(&part));
    let total = groups.len();
    groups.truncate(params.limit.unwrap_or(ROWS_MAX).min(ROWS_MAX));
    Json(json!({ "groups": groups, "total": total })).into_response()
}

async fn report(cx: RequestContext, Path(name): Path<String>) -> Response {
    let code = match cx.collector.group_report(&name).await {
        Ok(report) => return Json(report).into_response(),
        Err(code) => code,
    };
    let (status, error) = if code == ErrorCode::GroupIdNotFound {
        (StatusCode::NOT_FOUND, format!("group {name} does not exist"))
    } else {
        let error = format!("the coordinator of group {name} is unavailable");
        (StatusCode::SERVICE_UNAVAILABLE, error)
    };
    (status, Json(ErrorReport { error, code: code.name().to_owned() })).into_response()
}

async fn group(cx: RequestContext, Path(name): Path<String>) -> Result<Response, ApiError> {
    let report = cx.collector.group_report(&name).await;
    let mut report = report.map_err(|code| ApiError::of_group(&name, code))?;
    report.offsets.sort_unstable_by(|a, b| {
        (Reverse(a.lag_ms), &a.topic, a.partition).cmp(&(Reverse(b.lag_ms), &b.topic, b.partition))
    });
    report.offsets.truncate(ROWS_MAX);
    report.members.truncate(ROWS_MAX);
    let (cluster, _) = cx.cluster().await;
    let row = cluster.groups().into_iter().find(|group| group.stats.name == name);
    let steps = group_steps(&cx.commands(), &report);
    let findings = cluster.about(&About::Group(name));
    Ok(Json(json!({ "row": row, "report": report, "findings": findings, "steps": steps }))
        .into_response())
}

/// The busiest topics with the statistics of all nodes.
async fn busiest(cx: &RequestContext, filter: String, limit: usize) -> Vec<TopicRow> {
    let responses = cx.collector.query_all(queries::Topics { filter, limit }).await;
    if responses.parts.len() == 1 {
        return topics::merge(responses.parts);
    }
    // The busiest topics differ between nodes, so request the same ones from all.
    let names =
        topics::merge(responses.parts).into_iter().take(limit).map(|row| row.name).collect();
    topics::merge(cx.collector.query_all(queries::TopicsNamed { names }).await.parts)
}

async fn topics(cx: RequestContext, Query(params): Query<ListParams>) -> Response {
    let limit = params.limit.unwrap_or(TOPICS_MAX).min(TOPICS_MAX);
    let part = params.q.to_lowercase();
    let matches = |topic: &&Arc<TopicImage>| {
        topic.kind() == TopicKind::Data && topic.name.to_lowercase().contains(&part)
    };
    let total = cx.access().metadata().topics(Operation::Describe).filter(matches).count();
    let found = busiest(&cx, params.q, limit).await;
    let (cluster, _) = cx.cluster().await;
    let groups = cluster.groups();
    let with_readers = |row: &TopicRow| {
        let readers = groups.iter().filter(|group| group.stats.topics.contains(&row.name));
        let (count, slowest) = (readers.clone().count(), readers.max_by_key(|it| it.stats.lag_ms));
        let slowest = slowest.map(|group| {
            json!({
                "name": group.stats.name,
                "lag_ms": group.stats.lag_ms,
                "level": group.level,
            })
        });
        json!({ "row": row, "readers": count, "slowest": slowest })
    };
    let found: Vec<_> = found.iter().map(with_readers).collect();
    Json(json!({ "topics": found, "total": total })).into_response()
}

async fn topic(cx: RequestContext, Path(name): Path<String>) -> Result<Response, ApiError> {
    let config = cx.access().topic(Operation::Describe, name.as_str()).and_then(|it| it.config());
    let config = config.map_err(|_| ApiError::missing("topic", &name))?;
    let schemas = schemas::of_topic(cx.access(), &name).await;
    let rows = cx.collector.query_all(queries::TopicsNamed { names: vec![name.clone()] });
    let row = topics::merge(rows.await.parts).into_iter().next();
    let query = queries::Topic { name: name.clone() };
    let parts = cx.collector.query_all(query).await.parts;
    let (mut partitions, mut readers, mut mirror) = (Vec::new(), Vec::new(), Vec::new());
    for part in parts {
        partitions.extend(part.parts);
        readers.extend(part.readers);
        mirror.extend(part.mirror.iter().flat_map(vltava_findings::mirror::explain));
    }
    partitions.sort_unstable_by_key(|part| part.partition);
    let deletions = topics::deletions(&partitions, &readers);
    let now = cx.access().clock().now();
    let mut cleanup = if sees_settings(&name, &cx.access().metadata()) {
        cleanup::explain(&config, &partitions, &deletions, now.0)
    } else {
        vec!["You are not authorized to see the settings of this topic.".to_owned()]
    };
    let unknown =
        row.as_ref().map_or(0, |row| row.partitions).saturating_sub(partitions.len() as u64);
    if unknown > 0 {
        cleanup.insert(0, format!("Not included: {}.", plural(unknown, "partition")));
    }
    for part in &mut partitions {
        part.expiring.clear();
    }
    partitions.truncate(ROWS_MAX);
    let (cluster, _) = cx.cluster().await;
    let pipelines = cluster.pipelines();
    let mut groups = cluster.groups();
    groups.retain_mut(|group| {
        let reader = readers.iter().find(|reader| reader.group == group.stats.name);
        if let Some(reader) = reader {
            // Only for this topic.
            group.stats.lag_ms = reader.lag_ms;
            group.stats.lag_records = reader.lag_records;
        }
        reader.is_some()
    });
    let made_by = pipelines.iter().filter(|it| it.writes.contains(&name)).map(|it| &it.name);
    let read_by = pipelines.iter().filter(|it| it.reads.contains(&name)).map(|it| &it.name);
    let clients = cluster.clients();
    let writers = clients.iter().filter(|it| it.writes.contains(&name));
    let writers: Vec<String> = writers.map(|it| it.client_id.clone()).collect();
    Ok(Json(json!({
        "row": row,
        "now_ms": now.0,
        "partitions": partitions,
        "deletions": deletions,
        "cleanup": cleanup,
        "deletion_effect": cleanup::explain_deletion(&partitions, &groups),
        "mirror": mirror,
        "schemas": schemas,
        "groups": groups,
        "made_by": made_by.collect::<Vec<_>>(),
        "read_by": read_by.collect::<Vec<_>>(),
        "findings": cluster.about_topic(&name, &writers),
        "writers": writers,
    }))
    .into_response())
}

async fn pipelines(cx: RequestContext) -> Response {
    let (cluster, unresponsive) = cx.cluster().await;
    let (commands, metadata) = (cx.commands(), cx.access().metadata());
    let with_command = |pipeline: PipelineStats| {
        let name = pipeline.name.clone();
        let step = |text, what| Step::new(text, commands.about(what, &pipeline.name));
        let mut steps = [match pipeline.state {
            _ if pipeline.stopped.is_some() => restart_step(&pipeline, &commands),
            PipelineState::Paused => step("To resume it:", "pipeline resume")
                .with_action(Action::ResumePipeline { pipeline: name }),
            _ => step("To pause it:", "pipeline pause")
                .with_action(Action::PausePipeline { pipeline: name }),
        }];
        cx.remove_forbidden_actions(&mut steps);
        let statement = metadata.visible_statement(&pipeline.name).map(|it| &it.text);
        json!({ "pipeline": pipeline, "statement": statement, "steps": steps })
    };
    let pipelines: Value = cluster.pipelines().into_iter().map(with_command).collect();
    let mut unanswered = [&unresponsive[..], &cluster.down].concat();
    unanswered.sort_unstable();
    unanswered.dedup();
    let workers = WorkerCalls::of_all(&cluster.nodes);
    Json(json!({ "pipelines": pipelines, "workers": workers, "unanswered": unanswered }))
        .into_response()
}

/// The data flow map: the busiest topics, with their producers and readers.
async fn flow(cx: RequestContext) -> Response {
    let mut topics = busiest(&cx, String::new(), MAP_TOPICS_MAX).await;
    let (cluster, _) = cx.cluster().await;
    let mut used: HashSet<String> = HashSet::new();
    used.extend(cluster.groups().into_iter().flat_map(|group| group.stats.topics));
    used.extend(cluster.clients().into_iter().flat_map(|client| client.writes));
    used.extend(
        cluster.pipelines().into_iter().flat_map(|it| it.reads.into_iter().chain(it.writes)),
    );
    let is_used = |topic: &TopicRow| topic.records_per_s > 0.0 || used.contains(&topic.name);
    // With many topics, those that nobody uses would hide the others.
    if topics.iter().any(is_used) {
        topics.retain(is_used);
    }
    let is_shown = |names: &[String]| topics.iter().any(|topic| names.contains(&topic.name));
    let mut groups = cluster.groups();
    groups.retain(|group| is_shown(&group.stats.topics));
    groups.truncate(MAP_TOPICS_MAX);
    let mut clients = cluster.clients();
    clients.retain(|client| is_shown(&client.writes));
    let metadata = cx.access().metadata();
    let data = metadata.topics(Operation::Describe).filter(|it| it.kind() == TopicKind::Data);
    let total = data.count();
    Json(json!({
        "topics": topics,
        "total": total,
        "pipelines": cluster.pipelines(),
        "workers": WorkerCalls::of_all(&cluster.nodes),
        "groups": groups,
        "clients": clients,
    }))
    .into_response()
}

async fn cluster(cx: RequestContext) -> Response {
    let (cluster, unresponsive) = cx.cluster().await;
    let metadata = cx.access().metadata();
    let controllers = cx.access().cluster(Operation::Describe).map(|it| it.controllers());
    let members = controllers.iter().flat_map(|it| &it.members).map(|member| {
        let address = metadata.brokers().iter().find(|(node, _)| node.0 == member.node);
        let stats = cluster.nodes.iter().find(|node| node.node == member.node);
        let behind = cluster.nodes.iter().flat_map(|node| &node.behind);
        let behind: u64 = behind.filter(|(node, _)| *node == member.node).map(|(_, n)| n).sum();
        json!({
            "node": member.node,
            "address": address.map(|(_, info)| format!("{}:{}", info.host, info.port)),
            "rack": address.and_then(|(_, info)| info.rack.clone()),
            "is_up": !cluster.down.contains(&member.node),
            "leads": stats.map(|it| it.leads),
            "replicas": stats.map(|it| it.replicas),
            "behind": behind,
            "connections": stats.map(|it| it.connections),
            "bytes_in_per_s": stats.map(|it| it.bytes_in_per_s),
            "disk": stats.map(|it| &it.disk),
            "action": drain_action(&cx, member.node),
        })
    });
    Json(json!({
        "cluster_id": metadata.cluster_id(),
        "here": cx.access().node_id().0,
        "controller": cx.access().controller_id().map(|node| node.0),
        "nodes": members.collect::<Vec<_>>(),
        "moving": cluster.nodes.iter().map(|node| node.moving).sum::<u64>(),
        "unresponsive": unresponsive,
        "findings": cluster.about_cluster(),
        "clients": cluster.clients(),
        "command": cx.commands().plain("cluster explain"),
    }))
    .into_response()
}

/// What was wrong at a time, and what happened before it.
async fn history(
    cx: RequestContext,
    Query(HistoryParams { at }): Query<HistoryParams>,
) -> Result<Response, ApiError> {
    let now_ms = cx.access().clock().now().0;
    let at_ms = match at.as_deref().filter(|at| !at.is_empty()).map(str::parse) {
        None => now_ms,
        // Not `clamp`, which panics if the clock is at the first days of 1970.
        Some(Ok(at)) => now_ms.min(at).max(HISTORY_MS),
        Some(Err(_)) => {
            let error = "`at` must be a time in milliseconds since the Unix epoch.";
            return Err(ApiError::BadRequest(error.to_owned()));
        }
    };
    let late = day_around(at_ms, now_ms);
    let query = queries::History { events: at_ms - HISTORY_MS..=at_ms, late: late.clone() };
    let responses = cx.collector.query_all(query).await;
    let missing = responses.missing();
    Ok(Json(History::new(HistoryPart::merge(responses.parts), &late, missing)).into_response())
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
    let text = given(query.text);
    if let Some(text) = &text
        && let Err(error) = Pattern::check(text.clone()).await
    {
        return Err(ApiError::BadRequest(format!(
            "This regular expression is not valid: {error}."
        )));
    }
    let limit = query.limit.unwrap_or(MATCHES_DEFAULT).clamp(1, MATCHES_MAX);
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
    };
    let account = cx.admit_reading().await?;
    let charge = SearchCharge::start(&account, cx.access().metadata().brokers().len());
    let responses = cx.collector.query_all(search).await;
    charge.end(&responses.parts);
    let (missing, mut parts) = (responses.missing(), responses.parts);
    if parts.iter().any(|part| part.ended == Ended::TooCostly) {
        let error =
            "This text is too costly to search for. Use a shorter one, with fewer repetitions.";
        return Err(ApiError::BadRequest(error.to_owned()));
    }
    // A search takes seconds, and rights may have been revoked meanwhile.
    for part in &mut parts {
        part.matches.retain(|record| cx.may_read(&record.topic));
    }
    let metadata = cx.access().metadata();
    let searched = metadata
        .topics(Operation::Read)
        .filter(|it| topic.as_ref().is_none_or(|name| it.name == **name));
    let leaderless = searched.map(|topic| cx.collector.leaderless(topic, &missing)).sum();
    let found = SearchResult { leaderless, ..SearchResult::merge(parts, limit) };
    Ok(charged(&account, Json(found).into_response()))
}

async fn record(
    cx: RequestContext,
    Query(query): Query<RecordQuery>,
) -> Result<Response, ApiError> {
    cx.check_records()?;
    let account = cx.admit_reading().await?;
    Ok(charged(&account, Json(trace(&cx.collector, query).await?).into_response()))
}

/// Suggestions for the search field: `[[kind, name]]`.
async fn names(cx: RequestContext, Query(params): Query<ListParams>) -> Response {
    let part = params.q.to_lowercase();
    let limit = params.limit.unwrap_or(NAMES_MAX).min(ROWS_MAX);
    let metadata = cx.access().metadata();
    let topics =
        metadata.topics(Operation::Describe).filter(|topic| topic.kind() == TopicKind::Data);
    let mut named: Vec<(&str, String)> =
        topics.map(|topic| ("topic", topic.name.to_string())).collect();
    let (cluster, _) = cx.cluster().await;
    named.extend(cluster.groups().into_iter().map(|group| ("group", group.stats.name)));
    named.extend(cluster.pipelines().into_iter().map(|pipeline| ("pipeline", pipeline.name)));
    named.retain(|(_, name)| name.to_lowercase().contains(&part));
    // Names that start with the text first.
    let rank = |(kind, name): (_, String)| (!name.to_lowercase().starts_with(&part), name, kind);
    let mut ranked: Vec<_> = named.into_iter().map(rank).collect();
    ranked.sort_unstable();
    let names = ranked.into_iter().take(limit).map(|(_, name, kind)| json!([kind, name]));
    Json(names.collect::<Value>()).into_response()
}
