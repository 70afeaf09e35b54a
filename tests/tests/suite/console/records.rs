//! The records of a topic: pages, following, single records, and writing one.

use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawBatch, RawClient, Shared, Suite, Tested, now_ms, requests, until,
};

use super::{Console, Visitor};
use crate::suite::BINARY;

mod model;
mod produce;

/// A partition and an offset.
type Place = (i64, i64);

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add(model::pages_of_random_logs_equal_fetches).takes(6, 80);
    suite.add(partition_without_leader_is_named_and_read_later).takes(4, 30);
    suite.add(produce::sealed_topic_gets_no_plain_record);
    suite.add_with(console, following_shows_or_reports_every_offset);
    suite.add_with(console, cursor_ends_with_its_topic_and_its_permission);
    suite.add_with(console, huge_and_binary_records_get_small_pages);
    suite.add_with(console, produce::produced_record_equals_that_of_its_command);
    suite.add_with(console, produce::invalid_record_is_rejected_at_its_field);
}

fn write(leader: &mut RawClient, topic: &str, partition: i32, batch: &RawBatch) -> Tested {
    let response =
        leader.call(9, &requests::produce_request(topic, partition, -1, batch.encode()))?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    Ok(())
}

/// The records of a page, the newest first.
fn places(page: &Value) -> Vec<Place> {
    let place = |it: &Value| Some((it["partition"].as_i64()?, it["offset"].as_i64()?));
    page["records"].as_array().into_iter().flatten().filter_map(place).collect()
}

/// The path of the request that continues a page.
fn next(topic: &str, page: &Value, way: &str) -> String {
    let cursor = &page[if way == "older" { "older" } else { "newer" }];
    format!("topics/{topic}/records?limit=3&{way}={}", cursor.as_str().unwrap_or("?"))
}

fn create(console: &Console) -> Tested<(RawClient, String)> {
    let mut client = RawClient::connect(console.broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "orders", 1, &[])?;
    requests::await_leaders(&mut client, &topic, 1)?;
    Ok((client, topic))
}

fn following_shows_or_reports_every_offset(console: &Console) -> Tested {
    let (mut client, topic) = create(console)?;
    let admin = console.admin()?;
    let mut page = admin.get(&format!("topics/{topic}/records"))?;
    let mut follow = || {
        page = admin.get(&next(&topic, &page, "follow"))?;
        Tested::Ok((places(&page), page["gaps"].clone()))
    };
    let gap =
        |reason, from, to| json!({ "partition": 0, "reason": reason, "from": from, "to": to });
    assert_eq!(follow()?, (vec![], json!([])));
    write(&mut client, &topic, 0, &RawBatch::of(3, now_ms()))?;
    assert_eq!(follow()?, (vec![(0, 2), (0, 1), (0, 0)], json!([])), "a full page skips nothing");
    assert_eq!(follow()?, (vec![], json!([])));
    write(&mut client, &topic, 0, &RawBatch::of(10, now_ms()))?;
    client.call(2, &requests::delete_records_request(&topic, 5))?;
    let gaps = json!([gap("deleted", 3, 5), gap("too_fast", 5, 10)]);
    assert_eq!(follow()?, (vec![(0, 12), (0, 11), (0, 10)], gaps));
    console.vltava(&format!("topic alter {topic} --partitions 2"))?;
    requests::await_leaders(&mut client, &topic, 2)?;
    write(&mut client, &topic, 1, &RawBatch::of(1, 5))?;
    assert_eq!(follow()?, (vec![(1, 0)], json!([])), "a new partition is followed from its start");
    let beyond = admin.get(&format!("topics/{topic}/records?partition=0&offset=99"))?;
    assert_eq!(beyond["gaps"], json!([gap("beyond_end", 13, 99)]));
    Ok(())
}

fn cursor_ends_with_its_topic_and_its_permission(console: &Console) -> Tested {
    let (mut client, topic) = create(console)?;
    write(&mut client, &topic, 0, &RawBatch::of(1, now_ms()))?;
    let permission = format!("read --topic {topic}");
    let path = format!("topics/{topic}/records");
    let guest = console.guest(&[&permission])?;
    let follow = next(&topic, &guest.get(&path)?, "follow");
    for (query, field) in
        [("partition=1", "partition"), ("offset=-1", "offset"), ("text=/(/", "text")]
    {
        let response = guest.request(&format!("{path}?{query}"))?;
        assert_eq!((response.status, &response.json()?["field"]), (400, &json!(field)));
    }
    requests::delete_topic(&mut client, &topic)?;
    assert_eq!(guest.request(&follow)?.status, 404);
    console.vltava(&format!("topic create {topic}"))?;
    assert_eq!(guest.request(&follow)?.status, 409, "its offsets belong to the old topic");
    let follow = next(&topic, &guest.get(&path)?, "follow");
    console.vltava(&format!("acl remove User:{} {permission}", guest.name))?;
    for path in [follow, format!("{path}/0/0")] {
        assert_eq!(guest.request(&path)?.status, 403, "{path}");
    }
    Ok(())
}

