//! Causes more faults than replication tolerates, and lets an operator follow the product's advice.
//!
//! | module | contains |
//! | --- | --- |
//! | [`schedule`] | the disasters of a round, which follow from its seed |
//! | `nodes` | three processes and their directories, in any state |
//! | `faults` | what each fault does to them |
//! | `ledger` | the clients, what was acknowledged to them, and the checker |
//! | `operator` | the operator, who executes what the product prints and what its documentation says |
//!
//! After each disaster, the cluster must serve again within [`RESTORE_DEADLINE`], and the checker must accept
//! it. The schedule avoids the cases of `docs/concepts/two-faults.md`, so the checker makes no exception
//! for them.

mod faults;
mod ledger;
mod nodes;
mod operator;
pub mod schedule;

use std::time::{Duration, Instant};

use self::ledger::Ledger;
use self::nodes::Nodes;
use self::operator::Operator;
use self::schedule::Schedule;
use super::message;
use crate::harness::{Failed, Tested};

/// How long the operator may need. A new disk at a new address alone waits for a minute.
pub const RESTORE_DEADLINE: Duration = Duration::from_mins(4);
/// How often the operator checks the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs one round on a new cluster. `binary` must read the variables of [`crate::under_test`].
///
/// Errors: a check has failed. The error has the seed, the history, and the directory with the nodes' logs.
pub fn run(binary: &str, schedule: &Schedule) -> Tested {
    let seed = schedule.seed;
    println!("seed {seed}: {} disasters", schedule.disasters.len());
    let mut nodes = Nodes::found(binary)?;
    run_on(&mut nodes, schedule).map_err(|failed| {
        let saved = super::nodes::save_logs(&nodes.cluster, seed);
        let logs = match saved {
            Ok(path) => path.display().to_string(),
            Err(failed) => format!("not saved: {}", message(&failed)),
        };
        let failure = message(&failed);
        let history = nodes.history();
        Failed::from(format!("seed {seed}: {failure}\nlogs: {logs}\nhistory:\n{history}"))
    })
}

fn run_on(nodes: &mut Nodes, schedule: &Schedule) -> Tested {
    let mut ledger = Ledger::fill(nodes, schedule.replicas_min)?;
    for disaster in &schedule.disasters {
        for fault in disaster {
            nodes.note(&format!("{fault:?}"));
            faults::inject(*fault, nodes, &mut ledger)?;
            ledger.write_what_is_possible(nodes)?;
        }
        restore(nodes, &mut ledger, schedule.survivor)?;
        if faults::end(nodes, &mut ledger)? {
            restore(nodes, &mut ledger, schedule.survivor)?;
        }
    }
    println!("{}", ledger.summary());
    Ok(())
}

/// Lets the operator work until the cluster serves, and the checker has no objection.
fn restore(nodes: &mut Nodes, ledger: &mut Ledger, survivor: usize) -> Tested {
    let begun = Instant::now();
    let mut operator = Operator::new(survivor);
    loop {
        let objection = match operator.work(nodes, ledger)? {
            None => ledger.objection(nodes)?,
            unfinished => unfinished,
        };
        let Some(objection) = objection else {
            nodes.note("the cluster serves, and the checker accepts it");
            return Ok(());
        };
        if begun.elapsed() >= RESTORE_DEADLINE {
            return Err(format!("after {RESTORE_DEADLINE:?}, {objection}").into());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
