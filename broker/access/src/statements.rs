//! The permissions of SQL statements.
//!
//! | who | needs |
//! | --- | --- |
//! | the owner, always | to exist; to read the group, the inputs and the secrets; to write the outputs |
//! | who sees its text | to be the owner, or to describe the cluster, or all of its topics |
//! | who sees its state | the permissions on its inputs, as for any pipeline, and those on its secrets |
//! | who reads its internal topics | the permissions on those, and on its secrets |
//!
//! A rebuild counts as a part of its pipeline, and needs the permissions on that group.

use std::sync::Arc;

use vltava_metadata::MetadataImage;
use vltava_metadata::security::acl::{ResourceType, SECRET_PREFIX, WILDCARD, command};
use vltava_metadata::security::{Caller, Operation, Principal, Resource};
use vltava_metadata::statements::{Phase, Statement, Uses, base_name, rebuild_of};

use super::{Access, Metadata};

/// Follows the address of an owner who has only tokens or certificates. The metadata does not list such a
/// user, so only the loss of a permission ends its work.
pub const EXTERNAL: &str = "/external";

/// A permission that a user lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingPermission {
    operation: Operation,
    kind: ResourceType,
    /// The name of the resource. That of a prefix ends with `*`.
    pub name: String,
}

impl MissingPermission {
    pub fn new(operation: Operation, kind: ResourceType, name: &str) -> Self {
        Self { operation, kind, name: name.to_owned() }
    }

    /// The permission to use a secret.
    pub fn to_secret(secret: &str) -> Self {
        Self::new(Operation::Read, ResourceType::Topic, &format!("{SECRET_PREFIX}{secret}"))
    }

    /// The command that grants it.
    pub fn grant(&self, to: &Principal) -> String {
        command::grant(&to.to_string(), self.operation, self.kind, &self.name)
    }
}

/// In the words of `vltava acl`.
impl std::fmt::Display for MissingPermission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "`{}`", command::permission(self.operation, self.kind, &self.name))
    }
}

impl Metadata<'_> {
    /// The first permission that the caller needs but lacks to own a statement.
    pub fn missing_to_run(&self, name: &str, uses: &Uses) -> Option<MissingPermission> {
        let read = Operation::Read;
        let write = Operation::Write;
        let group = base_name(name);
        if !self.may(read, Resource::Group(group)) {
            return Some(MissingPermission::new(read, ResourceType::Group, group));
        }
        let reads = uses.reads.keys().map(|topic| (read, topic.as_str()));
        let mut topics = reads.chain(uses.writes.iter().map(|topic| (write, topic.as_str())));
        let topic = topics.find(|(it, topic)| !self.may(*it, Resource::Topic((*topic).into())));
        if let Some((operation, topic)) = topic {
            return Some(MissingPermission::new(operation, ResourceType::Topic, topic));
        }
        if let Some(prefix) = uses.prefix.as_ref().filter(|it| !self.may_prefix(write, it)) {
            return Some(MissingPermission::new(
                write,
                ResourceType::Topic,
                &format!("{prefix}{WILDCARD}"),
            ));
        }
        // Any record can name a new topic, and would wait for it.
        let create = Operation::Create;
        let routed = uses.prefix.as_ref().filter(|_| !self.may(create, Resource::Cluster));
        if let Some(prefix) = routed.filter(|it| !self.may_prefix(create, it)) {
            return Some(MissingPermission::new(
                create,
                ResourceType::Topic,
                &format!("{prefix}{WILDCARD}"),
            ));
        }
        self.missing_secret(uses)
    }

    fn missing_secret(&self, uses: &Uses) -> Option<MissingPermission> {
        let secret = uses.secrets.iter().find(|secret| !self.may_use_secret(secret))?;
        Some(MissingPermission::to_secret(secret))
    }

    /// The permission on a secret that the caller needs but lacks to see a pipeline's state and the reasons
    /// of its failures. They may have values that the pipeline has decrypted.
    pub fn missing_secret_of(&self, pipeline: &str) -> Option<MissingPermission> {
        self.missing_secret_in(self.statements().get(pipeline)?)
    }

    /// The same for a statement. The name of the secret is a part of its text, and is hidden with that.
    pub fn missing_secret_in(&self, statement: &Statement) -> Option<MissingPermission> {
        let permission = self.missing_secret(&statement.uses)?;
        Some(if self.sees_text(statement) {
            permission
        } else {
            MissingPermission::to_secret("<hidden>")
        })
    }

    /// Like [`Metadata::missing_secret_of`], but logs and audits a denial, with the name of the secret.
    pub(crate) fn check_secrets_of(&self, pipeline: &str) -> Result<(), MissingPermission> {
        let statement = self.statements().get(pipeline);
        if let Some(permission) = statement.and_then(|it| self.missing_secret(&it.uses)) {
            self.report_denial(Operation::Read, Resource::Topic(permission.name.as_str().into()));
        }
        self.missing_secret_of(pipeline).map_or(Ok(()), Err)
    }

    /// The name of the pipeline that rebuilds one that the caller may describe.
    pub fn rebuild_of(&self, pipeline: &str) -> Option<&String> {
        rebuild_of(self.statements(), pipeline).map(|(name, _)| name)
    }

    /// Whether a pipeline has a statement whose text the caller may not see. The names of its operators and
    /// of its internal topics are parts of that text.
    pub fn hides_statement(&self, pipeline: &str) -> bool {
        self.statements().contains_key(pipeline) && self.visible_statement(pipeline).is_none()
    }

    /// The statement of a pipeline that the caller may describe, if it may also see the text.
    pub fn visible_statement(&self, pipeline: &str) -> Option<&Arc<Statement>> {
        self.statements().get(pipeline).filter(|statement| self.sees_text(statement))
    }

    /// Whether the caller may see the text and the owner of a statement.
    pub fn sees_text(&self, statement: &Statement) -> bool {
        let Uses { reads, writes, prefix, views, .. } = &statement.uses;
        let sees =
            |topic: &String| self.may(Operation::Describe, Resource::Topic((&**topic).into()));
        statement.owner_name() == self.caller().principal.to_string()
            || self.may(Operation::Describe, Resource::Cluster)
            || reads.keys().chain(writes).chain(views.keys()).all(sees)
                && prefix.iter().all(|prefix| self.may_prefix(Operation::Describe, prefix))
    }
}

