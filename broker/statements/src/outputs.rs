//! Tells the author of a statement about its outputs, some of which the statement does not name.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use vltava_access::Access;
use vltava_metadata::decide::NewTopic;
use vltava_metadata::security::acl::{ResourceType, WILDCARD};
use vltava_metadata::security::{Caller, Operation, Principal, Resource};
use vltava_sql::Plan;

/// The sentences that name the topics which a statement creates.
pub(super) fn creation_notes(topics: &[NewTopic]) -> Vec<String> {
    let note = |start: &str, is_kept: bool| {
        let selected = topics
            .iter()
            .filter(|topic| topic.configs.iter().any(|(key, _)| key == "retention.ms") == is_kept);
        let names: Vec<_> = selected.map(|topic| topic.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("{start}: {}.", names.join(", ")))
    };
    let kept = note("Created with retention.ms=-1, because the results may be old", true);
    kept.into_iter().chain(note("Created topics", false)).collect()
}

/// Warns of each topic for rejected records that a user may read who may not read all inputs. The time that
/// this takes depends on the number of ACLs, so do not call it on an async worker.
pub(super) fn exposure_warnings(access: &Access, plan: &Plan) -> Vec<String> {
    let writes = &plan.writes;
    let topics: BTreeSet<_> =
        writes.others.iter().chain([&writes.errors]).chain(&writes.late).collect();
    let sees_acls = access.metadata().may(Operation::Describe, Resource::Cluster);
    let warnings = topics.into_iter().filter_map(|topic| {
        let (reader, input) = reader_without_input(access, plan, topic)?;
        let reader = if sees_acls { reader.to_string() } else { "another user".to_owned() };
        Some(format!(
            "Warning: {topic} gets copies of input records, and {reader} may read it, but not \
             {input}. Name another topic in the statement's options, or change the ACLs."
        ))
    });
    warnings.collect()
}

/// A user who may read `topic`, with an input that this user may not read.
fn reader_without_input<'p>(
    access: &Access,
    plan: &'p Plan,
    topic: &str,
) -> Option<(Principal, &'p str)> {
    let image = access.unchecked_node().metadata.image();
    let inputs: Vec<&str> = plan.reads.iter().map(|input| input.topic.as_str()).collect();
    // All users whom these rules do not name have the permissions of the wildcard.
    let mut users: BTreeSet<(&str, Option<IpAddr>)> = BTreeSet::from([(WILDCARD, None)]);
    users.extend(image.acls.users_of(ResourceType::Topic, topic));
    for input in &inputs {
        users.extend(image.acls.users_of(ResourceType::Topic, input));
    }
    for (user, host) in users {
        let principal = Principal::User(user.into());
        let host = host.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let reader = access.acting_as(Caller { principal: principal.clone(), host });
        let metadata = reader.metadata();
        let may_read = |name: &str| metadata.may(Operation::Read, Resource::Topic(name.into()));
        if may_read(topic)
            && let Some(input) = inputs.iter().copied().find(|input| !may_read(input))
        {
            return Some((principal, input));
        }
    }
    None
}
