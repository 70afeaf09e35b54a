//! Findings about clients that a quota throttles.

use std::collections::BTreeMap;

use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::shell::word;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::quotas::{ThrottledClient, rate_text};
use crate::stats::NodeStats;
use crate::text::{duration, name, plural, printable};

/// Shorter delays in total only smooth a burst.
const DELAY_MS_MIN: i64 = 1_000;

/// One finding for each client and quota, from the node on which the client has waited longest.
pub(super) fn throttled(nodes: &[NodeStats], commands: &Commands) -> Vec<Finding> {
    let mut worst: BTreeMap<_, (i32, &ThrottledClient)> = BTreeMap::new();
    for node in nodes {
        for it in node.throttled.iter().filter(|it| it.delay_ms >= DELAY_MS_MIN) {
            let key = (&it.quota, &it.user, &it.client_id, &it.address);
            let known = worst.entry(key).or_insert((node.node, it));
            if it.delay_ms > known.1.delay_ms {
                *known = (node.node, it);
            }
        }
    }
    worst.into_values().map(|(node, client)| finding(node, client, commands)).collect()
}

fn finding(node: i32, client: &ThrottledClient, commands: &Commands) -> Finding {
    let ThrottledClient { quota, rate, set_for, user, client_id, address, .. } = client;
    let rate = QuotaKey::named(quota).map_or_else(|| rate.to_string(), |key| rate_text(key, *rate));
    let measured = format!(
        "On node {node}, clients had to wait for {} of the last {} ({}).",
        duration(client.delay_ms),
        duration(client.since_ms),
        plural(client.times, "delay")
    );
    let explain = |options: String| {
        let command = format!("{} {options}", commands.plain("quota explain"));
        step(
            "If the client needs more, raise the quota with `vltava quota set`. To see it:",
            command,
        )
    };
    let set = format!("The quota is {rate} on each node, set for {}.", printable(set_for));
    let (title, limit, step, about) = if set_for.is_empty() {
        (
            format!("Node {node} delays new connections"),
            format!("Its max.connection.creation.rate is {rate}."),
            step("To see which addresses connect, on that node:", "ss -tn".to_owned()),
            About::Node(node),
        )
    } else if address.is_empty() {
        (
            format!(
                "Client {} of user {} is throttled by {}",
                name(client_id),
                name(user),
                name(quota)
            ),
            set,
            explain(format!("--user={} --client-id={}", word(user), word(client_id))),
            // Not the client id: its sender chooses it, and clients that share a quota take turns.
            About::User(user.clone()),
        )
    } else {
        (
            format!("Address {} is throttled by {}", name(address), name(quota)),
            set,
            explain(format!("--ip={}", word(address))),
            About::Client(address.clone()),
        )
    };
    let cause = format!("{limit} {measured}");
    Finding {
        level: Level::Info,
        rule: Rule::ClientThrottled,
        title,
        cause,
        steps: vec![step],
        about,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: i32, delay_ms: i64) -> NodeStats {
        let client = ThrottledClient {
            quota: "producer_byte_rate".to_owned(),
            rate: 1e6,
            set_for: "user=<default>".to_owned(),
            user: "ada".to_owned(),
            client_id: "backfill".to_owned(),
            times: 7,
            delay_ms,
            since_ms: 9_000,
            ..ThrottledClient::default()
        };
        NodeStats { node, throttled: vec![client], ..NodeStats::default() }
    }

    #[test]
    fn client_is_reported_once_unless_its_delays_are_short() {
        assert_eq!(throttled(&[node(1, 999)], &Commands::default()), []);
        let found = throttled(&[node(1, 2_000), node(2, 8_000)], &Commands::default());
        let [Finding { title, cause, .. }] = &found[..] else { panic!("{found:?}") };
        assert_eq!(title, "Client `backfill` of user `ada` is throttled by `producer_byte_rate`");
        assert!(cause.contains("user=<default>. On node 2, clients had to wait for 8"), "{cause}");
    }
}
