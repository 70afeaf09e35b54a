//! Measures a process on Linux. `unix.rs` has the same functions for other systems.

use std::time::Duration;

use nix::sys::time::TimeValLike;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::Tested;

/// Reads the CPU clock of a process.
pub(super) fn cpu_time(id: u32) -> Tested<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(id.cast_signed()))?;
    Ok(Duration::from_nanos(clock_gettime(clock)?.num_nanoseconds().unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::Process;

    #[test]
    fn a_running_process_is_measured() {
        let process = Process::start(&mut Command::new("cat")).unwrap();
        process.ask("one", "one", Duration::from_mins(1)).unwrap();
        assert!(process.cpu_time().unwrap() < Duration::from_secs(1));
        assert!(process.resident_bytes().unwrap() > 0);
        process.own_bytes().unwrap();
        assert!(process.threads_time("cat").unwrap() < Duration::from_secs(1));
        assert_eq!(process.threads_time("streams").unwrap(), Duration::ZERO);
    }
}
