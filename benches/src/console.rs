//! The performance of the console: how long its pages take with thousands of topics, how fast it searches
//! records, and how much a search slows down producers.

use std::hint::black_box;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use memchr::memmem::Finder;
use vltava_benches::fixtures::{self, Values};
use vltava_protocol::record::compression::Codec;

pub(crate) use self::pages::ask;
use crate::client::Client;
use crate::error::BenchError;
use crate::figures::{Figures, milliseconds};
use crate::vltava::{Broker, find_or_build, scratch};

mod pages;

const TOPICS_MAX: i32 = 100_000;
const MEBIBYTES_MAX: usize = 16 << 10;
const BATCH_BYTES: usize = 64 << 10;
/// Clients without a login may do everything, and the pages for ACLs have something to show.
const SETTINGS: [&str; 4] = [
    "log.durability=page-cache",
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "audit.enable=false",
];
/// A text that is in no record.
const MISSING: &str = "NO SUCH TEXT";
/// The number of records that are produced to measure the latency, and the pause between them.
const RECORDS: usize = 2_000;
const PAUSE: Duration = Duration::from_millis(2);
/// The page asks this often.
const REFRESH: Duration = Duration::from_secs(2);
const WATCHED_FOR: Duration = Duration::from_secs(30);

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// The number of topics, with one partition each.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(i32).range(100..=i64::from(TOPICS_MAX)))]
    topics: i32,
    /// The number of consumer groups, each a record behind; also that of subjects and transactional ids.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(i32).range(1..=i64::from(TOPICS_MAX)))]
    groups: i32,
    /// The amount of data to search.
    #[arg(long, default_value_t = 512)]
    mebibytes: usize,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

/// Measures everything and prints it.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let dir = scratch()?;
    let broker = Broker::start_with_registry(&binary, dir.path(), &SETTINGS)?;
    let admin = broker.admin().ok_or(BenchError::Malformed("a start"))?;
    let mut figures = Figures::default();
    pages::populate(&broker, options.topics, options.groups)?;
    watching(&broker, admin, &mut figures)?;
    pages::measure(admin, &mut figures)?;
    searches(options, admin, &mut Client::connect(broker.address())?, &mut figures)?;
    figures.print(options.json);
    Ok(())
}

/// Measures what the periodic checks for findings and an open overview page cost the broker.
fn watching(broker: &Broker, admin: SocketAddr, figures: &mut Figures) -> Result<(), BenchError> {
    for (name, is_open) in [("nobody looks", false), ("the overview is open", true)] {
        let (before, begun) = (broker.processor_time()?, Instant::now());
        let mut loads = Vec::new();
        while begun.elapsed() < WATCHED_FOR {
            if is_open {
                let asked = Instant::now();
                ask(admin, "overview")?;
                loads.push(milliseconds(asked.elapsed()));
            }
            thread::sleep(REFRESH);
        }
        let busy = broker.processor_time()?.saturating_sub(before).as_secs_f64();
        let percent = 100.0 * busy / begun.elapsed().as_secs_f64();
        figures.add(&format!("processor time, {name}"), "% of a core", None, vec![percent]);
        if is_open {
            // Unlike loads in quick succession, most of these wait for new statistics.
            figures.add("page: overview, every 2 s", "ms", Some(pages::PAGE_MS), loads);
        }
    }
    Ok(())
}

/// Measures how fast records are searched, compared with a plain search of the same bytes, and the latency of
/// producers during the search.
fn searches(
    options: &Options,
    admin: SocketAddr,
    client: &mut Client,
    figures: &mut Figures,
) -> Result<(), BenchError> {
    let batch = fixtures::batch_of(Values::Noise(800), 0, BATCH_BYTES, Codec::None).bytes;
    client.create_ready_topic("hay", 1)?;
    for _ in 0..(options.mebibytes.min(MEBIBYTES_MAX) << 20) / batch.len() {
        client.produce("hay", &batch)?;
    }
    let path = format!("search?topic=hay&budget=10000&text={}", MISSING.replace(' ', "%20"));
    let (mut found, mut bare) = (Vec::new(), Vec::new());
    let hay = batch.repeat((64 << 20) / batch.len());
    for _ in 0..5 {
        let answer = ask(admin, &path)?;
        let number = |name: &str| answer[name].as_f64().ok_or(BenchError::Malformed("a search"));
        found.push(number("scanned_bytes")? / number("took_us")? / 1e3);
        let begun = Instant::now();
        black_box(Finder::new(MISSING).find(black_box(&hay)));
        bare.push(hay.len() as f64 / begun.elapsed().as_secs_f64() / 1e9);
    }
    figures.add("search, which rests half of its time", "GB/s", None, found);
    figures.add("the same text in memory, all of the time", "GB/s", None, bare);

    client.create_ready_topic("others", 1)?;
    let alone = waits(client)?;
    let is_over = AtomicBool::new(false);
    let beside = thread::scope(|scope| {
        let searching = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                ask(admin, &path)?;
            }
            Ok(())
        });
        let beside = waits(client);
        is_over.store(true, Ordering::Relaxed);
        searching.join().expect("it does not panic").and(beside)
    })?;
    figures.add("acknowledged, p99, without a search", "ms", None, vec![alone]);
    figures.add("the same beside one search after the other", "ms", None, vec![beside]);
    Ok(())
}

/// The 99th percentile of the acknowledgment latency, in milliseconds.
fn waits(client: &mut Client) -> Result<f64, BenchError> {
    let record = fixtures::batch(256, Codec::None).bytes;
    let mut samples = Vec::with_capacity(RECORDS);
    for _ in 0..RECORDS {
        let begun = Instant::now();
        client.produce("others", &record)?;
        samples.push(milliseconds(begun.elapsed()));
        thread::sleep(PAUSE);
    }
    samples.sort_by(f64::total_cmp);
    Ok(samples[RECORDS * 99 / 100])
}
