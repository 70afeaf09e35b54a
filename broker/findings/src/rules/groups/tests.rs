//! What the rules make of a diagnosis and of losses. The tracker's oracle checks when a diagnosis is made.

use vltava_protocol::format::Since;
use vltava_protocol::version::ClusterVersion;

use super::*;
use crate::stats::{Diagnosis, FailingKey, GrowingBacklog, NotReady};

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

fn reading(lag_ms: i64, diagnosis: Diagnosis) -> GroupStats {
    let name = "mailer".to_owned();
    let idle_ms = 2 * SECOND;
    GroupStats { name, members: 2, lag_ms, idle_ms, diagnosis, ..GroupStats::default() }
}

fn stopped(idle_ms: i64) -> GroupStats {
    GroupStats { members: 0, idle_ms, ..reading(idle_ms, Diagnosis::default()) }
}

fn slow() -> Diagnosis {
    let backlog = GrowingBacklog {
        records: 1_440,
        measured_ms: MINUTE,
        done_per_s: 2.5,
        written_per_s: 52.0,
    };
    Diagnosis { backlog: Some(backlog), is_catching_up: Some(false), ..Diagnosis::default() }
}

fn position() -> RecordPosition {
    RecordPosition { topic: "orders".to_owned(), partition: 1, offset: 45 }
}

fn stalled(cause: StallCause) -> Diagnosis {
    let stall = Stall {
        cause,
        partitions: 1,
        records: 100,
        waited_ms: 40 * SECOND,
        positions: vec![position()],
        client_id: "app\u{1b}".to_owned(),
        members: 3,
    };
    Diagnosis { stall: Some(stall), ..slow() }
}

fn loss(records: i64, in_ms: i64) -> Option<RecordLoss> {
    let is_kept = in_ms > HOUR;
    let retention_ms = Some(if is_kept { 2 * in_ms } else { 20 * MINUTE });
    let topic = "orders".to_owned();
    let loss = RecordLoss { topic, records, in_ms, retention_ms, ..RecordLoss::default() };
    (records > 0).then_some(loss)
}

fn found(stats: &GroupStats) -> Vec<Finding> {
    group(stats, &Commands::default())
}

