//! The records of `queries` and `neighbors`, and the node that gets them. All are JSON objects with a key.

use std::fs::File;
use std::path::Path;

use postgres::{Client, NoTls, SimpleQueryMessage};
use vltava_benches::nexmark::Event;
use vltava_kit::{Broker, Tested};

use crate::sql::input::Part;
use crate::vltava::{ANY_PORT, launch, serving};

/// 2024-01-02T00:00:00Z. The orders end at this time regardless of their number, so a query can name it.
const END_MS: i64 = 1_704_153_600_000;
const PERIOD_MS: i64 = 25;
const REGIONS: u64 = 50;
const STATUSES: [&str; 4] = ["created", "charged", "shipped", "arrived"];

/// Orders of about 241 bytes. Three million of them have 200,000 different customers.
pub(crate) fn orders(records: u32) -> impl Iterator<Item = Event> {
    let buyers = u64::from(records / 15).max(1);
    (0..records).map(move |id| {
        let time = END_MS - i64::from(records - id) * PERIOD_MS;
        let (who, what) = (scramble(2 * u64::from(id)), scramble(2 * u64::from(id) + 1));
        let (customer, region) = (who % buyers, (who >> 32) % REGIONS);
        let (amount, quantity) = (what % 100_000, (what >> 20) % 9 + 1);
        let (status, item) = (STATUSES[(what >> 30) as usize % 4], (what >> 32) % 100_000);
        let page = item % 1000;
        let value = format!(
            "{{\"id\":{id},\"customer\":\"customer-{customer:06}\",\"region\":\"region-{region:02}\",\
             \"amount\":{amount},\"quantity\":{quantity},\"status\":\"{status}\",\
             \"url\":\"https://shop.example.com/catalog/{page}/item/{item}?ref=mail\",\
             \"note\":\"leave this at the front door\",\"created_ms\":{time}}}"
        );
        Event { topic: "orders", key: Some(id.to_string()), value, time }
    })
}

/// A table with one row for every six of that many orders. It includes all customers of the orders.
pub(crate) fn customers(orders: u32) -> impl Iterator<Item = Event> {
    (0..u64::from(orders / 6)).map(|id| {
        let (key, region) = (format!("customer-{id:06}"), id % REGIONS);
        let balance = scramble(id) % 10_000;
        let value = format!(
            "{{\"customer\":\"{key}\",\"region\":\"region-{region:02}\",\"balance\":{balance},\
             \"name\":\"Customer {id}\",\"email\":\"{key}@mail.example.com\",\
             \"address\":\"{id} Long Street, Springfield\",\
             \"note\":\"prefers invoices by mail, and deliveries before noon\"}}"
        );
        row("customers", key, value)
    })
}

/// A table of 50 rows.
pub(crate) fn regions() -> impl Iterator<Item = Event> {
    (0..REGIONS).map(|id| {
        let (key, zone) = (format!("region-{id:02}"), id % 5);
        let value = format!(r#"{{"region":"{key}","zone":"zone-{zone}"}}"#);
        row("regions", key, value)
    })
}

/// A table of ten rows.
pub(crate) fn digits() -> impl Iterator<Item = Event> {
    (0..10).map(|digit| row("digits", digit.to_string(), format!(r#"{{"digit":{digit}}}"#)))
}

fn row(topic: &'static str, key: String, value: String) -> Event {
    Event { topic, key: Some(key), value, time: 1_700_000_000_000 }
}

/// The output function of `SplitMix64`.
fn scramble(number: u64) -> u64 {
    let bits = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Starts a node with an admin listener and a PostgreSQL port. The settings are `key=value`.
pub(crate) fn start(binary: &Path, settings: &[String]) -> Tested<Broker> {
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    Ok(launch(serving(binary, &settings).admin(ANY_PORT).postgres())?)
}

/// Creates a topic with these records, and waits until they are on the disk.
#[allow(clippy::disallowed_methods, reason = "it syncs the file system of another process")]
pub(crate) fn fill(
    broker: &Broker,
    (topic, partitions): (&'static str, i32),
    events: impl Iterator<Item = Event>,
) -> Tested {
    let mut client = crate::client::Client::connect(broker.address())?;
    client.create_lasting_topic(topic, partitions)?;
    let mut events = events.map(|event| Event { topic, ..event }).peekable();
    while events.peek().is_some() {
        Part::new(events.by_ref().take(250_000), partitions).write(&mut client, "")?;
    }
    Ok(rustix::fs::syncfs(File::open(broker.data_dir())?)?)
}

/// Opens a session on the PostgreSQL port. If the node needs a password, it is the user's name.
pub(crate) fn connect(broker: &Broker, user: &str) -> Tested<Client> {
    let url = format!("postgres://{user}:{user}@{}/postgres?sslmode=disable", broker.postgres()?);
    Client::connect(&url, NoTls).map_err(|error| format!("cannot connect: {error:?}").into())
}

/// Runs a statement, and returns its rows with `|` between their values.
pub(crate) fn rows(client: &mut Client, sql: &str) -> Result<Vec<String>, postgres::Error> {
    let messages = client.simple_query(sql)?;
    let rows = messages.iter().filter_map(|message| {
        let SimpleQueryMessage::Row(row) = message else { return None };
        let values: Vec<&str> = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect();
        Some(values.join("|"))
    });
    Ok(rows.collect())
}

/// Like [`rows`], with an error that has the statement and the server's message.
pub(crate) fn execute(client: &mut Client, sql: &str) -> Tested<Vec<String>> {
    rows(client, sql).map_err(|error| format!("{sql}: {error:?}").into())
}

/// The value that `percent` of the samples are below. There must be a sample.
pub(crate) fn percentile(samples: impl Iterator<Item = f64>, percent: usize) -> f64 {
    let mut samples: Vec<f64> = samples.collect();
    samples.sort_unstable_by(f64::total_cmp);
    samples[samples.len() * percent / 100]
}
