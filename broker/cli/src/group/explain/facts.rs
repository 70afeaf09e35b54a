//! Sums and sentences from a report. They judge nothing: what is a problem is decided by `vltava-findings`.

use serde::Serialize;
use vltava_client::group::share::SHARE;
use vltava_findings::group_report::{
    BacklogReport, GroupReport, HeldReport, RebalanceReport, SharedReport,
};
use vltava_findings::rules::Commands;
use vltava_findings::text::{duration, plural};

/// The lag of one member, and its part in rebalances.
#[derive(Serialize)]
pub(super) struct MemberLag {
    pub member_id: String,
    pub partitions: usize,
    /// Records that it has not read yet.
    pub lag_records: i64,
    /// The age of the oldest of them, if known.
    pub lag_ms: Option<i64>,
    /// In how many of the rebalances it was the last to rejoin; none without a history.
    #[serde(rename = "waited_for")]
    pub rebalances_delayed: Option<usize>,
    /// How many of the rebalances it caused; none without a history.
    #[serde(rename = "disturbed")]
    pub rebalances_caused: Option<usize>,
}

/// What the report on a group adds up to.
#[derive(Serialize)]
pub(super) struct Facts {
    /// All members, the one with the greatest lag first.
    pub members: Vec<MemberLag>,
    /// Partitions with committed offsets that are not assigned to any member.
    pub unread: usize,
}

impl Facts {
    pub(super) fn of(report: &GroupReport, has_history: bool) -> Self {
        let mut members: Vec<MemberLag> = report
            .members
            .iter()
            .map(|member| {
                let id = &member.member_id;
                let own =
                    || report.offsets.iter().filter(|offset| offset.member_id.as_ref() == Some(id));
                let is_its = |named: Option<&String>| named == Some(id);
                MemberLag {
                    member_id: id.clone(),
                    partitions: member.assignment.iter().map(|one| one.partitions.len()).sum(),
                    lag_records: own().filter_map(|offset| offset.lag_records).sum(),
                    lag_ms: own().filter_map(|offset| offset.lag_ms).max(),
                    rebalances_delayed: has_history
                        .then(|| count(report, |one| is_its(one.slowest_member.as_ref()))),
                    rebalances_caused: has_history
                        .then(|| count(report, |one| one.member_id == *id)),
                }
            })
            .collect();
        members.sort_unstable_by_key(|member| {
            (std::cmp::Reverse((member.lag_ms, member.lag_records)), member.member_id.clone())
        });
        let unread = report.offsets.iter().filter(|offset| offset.member_id.is_none()).count();
        Self { members, unread }
    }

    /// The facts as text, one per line.
    pub(super) fn sentences(&self, report: &GroupReport, commands: &Commands) -> Vec<String> {
        let mut sentences = Vec::new();
        if let Some(streams) = report.streams.get() {
            if let Some(reason) = &streams.not_ready {
                sentences.push(format!("the streams group cannot assign tasks: {reason}"));
            }
            if let Some(member) = &streams.shutdown_by {
                sentences.push(format!("member {member} has asked all instances to shut down"));
            }
        }
        let unknown = report.offsets.iter().filter(|offset| offset.lag_records.is_none()).count()
            + report.shared.iter().filter(|shared| shared.is_lag_unknown).count();
        let assignments = report.members.iter().flat_map(|member| &member.assignment);
        let assigned: usize = assignments.map(|topic| topic.partitions.len()).sum();
        let committed = report.offsets.iter().filter(|offset| offset.member_id.is_some()).count();
        let uncommitted =
            if report.shared.is_empty() { assigned.saturating_sub(committed) } else { 0 };
        if report.lag_records > 0 {
            let time = if report.lag_ms > 0 {
                format!(", and the oldest unread one is {} old", duration(report.lag_ms))
            } else {
                String::new()
            };
            sentences.push(format!(
                "the group is {} behind{time}",
                plural(report.lag_records, "record")
            ));
        } else if report.offsets.is_empty() && report.shared.is_empty() {
            sentences.push("the group has not committed any offsets yet".to_owned());
        } else if unknown == 0
            && report.missed_records == 0
            && report.shared.iter().all(|shared| shared.deleted == 0)
        {
            let place = if uncommitted > 0 { " where it has committed offsets" } else { "" };
            sentences.push(format!("the group has read all records{place}"));
        }
        if uncommitted > 0 && !report.offsets.is_empty() {
            sentences
                .push(format!("assigned partitions without a committed offset: {uncommitted}"));
        }
        if unknown > 0 {
            sentences.push(format!("the lag of {} is unknown", plural(unknown, "partition")));
        }
        if report.missed_records > 0 {
            let records = plural(report.missed_records, "record");
            sentences
                .push(format!("the group has missed {records}: deleted before it committed them"));
        }
        if report.undecided_records > 0 {
            sentences.push(format!(
                "with read_committed, an open transaction blocks {}: vltava txn list",
                plural(report.undecided_records, "record")
            ));
        }
        sentences.extend(report.shared.iter().flat_map(|it| why_waiting(it, commands)));
        if report.members.is_empty() && report.lag_records > 0 {
            sentences.push("the group has no members".to_owned());
        } else if self.unread > 0 && !report.members.is_empty() {
            sentences
                .push(format!("partitions that are not assigned to any member: {}", self.unread));
        }
        // Nothing waits for the rebalance of a share group, or of a streams group without tasks.
        if is_rebalancing(report) && report.protocol_type != SHARE && report.state != "NotReady" {
            let effect = if ["Assigning", "Reconciling"].contains(&report.state.as_str()) {
                "partitions that do not move are read meanwhile"
            } else {
                "no member reads until every member has rejoined or timed out"
            };
            sentences.push(format!("a rebalance is in progress{}: {effect}", awaited(report)));
        }
        sentences
    }
}

