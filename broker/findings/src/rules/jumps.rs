//! Findings about a share of a pipeline's records that has jumped. The stream runtime decides what a jump is.

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{PipelineJump, PipelineStats};
use crate::text::{duration, name, plural};

/// The most fields that a finding names.
const FIELDS_MAX: usize = 3;

pub(super) fn pipeline(pipeline: &PipelineStats, commands: &Commands) -> Vec<Finding> {
    let joins = pipeline.jumps.iter().filter(|jump| jump.field.is_none());
    joins.map(|jump| join(pipeline, jump, commands)).chain(fields(pipeline, commands)).collect()
}

/// `97 % of the last 400 records (0 % before)`.
fn shares(jump: &PipelineJump, counted: &str) -> String {
    let percent = |(part, whole): (u64, u64)| 100.0 * part as f64 / whole.max(1) as f64;
    let (since, before) = (percent(jump.since), percent(jump.before));
    format!("{since:.0} % of the last {} ({before:.0} % before)", plural(jump.since.1, counted))
}

fn fields(pipeline: &PipelineStats, commands: &Commands) -> Option<Finding> {
    let mut all: Vec<_> =
        pipeline.jumps.iter().filter_map(|jump| Some((jump.field.as_ref()?, jump))).collect();
    // Several operators may read one field.
    all.sort_unstable_by_key(|(field, jump)| (*field, &jump.node));
    all.dedup_by_key(|(field, _)| *field);
    let first = all.first()?.0;
    let earliest_ms = all.iter().map(|(_, jump)| jump.ago_ms).max()?;
    let mut clauses = Vec::new();
    for (field, jump) in all.iter().take(FIELDS_MAX) {
        let what = match field.kind.as_str() {
            "null" => format!("is missing or NULL in {}", shares(jump, "record")),
            kind => format!("has the type {kind} in {}", shares(jump, "value")),
        };
        clauses.push(format!("{} of {} {what}", name(&field.name), name(&field.topic)));
    }
    if all.len() > FIELDS_MAX {
        clauses.push(format!("and {}", plural(all.len() - FIELDS_MAX, "more change")));
    }
    let shown = name(&pipeline.name);
    let ago = duration(earliest_ms);
    Some(Finding {
        level: Level::Warning,
        rule: Rule::PipelineFieldChanged,
        title: format!("Pipeline {shown} reads a field that has changed: {}", name(&first.name)),
        cause: format!("The field {}. That began {ago} ago.", clauses.join("; ")),
        steps: vec![
            step(
                "To see the types of all fields that it reads:",
                commands.about("pipeline describe", &pipeline.name),
            ),
            step(
                "To see the next records:",
                commands.about("consume --max-messages 5", &first.topic),
            ),
        ],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

fn join(pipeline: &PipelineStats, jump: &PipelineJump, commands: &Commands) -> Finding {
    Finding {
        level: Level::Warning,
        rule: Rule::PipelineJoinDrops,
        title: format!(
            "Pipeline {} drops more records at {}",
            name(&pipeline.name),
            name(&jump.node)
        ),
        cause: format!(
            "The join has found no row for {}, so they are missing from the results. That began {} \
             ago.",
            shares(jump, "record"),
            duration(jump.ago_ms)
        ),
        steps: vec![step(
            "Compare their keys with those of the table. To see their number:",
            commands.about("pipeline describe", &pipeline.name),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::*;
    use crate::stats::{FieldType, NodeStats};

    /// The findings of two nodes with these jumps.
    fn of_two_nodes(jumps: &[(&str, Option<(&str, &str)>)]) -> Vec<Finding> {
        let jump = |(node, field): &(&str, Option<(&str, &str)>)| PipelineJump {
            node: (*node).to_owned(),
            field: field.map(|(name, kind)| FieldType {
                topic: "orders".to_owned(),
                name: name.to_owned(),
                kind: kind.to_owned(),
            }),
            before: (10, 1000),
            since: (90, 100),
            ago_ms: 120_000,
        };
        let jumps = jumps.iter().map(jump).collect();
        let pipeline = PipelineStats { name: "shop".to_owned(), jumps, ..PipelineStats::default() };
        let node =
            |node| NodeStats { node, pipelines: vec![pipeline.clone()], ..NodeStats::default() };
        findings(&[node(1), node(2)], &[], &Commands::default())
    }

    #[test]
    fn changed_fields_are_one_finding_that_names_each_once() {
        let total = Some(("total", "null"));
        let id = Some(("id", "text"));
        let found = of_two_nodes(&[("a", total), ("b", total), ("b", id)]);
        let [finding] = &found[..] else { panic!("{found:?}") };
        assert_eq!(finding.title, "Pipeline `shop` reads a field that has changed: `id`");
        let expected = "The field `id` of `orders` has the type text in 90 % of the last 200 values \
            (1 % before); `total` of `orders` is missing or NULL in 90 % of the last 200 records \
            (1 % before). That began 2 min";
        assert!(finding.cause.starts_with(expected), "{finding:?}");
        assert_eq!(of_two_nodes(&[]), []);
    }

    #[test]
    fn join_whose_drops_have_jumped_is_reported() {
        let found = of_two_nodes(&[("join-3", None)]);
        let [finding] = &found[..] else { panic!("{found:?}") };
        assert_eq!(finding.title, "Pipeline `shop` drops more records at `join-3`");
        assert!(finding.cause.contains("90 % of the last 200 records (1 % before)"), "{finding:?}");
    }
}
