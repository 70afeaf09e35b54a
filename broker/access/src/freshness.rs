//! Makes a read wait until its topic has the results of everything before it. `docs/internals/fresh-reads.md`
//! has the reasons.
//!
//! ```text
//! read ─> commits ─> waits ─> catch_up ─> round ─> requests ─> the leaders of inputs, and the tasks
//!         its own    joins or  the service  decides
//!         writes     starts one             the levels
//! ```
//!
//! **Invariant:** a read of a materialized view is as fresh as it has asked for, or it fails. Nothing here is
//! stored, so a node that starts knows no topic to be fresh.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use vltava_base::resources::{FixedPool, Pool};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::{TopicId, TopicName};
use vltava_sql::SqlError;

pub use self::catch_up::{Reports, start};
use self::commits::{OwnCommits, Unconfirmed};
use self::graph::{Basis, Graph};
pub use self::inputs::{BoundInput, ChangedInput};
use self::report::Report;
pub use self::requests::{AwaitStable, ReachOffsets};
use self::round::{Lag, Outcome};
use self::waits::{Moment, Need, Waits};
use super::{Access, Node};

mod catch_up;
mod commits;
mod graph;
mod inputs;
mod report;
mod requests;
mod round;
#[cfg(test)]
mod tests;
mod waits;

/// How long a read waits for a materialized view, or for its user's own commits.
const VIEW_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long it waits for the output of a pipeline.
const PIPELINE_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a read accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tolerance {
    /// How old the results of statements may be. With `None`, the read does not wait at all.
    pub max_staleness: Option<Duration>,
    /// Whether failing rows cause a warning instead of an error.
    pub skips_errors: bool,
}

impl Default for Tolerance {
    fn default() -> Self {
        Self { max_staleness: Some(Duration::from_secs(1)), skips_errors: false }
    }
}

/// What a node knows about the freshness of the topics that are read through it.
#[derive(Debug)]
pub struct Freshness {
    state: Mutex<State>,
    /// Wakes the service for [`State::starting`].
    started: Notify,
    /// Each running wait has one, and so has each request that is held until the end of a transaction.
    permits: Pool,
}

impl Default for Freshness {
    fn default() -> Self {
        let permits = FixedPool::FreshWaits.create();
        Self { state: Mutex::default(), started: Notify::new(), permits }
    }
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last [`Moment`].
    moments: u64,
    entries: HashMap<TopicName, (Basis, Arc<Entry>)>,
    commits: OwnCommits,
    starting: Vec<Running>,
}

impl State {
    fn now(&mut self) -> Moment {
        self.moments += 1;
        Moment { at: Instant::now(), number: self.moments }
    }
}

/// The waits for a topic. It is replaced when its graph changes, and so is what they have found.
#[derive(Debug)]
struct Entry {
    topic: TopicName,
    graph: Graph,
    waits: Mutex<Waits<Arc<Outcome>>>,
    /// Why the running wait has not ended, once that is known.
    lag: Mutex<Option<Lag>>,
    /// Changes when a wait ends. Each reader that waits has a receiver.
    ended: watch::Sender<()>,
}

impl Entry {
    fn lag(&self) -> Option<Lag> {
        self.lag.lock().clone()
    }
}

/// The running wait of an entry. It ends when this is dropped, also without an outcome.
#[derive(Debug)]
struct Running {
    entry: Arc<Entry>,
    /// Those of the user who has started it.
    permits: Pool,
    outcome: Option<Outcome>,
}

impl Drop for Running {
    fn drop(&mut self) {
        *self.entry.lag.lock() = None;
        self.entry.waits.lock().end(self.outcome.take().map(Arc::new));
        self.entry.ended.send_replace(());
    }
}

impl Freshness {
    fn now(&self) -> Moment {
        self.state.lock().now()
    }

    /// The entry of a topic, unless that does not exist.
    fn entry(&self, node: &Node, topic: &str) -> Option<Arc<Entry>> {
        let image = &*node.metadata.image();
        if let Some((basis, entry)) = self.state.lock().entries.get_mut(topic)
            && basis.advance(image, &entry.graph)
        {
            return Some(entry.clone());
        }
        let topic = image.topic(topic)?;
        let graph = Graph::of_topic(node, image, topic);
        let entries = &mut self.state.lock().entries;
        if entries.len() > 2 * image.topic_count() {
            entries.retain(|name, _| image.topic(name).is_some());
        }
        let entry = match entries.get(&topic.name) {
            // Another reader has had a newer image.
            Some((basis, entry)) if basis.applied > image.applied => return Some(entry.clone()),
            Some((_, entry)) if entry.graph == graph => entry.clone(),
            _ => {
                let (waits, lag, ended) = Default::default();
                Arc::new(Entry { topic: topic.name.clone(), graph, waits, lag, ended })
            }
        };
        entries.insert(topic.name.clone(), (Basis::of(image, &entry.graph), entry.clone()));
        Some(entry)
    }
}

