//! Pipelines whose tasks have not stopped, but are blocked or throttled.

use super::{About, Commands, Finding, Level, OUTAGE_MS, Rule, step};
use crate::stats::{NodeStats, PipelineState, PipelineStats, PipelineWait, WaitKind};
use crate::text::{duration, name, plain_list, printable};

/// Causes that a finding names.
const CAUSES_MAX: usize = 3;

/// What the tasks of a pipeline on all nodes have long been waiting for. A restore alone needs no operator,
/// and workers have their own rules.
pub(super) fn waiting(pipeline: &PipelineStats, commands: &Commands) -> Option<Finding> {
    let waits = &pipeline.waits;
    let problems =
        waits.iter().filter(|it| !matches!(it.kind, WaitKind::Restore | WaitKind::Worker));
    let longest = duration(problems.map(|wait| wait.ms).max()?);
    let cause = |wait: &PipelineWait| printable(&wait.cause);
    let mut causes = waits.iter().take(CAUSES_MAX).map(cause).collect::<Vec<_>>().join("; ");
    if waits.len() > CAUSES_MAX {
        causes.push_str("; and more");
    }
    let has = |kind| waits.iter().any(|wait| wait.kind == kind);
    // Tasks wait for each other, so these explain such waits. They have their own rules, or need none.
    let is_explained =
        [WaitKind::Transaction, WaitKind::Worker, WaitKind::Restore].into_iter().any(has)
            || matches!(pipeline.state, PipelineState::Stopped | PipelineState::Stuck);
    let is_outage =
        |wait: &PipelineWait| wait.ms >= OUTAGE_MS && (wait.is_own_problem() || !is_explained);
    let mut steps = Vec::new();
    if has(WaitKind::Partition) {
        let text = "To see which nodes are down, unreachable or out of disk space:";
        steps.push(step(text, commands.plain("cluster explain")));
    }
    if has(WaitKind::Transaction) {
        let text = "Pipelines read only committed records. To see the open transactions:";
        steps.push(step(text, commands.plain("txn list --open")));
    }
    steps.push(step(
        "To see what each task waits for:",
        commands.about("pipeline describe", &pipeline.name),
    ));
    Some(Finding {
        level: if waits.iter().any(is_outage) { Level::Warning } else { Level::Info },
        rule: Rule::PipelineWaits,
        title: format!("Pipeline {} is waiting", name(&pipeline.name)),
        cause: format!("Its tasks have waited for up to {longest}: {causes}."),
        steps,
        about: About::Pipeline(pipeline.name.clone()),
    })
}

