//! An online shop's orders, from HTTP to the warehouse, in one process with the broker: validated, encrypted,
//! deduplicated, split, routed, rate-limited, counted, written to a database, and searched for fraud and for
//! products that are bought together. The topology is in `pipeline.rs`; `orders.sql` has it in SQL.
//!
//! ```console
//! $ cargo run --example orders -- --seconds 120
//! ```
//!
//! A generator simulates the shop. It injects anomalies, and at the end the results are checked against them.
//! The program first prints the address of a live dashboard. Meanwhile, psql and any Kafka client can
//! read the results, as `readers` shows.

mod generator;
#[cfg(test)]
mod in_sql;
mod now;
mod page;
mod pipeline;
mod shop;
#[cfg(test)]
mod ten_minutes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use vltava::{Broker, Config};
use vltava_client::admin::NewTopic;
use vltava_client::{Client, ClientError, StartOffset};
use vltava_protocol::ErrorCode;
use vltava_sinks::MySql;
use vltava_streams::{Keys, Pipeline};

use generator::Planted;
use pipeline::Customer;

/// As in the binary: the decoders reserve what a request claims to hold.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of partitions of the order topics, and so of tasks.
const PARTITIONS: i32 = 4;
/// How long the pipeline may take to catch up at the end.
const CATCH_UP: Duration = Duration::from_mins(5);
/// For demonstration only. A real shop keeps its own keys in a private file.
const KEYS: &str = "example=b25seSBmb3IgdHJ5aW5nIHRoaXMgZXhhbXBsZSBvdXQ=";

