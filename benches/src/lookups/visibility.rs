//! The time until a lookup on a pipeline's output shows a record of its input.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use rdkafka::producer::{BaseRecord, Producer as _};
use vltava_kit::{Cluster, Tested};

use super::{Producer, TIMEOUT, check_plan, execute, producer};

/// Records a second.
const RATE: u32 = 1000;
const KEYS: u32 = 1000;
/// Only one of this many records is awaited, so that the lookups leave CPU time for the pipeline.
const SAMPLE_EVERY: u32 = 29;
/// The awaited records have one key in each partition. A count thus confirms all that have arrived there, and
/// slow lookups cause no backlog in the client.
const SAMPLE_KEYS: [&str; 3] = ["sample-0", "sample-1", "sample-3"];
/// The pause between lookups is a tenth of the delay so far, within these bounds. Lookups have priority over
/// pipelines, so constant polling would slow down a pipeline that is already late.
const POLL_MIN: Duration = Duration::from_micros(100);
const POLL_MAX: Duration = Duration::from_millis(5);
const PIPELINE: &str = "CREATE PIPELINE totals AS INSERT INTO totals \
                        SELECT count(*) AS payments FROM payments GROUP BY _key";
const LOOKUP: &str = "SELECT payments::bigint FROM totals WHERE _key = $1";

/// Creates the pipeline, and returns the delays of the sampled records after a warm-up.
pub(super) fn measure(
    cluster: &Cluster,
    client: &mut Client,
    seconds: u32,
) -> Tested<Vec<Duration>> {
    let mut kafka = crate::client::Client::connect(cluster.brokers()[0].address())?;
    // The nodes choose the numbers of partitions and replicas.
    kafka.create_led_topic("payments", -1, -1)?;
    execute(client, PIPELINE)?;
    execute(client, "CREATE INDEX ON totals")?;
    let producer = producer(cluster, "0")?;
    let warm_up = 2 * RATE;
    delays(&producer, client, 0..warm_up)?;
    check_plan(client, &LOOKUP.replace("$1", "'account-0'"))?;
    delays(&producer, client, warm_up..warm_up + seconds * RATE)
}

/// Produces records on a fixed schedule. A delay starts when its record is due, so no stall is hidden.
fn delays(producer: &Producer, client: &mut Client, numbers: Range<u32>) -> Tested<Vec<Duration>> {
    let failed = |error: postgres::Error| format!("{LOOKUP}: {error:?}");
    let lookup = client.prepare(LOOKUP).map_err(failed)?;
    let begun = Instant::now();
    let await_due = |number: u32| {
        let due = begun + Duration::from_secs(1) * (number - numbers.start) / RATE;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        due
    };
    thread::scope(|scope| {
        let sender = scope.spawn(|| -> Tested<i32> {
            let mut in_flight = 0;
            for number in numbers.clone() {
                await_due(number);
                let account = format!("account-{}", number % KEYS);
                let key = sample(number).map_or(account.as_str(), |(at, _)| SAMPLE_KEYS[at]);
                let record = BaseRecord::to("payments").key(key).payload(r#"{"cents":100}"#);
                producer.send(record).map_err(|(error, _)| error)?;
                in_flight = producer.in_flight_count().max(in_flight);
            }
            Ok(in_flight)
        });
        let mut delays = Vec::new();
        let mut slowest = Duration::ZERO;
        // For each key, when each of its records was first seen.
        let mut seen = SAMPLE_KEYS.map(|_| Vec::<Instant>::new());
        for number in numbers.clone() {
            let Some((at, earlier)) = sample(number) else { continue };
            let due = await_due(number);
            let seen = &mut seen[at];
            while seen.len() <= earlier {
                let asked = Instant::now();
                let row = client.query_opt(&lookup, &[&SAMPLE_KEYS[at]]).map_err(failed)?;
                slowest = slowest.max(asked.elapsed());
                let count = usize::try_from(row.map_or(0, |row| row.get::<_, i64>(0)))?;
                if count > earlier {
                    seen.resize(count, Instant::now());
                } else if due.elapsed() > TIMEOUT {
                    return Err(format!("record {number} is not visible after {TIMEOUT:?}").into());
                } else {
                    thread::sleep((due.elapsed() / 10).clamp(POLL_MIN, POLL_MAX));
                }
            }
            delays.push(seen[earlier].checked_duration_since(due).ok_or("a count is too high")?);
        }
        let in_flight = sender.join().map_err(|_| "the producer has panicked")??;
        eprintln!(
            "records {numbers:?}: up to {in_flight} unacknowledged, slowest lookup {slowest:?}"
        );
        Ok(delays)
    })
}

/// If a record is awaited: its position in [`SAMPLE_KEYS`], and the number of earlier records with that key.
fn sample(number: u32) -> Option<(usize, usize)> {
    let nth = (number / SAMPLE_EVERY) as usize;
    let keys = SAMPLE_KEYS.len();
    number.is_multiple_of(SAMPLE_EVERY).then_some((nth % keys, nth / keys))
}
