//! Copies ACL rules.
//!
//! **Invariant:** no change of the mirror lets the copied rules allow what the source's rules do not. So a
//! pass adds denies, removes allows, adds allows and removes denies, in this order, and ends at the first
//! request that fails. If the target rejects a deny, it gets none of the allows which that deny may restrict.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;

use vltava_client::acls::Acl;
use vltava_findings::text::{plain_list, plural};
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::{
    AclBinding, AclError, PatternType, Permission, ResourceType, SECRET_PREFIX, SUBJECT_PREFIX,
};

use super::ledger::{Hash, Ledger, report_doubts};
use super::{Failure, Pass, failure, first_lines, is_allow, is_general, prefix};
use crate::environment::warn;
use crate::selection::Selection;

/// How many rules one request changes. Vltava accepts 100 filters with any number of rules.
const CHANGES_PER_REQUEST: usize = 100;

/// The rules of a cluster: each in the form in which rules are compared, and as that cluster spells it.
type Rules = BTreeMap<Acl, Acl>;
/// Rules that are not copied, with the reasons.
type RejectedRules = BTreeMap<Acl, String>;

/// Returns how many rules of the source the target has.
pub(super) async fn copy(
    pass: &mut Pass<'_>,
    ledger: &mut Ledger,
    topics: &Selection,
) -> Result<usize, Failure> {
    let (from, to) = (pass.from, pass.to);
    let unreadable = |cluster| failure("read the ACLs of", cluster, "describe");
    let source = normalized(pass.source.acls().await.map_err(unreadable(from))?);
    let target = normalized(pass.target.acls().await.map_err(unreadable(to))?);
    let hashes = |rules: &Rules| rules.keys().map(hash).collect::<BTreeSet<_>>();
    ledger.load(pass, &hashes(&source), &hashes(&target)).await?;

    // A range that only one cluster evaluates would add an allow, or lose a deny.
    let copies_ranges = source.keys().filter_map(decode_acl).any(|rule| rule.has_range())
        && pass.source.knows_address_ranges().await.map_err(unreadable(from))?
        && pass.target.knows_address_ranges().await.map_err(unreadable(to))?;
    let (wanted, mut rejected) = select(pass, &source, topics, copies_ranges);
    let missing = wanted.iter().copied().filter(|rule| !target.contains_key(rule));
    let (allows, denies): (Vec<&Acl>, Vec<&Acl>) = missing.partition(|rule| is_allow(rule));
    ledger.save(pass, allows.iter().chain(&denies).map(|rule| hash(rule)).collect()).await?;
    create(pass, &denies, &mut rejected).await?;

    let lacking: Vec<Acl> = rejected.keys().filter(|rule| !is_allow(rule)).cloned().collect();
    let restriction =
        |rule: &Acl| lacking.iter().find(|deny| is_allow(rule) && may_restrict(deny, rule));
    let (own, foreign): (Vec<&Acl>, Vec<&Acl>) =
        target.keys().partition(|rule| ledger.contains(hash(rule)));
    let obsolete = |allows: bool| -> Vec<&Acl> {
        let own = own.iter().filter(|rule| is_allow(rule) == allows);
        let own = own.filter(|rule| !source.contains_key(rule) || restriction(rule).is_some());
        own.map(|rule| &target[*rule]).collect()
    };
    delete(pass, &obsolete(true)).await?;
    let mut safe = Vec::new();
    for rule in allows {
        if let Some(deny) = restriction(rule) {
            rejected.insert(rule.clone(), format!("it may allow too much without {}", shown(deny)));
        } else {
            safe.push(rule);
        }
    }
    create(pass, &safe, &mut rejected).await?;
    let (doubtful, foreign): (Vec<&Acl>, Vec<&Acl>) =
        foreign.into_iter().partition(|rule| ledger.is_doubtful(hash(rule)));
    // An allow that may be obsolete still needs its denies.
    if !doubtful.iter().any(|rule| is_allow(rule)) {
        delete(pass, &obsolete(false)).await?;
    }
    report_doubts(pass, &doubtful.into_iter().map(shown).collect::<Vec<_>>());

    // The denies come first: they are the cause of other lines.
    let mut rejected: Vec<_> = rejected.into_iter().collect();
    rejected.sort_by_key(|(rule, _)| is_allow(rule));
    let line = |(rule, reason): &(Acl, String)| format!("{} is not copied: {reason}", shown(rule));
    pass.status.problems.extend(first_lines(rejected.iter().map(line).collect(), "ACL"));
    let foreign = foreign.into_iter().filter(|rule| !source.contains_key(rule));
    let foreign: Vec<_> = foreign.map(shown).collect();
    if !foreign.is_empty() {
        let count = plural(foreign.len(), "ACL");
        let rules = plain_list(&foreign);
        pass.status.warnings.push(format!("{to} keeps {count} that {from} does not have: {rules}"));
    }
    let users = wanted.iter().filter(|rule| is_allow(rule));
    pass.named.extend(users.filter_map(|rule| Some(rule.principal.strip_prefix("User:")?.into())));
    Ok(wanted.iter().filter(|rule| target.contains_key(rule)).count())
}

