//! A topic whose records follow from their offsets, and whose tiers end where the test wants them to. The
//! golden stores contain such records, so their values must not change.

use std::ops::Range;

use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicId;
use vltava_tests::harness::reader::{Record, read_topic};
use vltava_tests::harness::{RawBatch, RawClient, Tested, eventually, requests, until};

use crate::suite::backup::Cli;
use crate::suite::cli::COMMAND_DEADLINE;

/// The special timestamps of ListOffsets.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
/// A record outside of a transaction is later than this by its offset.
pub(super) const START_MS: i64 = 1_700_000_000_000;
/// The first local offset of a filled topic, and its end.
pub(super) const BOUNDARY: i64 = 120;
pub(super) const END: i64 = 125;
/// An object has three or four batches.
pub(super) const OBJECT_BYTES: usize = 2048;
const BATCH_RECORDS: usize = 3;

/// Its methods use the first partition, unless they say otherwise.
#[derive(Clone, Copy)]
pub(crate) struct Topic<'a> {
    pub(crate) cli: &'a Cli,
    pub(crate) name: &'a str,
}

impl<'a> Topic<'a> {
    /// Creates an empty topic that is not tiered yet.
    pub(crate) fn create(cli: &'a Cli, name: &'a str, partitions: i32) -> Tested<Self> {
        // `segment.ms` is also the time between two small objects.
        cli.run(&format!(
            "topic create {name} --partitions {partitions} --config retention.ms=-1 \
             --config internal.segment.bytes={OBJECT_BYTES} --config segment.ms=500"
        ))?;
        Ok(Self { cli, name })
    }

    /// Creates a topic with a record at each offset up to [`END`].
    pub(super) fn filled(cli: &'a Cli, name: &'a str) -> Tested<Self> {
        let topic = Self::create(cli, name, 1)?;
        topic.write(0, 0..BOUNDARY)?;
        topic.offload()?;
        topic.write(0, BOUNDARY..END).map(|()| topic)
    }

