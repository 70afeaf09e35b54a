//! What follows from a change to users or ACLs, as warnings for its preview. They come from the code that
//! enforces the rules, applied to the metadata before and after the change.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use vltava_access::{Access, Metadata};
use vltava_findings::text::{self, name, plural};
use vltava_metadata::MetadataImage;
use vltava_metadata::security::acl::command::word;
use vltava_metadata::security::acl::{
    AclBinding, Authorization, PatternType, Permission, ResourceType, SECRET_PREFIX, USER, WILDCARD,
};
use vltava_metadata::security::{Caller, Operation, Policy, Principal, Resource};

use super::permissions::{Enforcement, strict_policy};

/// Pipelines that get a warning each. The others are counted.
const PIPELINES_MAX: usize = 10;

/// The metadata before and after a change.
pub(super) struct Transition<'a> {
    access: &'a Access,
    policy: Policy,
    before: Arc<MetadataImage>,
    after: Arc<MetadataImage>,
}

impl<'a> Transition<'a> {
    pub(super) fn new(
        access: &'a Access,
        before: Arc<MetadataImage>,
        change: impl FnOnce(&mut MetadataImage),
    ) -> Self {
        let mut after = MetadataImage::clone(&before);
        change(&mut after);
        Self { access, policy: strict_policy(access), before, after: Arc::new(after) }
    }

    /// The pipelines and dead letters whose owners lose a permission that they need.
    pub(super) fn stopped_work(&self) -> Vec<String> {
        let pipelines = self.access.pipelines_stopped_by(&self.after);
        let stops = |(pipeline, reason): &(String, String)| {
            format!("Pipeline {} will stop, because {}.", name(pipeline), text::printable(reason))
        };
        let mut warnings: Vec<_> = pipelines.iter().take(PIPELINES_MAX).map(stops).collect();
        if pipelines.len() > PIPELINES_MAX {
            warnings.push(format!("In all, {} will stop.", plural(pipelines.len(), "pipeline")));
        }
        let groups = self.access.dead_letters_stopped_by(&self.after);
        if !groups.is_empty() {
            warnings.push(format!(
                "No more dead letters will be written for {}: the user who has configured them \
                 can no longer write to the dead letter topic.",
                text::list(&groups)
            ));
        }
        warnings
    }

    /// What the visitor loses on the resources of a rule.
    pub(super) fn own_loss(&self, rule: &AclBinding) -> Option<String> {
        let sample = sample_name(rule);
        let resource = match rule.resource {
            ResourceType::Topic => Resource::Topic(sample.as_str().into()),
            ResourceType::Group => Resource::Group(&sample),
            ResourceType::TransactionalId => Resource::TransactionalId(&sample),
            ResourceType::Cluster => Resource::Cluster,
            ResourceType::DelegationToken | ResourceType::User => return None,
        };
        let [before, after] = [&self.before, &self.after]
            .map(|image| Metadata::new(image.clone(), self.access.caller(), &self.policy));
        let is_lost = |it: &&Operation| before.may(**it, resource) && !after.may(**it, resource);
        let lost: Vec<_> = rule.resource.operations().iter().filter(is_lost).collect();
        let is_lockout = resource == Resource::Cluster
            && lost.iter().any(|it| matches!(it, Operation::Alter | Operation::Describe));
        if is_lockout {
            let warning = "You will lock yourself out: you can no longer change ACLs here, so \
                           you cannot undo this.";
            return Some(warning.to_owned());
        }
        let lost: Vec<_> = lost.into_iter().map(word).collect();
        (!lost.is_empty()).then(|| {
            format!("You will lose your own permissions on this resource: {}.", lost.join(", "))
        })
    }

    /// Whether the resources of a rule get their first rule or lose their last one, if that matters.
    pub(super) fn openness(&self, rule: &AclBinding) -> Option<String> {
        if !self.policy.allows_without_acl
            || rule.resource == ResourceType::Cluster
            || is_secret(rule)
        {
            return None;
        }
        // Whether a resource has rules depends neither on the caller nor on the operation.
        let is_open = |image: &MetadataImage, name: &str| {
            let caller = self.access.caller();
            image.acls.decide(caller, Operation::Describe, rule.resource, name)
                == Authorization::NoRule
        };
        let changes = |name: &str| is_open(&self.before, name) != is_open(&self.after, name);
        let sample = sample_name(rule);
        if !changes(&sample) {
            return None;
        }
        let mut what = resource_text(rule);
        if rule.resource == ResourceType::Topic && sample != rule.name {
            let topics = self.before.topics().filter(|topic| !topic.kind().is_internal());
            let mut topics: Vec<&str> = topics.map(|topic| topic.name.as_str()).collect();
            topics.retain(|topic| changes(topic));
            topics.sort_unstable();
            if !topics.is_empty() {
                what = format!("{what} ({})", text::list(&topics));
            }
        }
        Some(if is_open(&self.before, &sample) {
            format!(
                "{what} is open to everybody now, because it has no ACL. This closes it: \
                 everybody but super users will need an ACL for each operation."
            )
        } else {
            format!(
                "{what} will be open to everybody: this is its last ACL, and \
                 `allow.everyone.if.no.acl.found` is set."
            )
        })
    }

