//! A row for each rule, and one for the closest case that is no finding.

use vltava_protocol::error_code::ErrorCode;

use super::*;
use crate::figures::{
    ClientFigures, ForeignRecords, GroupFigures, HungMember, Loss, Place, RefusedFigures, Restless,
    WrongTimes,
};

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// A group with two members that has read for half a minute.
fn reading(lag_ms: i64, records_per_s: f64, arriving_per_s: f64) -> GroupFigures {
    GroupFigures {
        name: "mailer".to_owned(),
        state: "Stable".to_owned(),
        members: 2,
        partitions: 6,
        topics: vec!["orders".to_owned()],
        lag_records: i64::from(lag_ms > 0) * 100,
        lag_ms,
        measured_ms: 30 * SECOND,
        records_per_s,
        arriving_per_s,
        silent_ms: 2 * SECOND,
        ..GroupFigures::default()
    }
}

fn stopped(silent_ms: i64) -> GroupFigures {
    GroupFigures { members: 0, silent_ms, records_per_s: 0.0, ..reading(silent_ms, 0.0, 50.0) }
}

fn loss(records: i64, in_ms: i64) -> Loss {
    Loss { topic: "orders".to_owned(), records, in_ms, retention_ms: 20 * MINUTE }
}

/// Titles, with a letter for the level.
fn titles(found: &[Finding]) -> Vec<String> {
    let title = |finding: &Finding| {
        let level = match finding.level {
            Level::Now => 'N',
            Level::Soon => 'S',
            Level::Watch => 'W',
        };
        format!("{level} {}", finding.title)
    };
    found.iter().map(title).collect()
}

fn of_node(node: NodeFigures) -> Vec<Finding> {
    findings(&[node], &[], &Commands::default())
}

fn of_group(group: GroupFigures) -> Vec<Finding> {
    of_node(NodeFigures { groups: vec![group], ..NodeFigures::default() })
}

#[test]
fn an_old_transaction_names_who_waits_and_how_to_end_it() {
    let open = TransactionFigures {
        transactional_id: "billing-1".to_owned(),
        producer_id: 4_000,
        open_ms: 4 * MINUTE,
        left_ms: 11 * MINUTE,
        topics: vec!["orders".to_owned(), "bills".to_owned()],
        is_ending: false,
    };
    let found = |transaction: &TransactionFigures| {
        let transactions = vec![transaction.clone()];
        of_node(NodeFigures { transactions, ..NodeFigures::default() })
    };
    let undecided = found(&open);
    assert_eq!(titles(&undecided), ["W billing-1 has kept a transaction open for 4 min"]);
    assert_eq!(
        undecided[0].why,
        "Consumers of orders and bills that read only committed records wait for it. If producer \
         4000 does not end it, it is aborted in 11 min."
    );
    assert_eq!(undecided[0].steps[1].command, "vltava txn abort billing-1");
    let ending = found(&TransactionFigures { is_ending: true, ..open });
    assert_eq!(titles(&ending), ["N The transaction of billing-1 cannot end"]);
}

