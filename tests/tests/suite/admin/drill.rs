//! The short drill of `tests/clients/drill`: healthy workloads cause no alert, and incidents one each.

use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::{Tested, paths, process, toolchain};

use crate::suite::BINARY;

const DEADLINE: Duration = Duration::from_mins(3);

pub(super) fn drill_gets_one_alert_for_each_incident() -> Tested {
    let python = toolchain::python()?;
    let drill = paths::tests_crate().join("clients/drill");
    let mut judge = Command::new(&python);
    process::succeed(judge.args(["-m", "unittest", "discover"]).arg(&drill), b"", DEADLINE)?;
    let directory = paths::fresh("drill")?;
    let mut command = Command::new(python);
    command.arg(drill).args(["short", "--binary", BINARY, "--directory"]).arg(directory.path());
    process::succeed(&mut command, b"", DEADLINE)?;
    Ok(())
}
