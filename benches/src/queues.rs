//! What a job of a share group costs the broker: with and without an order by key, and next to records that
//! wait.

mod member;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use vltava_benches::fixtures::VALUE_BYTES;
use vltava_kit::Broker;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header};

use self::member::Member;
use crate::client::Client;
use crate::error::{BenchError, foreign};
use crate::vltava::{ANY_PORT, find_or_build, launch, scratch, serving};

const PARTITIONS: i32 = 6;
/// The defaults of the Java client, and the batch size of librdkafka.
const POLL_RECORDS: i32 = 500;
const JAVA_BATCH_BYTES: usize = 16_000;
const LARGE_BATCH_BYTES: usize = 1_000_000;
const MANY_KEYS: u64 = 10_000;
/// How often the orders are compared. The row has the comparison with the median ratio.
const REPETITIONS: usize = 3;
/// How many jobs a topic has. A run ends before them, or when its time is up.
const JOBS: u64 = 600_000;
const RUN_TIME: Duration = Duration::from_secs(2);
/// How many jobs follow the waiting records, and how many of one key's backlog are measured.
const LATER_JOBS: u64 = 200_000;
const BACKLOG_JOBS: u64 = 490;
/// The timeout for jobs that must all finish. It is less than the duration of a lock.
const FINISH_WITHIN: Duration = Duration::from_secs(25);
/// A time in the year 2100.
const FAR_FUTURE_MS: u64 = 4_102_444_800_000;
/// All groups have the same coordinator, and a new member gets its partitions at once.
const SETTINGS: [&str; 2] =
    ["offsets.topic.num.partitions=1", "group.share.assignment.interval.ms=0"];

/// Which broker, and which rows.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// A setting of the broker, as `key=value`.
    #[arg(long)]
    set: Vec<String>,
    /// Only the rows whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
}

/// The key of a record, and its `deliver-at`.
struct Job {
    key: Option<u64>,
    due_ms: Option<u64>,
}

/// What members have finished, and the broker's CPU time for it.
struct Cost {
    jobs: u64,
    polls: u64,
    time: Duration,
}

/// Why records wait.
#[derive(Clone, Copy)]
enum Backlog {
    /// Each is due at another time.
    Delayed,
    /// They have one key, and the first is delayed. Each has another time, so they are not stored as a range.
    BehindKey,
    /// They have one key, and are the jobs that are measured. Their batches have this size.
    OfKey(usize),
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let own = options.set.iter().map(String::as_str);
    let settings: Vec<&str> = SETTINGS.into_iter().chain(own).collect();
    println!("The broker's CPU time for a job, in µs.");
    for (keys, batch_bytes, member_counts) in [
        (MANY_KEYS, JAVA_BATCH_BYTES, &[1, 3, 8, 50][..]),
        (MANY_KEYS, LARGE_BATCH_BYTES, &[1, 8]),
        (100, JAVA_BATCH_BYTES, &[1, 3, 8]),
    ] {
        let name =
            |count| format!("{keys} keys, {} kB batches, {count} members", batch_bytes / 1000);
        let rows = member_counts.iter().map(|count| (name(count), *count));
        let rows: Vec<_> = rows.filter(|(name, _)| name.contains(&options.only)).collect();
        if !rows.is_empty() {
            let broker = launch(serving(&binary, &settings))?;
            compare_orders(&broker, keys, batch_bytes, &rows)?;
        }
    }
    for (backlog, what) in [
        (Backlog::OfKey(JAVA_BATCH_BYTES), "jobs of one key"),
        (Backlog::OfKey(LARGE_BATCH_BYTES), "the same, large batches"),
        (Backlog::Delayed, "delayed"),
        (Backlog::BehindKey, "behind one key"),
    ] {
        let mut smallest = None;
        for waiting in [500, 500_000, 1_000_000] {
            let name = format!("{waiting} waiting, {what}");
            if name.contains(&options.only) {
                print!("{name:<42}");
                measure_backlog(&binary, &settings, backlog, waiting, &mut smallest)?;
            }
        }
    }
    Ok(())
}

