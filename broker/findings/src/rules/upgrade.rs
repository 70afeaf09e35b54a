//! The reminders to finalize an upgrade, and then to select the new dialect of SQL.

use vltava_metadata::ClusterVersion;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{NodeStats, PendingUpgrade};
use crate::text::plural;

/// An operator may want to observe a new release for this long.
const DAYS_MIN: u32 = 7;

pub(crate) fn not_finalized(
    nodes: &[NodeStats],
    commands: &Commands,
    expects_backups: bool,
) -> Option<Finding> {
    let upgrades = nodes.iter().filter_map(|node| node.upgrade);
    let stored = upgrades.clone().filter(|it| it.is_stored).count();
    let PendingUpgrade { cluster_version, supported_version, days, .. } =
        upgrades.max_by_key(|it| it.days)?;
    // A node that is only behind with the metadata has stored the version, too. Others then have no upgrade.
    let is_interrupted = stored > 0 && nodes.iter().all(|node| node.upgrade.is_some());
    let blocks_backups = expects_backups && cluster_version < ClusterVersion::V6.0;
    if !is_interrupted && !blocks_backups && days < DAYS_MIN {
        return None;
    }
    let next = match nodes.iter().filter(|node| node.upgrade.is_none()).count() {
        0 if is_interrupted => {
            format!(
                "Finalizing has begun, so {} can no longer be downgraded",
                plural(stored, "node")
            )
        }
        0 => "Its new features are off, and nodes can still be downgraded".to_owned(),
        older => format!("The release is still missing on {}", plural(older, "node")),
    };
    let effect = if blocks_backups { ", so no backups are taken" } else { "" };
    Some(Finding {
        level: if is_interrupted || blocks_backups { Level::Warning } else { Level::Info },
        rule: Rule::UpgradeNotFinalized,
        title: format!("An upgrade is not finalized{effect}"),
        cause: format!(
            "The cluster has version {cluster_version}, although a release with version \
             {supported_version} has been running for {}. {next}.",
            plural(days, "day")
        ),
        // Not the command itself: it cannot be undone.
        steps: vec![step(
            "Check that all nodes are upgraded. Without --dry-run, this ends the upgrade, and no \
             node can be downgraded:",
            commands.plain("cluster finalize --dry-run"),
        )],
        about: About::Cluster,
    })
}

pub(super) fn old_dialect(nodes: &[NodeStats], commands: &Commands) -> Option<Finding> {
    nodes.iter().any(|node| node.observed.has_old_dialect).then(|| Finding {
        level: Level::Info,
        rule: Rule::SqlDialectOutdated,
        title: "SQL has the dialect of release 1.1".to_owned(),
        cause: "With sql.dialect=2, queries keep their results, but there are no views. In dialect 3, \
                the division of integers truncates, and a compacted topic is read as its table."
            .to_owned(),
        // Not the command itself: it changes the results of queries.
        steps: vec![step(
            "Try your queries after SET vltava.dialect = 3, and then set sql.dialect=3 for the cluster. \
             To see its settings:",
            commands.plain("config describe cluster"),
        )],
        about: About::Cluster,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_is_reported_after_a_week() {
        let cause = |days: [Option<u32>; 2]| {
            let upgrade = |days| PendingUpgrade {
                cluster_version: 5,
                supported_version: 6,
                days,
                is_stored: false,
            };
            let nodes =
                days.map(|it| NodeStats { upgrade: it.map(upgrade), ..NodeStats::default() });
            not_finalized(&nodes, &Commands::default(), false).map(|finding| finding.cause)
        };
        assert_eq!(cause([None, None]), None);
        assert_eq!(cause([Some(6), Some(6)]), None);
        assert!(
            cause([Some(7), Some(0)]).unwrap().contains("for 7 days. Its new features are off")
        );
        assert!(cause([None, Some(9)]).unwrap().ends_with("still missing on 1 node."));
    }

    #[test]
    fn upgrade_that_blocks_backups_is_a_warning_at_once() {
        for (cluster_version, level) in [(5, Some(Level::Warning)), (6, None)] {
            let upgrade =
                PendingUpgrade { cluster_version, supported_version: 7, days: 0, is_stored: false };
            let nodes = [NodeStats { upgrade: Some(upgrade), ..NodeStats::default() }];
            assert_eq!(not_finalized(&nodes, &Commands::default(), true).map(|it| it.level), level);
        }
    }
}
