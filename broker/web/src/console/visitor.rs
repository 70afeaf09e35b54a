//! Identifies the user behind a request of the console, and filters the statistics by the user's rights.

use std::sync::Arc;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;
use vltava_findings::stats::NodeStats;
use vltava_metadata::security::{Operation, Principal, Resource, TopicKey};
use vltava_node::access::Metadata;

use super::Console;
use crate::http::ClientIp;

/// The console on behalf of the sender of a request.
pub(super) struct Visitor(pub(super) Arc<Console>);

impl FromRequestParts<Arc<Console>> for Visitor {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, all: &Arc<Console>) -> Result<Self, Response> {
        let from = parts.extensions.get::<ClientIp>();
        let caller = all.login.caller(&all.access, &parts.headers, from).await;
        let caller = caller.map_err(|error| unauthorized(&error.to_string()))?;
        let is_anonymous = caller.principal == Principal::Anonymous;
        let console = all.acting_as(caller);
        if is_anonymous && !console.access.metadata().may(Operation::Describe, Resource::Cluster) {
            return Err(unauthorized("Log in to see the cluster."));
        }
        Ok(Self(console))
    }
}

/// There is no `WWW-Authenticate`, because a browser would then send the password with requests of
/// other pages, too.
fn unauthorized(error: &str) -> Response {
    (StatusCode::UNAUTHORIZED, Json(json!({ "error": error }))).into_response()
}

#[derive(Deserialize)]
pub(super) struct Password {
    user: String,
    password: String,
}

/// `POST /console/api/login`: exchanges a password for a token.
pub(super) async fn log_in(
    State(console): State<Arc<Console>>,
    Json(Password { user, password }): Json<Password>,
) -> Response {
    match console.login.token(&console.access, &user, &password).await {
        Ok(token) => Json(json!({ "token": token })).into_response(),
        Err(error) => unauthorized(&error.to_string()),
    }
}

/// The statistics that a caller may see. The right to describe the cluster grants everything but records.
pub(super) fn visible(
    mut stats: NodeStats,
    metadata: &Metadata<'_>,
    sees_records: bool,
) -> NodeStats {
    let may_read =
        |name: &str| metadata.may(Operation::Read, Resource::Topic(TopicKey::Name(name)));
    for uneven in &mut stats.uneven {
        uneven.key = uneven.key.take().filter(|_| sees_records && may_read(&uneven.topic));
    }
    if metadata.may(Operation::Describe, Resource::Cluster) {
        return stats;
    }
    let sees_group = |name: &str| metadata.may(Operation::Describe, Resource::Group(name));
    let sees_topic =
        |name: &str| metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(name)));
    stats.groups.retain(|group| sees_group(&group.name));
    stats.pipelines.retain(|pipeline| sees_group(&pipeline.name));
    stats.uneven.retain(|uneven| sees_topic(&uneven.topic));
    stats.transactions.retain(|transaction| {
        let id = Resource::TransactionalId(&transaction.transactional_id);
        metadata.may(Operation::Describe, id)
    });
    stats.clients.clear();
    stats.problems.clear();
    stats.disk = vltava_findings::stats::DiskStats::default();
    stats
}