#[test]
fn losses_are_reported_only_if_the_group_does_not_catch_up() {
    use Level::{Critical, Info, Warning};
    use Rule::{GroupBehind, GroupStuck, RecordsAtRisk, RecordsMissed};
    type Row<'a> = (&'a str, GroupStats, &'a [(Level, Rule)]);
    let at_risk = |stats| GroupStats { at_risk: loss(9, 5 * MINUTE), ..stats };
    let missed = |stats| GroupStats { missed: loss(7, 0), ..stats };
    let catching_up = Diagnosis { is_catching_up: Some(true), ..Diagnosis::default() };
    let visitor = GroupStats { name: "console-consumer-7".to_owned(), ..stopped(HOUR) };
    let stuck = reading(15 * MINUTE, stalled(StallCause::Members));
    let rows: [Row<'_>; 13] = [
        ("job between its runs", at_risk(stopped(2 * MINUTE)), &[]),
        ("stopped", at_risk(stopped(15 * MINUTE)), &[(Warning, RecordsAtRisk)]),
        ("loss tomorrow", GroupStats { at_risk: loss(9, 24 * HOUR), ..stopped(30 * HOUR) }, &[]),
        ("console consumer", at_risk(visitor.clone()), &[(Info, RecordsAtRisk)]),
        ("console consumer, later", missed(visitor), &[(Info, RecordsMissed)]),
        ("starts at the oldest", at_risk(reading(19 * MINUTE, Diagnosis::default())), &[]),
        ("catches up", at_risk(reading(15 * MINUTE, catching_up)), &[]),
        ("too slow", at_risk(reading(15 * MINUTE, slow())), &[(Warning, RecordsAtRisk)]),
        ("stuck", at_risk(stuck), &[(Warning, RecordsAtRisk), (Warning, GroupStuck)]),
        ("misses", missed(at_risk(reading(HOUR, slow()))), &[(Critical, RecordsMissed)]),
        (
            "has missed earlier",
            GroupStats { missed_ago_ms: HOUR, ..missed(reading(HOUR, slow())) },
            &[(Critical, RecordsMissed), (Warning, GroupBehind)],
        ),
        ("job that has missed", missed(stopped(2 * MINUTE)), &[(Critical, RecordsMissed)]),
        ("long stopped", missed(stopped(2 * HOUR)), &[(Warning, RecordsMissed)]),
    ];
    for (name, stats, expected) in rows {
        let found: Vec<_> = found(&stats).iter().map(|it| (it.level, it.rule)).collect();
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn findings_state_what_was_measured_and_skip_no_record() {
    let only = |stats: GroupStats| {
        let [finding] = &found(&stats)[..] else { panic!("{:?}", found(&stats)) };
        let commands: Vec<_> = finding.steps.iter().map(|step| step.command.as_str()).collect();
        format!("{}. {} {}", finding.title, finding.cause, commands.join("; "))
    };
    assert_eq!(
        only(reading(0, slow())),
        "Group `mailer` is falling behind. The group has 1,440 records to read. Over 1 min, it \
         processed 2.5 per second, while 52 were written. vltava group explain mailer"
    );
    assert_eq!(
        only(reading(0, stalled(StallCause::Restarts))),
        "Group `mailer` restarts and does not get past offset 45 of `orders-1`. The group has not \
         advanced for 40 s in 1 partition with 100 records to read. Meanwhile 3 members joined and \
         left again, the last of them `app\u{fffd}`; the group is at offset 45 of `orders-1`. If a \
         record is the cause, it may be any that is read before the next commit. vltava group \
         explain mailer; vltava consume --partition 1 --offset 45 --max-messages 100 \
         --format '%o %k %v' orders"
    );
    let position = Some(position());
    let key = FailingKey { position, deliveries: 4, waiting_records: 12, failing_ms: MINUTE };
    assert_eq!(
        only(reading(0, Diagnosis { failing_key: Some(key), ..slow() })),
        "Group `mailer` has a key that keeps failing. Records of the key have been failing for 1 min. Now \
         offset 45 of `orders-1`, which was delivered 4 times, blocks 12 records with the same key. vltava \
         consume --partition 1 --offset 45 --max-messages 1 orders; vltava group explain mailer"
    );
    assert_eq!(
        only(GroupStats { at_risk: loss(70_223, 41 * SECOND), ..stopped(12 * MINUTE) }),
        "Group `mailer` is about to miss records. It has had no members for 12 min. At any moment, retention \
         starts to delete 70,223 records of `orders` that it has not read. vltava topic alter --config \
         retention.ms=86400000 orders"
    );
}

#[test]
fn loss_in_a_topic_that_no_member_reads_says_so_and_hides_no_backlog() {
    let missed = loss(7, 0).map(|it| RecordLoss { kind: LossKind::Unassigned, ..it });
    let found = found(&GroupStats { missed, ..reading(HOUR, slow()) });
    let rules: Vec<_> = found.iter().map(|it| (it.level, it.rule)).collect();
    assert_eq!(rules, [(Level::Warning, Rule::RecordsMissed), (Level::Warning, Rule::GroupBehind)]);
    assert_eq!(found[0].title, "Group `mailer` no longer reads `orders`");
    assert_eq!(found[0].steps[0].command, "vltava group describe mailer");
}

#[test]
fn loss_of_single_offsets_is_a_remark_and_hides_no_backlog() {
    let missed = loss(3, 0).map(|it| RecordLoss { kind: LossKind::SingleOffsets, ..it });
    let found = found(&GroupStats { missed, ..reading(HOUR, slow()) });
    let rules: Vec<_> = found.iter().map(|it| (it.level, it.rule)).collect();
    assert_eq!(rules, [(Level::Info, Rule::RecordsMissed), (Level::Warning, Rule::GroupBehind)]);
}

#[test]
fn loss_in_a_topic_of_limited_size_is_not_blamed_on_its_retention_time() {
    let missed = loss(7, 0).map(|it| RecordLoss { is_size_limited: true, ..it });
    assert_eq!(
        found(&GroupStats { missed, ..stopped(MINUTE) })[0].steps[0].command,
        "vltava topic explain orders"
    );
}

#[test]
fn commands_quote_names_and_include_addresses() {
    let stats = GroupStats { name: "x; rm -rf ~".to_owned(), ..reading(HOUR, slow()) };
    let commands = Commands { bootstrap: "kafka:9093".into(), admin: "kafka:9645".into() };
    assert_eq!(
        group(&stats, &commands)[0].steps[0].command,
        "vltava group explain --bootstrap kafka:9093 --admin kafka:9645 'x; rm -rf ~'"
    );
    assert_eq!(
        commands.about("pipeline pause", "-p"),
        "vltava pipeline pause --admin kafka:9645 -- -p"
    );
    assert_eq!(commands.plain("cluster status"), "vltava cluster status --bootstrap kafka:9093");
}

#[test]
fn what_may_be_intended_is_only_a_remark() {
    let diagnosis = Diagnosis {
        waited_ms: Some(2 * MINUTE),
        uncommitted_ms: Some(MINUTE),
        rejoins: Some(("app".to_owned(), 40)),
        ..Diagnosis::default()
    };
    let services = vec!["billing-1".to_owned(), "shipping-1".to_owned()];
    let found = found(&GroupStats { services, set_aside: 1, ..reading(0, diagnosis) });
    assert_eq!(found.iter().map(|it| it.level).collect::<Vec<_>>(), [Level::Info; 5]);
}

#[test]
fn missing_group_is_undecided_only_while_a_shard_has_no_coordinator() {
    let node = |shards: &[i32]| NodeStats {
        group_shards: shards.to_vec(),
        group_shards_total: 3,
        ..NodeStats::default()
    };
    let is_undecided = |nodes: &[NodeStats]| is_group_undecided(nodes, Rule::GroupStuck, "mailer");
    assert!(is_undecided(&[]));
    assert!(is_undecided(&[node(&[0, 1]), node(&[1])]));
    assert!(!is_undecided(&[node(&[0, 1]), node(&[2])]));
}

#[test]
fn risk_that_has_become_a_loss_is_not_resolved() {
    let is_undecided = |stats| {
        let nodes = [NodeStats { groups: vec![stats], ..NodeStats::default() }];
        is_group_undecided(&nodes, Rule::RecordsAtRisk, "mailer")
    };
    let late =
        |lag_ms| GroupStats { at_risk: loss(9, MINUTE), ..reading(lag_ms, Diagnosis::default()) };
    assert!(is_undecided(GroupStats { missed: loss(1, 0), ..stopped(HOUR) }));
    assert!(is_undecided(late(9 * MINUTE)));
    assert!(!is_undecided(late(MINUTE)));
}

#[test]
fn streams_group_that_is_not_ready_is_undecided_and_then_reported() {
    let waiting = |waited_ms| {
        let detail = Some("Source topics orders are missing.".to_owned());
        let reason = NotReady { detail, waited_ms, ..NotReady::default() };
        let not_ready = Since::new(ClusterVersion::V6, reason);
        reading(0, Diagnosis { not_ready, ..Diagnosis::default() })
    };
    assert_eq!(found(&waiting(29 * SECOND)), []);
    let nodes = [NodeStats { groups: vec![waiting(29 * SECOND)], ..NodeStats::default() }];
    assert!(is_group_undecided(&nodes, Rule::StreamsGroupNotReady, "mailer"));
    let finding = &found(&waiting(30 * SECOND))[0];
    assert_eq!(finding.title, "Streams group `mailer` lacks source topics");
    assert!(finding.cause.ends_with("30 s. Source topics orders are missing."), "{finding:?}");
}
