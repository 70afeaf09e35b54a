//! The schema registry never gives an id twice, whatever happens to its leader and its log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use serde_json::{Value, json};
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawClient, Tested, eventually, http, load, requests, until,
};

use crate::suite::BINARY;

const TOPIC: &str = "_schemas";
const REGISTRATIONS: usize = 1000;
const CLIENTS: usize = 4;
const COMPACTS_SOON: [(&str, &str); 2] =
    [("max.compaction.lag.ms", "1000"), ("delete.retention.ms", "100")];

/// Sends a request as serializers do: again after a status from 500 on.
fn call(address: &str, line: &str, body: &Value) -> Tested<(u16, Value)> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    until(&format!("a response to {line}"), || {
        let response =
            http::request(address, line, &[("content-type", "application/json")], &body)?;
        Ok(if response.status < 500 { Some((response.status, response.json()?)) } else { None })
    })
}

fn schema(number: usize) -> Value {
    json!({"schema": format!(r#"{{"name":"S{number}","type":"fixed","size":1}}"#)})
}

fn register(address: &str, number: usize) -> Tested<u64> {
    let (_, response) =
        call(address, &format!("POST /subjects/s{number}/versions"), &schema(number))?;
    Ok(response["id"].as_u64().ok_or_else(|| format!("no id in {response}"))?)
}

/// Registers all schemas at the other nodes, and kills the leader meanwhile. Returns the schema of each id.
fn register_through_failover(cluster: &mut Cluster) -> Tested<BTreeMap<u64, usize>> {
    let leader = cluster.leader(TOPIC, 0)?;
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let [first, second] = others.map(|node| cluster.node(node).http().map(str::to_owned));
    let addresses = [first?, second?];
    let next = AtomicUsize::new(1);
    let client = |address: &str, until: usize| {
        let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let mut given = Vec::new();
        for number in numbers.take_while(|number| *number <= REGISTRATIONS) {
            given.push((register(address, number)?, number));
            if number >= until {
                break;
            }
        }
        Tested::Ok(given)
    };
    let given = thread::scope(|scope| {
        let addresses = addresses.iter().cycle().take(CLIENTS);
        let clients = addresses.map(|it| scope.spawn(|| client(it, REGISTRATIONS)));
        let clients: Vec<_> = clients.collect();
        let own = cluster.node(others[0]).http()?.to_owned();
        let mut given = client(&own, REGISTRATIONS / 3)?;
        cluster.node(leader).kill9()?;
        for client in clients {
            given.extend(client.join().map_err(|_| "a client has panicked")??);
        }
        Tested::Ok(given)
    })?;
    cluster.node(leader).restart()?;
    let ids: BTreeMap<_, _> = given.iter().copied().collect();
    assert_eq!((given.len(), ids.len()), (REGISTRATIONS, REGISTRATIONS), "an id was given twice");
    Ok(ids)
}

pub(super) fn schema_id_is_never_assigned_twice() -> Tested {
    let options = |options: BrokerOptions, _| {
        options.argument("--http").argument("127.0.0.1:0").set("log.cleaner.backoff.ms", "200")
    };
    let mut cluster = Cluster::start_with(BINARY, 1, options)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let created = client.call(7, &requests::create_topic_request(TOPIC, 1, &COMPACTS_SOON))?;
    assert_eq!(created.topics[0].error_code, 0);
    assert_eq!(register(cluster.node(1).http()?, 0)?, 1);
    assert!(requests::delete_topic(&mut client, TOPIC).is_err(), "the registry leads");
    cluster.join_with(options)?;
    cluster.join_with(options)?;
    cluster.await_in_sync(TOPIC, 3)?;
    cluster.await_that(|it| Ok((super::metadata_voters(it)? == 3).then_some(())))?;

    let mut ids = register_through_failover(&mut cluster)?;
    assert_eq!(ids.insert(1, 0), None);
    cluster.await_in_sync(TOPIC, 3)?;

    let address = cluster.node(1).http()?.to_owned();
    let newest = REGISTRATIONS + 1;
    let deleted_id = register(&address, newest)?;
    for (query, repeated) in [("", 40404), ("?permanent=true", 40401)] {
        let (_, response) =
            call(&address, &format!("DELETE /subjects/s{newest}{query}"), &Value::Null)?;
        assert!(response == json!([1]) || response["error_code"] == repeated, "{response}");
    }
    let name = format!("S{newest}");
    for node in 1..=3 {
        let bootstrap = cluster.node(node).bootstrap().to_owned();
        eventually("the compaction", || {
            // A node that has just started may reject the read.
            let records =
                load::read(&mut RawClient::connect(&bootstrap)?, TOPIC, 0).unwrap_or_default();
            let mut values = records.iter().filter_map(|(_, record)| record.value.as_ref());
            Ok(records.len() > REGISTRATIONS
                && !values.any(|it| String::from_utf8_lossy(it).contains(&name)))
        })?;
    }
    (1..=3).try_for_each(|node| cluster.node(node).kill9())?;
    cluster.restart(&[1, 2, 3])?;

    let address = cluster.node(2).http()?.to_owned();
    assert!(register(&address, newest + 1)? > deleted_id, "an id has returned");
    let (status, _) = call(&address, &format!("GET /schemas/ids/{deleted_id}"), &Value::Null)?;
    assert_eq!(status, 404);
    let (_, all) = call(&address, "GET /schemas?limit=2000", &Value::Null)?;
    let all = all.as_array().ok_or("no list of schemas")?;
    for (id, number) in ids {
        let found = all.iter().find(|it| it["id"] == id).ok_or(format!("id {id} is lost"))?;
        let text = found["schema"].as_str().unwrap_or_default();
        assert!(text.contains(&format!("\"S{number}\"")), "id {id} has {text}");
    }
    Ok(())
}

/// The node that continues may lack the newest id, both in its metadata and in its replica of `_schemas`.
pub(super) fn schema_id_is_not_assigned_again_after_a_recovery() -> Tested {
    const SKIPPED: u64 = 1_000_000;
    let options = |options: BrokerOptions, _| options.argument("--http").argument("127.0.0.1:0");
    let mut cluster = Cluster::start_with(BINARY, 3, options)?;
    let first = cluster.node(1).http()?.to_owned();
    register(&first, 0)?;
    cluster.await_in_sync(TOPIC, 3)?;
    cluster.node(3).freeze()?;
    let lost = register(&first, 1)?;
    for node in [1, 2] {
        cluster.node(node).kill9()?;
    }
    cluster.node(3).thaw()?;
    super::recovery::recover_everything(&mut cluster, 3)?;

    let left = cluster.node(3).http()?.to_owned();
    let next = register(&left, 2)?;
    assert!(next > 2 * SKIPPED, "each of the two losses skips ids: {next} after {lost}");
    assert_eq!(register(&left, 3)?, next + 1);
    Ok(())
}
