//! A child process of the runner, in which tests run. It is the same program, and builds the same suite.
//!
//! Each test has its own process, so the kernel counts the CPU time of all its threads and child processes.
//! Only tests that share a fixture also share a process.
//!
//! The process reads the names of tests from a socket, one per line, and starts each at once. It sends a
//! [`Report`] when a test ends. After the last name, it stops the fixture and sends a final report.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use parking_lot::Mutex;
use rustix::process::{
    Signal, WaitOptions, getpid, set_child_subreaper, set_parent_process_death_signal, wait,
};
use serde::{Deserialize, Serialize};

use super::{Test, Tested, report};

/// The argument that makes a test program [`serve`] its parent.
const AS_TEST_PROCESS: &str = "--as-test-process";

/// What a process reports when a test has ended, and when its fixture has stopped.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// The name of the test, or `None` in the final report.
    pub(super) test: Option<String>,
    /// The error and the logs of a failed test.
    pub(super) failure: Option<String>,
    /// The CPU time since the previous report. A child process counts when it has ended. So tests that run
    /// side by side on one fixture can be charged for each other's work, but the sum is exact.
    pub(super) cpu_time: Duration,
}

pub(super) enum Event {
    Report(Report),
    /// The process has ended.
    Exit(ExitStatus),
}

/// The runner's end of the socket. Dropping it lets the process end after its running tests.
pub(super) struct TestProcess(UnixStream);

impl TestProcess {
    /// Starts a process. Another thread passes its events to `notify`; the last one is [`Event::Exit`].
    pub(super) fn start(notify: impl Fn(Event) + Send + 'static) -> Tested<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let reports = BufReader::new(ours.try_clone()?);
        // This is the running program, also if a build has replaced its file since.
        let mut command = Command::new("/proc/self/exe");
        let mut child = command.arg(AS_TEST_PROCESS).stdin(OwnedFd::from(theirs)).spawn()?;
        thread::spawn(move || {
            let lines = reports.lines().map_while(Result::ok);
            // A process that is killed can leave an incomplete line.
            for report in lines.map_while(|line| serde_json::from_str(&line).ok()) {
                notify(Event::Report(report));
            }
            notify(Event::Exit(child.wait().expect("only this thread waits for it")));
        });
        Ok(Self(ours))
    }

    /// Starts the test with this name. If the process has ended, [`Event::Exit`] reports that.
    pub(super) fn run(&self, test: &str) {
        let _ = writeln!(&self.0, "{test}");
    }
}

impl Drop for TestProcess {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Write);
    }
}

/// Whether the runner has started this process.
pub(super) fn is_this_process() -> bool {
    std::env::args_os().nth(1).is_some_and(|argument| argument == AS_TEST_PROCESS)
}

/// Runs those of `tests` that the runner names.
pub(super) fn serve(tests: Vec<Test>) -> Tested {
    let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    // Programs that a test starts must not inherit the socket.
    nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    // Chromium leaves its processes to `init`, where their CPU time would be lost.
    set_child_subreaper(Some(getpid()))?;
    let reported = Mutex::new(Duration::ZERO);
    let send = &|test: Option<String>, outcome: Tested| {
        let mut reported = reported.lock();
        let failure = outcome.err().map(|failed| failed.message().unwrap_or_default().to_owned());
        let report = Report { test, failure, cpu_time: cpu_time().saturating_sub(*reported) };
        *reported += report.cpu_time;
        let line = serde_json::to_string(&report).expect("a report has no map");
        writeln!(&socket, "{line}").expect("this process ends with the runner");
    };
    let fixtures: Vec<_> = tests.iter().filter_map(|test| test.fixture.clone()).collect();
    let mut tests: BTreeMap<_, _> = tests.into_iter().map(|it| (it.name.clone(), it)).collect();
    thread::scope(|scope| {
        for name in BufReader::new(&socket).lines().map_while(Result::ok) {
            let test = tests.remove(&name).expect("both processes have built the same suite");
            scope.spawn(move || {
                let outcome = report::capture(test.run);
                // Beside other tests, this would take the exit statuses that they wait for.
                if test.limit.is_none() {
                    reap_orphans();
                }
                send(Some(name), outcome);
            });
        }
    });
    drop(tests);
    drop(fixtures);
    reap_orphans();
    send(None, Ok(()));
    Ok(())
}

/// Waits for all child processes that have ended, so that their CPU time counts.
fn reap_orphans() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// The CPU time of this process, and of all descendants that have ended and been waited for.
fn cpu_time() -> Duration {
    let microseconds = |who| {
        let usage = getrusage(who).expect("the argument is valid");
        (usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs()
    };
    Duration::from_micros(
        microseconds(UsageWho::RUSAGE_SELF) + microseconds(UsageWho::RUSAGE_CHILDREN),
    )
}
