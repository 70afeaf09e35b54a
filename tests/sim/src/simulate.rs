//! Runs seeds, and shortens the scenarios of failing ones.

use std::fmt::Write;

use crate::checker::Violation;
use crate::coverage::Coverage;
use crate::plan::Plan;
use crate::world::World;

/// The most runs to shorten a scenario.
const SHRINK_RUNS_MAX: usize = 400;

/// The result of a history.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The number of events.
    pub steps: u64,
    /// A hash of all messages.
    pub hash: u64,
    /// What happened in it.
    pub coverage: Coverage,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// The trace, if it was requested.
    pub trace: Vec<String>,
}

/// Runs a plan to its end.
pub fn run(plan: &Plan, is_traced: bool) -> Outcome {
    let mut world = plan.world();
    world.trace = is_traced.then(Vec::new);
    let result = live(plan, &mut world);
    Outcome {
        steps: world.steps,
        hash: world.hash(),
        coverage: std::mem::take(&mut world.coverage),
        violation: result.err(),
        trace: world.trace.take().unwrap_or_default(),
    }
}

fn live(plan: &Plan, world: &mut World) -> Result<(), Violation> {
    world.run_until(plan.length)?;
    world.finish()
}

/// Removes actions that a failing plan does not need to fail in the same way: first halves, then quarters,
/// down to single actions.
pub fn shrink(plan: &Plan, violation: &Violation) -> Plan {
    let kind = kind_of(violation);
    let mut best = plan.clone();
    let mut runs = 0;
    let mut size = best.actions.len() / 2;
    while size > 0 {
        let mut start = 0;
        while start < best.actions.len() && runs < SHRINK_RUNS_MAX {
            let mut shorter = best.clone();
            let end = (start + size).min(shorter.actions.len());
            shorter.actions.drain(start..end);
            runs += 1;
            if run(&shorter, false).violation.is_some_and(|again| kind_of(&again) == kind) {
                best = shorter;
            } else {
                start += size;
            }
        }
        size /= 2;
    }
    best
}

/// A violation without its numbers.
fn kind_of(violation: &Violation) -> String {
    violation.0.chars().filter(|letter| !letter.is_ascii_digit()).take(40).collect()
}

/// Writes a plan as text.
pub fn scenario(plan: &Plan) -> String {
    let mut text = format!("{:?}\nproducers {:?}\n", plan.setup, plan.producers);
    for (at, action) in &plan.actions {
        let _ = writeln!(text, "{at:>9} {action}");
    }
    let _ = writeln!(text, "{:>9} all faults end", plan.length);
    text
}
