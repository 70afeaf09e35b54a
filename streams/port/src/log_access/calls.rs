//! Calls to workers. The node only moves their bytes: the runtime makes and reads them.

use bytes::Bytes;

use super::Ticket;

/// An HTTP `POST` to a worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallRequest {
    /// For the header `webhook-id`. That of a push is the id of its event, and so the same in each attempt.
    pub id: String,
    /// Further headers, including `content-type`. Names are lowercase, and values are printable ASCII.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Bytes,
    /// One of its events may have caused an outage: see [`CallError::Declined`]. It is not sent.
    pub is_repeated: bool,
}

/// A call in progress. Its result is the body of a response with a status of 2xx. Dropping it cancels the
/// call. Until then, the response counts toward the node's limit on the memory of responses.
pub type CallTicket = Box<dyn Ticket<Result<Bytes, CallError>>>;

/// Why a call has no response. The text is short and printable: the status and the start of the body, or what
/// else went wrong.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// No event is to blame, so none fails: there is no connection, the status is 3xx, 401, 403, 404, 429 or
    /// 502 to 504, or this node cannot or may not call the worker.
    #[error("{0}")]
    Outage(String),
    /// A [repeated](CallRequest::is_repeated) call has the status of an outage, although the last outage is
    /// over. An event may be the cause, so it is isolated as after a failure. But it never fails.
    #[error("{0}")]
    Declined(String),
    /// An event may be the cause: any other status, a timeout, a connection that ends before the response, or
    /// a response that is too large.
    #[error("{0}")]
    Failure(String),
}
