//! Where a query computes: in the thread of its session at first, and then on the stream threads.
//!
//! **Invariant:** no job outlives the [`QueryThreads`] that has started it, so none uses memory that its
//! query has returned.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use vltava_base::limits::quotas::ClientQuota;
use vltava_sql::SqlState;
use vltava_sql::run::{Answer, Job, Polled, Run, Step, Threads};
use vltava_streams::Jobs;

use super::session::{OWN_TIME_MAX, Session, Stop, cpu_time};

/// A run, and the threads that compute it.
pub(super) struct ThreadedRun {
    /// `None` while a job has it, and after a failure of that job.
    run: Option<Box<Run>>,
    threads: QueryThreads,
    /// The [CPU time of the session](Session::cpu_time) when the query began.
    start: Duration,
}

struct QueryThreads {
    /// `None` while the session computes.
    lent: Option<Lent>,
}

struct Lent {
    jobs: Jobs,
    shared: Arc<Shared>,
    /// Each job has a sender, and nothing is sent. So the channel closes when all jobs have ended.
    running: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

struct Shared {
    quota: Arc<ClientQuota>,
    job_end: Notify,
    has_lost_job: AtomicBool,
}

/// Reports the end of a job when it is dropped, also if the job panics or never starts.
struct Report {
    shared: Arc<Shared>,
    is_complete: bool,
    _running: mpsc::Sender<()>,
}

impl ThreadedRun {
    pub(super) fn new(run: Run, session: &Session) -> Self {
        let threads = QueryThreads { lent: None };
        Self { run: Some(Box::new(run)), threads, start: session.cpu_time() }
    }

    /// See [`Run::step`].
    pub(super) fn step(&mut self, session: &mut Session) -> Result<Step, Stop> {
        self.choose_threads(session)?;
        let run = self.run.as_mut().ok_or_else(interrupted)?;
        match session.work(|| run.poll(&mut self.threads))?? {
            Polled::Step(step) => Ok(step),
            Polled::Compute => Ok(self.work(session, Run::compute)??),
            Polled::Wait => {
                if let Some(Lent { shared, .. }) = &self.threads.lent {
                    session.wait(shared.job_end.notified())?;
                }
                Ok(Step::Busy)
            }
        }
    }

    /// Does a bounded amount of work with the run, and waits for it.
    pub(super) fn work<T: Send + 'static>(
        &mut self,
        session: &mut Session,
        work: impl FnOnce(&mut Run) -> T + Send + 'static,
    ) -> Result<T, Stop> {
        self.choose_threads(session)?;
        let mut run = self.run.take().ok_or_else(interrupted)?;
        if run.must_spill() {
            session.work_long(|| run.spill())??;
        }
        let work = move || (work(&mut run), run);
        let (done, run) = if self.threads.lent.is_none() {
            session.work(work)?
        } else {
            let (sender, done) = oneshot::channel();
            // This waits for the user's quota.
            session.work(|| self.threads.spawn(Box::new(move || drop(sender.send(work())))))?;
            session.wait(done)?.map_err(|_| interrupted())?
        };
        self.run = Some(run);
        Ok(done)
    }

    /// See [`Run::finish`], which sorts all rows at once. Nothing may use the run afterwards.
    pub(super) fn finish(&mut self, session: &mut Session) -> Result<Answer, Stop> {
        let run = self.run.take().ok_or_else(interrupted)?;
        Ok(session.work_long(|| run.finish())??)
    }

    /// Moves to the stream threads once the query has used its own time. Fails if they have lost a job.
    fn choose_threads(&mut self, session: &Session) -> Result<(), Stop> {
        match &self.threads.lent {
            Some(lent) if lent.shared.has_lost_job.load(SeqCst) => return Err(interrupted()),
            None if session.cpu_time().saturating_sub(self.start) >= OWN_TIME_MAX => {
                let jobs = session.access().stream_jobs().map_err(|error| {
                    Stop::failed(
                        format!("cannot use the stream threads: {error}"),
                        "use another node",
                    )
                })?;
                let quota = Arc::clone(&session.quota);
                let shared = Shared { quota, job_end: Notify::new(), has_lost_job: false.into() };
                self.threads.lent =
                    Some(Lent { jobs, shared: Arc::new(shared), running: mpsc::channel() });
            }
            _ => {}
        }
        Ok(())
    }
}

impl Deref for ThreadedRun {
    type Target = Run;

    fn deref(&self) -> &Run {
        self.run.as_ref().expect("a query ends when it loses its run")
    }
}

impl DerefMut for ThreadedRun {
    fn deref_mut(&mut self) -> &mut Run {
        self.run.as_mut().expect("a query ends when it loses its run")
    }
}

impl Threads for QueryThreads {
    fn count(&self) -> usize {
        self.lent.as_ref().map_or(1, |lent| lent.jobs.threads())
    }

    fn spawn(&mut self, job: Job) {
        let Some(Lent { jobs, shared, running }) = &self.lent else { return job() };
        let report =
            Report { shared: Arc::clone(shared), is_complete: false, _running: running.0.clone() };
        // The fields of a tuple are dropped in order, so a job that never starts is freed before its report.
        let both = (job, report);
        jobs.spawn(Box::new(move || {
            let both = both;
            both.1.run(both.0);
        }));
    }
}

impl Drop for QueryThreads {
    fn drop(&mut self) {
        if let Some(Lent { jobs, running: (sender, running), .. }) = self.lent.take() {
            drop((jobs, sender));
            // The jobs that have started do a bounded amount of work.
            _ = running.recv();
        }
    }
}

impl Report {
    fn run(mut self, job: Job) {
        let started = cpu_time();
        job();
        // A client cannot avoid this charge by leaving.
        self.shared.quota.charge_time(cpu_time().saturating_sub(started));
        self.is_complete = true;
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.shared.has_lost_job.fetch_or(!self.is_complete, SeqCst);
        self.shared.job_end.notify_one();
    }
}

fn interrupted() -> Stop {
    let message = "the query was interrupted on a stream thread";
    Stop::failed_with(SqlState::InternalError, message, "see the log of the node")
}
