//! A table that is read from a compacted topic, by a pipeline that is stopped for longer than tombstones
//! stay.

use std::net::SocketAddr;

use vltava::{Broker, Config};
use vltava_streams::{Topology, utf8};
use vltava_tests::harness::{
    RawBatch, RawClient, Tested, batch, eventually, load, now_ms, requests, until,
};

const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "1000"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "100"),
];

pub(crate) fn missed_tombstone_deletes_its_row() -> Tested {
    let data = tempfile::tempdir()?;
    let start = || {
        let config = Config::new().data_dir(data.path()).set("log.cleaner.backoff.ms", "100");
        let broker = Broker::start(config.listen(SocketAddr::from(([127, 0, 0, 1], 0))))?;
        let client = RawClient::connect(&broker.bootstrap())?;
        Tested::Ok((broker, client))
    };
    let (broker, mut client) = start()?;
    let customers = requests::create_topic(&mut client, "customers", 1, &COMPACTED)?;
    let orders = requests::create_topic(&mut client, "orders", 1, &[])?;
    let joined = requests::create_topic(&mut client, "joined", 1, &[])?;
    let topology = || {
        let topology = Topology::new("shop");
        let table = topology.table(&customers, (utf8(), utf8()));
        let stream = topology.stream(&orders, (utf8(), utf8()));
        stream.left_join(&table, utf8(), |_, name, out| out.text(name.unwrap_or("-"))).to(&joined);
        topology
    };
    let order = |client: &mut RawClient| {
        ["gone", "stays"].iter().try_for_each(|key| send(client, &orders, key, Some("order")))
    };
    send(&mut client, &customers, "gone", Some("Alfa"))?;
    send(&mut client, &customers, "stays", Some("Bravo"))?;
    order(&mut client)?;
    let pipeline = topology().run_in(&broker)?;
    assert_eq!(await_values(&mut client, &joined, 2)?, ["Alfa", "Bravo"]);
    drop((pipeline, broker));

    let (broker, mut client) = start()?;
    requests::await_leaders(&mut client, &customers, 1)?;
    requests::await_leaders(&mut client, &orders, 1)?;
    requests::await_leaders(&mut client, &joined, 1)?;
    send(&mut client, &customers, "gone", None)?;
    eventually("the tombstone is removed", || {
        send(&mut client, &customers, "busy", Some("Charlie"))?;
        Ok(!has_key(&mut client, &customers, b"gone")?)
    })?;
    order(&mut client)?;
    let _pipeline = topology().run_in(&broker)?;
    assert_eq!(await_values(&mut client, &joined, 4)?, ["Alfa", "Bravo", "-", "Bravo"]);
    Ok(())
}

fn send(client: &mut RawClient, topic: &str, key: &str, value: Option<&str>) -> Tested {
    let mut batch = RawBatch::of(1, now_ms());
    (batch.records[0].key, batch.records[0].value) = (Some(key.into()), value.map(Into::into));
    assert_eq!(requests::produce(client, topic, batch.encode())?.error_code, 0);
    Ok(())
}

/// Whether a topic has a record with this key. It may be compacted between two reads.
fn has_key(client: &mut RawClient, topic: &str, key: &[u8]) -> Tested<bool> {
    let mut next = 0;
    loop {
        let response = requests::fetch_with(client, &requests::fetch_request(topic, next))?;
        assert_eq!(response.error_code, 0);
        for batch in batch::split(&response.records.unwrap_or_default())? {
            if batch.records()?.iter().any(|record| record.key.as_deref() == Some(key)) {
                return Ok(true);
            }
            next = batch.end_offset();
        }
        if next >= response.high_watermark {
            return Ok(false);
        }
    }
}

/// Waits until a topic has this many records, and returns their values.
fn await_values(client: &mut RawClient, topic: &str, count: usize) -> Tested<Vec<String>> {
    let records = until(&format!("{topic} has {count} records"), || {
        Ok(Some(load::read(client, topic, 0)?).filter(|records| records.len() >= count))
    })?;
    let values = records.into_iter().map(|(_, record)| record.value.unwrap_or_default());
    Ok(values.map(String::from_utf8).collect::<Result<_, _>>()?)
}
