//! A case for each rule, and one for the closest case that is not a finding.

use vltava_protocol::error_code::ErrorCode;

use super::*;
use crate::stats::{
    ClientStats, DiskStats, NonJsonRecords, RecordPosition, RefusedWrites, SpaceSaving,
    WrongTimestamps,
};

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// Titles, with a letter for the level.
fn titles(found: &[Finding]) -> Vec<String> {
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

fn of_node(node: NodeStats) -> Vec<Finding> {
    findings(&[node], &[], &Commands::default())
}

#[test]
fn long_transaction_reports_blocked_topics() {
    let open = TransactionStats {
        transactional_id: "billing-1".to_owned(),
        producer_id: 4_000,
        open_ms: 4 * MINUTE,
        left_ms: 11 * MINUTE,
        topics: vec!["orders".to_owned(), "bills".to_owned()],
        is_ending: false,
    };
    let found = |transaction: &TransactionStats| {
        let transactions = vec![transaction.clone()];
        of_node(NodeStats { transactions, ..NodeStats::default() })
    };
    let undecided = found(&open);
    assert_eq!(titles(&undecided), ["I billing-1 has kept a transaction open for 4 min"]);
    assert_eq!(
        undecided[0].cause,
        "Consumers of orders and bills that read only committed records wait for it. If producer \
         4000 does not end it, it is aborted in 11 min."
    );
    assert_eq!(undecided[0].steps[0].command, "vltava txn describe billing-1");
    let ending = found(&TransactionStats { is_ending: true, ..open });
    assert_eq!(titles(&ending), ["C The transaction of billing-1 cannot end"]);
}

#[test]
fn pipeline_problems_are_reported_with_their_cause() {
    let running = PipelineStats {
        name: "fulfilment".to_owned(),
        state: PipelineState::Running,
        records_per_s: 50.0,
        ..PipelineStats::default()
    };
    let refusing = PipelineStats {
        rejects_per_s: 1.7,
        dead_letter_topic: Some("orders.invalid".to_owned()),
        reasons: vec![("card is missing".to_owned(), 67), ("there are no items".to_owned(), 33)],
        ..running.clone()
    };
    let stopped = PipelineStats {
        state: PipelineState::Stopped,
        stopped: Some("the topic is gone".to_owned()),
        rejects_per_s: 0.05,
        ..running.clone()
    };
    let stuck = PipelineStats { state: PipelineState::Stuck, ..running.clone() };
    let lacking = PipelineStats { deleted_unread: 12, lost_after_reading: 1, ..running.clone() };
    let taken = PipelineStats { group_taken: true, ..running.clone() };
    let of = |pipeline: &PipelineStats| {
        of_node(NodeStats { pipelines: vec![pipeline.clone()], ..NodeStats::default() })
    };
    assert_eq!(titles(&of(&running)), [""; 0]);
    assert_eq!(titles(&of(&stopped)), ["C fulfilment has stopped"]);
    assert_eq!(of(&stopped)[0].cause, "The topic is gone.");
    assert_eq!(titles(&of(&stuck)), ["W fulfilment hangs"]);
    assert_eq!(
        titles(&of(&lacking)),
        [
            "I fulfilment has missed 12 records",
            "I fulfilment has read 1 record that the log lost later"
        ]
    );
    let found = of(&PipelineStats { recreated: 2, ..running.clone() });
    assert_eq!(titles(&found), ["W fulfilment reads a topic that was deleted and created again"]);
    assert_eq!(titles(&of(&taken)), ["C fulfilment cannot commit its offsets"]);
    let found = of(&PipelineStats { out_of_order: 3, ..running.clone() });
    assert_eq!(titles(&found), ["I fulfilment has processed at least 3 records out of order"]);
    let scattered = PipelineStats { scattered: vec!["addressed".to_owned()], ..running.clone() };
    let found = of(&scattered);
    assert_eq!(titles(&found), ["W fulfilment reads topics that are not co-partitioned"]);
    assert!(found[0].steps[0].text.contains("partitioner=murmur2_random"));
    let found = of(&refusing);
    assert_eq!(titles(&found), ["I fulfilment rejects 102 records per minute"]);
    assert_eq!(
        found[0].cause,
        "That is 3.4 % of its input: “card is missing” (67 %), “there are no items” (33 %)."
    );
}

#[test]
fn full_disks_health_problems_and_uneven_topics_are_reported() {
    let problem = |kind, line: &str| HealthProblem { kind, line: line.to_owned() };
    let disk = |full_in_ms| DiskStats {
        path: "/data".to_owned(),
        free_bytes: 5_000_000_000,
        total_bytes: 100_000_000_000,
        topic_bytes: 69_000_000_000,
        used_per_s: 150_000.0,
        topics_per_s: 150_000.0,
        full_in_ms,
        savings: vec![
            SpaceSaving { topic: "clicks".into(), bytes: 60_000_000_000, shorter_retention: None },
            SpaceSaving {
                topic: "orders".into(),
                bytes: 9_000_000_000,
                shorter_retention: Some((6 * HOUR, 7_000_000_000)),
            },
        ],
    };
    let node = |change: fn(&mut NodeStats)| {
        let mut node = NodeStats { node: 1, disk: disk(None), ..NodeStats::default() };
        change(&mut node);
        node
    };
    assert_eq!(titles(&of_node(node(|_| {}))), [""; 0]);
    let full = NodeStats { disk: disk(Some(9 * HOUR)), ..node(|_| {}) };
    let found = of_node(full);
    assert_eq!(titles(&found), ["W The disk of node 1 will be full in 9 h"]);
    let steps = found[0].steps.iter().map(|step| (&*step.text, &*step.command));
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [
            (
                "Enlarge the file system, or move other files off it. To see what takes its space:",
                r#"du -xh -d 3 "$(stat -c %m /data)" | sort -h | tail"#
            ),
            (
                "clicks takes 60 GB. To see what it keeps, and who has not read that:",
                "vltava topic explain clicks"
            ),
            (
                "orders takes 9.0 GB, of which 7.0 GB are older than 6 h. To see what it keeps, and who has \
                 not read that:",
                "vltava topic explain orders"
            ),
        ]
    );
    let unhealthy = NodeStats {
        problems: vec![
            problem(ProblemKind::DiskFull, "the disk is full: records are refused"),
            problem(ProblemKind::DiskFailed, "1 partition accepts no records"),
            problem(ProblemKind::Other, "something new"),
        ],
        ..node(|_| {})
    };
    let found = of_node(unhealthy);
    assert_eq!(titles(&found), ["C The disk of node 1 is full", "C Node 1 has a problem"]);
    assert_eq!(
        found[0].cause,
        "No records are accepted until space is freed. Topics take 69 GB of its 100 GB."
    );

    let key = Some(("CZ".to_owned(), 0.95));
    let uneven =
        UnevenTopic { topic: "clicks".into(), partition: 2, share: 0.71, partitions: 8, key };
    let found = of_node(NodeStats { uneven: vec![uneven], ..node(|_| {}) });
    assert_eq!(titles(&found), ["I The partitions of clicks are uneven"]);
    assert!(found[0].cause.starts_with("Partition 2 of 8 has 71 % of the records."), "{found:?}");
}

