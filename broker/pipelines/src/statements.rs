//! What the registry knows of SQL pipelines: which exist, and why one has no tasks here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vltava_metadata::statements::{Fence, Phase, Statements};
use vltava_node::background::leader_balance::LocalPipelines;
use vltava_protocol::ids::{Offset, TopicName};
use vltava_streams::{Pipeline, PipelineStatus, PipelineWatch};

use super::Pipelines;

/// The statements of the cluster, and their state on this node.
#[derive(Default)]
pub(super) struct StatementStates {
    pub(super) all: Arc<Statements>,
    /// The revision of each that is registered.
    started: BTreeMap<String, Offset>,
    /// Why one cannot run here.
    pub(super) failures: Reasons,
    /// Why this node cannot complete a drop or a rebuild.
    obstacles: Reasons,
    /// Those to whose tables this node may be writing the rows of a rebuild.
    switching: BTreeSet<String>,
}

/// By name, each with the revision to which it applies.
type Reasons = BTreeMap<String, (Offset, String)>;

impl StatementStates {
    /// Takes the statements of a new image, and forgets the reasons of their earlier states.
    pub(super) fn update(&mut self, all: Arc<Statements>) {
        for reasons in [&mut self.failures, &mut self.obstacles] {
            reasons.retain(|name, (at, _)| all.get(name).is_some_and(|it| it.revision == *at));
        }
        self.all = all;
    }

    /// The names of the registered pipelines whose statements were dropped.
    pub(super) fn dropped(&self) -> impl Iterator<Item = &String> {
        self.started
            .keys()
            .filter(|name| self.all.get(*name).is_none_or(|it| it.phase == Phase::Dropping))
    }
}

/// Sets or clears a reason, unless the statement has changed. Returns whether the reason is new.
fn set(all: &Statements, reasons: &mut Reasons, fence: &Fence, reason: Option<&str>) -> bool {
    if fence.statement(all).is_none() {
        return false;
    }
    let Some(reason) = reason else {
        reasons.remove(&fence.name);
        return false;
    };
    let before = reasons.insert(fence.name.clone(), (fence.revision, reason.to_owned()));
    before.is_none_or(|(_, before)| before != reason)
}

impl Pipelines {
    /// The status of one pipeline or of all, including the SQL pipelines that have no tasks here. By name.
    pub fn statuses(&self, only: Option<&str>) -> Vec<PipelineStatus> {
        let running = only.map_or_else(|| self.all(), |name| self.get(name).into_iter().collect());
        let running = running.iter().map(|it| (it.name().to_owned(), it.status()));
        let mut statuses: BTreeMap<_, _> = running.collect();
        let state = self.state.lock();
        let StatementStates { all, failures, obstacles, .. } = &state.statements;
        for (name, statement) in all.iter().filter(|(it, _)| only.is_none_or(|name| name == *it)) {
            let status = statuses.entry(name.clone()).or_insert_with(|| PipelineStatus {
                name: name.clone(),
                state: if state.paused.contains(name) { "paused" } else { "starting" }.to_owned(),
                ..PipelineStatus::default()
            });
            if state.is_restoring {
                "paused".clone_into(&mut status.state);
                status.reason = Some("no pipeline runs until `vltava restore finish`".to_owned());
                continue;
            }
            let (failure, obstacle) = (failures.get(name), obstacles.get(name));
            status.reason = failure.or(obstacle).map(|(_, reason)| reason.clone());
            let phase = match statement.phase {
                Phase::Running if failure.is_none() => continue,
                _ if status.reason.is_some() => "stopped",
                Phase::Switching => "switching",
                Phase::Running | Phase::Dropping => "dropping",
            };
            phase.clone_into(&mut status.state);
        }
        statuses.into_values().collect()
    }

    /// The number of rebuilds that have caught up, and whose switch this node cannot begin. They still run,
    /// whereas a drop or a switch that keeps failing has the state `stopped`.
    pub fn blocked_rebuilds(&self) -> usize {
        let state = self.state.lock();
        let StatementStates { all, obstacles, .. } = &state.statements;
        let statements = obstacles.keys().filter_map(|name| all.get(name));
        statements.filter(|it| it.phase == Phase::Running).count()
    }

