//! The pages for users, ACLs and quotas, and their changes.
//!
//! | to | a visitor needs, on the cluster |
//! | --- | --- |
//! | list users and ACLs | `DESCRIBE` |
//! | change them | `ALTER`, also in a dry run; and `DESCRIBE`, for the preview |
//! | list quotas | `DESCRIBE_CONFIGS` |
//! | change them | `ALTER_CONFIGS` |
//!
//! A cluster may have 100,000 ACLs and as many quotas, so they are read on the blocking pool.

use axum::Router;

use super::change;
use super::context::ConsoleState;
use crate::http::routing::get;

mod acls;
mod consequences;
mod permissions;
mod quotas;
mod users;

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/users", get(users::list))
        .route("/changes/create-user", change::route::<users::CreateUser>())
        .route("/changes/set-password", change::route::<users::SetPassword>())
        .route("/changes/delete-user", change::route::<users::DeleteUser>())
        .route("/acls", get(acls::list))
        .route("/changes/create-acls", change::route::<acls::CreateAcls>())
        .route("/changes/delete-acl", change::route::<acls::DeleteAcl>())
        .route("/quotas", get(quotas::list))
        .route("/changes/set-quota", change::route::<quotas::SetQuota>())
        .route("/changes/delete-quota", change::route::<quotas::DeleteQuota>())
}