impl Access {
    /// Waits until a read of these topics would be fresh, and would have the caller's own commits. The
    /// caller's open transaction has writes to the topics `uncommitted`. Returns the warnings for the reader.
    /// It skips the topics that the caller may not read. Cancel-safe.
    ///
    /// Errors: a materialized view cannot be fresh, has failing rows, or depends on an uncommitted write; or
    /// a commit is held back.
    pub async fn await_fresh(
        &self,
        topics: &[&str],
        tolerance: Tolerance,
        uncommitted: &[TopicId],
    ) -> Result<Vec<String>, SqlError> {
        let arrival = self.node.freshness.now();
        if let [topic] = topics {
            return self.await_topic(topic, tolerance, uncommitted, arrival).await;
        }
        let waits = topics.iter().map(|it| self.await_topic(it, tolerance, uncommitted, arrival));
        Ok(try_join_all(waits).await?.concat())
    }

    /// Waits until the transactions that are now open in these topics and in those before them have ended,
    /// and the statements in between have processed all their records. There is no time limit. Returns the
    /// warnings for the caller, who needs only the permission to read these topics. Cancel-safe.
    ///
    /// Errors: a topic is a materialized view that cannot catch up, or that has failing rows unless
    /// `skips_errors`; it depends on one of the topics `uncommitted`; the caller cannot read it; or the
    /// cluster version is below 7.
    pub async fn flush(
        &self,
        topics: &[&str],
        skips_errors: bool,
        uncommitted: &[TopicId],
    ) -> Result<Vec<String>, SqlError> {
        let waits = topics.iter().map(|topic| self.flush_topic(topic, skips_errors, uncommitted));
        Ok(try_join_all(waits).await?.concat())
    }

    async fn flush_topic(
        &self,
        topic: &str,
        skips_errors: bool,
        uncommitted: &[TopicId],
    ) -> Result<Vec<String>, SqlError> {
        let entry = self.readable_entry(topic).ok_or_else(|| report::missing(topic))?;
        if !entry.graph.can_wait {
            return Err(report::not_finalized());
        }
        let report = Report { access: self, entry: &entry };
        report.check_committed(uncommitted)?;
        if entry.graph.halt.is_none() {
            requests::await_transactions(&self.node, &self.wait_permits(), &entry.graph).await;
        }
        let now = self.node.freshness.now();
        let need = Need { arrival: now, max_staleness: Duration::ZERO, after: now.number };
        let verdict = self.await_outcome(topic, need, skips_errors).await;
        let mut warnings = verdict.ok_or_else(|| report::missing(topic))??;
        warnings.extend(report.defect());
        Ok(warnings)
    }

    /// The outputs of all statements that the caller may read. Of a statement that writes a table, only that.
    pub fn outputs_of_statements(&self) -> Vec<String> {
        let metadata = self.metadata();
        let mut topics = Vec::new();
        for uses in metadata.statements().values().map(|statement| &statement.uses) {
            let is_result = |it: &&String| uses.table.as_ref().is_none_or(|table| table == *it);
            topics.extend(uses.writes.iter().filter(is_result).cloned());
        }
        topics.sort_unstable();
        topics.dedup();
        topics.retain(|topic| {
            metadata.may(Operation::Read, Resource::Topic(topic.as_str().into()))
                && metadata.visible_topic(topic).is_some()
        });
        topics
    }

    /// Notes the offsets after the records that the caller has committed.
    pub(super) fn note_commit(&self, ends: &[requests::End]) {
        let image = self.node.metadata.image();
        let exists = |topic| image.topic_by_id(topic).is_some();
        let commits = &mut self.node.freshness.state.lock().commits;
        commits.note(self.caller.principal.name(), ends, Instant::now(), &exists);
    }

    fn readable_entry(&self, topic: &str) -> Option<Arc<Entry>> {
        let may_read = self.metadata().may(Operation::Read, Resource::Topic(topic.into()));
        may_read.then(|| self.node.freshness.entry(&self.node, topic))?
    }

    fn wait_permits(&self) -> Pool {
        self.portion(&self.node.freshness.permits)
    }

    async fn await_topic(
        &self,
        topic: &str,
        tolerance: Tolerance,
        uncommitted: &[TopicId],
        arrival: Moment,
    ) -> Result<Vec<String>, SqlError> {
        let Some(entry) = self.readable_entry(topic) else { return Ok(Vec::new()) };
        let report = Report { access: self, entry: &entry };
        let mut warnings = match tolerance.max_staleness {
            None => report.unchecked(),
            Some(max_staleness) => {
                if entry.graph.is_view {
                    report.check_committed(uncommitted)?;
                }
                let need = Need { arrival, max_staleness, after: 0 };
                self.await_entry(&entry, need, tolerance.skips_errors).await?
            }
        };
        warnings.extend(report.defect());
        Ok(warnings)
    }

