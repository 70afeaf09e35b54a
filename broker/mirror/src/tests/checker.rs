//! The rules of the mirror, checked against the model: at each change that it makes, and at each "in sync".

use vltava_findings::mirror::{CHECKPOINTS_GROUP, is_of_mirror, mirror_group_of};
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::super::checkpoint::{Checkpoint, Origin};
use super::log::{Log, Record};
use super::world::{Side, Topic, World};

/// Kafka's protocol has no conditional changes, so the mirror cannot respect what another client has done
/// while its own request was on the way.
const RACE: i64 = 1_000;
/// How old the state may be to which a new "in sync" refers, and one that was printed earlier.
pub(super) const ANNOUNCEMENT_AGE: i64 = 1_000;
pub(super) const STATUS_AGE: i64 = 7_000;

pub(super) fn require(world: &mut World, holds: bool, violation: &str) {
    if !holds {
        world.note(&format!("VIOLATION: {violation}"));
        world.violations.push(violation.to_owned());
    }
}

/// Whether the mirror had time to notice what has happened at this time.
fn is_settled(world: &World, since: Option<i64>) -> bool {
    since.is_some_and(|since| world.running() - since > RACE)
}

/// Whether a request may have been meant for an earlier topic of this name.
fn is_racing(world: &World, name: &str) -> bool {
    !is_settled(world, world.replaced.get(name).copied())
}

/// Whether a record in the copy differs visibly from one that retention or compaction has removed from the
/// original. Otherwise, only a checkpoint shows where it is from.
fn is_comparable(world: &World, name: &str, log: &Log) -> bool {
    let is_compacted = world.target.topics[name].is_compacted();
    let is_whole = |original: &Topic| {
        !is_compacted && !original.is_compacted() && original.logs.iter().all(|log| log.start == 0)
    };
    !log.has_lost_checkpoint || world.source.topics.get(name).is_some_and(is_whole)
}

/// Where an append of the mirror has an unknown outcome, it cannot always know whose the records are.
fn is_used_by_others(world: &World, name: &str, log: &Log) -> bool {
    let foreign =
        log.foreign.filter(|(offset, _)| world.is_outbound || *offset >= log.doubtful_until);
    is_settled(world, foreign.map(|(_, since)| since)) && is_comparable(world, name, log)
}

pub(super) fn new_partitions(world: &mut World, name: &str) {
    let topic = &world.target.topics[name];
    let is_in_use = topic.logs.iter().any(|log| is_used_by_others(world, name, log));
    let is_allowed = topic.is_created_by_mirror && !is_in_use || is_racing(world, name);
    world.note(&format!("mirror adds partitions to {name}"));
    require(world, is_allowed, "partitions are added to a topic that others have created or use");
}

pub(super) fn deletion(world: &mut World, name: &str, partition: PartitionIndex, before: Offset) {
    let log = &world.target.topics[name].logs[partition.0 as usize];
    let is_empty = log.records().all(|record| record.offset >= before.0);
    require(world, is_empty || is_racing(world, name), "records are deleted");
}

pub(super) fn append(world: &mut World, name: &str, partition: PartitionIndex, records: &[Record]) {
    let ids: Vec<_> = records.iter().map(|record| (record.offset, record.id)).collect();
    world.note(&format!("mirror appends to {name}-{partition}: {ids:?}"));
    let topic = world.target.topics[name].clone();
    let log = &topic.logs[partition.0 as usize];
    require(world, !is_settled(world, topic.foreign_since), "a foreign topic is written to");
    let is_after_foreign = is_used_by_others(world, name, log);
    require(world, !is_after_foreign, "records are appended after those of others");
    let mut last = log.received.last().copied();
    for record in records {
        let written = world.written[&record.id];
        let copy_of = *world.topic(Side::Target, name).copy_of.get_or_insert(written.topic);
        require(world, copy_of == written.topic, "records of two topics are mixed");
        require(world, written.partition == partition.0 as usize, "a record changes its partition");
        require(world, world.is_outbound || written.offset == record.offset, "an offset changes");
        require(
            world,
            last.replace(record.id) < Some(record.id),
            "a record is repeated or reordered",
        );
        let original = world.source.topics.get(name).filter(|topic| topic.id == written.topic);
        let is_hidden = original.is_some_and(|topic| {
            let log = &topic.logs[written.partition];
            log.batches.iter().flat_map(|batch| &batch.records).any(|it| it.id == record.id)
                && !log.records().any(|it| it.id == record.id)
        });
        require(world, !is_hidden, "a record of an open or aborted transaction is copied");
    }
}

