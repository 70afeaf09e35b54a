//! The pages of pipelines.

use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use vltava_findings::action::Action;
use vltava_findings::rules::{Step, restart_step};
use vltava_findings::stats::{PipelineState, PipelineStats};
use vltava_findings::workers::WorkerCalls;

use super::context::{ConsoleState, RequestContext};

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/pipelines", get(pipelines))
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