    /// Whether this state of a statement runs here, is known not to, or is over.
    pub fn has_settled(&self, fence: &Fence) -> bool {
        let state = self.state.lock();
        let states = &state.statements;
        let known = state.known.get(&fence.name);
        fence.statement(&states.all).is_none_or(|statement| statement.phase != Phase::Running)
            || states.started.get(&fence.name) == Some(&fence.revision)
                && known.is_some_and(|it| !it.is_stopping())
            || states.failures.contains_key(&fence.name)
            || state.is_restoring
    }

    /// The pipeline of this state of a statement, unless it is starting or stopping. The error is the reason
    /// why it cannot run here.
    pub fn of_statement(&self, fence: &Fence) -> Result<Option<Pipeline>, String> {
        let state = self.state.lock();
        let StatementStates { started, failures, .. } = &state.statements;
        if let Some((_, reason)) = failures.get(&fence.name).filter(|it| it.0 == fence.revision) {
            return Err(reason.clone());
        }
        let is_started = started.get(&fence.name) == Some(&fence.revision);
        let known = state.known.get(&fence.name).filter(|it| is_started && !it.is_stopping());
        Ok(known.and_then(PipelineWatch::upgrade))
    }

    /// The statements as this node runs them. `None` once it is shutting down.
    pub fn statements(&self) -> Option<Arc<Statements>> {
        let state = self.state.lock();
        (!state.is_closed).then(|| state.statements.all.clone())
    }

    /// Waits until the metadata has changed, or a statement that has failed was resumed. For one waiter.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Like [`Pipelines::register`], for the pipeline of a statement. Also returns `false` if the statement
    /// has changed.
    pub fn register_statement(&self, pipeline: &Pipeline, fence: &Fence) -> bool {
        let mut state = self.state.lock();
        let is_added = fence.statement(&state.statements.all).is_some() && state.add(pipeline);
        if is_added {
            state.statements.started.insert(fence.name.clone(), fence.revision);
            state.statements.failures.remove(&fence.name);
        }
        is_added
    }

    /// Makes the tasks of a statement read nothing more. Does not wait.
    pub fn begin_stop(&self, name: &str) {
        let state = self.state.lock();
        let is_statement = state.statements.started.contains_key(name);
        if let Some(pipeline) = state.known.get(name).filter(|_| is_statement) {
            pipeline.begin_stop();
        }
    }

    /// Forgets the pipeline of a statement after it has stopped. Requests may still have references to it.
    pub fn unregister_statement(&self, name: &str) {
        let mut state = self.state.lock();
        if state.statements.started.remove(name).is_some() {
            state.known.remove(name);
        }
    }

    /// Sets or clears why a statement cannot run here. Returns whether the reason is new.
    pub fn set_failure(&self, fence: &Fence, reason: Option<&str>) -> bool {
        let states = &mut self.state.lock().statements;
        set(&states.all, &mut states.failures, fence, reason)
    }

    pub fn has_failed(&self, name: &str) -> bool {
        self.state.lock().statements.failures.contains_key(name)
    }

    /// Sets or clears why a drop or a rebuild does not complete. Returns whether the reason is new.
    pub fn set_obstacle(&self, fence: &Fence, reason: Option<&str>) -> bool {
        let states = &mut self.state.lock().statements;
        set(&states.all, &mut states.obstacles, fence, reason)
    }

    /// Notes whether this node may be writing the rows of a rebuild to the table of a statement.
    pub fn set_switching(&self, name: &str, is_switching: bool) {
        let switching = &mut self.state.lock().statements.switching;
        if is_switching {
            switching.insert(name.to_owned());
        } else {
            switching.remove(name);
        }
    }

    /// Whether a statement has tasks here, which may be stopping.
    pub fn is_started(&self, name: &str) -> bool {
        self.state.lock().statements.started.contains_key(name)
    }

    /// Whether this node may be writing to the table of a statement, by its tasks or for a switch.
    pub fn is_writing(&self, name: &str) -> bool {
        let states = &self.state.lock().statements;
        states.started.contains_key(name) || states.switching.contains(name)
    }
}

impl LocalPipelines for Pipelines {
    fn led_topics(&self) -> Vec<(String, Vec<TopicName>)> {
        let leading = self.all().into_iter().filter(Pipeline::can_lead);
        leading.map(|pipeline| (pipeline.name().to_owned(), pipeline.led_topics())).collect()
    }

    fn is_of_program(&self, name: &str) -> bool {
        let state = self.state.lock();
        !state.statements.started.contains_key(name)
            && state.known.get(name).is_some_and(|known| !known.is_dropped())
    }
}