    /// What a new rule does, or fails to do, against the expectation of its author.
    pub(super) fn surprises_of_new(&self, rule: &AclBinding) -> Vec<String> {
        let caller = sample_caller(rule);
        let principal = name(&rule.principal);
        let user = caller.principal.name();
        if self.policy.super_users.contains(user) {
            return vec![format!("{principal} is a super user, to whom no ACL applies.")];
        }
        let mut warnings = Vec::new();
        let is_special = [WILDCARD, Principal::Anonymous.name()].contains(&user);
        if !is_special && !self.after.users.contains_key(user) {
            warnings.push(format!(
                "There is no user {} with a password. Check the name, unless it logs in with a \
                 token or a certificate.",
                name(user)
            ));
        }
        if rule.permission == Permission::Deny {
            return warnings;
        }
        if is_special {
            warnings.push(format!("{principal} includes clients that have not logged in."));
        }
        if let Authorization::Denied(denial) = self.verdict_after(rule) {
            let operation = word(&rule.operation);
            let denial = name(&denial.to_string());
            warnings.push(format!("Allowing {operation} has no effect while {denial} exists."));
        } else if rule.resource == ResourceType::Cluster && rule.operation.implies(Operation::Alter)
        {
            warnings
                .push(format!("{principal} can then change ACLs, and so obtain every permission."));
        }
        warnings
    }

    /// The rule that still allows what a deleted one has allowed, or that allows what it has denied.
    pub(super) fn surprise_of_deleted(&self, rule: &AclBinding) -> Option<String> {
        let principal = name(&rule.principal);
        if self.policy.is_unlimited(&sample_caller(rule)) {
            return Some(format!("{principal} is a super user, to whom no ACL applies."));
        }
        let Authorization::Allowed(other) = self.verdict_after(rule) else { return None };
        let verb = if rule.permission == Permission::Allow { "keeps" } else { "gets" };
        let other = name(&other.to_string());
        (!is_secret(rule)).then(|| format!("{principal} {verb} this permission, through {other}."))
    }

    /// That ACLs do not take effect yet, if that is so.
    pub(super) fn dry_run(&self) -> Option<String> {
        let warning = "`authorizer.dry.run` is set: until it is removed, most requests that ACLs \
            deny are only logged.";
        (Enforcement::of(self.access) == Enforcement::DryRun).then(|| warning.to_owned())
    }

    /// A rule that decides for only some of the addresses of `rule` does not count.
    fn verdict_after(&self, rule: &AclBinding) -> Authorization<'_> {
        let caller = sample_caller(rule);
        let name = sample_name(rule);
        let covers = |other: &AclBinding| {
            other.addresses().is_none_or(|all| rule.addresses().is_some_and(|it| all.covers(it)))
        };
        match self.after.acls.decide(&caller, rule.operation, rule.resource, &name) {
            Authorization::Allowed(other) | Authorization::Denied(other) if !covers(other) => {
                Authorization::Unmatched
            }
            verdict => verdict,
        }
    }
}

/// A name that a rule matches, and no narrower one.
fn sample_name(rule: &AclBinding) -> String {
    match rule.pattern {
        PatternType::Literal if rule.name == WILDCARD => char::MAX.to_string(),
        PatternType::Literal => rule.name.clone(),
        PatternType::Prefixed => format!("{}{}", rule.name, char::MAX),
    }
}

/// A caller that a rule matches, and no rule for fewer users.
fn sample_caller(rule: &AclBinding) -> Caller {
    let user = rule.principal.strip_prefix(USER).unwrap_or(&rule.principal);
    let host = rule.addresses().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |it| it.bounds()[0]);
    Caller { principal: Principal::User(user.into()), host }
}

/// A secret is never open, and a rule for all topics does not apply to it.
fn is_secret(rule: &AclBinding) -> bool {
    rule.resource == ResourceType::Topic && rule.name.starts_with(SECRET_PREFIX)
}

/// The name of a rule's resource as `vltava acl` writes it: a prefix ends with `*`.
pub(super) fn pattern_text(rule: &AclBinding) -> String {
    let rest = if rule.pattern == PatternType::Prefixed { WILDCARD } else { "" };
    format!("{}{rest}", rule.name)
}

/// The type and the name of a rule's resource, for the start of a sentence.
pub(super) fn resource_text(rule: &AclBinding) -> String {
    let kind = match rule.resource {
        ResourceType::Cluster => return "The cluster".to_owned(),
        ResourceType::Topic => "Topic",
        ResourceType::Group => "Group",
        ResourceType::TransactionalId => "Transactional id",
        ResourceType::DelegationToken => "Delegation token",
        ResourceType::User => "User",
    };
    format!("{kind} {}", name(&pattern_text(rule)))
}
