//! The routes of `vltava backup`, `vltava restore` and `vltava store`. Their JSON is not a public interface.

use axum::body::Bytes;
use axum::extract::{FromRequestParts, RawQuery};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use serde::Serialize;
use vltava_access::Access;
use vltava_access::backups::BackupCall;
use vltava_metadata::decide::ControlError;
use vltava_metadata::security::{Caller, Operation, Resource};
use vltava_monitor::collect::visible::is_protected;

use super::guard::missing_permission;
use super::pipelines::failed;
use crate::http::Requester;
use crate::http::routing::{get, post};

const NEEDS_SUPER_USER: &str = "not authorized: this needs a user in super.users";
const UNPROTECTED: &str = "this command needs a login; without console.url, it can also run on the node's \
                           machine with --admin 127.0.0.1:PORT";
const NOT_LOCAL: &str = "not authorized: run this as a user in super.users on the machine of a node, with \
                         --admin 127.0.0.1:PORT; that node must not have console.url, because it cannot \
                         tell a proxy from a command";

pub(super) fn routes() -> Router {
    Router::new()
        .route("/backup", post(backup))
        .route("/backup/expire", post(expire))
        .route("/restore", get(status))
        .route("/restore/copy", get(copy_status))
        .route("/restore/plan", post(plan))
        .route("/restore/start", post(start))
        .route("/restore/finish", post(finish))
        .route("/store/loss", post(loss))
        .route("/store/missing", post(missing))
}

/// The access of a sender who is authenticated or local. A listener without logins may be open only for its
/// metrics, but such a cluster must be restorable too.
struct Operator(Access);

impl<S: Sync> FromRequestParts<S> for Operator {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        let access: &Access = parts.extensions.get().expect("the guard adds it to every request");
        let ip = Requester::of(&parts.extensions).ip();
        let is_local = ip.to_canonical().is_loopback() && access.config().console_url.is_empty();
        if !is_local && !is_protected(access) {
            return Err(failed(StatusCode::FORBIDDEN, UNPROTECTED));
        }
        // Without an authorizer, the guard passes the node's own access, whose changes are not audited.
        let caller =
            if access.has_authorizer() { access.caller().clone() } else { Caller::anonymous(ip) };
        Ok(Self(access.acting_as(caller)))
    }
}

async fn backup(Operator(access): Operator, RawQuery(query): RawQuery, body: Bytes) -> Response {
    let Ok(call) = serde_json::from_slice::<BackupCall>(&body) else { return invalid_body() };
    match access.call_backup(call, query.as_deref() == Some("accept_loss")).await {
        Err(ControlError::Denied(_)) if !call.needs_super_user() => {
            failed(StatusCode::FORBIDDEN, &missing_permission(Operation::Alter, Resource::Cluster))
        }
        result => respond(result),
    }
}

async fn expire(
    Operator(access): Operator,
    Extension(from): Extension<Requester>,
    body: Bytes,
) -> Response {
    let Ok(request) = serde_json::from_slice(&body) else { return invalid_body() };
    let config = access.config();
    let ip = from.ip().to_canonical();
    // A listener that is bound to one address sees the commands of its machine come from that address.
    let is_own = ip.is_loopback() || config.flags.admin.is_some_and(|it| it.ip() == ip);
    let is_local = is_own && config.console_url.is_empty();
    match Box::pin(access.expire_points(request, is_local)).await {
        Err(ControlError::Denied(_)) if !is_local => failed(StatusCode::FORBIDDEN, NOT_LOCAL),
        result => respond(result),
    }
}

async fn status(Extension(access): Extension<Access>) -> Response {
    respond(access.restore_status().await)
}

async fn copy_status(Extension(access): Extension<Access>) -> Response {
    respond(access.copy_status().await)
}

async fn plan(Operator(access): Operator, body: Bytes) -> Response {
    let Ok(request) = serde_json::from_slice(&body) else { return invalid_body() };
    respond(Box::pin(access.plan_restore(request)).await)
}

async fn start(Operator(access): Operator, body: Bytes) -> Response {
    let Ok(request) = serde_json::from_slice(&body) else { return invalid_body() };
    respond(Box::pin(access.start_restore(request)).await)
}

async fn finish(Operator(access): Operator) -> Response {
    respond(access.finish_restore().await)
}

async fn loss(Operator(access): Operator, body: Bytes) -> Response {
    let Ok(call) = serde_json::from_slice(&body) else { return invalid_body() };
    respond(Box::pin(access.call_loss(call)).await)
}

async fn missing(Operator(access): Operator) -> Response {
    respond(Box::pin(access.missing_objects()).await)
}

fn respond(result: Result<impl Serialize, ControlError>) -> Response {
    match result {
        Ok(value) => Json(value).into_response(),
        Err(ControlError::Denied(_)) => failed(StatusCode::FORBIDDEN, NEEDS_SUPER_USER),
        Err(error) => failed(StatusCode::CONFLICT, &error.to_string()),
    }
}

/// The parser's message could quote credentials.
fn invalid_body() -> Response {
    failed(StatusCode::BAD_REQUEST, "invalid body: use the command of this node's release")
}