#[test]
fn a_group_is_a_finding_when_somebody_can_help_it() {
    let rows: &[(&str, GroupFigures, &[&str])] = &[
        ("on time", reading(2 * SECOND, 50.0, 50.0), &[]),
        ("late, as its commits are", reading(50 * SECOND, 20.0, 50.0), &[]),
        ("late, and keeps up", reading(HOUR, 48.0, 50.0), &[]),
        ("late, and catches up", reading(HOUR, 500.0, 50.0), &[]),
        ("late, and falls behind", reading(HOUR, 28.0, 50.0), &["S mailer is falling behind"]),
        (
            "nobody knows yet",
            GroupFigures { measured_ms: 2 * SECOND, ..reading(HOUR, 0.0, 50.0) },
            &[],
        ),
        ("commits rarely", reading(5 * MINUTE, 0.0, 50.0), &[]),
        (
            "stands",
            GroupFigures { silent_ms: 9 * MINUTE, ..reading(HOUR, 0.0, 50.0) },
            &["S mailer is stuck"],
        ),
        ("is restarted", stopped(20 * SECOND), &[]),
        (
            "is restarted, and retention is short",
            GroupFigures { losing: Some(loss(9, 5 * MINUTE)), ..stopped(20 * SECOND) },
            &[],
        ),
        ("went today", stopped(HOUR), &["W mailer has stopped reading"]),
        ("went last week", stopped(7 * 24 * HOUR), &[]),
        ("went, with nothing left", GroupFigures { lag_records: 0, ..stopped(HOUR) }, &[]),
        (
            "went, and loses",
            GroupFigures { losing: Some(loss(70_223, 41 * SECOND)), ..stopped(HOUR) },
            &["S mailer is about to miss records"],
        ),
        (
            "went, and loses tomorrow",
            GroupFigures { losing: Some(loss(9, 24 * HOUR)), ..stopped(HOUR) },
            &["W mailer has stopped reading"],
        ),
        (
            "reads, retention is short",
            GroupFigures { losing: Some(loss(9, 15 * MINUTE)), ..reading(SECOND, 50.0, 50.0) },
            &[],
        ),
        (
            "reads too slowly to save them",
            GroupFigures { losing: Some(loss(9, 5 * MINUTE)), ..reading(15 * MINUTE, 28.0, 50.0) },
            &["S mailer is about to miss records"],
        ),
        (
            "reads fast enough",
            GroupFigures { losing: Some(loss(9, 5 * MINUTE)), ..reading(15 * MINUTE, 500.0, 50.0) },
            &[],
        ),
        (
            "has lost",
            GroupFigures { lost: Some(loss(1, 0)), ..reading(HOUR, 28.0, 50.0) },
            &["N mailer has missed 1 record"],
        ),
        (
            "went, and has lost",
            GroupFigures { lost: Some(loss(1_234, 0)), ..stopped(HOUR) },
            &["S mailer has missed 1,234 records"],
        ),
    ];
    for (name, group, expected) in rows {
        assert_eq!(titles(&of_group(group.clone())), *expected, "{name}");
    }
}

#[test]
fn a_finding_tells_the_cause_and_the_command() {
    let found = of_group(reading(6 * MINUTE, 28.0, 52.0));
    let [finding] = &found[..] else { panic!("{found:?}") };
    assert_eq!(
        finding.why,
        "It is 6 min behind. Its topics get 52 records per second, but its 2 members only read 28."
    );
    assert_eq!(
        finding.steps[0].text,
        "Add 2 members; there are 6 partitions to share. To see which is slow:"
    );
    assert_eq!(finding.steps[0].command, "vltava group explain mailer");
    assert_eq!(finding.about, About::Group("mailer".to_owned()));

    let full = GroupFigures { members: 6, ..reading(6 * MINUTE, 28.0, 52.0) };
    assert!(of_group(full)[0].steps[0].text.starts_with("More members will not help"));

    let found =
        of_group(GroupFigures { losing: Some(loss(70_223, 41 * SECOND)), ..stopped(12 * MINUTE) });
    assert_eq!(
        found[0].why,
        "It has had no members for 12 min. At any moment, retention starts to delete 70,223 records of \
         orders that it has not read."
    );
    let commands: Vec<_> = found[0].steps.iter().map(|step| step.command.as_str()).collect();
    assert_eq!(
        commands,
        ["vltava topic alter --config retention.ms=86400000 orders", "vltava group delete mailer",]
    );
}

#[test]
fn a_member_that_comes_and_goes_is_named() {
    let restless = |times| {
        let client_id = "app-2\u{1b}[2J".to_owned();
        let restless =
            Some(Restless { client_id, times, waited_ms: 30 * SECOND, ..Restless::default() });
        of_group(GroupFigures { restless, ..reading(SECOND, 50.0, 50.0) })
    };
    assert_eq!(titles(&restless(3)), [""; 0]);
    let found = restless(16);
    assert_eq!(titles(&found), ["W mailer keeps rebalancing"]);
    assert_eq!(
        found[0].why,
        "app-2\u{fffd}[2J joined or left 16 times in 5 minutes. Each time, all members paused, for 30 s in \
         total."
    );
}

