//! Access control lists, with the same results as Kafka's `StandardAuthorizer`.
//!
//! A deny wins over every allow, whatever the pattern. An allow may imply other
//! operations; a deny does not.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Caller, Operation, Principal};
use crate::address_range::AddressRange;

/// The name of the only resource of type cluster.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// Matches every name in a literal pattern, every principal after `User:`, and every host.
pub const WILDCARD: &str = "*";
/// What comes before the name of a secret in a rule: see [`AclRules::allows_secret`].
pub const SECRET_PREFIX: &str = "secret:";
/// What comes before the name of a subject, in a rule for topics: Kafka's clients reject rules of a type that
/// they do not know. Only such rules and those for all topics apply to subjects.
pub const SUBJECT_PREFIX: &str = "subject:";
/// The topic of the audit log. Only a rule with this exact name allows reading it.
pub const AUDIT_TOPIC: &str = "__audit";
/// How the groups begin in which `vltava mirror` records the ACLs that it has created, and the quotas.
pub const MIRRORED_ACLS: &str = "vltava-mirror/vltava-mirror/acls/";
pub const MIRRORED_QUOTAS: &str = "vltava-mirror/vltava-mirror/quotas/";
/// The prefix of all principals in rules.
pub const USER: &str = "User:";
/// The name of a client that has not logged in.
const ANONYMOUS: &str = "ANONYMOUS";

/// The type of a resource, with Kafka's codes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[repr(i8)]
pub enum ResourceType {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
    DelegationToken = 6,
    User = 7,
}

impl ResourceType {
    pub fn from_code(code: i8) -> Option<Self> {
        use ResourceType::{Cluster, DelegationToken, Group, Topic, TransactionalId, User};
        let every = [Topic, Group, Cluster, TransactionalId, DelegationToken, User];
        every.into_iter().find(|kind| *kind as i8 == code)
    }

    /// The operations that a rule for this type may have
    /// (`AclEntry.supportedOperations`), in addition to `All`.
    pub fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// How the name in a rule is matched, with Kafka's codes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[repr(i8)]
pub enum PatternType {
    /// The whole name, or [`WILDCARD`].
    Literal = 3,
    /// A prefix of the name.
    Prefixed = 4,
}

impl PatternType {
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Literal, Self::Prefixed].into_iter().find(|kind| *kind as i8 == code)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[repr(i8)]
pub enum Permission {
    Deny = 2,
    Allow = 3,
}

impl Permission {
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Deny, Self::Allow].into_iter().find(|it| *it as i8 == code)
    }
}

/// An ACL rule. All its fields together identify it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AclBinding {
    pub resource: ResourceType,
    pub pattern: PatternType,
    pub name: String,
    /// `User:name`, or `User:*` for everybody.
    pub principal: String,
    /// An address, a range such as `10.0.0.0/8` (KIP-1276), or `*` for all.
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

/// Why a rule is rejected: it would never match.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AclError {
    #[error("invalid principal {0:?}: write User:NAME, or User:* for all users")]
    Principal(String),
    #[error("invalid host {0:?}: write an IP address, a range such as 10.0.0.0/8, or * for all")]
    Host(String),
    #[error("an ACL needs a resource name")]
    NoName,
    #[error("the name of the cluster resource must be {CLUSTER_NAME}")]
    Cluster,
    #[error("{0:?} is not an operation on a resource of type {1:?}")]
    Operation(Operation, ResourceType),
}

impl AclBinding {
    /// Rejects a rule that can never match, and normalizes its host for comparisons
    /// with clients' addresses.
    pub fn checked(mut self) -> Result<Self, AclError> {
        if self.principal.strip_prefix(USER).is_none_or(str::is_empty) {
            return Err(AclError::Principal(self.principal));
        }
        match self.addresses() {
            Some(single) if !self.has_range() => self.host = single.base.to_string(),
            // A range keeps its spelling, because filters compare it as text. Its length must be plain.
            Some(range) if self.host.ends_with(&format!("/{}", range.bits)) => {}
            None if self.host == WILDCARD => {}
            _ => return Err(AclError::Host(self.host)),
        }
        if self.name.is_empty() {
            return Err(AclError::NoName);
        }
        if self.resource == ResourceType::Cluster
            && (self.name != CLUSTER_NAME || self.pattern != PatternType::Literal)
        {
            return Err(AclError::Cluster);
        }
        let is_known = self.resource.operations().contains(&self.operation);
        if !is_known && self.operation != Operation::All {
            return Err(AclError::Operation(self.operation, self.resource));
        }
        Ok(self)
    }