/// The rules to copy, and those that cannot be. Reports those that are left out on purpose.
fn select<'a>(
    pass: &mut Pass<'_>,
    source: &'a Rules,
    topics: &Selection,
    copies_ranges: bool,
) -> (BTreeSet<&'a Acl>, RejectedRules) {
    let mut wanted = BTreeSet::new();
    let mut rejected = RejectedRules::new();
    let mut unselected = Vec::new();
    let mut ineffective = Vec::new();
    for rule in source.keys() {
        match decode_acl(rule).map(AclBinding::checked) {
            _ if is_allow(rule) && !is_selected(rule, topics) => unselected.push(shown(rule)),
            Some(Ok(checked)) if checked.has_range() && !copies_ranges => {
                let reason = "Kafka ignores address ranges before metadata version 4.4";
                rejected.insert(rule.clone(), reason.to_owned());
            }
            Some(Ok(_)) => _ = wanted.insert(rule),
            Some(Err(AclError::Operation(..))) => ineffective.push(shown(rule)),
            Some(Err(error)) => _ = rejected.insert(rule.clone(), error.to_string()),
            None => _ = rejected.insert(rule.clone(), "it has an unknown code".to_owned()),
        }
    }
    for (rules, why) in [
        (unselected, "for topics that are not selected"),
        (ineffective, "for operations that the resource does not have"),
    ] {
        let warning =
            format!("left out {} {why}: {}", plural(rules.len(), "ACL"), plain_list(&rules));
        pass.status.warnings.extend((!rules.is_empty()).then_some(warning));
    }
    (wanted, rejected)
}

/// A topic that is not copied may be another one in the target. Internal topics and secrets always are.
fn is_selected(rule: &Acl, topics: &Selection) -> bool {
    let name = &*rule.name;
    if rule.resource != ResourceType::Topic as i8 || name.starts_with(SUBJECT_PREFIX) {
        true
    } else if name.starts_with("__") || name.starts_with(SECRET_PREFIX) {
        false
    } else {
        prefix(rule).map_or_else(|| topics.contains(name), |prefix| topics.may_begin_with(prefix))
    }
}

/// Whether a request could match both rules. What we cannot evaluate, such as a host name or a group of
/// users, may match anything.
fn may_restrict(deny: &Acl, allow: &Acl) -> bool {
    let covers = |a: &Acl, b: &Acl| prefix(a).map_or(a.name == b.name, |it| b.name.starts_with(it));
    let is_one_user = |rule: &Acl| rule.principal.strip_prefix("User:").is_some_and(|it| it != "*");
    let operations =
        Operation::from_code(deny.operation).zip(Operation::from_code(allow.operation));
    deny.resource == allow.resource
        && (covers(deny, allow) || covers(allow, deny))
        && (deny.principal == allow.principal || !is_one_user(deny) || !is_one_user(allow))
        && operations.is_none_or(|(deny, allow)| deny == Operation::All || allow.implies(deny))
}