pub(super) fn commit(
    world: &mut World,
    group: &str,
    tp: &(String, PartitionIndex),
    (offset, metadata): &(Offset, String),
) {
    let (name, partition) = tp;
    let is_foreign = is_settled(world, world.target.topics[name].foreign_since);
    if group == CHECKPOINTS_GROUP {
        require(world, !is_foreign, "a foreign topic is taken for a copy");
        let topic = world.topic(Side::Target, name);
        topic.is_accepted = true;
        topic.foreign_since = None;
        let (_, checkpoint): (Origin, Checkpoint) = serde_json::from_str(metadata).unwrap();
        topic.logs[partition.0 as usize].announced = checkpoint.extent.fetched.0;
    }
    if is_of_mirror(group) {
        world.noted.insert((group.to_owned(), tp.clone(), *offset));
        return;
    }
    world.note(&format!("mirror commits {group} {name}-{partition} {offset}"));
    require(world, !is_foreign, "a position is committed for a foreign topic");
    let earlier = world.target.groups.get(group).and_then(|positions| positions.get(tp));
    // A commit of the same offset is no change.
    let earlier = earlier
        .filter(|it| !world.noted.contains(&(mirror_group_of(group), tp.clone(), it.offset)));
    let is_of_others = is_settled(world, earlier.and_then(|position| position.foreign_since));
    require(world, !is_of_others, "the position of a group that has switched is overwritten");
}

/// Notes that the mirror has reported a truncation of the source.
pub(super) fn remark(world: &mut World, text: &str) {
    for (name, topic) in &mut world.target.topics {
        for (partition, log) in topic.logs.iter_mut().enumerate() {
            let reason = format!("source has lost records of partition {partition}");
            log.is_reported |= text.starts_with(name) && text.contains(&reason) && log.end > 0;
        }
    }
}

/// Checks that the target has everything that the source had `age` ago.
pub(super) fn in_sync(world: &mut World, age: i64) {
    let then = world.running() - age;
    for name in world.source.topics.keys().cloned().collect::<Vec<_>>() {
        if world.replaced[&name] < then {
            let difference = difference(world, &name, then);
            let difference = difference.or_else(|| wrong_position(world, &name));
            let violation = format!("in sync, but {}", difference.as_deref().unwrap_or_default());
            require(world, difference.is_none(), &violation);
        }
    }
}

/// How a copy differs from what its original was at the time `then`.
pub(super) fn difference(world: &World, name: &str, then: i64) -> Option<String> {
    let original = &world.source.topics[name];
    let Some(copy) = world.target.topics.get(name) else {
        return Some(format!("{name} has no copy"));
    };
    if copy.foreign_since.is_some() || copy.copy_of.is_some_and(|id| id != original.id) {
        return Some(format!("{name} is not a copy of its original"));
    }
    let none = Log::default();
    original.logs.iter().enumerate().find_map(|(partition, log)| {
        let copied = copy.logs.get(partition).unwrap_or(&none);
        let is_missing =
            |it: &&Record| world.written[&it.id].at < then && !copied.received.contains(&it.id);
        // Once the original starts after them, only the mirror's memory shows that they were lost.
        let is_evident =
            |it: &Record| world.written[&it.id].offset >= log.start || copied.is_reported;
        let is_lost = |it: &&Record| {
            world.lost.contains(&it.id) && is_evident(it) && is_comparable(world, name, copied)
        };
        let is_missed = |tombstone: &&Record| {
            let last = copied.records().filter(|it| it.key == tombstone.key).last();
            last.filter(|_| world.written[&tombstone.id].at < then).is_some_and(|last| {
                !last.is_tombstone && last.id < tombstone.id && copied.received.contains(&last.id)
            })
        };
        let (what, record) = (log.records().find(is_missing).map(|it| ("lacks", it)))
            .or_else(|| copied.records().find(is_lost).map(|it| ("has the lost", it)))
            .or_else(|| {
                log.removed_tombstones.iter().find(is_missed).map(|it| ("has missed", it))
            })?;
        Some(format!("{name}-{partition} {what} {record:?}"))
    })
}

/// A position that has not changed for a while in the source, and is another one in the target.
fn wrong_position(world: &World, name: &str) -> Option<String> {
    let then = world.running() - STATUS_AGE;
    let (original, copy) = (&world.source.topics[name], &world.target.topics[name]);
    for (group, positions) in &world.source.groups {
        if world.switched.contains(group) || world.replaced[name] >= then {
            continue;
        }
        for (tp, position) in positions {
            if tp.0 != name || position.foreign_since >= Some(then) {
                continue;
            }
            let copied = world.target.groups.get(group).and_then(|positions| positions.get(tp));
            let is_right = copied.is_some_and(|copied| {
                is_translation(world, (original, copy), tp.1, position.offset, copied.offset)
            });
            if !is_right {
                return Some(format!(
                    "{group} is at {position:?} of {tp:?}, and the copy at {copied:?}"
                ));
            }
        }
    }
    None
}

/// With other offsets, a position never skips a record. It repeats one only after deletions.
fn is_translation(
    world: &World,
    (original, copy): (&Topic, &Topic),
    partition: PartitionIndex,
    position: Offset,
    copied: Offset,
) -> bool {
    if !world.is_outbound {
        return position == copied;
    }
    let (log, copy) = (&original.logs[partition.0 as usize], &copy.logs[partition.0 as usize]);
    // Such a position was beyond the end of the log, or has lost its records.
    if position.0 > log.end || log.was_truncated {
        return true;
    }
    let may_repeat = original.is_compacted() || log.start > 0;
    copy.records().all(|record| {
        let is_read = world.written.get(&record.id).is_some_and(|it| it.offset < position.0);
        if record.offset < copied.0 { is_read } else { !is_read || may_repeat }
    })
}
