//! The four examples on three nodes. Both sides are killed while calls are open.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustix::process::Signal;
use serde_json::{Value, json};
use vltava_tests::harness::reader::{Reader, Records, read_topic, reader_config};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Cluster, RawBatch, RawClient, Tested, eventually, http, now_ms, paths, requests,
};

use super::{Example, LANGUAGES, create_worker};
use crate::suite::BINARY;

const NODES: usize = 3;
const PARTITIONS: i32 = 3;
/// The orders of a batch, and the customers of a partition.
const ORDERS: i32 = 50;
const CUSTOMERS: i32 = 8;
/// The worker knows the first key. The nodes also sign with another one before it, as in a rotation.
const KEYS: [&str; 2] = [
    "whsec_YSBrZXkgdGhhdCBvbmx5IHRoaXMgdGVzdCB1c2Vz",
    "whsec_YW5kIHRoZSBrZXkgdGhhdCBpdCBoYXMgcmVwbGFjZWQh",
];

/// The values of each key, in order.
type ByKey = BTreeMap<String, Vec<Value>>;

/// Follows what the pipeline of one example writes.
struct Outputs {
    name: &'static str,
    totals: Reader,
    errors: Reader,
}

impl Outputs {
    fn of(cluster: &Cluster, name: &'static str) -> Tested<Self> {
        let config = reader_config(&cluster.bootstrap(), "reader");
        let read = |topic: &str, partitions: i32| -> Tested<Reader> {
            cluster.await_that(|it| {
                Ok((it.partitions(topic)?.len() == partitions as usize).then_some(()))
            })?;
            Ok(Reader::start(&config, topic, Arc::new(partitions.into())))
        };
        let totals = format!("{name}_totals");
        let errors = format!("{name}.errors");
        Ok(Self { name, totals: read(&totals, PARTITIONS)?, errors: read(&errors, 1)? })
    }
}

pub(super) fn examples_count_each_order_once_through_sigkill() -> Tested {
    let secrets = paths::fresh("secrets")?;
    let key_file = secrets.path().join("own-key");
    std::fs::write(&key_file, KEYS[0])?;
    std::fs::write(secrets.path().join("python"), format!("{}\n{}\n", KEYS[1], KEYS[0]))?;
    let mut examples = Example::start_all(Some(&key_file))?;
    assert_eq!(post_forged(&examples[1])?, 401);
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, _| {
        let options = options.set("workers.secrets.dir", &secrets.path().to_string_lossy());
        options
            .set("workers.allow", "http://127.0.0.1:*")
            .set("num.partitions", &PARTITIONS.to_string())
    })?;
    let bootstrap = cluster.bootstrap();
    let input =
        requests::create_topic(&mut RawClient::connect(&bootstrap)?, "orders", PARTITIONS, &[])?;
    cluster.await_in_sync(&input, NODES)?;
    cluster.await_coordinators()?;
    let sql = Sql::at(cluster.node(1).admin());
    let mut outputs = Vec::new();
    for example in &examples {
        let name = example.language;
        create_worker(&sql, name, &format!("http://{}", example.address()))?;
        sql.run(&format!(
            "CREATE PIPELINE {name} AS INSERT INTO {name}_totals \
             SELECT * FROM WORKER({name}, \"{input}\", customer)"
        ))?;
        outputs.push(Outputs::of(&cluster, name)?);
    }
    order(&bootstrap, &input)?;
    await_results(&bootstrap, &input, &outputs)?;

    for are_workers_killed in [false, true] {
        // A suspended worker accepts calls, and responds to them late or never.
        examples.iter().try_for_each(|example| example.signal(Signal::STOP))?;
        order(&bootstrap, &input)?;
        let node = await_open_calls(&mut cluster)?;
        cluster.node(node).kill9()?;
        for example in &mut examples {
            if are_workers_killed { example.crash() } else { example.signal(Signal::CONT) }?;
        }
        order(&bootstrap, &input)?;
        examples.iter_mut().try_for_each(Example::await_listening)?;
        await_results(&bootstrap, &input, &outputs)?;
        cluster.node(node).restart()?;
        cluster.await_in_sync(&input, NODES)?;
    }
    // These results show the state of every key, and come after any result that was repeated.
    order(&bootstrap, &input)?;
    await_results(&bootstrap, &input, &outputs)
}

