//! Findings about the part of a pipeline on one node: it has stopped, or its results are incomplete.

use super::groups::{is_missing, is_near};
use super::{About, Commands, Finding, Level, Rule, Step, step};
use crate::action::Action;
use crate::stats::{NodeStats, PipelineState, PipelineStats, RecordPosition};
use crate::text::{list, name, plural, printable, sentence};

pub(super) fn pipeline(
    pipeline: &PipelineStats,
    node: &NodeStats,
    commands: &Commands,
) -> Vec<Finding> {
    let shown = name(&pipeline.name);
    let about = About::Pipeline(pipeline.name.clone());
    let mut found = Vec::new();
    if let Some(stopped) = &pipeline.stopped {
        found.push(Finding {
            level: Level::Critical,
            rule: Rule::PipelineStopped,
            title: format!("Pipeline {shown} has stopped"),
            cause: sentence(&printable(stopped)) + &readers(pipeline, node).unwrap_or_default(),
            steps: steps_after_stop(pipeline, commands),
            about: about.clone(),
        });
    } else if pipeline.state == PipelineState::Stuck {
        found.push(Finding {
            level: Level::Warning,
            rule: Rule::PipelineHangs,
            title: format!("Pipeline {shown} hangs"),
            cause: "A task has been processing the same records for more than 10 s.".to_owned(),
            steps: vec![step(
                "To see which partition is affected:",
                commands.about("pipeline describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found.extend(missing(pipeline, commands));
    if pipeline.group_taken {
        found.push(Finding {
            level: Level::Critical,
            rule: Rule::PipelineOffsetsBlocked,
            title: format!("Pipeline {shown} cannot commit its offsets"),
            cause: "Consumers are members of the group with its name. After a restart, it would continue at \
                  their offsets."
                .to_owned(),
            steps: vec![step(
                "Give these consumers another group.id:",
                commands.about("group describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found.extend(out_of_order(pipeline, commands));
    if !pipeline.scattered.is_empty() {
        found.push(Finding {
            level: Level::Warning,
            rule: Rule::PipelineNotCopartitioned,
            title: format!("Pipeline {shown} reads topics that are not co-partitioned"),
            cause: format!(
                "Records with equal keys reach {} from different partitions, so its results are incomplete. \
                 Usual reasons are producers with different partitioners, as Java and librdkafka have by \
                 default, and partitions that were added after keys were written.",
                list(&pipeline.scattered)
            ),
            steps: vec![step(
                "Set partitioner=murmur2_random in clients based on librdkafka (Python, Go, .NET, kcat), or \
                 add `repartition` to the stream (in SQL, the option repartition = true). Load a table into \
                 a new topic. To see where:",
                commands.about("pipeline describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found
}

/// The sentence that names the pipelines which read the results of a stopped one, also through others.
fn readers(stopped: &PipelineStats, node: &NodeStats) -> Option<String> {
    let mut others: Vec<_> = node.pipelines.iter().filter(|it| it.name != stopped.name).collect();
    let (mut writers, mut names) = (vec![stopped], Vec::new());
    while let Some(writer) = writers.pop() {
        let reads_it =
            |it: &mut &PipelineStats| it.reads.iter().any(|it| writer.writes.contains(it));
        for reader in others.extract_if(.., reads_it) {
            names.push(&reader.name);
            writers.push(reader);
        }
    }
    (!names.is_empty()).then(|| format!(" So the results of {} are out of date too.", list(&names)))
}

/// Records that were deleted before a pipeline read them, or lost after it did.
fn missing(pipeline: &PipelineStats, commands: &Commands) -> impl Iterator<Item = Finding> {
    let shown = name(&pipeline.name);
    let records = |count: u64| plural(i64::try_from(count).unwrap_or(i64::MAX), "record");
    let unread = pipeline.deleted_unread;
    let lost = pipeline.lost_after_reading;
    let see_partitions = "To see which partitions are affected:";
    let unread = (unread > 0).then(|| {
        (
            format!("Pipeline {shown} has missed up to {}", records(unread)),
            "Input was deleted before the pipeline read it, so its outputs may be incomplete. If compaction \
             removed tombstones, its groups, rankings and joins still contain the deleted rows.",
            "If a SQL pipeline writes a table, and its inputs still have all rows, as compacted topics do, \
             run its statement again as `CREATE OR REPLACE PIPELINE … REBUILD`, or as `CREATE OR REPLACE \
             MATERIALIZED VIEW` if it is a view. To see the statement and the affected partitions:",
        )
    });
    let lost = (lost > 0).then(|| {
        (
            format!("Pipeline {shown} has read {} that the log lost later", records(lost)),
            "A source topic lost its newest records in a power failure or a recovery. The outputs that were \
             made from them remain.",
            see_partitions,
        )
    });
    let recreated = (pipeline.recreated > 0).then(|| {
        (
            format!("Pipeline {shown} reads a topic that was deleted and created again"),
            "The unread records of the old topic are lost. Those that the pipeline had read stay \
             in its state until a reset, including the rows of a table that the new topic does not \
             have.",
            see_partitions,
        )
    });
    let about = About::Pipeline(pipeline.name.clone());
    let command = commands.about("pipeline describe", &pipeline.name);
    let all = [(Level::Warning, unread), (Level::Info, lost), (Level::Warning, recreated)];
    let all = all.into_iter().filter_map(|(level, found)| Some((level, found?)));
    all.map(move |(level, (title, cause, advice))| Finding {
        level,
        rule: Rule::RecordsMissed,
        title,
        cause: cause.to_owned(),
        steps: vec![step(advice, command.clone())],
        about: about.clone(),
    })
}

/// Input that retention deletes while a pipeline is paused or has stopped. Its tasks only notice that once
/// they read again, so this uses its committed offsets.
pub(super) fn unread_input(
    pipeline: &PipelineStats,
    nodes: &[NodeStats],
    commands: &Commands,
) -> Vec<Finding> {
    let state = match pipeline.state {
        PipelineState::Paused => "is paused",
        PipelineState::Stopped => "has stopped",
        _ => return Vec::new(),
    };
    let mut groups = nodes.iter().flat_map(|node| &node.groups);
    let Some(group) = groups.find(|group| group.name == pipeline.name) else { return Vec::new() };
    let finding = |rule, what: &str, topic: &str, deletes: String| Finding {
        level: Level::Warning,
        rule,
        title: format!("Pipeline {} {what}", name(&pipeline.name)),
        cause: format!("It {state}, and {deletes} of {} that it has not read.", name(topic)),
        steps: vec![step(
            "Resume the pipeline, or keep the topic longer. To see what retention deletes next:",
            commands.about("topic explain", topic),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    };
    let missed = group.missed.as_ref().filter(|_| is_missing(group)).map(|loss| {
        let records = plural(loss.records, "record");
        finding(
            Rule::RecordsMissed,
            &format!("has missed {records}"),
            &loss.topic,
            format!("has lost {records}"),
        )
    });
    let at_risk = group.at_risk.as_ref().filter(|loss| is_near(group, loss, 4)).map(|loss| {
        let deletes = format!("retention soon deletes {}", plural(loss.records, "record"));
        finding(Rule::RecordsAtRisk, "is about to miss records", &loss.topic, deletes)
    });
    missed.into_iter().chain(at_risk).collect()
}

fn out_of_order(pipeline: &PipelineStats, commands: &Commands) -> Option<Finding> {
    let shown = name(&pipeline.name);
    let records = plural(pipeline.out_of_order, "record");
    (pipeline.out_of_order > 0).then(|| Finding {
        level: Level::Info,
        rule: Rule::PipelineOutOfOrder,
        title: format!("Pipeline {shown} has processed at least {records} out of order"),
        cause: "The records arrived after newer records of the same key, so a pattern may have \
            missed matches."
            .to_owned(),
        steps: vec![step(
            "Add `timed` to the stream, with a disorder that covers the delay. To see where:",
            commands.about("pipeline describe", &pipeline.name),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

/// What to do about a pipeline that has stopped.
pub fn restart_step(pipeline: &PipelineStats, commands: &Commands) -> Step {
    if pipeline.cannot_start {
        let text = "The pipeline resumes automatically once the cause is fixed. To see its \
            statement and its owner:";
        return step(text, commands.about("pipeline describe", &pipeline.name));
    }
    if pipeline.needs_decision {
        let text = "Resuming does not help. The command in the reason discards state, so first see which \
                    tasks have stopped:";
        return step(text, commands.about("pipeline describe", &pipeline.name));
    }
    let text = "Fix the cause, and resume the pipeline where it stopped:";
    step(text, commands.about("pipeline resume", &pipeline.name))
        .with_action(Action::ResumePipeline { pipeline: pipeline.name.clone() })
}

/// What to do about a pipeline that has stopped, perhaps at a record.
fn steps_after_stop(pipeline: &PipelineStats, commands: &Commands) -> Vec<Step> {
    let restart = restart_step(pipeline, commands);
    let Some(RecordPosition { topic, partition, offset }) = &pipeline.fails_at else {
        return vec![restart];
    };
    let consume = format!("consume --partition {partition} --offset {offset} --max-messages 1");
    vec![step("To see the record:", commands.about(&consume, topic)), restart]
}

#[cfg(test)]
mod tests {
    use super::super::tests::{of_node, titles};
    use super::*;
    use crate::stats::{GroupKind, GroupStats, RecordLoss};

    #[test]
    fn input_that_retention_deletes_is_reported_while_a_pipeline_does_not_read() {
        let of = |state, missed: bool| {
            let name = "copy".to_owned();
            let topic = "orders".to_owned();
            let loss = RecordLoss {
                topic,
                records: 9,
                retention_ms: Some(60_000),
                ..RecordLoss::default()
            };
            let group = GroupStats {
                name: name.clone(),
                kind: GroupKind::Pipeline,
                lag_ms: 50_000,
                missed: missed.then(|| loss.clone()),
                at_risk: Some(loss),
                ..GroupStats::default()
            };
            let pipelines = vec![PipelineStats { name, state, ..PipelineStats::default() }];
            titles(&of_node(NodeStats { pipelines, groups: vec![group], ..NodeStats::default() }))
        };
        let at_risk = "W Pipeline `copy` is about to miss records";
        assert_eq!(of(PipelineState::Running, true), [""; 0]);
        assert_eq!(of(PipelineState::Paused, false), [at_risk]);
        assert_eq!(
            of(PipelineState::Paused, true),
            ["W Pipeline `copy` has missed 9 records", at_risk]
        );
    }

    #[test]
    fn pipeline_problems_are_reported_with_their_cause() {
        let running = PipelineStats {
            name: "fulfilment".to_owned(),
            state: PipelineState::Running,
            records_per_s: 50.0,
            ..PipelineStats::default()
        };
        let rejecting = PipelineStats {
            rejects_per_s: 1.7,
            dead_letter_topic: Some("orders.invalid".to_owned()),
            reasons: vec![
                ("card is missing".to_owned(), 67),
                ("there are no items".to_owned(), 33),
            ],
            ..running.clone()
        };
        let stopped = PipelineStats {
            state: PipelineState::Stopped,
            stopped: Some("the topic is gone".to_owned()),
            rejects_per_s: 0.05,
            ..running.clone()
        };
        let stuck = PipelineStats { state: PipelineState::Stuck, ..running.clone() };
        let lacking =
            PipelineStats { deleted_unread: 12, lost_after_reading: 1, ..running.clone() };
        let taken = PipelineStats { group_taken: true, ..running.clone() };
        let of = |pipeline: &PipelineStats| {
            of_node(NodeStats { pipelines: vec![pipeline.clone()], ..NodeStats::default() })
        };
        assert_eq!(titles(&of(&running)), [""; 0]);
        assert_eq!(titles(&of(&stopped)), ["C Pipeline `fulfilment` has stopped"]);
        assert_eq!(of(&stopped)[0].cause, "The topic is gone.");
        assert_eq!(titles(&of(&stuck)), ["W Pipeline `fulfilment` hangs"]);
        assert_eq!(
            titles(&of(&lacking)),
            [
                "W Pipeline `fulfilment` has missed up to 12 records",
                "I Pipeline `fulfilment` has read 1 record that the log lost later"
            ]
        );
        assert!(of(&lacking)[0].steps[0].text.contains("REBUILD"));
        let found = of(&PipelineStats { recreated: 2, ..running.clone() });
        assert_eq!(
            titles(&found),
            ["W Pipeline `fulfilment` reads a topic that was deleted and created again"]
        );
        assert_eq!(titles(&of(&taken)), ["C Pipeline `fulfilment` cannot commit its offsets"]);
        let found = of(&PipelineStats { out_of_order: 3, ..running.clone() });
        assert_eq!(
            titles(&found),
            ["I Pipeline `fulfilment` has processed at least 3 records out of order"]
        );
        let scattered =
            PipelineStats { scattered: vec!["addressed".to_owned()], ..running.clone() };
        let found = of(&scattered);
        assert_eq!(
            titles(&found),
            ["W Pipeline `fulfilment` reads topics that are not co-partitioned"]
        );
        assert!(found[0].steps[0].text.contains("partitioner=murmur2_random"));
        let found = of(&rejecting);
        assert_eq!(titles(&found), ["I Pipeline `fulfilment` rejects 102 records per minute"]);
        assert_eq!(
            found[0].cause,
            "That is 3.4 % of its input: “card is missing” (67 %), “there are no items” (33 %)."
        );
    }
}
