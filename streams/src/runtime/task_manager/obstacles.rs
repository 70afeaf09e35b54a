//! Why the tasks of a pipeline cannot run with the topics as they are.
//!
//! An obstacle depends on the cluster's metadata, so all nodes report it, also after a restart, and it ends
//! when its cause does. The broker keeps running, so that an operator can reset the pipeline.

use vltava_protocol::ids::{CHANGELOG_PREFIX, TopicName};

use crate::log_access::LogAccess;
use crate::state::changelog::name_of;
use crate::task::processor::Site;
use crate::topology::Program;

/// A changelog of this pipeline that this version of the program does not use.
pub(crate) fn other_changelog(program: &Program, access: &dyn LogAccess) -> Option<TopicName> {
    let own: Vec<_> = program.first_topics().iter().map(|it| program.changelog_of(it)).collect();
    let all = access.topics(&format!("{CHANGELOG_PREFIX}{}.", program.namespace));
    all.into_iter().filter(|log| !own.contains(log)).min()
}

/// Why the tasks with this first topic have no changelog that they can use.
pub(super) fn of_changelog(
    program: &Program,
    access: &dyn LogAccess,
    first: &TopicName,
) -> Option<String> {
    let name = program.name();
    let log = program.changelog_of(first);
    let choice = || {
        program.how_to_start_over(format!(
            "process the input again with `vltava pipeline reset {name} --to-earliest`, or continue without \
             the earlier state with `--to-current`"
        ))
    };
    if access.topic(&log).is_some() {
        let mut others = program.read_with(first)[1..].iter();
        let other =
            others.find(|topic| access.topic(&name_of(&program.namespace, topic)).is_some())?;
        return Some(format!(
            "{first} and {other} are joined or merged, but have separate changelogs, {log} and {}: first try \
             `vltava topic delete` on each, which keeps the state because it accepts only an empty \
             changelog that a client has created; if it rejects both, they are from another version, so {}",
            name_of(&program.namespace, other),
            choice()
        ));
    }
    if program.is_at_least_once() {
        return None;
    }
    Some(match other_changelog(program, access).filter(|_| program.has_state()) {
        Some(other) => format!(
            "{other} holds the state of another version, which read other topics: go back to that version, {}",
            choice()
        ),
        None => format!(
            "it has read records before, but its changelog {log} does not exist, as after a move with `vltava \
             mirror`: {}",
            choice()
        ),
    })
}

/// Why the partitions of these tasks' topics do not fit their state. If all topics have grown alike, that is
/// an obstacle only with `has_read`: otherwise the changelog grows too.
pub(super) fn of_partitions(
    program: &Program,
    access: &dyn LogAccess,
    first: &TopicName,
    has_read: bool,
) -> Option<String> {
    let name = program.name();
    let tasks = access.topic(&program.changelog_of(first))?.partitions;
    let known = |topic| Some((topic, access.topic(topic)?.partitions));
    let topics = program.read_with(first).iter().map(known).collect::<Option<Vec<_>>>()?;
    let (topic, partitions) = *topics.iter().find(|(_, partitions)| *partitions != tasks)?;
    let change = if program.is_looked_up(topic) {
        format!(
            "read a copy of the table {topic} that was written with as many partitions as its stream has"
        )
    } else {
        "put `repartition` after its stream".to_owned()
    };
    let is_sql = program.nodes().iter().any(|node| matches!(node.site, Site::Text { .. }));
    let advice = if is_sql && !program.is_looked_up(topic) {
        format!(
            "give its statement the option repartition = true, and run it as `CREATE OR REPLACE PIPELINE \
             {name} REBUILD`; if it writes a stream, drop it and create it again"
        )
    } else {
        format!("{change}, and start over with `vltava pipeline reset {name} --to-earliest`")
    };
    let advice = program.how_to_start_over(advice);
    if let Some((other, others)) = topics.iter().find(|(_, others)| *others != partitions) {
        return Some(format!(
            "{topic} and {other} are read together, but have {partitions} and {others} partitions: give them \
             the same number if no record was read yet, or else {advice}"
        ));
    }
    let have_keys_moved = program.keeps_by_key(first) && (has_read || partitions < tasks);
    have_keys_moved.then(|| {
        format!(
            "the partitions of {topic} have changed from {tasks} to {partitions}, so keys have moved away \
             from their state: {advice}"
        )
    })
}