/// Tasks whose partitions are led by nodes that do not run the pipeline.
pub(super) fn unattended(
    pipeline: &PipelineStats,
    nodes: &[NodeStats],
    commands: &Commands,
) -> Option<Finding> {
    let lacks_it = |node: &&NodeStats| {
        // A node that has just started has no rates yet, and may be about to start it.
        node.measured_ms > 0
            && pipeline.other_leaders.contains(&node.node)
            && node.pipelines.iter().all(|other| other.name != pipeline.name)
    };
    let ids: Vec<_> = nodes.iter().filter(lacks_it).map(|node| node.node.to_string()).collect();
    (!ids.is_empty()).then(|| Finding {
        level: Level::Warning,
        rule: Rule::PipelineNotOnLeader,
        title: format!("Pipeline {} has tasks that no node runs", name(&pipeline.name)),
        cause: format!(
            "A task runs on the leader of its partition, and the pipeline is missing on {} {}.",
            if ids.len() == 1 { "node" } else { "nodes" },
            plain_list(&ids)
        ),
        steps: vec![step(
            "Start the pipeline on all nodes, or move these partitions to nodes that run it. To see which:",
            commands.about("pipeline describe", &pipeline.name),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::findings;

    fn node(node: i32, pipelines: Vec<PipelineStats>) -> NodeStats {
        NodeStats { node, measured_ms: 5000, pipelines, ..NodeStats::default() }
    }

    fn of_pipelines(nodes: &[NodeStats]) -> Vec<Finding> {
        let found = findings(nodes, &[], &Commands::default()).into_iter();
        found.filter(|finding| matches!(finding.about, About::Pipeline(_))).collect()
    }

    #[test]
    fn waits_on_all_nodes_are_one_finding_with_the_cause_first() {
        let waiting = |kind, cause: &str, ms| {
            let wait = PipelineWait { kind, topic: "in".to_owned(), cause: cause.to_owned(), ms };
            vec![PipelineStats { name: "shop".to_owned(), waits: vec![wait], ..Default::default() }]
        };
        let open = "a transaction is open in in-1";
        let nodes = [
            node(
                1,
                waiting(WaitKind::Other, "the task that reads in-1 holds back event time", 11_000),
            ),
            node(2, waiting(WaitKind::Transaction, open, 12_000)),
            node(3, waiting(WaitKind::Transaction, open, 20_000)),
        ];
        let [finding] = &of_pipelines(&nodes)[..] else { panic!("{:?}", of_pipelines(&nodes)) };
        assert_eq!(
            finding.cause,
            "Its tasks have waited for up to 20 s: a transaction is open in in-1; the task that reads in-1 \
             holds back event time."
        );
        assert_eq!(finding.steps[0].command, "vltava txn list --open");
        assert_eq!(of_pipelines(&[node(1, waiting(WaitKind::Restore, "restoring", 20_000))]), []);
    }

    #[test]
    fn wait_needs_a_person_only_if_it_is_long_and_has_no_other_explanation() {
        for (kinds, ms, level) in [
            (&[WaitKind::Partition][..], OUTAGE_MS - 1, Level::Info),
            (&[WaitKind::Partition, WaitKind::Transaction], OUTAGE_MS, Level::Warning),
            (&[WaitKind::Other], OUTAGE_MS, Level::Warning),
            (&[WaitKind::Transaction, WaitKind::Other], OUTAGE_MS, Level::Info),
            (&[WaitKind::Worker, WaitKind::Other], OUTAGE_MS, Level::Info),
        ] {
            let cause = || format!("the task that reads in-1{}", PipelineWait::FOR_TASK_END);
            let wait = |kind: &WaitKind| PipelineWait {
                kind: *kind,
                cause: cause(),
                ms,
                ..Default::default()
            };
            let waits = kinds.iter().map(wait).collect();
            let pipeline = PipelineStats { waits, ..PipelineStats::default() };
            assert_eq!(waiting(&pipeline, &Commands::default()).unwrap().level, level, "{kinds:?}");
        }
    }

    #[test]
    fn open_transaction_does_not_explain_a_failing_sink() {
        let waits = [
            (WaitKind::Transaction, "a transaction is open in in-0"),
            (WaitKind::Other, "out-1 cannot be written to its sink"),
        ];
        let wait = |(kind, cause): (WaitKind, &str)| PipelineWait {
            kind,
            cause: cause.to_owned(),
            ms: OUTAGE_MS,
            ..Default::default()
        };
        let pipeline = PipelineStats { waits: waits.map(wait).into(), ..PipelineStats::default() };
        assert_eq!(waiting(&pipeline, &Commands::default()).unwrap().level, Level::Warning);
    }

    #[test]
    fn leader_without_the_pipeline_is_reported() {
        let shop = |other_leaders| {
            vec![PipelineStats { name: "shop".to_owned(), other_leaders, ..Default::default() }]
        };
        let found = of_pipelines(&[node(1, shop(vec![2])), node(2, Vec::new())]);
        assert_eq!(found.iter().map(|it| it.rule).collect::<Vec<_>>(), [Rule::PipelineNotOnLeader]);
        let nodes = [node(1, shop(vec![2])), node(2, shop(vec![1])), node(3, Vec::new())];
        assert_eq!(of_pipelines(&nodes), []);
    }
}