#[test]
fn names_are_quoted_and_commands_find_the_cluster() {
    let group = GroupFigures { name: "x; rm -rf ~".to_owned(), ..reading(HOUR, 28.0, 50.0) };
    let node = NodeFigures { groups: vec![group], ..NodeFigures::default() };
    let commands = Commands { bootstrap: "kafka:9093".into(), admin: "kafka:9645".into() };
    let found = findings(&[node], &[], &commands);
    assert_eq!(
        found[0].steps[0].command,
        "vltava group explain --bootstrap kafka:9093 --admin kafka:9645 'x; rm -rf ~'"
    );
    assert_eq!(
        commands.about("pipeline pause", "-p"),
        "vltava pipeline pause --admin kafka:9645 -- -p"
    );
    assert_eq!(commands.plain("cluster status"), "vltava cluster status --bootstrap kafka:9093");
}

#[test]
fn pipelines_tell_why_they_stop_and_what_they_refuse() {
    let running = PipelineFigures {
        name: "fulfilment".to_owned(),
        state: "running".to_owned(),
        records_per_s: 50.0,
        ..PipelineFigures::default()
    };
    let refusing = PipelineFigures {
        rejects_per_s: 1.7,
        dead_letter_topic: Some("orders.invalid".to_owned()),
        reasons: vec![("card is missing".to_owned(), 67), ("there are no items".to_owned(), 33)],
        ..running.clone()
    };
    let stopped = PipelineFigures {
        state: "stopped".to_owned(),
        stopped: Some("the topic is gone".to_owned()),
        rejects_per_s: 0.05,
        ..running.clone()
    };
    let stuck = PipelineFigures { state: "stuck".to_owned(), ..running.clone() };
    let lacking = PipelineFigures { deleted_unread: 12, lost_after_reading: 1, ..running.clone() };
    let taken = PipelineFigures { group_taken: true, ..running.clone() };
    let of = |pipeline: &PipelineFigures| {
        of_node(NodeFigures { pipelines: vec![pipeline.clone()], ..NodeFigures::default() })
    };
    assert_eq!(titles(&of(&running)), [""; 0]);
    assert_eq!(titles(&of(&stopped)), ["N fulfilment has stopped"]);
    assert_eq!(of(&stopped)[0].why, "The topic is gone.");
    assert_eq!(titles(&of(&stuck)), ["S fulfilment hangs"]);
    assert_eq!(
        titles(&of(&lacking)),
        [
            "W fulfilment has missed 12 records",
            "W fulfilment has read 1 record that later got lost"
        ]
    );
    assert_eq!(titles(&of(&taken)), ["N fulfilment cannot commit its offsets"]);
    let scattered = PipelineFigures { scattered: vec!["addressed".to_owned()], ..running.clone() };
    let found = of(&scattered);
    assert_eq!(titles(&found), ["S fulfilment reads topics that are not co-partitioned"]);
    assert!(found[0].steps[0].text.contains("partitioner=murmur2_random"));
    let found = of(&refusing);
    assert_eq!(titles(&found), ["W fulfilment rejects 102 records per minute"]);
    assert_eq!(
        found[0].why,
        "That is 3.4 % of its input: “card is missing” (67 %), “there are no items” (33 %)."
    );
}

