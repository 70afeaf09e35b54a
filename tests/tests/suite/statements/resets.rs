//! Changes to the offsets of a statement: a reset of the pipeline, and requests for its group.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{DeleteGroupsRequest, GroupId, OffsetCommitRequest};
use serde_json::{Value, json};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Release, Tested, eventually, requests};

use super::life::output;
use super::{SUMS, await_sums, create_topic, order};
use crate::suite::BINARY;
use crate::suite::cli::commands::on;

const VISIT: &str = r#"c2,{"customer":"c2"}"#;

fn produce(broker: &Broker, topic: &str, line: &str) -> Tested {
    on(broker, &["produce", topic, "--key-separator", ","], line).map(drop)
}

/// Starts the pipeline `named`, which looks up each visit in `table`, and lets it process one visit.
fn start_lookup(broker: &Broker, table: &str) -> Tested {
    for topic in ["people", "visits", "named"] {
        on(broker, &["topic", "create", topic, "--partitions", "1"], "")?;
    }
    produce(broker, "people", r#"c2,{"name":"Ada","vip":true}"#)?;
    produce(broker, "visits", VISIT)?;
    Sql::at(broker.admin()).run(&format!(
        "CREATE PIPELINE named AS INSERT INTO named SELECT v.customer, p.name FROM visits v \
         LEFT JOIN {table} p ON v._key = p._key"
    ))?;
    await_names(broker, 1)
}

/// Waits until `named` has so many records, and checks that each has found its row.
fn await_names(broker: &Broker, count: usize) -> Tested {
    let mut records = Vec::new();
    eventually("the visits are processed", || {
        records = read_topic(broker.bootstrap(), "named", 1)?.into_iter().flatten().collect();
        Ok(records.len() >= count)
    })?;
    for record in records {
        let row: Value = serde_json::from_slice(record.value.as_deref().unwrap_or_default())?;
        assert_eq!(row, json!({ "customer": "c2", "name": "Ada" }));
    }
    Ok(())
}

/// The cluster keeps the version of the release that has created it.
pub(super) fn reset_reads_a_filtered_table_from_its_beginning(created_by: Release) -> Tested {
    let mut broker = Broker::start(created_by.options(BrokerOptions::new(BINARY).stable_port()?))?;
    Release::Current.restart(&mut broker)?;
    start_lookup(&broker, "(SELECT _key, name FROM TABLE(people) WHERE vip)")?;
    let reset = output(&broker, "pipeline reset named --to-current")?;
    assert!(reset.contains("named was reset"), "{reset}");
    produce(&broker, "visits", VISIT)?;
    await_names(&broker, 2)
}

/// The task clears its state, which includes the table.
pub(super) fn stream_that_moves_back_still_finds_its_table() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    start_lookup(&broker, "TABLE(people)")?;
    assert_eq!(output(&broker, "pipeline pause named")?, "named is paused\n");
    let back =
        ["group", "reset-offsets", "named", "--topic", "visits", "--to-earliest", "--execute"];
    on(&broker, &back, "")?;
    output(&broker, "pipeline resume named")?;
    await_names(&broker, 2)
}

pub(super) fn kafka_client_cannot_make_a_pipeline_count_twice() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY))?;
    let bootstrap = broker.bootstrap();
    create_topic(bootstrap, "orders")?;
    order(bootstrap, "ada", 50)?;
    Sql::at(broker.admin()).run(SUMS)?;
    await_sums(bootstrap, str::to_owned)?;
    assert_eq!(output(&broker, "pipeline pause sums")?, "sums is paused\n");

    let mut client = requests::coordinator(bootstrap, "sums")?;
    let group = GroupId("sums".into());
    let first = OffsetCommitRequestPartition::default().with_committed_offset(0);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name("orders"))
        .with_partitions(vec![first]);
    let back = OffsetCommitRequest::default()
        .with_group_id(group.clone())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let rejected = ErrorCode::PolicyViolation.code();
    assert_eq!(client.call(8, &back)?.topics[0].partitions[0].error_code, rejected);
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![group]);
    assert_eq!(client.call(2, &delete)?.results[0].error_code, rejected);

    let reset = output(&broker, "pipeline reset sums --to-earliest")?;
    assert!(reset.contains("sums was reset"), "{reset}");
    order(bootstrap, "ada", 7)?;
    await_sums(bootstrap, str::to_owned)
}
