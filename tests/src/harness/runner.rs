//! The `main` of a test program: selects tests, checks what they need, runs them side by side in
//! [child processes](test_process), and prints the results in libtest's format, with their costs.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, ExitStatus};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use libtest_mimic::Arguments;
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
use tokio::signal::unix::{SignalKind, signal};

use super::need::Missing;
use super::scheduler::{Job, Scheduler, is_same};
use super::suite::Limit;
use super::test_process::{self, Event, Report, TestProcess};
use super::{Failed, Need, Suite, Test, Tested, broker};

/// More tests at a time would need more memory than a small machine with many cores has.
const CORES_MAX: usize = 8;
/// After this time without a result, the running tests are listed.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// A longer run ends with a list of this many tests.
const MOST_EXPENSIVE: usize = 20;
/// Enough for the tests with thousands of connections.
const OPEN_FILES: u64 = 1 << 16;

/// The environment variable that selects a [`Tier`].
const TIER: &str = "VLTAVA_TEST_TIER";

/// Which tests run, by whether they are [extended](Test::extended).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tier {
    Standard,
    Extended,
    All,
}

impl Tier {
    /// The tier with this name. Without a name, a filter selects from all tests.
    fn of(name: Option<&str>, arguments: &Arguments) -> Result<Self, String> {
        match name {
            None if arguments.filter.is_some() => Ok(Self::All),
            None | Some("standard") => Ok(Self::Standard),
            Some("extended") => Ok(Self::Extended),
            Some("all") => Ok(Self::All),
            Some(other) => Err(format!("{TIER} is {other:?}, not standard, extended or all")),
        }
    }

    fn has(self, test: &Test) -> bool {
        self == Self::All || test.is_extended == (self == Self::Extended)
    }
}

#[derive(Default)]
struct Results {
    passed: usize,
    skipped: usize,
    /// Names and reports.
    failed: Vec<(String, Failed)>,
    /// The CPU time of each test and each shared server.
    cpu_times: BTreeMap<String, Duration>,
}

#[derive(Clone, Copy, Default)]
struct Cost {
    wall_time: Duration,
    cpu_time: Duration,
}

impl Suite {
    /// Runs the tests that the command line selects. It takes libtest's arguments; a filter may have several
    /// parts, separated by commas.
    pub fn run(self) -> ExitCode {
        let mut tests = self.tests;
        if test_process::is_this_process() {
            tests.extend(installations(tests.iter()).into_iter().map(|job| job.test));
            test_process::serve(tests).expect("the runner has passed a socket");
            return ExitCode::SUCCESS;
        }
        let arguments = Arguments::from_args();
        let names: BTreeSet<_> = tests.iter().map(|test| &test.name).collect();
        assert_eq!(names.len(), tests.len(), "two tests have the same name");
        let count = tests.len();
        let tier = match Tier::of(std::env::var(TIER).ok().as_deref(), &arguments) {
            Ok(tier) => tier,
            Err(error) => {
                eprintln!("{error}");
                return ExitCode::FAILURE;
            }
        };
        tests.retain(|test| is_selected(test, &arguments));
        let selected = tests.len();
        tests.retain(|test| tier.has(test));
        if arguments.list {
            for test in &tests {
                println!("{}: test", test.name);
            }
            return ExitCode::SUCCESS;
        }
        prepare_process().expect("the test process can be prepared");
        if tier == Tier::Standard && tests.len() < selected {
            println!("\n{} further tests run with {TIER}=extended", selected - tests.len());
        }
        println!("\nrunning {} tests", tests.len());
        let begun = Instant::now();
        let filtered = count - tests.len();
        let mut results = Results::default();
        let jobs = jobs(tests, &mut results);
        // Some tests change the settings of their broker, and an external one is shared by all.
        let jobs_max = arguments.test_threads.or(broker::external().map(|_| 1));
        let cores = std::thread::available_parallelism().map_or(1, usize::from).min(CORES_MAX);
        let scheduler = Scheduler::new(jobs, cores as u32, jobs_max.unwrap_or(usize::MAX).max(1));
        let execution = Execution {
            scheduler,
            results,
            processes: BTreeMap::new(),
            not_installed: BTreeSet::new(),
        };
        execution.run().print(filtered, begun.elapsed())
    }
}

