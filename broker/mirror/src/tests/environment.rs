//! The mirror's environment in the model: a client whose requests take time, may fail, and are checked.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::time::{sleep, timeout};
use vltava_client::admin::{ConfigEntry, CreatedTopic, NewTopic, Resource};
use vltava_client::group::{Committed, GroupListing};
use vltava_client::{
    ClientError, ClusterPartition, ClusterTopic, ClusterView, EARLIEST, FetchedBatches,
};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence,
};
use vltava_protocol::record::batch::split_batches;

use super::checker;
use super::log::{Batch, Kind, Log, Record};
use super::world::{Position, Side, Topic, World};
use crate::MirrorError;

type Offsets = BTreeMap<PartitionIndex, Offset>;
type ClientResult<T> = Result<T, ClientError>;

thread_local! {
    pub(super) static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

pub(super) fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(|world| act(world.as_mut().unwrap()))
}

pub(super) async fn connect(side: Side) -> ClientResult<Client> {
    let client = Client { side, node_failures: world(|world| world.cluster(side).node_failures) };
    client.request(|_, _| Ok(())).await?;
    Ok(client)
}

pub(crate) fn now_ms() -> i64 {
    world(|world| world.now_ms())
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of the real one")]
pub(crate) fn line(text: &str) -> Result<(), MirrorError> {
    world(|world| {
        world.note(&format!("> {text}"));
        if !text.starts_with(' ') {
            let is_announced = !world.is_in_sync() && text.starts_with("in sync");
            world.status.clear();
            if is_announced {
                checker::in_sync(world, checker::ANNOUNCEMENT_AGE);
            }
        }
        checker::remark(world, text.trim());
        world.status.push(text.trim().to_owned());
    });
    Ok(())
}

pub(crate) fn warn(text: &str) {
    world(|world| world.note(&format!("> {text}")));
}

/// It has the methods of the real client that the mirror uses. None of them changes a setting.
pub struct Client {
    side: Side,
    /// The number of its cluster's node failures when it connected.
    node_failures: u32,
}

impl Client {
    pub(super) async fn request<T>(
        &self,
        execute: impl FnOnce(&mut World, Side) -> ClientResult<T>,
    ) -> ClientResult<T> {
        let transfer = || async {
            let (ms, fails) = world(|world| {
                let ms = world.rng.random_range(1..=world.latency_ms_max);
                let is_broken = world.cluster(self.side).node_failures != self.node_failures;
                (ms, world.rng.random_bool(world.failure_rate) || is_broken)
            });
            sleep(Duration::from_millis(ms)).await;
            if fails { Err(timed_out()) } else { Ok(()) }
        };
        transfer().await?;
        let response = world(|world| execute(world, self.side));
        transfer().await.and(response)
    }

    pub(crate) async fn cluster(
        &mut self,
        names: Option<&[&str]>,
        _: bool,
    ) -> ClientResult<ClusterView> {
        self.request(|world, side| {
            let cluster = world.cluster(side);
            let topics = cluster.topics.iter().filter(|(name, _)| {
                names.is_none_or(|names| names.contains(&name.as_str()))
                    && !cluster.hidden_topics.contains(*name)
            });
            let topics = topics.map(|(name, topic)| describe(name, topic)).collect();
            Ok(ClusterView { cluster_id: None, controller: None, nodes: Vec::new(), topics })
        })
        .await
    }

    pub(crate) async fn topic(&mut self, name: &str, _: bool) -> ClientResult<ClusterTopic> {
        self.request(|world, side| Ok(describe(name, find(world, side, name)?))).await
    }

    pub(crate) async fn describe_configs(
        &mut self,
        resources: &[Resource],
    ) -> ClientResult<Vec<ClientResult<Vec<ConfigEntry>>>> {
        let [Resource::Topic(name)] = resources else { panic!("{resources:?}") };
        let entry = |(name, value): (&String, &String)| ConfigEntry {
            name: name.clone(),
            value: Some(value.clone()),
            source: "topic",
            is_set: true,
            read_only: false,
            sensitive: false,
            kind: "string",
            synonyms: Vec::new(),
            documentation: None,
        };
        self.request(|world, side| {
            Ok(vec![Ok(find(world, side, name)?.settings.iter().map(entry).collect())])
        })
        .await
    }

    pub(crate) async fn create_topics(
        &mut self,
        topics: &[NewTopic],
        validate_only: bool,
    ) -> ClientResult<Vec<ClientResult<CreatedTopic>>> {
        let [NewTopic { name, partitions: Some(count), configs, .. }] = topics else { panic!() };
        self.request(|world, side| {
            assert_eq!(side, Side::Target);
            let settings: Vec<_> = configs.iter().map(|(key, value)| (&**key, &**value)).collect();
            if world.target.topics.contains_key(name) {
                return Ok(vec![Err(rejected(ErrorCode::TopicAlreadyExists))]);
            } else if world.is_outbound && settings.iter().any(|(key, _)| *key == "durability") {
                return Ok(vec![Err(rejected(ErrorCode::InvalidConfig))]);
            } else if validate_only {
                return Ok(Vec::new());
            }
            world.note(&format!("mirror creates {name}"));
            world.create(side, name, *count as usize, &settings);
            let topic = world.topic(side, name);
            (topic.is_created_by_mirror, topic.is_accepted) = (true, true);
            Ok(vec![Ok(CreatedTopic { id: topic.id, partitions: *count, replication_factor: 1 })])
        })
        .await
    }

    pub(crate) async fn create_partitions(
        &mut self,
        name: &str,
        count: i32,
        _: bool,
    ) -> ClientResult<()> {
        self.request(|world, side| {
            if find(world, side, name)?.logs.len() >= count as usize {
                return Err(rejected(ErrorCode::InvalidPartitions));
            }
            checker::new_partitions(world, name);
            world.topic(side, name).logs.resize(count as usize, Log::default());
            Ok(())
        })
        .await
    }

    pub(crate) async fn delete_records(
        &mut self,
        topic: &ClusterTopic,
        before: &Offsets,
    ) -> ClientResult<()> {
        self.request(|world, side| {
            for (partition, offset) in before {
                log(world, side, &topic.name, *partition)?;
                checker::deletion(world, &topic.name, *partition, *offset);
                log(world, side, &topic.name, *partition)?.delete_before(offset.0, false);
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn list_offsets(
        &mut self,
        topic: &ClusterTopic,
        partitions: &[PartitionIndex],
        timestamp: i64,
    ) -> ClientResult<Offsets> {
        self.request(|world, side| {
            let offset = |partition: &PartitionIndex| {
                let log = log(world, side, &topic.name, *partition)?;
                Ok((*partition, Offset(if timestamp == EARLIEST { log.start } else { log.end })))
            };
            partitions.iter().map(offset).collect()
        })
        .await
    }

    pub(crate) async fn ends(
        &mut self,
        topics: &[ClusterTopic],
    ) -> ClientResult<BTreeMap<String, Offsets>> {
        self.request(|world, side| {
            let ends = |topic: &ClusterTopic| {
                let end = |it: &ClusterPartition| {
                    Some((it.index, Offset(log(world, side, &topic.name, it.index).ok()?.end)))
                };
                (topic.name.clone(), topic.partitions.iter().filter_map(end).collect())
            };
            Ok(topics.iter().map(ends).collect())
        })
        .await
    }

    pub(crate) async fn epoch_ends(
        &mut self,
        topic: &ClusterTopic,
        epochs: &BTreeMap<PartitionIndex, LeaderEpoch>,
    ) -> ClientResult<Offsets> {
        self.request(|world, side| {
            let end = |(partition, epoch): (&PartitionIndex, &LeaderEpoch)| {
                Ok((
                    *partition,
                    Offset(log(world, side, &topic.name, *partition)?.epoch_end(*epoch)),
                ))
            };
            epochs.iter().map(end).collect()
        })
        .await
    }

    pub(crate) async fn fetch_batches(
        &mut self,
        topic: &ClusterTopic,
        positions: &Offsets,
        wait: Duration,
    ) -> ClientResult<Vec<FetchedBatches>> {
        let (is_idle, appended) = world(|world| {
            let is_idle = positions.iter().all(|(partition, at)| {
                log(world, self.side, &topic.name, *partition).is_ok_and(|log| {
                    (log.start..=log.end).contains(&at.0)
                        && !log.batches.iter().any(|it| it.end > at.0 && it.base < log.stable())
                })
            });
            (is_idle, world.appended.clone())
        });
        if is_idle {
            timeout(wait, appended.notified()).await.ok();
        }
        self.request(|world, side| {
            let fetch = |(partition, at): (&PartitionIndex, &Offset)| {
                let count = world.rng.random_range(1..=4);
                let is_tiered =
                    find(world, side, &topic.name)?.settings.contains_key("remote.storage.enable");
                let is_downloading = is_tiered && world.rng.random_bool(0.7);
                let count = if is_downloading { 0 } else { count };
                Ok(log(world, side, &topic.name, *partition)?.fetch(*partition, at.0, count))
            };
            positions.iter().map(fetch).collect()
        })
        .await
    }

    pub(crate) async fn init_producer(&mut self) -> ClientResult<(ProducerId, ProducerEpoch)> {
        self.request(|world, _| Ok((ProducerId(world.next_id()), ProducerEpoch(0)))).await
    }

    pub(crate) async fn produce_batches(
        &mut self,
        topic: &ClusterTopic,
        partition: PartitionIndex,
        batches: Bytes,
        transactional_id: Option<&str>,
    ) -> ClientResult<Offset> {
        assert_eq!(self.side, Side::Target);
        let name = topic.name.clone();
        let id = topic.id;
        let keeps_offsets = transactional_id.is_some();
        if world(|world| world.rng.random_bool(world.failure_rate)) {
            // It arrives after the client has timed out.
            let delay = Duration::from_millis(world(|world| world.rng.random_range(0..900)));
            tokio::spawn(async move {
                sleep(delay).await;
                world(|world| {
                    if world.target.topics.get(&name).is_some_and(|topic| topic.id == id) {
                        append(world, &name, partition, &batches, keeps_offsets).ok();
                    }
                });
            });
            return Err(timed_out());
        }
        self.request(|world, _| append(world, &name, partition, &batches, keeps_offsets)).await
    }

    pub(crate) async fn may_describe_cluster(&mut self) -> ClientResult<bool> {
        self.request(|world, side| Ok(!world.cluster(side).hides_groups)).await
    }

    pub(crate) async fn list_groups(
        &mut self,
        _: &[String],
        _: &[String],
    ) -> ClientResult<Vec<GroupListing>> {
        let listing = |group: &String| GroupListing {
            group: group.clone(),
            protocol_type: String::new(),
            state: String::new(),
            kind: "classic".to_owned(),
            coordinator: NodeId(1),
        };
        self.request(|world, side| {
            let cluster = world.cluster(side);
            Ok(cluster.groups.keys().filter(|_| !cluster.hides_groups).map(listing).collect())
        })
        .await
    }

    pub(crate) async fn committed(
        &mut self,
        group: &str,
        asked: Option<&BTreeMap<String, Vec<PartitionIndex>>>,
    ) -> ClientResult<BTreeMap<(String, PartitionIndex), Committed>> {
        self.request(|world, side| {
            if world.cluster(side).hides_groups {
                return Err(rejected(ErrorCode::GroupAuthorizationFailed));
            }
            let mut positions = world.cluster(side).groups.get(group).cloned().unwrap_or_default();
            positions.retain(|(topic, partition), _| {
                asked.is_none_or(|asked| asked.get(topic).is_some_and(|it| it.contains(partition)))
            });
            let committed = |(tp, Position { offset, metadata, .. })| {
                (tp, Committed { offset, leader_epoch: -1, metadata })
            };
            Ok(positions.into_iter().map(committed).collect())
        })
        .await
    }

    pub(crate) async fn set_noted_offsets(
        &mut self,
        group: &str,
        offsets: &BTreeMap<(String, PartitionIndex), (Offset, String)>,
    ) -> ClientResult<()> {
        self.request(|world, side| {
            assert_eq!(side, Side::Target);
            let mut result = Ok(());
            for (tp, noted) in offsets {
                if let Err(error) = log(world, side, &tp.0, tp.1) {
                    result = Err(error);
                    continue;
                }
                checker::commit(world, group, tp, noted);
                let (offset, metadata) = noted;
                let position =
                    Position { offset: *offset, metadata: metadata.clone(), foreign_since: None };
                world
                    .target
                    .groups
                    .entry(group.to_owned())
                    .or_default()
                    .insert(tp.clone(), position);
            }
            result
        })
        .await
    }
}

/// Executes a Produce request of the mirror.
fn append(
    world: &mut World,
    name: &str,
    partition: PartitionIndex,
    batches: &Bytes,
    keeps_offsets: bool,
) -> ClientResult<Offset> {
    let mut first = None;
    for (header, bytes) in split_batches(batches).map(Result::unwrap) {
        let log = log(world, Side::Target, name, partition)?;
        let base = log.end;
        let producer = header.producer_id;
        if keeps_offsets && header.base_offset.0 != base {
            return Err(rejected(ErrorCode::OffsetOutOfRange));
        }
        match log.producers.get(&producer).filter(|_| header.has_producer()) {
            Some((sequence, base, _)) if *sequence == header.base_sequence => {
                return Ok(Offset(*base));
            }
            Some((sequence, _, count)) if Sequence(sequence.0 + count) != header.base_sequence => {
                return Err(rejected(ErrorCode::OutOfOrderSequenceNumber));
            }
            _ => log.producers.insert(producer, (header.base_sequence, base, header.record_count)),
        };
        let mut records = Vec::new();
        for record in header.records(&bytes, &mut Vec::new()).unwrap().map(Result::unwrap) {
            records.push(Record {
                offset: base + i64::from(record.offset_delta),
                id: header.timestamp_of(record.timestamp_delta).0,
                key: record.key.unwrap()[0],
                is_tombstone: record.value.is_none(),
            });
        }
        checker::append(world, name, partition, &records);
        let log = &mut world.topic(Side::Target, name).logs[partition.0 as usize];
        log.end = base + i64::from(header.last_offset_delta) + 1;
        log.received.extend(records.iter().map(|record| record.id));
        log.batches.push(Batch { base, end: log.end, kind: Kind::Plain, producer, records });
        first.get_or_insert(Offset(base));
    }
    Ok(first.unwrap())
}

fn find<'a>(world: &'a mut World, side: Side, name: &str) -> ClientResult<&'a mut Topic> {
    if world.cluster(side).hidden_topics.contains(name) {
        return Err(rejected(ErrorCode::TopicAuthorizationFailed));
    }
    world
        .cluster(side)
        .topics
        .get_mut(name)
        .ok_or_else(|| rejected(ErrorCode::UnknownTopicOrPartition))
}

fn log<'a>(
    world: &'a mut World,
    side: Side,
    name: &str,
    partition: PartitionIndex,
) -> ClientResult<&'a mut Log> {
    let log = find(world, side, name)?.logs.get_mut(partition.0 as usize);
    log.ok_or_else(|| rejected(ErrorCode::UnknownTopicOrPartition))
}

fn describe(name: &str, topic: &Topic) -> ClusterTopic {
    let partition = |(log, index): (&Log, i32)| ClusterPartition {
        index: PartitionIndex(index),
        leader: topic.has_leaders.then_some(NodeId(1)),
        leader_epoch: log.epoch(),
        replicas: Vec::new(),
        isr: Vec::new(),
        offline: Vec::new(),
    };
    let partitions = topic.logs.iter().zip(0..).map(partition).collect();
    ClusterTopic { name: name.to_owned(), id: topic.id, internal: false, error: 0, partitions }
}

pub(super) fn rejected(code: ErrorCode) -> ClientError {
    ClientError::Rejected { what: "request".to_owned(), code: code.code(), message: None }
}

fn timed_out() -> ClientError {
    world(World::interrupt);
    ClientError::Timeout { address: "model".to_owned(), timeout_ms: 0 }
}
