//! The errors of `/console/api/…`.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use vltava_findings::text;
use vltava_metadata::decide::ControlError;
use vltava_protocol::error_code::ErrorCode;

use crate::http::quota::OverQuota;

/// The longest message in a response.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// Why a request failed, as a sentence for the user. The response is `{"error": "…"}`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ApiError {
    /// 400: a parameter is invalid.
    BadRequest(String),
    /// 400: a field of a form is invalid. The response also has `"field"`.
    Field { field: String, error: String },
    /// 401: the user must log in. There is no `WWW-Authenticate`, because a browser would then send the
    /// password with the requests of other pages, too.
    Unauthorized(String),
    /// 403: the user may not do this.
    Forbidden(&'static str),
    /// 404: the subject of the request does not exist.
    NotFound(String),
    /// 409: a change was not applied.
    Conflict(String),
    /// 429, with `Retry-After`.
    OverQuota(OverQuota),
    /// 503: a retry may succeed.
    Unavailable(String),
}

impl ApiError {
    /// The field of a form with this name is invalid.
    pub(super) fn field(field: impl Into<String>, error: impl Into<String>) -> Self {
        Self::Field { field: field.into(), error: error.into() }
    }

    /// The user lacks the permission for a change.
    pub(super) fn denied() -> Self {
        Self::Forbidden("You are not authorized to make this change.")
    }

    /// There is no topic, group or pipeline of this name, or the user may not see it.
    pub(super) fn missing(kind: &str, name: &str) -> Self {
        Self::NotFound(format!("The {kind} {} does not exist.", text::excerpt(name)))
    }

    /// A request to the coordinator of a group or a transaction failed with this code.
    pub(super) fn of_coordinator(code: ErrorCode) -> Self {
        match code {
            ErrorCode::GroupAuthorizationFailed
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed => Self::denied(),
            // A coordinator may resign after it has appended the change.
            ErrorCode::RequestTimedOut | ErrorCode::NotCoordinator => Self::Unavailable(
                "The coordinator has not confirmed the change, but may have applied it.".to_owned(),
            ),
            ErrorCode::CoordinatorNotAvailable | ErrorCode::CoordinatorLoadInProgress => {
                Self::Unavailable("The coordinator is unavailable.".to_owned())
            }
            code => {
                Self::Conflict(format!("The coordinator has rejected the change: {}.", code.name()))
            }
        }
    }

    /// The report on a group failed with this code.
    pub(super) fn of_group(name: &str, code: ErrorCode) -> Self {
        if code == ErrorCode::GroupIdNotFound {
            return Self::missing("group", name);
        }
        Self::Unavailable(format!(
            "The coordinator of the group {} is unavailable.",
            text::excerpt(name)
        ))
    }
}

/// For errors that belong to no field.
impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Denied(_) => Self::denied(),
            // The metadata log may still commit it.
            ControlError::Log(_) | ControlError::TimedOut => Self::Unavailable(format!(
                "The change is not confirmed, but may still be applied: {error}."
            )),
            _ => Self::Conflict(text::sentence(&error.to_string())),
        }
    }
}

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        Self::BadRequest(text::sentence(&rejection.body_text()))
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (status, error) = match self {
            Self::BadRequest(error) => (StatusCode::BAD_REQUEST, error),
            Self::Field { field, error } => {
                let body = json!({ "error": message(&error), "field": message(&field) });
                return (StatusCode::BAD_REQUEST, Json(body)).into_response();
            }
            Self::Unauthorized(error) => (StatusCode::UNAUTHORIZED, error),
            Self::Forbidden(error) => (StatusCode::FORBIDDEN, error.to_owned()),
            Self::NotFound(error) => (StatusCode::NOT_FOUND, error),
            Self::Conflict(error) => (StatusCode::CONFLICT, error),
            Self::OverQuota(over) => {
                let retry = [(header::RETRY_AFTER, over.seconds)];
                let body = json!({ "error": over.to_string() });
                return (StatusCode::TOO_MANY_REQUESTS, retry, Json(body)).into_response();
            }
            Self::Unavailable(error) => (StatusCode::SERVICE_UNAVAILABLE, error),
        };
        (status, Json(json!({ "error": message(&error) }))).into_response()
    }
}

/// Gives the rejections of axum's extractors the form of all other errors. They are plain text, and may
/// quote the request.
pub(super) async fn rejection_as_json(response: Response) -> Response {
    let status = response.status();
    let kind = response.headers().get(header::CONTENT_TYPE);
    if !status.is_client_error() || !kind.is_some_and(|it| it.as_bytes().starts_with(b"text/plain"))
    {
        return response;
    }
    let body = axum::body::to_bytes(response.into_body(), MESSAGE_BYTES_MAX).await;
    let error = body.as_deref().map_or("The request is invalid.".into(), String::from_utf8_lossy);
    (status, Json(json!({ "error": message(&error) }))).into_response()
}

/// A message may quote a request, so it is shortened and made printable.
fn message(error: &str) -> String {
    text::printable(&error[..error.floor_char_boundary(MESSAGE_BYTES_MAX)])
}
