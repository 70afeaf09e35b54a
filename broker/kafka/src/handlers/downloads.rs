//! The downloads of remote segments that a request waits for. They run side by side, so that a slow one does
//! not delay the other partitions, and they outlive the request, so that the next one finds their records.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use vltava_access::Access;
use vltava_coordinator::group::ids::TopicIdPartition;
use vltava_node::partition::Partition;
use vltava_objects::tiering::{Download, DownloadError};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Offset;

/// The downloads of one request, at most one for each partition.
#[derive(Default)]
pub(super) struct Downloads(Mutex<HashMap<TopicIdPartition, State>>);

enum State {
    Running(Download),
    /// The request does not try again, or its client might never see the error.
    Failed(ErrorCode),
}

impl Downloads {
    /// Starts to download the remote segment with `offset`, unless the partition already has a download.
    pub(super) fn start(&self, access: &Access, partition: &Partition, offset: Offset) {
        let mut states = self.0.lock();
        if states.contains_key(&id(partition)) {
            return;
        }
        let download = access.download(partition, offset);
        // A request that responds without waiting must also see a recent failure.
        let result = Pin::new(&mut download.clone()).poll(&mut Context::from_waker(Waker::noop()));
        let state = match result {
            Poll::Pending | Poll::Ready(Ok(())) => State::Running(download),
            // The next read tries again.
            Poll::Ready(Err(DownloadError::Busy)) => return,
            Poll::Ready(Err(error)) => State::Failed(error.code()),
        };
        states.insert(id(partition), state);
    }

    pub(super) fn is_running(&self, partition: &Partition) -> bool {
        matches!(self.0.lock().get(&id(partition)), Some(State::Running(_)))
    }

    pub(super) fn error(&self, partition: &Partition) -> Option<ErrorCode> {
        match self.0.lock().get(&id(partition))? {
            State::Failed(code) => Some(*code),
            State::Running(_) => None,
        }
    }

    /// Waits until a running download ends, so forever if there is none. Cancel-safe.
    pub(super) async fn any_ended(&self) {
        poll_fn(|cx| {
            let mut ended = Poll::Pending;
            self.0.lock().retain(|_, state| {
                let State::Running(download) = state else { return true };
                let Poll::Ready(result) = Pin::new(download).poll(cx) else { return true };
                ended = Poll::Ready(());
                match result {
                    Ok(()) | Err(DownloadError::Busy) => return false,
                    Err(error) => *state = State::Failed(error.code()),
                }
                true
            });
            ended
        })
        .await;
    }
}

fn id(partition: &Partition) -> TopicIdPartition {
    (partition.topic_id(), partition.tp().partition)
}
