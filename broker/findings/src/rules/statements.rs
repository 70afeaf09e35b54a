//! SQL pipelines that run, but whose results are incomplete or probably not what was meant.

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{JoinStats, PipelineStats, StatementStats};
use crate::text::{name, plural};

/// With fewer rows on each side, a join without a match is only a remark.
const JOINED_ROWS_MIN: u64 = 100;

struct Problem {
    level: Level,
    rule: Rule,
    /// The predicate of a sentence about the pipeline.
    title: String,
    cause: String,
    advice: &'static str,
}

pub(super) fn pipeline(pipeline: &PipelineStats, commands: &Commands) -> Vec<Finding> {
    let finding = |Problem { level, rule, title, cause, advice }| Finding {
        level,
        rule,
        title: format!("Pipeline {} {title}", name(&pipeline.name)),
        cause,
        steps: vec![step(
            format!("{advice} To see the statement:"),
            commands.about("pipeline describe", &pipeline.name),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    };
    pipeline.statement.get().into_iter().flat_map(problems).map(finding).collect()
}

/// The same problems as texts, for the status of a pipeline.
pub fn statement_warnings(stats: &StatementStats) -> Vec<String> {
    problems(stats).map(|it| format!("It {}. {} {}", it.title, it.cause, it.advice)).collect()
}

fn problems(stats: &StatementStats) -> impl Iterator<Item = Problem> {
    let changed = stats.has_changed_table.then(|| Problem {
        level: Level::Warning,
        rule: Rule::PipelineTableChanged,
        title: "writes a table whose topic was deleted or has got more partitions".to_owned(),
        cause: "It writes only changes, so older rows are missing or in the wrong partitions.".to_owned(),
        advice: "If its inputs still have all rows, run it as `CREATE OR REPLACE PIPELINE … REBUILD`.",
    });
    let frozen = stats.frozen_input.get().map(|topic| Problem {
        level: Level::Warning,
        rule: Rule::PipelineTableChanged,
        title: "reads a table whose pipeline was dropped".to_owned(),
        cause: format!("No pipeline updates {} any more.", name(topic)),
        advice: "Create a pipeline that writes that table. If it needs none, run this statement again with \
                 `CREATE OR REPLACE`.",
    });
    let failing = (stats.failing_rows > 0).then(|| Problem {
        level: Level::Warning,
        rule: Rule::PipelineRejects,
        title: format!("has {}", plural(stats.failing_rows, "failing row")),
        cause: "The result lacks them until they are corrected or deleted. A record of a stream can be \
                neither: replace the statement with one that accepts it or leaves it out. A database keeps \
                the previous version of a row that it has rejected.".to_owned(),
        advice: "The pipeline's topic for errors has the rows and the reasons.",
    });
    let empty = stats.empty_partition.as_ref().filter(|_| stats.has_event_time);
    let empty = empty.map(|(topic, partition)| Problem {
        level: Level::Warning,
        rule: Rule::PipelineWaits,
        title: "waits for a partition without records".to_owned(),
        cause: format!("No window closes before the first record of {topic}-{partition}."),
        advice: "Write to that partition, or add WITH (idle = '1 minute') to the statement.",
    });
    let in_1970 = stats.is_in_1970.then(|| Problem {
        level: Level::Warning,
        rule: Rule::TimestampsWrong,
        title: "has event times in 1970".to_owned(),
        cause: "A number is read as milliseconds since 1970.".to_owned(),
        advice: "For seconds, write to_timestamp(seconds).",
    });
    let old_plan = stats.has_old_plan.then(|| Problem {
        level: Level::Info,
        rule: Rule::PipelinePlanOutdated,
        title: "computes its table as release 1.0 did".to_owned(),
        cause: "A failed row, a missed tombstone or an added partition can leave wrong results.".to_owned(),
        advice: "If its inputs still have all rows, run it as `CREATE OR REPLACE PIPELINE … REBUILD`.",
    });
    let joins = stats.joins.values().filter_map(unmatched);
    let joins = joins.chain(stats.saturated_width.get().copied().map(saturated));
    [changed, frozen, failing, empty, in_1970].into_iter().flatten().chain(joins).chain(old_plan)
}

/// It is only a remark, because a backfill has the same symptom.
fn saturated(width: i32) -> Problem {
    Problem {
        level: Level::Info,
        rule: Rule::PipelineWaits,
        title: "has a task that cannot keep up with its readers".to_owned(),
        cause: format!(
            "It runs with partitions = {width}, and each partition uses at most one core."
        ),
        advice: "If that lasts, and its inputs still have all rows, give it a higher value of the option \
                 `partitions`, with `CREATE OR REPLACE MATERIALIZED VIEW` or `CREATE OR REPLACE PIPELINE … \
                 REBUILD`. That does not help an operator without a key.",
    }
}

fn unmatched(join: &JoinStats) -> Option<Problem> {
    let rows = join.left_rows.max(join.right_rows);
    (!join.has_matched && join.left_rows.min(join.right_rows) > 0).then(|| Problem {
        level: if rows < JOINED_ROWS_MIN { Level::Info } else { Level::Warning },
        rule: Rule::PipelineJoinDrops,
        title: format!("has a join without any match, at {}", join.site),
        cause: format!("The join has had {}.", plural(rows, "row")),
        advice: "Run the SELECT as a query, which shows a key of each side.",
    })
}

#[cfg(test)]
mod tests {
    use vltava_metadata::ClusterVersion;
    use vltava_protocol::format::Since;

    use super::super::findings;
    use super::super::tests::titles;
    use super::*;
    use crate::stats::NodeStats;

    #[test]
    fn problems_are_decided_by_all_nodes_together() {
        let of = |parts: [StatementStats; 2]| {
            let nodes = parts.map(|part| {
                let name = "p".to_owned();
                let statement = Since::new(ClusterVersion::V6, part);
                let pipelines = vec![PipelineStats { name, statement, ..Default::default() }];
                NodeStats { pipelines, ..NodeStats::default() }
            });
            titles(&findings(&nodes, &[], &Commands::default())).concat()
        };
        let join = |left_rows, right_rows, has_matched| {
            let join = JoinStats { site: "line 1".to_owned(), left_rows, right_rows, has_matched };
            StatementStats { joins: [(String::new(), join)].into(), ..Default::default() }
        };
        let title = "Pipeline `p` has a join without any match, at line 1";
        assert_eq!(of([join(100, 0, false), join(0, 1, false)]), format!("W {title}"));
        assert_eq!(of([join(99, 0, false), join(0, 1, false)]), format!("I {title}"));
        assert_eq!(of([join(100, 0, false), join(100, 0, false)]), "");
        assert_eq!(of([join(100, 100, false), join(1, 1, true)]), "");
        let empty =
            StatementStats { empty_partition: Some(("t".to_owned(), 2)), ..Default::default() };
        let timed = StatementStats { has_event_time: true, ..Default::default() };
        assert_eq!(of([empty.clone(), empty.clone()]), "");
        let saturated_width = Since::new(ClusterVersion::V7, 1);
        let saturated = StatementStats { saturated_width, ..Default::default() };
        assert!(statement_warnings(&saturated).concat().contains("the option `partitions`"));
        let title = "I Pipeline `p` has a task that cannot keep up with its readers";
        assert_eq!(of([timed.clone(), saturated]), title);
        assert_eq!(of([empty, timed]), "W Pipeline `p` waits for a partition without records");
    }
}
