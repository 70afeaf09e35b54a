//! Consumer groups of real clients: a single member, a resumed group, three members, and one of them killed.
//!
//! The topic has six partitions, filled through a raw socket, so that the content of every record follows
//! from its partition and offset. Every record must be read exactly once, in order: members commit after
//! every batch, and the group changes only when everything is committed.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{GroupId, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use vltava_tests::harness::{Broker, Failed, RawBatch, RawClient, Tested, now_ms, requests};

use super::library::{self, Library};
use super::member::{self, Processes, Read};

const PARTITIONS: i32 = 6;
/// How long it may take until committed offsets are visible.
const COMMIT_DEADLINE: Duration = Duration::from_secs(30);
/// How often to check the committed offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The Produce version used to fill the topic.
const PRODUCE_VERSION: i16 = 9;
/// The last version of `OffsetFetch` for one group.
const OFFSET_FETCH_VERSION: i16 = 7;

/// The members of a group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GroupOptions {
    /// `default` (the library's default assignor), `range` (supported by all libraries) or `consumer` (the
    /// broker assigns).
    pub(crate) strategy: &'static str,
    /// `old` or `new` protocol versions.
    pub(crate) versions: &'static str,
}

/// The whole life of a group with one library.
pub(crate) fn lifecycle(broker: &Broker, library: Library, options: GroupOptions) -> Tested {
    let program = (library.command)()?;
    let mut test = GroupTest::new(broker, library.name, options)?;
    test.write(20)?;
    let alone = test.join(&program)?;
    test.await_all_read()?;
    test.processes.leave(alone)?;

    // The next member continues where the first one stopped.
    test.write(3)?;
    let first = test.join(&program)?;
    test.await_all_read()?;
    let (second, third) = (test.join(&program)?, test.join(&program)?);
    test.await_shared(&[first, second, third])?;
    test.write(3)?;
    test.await_all_read()?;

    test.processes.kill(second)?;
    test.await_shared(&[first, third])?;
    test.write(3)?;
    test.await_all_read()?;

    let arguments = [broker.bootstrap(), &test.group, &test.topic];
    let (described, deleted) = library.calls;
    // Not every library that has such members can administer their groups.
    let is_classic = options.strategy != "consumer";
    if is_classic {
        library::run(&program, &[&["describe"], &arguments[..]].concat(), described)?;
    }
    test.processes.leave(first)?;
    test.processes.leave(third)?;
    test.check_reads()?;
    if is_classic {
        library::run(&program, &[&["delete"], &arguments[..]].concat(), deleted)?;
    }
    Ok(())
}

/// A group with members from different libraries.
pub(crate) fn members_of_different_libraries_form_one_group(
    broker: &Broker,
    names: &[&str],
) -> Tested {
    let options = GroupOptions { strategy: "range", versions: "new" };
    let mut test = GroupTest::new(broker, "mixed", options)?;
    let mut members = Vec::new();
    for name in names {
        members.push(test.join(&(Library::named(name)?.command)()?)?);
    }
    test.await_shared(&members)?;
    test.write(10)?;
    test.await_all_read()?;
    while let Some(dying) = members.pop() {
        test.processes.kill(dying)?;
        if members.is_empty() {
            break;
        }
        test.await_shared(&members)?;
        test.write(2)?;
        test.await_all_read()?;
    }
    test.check_reads()?;
    Ok(())
}

/// A group and its topic.
struct GroupTest<'a> {
    broker: &'a Broker,
    client: RawClient,
    options: GroupOptions,
    topic: String,
    group: String,
    start_ms: i64,
    /// The number of records in each partition.
    written: i64,
    processes: Processes,
}

