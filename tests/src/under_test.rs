//! The command line of `vltava`, with faults that a test selects through the environment.
//!
//! Only the programs of the tests read these variables. The shipped binary and embedded brokers ignore them.
//!
//! | variable | effect on `serve` |
//! | --- | --- |
//! | `VLTAVA_CLOCK_AHEAD_MS` | the wall clock is this far ahead |
//! | `VLTAVA_BOOT_ID` | replaces the kernel's boot id, as after a power failure |
//! | `VLTAVA_NEWEST_VERSION` | the node acts as a build with this newest cluster version |

use std::process::ExitCode;

use vltava::start::Faults;
use vltava_cli::serve::TestSetup;
use vltava_metadata::ClusterVersion;

const VARIABLES: [&str; 3] = ["VLTAVA_CLOCK_AHEAD_MS", "VLTAVA_BOOT_ID", "VLTAVA_NEWEST_VERSION"];

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    let [ahead_ms, boot_id, newest] = VARIABLES.map(|name| std::env::var(name).ok());
    if let Some(newest) = newest {
        ClusterVersion::simulate_newest(ClusterVersion(
            newest.parse().expect("tests set a number"),
        ));
    }
    let clock_ahead_ms = ahead_ms.map_or(0, |ms| ms.parse().expect("tests set a number"));
    vltava_cli::main_with(TestSetup {
        faults: Faults { clock_ahead_ms, boot_id },
        variables: &VARIABLES,
    })
}
