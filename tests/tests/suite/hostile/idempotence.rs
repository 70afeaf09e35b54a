//! Idempotent producers: what is appended once, what is rejected, and with which error code.

use std::time::Duration;

use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms,
    requests,
};

use crate::suite::BINARY;

const DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, producer_ids_are_unique);
    suite.add_with(broker, sequence_gap_is_out_of_order_sequence_number);
    suite.add_with(broker, duplicate_gets_the_original_offset);
    suite.add_with(broker, five_batches_are_remembered);
    suite.add_with(broker, overlapping_batch_is_out_of_order_sequence_number);
    suite.add_with(broker, old_epoch_is_invalid_producer_epoch);
    suite.add_with(broker, new_epoch_starts_at_zero);
    suite.add_with(broker, sequence_wraps);
    suite.add_with(broker, negative_sequence_is_invalid_record);
    suite.add_with(broker, first_sequence_must_be_zero_only_in_an_empty_log);
    suite.add_with(broker, producer_continues_in_a_recreated_topic);
}

/// An idempotent producer with its connection and its topic.
struct Producer {
    client: RawClient,
    topic: String,
    id: i64,
    epoch: i16,
}

impl Producer {
    fn new(broker: &Broker, prefix: &str) -> Tested<Producer> {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let topic = requests::create_topic(&mut client, prefix, 1, &[])?;
        let (id, epoch) = requests::init_producer(&mut client)?;
        Ok(Producer { client, topic, id, epoch })
    }

    /// Sends `count` records, starting at `sequence`. Returns the error code and the base offset.
    fn send(&mut self, sequence: i32, count: i32) -> Tested<(i16, i64)> {
        let batch = RawBatch::of(count, now_ms()).producer(self.id, self.epoch, sequence);
        let response = requests::produce(&mut self.client, &self.topic, batch.encode())?;
        Ok((response.error_code, response.base_offset))
    }

    fn end_offset(&mut self) -> Tested<i64> {
        Ok(requests::list_offsets(&mut self.client, 7, &self.topic, -1)?.offset)
    }

    /// The producers of the partition, according to the connected node.
    fn described(&mut self) -> Tested<Vec<ProducerState>> {
        let topic = TopicRequest::default()
            .with_name(requests::topic_name(&self.topic))
            .with_partition_indexes(vec![0]);
        let request = DescribeProducersRequest::default().with_topics(vec![topic]);
        let partition = self.client.call(0, &request)?.topics.remove(0).partitions.remove(0);
        assert_eq!(partition.error_code, 0);
        Ok(partition.active_producers)
    }
}

fn producer_ids_are_unique(broker: &Broker) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    let mut ids = Vec::new();
    for _ in 0..20 {
        let (id, epoch) = requests::init_producer(&mut client)?;
        assert!(id >= 0);
        assert_eq!(epoch, 0);
        ids.push(id);
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 20);
    Ok(())
}

fn sequence_gap_is_out_of_order_sequence_number(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "gap")?;
    assert_eq!(producer.send(0, 3)?, (0, 0));
    assert_eq!(producer.send(5, 1)?, (45, -1));
    assert_eq!(producer.send(3, 2)?, (0, 3));
    assert_eq!(producer.end_offset()?, 5);
    Ok(())
}

fn duplicate_gets_the_original_offset(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "duplicate")?;
    assert_eq!(producer.send(0, 3)?, (0, 0));
    assert_eq!(producer.send(3, 3)?, (0, 3));
    assert_eq!(producer.send(0, 3)?, (0, 0));
    assert_eq!(producer.send(3, 3)?, (0, 3));
    assert_eq!(producer.end_offset()?, 6);
    Ok(())
}

fn five_batches_are_remembered(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "five")?;
    for sequence in 0..6 {
        assert_eq!(producer.send(sequence, 1)?, (0, i64::from(sequence)));
    }
    for sequence in 1..6 {
        assert_eq!(producer.send(sequence, 1)?, (0, i64::from(sequence)), "still remembered");
    }
    assert_eq!(producer.send(0, 1)?, (45, -1), "the sixth last is forgotten");
    assert_eq!(producer.end_offset()?, 6);
    Ok(())
}

fn overlapping_batch_is_out_of_order_sequence_number(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "overlap")?;
    assert_eq!(producer.send(0, 3)?, (0, 0));
    assert_eq!(producer.send(0, 4)?, (45, -1), "not the same batch");
    assert_eq!(producer.send(2, 2)?, (45, -1));
    assert_eq!(producer.end_offset()?, 3);
    Ok(())
}

fn old_epoch_is_invalid_producer_epoch(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "epoch")?;
    assert_eq!(producer.send(0, 1)?, (0, 0));
    producer.epoch = 1;
    assert_eq!(producer.send(0, 1)?, (0, 1));
    producer.epoch = 0;
    assert_eq!(producer.send(1, 1)?, (47, -1));
    assert_eq!(producer.send(0, 1)?.0, 47, "no duplicate across epochs");
    assert_eq!(producer.end_offset()?, 2);
    Ok(())
}

