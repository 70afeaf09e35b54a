//! Reports permission checks to the audit log, with the rules that have decided them.

use vltava_metadata::audit::{Event, Kind, Outcome};
use vltava_metadata::security::acl::{Authorization, ResourceType, SUBJECT_PREFIX};
use vltava_metadata::security::rejections::shortened;
use vltava_metadata::security::{Operation, Resource};
use vltava_node::audit::{Audit, Limits};

use super::Metadata;

const TOPICS: Limits = Limits { individual_events: 0, keys: 10_000, per_user: usize::MAX };
/// A rule for a prefix allows any number of other names. They must leave room for the user's topics.
const OTHERS: Limits = Limits { keys: 2_000, ..TOPICS };
/// Anybody can name any number of resources without a permission.
const DENIED: Limits = Limits { individual_events: 0, keys: 200, per_user: 300 };

impl Metadata<'_> {
    /// Reports a check. Outside a change, reads, writes and denials are counted.
    pub(super) fn report(&self, operation: Operation, resource: Resource<'_>, is_allowed: bool) {
        match self.audit {
            Some((_, Some(trail))) => {
                trail.note(is_allowed, self.rule(operation, resource, is_allowed));
            }
            Some((audit, None))
                if !is_allowed || matches!(operation, Operation::Read | Operation::Write) =>
            {
                self.count(audit, operation, resource, is_allowed);
            }
            _ => {}
        }
    }

    /// Counts a denied call of a worker. Its list of users decides that, and not an ACL.
    pub(crate) fn report_denied_call(&self, worker: &str) {
        let Some((audit, _)) = self.audit else { return };
        let describe = || {
            Some(Event {
                user: Some(self.caller.principal.to_string()),
                address: Some(self.caller.host.to_canonical()),
                result: Outcome::Denied,
                rules: vec!["not a user of the worker".to_owned()],
                ..audit.event(Kind::Access, "call", format!("worker:{}", shortened(worker)))
            })
        };
        let category = (self.caller.principal.name(), "call");
        audit.report(&(category, worker), &category, DENIED, describe);
    }

    /// After the first check of an interval, this neither allocates nor takes a contended lock.
    fn count(&self, audit: &Audit, operation: Operation, resource: Resource<'_>, is_allowed: bool) {
        let Some((kind, name)) = self.name_of(resource) else { return };
        let is_topic = matches!(resource, Resource::Topic(_));
        let describe = || {
            // Missing topics have no data, and would use up the keys that existing topics need.
            if is_allowed && is_topic && self.image.topic(&name).is_none() {
                return None;
            }
            let resource_name = match name.strip_prefix(SUBJECT_PREFIX) {
                _ if kind == ResourceType::Cluster => word(kind),
                Some(_) if matches!(resource, Resource::Subject(_)) => {
                    shortened(&name).into_owned()
                }
                _ => format!("{}:{}", word(kind), shortened(&name)),
            };
            Some(Event {
                user: Some(self.caller.principal.to_string()),
                address: Some(self.caller.host.to_canonical()),
                result: if is_allowed { Outcome::Ok } else { Outcome::Denied },
                rules: vec![self.rule(operation, resource, is_allowed)],
                ..audit.event(Kind::Access, &word(operation), resource_name)
            })
        };
        let category = (self.caller.principal.name(), operation, kind, is_topic, is_allowed);
        let limits = match (is_allowed, is_topic) {
            (true, true) => TOPICS,
            (true, false) => OTHERS,
            (false, _) => DENIED,
        };
        audit.report(&(category, &*name), &category, limits, describe);
    }

    /// What has decided a check.
    fn rule(&self, operation: Operation, resource: Resource<'_>, is_allowed: bool) -> String {
        if self.policy.is_unlimited(self.caller) {
            return if self.policy.is_enforced { "super user" } else { "no authorizer" }.to_owned();
        }
        if is_allowed && !self.decide(operation, resource) {
            return "authorizer.dry.run".to_owned();
        }
        let named = self.name_of(resource);
        match named.map(|(kind, name)| self.image.acls.decide(self.caller, operation, kind, &name))
        {
            Some(Authorization::Allowed(_)) if !is_allowed => "no right to a secret".to_owned(),
            Some(Authorization::Allowed(rule) | Authorization::Denied(rule)) => {
                shortened(&rule.to_string()).into_owned()
            }
            _ if is_allowed => "allow.everyone.if.no.acl.found".to_owned(),
            _ => "no matching ACL".to_owned(),
        }
    }
}

/// The name of an operation or a type, as in `vltava acl`.
fn word(value: impl serde::Serialize) -> String {
    let text = serde_json::to_value(value).unwrap_or_default();
    text.as_str().unwrap_or_default().to_owned()
}
