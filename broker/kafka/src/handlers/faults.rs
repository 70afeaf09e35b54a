//! Faults of single requests, for the nodes of `vltava dev-cluster --control`.
//!
//! ```text
//! request ──> ask ── no fault ──> handler ──> ask ──> the response, late, lost, or replaced by an error
//!              └──── an error instead of the handler
//! ```
//!
//! The node does not decide: it asks whoever counts for the whole cluster. A fault that follows the request
//! is asked for once that is complete, so a fault that was counted has also happened.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use vltava_protocol::api::ApiKey;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::messages::by_topic_id::{AnyOffsetCommit, AnyTxnOffsetCommit};
use vltava_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use vltava_protocol::messages::streams::StreamsGroupHeartbeatResponse;
use vltava_protocol::messages::{
    ConsumerGroupHeartbeatResponse, EndTxnResponse, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};

use super::offset_commit::{self, RequestedTopic};
use super::{Handler, decode, decode_partitions, fetch, produce};
use crate::connection::{Boxed, CloseCause, Reply, Stage};
use crate::context::RequestContext;

/// The APIs that support [`Fault::Error`].
pub const APIS_WITH_ERRORS: [ApiKey; 11] = [
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::OffsetCommit,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
];
/// Further requests wait until their questions fit.
const QUESTIONS_MAX: usize = 64;

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The connection closes after the earlier responses.
    LoseResponse,
    DelayResponse(Duration),
    /// The response has this error, for each of its partitions if it has any.
    Error(ErrorCode),
}

/// Asks for the fault of a request.
#[derive(Debug)]
pub struct Question {
    pub api: ApiKey,
    pub client_id: String,
    /// Whether the handler has run. Before that, only [`Fault::Error`] has an effect.
    pub is_complete: bool,
    /// Dropping it means no fault.
    pub answer: oneshot::Sender<Fault>,
}

/// Intercepts the requests of some APIs on all connections of a node.
#[derive(Debug)]
pub struct RequestFaults {
    api_keys: Mutex<Vec<i16>>,
    questions: mpsc::Sender<Question>,
}

impl RequestFaults {
    /// Intercepts nothing yet. Each intercepted request waits for the answers to its questions.
    pub fn new() -> (Arc<Self>, mpsc::Receiver<Question>) {
        let (questions, receiver) = mpsc::channel(QUESTIONS_MAX);
        (Arc::new(Self { api_keys: Mutex::default(), questions }), receiver)
    }

    /// Intercepts exactly the requests with these keys that start from now on.
    pub fn intercept(&self, api_keys: Vec<i16>) {
        *self.api_keys.lock() = api_keys;
    }

    /// Starts a request, like its handler.
    pub(crate) fn begin(
        self: &Arc<Self>,
        handler: &Handler,
        cx: RequestContext,
        body: Bytes,
    ) -> Boxed<Stage> {
        if !self.api_keys.lock().contains(&cx.api_key) {
            return (handler.begin)(cx, body);
        }
        let faults = Arc::clone(self);
        let begin = handler.begin;
        Box::pin(async move {
            if let Some(Fault::Error(code)) = faults.ask(&cx, false).await {
                return Stage::Done(fail(cx, body, code).await.unwrap_or_else(|close| close));
            }
            let rest: Boxed<Reply> = match begin(cx.clone(), body.clone()).await {
                Stage::Done(reply @ Reply::Frame(_)) => Box::pin(std::future::ready(reply)),
                Stage::Ordered(rest) => rest,
                done @ Stage::Done(_) => return done,
            };
            Stage::Ordered(Box::pin(async move { faults.finish(cx, body, rest.await).await }))
        })
    }

    /// Applies a fault to the response of a complete request, if it has one.
    async fn finish(&self, cx: RequestContext, body: Bytes, reply: Reply) -> Reply {
        if !matches!(reply, Reply::Frame(_)) {
            return reply;
        }
        match self.ask(&cx, true).await {
            None => reply,
            Some(Fault::LoseResponse) => Reply::Close(CloseCause::Fault),
            Some(Fault::DelayResponse(delay)) => {
                let _ = tokio::time::timeout(delay, cx.shutdown.requested()).await;
                reply
            }
            Some(Fault::Error(code)) => fail(cx, body, code).await.unwrap_or_else(|close| close),
        }
    }

    async fn ask(&self, cx: &RequestContext, is_complete: bool) -> Option<Fault> {
        let (answer, answered) = oneshot::channel();
        let client_id = cx.client_id.as_deref().unwrap_or_default().to_owned();
        self.questions.send(Question { api: cx.api, client_id, is_complete, answer }).await.ok()?;
        let fault = answered.await.ok()?;
        tracing::info!(api = ?cx.api, client_id = cx.client.client_id(), ?fault, "injecting a fault");
        Some(fault)
    }
}

/// The response with an error. `Err` closes the connection.
async fn fail(cx: RequestContext, body: Bytes, code: ErrorCode) -> Result<Reply, Reply> {
    let error = code.code();
    Ok(match cx.api {
        ApiKey::Produce => produce::fail(&cx, decode_partitions(&cx, body)?, code),
        ApiKey::Fetch => {
            let request = decode_partitions(&cx, body)?;
            fetch::fail(cx, request, code).await
        }
        ApiKey::OffsetCommit => {
            fail_commit(&cx, &decode::<AnyOffsetCommit>(&cx, body)?.0.topics, code)
        }
        ApiKey::TxnOffsetCommit => {
            fail_commit(&cx, &decode::<AnyTxnOffsetCommit>(&cx, body)?.topics, code)
        }
        ApiKey::EndTxn => cx.reply(&EndTxnResponse::default().with_error_code(error)),
        ApiKey::JoinGroup => {
            let member_id = decode::<JoinGroupRequest>(&cx, body)?.member_id;
            cx.reply(&JoinGroupResponse::default().with_error_code(error).with_member_id(member_id))
        }
        ApiKey::SyncGroup => cx.reply(&SyncGroupResponse::default().with_error_code(error)),
        ApiKey::Heartbeat => cx.reply(&HeartbeatResponse::default().with_error_code(error)),
        ApiKey::LeaveGroup => cx.reply(&LeaveGroupResponse::default().with_error_code(error)),
        ApiKey::ConsumerGroupHeartbeat => {
            cx.reply(&ConsumerGroupHeartbeatResponse::default().with_error_code(error))
        }
        ApiKey::StreamsGroupHeartbeat => cx.reply(&StreamsGroupHeartbeatResponse {
            error_code: error,
            ..StreamsGroupHeartbeatResponse::default()
        }),
        _ => Reply::Close(CloseCause::Fault),
    })
}

fn fail_commit(cx: &RequestContext, topics: &[OffsetCommitRequestTopic], code: ErrorCode) -> Reply {
    let codes = topics.iter().map(|topic| vec![code; topic.partitions.len()]).collect();
    cx.reply(&offset_commit::encode(cx, topics.iter().map(RequestedTopic::new).collect(), codes))
}