/// Why records of a share group are not delivered yet, or never will be.
fn why_waiting(shared: &SharedReport, commands: &Commands) -> impl Iterator<Item = String> {
    let SharedReport { topic, partition, delayed, .. } = shared;
    let full = "too many records are open, so no new ones are delivered";
    let behind = shared.longest_backlog.map(|BacklogReport { offset, records }| {
        let consume = format!("consume --partition {partition} --offset {offset} --max 1");
        let records = plural(records, "record");
        let command = commands.about(&consume, topic);
        format!("offset {offset} blocks {records} with the same key: {command}")
    });
    let delayed = shared.next_due_in_ms.map(|ms| {
        format!("{} delayed; the next one is due in {}", plural(*delayed, "record"), duration(ms))
    });
    let held = shared.first_held.as_ref().map(|HeldReport { offset, member_id, locked_ms }| {
        format!(
            "offset {offset} is held by {member_id}, whose lock expires in {}",
            duration(*locked_ms)
        )
    });
    let lost =
        |records, what| (records > 0).then(|| format!("{} {what}", plural(records, "record")));
    let deleted = lost(shared.deleted, "lost: deleted by retention or DeleteRecords while waiting");
    let dropped = lost(shared.dropped, "dropped after being set aside; a redrive is not possible");
    let full = shared.is_full.then(|| full.to_owned());
    let reasons = [deleted, dropped, full, behind, held, delayed].into_iter().flatten();
    reasons.map(move |reason| format!("{topic}-{partition}: {reason}"))
}

fn is_rebalancing(report: &GroupReport) -> bool {
    report.rebalancing_ms.is_some()
        || ["PreparingRebalance", "CompletingRebalance"].contains(&report.state.as_str())
}

/// How long a rebalance has lasted, and which members it waits for, as far as known.
fn awaited(report: &GroupReport) -> String {
    let since = report.rebalancing_ms.map(|ms| format!(" for {}", duration(ms)));
    let mut missing = report.members.iter().filter(|member| member.is_awaited);
    let who = missing.next().map(|first| match missing.count() {
        0 => format!(", waiting for {}", first.member_id),
        others => format!(", waiting for {} and {others} more", first.member_id),
    });
    [since, who].into_iter().flatten().collect()
}

fn count(report: &GroupReport, is_it: impl Fn(&RebalanceReport) -> bool) -> usize {
    report.rebalances.iter().filter(|rebalance| is_it(rebalance)).count()
}

#[cfg(test)]
mod tests {
    use vltava_findings::group_report::{MemberReport, OffsetReport, StreamsReport, TopicReport};
    use vltava_protocol::format::Since;
    use vltava_protocol::version::ClusterVersion;

    use super::*;

    fn member(id: &str, partitions: &[i32]) -> MemberReport {
        let topic = TopicReport { topic: "t".to_owned(), partitions: partitions.to_vec() };
        MemberReport {
            member_id: id.to_owned(),
            assignment: vec![topic],
            ..MemberReport::default()
        }
    }

    fn offset(member: Option<&str>, lag_records: i64, lag_ms: Option<i64>) -> OffsetReport {
        OffsetReport {
            member_id: member.map(str::to_owned),
            lag_records: Some(lag_records),
            lag_ms,
            ..OffsetReport::default()
        }
    }

    fn rebalance(by: &str, waited_for: &str) -> RebalanceReport {
        RebalanceReport {
            member_id: by.to_owned(),
            slowest_member: Some(waited_for.to_owned()),
            ..RebalanceReport::default()
        }
    }

