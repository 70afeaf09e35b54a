//! Changes the state of a pipeline, and waits until its tasks on all nodes have followed.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use vltava_base::tasks::spawn_blocking;
use vltava_node::peers::messages::{DescribePipeline, PipelineState};
use vltava_protocol::ids::{NodeId, Timestamp};
use vltava_streams::{Pipeline, PipelineStatus};

use super::ErrorKind::Conflict;
use super::PipelineError;
use crate::{Access, Node};

/// How long a request waits for a pipeline to pause, resume or restart.
pub(super) const CHANGE_WAIT: Duration = Duration::from_secs(8);
/// How long a resumed pipeline is watched, in case it stops again at once.
const FIRST_RECORD_WAIT: Duration = Duration::from_secs(1);
/// How often a request that waits checks the state of the pipeline.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The same for the state on other nodes.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits while this node is starting a SQL pipeline, at most for [`CHANGE_WAIT`].
pub(super) async fn await_start(node: &Node, name: &str) {
    let fence = node.metadata.image().statements.get(name).map(|it| it.fence(name));
    if let Some(fence) = fence {
        let _ = timeout(CHANGE_WAIT, until(|| node.pipelines.has_settled(&fence))).await;
    }
}

/// Pauses a pipeline. Returns when its pending work is delivered and committed, or after [`CHANGE_WAIT`].
pub(super) async fn wait_for_pause(
    node: &Node,
    access: &Access,
    pipeline: &Pipeline,
) -> Result<(), PipelineError> {
    access.pause_pipeline(pipeline.name()).await?;
    let paused = async {
        // A task that starts later commits its offsets once, and would replace those of an operator.
        until_started(node, pipeline).await;
        until(|| !pipeline.is_running()).await;
        while runs_elsewhere(node, pipeline.name()).await {
            tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
        }
    };
    let _ = timeout(CHANGE_WAIT, paused).await;
    Ok(())
}

/// Resets a pipeline. Returns when its state is deleted and its tasks have restarted.
pub(super) async fn wait_for_reset(
    node: &Node,
    pipeline: &Pipeline,
    start: Option<Timestamp>,
) -> Result<(), PipelineError> {
    let name = pipeline.name();
    if pipeline.is_running() || runs_elsewhere(node, name).await {
        return Err(Conflict.because(format!("{name} is running: pause it first")));
    }
    let handle = pipeline.clone();
    spawn_blocking(move || handle.reset()).await?.map_err(|error| Conflict.because(error))?;
    let deadline = Instant::now() + CHANGE_WAIT;
    let restarted = timeout_at(deadline, until(|| pipeline.is_whole())).await;
    restarted
        .map_err(|_| Conflict.because(format!("not all tasks of {name} have restarted yet")))?;
    // A task without a leader applies its offsets later.
    let _ = timeout_at(deadline, until_started(node, pipeline)).await;
    let handle = pipeline.clone();
    spawn_blocking(move || handle.mark_start(start)).await?.map_err(|error| Conflict.because(error))
}

/// Resumes a pipeline. Returns when its tasks make progress, or have stopped again.
pub(super) async fn wait_for_resume(
    access: &Access,
    pipeline: &Pipeline,
) -> Result<(), PipelineError> {
    access.resume_pipeline(pipeline.name()).await?;
    let _ = timeout(CHANGE_WAIT, until(|| !pipeline.is_resuming())).await;
    let before = pipeline.status();
    let _ = timeout(FIRST_RECORD_WAIT, until(|| has_moved(&before, pipeline))).await;
    Ok(())
}

/// The state of a pipeline on each other node; `None` if the node is down or does not respond.
pub(super) async fn describe_elsewhere(
    node: &Node,
    name: &str,
) -> Vec<(NodeId, Option<PipelineState>)> {
    let request = DescribePipeline { pipeline: name.to_owned() };
    let image = node.controller.image();
    let mut responses = Vec::new();
    for &other in image.brokers.keys().filter(|other| **other != node.node_id) {
        let is_up = node.peers.is_alive(other);
        responses
            .push((other, if is_up { node.peers.ask(other, &request).await.ok() } else { None }));
    }
    responses
}

/// Waits until each task that can start has done so, on whichever node.
async fn until_started(node: &Node, pipeline: &Pipeline) {
    loop {
        let others = describe_elsewhere(node, pipeline.name()).await;
        let elsewhere = others.into_iter().filter_map(|(_, state)| Some(state?.active_inputs));
        if elsewhere.sum::<usize>() + pipeline.active_inputs() >= pipeline.expected_inputs() {
            return;
        }
        tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
    }
}

async fn runs_elsewhere(node: &Node, name: &str) -> bool {
    let others = describe_elsewhere(node, name).await;
    others.into_iter().filter_map(|(_, state)| state).any(|state| state.is_running)
}

/// Whether every task has made progress, has nothing to do, or has stopped.
fn has_moved(before: &PipelineStatus, pipeline: &Pipeline) -> bool {
    let now = pipeline.status();
    let tasks = before.tasks.iter().zip(&now.tasks);
    let mut tasks = tasks.map(|(before, now)| {
        // A task that changes between standby and active does not know its lag yet.
        let is_done = now.lag == 0 && !now.is_lag_unknown && now.standby == before.standby;
        is_done || now.stopped.is_some() || now.committable_offset > before.committable_offset
    });
    tasks.all(|has_moved| has_moved)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
