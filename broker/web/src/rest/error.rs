//! Errors of requests and of single records: Confluent's codes and messages where they exist, otherwise the
//! HTTP status is also the code.

use std::borrow::Cow;
use std::fmt::Display;
use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use vltava_access::append::NotCommitted;
use vltava_access::schemas::RegistryError;
use vltava_protocol::error_code::ErrorCode;

use crate::http::quota::OverQuota;

/// How long a rejected producer should wait before it retries.
const RETRY_AFTER_SECONDS: u64 = 1;
/// The most bytes of a message. The errors of a parser quote its input.
const MESSAGE_BYTES_MAX: usize = 400;
/// The same for the registry, which lists what is incompatible.
const REGISTRY_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// A key, a value or a header does not match its format, and how the message begins.
const CONVERSION_ERROR: u32 = 42_203;
const CONVERSION: &str = "Conversion of JSON to Object failed: ";
/// A retry would fail, too (`KAFKA_ERROR_ERROR_CODE`).
const KAFKA_ERROR: u32 = 50_002;
/// A retry may succeed (`KAFKA_RETRIABLE_ERROR_ERROR_CODE`).
const KAFKA_RETRIABLE_ERROR: u32 = 50_003;

/// The HTTP status of an error, and the `error_code` and `message` of its body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RestError {
    pub(crate) status: StatusCode,
    pub(crate) code: u32,
    pub(crate) message: Cow<'static, str>,
    /// For `Retry-After`, if it is known.
    pub(super) retry_seconds: Option<u64>,
    /// The record may have been written nevertheless.
    pub(super) is_unknown: bool,
}

impl RestError {
    pub(super) fn new(status: StatusCode, message: impl Into<Cow<'static, str>>) -> Self {
        let message = shortened(message.into(), MESSAGE_BYTES_MAX);
        Self {
            status,
            code: status.as_u16().into(),
            message,
            retry_seconds: None,
            is_unknown: false,
        }
    }