fn huge_and_binary_records_get_small_pages(console: &Console) -> Tested {
    const MANY: i32 = 20_000;
    let (mut client, topic) = create(console)?;
    let admin = console.admin()?;
    let mut batch = RawBatch::of(2, now_ms());
    let path = format!("topics/{topic}/records");
    let record = &mut batch.records[0];
    (record.key, record.value) = (Some(vec![0, 0, 0, 7]), Some(vec![0xff; 900_000]));
    record.headers = vec![("null".to_owned(), None); 1_000];
    (batch.records[1].key, batch.records[1].value) = (None, None);
    write(&mut client, &topic, 0, &batch)?;
    let listed = admin.request(&path)?;
    assert!(listed.body.len() < 8_000, "{}", listed.body);
    let tombstone = &listed.json()?["records"][0];
    assert!(
        tombstone["stored_key"].is_null() && tombstone["stored_value"].is_null(),
        "{tombstone}"
    );
    let huge = admin.get(&format!("{path}/0/0"))?;
    assert_eq!(huge["stored_key"], json!({ "bytes": 4, "hex": "00000007" }));
    assert_eq!(huge["stored_value"], json!({ "bytes": 900_000, "hex": "ff".repeat(16 << 10) }));
    assert_eq!((&huge["header_count"], &huge["stored_headers"][0]), (&json!(1_000), &Value::Null));
    assert_eq!(admin.request(&format!("{path}/0/2"))?.status, 404);

    // More records in one batch than are kept in memory, with a match at its far end.
    write(&mut client, &topic, 0, &RawBatch::of(MANY, now_ms()))?;
    for (start, way, delta) in [("", "older", 0), ("oldest=true", "newer", MANY - 1)] {
        let filter = format!("key=key-{delta}");
        let mut page = admin.get(&format!("{path}?{filter}&{start}"))?;
        let mut found = places(&page);
        while page[format!("has_{way}")] == true {
            page = admin.get(&format!("{}&{filter}", next(&topic, &page, way)))?;
            found.extend(places(&page));
        }
        assert_eq!(found, [(0, 2 + i64::from(delta))]);
    }
    Ok(())
}

fn partition_without_leader_is_named_and_read_later() -> Tested {
    let single = |options: BrokerOptions, _| options.set("default.replication.factor", "1");
    let mut cluster = Cluster::start_with(BINARY, 3, single)?;
    let bootstrap = cluster.bootstrap();
    let topic = &requests::create_topic(&mut RawClient::connect(&bootstrap)?, "single", 3, &[])?;
    let (lost, asked) = (cluster.leader(topic, 0)?, cluster.leader(topic, 1)?);
    assert_ne!(lost, asked);
    let visitor = Visitor { name: String::new(), sql: Sql::at(cluster.node(asked).admin()) };
    let path = format!("topics/{topic}/records");
    let complete = |path: &str| {
        until("all partitions are read", || {
            Ok(Some(visitor.get(path)?).filter(|page| page["unread"] == json!([])))
        })
    };
    let before = complete(&path)?;
    for (mut leader, partition) in requests::leaders(&bootstrap, topic, 3)?.into_iter().zip(0..) {
        write(&mut leader, topic, partition, &RawBatch::of(1, now_ms()))?;
    }
    cluster.node(lost).kill9()?;
    let (during, late) = (visitor.get(&next(topic, &before, "follow"))?, visitor.get(&path)?);
    for page in [&during, &late] {
        assert_eq!(places(page), [(2, 0), (1, 0)]);
        assert_eq!(page["unread"][0]["partition"], 0);
        let is_unanswered = page["unread"][0]["reason"] == "unanswered";
        assert_eq!(page["unanswered"], json!(Vec::from_iter(is_unanswered.then_some(lost))));
    }
    assert_eq!(visitor.request(&format!("{path}/0/0"))?.status, 503);
    cluster.restart(&[lost])?;
    assert_eq!(places(&complete(&next(topic, &during, "follow"))?), [(0, 0)]);
    assert_eq!(places(&complete(&next(topic, &late, "older"))?), [(0, 0)]);
    let gap = json!({ "partition": 0, "reason": "late", "from": null, "to": 1 });
    assert_eq!(complete(&next(topic, &late, "follow"))?["gaps"], json!([gap]));
    Ok(())
}