fn is_selected(test: &Test, arguments: &Arguments) -> bool {
    let matches =
        |part: &str| if arguments.exact { test.name == part } else { test.name.contains(part) };
    !arguments.ignored
        && (test.is_portable || broker::external().is_none())
        && arguments.filter.as_ref().is_none_or(|filter| filter.split(',').any(matches))
        && !arguments.skip.iter().any(|part| matches(part))
}

/// Replaces this process with one that has a clean environment, unless it has one already.
///
/// Brokers in this process would read settings and collectors of telemetry from it. And with
/// `RUST_BACKTRACE`, every decoding error in the fuzzer would capture a backtrace.
fn clean_environment() -> Tested {
    let is_inherited = |name: &OsString| {
        let name = name.to_string_lossy();
        let is_for_tests = name.starts_with("VLTAVA_TEST_") || name == "VLTAVA_BLESS";
        name.starts_with("VLTAVA_") && !is_for_tests
            || name.starts_with("OTEL_")
            || name == "NOTIFY_SOCKET"
    };
    let inherited: Vec<_> =
        std::env::vars_os().map(|(name, _)| name).filter(is_inherited).collect();
    if inherited.is_empty() && std::env::var_os("RUST_LIB_BACKTRACE").is_some_and(|it| it == "0") {
        return Ok(());
    }
    let mut command = Command::new(std::env::current_exe()?);
    for name in inherited {
        command.env_remove(name);
    }
    Err(command.args(std::env::args_os().skip(1)).env("RUST_LIB_BACKTRACE", "0").exec().into())
}

/// Undoes what this process has inherited, and would pass on to brokers.
fn prepare_process() -> Tested {
    clean_environment()?;
    umask(Mode::from_raw_mode(0o022));
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_FILES).min(OPEN_FILES);
    if current.is_some_and(|current| current < wanted) {
        // Some systems have a lower limit than they report. `Need::OpenFiles` checks the result.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
    // `nohup` ignores SIGHUP, and a shell ignores SIGINT in background jobs. Children inherit an ignored
    // signal, but not a handler. So a handler that does nothing takes its place.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u64::from_str_radix(ignored.unwrap_or("0").trim(), 16)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    for kind in [SignalKind::hangup(), SignalKind::interrupt(), SignalKind::terminate()] {
        if ignored & 1 << (kind.as_raw_value() - 1) != 0 {
            // The handler stays when the stream is dropped.
            drop(signal(kind)?);
        }
    }
    Ok(())
}

/// The tests that can run on this machine, and the installations that they wait for.
fn jobs(tests: Vec<Test>, results: &mut Results) -> Vec<Job> {
    let mut checked: BTreeMap<Need, Option<Missing>> = BTreeMap::new();
    let mut jobs = Vec::new();
    for test in tests {
        let check =
            |need: &Need| checked.entry(*need).or_insert_with(|| need.check().err()).clone();
        match test.needs.iter().find_map(check) {
            Some(missing) => results.skip(&test.name, &missing),
            None => jobs.push(Job { test, installs: None }),
        }
    }
    jobs.extend(installations(jobs.iter().map(|job| &job.test)));
    jobs
}

/// The installations that these tests wait for.
fn installations<'a>(tests: impl Iterator<Item = &'a Test>) -> Vec<Job> {
    let needs: BTreeSet<Need> = tests.flat_map(|test| test.needs.clone()).collect();
    // Maven's local repository is not safe for several processes, and Go would compile its library twice.
    let (maven, go) = (Arc::new(1), Arc::new(1));
    let mut jobs = Vec::new();
    for need in needs {
        let Some((name, install)) = need.installer() else { continue };
        let mut test = Test::new(format!("install::{name}"), install);
        test.takes(if need == Need::JAVA { 60 } else { 30 }, 70);
        test.limit = match need {
            Need::Maven(_) => Some(Arc::clone(&maven)),
            Need::Go | Need::GoWorker => Some(Arc::clone(&go)),
            _ => None,
        };
        jobs.push(Job { test, installs: Some(need) });
    }
    jobs
}