    pub(super) fn path_not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "HTTP 404 Not Found")
    }

    pub(super) fn method_not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "HTTP 405 Method Not Allowed")
    }

    pub(super) fn topic_not_found() -> Self {
        Self { code: 40_401, ..Self::new(StatusCode::NOT_FOUND, "Topic not found.") }
    }

    pub(super) fn partition_not_found() -> Self {
        Self { code: 40_402, ..Self::new(StatusCode::NOT_FOUND, "Partition not found.") }
    }

    pub(super) fn cluster_not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Cluster not found.")
    }

    pub(super) fn unsupported_type() -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "HTTP 415 Unsupported Media Type")
    }

    /// The body is not JSON, or not a valid request.
    pub(super) fn malformed(reason: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, format!("Error processing JSON: {reason}"))
    }

    /// An error of serde: the text is not JSON, or its fields are invalid.
    pub(super) fn of_body(error: serde_json::Error) -> Self {
        if error.is_data() {
            Self::unprocessable(error.to_string())
        } else {
            Self::malformed(error)
        }
    }

    /// A valid request that cannot be fulfilled.
    pub(super) fn unprocessable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, reason)
    }

    /// A key, a value or a header does not match its format.
    pub(super) fn conversion(reason: impl Display) -> Self {
        Self { code: CONVERSION_ERROR, ..Self::unprocessable(format!("{CONVERSION}{reason}")) }
    }

    /// The reason of a [conversion](Self::conversion) error, without Confluent's words.
    pub(crate) fn mismatch(&self) -> Option<&str> {
        self.message.get(CONVERSION.len()..).filter(|_| self.code == CONVERSION_ERROR)
    }

    /// Records cannot be written with the schema that the request names.
    pub(super) fn invalid_schema(reason: impl Display) -> Self {
        Self { code: 42_205, ..Self::unprocessable(reason.to_string()) }
    }

    /// The registry has rejected what a request for records needs. Its own codes mean something else there.
    pub(super) fn of_schema(error: RegistryError) -> Self {
        match error {
            RegistryError::Forbidden(_) => error.into(),
            _ if error.is_retriable() => {
                Self::of_kafka(ErrorCode::CoordinatorNotAvailable, &error.to_string())
            }
            _ => Self::invalid_schema(error),
        }
    }

    pub(super) fn too_large(bytes_max: usize) -> Self {
        let message = format!("more than {bytes_max} bytes");
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    }

    /// The node is overloaded.
    pub(super) fn busy() -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "the broker is overloaded: try again later")
    }

    /// The user must wait before it sends more idempotency keys.
    pub(super) fn too_many_keys(wait: Duration) -> Self {
        let message = "the user has reached the limit http.idempotency.keys: try again later";
        let error = Self::new(StatusCode::TOO_MANY_REQUESTS, message);
        Self { retry_seconds: Some(wait.as_secs() + 1), ..error }
    }

    pub(super) fn timed_out() -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time")
    }

    /// The key was used for another request.
    pub(super) fn other_request() -> Self {
        Self::unprocessable("the Idempotency-Key was used for another request")
    }

    /// The error of a batch, with the message of Kafka's exception.
    pub(super) fn of_batch(failed: &NotCommitted) -> Self {
        let NotCommitted { code, is_unknown, ref reason } = *failed;
        if is_unknown {
            let error = Self::of_kafka(code, "It is not known whether the record was written.");
            return Self { is_unknown, ..error };
        }
        let text = match code {
            ErrorCode::UnknownTopicOrPartition => return Self::partition_not_found(),
            ErrorCode::OutOfOrderSequenceNumber => return Self::other_request(),
            ErrorCode::MessageTooLarge => {
                "The request included a message larger than the max message size the server will \
                 accept."
            }
            ErrorCode::InvalidTopicException => {
                "The request attempted to perform an operation on an invalid topic."
            }
            ErrorCode::InvalidTimestamp => {
                "The timestamp of the message is out of acceptable range."
            }
            ErrorCode::InvalidRecord => {
                let text = "This record has failed the validation on the broker";
                return Self::of_kafka(code, &format!("{text}, with its batch: {reason}"));
            }
            ErrorCode::NotEnoughReplicas | ErrorCode::PolicyViolation if !reason.is_empty() => {
                reason
            }
            ErrorCode::NotEnoughReplicas => {
                "Messages are rejected since there are fewer in-sync replicas than required."
            }
            _ => return Self::of_kafka(code, &format!("The record was not written ({code}).")),
        };
        Self::of_kafka(code, text)
    }

    pub(super) fn of_kafka(kafka: ErrorCode, text: &str) -> Self {
        let status = match kafka {
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
                StatusCode::PAYLOAD_TOO_LARGE
            }
            ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::InvalidTopicException => StatusCode::UNPROCESSABLE_ENTITY,
            ErrorCode::PolicyViolation => StatusCode::CONFLICT,
            _ if kafka.is_retriable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let (code, kind) = match status {
            StatusCode::SERVICE_UNAVAILABLE => (KAFKA_RETRIABLE_ERROR, "Retriable Kafka error"),
            _ => (KAFKA_ERROR, "Kafka error"),
        };
        Self {
            status,
            code,
            message: format!("{kind}: {text}").into(),
            retry_seconds: None,
            is_unknown: false,
        }
    }

    /// Whether a retry may succeed.
    fn is_temporary(&self) -> bool {
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    }

    /// The error of a whole request without a written record: the first one, unless a later one has an
    /// unknown outcome, or else is temporary.
    pub(super) fn of_request(first: Option<Self>, next: &Self) -> Self {
        let rank = |error: &Self| (error.is_unknown, error.is_temporary());
        first.filter(|first| rank(first) >= rank(next)).unwrap_or_else(|| next.clone())
    }

    /// Sets the status of a response, if nothing was written.
    pub(super) fn mark(&self, response: &mut Response) {
        *response.status_mut() = self.status;
        if self.is_temporary() {
            let seconds = HeaderValue::from(self.retry_seconds.unwrap_or(RETRY_AFTER_SECONDS));
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
    }

    /// The error as JSON, for a line of a stream or a whole body.
    pub(super) fn to_json(&self) -> serde_json::Value {
        json!({ "error_code": self.code, "message": self.message })
    }
}

impl From<OverQuota> for RestError {
    fn from(over: OverQuota) -> Self {
        let error = Self::new(StatusCode::TOO_MANY_REQUESTS, over.to_string());
        Self { retry_seconds: Some(over.seconds), ..error }
    }
}

impl From<RegistryError> for RestError {
    fn from(error: RegistryError) -> Self {
        let code = error.code();
        let status =
            StatusCode::from_u16((code / 100) as u16).expect("a code begins with a status");
        let message = shortened(error.to_string().into(), REGISTRY_MESSAGE_BYTES_MAX);
        Self { status, code, message, retry_seconds: None, is_unknown: false }
    }
}

fn shortened(message: Cow<'static, str>, bytes_max: usize) -> Cow<'static, str> {
    if message.len() <= bytes_max {
        return message;
    }
    format!("{}…", &message[..message.floor_char_boundary(bytes_max)]).into()
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        let mut response = Json(self.to_json()).into_response();
        self.mark(&mut response);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_with_an_unknown_record_is_not_reported_as_not_written() {
        let batch = |code: ErrorCode, is_unknown| {
            RestError::of_batch(&NotCommitted { is_unknown, ..code.into() })
        };
        let invalid = batch(ErrorCode::InvalidTimestamp, false);
        let no_leader = batch(ErrorCode::NotLeaderOrFollower, false);
        let unknown = batch(ErrorCode::NotLeaderOrFollower, true);
        for (errors, expected) in [
            ([&invalid, &no_leader, &invalid], &no_leader),
            ([&no_leader, &unknown, &no_leader], &unknown),
            ([&RestError::busy(), &invalid, &unknown], &unknown),
        ] {
            let error =
                errors.into_iter().fold(None, |first, it| Some(RestError::of_request(first, it)));
            assert_eq!(error.as_ref(), Some(expected));
        }
    }
}
