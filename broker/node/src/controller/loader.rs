//! Applies the committed log of group 0 on every node.
//!
//! ```text
//! group 0 ──▶ committed records ──▶ image, published ──▶ subscribers, one by one ──▶ reached
//! ```
//!
//! Subscribers open files, so a disk that hangs blocks them. Newer images are still published meanwhile, or
//! the node would keep accepting deleted users, and would hide new topics from its clients.
//!
//! A log that this build cannot read stops the loader, not the node. The node stays reachable and reports
//! the cause on `/health`, but serves no partitions.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use vltava_base::tasks::{self, Task};
use vltava_coordinator::replay;
use vltava_coordinator::replay::{ReplayError, Replayed};
use vltava_metadata::MetadataImage;
use vltava_metadata::image::Contradiction;
use vltava_metadata::records::{MetadataRecord, RecordError};
use vltava_protocol::ids::Offset;
use vltava_storage::read_view::ReadView;

use crate::partition::{Partition, Waiter};
use crate::partitions::Partitions;

/// The pause before a failed read is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Occurs in every `SkippedRecord` record.
const SKIPPED_RECORD: &[u8] = b"SkippedRecord";
/// How long a starting node that fails on a record waits for more of the log to be committed. A later
/// record may mark the failing one as skipped.
const MORE_WAIT: Duration = Duration::from_secs(10);

/// The reason why a node cannot follow the cluster's metadata.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FollowError {
    #[error("metadata log: {0}")]
    Replay(Arc<ReplayError>),
    /// This build cannot read the record, or must not ignore it.
    #[error("metadata log at offset {0}: {1}")]
    Record(Offset, RecordError),
    #[error(
        "metadata log at offset {0}: {1}. If that record has stopped all nodes, `vltava cluster \
         recover --skip-metadata {0}` prints a plan to skip it"
    )]
    Contradiction(Offset, Contradiction),
    /// This node had already applied a record that the others have skipped.
    #[error(
        "the cluster has skipped a metadata record that this node has applied: restart the node"
    )]
    SkippedRecord,
    /// A subscriber panicked.
    #[error("{0}")]
    Panic(String),
}

impl FollowError {
    /// Whether a retry is pointless.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Record(..) | Self::Contradiction(..) | Self::SkippedRecord)
    }

    /// Why the record at `offset` cannot be applied, if an operator may have all nodes skip it. Records of a
    /// newer version, or with an unknown setting, must not be skipped.
    pub fn reason_to_skip(&self, offset: Offset) -> Option<String> {
        match self {
            Self::Contradiction(at, reason) if *at == offset => Some(reason.to_string()),
            Self::Record(at, reason @ RecordError::Json(_)) if *at == offset => {
                Some(reason.to_string())
            }
            _ => None,
        }
    }
}

impl From<ReplayError> for FollowError {
    fn from(error: ReplayError) -> Self {
        Self::Replay(Arc::new(error))
    }
}

/// Applies the committed metadata log on this node, and notifies subscribers of each new image.
pub struct MetadataLoader {
    group_zero: Arc<Partition>,
    /// They see each record, because an image does not show why a replica was removed.
    partitions: Arc<Partitions>,
    /// The newest image.
    image: RwLock<Arc<MetadataImage>>,
    is_restoring: AtomicBool,
    is_ahead: AtomicBool,
    /// The last image that all subscribers have applied. Locked while they apply one; never across an await.
    followed: Mutex<Arc<MetadataImage>>,
    subscribers: RwLock<Vec<Subscriber>>,
    /// Those that never wait for the disk. Locked while an image is published.
    early_subscribers: Mutex<Vec<Subscriber>>,
    progress: watch::Sender<Progress>,
}

type Subscriber = Box<dyn Fn(&MetadataImage, &MetadataImage) + Send + Sync>;

#[derive(Clone, Debug)]
struct Progress {
    /// All subscribers have applied the log up to this offset.
    reached: Offset,
    failure: Option<FollowError>,
}

impl MetadataLoader {
    pub fn new(group_zero: Arc<Partition>, partitions: Arc<Partitions>) -> Self {
        let progress = Progress { reached: Offset::ZERO, failure: None };
        Self {
            group_zero,
            partitions,
            image: RwLock::default(),
            is_restoring: AtomicBool::new(false),
            is_ahead: AtomicBool::new(false),
            followed: Mutex::default(),
            subscribers: RwLock::default(),
            early_subscribers: Mutex::default(),
            progress: watch::Sender::new(progress),
        }
    }

    /// Starts the loader's task, which calls `on_stop` if it stops permanently.
    pub fn start(self: &Arc<Self>, on_stop: impl FnOnce() + Send + 'static) -> Task {
        let loader = self.clone();
        Task::new(tasks::spawn(async move {
            loader.run().await;
            on_stop();
        }))
    }

