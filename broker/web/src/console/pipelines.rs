//! The pages of pipelines.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde::Serialize;
use serde_json::json;
use vltava_findings::action::Action;
use vltava_findings::overview::Cluster;
use vltava_findings::rules::{About, Level, Step, restart_step};
use vltava_findings::stats::{PipelineState, PipelineStats};
use vltava_findings::workers::WorkerCalls;
use vltava_metadata::security::{Operation, Resource};

use super::context::{ConsoleState, RequestContext};
use super::error::ApiError;
use crate::http::routing::get;

/// `GET /pipelines`.
#[derive(Serialize)]
struct PipelineList {
    pipelines: Vec<ListedPipeline>,
    workers: Vec<WorkerCalls>,
    unanswered: Vec<i32>,
}

#[derive(Serialize)]
struct ListedPipeline {
    pipeline: PipelineStats,
    /// That of its most urgent unmuted finding.
    level: Option<Level>,
}

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/pipelines", get(list)).route("/pipelines/{name}", get(page))
}

async fn list(cx: RequestContext) -> Json<PipelineList> {
    let (cluster, unresponsive) = cx.cluster().await;
    let listed = |pipeline: PipelineStats| {
        let findings = cluster.about(&About::Pipeline(pipeline.name.clone()));
        let level = findings.iter().filter(|it| !it.is_muted).map(|it| it.level).min();
        ListedPipeline { pipeline, level }
    };
    Json(PipelineList {
        pipelines: cluster.pipelines().into_iter().map(listed).collect(),
        workers: WorkerCalls::of_all(&cluster.nodes),
        unanswered: [&unresponsive[..], &cluster.down].concat(),
    })
}

async fn page(cx: RequestContext, Path(name): Path<String>) -> Result<Response, ApiError> {
    let (cluster, unresponsive) = cx.cluster().await;
    let unanswered = [&unresponsive[..], &cluster.down].concat();
    let Some(pipeline) = cluster.pipelines().into_iter().find(|it| it.name == name) else {
        cx.access().metadata().report_if_denied(Operation::Describe, Resource::Group(&name));
        if unanswered.is_empty() {
            return Err(ApiError::missing("pipeline", &name));
        }
        let error = "Some nodes did not respond, and the others do not run this pipeline.";
        return Err(ApiError::Unavailable(error.to_owned()));
    };
    let metadata = cx.access().metadata();
    Ok(Json(json!({
        "statement": metadata.visible_statement(&name).map(|it| &it.text),
        "step": next_step(&cx, &pipeline),
        "workers": workers_of(&cluster, &pipeline),
        "findings": cluster.about(&About::Pipeline(name)),
        "pipeline": pipeline,
        "unanswered": unanswered,
    }))
    .into_response())
}

/// The calls of the workers that a pipeline uses, from all pipelines.
fn workers_of(cluster: &Cluster, pipeline: &PipelineStats) -> Vec<WorkerCalls> {
    let mut workers = WorkerCalls::of_all(&cluster.nodes);
    workers.retain(|calls| pipeline.workers.iter().any(|it| it.worker == calls.name));
    workers
}

/// How to pause a pipeline, or to make it run again.
fn next_step(cx: &RequestContext, pipeline: &PipelineStats) -> Step {
    let commands = cx.commands();
    let name = pipeline.name.clone();
    let step = |text, what| Step::new(text, commands.about(what, &pipeline.name));
    let mut step = match pipeline.state {
        _ if pipeline.stopped.is_some() => restart_step(pipeline, &commands),
        PipelineState::Paused => step("To resume it:", "pipeline resume")
            .with_action(Action::ResumePipeline { pipeline: name }),
        _ => step("To pause it:", "pipeline pause")
            .with_action(Action::PausePipeline { pipeline: name }),
    };
    cx.remove_forbidden_actions(std::slice::from_mut(&mut step));
    step
}
