//! Runs the waits of this node: it sends the requests that a [`Round`] decides, and repeats them after a
//! failover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use vltava_metadata::statements::Fence;
use vltava_node::peers::messages::PartitionId;
use vltava_node::peers::request::THIS_NODE;
use vltava_protocol::ids::{NodeId, Offset, TopicName};
use vltava_sql::SqlError;
use vltava_streams::{OnError, PipelineReport, TaskGroup};

use super::graph::{Cause, Graph, Halt};
use super::report::Report;
use super::requests::{self, ReachOffsets, TASK_HOLD_MAX, TaskTarget};
use super::round::{Failing, Group, Lag, Layout, Outcome, Round, Step, Task};
use super::{Entry, Running};
use crate::{Access, Node};

/// The first time for which tasks hold a request. Their response says why a read still waits, so it must come
/// within the time limit of that read. It is not shorter, and it doubles, because a task that is asked again
/// also waits for its newer outputs.
const PIPELINE_HOLD_MIN: Duration = Duration::from_millis(400);
const VIEW_HOLD_MIN: Duration = Duration::from_secs(4);
/// An interim state can fail, so a wait that finds new failing rows in a view is repeated for this long.
const REPEATED_MAX: Duration = Duration::from_secs(1);
const REPEAT_PAUSE: Duration = Duration::from_millis(10);
/// A wait ends if it has had no reader for this long.
const UNREAD_MAX: Duration = Duration::from_secs(1);

/// Gets the reports of all nodes on the pipeline with a name.
pub type Reports = Arc<dyn Fn(String) -> BoxFuture<'static, Vec<PipelineReport>> + Send + Sync>;

/// Starts the service that runs the waits of readers. Before cluster version 7, they only check `reports`.
pub fn start(node: &Arc<Node>, reports: Reports) {
    let context = (node.clone(), reports);
    node.supervisor.run("wait for fresh results", &context, |(node, reports), _| async move {
        let mut waits = FuturesUnordered::new();
        loop {
            let starting = std::mem::take(&mut node.freshness.state.lock().starting);
            waits.extend(starting.into_iter().map(|it| Box::pin(run(&node, &reports, it))));
            tokio::select! {
                () = node.freshness.started.notified() => {}
                Some(()) = waits.next() => {}
            }
        }
    });
}

impl Access {
    /// Waits until the tasks of a rebuild have processed what their inputs have now, including the open
    /// transactions. Returns false if it has halted or changed. It needs cluster version 7. Cancel-safe.
    ///
    /// Errors: it would replace a materialized view, and has failing rows that it does not skip.
    pub async fn catch_up_rebuild(&self, fence: &Fence) -> Result<bool, SqlError> {
        let image = self.node.metadata.image();
        let Some(statement) = fence.statement(&image.statements) else { return Ok(false) };
        let mut graph = Graph::of_statement(&self.node, &image, &fence.name, statement);
        graph.is_view = statement.uses.is_view;
        if graph.halt.is_some() {
            return Ok(false);
        }
        requests::await_transactions(&self.node, &self.wait_permits(), &graph).await;
        let (waits, lag, ended) = Default::default();
        let entry = Entry { topic: TopicName::new(&fence.name), graph, waits, lag, ended };
        let Ok(all) = wait(&self.node, &entry).await else { return Ok(false) };
        let report = Report { access: self, entry: &entry };
        match report.first_error(&all, false) {
            Some(failing) => Err(report.failed(failing).await),
            None => Ok(true),
        }
    }
}

/// Runs a wait until it has an outcome, its graph has changed, or its readers have left.
async fn run(node: &Arc<Node>, reports: &Reports, mut running: Running) {
    let entry = &*running.entry.clone();
    let has_changed = || {
        let current = node.freshness.entry(node, &entry.topic);
        current.is_none_or(|current| current.graph != entry.graph)
    };
    let is_unread = async {
        loop {
            let since = Instant::now();
            sleep(UNREAD_MAX).await;
            if entry.ended.is_closed() && !entry.waits.lock().is_requested_since(since) {
                break;
            }
        }
    };
    let permits = running.permits.clone();
    let outcome = async {
        *entry.lag.lock() = Some(Lag::Queued);
        let _permit = permits.acquire(1).await;
        *entry.lag.lock() = None;
        if entry.graph.can_wait {
            wait(node, entry).await
        } else {
            survey(reports, &entry.graph).await
        }
    };
    running.outcome = tokio::select! {
        biased;
        () = node.metadata.until(has_changed) => None,
        outcome = outcome => Some(outcome),
        () = is_unread => None,
    };
}

