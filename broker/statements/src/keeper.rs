//! Completes drops and rebuilds, on the leader of group 0. Every step can be repeated, so the next leader
//! starts again from the statement's phase.
//!
//! A rebuild writes its rows to an internal topic. When it has caught up, its pipeline *switches*:
//!
//! ```text
//! 1  the old statement stops; every node confirms that it writes nothing more to the table
//! 2  the table gets its differences from the internal topic, as of that topic's end, and its declaration
//! 3  the old state is deleted, and that end is committed as the pipeline's offset
//! 4  the pipeline gets the text and the changelogs of the rebuild, and copies the rest of the internal topic
//! ```
//!
//! The rebuild runs throughout, and keeps its internal topic for good. So no step has to find a moment at
//! which it has no outputs in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;
use vltava_access::Node;
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks::Task;
use vltava_metadata::decide::statements::{
    begin_switch, complete_switch, delete_state, fenced, finish_drop,
};
use vltava_metadata::image::TopicImage;
use vltava_metadata::statements::{Fence, Phase, Statement, base_name, rebuild_of};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_node::peers::messages::StatementRequest;
use vltava_protocol::ids::{PartitionIndex, TopicPartition};
use vltava_streams::Pipeline;
use vltava_streams::log_access::{Position, TopicIdPartition};

use super::differences::TableUpdate;
use super::requests::{ask, ask_coordinator};
use super::results::{OldRows, check_new_views, declaration_of, redeclare};
use super::system;
use crate::stream_port::offsets;

/// The pause between two checks while there is work, and between two attempts.
const PAUSE: Duration = Duration::from_millis(100);
/// Work that has failed for this long is reported, and then repeated less often.
const FAILING_MAX: Duration = Duration::from_secs(10);
const FAILING_PAUSE: Duration = Duration::from_secs(2);
/// A rebuild has caught up if it takes less than this for the records that its inputs have now.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);

