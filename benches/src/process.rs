//! A broker's process: measured through `/proc` and its processor clock, and killed.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::time::TimeValLike;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::error::{BenchError, foreign, io_error};

/// The number of bytes of a failed broker's log that are shown.
const OUTPUT_TAIL_BYTES: u64 = 2000;

/// A process that was started here. Dropping it kills it, like `kill -9` does.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    log: File,
}

impl Process {
    /// Starts `command`. Its log goes to an unnamed file, because a full pipe would block the process. Its
    /// standard output is a pipe, see [`Process::stdout`].
    pub(crate) fn start(command: &mut Command) -> Result<Self, BenchError> {
        Self::spawn(command.stdin(Stdio::null()))
    }

    /// Like [`Process::start`], but its standard input is also a pipe, see [`Process::stdin`].
    pub(crate) fn start_interactive(command: &mut Command) -> Result<Self, BenchError> {
        Self::spawn(command.stdin(Stdio::piped()))
    }

    fn spawn(command: &mut Command) -> Result<Self, BenchError> {
        let log = tempfile::tempfile().map_err(io_error("cannot create a log file"))?;
        let errors = log.try_clone().map_err(io_error("cannot share a log file"))?;
        let name = command.get_program().display().to_string();
        command.stdout(Stdio::piped()).stderr(errors);
        let child = command.spawn().map_err(io_error(format!("cannot start {name}")))?;
        Ok(Self { child, log })
    }

    /// Its standard output. Returns it only once.
    pub(crate) fn stdout(&mut self) -> Option<impl Read + Send + use<>> {
        self.child.stdout.take()
    }

