//! Authorization: principals, operations, resources, and the policy that decides.
//!
//! ```text
//! login ──> Caller ──> access ──check──> Policy (settings of this node) and AclRules (of the metadata)
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::TopicId;

use self::rejections::Rejections;
use crate::config::BrokerConfig;

pub mod acl;
pub mod credentials;
pub mod rejections;
pub mod scram;

/// The authorizer in Kafka's default configuration files (`authorizer.class.name`).
pub const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The identity on whose behalf an operation is performed. There is always one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Principal {
    /// A client that has not logged in: `User:ANONYMOUS`, as in Kafka.
    Anonymous,
    /// A client that has logged in, by its name.
    User(Arc<str>),
    /// A part of a node, by its name. A client can never act as one.
    System(&'static str),
}

impl Principal {
    /// Parses a principal as it is displayed. All parts of a node have the same permissions, so they become
    /// one.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(':')? {
            ("User", name) if name == Self::Anonymous.name() => Some(Self::Anonymous),
            ("User", name) => Some(Self::User(name.into())),
            ("System", _) => Some(Self::System("node")),
            _ => None,
        }
    }

    /// Its name without the type.
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "ANONYMOUS",
            Self::User(name) => name,
            Self::System(name) => name,
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous | Self::User(_) => write!(f, "User:{}", self.name()),
            Self::System(name) => write!(f, "System:{name}"),
        }
    }
}

/// A principal, and the address from which it acts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    pub principal: Principal,
    pub host: IpAddr,
}

impl Caller {
    /// A client that has not logged in.
    pub fn anonymous(host: IpAddr) -> Self {
        Self { principal: Principal::Anonymous, host: host.to_canonical() }
    }

    /// A part of this process.
    pub const fn system(name: &'static str) -> Self {
        Self { principal: Principal::System(name), host: IpAddr::V4(Ipv4Addr::LOCALHOST) }
    }

    /// Whether the caller is a part of a node. It may do everything, since it could read the files anyway.
    pub fn is_system(&self) -> bool {
        matches!(self.principal, Principal::System(_))
    }

    /// The caller as the value of a setting. The address is last, because values are trimmed, and a name may
    /// end with a space.
    pub fn to_setting(&self) -> String {
        format!("{} {}", self.principal, self.host)
    }

    /// The inverse of [`Caller::to_setting`].
    pub fn from_setting(text: &str) -> Option<Self> {
        let (principal, host) = text.rsplit_once(' ')?;
        Some(Self { principal: Principal::parse(principal)?, host: host.parse().ok()? })
    }
}

/// An operation (`AclOperation`), with Kafka's codes.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
#[repr(i8)]
pub enum Operation {
    /// Only used in ACL rules.
    All = 2,
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
    CreateTokens = 13,
    DescribeTokens = 14,
    TwoPhaseCommit = 15,
}

impl Operation {
    const EVERY: [Self; 14] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
        Self::CreateTokens,
        Self::DescribeTokens,
        Self::TwoPhaseCommit,
    ];

    pub fn from_code(code: i8) -> Option<Self> {
        Self::EVERY.into_iter().find(|operation| *operation as i8 == code)
    }

    /// Whether a rule that allows `self` also allows `other` (`AclAuthorizer.allowOps`).
    pub fn implies(self, other: Self) -> bool {
        let describes = [Self::Read, Self::Write, Self::Delete, Self::Alter];
        self == Self::All
            || self == other
            || other == Self::Describe && describes.contains(&self)
            || other == Self::DescribeConfigs && self == Self::AlterConfigs
    }
}

/// A topic, identified by name or by id, depending on the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicKey<'a> {
    Name(&'a str),
    Id(TopicId),
}

impl<'a> From<&'a str> for TopicKey<'a> {
    fn from(name: &'a str) -> Self {
        Self::Name(name)
    }
}

impl From<TopicId> for TopicKey<'_> {
    fn from(id: TopicId) -> Self {
        Self::Id(id)
    }
}

/// The resource that an operation applies to (`ResourceType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    Cluster,
    Topic(TopicKey<'a>),
    /// Any topic: the permission on one is enough (`Authorizer.authorizeByResourceType`).
    AnyTopic,
    Group(&'a str),
    TransactionalId(&'a str),
    /// A subject of the schema registry: see [`acl::SUBJECT_PREFIX`].
    Subject(&'a str),
}

impl Resource<'_> {
    /// The error code for a missing permission.
    pub fn denied(&self) -> ErrorCode {
        match self {
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
            Self::Topic(_) | Self::AnyTopic | Self::Subject(_) => {
                ErrorCode::TopicAuthorizationFailed
            }
            Self::Group(_) => ErrorCode::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
        }
    }
}

/// How this node applies ACL rules, from `authorizer.class.name` and related keys.
#[derive(Debug)]
pub struct Policy {
    /// Whether an authorizer is configured. Without one, everything is allowed.
    pub is_enforced: bool,
    /// Whether requests without the necessary permission are logged instead of rejected.
    pub is_dry_run: bool,
    /// `allow.everyone.if.no.acl.found`. It never applies to the cluster resource: the first principal to
    /// grant itself a permission on it would lock out all others.
    pub allows_without_acl: bool,
    /// The names of the super users.
    pub super_users: BTreeSet<String>,
    pub rejections: Rejections,
}

impl Policy {
    /// A policy that allows everything.
    pub const fn open() -> Self {
        Self {
            is_enforced: false,
            is_dry_run: false,
            allows_without_acl: false,
            super_users: BTreeSet::new(),
            rejections: Rejections::new(),
        }
    }

    /// The policy according to the configuration.
    pub fn of(config: &BrokerConfig) -> Self {
        Self {
            is_enforced: !config.authorizer_class_name.is_empty(),
            is_dry_run: config.authorizer_dry_run,
            allows_without_acl: config.allow_everyone_if_no_acl_found,
            super_users: config.super_user_names().expect("they were checked at the start"),
            rejections: Rejections::new(),
        }
    }

    /// Whether the limits per user apply to a caller. They do not apply to super users and parts of a node,
    /// nor to clients without a login unless rules restrict these: they are not one user.
    pub fn is_limited(&self, principal: &Principal) -> bool {
        let is_one_user = match principal {
            Principal::Anonymous => self.is_enforced && !self.is_dry_run,
            Principal::User(_) => true,
            Principal::System(_) => false,
        };
        is_one_user && !self.super_users.contains(principal.name())
    }

    /// Whether the caller may do everything, regardless of ACL rules.
    pub fn is_unlimited(&self, caller: &Caller) -> bool {
        !self.is_enforced
            || caller.is_system()
            || self.super_users.contains(caller.principal.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_round_trips_through_a_setting() {
        let host = "fe80::1".parse().unwrap();
        let user = |name: &str| Caller { principal: Principal::User(name.into()), host };
        let callers = [user("admin "), user("System:node"), user("a 10.0.0.1")];
        for caller in callers.into_iter().chain([Caller::anonymous(host), Caller::system("node")]) {
            assert_eq!(Caller::from_setting(caller.to_setting().trim()), Some(caller));
        }
        assert_eq!(Caller::from_setting(""), None);
    }

    #[test]
    fn operations_use_kafka_codes() {
        for code in -1..=16 {
            let known = Operation::from_code(code).map(|operation| operation as i8);
            assert_eq!(known, (2..=15).contains(&code).then_some(code));
        }
    }
}