impl Access {
    /// The caller as the owner of work that outlasts its request. To be called before the request waits for
    /// anything: a user who is deleted meanwhile must not count as one without a password.
    pub fn owner_setting(&self) -> String {
        let is_external = match &self.caller().principal {
            Principal::User(name) => !self.login_metadata().users.contains_key(&**name),
            Principal::Anonymous | Principal::System(_) => false,
        };
        self.caller().to_setting() + if is_external { EXTERNAL } else { "" }
    }

    /// The access of the user in an [`Access::owner_setting`], unless that user was deleted.
    pub fn acting_as_owner(&self, image: &MetadataImage, setting: &str) -> Option<Self> {
        if let Some(setting) = setting.strip_suffix(EXTERNAL) {
            return Some(self.acting_as(Caller::from_setting(setting)?));
        }
        let exists = |owner: &Caller| match &owner.principal {
            Principal::User(name) => image.users.contains_key(&**name) || !self.rejects(),
            Principal::Anonymous | Principal::System(_) => true,
        };
        Some(self.acting_as(Caller::from_setting(setting).filter(exists)?))
    }

    /// The access of a statement's owner, or why the statement must not run.
    pub fn authorize_statement(&self, name: &str, statement: &Statement) -> Result<Self, String> {
        self.authorize_statement_in(&self.node.metadata.image(), name, statement)
    }

    /// The SQL pipelines that may run now, but not with the users and ACLs of `after`. Each has its name, and
    /// the reason with which it would stop. Empty unless the caller may describe the cluster.
    pub fn pipelines_stopped_by(&self, after: &Arc<MetadataImage>) -> Vec<(String, String)> {
        if !self.metadata().may(Operation::Describe, Resource::Cluster) {
            return Vec::new();
        }
        let before = self.node.metadata.image();
        let mut stopped = Vec::new();
        for (name, statement) in before.statements.iter() {
            if statement.phase != Phase::Dropping
                && let Err(reason) = self.authorize_statement_in(after, name, statement)
                && self.authorize_statement_in(&before, name, statement).is_ok()
            {
                stopped.push((name.clone(), reason));
            }
        }
        stopped
    }

    fn authorize_statement_in(
        &self,
        image: &Arc<MetadataImage>,
        name: &str,
        statement: &Statement,
    ) -> Result<Self, String> {
        let Some(owner) = self.acting_as_owner(image, &statement.owner) else {
            let user = statement.owner_name();
            let kind = if statement.uses.is_view { "MATERIALIZED VIEW" } else { "PIPELINE" };
            return Err(format!(
                "its owner {user} no longer exists: take it over with CREATE OR REPLACE {kind}"
            ));
        };
        let missing = Metadata::new(image.clone(), &owner.caller, &self.node.policy)
            .missing_to_run(name, &statement.uses);
        match missing {
            Some(permission) => Err(format!(
                "its owner {} lacks the permission {permission}",
                owner.caller.principal
            )),
            None => Ok(owner),
        }
    }
}
