//! The command line of `vltava`, with faults that a test selects through the environment.
//!
//! Only the programs of the tests read these variables. The shipped binary and embedded brokers ignore them.
//!
//! | variable | effect on `serve` |
//! | --- | --- |
//! | `VLTAVA_CLOCK_AHEAD_MS` | the wall clock is this far ahead |
//! | `VLTAVA_CLOCK_JUMP_MS` | the wall clock jumps this far forward right after the start |
//! | `VLTAVA_BOOT_ID` | replaces the kernel's boot id, as after a power failure |
//! | `VLTAVA_NEWEST_VERSION` | the node acts as a build with this newest cluster version |

use std::process::ExitCode;
use std::sync::Arc;

use vltava::start::Faults;
use vltava_cli::serve::TestSetup;
use vltava_metadata::ClusterVersion;
use vltava_node::clock::Clock;

pub(crate) const NEWEST_VERSION: &str = "VLTAVA_NEWEST_VERSION";
const VARIABLES: [&str; 4] =
    ["VLTAVA_CLOCK_AHEAD_MS", "VLTAVA_CLOCK_JUMP_MS", "VLTAVA_BOOT_ID", NEWEST_VERSION];

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    simulate_version();
    let [ahead_ms, jump_ms, boot_id, _] = VARIABLES.map(|name| std::env::var(name).ok());
    let number =
        |ms: Option<String>| ms.map_or(0, |ms| ms.parse::<i64>().expect("tests set a number"));
    let clock = Arc::new(Clock::ahead_by(number(ahead_ms)));
    clock.jump(number(jump_ms));
    vltava_cli::main_with(TestSetup {
        faults: Faults { clock, boot_id, ..Faults::default() },
        variables: &VARIABLES,
    })
}

/// Makes this process act as the build that its environment names.
pub(crate) fn simulate_version() {
    if let Ok(newest) = std::env::var(NEWEST_VERSION) {
        ClusterVersion::simulate_newest(ClusterVersion(
            newest.parse().expect("tests set a number"),
        ));
    }
}