/// Passes through the tasks. While their inputs change, new failing rows may be those of an interim state.
async fn wait(node: &Arc<Node>, entry: &Entry) -> Outcome {
    let known = entry.waits.lock().last_outcome();
    let (mut outcome, mut ends) = pass(node, &entry.graph, &entry.lag).await;
    let deadline = Instant::now() + REPEATED_MAX;
    while entry.graph.is_view
        && outcome.as_ref().is_ok_and(|failing| !failing.is_empty())
        && known.as_deref() != Some(&outcome)
        && Instant::now() < deadline
    {
        sleep(REPEAT_PAUSE).await;
        let before = ends;
        (outcome, ends) = pass(node, &entry.graph, &entry.lag).await;
        if ends == before {
            break;
        }
    }
    outcome
}

/// What the reports say about the statements. Nodes of release 1.1 can tell no more than that.
async fn survey(reports: &Reports, graph: &Graph) -> Outcome {
    let all = join_all(graph.statements.iter().map(|it| reports(it.fence.name.clone()))).await;
    let mut failing = Vec::new();
    for (statement, reports) in all.iter().enumerate() {
        let Some(PipelineReport { status, .. }) = reports.first() else { continue };
        let tasks = status.tasks.iter().filter(|task| task.sink.is_none());
        let stopped = tasks.clone().find_map(|task| task.stopped.clone());
        if let Some(reason) =
            status.reason.clone().filter(|_| status.state == "stopped").or(stopped)
        {
            return Err(Halt { statement, cause: Cause::Stopped(reason) });
        }
        let rows = tasks.filter_map(|task| task.failing_rows.get().copied());
        let rows = rows.fold(0, u64::saturating_add);
        failing.extend((rows > 0).then_some(Failing { statement, rows, is_skipped: false }));
    }
    Ok(failing)
}

/// Completes a round, and keeps `lag` up to date. Also returns its [`Round::sum_of_ends`].
async fn pass(node: &Arc<Node>, graph: &Graph, lag: &Mutex<Option<Lag>>) -> (Outcome, i64) {
    let mut attempts = requests::attempts(node);
    loop {
        let layouts = (0..graph.statements.len()).map(|at| layout_of(node, graph, at));
        match layouts.collect::<Result<Vec<_>, _>>() {
            Ok(layouts) => {
                let mut round = Round::new(&graph.statements, &layouts);
                if let Some(outcome) = complete(node, graph, &mut round, lag).await {
                    return (outcome, round.sum_of_ends);
                }
            }
            Err(NoLayout::Halted(halt)) => return (Err(halt), 0),
            Err(NoLayout::Starting(statement)) => *lag.lock() = Some(Lag::Starting(statement)),
        }
        attempts.retry_read().await;
    }
}

enum NoLayout {
    Halted(Halt),
    Starting(usize),
}

/// The tasks of a statement. Every node runs every statement, so this node knows them too.
fn layout_of(node: &Node, graph: &Graph, statement: usize) -> Result<Layout, NoLayout> {
    let pipeline = node.pipelines.of_statement(&graph.statements[statement].fence);
    let stopped = |reason| NoLayout::Halted(Halt { statement, cause: Cause::Stopped(reason) });
    let pipeline = pipeline.map_err(stopped)?.ok_or(NoLayout::Starting(statement))?;
    let image = node.metadata.image();
    let input = |name: &TopicName| image.topic(name).map(|it| (it.id, it.partitions.len() as i32));
    let group = |TaskGroup { changelog, inputs }: &TaskGroup| {
        let inputs = inputs.iter().map(input).collect::<Option<_>>()?;
        Some(Group { changelog: image.topic(changelog)?.id, inputs })
    };
    let levels = pipeline.levels().iter().map(|level| level.iter().map(group).collect());
    let levels = levels.collect::<Option<_>>().ok_or_else(|| {
        // Tasks whose changelog is missing for good say so.
        let reason = pipeline.status().tasks.into_iter().find_map(|task| task.stopped);
        reason.map_or(NoLayout::Starting(statement), stopped)
    })?;
    Ok(Layout { levels, skips_errors: pipeline.on_error() == Some(OnError::Skip) })
}

