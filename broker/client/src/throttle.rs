//! Honors quotas. A broker responds at once and names a time, for which the client must send nothing more on
//! that connection (KIP-219). That wait does not count toward the timeout of the next request.

use std::any::Any;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_protocol::ErrorCode;
use vltava_protocol::messages::{self, Request};

use super::ClientError;
use super::waiting::{self, Wait};

/// A process reports its throttling once in this time.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);

static REPORTED: Mutex<Option<Instant>> = Mutex::new(None);

/// The throttling of one connection or HTTP request.
#[derive(Debug)]
pub(crate) struct Throttle {
    until: Instant,
    time: Duration,
    /// The request whose response has named the time.
    request: &'static str,
}

impl Throttle {
    /// It begins now.
    pub(crate) fn new(time: Duration, request: &'static str) -> Self {
        Self { until: Instant::now() + time, time, request }
    }

    /// What a response asks for, if anything.
    pub(crate) fn of(response: &dyn Any, api: &'static str) -> Option<Self> {
        let ms = u64::try_from(throttle_time_ms(response)).ok().filter(|ms| *ms > 0)?;
        Some(Self::new(Duration::from_millis(ms), api))
    }

    /// Waits for its end, but at most for `limit`. Returns whether it has ended.
    pub(crate) async fn wait(&self, address: &str, limit: Duration) -> bool {
        let now = Instant::now();
        let left = self.until.saturating_duration_since(now);
        if left.is_zero() {
            return true;
        }
        if is_report_due(now) {
            let ms = self.time.as_millis();
            let request = self.request;
            waiting::report_wait(&format!(
                "{address} throttles this client for {ms} ms after {request}: it exceeds a quota"
            ));
        }
        tokio::time::sleep(left.min(limit)).await;
        left <= limit
    }
}

fn is_report_due(now: Instant) -> bool {
    let mut reported = REPORTED.lock();
    let is_due = reported.is_none_or(|at| now >= at + REPORT_INTERVAL);
    if is_due {
        *reported = Some(now);
    }
    is_due
}

/// The requests for a list of changes to topics. Those that exceed `controller_mutation_rate` are not
/// executed (KIP-599), and are sent again.
pub(crate) struct Rounds<'a, I, T> {
    items: &'a [I],
    /// `None` before the first response.
    results: Vec<Option<Result<T, ClientError>>>,
    /// Since a change was last accepted.
    wait: Option<Wait>,
}

impl<'a, I: Clone, T> Rounds<'a, I, T> {
    pub(crate) fn of(items: &'a [I]) -> Self {
        Self { items, results: items.iter().map(|_| None).collect(), wait: None }
    }

    /// The items to send next. `None` if all have their result, or none was accepted for `limit`.
    pub(crate) async fn next(&mut self, limit: Duration) -> Option<Vec<I>> {
        let open = self.items.iter().zip(&self.results).filter(|(_, it)| is_open(it.as_ref()));
        let open: Vec<_> = open.map(|(item, _)| item.clone()).collect();
        if open.is_empty() {
            return None;
        }
        let reason = "the changes to topics exceed the quota controller_mutation_rate";
        match &mut self.wait {
            Some(wait) => wait.retry(limit, &reason).await.then_some(open),
            None => Some(open),
        }
    }

    /// Takes the results of the items that [`Rounds::next`] has returned. If the whole request has failed,
    /// the results of earlier ones are kept.
    pub(crate) fn record(
        &mut self,
        results: Result<Vec<Result<T, ClientError>>, ClientError>,
    ) -> Result<(), ClientError> {
        let open = self.results.iter_mut().filter(|it| is_open(it.as_ref()));
        let results = match results {
            Ok(results) => results,
            Err(error) if self.wait.is_none() => return Err(error),
            Err(error) => {
                open.for_each(|it| *it = Some(Err(ClientError::Missing(error.to_string()))));
                return Ok(());
            }
        };
        if self.wait.is_none() || results.iter().any(Result::is_ok) {
            self.wait = Some(Wait::begin());
        }
        open.zip(results).for_each(|(open, result)| *open = Some(result));
        Ok(())
    }

    pub(crate) fn into_results(self) -> Vec<Result<T, ClientError>> {
        self.results.into_iter().flatten().collect()
    }
}

fn is_open<T>(result: Option<&Result<T, ClientError>>) -> bool {
    let exceeded = ErrorCode::ThrottlingQuotaExceeded.code();
    result
        .is_none_or(|it| matches!(it, Err(ClientError::Rejected { code, .. }) if *code == exceeded))
}

/// The field of the responses to the requests that this client sends. They have no trait for it.
fn throttle_time_ms(response: &dyn Any) -> i32 {
    macro_rules! of {
        ($($($request:ident)::+)*) => {$(
            let known = response.downcast_ref::<<messages::$($request)::+ as Request>::Response>();
            if let Some(response) = known {
                return response.throttle_time_ms;
            }
        )*};
    }
    of!(
        ProduceRequest FetchRequest MetadataRequest ListOffsetsRequest AlterClientQuotasRequest
        AlterShareGroupOffsetsRequest AlterUserScramCredentialsRequest ConsumerGroupDescribeRequest
        CreateAclsRequest CreatePartitionsRequest CreateTopicsRequest DeleteAclsRequest
        DeleteGroupsRequest DeleteRecordsRequest DeleteShareGroupOffsetsRequest DeleteTopicsRequest
        DescribeAclsRequest DescribeClientQuotasRequest DescribeClusterRequest
        DescribeConfigsRequest DescribeGroupsRequest DescribeLogDirsRequest
        DescribeShareGroupOffsetsRequest DescribeTransactionsRequest
        DescribeUserScramCredentialsRequest ElectLeadersRequest FindCoordinatorRequest
        HeartbeatRequest IncrementalAlterConfigsRequest InitProducerIdRequest JoinGroupRequest
        LeaveGroupRequest ListGroupsRequest ListPartitionReassignmentsRequest
        ListTransactionsRequest OffsetCommitRequest OffsetDeleteRequest OffsetFetchRequest
        OffsetForLeaderEpochRequest ShareGroupDescribeRequest SyncGroupRequest
        UnregisterBrokerRequest UpdateFeaturesRequest streams::StreamsGroupDescribeRequest
    );
    0
}
