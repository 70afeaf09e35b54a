//! Decisions on users and ACL rules.

use std::collections::{BTreeMap, BTreeSet};

use vltava_protocol::ErrorCode;
use vltava_protocol::scram::ScramMechanism;

use super::{ControlError, Decision};
use crate::records::MetadataRecord;
use crate::security::Operation;
use crate::security::acl::{AclBinding, PatternType, Permission, ResourceType, WILDCARD};
use crate::security::credentials::{ScramCredential, check_name};
use crate::{ClusterVersion, MetadataImage};

/// The maximum number of ACL rules. Kafka has no limit, but here every node keeps all of them in memory.
const RULES_MAX: usize = 100_000;
/// The most comparisons of filters with rules in one request: enough for 100 filters on all rules.
const COMPARISONS_MAX: usize = 100 * RULES_MAX;

/// Selects ACL rules (`AclBindingFilter`). `None` matches everything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AclFilter {
    pub resource: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PatternFilter {
    #[default]
    Any,
    /// All rules that apply to a resource with this name.
    Match,
    Only(PatternType),
}

impl AclFilter {
    pub fn matches(&self, rule: &AclBinding) -> bool {
        let has_name = self.name.as_ref().is_none_or(|name| match (self.pattern, rule.pattern) {
            (PatternFilter::Match, PatternType::Literal) => {
                rule.name == *name || rule.name == WILDCARD
            }
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&rule.name),
            _ => rule.name == *name,
        });
        let has_pattern = match self.pattern {
            PatternFilter::Only(pattern) => rule.pattern == pattern,
            PatternFilter::Any | PatternFilter::Match => true,
        };
        has_name
            && has_pattern
            && self.resource.is_none_or(|it| it == rule.resource)
            && self.principal.as_ref().is_none_or(|it| *it == rule.principal)
            && self.host.as_ref().is_none_or(|it| *it == rule.host)
            && self.operation.is_none_or(|it| it == rule.operation)
            && self.permission.is_none_or(|it| it == rule.permission)
    }
}

/// Rejects a rule that needs a newer version than the `current` one of the cluster.
pub fn check_finalized(rule: &AclBinding, current: ClusterVersion) -> Result<(), ControlError> {
    if rule.has_range() && current < ClusterVersion::V6 {
        let text = format!(
            "the address range {} requires cluster version 6: upgrade all nodes, then run \
             `vltava cluster finalize`",
            rule.host
        );
        return Err(ControlError::User(ErrorCode::UnsupportedVersion, text));
    }
    Ok(())
}

/// Adds rules. Existing ones are ignored.
pub fn create_acls(image: &MetadataImage, rules: &[AclBinding]) -> Decision<()> {
    rules.iter().try_for_each(|rule| check_finalized(rule, image.version))?;
    let mut seen = BTreeSet::new();
    let is_new = |rule: &&AclBinding| !image.acls.contains(rule) && seen.insert((*rule).clone());
    let added: Vec<_> = rules.iter().filter(is_new).cloned().collect();
    if image.acls.len() + added.len() > RULES_MAX {
        return Err(ControlError::Request(format!("a cluster can have at most {RULES_MAX} ACLs")));
    }
    let record = MetadataRecord::Acls { removed: Vec::new(), added };
    Ok((has_rules(&record).then_some(record), ()))
}

/// Removes the rules that match any of the filters. Returns the removed rules of each filter; a rule that
/// matches several is only listed for the first.
pub fn delete_acls(image: &MetadataImage, filters: &[AclFilter]) -> Decision<Vec<Vec<AclBinding>>> {
    let filters_max = COMPARISONS_MAX / image.acls.len().max(1);
    if filters.len() > filters_max {
        let rules = image.acls.len();
        let rejected =
            format!("with {rules} ACLs, a request can have at most {filters_max} filters");
        return Err(ControlError::Request(rejected));
    }
    let mut matching = vec![Vec::new(); filters.len()];
    for rule in image.acls.iter() {
        if let Some(at) = filters.iter().position(|filter| filter.matches(rule)) {
            matching[at].push(rule.clone());
        }
    }
    let record = MetadataRecord::Acls { removed: matching.concat(), added: Vec::new() };
    Ok((has_rules(&record).then_some(record), matching))
}

fn has_rules(record: &MetadataRecord) -> bool {
    matches!(record, MetadataRecord::Acls { removed, added } if !removed.is_empty() || !added.is_empty())
}

/// The new credentials of a user, at most one for each mechanism; `None` deletes a credential. As a map, they
/// would take a kilobyte for each user in a request.
pub type CredentialChanges = Vec<(ScramMechanism, Option<ScramCredential>)>;

/// Changes users, each on its own (`ScramControlManager`). The last of the super users cannot be deleted.
pub fn alter_users(
    image: &MetadataImage,
    changes: &[(String, CredentialChanges)],
    super_users: &BTreeSet<String>,
) -> Vec<Decision<()>> {
    let is_last = |name: &str| {
        let mut others = super_users.iter().filter(|other| *other != name);
        super_users.contains(name) && !others.any(|other| image.users.contains_key(other))
    };
    let altered = changes.iter().map(|(name, changes)| {
        let decision = alter_user(image, name, changes);
        match &decision {
            Ok((Some(MetadataRecord::User { credentials, .. }), ()))
                if credentials.is_empty() && is_last(name) =>
            {
                let text =
                    format!("{name} is the last super user: without it, nobody could log in");
                Err(ControlError::User(ErrorCode::PolicyViolation, text))
            }
            _ => decision,
        }
    });
    altered.collect()
}

