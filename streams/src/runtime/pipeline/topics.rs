//! Finds or creates the topics that a pipeline needs to start.
//!
//! User topics come first, so a start that lacks one leaves nothing behind. Topics whose partitions do not
//! fit together are no error here: their tasks report that as an obstacle, which ends when they fit.

use std::time::{Duration, Instant};

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{
    CHANGELOG_PREFIX, Offset, PartitionIndex, REPARTITION_PREFIX, TopicName, TopicPartition,
};

use super::{Pipeline, RunError};
use crate::log_access::{LogAccess, Topic, TopicIdPartition, View};
use crate::repartition::is_repartition;
use crate::runtime::blocking::wait;
use crate::runtime::task_manager::obstacles::other_changelog;
use crate::topology::Program;

/// How long it tries to create a topic.
const CREATION_WAIT: Duration = Duration::from_secs(10);
/// The pause before a rejected request is repeated.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// How long it waits for the leader of a partition.
const LEADER_WAIT: Duration = Duration::from_secs(2);

impl Pipeline {
    /// Deletes its changelogs and repartition topics, also those of other versions. The tasks start without
    /// state at the committed offsets. Call this while the pipeline is paused on all nodes. Blocks, so do not
    /// call it on an async worker.
    pub fn reset(&self) -> Result<(), RunError> {
        let program = self.program();
        let access = self.access();
        let own = |prefix| access.topics(&format!("{prefix}{}.", program.namespace));
        delete(access, [CHANGELOG_PREFIX, REPARTITION_PREFIX].into_iter().flat_map(own).collect())?;
        source_partitions(program, access)?;
        create_changelogs(program, access)
    }
}

fn delete(access: &dyn LogAccess, topics: Vec<TopicName>) -> Result<(), RunError> {
    let deleted = wait(access.delete_topics(&topics).as_mut(), Instant::now() + CREATION_WAIT);
    let deleted = deleted.unwrap_or(Err(ErrorCode::RequestTimedOut));
    deleted.map_err(|code| RunError::Deletion { topics, code })
}

/// The partitions of the topics that a program reads. A missing topic is created as for a consumer, if the
/// node allows it.
pub(super) fn source_partitions(
    program: &Program,
    access: &dyn LogAccess,
) -> Result<Vec<TopicIdPartition>, RunError> {
    let topics = program.topics_in_order();
    let sinks = program.sinks.iter().map(|sink| &sink.topic);
    for topic in sinks.chain(topics.iter().filter(|topic| !is_repartition(topic))) {
        find_topic(program, access, topic)?;
    }
    for topic in &program.repartitions_in_order() {
        // This comes first, so that a topic which another node creates meanwhile does not count as wrong.
        let known = access.topic(topic);
        let partitions = own_partitions(program, access, topic);
        let is_wrong = |it: Topic| it.partitions != partitions && !is_written(access, topic, it);
        let is_outgrown = known.is_some_and(is_wrong);
        if is_outgrown {
            delete(access, vec![topic.clone()])?;
        }
        if is_outgrown || known.is_none() {
            let group = program.group_of(topic);
            let fits = |other: &&TopicName| {
                access.topic(other).is_some_and(|it| it.partitions >= partitions)
            };
            let follows = group.iter().find(fits);
            create(access, topic, partitions, follows.unwrap_or(topic))?;
        }
    }
    let known = |name| Some((name, access.topic(name)?));
    let known = topics.iter().filter_map(known);
    Ok(known.flat_map(|(name, topic)| topic.partitions_from(name, 0)).collect())
}

/// Finds or creates a user topic. A new one gets the number of partitions that the program sets, or that of
/// the topics that are read with it, whose placement it follows.
fn find_topic(program: &Program, access: &dyn LogAccess, name: &TopicName) -> Result<(), RunError> {
    let group = program.group_of(name);
    let mut of_others = group.iter().filter(|other| !is_repartition(other));
    let known = of_others.find_map(|other| Some((other, access.topic(other)?.partitions)));
    let (follows, known) = known.unzip();
    let wanted = group.iter().find_map(|other| program.partitions_of(other));
    let partitions = program.partitions_of(name).or(known).or(wanted);
    let deadline = Instant::now() + CREATION_WAIT;
    while access.topic(name).is_none() {
        let created = wait(access.create_topic(name, partitions, follows).as_mut(), deadline);
        tracing::debug!(topic = %name, ?created, "a source topic did not exist");
        // In a starting cluster, there may not be enough nodes for its replicas yet.
        let is_rejected = created == Some(Err(ErrorCode::UnknownTopicOrPartition));
        if is_rejected || Instant::now() >= deadline {
            return Err(missing(program, name));
        }
        std::thread::sleep(RETRY_BACKOFF);
    }
    Ok(())
}

