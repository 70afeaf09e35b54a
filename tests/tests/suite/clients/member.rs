//! Consumer group members in separate processes, and their output about what they own and read.
//!
//! A member prints `assigned` with its partitions whenever they change, and `record` with the whole content
//! of a record before it commits. It leaves the group at the end of its standard input. All members of a
//! [`Processes`] are watched together.
#![allow(clippy::disallowed_methods, reason = "members are processes that write to real files")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;
use vltava_tests::harness::{Failed, Tested, paths};

/// The time limit for everything that the members of a group wait for.
const DEADLINE: Duration = Duration::from_mins(1);
/// How often to check whether a stopping member has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A record as printed by a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    /// The timestamp, key, value and headers, separated by tabs.
    pub(crate) content: String,
}

/// The output of a member so far.
#[derive(Debug, Default)]
pub(crate) struct MemberOutput {
    /// Its partitions; `None` before the first assignment.
    pub(crate) owned: Option<BTreeSet<i32>>,
    /// The records that it has read, in order.
    pub(crate) reads: Vec<Read>,
    /// An unexpected line, or an unexpected end.
    problem: Option<String>,
}

#[derive(Default)]
struct Outputs {
    all: Mutex<Vec<MemberOutput>>,
    changed: Condvar,
}

/// The members of one group, including dead ones. Members are identified by their numbers.
pub(crate) struct Processes {
    outputs: Arc<Outputs>,
    children: Vec<Child>,
    scratch: TempDir,
}

impl Processes {
    pub(crate) fn new() -> Tested<Processes> {
        let outputs = Arc::default();
        Ok(Processes { outputs, children: Vec::new(), scratch: paths::fresh("members")? })
    }

    /// Starts a member and returns its number.
    pub(crate) fn start(&mut self, mut command: Command) -> Tested<usize> {
        let number = self.children.len();
        let stderr = std::fs::File::create(self.stderr_path(number))?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
        let mut child = command.spawn()?;
        let stdout = child.stdout.take().ok_or("standard output is piped")?;
        self.children.push(child);
        self.outputs.all.lock().push(MemberOutput::default());
        let outputs = Arc::clone(&self.outputs);
        // Ends with the member's standard output.
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let mut all = outputs.all.lock();
                if let Err(problem) = all[number].note(&line) {
                    all[number].problem = Some(problem.message().unwrap_or(&line).to_owned());
                }
                outputs.changed.notify_all();
            }
            let mut all = outputs.all.lock();
            all[number].owned = None;
            outputs.changed.notify_all();
        });
        Ok(number)
    }

    /// Sends SIGKILL. The broker notices it by the session timeout.
    pub(crate) fn kill(&mut self, member: usize) -> Tested {
        self.children[member].kill()?;
        self.children[member].wait()?;
        Ok(())
    }

    /// Closes the member's standard input and waits until it has left in order.
    pub(crate) fn leave(&mut self, member: usize) -> Tested {
        drop(self.children[member].stdin.take());
        let end = Instant::now() + DEADLINE;
        loop {
            match self.children[member].try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => return Err(self.failed(&format!("{member} ended with {status}"))),
                None if Instant::now() >= end => {
                    return Err(self.failed(&format!("{member} does not leave")));
                }
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Waits until the state of all members satisfies `reached`.
    pub(crate) fn wait(&self, what: &str, reached: impl Fn(&[MemberOutput]) -> bool) -> Tested {
        let end = Instant::now() + DEADLINE;
        let mut all = self.outputs.all.lock();
        while !reached(&all) {
            if all.iter().any(|output| output.problem.is_some()) {
                drop(all);
                return Err(self.failed(what));
            }
            if self.outputs.changed.wait_until(&mut all, end).timed_out() {
                drop(all);
                return Err(self.failed(&format!("{what}: not within {DEADLINE:?}")));
            }
        }
        Ok(())
    }

    /// Accesses the state of all members.
    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&[MemberOutput]) -> T) -> T {
        inspect(&self.outputs.all.lock())
    }

    /// A failure with everything known about the members.
    pub(crate) fn failed(&self, what: &str) -> Failed {
        let mut message = what.to_owned();
        for (number, output) in self.outputs.all.lock().iter().enumerate() {
            let owned = &output.owned;
            let reads = output.reads.len();
            let stderr = std::fs::read_to_string(self.stderr_path(number)).unwrap_or_default();
            let problem = output.problem.as_deref().unwrap_or("none");
            let head = format!("owns {owned:?}, read {reads}, problem: {problem}");
            message = format!("{message}\n--- member {number} {head}\n{stderr}");
        }
        Failed::from(message)
    }

    fn stderr_path(&self, number: usize) -> std::path::PathBuf {
        self.scratch.path().join(format!("{number}.stderr"))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for process in &mut self.children {
            // This fails for those that have ended as expected.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl MemberOutput {
    /// Parses a line from a member.
    fn note(&mut self, line: &str) -> Tested {
        let (word, rest) = line.split_once('\t').unwrap_or((line, ""));
        match word {
            "assigned" => {
                let numbers = rest.split(',').filter(|number| !number.is_empty());
                self.owned = Some(numbers.map(str::parse).collect::<Result<_, _>>()?);
            }
            "record" => {
                let mut fields = rest.splitn(3, '\t');
                let mut field = || fields.next().ok_or_else(|| format!("a short line: {line}"));
                let (partition, offset) = (field()?.parse()?, field()?.parse()?);
                self.reads.push(Read { partition, offset, content: field()?.to_owned() });
            }
            _ => return Err(Failed::from(format!("a line of neither kind: {line}"))),
        }
        Ok(())
    }
}

/// A member's command: the library's program with the arguments of its step.
pub(crate) fn command(program: &Command, arguments: &[&str]) -> Command {
    let mut command = super::library::again(program);
    command.args(arguments);
    command
}