    /// Whether the host is written as a range. Release 1.0 would apply such a rule to all hosts.
    pub fn has_range(&self) -> bool {
        self.host.contains('/')
    }

    /// The addresses that the host names. `None` if it is [`WILDCARD`] or invalid.
    pub fn addresses(&self) -> Option<AddressRange> {
        AddressRange::parse(&self.host).or_else(|| self.host.parse().ok().map(AddressRange::single))
    }
}

impl fmt::Display for AclBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, pattern, name, principal, host, operation, permission } = self;
        let prefix = if *pattern == PatternType::Prefixed { "*" } else { "" };
        write!(f, "{permission:?} {principal} {operation:?} on {resource:?} {name}{prefix}")?;
        if host == WILDCARD { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// Command lines of `vltava acl`, for log lines and tools.
pub mod command {
    use super::{Operation, ResourceType, SUBJECT_PREFIX};
    use crate::shell;

    /// The command that grants a permission.
    pub fn grant(principal: &str, operation: Operation, kind: ResourceType, name: &str) -> String {
        format!("vltava acl allow {} {}", shell::word(principal), permission(operation, kind, name))
    }

    /// The arguments for an operation and its resource.
    pub fn permission(operation: Operation, kind: ResourceType, name: &str) -> String {
        let subject = name.strip_prefix(SUBJECT_PREFIX).filter(|_| kind == ResourceType::Topic);
        let name = Some(subject.unwrap_or(name)).filter(|it| !it.is_empty()).unwrap_or("NAME");
        let resource = match kind {
            ResourceType::Cluster => "--cluster".to_owned(),
            _ if subject.is_some() => shell::option("subject", name),
            kind => shell::option(&word(&kind), name),
        };
        format!("{} {resource}", word(&operation))
    }

    /// The name of a value in options and in JSON.
    pub fn word(value: &impl serde::Serialize) -> String {
        let text = serde_json::to_value(value).ok();
        text.and_then(|text| text.as_str().map(str::to_owned)).unwrap_or_default()
    }
}

/// The result of checking an operation against the rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Authorization<'a> {
    Allowed(&'a AclBinding),
    Denied(&'a AclBinding),
    /// There are rules for the resource, and none of them matches.
    Unmatched,
    /// There is no rule for the resource.
    NoRule,
}

/// A rule, parsed for comparisons with callers.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule {
    /// The name without `User:`. `None` matches all users.
    user: Option<String>,
    addresses: Option<AddressRange>,
    binding: AclBinding,
}

impl Rule {
    fn new(binding: AclBinding) -> Self {
        let user = binding.principal.strip_prefix(USER).unwrap_or(&binding.principal);
        let user = (user != WILDCARD).then(|| user.to_owned());
        Self { user, addresses: binding.addresses(), binding }
    }

    fn is_of(&self, caller: &Caller) -> bool {
        let user = match &caller.principal {
            Principal::User(name) => &**name,
            Principal::Anonymous => ANONYMOUS,
            Principal::System(_) => return false,
        };
        self.user.as_ref().is_none_or(|it| it == user)
            && self.addresses.map_or(self.binding.host == WILDCARD, |it| it.contains(caller.host))
    }

    fn matches(&self, operation: Operation) -> bool {
        let own = self.binding.operation;
        match self.binding.permission {
            Permission::Deny => own == operation || own == Operation::All,
            Permission::Allow => own.implies(operation),
        }
    }
}

/// All rules of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AclRules {
    all: BTreeSet<AclBinding>,
    by_pattern: HashMap<(ResourceType, PatternType), Patterns>,
}

/// Rules by the name in their pattern.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Patterns {
    rules: HashMap<String, Vec<Rule>>,
    /// The number of names by their length. Only prefixes of these lengths need to be looked up.
    lengths: BTreeMap<usize, usize>,
}

