//! Copies many topics with a few workers. A topic that fails is retried with a backoff, and does not block
//! the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use vltava_client::{Client, ClientError, ClusterTopic};
use vltava_node::clock::Clock;
use vltava_protocol::ids::Offset;

use super::progress::{Problem, Progress, TopicProgress};
use super::topics::TopicCopy;
use super::{Clusters, copy, resume, settings};
use crate::CommandError;

const WORKERS: usize = 8;
/// How long a fetch waits for new records.
const WAIT: Duration = Duration::from_millis(500);
/// The pause of a worker without a topic.
const IDLE: Duration = Duration::from_millis(50);
/// The first and the longest backoff of a topic that fails.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(20);

/// A topic between two fetches.
struct Job {
    name: String,
    /// `None` before the first fetch, and after a failure.
    copy: Option<TopicCopy>,
    /// The earliest time of its next fetch.
    due: Instant,
    failures: u32,
}

/// What the workers share.
pub(super) struct Work {
    pub clusters: Clusters,
    pub progress: Progress,
    /// Why the last poll of the source failed.
    pub source_error: Mutex<Option<String>>,
    jobs: Mutex<VecDeque<Job>>,
    is_ended: AtomicBool,
}

impl Work {
    pub(super) fn new(clusters: Clusters) -> Arc<Self> {
        let (progress, source_error, jobs) =
            (Progress::default(), Mutex::default(), Mutex::default());
        Arc::new(Self { clusters, progress, source_error, jobs, is_ended: AtomicBool::new(false) })
    }

    pub(super) fn start(self: &Arc<Self>) -> JoinSet<()> {
        (0..WORKERS).map(|_| self.clone().run()).collect()
    }

