//! TPC-H with updates, on a cluster that grows from three to five nodes while nodes are killed.
//!
//! The selected queries are materialized views. Each is read once after a `FLUSH`, and must then be right.

use std::collections::BTreeMap;
use std::time::Duration;

use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use serde_json::json;
use vltava_sql::response::Line;
use vltava_tests::harness::load::producer_config;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Cluster, RawClient, Tested, eventually, requests};

use super::tables::Postgres;
use super::tables::rows::compare_with_postgres;
use super::tables::tpch::{self, Change};
use super::tpch_source;
use crate::suite::optimized_binary;
use crate::suite::statements::cluster::bring_back;
use crate::suite::statements::topics;

/// This query also runs as a pipeline, whose topic is read by a consumer.
const PIPELINE: usize = 13;

pub(super) fn check(postgres: &mut Postgres<'_>) -> Tested {
    let numbers = tpch::numbers("17,22");
    let binary = optimized_binary();
    let mut cluster = Cluster::start(&binary, 3)?;
    cluster.await_coordinators()?;
    let sql = Sql::at(cluster.node(1).admin());
    let declarations = tpch_source::TABLES.split_terminator(";\n");
    for (declaration, partitions) in declarations.zip([1, 1, 2, 1, 2, 2, 3, 3]) {
        let table = declaration.split(' ').nth(2).unwrap();
        let request = requests::create_topic_request(table, partitions, &[]);
        let created = RawClient::connect(&cluster.bootstrap())?.call(7, &request)?;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        cluster.await_in_sync(table, 3)?;
        sql.run(declaration)?;
    }
    sql.run(&format!("CREATE PIPELINE p AS INSERT INTO p {}", tpch_source::query(PIPELINE)))?;
    for number in &numbers {
        let (query, partitions) = (tpch_source::query(*number), 1 + number % 2);
        sql.run(&format!(
            "CREATE MATERIALIZED VIEW q{number} WITH (partitions = {partitions}) AS {query}"
        ))?;
    }
    let producer = producer_config(&cluster.bootstrap()).create()?;
    for (round, killed) in [1, 2, 4, 3].into_iter().enumerate() {
        let changes = tpch::changes(round, postgres);
        let (before, after) = changes.split_at(changes.len() * 3 / 4);
        if matches!(round, 1 | 2) {
            grow(&mut cluster)?;
        }
        write(&producer, before)?;
        cluster.node(killed).kill9()?;
        write(&producer, after)?;
        bring_back(&mut cluster, killed)?;
        let sql = Sql::at(cluster.node(killed).admin());
        for number in &numbers {
            let rows = read_view(&sql, &format!("q{number}"))?;
            compare_with_postgres(&rows, &tpch::expected(*number, postgres))
                .map_err(|difference| format!("q{number} in round {round}: {difference}"))?;
        }
        await_rows(&cluster, "p", &tpch::expected(PIPELINE, postgres))?;
    }
    Ok(())
}

/// Adds a node, and waits until the balancer has moved the state of a task there.
fn grow(cluster: &mut Cluster) -> Tested {
    let new = cluster.join()? as i32;
    cluster.await_that(|cluster| {
        for topic in topics(&cluster.bootstrap())?.iter().filter(|it| it.starts_with("__streams."))
        {
            if cluster.partitions(topic)?.iter().any(|it| it.leader_id.0 == new) {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })
}

fn write(producer: &ThreadedProducer<DefaultProducerContext>, changes: &[Change]) -> Tested {
    // The queue of the producer is limited.
    for changes in changes.chunks(1_000) {
        for Change { table, key, row } in changes {
            let record = BaseRecord { payload: row.as_deref(), ..BaseRecord::to(table).key(key) };
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(Duration::from_mins(2))?;
    }
    Ok(())
}

fn read_view(sql: &Sql, view: &str) -> Tested<Vec<String>> {
    let request = json!({ "sql": format!("FLUSH {view}; SELECT * FROM {view}"), "max_rows": 0 });
    let body = sql.request("POST /sql", &request.to_string())?.body;
    let mut rows = Vec::new();
    for line in body.lines().filter(|line| !line.is_empty()) {
        match serde_json::from_str(line)? {
            Line::Row(row) => rows.extend(row.value.map(|it| it.get().to_owned())),
            Line::End {} => return Ok(rows),
            _ => {}
        }
    }
    Err(format!("cannot read {view}: {body}").into())
}

fn await_rows(cluster: &Cluster, topic: &str, expected: &[String]) -> Tested {
    let partitions = cluster.partitions(topic)?.len() as i32;
    let mut compared = Ok(());
    let waited = eventually("the table is complete", || {
        let records = read_topic(&cluster.bootstrap(), topic, partitions)?.into_iter().flatten();
        let newest: BTreeMap<_, _> = records.map(|it| (it.key, it.value)).collect();
        let rows = newest.into_values().flatten().map(String::from_utf8);
        compared = compare_with_postgres(&rows.collect::<Result<Vec<_>, _>>()?, expected);
        Ok(compared.is_ok())
    });
    compared.map_err(|difference| format!("{topic}: {difference}"))?;
    waited
}
