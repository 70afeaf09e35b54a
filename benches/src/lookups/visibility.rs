//! The time until a lookup on a pipeline's output shows a record of its input.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use rdkafka::producer::BaseRecord;
use vltava_kit::{Cluster, Tested};

use super::{Producer, TIMEOUT, check_plan, execute, producer};

/// Records a second.
const RATE: u32 = 1000;
const KEYS: u32 = 1000;
/// Only one of this many records is awaited, so that the lookups leave CPU time for the pipeline. If a lookup
/// takes longer than that interval, the client falls behind, and measures its own backlog.
const SAMPLE_EVERY: usize = 29;
const POLL: Duration = Duration::from_micros(100);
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
    let (lookup, begun) = (client.prepare(LOOKUP).map_err(failed)?, Instant::now());
    let await_due = |number: u32| {
        let due = begun + Duration::from_secs(1) * (number - numbers.start) / RATE;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        (format!("account-{}", number % KEYS), due)
    };
    thread::scope(|scope| {
        let sender = scope.spawn(|| -> Tested {
            for number in numbers.clone() {
                let (key, _) = await_due(number);
                let record = BaseRecord::to("payments").key(&key).payload(r#"{"cents":100}"#);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            Ok(())
        });
        let mut delays = Vec::new();
        for number in numbers.clone().step_by(SAMPLE_EVERY) {
            let ((key, due), earlier) = (await_due(number), i64::from(number / KEYS));
            loop {
                let row = client.query_opt(&lookup, &[&key]).map_err(failed)?;
                if row.is_some_and(|row| row.get::<_, i64>(0) > earlier) {
                    break;
                }
                if due.elapsed() > TIMEOUT {
                    return Err(format!("record {number} is not visible after {TIMEOUT:?}").into());
                }
                thread::sleep(POLL);
            }
            delays.push(due.elapsed());
        }
        sender.join().map_err(|_| "the producer has panicked")??;
        Ok(delays)
    })
}