    /// The newest image.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.image.read().clone()
    }

    /// [`MetadataImage::is_restoring`] of the newest image. It takes no lock, so every request can afford it.
    pub fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Acquire)
    }

    /// Whether images were published while the disk blocked the subscribers. A local replica may then belong
    /// to a deleted topic whose name exists again. This takes no lock either.
    pub fn is_ahead(&self) -> bool {
        self.is_ahead.load(Ordering::Acquire)
    }

    /// Calls `react` with the previous and the new image at each change: after earlier subscribers, and
    /// before the response to the change is sent. It is also called right away, with an empty previous image,
    /// so that nothing is missed.
    pub fn subscribe(
        &self,
        react: impl Fn(&MetadataImage, &MetadataImage) + Send + Sync + 'static,
    ) {
        let followed = self.followed.lock();
        react(&MetadataImage::default(), &followed);
        self.subscribers.write().push(Box::new(react));
    }

    /// Like [`Self::subscribe`], but `react` is called as soon as an image is published, even if a disk that
    /// hangs blocks the other subscribers. It must not wait for the disk, and is not
    /// [repeated](Self::repeat).
    pub fn subscribe_early(
        &self,
        react: impl Fn(&MetadataImage, &MetadataImage) + Send + Sync + 'static,
    ) {
        let mut subscribers = self.early_subscribers.lock();
        react(&MetadataImage::default(), &self.image());
        subscribers.push(Box::new(react));
    }

    /// Calls all subscribers again with the current image, to retry what failed before. Opens files, so do
    /// not call it on an async worker.
    pub fn repeat(&self) {
        self.repeat_after(|_| {});
    }

    /// The same after `change`, which gets the image that the subscribers have applied. None of them runs
    /// meanwhile.
    pub fn repeat_after(&self, change: impl FnOnce(&MetadataImage)) {
        let followed = self.followed.lock();
        change(&followed);
        self.notify(&followed, &followed);
    }

    /// Waits until all subscribers have applied the log up to `offset`.
    pub async fn reached(&self, offset: Offset) -> Result<(), FollowError> {
        let mut progress = self.progress.subscribe();
        let is_over = |now: &Progress| now.reached >= offset || now.failure.is_some();
        let now = progress.wait_for(is_over).await.expect("the sender is in self");
        match &now.failure {
            Some(failure) if now.reached < offset => Err(failure.clone()),
            _ => Ok(()),
        }
    }

    /// Waits until a condition holds that only a newer image can change.
    pub async fn until(&self, is_true: impl Fn() -> bool) {
        let mut progress = self.progress.subscribe();
        progress.wait_for(|_| is_true()).await.expect("the sender is in self");
    }

    /// The error that currently keeps this node from following the log.
    pub fn failure(&self) -> Option<FollowError> {
        self.progress.borrow().failure.clone()
    }

    async fn run(self: Arc<Self>) {
        let deadline = Instant::now() + MORE_WAIT;
        let waiter = Waiter::new();
        self.group_zero.watch(&waiter);
        let watchdog = self.group_zero.watchdog("apply the metadata");
        loop {
            if self.group_zero.view().high_watermark > self.progress.borrow().reached {
                let start = self.group_zero.view().log_start_offset;
                let pass = watchdog.pass();
                let failure = self.advance_or_publish().await.err();
                drop(pass);
                let view = self.group_zero.view();
                if failure.is_some() && view.log_start_offset > start {
                    // The leader has sent a snapshot, and what was being read is deleted.
                    continue;
                }
                if failure.as_ref().is_some_and(FollowError::is_final)
                    && view.high_watermark < view.log_end_offset
                    && Instant::now() < deadline
                {
                    let _ = tokio::time::timeout(RETRY_AFTER, waiter.notified()).await;
                    continue;
                }
                self.progress.send_modify(|progress| progress.failure.clone_from(&failure));
                if let Some(failure) = failure {
                    tracing::error!(%failure, "cannot apply the metadata log");
                    if failure.is_final() {
                        return;
                    }
                    let _ = tokio::time::timeout(RETRY_AFTER, waiter.notified()).await;
                    continue;
                }
            }
            waiter.notified().await;
        }
    }

    /// Runs [`Self::advance`]. While that waits for the disk, it publishes the images of newer records.
    async fn advance_or_publish(self: &Arc<Self>) -> Result<(), FollowError> {
        // This reads files and may open ten thousand partitions, which must not block a worker.
        let loader = self.clone();
        let mut advancing = pin!(tasks::spawn_blocking(move || loader.advance()));
        loop {
            if let Ok(advanced) = tokio::time::timeout(RETRY_AFTER, &mut advancing).await {
                if self.progress.borrow().reached >= self.image().applied {
                    self.is_ahead.store(false, Ordering::Release);
                }
                return advanced.unwrap_or_else(|panic| Err(FollowError::Panic(panic.to_string())));
            }
            if self.partitions.log_dir().health().is_blocked()
                && self.group_zero.view().high_watermark > self.image().applied
            {
                self.is_ahead.store(true, Ordering::Release);
                let loader = self.clone();
                let publish = move || loader.publish_next(&loader.image(), |_, _| {});
                // `advance` reads the same records later, and reports their errors.
                drop(tasks::spawn_blocking(publish).await);
            }
        }
    }

    /// Applies the committed records and calls the subscribers. Records before an error take effect.
    fn advance(&self) -> Result<(), FollowError> {
        let mut followed = self.followed.lock();
        let note = |image: &_, record: &_| self.partitions.note_record(image, record);
        let (image, replayed) = self.publish_next(&followed, note);
        if let Some(image) = image {
            self.notify(&followed, &image);
            self.progress.send_modify(|progress| progress.reached = image.applied);
            *followed = image;
        }
        replayed
    }

    /// Applies the committed records that follow `before`, each after a call of `note`. Returns the resulting
    /// image, if it is usable, and the error that has ended it early. The image is published, unless a newer
    /// one was.
    fn publish_next(
        &self,
        before: &MetadataImage,
        note: impl Fn(&MetadataImage, &MetadataRecord),
    ) -> (Option<Arc<MetadataImage>>, Result<(), FollowError>) {
        let view = self.group_zero.view();
        // If the records in between are deleted, the log starts with a snapshot.
        let is_behind_snapshot = before.applied < view.log_start_offset;
        let mut image = if is_behind_snapshot { MetadataImage::default() } else { before.clone() };
        let from = image.applied;
        let replayed = skipped_records(&view, from).and_then(|passed| {
            replay::visit(&view, from, |offset, replayed| {
                if passed.contains(&offset) {
                    return Ok(());
                }
                apply(&mut image, offset, replayed, &note)
            })
        });
        if replayed.is_ok() {
            image.reach(view.high_watermark);
        } else if is_behind_snapshot {
            // Topics missing from a partial snapshot would look deleted.
            return (None, replayed);
        }
        let image = Arc::new(image);
        self.publish(&image);
        (Some(image), replayed)
    }

    fn publish(&self, image: &Arc<MetadataImage>) {
        let subscribers = self.early_subscribers.lock();
        let before = self.image();
        if image.applied >= before.applied {
            self.is_restoring.store(image.is_restoring(), Ordering::Release);
            *self.image.write() = image.clone();
            subscribers.iter().for_each(|react| react(&before, image));
        }
    }

    fn notify(&self, before: &MetadataImage, now: &MetadataImage) {
        self.subscribers.read().iter().for_each(|react| react(before, now));
    }
}

