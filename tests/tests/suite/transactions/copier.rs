//! A program with librdkafka that copies records in transactions. It ends at the first error, and is then
//! started again: the next instance aborts what this one has left open.

use std::process::ExitCode;
use std::time::Duration;

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Message, OwnedMessage};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};
use vltava_tests::harness::Tested;

const RECORDS_MAX: usize = 50;
const POLL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);
/// Every so many transactions, one is aborted and repeated.
const ABORT_EVERY: u32 = 7;

pub(crate) fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [bootstrap, source, target, instance] = &arguments[..] else { return ExitCode::FAILURE };
    if let Err(failed) = copy(bootstrap, source, target, instance) {
        eprintln!("copier {instance}: {}", failed.message().unwrap_or("no message"));
    }
    ExitCode::FAILURE
}

fn copy(bootstrap: &str, source: &str, target: &str, instance: &str) -> Tested {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "copiers")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("isolation.level", "read_committed")
        .set("session.timeout.ms", "6000")
        .create()?;
    consumer.subscribe(&[source])?;
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("transactional.id", format!("copier-{instance}"))
        .set("transaction.timeout.ms", "10000")
        .create()?;
    producer.init_transactions(TIMEOUT)?;
    for round in 1.. {
        let Some(first) = consumer.poll(POLL) else { continue };
        // The generation as of the first record: after a rebalance, the commit must fail.
        let member = consumer.group_metadata().ok_or("no member of the group")?;
        let mut records = vec![first?.detach()];
        while records.len() < RECORDS_MAX
            && let Some(record) = consumer.poll(POLL)
        {
            records.push(record?.detach());
        }
        // Not the consumer's position: it forgets that when the last poll revokes its partitions.
        let next = |it: &OwnedMessage| {
            ((source.to_owned(), it.partition()), Offset::Offset(it.offset() + 1))
        };
        let offsets = TopicPartitionList::from_topic_map(&records.iter().map(next).collect())?;
        let is_repeated = round % ABORT_EVERY == 0;
        for is_last in if is_repeated { &[false, true][..] } else { &[true] } {
            producer.begin_transaction()?;
            for record in &records {
                let copy = BaseRecord::to(target)
                    .partition(record.partition())
                    .key(record.key().unwrap_or_default())
                    .payload(record.payload().unwrap_or_default());
                producer.send(copy).map_err(|(error, _)| error)?;
            }
            producer.send_offsets_to_transaction(&offsets, &member, TIMEOUT)?;
            if *is_last {
                producer.commit_transaction(TIMEOUT)?;
            } else {
                producer.abort_transaction(TIMEOUT)?;
            }
        }
    }
    Ok(())
}