/// Prints a row for each number of members. They read the same topic, with and without an order.
fn compare_orders(
    broker: &Broker,
    keys: u64,
    batch_bytes: usize,
    rows: &[(String, usize)],
) -> Result<(), BenchError> {
    let mut client = Client::connect(broker.address())?;
    client.create_lasting_topic("jobs", PARTITIONS)?;
    client.await_coordinator()?;
    for partition in 0..PARTITIONS {
        let count = JOBS / PARTITIONS as u64;
        let keys = keys.div_ceil(PARTITIONS as u64);
        let key_of = |at: u64| noise(at + count * partition as u64) % keys;
        let jobs = (0..count).map(|at| Job { key: Some(key_of(at)), due_ms: None });
        produce(&mut client, partition, batch_bytes, jobs)?;
    }
    for (name, member_count) in rows {
        let mut measure = |group: String, order, poll_records: i32| {
            configure(&mut client, &group, order, false)?;
            let mut members = Member::join_all(broker.address(), &group, "jobs", *member_count)?;
            // The last jobs of a partition would leave its members idle.
            work(broker, &mut members, poll_records, JOBS * 3 / 4, RUN_TIME)
        };
        let mut samples = Vec::new();
        for repetition in 0..REPETITIONS {
            let group = |purpose| format!("{purpose}-{member_count}-{repetition}");
            let unordered = measure(group("unordered"), "none", POLL_RECORDS)?;
            samples.push((unordered.per_job(), measure(group("ordered"), "key", POLL_RECORDS)?));
        }
        let ratio = |(unordered, ordered): &(f64, Cost)| ordered.per_job() / unordered;
        samples.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        let (unordered, ordered) = samples.swap_remove(REPETITIONS / 2);
        // A poll has at most one record of each key.
        let poll_records = ordered.jobs.div_ceil(ordered.polls);
        let same_polls = measure(format!("small-{member_count}"), "none", poll_records as i32)?;
        let (ordered, same_polls) = (ordered.per_job(), same_polls.per_job());
        println!(
            "{name:<42}no order {unordered:>5.2}   by key {ordered:>6.2} = {:>4.1} times   \
             no order with its {poll_records:>3} jobs per poll {same_polls:>6.2}: {:.1} times",
            ordered / unordered,
            ordered / same_polls,
        );
    }
    Ok(())
}

/// Prints the rest of a row. `smallest` is the cost of a job in the first row with this kind of backlog.
fn measure_backlog(
    binary: &Path,
    settings: &[&str],
    backlog: Backlog,
    waiting: u64,
    smallest: &mut Option<f64>,
) -> Result<(), BenchError> {
    let dir = scratch()?;
    let options = serving(binary, settings).data_dir(&dir.path().join("data"));
    let mut broker = launch(options.clone().admin(ANY_PORT))?;
    let mut client = Client::connect(broker.address())?;
    client.create_lasting_topic("jobs", 1)?;
    client.await_coordinator()?;
    let waiting_jobs = (0..waiting).map(|at| match backlog {
        Backlog::Delayed => Job { key: None, due_ms: Some(FAR_FUTURE_MS + noise(at) % 86_400_000) },
        Backlog::BehindKey => Job { key: Some(u64::MAX), due_ms: Some(FAR_FUTURE_MS + at) },
        Backlog::OfKey(_) => Job { key: Some(u64::MAX), due_ms: None },
    });
    let (batch_bytes, first_jobs, later_jobs) = match backlog {
        Backlog::OfKey(batch_bytes) => (batch_bytes, 2, 0),
        Backlog::Delayed | Backlog::BehindKey => (LARGE_BATCH_BYTES, 1, LATER_JOBS),
    };
    produce(&mut client, 0, batch_bytes, waiting_jobs.chain([Job { key: None, due_ms: None }]))?;
    configure(&mut client, "queue", "key", true)?;
    let mut members = Member::join_all(broker.address(), "queue", "jobs", 1)?;

    // The coordinator has the whole backlog when the record after it is delivered.
    let memory = broker.process()?.own_bytes()? as f64;
    let before = broker.cpu_time()?;
    let begun = Instant::now();
    let mut held = Vec::new();
    let mut count = 0;
    while count < first_jobs {
        if begun.elapsed() > FINISH_WITHIN {
            println!("the job after them is not delivered");
            return Ok(());
        }
        count += members[0].poll(POLL_RECORDS)?;
        held.extend(members[0].hold());
    }
    members[0].accept(held);
    let reading = broker.cpu_time()?.saturating_sub(before).as_secs_f64();
    let mebibytes = (broker.process()?.own_bytes()? as f64 - memory) / 1_048_576.0;

    let later = (0..later_jobs).map(|at| Job { key: Some(noise(at) % MANY_KEYS), due_ms: None });
    produce(&mut client, 0, JAVA_BATCH_BYTES, later)?;
    let jobs = later_jobs.max(BACKLOG_JOBS);
    let cost = work(&broker, &mut members, POLL_RECORDS, jobs, FINISH_WITHIN)?;
    if cost.jobs < jobs {
        return Err(BenchError::TooLong("finishing all jobs"));
    }
    let ratio = cost.per_job() / *smallest.get_or_insert(cost.per_job());
    print!(
        "{:>6.2} = {ratio:.2} times   reading them {reading:.2} s, {mebibytes:.0} MiB",
        cost.per_job()
    );

    let (_, stall) = beside_commits(&mut client, || load_group_page(broker.admin()))?;
    print!("   its page: stall {stall:.0?}");
    broker.kill9()?;
    let broker = launch(options)?;
    let address = broker.address();
    let begun = Instant::now();
    let mut client = Client::connect(address)?;
    client.commit("other", "jobs", 0)?;
    let others = begun.elapsed();
    let (loading, stall) = beside_commits(&mut client, || members[0].reconnect(address))?;
    println!("   restart: others {others:.0?}, then it {loading:.1?}, stall {stall:.0?}");
    Ok(())
}

