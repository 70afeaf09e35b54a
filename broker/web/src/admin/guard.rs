//! The permissions that the pages of the admin listener need. Without an authorizer, they need none.
//!
//! | page | permission |
//! | --- | --- |
//! | `/health` | none; the reasons need that of `/metrics` |
//! | `/ready` | none |
//! | `/metrics` | describe the cluster |
//! | `/pipelines` | a login; it lists those whose group the user may describe, or all with the cluster |
//! | `/pipelines/{name}` | describe the group of this name; its topics, too, to see their names |
//! | its stores | read that group and the pipeline's input topics; see also [`shows_records`] |
//! | changes | alter the configuration of that group; delete it for `reset`, `forget`, `finish` and `skip` |
//! | `/workers`, `/workers/{name}` | a login; a user sees those that it may call, or all with the cluster |
//! | changes of workers | alter the cluster |
//! | `/backup`, `/restore`, `/store` | a login; `access` checks the permission of each command |

use std::sync::Arc;

use axum::body::HttpBody;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use vltava_access::Access;
use vltava_findings::text;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::acl::{ResourceType, command};
use vltava_metadata::security::{Caller, Operation, Principal, Resource};
use vltava_monitor::collect::visible::{RECORDS_HIDDEN, is_protected, shows_records};

use crate::http::Requester;
use crate::http::admission::Turn;
use crate::http::login::HttpLogin;
use crate::http::quota::OverQuota;
use crate::http::usage::Usage;

/// The parts that are needed to check requests.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    pub(super) access: Access,
    pub(super) login: HttpLogin,
}

/// Processes a request only if its sender has the necessary permission. Adds the sender's [`Access`] to it.
pub(super) async fn authorize(
    State(guard): State<Guard>,
    route: Option<MatchedPath>,
    names: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let reject = |status: StatusCode, reason: String| (status, reason + "\n").into_response();
    let from = Requester::of(request.extensions());
    let route = route.as_ref().map_or("", MatchedPath::as_str);
    let name = names.ok().and_then(|names| Some(names.iter().next()?.1.to_owned()));
    let name = name.unwrap_or_default();
    let (operation, resource) = needed(request.method(), route, &name);
    if operation == Operation::Read && !shows_records(&guard.access) {
        return reject(StatusCode::FORBIDDEN, RECORDS_HIDDEN.to_owned());
    }
    // Without a proxy, the commands of release 1.0 change pipelines through any admin listener.
    if matches!(operation, Operation::AlterConfigs | Operation::Delete)
        && !guard.access.config().console_url.is_empty()
        && !is_protected(&guard.access)
    {
        let reason = "changes need a login, because console.url is set";
        return reject(StatusCode::FORBIDDEN, reason.to_owned());
    }
    let usage = Arc::clone(Usage::of(request.extensions()));
    if !guard.access.has_authorizer() {
        let anonymous = guard.access.acting_as(Caller::anonymous(from.ip()));
        return match admit(from, &usage, &anonymous, route, operation).await {
            Ok(()) => run(guard.access, &usage, operation, request, next).await,
            Err(over) => too_many(over),
        };
    }
    if route == "/health" {
        // It needs no login and is never rejected, so beyond the reserve its connection can be evicted.
        from.try_admit_monitoring("");
        let caller =
            guard.login.caller_without_waiting(&guard.access, request.headers(), from).await;
        let sees_reasons = guard.access.acting_as(caller).metadata().may(operation, resource);
        let response = next.run(request).await;
        let status = response.status();
        return if sees_reasons {
            response
        } else {
            (status, without_reasons(status)).into_response()
        };
    }
    let caller = match guard.login.caller(&guard.access, request.headers(), from).await {
        Ok(caller) => caller,
        Err(error) => return reject(error.status(), error.to_string()),
    };
    let is_anonymous = caller.principal == Principal::Anonymous;
    let access = guard.access.acting_as(caller);
    if route == "/metrics" && access.metadata().may(operation, resource) {
        from.try_admit_monitoring(access.sender().user);
    }
    // This may wait, so the permission is checked afterwards.
    if let Err(over) = admit(from, &usage, &access, route, operation).await {
        return too_many(over);
    }
    // These pages show only what the user may see, or check the permissions themselves.
    let is_filtered = route == "/pipelines"
        || ["/workers", "/backup", "/restore", "/store"]
            .into_iter()
            .any(|it| route.starts_with(it));
    let is_open = is_filtered && operation == Operation::Describe && !is_anonymous;
    if is_open || access.metadata().check(operation, resource).is_ok() {
        run(access, &usage, operation, request, next).await
    } else if is_anonymous {
        reject(StatusCode::UNAUTHORIZED, "this page needs a login".to_owned())
    } else {
        reject(StatusCode::FORBIDDEN, missing_permission(operation, resource))
    }
}

