//! `/console/api/…`: JSON for the page, `vltava doctor` and `vltava find`. Fields are only added. `_ms` are
//! milliseconds, for points in time since the Unix epoch; `_per_s` are means over half a minute to a
//! minute. An error is `{"error": "…"}`, with a sentence for a person.
//!
//! `/groups/…` has the format of [`report`](vltava_findings::group_report), for `vltava group explain`.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::json;
use vltava_findings::action::Action;
use vltava_findings::group_report::{ErrorReport, GroupReport};
use vltava_findings::overview::{Cluster, group_steps};
use vltava_findings::rules::{About, Commands, Step};
use vltava_findings::stats::PipelineState;
use vltava_findings::text;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::NodeId;

use super::actions::act;
use super::assets::guarded;
use super::history::{DAYS_MS, History, day_around};
use super::queries::{self, Answers};
use super::record::{Absent, fate};
use super::sampler::leaderless;
use super::search::{BUDGET_MS_MAX, MATCHES_MAX, Pattern, Search, SearchResult};
use super::topics::{self, TOPICS_MAX, TopicRow};
use super::visitor::{Visitor, log_in};
use super::{Console, cleanup, visitor};

/// Rows of a list in one response.
const ROWS_MAX: usize = 200;
/// Names that are suggested.
const NAMES_MAX: usize = 7;
/// Defaults of a search.
const MATCHES: usize = 50;
const BUDGET_MS: u64 = 2_000;
const VALUE_BYTES: usize = 400;
/// The most bytes of a value in the results of a search.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Topics on the data flow map.
const MAP_TOPICS_MAX: usize = 40;
/// The default addresses of commands, which can be omitted.
const DEFAULT_BOOTSTRAP: [&str; 2] = ["127.0.0.1:9092", "localhost:9092"];
const DEFAULT_ADMIN: [&str; 2] = ["127.0.0.1:9644", "localhost:9644"];

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Rows {
    /// Part of the name.
    q: String,
    limit: Option<usize>,
}

/// `search?text=&key=&header=&topic=&since=&from=&to=&limit=&budget=&bytes=`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SearchQuery {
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
struct Time {
    at: Option<String>,
}

/// `record?topic=&partition=&offset=`.
#[derive(Debug, Deserialize)]
struct RecordQuery {
    topic: String,
    partition: i32,
    offset: i64,
}

pub(super) fn pages(console: &Arc<Console>) -> Router {
    let pages = Router::new()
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
        .layer(from_fn(guarded))
        .with_state(Arc::clone(console));
    let report = Router::new().route("/groups/{name}", get(report)).with_state(Arc::clone(console));
    Router::new().nest("/console/api", pages).merge(report)
}

fn missing(what: &str, name: &str) -> Response {
    let error = format!("The {what} {} does not exist.", text::name(name));
    (StatusCode::NOT_FOUND, Json(json!({ "error": error }))).into_response()
}

/// Statistics may be public, but records may not.
const RECORDS_CLOSED: &str = "Records are hidden, because other machines can reach this listener, and nobody \
    has to log in. Set authorizer.class.name, use an admin listener on 127.0.0.1 through ssh -L or kubectl \
    port-forward, or set console.records.public=true.";

/// Whether only people of this machine, or those who have logged in, get here.
pub(super) fn is_guarded(console: &Console) -> bool {
    let admin = console.access.config().flags.admin;
    admin.is_none_or(|addr| addr.ip().is_loopback()) || console.access.refuses()
}

/// The refusal to show records, if they are hidden.
fn closed(console: &Console) -> Option<Response> {
    let closed = || (StatusCode::FORBIDDEN, Json(json!({ "error": RECORDS_CLOSED })));
    let is_open = is_guarded(console) || console.access.config().console_records_public;
    (!is_open).then(|| closed().into_response())
}

