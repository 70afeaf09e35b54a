//! The rules of a queue, request by request: what is delivered when, and what is set aside.

use std::time::{Duration, Instant};

use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};
use vltava_protocol::ErrorCode;
use vltava_tests::harness::{self, Cluster, Suite, Tested};

use super::consumer::{ACCEPT, Consumer, REJECT, RELEASE};
use super::dead_letters::{CREATE_TOPIC, USE_TOPIC};
use super::{DEADLINE, producer, run};
use crate::suite::BINARY;

pub(super) const NAME: &str = "jobs";
/// Longer than any test, so that no lock runs out.
const LONG_LOCK: &str = "share.record.lock.duration.ms=3600000";

pub(super) fn add(suite: &mut Suite) {
    suite.add(only_the_fatal_record_uses_up_attempts).takes(2, 30);
    suite.add(dead_consumer_acquires_nothing).takes(2, 30);
    suite.add(busy_consumer_gets_a_suspect).takes(2, 30);
    suite.add(key_stays_locked_after_a_lost_connection).takes(2, 30);
    suite.add(member_that_left_acknowledges).takes(2, 30);
    suite.add(retries_are_delayed).takes(2, 30);
    suite.add(header_delays_a_record).takes(2, 30);
    suite.add(redriven_record_waits_for_its_key).takes(2, 30);
    suite.add(live_group_is_reset).takes(2, 30);
    suite.add(member_gets_no_suspect_until_its_reset_delivery_ends).takes(2, 30);
    suite.add(new_group_is_reset).takes(2, 30);
}

/// A broker with a topic and a share group of the same name.
pub(super) struct Queue {
    pub(super) cluster: Cluster,
    admin: String,
}

impl Queue {
    /// With a group that has no settings of its own.
    pub(super) fn on_broker(settings: &[(&str, &str)]) -> Tested<Self> {
        Self::on(Cluster::start_with(BINARY, 1, |options, _| {
            settings.iter().fold(options, |options, (key, value)| options.set(key, value))
        })?)
    }

    pub(super) fn on(mut cluster: Cluster) -> Tested<Self> {
        cluster.await_coordinators()?;
        let queue = Self { admin: cluster.node(1).admin().to_owned(), cluster };
        queue.run(&format!("topic create {NAME} --partitions 1"))?;
        Ok(queue)
    }

    pub(super) fn start(settings: &[&str]) -> Tested<Self> {
        let queue = Self::on_broker(&[])?;
        for setting in ["share.auto.offset.reset=earliest", LONG_LOCK].iter().chain(settings) {
            queue.run(&format!("config alter group {NAME} --set {setting}"))?;
        }
        Ok(queue)
    }

    pub(super) fn run(&self, command: &str) -> Tested<String> {
        run(&self.cluster.bootstrap(), &command.split_whitespace().collect::<Vec<_>>())
    }

    pub(super) fn explain(&self) -> Tested<String> {
        self.run(&format!("group explain {NAME} --admin {}", self.admin))
    }

    /// Waits for a partition with these START, NEW FROM, HELD, READY, WAITING and SET ASIDE.
    pub(super) fn await_row(&self, row: &str) -> Tested {
        let is_row = |line: &str| line.split_whitespace().eq(row.split(' '));
        self.cluster.await_that(|_| Ok(self.explain()?.lines().any(is_row).then_some(())))
    }

    pub(super) fn join(&self) -> Tested<Consumer> {
        Consumer::join(&self.cluster.bootstrap(), NAME)
    }

    /// Appends records with the same key, and with these values of `deliver-at`.
    pub(super) fn append(&self, times: &[Option<&str>]) -> Tested {
        self.append_to(0, times)
    }