/// A [`TestProcess`] that has not ended.
struct Process {
    /// It is `None` after the start of the last test.
    socket: Option<TestProcess>,
    limit: Option<Limit>,
    /// Its running tests, with the time of their start and what they install.
    running: BTreeMap<String, (Instant, Option<Need>)>,
}

/// Starts the jobs that the scheduler chooses, and collects their results.
struct Execution {
    scheduler: Scheduler,
    results: Results,
    /// The processes, by the name of their first test.
    processes: BTreeMap<String, Process>,
    not_installed: BTreeSet<Need>,
}

impl Execution {
    fn run(mut self) -> Results {
        let (sender, events) = mpsc::channel();
        loop {
            while let Some(job) = self.scheduler.start() {
                if let Err(failed) = self.start(&job, sender.clone()) {
                    self.finish(job.test.name, job.installs, Err(failed), Cost::default());
                }
            }
            for process in self.processes.values_mut() {
                if !process.limit.as_ref().is_some_and(|limit| self.scheduler.has_pending(limit)) {
                    process.socket = None;
                }
            }
            if self.processes.is_empty() {
                return self.results;
            }
            match events.recv_timeout(SILENCE_MAX) {
                Ok((process, Event::Report(report))) => self.on_report(&process, report),
                Ok((process, Event::Exit(status))) => self.on_exit(&process, status),
                Err(_) => println!("still running: {}", self.scheduler.running().join(", ")),
            }
        }
    }

    fn start(&mut self, job: &Job, events: mpsc::Sender<(String, Event)>) -> Tested {
        let Job { test, installs } = job;
        if test.needs.iter().any(|need| self.not_installed.contains(need)) {
            return Err("an installation that it needs has failed".into());
        }
        let has_same_limit = |process: &Process| {
            test.limit.as_ref().is_some_and(|limit| is_same(process.limit.as_ref(), limit))
        };
        let shared = self.processes.iter().find(|(_, process)| has_same_limit(process));
        let key = shared.map_or(&test.name, |(key, _)| key).clone();
        let process = match self.processes.entry(key.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Process {
                socket: Some(TestProcess::start(move |event| {
                    let _ = events.send((key.clone(), event));
                })?),
                limit: test.limit.clone(),
                running: BTreeMap::new(),
            }),
        };
        process.running.insert(test.name.clone(), (Instant::now(), *installs));
        process.socket.as_ref().expect("this test was pending until now").run(&test.name);
        Ok(())
    }

    fn on_report(&mut self, key: &str, Report { test, failure, cpu_time }: Report) {
        let Some(test) = test else {
            let is_shared = self.processes[key].limit.is_some();
            let name = if is_shared { &format!("the shared server of {key}") } else { key };
            *self.results.cpu_times.entry(name.to_owned()).or_default() += cpu_time;
            return;
        };
        let running = self.processes.get_mut(key).and_then(|it| it.running.remove(&test));
        let (begun, installs) = running.expect("a process reports only the tests that it runs");
        let outcome = failure.map_or(Ok(()), |failure| Err(failure.into()));
        self.finish(test, installs, outcome, Cost { wall_time: begun.elapsed(), cpu_time });
    }

    fn on_exit(&mut self, key: &str, status: ExitStatus) {
        let process = self.processes.remove(key).expect("a process ends once");
        let failed = Failed::from(format!("its process has ended with {status}"));
        // For example, a fixture has panicked while it stopped.
        if process.running.is_empty() && !status.success() {
            self.results.add(format!("the end of {key}"), Err(failed.clone()), Cost::default());
        }
        for (test, (begun, installs)) in process.running {
            let cost = Cost { wall_time: begun.elapsed(), ..Cost::default() };
            self.finish(test, installs, Err(failed.clone()), cost);
        }
    }

    fn finish(&mut self, test: String, installs: Option<Need>, outcome: Tested, cost: Cost) {
        self.not_installed.extend(installs.filter(|_| outcome.is_err()));
        self.scheduler.finish(&test);
        self.results.add(test, outcome, cost);
    }
}