    /// Waits for the caller's commits, and then for the statements, until the time limit of a read.
    async fn await_entry(
        &self,
        entry: &Entry,
        need: Need,
        skips_errors: bool,
    ) -> Result<Vec<String>, SqlError> {
        let (report, arrival) = (Report { access: self, entry }, need.arrival);
        let Graph { topics, statements, is_view, halt, can_wait, .. } = &entry.graph;
        let (own, inputs) = topics.split_at(1);
        let mut deadline = arrival.at + VIEW_WAIT_MAX;
        if *can_wait && self.await_own_commits(own, deadline).await.is_none() {
            return Err(report.held_back());
        }
        if statements.is_empty() {
            return Ok(Vec::new());
        }
        if !is_view {
            // While a pipeline is behind, its readers do not each lose a second.
            let began = entry.waits.lock().running().map_or(arrival.at, |began| began.at);
            deadline = began.min(arrival.at) + PIPELINE_WAIT_MAX;
        }
        let inputs = if *can_wait && halt.is_none() { inputs } else { &[] };
        let Some(after) = self.await_own_commits(inputs, deadline).await else {
            return report.behind(Some(entry.lag().unwrap_or(Lag::OwnCommit)));
        };
        let outcome = self.await_outcome(&entry.topic, Need { after, ..need }, skips_errors);
        match timeout_at(deadline, outcome).await {
            // If the topic was deleted, the read reports that.
            Ok(verdict) => verdict.unwrap_or(Ok(Vec::new())),
            Err(_) => report.behind(entry.lag()),
        }
    }

    /// Waits until the last stable offsets of these topics have passed the caller's commits. Returns the
    /// number of a moment at which they had, or `None` after the deadline.
    async fn await_own_commits(&self, topics: &[(TopicId, i32)], deadline: Instant) -> Option<u64> {
        let state = &self.node.freshness.state;
        let user = self.caller.principal.name();
        let Unconfirmed { ends, committed_at, confirmed } =
            state.lock().commits.unconfirmed(user, topics.iter().map(|(id, _)| *id));
        let Some(committed_at) = committed_at else { return Some(confirmed) };
        let permits = self.wait_permits();
        let stable =
            Box::pin(requests::await_stable(&self.node, &permits, ends.clone(), committed_at));
        timeout_at(deadline, stable).await.ok()?;
        let mut state = state.lock();
        let now = state.now().number;
        state.commits.confirm(user, &ends, now);
        Some(now)
    }

    /// Returns an outcome that meets the need, if there is one. Starts a wait if one is needed, or will soon
    /// be.
    fn request_wait(&self, entry: &Arc<Entry>, need: Need) -> Option<(Moment, Arc<Outcome>)> {
        let freshness = &self.node.freshness;
        let mut state = freshness.state.lock();
        let (known, starts) = entry.waits.lock().request(need, state.now());
        if starts {
            let permits = self.wait_permits();
            state.starting.push(Running { entry: entry.clone(), permits, outcome: None });
            freshness.started.notify_one();
        }
        known
    }

    /// Waits for an outcome that meets the need, and returns what it means for the reader. `None` if the
    /// topic does not exist.
    async fn await_outcome(
        &self,
        topic: &str,
        mut need: Need,
        skips_errors: bool,
    ) -> Option<Result<Vec<String>, SqlError>> {
        let freshness = &self.node.freshness;
        loop {
            let entry = freshness.entry(&self.node, topic)?;
            let report = Report { access: self, entry: &entry };
            if let Some(halt) = &entry.graph.halt {
                return Some(report.halted(halt));
            }
            if entry.graph.statements.is_empty() {
                return Some(Ok(Vec::new()));
            }
            let mut ended = entry.ended.subscribe();
            let Some((began, outcome)) = self.request_wait(&entry, need) else {
                ended.changed().await.expect("the entry has the sender");
                continue;
            };
            let is_new = began.number > need.arrival.number;
            match &*outcome {
                Ok(all) => match report.first_error(all, skips_errors) {
                    None => {
                        return Some(Ok(all.iter().filter_map(|it| report.skipped(it)).collect()));
                    }
                    Some(it) if is_new => return Some(Err(Box::pin(report.failed(it)).await)),
                    Some(_) => {}
                },
                Err(halt) if is_new => return Some(report.halted(halt)),
                Err(_) => {}
            }
            // The cause may have been removed just before this read.
            need.after = need.arrival.number;
        }
    }
}