/// The offsets from `from` on that must be skipped. The records that mark them are later in the log.
fn skipped_records(view: &ReadView, from: Offset) -> Result<BTreeSet<Offset>, FollowError> {
    let mut passed = BTreeSet::new();
    replay::visit(view, from, |_, replayed| {
        let Replayed::Record { value: Some(value), .. } = replayed else { return Ok(()) };
        // Avoids parsing most records twice.
        let may_be = value.windows(SKIPPED_RECORD.len()).any(|part| part == SKIPPED_RECORD);
        if may_be
            && let Ok(MetadataRecord::SkippedRecord { offset }) = MetadataRecord::decode(value)
        {
            if offset < from.0 {
                return Err(FollowError::SkippedRecord);
            }
            passed.insert(Offset(offset));
        }
        Ok(())
    })?;
    Ok(passed)
}

fn apply(
    image: &mut MetadataImage,
    offset: Offset,
    replayed: Replayed<'_>,
    note: impl FnOnce(&MetadataImage, &MetadataRecord),
) -> Result<(), FollowError> {
    let Replayed::Record { value, .. } = replayed else { return Ok(()) };
    let record = MetadataRecord::decode(value.unwrap_or_default())
        .map_err(|error| FollowError::Record(offset, error))?;
    note(image, &record);
    image.apply(offset, record).map_err(|reason| FollowError::Contradiction(offset, reason))
}

impl std::fmt::Debug for MetadataLoader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MetadataLoader")
            .field("progress", &*self.progress.borrow())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(value: &[u8]) -> Replayed<'_> {
        let producer = vltava_protocol::ids::ProducerId::NONE;
        Replayed::Record { producer, key: None, value: Some(value) }
    }

    #[test]
    fn apply_error_names_the_offset() {
        let mut image = MetadataImage::default();
        let known = MetadataRecord::ProducerIds { next: 1000 }.encode();
        apply(&mut image, Offset(0), record(&known), |_, _| {}).unwrap();
        for (value, expected) in [
            (&known[..], "at offset 2: cannot allocate producer ids"),
            (
                br#"{"v":9,"record":{"Later":{}}}"#,
                "at offset 2: the record requires cluster version 9",
            ),
        ] {
            let error = apply(&mut image, Offset(2), record(value), |_, _| {}).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            assert!(error.is_final());
        }
    }
}
