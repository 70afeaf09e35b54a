//! What calls to a worker cost, with the example in Go.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use vltava_kit::Process;
use vltava_kit::broker::stable_port;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

use crate::client::{Client, until_served};
use crate::compare::contents::{Contents, Values};
use crate::error::{BenchError, foreign, io_error};
use crate::sql::admin::Admin;
use crate::sql::print_head;
use crate::vltava::{ANY_PORT, find_or_build, launch, scratch, serving};

const CUSTOMERS: usize = 10_000;
const BATCH_RECORDS: u32 = 5000;
/// The single orders whose latency is measured.
const PROBES: usize = 1000;
const ROWS: [(&str, &str); 3] = [
    ("no worker", "SELECT * FROM orders"),
    ("by the record's key", "SELECT * FROM WORKER(spent, orders, _key)"),
    ("by a field", "SELECT * FROM WORKER(spent, orders, customer)"),
];

/// Which broker, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// The records of the backlog.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=50_000_000))]
    records: u32,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let dir = scratch()?;
    let port = stable_port()?;
    let worker = start_worker(dir.path(), port)?;
    print_head(&[
        "state",
        "events/s",
        "CPU seconds per million: broker",
        "worker",
        "latency in ms: median",
        "p99",
    ]);
    for (name, query) in ROWS {
        println!("| {name} | {} |", measure(&binary, (&worker, port), query, options.records)?);
    }
    Ok(())
}

fn start_worker(dir: &Path, port: u16) -> Result<Process, BenchError> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../broker/examples/workers/spent.go");
    let program = dir.join("spent");
    let mut go = Command::new("go");
    go.args(["build", "-o"]).arg(&program).arg(source);
    let built = go.output().map_err(io_error("cannot run go"))?;
    if !built.status.success() {
        return Err(foreign("go build")(String::from_utf8_lossy(&built.stderr)));
    }
    let worker = Process::start(Command::new(program).arg(port.to_string()))?;
    until_served(|| TcpStream::connect(("127.0.0.1", port)).map_err(io_error("cannot connect")))?;
    Ok(worker)
}

/// Runs a query in a new broker, and returns the cells of its row.
fn measure(
    binary: &Path,
    (worker, port): (&Process, u16),
    query: &str,
    records: u32,
) -> Result<String, BenchError> {
    let broker = launch(serving(binary, &["log.durability=page-cache"]).admin(ANY_PORT))?;
    let admin = Admin::of(&broker);
    let mut client = Client::connect(broker.address())?;
    admin.create_worker("spent", &format!("http://127.0.0.1:{port}"))?;
    client.create_lasting_topic("orders", 1)?;
    client.create_lasting_topic("results", 1)?;
    client.await_coordinator()?;
    let mut orders = Orders::new(query.contains("WORKER"));
    for first in (0..records).step_by(BATCH_RECORDS as usize) {
        client.produce("orders", &orders.batch(BATCH_RECORDS.min(records - first)))?;
    }

    let mut results = Values::of(broker.address(), "results")?;
    let begun = Instant::now();
    let before = [broker.cpu_time()?, worker.cpu_time()?];
    admin.create("spending", "results", query)?;
    let found = results.read_to(records.into())?;
    let rate = f64::from(records) / begun.elapsed().as_secs_f64();
    let spent = [
        broker.cpu_time()?.saturating_sub(before[0]),
        worker.cpu_time()?.saturating_sub(before[1]),
    ];
    let [of_broker, of_worker] = spent.map(|it| it.as_secs_f64() * 1e6 / f64::from(records));
    found.must_equal(orders.expected)?;

    let mut latencies = Vec::new();
    for end in (i64::from(records) + 1..).take(PROBES) {
        let batch = orders.batch(1);
        let sent = Instant::now();
        client.produce("orders", &batch)?;
        results.read_to(end)?.must_equal(orders.expected)?;
        latencies.push(sent.elapsed());
    }
    admin.check("spending")?;
    latencies.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| {
        latencies[PROBES * percent / 100].div_duration_f64(Duration::from_millis(1))
    });
    Ok(format!("{rate:.0} | {of_broker:.1} | {of_worker:.1} | {median:.2} | {p99:.2}"))
}

/// Makes orders, and computes their results in a plain loop.
struct Orders {
    is_summed: bool,
    spent: Vec<u64>,
    expected: Contents,
}

impl Orders {
    fn new(is_summed: bool) -> Self {
        Self { is_summed, spent: vec![0; CUSTOMERS], expected: Contents::default() }
    }

    fn batch(&mut self, records: u32) -> Bytes {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for _ in 0..records {
            let id = self.expected.records;
            let index = id as usize * 7919 % CUSTOMERS;
            let total = id % 997;
            let customer = format!("c-{index}");
            let order = format!(r#"{{"id":{id},"customer":"{customer}","total":{total}}}"#);
            let time = Timestamp(1_700_000_000_000 + id.cast_signed());
            builder.append(time, Some(customer.as_bytes()), Some(order.as_bytes()), &[]);
            self.spent[index] += total;
            let sum = format!(r#"{{"customer":"{customer}","spent":{}}}"#, self.spent[index]);
            self.expected.add_record(&[], if self.is_summed { sum } else { order }.as_bytes());
        }
        builder.build(&BatchFields::default()).expect("it has records")
    }
}
