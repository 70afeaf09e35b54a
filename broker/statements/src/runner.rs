//! Runs on this node what the metadata says.
//!
//! One task compares the statements with the pipelines that run. It wakes only when the metadata changes, or
//! to retry a start that has failed. Starts and stops block, so each has a thread while it lasts.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until};
use vltava_access::freshness::ChangedInput;
use vltava_access::{Access, Node};
use vltava_base::supervisor::Watchdog;
use vltava_base::tasks;
use vltava_metadata::MetadataImage;
use vltava_metadata::statements::{Fence, Phase, Statement, Statements, Uses};
use vltava_pipelines::Pipelines;
use vltava_sql::Plan;
use vltava_streams::log_access::LogAccess;
use vltava_streams::log_access::schemas::NoSchema;
use vltava_streams::{Host, Limits, Pipeline, Runtime, raw};

use super::binding::bind_stored;
use super::catalog::{SqlCatalog, is_table};
use super::history::reason_to_stop;
use super::system;
use crate::stream_port::NodeLogs;

/// The most starts at a time, and the most stops.
const AT_ONCE_MAX: usize = 8;
/// The pause before a failed start is repeated. Its cause may be outside the metadata, such as a missing
/// file.
const RETRY: Duration = Duration::from_secs(5);
/// How long a start waits for the registry, which may be starting too, and the pause between its requests.
const REGISTRY_WAIT: Duration = Duration::from_secs(15);
const REGISTRY_PAUSE: Duration = Duration::from_millis(100);

/// All in the metadata on which the pipeline of a statement depends. If it changes, the pipeline restarts. So
/// a node that was running it and a node that starts now come to the same state.
#[derive(Clone, PartialEq, Eq)]
struct Basis {
    statement: Arc<Statement>,
    /// Why its owner may not run it.
    denial: Option<String>,
    /// Why a materialized view would differ from its query.
    changed_input: Option<ChangedInput>,
    /// Whether each input is a table; `None` if it does not exist.
    inputs: Vec<Option<bool>>,
    /// Whether an output for a stream has become a table.
    has_foreign_table: bool,
}

enum State {
    Starting,
    Running(Pipeline),
    Stopping,
    /// With the time of the next attempt, if one can succeed on the same basis.
    Failed(Option<Instant>),
}

/// The end of a start or a stop.
enum Event {
    Started(String, Result<Pipeline, String>),
    Stopped(String),
}

struct Runner {
    node: Arc<Node>,
    wanted: BTreeMap<String, Basis>,
    /// The metadata from which `wanted` was made.
    image: Arc<MetadataImage>,
    slots: BTreeMap<String, (Basis, State)>,
    events: UnboundedSender<Event>,
}

pub(super) fn start(node: &Arc<Node>) {
    stop_without_permission(node);
    let (sender, events) = unbounded_channel();
    let runner = Runner {
        node: node.clone(),
        wanted: BTreeMap::new(),
        image: node.metadata.image(),
        slots: BTreeMap::new(),
        events: sender,
    };
    // It outlives a panic of the service, so that the pipelines keep running.
    let state = Arc::new(Mutex::new((runner, events)));
    node.supervisor.run("start and stop SQL pipelines", &state, |state, watchdog| async move {
        let mut state = state.lock().await;
        let (runner, events) = &mut *state;
        run(runner, events, &watchdog).await;
    });
}

async fn run(runner: &mut Runner, events: &mut UnboundedReceiver<Event>, watchdog: &Watchdog) {
    let node = runner.node.clone();
    if !node.metadata.image().statements.is_empty() {
        // Permissions may have been removed while this node was down. Without a leader of group 0, none can
        // be.
        drop(node.controller.newest_image().await);
    }
    let mut has_changed = true;
    while let Some(statements) = node.pipelines.statements() {
        let pass = watchdog.pass();
        if has_changed {
            let image = node.metadata.image();
            runner.wanted = wanted(runner, &image, &statements);
            runner.image = image;
        }
        runner.stop_outdated();
        runner.start_missing();
        let retry = runner.next_retry();
        drop(pass);
        has_changed = tokio::select! {
            () = node.pipelines.changed() => true,
            Some(event) = events.recv() => {
                runner.on_event(event);
                false
            }
            () = sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() => false,
        };
    }
    // A pipeline that is dropped waits for its tasks, which the shutdown is stopping.
    let slots = std::mem::take(&mut runner.slots);
    drop(tasks::spawn_blocking(move || drop(slots)));
}

/// From now on, a statement reads nothing more after the response to the change that removes its permission.
fn stop_without_permission(node: &Arc<Node>) {
    let weak = Arc::downgrade(node);
    node.metadata.subscribe(move |before, image| {
        if Arc::ptr_eq(&before.acls, &image.acls) && Arc::ptr_eq(&before.users, &image.users) {
            return;
        }
        let Some(node) = weak.upgrade() else { return };
        let access = system(&node);
        for (name, statement) in image.statements.iter() {
            if access.authorize_statement(name, statement).is_err() {
                node.pipelines.begin_stop(name);
            }
        }
    });
}

