//! Common to the handlers that change the cluster: timeouts and error messages.

use std::time::Duration;

use tokio::sync::oneshot;
use vltava_base::tasks;
use vltava_metadata::decide::ControlError;
use vltava_protocol::messages::StrBytes;

/// Makes a change within the client's timeout. If the timeout is not positive, the result is a timeout and
/// nothing is changed: Kafka's controller checks the deadline of a request before it starts
/// (`QuorumController.appendWriteEvent`). The change runs to completion in its own task, even if the client
/// stops waiting. Otherwise, what it has appended would only be applied by the next change. Panics are
/// propagated.
pub async fn within<T: Send + 'static>(
    timeout_ms: i32,
    change: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let millis = u64::try_from(timeout_ms).ok().filter(|&millis| millis > 0)?;
    tokio::time::timeout(Duration::from_millis(millis), to_its_end(change)).await.ok()?
}

/// Makes a change that is not canceled when the client disconnects. Returns `None` if the runtime shuts down.
pub async fn to_its_end<T: Send + 'static>(
    change: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    match tasks::spawn(async move { drop(sender.send(change.await)) }).await {
        Ok(()) => result.await.ok(),
        Err(failed) if failed.is_panic() => std::panic::resume_unwind(failed.into_panic()),
        // The runtime is shutting down, and the caller with it.
        Err(_) => None,
    }
}

/// The error message for the response.
pub fn message(error: &ControlError) -> Option<StrBytes> {
    error.message().map(StrBytes::from_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn change_is_not_started_with_zero_timeout() {
        assert_eq!(within(5, std::future::pending::<()>()).await, None);
        for millis in [0, -1, i32::MIN] {
            let change = async { panic!("the change begins") };
            assert_eq!(within::<()>(millis, change).await, None);
        }
        let work = tokio::time::sleep(Duration::from_secs(1));
        assert_eq!(within(i32::MAX, work).await, Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn change_completes_after_its_caller_is_gone() {
        let (ended, has_ended) = tokio::sync::oneshot::channel();
        let change = async move {
            tokio::time::sleep(Duration::from_secs(1)).await;
            ended.send(()).unwrap();
        };
        assert_eq!(within(5, change).await, None);
        assert_eq!(has_ended.await, Ok(()));
    }
}
