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
use vltava_metadata::MetadataImage;
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::{Offset, TopicId, TopicName};
use vltava_sql::SqlError;

pub use self::catch_up::{Reports, start};
use self::commits::{OwnCommits, Unconfirmed};
use self::graph::Graph;
use self::report::Report;
pub use self::requests::{AwaitStable, ReachOffsets};
use self::round::{Lag, Outcome};
use self::waits::{Moment, Need, Waits};
use super::Access;

mod catch_up;
mod commits;
mod graph;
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
#[derive(Debug, Default)]
pub struct Freshness {
    state: Mutex<State>,
    /// Wakes the service for [`State::starting`].
    started: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the last [`Moment`].
    moments: u64,
    /// Each entry has the offset of the metadata with which it was last compared.
    entries: HashMap<TopicName, (Offset, Arc<Entry>)>,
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
    fn entry(&self, image: &MetadataImage, topic: &str) -> Option<Arc<Entry>> {
        if let Some((applied, entry)) = self.state.lock().entries.get(topic)
            && *applied >= image.applied
        {
            return Some(entry.clone());
        }
        let topic = image.topic(topic)?;
        let graph = Graph::of_topic(image, topic);
        let entries = &mut self.state.lock().entries;
        if entries.len() > 2 * image.topic_count() {
            entries.retain(|name, _| image.topic(name).is_some());
        }
        let known = entries.get(&topic.name).filter(|(_, entry)| entry.graph == graph);
        let entry = if let Some((_, entry)) = known {
            entry.clone()
        } else {
            let (waits, lag, ended) = Default::default();
            Arc::new(Entry { topic: topic.name.clone(), graph, waits, lag, ended })
        };
        entries.insert(topic.name.clone(), (image.applied, entry.clone()));
        Some(entry)
    }

    /// Returns an outcome that meets the need, if there is one. Starts a wait if one is needed, or will soon
    /// be.
    fn request(&self, entry: &Arc<Entry>, need: Need) -> Option<(Moment, Arc<Outcome>)> {
        let mut state = self.state.lock();
        let (known, starts) = entry.waits.lock().request(need, state.now());
        if starts {
            state.starting.push(Running { entry: entry.clone(), outcome: None });
            self.started.notify_one();
        }
        known
    }
}

impl Access {
    /// Waits until a read of these topics would be fresh, and would have the caller's own commits. Returns
    /// the warnings for the reader. It skips the topics that the caller may not read. Cancel-safe.
    ///
    /// Errors: a materialized view cannot be fresh or has failing rows, or a commit is held back.
    pub async fn await_fresh(
        &self,
        topics: &[&str],
        tolerance: Tolerance,
    ) -> Result<Vec<String>, SqlError> {
        let arrival = self.node.freshness.now();
        if let [topic] = topics {
            return self.await_topic(topic, tolerance, arrival).await;
        }
        let waits = topics.iter().map(|topic| self.await_topic(topic, tolerance, arrival));
        Ok(try_join_all(waits).await?.concat())
    }

    /// Waits until the transactions that are now open in a topic and in the topics before it have ended, and
    /// the statements in between have processed all their records. There is no time limit. Returns the
    /// warnings for the caller, who needs only the permission to read the topic. Cancel-safe.
    ///
    /// Errors: the topic is a materialized view that cannot catch up, or that has failing rows unless
    /// `skips_errors`; the caller cannot read it; or the cluster version is below 7.
    pub async fn flush(&self, topic: &str, skips_errors: bool) -> Result<Vec<String>, SqlError> {
        let entry = self.readable_entry(topic).ok_or_else(|| report::missing(topic))?;
        if !entry.graph.can_wait {
            return Err(report::not_finalized());
        }
        if entry.graph.halt.is_none() {
            requests::await_transactions(&self.node, &entry.graph).await;
        }
        let now = self.node.freshness.now();
        let need = Need { arrival: now, max_staleness: Duration::ZERO, after: now.number };
        self.await_outcome(topic, need, skips_errors).await.ok_or_else(|| report::missing(topic))?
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
        may_read.then(|| self.node.freshness.entry(&self.node.metadata.image(), topic))?
    }

    async fn await_topic(
        &self,
        topic: &str,
        Tolerance { max_staleness, skips_errors }: Tolerance,
        arrival: Moment,
    ) -> Result<Vec<String>, SqlError> {
        let Some(entry) = self.readable_entry(topic) else { return Ok(Vec::new()) };
        let report = Report { access: self, entry: &entry };
        let Some(max_staleness) = max_staleness else { return Ok(report.unchecked()) };
        let Graph { topics, statements, is_view, halt, can_wait } = &entry.graph;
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
        let outcome =
            self.await_outcome(topic, Need { arrival, max_staleness, after }, skips_errors);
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
        let stable = Box::pin(requests::await_stable(&self.node, ends.clone(), committed_at));
        timeout_at(deadline, stable).await.ok()?;
        let mut state = state.lock();
        let now = state.now().number;
        state.commits.confirm(user, &ends, now);
        Some(now)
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
            let entry = freshness.entry(&self.node.metadata.image(), topic)?;
            let report = Report { access: self, entry: &entry };
            if let Some(halt) = &entry.graph.halt {
                return Some(report.halted(halt));
            }
            if entry.graph.statements.is_empty() {
                return Some(Ok(Vec::new()));
            }
            let mut ended = entry.ended.subscribe();
            let Some((began, outcome)) = freshness.request(&entry, need) else {
                ended.changed().await.expect("the entry has the sender");
                continue;
            };
            let verdict = report.verdict(&outcome, skips_errors);
            if verdict.is_ok() && outcome.is_ok() || began.number > need.arrival.number {
                return Some(verdict);
            }
            // The cause may have been removed just before this read.
            need.after = need.arrival.number;
        }
    }
}