    /// Its standard input, if it has one. Returns it only once.
    pub(crate) fn stdin(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Returns whether it is still running.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// The end of its log.
    pub(crate) fn output_tail(&mut self) -> String {
        let mut text = Vec::new();
        let length = self.log.seek(SeekFrom::End(0)).unwrap_or(0);
        let start = length.saturating_sub(OUTPUT_TAIL_BYTES);
        let _ = self.log.seek(SeekFrom::Start(start));
        let _ = self.log.read_to_end(&mut text);
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Kills it, like a crash.
    pub(crate) fn kill(&mut self) -> Result<(), BenchError> {
        self.child.kill().map_err(io_error("cannot kill the broker"))?;
        self.child.wait().map_err(io_error("cannot wait for the broker"))?;
        Ok(())
    }

    /// Asks it to end with SIGTERM. Returns how long that takes.
    pub(crate) fn stop(&mut self, within: Duration) -> Result<Duration, BenchError> {
        let asked = Instant::now();
        let pid = rustix::process::Pid::from_child(&self.child);
        let sent = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        sent.map_err(|error| io_error("cannot stop the broker")(error.into()))?;
        while self.is_running() {
            if asked.elapsed() > within {
                return Err(BenchError::TooLong("the end of a process"));
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(asked.elapsed())
    }

    /// Bytes of its memory that are resident, those of mapped files included.
    pub(crate) fn resident_bytes(&self) -> Result<f64, BenchError> {
        self.status("VmRSS:")
    }

    /// The maximum of its resident memory so far, including mapped files.
    pub(crate) fn peak_resident_bytes(&self) -> Result<f64, BenchError> {
        self.status("VmHWM:")
    }

    /// The bytes of its own resident memory. Pages of mapped files do not count, because the system can
    /// reclaim them at any time.
    pub(crate) fn own_bytes(&self) -> Result<f64, BenchError> {
        self.status("RssAnon:")
    }

    /// The number of bytes that were read from disks for it so far.
    pub(crate) fn disk_read_bytes(&self) -> Result<f64, BenchError> {
        let text = self.proc("io")?;
        number(&text, "read_bytes:").ok_or(BenchError::Malformed("io"))
    }

    /// The processor time of all its threads so far, including ended ones, in nanoseconds. `/proc/PID/stat`
    /// counts in hundredths of a second, which can be a tenth of a run.
    pub(crate) fn processor_time(&self) -> Result<Duration, BenchError> {
        let pid = Pid::from_raw(self.child.id().cast_signed());
        let time = clock_getcpuclockid(pid).and_then(clock_gettime);
        let time = time.map_err(foreign("reading the broker's processor time"))?;
        Ok(Duration::from_nanos(time.num_nanoseconds().unsigned_abs()))
    }

    /// The processor time so far of those running threads whose name starts with `prefix`.
    pub(crate) fn threads_time(&self, prefix: &str) -> Result<Duration, BenchError> {
        let dir = format!("/proc/{}/task", self.child.id());
        let mut nanoseconds = 0;
        for thread in fs::read_dir(&dir).map_err(io_error(&dir))? {
            let thread = thread.map_err(io_error(&dir))?.path();
            let read = |name| fs::read_to_string(thread.join(name)).unwrap_or_default();
            // The thread may have ended.
            if read("comm").starts_with(prefix) {
                let stat = read("schedstat");
                nanoseconds += number(&stat, "").ok_or(BenchError::Malformed("schedstat"))? as u64;
            }
        }
        Ok(Duration::from_nanos(nanoseconds))
    }

    /// The context switches so far of its running threads.
    pub(crate) fn context_switches(&self) -> Result<f64, BenchError> {
        let dir = format!("/proc/{}/task", self.child.id());
        let mut switches = 0.0;
        for thread in fs::read_dir(&dir).map_err(io_error(&dir))? {
            let status = thread.map_err(io_error(&dir))?.path().join("status");
            // The thread may have ended.
            let status = fs::read_to_string(status).unwrap_or_default();
            for field in ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"] {
                switches += number(&status, field).unwrap_or_default();
            }
        }
        Ok(switches)
    }

    fn status(&self, field: &str) -> Result<f64, BenchError> {
        let kibibytes = number(&self.proc("status")?, field);
        Ok(kibibytes.ok_or(BenchError::Malformed("status"))? * 1024.0)
    }

    fn proc(&self, name: &str) -> Result<String, BenchError> {
        let path = format!("/proc/{}/{name}", self.child.id());
        fs::read_to_string(&path).map_err(io_error(path))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may already be dead.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A port of the loopback address that is free at the moment.
pub(crate) fn free_port() -> Result<u16, BenchError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(io_error("no free port"))?;
    Ok(listener.local_addr().map_err(io_error("no address"))?.port())
}

/// Ports of the loopback address that are free, and stay so while many connections are opened: systems
/// choose the ports of connections above them.
pub(crate) fn lasting_ports(count: usize) -> Result<Vec<u16>, BenchError> {
    const PORTS: Range<u16> = 16_384..32_000;
    // Several runs at a time begin at different ports.
    let first = std::process::id() as usize % PORTS.len();
    let all = PORTS.cycle().skip(first).take(PORTS.len());
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let ports: Vec<_> = all.filter(is_free).take(count).collect();
    let are_enough = ports.len() == count;
    are_enough
        .then_some(ports)
        .ok_or_else(|| io_error("no free ports")(ErrorKind::AddrInUse.into()))
}

/// The number behind `field` in a file of `/proc`.
fn number(text: &str, field: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_the_status() {
        assert_eq!(number("Name:\tx\nVmRSS:\t   1234 kB\nThreads: 2", "VmRSS:"), Some(1234.0));
        assert_eq!(number("Name:\tx", "VmRSS:"), None);
    }

    #[test]
    fn a_process_is_measured_and_ends_with_its_handle() {
        let mut process = Process::start(Command::new("sleep").arg("60")).unwrap();
        assert!(process.is_running());
        assert!(process.processor_time().unwrap() < Duration::from_secs(1));
        // It may still be starting, so two measurements of its memory cannot be compared.
        assert!(process.resident_bytes().unwrap() > 0.0);
        process.own_bytes().unwrap();
        assert!(process.threads_time("sleep").unwrap() < Duration::from_secs(1));
        assert_eq!(process.threads_time("streams").unwrap(), Duration::ZERO);
        process.kill().unwrap();
        assert!(!process.is_running());
    }
}