fn wanted(
    runner: &Runner,
    image: &MetadataImage,
    statements: &Statements,
) -> BTreeMap<String, Basis> {
    let access = system(&runner.node);
    if image.is_restoring() {
        return BTreeMap::new();
    }
    let basis = |(name, statement): (&String, &Arc<Statement>)| {
        let Uses { reads, writes, table, .. } = &statement.uses;
        let is_table = |topic: &String| image.topic(topic).map(|topic| is_table(topic));
        let mut streams = writes.iter().filter(|topic| Some(*topic) != table.as_ref());
        let basis = Basis {
            statement: statement.clone(),
            denial: access.authorize_statement(name, statement).err(),
            changed_input: runner.changed_input(image, name, statement),
            inputs: reads.keys().map(is_table).collect(),
            has_foreign_table: streams.any(|topic| is_table(topic) == Some(true)),
        };
        (name.clone(), basis)
    };
    statements.iter().filter(|(_, it)| it.phase == Phase::Running).map(basis).collect()
}

impl Runner {
    /// The search parses declarations, so it is repeated only if its result can have changed.
    fn changed_input(
        &self,
        image: &MetadataImage,
        name: &str,
        statement: &Arc<Statement>,
    ) -> Option<ChangedInput> {
        let is_unchanged = |topic: &String| {
            image.topic(topic).map(Arc::as_ptr) == self.image.topic(topic).map(Arc::as_ptr)
        };
        if let Some(known) = self.wanted.get(name)
            && Arc::ptr_eq(&known.statement, statement)
            && Arc::ptr_eq(&self.image.cluster_config, &image.cluster_config)
            && statement.uses.reads.keys().all(is_unchanged)
        {
            return known.changed_input.clone();
        }
        ChangedInput::find(&self.node, image, &statement.uses)
    }

    fn count(&self, is_in: fn(&State) -> bool) -> usize {
        self.slots.values().filter(|(_, state)| is_in(state)).count()
    }

    /// Stops the pipelines whose basis has changed, and forgets the failures that may be over.
    fn stop_outdated(&mut self) {
        let mut stopping = self.count(|state| matches!(state, State::Stopping));
        let pipelines = &self.node.pipelines;
        let now = Instant::now();
        self.slots.retain(|name, (basis, state)| {
            let is_outdated = self.wanted.get(name) != Some(basis);
            match state {
                State::Failed(_) if is_outdated => {
                    pipelines.set_failure(&basis.statement.fence(name), None);
                    return false;
                }
                // A resume clears the failure.
                State::Failed(retry) => {
                    return retry.is_none_or(|at| now < at) && pipelines.has_failed(name);
                }
                State::Running(pipeline) if is_outdated || pipeline.watch().is_stopping() => {
                    pipeline.watch().begin_stop();
                }
                _ => return true,
            }
            if stopping < AT_ONCE_MAX
                && let State::Running(pipeline) = std::mem::replace(state, State::Stopping)
            {
                stopping += 1;
                let name = name.clone();
                let events = self.events.clone();
                drop(tasks::spawn_blocking(move || {
                    pipeline.watch().stop();
                    drop(pipeline);
                    drop(events.send(Event::Stopped(name)));
                }));
            }
            true
        });
    }

    fn start_missing(&mut self) {
        let mut starting = self.count(|state| matches!(state, State::Starting));
        for (name, basis) in &self.wanted {
            let changed = basis.changed_input.as_ref();
            let changed = changed.map(|it| format!("it {}: {}", it.cause(), it.remedy()));
            if let Some(reason) = basis.denial.as_ref().or(changed.as_ref()) {
                if !self.node.pipelines.has_failed(name) {
                    fail(&self.node.pipelines, &basis.statement.fence(name), reason);
                }
                let slot = self.slots.entry(name.clone());
                slot.or_insert_with(|| (basis.clone(), State::Failed(None)));
                continue;
            }
            // The rebuild whose changelogs it takes over must have stopped.
            let is_taken = |name: &String| self.slots.contains_key(name);
            if starting >= AT_ONCE_MAX || is_taken(name) || is_taken(&basis.statement.namespace) {
                continue;
            }
            starting += 1;
            self.spawn_start(name, &basis.statement);
            self.slots.insert(name.clone(), (basis.clone(), State::Starting));
        }
    }

