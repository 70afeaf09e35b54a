//! A tenant sends the requests of every route over hostile data, alone and 128 at once. The node stays within
//! `memory.bytes`, and serves another tenant and the administrator from the same address.
//!
//! By default, the costly requests and a seeded sample of the routes are sent as floods.
//! `VLTAVA_TEST_SCALE=16` floods every route, waits for all responses, and stores larger data.

use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, now_ms, requests, rounds, seed,
};

use super::super::floods::{
    AT_ONCE, Flood, check_served, send, slow_sql, store_bombs, watch_memory,
};
use super::super::new_user;
use super::super::pages::Listener::{Admin, Rest};
use super::super::permissions::{ALL, GROUP, READ, Rules, TOPIC};
use super::{REGISTRY_ROUTES, ROUTES, Route, Scene};
use crate::suite::BINARY;

const MEMORY_BYTES: u64 = 512 << 20;
/// The scale at which nothing is left out.
const FULL_SCALE: usize = 16;
const STORE: &str = "GET /pipelines/huge/stores/table-items._key";

/// Valid requests that reach the hostile data.
const COSTLY: &[Route] = &[
    (Admin, STORE, "", ""),
    (Admin, "GET /console/api/search", "topic={topic}&text=zzz&budget=10000", ""),
    (Admin, "GET /console/api/topics/{topic}/records", "limit=2", ""),
    (Admin, "GET /console/api/record", "topic={topic}&partition=0&offset=3", ""),
    (Admin, "POST /sql", "", r#"{"sql":"SELECT count(*) FROM \"{topic}\""}"#),
    (Admin, "POST /sql", "", r#"{"sql":"DESCRIBE \"{topic}\""}"#),
    (Rest, "GET /topics/{topic}/partitions/0/records", "offset=1", ""),
    (Rest, "GET /topics/{topic}/partitions/0/records", "offset=3&limit=1", ""),
];

pub(super) fn http_floods_stay_within_memory_and_block_no_other_user() -> Tested {
    let options =
        BrokerOptions::new(BINARY).secured().set("memory.bytes", &MEMORY_BYTES.to_string());
    let ports = ["--http", "127.0.0.1:0", "--registry", "127.0.0.1:0"];
    let scene =
        Scene::on(Broker::start(ports.into_iter().fold(options, BrokerOptions::argument))?)?;
    store_bombs(&scene.broker, &scene.topic)?;
    store_huge_state(&scene.broker)?;
    let ((), peak) = watch_memory(&scene.broker, || attack(&scene))?;
    println!("the node's RssAnon was at most {} MiB", peak >> 20);
    assert!(peak <= MEMORY_BYTES);
    Ok(())
}

fn attack(scene: &Scene) -> Tested {
    let broker = &scene.broker;
    let (hostile, honest) = (new_user(broker)?, new_user(broker)?);
    let mut client = RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "honest", 1, &[])?;
    requests::produce(&mut client, &topic, RawBatch::of(1, now_ms()).encode())?;
    Rules::of(broker, &honest)?.allow_on(TOPIC, &topic, READ)?;
    for resource in [TOPIC, GROUP] {
        Rules::of(broker, &hostile)?.allow(resource, ALL)?;
    }
    let admin = broker.admin();
    let rest = broker.http()?;
    let scale = rounds(1) as usize;
    let mut floods = vec![(admin, ("POST /sql".to_owned(), slow_sql()))];
    for (at, route) in COSTLY.iter().chain(ROUTES).chain(REGISTRY_ROUTES).enumerate() {
        let address = if route.0 == Admin { admin } else { rest };
        let variants = scene.requests(route);
        let is_costly = at < COSTLY.len();
        let choice = at + seed() as usize;
        // The first variant is valid, and the others have a hostile part.
        let others = variants
            .iter()
            .cycle()
            .skip(choice % variants.len())
            .take(scale.min(variants.len() - 1));
        for (number, (line, body)) in variants.iter().take(1).chain(others).enumerate() {
            let response = send(address, &hostile, line, body)?;
            let status = response.status;
            let must_succeed = is_costly && number == 0;
            let is_expected = if must_succeed { status == 200 } else { status != 500 };
            assert!(is_expected, "{line:.200}: {status} {:.500}", response.body);
        }
        if is_costly || choice % FULL_SCALE < scale {
            floods.push((address, variants[0].clone()));
        }
        if scale >= FULL_SCALE {
            floods.push((address, variants[choice % variants.len()].clone()));
        }
    }
    for (address, (line, body)) in floods {
        let mut flood = Flood::start(address, &hostile, &line, &body, AT_ONCE)?;
        check_served(broker, &honest, &topic, &line)?;
        let statuses = flood.await_responses(AT_ONCE * scale / FULL_SCALE)?;
        assert!(!statuses.contains(&500), "{line:.200}: {statuses:?}");
    }
    Rules::of(broker, &honest)?.allow_on(TOPIC, &scene.topic, READ)?;
    read_together(scene, [hostile.as_str(), honest.as_str()])
}

/// Sends all costly requests at once. In a scaled run, the batches that they read exceed the node's memory.
fn read_together(scene: &Scene, users: [&str; 2]) -> Tested {
    let mut floods = Vec::new();
    for route in COSTLY {
        let address = if route.0 == Admin { scene.broker.admin() } else { scene.broker.http()? };
        let (line, body) = scene.requests(route).swap_remove(0);
        for user in users {
            floods.push(Flood::start(address, user, &line, &body, 1)?);
        }
    }
    for mut flood in floods {
        assert!(!flood.await_responses(1)?.contains(&500));
    }
    Ok(())
}

/// Fills the store of a pipeline with rows that are each larger than a page, and checks the pages.
fn store_huge_state(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let sql = Sql::at(broker.admin());
    for topic in ["sales", "items"] {
        client.call(7, &requests::create_topic_request(topic, 1, &[]))?;
        requests::await_elected(&mut client, topic)?;
    }
    sql.run(
        "CREATE PIPELINE huge AS INSERT INTO joined \
         SELECT s.k, t.a FROM sales s JOIN TABLE(items) t ON s.k = t._key",
    )?;
    let value = format!(r#"{{"a":[{}0]}}"#, "0,".repeat(150_000));
    let rows = rounds(8);
    for row in 1..=rows {
        let mut batch = RawBatch::of_value(&value, now_ms());
        batch.records[0].key = Some(format!("k{row:05}").into_bytes());
        assert_eq!(requests::produce(&mut client, "items", batch.encode())?.error_code, 0);
    }
    eventually("the store has its last row", || {
        let last = sql.request(&format!("{STORE}?from=k{rows:05}"), "")?.body;
        Ok(last.contains("\"key\"") && !last.contains("is_cut"))
    })?;
    let first = sql.request(STORE, "")?.json()?;
    assert_eq!(first["kept"].as_array().map(Vec::len), Some(1));
    assert_eq!(first["is_cut"], true);
    Ok(())
}