/// Requests the data of the console's page for the share group.
fn load_group_page(admin: &str) -> Result<(), BenchError> {
    let response = ureq::get(format!("http://{admin}/console/api/groups/queue")).call();
    let page = response.and_then(|mut it| it.body_mut().read_json::<serde_json::Value>());
    page.map(drop).map_err(foreign("the page of the group"))
}

/// Runs `act` while another group commits offsets. Returns its duration, and that of the slowest commit.
fn beside_commits(
    client: &mut Client,
    act: impl FnOnce() -> Result<(), BenchError> + Send,
) -> Result<(Duration, Duration), BenchError> {
    thread::scope(|scope| {
        let begun = Instant::now();
        let mut slowest = Duration::ZERO;
        let acting = scope.spawn(move || act().map(|()| begun.elapsed()));
        while !acting.is_finished() {
            let begun = Instant::now();
            client.commit("other", "jobs", 0)?;
            slowest = slowest.max(begun.elapsed());
        }
        Ok((acting.join().expect("a request does not panic")?, slowest))
    })
}

/// Lets the members poll until they have acquired so many jobs, or the time is up.
fn work(
    broker: &Broker,
    members: &mut [Member],
    poll_records: i32,
    jobs_max: u64,
    within: Duration,
) -> Result<Cost, BenchError> {
    let (jobs, polls) = (AtomicU64::new(0), AtomicU64::new(0));
    let before = broker.cpu_time()?;
    let begun = Instant::now();
    let poll = |member: &mut Member| -> Result<(), BenchError> {
        while jobs.load(Ordering::Relaxed) < jobs_max && begun.elapsed() < within {
            let count = member.poll(poll_records)?;
            jobs.fetch_add(count, Ordering::Relaxed);
            polls.fetch_add(u64::from(count > 0), Ordering::Relaxed);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = members.iter_mut().map(|it| scope.spawn(|| poll(it))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a member does not panic"))
    })?;
    let time = broker.cpu_time()?.saturating_sub(before);
    let cost = Cost { jobs: jobs.into_inner(), polls: polls.into_inner(), time };
    if cost.jobs == 0 { Err(BenchError::TooLong("the first job")) } else { Ok(cost) }
}

impl Cost {
    /// In microseconds.
    fn per_job(&self) -> f64 {
        self.time.as_secs_f64() * 1e6 / self.jobs as f64
    }
}

fn configure(
    client: &mut Client,
    group: &str,
    order: &str,
    has_delivery_times: bool,
) -> Result<(), BenchError> {
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("share.order", order),
        ("share.deliver.at", if has_delivery_times { "true" } else { "false" }),
    ];
    client.configure_group(group, &settings)
}

fn produce(
    client: &mut Client,
    partition: i32,
    batch_bytes: usize,
    jobs: impl Iterator<Item = Job>,
) -> Result<(), BenchError> {
    let mut builder = BatchBuilder::new(Codec::None, None);
    let mut jobs = jobs.peekable();
    while let Some(Job { key, due_ms }) = jobs.next() {
        let key = key.map(u64::to_be_bytes);
        let due = due_ms.map(|ms| ms.to_string());
        let header =
            due.as_ref().map(|ms| Header { key: b"deliver-at", value: Some(ms.as_bytes()) });
        let key = key.as_ref().map(|key| &key[..]);
        builder.append(Timestamp(0), key, Some(&[b'x'; VALUE_BYTES]), header.as_slice());
        if builder.bytes() >= batch_bytes || jobs.peek().is_none() {
            let batch = builder.build(&BatchFields::default()).expect("nothing is compressed");
            client.produce_to(("jobs", partition), &batch)?;
        }
    }
    Ok(())
}

/// A random number that is the same in every run (`SplitMix64`).
fn noise(number: u64) -> u64 {
    let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