#[test]
fn nodes_disks_and_topics_in_trouble_are_told() {
    let problem = |kind, line: &str| HealthProblem { kind, line: line.to_owned() };
    let disk = |full_in_ms| DiskFigures {
        path: "/data".to_owned(),
        free_bytes: 5_000_000_000,
        total_bytes: 100_000_000_000,
        full_in_ms,
        reliefs: vec![
            Relief { topic: "clicks".into(), bytes: 60_000_000_000, shorter: None },
            Relief {
                topic: "orders".into(),
                bytes: 9_000_000_000,
                shorter: Some((6 * HOUR, 7_000_000_000)),
            },
        ],
    };
    let node = |change: fn(&mut NodeFigures)| {
        let mut node = NodeFigures { node: 1, disk: disk(None), ..NodeFigures::default() };
        change(&mut node);
        node
    };
    assert_eq!(titles(&of_node(node(|_| {}))), [""; 0]);
    let full = NodeFigures { disk: disk(Some(9 * HOUR)), ..node(|_| {}) };
    let found = of_node(full);
    assert_eq!(titles(&found), ["S The disk of node 1 will be full in 9 h"]);
    let steps = found[0].steps.iter().map(|step| (&*step.text, &*step.command));
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [
            (
                "Keep only the last 6 h of orders, to free 7.0 GB:",
                "vltava topic alter --config retention.ms=21600000 orders"
            ),
            (
                "If clicks is no longer needed, delete it to free 60 GB:",
                "vltava topic delete clicks"
            ),
        ]
    );
    let ill = NodeFigures {
        problems: vec![
            problem(ProblemKind::DiskFull, "the disk is full: records are refused"),
            problem(ProblemKind::Other, "something new"),
        ],
        ..node(|_| {})
    };
    let found = of_node(ill);
    assert_eq!(titles(&found), ["N The disk of node 1 is full", "N Node 1 has a problem"]);
    assert_eq!(found[0].why, "The disk is full: records are refused.");

    let key = Some(("CZ".to_owned(), 0.95));
    let uneven =
        UnevenTopic { topic: "clicks".into(), partition: 2, share: 0.71, partitions: 8, key };
    let found = of_node(NodeFigures { uneven: vec![uneven], ..node(|_| {}) });
    assert_eq!(titles(&found), ["W The partitions of clicks are uneven"]);
    assert!(found[0].why.starts_with("Partition 2 of 8 has 71 % of the records."), "{found:?}");
}

#[test]
fn a_node_that_is_down_is_reported_once() {
    let node = |behind: &[(i32, u64)]| NodeFigures {
        behind: behind.iter().copied().collect(),
        ..NodeFigures::default()
    };
    let nodes = [node(&[(3, 7)]), node(&[(3, 5), (2, 1)])];
    let found = findings(&nodes, &[3], &Commands::default());
    assert_eq!(titles(&found), ["S Node 3 is down", "W Node 2 is catching up"]);
    assert_eq!(found[0].why, "12 partitions are under-replicated.");

    let leaderless = |leaderless| NodeFigures { leaderless, ..NodeFigures::default() };
    // A node that has just started does not know all leaders yet.
    let found = findings(&[leaderless(4), leaderless(9)], &[], &Commands::default());
    assert_eq!(titles(&found), ["N 4 partitions have no leader"]);
    assert_eq!(findings(&[leaderless(4), leaderless(0)], &[], &Commands::default()), []);
}

#[test]
fn a_member_that_hangs_is_told_instead_of_its_group() {
    let member = |client_id: &str| HungMember {
        client_id: client_id.to_owned(),
        partitions: 3,
        lag_records: 620,
        silent_ms: 21 * SECOND,
        is_unusual: true,
    };
    let hung = vec![member("billing-b")];
    let slow = GroupFigures { hung, ..reading(HOUR, 28.0, 50.0) };
    let found = of_group(slow.clone());
    assert_eq!(titles(&found), ["S billing-b of mailer hangs"]);
    assert_eq!(
        found[0].why,
        "billing-b has 3 partitions with 620 records to read, and has not committed any progress for 21 s."
    );
    let hung = vec![member("billing-b"), member("billing-a")];
    let found = of_group(GroupFigures { hung, ..slow });
    assert_eq!(titles(&found), ["S billing-b and 1 other member of mailer hang"]);

    let uncommitted = Some(member("billing-b"));
    let found = of_group(GroupFigures { uncommitted, ..reading(0, 0.0, 0.0) });
    assert_eq!(titles(&found), ["S mailer has never committed an offset"]);
    assert_eq!(
        found[0].why,
        "It got 3 partitions 21 s ago, and 620 records arrived since then. billing-b hangs, or it does not \
         commit what it reads."
    );
}

