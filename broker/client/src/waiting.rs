//! Reports what the client waits for, once a wait has lasted some seconds.
//!
//! **Invariant:** the client waits only through this module: for a broker in `for_step`, and between two
//! attempts in [`Wait::retry`]; a `Throttle` reports here too. So no command hangs without a reason.

use std::fmt::Display;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

/// Longer than an election, and than the initial delay of a rebalance.
const REPORTED_AFTER: Duration = Duration::from_secs(4);
/// A node delays its response to `ElectLeaders` for five seconds, in case leaders are elected normally.
const ELECTION_REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

static REPORTER: OnceLock<fn(&str)> = OnceLock::new();

/// Reports the long waits of all clients of this process to `reporter`, each once, with its reason, and the
/// failures that they work around. Only the first call counts. Without it, nothing is reported.
pub fn report_to(reporter: fn(&str)) {
    REPORTER.get_or_init(|| reporter);
}

pub(crate) fn report(line: &str) {
    if let Some(reporter) = REPORTER.get() {
        reporter(line);
    }
}

pub(crate) fn report_wait(reason: &dyn Display) {
    report(&format!("still waiting: {reason}"));
}

/// A wait that consists of several attempts. It begins when it is created.
#[derive(Debug)]
pub struct Wait {
    since: Instant,
    is_reported: bool,
}

impl Wait {
    pub fn begin() -> Self {
        Self { since: Instant::now(), is_reported: false }
    }

    /// Notes that the wait continues, and why.
    pub fn note(&mut self, reason: &dyn Display) {
        if !self.is_reported && self.since.elapsed() >= REPORTED_AFTER {
            self.is_reported = true;
            report_wait(reason);
        }
    }

    /// Pauses before the next attempt. Returns false at once if the wait has lasted for `limit`.
    pub async fn retry(&mut self, limit: Duration, reason: &(dyn Display + Sync)) -> bool {
        if self.since.elapsed() >= limit {
            return false;
        }
        self.note(reason);
        tokio::time::sleep(RETRY_BACKOFF).await;
        true
    }
}

/// Runs one step of an exchange with `address`; `None` if it takes longer than `limit`. `what` names the
/// request.
pub(crate) async fn for_step<F: Future>(
    address: &str,
    what: &str,
    limit: Duration,
    step: F,
) -> Option<F::Output> {
    let mut step = std::pin::pin!(step);
    let usual = if what == "ElectLeaders" { ELECTION_REPORTED_AFTER } else { REPORTED_AFTER };
    if let Ok(done) = tokio::time::timeout(limit.min(usual), &mut step).await {
        return Some(done);
    }
    let rest = limit.checked_sub(usual).filter(|rest| !rest.is_zero())?;
    report_wait(&format!("{address} has not responded to {what}"));
    tokio::time::timeout(rest, step).await.ok()
}