pub(super) async fn run(node: Arc<Node>, watchdog: Watchdog) {
    let mut jobs: BTreeMap<String, Task> = BTreeMap::new();
    loop {
        node.metadata.until(|| !work(&node.metadata.image()).is_empty()).await;
        let _pass = watchdog.pass();
        jobs.retain(|_, job| !job.is_finished());
        for fence in work(&node.metadata.image()).into_iter().filter(|_| is_keeper(&node)) {
            let job = jobs.entry(fence.name.clone());
            job.or_insert_with(|| watchdog.spawn(complete(node.clone(), fence)));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn is_keeper(node: &Node) -> bool {
    node.controller.group_zero().leadership().is_leader
}

/// The statements that wait for the keeper.
fn work(image: &MetadataImage) -> Vec<Fence> {
    let waiting = image.statements.iter().filter(|(name, it)| waits(image, name, it));
    waiting.map(|(name, statement)| statement.fence(name)).collect()
}

fn waits(image: &MetadataImage, name: &str, statement: &Statement) -> bool {
    let base = base_name(name);
    if image.is_restoring() {
        return false;
    }
    statement.phase != Phase::Running
        || base != name && image.statements.get(base).is_some_and(|it| it.phase == Phase::Running)
}

/// Works on a statement until it has changed, or another node is the keeper.
async fn complete(node: Arc<Node>, fence: Fence) {
    let mut first_failure: Option<Instant> = None;
    while is_keeper(&node) {
        let image = node.metadata.image();
        let statement = fence.statement(&image.statements);
        let Some(statement) = statement.filter(|it| waits(&image, &fence.name, it)) else { break };
        let result = match statement.phase {
            Phase::Running => {
                let has_changed = || fence.statement(&node.metadata.image().statements).is_none();
                tokio::select! {
                    result = switch_if_caught_up(&node, &fence, statement) => result,
                    () = node.metadata.until(has_changed) => Ok(()),
                }
            }
            Phase::Dropping => clear(&node, &fence).await,
            Phase::Switching => {
                node.pipelines.set_switching(&fence.name, true);
                let switched = switch(&node, &fence).await;
                node.pipelines.set_switching(&fence.name, false);
                switched
            }
        };
        // A single attempt may take long, so the time counts from the end of the first one that has failed.
        first_failure = result.is_err().then(|| first_failure.unwrap_or_else(Instant::now));
        let is_lasting = first_failure.is_some_and(|at| at.elapsed() > FAILING_MAX);
        let reason = result.err().filter(|_| is_lasting);
        if node.pipelines.set_obstacle(&fence, reason.as_deref()) {
            tracing::warn!(pipeline = fence.name, reason, "cannot complete a drop or a rebuild");
        }
        tokio::time::sleep(if reason.is_some() { FAILING_PAUSE } else { PAUSE }).await;
    }
    node.pipelines.set_obstacle(&fence, None);
}

async fn clear(node: &Arc<Node>, fence: &Fence) -> Result<(), String> {
    delete_group(node, fence).await?;
    let cleared = node.controller.clear_statement(&|image| finish_drop(image, fence)).await;
    cleared.map_err(|error| format!("cannot delete its state: {error}"))?;
    tracing::info!(pipeline = fence.name, "dropped the statement");
    Ok(())
}

async fn delete_group(node: &Arc<Node>, fence: &Fence) -> Result<(), String> {
    let request = StatementRequest::DeleteGroup(fence.clone());
    let deleted = ask_coordinator(node, &fence.name, request).await;
    deleted.map(drop).map_err(|code| format!("cannot delete its offsets: {code}"))
}

async fn switch_if_caught_up(
    node: &Arc<Node>,
    fence: &Fence,
    rebuild: &Arc<Statement>,
) -> Result<(), String> {
    // If it does not run, its own status says why.
    let Some(pipeline) = node.pipelines.get(&fence.name) else { return Ok(()) };
    if !has_caught_up(node, fence, pipeline).await? {
        return Ok(());
    }
    let image = node.metadata.image();
    let (rows, table) = topics_of(&image, rebuild)?;
    if rows.partitions.len() != table.partitions.len() {
        let name = &table.name;
        return Err(format!(
            "{name} has gained partitions during the rebuild: drop it, and start another"
        ));
    }
    // The switch would stop the old statement, and then wait.
    if let Some(down) = image.brokers.keys().find(|other| !node.peers.is_alive(**other)) {
        return Err(format!(
            "it has caught up, but the switch needs all nodes, and node {down} is down"
        ));
    }
    check_new_views(node, &fence.name, rebuild).await?;
    let begun = node.controller.change_statement(&|image| begin_switch(image, fence)).await;
    begun.map(drop).map_err(|error| format!("cannot begin the switch: {error}"))
}

/// Waits until a rebuild has processed what its inputs have now, and then what has arrived meanwhile. It is
/// an error if a materialized view would get failing rows, because nobody could read it after the switch.
async fn has_caught_up(
    node: &Arc<Node>,
    fence: &Fence,
    pipeline: Pipeline,
) -> Result<bool, String> {
    if node.metadata.image().version < ClusterVersion::V7 {
        return Ok(poll_tasks(pipeline).await);
    }
    let is_whole = pipeline.is_whole();
    drop(pipeline);
    let access = system(node);
    let catch_up = || async {
        let result = timeout(CATCH_UP_MAX, access.catch_up_rebuild(fence)).await;
        // The error is worded for the node, which may see more than a user.
        result.unwrap_or(Ok(false)).map_err(|_| {
            let name = &fence.name;
            format!(
                "it has caught up, but has failing rows: correct them, or run `DROP PIPELINE \"{name}\"`"
            )
        })
    };
    Ok(is_whole && catch_up().await? && catch_up().await?)
}

/// The same while the cluster may have nodes of release 1.1, whose tasks do not hold a request.
async fn poll_tasks(pipeline: Pipeline) -> bool {
    let (sender, result) = oneshot::channel();
    let wait = move || {
        let catch_up = || pipeline.catch_up(Instant::now() + CATCH_UP_MAX).is_ok();
        let _ = sender.send(pipeline.is_whole() && catch_up() && catch_up());
    };
    // Not on the blocking pool, for which a shutdown waits.
    let spawned = std::thread::Builder::new().name("rebuild-watch".to_owned()).spawn(wait);
    spawned.is_ok() && result.await.unwrap_or(false)
}

/// The topic with the rows of a rebuild, and its table.
fn topics_of<'i>(
    image: &'i MetadataImage,
    rebuild: &Statement,
) -> Result<(&'i TopicImage, &'i TopicImage), String> {
    let topic = |name: Option<String>| {
        let name = name.unwrap_or_default();
        image.topic(&name).map(|it| &**it).ok_or_else(|| format!("topic {name} does not exist"))
    };
    Ok((topic(rebuild.rebuilt_rows())?, topic(rebuild.uses.table.clone())?))
}

/// The caller has marked this node as switching. Each keeper does so before it asks the others, so of two,
/// at least one finds the other.
async fn switch(node: &Arc<Node>, fence: &Fence) -> Result<(), String> {
    for &other in node.metadata.image().brokers.keys() {
        let is_writing = if other == node.node_id {
            Ok(node.pipelines.is_started(&fence.name))
        } else {
            ask(node, other, StatementRequest::IsWriting(fence.clone())).await
        };
        if is_writing != Ok(false) {
            return Err(format!(
                "its switch waits until node {other} confirms that the old statement has stopped: start that \
                 node, or remove it from the cluster"
            ));
        }
    }
    // Another keeper may have completed the switch before this one asked.
    let failed = |error: &dyn std::fmt::Display| format!("cannot switch to its rebuild: {error}");
    let image = node.controller.newest_image().await.map_err(|error| failed(&error))?;
    fenced(&image, fence).map_err(|error| failed(&error))?;
    let (name, rebuild) =
        rebuild_of(&image.statements, &fence.name).ok_or_else(|| failed(&"it is gone"))?;
    let (rows, table) = topics_of(&image, rebuild).map_err(|error| failed(&error))?;

    let declaration = declaration_of(node, rebuild).await.map_err(|error| failed(&error))?;
    let declare = |rows| redeclare(node, fence, (&rebuild.uses, declaration.as_ref()), rows);
    // The types come before the rows, for the readers that are created meanwhile. The key comes after them.
    declare(OldRows::Kept).await.map_err(|error| failed(&error))?;
    let update = TableUpdate { access: system(node), fence, rebuild, rows, table };
    let ends = update.run().await.map_err(|error| failed(&error))?;
    declare(OldRows::Replaced).await.map_err(|error| failed(&error))?;

    delete_group(node, fence).await?;
    let cleared = node.controller.clear_statement(&|image| delete_state(image, fence)).await;
    cleared.map_err(|error| failed(&error))?;
    // A task that has written no entry yet starts at the committed offsets.
    let inputs = rebuild.uses.reads.keys().filter_map(|input| image.topic(input));
    let inputs: Vec<_> = inputs.flat_map(|topic| partitions_of(topic)).collect();
    let committed = offsets::committed(node.clone(), name.clone(), inputs.clone(), false).await;
    let committed = inputs.into_iter().zip(committed.map_err(|code| failed(&code))?);
    let mut positions: Vec<_> = committed.filter_map(|(input, at)| Some((input, at?))).collect();
    positions.extend(partitions_of(rows).into_iter().zip(ends.into_iter().map(Position::at)));
    let commit = offsets::commit(node.clone(), fence.name.clone(), positions, Some(fence.clone()));
    commit.await.map_err(|code| failed(&code))?;

    let switched = node.controller.change_views(&|image| complete_switch(image, fence)).await;
    switched.map_err(|error| failed(&error))?;
    tracing::info!(pipeline = fence.name, "switched to the rebuilt statement");
    Ok(())
}

fn partitions_of(topic: &TopicImage) -> Vec<TopicIdPartition> {
    let partition = |index| TopicIdPartition {
        topic_id: topic.id,
        tp: TopicPartition::new(topic.name.clone(), PartitionIndex(index)),
    };
    (0..topic.partitions.len() as i32).map(partition).collect()
}
