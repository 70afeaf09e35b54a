//! The partitions of a statement on a real node, and the choices that it stores.

use std::collections::BTreeMap;

use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Tested, eventually, requests};

use crate::suite::BINARY;
use crate::suite::statements::life::produce_lines;

const FIVE_TABLES: &str = "SELECT d.id, sum(f.n) AS n FROM TABLE(facts) f JOIN links a ON f.link = a.id \
    JOIN links b ON a.next = b.id JOIN links c ON b.next = c.id JOIN links d ON c.next = d.id GROUP BY d.id";

pub(super) fn plan_keeps_the_choices_of_its_creation() -> Tested {
    let mut broker =
        Broker::start(BrokerOptions::new(BINARY).set("sql.dialect", "3").stable_port()?)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    for topic in ["facts", "links"] {
        let created = client.call(7, &requests::create_topic_request(topic, 4, &[]))?;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        requests::await_elected(&mut client, topic)?;
    }
    let sql = Sql::at(broker.admin());
    sql.run("CREATE TABLE links (id int PRIMARY KEY, next int)")?;
    produce_lines(&broker, "links", r#"1|{"id":1,"next":1}"#)?;
    produce_lines(&broker, "facts", r#"a|{"link":1,"n":2}"#)?;
    sql.run(&format!("CREATE MATERIALIZED VIEW narrow AS {FIVE_TABLES}"))?;
    let pipeline = |options: &str| {
        format!("CREATE OR REPLACE PIPELINE p {options} AS INSERT INTO p {FIVE_TABLES}")
    };
    sql.run(&pipeline(""))?;
    await_sum(&broker, "narrow", 2)?;
    // Each reader has a changelog. Each table has a shuffle, and one task runs all that follows.
    assert_eq!(internal_partitions(&broker, "narrow")?.values().sum::<usize>(), 2 * 4 + 5 + 1);
    assert_eq!(partitions(&broker)?["narrow"], 1);

    // The table is no longer small, but the plans keep their subtotals.
    produce_lines(&broker, "links", &"2|{\"id\":2}\n".repeat(10_000))?;
    assert!(sql.run(&pipeline(""))?.contains("with all of its state"));
    sql.reject(&pipeline("WITH (partitions = 2)"), "another number of partitions")?;
    sql.run(&format!("CREATE MATERIALIZED VIEW wide WITH (partitions = 2) AS {FIVE_TABLES}"))?;
    broker.kill9()?;
    broker.restart()?;
    produce_lines(&broker, "facts", r#"b|{"link":1,"n":3}"#)?;
    ["narrow", "wide", "p"].into_iter().try_for_each(|name| await_sum(&broker, name, 5))?;
    let sql = Sql::at(broker.admin());
    for (name, has_subtotals) in [("narrow", true), ("p", true), ("wide", false)] {
        assert_eq!(sql.report(name)?.to_string().contains(".subtotals"), has_subtotals, "{name}");
    }
    let mut wide = internal_partitions(&broker, "wide")?;
    wide.retain(|name, _| name.ends_with("__rows"));
    assert!(wide.len() > 5 && wide.values().all(|count| *count == 2), "{wide:?}");
    assert_eq!(partitions(&broker)?["wide"], 2);
    Ok(())
}

/// The number of partitions of each topic.
fn partitions(broker: &Broker) -> Tested<BTreeMap<String, usize>> {
    let request = requests::metadata_request(&[]).with_topics(None);
    let topics = RawClient::connect(broker.bootstrap())?.call(12, &request)?.topics.into_iter();
    Ok(topics.filter_map(|it| Some((it.name?.0.to_string(), it.partitions.len()))).collect())
}

fn internal_partitions(broker: &Broker, statement: &str) -> Tested<BTreeMap<String, usize>> {
    let mut all = partitions(broker)?;
    all.retain(|name, _| name.starts_with("__") && name.split('.').nth(1) == Some(statement));
    Ok(all)
}

fn await_sum(broker: &Broker, topic: &str, sum: u32) -> Tested {
    let count = partitions(broker)?[topic] as i32;
    let row = format!(r#"{{"id":1,"n":{sum}}}"#);
    eventually("the table has the sum", || {
        let last = read_topic(broker.bootstrap(), topic, count)?.into_iter().flatten().last();
        Ok(last.and_then(|record| record.value).is_some_and(|value| value == row.as_bytes()))
    })
}
