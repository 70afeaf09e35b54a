//! Runs real nodes and their clients in one thread, with faults. A seed determines the whole history.
//!
//! ```text
//! simulate_nodes --seeds 1000             new seeds, each in its own process
//! simulate_nodes --seed 42 --log info     one seed again, with the logs of all nodes
//! ```
//!
//! `docs/internals/simulation.md` explains how it works.

use std::fmt;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use clap::{Parser, ValueEnum};
use rustix::time::{ClockId, clock_gettime};
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use self::bugs::Bug;
use self::scenarios::Scenario;

mod bounds;
mod bugs;
mod case;
mod checks;
mod damage;
mod directed;
mod disks;
mod faults;
mod groups;
mod history;
mod honesty;
mod identifiers;
mod ledger;
mod liveness;
mod members;
mod network;
mod operator;
mod panics;
mod process;
mod recoveries;
mod scenarios;
mod system;
mod transactions;
mod workload;
mod world;

/// A run that takes longer in real time has blocked its thread.
const RUN_MAX: Duration = Duration::from_mins(5);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The deterministic simulator of whole nodes.
#[derive(Parser)]
struct Arguments {
    #[arg(long, value_enum, default_value_t = Scenario::Faults)]
    scenario: Scenario,
    /// The seed, or the first one; from the clock by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Run this many seeds, each in its own process.
    #[arg(long)]
    seeds: Option<u64>,
    /// Run the seeds that are multiples of this twice, and compare their histories.
    #[arg(long, default_value_t = 10, requires = "seeds")]
    twice_every: u64,
    /// Plant this bug in the product. A release build has none.
    #[arg(long, value_enum)]
    bug: Option<Bug>,
    /// Print the logs from this level on.
    #[arg(long, conflicts_with = "seeds")]
    log: Option<Level>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // This function of `rustix` bypasses the C library, so it reads the real clock.
    let from_clock = || (clock_gettime(ClockId::Realtime).tv_sec as u64) << 16;
    let seed = arguments.seed.unwrap_or_else(from_clock);
    let has_passed = match arguments.seeds {
        Some(count) => run_many(&arguments, seed..seed + count),
        None => run_one(&arguments, seed),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a seed in this process, and prints one line about it.
fn run_one(arguments: &Arguments, seed: u64) -> bool {
    // The few files that bypass the simulated disks.
    let directory = std::env::temp_dir().join(format!("vltava-nodes-{}", std::process::id()));
    // A run that was killed may have had the same process id.
    let _ = std::fs::remove_dir_all(&directory);
    let entered =
        std::fs::create_dir(&directory).and_then(|()| std::env::set_current_dir(&directory));
    if let Err(error) = entered {
        println!("cannot use {}: {error}", directory.display());
        return false;
    }
    let result = system::start(seed).and_then(|()| {
        if let Some(level) = arguments.log {
            let logs = tracing_subscriber::fmt().with_timer(SimulatedTime).with_ansi(false);
            logs.with_max_level(level).init();
        }
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            ledger::violate(panic.to_string());
        }));
        arguments.bug.map_or(Ok(()), Bug::plant)?;
        arguments.scenario.run(seed)
    });
    if let Err(error) = std::fs::remove_dir_all(&directory) {
        eprintln!("cannot remove {}: {error}", directory.display());
    }
    let time = system::now();
    let hash = history::hash();
    match &result {
        Ok(summary) => println!("seed {seed} passes: {summary}, {time:.0?}, history {hash:016x}"),
        Err(violation) => println!("seed {seed} fails at {time:.3?}: {violation}"),
    }
    result.is_ok()
}

/// Hash maps take their keys from the randomness once per thread, and killed nodes leak their memory. So each
/// seed needs a new process.
fn run_many(arguments: &Arguments, seeds: std::ops::Range<u64>) -> bool {
    let scenario = arguments.scenario.to_possible_value().expect("no scenario is hidden");
    let bug = arguments.bug.map(|bug| bug.to_possible_value().expect("no bug is hidden"));
    let mut failures = 0;
    for seed in seeds.clone() {
        let number = seed.to_string();
        let mut options = vec!["--scenario", scenario.get_name(), "--seed", &number];
        options.extend(bug.iter().flat_map(|bug| ["--bug", bug.get_name()]));
        let result = run_child(&options).and_then(|first| {
            if !seed.is_multiple_of(arguments.twice_every) {
                return Ok(first);
            }
            let second = run_child(&options)?;
            if first == second {
                Ok(first)
            } else {
                Err(format!("two histories:\n{first}{second}"))
            }
        });
        match result {
            Ok(line) => print!("{line}"),
            Err(failure) => {
                failures += 1;
                let options = options.join(" ");
                println!("{}\n  replay: simulate_nodes {options} --log info", failure.trim_end());
            }
        }
    }
    println!("{failures} of the seeds {seeds:?} fail");
    failures == 0
}

/// Returns the line that the run has printed, as an error if it has failed.
fn run_child(options: &[&str]) -> Result<String, String> {
    let run = || {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = command.args(options).stdout(Stdio::piped()).spawn()?;
        let mut waited = Duration::ZERO;
        while child.try_wait()?.is_none() {
            if waited > RUN_MAX {
                child.kill()?;
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
            waited += EXIT_POLL_INTERVAL;
        }
        child.wait_with_output()
    };
    let output = run().map_err(|error| format!("cannot run a seed: {error}"))?;
    let line = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.code() {
        Some(0) => Ok(line),
        Some(_) => Err(line),
        None => Err(format!("the run has blocked its thread, or has crashed: {}", output.status)),
    }
}

/// Begins each log line with the simulated time and the machine.
struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let machine =
            process::running().map_or_else(|| "simulator".to_owned(), |it| it.to_string());
        write!(writer, "{:8.3} {machine:9}", system::now().as_secs_f64())
    }
}
