//! The command line of `vltava`, with faults that a test selects through the environment.
//!
//! Only the programs of the tests read these variables. The shipped binary and embedded brokers ignore them.
//!
//! | variable | effect on `serve` |
//! | --- | --- |
//! | `VLTAVA_CLOCK_AHEAD_MS` | the wall clock is this far ahead |
//! | `VLTAVA_CLOCK_JUMP_MS` | the wall clock jumps this far forward right after the start |
//! | `VLTAVA_CLOCK_FILE` | the wall clock is further ahead by the changing number in this file |
//! | `VLTAVA_BOOT_ID` | replaces the kernel's boot id, as after a power failure |
//! | `VLTAVA_STALLS_DIR` | the files in this directory [stall the disk](crate::stalled_disk) |
//! | `VLTAVA_NEWEST_VERSION` | the node acts as a build with this newest cluster version |
//! | `VLTAVA_PLANTED_BUG` | the planted bug with this name is active, except in a release build |

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use vltava::start::Faults;
use vltava_base::clock::Clock;
use vltava_cli::serve::TestSetup;
use vltava_metadata::ClusterVersion;

use crate::stalled_disk;

pub(crate) const NEWEST_VERSION: &str = "VLTAVA_NEWEST_VERSION";
pub(crate) const CLOCK_FILE: &str = "VLTAVA_CLOCK_FILE";
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
const VARIABLES: [&str; 7] = [
    "VLTAVA_CLOCK_AHEAD_MS",
    "VLTAVA_CLOCK_JUMP_MS",
    CLOCK_FILE,
    "VLTAVA_BOOT_ID",
    "VLTAVA_PLANTED_BUG",
    NEWEST_VERSION,
    stalled_disk::STALLS_DIR,
];

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    simulate_version();
    let [ahead_ms, jump_ms, clock_file, boot_id, bug, ..] =
        VARIABLES.map(|name| std::env::var(name).ok());
    if let Some(bug) = bug {
        vltava_streams::weighted::plant_in_process(bug);
    }
    let number =
        |ms: Option<String>| ms.map_or(0, |ms| ms.parse::<i64>().expect("tests set a number"));
    let in_file_ms = clock_file.as_deref().and_then(read_ms).unwrap_or(0);
    let clock = Arc::new(Clock::ahead_by(number(ahead_ms) + in_file_ms));
    clock.jump(number(jump_ms));
    if let Some(path) = clock_file {
        let clock = Arc::clone(&clock);
        std::thread::spawn(move || follow_file(&clock, &path, in_file_ms));
    }
    vltava_cli::main_with(TestSetup {
        faults: Faults { clock, boot_id, wrap_disk: Some(stalled_disk::wrap), ..Faults::default() },
        variables: &VARIABLES,
    })
}

/// Lets the wall clock jump whenever the number in a file changes.
fn follow_file(clock: &Clock, path: &str, mut applied_ms: i64) {
    loop {
        std::thread::sleep(CLOCK_POLL_INTERVAL);
        if let Some(ahead_ms) = read_ms(path) {
            clock.jump(ahead_ms - applied_ms);
            applied_ms = ahead_ms;
        }
    }
}

/// `None` if the file is missing, or empty because it is being written.
fn read_ms(path: &str) -> Option<i64> {
    std::fs::read_to_string(path).ok()?.parse().ok()
}

/// Makes this process act as the build that its environment names.
pub(crate) fn simulate_version() {
    if let Ok(newest) = std::env::var(NEWEST_VERSION) {
        ClusterVersion::simulate_newest(ClusterVersion(
            newest.parse().expect("tests set a number"),
        ));
    }
}
