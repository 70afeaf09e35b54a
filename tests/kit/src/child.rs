//! A long-running child process: it exchanges lines with its parent, is measured through `/proc` and its CPU
//! clock, and is killed with its handle.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::{Tested, eventually};

/// `linux.rs` has the same functions as `unix.rs`.
#[cfg_attr(target_os = "linux", path = "child/linux.rs")]
mod unix;

/// How many bytes of standard error a failure prints.
const STDERR_TAIL_BYTES: u64 = 16 * 1024;
/// How often to check whether a process has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A process that was started here. Dropping it kills it, like `kill -9` does.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdin: ChildStdin,
    /// The lines of its standard output that nobody has read yet.
    lines: Mutex<Receiver<String>>,
    stderr: File,
}

impl Process {
    /// Starts `command`. Its standard error goes to an unnamed file, because a full pipe would block it.
    pub fn start(command: &mut Command) -> Tested<Self> {
        Self::start_with_stderr(command, tempfile::tempfile()?)
    }

    pub(crate) fn start_with_stderr(command: &mut Command, stderr: File) -> Tested<Self> {
        let name = command.get_program().display().to_string();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr.try_clone()?);
        let mut child = command.spawn().map_err(|error| format!("cannot start {name}: {error}"))?;
        let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let (sender, lines) = mpsc::channel();
        // The thread reads standard output until the process ends, so that the process never blocks on it.
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        Ok(Self { child, stdin, lines: Mutex::new(lines), stderr })
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the next line of its standard output that `is_wanted`, and discards the lines before it.
    ///
    /// Errors: the process ends, or prints no such line in time.
    pub fn await_line(&self, within: Duration, is_wanted: impl Fn(&str) -> bool) -> Tested<String> {
        let lines = self.lines.lock()?;
        let end = Instant::now() + within;
        loop {
            match lines.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(line) if is_wanted(&line) => return Ok(line),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => {
                    return Err(format!("the process did not respond within {within:?}").into());
                }
                Err(RecvTimeoutError::Disconnected) => return Err("the process has ended".into()),
            }
        }
    }

    /// Writes `line` to its standard input, and waits until it prints `response`.
    pub fn ask(&self, line: &str, response: &str, within: Duration) -> Tested {
        writeln!(&self.stdin, "{line}")?;
        self.await_line(within, |printed| printed == response).map(drop)
    }

    /// The end of what it wrote to standard error.
    pub fn stderr_tail(&self) -> String {
        tail(&self.stderr)
    }

    /// Its exit status, or `None` while it is running.
    pub fn exit_status(&mut self) -> Tested<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> Tested {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub fn kill(&mut self) -> Tested {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// Errors: it does not end in time.
    pub fn terminate(&mut self, within: Duration) -> Tested<ExitStatus> {
        self.signal(Signal::TERM)?;
        let end = Instant::now() + within;
        loop {
            if let Some(status) = self.exit_status()? {
                return Ok(status);
            }
            if Instant::now() >= end {
                return Err(format!("ran {within:?} past SIGTERM\n{}", self.stderr_tail()).into());
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends SIGSTOP, and waits until every thread is stopped, so that no system call is in progress.
    pub fn freeze(&self) -> Tested {
        self.signal(Signal::STOP)?;
        // The state is the word after the name in parentheses.
        let is_stopped =
            |stat: &str| stat.rsplit_once(") ").is_some_and(|it| it.1.starts_with('T'));
        eventually("all threads are stopped", || {
            Ok(self.threads()?.iter().all(|thread| is_stopped(&read(thread, "stat"))))
        })
    }

    /// Its resident memory, including mapped files.
    pub fn resident_bytes(&self) -> Tested<u64> {
        Ok(self.field("status", "VmRSS:")? * 1024)
    }

    /// The maximum of its resident memory so far, including mapped files.
    pub fn peak_resident_bytes(&self) -> Tested<u64> {
        Ok(self.field("status", "VmHWM:")? * 1024)
    }

    /// Its resident memory without mapped files, whose pages the kernel can reclaim at any time.
    pub fn own_bytes(&self) -> Tested<u64> {
        Ok(self.field("status", "RssAnon:")? * 1024)
    }

    /// The number of bytes that were read from disks for it so far.
    pub fn disk_read_bytes(&self) -> Tested<u64> {
        self.field("io", "read_bytes:")
    }

    /// The number of bytes that it has copied from files so far, also from the page cache.
    pub fn file_read_bytes(&self) -> Tested<u64> {
        self.field("io", "rchar:")
    }

    /// The CPU time of all its threads so far, including ended ones. It comes from the CPU clock, because
    /// `/proc/PID/stat` counts in hundredths of a second, which can be a tenth of a benchmark's run.
    pub fn cpu_time(&self) -> Tested<Duration> {
        unix::cpu_time(self.id())
    }

    /// The CPU time so far of those running threads whose name starts with `prefix`.
    pub fn threads_time(&self, prefix: &str) -> Tested<Duration> {
        let mut nanoseconds = 0;
        for thread in self.threads()? {
            if read(&thread, "comm").starts_with(prefix) {
                nanoseconds += number(&read(&thread, "schedstat"), "").ok_or("no schedstat")?;
            }
        }
        Ok(Duration::from_nanos(nanoseconds))
    }

    /// The context switches so far of its running threads.
    pub fn context_switches(&self) -> Tested<u64> {
        let mut switches = 0;
        for status in self.threads()?.iter().map(|thread| read(thread, "status")) {
            for field in ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"] {
                switches += number(&status, field).unwrap_or_default();
            }
        }
        Ok(switches)
    }

    /// The directories of its threads in `/proc`.
    fn threads(&self) -> Tested<Vec<PathBuf>> {
        fs::read_dir(format!("/proc/{}/task", self.id()))?.map(|it| Ok(it?.path())).collect()
    }

    fn field(&self, file: &str, field: &str) -> Tested<u64> {
        let path = format!("/proc/{}/{file}", self.id());
        let text = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
        Ok(number(&text, field).ok_or_else(|| format!("{path} has no {field}"))?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may already be dead.
        let _ = self.kill();
    }
}

/// The end of a log file.
pub(crate) fn tail(log: &File) -> String {
    let length = log.metadata().map_or(0, |metadata| metadata.len());
    let mut text = vec![0; length.min(STDERR_TAIL_BYTES) as usize];
    let _ = log.read_exact_at(&mut text, length.saturating_sub(STDERR_TAIL_BYTES));
    String::from_utf8_lossy(&text).into_owned()
}

/// A file of a thread in `/proc`. It is empty if the thread has ended.
fn read(thread: &Path, name: &str) -> String {
    fs::read_to_string(thread.join(name)).unwrap_or_default()
}

/// The number after `field` in a file of `/proc`.
pub(crate) fn number(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_the_status() {
        assert_eq!(number("Name:\tx\nVmRSS:\t   1234 kB\nThreads: 2", "VmRSS:"), Some(1234));
        assert_eq!(number("Name:\tx", "VmRSS:"), None);
    }

    #[test]
    fn a_process_responds_until_it_is_killed() {
        let within = Duration::from_mins(1);
        let mut process = Process::start(&mut Command::new("cat")).unwrap();
        process.ask("one\ntwo", "two", within).unwrap();
        assert_eq!(process.exit_status().unwrap(), None);
        process.kill().unwrap();
        assert!(process.exit_status().unwrap().is_some());
        assert!(process.ask("three", "three", within).is_err());
    }
}