/// Runs a shop's order pipeline inside a broker.
#[derive(Debug, Parser)]
struct Args {
    /// How long orders are sent.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The seed of the generator: the same seed generates the same orders.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Orders a second, on average.
    #[arg(long, default_value_t = 500)]
    rate: u64,
    /// Where the page is served.
    #[arg(long, default_value = "127.0.0.1:8080")]
    page: SocketAddr,
    /// Stores the data here, and resumes from existing data. Orders that are repeated within ten minutes are
    /// dropped as duplicates.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<std::path::PathBuf>,
    /// A file with keys, a line `id=32 bytes in base64` for each, instead of a well-known one.
    #[arg(long, value_name = "FILE")]
    keys: Option<std::path::PathBuf>,
    /// Keeps the tables `customers` and `revenue` of a database up to date. If one is missing, `vltava
    /// pipeline describe orders --admin ADDR` shows the statement that creates it.
    #[arg(long, value_name = "mysql://USER:PASSWORD@HOST/DATABASE")]
    mysql: Option<String>,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> ExitCode {
    match run(Args::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("orders: {failure}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> Result<(), Failure> {
    let keys = args.keys.as_ref().map_or_else(|| Keys::parse(KEYS), Keys::from_file)?;
    let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = Config::new().set("log.durability", "page-cache");
    let config = config.admin(anywhere).http(anywhere).postgres(anywhere);
    // Incoming orders contain card numbers.
    let config = config.seal(pipeline::INCOMING, &keys);
    let config = match &args.data_dir {
        Some(path) => config.data_dir(path),
        None => config,
    };
    let broker = Broker::start_async(config).await?;
    let mut client = Client::connect(&broker.bootstrap(), Duration::from_secs(10)).await?;
    create_topics(&mut client).await?;

    let app = pipeline::topology(&keys);
    if let Some(address) = &args.mysql {
        let customers = MySql::at(address)?.table("customers", "id");
        let customers = customers.columns(["orders", "items", "cents"]);
        app.sink("customers-in-mysql", pipeline::CUSTOMERS, customers);
        let revenue = MySql::at(address)?.table("revenue", "id");
        let revenue = revenue.columns(["category", "minute", "cents"]);
        app.sink("revenue-in-mysql", pipeline::REVENUE, revenue);
    }
    let running = tokio::task::block_in_place(|| app.run_in(&broker))?;
    let now = now::Now::follow(&running, broker.bootstrap());
    let page = page::serve(args.page, now).await;
    let page = page.map_err(|error| format!("cannot serve the page at {}: {error}", args.page))?;
    let http = broker.http_addr().ok_or("the broker serves no HTTP")?;
    let admin = broker.admin_addr().ok_or("the broker has no admin listener")?;
    let postgres = broker.postgres_addr().ok_or("the broker has no PostgreSQL port")?;
    let kafka = broker.bootstrap();
    println!("page=http://{page}/ kafka={kafka} http={http} admin={admin} postgres={postgres}");

    let (seed, rate, seconds) = (args.seed, args.rate, args.seconds);
    let shop = tokio::task::spawn_blocking(move || shop::open(http, seed, rate, seconds));
    let planted = shop.await??;
    println!(
        "{} orders were sent, {} of them twice, after {} invalid ones",
        planted.orders, planted.twice, planted.invalid
    );
    compare(&mut client, &running, &planted).await?;
    drop(client);
    tokio::task::block_in_place(move || {
        drop(running);
        broker.shutdown();
    });
    Ok(())
}

async fn create_topics(client: &mut Client) -> Result<(), Failure> {
    let topics = [pipeline::INCOMING, pipeline::ORDERS, pipeline::CONFIRMED, pipeline::CUSTOMERS];
    // One shop's clock that is ahead would make the orders of all others late.
    let ahead_max = ("message.timestamp.after.max.ms".to_owned(), "60000".to_owned());
    let topics = topics.map(|name| NewTopic {
        name: name.to_owned(),
        partitions: Some(PARTITIONS),
        configs: vec![ahead_max.clone()],
        ..NewTopic::default()
    });
    let there = ErrorCode::TopicAlreadyExists.code();
    for created in client.create_topics(&topics, false).await? {
        match created {
            Err(ClientError::Rejected { code, .. }) if code == there => {}
            created => _ = created?,
        }
    }
    Ok(())
}

/// Waits until every customer's totals match the generator's, and every fraud was detected.
async fn compare(
    client: &mut Client,
    running: &Pipeline,
    planted: &Planted,
) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        let tasks = running.status().tasks;
        // A stopped sink waits until its table is created.
        let (sinks, tasks): (Vec<_>, Vec<_>) = tasks.iter().partition(|task| task.sink.is_some());
        if let Some(reason) = tasks.iter().find_map(|task| task.stopped.clone()) {
            return Err(reason.into());
        }
        let are_written = sinks.iter().all(|sink| sink.lag == 0 || sink.stopped.is_some());
        let customers = newest(client, pipeline::CUSTOMERS).await?;
        let customers = customers.iter().filter_map(|(customer, bought)| {
            Some((customer.clone(), serde_json::from_str::<Customer>(bought).ok()?))
        });
        let is_right = customers.collect::<BTreeMap<_, _>>() == planted.customers;
        let alarms = newest(client, pipeline::ALARMS).await?;
        let is_found = |name: &&String| {
            let mentions = |alarm: &String| alarm.contains(&format!("card of {name} "));
            alarms.values().any(mentions)
        };
        let found = planted.frauds.iter().filter(is_found).count();
        if is_right && are_written && found == planted.frauds.len() {
            println!(
                "all {} customers have what they bought, and all {found} frauds were found",
                planted.customers.len()
            );
            return Ok(());
        }
        if begun.elapsed() > CATCH_UP {
            let frauds = planted.frauds.len();
            return Err(format!(
                "customers have just what was sent here: {is_right}; {found} of {frauds} frauds"
            )
            .into());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The newest value of each key of a topic; none if it does not exist yet.
async fn newest(client: &mut Client, topic: &str) -> Result<BTreeMap<String, String>, Failure> {
    let mut newest = BTreeMap::new();
    let Ok(topic) = client.topic(topic, false).await else { return Ok(newest) };
    let partitions: Vec<_> = topic.partitions.iter().map(|partition| partition.index).collect();
    let mut positions = client.start_offsets(&topic, &partitions, StartOffset::Earliest).await?;
    loop {
        let consumed = client.fetch(&topic, &mut positions, Duration::from_millis(50)).await?;
        if consumed.records.is_empty() {
            return Ok(newest);
        }
        let text = |bytes: Option<Vec<u8>>| {
            String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
        };
        newest.extend(
            consumed.records.into_iter().map(|record| (text(record.key), text(record.value))),
        );
    }
}
