//! Decisions on [workers](crate::workers).

use std::ops::RangeInclusive;

use super::{ControlError, Decision};
use crate::MetadataImage;
use crate::records::MetadataRecord;
use crate::workers::{Worker, WorkerUrl};

/// The most workers of a cluster.
const WORKERS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 64;
const USERS_MAX: usize = 100;
const USER_BYTES_MAX: usize = 255;
const CONCURRENCIES: RangeInclusive<u16> = 1..=256;
const TIMEOUTS_MS: RangeInclusive<u32> = 100..=900_000;

/// Why a worker is not created, replaced or deleted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WorkerRejection {
    #[error("the name of a worker has 1 to {NAME_BYTES_MAX} letters, digits, `_` and `-`")]
    Name,
    #[error("worker {0} already exists")]
    Exists(String),
    #[error("worker {0} does not exist")]
    Missing(String),
    #[error("invalid URL: {0}")]
    Url(&'static str),
    /// The node that was asked may not call the URL.
    #[error("{0}")]
    NotAllowed(String),
    #[error("a worker has at most {USERS_MAX} users, each written as User:NAME")]
    Users,
    #[error("the concurrency must be between 1 and {}", CONCURRENCIES.end())]
    Concurrency,
    #[error("the timeout must be between 100 ms and 15 minutes")]
    Timeout,
    #[error("a cluster has at most {WORKERS_MAX} workers")]
    Limit,
}

impl From<WorkerRejection> for ControlError {
    fn from(rejection: WorkerRejection) -> Self {
        Self::Worker(rejection)
    }
}

/// Checks all that does not depend on the cluster, and returns the URL.
pub fn check(name: &str, worker: &Worker) -> Result<WorkerUrl, WorkerRejection> {
    check_name(name)?;
    let is_user = |user: &String| {
        let name = user.strip_prefix("User:").unwrap_or_default();
        (1..=USER_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
    };
    if worker.users.len() > USERS_MAX || !worker.users.iter().all(is_user) {
        return Err(WorkerRejection::Users);
    }
    if !CONCURRENCIES.contains(&worker.concurrency) {
        return Err(WorkerRejection::Concurrency);
    }
    if !TIMEOUTS_MS.contains(&worker.timeout_ms) {
        return Err(WorkerRejection::Timeout);
    }
    worker.url.parse().map_err(WorkerRejection::Url)
}

/// The name is also that of a file in `workers.secrets.dir`, so it must not be a path.
fn check_name(name: &str) -> Result<(), WorkerRejection> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    is_valid.then_some(()).ok_or(WorkerRejection::Name)
}

/// Creates a worker, or replaces one if that is allowed. The result is whether one was replaced.
pub fn create(
    image: &MetadataImage,
    name: &str,
    worker: &Worker,
    may_replace: bool,
) -> Decision<bool> {
    check(name, worker)?;
    let exists = image.workers.contains_key(name);
    if exists && !may_replace {
        return Err(WorkerRejection::Exists(name.to_owned()).into());
    }
    if !exists && image.workers.len() >= WORKERS_MAX {
        return Err(WorkerRejection::Limit.into());
    }
    let record = MetadataRecord::Worker { name: name.to_owned(), state: Some(worker.clone()) };
    Ok((Some(record), exists))
}

/// Deletes a worker, even if pipelines use it.
pub fn delete(image: &MetadataImage, name: &str) -> Decision<()> {
    check_name(name)?;
    if !image.workers.contains_key(name) {
        return Err(WorkerRejection::Missing(name.to_owned()).into());
    }
    Ok((Some(MetadataRecord::Worker { name: name.to_owned(), state: None }), ()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply<T>(image: &mut MetadataImage, decision: Decision<T>) -> T {
        let (record, result) = decision.unwrap();
        image.apply(image.applied, record.unwrap()).unwrap();
        result
    }

    #[test]
    fn worker_is_created_replaced_and_deleted() {
        let mut image = MetadataImage::default();
        let name = || "score".to_owned();
        let (old, new) = (Worker::at("https://old"), Worker::at("https://new"));
        let created = create(&image, "score", &old, true);
        assert!(!apply(&mut image, created));
        assert_eq!(
            create(&image, "score", &new, false),
            Err(WorkerRejection::Exists(name()).into())
        );
        let replaced = create(&image, "score", &new, true);
        assert!(apply(&mut image, replaced));
        assert_eq!(*image.workers["score"], new);
        let deleted = delete(&image, "score");
        apply(&mut image, deleted);
        assert_eq!(delete(&image, "score"), Err(WorkerRejection::Missing(name()).into()));
    }

    #[test]
    fn invalid_worker_is_rejected() {
        let valid = || Worker::at("https://a");
        for name in ["", "../cluster.secret", "a/b", "a.b", "ä", &"a".repeat(65)] {
            assert_eq!(check(name, &valid()), Err(WorkerRejection::Name), "{name}");
        }
        for (worker, rejection) in [
            (Worker { users: ["ada".to_owned()].into(), ..valid() }, WorkerRejection::Users),
            (Worker { users: ["User:".to_owned()].into(), ..valid() }, WorkerRejection::Users),
            (Worker { concurrency: 0, ..valid() }, WorkerRejection::Concurrency),
            (Worker { timeout_ms: 0, ..valid() }, WorkerRejection::Timeout),
            (Worker::at("https://a:0"), WorkerRejection::Url("invalid port")),
        ] {
            assert_eq!(
                create(&MetadataImage::default(), "a", &worker, true),
                Err(rejection.into())
            );
        }
    }

    #[test]
    fn full_cluster_only_replaces_workers() {
        let mut image = MetadataImage::default();
        let worker = Worker::at("https://a");
        for number in 0..WORKERS_MAX {
            let created = create(&image, &number.to_string(), &worker, false);
            apply(&mut image, created);
        }
        assert_eq!(create(&image, "more", &worker, true), Err(WorkerRejection::Limit.into()));
        assert!(create(&image, "7", &worker, true).is_ok());
    }
}
