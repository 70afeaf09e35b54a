//! The life of SQL pipelines: created, replaced, rebuilt and dropped, on one node and through crashes. Their
//! tables are compared with a plain loop over the input.

pub(super) mod cluster;
mod database;
mod debezium;
mod guards;
pub(super) mod life;
mod resets;
mod spill;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::{
    Need, RawBatch, RawClient, Release, Suite, Tested, eventually, now_ms, requests,
};

use super::databases::server::Kind;

pub(super) fn add(suite: &mut Suite) {
    suite.add(life::invalid_statement_leaves_nothing).takes(1, 40);
    suite.add(life::pipeline_keeps_its_declarations_and_sampled_fields).takes(4, 40);
    suite.add(life::name_of_a_program_or_a_group_is_rejected).takes(1, 40);
    suite.add(life::statement_without_its_input_is_stopped_until_that_returns).takes(3, 40);
    suite.add(life::record_whose_route_cannot_exist_fails_alone).takes(2, 40);
    suite.add(life::renamed_field_and_dropping_join_are_findings).takes(4, 40);
    suite.add(life::incomplete_results_are_reported_until_they_are_repaired).takes(8, 60);
    suite.add(life::joins_remember_across_a_restart_whether_they_have_matched).takes(8, 60);
    suite.add(life::deleted_table_is_reported_until_it_is_rebuilt).takes(8, 60);
    suite.add(life::joined_tables_can_have_different_numbers_of_partitions).takes(8, 60);
    suite.add(life::table_follows_late_records_and_a_smaller_topic).takes(8, 60);
    suite.add(life::replacement_keeps_state_and_drop_removes_it).takes(15, 60);
    suite.add(life::rebuild_writes_only_differences).takes(15, 60);
    suite.add(life::lag_of_a_table_stays_in_its_input).takes(15, 60);
    suite.add(guards::loss_of_history_needs_more_than_yes).takes(4, 50);
    suite.add(guards::statement_without_history_is_dropped_without_asking).takes(2, 50);
    suite.add(guards::statement_from_before_finalizing_may_have_read_all_records).takes(2, 40);
    suite.add(guards::readers_are_named_and_know_of_a_frozen_input).takes(4, 50);
    suite.add(guards::view_stops_if_records_expire_unread).takes(16, 30);
    suite.add(guards::small_table_with_a_long_history_is_compacted).takes(3, 80);
    for (case, release) in [("finalized", Release::Current), ("before_finalizing", Release::Second)]
    {
        suite
            .add_case(resets::reset_reads_a_filtered_table_from_its_beginning, case, move |test| {
                test(release)
            })
            .takes(2, 40);
    }
    suite.add(resets::stream_that_moves_back_still_finds_its_table).takes(2, 40);
    suite.add(resets::kafka_client_cannot_make_a_pipeline_count_twice).takes(3, 40);
    suite.add(cluster::sums_are_exact_through_sigkill_and_on_a_new_node).takes(15, 60);
    suite.add(cluster::drop_and_rebuild_complete_after_sigkill).takes(15, 60);
    suite.add(spill::files_are_limited_and_removed_also_after_a_crash).takes(3, 60);
    suite
        .add(debezium::joined_table_equals_its_query_in_postgresql)
        .needs(&[Kind::Postgres.need(), Need::Maven("connect")])
        .extended()
        .takes(12, 80);
    let postgres = [Kind::Postgres.need()];
    suite
        .add(database::postgresql_table_equals_a_loop_through_sigkill)
        .needs(&postgres)
        .takes(5, 60);
    suite
        .add(database::rejected_row_stays_sealed_and_outage_is_shown)
        .needs(&postgres)
        .takes(5, 60);
}

const PARTITIONS: i32 = 3;
const SUMS: &str = "CREATE OR REPLACE PIPELINE sums AS INSERT INTO totals \
    SELECT customer, sum(total) AS spent FROM orders GROUP BY customer";
/// It has another key, so some rows change, some are deleted, and some stay as they are.
const REBUILT: &str = "CREATE OR REPLACE PIPELINE sums REBUILD AS INSERT INTO totals \
    SELECT lower(customer) AS customer, sum(total) AS spent FROM orders GROUP BY lower(customer)";

type Table = BTreeMap<String, i64>;

pub(super) fn create_topic(bootstrap: &str, name: &str) -> Tested {
    let request = requests::create_topic_request(name, PARTITIONS, &[]);
    let response = RawClient::connect(bootstrap)?.call(7, &request)?;
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    Ok(())
}

fn order(bootstrap: &str, customer: &str, total: i64) -> Tested {
    write_to_all(bootstrap, "orders", &json!({ "customer": customer, "total": total }))
}

/// Writes a value to each partition. One may be written twice, so tests compare with the topic.
pub(super) fn write_to_all(bootstrap: &str, topic: &str, value: &Value) -> Tested {
    let value = value.to_string();
    (0..PARTITIONS).try_for_each(|partition| {
        eventually("a record is written", || {
            let batch = RawBatch::of_value(&value, now_ms()).encode();
            let request = requests::produce_request(topic, partition, -1, batch);
            let response = requests::leader(bootstrap, topic, partition)?.call(9, &request)?;
            Ok(response.responses[0].partition_responses[0].error_code == 0)
        })
    })
}

/// The keys and values of a topic, partition after partition. A deletion is null.
pub(super) fn records(bootstrap: &str, topic: &str) -> Tested<Vec<(String, Value)>> {
    let records = read_topic(bootstrap, topic, PARTITIONS)?.into_iter().flatten();
    let parsed = records.map(|record| {
        let value = serde_json::from_slice(record.value.as_deref().unwrap_or(b"null"))?;
        Ok((String::from_utf8(record.key.unwrap_or_default())?, value))
    });
    parsed.collect()
}

/// A column of the table `totals`, by key.
fn totals(bootstrap: &str, column: &str) -> Tested<Table> {
    let newest: BTreeMap<_, _> = records(bootstrap, "totals")?.into_iter().collect();
    let rows = newest.into_iter().filter(|(_, row)| !row.is_null());
    Ok(rows.map(|(key, row)| (key, row[column].as_i64().unwrap_or(-1))).collect())
}

/// Waits until `totals` has the sums of all orders, by this key of their customers.
fn await_sums(bootstrap: &str, key: fn(&str) -> String) -> Tested {
    let (mut expected, mut found) = (Table::new(), Table::new());
    for (_, order) in records(bootstrap, "orders")? {
        let customer = order["customer"].as_str().ok_or("no customer")?;
        *expected.entry(key(customer)).or_default() += order["total"].as_i64().ok_or("no total")?;
    }
    let waited = eventually("the table is complete", || {
        found = totals(bootstrap, "spent")?;
        Ok(found == expected)
    });
    waited.map_err(|_| format!("the table is {found:?} instead of {expected:?}").into())
}

/// The names of all topics but those of the coordinators.
pub(super) fn topics(bootstrap: &str) -> Tested<Vec<String>> {
    let request = requests::metadata_request(&[]).with_topics(None);
    let response = RawClient::connect(bootstrap)?.call(12, &request)?;
    let names = response.topics.into_iter().filter_map(|topic| Some(topic.name?.0.to_string()));
    let mut names: Vec<_> = names.filter(|name| name != "__consumer_offsets").collect();
    names.sort_unstable();
    Ok(names)
}
