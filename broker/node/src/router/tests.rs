//! Runs random attempts against a model that knows which of them have taken effect.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Attempts, FailedAttempt, Retry};
use crate::peers::events::LeaderWatch;

const TIMEOUT: Duration = Duration::from_millis(300);

/// Attempts that end after [`TIMEOUT`].
fn attempts<E>(retry: Retry, changes: &watch::Sender<()>) -> Attempts<E> {
    let leaders = LeaderWatch::new(changes.subscribe());
    Attempts { leaders, retry, deadline: Instant::now() + TIMEOUT, unknown: None }
}

/// The error of a write whose attempts fail in this way. `None` if it is repeated after the last one.
pub(crate) async fn error_after<E: Clone>(
    retry: Retry,
    failures: impl IntoIterator<Item = FailedAttempt<E>>,
) -> Option<E> {
    let changes = watch::Sender::new(());
    let mut attempts = attempts(retry, &changes);
    for failed in failures {
        if let Err(error) = attempts.retry_write(failed).await {
            return Some(error);
        }
    }
    None
}

/// What an error says about the write, with the number of its attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reported {
    Rejected(usize),
    Unknown(usize),
}

/// What has happened to the attempts of one write.
#[derive(Debug, Default)]
struct Model {
    failures: Vec<FailedAttempt<Reported>>,
    /// How many attempts have taken effect.
    applied: usize,
}

impl Model {
    fn attempt(&mut self, random: &mut ChaCha8Rng) -> Result<(), FailedAttempt<Reported>> {
        if random.random_bool(0.1) {
            self.applied += 1;
            return Ok(());
        }
        let is_unknown = random.random_bool(0.2);
        self.applied += usize::from(is_unknown && random.random_bool(0.5));
        let number = self.failures.len();
        let error = if is_unknown { Reported::Unknown(number) } else { Reported::Rejected(number) };
        let failed = FailedAttempt { error, is_unknown, is_temporary: random.random_bool(0.9) };
        self.failures.push(failed.clone());
        Err(failed)
    }
}

#[tokio::test(start_paused = true)]
async fn write_that_may_be_applied_is_never_rejected_and_repeated_only_if_idempotent() {
    let (mut rejected_retries, mut timeouts) = (0, 0);
    for seed in 0..2000 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let retry = if seed % 2 == 0 { Retry::IfRejected } else { Retry::Idempotent };
        let changes = watch::Sender::new(());
        let mut model = Model::default();
        let deadline = Instant::now() + TIMEOUT;
        let mut attempts = attempts(retry, &changes);
        let result = loop {
            assert!(Instant::now() <= deadline, "seed {seed}: an attempt starts too late");
            sleep(Duration::from_millis(random.random_range(0..40))).await;
            if random.random_bool(0.5) {
                changes.send_replace(());
            }
            let Err(failed) = model.attempt(&mut random) else { break Ok(()) };
            let is_final = !failed.is_temporary || failed.is_unknown && retry == Retry::IfRejected;
            let is_late = Instant::now() >= deadline;
            timeouts += usize::from(is_late && !is_final);
            let retried = attempts.retry_write(failed).await;
            assert_eq!(retried.is_err(), is_final || is_late, "seed {seed}: {model:?}");
            if retried.is_err() {
                break retried;
            }
        };
        assert!(model.applied <= 1 || retry == Retry::Idempotent, "seed {seed}: {model:?}");
        let last = model.failures.last();
        match result {
            Ok(()) => {}
            Err(error @ Reported::Rejected(_)) => {
                assert_eq!(model.applied, 0, "seed {seed}: {model:?}");
                assert!(model.failures.iter().all(|it| !it.is_unknown), "seed {seed}: {model:?}");
                assert_eq!(Some(error), last.map(|it| it.error), "seed {seed}");
            }
            Err(Reported::Unknown(number)) => {
                let last_unknown = model.failures.iter().rposition(|it| it.is_unknown);
                assert_eq!(Some(number), last_unknown, "seed {seed}");
                rejected_retries += usize::from(last.is_some_and(|it| !it.is_unknown));
            }
        }
    }
    assert!(rejected_retries > 100 && timeouts > 100, "{rejected_retries}, {timeouts}");
}

#[tokio::test(start_paused = true)]
async fn read_is_repeated_until_the_deadline() {
    let changes = watch::Sender::new(());
    let begun = Instant::now();
    let mut attempts: Attempts = attempts(Retry::Idempotent, &changes);
    let mut retries = 0;
    while attempts.retry_read().await {
        retries += 1;
    }
    assert_eq!((retries, begun.elapsed()), (6, TIMEOUT));
}