impl Console {
    async fn stats(self: &Arc<Self>, headers: &HeaderMap) -> (Cluster, Vec<i32>) {
        let Answers { parts, unresponsive } = self.ask(queries::Figures).await;
        let metadata = self.access.metadata();
        let sees_records = closed(self).is_none();
        let parts =
            parts.into_iter().map(|part| visitor::visible(part, &metadata, sees_records)).collect();
        let mut cluster = Cluster::new(parts, &self.gone(), &self.commands(headers));
        for finding in &mut cluster.findings {
            self.allow_actions(&mut finding.steps);
        }
        (cluster, unresponsive)
    }

    /// The addresses for commands: the host name that the browser uses.
    fn commands(&self, headers: &HeaderMap) -> Commands {
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("");
        let metadata = self.access.metadata();
        let own = metadata.brokers().get(&self.access.node_id());
        let bootstrap = own.map_or_else(String::new, |own| {
            let is_name =
                own.host.parse().map_or(true, |ip: std::net::IpAddr| !ip.is_unspecified());
            let name =
                if is_name { &own.host } else { host.rsplit_once(':').map_or(host, |it| it.0) };
            format!("{name}:{}", own.port)
        });
        let unless = |address: String, defaults: [&str; 2]| {
            if defaults.contains(&&*address) { String::new() } else { address }
        };
        Commands {
            bootstrap: unless(bootstrap, DEFAULT_BOOTSTRAP),
            admin: unless(host.to_owned(), DEFAULT_ADMIN),
        }
    }
}

async fn overview(Visitor(console): Visitor, headers: HeaderMap) -> Response {
    let (cluster, unresponsive) = console.stats(&headers).await;
    let metadata = console.access.metadata();
    let own = metadata.topics(Operation::Describe).filter(|topic| topic.kind() == TopicKind::Data);
    let (topics, partitions) =
        own.fold((0, 0), |(topics, all), topic| (topics + 1, all + topic.partitions.len()));
    Json(cluster.overview(topics, partitions, unresponsive)).into_response()
}

async fn groups(
    Visitor(console): Visitor,
    headers: HeaderMap,
    Query(rows): Query<Rows>,
) -> Response {
    let (cluster, _) = console.stats(&headers).await;
    let mut groups = cluster.groups();
    let part = rows.q.to_lowercase();
    groups.retain(|group| group.stats.name.to_lowercase().contains(&part));
    let total = groups.len();
    groups.truncate(rows.limit.unwrap_or(ROWS_MAX).min(ROWS_MAX));
    Json(json!({ "groups": groups, "total": total })).into_response()
}

/// The report on a group from its coordinator, whichever node that is.
pub(super) async fn explain(console: &Arc<Console>, name: &str) -> Result<GroupReport, ErrorCode> {
    let asked = console.ask(queries::Group { name: name.to_owned() });
    let mut refusal = ErrorCode::NotCoordinator;
    let missing = [ErrorCode::GroupIdNotFound, ErrorCode::GroupAuthorizationFailed];
    let missing = missing.map(ErrorCode::code);
    for part in asked.await.parts {
        match part {
            Ok(report) => return Ok(report),
            // Only the coordinator can tell that a group does not exist. A forbidden group looks the same.
            Err(code) if missing.contains(&code) => refusal = ErrorCode::GroupIdNotFound,
            Err(_) => {}
        }
    }
    Err(refusal)
}