#[test]
fn disk_that_other_programs_fill_blames_no_topic() {
    let disk = DiskStats {
        free_bytes: 73_000_000_000,
        total_bytes: 250_000_000_000,
        used_per_s: 5_000_000.0,
        topics_per_s: 3_000.0,
        full_in_ms: Some(4 * HOUR),
        savings: vec![SpaceSaving {
            topic: "orders".into(),
            bytes: 1_300_000,
            shorter_retention: None,
        }],
        ..DiskStats::default()
    };
    let found = of_node(NodeStats { disk, ..NodeStats::default() });
    assert_eq!(
        found[0].cause,
        "73 GB of 250 GB are free. Something else fills it: its use grows by 5.0 MB/s, but topics only by \
         3.0 kB/s."
    );
    assert_eq!(found[0].steps.len(), 1, "{found:?}");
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

#[test]
fn refused_producer_is_reported_with_the_reason() {
    let refused = |code: ErrorCode, ahead_ms| {
        let (user, topic) = ("meters".into(), "metering".into());
        let (code, reason) = (code.code(), Some("the value is\nnot Avro".to_owned()));
        let refused = RefusedWrites { user, topic, code, reason, batches: 239, ahead_ms };
        let client = ClientStats {
            client_id: "gateway-8".into(),
            address: "10.0.0.8".into(),
            refused: Some(refused),
            ..ClientStats::default()
        };
        let found = clients::refused(&client, &Commands::default()).unwrap();
        assert_eq!(found.title, "Records of gateway-8 are refused");
        (found.cause, found.steps[0].command.clone())
    };
    let (cause, command) = refused(ErrorCode::InvalidTimestamp, 2 * 86_400_000);
    assert!(cause.starts_with("Their timestamps are 2 days ahead. "), "{cause}");
    assert!(
        cause.ends_with(" Its last 239 writes to metering as the user meters failed."),
        "{cause}"
    );
    assert_eq!(command, "timedatectl");
    let (cause, _) = refused(ErrorCode::InvalidRecord, 0);
    assert!(cause.contains("“the value is\u{fffd}not Avro”. Its last"), "{cause}");
}

#[test]
fn denied_write_is_not_urgent_and_names_the_user_instead_of_the_client() {
    let (user, topic) = ("nobody".into(), "orders".into());
    let client = ClientStats {
        client_id: "billing".into(),
        user: "billing".into(),
        denied: Some(RefusedWrites { user, topic, ..RefusedWrites::default() }),
        ..ClientStats::default()
    };
    let found = clients::client(&client, &Commands::default());
    assert_eq!(titles(&found), ["I The user nobody may not write to orders"]);
    assert_eq!(found[0].steps[0].command, "vltava acl explain User:nobody write --topic orders");
    assert!(!format!("{found:?}").contains("billing"), "{found:?}");
}

#[test]
fn producer_with_wrong_timestamps_or_format_is_reported() {
    let client = ClientStats {
        client_id: "gateway-8".into(),
        non_json: Some(NonJsonRecords {
            share: 0.4,
            since_ms: 12 * MINUTE,
            example: RecordPosition { topic: "payments".into(), partition: 2, offset: 85 },
        }),
        wrong_timestamps: Some(WrongTimestamps {
            topic: "metering".into(),
            age_ms: 48 * HOUR,
            are_seconds: false,
        }),
        ..ClientStats::default()
    };
    // It is connected to two nodes.
    let nodes = [1, 2].map(|node| NodeStats {
        node,
        clients: vec![client.clone()],
        ..NodeStats::default()
    });
    let found = findings(&nodes, &[], &Commands::default());
    assert_eq!(
        titles(&found),
        [
            "I gateway-8 writes records to payments that are not JSON",
            "I Records of gateway-8 are 2 days old when they arrive",
        ]
    );
    let cause = "40 % of its records there are affected, for 12 min. ";
    assert!(found[0].cause.starts_with(cause), "{}", found[0].cause);
    assert_eq!(
        found[0].steps[0].command,
        "vltava consume --partition 2 --offset 85 --max-messages 1 payments"
    );
}

#[test]
fn client_that_reconnects_repeatedly_is_reported() {
    let titles_of = |connects_per_s, connections| {
        let client_id = "cron".to_owned();
        let client =
            ClientStats { client_id, connections, connects_per_s, ..ClientStats::default() };
        titles(&of_node(NodeStats { clients: vec![client], ..NodeStats::default() }))
    };
    assert_eq!(titles_of(1.0, 1), ["I cron connects 60 times per minute"]);
    assert_eq!(titles_of(1.0, 60), [""; 0], "they stay connected");
    assert_eq!(titles_of(0.1, 0), [""; 0]);
}
