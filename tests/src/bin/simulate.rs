//! Runs simulated histories until a limit is reached, and prints the scenario of one that fails.
//!
//! ```text
//! simulate --seeds 1000 --minutes 5        new seeds
//! simulate --seed 42 --seeds 1 --trace     one seed again, with everything that happened
//! simulate --of transactions --seeds 1000  the same with coordinators and their clients
//! simulate --planted all                   with each planted bug: is it found?
//! ```

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use vltava_sim::coverage::Coverage;
use vltava_sim::plan::Plan;
use vltava_sim::simulate::{Outcome, run, scenario, shrink};
use vltava_sim::{coordinators, expiry, groups, store, transactions};

/// The fewest steps of a history that counts toward `--seeds`.
const STEPS_MIN: u64 = 2000;
/// The time between two progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);

/// The deterministic simulator of a cluster, with faulty disks, power, networks and clients.
#[derive(Parser)]
struct Arguments {
    /// What to simulate.
    #[arg(long, value_enum, default_value_t = Subject::Logs)]
    of: Subject,
    /// Stop after this many seeds.
    #[arg(long, default_value_t = u64::MAX)]
    seeds: u64,
    /// Stop after this many minutes.
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// The first seed; random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Print everything that happens, including the product's log.
    #[arg(long)]
    trace: bool,
    /// Do not shorten the scenario of a failing seed.
    #[arg(long)]
    whole: bool,
    /// Continue after a failure.
    #[arg(long)]
    all: bool,
    /// How many of the last events to print for a shortened scenario.
    #[arg(long, default_value_t = 100)]
    lines: usize,
    /// Plant this bug, or `all` one after the other, and report how many seeds it takes to find each.
    #[cfg(feature = "planted-bugs")]
    #[arg(long)]
    planted: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Subject {
    /// Replicated logs, with producers, consumers and compaction.
    Logs,
    /// The coordinators of consumer groups and share groups, with their members.
    Groups,
    /// The coordinators of a streams group, with its threads and changing topics.
    StreamsGroups,
    /// The coordinators of transactions, with producers and partitions.
    Transactions,
    /// The expiry of offsets and transactional ids, with a wrong clock on one node.
    Expiry,
    /// Backups to a faulty object store, and restores from it.
    Store,
    /// A tiered topic in such a store, with and without backups.
    Tiering,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace {
        tracing_subscriber::fmt().without_time().with_ansi(false).init();
    }
    // A panic only fences the group; the violation reports it.
    std::panic::set_hook(Box::new(|panic| eprintln!("{panic}")));
    let first = arguments.seed.unwrap_or_else(|| RandomState::new().build_hasher().finish() >> 16);
    #[cfg(feature = "planted-bugs")]
    if let Some(name) = &arguments.planted {
        return hunt(name, first, arguments.seeds.min(20_000));
    }
    match arguments.of {
        Subject::Logs => simulate(&arguments, first),
        Subject::Groups => coordinate(&arguments, first, groups::run),
        Subject::StreamsGroups => coordinate(&arguments, first, groups::run_streams),
        Subject::Transactions => coordinate(&arguments, first, transactions::run),
        Subject::Expiry => coordinate(&arguments, first, expiry::run),
        Subject::Store => coordinate(&arguments, first, store::run),
        Subject::Tiering => coordinate(&arguments, first, store::tiered::run),
    }
}

/// Runs histories of coordinators or backups. Their scenarios are not shortened.
fn coordinate(
    arguments: &Arguments,
    first: u64,
    run: fn(u64) -> coordinators::Outcome,
) -> ExitCode {
    let end = Instant::now() + Duration::from_secs_f64(arguments.minutes * 60.0);
    let mut coverage = Coverage::default();
    let mut count = 0;
    let mut failures = 0;
    while count < arguments.seeds && Instant::now() < end && (failures == 0 || arguments.all) {
        let seed = first + count;
        let outcome = run(seed);
        count += 1;
        coverage.add(&outcome.coverage);
        if let Some(violation) = &outcome.violation {
            failures += 1;
            println!("seed {seed} fails: {violation}");
            if !arguments.all {
                outcome.scenario.iter().for_each(|(at, action)| println!("{at:>9} {action}"));
            }
        }
    }
    println!("{coverage}\n{count} seeds from {first}, {failures} fail");
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn simulate(arguments: &Arguments, first: u64) -> ExitCode {
    let begun = Instant::now();
    let limit = Duration::from_secs_f64(arguments.minutes * 60.0);
    let mut coverage = Coverage::default();
    let mut steps = 0;
    let mut count = 0;
    let mut failures = 0;
    // Only long histories count, and a plan does not determine the length of its history.
    let mut long = 0;
    let mut reported = begun;
    while long < arguments.seeds && begun.elapsed() < limit {
        let seed = first + count;
        let plan = Plan::of_seed(seed);
        let outcome = run(&plan, arguments.trace);
        for line in &outcome.trace {
            println!("{line}");
        }
        count += 1;
        steps += outcome.steps;
        long += u64::from(outcome.steps >= STEPS_MIN);
        coverage.add(&outcome.coverage);
        if outcome.violation.is_some() {
            failures += 1;
            report_failure(arguments, seed, &plan, &outcome);
            if !arguments.all {
                break;
            }
        }
        if reported.elapsed() > PROGRESS_EVERY {
            reported = Instant::now();
            println!("{count} seeds, {:.1} a second", count as f64 / begun.elapsed().as_secs_f64());
        }
    }
    println!("{coverage}");
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    println!(
        "{count} seeds from {first}, {long} of {STEPS_MIN} steps and more, {failures} fail, \
         {steps} steps, {rate:.1} seeds a second"
    );
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn report_failure(arguments: &Arguments, seed: u64, plan: &Plan, outcome: &Outcome) {
    let Some(violation) = &outcome.violation else { return };
    println!("seed {seed} fails: {violation}");
    if arguments.whole || arguments.all {
        return;
    }
    let short = shrink(plan, violation);
    let outcome = run(&short, true);
    let skipped = outcome.trace.len().saturating_sub(arguments.lines);
    for line in &outcome.trace[skipped..] {
        println!("{line}");
    }
    println!("{}", scenario(&short));
    println!("fails: {}", outcome.violation.expect("it was shrunk to fail"));
}

#[cfg(feature = "planted-bugs")]
fn hunt(name: &str, first: u64, seeds_max: u64) -> ExitCode {
    use vltava_sim::planted::{BUGS, hunt};

    std::panic::set_hook(Box::new(|_| {}));
    let wanted: Vec<_> = BUGS.iter().filter(|(bug, _)| name == "all" || *bug == name).collect();
    if wanted.is_empty() {
        println!("no bug is called {name}");
        return ExitCode::FAILURE;
    }
    let mut is_blind = false;
    for (name, bug) in wanted {
        if let Some(caught) = hunt(*bug, first, seeds_max) {
            println!("{name:<34} caught after {:>5} seeds: {}", caught.seeds, caught.violation);
        } else {
            println!("{name:<34} NOT caught in {seeds_max} seeds from {first}");
            is_blind = true;
        }
    }
    if is_blind { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
