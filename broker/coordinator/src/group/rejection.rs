//! An error with a message for the client.

use vltava_protocol::ErrorCode;

/// The reason why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub error: ErrorCode,
    pub message: String,
}

pub(crate) fn reject(error: ErrorCode, message: impl Into<String>) -> Rejection {
    Rejection { error, message: message.into() }
}