    /// Like [`Self::filled`], and also returns the offsets of the committed records. One aborted transaction
    /// spans several objects, and the marker of another one is the last remote offset.
    pub(super) fn with_transactions(cli: &'a Cli, name: &'a str) -> Tested<(Self, Vec<i64>)> {
        let topic = Self::create(cli, name, 1)?;
        let mut committed = Vec::new();
        let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
            .set("bootstrap.servers", &cli.bootstrap)
            .set("transactional.id", name)
            .set("batch.num.messages", BATCH_RECORDS.to_string())
            .create()?;
        producer.init_transactions(COMMAND_DEADLINE)?;
        for (offsets, commits) in
            [(0..49, true), (50..99, false), (100..109, true), (110..BOUNDARY - 1, false)]
        {
            producer.begin_transaction()?;
            for text in offsets.clone().map(value) {
                let record = BaseRecord::to(name).key("key").payload(&text);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            producer.flush(COMMAND_DEADLINE)?;
            if commits {
                producer.commit_transaction(COMMAND_DEADLINE)?;
                committed.extend(offsets);
            } else {
                producer.abort_transaction(COMMAND_DEADLINE)?;
            }
        }
        eventually("the last marker is written", || Ok(topic.offset(LATEST)? == BOUNDARY))?;
        topic.offload()?;
        topic.write(0, BOUNDARY..END)?;
        committed.extend(BOUNDARY..END);
        Ok((topic, committed))
    }

    pub(super) fn leader(self) -> Tested<RawClient> {
        requests::leader(&self.cli.bootstrap, self.name, 0)
    }

    pub(super) fn id(self) -> Tested<TopicId> {
        requests::topic_id(&mut self.leader()?, self.name).map(TopicId)
    }

    /// Changes settings, which are separated by spaces.
    pub(super) fn alter(self, settings: &str) -> Tested {
        let settings = settings.replace(' ', " --config ");
        self.cli.run(&format!("topic alter {} --config {settings}", self.name)).map(drop)
    }

    pub(crate) fn write(self, partition: i32, offsets: Range<i64>) -> Tested {
        let mut leader = requests::leader(&self.cli.bootstrap, self.name, partition)?;
        for chunk in offsets.collect::<Vec<_>>().chunks(BATCH_RECORDS) {
            let mut batch = RawBatch::of(chunk.len() as i32, START_MS + chunk[0]);
            for (record, &offset) in batch.records.iter_mut().zip(chunk) {
                record.timestamp_delta = offset - chunk[0];
                record.value = Some(value(offset).into_bytes());
            }
            let request = requests::produce_request(self.name, partition, -1, batch.encode());
            let response = leader.call(requests::PRODUCE_VERSION, &request)?;
            let appended = &response.responses[0].partition_responses[0];
            assert_eq!((appended.error_code, appended.base_offset), (0, chunk[0]));
        }
        Ok(())
    }

    pub(super) fn start_uploads(self) -> Tested {
        self.alter("remote.storage.enable=true remote.log.copy.disable=false local.retention.ms=1")
    }

    /// Moves the records of all partitions to the store, and lets later ones stay local. One node must lead
    /// all partitions, and they must have the same end.
    pub(crate) fn offload(self) -> Tested {
        self.start_uploads()?;
        let metadata = self.leader()?.call(12, &requests::metadata_request(&[self.name]))?;
        let partitions = 0..metadata.topics[0].partitions.len() as i32;
        let end = self.offset(LATEST)?;
        let request = requests::list_offsets_request(self.name, partitions, EARLIEST_LOCAL);
        eventually("all records are only remote", || {
            let response = self.leader()?.call(requests::LIST_OFFSETS_VERSION, &request)?;
            Ok(response.topics[0].partitions.iter().all(|it| it.offset == end))
        })?;
        self.alter("remote.log.copy.disable=true local.retention.ms=-2")
    }

    pub(crate) fn offset(self, timestamp: i64) -> Tested<i64> {
        Ok(self.offset_and_epoch(timestamp)?.0)
    }

    /// Sends ListOffsets in version 11, which accepts every special timestamp.
    pub(super) fn offset_and_epoch(self, timestamp: i64) -> Tested<(i64, i32)> {
        let request = requests::list_offsets_request(self.name, 0..1, timestamp);
        let response = self.leader()?.call(11, &request)?;
        let listed = &response.topics[0].partitions[0];
        assert_eq!(listed.error_code, 0, "{timestamp}");
        Ok((listed.offset, listed.leader_epoch))
    }

    /// The end offset and the epoch that OffsetForLeaderEpoch returns.
    pub(super) fn end_of_epoch(self, epoch: i32) -> Tested<(i64, i32)> {
        let partition = OffsetForLeaderPartition::default()
            .with_current_leader_epoch(-1)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default().with_topic(requests::topic_name(self.name));
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = self.leader()?.call(4, &request)?;
        let end = &response.topics[0].partitions[0];
        Ok((end.end_offset, end.leader_epoch))
    }

    /// Checks that librdkafka reads exactly the records at these offsets.
    pub(crate) fn expect_records(self, expected: impl IntoIterator<Item = i64>) -> Tested {
        check_records(&read_topic(&self.cli.bootstrap, self.name, 1)?[0], expected);
        Ok(())
    }

    /// Checks that a Fetch gets a storage error, and never the records of a later offset.
    pub(super) fn expect_storage_error(self, offset: i64) -> Tested {
        let code = until("the download fails", || {
            let fetched = requests::fetch(&mut self.leader()?, self.name, offset)?;
            assert_eq!(fetched.records.unwrap_or_default().len(), 0);
            Ok(Some(fetched.error_code).filter(|code| *code != 0))
        })?;
        assert_eq!(code, ErrorCode::KafkaStorageError.code());
        Ok(())
    }

    pub(super) fn accept_loss(self) -> Tested {
        self.cli.run(&format!("store accept-loss {} 0 --accept-loss", self.name)).map(drop)
    }
}

pub(super) fn value(offset: i64) -> String {
    format!(r#"{{"n":{offset},"padding":"{}"}}"#, "x".repeat(100))
}

pub(super) fn check_records(records: &[Record], expected: impl IntoIterator<Item = i64>) {
    let offsets: Vec<i64> = records.iter().map(|it| it.offset).collect();
    assert_eq!(offsets, expected.into_iter().collect::<Vec<_>>());
    for record in records {
        assert_eq!(record.value, Some(value(record.offset).into_bytes()));
    }
}
