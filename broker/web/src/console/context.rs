//! Identifies the user behind a request of the console, and limits what that user sees and may change.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{Extensions, header};
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_access::Access;
use vltava_findings::action::Action;
use vltava_findings::overview::Cluster;
use vltava_findings::rules::{Commands, Step};
use vltava_metadata::config::broker::host_and_port;
use vltava_metadata::security::{Operation, Principal, Resource, TopicKey};
use vltava_monitor::collect::Collector;
use vltava_monitor::collect::visible::{RECORDS_HIDDEN, is_protected, shows_records};

use super::error::ApiError;
use crate::http::admission::Turn;
use crate::http::login::{HttpLogin, LoginFailure};
use crate::http::usage::Usage;
use crate::http::{Requester, name_of};
use crate::rest::RecordWriter;

/// The default addresses of commands, which can be omitted.
const DEFAULT_BOOTSTRAP: [&str; 2] = ["127.0.0.1:9092", "localhost:9092"];
const DEFAULT_ADMIN: [&str; 2] = ["127.0.0.1:9644", "localhost:9644"];

/// What all requests share.
#[derive(Clone)]
pub(super) struct ConsoleState {
    pub(super) collector: Collector,
    pub(super) login: HttpLogin,
    pub(super) writer: RecordWriter,
}

/// One authenticated request.
pub(super) struct RequestContext {
    /// Has the permissions of the user.
    pub(super) collector: Collector,
    pub(super) writer: RecordWriter,
    /// The `Host` header: the address at which the user reaches this listener.
    host: String,
    requester: Requester,
    pub(super) usage: Arc<Usage>,
    /// Whether the request has asked for its turn to read.
    pub(super) is_reading: AtomicBool,
}

impl FromRequestParts<ConsoleState> for RequestContext {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &ConsoleState) -> Result<Self, ApiError> {
        let from = Requester::of(&parts.extensions);
        let caller = state.login.caller(state.collector.access(), &parts.headers, from).await?;
        let is_anonymous = caller.principal == Principal::Anonymous;
        let collector = state.collector.acting_as(caller);
        if is_anonymous
            && !collector.access().metadata().may(Operation::Describe, Resource::Cluster)
        {
            return Err(ApiError::Unauthorized("Log in to see the cluster.".to_owned()));
        }
        from.admit(collector.access()).map_err(ApiError::OverQuota)?;
        let usage = Arc::clone(Usage::of(&parts.extensions));
        usage.keep_turn(collector.access(), Turn::Page).await.map_err(ApiError::OverQuota)?;
        let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.unwrap_or_default().to_owned();
        let writer = state.writer.clone();
        Ok(Self {
            collector,
            writer,
            host,
            requester: from.clone(),
            usage,
            is_reading: AtomicBool::new(false),
        })
    }
}

impl From<LoginFailure> for ApiError {
    fn from(error: LoginFailure) -> Self {
        match error {
            LoginFailure::Invalid => Self::Unauthorized(error.to_string()),
            LoginFailure::Unavailable => Self::Unavailable(error.to_string()),
        }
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
    extensions: Extensions,
    Json(Credentials { user, password }): Json<Credentials>,
) -> Result<Json<Value>, ApiError> {
    let address = Requester::of(&extensions).ip();
    let token = state.login.token(state.collector.access(), address, &user, &password).await?;
    Ok(Json(json!({ "token": token })))
}

impl RequestContext {
    pub(super) fn access(&self) -> &Access {
        self.collector.access()
    }

    pub(super) fn requester(&self) -> &Requester {
        &self.requester
    }

    /// Fails if this listener must not show records.
    pub(super) fn check_records(&self) -> Result<(), ApiError> {
        if shows_records(self.access()) { Ok(()) } else { Err(ApiError::Forbidden(RECORDS_HIDDEN)) }
    }

    /// Whether the user may see the records of a topic now.
    pub(super) fn may_read(&self, topic: &str) -> bool {
        shows_records(self.access())
            && self.access().metadata().may(Operation::Read, Resource::Topic(topic.into()))
    }

    /// Fails if this listener must not change anything.
    pub(super) fn check_changes(&self) -> Result<(), ApiError> {
        if is_protected(self.access()) {
            return Ok(());
        }
        Err(ApiError::Forbidden(
            "Changes need a login, or a listener on 127.0.0.1 without console.url.",
        ))
    }

    /// Whether to offer a change that needs this permission. A rejection is neither logged nor audited.
    pub(super) fn may_change(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.check_changes().is_ok() && self.access().metadata().may(operation, resource)
    }

    /// Fails if the user lacks the permission that a change needs. A rejection is logged and audited.
    pub(super) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ApiError> {
        self.access().metadata().check(operation, resource).map_err(|_| ApiError::denied())
    }

    /// Whether the user may apply an action.
    pub(super) fn may_apply(&self, action: &Action) -> bool {
        self.may_change(Operation::AlterConfigs, resource_of(action))
    }

    /// Removes the actions that the user may not apply. The commands stay.
    pub(super) fn remove_forbidden_actions(&self, steps: &mut [Step]) {
        for step in steps {
            step.action = step.action.take().filter(|action| self.may_apply(action));
        }
    }

    /// The statistics and findings that the user may see, and the ids of the nodes that did not respond.
    pub(super) async fn cluster(&self) -> (Cluster, Vec<i32>) {
        let commands = self.commands();
        let (mut cluster, unresponsive) = self.collector.cluster(&commands).await;
        let may_mute = self.may_change(Operation::AlterConfigs, Resource::Cluster);
        for shown in &mut cluster.findings {
            self.remove_forbidden_actions(&mut shown.finding.steps);
            shown.may_mute = may_mute;
        }
        (cluster, unresponsive)
    }

    /// Whether sums over the result of [`Self::cluster`] are complete. Other nodes take over from one that is
    /// down, but only if they can elect leaders.
    pub(super) fn is_complete(&self, cluster: &Cluster, unresponsive: &[i32]) -> bool {
        unresponsive.is_empty()
            && (cluster.down.is_empty() || self.access().controller_id().is_some())
    }

    /// Builds commands with the host name that the browser uses.
    pub(super) fn commands(&self) -> Commands {
        let host = self.host.as_str();
        let metadata = self.access().metadata();
        let own = metadata.brokers().get(&self.access().node_id());
        let bootstrap = own.map_or_else(String::new, |own| {
            let is_wildcard = own.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
            host_and_port(if is_wildcard { name_of(host) } else { &own.host }, own.port)
        });
        let unless = |address: String, defaults: [&str; 2]| {
            if defaults.contains(&&*address) { String::new() } else { address }
        };
        let proxied = self.access().config().proxied_console().ok().flatten();
        let proxied = proxied.filter(|url| url.has_host(host));
        let admin = proxied.map_or_else(|| host.to_owned(), |url| url.origin + url.path.as_str());
        Commands {
            bootstrap: unless(bootstrap, DEFAULT_BOOTSTRAP),
            admin: unless(admin, DEFAULT_ADMIN),
        }
    }
}

/// The resource on which an action needs `ALTER_CONFIGS`.
pub(super) fn resource_of(action: &Action) -> Resource<'_> {
    match action {
        Action::ExtendRetention { topic, .. } => Resource::Topic(TopicKey::Name(topic)),
        Action::PausePipeline { pipeline } | Action::ResumePipeline { pipeline } => {
            Resource::Group(pipeline)
        }
        Action::DrainNode { .. } | Action::UndrainNode { .. } => Resource::Cluster,
    }
}
