//! Which records of transactions a share group gets.

use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use vltava_tests::harness::{Cluster, Release, Suite, Tested, eventually};

use super::DEADLINE;
use super::consumer::{ACCEPT, REJECT, RELEASE};
use super::dead_letters::{CREATE_TOPIC, USE_TOPIC};
use super::rules::{NAME, Queue};
use crate::suite::BINARY;

const UNCOMMITTED: &str = "share.isolation.level=read_uncommitted";

pub(super) fn add(suite: &mut Suite) {
    suite.add(uncommitted_records_are_delivered_only_on_request).takes(3, 30);
    suite.add(read_uncommitted_waits_for_finalizing).takes(3, 30);
}

impl Queue {
    fn set(&self, setting: &str) -> Tested {
        self.run(&format!("config alter group {NAME} --set {setting}")).map(drop)
    }

    /// Writes one record in a transaction that stays open.
    fn begin(&self) -> Tested<BaseProducer> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap()).set("transactional.id", NAME);
        let producer: BaseProducer = config.create()?;
        producer.init_transactions(DEADLINE)?;
        producer.begin_transaction()?;
        producer
            .send(BaseRecord::to(NAME).key("k").payload("draft"))
            .map_err(|(error, _)| error)?;
        producer.flush(DEADLINE)?;
        Ok(producer)
    }
}

/// The odd offsets are markers.
fn uncommitted_records_are_delivered_only_on_request() -> Tested {
    let queue = Queue::start(&[USE_TOPIC, "errors.deadletterqueue.copy.record.enable=true"])?;
    queue.run(CREATE_TOPIC)?;
    let producer = queue.begin()?;
    let mut consumer = queue.join()?;
    assert_eq!(consumer.poll()?, []);
    queue.set(UNCOMMITTED)?;
    assert_eq!(consumer.take()?, [(0, 1)]);
    consumer.acknowledge(0, RELEASE)?;
    producer.abort_transaction(DEADLINE)?;

    let producer = queue.begin()?;
    assert_eq!(consumer.take()?[0], (0, 2));
    // This acquires offset 2, unless the previous response had it.
    consumer.poll()?;
    consumer.acknowledge(0, REJECT)?;
    assert!(queue.run("consume dlq.jobs --from-beginning --max 1")?.contains("draft"));

    // The record that was delivered before the change waits for its transaction, and is then dropped.
    consumer.acknowledge(2, RELEASE)?;
    queue.set("share.isolation.level=read_committed")?;
    assert_eq!(consumer.poll()?, []);
    producer.abort_transaction(DEADLINE)?;
    queue.begin()?.commit_transaction(DEADLINE)?;
    assert_eq!(consumer.take()?, [(4, 1)]);
    consumer.acknowledge(4, ACCEPT)?;
    queue.await_row("jobs-0 6 6 0 0 0 1")
}

fn read_uncommitted_waits_for_finalizing() -> Tested {
    let mut cluster = Cluster::start_with(BINARY, 1, |options, _| Release::First.options(options))?;
    Release::Current.restart(cluster.node(1))?;
    let mut queue = Queue::on(cluster)?;
    queue.set("share.auto.offset.reset=earliest")?;
    queue.set(UNCOMMITTED)?;
    let node = queue.cluster.node(1);
    let warning = format!("{UNCOMMITTED} has no effect until `vltava cluster finalize`");
    eventually("the log has the remedy", || Ok(node.stderr()?.contains(&warning)))?;
    let _producer = queue.begin()?;
    let mut consumer = queue.join()?;
    assert_eq!(consumer.poll()?, []);
    queue.run("cluster finalize")?;
    assert_eq!(consumer.take()?, [(0, 1)]);
    Ok(())
}