impl<'a> GroupTest<'a> {
    fn new(broker: &'a Broker, name: &str, options: GroupOptions) -> Tested<GroupTest<'a>> {
        let mut client = RawClient::connect(broker.bootstrap())?;
        let topic = requests::create_topic(&mut client, name, PARTITIONS, &[])?;
        let group = format!("{topic}-group");
        let start_ms = now_ms();
        let processes = Processes::new()?;
        Ok(GroupTest { broker, client, options, topic, group, start_ms, written: 0, processes })
    }

    /// Starts a member and returns its number.
    fn join(&mut self, program: &Command) -> Tested<usize> {
        let arguments = ["member", self.broker.bootstrap(), &self.group, &self.topic];
        let options = [self.options.strategy, self.options.versions];
        self.processes.start(member::command(program, &[&arguments[..], &options].concat()))
    }

    /// Appends `count` records to every partition.
    fn write(&mut self, count: i32) -> Tested {
        for partition in 0..PARTITIONS {
            let mut batch = RawBatch::of(count, self.start_ms + self.written);
            for record in &mut batch.records {
                let offset = self.written + i64::from(record.offset_delta);
                record.timestamp_delta = record.offset_delta.into();
                record.key = Some(format!("key-{partition}-{offset}").into_bytes());
                record.value = Some(format!("value-{partition}-{offset}").into_bytes());
                record.headers = vec![("number".into(), Some(offset.to_string().into_bytes()))];
            }
            let records = batch.encode();
            let request = requests::produce_request(&self.topic, partition, -1, records);
            let response = self.client.call(PRODUCE_VERSION, &request)?;
            let result = &response.responses[0].partition_responses[0];
            assert_eq!((result.error_code, result.base_offset), (0, self.written));
        }
        self.written += i64::from(count);
        Ok(())
    }

    /// What a member must print for a record.
    fn expected(&self, partition: i32, offset: i64) -> Read {
        let at = self.start_ms + offset;
        let content =
            format!("{at}\tkey-{partition}-{offset}\tvalue-{partition}-{offset}\tnumber={offset}");
        Read { partition, offset, content }
    }

    /// Waits until everything written has been read and committed.
    fn await_all_read(&mut self) -> Tested {
        let wanted = i64::from(PARTITIONS) * self.written;
        self.processes.wait(&format!("{wanted} records are read"), |outputs| {
            let reads: usize = outputs.iter().map(|output| output.reads.len()).sum();
            reads as i64 >= wanted
        })?;
        self.check_reads()?;
        let end = Instant::now() + COMMIT_DEADLINE;
        loop {
            let committed = self.committed()?;
            if committed.iter().all(|offset| *offset == self.written) {
                return Ok(());
            }
            if Instant::now() >= end {
                let what = format!("committed {committed:?}, not {} each", self.written);
                return Err(self.processes.failed(&what));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Checks that every record was read once, by one member, with the right content, and in order within a
    /// partition.
    fn check_reads(&self) -> Tested {
        let mut next = vec![0; PARTITIONS as usize];
        // A partition moves only from a member that has stopped to another one, so the reads of all members
        // are sorted by offset, not by member.
        let mut all: Vec<Read> = self.processes.inspect(|outputs| {
            let ordered = |reads: &[Read]| {
                let mut last = vec![-1; PARTITIONS as usize];
                reads.iter().all(|read| {
                    let before = &mut last[read.partition as usize];
                    std::mem::replace(before, read.offset) < read.offset
                })
            };
            assert!(outputs.iter().all(|output| ordered(&output.reads)), "out of order");
            outputs.iter().flat_map(|output| output.reads.clone()).collect()
        });
        all.sort_by_key(|read| (read.partition, read.offset));
        for read in all {
            let expected = self.expected(read.partition, next[read.partition as usize]);
            if read != expected {
                return Err(self.processes.failed(&format!("{read:?} is not {expected:?}")));
            }
            next[read.partition as usize] += 1;
        }
        assert_eq!(next, vec![self.written; PARTITIONS as usize]);
        Ok(())
    }

    /// Waits until `members` own all partitions, in equal shares.
    fn await_shared(&self, members: &[usize]) -> Tested {
        let share = PARTITIONS as usize / members.len();
        self.processes.wait(&format!("{members:?} own {share} partitions each"), |outputs| {
            let mut owned = BTreeSet::new();
            members.iter().all(|member| {
                let own = outputs[*member].owned.iter().flatten();
                let before = owned.len();
                owned.extend(own.copied());
                owned.len() == before + share
            })
        })
    }

    /// The group's committed offsets of all partitions; −1 if there is none.
    fn committed(&mut self) -> Tested<Vec<i64>> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(requests::topic_name(&self.topic))
            .with_partition_indexes((0..PARTITIONS).collect());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(StrBytes::from_string(self.group.clone())))
            .with_topics(Some(vec![topic]));
        let response = self.client.call(OFFSET_FETCH_VERSION, &request)?;
        if response.error_code != 0 {
            return Err(Failed::from(format!("OffsetFetch: error {}", response.error_code)));
        }
        let mut offsets = vec![-1; PARTITIONS as usize];
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            assert_eq!(partition.error_code, 0);
            offsets[partition.partition_index as usize] = partition.committed_offset;
        }
        Ok(offsets)
    }
}
