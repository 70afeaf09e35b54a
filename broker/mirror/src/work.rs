//! Copies many topics with a few workers. A topic that fails is retried with a backoff, and does not block
//! the others.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;
use vltava_client::{ClientError, ClusterTopic};
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_protocol::ErrorCode;

use super::access::AccessStatus;
use super::checkpoint::Checkpoints;
use super::progress::{Problem, Progress};
use super::topics::{TopicCopy, has_code};
use super::{Clients, Clusters, MirrorError, copy, resume};

const WORKERS: usize = 8;
/// How long a fetch waits for new records.
const WAIT: Duration = Duration::from_millis(500);
/// The pause of a worker without a topic.
const IDLE: Duration = Duration::from_millis(50);
/// The pause between two steps of a topic of which nothing can be copied.
const BLOCKED_PAUSE: Duration = Duration::from_secs(2);
/// The first and the longest backoff of a topic that fails.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(20);
/// The longest one after an error that ends by itself, such as an election.
const BACKOFF_TRANSIENT_MAX: Duration = Duration::from_secs(4);

/// A topic between two fetches.
struct Job {
    name: String,
    /// `None` before the first fetch, and after a failure.
    copy: Option<TopicCopy>,
    checkpoints: Checkpoints,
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
    /// `None` unless ACLs or quotas are copied.
    pub access: Mutex<Option<AccessStatus>>,
    /// The jobs that no worker has, and the names of all jobs.
    jobs: Mutex<VecDeque<Job>>,
    names: Mutex<HashSet<String>>,
    is_ended: AtomicBool,
}

impl Work {
    pub(super) fn new(clusters: Clusters) -> Arc<Self> {
        Arc::new(Self {
            clusters,
            progress: Progress::default(),
            source_error: Mutex::default(),
            access: Mutex::default(),
            jobs: Mutex::default(),
            names: Mutex::default(),
            is_ended: AtomicBool::new(false),
        })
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
        for topic in &topics {
            if self.names.lock().insert(topic.name.clone()) {
                let name = topic.name.clone();
                let checkpoints = Checkpoints::default();
                let job = Job { name, copy: None, checkpoints, due: Instant::now(), failures: 0 };
                self.jobs.lock().push_back(job);
            }
        }
        self.progress.update_topics(topics);
    }

    async fn run(self: Arc<Self>) {
        let mut clients = None;
        while !self.is_ended() {
            let Some(mut job) = self.next() else {
                tokio::time::sleep(IDLE).await;
                continue;
            };
            // The topic was deleted.
            if self.progress.get(&job.name, |_| ()).is_none() {
                self.names.lock().remove(&job.name);
                continue;
            }
            // A node's failure probably breaks the connections of all workers. A retry uses new ones, because
            // otherwise each worker would fail once, and extend the topic's backoff.
            if job.failures > 0 {
                clients = None;
            }
            match self.advance(&mut clients, &mut job).await {
                Ok(()) => job.failures = 0,
                Err(error) => {
                    // Leaders may have moved, to nodes that this worker does not know yet.
                    (clients, job.copy) = (None, None);
                    let is_unknown = matches!(error, MirrorError::Client(ClientError::Missing(_)));
                    if is_unknown && job.failures == 0 {
                        job.failures = 1;
                        self.progress.change(&job.name, |topic| topic.verified = None);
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
        let now = Instant::now();
        let mut jobs = self.jobs.lock();
        let has_work = |job: &Job| {
            let is_behind = self.progress.get(&job.name, |topic| {
                let is_behind = topic.behind() > 0 || job.checkpoints.is_changed();
                topic.problem.is_none() && is_behind || !topic.is_verified()
            });
            job.copy.is_none() || is_behind != Some(false)
        };
        let first = |is_wanted: &dyn Fn(&Job) -> bool| {
            jobs.iter().position(|job| job.due <= now && is_wanted(job))
        };
        let at = first(&has_work).or_else(|| first(&|_| true))?;
        jobs.remove(at)
    }

    /// Verifies a copy if necessary, and fetches and copies once.
    async fn advance(
        &self,
        clients: &mut Option<Clients>,
        job: &mut Job,
    ) -> Result<(), MirrorError> {
        let Self { clusters, progress, .. } = self;
        let clients = match clients {
            Some(clients) => clients,
            None => clients.insert(clusters.connect().await?),
        };
        let is_due =
            |copy: &TopicCopy| copy.rejection.as_ref().is_some_and(|it| it.1 < Instant::now());
        let mut copy = job.copy.take().filter(|copy| !is_due(copy));
        // A fetch only waits for records once everything is copied and saved.
        let wait =
            if copy.is_none() || job.checkpoints.is_changed() { Duration::ZERO } else { WAIT };
        if copy.is_none() {
            copy = resume::resume(clusters, clients, &job.name, &mut job.checkpoints).await?;
        }
        let Some(mut copy) = copy else { return Ok(()) };
        let stepped = if copy.rejection.is_some() || copy.positions.is_empty() {
            job.due = Instant::now() + BLOCKED_PAUSE;
            Ok(copy.is_unchanged(clients).await?.then(Vec::new))
        } else {
            copy::step(clusters, clients, &mut copy, &mut job.checkpoints, wait).await
        };
        match stepped {
            Ok(Some(undecided)) => {
                progress.record(clusters, &copy, &undecided);
                job.copy = Some(copy);
            }
            Ok(None) => {
                job.due = Instant::now();
                progress.change(&job.name, |topic| topic.verified = None);
            }
            Err(error) => {
                // The positions of groups are still copied up to here.
                progress.record(clusters, &copy, &[]);
                return Err(error);
            }
        }
        Ok(())
    }

    fn back_off(&self, job: &mut Job, error: &MirrorError) {
        let is_transient = matches!(error, MirrorError::Client(error) if error.is_transient());
        let backoff = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(job.failures));
        let backoff_max = if is_transient { BACKOFF_TRANSIENT_MAX } else { BACKOFF_MAX };
        job.due = Instant::now() + backoff.min(backoff_max);
        job.failures += 1;
        let reason = match error {
            _ if job.name != SCHEMAS_TOPIC || is_transient => error.to_string(),
            MirrorError::Client(error) if has_code(error, &[ErrorCode::InvalidTopicException]) => {
                format!(
                    "the schemas are not copied: the registry in {} leads. Run `vltava schema follow` \
                     there, or leave them out with --except {SCHEMAS_TOPIC}",
                    self.clusters.target.name
                )
            }
            _ => format!(
                "the schemas are not copied (--except {SCHEMAS_TOPIC} leaves them out): {error}"
            ),
        };
        let problem = Problem { reason, is_transient };
        self.progress.change(&job.name, |topic| topic.problem = Some(problem));
    }
}