/// Sends the requests of a round. `None` if one of its topics was deleted, as by a reset.
async fn complete(
    node: &Arc<Node>,
    graph: &Graph,
    round: &mut Round,
    lag: &Mutex<Option<Lag>>,
) -> Option<Outcome> {
    let mut attempts = requests::attempts(node);
    let hold_min = if graph.is_view { VIEW_HOLD_MIN } else { PIPELINE_HOLD_MIN };
    let mut hold = hold_min;
    loop {
        let sent_at = Instant::now();
        let topics: Vec<_> = match round.step() {
            Step::Done(outcome) => return Some(outcome),
            Step::FindEnds(partitions) => {
                let any: Vec<_> = partitions.iter().map(|it| (*it, Offset::ZERO)).collect();
                let found = requests::find_stable(node, &any).await;
                for (partition, it) in &found {
                    round.on_end(*partition, it.offset);
                }
                if found.len() == partitions.len() {
                    hold = hold_min;
                    // A read that fails in a later step must not name a cause that has ended.
                    *lag.lock() = None;
                    continue;
                }
                partitions.iter().map(|(topic, _)| *topic).collect()
            }
            Step::Reach(tasks) => {
                let changelogs = tasks.iter().map(|(task, _)| task.changelog.0).collect();
                reach(node, graph, round, tasks, hold).await;
                changelogs
            }
        };
        let Some(cause) = round.lag().filter(|_| !round.is_halted()) else { continue };
        *lag.lock() = Some(cause);
        if !topics.iter().all(|topic| requests::exists(node, *topic)) {
            return None;
        }
        if sent_at.elapsed() >= hold {
            hold = TASK_HOLD_MAX.min(hold * 2);
        } else {
            attempts.retry_read().await;
        }
    }
}

/// Sends one [`ReachOffsets`] to each node with tasks, and gives the responses to the round.
async fn reach(
    node: &Arc<Node>,
    graph: &Graph,
    round: &mut Round,
    tasks: Vec<(Task, Vec<Offset>)>,
    hold: Duration,
) {
    let mut by_leader: BTreeMap<NodeId, (Vec<PartitionId>, Vec<TaskTarget>)> = BTreeMap::new();
    for (Task { statement, changelog: (topic, partition), inputs }, ends) in tasks {
        // If a task has no leader because it cannot run at all, every node knows why.
        let leader = node.router.leader(topic, partition).unwrap_or(node.node_id);
        let (changelogs, targets) = by_leader.entry(leader).or_default();
        let statement = graph.statements[statement].fence.clone();
        changelogs.push((topic, partition));
        targets.push(TaskTarget {
            statement,
            partition,
            ends: inputs.into_iter().zip(ends).collect(),
        });
    }
    let requests = by_leader.into_iter().map(|(leader, (changelogs, tasks))| async move {
        let request = ReachOffsets { tasks, hold_ms: hold.as_millis() as u32 };
        let handle = |it: ReachOffsets| async move { Ok(it.respond(node).await) };
        let states = node.router.handle_at(&THIS_NODE, leader, request, handle).await;
        (changelogs, states.unwrap_or_default())
    });
    let mut responses: FuturesUnordered<_> = requests.collect();
    while !round.is_halted()
        && let Some((changelogs, states)) = responses.next().await
    {
        changelogs.into_iter().zip(states).for_each(|(task, state)| round.on_state(task, state));
    }
}