impl Patterns {
    fn insert(&mut self, rule: Rule) {
        let length = rule.binding.name.len();
        let rules = self.rules.entry(rule.binding.name.clone()).or_default();
        if rules.is_empty() {
            *self.lengths.entry(length).or_default() += 1;
        }
        rules.push(rule);
    }

    fn remove(&mut self, binding: &AclBinding) {
        let Some(rules) = self.rules.get_mut(&binding.name) else { return };
        rules.retain(|rule| rule.binding != *binding);
        if rules.is_empty() {
            self.rules.remove(&binding.name);
            let count = self.lengths.get_mut(&binding.name.len()).expect("each name is counted");
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&binding.name.len());
            }
        }
    }

    /// The rules whose names are prefixes of `name`.
    fn of_prefixes<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Rule> {
        let lengths = self.lengths.keys().take_while(move |length| **length <= name.len());
        let prefixes = lengths.filter_map(move |length| name.get(..*length));
        prefixes.filter_map(|prefix| self.rules.get(prefix)).flatten()
    }
}

impl AclRules {
    pub fn iter(&self) -> impl Iterator<Item = &AclBinding> {
        self.all.iter()
    }

    pub fn contains(&self, rule: &AclBinding) -> bool {
        self.all.contains(rule)
    }

    /// The number of rules.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a rule, unless it already exists.
    pub fn insert(&mut self, binding: AclBinding) {
        if self.all.insert(binding.clone()) {
            let patterns = self.by_pattern.entry((binding.resource, binding.pattern)).or_default();
            patterns.insert(Rule::new(binding));
        }
    }

    pub fn remove(&mut self, binding: &AclBinding) {
        if self.all.remove(binding)
            && let Some(patterns) = self.by_pattern.get_mut(&(binding.resource, binding.pattern))
        {
            patterns.remove(binding);
        }
    }

    fn patterns(&self, resource: ResourceType, pattern: PatternType) -> Option<&Patterns> {
        self.by_pattern.get(&(resource, pattern))
    }

