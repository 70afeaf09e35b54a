//! Creates the first user together with a new cluster, so that a cluster that requires a login can
//! always be accessed.

use std::sync::Arc;

use vltava_access::Node;
use vltava_client::security::ClientSecurity;
use vltava_metadata::security::Principal;
use vltava_security::login::credentials_of;

use super::{StartError, tls};

/// Creates the user of `cluster.first.user.file`, if the cluster has no user. Then warns about super users
/// that only others can authenticate.
pub(super) async fn create(node: &Arc<Node>) -> Result<(), StartError> {
    create_if_missing(node).await?;
    let has_other_logins = node.identity_provider.is_some() || tls::names_users(&node.config);
    if has_other_logins && node.policy.is_enforced {
        let image = node.metadata.image();
        let anonymous = Principal::Anonymous.name();
        for user in &node.policy.super_users {
            if user != anonymous && !image.users.contains_key(user) {
                tracing::warn!(
                    user,
                    "a super user has no password: whoever gets a token or a certificate with this name is a \
                     super user"
                );
            }
        }
    }
    Ok(())
}

async fn create_if_missing(node: &Arc<Node>) -> Result<(), StartError> {
    let has_users = !node.metadata.image().users.is_empty();
    if has_users && !node.policy.is_enforced {
        tracing::warn!(
            "the cluster has users, but this node does not require authentication: \
             authorizer.class.name is not set"
        );
    }
    let Some(path) = node.config.cluster_first_user_file.as_ref().filter(|_| !has_users) else {
        return Ok(());
    };
    let reject =
        |reason: &dyn std::fmt::Display| StartError::FirstUser(format!("{path}: {reason}"));
    let text = std::fs::read_to_string(path).map_err(|error| reject(&error))?;
    // Only the login is needed. The files for TLS may be those of another machine.
    let text = text + "\n\nsecurity.protocol=SASL_PLAINTEXT\n";
    let security = ClientSecurity::from_properties(&text).map_err(|error| reject(&error))?;
    let (name, password) = security.user().ok_or_else(|| reject(&"it has no login"))?;
    if node.policy.is_enforced && !node.policy.super_users.contains(name) {
        tracing::warn!(user = name, "the first user has no permissions: it is not in super.users");
    }
    let credentials = credentials_of(password);
    node.controller.create_first_user(name.to_owned(), credentials).await?;
    Ok(())
}