    #[test]
    fn members_are_sorted_by_lag_with_their_part_in_rebalances() {
        let report = GroupReport {
            members: vec![
                MemberReport { is_awaited: true, ..member("a", &[0, 1]) },
                MemberReport { is_awaited: true, ..member("b", &[2]) },
            ],
            rebalancing_ms: Some(20_000),
            offsets: vec![
                offset(Some("a"), 10, Some(50)),
                offset(Some("a"), 0, Some(0)),
                offset(Some("b"), 30, Some(9_000)),
                offset(None, 60, None),
            ],
            rebalances: vec![rebalance("gone", "b"), rebalance("a", "b"), rebalance("a", "a")],
            lag_records: 100,
            lag_ms: 9_000,
            ..GroupReport::default()
        };
        let facts = Facts::of(&report, true);
        let shown: Vec<_> = facts
            .members
            .iter()
            .map(|one| {
                (
                    one.member_id.as_str(),
                    one.partitions,
                    one.rebalances_delayed,
                    one.rebalances_caused,
                )
            })
            .collect();
        assert_eq!(shown, [("b", 1, Some(2), Some(0)), ("a", 2, Some(1), Some(2))]);
        let expected = [
            "the group is 100 records behind, and the oldest unread one is 9 s old",
            "partitions that are not assigned to any member: 1",
            "a rebalance is in progress for 20 s, waiting for a and 1 more: no member reads \
             until every member has rejoined or timed out",
        ];
        assert_eq!(facts.sentences(&report, &Commands::default()), expected);
    }

    #[test]
    fn group_has_read_all_records_only_without_losses_and_unknown_lags() {
        let report = GroupReport {
            members: vec![member("a", &[0])],
            offsets: vec![offset(Some("a"), 0, Some(0))],
            rebalances: vec![RebalanceReport { generation: Some(1), ..rebalance("a", "a") }],
            ..GroupReport::default()
        };
        let facts = Facts::of(&report, true);
        assert_eq!(
            facts.sentences(&report, &Commands::default()),
            ["the group has read all records"]
        );

        let grown = GroupReport { members: vec![member("a", &[0, 1])], ..report.clone() };
        let expected = [
            "the group has read all records where it has committed offsets",
            "assigned partitions without a committed offset: 1",
        ];
        assert_eq!(facts.sentences(&grown, &Commands::default()), expected);

        let missed = GroupReport { missed_records: 5, ..report.clone() };
        let expected = "the group has missed 5 records: deleted before it committed them";
        assert_eq!(facts.sentences(&missed, &Commands::default()), [expected]);
        let shared = vec![SharedReport { is_lag_unknown: true, ..SharedReport::default() }];
        let queue = GroupReport { shared, offsets: Vec::new(), ..report.clone() };
        assert_eq!(
            facts.sentences(&queue, &Commands::default()),
            ["the lag of 1 partition is unknown"]
        );
        let offsets = vec![OffsetReport { lag_records: None, ..offset(Some("a"), 0, None) }];
        let unknown = GroupReport { offsets, ..report };
        assert_eq!(
            facts.sentences(&unknown, &Commands::default()),
            ["the lag of 1 partition is unknown"]
        );
    }

    #[test]
    fn command_for_a_blocking_record_has_the_bootstrap_address() {
        let longest_backlog = Some(BacklogReport { offset: 7, records: 2 });
        let shared =
            SharedReport { topic: "jobs".into(), longest_backlog, ..SharedReport::default() };
        let commands = Commands { bootstrap: "kafka:9093".to_owned(), admin: String::new() };
        let text: String = why_waiting(&shared, &commands).collect();
        assert!(text.ends_with("--offset 7 --max 1 --bootstrap kafka:9093 jobs"), "{text}");
    }

    #[test]
    fn streams_group_without_tasks_has_its_status_instead_of_a_rebalance() {
        let streams = StreamsReport {
            not_ready: Some("Source topics t are missing.".to_owned()),
            shutdown_by: Some("a".to_owned()),
            processes: Vec::new(),
        };
        let report = GroupReport {
            state: "NotReady".to_owned(),
            rebalancing_ms: Some(1),
            streams: Since::new(ClusterVersion::V6, streams),
            ..GroupReport::default()
        };
        let expected = [
            "the streams group cannot assign tasks: Source topics t are missing.",
            "member a has asked all instances to shut down",
            "the group has not committed any offsets yet",
        ];
        assert_eq!(Facts::of(&report, true).sentences(&report, &Commands::default()), expected);
    }
}
