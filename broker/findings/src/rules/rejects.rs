//! Findings about the records that a pipeline rejects, and about those that are too late. Each is about
//! the sum of all nodes.

use vltava_protocol::format::STATE_LIMIT_REASON;

use super::{About, Commands, Finding, Level, Rule, Step, step};
use crate::stats::{PipelineNode, PipelineStats};
use crate::text::{name, plural, printable};

pub(super) fn pipeline(pipeline: &PipelineStats, commands: &Commands) -> Vec<Finding> {
    let late = pipeline.nodes.iter().filter_map(|node| late(pipeline, node, commands));
    late.chain(rejects(pipeline, commands)).collect()
}

fn per_minute(per_s: f64) -> Option<i64> {
    Some((per_s * 60.0).round() as i64).filter(|count| *count > 0)
}

fn percent(part: f64, whole: f64) -> f64 {
    100.0 * part / whole.max(part)
}

fn consume(text: &str, topic: &str, commands: &Commands) -> Step {
    step(text, commands.about("consume --from-beginning --format '%h %v'", topic))
}

fn rejects(pipeline: &PipelineStats, commands: &Commands) -> Option<Finding> {
    // A record at which it has stopped is counted, too, but was not set aside.
    let per_minute = per_minute(pipeline.rejects_per_s).filter(|_| pipeline.stopped.is_none())?;
    let share = percent(pipeline.rejects_per_s, pipeline.records_per_s);
    let total: u64 = pipeline.reasons.iter().map(|(_, times)| times).sum();
    let reason = |(reason, times): &(String, u64)| {
        format!("“{}” ({} %)", printable(reason), (100 * times + total / 2) / total.max(1))
    };
    let reasons: Vec<_> = pipeline.reasons.iter().take(2).map(reason).collect();
    let because =
        if reasons.is_empty() { String::new() } else { format!(": {}", reasons.join(", ")) };
    let describe = |text| step(text, commands.about("pipeline describe", &pipeline.name));
    // These records are valid, and all later ones will fail too.
    let is_full = pipeline.reasons.iter().any(|(reason, _)| reason.starts_with(STATE_LIMIT_REASON));
    let step = match &pipeline.dead_letter_topic {
        Some(topic) if is_full => consume(
            "Raise the limit of its state (`state_limit` in SQL), or keep less state. To see them:",
            topic,
            commands,
        ),
        Some(topic) => {
            consume("Fix their producer. To see them, with the reasons:", topic, commands)
        }
        None if pipeline.keeps_rejects => describe(
            "They are kept in a topic that you may not see. To see where they are rejected:",
        ),
        None => describe("They are not kept. To see where they are rejected:"),
    };
    let title = format!(
        "Pipeline {} rejects {} per minute",
        name(&pipeline.name),
        plural(per_minute, "record")
    );
    // A sink keeps the previous rows. For SQL, the finding about failing rows reports that.
    let is_stale = pipeline.statement.is_absent()
        && pipeline.nodes.iter().any(|it| it.is_sink() && it.rejects_per_s > 0.0);
    Some(Finding {
        level: if is_full || is_stale { Level::Warning } else { Level::Info },
        rule: Rule::PipelineRejects,
        title,
        cause: format!("That is {share:.1} % of its input{because}."),
        steps: vec![step],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

fn late(pipeline: &PipelineStats, node: &PipelineNode, commands: &Commands) -> Option<Finding> {
    let records = plural(per_minute(node.late_per_s)?, "late record");
    let is_outlet =
        |it: &&PipelineNode| it.is_late_outlet() && it.input.as_ref() == Some(&node.name);
    let describe = |text| step(text, commands.about("pipeline describe", &pipeline.name));
    let (kept, step) = match pipeline.nodes.iter().find(is_outlet).map(|it| it.topic.as_ref()) {
        Some(Some(topic)) => (
            format!("They are kept in the topic {}", name(topic)),
            consume("Allow more delay, or send records in order. To see them:", topic, commands),
        ),
        Some(None) => (
            "They are kept in a topic that you may not see".to_owned(),
            describe("Allow more delay, or send records in order. To see their number:"),
        ),
        None => (
            "They are not kept".to_owned(),
            describe("Allow more delay, or keep them with `late_to`. To see their number:"),
        ),
    };
    Some(Finding {
        level: Level::Info,
        rule: Rule::PipelineRecordsLate,
        title: format!("Pipeline {} gets {records} per minute", name(&pipeline.name)),
        cause: format!(
            "{:.1} % of the records that reach {} arrive too late, and are missing from the \
             results. {kept}.",
            percent(node.late_per_s, node.records_per_s),
            name(&node.name)
        ),
        steps: vec![step],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::*;
    use crate::stats::{NodeStats, RecordPosition};

    /// The findings of two nodes, each with half of the records.
    fn of_two_nodes(pipeline: &PipelineStats) -> Vec<Finding> {
        let pipeline = PipelineStats { name: "flights".to_owned(), ..pipeline.clone() };
        let node =
            |node| NodeStats { node, pipelines: vec![pipeline.clone()], ..NodeStats::default() };
        findings(&[node(1), node(2)], &[], &Commands::default())
    }

    #[test]
    fn late_records_are_reported_with_their_share_and_their_topic() {
        let window = PipelineNode {
            name: "daily".to_owned(),
            records_per_s: 10.0,
            late_per_s: 10.0,
            ..PipelineNode::default()
        };
        let outlet = |topic: Option<&str>| PipelineNode {
            operator: "late".to_owned(),
            input: Some("daily".to_owned()),
            topic: topic.map(str::to_owned),
            ..PipelineNode::default()
        };
        for (outlet, kept, command) in [
            (
                Some(outlet(Some("flights.late"))),
                "kept in the topic `flights.late`.",
                " flights.late",
            ),
            (Some(outlet(None)), "kept in a topic that you may not see.", "describe flights"),
            (None, "not kept.", "describe flights"),
        ] {
            let nodes = [window.clone()].into_iter().chain(outlet).collect();
            let found = of_two_nodes(&PipelineStats { nodes, ..PipelineStats::default() });
            let [late] = &found[..] else { panic!("{found:?}") };
            assert_eq!(late.title, "Pipeline `flights` gets 1,200 late records per minute");
            assert!(
                late.cause.starts_with("100.0 % of the records that reach `daily` "),
                "{late:?}"
            );
            assert!(
                late.cause.ends_with(kept) && late.steps[0].command.ends_with(command),
                "{late:?}"
            );
        }
        let nodes = vec![PipelineNode { late_per_s: 0.0, ..window }];
        assert_eq!(of_two_nodes(&PipelineStats { nodes, ..PipelineStats::default() }), []);
    }

    #[test]
    fn records_that_fail_at_the_state_limit_are_a_warning() {
        for (reason, level) in [("not JSON", Level::Info), (STATE_LIMIT_REASON, Level::Warning)] {
            let reasons = vec![(reason.to_owned(), 1)];
            let found =
                of_two_nodes(&PipelineStats { rejects_per_s: 1.0, reasons, ..Default::default() });
            assert_eq!(found[0].level, level);
        }
    }

    #[test]
    fn records_that_a_sink_rejects_are_a_warning() {
        for (operator, level) in [("map", Level::Info), ("sink", Level::Warning)] {
            let operator = operator.to_owned();
            let nodes = vec![PipelineNode { operator, rejects_per_s: 1.0, ..Default::default() }];
            let found =
                of_two_nodes(&PipelineStats { rejects_per_s: 1.0, nodes, ..Default::default() });
            assert_eq!(found[0].level, level);
        }
    }

    #[test]
    fn record_that_stops_a_task_can_be_seen() {
        let fails_at = Some(RecordPosition { topic: "levels".to_owned(), partition: 2, offset: 3 });
        let stopped = Some("it failed".to_owned());
        let found = of_two_nodes(&PipelineStats { stopped, fails_at, ..Default::default() });
        let commands: Vec<_> = found[0].steps.iter().map(|it| it.command.as_str()).collect();
        let expected = [
            "vltava consume --partition 2 --offset 3 --max-messages 1 levels",
            "vltava pipeline resume flights",
        ];
        assert_eq!(commands, expected);
    }

    #[test]
    fn long_reasons_are_complete_and_only_a_helpful_resume_is_offered() {
        let reason = format!("X{} `vltava pipeline reset flights`", "x".repeat(300));
        let reasons = vec![(reason.clone(), 1)];
        let found =
            of_two_nodes(&PipelineStats { rejects_per_s: 1.0, reasons, ..Default::default() });
        assert!(found.len() == 1 && found[0].cause.contains(&reason), "{found:?}");
        for (needs_decision, command) in [(false, "resume"), (true, "describe")] {
            let stopped = Some(reason.clone());
            let found =
                of_two_nodes(&PipelineStats { stopped, needs_decision, ..Default::default() });
            assert_eq!(found[0].cause, format!("{reason}."));
            let commands: Vec<_> = found[0].steps.iter().map(|it| it.command.clone()).collect();
            assert_eq!(commands, [format!("vltava pipeline {command} flights")]);
        }
    }
}
