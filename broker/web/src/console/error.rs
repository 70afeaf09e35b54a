//! The errors of `/console/api/…`.

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use vltava_findings::text;
use vltava_protocol::error_code::ErrorCode;

use crate::http::quota::OverQuota;

/// Why a request failed, as a sentence for the user. The response is `{"error": "…"}`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ApiError {
    /// 400: a parameter is invalid.
    BadRequest(String),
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
    /// There is no topic, group or pipeline of this name, or the user may not see it.
    pub(super) fn missing(kind: &str, name: &str) -> Self {
        Self::NotFound(format!("The {kind} {} does not exist.", text::excerpt(name)))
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

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (status, error) = match self {
            Self::BadRequest(error) => (StatusCode::BAD_REQUEST, error),
            Self::Unauthorized(error) => (StatusCode::UNAUTHORIZED, error),
            Self::Forbidden(error) => (StatusCode::FORBIDDEN, error.to_owned()),
            Self::NotFound(error) => (StatusCode::NOT_FOUND, error),
            Self::Conflict(error) => (StatusCode::CONFLICT, error),
            Self::OverQuota(over) => {
                let (retry, body) =
                    ([(header::RETRY_AFTER, over.seconds)], json!({ "error": over.to_string() }));
                return (StatusCode::TOO_MANY_REQUESTS, retry, Json(body)).into_response();
            }
            Self::Unavailable(error) => (StatusCode::SERVICE_UNAVAILABLE, error),
        };
        (status, Json(json!({ "error": error }))).into_response()
    }
}
