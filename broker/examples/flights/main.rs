//! The flights from New York in 2013, per airline and day: old data in event time.
//! `docs/develop/event-time.md` explains it, and `check.py` compares its results with pandas.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use serde::{Deserialize, Serialize};
use vltava::{Broker, Config};
use vltava_streams::{Json, Topology, json, raw, tumbling, utf8};

const DAY: Duration = Duration::from_hours(24);

/// The flights of one airline on one day.
#[derive(Default, Serialize, Deserialize)]
struct Sums {
    airline: String,
    flights: i64,
    miles: i64,
}

fn topology(zone: &str) -> Topology {
    let app = Topology::new("flights");
    let airlines = app.table("airlines", (utf8(), json())).read_first();
    app.stream("flights", (raw(), json()))
        .timed("departure", DAY, |flight| flight.value.time("time_hour"))
        .late_to("flights.late")
        .rejects_to("flights.rejected")
        .group_by("by-carrier", utf8(), |flight, key| key.text(&text(flight.value, "carrier")))
        .join(&airlines, json(), |flight, airline, out| {
            let miles = flight.value.get("distance").and_then(Json::as_i64).unwrap_or(0);
            out.json(&Sums { airline: text(airline, "name"), flights: 1, miles });
        })
        .named("with-airline")
        .window(tumbling(DAY).in_zone(zone))
        .aggregate("days", json(), |sums, flight, out| {
            let read = |sums: Json<'_>| sums.parse::<Sums>().expect("this program wrote it");
            let (sums, one) = (sums.map_or_default(read), read(flight.value));
            out.json(&Sums { flights: sums.flights + 1, miles: sums.miles + one.miles, ..one });
        })
        .to("flights.daily");
    app
}

fn text(object: Json<'_>, field: &str) -> String {
    object.get(field).and_then(Json::as_str).unwrap_or_default().into_owned()
}

/// Runs one node with the pipeline.
#[derive(Parser)]
struct Args {
    /// The id of this node, from 1.
    #[arg(long, default_value_t = 1)]
    node_id: i32,
    /// The addresses at which the nodes reach each other, in the order of their ids.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    peers: Vec<String>,
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9092")]
    listen: String,
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9644")]
    admin: String,
    #[arg(long, value_name = "DIR", default_value = "data")]
    data_dir: PathBuf,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Args { node_id, peers, listen, admin, data_dir } = Args::parse();
    let config = Config::new().node_id(node_id).listen(listen).admin(admin).data_dir(data_dir);
    // Retention counts from a record's timestamp, so the results of 2013 would be deleted at once.
    let config = config.set("log.retention.ms", "-1").set("num.partitions", "6").log_level("info");
    let config = if peers.is_empty() { config } else { config.peers((1..).zip(peers)) };
    let broker = Broker::start(config)?;
    let running = topology("America/New_York").run_in(&broker)?;
    println!("{}", running.explain());
    Ok(broker.run_until_stopped()?)
}

#[cfg(test)]
mod tests {
    use vltava_streams::Timestamp;
    use vltava_streams::testing::{TestDriver, TestRecord};

    use super::*;

    #[test]
    fn flights_are_summed_per_local_day() {
        // The rule of New York, so that the test needs no time zone database.
        let mut driver = TestDriver::new(topology("EST5EDT,M3.2.0,M11.1.0").build().unwrap());
        driver.send("airlines", TestRecord::new("UA", r#"{"name":"United"}"#));
        for time in ["01-01T10", "01-02T04", "01-02T05", "01-01T04"] {
            let flight =
                format!(r#"{{"carrier":"UA","distance":100,"time_hour":"2013-{time}:00:00Z"}}"#);
            driver.send("flights", TestRecord::keyless(flight));
        }
        driver.finish(Timestamp(1_400_000_000_000));

        let days = driver.read("flights.daily");
        let days: Vec<_> = days.iter().filter_map(TestRecord::value_text).collect();
        let first = r#"{"airline":"United","flights":2,"miles":200}"#;
        assert_eq!(days, [first, r#"{"airline":"United","flights":1,"miles":100}"#]);
        assert_eq!(driver.read("flights.late").len(), 1);
    }
}
