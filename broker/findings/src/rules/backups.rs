//! Backups that are overdue or damaged, and a restore that is not finished.
//!
//! The age of a point comes from the store, so a change of the coordinator does not reset it. Until a new
//! coordinator has read the store or has failed to, alerts neither open nor end.

use vltava_metadata::shell::word;

use super::{About, Commands, Finding, Level, Rule, Step};
use crate::stats::NodeStats;
use crate::stats::backups::{CoordinatorStats, by_node, coordinator, interval_ms};
use crate::text::{bytes, duration, printable};

/// A point is overdue after this many intervals.
const INTERVALS_MAX: i64 = 3;
/// While attempts fail, it is already overdue this long after one interval.
const FAILING_MS_MAX: i64 = 600_000;
/// This many consecutive failures are a problem, however new the point is.
const LASTING_FAILURES: u32 = 3;
/// How long a new coordinator may take to read the store.
const UNKNOWN_MS_MAX: i64 = 120_000;
const DAMAGE_SHOWN_MS: i64 = 24 * 3_600_000;

pub(super) fn all(nodes: &[NodeStats], commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::from_iter(restore(nodes, commands));
    found.extend(damaged(nodes));
    if let Some(coordinator) = coordinator(nodes) {
        if coordinator.has_foreign_owner {
            found.push(foreign_owner(commands));
        } else if interval_ms(nodes) > 0 {
            found.extend(overdue(nodes, coordinator, commands));
            found.extend(coordinator.expiry_error.as_deref().map(not_expiring));
        }
    }
    found
}

/// Whether the absence of a finding does not prove that its problem has ended.
pub(crate) fn is_backup_undecided(nodes: &[NodeStats], rule: Rule) -> bool {
    let interval_ms = interval_ms(nodes);
    let newest = coordinator(nodes).map_or_default(|it| it.newest);
    let deletion = coordinator(nodes).and_then(|it| it.deletion.as_ref());
    match rule {
        // The first pass of a coordinator deletes nothing.
        Rule::RemoteDeletionFailing => {
            deletion.is_some_and(|it| it.passes < 2 || it.error.is_some())
        }
        Rule::StoreOwnerConflict if interval_ms == 0 => deletion.is_some_and(|it| it.passes == 0),
        _ if interval_ms == 0 => false,
        Rule::BackupOverdue | Rule::BackupsNotExpiring => {
            newest.age_ms.is_none_or(|age_ms| age_ms > age_ms_max(interval_ms, true))
        }
        Rule::StoreOwnerConflict => !newest.is_known,
        _ => false,
    }
}

/// Removes the findings that every restore causes, since their remedies do not apply.
pub(super) fn remove_effects_of_restore(
    found: &mut Vec<Finding>,
    nodes: &[NodeStats],
    down: &[i32],
) {
    let Some(restore) = by_node(nodes).find_map(|(_, it)| it.restore.as_ref()) else { return };
    found.retain(|finding| match finding.rule {
        Rule::PartitionsLeaderless | Rule::AuditLogStalled => restore.is_ready || !down.is_empty(),
        // Groups cannot commit offsets.
        Rule::GroupStuck | Rule::NoRecentProgress | Rule::NothingCommitted => false,
        _ => true,
    });
}

fn age_ms_max(interval_ms: i64, is_failing: bool) -> i64 {
    let max_ms = interval_ms.saturating_mul(INTERVALS_MAX);
    if is_failing { max_ms.min(interval_ms.saturating_add(FAILING_MS_MAX)) } else { max_ms }
}

