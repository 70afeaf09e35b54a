//! One incident must be one alert. While an outage is reported, what follows from it is a remark.
//!
//! **No finding is lowered by one that is muted, or that concerns other topics or nodes.** Where the
//! statistics do not show the connection, both are reported.

use vltava_metadata::image::{AUDIT_TOPIC, SCHEMAS_TOPIC};

use super::{About, Finding, Level, Rule};
use crate::health::METADATA_LINE_START;
use crate::mutes::selects;
use crate::stats::{NodeStats, Outage, PipelineWait, TransactionStats, WaitKind};

const NO_LEADER: [Rule; 2] = [Rule::NodesMissing, Rule::PartitionsLeaderless];

pub(super) fn demote(found: &mut Vec<Finding>, nodes: &[NodeStats]) {
    let Some(outage) = nodes.first().map(|node| &node.observed.outage) else { return };
    let is_muted = |finding: &Finding| outage.mutes.iter().any(|mute| selects(mute, finding));
    if !found.iter().any(|it| NO_LEADER.contains(&it.rule) && !is_muted(it)) {
        return;
    }
    // The title of the outage names the nodes that are down.
    found.retain(|finding| match (finding.rule, &finding.about) {
        (Rule::NodeDown, About::Node(id)) => {
            !outage.nodes.contains(id) && !nodes.iter().all(lacks_metadata_leader)
        }
        _ => true,
    });
    for effect in found.iter_mut().filter(|it| waits_for(outage, it, nodes)) {
        effect.level = Level::Info;
    }
}

fn lacks_metadata_leader(node: &NodeStats) -> bool {
    node.problems.iter().any(|problem| problem.line.starts_with(METADATA_LINE_START))
}

/// Whether a finding is about work that waits only for topics of the outage.
fn waits_for(outage: &Outage, finding: &Finding, nodes: &[NodeStats]) -> bool {
    match (finding.rule, &finding.about) {
        (Rule::AuditLogStalled, _) => outage.topics.contains(AUDIT_TOPIC),
        (Rule::ValidationBlocked, _) => outage.topics.contains(SCHEMAS_TOPIC),
        // All transactions with the same first topic are one alert.
        (Rule::TransactionStuck, About::Topic(topic)) => {
            let is_named =
                |it: &&TransactionStats| it.is_ending && it.topics.first() == Some(topic);
            let mut stuck = nodes.iter().flat_map(|node| &node.transactions).filter(is_named);
            stuck.all(|it| it.topics.iter().any(|topic| outage.topics.contains(topic)))
        }
        (Rule::PipelineWaits, About::Pipeline(name)) => {
            let parts = nodes.iter().flat_map(|node| &node.pipelines).filter(|it| it.name == *name);
            let mut waits = parts.flat_map(|it| &it.waits);
            let is_effect = |wait: &PipelineWait| {
                wait.kind == WaitKind::Partition && outage.topics.contains(&wait.topic)
            };
            waits.clone().any(is_effect) && waits.all(|it| is_effect(it) || !it.is_own_problem())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::mute::Mute;

    use super::super::{Commands, findings};
    use super::*;
    use crate::schemas::DeferredWrites;
    use crate::stats::PipelineStats;

    const EFFECTS: [Rule; 4] = [
        Rule::AuditLogStalled,
        Rule::ValidationBlocked,
        Rule::TransactionStuck,
        Rule::PipelineWaits,
    ];

    /// A node with all of [`EFFECTS`], while these topics have no leader on node 3.
    fn node(leaderless: &[&str]) -> NodeStats {
        let mut node = NodeStats::default();
        node.alerting.lasting_leaderless = 1;
        node.observed.outage.topics = leaderless.iter().map(ToString::to_string).collect();
        node.observed.outage.nodes.insert(3);
        node.audit.stalled_ms = 100_000;
        node.schemas.deferred.push(DeferredWrites { ms: 100_000, ..DeferredWrites::default() });
        let topics = vec!["orders".to_owned(), "bills".to_owned()];
        node.transactions.push(TransactionStats { topics, is_ending: true, ..Default::default() });
        let waits = ["visits", "people"].map(|topic| PipelineWait {
            kind: WaitKind::Partition,
            topic: topic.to_owned(),
            cause: format!("{topic}-0 cannot be read"),
            ms: 100_000,
        });
        node.pipelines.push(PipelineStats { waits: waits.into(), ..PipelineStats::default() });
        node
    }

    fn remarks(node: NodeStats) -> Vec<Rule> {
        let found = findings(&[node], &[], &Commands::default());
        assert!(EFFECTS.iter().all(|rule| found.iter().any(|it| it.rule == *rule)), "{found:?}");
        found.iter().filter(|it| it.level == Level::Info).map(|it| it.rule).collect()
    }

    fn nodes_down(node: NodeStats) -> Vec<About> {
        let found = findings(&[node], &[2, 3], &Commands::default()).into_iter();
        found.filter(|it| it.rule == Rule::NodeDown).map(|it| it.about).collect()
    }

    #[test]
    fn finding_is_a_remark_only_if_its_own_topics_have_no_leader() {
        for (leaderless, expected) in [
            (&["scratch"][..], None),
            (&[AUDIT_TOPIC], Some(Rule::AuditLogStalled)),
            (&[SCHEMAS_TOPIC], Some(Rule::ValidationBlocked)),
            (&["bills"], Some(Rule::TransactionStuck)),
            (&["visits"], None),
            (&["visits", "people"], Some(Rule::PipelineWaits)),
        ] {
            assert_eq!(remarks(node(leaderless)), Vec::from_iter(expected), "{leaderless:?}");
        }
    }

    #[test]
    fn outage_replaces_only_the_findings_of_its_own_nodes() {
        assert_eq!(nodes_down(node(&["scratch"])), [About::Node(2)]);
    }

    #[test]
    fn muted_outage_hides_nothing() {
        let mut node = node(&[AUDIT_TOPIC]);
        let rule = Some(Rule::PartitionsLeaderless.name().to_owned());
        node.observed.outage.mutes.push(Mute { rule, ..Mute::default() });
        assert_eq!(remarks(node.clone()), []);
        assert_eq!(nodes_down(node), [About::Node(2), About::Node(3)]);
    }
}
