//! Runs rounds of [`vltava_tests::chaos`]: all kinds of clients on a secured cluster, with faults and an
//! operator.
//!
//! ```text
//! chaos --minutes 60             new seeds
//! chaos --minutes 0 --seed 42    the steps of one round again, but with other timing
//! chaos --minutes 0 --upgrade    one round that upgrades, rolls back, upgrades and finalizes
//! chaos --step StallDisk,Write   only one step, whose description has these words, on three nodes
//! chaos --restores               destroys the cluster several times in a round, and restores a random point
//! chaos --tiering                keeps old records only in an S3 server, which has outages
//! chaos --binary ./vltava        a release binary as the nodes
//! chaos --disasters              more faults than replication tolerates, and an operator who follows advice
//! ```
//!
//! If `VLTAVA_TEST_SECOND_BINARY` names a binary of release 1.1, or else `VLTAVA_TEST_FIRST_BINARY` one of
//! 1.0, `--upgrade` goes from that to this build or to `--binary`. Otherwise it goes from this build to a
//! version that only the tests support.
//!
//! Each round has a new cluster and the next seed. It grows to five nodes and back: from one node with an odd
//! seed, and with an even one from three, whose links are also cut.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use vltava_tests::chaos::schedule::{Schedule, Step};
use vltava_tests::chaos::{self, Binaries, disasters};
use vltava_tests::harness::{Release, Tested, broker, report};

/// As in the shipped binary, because this program is also the nodes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Injects faults into a cluster, and changes it, while clients use it.
#[derive(Parser)]
#[allow(clippy::struct_excessive_bools, reason = "they are the flags of a command")]
struct Arguments {
    /// Stop after this many minutes, at the end of a round.
    #[arg(long, default_value_t = 5.0)]
    minutes: f64,
    /// The seed of the first round; random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// The steps of a round, in addition to those that add, remove, upgrade or restore nodes.
    #[arg(long, default_value_t = 18)]
    steps: usize,
    /// Run a step whose printed description contains these texts, such as `StallDisk,One,Sync`, on three
    /// nodes and instead of all others. It can be repeated.
    #[arg(long, value_name = "TEXTS", conflicts_with_all = ["steps", "upgrade", "restores", "disasters"])]
    step: Vec<String>,
    /// Upgrade three nodes, roll them back, upgrade them again and finalize, instead of adding nodes.
    #[arg(long)]
    upgrade: bool,
    /// Destroy the cluster several times and restore a random point on other nodes, instead of adding nodes.
    #[arg(long, conflicts_with_all = ["upgrade", "disasters"])]
    restores: bool,
    /// Tier all topics that are not compacted, in an S3 server that has outages. It needs `minio` and `curl`.
    #[arg(long, conflicts_with = "disasters")]
    tiering: bool,
    /// Run this `vltava` instead of the tests' own build. It has no pipelines in Rust, and no next version.
    #[arg(long, value_name = "PATH")]
    binary: Option<String>,
    /// Cause disasters on three nodes, with `--steps` faults in a round, and follow the product's advice.
    #[arg(long, conflicts_with_all = ["upgrade", "binary", "only"])]
    disasters: bool,
    /// Run only the workloads with these names, such as `pipeline,sql`.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(chaos::workload_names()))]
    only: Vec<String>,
    /// Only print the steps of the first round.
    #[arg(long)]
    dry_run: bool,
}

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    if std::env::args().any(|argument| argument == "--counts") {
        return vltava_tests::embedded::main().map(|()| ExitCode::SUCCESS);
    }
    if broker::is_asked_for() {
        return Ok(vltava_tests::under_test::main());
    }
    if let Err(failed) = run(&Arguments::parse()) {
        println!("failed: {}", failed.message().unwrap_or("no message"));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

fn run(arguments: &Arguments) -> Tested {
    let end = Instant::now() + Duration::from_secs_f64(arguments.minutes * 60.0);
    let own = std::env::current_exe()?;
    let own = own.to_str().ok_or("paths are UTF-8 here")?;
    let binaries = match &arguments.binary {
        Some(_) if arguments.upgrade && Release::newest_real().is_none() => {
            return Err(
                "an upgrade to `--binary` needs the real binary of an earlier release".into()
            );
        }
        Some(vltava) => Binaries { vltava, pipelines: None },
        None => Binaries { vltava: own, pipelines: Some(own) },
    };
    let first = arguments.seed.unwrap_or_else(|| uuid::Uuid::new_v4().as_u64_pair().0 >> 16);
    let plan: fn(u64, usize) -> Schedule = if arguments.upgrade {
        Schedule::upgrade
    } else if arguments.restores {
        Schedule::restores
    } else {
        Schedule::new
    };
    let plan = |seed| -> Tested<Schedule> {
        let mut schedule = match &arguments.step[..] {
            [] => plan(seed, arguments.steps),
            patterns => Schedule::matching(seed, patterns)?,
        };
        if arguments.binary.is_some() || schedule.release != Release::Current {
            println!("no disk stalls in this round: only the tests' own build has that fault");
            schedule.steps.retain(|step| !matches!(step, Step::StallDisk(_)));
        }
        Ok(if arguments.tiering { schedule.tiered() } else { schedule })
    };
    let plan_disasters = |seed| disasters::schedule::Schedule::new(seed, arguments.steps);
    if arguments.dry_run {
        if arguments.disasters {
            plan_disasters(first).disasters.iter().for_each(|faults| println!("{faults:?}"));
        } else {
            plan(first)?.steps.iter().for_each(|step| println!("{step:?}"));
        }
        return Ok(());
    }
    for seed in first.. {
        if arguments.disasters {
            report::capture(|| disasters::run(own, &plan_disasters(seed)))?;
        } else {
            let schedule = plan(seed)?;
            let only = &arguments.only;
            let selects = |name: &str| only.is_empty() || only.iter().any(|it| it == name);
            report::capture(|| chaos::run(binaries, &schedule, &selects))?;
        }
        if Instant::now() >= end {
            println!("seeds {first} to {seed} passed");
            break;
        }
    }
    Ok(())
}
