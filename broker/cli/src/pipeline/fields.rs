//! What `describe` says about the fields that a pipeline reads, and about shares that have jumped.

use vltava_findings::text::{duration, excerpt, plural};
use vltava_streams::{FieldStatus, JsonType, Jump, PipelineStatus};

use crate::{CommandError, output};

/// Prints a line for each jump.
pub(super) fn print_jumps(status: &PipelineStatus) -> Result<(), CommandError> {
    for node in &status.nodes {
        if let Some(jump) = node.dropped_jump {
            output::line(&format!("{} has dropped {}", node.name, shares(jump, "record")))?;
        }
        for field in &node.fields {
            for (kind, jump) in &field.jumps {
                let shares =
                    shares(*jump, if *kind == JsonType::Null { "record" } else { "value" });
                output::line(&format!("{} has the type {} in {shares}", path(field), kind.name()))?;
            }
        }
    }
    Ok(())
}

/// Prints the table with the types of each field, if the pipeline counts any.
pub(super) fn print_types(status: &PipelineStatus) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for node in &status.nodes {
        for field in &node.fields {
            let counts = JsonType::ALL.map(|kind| field.types.get(&kind).unwrap_or(&0).to_string());
            rows.push([path(field), node.name.clone()].into_iter().chain(counts).collect());
        }
    }
    if rows.is_empty() {
        return Ok(());
    }
    output::table(&["FIELD", "NODE", "NULL", "BOOLEAN", "NUMBER", "TEXT", "ARRAY", "OBJECT"], rows)
}

fn path(FieldStatus { field, .. }: &FieldStatus) -> String {
    format!("{}.{}", field.topic, excerpt(&field.name))
}

fn shares(Jump { before, since, ago_ms }: Jump, counted: &str) -> String {
    format!(
        "{:.0} % of the last {} ({:.0} % until {} ago)",
        100.0 * since.ratio(),
        plural(since.whole, counted),
        100.0 * before.ratio(),
        duration(i64::try_from(ago_ms).unwrap_or(i64::MAX))
    )
}
