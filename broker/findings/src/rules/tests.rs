//! Helpers for the tests of all rules, and the tests that combine several.

use super::*;
use crate::health::REPLICATED_LINE_END;

/// Titles, with a letter for the level.
pub(super) fn titles(found: &[Finding]) -> Vec<String> {
    let title = |finding: &Finding| {
        let level = match finding.level {
            Level::Critical => 'C',
            Level::Warning => 'W',
            Level::Info => 'I',
        };
        format!("{level} {}", finding.title)
    };
    found.iter().map(title).collect()
}

pub(super) fn of_node(node: NodeStats) -> Vec<Finding> {
    findings(&[node], &[], &Commands::default())
}

#[test]
fn only_a_single_replica_gets_the_advice_to_truncate_it() {
    for (kind, end, command) in [
        (ProblemKind::Damage, "", "vltava log repair "),
        (ProblemKind::Damage, REPLICATED_LINE_END, "vltava cluster explain"),
        (ProblemKind::ReplicatedDamage, "", "vltava cluster explain"),
        (ProblemKind::Damage, DELETED_LINE_END, "vltava cluster recover"),
        (ProblemKind::Coordinators, ": a.log is damaged", "journalctl "),
    ] {
        let line = format!("1 partition cannot be opened{end}");
        let problems = vec![HealthProblem { kind, line }];
        let found = of_node(NodeStats { problems, ..NodeStats::default() });
        assert!(found[0].steps[0].command.starts_with(command), "{found:?}");
    }
}

#[test]
fn recovery_is_offered_for_a_damaged_replica_only_while_a_leader_is_missing() {
    for (lasting_leaderless, is_offered) in [(0, false), (1, true)] {
        let problem = HealthProblem { kind: ProblemKind::ReplicatedDamage, line: "t-0".into() };
        let mut node = NodeStats { problems: vec![problem], ..NodeStats::default() };
        node.alerting.lasting_leaderless = lasting_leaderless;
        let mut steps = of_node(node).into_iter().flat_map(|it| it.steps);
        assert_eq!(steps.any(|it| it.command == "vltava cluster recover"), is_offered);
    }
}

#[test]
fn full_disk_explains_failed_writes_but_not_an_offline_disk() {
    for (line, is_reported) in [("writes cannot be synced", false), (DISK_OFFLINE_LINE, true)] {
        let problem = |kind| HealthProblem { kind, line: line.to_owned() };
        let problems = vec![problem(ProblemKind::DiskFull), problem(ProblemKind::DiskFailed)];
        let found = of_node(NodeStats { problems, ..NodeStats::default() });
        assert_eq!(found.iter().any(|it| it.rule == Rule::DiskFailing), is_reported, "{line}");
    }
}

#[test]
fn advice_for_damaged_records_tries_the_store_before_it_skips_them() {
    let problems = vec![HealthProblem { kind: ProblemKind::DamagedRecords, line: "t-0".into() }];
    let found = format!("{:?}", of_node(NodeStats { problems, ..NodeStats::default() }));
    assert!(found.find("local.retention.ms").unwrap() < found.find("move its readers").unwrap());
}

#[test]
fn failing_work_is_a_warning_with_its_own_title() {
    for (line, title) in [
        ("this node cannot compact partition t-0", "W Background work on node 2 keeps failing"),
        (crate::health::MEMORY_LINE_START, "W Node 2 is short of memory"),
        (crate::health::PRODUCERS_LINE_START, "W Node 2 has too many producers"),
    ] {
        let problems = vec![HealthProblem { kind: ProblemKind::WorkFailing, line: line.into() }];
        let found = of_node(NodeStats { node: 2, problems, ..NodeStats::default() });
        assert_eq!(titles(&found), [title]);
    }
}

#[test]
fn node_that_is_down_is_reported_once() {
    let node =
        |behind: &[(i32, u64)]| NodeStats { behind: behind.to_vec(), ..NodeStats::default() };
    let nodes = [node(&[(3, 7)]), node(&[(3, 5), (2, 1)])];
    let found = findings(&nodes, &[3], &Commands::default());
    assert_eq!(titles(&found), ["W Node 3 is down", "I Node 2 is catching up"]);
    assert_eq!(found[0].cause, "12 partitions are under-replicated.");

    let leaderless = |lasting_leaderless| NodeStats {
        alerting: crate::alerting::AlertingStats { lasting_leaderless, ..Default::default() },
        ..NodeStats::default()
    };
    // A node that has just started does not know all leaders yet.
    let found = findings(&[leaderless(4), leaderless(9)], &[], &Commands::default());
    assert_eq!(titles(&found), ["C 4 partitions have no leader"]);
    assert_eq!(findings(&[leaderless(4), leaderless(0)], &[], &Commands::default()), []);
}
