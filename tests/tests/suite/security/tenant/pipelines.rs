//! A tenant's pipeline with many slow tasks over compression bombs, its many light pipelines, and another
//! tenant's pipeline beside them.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use serde_json::json;
use vltava_tests::harness::batch::codec;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, RawBatch, RawClient, Tested, eventually, now_ms, requests};

use super::super::{PASSWORD, connect_as};
use super::attacks::Tenant;
use super::{MEMORY_MIB, Written, new_tenant};

/// More tasks than a node has threads for pipelines.
const PARTITIONS: i32 = 100;
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const LIGHT_PIPELINES: i64 = 30;
/// The pause between two records for the light pipelines.
const LIGHT_INTERVAL: Duration = Duration::from_millis(20);
const RECORD: &str = r#"{"s":"x"}"#;

/// The hostile tasks have work for many minutes, so the honest pipeline cannot just wait until they are done.
pub(in super::super) fn pipeline_advances_beside_those_of_another_tenant() -> Tested {
    let broker = super::start(true, MEMORY_MIB << 20)?;
    let (hostile, honest) = (new_tenant(&broker)?, new_tenant(&broker)?);
    start(&broker, &hostile, &honest)?;
    feed_bombs(&broker, Duration::ZERO)?;
    let mut client = connect_as(&broker, &honest.user)?;
    let mut pass_records = || (0..20).try_for_each(|_| pass_record(&mut client).map(drop));
    pass_records()?;
    beside_light_ones(&broker, pass_records)
}

/// Starts all pipelines, over empty topics.
pub(super) fn start(broker: &Broker, hostile: &Tenant, honest: &Tenant) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    for (name, owner, copies, partitions, filter) in [
        ("hostile", hostile, 1, PARTITIONS, " WHERE md5(repeat(s, 900000)) = 'x'"),
        ("light", hostile, LIGHT_PIPELINES, 1, ""),
        ("honest", honest, 1, 1, ""),
    ] {
        for (topic, count) in [(format!("{name}_in"), partitions), (format!("{name}_out"), 1)] {
            client.call(7, &requests::create_topic_request(&topic, count, &[]))?;
            requests::await_elected(&mut client, &topic)?;
        }
        let sql = Sql::at(broker.admin()).logged_in(&owner.user, PASSWORD);
        for copy in 0..copies {
            let pipeline = if copy == 0 { name.to_owned() } else { format!("{name}_{copy}") };
            let text = format!(
                "CREATE PIPELINE {pipeline} AS INSERT INTO {name}_out SELECT s FROM {name}_in{filter}"
            );
            sql.run(&text)?;
            eventually("the pipeline runs", || sql.runs(&pipeline, &text))?;
        }
    }
    Ok(())
}

/// Feeds the light pipelines during `work`, and then waits until each has written all those records.
pub(super) fn beside_light_ones<T>(broker: &Broker, work: impl FnOnce() -> Tested<T>) -> Tested<T> {
    let mut client = RawClient::connect(broker.bootstrap())?;
    std::thread::scope(|scope| {
        let (working, ended) = channel::<()>();
        let feeder = scope.spawn(move || -> Tested {
            let mut records = 0;
            while records == 0
                || ended.recv_timeout(LIGHT_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {
                let batch = RawBatch::of_value(RECORD, now_ms()).encode();
                assert_eq!(requests::produce(&mut client, "light_in", batch)?.error_code, 0);
                records += 1;
            }
            eventually("the light pipelines write all records", || {
                let end = requests::list_offsets(&mut client, 7, "light_out", -1)?.offset;
                Ok(end == LIGHT_PIPELINES * records)
            })
        });
        let done = work();
        drop(working);
        let fed = feeder.join().map_err(|_| "the feeder has panicked")?;
        done.and_then(|done| fed.map(|()| done))
    })
}

/// Gives each hostile task a batch that decompresses to 5 MB, and another one for each minute of the attack.
pub(super) fn feed_bombs(broker: &Broker, duration: Duration) -> Tested {
    let value = json!({ "s": "x", "padding": "x".repeat(5_000) }).to_string().into_bytes();
    let mut bomb = RawBatch::of(1_000, now_ms());
    for record in &mut bomb.records {
        record.value = Some(value.clone());
    }
    bomb.attributes = codec::ZSTD;
    bomb.payload = Some(zstd::encode_all(&bomb.encoded_records()[..], 1)?);
    let mut client = RawClient::connect(broker.bootstrap())?;
    let bomb = bomb.encode();
    for _ in 0..=duration.as_secs() / 60 {
        for partition in 0..PARTITIONS {
            let request = requests::produce_request("hostile_in", partition, -1, bomb.clone());
            let response = client.call(requests::PRODUCE_VERSION, &request)?;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }
    Ok(())
}

/// Runs `work`, and prints how long one record at a time has meanwhile taken through the honest pipeline.
pub(super) fn probe<T>(
    broker: &Broker,
    honest: &Tenant,
    phase: &str,
    work: impl FnOnce() -> Tested<T>,
) -> Tested<T> {
    let mut client = connect_as(broker, &honest.user)?;
    std::thread::scope(|scope| {
        let (working, ended) = channel::<()>();
        let prober = scope.spawn(move || -> Tested<Written> {
            let begun = Instant::now();
            let mut latencies = vec![pass_record(&mut client)?];
            while ended.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                latencies.push(pass_record(&mut client)?);
            }
            Ok(Written::new(latencies, begun.elapsed()))
        });
        let done = work();
        drop(working);
        let probed = prober.join().map_err(|_| "the prober has panicked")?;
        if let Ok(latencies) = &probed {
            println!("pipeline {phase}: {latencies}");
        }
        done.and_then(|done| probed.map(|_| done))
    })
}

fn pass_record(client: &mut RawClient) -> Tested<Duration> {
    let end = requests::list_offsets(client, 7, "honest_out", -1)?.offset;
    let fetch =
        requests::fetch_request("honest_out", end).with_min_bytes(1).with_max_wait_ms(5_000);
    let begun = Instant::now();
    let batch = RawBatch::of_value(RECORD, now_ms());
    assert_eq!(requests::produce(client, "honest_in", batch.encode())?.error_code, 0);
    eventually("the honest pipeline writes the record", || {
        Ok(requests::fetch_with(client, &fetch)?.high_watermark > end)
    })?;
    Ok(begun.elapsed())
}