    pub(super) fn append_to(&self, partition: i32, times: &[Option<&str>]) -> Tested {
        let producer = producer(&self.cluster.bootstrap())?;
        for time in times {
            let headers = OwnedHeaders::new().insert(Header { key: "deliver-at", value: *time });
            let record =
                BaseRecord::to(NAME).partition(partition).key("k").payload("v").headers(headers);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        Ok(producer.flush(DEADLINE)?)
    }
}

/// A record kills every consumer that gets it. The others come again at once, and keep all their attempts.
fn only_the_fatal_record_uses_up_attempts() -> Tested {
    const CULPRIT: i64 = 2;
    let queue = Queue::start(&["share.delivery.count.limit=3", USE_TOPIC])?;
    queue.run(CREATE_TOPIC)?;
    queue.append(&[None; 4])?;
    for deliveries in 1..=2 {
        let expected: Vec<_> = (0..4).map(|offset| (offset, deliveries)).collect();
        assert_eq!(queue.join()?.take()?, expected);
    }
    let mut consumer = queue.join()?;
    for offset in 0..CULPRIT {
        assert_eq!(consumer.take()?, [(offset, 3)]);
        consumer.acknowledge(offset, ACCEPT)?;
    }
    assert_eq!(consumer.take()?, [(CULPRIT, 3)]);
    // Not even a client that fetches ahead gets another one.
    assert_eq!(consumer.poll()?, []);
    drop(consumer);

    let mut consumer = queue.join()?;
    for deliveries in 3..6 {
        assert_eq!(consumer.take()?, [(3, deliveries)]);
        consumer.acknowledge(3, RELEASE)?;
    }
    queue.cluster.await_that(|_| {
        Ok((queue.explain()?.matches("undeliverable").count() == 2).then_some(()))
    })?;
    assert_eq!(consumer.poll()?, []);
    let dead = queue.run("consume dlq.jobs --from-beginning --max 2 --format %h")?;
    for (offset, deliveries) in [(CULPRIT, 3), (3, 5)] {
        let about = [format!("offset={offset}"), format!("count={deliveries}")];
        let is_about = |line: &str| about.iter().all(|header| line.contains(header));
        assert!(dead.lines().any(is_about), "{dead}");
    }
    Ok(())
}

/// Its request would take a suspect, which would then be blamed for the death.
fn dead_consumer_acquires_nothing() -> Tested {
    let queue = Queue::start(&[])?;
    for behind in [0, 1, 300] {
        queue.join()?.die_waiting(behind)?;
    }
    queue.append(&[None])?;
    assert_eq!(queue.join()?.take()?, [(0, 1)]);
    Ok(())
}

/// It gets no new records until it is free for the suspect, however long its work takes.
fn busy_consumer_gets_a_suspect() -> Tested {
    let queue = Queue::start(&["share.delivery.count.limit=2"])?;
    let mut busy = queue.join()?;
    queue.append(&[None])?;
    assert_eq!(busy.take()?, [(0, 1)]);
    queue.append(&[None])?;
    assert_eq!(queue.join()?.take()?, [(1, 1)]);
    queue.await_row("jobs-0 0 2 1 1 0 0")?;
    queue.append(&[None])?;
    assert_eq!(busy.poll()?, []);
    busy.acknowledge(0, ACCEPT)?;
    assert_eq!(busy.take()?, [(1, 2)]);
    busy.acknowledge(1, ACCEPT)?;
    assert_eq!(busy.take()?, [(2, 1)]);
    Ok(())
}

/// Its consumer may be alive, and still at work.
fn key_stays_locked_after_a_lost_connection() -> Tested {
    let queue = Queue::start(&["share.order=key", "share.record.lock.duration.ms=3000"])?;
    queue.append(&[None; 2])?;
    let begun = Instant::now();
    assert_eq!(queue.join()?.take()?, [(0, 1)]);
    assert_eq!(queue.join()?.take()?, [(0, 2)]);
    assert!(begun.elapsed() > Duration::from_millis(2_900));
    Ok(())
}

/// librdkafka leaves the group before it ends its share sessions.
fn member_that_left_acknowledges() -> Tested {
    let queue = Queue::start(&[])?;
    queue.append(&[None; 2])?;
    let mut consumer = queue.join()?;
    assert_eq!(consumer.take()?, [(0, 1), (1, 1)]);
    consumer.leave()?;
    consumer.acknowledge(1, ACCEPT)?;
    assert_eq!(consumer.try_acknowledge(1, ACCEPT)?, ErrorCode::InvalidRecordState);
    let described: serde_json::Value =
        serde_json::from_str(&queue.run(&format!("group describe {NAME} --json"))?)?;
    assert!(described.to_string().contains(r#""lag":1"#), "{described}");
    drop(consumer);
    assert_eq!(queue.join()?.take()?, [(0, 2)]);
    Ok(())
}

fn retries_are_delayed() -> Tested {
    let queue = Queue::start(&["share.retry.delay.ms=300"])?;
    queue.append(&[None])?;
    let mut consumer = queue.join()?;
    assert_eq!(consumer.take()?, [(0, 1)]);
    for (deliveries, delay_ms) in [(2, 300), (3, 600), (4, 1_200)] {
        let released = Instant::now();
        consumer.acknowledge(0, RELEASE)?;
        assert_eq!(consumer.take()?, [(0, deliveries)]);
        // The broker's clock has whole milliseconds.
        assert!(released.elapsed() >= Duration::from_millis(delay_ms - 2));
    }
    Ok(())
}

fn header_delays_a_record() -> Tested {
    let queue = Queue::start(&["share.deliver.at=true"])?;
    queue.append(&[Some("2999-01-01T00:00:00Z"), Some("tomorrow"), Some("2020-01-01"), None])?;
    let mut consumer = queue.join()?;
    assert_eq!(consumer.take()?, [(2, 1), (3, 1)]);
    let soon = harness::now_ms() + 1_500;
    queue.append(&[Some(&soon.to_string())])?;
    assert_eq!(consumer.take()?, [(4, 1)]);
    assert!(harness::now_ms() >= soon - 100);
    let explained = queue.explain()?;
    assert!(explained.contains("jobs-0: 1 record delayed"), "{explained}");
    assert!(explained.contains("invalid-deliver-at"), "{explained}");
    queue.cluster.await_that(|cluster| {
        let findings = cluster.get_admin(1, "/console/api/overview?all=true")?;
        Ok(findings.contains("`jobs` has set aside 1 record").then_some(()))
    })?;
    queue.run(&format!("group redrive {NAME}"))?;
    assert_eq!(consumer.take()?, [(1, 1)]);
    // In seconds.
    queue.append(&[Some(&(soon / 1_000).to_string()), None])?;
    assert_eq!(consumer.take()?, [(6, 1)]);
    // The digits of the zone end within a character.
    queue.append(&[Some("2020-01-01T00:00+1é1"), Some("2020-01-01t00:00z")])?;
    assert_eq!(consumer.take()?, [(8, 1)]);
    Ok(())
}

/// Each time that it is set aside, it gets a dead letter, although nobody fetches any more.
fn redriven_record_waits_for_its_key() -> Tested {
    let queue = Queue::start(&["share.order=key", USE_TOPIC])?;
    queue.run(CREATE_TOPIC)?;
    queue.append(&[None; 3])?;
    let (mut first, mut second) = (queue.join()?, queue.join()?);
    assert_eq!(first.take()?, [(0, 1)]);
    first.acknowledge(0, REJECT)?;
    queue.run("consume dlq.jobs --from-beginning --max 1")?;
    assert_eq!(first.take()?, [(1, 1)]);
    queue.run(&format!("group redrive {NAME}"))?;
    assert_eq!(second.poll()?, []);
    let explained = queue.explain()?;
    assert!(explained.contains("offset 1 blocks 2 records"), "{explained}");
    assert!(explained.contains("offset 1 is held by member-"), "{explained}");
    first.acknowledge(1, ACCEPT)?;
    assert_eq!(second.take()?, [(0, 1)]);
    second.acknowledge(0, REJECT)?;
    let dead = queue.run("consume dlq.jobs --from-beginning --max 2 --format %h")?;
    assert_eq!(dead.matches("__dlq.errors.offset=0").count(), 2, "{dead}");
    Ok(())
}

/// Nobody gets a key, or a record again, before the earlier delivery has ended.
fn live_group_is_reset() -> Tested {
    let queue = Queue::start(&["share.order=key"])?;
    queue.append(&[None; 3])?;
    let (mut first, mut second) = (queue.join()?, queue.join()?);
    for offset in 0..2 {
        assert_eq!(first.take()?, [(offset, 1)]);
        first.acknowledge(offset, ACCEPT)?;
    }
    assert_eq!(first.take()?, [(2, 1)]);
    assert_eq!(first.try_renew(2)?, ErrorCode::None);
    queue.run(&format!("group reset-offsets {NAME} --all-topics --shift-by -1 --execute"))?;
    // A renewal is rejected, but says that the member is still at work.
    assert_eq!(first.try_renew(2)?, ErrorCode::InvalidRecordState);
    assert_eq!([first.poll()?, second.poll()?], [[], []]);
    assert_eq!(first.try_acknowledge(2, ACCEPT)?, ErrorCode::InvalidRecordState);
    assert_eq!(first.take()?, [(1, 1)]);
    Ok(())
}

/// It may die of the record that it had before the reset.
fn member_gets_no_suspect_until_its_reset_delivery_ends() -> Tested {
    let queue = Queue::start(&["share.delivery.count.limit=2"])?;
    queue.run(&format!("topic alter {NAME} --partitions 2"))?;
    queue.append_to(1, &[None])?;
    let mut busy = queue.join()?.reading(1);
    assert_eq!(busy.take()?, [(0, 1)]);
    queue.append(&[None])?;
    assert_eq!(queue.join()?.take()?, [(0, 1)]);
    queue.await_row("jobs-0 0 1 0 1 0 0")?;
    queue.run(&format!("group reset-offsets {NAME} --topic {NAME}:1 --to-latest --execute"))?;
    busy = busy.reading(0);
    assert_eq!(busy.poll()?, []);
    busy = busy.reading(1);
    assert_eq!(busy.try_acknowledge(0, ACCEPT)?, ErrorCode::InvalidRecordState);
    assert_eq!(busy.take()?, [(0, 2)]);
    Ok(())
}

/// Its settings say which kind it will be.
fn new_group_is_reset() -> Tested {
    let queue = Queue::start(&[])?;
    queue.append(&[None; 3])?;
    queue.run(&format!("group reset-offsets {NAME} --topic {NAME} --to-offset 2 --execute"))?;
    assert_eq!(queue.join()?.take()?, [(2, 1)]);
    Ok(())
}