#[test]
fn the_record_at_which_a_client_fails_can_be_seen_and_skipped() {
    let fails_at = Some(Place { topic: "payments".to_owned(), partition: 0, offset: 85 });
    let client_id = "ledger-1".to_owned();
    let restless = Some(Restless { client_id, times: 3, fails_at, ..Restless::default() });
    let found = of_group(GroupFigures { restless, ..reading(SECOND, 0.0, 50.0) });
    assert_eq!(titles(&found), ["S mailer fails again and again at the same record"]);
    let commands: Vec<_> = found[0].steps.iter().map(|step| &*step.command).collect();
    assert_eq!(
        commands,
        [
            "vltava consume --partition 0 --offset 85 --max-messages 1 payments",
            "vltava group reset-offsets --topic payments:0 --to-offset 86 --execute mailer"
        ]
    );
}

#[test]
fn a_producer_that_is_refused_is_told_why() {
    let refused = |code: ErrorCode, ahead_ms| {
        let refused =
            RefusedFigures { topic: "metering".into(), code: code.code(), batches: 239, ahead_ms };
        let client = ClientFigures {
            client_id: "gateway-8".into(),
            address: "10.0.0.8".into(),
            user: "meters".into(),
            refused: Some(refused),
            ..ClientFigures::default()
        };
        let found = clients::refused(&client, &Commands::default()).unwrap();
        assert_eq!(found.title, "Records of gateway-8 are refused");
        (found.why, found.steps[0].command.clone())
    };
    let (why, command) = refused(ErrorCode::InvalidTimestamp, 2 * 86_400_000);
    assert!(why.starts_with("Their timestamps are 2 days ahead. "), "{why}");
    assert!(why.ends_with(" Its last 239 writes to metering failed."), "{why}");
    assert_eq!(command, "timedatectl");
    let (why, command) = refused(ErrorCode::TopicAuthorizationFailed, 0);
    assert!(why.starts_with("The user meters may not write to the topic."), "{why}");
    assert_eq!(command, "vltava acl allow User:meters write --topic metering");
}

#[test]
fn a_producer_with_wrong_times_or_format_is_named() {
    let client = ClientFigures {
        client_id: "gateway-8".into(),
        foreign: Some(ForeignRecords {
            share: 0.4,
            since_ms: 12 * MINUTE,
            example: Place { topic: "payments".into(), partition: 2, offset: 85 },
        }),
        wrong_times: Some(WrongTimes {
            topic: "metering".into(),
            age_ms: 48 * HOUR,
            are_seconds: false,
        }),
        ..ClientFigures::default()
    };
    // It is connected to two nodes.
    let nodes = [1, 2].map(|node| NodeFigures {
        node,
        clients: vec![client.clone()],
        ..NodeFigures::default()
    });
    let found = findings(&nodes, &[], &Commands::default());
    assert_eq!(
        titles(&found),
        [
            "W gateway-8 writes records to payments that are not JSON",
            "W Records of gateway-8 are 2 days old when they come",
        ]
    );
    let why = "40 % of its records there are affected, for 12 min. ";
    assert!(found[0].why.starts_with(why), "{}", found[0].why);
    assert_eq!(
        found[0].steps[0].command,
        "vltava consume --partition 2 --offset 85 --max-messages 1 payments"
    );
}

#[test]
fn a_client_that_does_not_stay_is_named() {
    let titles_of = |connects_per_s, connections| {
        let client_id = "cron".to_owned();
        let client =
            ClientFigures { client_id, connections, connects_per_s, ..ClientFigures::default() };
        titles(&of_node(NodeFigures { clients: vec![client], ..NodeFigures::default() }))
    };
    assert_eq!(titles_of(1.0, 1), ["W cron connects 60 times per minute"]);
    assert_eq!(titles_of(1.0, 60), [""; 0], "they stay");
    assert_eq!(titles_of(0.1, 0), [""; 0]);
}

#[test]
fn two_services_in_one_group_are_named() {
    let services = vec!["billing-1".to_owned(), "shipping-1".to_owned()];
    let group = GroupFigures { name: "orders".into(), services, ..GroupFigures::default() };
    let found = groups::group(&group, &Commands::default());
    assert_eq!(found[0].title, "billing-1 and shipping-1 share the group orders");
}