fn missing(program: &Program, topic: &TopicName) -> RunError {
    let node = program.reader_of(topic).expect("it is one of the program's topics");
    let (node, site) = (node.name.clone(), node.site);
    RunError::MissingSource { topic: topic.clone(), node, site }
}

/// The number of partitions of a repartition topic: that of the largest user topic that is read with it,
/// because the others can only grow, or of one that has records. Otherwise what the program sets, or the
/// number of the largest topic from which its records come. Nodes can disagree about that while the topic
/// grows, so the first repartition topic that exists decides for all that are read with it.
fn own_partitions(program: &Program, access: &dyn LogAccess, name: &TopicName) -> i32 {
    let group = program.group_of(name);
    let of_users = group.iter().filter(|other| !is_repartition(other));
    let largest = of_users.filter_map(|other| Some(access.topic(other)?.partitions)).max();
    let written =
        |other| Some(access.topic(other).filter(|it| is_written(access, other, *it))?.partitions);
    let wanted = || group.iter().find_map(|other| program.partitions_of(other));
    let from = group.iter().filter_map(|other| access.topic(&program.written_from(other)?));
    let partitions = largest.or_else(|| group.iter().find_map(written)).or_else(wanted);
    let existing = || group.iter().filter_map(|other| Some(access.topic(other)?.partitions)).max();
    partitions.or_else(existing).or_else(|| from.map(|topic| topic.partitions).max()).unwrap_or(1)
}

/// Whether anything may have been written to a topic. Without a replica in sync, the leader is asked.
fn is_written(access: &dyn LogAccess, name: &TopicName, topic: Topic) -> bool {
    (0..topic.partitions).any(|partition| {
        let tp = TopicPartition::new(name.clone(), PartitionIndex(partition));
        let view = access.open(&tp).map(|partition| partition.view());
        let end = view.filter(View::is_current).map(|view| view.high_watermark).or_else(|| {
            wait(access.find_offset(&tp, None).as_mut(), Instant::now() + LEADER_WAIT)?.ok()
        });
        end != Some(Offset::ZERO)
    })
}

/// Creates an internal topic, unless it exists.
fn create(
    access: &dyn LogAccess,
    name: &TopicName,
    partitions: i32,
    follows: &TopicName,
) -> Result<(), RunError> {
    let deadline = Instant::now() + CREATION_WAIT;
    while access.topic(name).is_none() {
        let created = wait(access.create_changelog(name, partitions, follows).as_mut(), deadline);
        if created == Some(Ok(())) && access.topic(name).is_some() {
            break;
        }
        // A limit of its owner does not end by waiting.
        if Instant::now() >= deadline || created == Some(Err(ErrorCode::PolicyViolation)) {
            let code = created.and_then(Result::err).unwrap_or(ErrorCode::RequestTimedOut);
            return Err(RunError::TaskLog { topic: name.clone(), code });
        }
        std::thread::sleep(RETRY_BACKOFF);
    }
    Ok(())
}

/// Whether tasks would start with a new changelog although there was state before: in a changelog of another
/// version, or in one that is gone. `read` are the topics with committed offsets.
pub(super) fn would_lose_state<'t>(
    program: &Program,
    access: &dyn LogAccess,
    mut read: impl Iterator<Item = &'t TopicName>,
) -> bool {
    let is_new = |topic: &TopicName| access.topic(&program.changelog_of(topic)).is_none();
    let firsts = program.first_topics();
    if !program.has_state() || !firsts.iter().any(is_new) {
        return false;
    }
    // If all changelogs are gone, so are the repartition topics, and with them the offsets of later tasks.
    let are_all_new = firsts.iter().all(is_new);
    let has_stores = |topic| !program.stores_of(&program.read_with(topic)[0]).is_empty();
    other_changelog(program, access).is_some()
        || read.any(|topic| are_all_new || is_new(topic) && has_stores(topic))
}

/// Creates the changelogs that are missing, unless the program runs without.
pub(super) fn create_changelogs(program: &Program, access: &dyn LogAccess) -> Result<(), RunError> {
    for first in &program.first_topics() {
        let log = program.changelog_of(first);
        if !program.is_at_least_once() {
            let topics = program.read_with(first).iter().filter_map(|topic| access.topic(topic));
            create(access, &log, topics.map(|topic| topic.partitions).min().unwrap_or(1), first)?;
        } else if access.topic(&log).is_some() {
            tracing::info!(
                pipeline = program.name(), %log,
                "the pipeline has a changelog, so it stays exactly once until it is reset"
            );
        }
    }
    Ok(())
}
