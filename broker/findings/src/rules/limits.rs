//! Findings about users that are at or near a limit.

use std::collections::BTreeMap;

use vltava_metadata::limits::{Limit, OVERRIDES, USER_PREFIX};

use super::{About, Commands, Finding, Level, Rule, step};
use crate::limits::LimitStats;
use crate::stats::NodeStats;
use crate::text::{count, excerpt, name, plural};

/// One finding for each user, however many limits it has reached on however many nodes: one user must not be
/// able to fill the list of findings.
pub(super) fn all(nodes: &[NodeStats], commands: &Commands) -> Vec<Finding> {
    let mut users: BTreeMap<&str, Vec<(i32, &LimitStats)>> = BTreeMap::new();
    for node in nodes {
        for limit in &node.limits {
            users.entry(&limit.user).or_default().push((node.node, limit));
        }
    }
    users.into_values().filter_map(|limits| user(&limits, commands)).collect()
}

fn user(limits: &[(i32, &LimitStats)], commands: &Commands) -> Option<Finding> {
    let (node, worst) =
        limits.iter().max_by_key(|(node, it)| (it.rejections, &it.setting, *node))?;
    let LimitStats { user, setting, unit, amount, max, rejections } = worst;
    let [amount, max] = [amount, max].map(|it| count(i64::try_from(*it).unwrap_or(i64::MAX)));
    let shown = name(user);
    let setting = excerpt(setting);
    let is = |limit: Limit| worst.setting == limit.setting();
    let (level, title, mut cause) = if *rejections > 0 {
        let rejected = plural(*rejections, "request");
        let delaying = [Limit::AuditRate, Limit::AuditBacklog, Limit::RequestBacklog];
        let verb = if delaying.into_iter().any(is) { "delayed" } else { "rejected" };
        (
            Level::Warning,
            format!("The user {shown} has reached {setting}"),
            format!(
                "Node {node} has {verb} {rejected}. The last one would have raised the total to \
                 {amount} {}, and {max} are allowed.",
                excerpt(unit)
            ),
        )
    } else {
        (
            Level::Info,
            format!("The user {shown} is near {setting}"),
            format!(
                "The user has {amount} {} on node {node}. More than {max} will be rejected.",
                excerpt(unit)
            ),
        )
    };
    let others = limits.iter().map(|(_, it)| &it.setting).filter(|it| **it != worst.setting);
    let mut others: Vec<_> = others.map(|it| excerpt(it)).collect();
    others.sort_unstable();
    others.dedup();
    if !others.is_empty() {
        cause.extend([" The user is also at or near ", &others.join(", "), "."]);
    }
    let advice = match setting.strip_prefix(USER_PREFIX) {
        Some(key) => format!("add {}:{key}=NUMBER to {OVERRIDES}", excerpt(user)),
        None if setting == "max.connections" => format!("raise {setting} and `ulimit -Hn`"),
        None => format!("raise {setting}"),
    };
    let remedy = if is(Limit::AuditBacklog) {
        step(
            "The user's changes wait until the audit log has caught up. Check the nodes and their disks:",
            commands.plain("cluster status"),
        )
    } else if is(Limit::AuditRate) {
        step(
            "This limit is not a setting. Make fewer or smaller changes. To see the recent ones:",
            commands.plain("audit --kind change"),
        )
    } else if is(Limit::IdempotencyKeys) {
        step(
            "This limit is not a setting. Send fewer and larger requests, or raise memory.bytes:",
            commands.plain(&format!("config describe broker {node} --key memory.bytes")),
        )
    } else if is(Limit::HttpRequests) || is(Limit::RequestBacklog) {
        step(
            "This limit is not a setting. Send fewer requests at a time, or spread them over the nodes:",
            commands.plain("cluster status"),
        )
    } else {
        step(
            format!("If the user needs that much, {advice}. To see the current values:"),
            commands
                .plain(&format!("config describe broker {node} --key {setting} --key {OVERRIDES}")),
        )
    };
    Some(Finding {
        level,
        rule: Rule::UserAtLimit,
        title,
        cause,
        steps: vec![remedy],
        about: About::User(user.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_gets_one_finding_that_names_all_its_limits() {
        let node = |node, setting: &str, rejections| {
            let (user, setting, unit) = ("shop".into(), setting.into(), "groups".into());
            let limits =
                vec![LimitStats { user, setting, unit, amount: 1_001, max: 1_000, rejections }];
            NodeStats { node, limits, ..NodeStats::default() }
        };
        let nodes = [node(1, "user.max.partitions", 0), node(2, "user.max.groups", 3)];
        let [found] = &all(&nodes, &Commands::default())[..] else { panic!("one is expected") };
        assert_eq!(found.title, "The user `shop` has reached user.max.groups");
        assert_eq!(
            found.cause,
            "Node 2 has rejected 3 requests. The last one would have raised the total to 1,001 \
             groups, and 1,000 are allowed. The user is also at or near user.max.partitions."
        );
        assert_eq!(all(&nodes[..1], &Commands::default())[0].level, Level::Info);
        let delayed = all(&[node(1, "audit.backlog", 2)], &Commands::default());
        assert!(delayed[0].cause.starts_with("Node 1 has delayed 2 requests."));
        assert_eq!(all(&[NodeStats::default()], &Commands::default()), []);
    }
}