/// Adds the rules that the target rejects to `rejected`.
async fn create(
    pass: &mut Pass<'_>,
    rules: &[&Acl],
    rejected: &mut RejectedRules,
) -> Result<(), Failure> {
    let failure = failure("create ACLs in", pass.to, "alter");
    for rules in rules.chunks(CHANGES_PER_REQUEST) {
        let sent: Vec<_> = rules.iter().map(|rule| as_kafka_compares(rule)).collect();
        let results = pass.target.create_acls(&sent).await.map_err(&failure)?;
        for (rule, result) in rules.iter().zip(results) {
            match result {
                Ok(()) => pass.has_changed = true,
                Err(error) if is_general(&error) => return Err(failure(error)),
                Err(error) => _ = rejected.insert((*rule).clone(), error.to_string()),
            }
        }
    }
    Ok(())
}

async fn delete(pass: &mut Pass<'_>, rules: &[&Acl]) -> Result<(), Failure> {
    let failure = failure("remove ACLs from", pass.to, "alter");
    for rules in rules.chunks(CHANGES_PER_REQUEST) {
        let sent: Vec<Acl> = rules.iter().copied().cloned().collect();
        for result in pass.target.delete_acls(&sent).await.map_err(&failure)? {
            for rule in result.map_err(&failure)? {
                warn(&format!("removed the copy of {} from {}", shown(&rule), pass.to));
            }
            pass.has_changed = true;
        }
    }
    Ok(())
}

fn normalized(rules: Vec<Acl>) -> Rules {
    let normal = |rule: &Acl| Some(encode_acl(&decode_acl(rule)?.checked().ok()?));
    rules.into_iter().map(|rule| (normal(&rule).unwrap_or_else(|| rule.clone()), rule)).collect()
}

/// Kafka compares hosts as text, with addresses as Java prints them. A deny for `::1` would never match
/// there.
fn as_kafka_compares(rule: &Acl) -> Acl {
    let Ok(host) = rule.host.parse::<Ipv6Addr>() else { return rule.clone() };
    Acl { host: host.segments().map(|it| format!("{it:x}")).join(":"), ..rule.clone() }
}

fn hash(rule: &Acl) -> Hash {
    let Acl { resource, pattern, name, principal, host, operation, permission } = rule;
    Hash::of(&(resource, pattern, name, principal, host, operation, permission))
}

fn shown(rule: &Acl) -> String {
    format!("[{}]", decode_acl(rule).map_or_else(|| format!("{rule:?}"), |rule| rule.to_string()))
}

/// A rule from its codes, unless one of them is unknown.
pub fn decode_acl(rule: &Acl) -> Option<AclBinding> {
    Some(AclBinding {
        resource: ResourceType::from_code(rule.resource)?,
        pattern: PatternType::from_code(rule.pattern)?,
        operation: Operation::from_code(rule.operation)?,
        permission: Permission::from_code(rule.permission)?,
        name: rule.name.clone(),
        principal: rule.principal.clone(),
        host: rule.host.clone(),
    })
}

pub fn encode_acl(rule: &AclBinding) -> Acl {
    Acl {
        resource: rule.resource as i8,
        pattern: rule.pattern as i8,
        name: rule.name.clone(),
        principal: rule.principal.clone(),
        host: rule.host.clone(),
        operation: rule.operation as i8,
        permission: rule.permission as i8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_its_sample() {
        let [name, principal, host] = ["orders", "User:ada", "*"].map(str::to_owned);
        let rule =
            Acl { resource: 2, pattern: 3, name, principal, host, operation: 4, permission: 5 };
        let mut samples = vltava_samples::Samples::new("mirror-acls");
        samples.text("hash", hash(&rule));
        samples.check();
    }
}