impl Results {
    fn add(&mut self, name: String, outcome: Tested, Cost { wall_time, cpu_time }: Cost) {
        println!(
            "test {name} ... {} ({:.1} s, CPU {:.1} s)",
            if outcome.is_ok() { "ok" } else { "FAILED" },
            wall_time.as_secs_f64(),
            cpu_time.as_secs_f64()
        );
        self.cpu_times.insert(name.clone(), cpu_time);
        match outcome {
            Ok(()) => self.passed += 1,
            Err(failed) => {
                // The run may take minutes longer, or be interrupted.
                for line in failed.message().unwrap_or_default().lines().take(3) {
                    println!("    {line:.300}");
                }
                self.failed.push((name, failed));
            }
        }
    }

    /// In continuous integration (`CI=true`), a skip would hide a gap, so it is a failure.
    fn skip(&mut self, name: &str, missing: &Missing) {
        let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
        if is_ci && *missing != Missing::Root {
            let failed = Failed::from(format!("cannot be skipped with CI=true: {missing}"));
            self.add(name.to_owned(), Err(failed), Cost::default());
        } else {
            println!("test {name} ... skipped: {missing}");
            self.skipped += 1;
        }
    }

    fn print_most_expensive(&self) {
        let mut sorted: Vec<_> = self.cpu_times.iter().collect();
        sorted.sort_by_key(|(_, cpu_time)| Reverse(**cpu_time));
        println!("\nthe most expensive tests, in CPU seconds with their child processes:");
        for (name, cpu_time) in sorted.into_iter().take(MOST_EXPENSIVE) {
            println!("{:8.1}  {name}", cpu_time.as_secs_f64());
        }
        let total: Duration = self.cpu_times.values().sum();
        println!("{:8.1}  all tests", total.as_secs_f64());
    }

    fn print(&self, filtered: usize, took: Duration) -> ExitCode {
        if self.passed + self.failed.len() > MOST_EXPENSIVE {
            self.print_most_expensive();
        }
        let Self { passed, skipped, failed, .. } = self;
        if !failed.is_empty() {
            println!("\nfailures:");
            for (name, failed) in failed {
                println!("\n---- {name} ----\n{}", failed.message().unwrap_or_default());
            }
            println!("\nfailures:");
            for (name, _) in failed {
                println!("    {name}");
            }
        }
        println!(
            "\ntest result: {}. {passed} passed; {} failed; {skipped} ignored; 0 measured; \
             {filtered} filtered out; finished in {:.2}s\n",
            if failed.is_empty() { "ok" } else { "FAILED" },
            failed.len(),
            took.as_secs_f64()
        );
        if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_selects_a_tier_and_a_filter_alone_selects_both() {
        let standard = Test::new("standard".to_owned(), || Ok(()));
        let mut extended = Test::new("extended".to_owned(), || Ok(()));
        extended.extended();
        for (name, filter, expected) in [
            (None, None, Some([true, false])),
            (None, Some("text"), Some([true, true])),
            (Some("standard"), Some("text"), Some([true, false])),
            (Some("extended"), None, Some([false, true])),
            (Some("all"), None, Some([true, true])),
            (Some("extend"), None, None),
        ] {
            let arguments = Arguments { filter: filter.map(str::to_owned), ..Arguments::default() };
            let tier = Tier::of(name, &arguments).ok();
            let selected = tier.map(|tier| [tier.has(&standard), tier.has(&extended)]);
            assert_eq!(selected, expected, "{name:?} {filter:?}");
        }
    }
}