    /// Stops the workers after their current step. If a request were canceled, its outcome would be unknown.
    pub(super) fn end(&self) {
        self.is_ended.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Relaxed)
    }

    /// Replaces the list of topics, and adds a job for each new one.
    pub(super) fn update_topics(&self, topics: Vec<ClusterTopic>) {
        let job = |name| Job { name, copy: None, due: Instant::now(), failures: 0 };
        let new = self.progress.update_topics(topics);
        self.jobs.lock().extend(new.into_iter().map(job));
    }

    async fn run(self: Arc<Self>) {
        let mut clients = None;
        while !self.is_ended() {
            let Some(mut job) = self.next() else {
                tokio::time::sleep(IDLE).await;
                continue;
            };
            // The topic was deleted.
            let Some(original) = self.progress.get(&job.name, |topic| topic.original.clone())
            else {
                continue;
            };
            match self.advance(&mut clients, &mut job, &original).await {
                Ok(()) => {
                    job.failures = 0;
                    let reason = job.copy.as_ref().and_then(TopicCopy::refusal);
                    let problem = reason.map(|reason| Problem { reason, is_transient: false });
                    self.progress.change(&job.name, |topic| {
                        if problem.is_none() {
                            topic.copied_ms = Clock::default().now().0;
                        }
                        topic.problem = problem;
                    });
                    // Check it again later: the copy may have been deleted by then.
                    if job.copy.as_ref().is_some_and(|copy| copy.positions.is_empty()) {
                        job.copy = None;
                        job.due = Instant::now() + BACKOFF_MAX;
                    }
                }
                Err(error) => {
                    // Leaders may have moved, to nodes that this worker does not know yet.
                    clients = None;
                    let is_unknown = matches!(error, CommandError::Client(ClientError::Missing(_)));
                    if is_unknown && job.failures == 0 {
                        job.failures = 1;
                    } else {
                        self.back_off(&mut job, &error);
                    }
                }
            }
            self.jobs.lock().push_back(job);
        }
    }

    /// The next topic. Those that are known to have new records come first.
    fn next(&self) -> Option<Job> {
        let (now, mut jobs) = (Instant::now(), self.jobs.lock());
        let has_work = |job: &Job| {
            let is_whole = job.copy.as_ref().is_some_and(|copy| copy.refused.is_empty());
            job.copy.is_none()
                || is_whole && self.progress.get(&job.name, TopicProgress::behind) != Some(0)
        };
        let first = |is_wanted: &dyn Fn(&Job) -> bool| {
            jobs.iter().position(|job| job.due <= now && is_wanted(job))
        };
        let at = first(&has_work).or_else(|| first(&|_| true))?;
        jobs.remove(at)
    }

    /// Fetches and copies once.
    async fn advance(
        &self,
        clients: &mut Option<(Client, Client)>,
        job: &mut Job,
        original: &ClusterTopic,
    ) -> Result<(), CommandError> {
        if clients.is_none() {
            let (mut source, mut target) =
                (self.clusters.source().await?, self.clusters.target().await?);
            // Loads the addresses of the nodes.
            source.cluster(Some(&[]), false).await?;
            target.cluster(Some(&[]), false).await?;
            *clients = Some((source, target));
        }
        let clients = clients.as_mut().expect("just connected");
        let mut wait = WAIT;
        let copy = match &mut job.copy {
            Some(copy) if copy.is_current(original) => copy,
            stale => {
                *stale = None;
                // A fetch only waits for records once everything is copied.
                wait = Duration::ZERO;
                stale.insert(self.prepare(clients, original).await?)
            }
        };
        let before = copy.positions.clone();
        for fetched in clients.0.fetch_batches(&copy.source, &copy.positions, wait).await? {
            if !copy::copy(&self.clusters, clients, copy, &fetched).await? {
                // Next time, it is compared with the original.
                job.copy = None;
                return Ok(());
            }
            let at = copy.positions[&fetched.partition];
            let is_undecided = (Offset::ZERO..=at).contains(&fetched.stable) && at < fetched.end;
            self.progress.record_position(copy, fetched.partition, is_undecided);
        }
        // Without an append, a deleted copy would go unnoticed.
        if copy.positions == before && copy.is_deleted(&mut clients.1).await? {
            self.progress.change(&job.name, |topic| topic.copied.clear());
            job.copy = None;
        }
        Ok(())
    }

    /// Creates what is missing of a copy, and finds out where it ends.
    async fn prepare(
        &self,
        (source, target): &mut (Client, Client),
        original: &ClusterTopic,
    ) -> Result<TopicCopy, CommandError> {
        let mut copy = TopicCopy::prepare(&self.clusters, source, target, original).await?;
        let is_outbound = self.clusters.is_outbound();
        let own = self.progress.get(&copy.name, Clone::clone);
        let own = own.filter(|own| own.copy_id == copy.target.id && own.copy_of == copy.of);
        let is_in_use = match &self.clusters.tables {
            Some(tables) => tables.resume(&self.clusters, source, target, &mut copy).await?,
            None => resume::resume(&self.clusters, source, target, &mut copy, own.as_ref()).await?,
        };
        // Once producers have switched, the settings and partitions of the copy are left alone.
        if !is_in_use {
            if copy.has_extra_partitions {
                return Err(CommandError::Failed(format!(
                    "{} has more partitions in {} than in {}. If its clients have moved already, leave it out \
                     with --except",
                    copy.name,
                    self.clusters.target_name(),
                    self.clusters.source_name()
                )));
            }
            let TopicCopy { target: topic, settings, is_new, .. } = &copy;
            settings::align(target, topic, settings, is_outbound, *is_new).await?;
        }
        self.progress.change(&copy.name, |topic| {
            let refused = copy.refused.iter().map(|(partition, refused)| (*partition, refused.at));
            topic.copied = copy.positions.clone().into_iter().chain(refused).collect();
            topic.copy_of.clone_from(&copy.of);
            topic.copy_id = copy.target.id;
            topic.copied_ms = copy.copied_ms;
        });
        Ok(copy)
    }

    fn back_off(&self, job: &mut Job, error: &CommandError) {
        job.copy = None;
        let backoff =
            BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(job.failures)).min(BACKOFF_MAX);
        job.due = Instant::now() + backoff;
        job.failures += 1;
        let is_transient = matches!(error, CommandError::Client(error) if error.is_transient());
        let problem = Problem { reason: error.to_string(), is_transient };
        self.progress.change(&job.name, |topic| topic.problem = Some(problem));
    }
}
