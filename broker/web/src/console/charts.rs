//! The charts of the cluster, a node, a topic, a group or a pipeline.
//!
//! A visitor sees those of what they may describe. The lag in a topic is that of any group, so it also needs
//! the permission to describe the cluster.

use std::collections::BTreeMap;

use axum::extract::Query;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::series::{Key, Kind, Metric, Sample, Span};

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use super::range::RangeParams;
use crate::http::routing::get;

const RANGE_DEFAULT_MS: i64 = 15 * 60_000;

/// `charts?kind=&name=`, with [`RangeParams`]. The name of a node is its id.
#[derive(Debug, Deserialize)]
struct Subject {
    kind: Kind,
    #[serde(default)]
    name: String,
}

/// `GET /console/api/charts`.
#[derive(Debug, Serialize)]
struct Charts {
    /// The time to show. The points may start later, since only a day is kept.
    from_ms: i64,
    to_ms: i64,
    #[serde(flatten)]
    span: Span,
    /// One value for each point; `null` is a gap.
    series: BTreeMap<Metric, Vec<Option<f32>>>,
    /// The points in which more series of this kind were active than `kept_max`, and this one was left out.
    not_kept: usize,
    kept_max: usize,
    unanswered: Vec<i32>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/charts", get(charts))
}

async fn charts(
    cx: RequestContext,
    Query(subject): Query<Subject>,
    Query(range): Query<RangeParams>,
) -> Result<Json<Charts>, ApiError> {
    let now_ms = cx.access().clock().now().0;
    let time_ms = range.resolve(now_ms, RANGE_DEFAULT_MS)?;
    let span = Span::covering(&time_ms, now_ms);
    let (samples, unanswered) = cx.collector.series(subject.key(&cx)?, span).await;
    // The query may have taken seconds.
    subject.key(&cx)?;
    let hides_lag = subject.kind == Kind::Topic && !sees_cluster(&cx);
    let metrics =
        subject.kind.metrics().iter().filter(|it| !hides_lag || **it != Metric::LagRecords);
    let values = |metric: &Metric| (*metric, samples.iter().map(|it| it.get(*metric)).collect());
    Ok(Json(Charts {
        from_ms: time_ms.start,
        to_ms: time_ms.end,
        span,
        series: metrics.map(values).collect(),
        not_kept: samples.iter().filter(|it| matches!(it, Sample::NotKept)).count(),
        kept_max: subject.kind.rows_max(),
        unanswered,
    }))
}

impl Subject {
    /// Checks the visitor's permissions.
    fn key(&self, cx: &RequestContext) -> Result<Key, ApiError> {
        let name = self.name.as_str();
        let if_visible = |kind, key| {
            let is_visible = cx.collector.may_describe_group(name) || sees_cluster(cx);
            if is_visible {
                return Ok(key);
            }
            cx.access().metadata().report_if_denied(Operation::Describe, Resource::Group(name));
            Err(ApiError::missing(kind, name))
        };
        match self.kind {
            Kind::Cluster | Kind::Node if !sees_cluster(cx) => {
                Err(ApiError::Forbidden("You are not authorized to describe the cluster."))
            }
            Kind::Cluster => Ok(Key::cluster()),
            Kind::Node => name.parse().map(Key::node).map_err(|_| ApiError::missing("node", name)),
            Kind::Topic => {
                let id =
                    cx.access().metadata().topic(Operation::Describe, name).map(|topic| topic.id);
                id.map(Key::topic).map_err(|_| ApiError::missing("topic", name))
            }
            Kind::Group => if_visible("group", Key::group(name)),
            Kind::Pipeline => if_visible("pipeline", Key::pipeline(name)),
        }
    }
}

fn sees_cluster(cx: &RequestContext) -> bool {
    cx.access().metadata().may(Operation::Describe, Resource::Cluster)
}