    /// The rules whose patterns match a name.
    fn of<'a>(&'a self, resource: ResourceType, name: &str) -> impl Iterator<Item = &'a Rule> {
        let literal = self.patterns(resource, PatternType::Literal);
        let with = |name: &str| literal.and_then(|patterns| patterns.rules.get(name));
        // A resource may itself be named `*`.
        let wildcard = if name == WILDCARD { None } else { with(WILDCARD) };
        let prefixed = self.patterns(resource, PatternType::Prefixed);
        let prefixed = prefixed.into_iter().flat_map(move |patterns| patterns.of_prefixes(name));
        let is_subject = resource == ResourceType::Topic && name.starts_with(SUBJECT_PREFIX);
        let prefixed =
            prefixed.filter(move |it| !is_subject || it.binding.name.starts_with(SUBJECT_PREFIX));
        with(name).into_iter().chain(wildcard).flatten().chain(prefixed)
    }

    /// The users and the hosts in the rules for a resource. [`WILDCARD`] stands for all users, and `None` for
    /// all hosts. The hosts of a rule are the bounds of its addresses: only there can a verdict change.
    pub fn users_of(&self, resource: ResourceType, name: &str) -> Vec<(&str, Option<IpAddr>)> {
        let users = self.of(resource, name).flat_map(|rule| {
            let hosts = rule.addresses.map_or([None; 2], |it| it.bounds().map(Some));
            hosts.map(|host| (rule.user.as_deref().unwrap_or(WILDCARD), host))
        });
        users.collect()
    }

    /// Decides whether a caller may perform `operation` on the resource with this type and name.
    pub fn decide(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Authorization<'_> {
        let is_audit =
            (operation, resource, name) == (Operation::Read, ResourceType::Topic, AUDIT_TOPIC);
        let mut verdict = if is_audit { Authorization::Unmatched } else { Authorization::NoRule };
        for rule in self.of(resource, name) {
            let AclBinding { name: named, pattern, permission, .. } = &rule.binding;
            let applies = !is_audit
                || *permission == Permission::Deny
                || *pattern == PatternType::Literal && named == name;
            let is_match = applies && rule.is_of(caller) && rule.matches(operation);
            match (is_match, rule.binding.permission) {
                (true, Permission::Deny) => return Authorization::Denied(&rule.binding),
                (true, Permission::Allow) => verdict = Authorization::Allowed(&rule.binding),
                (false, _) if verdict == Authorization::NoRule => {
                    verdict = Authorization::Unmatched;
                }
                (false, _) => {}
            }
        }
        // Whoever reads or writes the records of a topic needs their schemas.
        let subject = name.strip_prefix(SUBJECT_PREFIX).filter(|it| !it.contains(':'));
        let topic = subject.and_then(|it| it.strip_suffix("-value").or(it.strip_suffix("-key")));
        let topic =
            topic.filter(|_| (operation, resource) == (Operation::Read, ResourceType::Topic));
        let uses = topic.map(|topic| {
            [operation, Operation::Write].map(|it| self.decide(caller, it, resource, topic))
        });
        uses.into_iter()
            .flatten()
            .find(|it| matches!(it, Authorization::Allowed(_)))
            .unwrap_or(verdict)
    }

    /// Like [`AclRules::decide`], for all names that start with `prefix`: one allow must cover them all, and
    /// no deny any of them.
    pub fn decide_prefix(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: ResourceType,
        prefix: &str,
    ) -> Authorization<'_> {
        let kinds = [PatternType::Literal, PatternType::Prefixed];
        let patterns = kinds.into_iter().filter_map(|pattern| self.patterns(resource, pattern));
        let mut verdict = Authorization::NoRule;
        for rule in patterns.flat_map(|patterns| patterns.rules.values().flatten()) {
            let AclBinding { name, pattern, permission, .. } = &rule.binding;
            let covers = match pattern {
                PatternType::Literal => name == WILDCARD,
                PatternType::Prefixed => prefix.starts_with(name),
            };
            if !covers && !name.starts_with(prefix) {
                continue;
            }
            match (rule.is_of(caller) && rule.matches(operation), permission) {
                (true, Permission::Deny) => return Authorization::Denied(&rule.binding),
                (true, Permission::Allow) if covers => {
                    verdict = Authorization::Allowed(&rule.binding);
                }
                _ if verdict == Authorization::NoRule => verdict = Authorization::Unmatched,
                _ => {}
            }
        }
        verdict
    }

    /// Whether a caller may use a secret: that needs `READ` on the topic `secret:<name>`, which cannot exist.
    /// Only rules that name [`SECRET_PREFIX`] allow it, so one for all topics does not.
    pub fn allows_secret(&self, caller: &Caller, secret: &str) -> bool {
        let name = format!("{SECRET_PREFIX}{secret}");
        let rules = self.of(ResourceType::Topic, &name);
        let rules: Vec<_> =
            rules.filter(|rule| rule.is_of(caller) && rule.matches(Operation::Read)).collect();
        rules.iter().all(|rule| rule.binding.permission == Permission::Allow)
            && rules.iter().any(|rule| rule.binding.name.starts_with(SECRET_PREFIX))
    }

    /// Whether a caller may perform `operation` on at least one resource of a type. An allow counts unless
    /// denies cover all of its names (`Authorizer.authorizeByResourceType`).
    pub fn allows_any(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        let matching = |pattern, permission| {
            let patterns = self.patterns(resource, pattern).into_iter();
            let rules = patterns.flat_map(|patterns| patterns.rules.values().flatten());
            let is_match = move |rule: &&Rule| {
                rule.binding.permission == permission
                    && rule.is_of(caller)
                    && rule.matches(operation)
            };
            rules.filter(is_match).map(|rule| rule.binding.name.as_str()).collect::<BTreeSet<_>>()
        };
        let denied = matching(PatternType::Literal, Permission::Deny);
        let denied_prefixes = matching(PatternType::Prefixed, Permission::Deny);
        if denied.contains(WILDCARD) {
            return false;
        }
        let is_covered = |name: &str| denied_prefixes.iter().any(|prefix| name.starts_with(prefix));
        let allowed = matching(PatternType::Literal, Permission::Allow);
        let is_left =
            |name: &&str| **name == *WILDCARD || !denied.contains(*name) && !is_covered(name);
        allowed.iter().any(is_left)
            || matching(PatternType::Prefixed, Permission::Allow).iter().any(|it| !is_covered(it))
    }
}

#[cfg(test)]
mod tests;