/// Applies the limits of the caller, and to a query of a store also the quotas.
async fn admit(
    from: &Requester,
    usage: &Usage,
    access: &Access,
    route: &str,
    operation: Operation,
) -> Result<(), OverQuota> {
    from.admit(access)?;
    if ["/health", "/metrics"].contains(&route) {
        // These pages have their own threads.
        usage.quota(access);
        return Ok(());
    }
    usage.keep_turn(access, Turn::Page).await?;
    if operation == Operation::Read {
        usage.admit(access, QuotaKey::RequestPercentage).await?;
        usage.admit(access, QuotaKey::ConsumerByteRate).await?;
    }
    Ok(())
}

/// Builds the page, and charges the state that it has read.
async fn run(
    access: Access,
    usage: &Usage,
    operation: Operation,
    mut request: Request,
    next: Next,
) -> Response {
    request.extensions_mut().insert(access);
    let response = next.run(request).await;
    if operation == Operation::Read {
        usage.charge(QuotaKey::ConsumerByteRate, response.body().size_hint().lower() as usize);
    }
    response
}

fn too_many(over: OverQuota) -> Response {
    let retry = [(header::RETRY_AFTER, over.seconds)];
    (StatusCode::TOO_MANY_REQUESTS, retry, format!("{over}\n")).into_response()
}

fn without_reasons(status: StatusCode) -> &'static str {
    if status.is_success() { "ok\n" } else { "not ok\n" }
}

/// Names a permission that the caller lacks, in the words of `vltava acl`.
pub(super) fn missing_permission(operation: Operation, resource: Resource<'_>) -> String {
    let (kind, name) = match resource {
        Resource::Group(name) => (ResourceType::Group, name),
        _ => (ResourceType::Cluster, ""),
    };
    format!(
        "not authorized: this needs the permission `{}`",
        command::permission(operation, kind, &text::excerpt(name))
    )
}

/// The permission that a request of this route needs, for the pipeline of this name.
fn needed<'a>(method: &Method, route: &str, name: &'a str) -> (Operation, Resource<'a>) {
    let mut parts = route.trim_start_matches('/').split('/');
    let section = parts.next();
    let has_name = parts.next().is_some();
    let rest = parts.next();
    if section == Some("workers") && *method == Method::POST {
        return (Operation::Alter, Resource::Cluster);
    }
    if section != Some("pipelines") || !has_name {
        return (Operation::Describe, Resource::Cluster);
    }
    let group = Resource::Group(name);
    match rest {
        Some("stores") => (Operation::Read, group),
        Some("reset" | "forget" | "finish" | "skip") => (Operation::Delete, group),
        _ if *method == Method::POST => (Operation::AlterConfigs, group),
        _ => (Operation::Describe, group),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_route_requires_its_permission() {
        let cluster = Resource::Cluster;
        let group = Resource::Group("orders");
        for (method, route, operation, resource) in [
            (Method::GET, "/metrics", Operation::Describe, cluster),
            (Method::GET, "/pipelines", Operation::Describe, cluster),
            (Method::GET, "/pipelines/{name}", Operation::Describe, group),
            (Method::POST, "/pipelines/{name}/pause", Operation::AlterConfigs, group),
            (Method::POST, "/pipelines/{name}/reset", Operation::Delete, group),
            (Method::POST, "/pipelines/{name}/finish", Operation::Delete, group),
            (Method::POST, "/pipelines/{name}/forget/{store}", Operation::Delete, group),
            (Method::GET, "/pipelines/{name}/stores/{store}/{key}", Operation::Read, group),
            (Method::POST, "/pipelines/{name}/skip/{id}", Operation::Delete, group),
            (Method::GET, "/workers/{name}", Operation::Describe, cluster),
            (Method::POST, "/workers/{name}", Operation::Alter, cluster),
            (Method::POST, "/workers/{name}/delete", Operation::Alter, cluster),
        ] {
            assert_eq!(needed(&method, route, "orders"), (operation, resource), "{route}");
        }
    }
}
