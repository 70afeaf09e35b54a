//! The JSON of `vltava group explain`: the report, its sums, and the findings about the group.
//!
//! Kafka's protocol offers only a part of the report. The other fields are then null, since a default value
//! would look like a fact. A field of type `()` below replaces the flattened field of its name with null.

use serde::Serialize;
use vltava_findings::group_report::{GroupReport, MemberReport, OffsetReport};
use vltava_findings::overview::ShownFinding;

use super::facts::Facts;
use crate::{CommandError, output};

#[derive(Serialize)]
struct Explanation<'a> {
    #[serde(flatten)]
    report: &'a GroupReport,
    facts: &'a Facts,
    findings: Option<&'a [ShownFinding]>,
    /// `admin` or `protocol`.
    source: &'static str,
    #[serde(flatten)]
    without_history: Option<WithoutHistory<'a>>,
}

#[derive(Serialize)]
struct WithoutHistory<'a> {
    rebalances: (),
    leader: (),
    undecided_records: (),
    missed_records: (),
    generation: Option<i32>,
    coordinator: Coordinator,
    members: Vec<Member<'a>>,
    offsets: Vec<CommittedOffset<'a>>,
}

#[derive(Serialize)]
struct Coordinator {
    node: i32,
    partition: (),
}

#[derive(Serialize)]
struct Member<'a> {
    #[serde(flatten)]
    known: &'a MemberReport,
    session_timeout_ms: (),
    rebalance_timeout_ms: (),
}

#[derive(Serialize)]
struct CommittedOffset<'a> {
    #[serde(flatten)]
    known: &'a OffsetReport,
    committed_at_ms: (),
}

impl<'a> Explanation<'a> {
    fn of(report: &'a GroupReport, facts: &'a Facts, findings: Option<&'a [ShownFinding]>) -> Self {
        let has_history = findings.is_some();
        let member = |known| Member { known, session_timeout_ms: (), rebalance_timeout_ms: () };
        let offset = |known| CommittedOffset { known, committed_at_ms: () };
        let without_history = (!has_history).then(|| WithoutHistory {
            rebalances: (),
            leader: (),
            undecided_records: (),
            missed_records: (),
            // Only groups of the newer protocol report their epoch, which is never 0.
            generation: Some(report.generation).filter(|generation| *generation != 0),
            coordinator: Coordinator { node: report.coordinator.node, partition: () },
            members: report.members.iter().map(member).collect(),
            offsets: report.offsets.iter().map(offset).collect(),
        });
        let source = if has_history { "admin" } else { "protocol" };
        Self { report, facts, findings, source, without_history }
    }
}

/// `findings` are `None` if the report is not from the admin listener.
pub(super) fn print(
    report: &GroupReport,
    facts: &Facts,
    findings: Option<&[ShownFinding]>,
) -> Result<(), CommandError> {
    output::json(&Explanation::of(report, facts, findings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_that_the_protocol_lacks_are_null() {
        let report = GroupReport {
            members: vec![MemberReport::default()],
            offsets: vec![OffsetReport::default()],
            ..GroupReport::default()
        };
        for has_history in [false, true] {
            let facts = Facts::of(&report, has_history);
            let json =
                output::to_json(&Explanation::of(&report, &facts, has_history.then_some(&[][..])));
            for path in [
                "/rebalances",
                "/undecided_records",
                "/generation",
                "/coordinator/partition",
                "/members/0/session_timeout_ms",
                "/members/0/rebalance_timeout_ms",
                "/offsets/0/committed_at_ms",
                "/findings",
                "/facts/members/0/waited_for",
                "/facts/members/0/disturbed",
            ] {
                assert_eq!(json.pointer(path).expect(path).is_null(), !has_history, "{path}");
            }
            assert_eq!(json["members"][0]["client_id"], "");
        }
    }
}
