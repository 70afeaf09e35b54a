//! Reads that wait until remote records have been downloaded.
//!
//! **Invariant:** a failed download is an I/O error that is neither damage nor `NotFound`. So no reader
//! starts a repair for it, or takes the records for deleted.

use std::io;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout_at};
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::security::{Caller, Principal};
use vltava_node::partition::Partition;
use vltava_objects::tiering::{Download, DownloadError, NO_USER};
use vltava_protocol::ids::Offset;
use vltava_remote::pack::PartitionKey;
use vltava_storage::log::ReadError;
use vltava_storage::read_view::ReadView;

use super::{Access, Topic};
use crate::Node;

/// How long one read waits for downloads, including their time in the queue.
pub(super) const DOWNLOAD_WAIT_MAX: Duration = Duration::from_mins(1);
/// The pause before a download that cannot be awaited is requested again.
pub(super) const DOWNLOAD_PAUSE: Duration = Duration::from_millis(100);

impl Topic<'_> {
    /// Runs `read` on a thread that may block, and repeats it after each download that it needs, possibly
    /// with a newer view. It returns [`ReadError::Remote`] only if that takes too long. Cancel-safe.
    pub async fn read_tiers<T: Send + 'static>(
        &self,
        partition: &Partition,
        view: &ReadView,
        mut read: impl Fn(&ReadView) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let mut view = view.clone();
        let deadline = Instant::now() + DOWNLOAD_WAIT_MAX;
        loop {
            let done = spawn_blocking(move || (read(&view), read, view)).await;
            let result;
            (result, read, view) = done.map_err(io::Error::other)?;
            let Err(error) = result else { return result };
            view = prepare_retry(self.node, self.caller, partition, view, error, deadline).await?;
        }
    }
}

impl Access {
    /// Starts or joins the download of the remote segment with an offset, in the caller's turn.
    pub fn download(&self, partition: &Partition, offset: Offset) -> Download {
        download(&self.node, partition, &partition.view(), offset, &self.caller.principal)
    }

    /// Like [`Topic::read_tiers`], but blocks this thread. After `deadline`, it only starts the download.
    pub fn read_tiers_blocking<T>(
        &self,
        partition: &Partition,
        view: &ReadView,
        deadline: Instant,
        read: impl Fn(&ReadView) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let mut view = view.clone();
        loop {
            let result = read(&view);
            let Err(error) = result else { return result };
            let retry = prepare_retry(&self.node, &self.caller, partition, view, error, deadline);
            view = Handle::current().block_on(retry)?;
        }
    }
}

/// Starts or joins the download of the object with an offset. It continues if the result is dropped.
pub fn download(
    node: &Node,
    partition: &Partition,
    view: &ReadView,
    offset: Offset,
    principal: &Principal,
) -> Download {
    let key = PartitionKey { topic: partition.topic_id(), partition: partition.tp().partition };
    let user = if matches!(principal, Principal::System(_)) { NO_USER } else { principal.name() };
    node.objects.tiering.download(key, view, offset, user)
}

/// Waits until a failed read can be repeated, and returns the view for that.
async fn prepare_retry(
    node: &Node,
    caller: &Caller,
    partition: &Partition,
    view: ReadView,
    error: ReadError,
    deadline: Instant,
) -> Result<ReadView, ReadError> {
    let ReadError::Remote { offset } = error else {
        // Local retention may have deleted a segment of the view, whose records are remote now.
        let is_gone = matches!(&error, ReadError::Io(it) if it.kind() == io::ErrorKind::NotFound);
        let newer = partition.view();
        let has_moved = newer.local_start() > view.local_start().max(newer.log_start_offset);
        return if is_gone && has_moved { Ok(newer) } else { Err(error) };
    };
    let pending = download(node, partition, &view, offset, &caller.principal);
    let is_late = Instant::now() >= deadline;
    let result = if is_late {
        pending.now_or_never()
    } else {
        timeout_at(deadline.into(), pending).await.ok()
    };
    match result {
        Some(Ok(())) if !is_late => {}
        Some(Err(DownloadError::Busy)) if !is_late => sleep(DOWNLOAD_PAUSE).await,
        None | Some(Ok(()) | Err(DownloadError::Busy)) => return Err(error),
        Some(Err(failure)) => return Err(io::Error::other(failure).into()),
    }
    Ok(view)
}
