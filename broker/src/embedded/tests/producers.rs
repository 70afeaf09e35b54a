//! A client that leaks producers, on a node with room for few of them.

use vltava_access::background::limits::limit_producers;
use vltava_monitor::collect::all_problems;

use super::*;

const MINUTE_MS: i64 = 60_000;

/// Writes one record to `t`, and returns its offset or the error code.
async fn produce(client: &mut Client, producer: i64, sequence: i32) -> Result<i64, i16> {
    let fields = BatchFields {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(sequence),
        ..BatchFields::default()
    };
    let data = PartitionProduceData::default().with_records(Some(batch_of(b"x", &fields)));
    let topic = TopicProduceData::default().with_name(text("t").into());
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic.with_partition_data(vec![data])]);
    let response = client.ask(Versions::of(3, 12), |_| request).await.unwrap();
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code == 0 { Ok(partition.base_offset) } else { Err(partition.error_code) }
}

#[tokio::test]
async fn leaked_producers_are_rejected_until_they_can_expire_early() {
    let broker = Broker::start_async(Config::new()).await.unwrap();
    send(&broker, "t").await.unwrap();
    let node = broker.node();
    let count = || node.partitions.get("t", PartitionIndex(0)).unwrap().producers().len();
    let after = |minutes: i64| {
        node.clock.advance(minutes * MINUTE_MS);
        limit_producers(node);
    };
    node.producer_limit.set_max(16);
    after(0);
    let mut client = Client::connect(&broker.bootstrap(), LIMIT).await.unwrap();
    let (active, leaked, late) = (100, 101, 200);
    produce(&mut client, active, 0).await.unwrap();
    let first = produce(&mut client, leaked, 0).await.unwrap();
    for producer in leaked + 1..leaked + 30 {
        let expected = (count() >= 20).then_some(ErrorCode::PolicyViolation.code());
        assert_eq!(produce(&mut client, producer, 0).await.err(), expected);
    }

    after(10);
    assert_eq!(count(), 20);
    assert_eq!(produce(&mut client, leaked, 0).await, Ok(first));
    assert_eq!(produce(&mut client, late, 0).await, Err(ErrorCode::PolicyViolation.code()));
    let second = produce(&mut client, active, 1).await.unwrap();
    let lines: Vec<_> = all_problems(node).into_iter().map(|problem| problem.line).collect();
    let line = "this node has too many producers: it has counted 20 within the last hour, 20 of them in \
                topic t, and its memory.bytes is enough for 16; idle producers of user ANONYMOUS expire \
                after 15 min, even if producer.id.expiration.ms is longer, so a later retry can be \
                duplicated";
    assert!(lines.iter().any(|it| it == line), "{lines:?}");
    assert!(health_problems(node).iter().all(|it| it.line != line), "it names a user");

    after(5);
    assert_eq!(count(), 1);
    assert_eq!(produce(&mut client, active, 1).await, Ok(second));
    assert_eq!(produce(&mut client, late, 0).await, Ok(second + 1));
    after(60);
    assert_eq!((count(), node.producer_limit.recent_excess(node.clock.steady())), (2, None));
}