fn alter_user(image: &MetadataImage, name: &str, changes: &CredentialChanges) -> Decision<()> {
    let known = image.users.get(name).map_or_default(|user| user.credentials.clone());
    let has_new_password = changes.iter().any(|(_, credential)| credential.is_some());
    // A new password replaces the old one, even if that was for another mechanism.
    let mut credentials = if has_new_password { BTreeMap::new() } else { known.clone() };
    for (mechanism, change) in changes {
        match change {
            Some(credential) => {
                check_name(name).map_err(|error| {
                    ControlError::User(ErrorCode::UnacceptableCredential, error.to_string())
                })?;
                credentials.insert(*mechanism, credential.clone());
            }
            None if !known.contains_key(mechanism) => {
                let text = "Attempt to delete a user credential that does not exist".to_owned();
                return Err(ControlError::User(ErrorCode::ResourceNotFound, text));
            }
            None => {
                credentials.remove(mechanism);
            }
        }
    }
    Ok((Some(MetadataRecord::User { name: name.to_owned(), credentials }), ()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(pattern: PatternType, name: &str) -> AclBinding {
        AclBinding {
            resource: ResourceType::Topic,
            pattern,
            name: name.to_owned(),
            principal: "User:ada".to_owned(),
            host: WILDCARD.to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        }
    }

    fn apply<T>(image: &mut MetadataImage, decision: Decision<T>) -> T {
        let (record, answer) = decision.unwrap();
        if let Some(record) = record {
            image.apply(image.applied, record).unwrap();
        }
        answer
    }

    #[test]
    fn acls_are_deduplicated_and_deleted_by_filter() {
        let mut image = MetadataImage::default();
        let rules = [
            rule(PatternType::Literal, "orders"),
            rule(PatternType::Literal, "*"),
            rule(PatternType::Prefixed, "ord"),
            rule(PatternType::Prefixed, "x"),
        ];
        let created = create_acls(&image, &rules);
        apply(&mut image, created);
        assert_eq!(create_acls(&image, &rules).unwrap().0, None, "they are there");
        let filter = |pattern, name: &str| AclFilter {
            pattern,
            name: Some(name.to_owned()),
            ..AclFilter::default()
        };
        let filters = [
            filter(PatternFilter::Only(PatternType::Literal), "orders"),
            filter(PatternFilter::Match, "orders"),
        ];
        let deleted = delete_acls(&image, &filters);
        let deleted = apply(&mut image, deleted);
        assert_eq!(deleted[0], rules[..1]);
        assert_eq!(deleted[1], rules[1..3], "each rule is named once");
        assert_eq!(image.acls.iter().collect::<Vec<_>>(), [&rules[3]]);
    }

    #[test]
    fn address_range_needs_version_6() {
        let mut image = MetadataImage::default();
        let rules = [AclBinding { host: "10.0.0.0/8".into(), ..rule(PatternType::Literal, "t") }];
        assert_eq!(create_acls(&image, &rules).unwrap_err().code(), ErrorCode::UnsupportedVersion);
        let version = ClusterVersion::V6;
        image.apply(image.applied, MetadataRecord::Version { version }).unwrap();
        assert_eq!(create_acls(&image, &rules).unwrap().0.unwrap().since(), version);
    }

    #[test]
    fn altering_a_user_keeps_other_credentials() {
        let mut image = MetadataImage::default();
        let credential = |mechanism| Some(ScramCredential::new(mechanism, b"s", vec![1], 4096));
        let none = BTreeSet::new();
        let both = ScramMechanism::ALL.map(|mechanism| (mechanism, credential(mechanism)));
        let set = [("ada".to_owned(), both.into())];
        for decision in alter_users(&image.clone(), &set, &none) {
            apply(&mut image, decision);
        }
        assert_eq!(image.users["ada"].credentials.len(), 2);
        let one: CredentialChanges = [(ScramMechanism::Sha256, None)].into();
        let decisions = alter_users(&image, &[("ada".to_owned(), one.clone())], &none);
        assert_eq!(decisions.len(), 1);
        for decision in decisions {
            apply(&mut image, decision);
        }
        assert_eq!(image.users["ada"].credentials.len(), 1);
        let again = alter_users(&image, &[("ada".to_owned(), one)], &none);
        assert_eq!(again[0].as_ref().unwrap_err().code(), ErrorCode::ResourceNotFound);
        let last: CredentialChanges = [(ScramMechanism::Sha512, None)].into();
        let last = [("ada".to_owned(), last)];
        let rejected = alter_users(&image, &last, &["ada".to_owned()].into());
        assert_eq!(rejected[0].as_ref().unwrap_err().code(), ErrorCode::PolicyViolation);
        let another: CredentialChanges =
            [(ScramMechanism::Sha256, credential(ScramMechanism::Sha256))].into();
        let another = [("ada".to_owned(), another)];
        let (record, ()) = alter_users(&image, &another, &none)[0].clone().unwrap();
        let Some(MetadataRecord::User { credentials, .. }) = record else { panic!() };
        assert_eq!(credentials.len(), 1, "the old password is void with the other mechanism, too");
        for decision in alter_users(&image.clone(), &last, &none) {
            apply(&mut image, decision);
        }
        assert!(image.users.is_empty());
    }
}
