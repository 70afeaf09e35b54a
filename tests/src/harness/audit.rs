//! Reads the audit log with `vltava audit`.

use vltava_metadata::audit::Event;

use super::Tested;

/// The events in the output of `vltava audit --json`.
pub fn events(output: &str) -> Tested<Vec<Event>> {
    output.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}