/// The status of a call with a current timestamp and a wrong signature.
fn post_forged(example: &Example) -> Tested<u16> {
    let now = (now_ms() / 1000).to_string();
    let headers =
        [("webhook-id", "1"), ("webhook-timestamp", &now), ("webhook-signature", "v1,AAAA")];
    Ok(http::request(&example.address(), "POST /", &headers, r#"{"items":[]}"#)?.status)
}

/// Writes a batch to each partition, with one invalid order. A customer is in one partition, so the order of
/// its records is known. A batch may be written twice, so results are compared with the topic.
fn order(bootstrap: &str, topic: &str) -> Tested {
    (0..PARTITIONS).try_for_each(|partition| {
        let mut batch = RawBatch::of(ORDERS, now_ms());
        for (number, record) in (0..).zip(&mut batch.records) {
            let customer = format!("zákazník-{partition}-{}", number % CUSTOMERS);
            let total =
                if number == ORDERS / 2 { json!("many") } else { json!(number + partition) };
            record.value = Some(json!({ "customer": customer, "total": total }).to_string().into());
        }
        eventually("the orders are written", || {
            let request = requests::produce_request(topic, partition, -1, batch.encode());
            let leader = requests::leader(bootstrap, topic, partition);
            let response = leader.and_then(|mut leader| leader.call(9, &request));
            Ok(response.is_ok_and(|it| it.responses[0].partition_responses[0].error_code == 0))
        })
    })
}

/// Waits until each worker has an open call. Returns a node that has made one.
fn await_open_calls(cluster: &mut Cluster) -> Tested<usize> {
    let sql = Sql::at(cluster.node(1).admin());
    let mut node = 0;
    for name in LANGUAGES {
        node = cluster.await_that(|_| {
            let report = sql.report(name)?;
            let mut tasks = report["tasks"].as_array().ok_or("no tasks")?.iter();
            let calling = tasks.find(|task| task["inboxes"][0]["calls"].as_u64() > Some(0));
            Ok(calling.and_then(|task| task["node"].as_u64()))
        })?;
    }
    Ok(node as usize)
}

/// Waits until each pipeline has written what a plain loop computes, including the dead letters.
fn await_results(bootstrap: &str, input: &str, outputs: &[Outputs]) -> Tested {
    let mut sums = ByKey::new();
    let mut invalid = ByKey::new();
    for (customer, orders) in by_customer(&read_topic(bootstrap, input, PARTITIONS)?)? {
        let mut spent = 0;
        for order in orders {
            let Some(total) = order["total"].as_i64() else {
                invalid.entry(customer.clone()).or_default().push(order);
                continue;
            };
            spent += total;
            let sum = json!({ "customer": customer, "spent": spent });
            sums.entry(customer.clone()).or_default().push(sum);
        }
    }
    for Outputs { name, totals, errors } in outputs {
        await_topic(totals, &format!("{name}_totals"), &sums)?;
        await_topic(errors, &format!("{name}.errors"), &invalid)?;
    }
    Ok(())
}

fn await_topic(reader: &Reader, topic: &str, expected: &ByKey) -> Tested {
    eventually(&format!("{topic} is complete"), || {
        let found = by_customer(&*reader.records()?)?;
        for (key, values) in &found {
            let all = expected.get(key).map_or(&[][..], Vec::as_slice);
            assert!(all.starts_with(values), "{topic} has {values:?} instead of {all:?}");
        }
        Ok(found == *expected)
    })
}

fn by_customer(records: &Records) -> Tested<ByKey> {
    let mut found = ByKey::new();
    for record in records.iter().flatten() {
        let value: Value = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
        let customer = value["customer"].as_str().ok_or_else(|| format!("no customer: {value}"))?;
        found.entry(customer.to_owned()).or_default().push(value);
    }
    Ok(found)
}