async fn report(Visitor(console): Visitor, Path(name): Path<String>) -> Response {
    let code = match explain(&console, &name).await {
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

async fn group(
    Visitor(console): Visitor,
    headers: HeaderMap,
    Path(name): Path<String>,
) -> Response {
    let Ok(mut report) = explain(&console, &name).await else { return missing("group", &name) };
    report.offsets.sort_by_key(|offset| std::cmp::Reverse(offset.lag_ms));
    report.offsets.truncate(ROWS_MAX);
    report.members.truncate(ROWS_MAX);
    let (cluster, _) = console.stats(&headers).await;
    let row = cluster.groups().into_iter().find(|group| group.stats.name == name);
    let steps = group_steps(&console.commands(&headers), &report);
    let findings = cluster.about(&About::Group(name));
    Json(json!({ "row": row, "report": report, "findings": findings, "steps": steps }))
        .into_response()
}

/// The busiest topics with the statistics of all nodes.
async fn busiest(console: &Arc<Console>, part: String, limit: usize) -> Vec<TopicRow> {
    let asked = console.ask(queries::Topics { part, limit }).await;
    if asked.parts.len() == 1 {
        return topics::merge(asked.parts);
    }
    // The busiest topics differ between nodes, so request the same ones from all.
    let names = topics::merge(asked.parts).into_iter().take(limit).map(|row| row.name).collect();
    topics::merge(console.ask(queries::TopicsNamed { names }).await.parts)
}

async fn topics(
    Visitor(console): Visitor,
    headers: HeaderMap,
    Query(rows): Query<Rows>,
) -> Response {
    let limit = rows.limit.unwrap_or(TOPICS_MAX).min(TOPICS_MAX);
    let part = rows.q.to_lowercase();
    let is_asked = |topic: &&Arc<TopicImage>| {
        topic.kind() == TopicKind::Data && topic.name.to_lowercase().contains(&part)
    };
    let total = console.access.metadata().topics(Operation::Describe).filter(is_asked).count();
    let found = busiest(&console, rows.q, limit).await;
    let (cluster, _) = console.stats(&headers).await;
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

async fn topic(
    Visitor(console): Visitor,
    headers: HeaderMap,
    Path(name): Path<String>,
) -> Response {
    if console.access.metadata().topic(Operation::Describe, name.as_str()).is_err() {
        return missing("topic", &name);
    }
    let rows = console.ask(queries::TopicsNamed { names: vec![name.clone()] });
    let row = topics::merge(rows.await.parts).into_iter().next();
    let query = queries::Topic { name: name.clone(), retention_ms: None };
    let parts = console.ask(query).await.parts;
    let (mut partitions, mut readers, mut mirror) = (Vec::new(), Vec::new(), Vec::new());
    for part in parts {
        partitions.extend(part.parts);
        readers.extend(part.readers);
        mirror.extend(part.mirror.iter().flat_map(vltava_findings::mirror::explain));
    }
    partitions.sort_by_key(|part| part.partition);
    let metadata = console.access.metadata();
    readers.retain(|it| metadata.may(Operation::Describe, Resource::Group(&it.group)));
    let deletions = topics::deletions(&partitions, &readers);
    let now = console.access.clock().now();
    let image = console.node.follower.image();
    let config = image.topic(&name).map(|topic| console.node.partitions.effective(&image, topic));
    let cleanup = config.map(|it| cleanup::explain(&it, &partitions, &deletions, now.0));
    for part in &mut partitions {
        part.going.clear();
    }
    partitions.truncate(ROWS_MAX);
    let (cluster, _) = console.stats(&headers).await;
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
    Json(json!({
        "row": row,
        "now_ms": now.0,
        "partitions": partitions,
        "deletions": deletions,
        "cleanup": cleanup.unwrap_or_default(),
        "without_it": cleanup::without_it(&partitions, &groups),
        "mirror": mirror,
        "groups": groups,
        "made_by": made_by.collect::<Vec<_>>(),
        "read_by": read_by.collect::<Vec<_>>(),
        "findings": cluster.about_topic(&name, &writers),
        "writers": writers,
    }))
    .into_response()
}

async fn pipelines(Visitor(console): Visitor, headers: HeaderMap) -> Response {
    let (cluster, _) = console.stats(&headers).await;
    let commands = console.commands(&headers);
    let with_command = |pipeline: vltava_findings::stats::PipelineStats| {
        let name = pipeline.name.clone();
        let (text, what, action) = if pipeline.state == PipelineState::Running {
            ("To pause it:", "pipeline pause", Action::PausePipeline { pipeline: name })
        } else {
            ("To resume it:", "pipeline resume", Action::ResumePipeline { pipeline: name })
        };
        let step = Step::new(text, commands.about(what, &pipeline.name)).with_action(action);
        let mut steps = [step];
        console.allow_actions(&mut steps);
        json!({ "pipeline": pipeline, "steps": steps })
    };
    Json(cluster.pipelines().into_iter().map(with_command).collect::<Vec<_>>()).into_response()
}

/// The data flow map: the busiest topics, with their producers and readers.
async fn flow(Visitor(console): Visitor, headers: HeaderMap) -> Response {
    let mut topics = busiest(&console, String::new(), MAP_TOPICS_MAX).await;
    let (cluster, _) = console.stats(&headers).await;
    let mut used: BTreeSet<String> = BTreeSet::new();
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
    let metadata = console.access.metadata();
    let data = metadata.topics(Operation::Describe).filter(|it| it.kind() == TopicKind::Data);
    let total = data.count();
    Json(json!({
        "topics": topics,
        "total": total,
        "pipelines": cluster.pipelines(),
        "groups": groups,
        "clients": clients,
    }))
    .into_response()
}

async fn cluster(Visitor(console): Visitor, headers: HeaderMap) -> Response {
    let (cluster, unresponsive) = console.stats(&headers).await;
    let gone = console.gone();
    let metadata = console.access.metadata();
    let controllers = console.access.cluster(Operation::Describe).map(|it| it.controllers());
    let members = controllers.iter().flat_map(|it| &it.members).map(|member| {
        let address = metadata.brokers().iter().find(|(node, _)| node.0 == member.node);
        let stats = cluster.nodes.iter().find(|node| node.node == member.node);
        let behind = cluster.nodes.iter().flat_map(|node| &node.behind);
        let behind: u64 = behind.filter(|(node, _)| *node == member.node).map(|(_, n)| n).sum();
        json!({
            "node": member.node,
            "address": address.map(|(_, info)| format!("{}:{}", info.host, info.port)),
            "rack": address.and_then(|(_, info)| info.rack.clone()),
            "is_there": !gone.contains(&member.node),
            "leads": stats.map(|it| it.leads),
            "replicas": stats.map(|it| it.replicas),
            "behind": behind,
            "connections": stats.map(|it| it.connections),
            "bytes_in_per_s": stats.map(|it| it.bytes_in_per_s),
            "disk": stats.map(|it| &it.disk),
            "action": drain(&console, member.node),
        })
    });
    Json(json!({
        "cluster_id": metadata.cluster_id(),
        "here": console.access.node_id().0,
        "controller": console.access.controller_id().map(|node| node.0),
        "nodes": members.collect::<Vec<_>>(),
        "moving": cluster.nodes.iter().map(|node| node.moving).sum::<u64>(),
        "unheard": unresponsive,
        "findings": cluster.about_cluster(),
        "clients": cluster.clients(),
        "command": console.commands(&headers).plain("cluster explain"),
    }))
    .into_response()
}

/// Moves the partitions of a node away, or allows it to have some again.
fn drain(console: &Console, node: i32) -> Option<Action> {
    let action = if console.is_drained(NodeId(node)) {
        Action::UndrainNode { node }
    } else {
        Action::DrainNode { node }
    };
    let is_open =
        is_guarded(console) && super::actions::is_allowed(&action, &console.access.metadata());
    is_open.then_some(action)
}

/// What was wrong at a time, and what happened before it.
async fn history(Visitor(console): Visitor, Query(Time { at }): Query<Time>) -> Response {
    let now_ms = console.node.clock.now().0;
    let at_ms = match at.as_deref().filter(|at| !at.is_empty()).map(str::parse) {
        None => now_ms,
        // Not `clamp`, which panics if the clock is at the first days of 1970.
        Some(Ok(at)) => now_ms.min(at).max(DAYS_MS),
        Some(Err(_)) => {
            let error = "`at` is a time in milliseconds since the Unix epoch.";
            return (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response();
        }
    };
    let late = day_around(at_ms, now_ms);
    let query = queries::History { events: at_ms - DAYS_MS..=at_ms, late: late.clone() };
    let Answers { parts, mut unresponsive } = console.ask(query).await;
    unresponsive.extend(console.gone());
    Json(History::new(parts, &late, unresponsive)).into_response()
}

async fn search(Visitor(console): Visitor, Query(query): Query<SearchQuery>) -> Response {
    if let Some(closed) = closed(&console) {
        return closed;
    }
    let given = |text: Option<String>| text.filter(|text| !text.is_empty());
    let topic = given(query.topic);
    if let Some(topic) = &topic
        && console.access.metadata().topic(Operation::Read, topic.as_str()).is_err()
    {
        return missing("topic", topic);
    }
    let text = given(query.text);
    if let Some(Err(reason)) = text.as_deref().map(Pattern::new) {
        let error = format!("This regular expression is not valid: {reason}.");
        return (StatusCode::BAD_REQUEST, Json(json!({ "error": error }))).into_response();
    }
    let limit = query.limit.unwrap_or(MATCHES).clamp(1, MATCHES_MAX);
    let search = Search {
        text,
        key: given(query.key),
        header: given(query.header),
        topics: topic.clone().into_iter().collect(),
        from_ms: query
            .since
            .map(|ms| console.access.clock().now().0.saturating_sub(ms))
            .or(query.from),
        to_ms: query.to,
        limit,
        budget_ms: query.budget.unwrap_or(BUDGET_MS).min(BUDGET_MS_MAX),
        value_bytes: query.bytes.unwrap_or(VALUE_BYTES).min(VALUE_BYTES_MAX),
    };
    let parts = console.ask(search).await.parts;
    let metadata = console.access.metadata();
    let searched = metadata
        .topics(Operation::Read)
        .filter(|it| topic.as_ref().is_none_or(|name| it.name == **name));
    let leaderless = searched.map(|topic| leaderless(&console.node, topic)).sum();
    Json(SearchResult { leaderless, ..SearchResult::merge(parts, limit) }).into_response()
}

async fn record(Visitor(console): Visitor, Query(place): Query<RecordQuery>) -> Response {
    if let Some(closed) = closed(&console) {
        return closed;
    }
    let (status, error) = match fate(&console, place.topic, place.partition, place.offset).await {
        Ok(fate) => return Json(fate).into_response(),
        Err(Absent::NotFound) => {
            (StatusCode::NOT_FOUND, "This record does not exist: it was deleted or never written.")
        }
        Err(Absent::NoLeader) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "This record cannot be read now, because its partition has no leader.",
        ),
    };
    (status, Json(json!({ "error": error }))).into_response()
}

/// Suggestions for the search field: `[[kind, name]]`.
async fn names(
    Visitor(console): Visitor,
    headers: HeaderMap,
    Query(rows): Query<Rows>,
) -> Response {
    let part = rows.q.to_lowercase();
    let limit = rows.limit.unwrap_or(NAMES_MAX).min(ROWS_MAX);
    let metadata = console.access.metadata();
    let topics =
        metadata.topics(Operation::Describe).filter(|topic| topic.kind() == TopicKind::Data);
    let mut named: Vec<(&str, String)> =
        topics.map(|topic| ("topic", topic.name.to_string())).collect();
    let (cluster, _) = console.stats(&headers).await;
    named.extend(cluster.groups().into_iter().map(|group| ("group", group.stats.name)));
    named.extend(cluster.pipelines().into_iter().map(|pipeline| ("pipeline", pipeline.name)));
    named.retain(|(_, name)| name.to_lowercase().contains(&part));
    // Names that start with the text first.
    named.sort_by_cached_key(|(_, name)| (!name.to_lowercase().starts_with(&part), name.clone()));
    named.truncate(limit);
    Json(named).into_response()
}
