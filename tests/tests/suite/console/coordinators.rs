//! The pages of transactions, and changes through a node that is not the coordinator.

use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    BrokerOptions, Cluster, RawClient, Shared, Suite, Tested, eventually, requests,
};

use super::{Console, Visitor, run_command, shell};
use crate::suite::BINARY;

const DEADLINE: Duration = Duration::from_mins(1);

type Transactional = ThreadedProducer<DefaultProducerContext>;

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, abort_ends_only_the_previewed_transaction).takes(2, 30);
    suite.add(groups_and_transactions_are_changed_through_any_node).takes(5, 60);
}

/// A producer with an open transaction.
fn producer(bootstrap: &str, id: &str, topic: &str) -> Tested<Transactional> {
    let producer: Transactional = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("transactional.id", id)
        .set("transaction.timeout.ms", "600000")
        .create()?;
    producer.init_transactions(DEADLINE)?;
    begin(&producer, topic)?;
    Ok(producer)
}

fn begin(producer: &Transactional, topic: &str) -> Tested {
    producer.begin_transaction()?;
    let record = BaseRecord::<str, str>::to(topic).partition(0).payload("payment");
    producer.send(record).map_err(|(error, _)| error)?;
    Ok(producer.flush(DEADLINE)?)
}

/// The change that aborts the transaction that is open now.
fn abort_of(visitor: &Visitor, id: &str) -> Tested<Value> {
    let page = visitor.get(&format!("transactions/{id}"))?;
    Ok(json!({ "id": id, "started_ms": page["transaction"]["started_ms"] }))
}

fn abort_ends_only_the_previewed_transaction(console: &Console) -> Tested {
    let bootstrap = console.broker.bootstrap();
    let admin = console.admin()?;
    let topic = requests::create_topic(&mut RawClient::connect(bootstrap)?, "payments", 1, &[])?;
    let (id, twin_id) = (requests::unique("payer"), requests::unique("payer"));
    let (own, twin) = (producer(bootstrap, &id, &topic)?, producer(bootstrap, &twin_id, &topic)?);
    let row = &admin.get(&format!("transactions/{id}"))?["rows"][0];
    assert_eq!((&row["last_stable_offset"], &row["high_watermark"]), (&json!(0), &json!(2)));

    let reader = console.guest(&[&format!("describe --transactional-id {id}")])?;
    assert_eq!(reader.get("transactions?open=true")?["total"], 1);
    assert_eq!(reader.get(&format!("transactions/{id}"))?["total"], 0, "the topic is hidden");
    assert_eq!(reader.request(&format!("transactions/{twin_id}"))?.status, 404);
    let first = abort_of(&reader, &id)?;
    assert_eq!(reader.rejection("abort-transaction", &first)?.0, 403);

    own.commit_transaction(DEADLINE)?;
    begin(&own, &topic)?;
    let writer = console.guest(&[&format!("write --transactional-id {id}")])?;
    assert_eq!(writer.rejection("abort-transaction", &first)?.0, 409, "another one is open now");
    writer.apply("abort-transaction", &abort_of(&writer, &id)?)?;
    console.event(&writer, "transaction.abort", &format!("transactional-id:{id}"))?;
    assert_eq!(reader.get("transactions?open=true")?["total"], 0);
    run_command(&admin.preview("abort-transaction", &abort_of(&admin, &twin_id)?)?)?;
    for fenced in [own, twin] {
        assert!(fenced.commit_transaction(DEADLINE).is_err());
    }
    let audit = format!("audit --action transaction.abort --resource transactional-id:{twin_id}");
    eventually("the command is audited", || Ok(console.vltava(&audit)?.contains(&twin_id)))?;
    // Only the first record is committed. Markers and aborted records do not make a group late.
    console.vltava(&format!("group reset-offsets {id} --topic {topic} --to-offset 1 --execute"))?;
    let page = admin.get(&format!("groups/{id}"))?;
    assert_eq!((&page["lag_records"], &page["lag_ms"]), (&json!(5), &json!(0)), "{page}");
    Ok(())
}

/// One node coordinates all groups, and one all transactions. Each node makes each change.
fn groups_and_transactions_are_changed_through_any_node() -> Tested {
    const NODES: usize = 3;
    let few = |options: BrokerOptions, _| {
        let options = options.set("offsets.topic.num.partitions", "1");
        options.set("transaction.state.log.num.partitions", "1")
    };
    let mut cluster = Cluster::start_with(BINARY, NODES, few)?;
    let bootstrap = cluster.bootstrap();
    let topic = requests::create_topic(&mut RawClient::connect(&bootstrap)?, "payments", 3, &[])?;
    let vltava =
        |arguments: &str| shell(&format!("VLTAVA_BOOTSTRAP={bootstrap} vltava {arguments}"));
    let visitors: Vec<_> = (1..=NODES)
        .map(|node| Visitor { name: String::new(), sql: Sql::at(cluster.node(node).admin()) })
        .collect();
    for (aborted, visitor) in (1..).zip(&visitors) {
        vltava(&format!("group reset-offsets billing --topic {topic} --to-earliest --execute"))?;
        let fenced = producer(&bootstrap, "payer", &topic)?;
        visitor.apply("abort-transaction", &abort_of(visitor, "payer")?)?;
        assert!(fenced.commit_transaction(DEADLINE).is_err());
        visitor.apply("reset-offsets", &visitor.get("groups/billing/reset?to=latest")?)?;
        let offset = &visitor.get("groups/billing?list=offsets")?["list"]["rows"][0]["offset"];
        assert_eq!(*offset, 2 * aborted, "a record and a marker for each transaction");
        assert_eq!(visitor.get("groups")?["rows"][0]["name"], "billing");
        visitor.apply("delete-group", &json!({ "group": "billing" }))?;
        assert_eq!(visitor.get("groups")?["total"], 0);
    }
    // Without a majority, no coordinator is left.
    let coordinator = cluster.leader("__consumer_offsets", 0)?;
    let other = coordinator % NODES + 1;
    let survivor = (coordinator + 1) % NODES + 1;
    cluster.node(other).kill9()?;
    cluster.node(coordinator).kill9()?;
    eventually("the list says what it lacks", || {
        let list = visitors[survivor - 1].get("groups")?;
        let unanswered = list["unanswered"].as_array().map(Vec::len);
        Ok(unanswered == Some(2) && list["unavailable_coordinators"] == 1)
    })
}