fn overdue(
    nodes: &[NodeStats],
    coordinator: &CoordinatorStats,
    commands: &Commands,
) -> Option<Finding> {
    let CoordinatorStats { newest, running_ms, error, upload, .. } = coordinator;
    let error =
        error.as_deref().map(|it| format!("The last attempt has failed: {}.", printable(it)));
    let failure = missing_setting(nodes).or(error);
    let interval_ms = interval_ms(nodes);
    let max_ms = age_ms_max(interval_ms, failure.is_some());
    let is_overdue = match newest.age_ms {
        Some(age_ms) => age_ms > max_ms,
        None if failure.is_some() => true,
        None if newest.is_known => *running_ms > max_ms,
        None => *running_ms > UNKNOWN_MS_MAX,
    };
    if !is_overdue && failure.is_none() {
        return None;
    }
    let reason = failure.unwrap_or_else(|| match *upload {
        Some((done, all)) => {
            format!("An upload has stored {} of about {}.", bytes(done), bytes(all))
        }
        None => "The current attempt is waiting for the store or for a node.".to_owned(),
    });
    let cause = format!("A point is due every {}. {reason}", duration(interval_ms));
    let step = Step::new(
        "Fix the cause. To take a point and see the result:",
        commands.plain("backup now"),
    );
    let is_lasting = coordinator.failures >= LASTING_FAILURES;
    let level = if is_overdue || is_lasting { Level::Warning } else { Level::Info };
    Some(Finding { level, ..finding(Rule::BackupOverdue, &newest.describe(), cause, step) })
}

/// Every node uploads, and any node may become the coordinator.
fn missing_setting(nodes: &[NodeStats]) -> Option<String> {
    let missing = by_node(nodes).filter_map(|(node, stats)| match stats.url {
        None => Some((node, "store.url")),
        Some(_) => (stats.interval_ms == 0).then_some((node, "backup.interval.ms")),
    });
    missing.min().map(|(node, key)| format!("On node {node}, {key} is not set."))
}

fn foreign_owner(commands: &Commands) -> Finding {
    let cause = "A cluster with the same id has written to the store, so backups and deletions have \
                 stopped. It probably runs on copies of the data directories. A loss of metadata has the \
                 same effect.";
    let advice = "Stop the copy, or move it to a full copy of the store, including `data/`. Then run \
                  `vltava store adopt` on the cluster that keeps the store, which may delete objects that \
                  only the other one needs. To see which cluster this is:";
    let step = Step::new(advice, commands.plain("cluster status"));
    finding(
        Rule::StoreOwnerConflict,
        "A copy of this cluster uses its store",
        cause.to_owned(),
        step,
    )
}

fn not_expiring(error: &str) -> Finding {
    let cause = format!("The store keeps growing: {}.", printable(error));
    let advice = "Check the permission to delete objects. If a key is missing, put it back into \
                  store.key.file. The deletion is retried within an hour, or after the next point. For \
                  details, see the log of the metadata leader:";
    let step = Step::new(advice, "journalctl -u vltava -n 100".to_owned());
    finding(Rule::BackupsNotExpiring, "Expired backups cannot be deleted", cause, step)
}

fn damaged(nodes: &[NodeStats]) -> Option<Finding> {
    let reports = by_node(nodes).filter_map(|(_, it)| it.damage.as_ref().zip(it.url.as_ref()));
    let ((ago_ms, damage), url) = reports.min()?;
    let cause = format!(
        "A check failed {} ago: {}. A full backup was started, but some earlier points are unusable.",
        duration(*ago_ms),
        printable(damage)
    );
    let advice = "Find out what changes the store, such as a lifecycle rule. To see which points are intact \
                  (add --endpoint if store.endpoint is set):";
    let step = Step::new(advice, format!("vltava backup verify --from {}", word(url)));
    let title = "Objects of the backup are missing or damaged";
    (*ago_ms < DAMAGE_SHOWN_MS).then(|| finding(Rule::BackupDamaged, title, cause, step))
}

