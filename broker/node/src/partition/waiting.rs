//! Waiting for a partition: for the commit of an append, or for any change.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Notify, oneshot};
use vltava_protocol::error_code::ErrorCode;

use vltava_replication::replica::AppendOutcome;

/// Resolves when a batch is committed, or when its outcome can no longer be determined here.
#[derive(Debug)]
pub struct AckFuture(pub(super) Option<oneshot::Receiver<AppendOutcome>>);

impl AckFuture {
    /// The result, if it is already known. Do not call this again after it has returned one. Waiters that
    /// [watch](super::Partition::watch) the partition are woken after the result is available.
    pub fn outcome(&mut self) -> Option<Result<(), ErrorCode>> {
        let Some(receiver) = &mut self.0 else { return Some(Ok(())) };
        match receiver.try_recv() {
            Ok(outcome) => Some(result_of(outcome)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(ErrorCode::NotLeaderOrFollower)),
        }
    }
}

impl Future for AckFuture {
    type Output = Result<(), ErrorCode>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(receiver) = &mut self.0 else { return Poll::Ready(Ok(())) };
        // The sender is dropped together with the partition.
        let outcome = Pin::new(receiver).poll(cx);
        outcome.map(|outcome| result_of(outcome.unwrap_or(AppendOutcome::LeaderChanged)))
    }
}

fn result_of(outcome: AppendOutcome) -> Result<(), ErrorCode> {
    match outcome {
        AppendOutcome::Committed => Ok(()),
        AppendOutcome::LeaderChanged => Err(ErrorCode::NotLeaderOrFollower),
        AppendOutcome::Offline => Err(ErrorCode::KafkaStorageError),
    }
}

/// Waits for a change of any of several partitions, without polling.
#[derive(Debug, Default)]
pub struct Waiter {
    notify: Notify,
    /// Woken as well, for callers outside a tokio runtime.
    waker: Option<Waker>,
}

impl Waiter {
    /// Creates a waiter for [`Partition::watch`](super::Partition::watch).
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Creates a waiter that also wakes `waker` at each change.
    pub fn calling(waker: Waker) -> Arc<Self> {
        Arc::new(Self { notify: Notify::new(), waker: Some(waker) })
    }

    /// Returns once there was a change since the last return, or since the waiter was created. So a change
    /// between a check and the wait is not missed. Cancel-safe.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }

    /// Wakes the current wait, or the next one.
    pub fn notify(&self) {
        self.notify.notify_one();
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }
}