    /// Not on the blocking pool: a start can wait for half a minute, and a shutdown waits for that pool.
    fn spawn_start(&self, name: &str, statement: &Arc<Statement>) {
        let fence = statement.fence(name);
        let logs = NodeLogs::new(&self.node, Handle::current());
        let host = StatementHost {
            node: Arc::downgrade(&self.node),
            logs: logs.of_statement(fence.clone(), statement.clone()),
            statement: statement.clone(),
            fence,
            tasks: Handle::current(),
        };
        let events = self.events.clone();
        let spawned = thread::Builder::new().name("statement-start".to_owned()).spawn(move || {
            let started = catch_unwind(AssertUnwindSafe(|| host.start()));
            let panicked = |_| {
                Err("a panic occurred while the pipeline was starting: see the log of the node"
                    .to_owned())
            };
            drop(events.send(Event::Started(host.fence.name, started.unwrap_or_else(panicked))));
        });
        if let Err(error) = spawned {
            let failed = Err(format!("cannot start a thread: {error}"));
            drop(self.events.send(Event::Started(name.to_owned(), failed)));
        }
    }

    fn on_event(&mut self, event: Event) {
        let pipelines = &self.node.pipelines;
        match event {
            Event::Stopped(name) => {
                pipelines.unregister_statement(&name);
                self.slots.remove(&name);
            }
            Event::Started(name, started) => {
                let (basis, state) = self.slots.get_mut(&name).expect("a start keeps its slot");
                *state = match started {
                    Ok(pipeline) => State::Running(pipeline),
                    Err(reason) => {
                        pipelines.unregister_statement(&name);
                        fail(pipelines, &basis.statement.fence(&name), &reason);
                        State::Failed(Some(Instant::now() + RETRY))
                    }
                };
            }
        }
    }

    fn next_retry(&self) -> Option<Instant> {
        let retry = |(_, state): &(Basis, State)| match state {
            State::Failed(retry) => *retry,
            _ => None,
        };
        self.slots.values().filter_map(retry).min()
    }
}

fn fail(pipelines: &Pipelines, fence: &Fence, reason: &str) {
    if pipelines.set_failure(fence, Some(reason)) {
        tracing::error!(pipeline = fence.name, reason, "cannot run the statement");
    }
}

/// This node, as the pipeline of one statement sees it. A start that waits does not keep the node alive.
struct StatementHost {
    node: Weak<Node>,
    logs: NodeLogs,
    fence: Fence,
    statement: Arc<Statement>,
    tasks: Handle,
}

impl StatementHost {
    fn node(&self) -> io::Result<Arc<Node>> {
        self.node.upgrade().ok_or_else(|| io::Error::other("the node is shutting down"))
    }

    fn owner(&self) -> Result<Access, String> {
        let node = self.node().map_err(|error| error.to_string())?;
        system(&node).authorize_statement(&self.fence.name, &self.statement)
    }

    /// Binds the statement with the permissions of its owner. Blocks.
    fn bind(&self) -> Result<Plan, String> {
        let deadline = Instant::now() + REGISTRY_WAIT;
        loop {
            match self.tasks.block_on(SqlCatalog::of_stored(self.owner()?, &self.statement)) {
                Ok(catalog) => return bind_stored(&catalog, &self.statement),
                Err(NoSchema::Unavailable(_)) if Instant::now() < deadline => {
                    thread::sleep(REGISTRY_PAUSE);
                }
                Err(error) => return Err(format!("cannot get its schemas: {error}")),
            }
        }
    }

    /// Starts the tasks of the statement. Blocks.
    fn start(&self) -> Result<Pipeline, String> {
        let name = &self.fence.name;
        let statement = &*self.statement;
        let plan = self.bind()?;
        let owner = self.owner()?;
        let limits = Limits {
            task_state_bytes: usize::try_from(owner.config().sql_task_state_bytes).ok(),
            cpu_share: owner.config().sql_cpu_percent.map(|percent| f64::from(percent) / 100.0),
        };
        drop(owner);
        let rows = statement.rebuilt_rows();
        let topology = plan.topology(&statement.namespace, rows.as_deref());
        let has_switched = *name != statement.namespace;
        if let Some((rows, table)) =
            rows.filter(|_| has_switched).zip(statement.uses.table.as_ref())
        {
            topology.drain(&rows, (raw(), raw())).to(table);
        }
        if statement.uses.is_view {
            let (name, statement) = (name.clone(), self.statement.clone());
            topology
                .stop_at_deleted(move |tp, unread| reason_to_stop(&name, &statement, tp, unread));
        }
        topology.renamed(name).limits(limits).run_in(self).map_err(|error| error.to_string())
    }
}

impl Host for StatementHost {
    fn log_access(&self) -> Arc<dyn LogAccess> {
        Arc::new(self.logs.clone())
    }

    fn runtime(&self) -> io::Result<Arc<Runtime>> {
        self.node()?.pipelines.runtime()
    }

    fn register(&self, pipeline: &Pipeline) -> bool {
        let Ok(node) = self.node() else { return false };
        let is_registered = node.pipelines.register_statement(pipeline, &self.fence);
        // A permission that was removed during the start has found no pipeline to stop.
        if system(&node).authorize_statement(&self.fence.name, &self.statement).is_err() {
            pipeline.watch().begin_stop();
        }
        is_registered
    }
}