fn restore(nodes: &[NodeStats], commands: &Commands) -> Option<Finding> {
    let restores = || by_node(nodes).filter_map(|(node, it)| Some((node, it.restore.as_ref()?)));
    let (_, restore) = restores().next()?;
    let step = Step::new("To see the state of the restore:", commands.plain("restore status"));
    if let Some((node, error)) =
        restores().filter_map(|(node, it)| Some((node, it.error.as_ref()?))).min()
    {
        let cause = format!("Node {node} cannot continue: {}.", printable(error));
        return Some(finding(Rule::RestoreUnfinished, "The restore is failing", cause, step));
    }
    let cause = if restore.is_ready {
        format!(
            "The data is restored. Until `vltava restore finish`, the cluster rejects records, and \
             pipelines, retention and backups are suspended. {}",
            super::OLD_ACCESS
        )
    } else {
        "The nodes are still restoring the data. Clients can neither read nor write.".to_owned()
    };
    let found = finding(Rule::RestoreUnfinished, "The restore is not finished", cause, step);
    Some(Finding { level: Level::Warning, ..found })
}

/// Returns a finding about the cluster, with the most urgent level of its rule.
pub(super) fn finding(rule: Rule, title: &str, cause: String, step: Step) -> Finding {
    let level = rule.levels()[0];
    let title = title.to_owned();
    Finding { level, rule, title, cause, steps: vec![step], about: About::Cluster }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_protocol::format::Since;

    use super::super::findings;
    use super::super::tests::{of_node, titles};
    use super::*;
    use crate::alerts::{Check, Ledger, Policy, Tracker};
    use crate::stats::backups::{BackupStats, NewestPoint, RestoreStats};

    const HOUR: i64 = 3_600_000;

    /// A node with hourly backups.
    fn node(change: impl FnOnce(&mut BackupStats)) -> NodeStats {
        let url = Some("s3://bucket/id".to_owned());
        let mut backup = BackupStats { interval_ms: HOUR, url, ..BackupStats::default() };
        change(&mut backup);
        NodeStats { backup: Since::new(ClusterVersion::V6, backup), ..NodeStats::default() }
    }

    fn leader(coordinator: CoordinatorStats) -> NodeStats {
        node(|it| it.coordinator = Some(coordinator))
    }

    fn aged(age_ms: i64) -> CoordinatorStats {
        let newest = NewestPoint { is_known: true, age_ms: Some(age_ms) };
        CoordinatorStats { newest, ..CoordinatorStats::default() }
    }

    #[test]
    fn point_is_overdue_if_it_is_old_missing_or_unknown() {
        let warning = Some(Level::Warning);
        for (is_known, age_ms, running_ms, fails, expected) in [
            (true, Some(3 * HOUR), 0, false, None),
            (true, Some(3 * HOUR + 1), 0, false, warning),
            (true, Some(HOUR + FAILING_MS_MAX), 0, true, Some(Level::Info)),
            (true, Some(HOUR + FAILING_MS_MAX + 1), 0, true, warning),
            (true, None, 3 * HOUR, false, None),
            (true, None, 3 * HOUR + 1, false, warning),
            (true, None, 0, true, warning),
            (false, None, UNKNOWN_MS_MAX, false, None),
            (false, None, UNKNOWN_MS_MAX + 1, false, warning),
            (false, None, 0, true, warning),
        ] {
            let newest = NewestPoint { is_known, age_ms };
            let error = fails.then(|| "503".to_owned());
            let stats =
                CoordinatorStats { running_ms, newest, error, ..CoordinatorStats::default() };
            let found = of_node(leader(stats.clone()));
            assert_eq!(found.first().map(|it| it.level), expected, "{stats:?}");
            assert_eq!(found.iter().any(|it| it.cause.contains("503")), fails, "{found:?}");
            assert_eq!(of_node(node(|it| (it.interval_ms, it.coordinator) = (0, Some(stats)))), []);
        }
    }

    #[test]
    fn node_that_lacks_a_setting_is_named() {
        for (other, key) in [
            (node(|it| it.url = None), "store.url"),
            (node(|it| it.interval_ms = 0), "backup.interval.ms"),
        ] {
            let found =
                all(&[leader(aged(0)), NodeStats { node: 2, ..other }], &Commands::default());
            assert!(found[0].cause.contains(&format!("node 2, {key} is not set")), "{found:?}");
        }
    }

    #[test]
    fn deposed_coordinator_is_ignored() {
        let nodes = [leader(CoordinatorStats { epoch: 1, ..aged(0) }), leader(aged(9 * HOUR))];
        assert_eq!(all(&nodes, &Commands::default()), []);
    }

    #[test]
    fn alert_survives_changes_of_the_coordinator_until_there_is_a_new_point() {
        let policy = Policy { mutes: &[], level: Level::Warning, has_webhook: false };
        let mut ledger = Ledger::default();
        for (stats, is_open) in [
            (leader(CoordinatorStats::default()), false),
            (leader(CoordinatorStats { error: Some("503".to_owned()), ..aged(2 * HOUR) }), true),
            (node(|_| {}), true),
            (leader(CoordinatorStats::default()), true),
            (leader(aged(2 * HOUR)), true),
            (leader(aged(0)), false),
        ] {
            let nodes = [stats];
            let mut tracker = Tracker::default();
            let check = Check {
                by: 0,
                now_ms: 1,
                interval_ms: 5_000,
                nodes: &nodes,
                down: &[],
                unresponsive: &[],
                is_leader: true,
            };
            for _ in 0..50 {
                tracker.update(&mut ledger, &check, all(&nodes, &Commands::default()), &policy);
            }
            let alert = ledger.open(&(Rule::BackupOverdue, About::Cluster));
            assert_eq!(alert.is_some(), is_open, "{:?}", nodes[0].backup);
        }
    }

    #[test]
    fn problems_of_the_store_have_their_own_rules() {
        let foreign = CoordinatorStats { has_foreign_owner: true, ..aged(9 * HOUR) };
        let denied = CoordinatorStats { expiry_error: Some("403".to_owned()), ..aged(0) };
        for (stats, expected) in [
            (leader(foreign), Some(Rule::StoreOwnerConflict)),
            (leader(denied), Some(Rule::BackupsNotExpiring)),
            (node(|it| it.damage = Some((0, String::new()))), Some(Rule::BackupDamaged)),
            (node(|it| it.damage = Some((DAMAGE_SHOWN_MS, String::new()))), None),
        ] {
            assert!(of_node(stats).iter().map(|it| it.rule).eq(expected), "{expected:?}");
        }
    }

    #[test]
    fn restored_cluster_warns_of_old_users_and_permissions() {
        let stats = node(|it| it.restore = Some(RestoreStats { is_ready: true, error: None }));
        assert!(of_node(stats)[0].cause.contains("revoked permissions may have returned"));
    }

    #[test]
    fn restore_replaces_only_the_findings_that_it_causes() {
        let found = |is_ready, error: Option<String>, down: &[i32]| {
            let mut stats = node(|it| it.restore = Some(RestoreStats { is_ready, error }));
            stats.alerting.lasting_leaderless = 4;
            titles(&findings(&[stats], down, &Commands::default()))
        };
        assert_eq!(found(false, None, &[]), ["W The restore is not finished"]);
        assert_eq!(found(false, Some("503".to_owned()), &[]), ["C The restore is failing"]);
        assert_eq!(found(true, None, &[])[0], "C 4 partitions have no leader");
        assert!(found(false, None, &[3])[0].starts_with('C'));
    }

    #[test]
    fn lasting_failures_are_a_problem_before_the_point_is_overdue() {
        for (failures, level) in [(2, Level::Info), (3, Level::Warning)] {
            let stats = CoordinatorStats { error: Some("503".to_owned()), failures, ..aged(0) };
            assert_eq!(of_node(leader(stats))[0].level, level);
        }
    }
}
