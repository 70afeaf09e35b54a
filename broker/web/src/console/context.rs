//! Identifies the user behind a request of the console, and limits what that user sees and may change.

use std::net::IpAddr;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::header;
use axum::http::request::Parts;
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_findings::action::Action;
use vltava_findings::overview::Cluster;
use vltava_findings::rules::{Commands, Step};
use vltava_findings::stats::{DiskStats, NodeStats};
use vltava_metadata::security::{Operation, Principal, Resource, TopicKey};
use vltava_node::access::{Access, Metadata};

use super::error::ApiError;
use crate::collect::{Collector, Responses, queries};
use crate::http::ClientIp;
use crate::http::login::{HttpLogin, Unauthorized};

/// The default addresses of commands, which can be omitted.
const DEFAULT_BOOTSTRAP: [&str; 2] = ["127.0.0.1:9092", "localhost:9092"];
const DEFAULT_ADMIN: [&str; 2] = ["127.0.0.1:9644", "localhost:9644"];

/// Statistics may be public, but records may not.
const RECORDS_HIDDEN: &str = "Records are hidden, because other machines can reach this listener, and nobody \
    has to log in. Set authorizer.class.name, use an admin listener on 127.0.0.1 through ssh -L or kubectl \
    port-forward, or set console.records.public=true.";

/// What all requests share.
#[derive(Clone)]
pub(super) struct ConsoleState {
    pub(super) collector: Collector,
    pub(super) login: HttpLogin,
}

/// One authenticated request.
pub(super) struct RequestContext {
    /// Has the rights of the user.
    pub(super) collector: Collector,
    /// The `Host` header: the address at which the user reaches this listener.
    host: String,
}

impl FromRequestParts<ConsoleState> for RequestContext {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ConsoleState) -> Result<Self, ApiError> {
        let from = parts.extensions.get::<ClientIp>();
        let caller = state.login.caller(state.collector.access(), &parts.headers, from).await?;
        let is_anonymous = caller.principal == Principal::Anonymous;
        let collector = state.collector.acting_as(caller);
        if is_anonymous
            && !collector.access().metadata().may(Operation::Describe, Resource::Cluster)
        {
            return Err(ApiError::Unauthorized("Log in to see the cluster.".to_owned()));
        }
        let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        Ok(Self { collector, host: host.unwrap_or_default().to_owned() })
    }
}

impl From<Unauthorized> for ApiError {
    fn from(error: Unauthorized) -> Self {
        Self::Unauthorized(error.to_string())
    }
}

#[derive(Deserialize)]
pub(super) struct Credentials {
    user: String,
    password: String,
}

/// `POST /console/api/login`: exchanges a password for a token.
pub(super) async fn log_in(
    State(state): State<ConsoleState>,
    Json(Credentials { user, password }): Json<Credentials>,
) -> Result<Json<Value>, ApiError> {
    let token = state.login.token(state.collector.access(), &user, &password).await?;
    Ok(Json(json!({ "token": token })))
}

impl RequestContext {
    pub(super) fn access(&self) -> &Access {
        self.collector.access()
    }

    /// Whether only users of this machine, or those who have logged in, can reach the listener.
    fn is_protected(&self) -> bool {
        let admin = self.access().config().flags.admin;
        admin.is_none_or(|addr| addr.ip().is_loopback()) || self.access().refuses()
    }

    /// Fails if this listener must not show records.
    pub(super) fn check_records(&self) -> Result<(), ApiError> {
        let is_visible = self.is_protected() || self.access().config().console_records_public;
        if is_visible { Ok(()) } else { Err(ApiError::Forbidden(RECORDS_HIDDEN)) }
    }

    /// Fails if the user may not apply an action.
    pub(super) fn check_action(&self, action: &Action) -> Result<(), ApiError> {
        if !self.is_protected() {
            return Err(ApiError::Forbidden("Changes need a login, or a listener on 127.0.0.1."));
        }
        if !is_allowed(action, &self.access().metadata()) {
            return Err(ApiError::Forbidden("You are not authorized to make this change."));
        }
        Ok(())
    }

    /// Removes the actions that the user may not apply. The commands stay.
    pub(super) fn remove_forbidden_actions(&self, steps: &mut [Step]) {
        for step in steps {
            step.action = step.action.take().filter(|action| self.check_action(action).is_ok());
        }
    }

    /// The statistics and findings that the user may see, and the ids of the nodes that did not respond.
    pub(super) async fn cluster(&self) -> (Cluster, Vec<i32>) {
        let Responses { parts, unresponsive } = self.collector.query_all(queries::Stats).await;
        let (metadata, sees_records) = (self.access().metadata(), self.check_records().is_ok());
        let parts = parts.into_iter().map(|part| visible(part, &metadata, sees_records)).collect();
        let mut cluster = Cluster::new(parts, &self.collector.down_nodes(), &self.commands());
        for finding in &mut cluster.findings {
            self.remove_forbidden_actions(&mut finding.steps);
        }
        (cluster, unresponsive)
    }

    /// Builds commands with the host name that the browser uses.
    pub(super) fn commands(&self) -> Commands {
        let (host, metadata) = (self.host.as_str(), self.access().metadata());
        let own = metadata.brokers().get(&self.access().node_id());
        let bootstrap = own.map_or_else(String::new, |own| {
            let is_wildcard = own.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
            let name =
                if is_wildcard { host.rsplit_once(':').map_or(host, |it| it.0) } else { &own.host };
            format!("{name}:{}", own.port)
        });
        let unless = |address: String, defaults: [&str; 2]| {
            if defaults.contains(&&*address) { String::new() } else { address }
        };
        Commands {
            bootstrap: unless(bootstrap, DEFAULT_BOOTSTRAP),
            admin: unless(host.to_owned(), DEFAULT_ADMIN),
        }
    }
}

/// Whether the caller has the rights that an action needs.
fn is_allowed(action: &Action, metadata: &Metadata<'_>) -> bool {
    let may_alter = |resource| metadata.may(Operation::AlterConfigs, resource);
    match action {
        Action::SetOffset { group, topic, .. } => {
            metadata.may(Operation::Read, Resource::Group(group))
                && metadata.may(Operation::Read, Resource::Topic(TopicKey::Name(topic)))
        }
        Action::SetRetention { topic, .. } => may_alter(Resource::Topic(TopicKey::Name(topic))),
        Action::PausePipeline { pipeline } | Action::ResumePipeline { pipeline } => {
            may_alter(Resource::Group(pipeline))
        }
        Action::DrainNode { .. } | Action::UndrainNode { .. } => may_alter(Resource::Cluster),
    }
}

/// The statistics that a caller may see. The right to describe the cluster grants everything but records.
fn visible(mut stats: NodeStats, metadata: &Metadata<'_>, sees_records: bool) -> NodeStats {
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
    (stats.blocked_compactions, stats.blocked_replicas) = (None, None);
    stats.clients.clear();
    stats.problems.clear();
    stats.disk = DiskStats::default();
    stats
}
