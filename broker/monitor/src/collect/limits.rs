//! The usage and the rejections of the limits per user, for findings and metrics.

use std::cmp::Reverse;
use std::fmt;

use vltava_access::Node;
use vltava_base::telemetry::metrics::Page;
use vltava_findings::limits::LimitStats;
use vltava_metadata::ClusterVersion;
use vltava_metadata::limits::{Exceeded, Limit, Usage, UserLimits};

/// A user is near a limit with this part of it.
const NEAR: f64 = 0.8;
/// The most pairs of a user and a limit in the statistics, and in the metrics.
const LISTED_MAX: usize = 100;
/// Nodes of release 1.0 do not know these limits, and would give wrong advice about them.
const SINCE_V6: [Limit; 9] = [
    Limit::AuditBacklog,
    Limit::AuditRate,
    Limit::HttpRequests,
    Limit::IdempotencyKeys,
    Limit::PipelineBytes,
    Limit::Pipelines,
    Limit::Producers,
    Limit::RequestBacklog,
    Limit::SchemaBytes,
];

/// The highest usages, each with its part of the limit.
fn usage(node: &Node) -> Vec<(Usage, f64)> {
    let all = node.usage().into_iter().filter(|it| it.used > 0);
    let with_part = |usage: Usage| {
        let part = usage.used as f64 / node.limits.max(usage.limit, &usage.user).max(1) as f64;
        (usage, part)
    };
    let mut all: Vec<_> = all.map(with_part).collect();
    all.sort_by(|a, b| b.1.total_cmp(&a.1));
    all.truncate(LISTED_MAX);
    all
}

/// The users whose requests were rejected, and those that are near a limit.
pub(super) fn stats(node: &Node) -> Vec<LimitStats> {
    let version = node.metadata.image().version;
    stats_at(version, &node.limits, usage(node))
}

fn stats_at(
    version: ClusterVersion,
    limits: &UserLimits,
    usages: Vec<(Usage, f64)>,
) -> Vec<LimitStats> {
    let stats = |limit: Limit, user: &str, amount: usize, max: usize, rejections| LimitStats {
        user: user.to_owned(),
        setting: limit.setting().to_owned(),
        unit: limit.unit().to_owned(),
        amount: amount as u64,
        max: max as u64,
        rejections,
    };
    let is_known = |limit: Limit| version >= ClusterVersion::V6 || !SINCE_V6.contains(&limit);
    let mut rejected = limits.recent_rejections();
    // A consumer without a fetch session only sends larger requests.
    rejected.retain(|(it, _)| it.limit != Limit::FetchSessions && is_known(it.limit));
    rejected.sort_by_key(|(_, times)| Reverse(*times));
    let rejected =
        rejected.iter().map(|(Exceeded { limit, user, wanted, max, is_lowered }, times)| {
            let stats = stats(*limit, user, *wanted, *max, *times);
            // The finding for this name speaks of rejections, and a backlog only delays.
            if *is_lowered && *limit != Limit::RequestBacklog {
                LimitStats { setting: "memory.bytes".to_owned(), ..stats }
            } else {
                stats
            }
        });
    let near = usages.into_iter().filter(|(it, part)| *part >= NEAR && is_known(it.limit));
    let near = near.map(|(Usage { limit, user, used }, _)| {
        stats(limit, &user, used, limits.max(limit, &user), 0)
    });
    rejected.chain(near).take(LISTED_MAX).collect()
}

pub(super) fn write_metrics(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let count =
        |limit: &Limit| ([("setting", limit.setting())], node.limits.rejection_count(*limit));
    let help = "Requests and connections that a limit has rejected or delayed";
    page.counters("limit_refusals", help, Limit::ALL.iter().map(count))?;
    let usages = usage(node);
    let ratios = usages
        .iter()
        .map(|(usage, part)| ([("user", &*usage.user), ("setting", usage.limit.setting())], *part));
    let help = "Fraction of a limit that a user has used, for the 100 highest fractions";
    page.gauges("user_limit_ratio", help, ratios)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_that_release_1_0_lacks_are_sent_from_version_6_on() {
        let limits = UserLimits::default();
        for limit in [Limit::Groups, Limit::HttpRequests, Limit::AuditRate, Limit::AuditBacklog] {
            limits.reject(Exceeded {
                limit,
                user: "ada".to_owned(),
                wanted: 2,
                max: 1,
                is_lowered: false,
            });
        }
        let settings = |version| -> Vec<String> {
            let near = [Limit::Partitions, Limit::Producers]
                .map(|limit| (Usage { limit, user: "ada".into(), used: 1 }, NEAR));
            stats_at(version, &limits, near.to_vec()).into_iter().map(|it| it.setting).collect()
        };
        assert_eq!(settings(ClusterVersion::FIRST), ["user.max.groups", "user.max.partitions"]);
        assert_eq!(settings(ClusterVersion::V6).len(), 6);
    }
}
