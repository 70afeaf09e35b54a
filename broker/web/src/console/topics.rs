//! The pages of topics.

use std::sync::Arc;

use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use vltava_findings::text::plural;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::Operation;

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::list::ListParams;
use super::{cleanup, schemas};
use crate::collect::queries;
use crate::collect::topics::{self, TOPICS_MAX, TopicRow};
use crate::collect::visible::sees_settings;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/topics", get(topics)).route("/topics/{name}", get(topic))
}

/// The busiest topics with the statistics of all nodes.
pub(super) async fn busiest(cx: &RequestContext, filter: String, limit: usize) -> Vec<TopicRow> {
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