fn new_epoch_starts_at_zero(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "new-epoch")?;
    assert_eq!(producer.send(0, 1)?, (0, 0));
    producer.epoch = 1;
    assert_eq!(producer.send(1, 1)?, (45, -1));
    assert_eq!(producer.send(0, 1)?, (0, 1));
    Ok(())
}

fn sequence_wraps(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "wrap")?;
    requests::produce(&mut producer.client, &producer.topic, RawBatch::of(1, now_ms()).encode())?;
    assert_eq!(producer.send(i32::MAX - 1, 4)?, (0, 1), "MAX − 1, MAX, 0, 1");
    assert_eq!(producer.send(3, 1)?, (45, -1));
    assert_eq!(producer.send(2, 1)?, (0, 5));
    assert_eq!(producer.send(i32::MAX - 1, 4)?, (0, 1), "the wrapped batch is a duplicate");
    Ok(())
}

fn negative_sequence_is_invalid_record(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "negative")?;
    assert_eq!(producer.send(-1, 1)?, (87, -1));
    assert_eq!(producer.send(-7, 1)?, (87, -1));
    assert_eq!(producer.end_offset()?, 0);
    Ok(())
}

fn first_sequence_must_be_zero_only_in_an_empty_log(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "first")?;
    assert_eq!(producer.send(17, 5)?, (45, -1), "it has overtaken the first batch");
    assert_eq!(producer.send(0, 17)?, (0, 0));
    assert_eq!(producer.send(17, 5)?, (0, 17));
    // The earlier records of an unknown producer may have been deleted.
    (producer.id, producer.epoch) = requests::init_producer(&mut producer.client)?;
    assert_eq!(producer.send(1_000, 2)?, (0, 22));
    assert_eq!(producer.send(1_002, 2)?, (0, 24));
    Ok(())
}

fn broker_with_short_expiry() -> Tested<Broker> {
    let options = BrokerOptions::new(BINARY)
        .set("producer.id.expiration.ms", "100")
        .set("producer.id.expiration.check.interval.ms", "50");
    Broker::start(options)
}

pub(crate) fn idle_producer_expires() -> Tested {
    let broker = broker_with_short_expiry()?;
    let mut producer = Producer::new(&broker, "idle")?;
    assert_eq!(producer.send(0, 1)?, (0, 0));
    eventually("the producer expires", || Ok(producer.described()?.is_empty()))
}

/// In the older protocol of transactions, only InitProducerId raises the epoch.
pub(crate) fn transactional_id_outlives_its_producer_state() -> Tested {
    let broker = broker_with_short_expiry()?;
    let mut observer = Producer::new(&broker, "outlives")?;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap()).set("transactional.id", "outlives");
    let mut run = || -> Tested<(i64, i32)> {
        let producer: BaseProducer = config.create()?;
        producer.init_transactions(DEADLINE)?;
        producer.begin_transaction()?;
        let record = BaseRecord::to(&observer.topic).key("k").payload("v");
        producer.send(record).map_err(|(error, _)| error)?;
        producer.flush(DEADLINE)?;
        let state = observer.described()?.pop().ok_or("no producer")?;
        producer.commit_transaction(DEADLINE)?;
        eventually("the producer expires", || Ok(observer.described()?.is_empty()))?;
        Ok((state.producer_id.0, state.producer_epoch))
    };
    let (id, epoch) = run()?;
    assert_eq!(run()?, (id, epoch + 1));
    Ok(())
}

pub(crate) fn every_replica_describes_its_producers() -> Tested {
    let cluster = Cluster::start(BINARY, 3)?;
    let mut producer = Producer::new(&cluster.brokers()[0], "replicas")?;
    cluster.await_in_sync(&producer.topic, 3)?;
    producer.client = requests::leader(&cluster.bootstrap(), &producer.topic, 0)?;
    assert_eq!(producer.send(0, 1)?, (0, 0));
    let expected = producer.described()?;
    assert_eq!(expected.len(), 1);
    for broker in cluster.brokers() {
        producer.client = RawClient::connect(broker.bootstrap())?;
        eventually("the replica has the batch", || Ok(producer.described()? == expected))?;
    }
    Ok(())
}

/// The error makes a client start a new epoch, and send its batch again.
fn producer_continues_in_a_recreated_topic(broker: &Broker) -> Tested {
    let mut producer = Producer::new(broker, "recreated")?;
    assert_eq!(producer.send(0, 10)?, (0, 0));
    requests::delete_topic(&mut producer.client, &producer.topic)?;
    producer.client.call(7, &requests::create_topic_request(&producer.topic, 1, &[]))?;
    requests::await_leaders(&mut producer.client, &producer.topic, 1)?;
    assert_eq!(producer.send(10, 1)?, (45, -1));
    producer.epoch += 1;
    assert_eq!(producer.send(0, 1)?, (0, 0));
    Ok(())
}
