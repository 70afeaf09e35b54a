//! Findings about consumer groups. What needs time to be seen is decided by [the tracker](crate::tracker).

use std::collections::BTreeSet;

use super::{About, Commands, Finding, Level, Rule, Step, step};
use crate::action::Action;
use crate::stats::{
    GroupKind, GroupStats, LossKind, NodeStats, NotReadyCause, RecordLoss, RecordPosition, Stall,
    StallCause,
};
use crate::text::{count, duration, name, plural, printable, sentence};

/// Time to restart a consumer before it becomes a finding.
const RESTART_MS: i64 = 60_000;
/// Time to create the topics of a streams group.
const NOT_READY_MS: i64 = 30_000;
/// Unread records that are deleted sooner than this are a finding.
const AT_RISK_MS: i64 = 3_600_000;
/// Records that a consumer processes between two commits, by default (`max.poll.records`).
const POLL_RECORDS: i64 = 500;
const DAY_MS: i64 = 86_400_000;
/// How Kafka's console tools name the groups that they create for one run.
const TEMPORARY_PREFIXES: [&str; 3] =
    ["console-consumer-", "console-share-consumer", "perf-consumer-"];

pub(super) fn group(group: &GroupStats, commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::from_iter(missed(group, commands));
    // An earlier loss must not hide what happens now.
    let at_risk = at_risk(group, commands).filter(|_| !is_missing(group));
    let is_losing = is_missing(group) || at_risk.is_some();
    found.extend(at_risk);
    found.extend(super::queues::queue(group, commands));
    found.extend(not_ready(group, commands));
    let is_blocked =
        !group.queue.full_partitions.is_empty() || group.diagnosis.failing_key.is_some();
    if !is_temporary(group) {
        let behind = behind(group, commands).filter(|_| !is_losing && !is_blocked);
        found.extend(stuck(group, commands).or(behind));
    }
    found.extend(no_recent_progress(group, commands));
    found.extend(uncommitted(group, commands));
    found.extend(rebalancing(group, commands).filter(|_| group.diagnosis.stall.is_none()));
    found.extend(shared(group, commands));
    found.extend(set_aside(group, commands));
    found
}

/// Whether a problem of a group may continue although these statistics lead to no finding: the group's
/// coordinator is missing or has not observed enough, or a worse finding hides the problem. Its alert must
/// then not be resolved.
pub fn is_group_undecided(nodes: &[NodeStats], rule: Rule, group_name: &str) -> bool {
    let mut groups = nodes.iter().flat_map(|node| &node.groups);
    let Some(group) = groups.find(|group| group.name == group_name) else {
        let shards: BTreeSet<_> = nodes.iter().flat_map(|node| &node.group_shards).collect();
        let total = nodes.iter().map(|node| node.group_shards_total).max();
        return total.is_none_or(|total| (shards.len() as u64) < total);
    };
    let undecided = group.diagnosis.undecided;
    undecided.all
        || match rule {
            Rule::StreamsGroupNotReady => !group.diagnosis.not_ready.is_absent(),
            Rule::GroupStuck => undecided.stall,
            Rule::GroupBehind => undecided.backlog,
            Rule::QueueKeyFailing => undecided.failing_key || group.diagnosis.failing_key.is_some(),
            Rule::RecordsAtRisk => {
                is_missing(group) || group.at_risk.as_ref().is_some_and(|it| is_near(group, it, 3))
            }
            _ => false,
        }
}

pub(super) fn is_missing(group: &GroupStats) -> bool {
    group.missed.as_ref().is_some_and(|lost| lost.kind == LossKind::Needed)
        && group.missed_ago_ms < RESTART_MS
}

fn is_temporary(group: &GroupStats) -> bool {
    TEMPORARY_PREFIXES.iter().any(|prefix| group.name.starts_with(prefix))
}

/// No step changes partitions: that would separate keys from their state.
fn not_ready(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let reason = group.diagnosis.not_ready.get().filter(|it| it.waited_ms >= NOT_READY_MS)?;
    let (what, advice) = match reason.cause {
        NotReadyCause::MissingSourceTopics => (
            "lacks source topics",
            "Create the topics, and restart the instances that have stopped. If you correct their names in \
             the application instead, start it only when the group is empty.",
        ),
        NotReadyCause::IncorrectPartitions => (
            "has topics with the wrong number of partitions",
            "Repartition the input of the join in the application. If an internal topic does not fit, keep \
             it: it may have state or unprocessed records. Ask the application's owner to migrate it.",
        ),
        NotReadyCause::MissingInternalTopics => (
            "cannot create its internal topics",
            "Check the Create permission and the limits of the application's user, and the application's \
             replication.factor. The creation is retried automatically.",
        ),
    };
    let mut cause =
        format!("The group has been unable to assign tasks for {}.", duration(reason.waited_ms));
    if let Some(detail) = &reason.detail {
        cause = format!("{cause} {}", sentence(&printable(detail).replace('`', "'")));
    }
    let explain = commands.about("group explain", &group.name);
    Some(Finding {
        level: Level::Warning,
        rule: Rule::StreamsGroupNotReady,
        title: format!("Streams group {} {what}", name(&group.name)),
        cause,
        steps: vec![step(format!("{advice} To see the status:"), explain)],
        about: About::Group(group.name.clone()),
    })
}

/// All stalls have one rule, so that a member that hangs, is removed and then keeps crashing is one alert.
fn stuck(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let stall = group.diagnosis.stall.as_ref()?;
    let client = name(&stall.client_id);
    let partitions = plural(stall.partitions, "partition");
    let clients = match stall.members {
        ..=1 => format!("client {client}"),
        members => format!("client {client} and {}", plural(members - 1, "other member")),
    };
    let (what, detail, advice) = match stall.cause {
        StallCause::Members => (
            format!("makes no progress in {partitions} of {clients}"),
            format!(
                "Client {client} is still a member, but has committed nothing new{}.",
                positions(stall)
            ),
            format!("Check the log of {client}, and restart it if it hangs."),
        ),
        StallCause::Restarts => (
            match &stall.positions[..] {
                [only] if stall.partitions == 1 => {
                    format!("restarts and does not get past {}", position(only))
                }
                _ => format!("restarts and makes no progress in {partitions}"),
            },
            format!(
                "Meanwhile {} joined and left again, the last of them {client}{}. If a record is the cause, \
                 it may be any that is read before the next commit.",
                plural(stall.members, "member"),
                positions(stall)
            ),
            format!("Check the log of {client} for the reason why it exits."),
        ),
        StallCause::Rebalance => (
            "is stuck in a rebalance".to_owned(),
            format!("The rebalance waits for {clients}."),
            format!("Check the log of {client}, and restart it if it hangs."),
        ),
        StallCause::NoMembers => (
            "has lost all its members".to_owned(),
            "The group has been without members for longer than usual.".to_owned(),
            "If that was not intended, restart its consumers.".to_owned(),
        ),
        StallCause::Unfetched => (
            format!("does not fetch from {partitions}"),
            "The members to which they are assigned hold no records, and do not fetch any."
                .to_owned(),
            "Check the logs of its members.".to_owned(),
        ),
        StallCause::Unknown => (
            format!("makes no progress in {partitions}"),
            format!("The group usually makes progress sooner{}.", positions(stall)),
            "Check the logs of its consumers.".to_owned(),
        ),
    };
    let explain = commands.about("group explain", &group.name);
    let mut steps = vec![step(format!("{advice} To see its members and partitions:"), explain)];
    // Only the consumer's log shows which record is the cause: skipping the first may lose a good one.
    if let (StallCause::Restarts, [only]) = (stall.cause, &stall.positions[..]) {
        let RecordPosition { topic, partition, offset } = only;
        let records = stall.records.clamp(1, POLL_RECORDS);
        let consume = format!(
            "consume --partition {partition} --offset {offset} --max-messages {records} --format '%o %k %v'"
        );
        steps.push(step("To see the next records:", commands.about(&consume, topic)));
    }
    Some(Finding {
        level: Level::Warning,
        rule: Rule::GroupStuck,
        title: format!("Group {} {what}", name(&group.name)),
        cause: format!(
            "The group has not advanced for {} in {partitions} with {} to read. {detail}",
            duration(stall.waited_ms),
            plural(stall.records, "record")
        ),
        steps,
        about: About::Group(group.name.clone()),
    })
}

fn position(RecordPosition { topic, partition, offset }: &RecordPosition) -> String {
    format!("offset {offset} of {}", name(&format!("{topic}-{partition}")))
}

/// A clause with the positions of a stall, if it has some.
fn positions(stall: &Stall) -> String {
    let positions: Vec<String> = stall.positions.iter().map(position).collect();
    let more = if stall.partitions > positions.len() as u64 { ", among others" } else { "" };
    if positions.is_empty() {
        return String::new();
    }
    format!("; the group is at {}{more}", positions.join(", "))
}

/// It gives no advice, because the numbers do not show why: more members do not help a slow database.
fn behind(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let backlog = group.diagnosis.backlog?;
    let rate = |per_s: f64| match per_s {
        ..10.0 => format!("{per_s:.1}"),
        _ => count(per_s.round() as i64),
    };
    Some(Finding {
        level: Level::Warning,
        rule: Rule::GroupBehind,
        title: format!("Group {} is falling behind", name(&group.name)),
        cause: format!(
            "The group has {} to read. Over {}, it processed {} per second, while {} were written.",
            plural(backlog.records, "record"),
            duration(backlog.measured_ms),
            rate(backlog.done_per_s),
            rate(backlog.written_per_s)
        ),
        steps: vec![step(
            "To see whether all partitions and members are behind, or only some:",
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A remark with the command that explains the group.
fn remark(
    group: &GroupStats,
    rule: Rule,
    what: &str,
    cause: String,
    commands: &Commands,
) -> Finding {
    let explain = commands.about("group explain", &group.name);
    Finding {
        level: Level::Info,
        rule,
        title: format!("Group {} {what}", name(&group.name)),
        cause,
        steps: vec![step("To see its members and partitions:", explain)],
        about: About::Group(group.name.clone()),
    }
}

fn no_recent_progress(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let cause = format!(
        "Records have waited for {}. It is not yet known how often the group usually commits.",
        duration(group.diagnosis.waited_ms?)
    );
    Some(remark(group, Rule::NoRecentProgress, "has committed no recent progress", cause, commands))
}

/// A cache does so on purpose, and looks the same as a consumer that hangs at its first record.
fn uncommitted(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let cause = format!(
        "Its members have had partitions for at least {}. Without a commit, its lag is unknown.",
        duration(group.diagnosis.uncommitted_ms?)
    );
    let what = match group.partitions {
        0 => "has no committed offsets".to_owned(),
        _ => format!(
            "has no committed offset in {} with records",
            plural(group.diagnosis.uncommitted_partitions, "partition")
        ),
    };
    Some(remark(group, Rule::NothingCommitted, &what, cause, commands))
}

fn rebalancing(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let (client_id, times) = group.diagnosis.rejoins.as_ref()?;
    let client = name(client_id);
    let times = plural(*times, "time");
    let cause = format!("Client {client} has joined and left at least {times} in 5 minutes.");
    Some(remark(group, Rule::GroupRebalancing, "keeps rebalancing", cause, commands))
}

/// Records of a share group that no consumer has processed successfully.
fn set_aside(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    (group.set_aside > 0).then(|| Finding {
        level: Level::Info,
        rule: Rule::RecordsSetAside,
        title: format!(
            "Group {} has set aside {}",
            name(&group.name),
            plural(group.set_aside, "record")
        ),
        cause:
            "Records that were rejected, or failed too often, are not redelivered automatically."
                .to_owned(),
        steps: vec![
            step("To see which, and why:", commands.about("group explain", &group.name)),
            step("To deliver them again:", commands.about("group redrive", &group.name)),
        ],
        about: About::Group(group.name.clone()),
    })
}

/// Members whose names look like different services.
fn shared(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let [first, second, ..] = &group.services[..] else { return None };
    let shown = name(&group.name);
    Some(Finding {
        level: Level::Info,
        rule: Rule::GroupShared,
        title: format!("Clients {} and {} use the same group {shown}", name(first), name(second)),
        cause:
            "Each client receives only a part of the records. Different services need different \
             groups."
                .to_owned(),
        steps: vec![step(
            "If they are not the same service, give one of them another group.id. To see all members:",
            commands.about("group describe", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// Records that were deleted before they were read.
fn missed(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let lost = group.missed.as_ref()?;
    match lost.kind {
        LossKind::Needed => {}
        LossKind::Unassigned => return Some(unassigned(group, lost, commands)),
        LossKind::SingleOffsets => return Some(single_offsets(group, lost, commands)),
    }
    let records = plural(lost.records, "record");
    let topic = name(&lost.topic);
    let (were, them) = if lost.records == 1 { ("was", "it") } else { ("were", "them") };
    let when = match group.missed_ago_ms {
        ..RESTART_MS => lateness(group),
        ago_ms => format!("The last loss was {} ago.", duration(ago_ms)),
    };
    let fetched =
        if group.members == 0 { "" } else { " Its members may have fetched some in time." };
    // Less urgent if it is not running anyway. But the level of a job must not change with each run.
    let is_idle = group.kind == GroupKind::Unmanaged || group.idle_ms > AT_RISK_MS;
    let level = match group.members {
        _ if is_temporary(group) => Level::Info,
        0 if is_idle => Level::Warning,
        _ => Level::Critical,
    };
    Some(Finding {
        level,
        rule: Rule::RecordsMissed,
        title: format!("Group {} has missed {records}", name(&group.name)),
        cause: format!(
            "{when} {records} of {topic} {were} deleted before the group committed {them}.{fetched}"
        ),
        steps: vec![
            extend_retention(group, lost, commands),
            step("To see its offsets:", commands.about("group explain", &group.name)),
        ],
        about: About::Group(group.name.clone()),
    })
}

/// Records of partitions that the members no longer read. A changed subscription looks the same as the loss
/// of the only member that read them, so the step changes nothing.
fn unassigned(group: &GroupStats, lost: &RecordLoss, commands: &Commands) -> Finding {
    let topic = name(&lost.topic);
    let advice = format!(
        "If it needs {topic}, start the consumers that read it. If not, `vltava group delete-offsets` ends \
         this finding. To see its offsets:"
    );
    Finding {
        level: if is_temporary(group) { Level::Info } else { Level::Warning },
        rule: Rule::RecordsMissed,
        title: format!("Group {} no longer reads {topic}", name(&group.name)),
        cause: format!(
            "The group has offsets in partitions that no member reads, and has missed {} there.",
            plural(lost.records, "record")
        ),
        steps: vec![step(advice, commands.about("group describe", &group.name))],
        about: About::Group(group.name.clone()),
    }
}

/// A group that has read all records of a transactional topic may stand before its last marker.
fn single_offsets(group: &GroupStats, lost: &RecordLoss, commands: &Commands) -> Finding {
    let what = format!("may have missed {}", plural(lost.records, "record"));
    let cause = format!(
        "In {} of {}, one offset was deleted before the group committed it. If the topic has \
         transactions, that was probably a marker, and nothing is missing.",
        plural(lost.records, "partition"),
        name(&lost.topic)
    );
    remark(group, Rule::RecordsMissed, &what, cause, commands)
}

/// Unread records that retention deletes soon.
fn at_risk(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let at_risk = group.at_risk.as_ref().filter(|at_risk| is_at_risk(group, at_risk))?;
    let when = match at_risk.in_ms {
        ..RESTART_MS => "At any moment".to_owned(),
        in_ms => format!("In {}", duration(in_ms)),
    };
    Some(Finding {
        level: if is_temporary(group) { Level::Info } else { Level::Warning },
        rule: Rule::RecordsAtRisk,
        title: format!("Group {} is about to miss records", name(&group.name)),
        cause: format!(
            "{} {when}, retention starts to delete {} of {} that it has not read.",
            lateness(group),
            plural(at_risk.records, "record"),
            name(&at_risk.topic)
        ),
        steps: vec![extend_retention(group, at_risk, commands)],
        about: About::Group(group.name.clone()),
    })
}

fn lateness(group: &GroupStats) -> String {
    match group.members {
        0 if group.kind == GroupKind::Managed => {
            format!("It has had no members for {}.", duration(group.idle_ms))
        }
        _ => format!("It is {} behind.", duration(group.lag_ms)),
    }
}

/// How to keep the records until the group has read them.
fn extend_retention(group: &GroupStats, loss: &RecordLoss, commands: &Commands) -> Step {
    let topic = name(&loss.topic);
    let advice = |longer: &str| match group.members {
        0 => format!("Restart its members, or keep {topic} {longer}:"),
        _ => format!("Keep {topic} {longer} until it has caught up:"),
    };
    let Some(current_ms) = loss.retention_ms else {
        let advice = format!("Ask the owner of {topic} to keep it longer. To see its partitions:");
        return step(advice, commands.about("topic describe", &loss.topic));
    };
    if current_ms < 0 {
        // Then its size is limited. A time would delete what is kept forever now.
        let larger = "topic alter --config retention.bytes=-1";
        return step(advice("whatever its size"), commands.about(larger, &loss.topic));
    }
    if loss.is_size_limited {
        // It is not known which of the two limits has deleted the records.
        let advice = format!(
            "Raise retention.bytes or retention.ms of {topic}, whichever is too low. To see what they remove:"
        );
        return step(advice, commands.about("topic explain", &loss.topic));
    }
    // Records may be much older than the group is late.
    let age_ms = current_ms.saturating_sub(loss.in_ms);
    let retention_ms = current_ms.max(age_ms).saturating_mul(2).max(DAY_MS);
    let longer = format!("topic alter --config retention.ms={retention_ms}");
    step(advice(&format!("for {}", duration(retention_ms))), commands.about(&longer, &loss.topic))
        .with_action(Action::ExtendRetention { topic: loss.topic.clone(), retention_ms })
}

/// Whether the deletion is near, and the lag is more than this many eighths of the retention time.
pub(super) fn is_near(group: &GroupStats, at_risk: &RecordLoss, eighths: i64) -> bool {
    let retention_ms = at_risk.retention_ms.unwrap_or(group.lag_ms.saturating_add(at_risk.in_ms));
    at_risk.in_ms < AT_RISK_MS && group.lag_ms > retention_ms / 8 * eighths
}

/// A group that starts at the oldest record is as late as the retention time, but not at risk while it
/// catches up.
fn is_at_risk(group: &GroupStats, at_risk: &RecordLoss) -> bool {
    let diagnosis = &group.diagnosis;
    let is_idle = diagnosis.stall.is_some()
        || diagnosis.waited_ms.is_some()
        || diagnosis.not_ready.get().is_some_and(|it| it.waited_ms >= NOT_READY_MS)
        || group.members == 0 && group.idle_ms >= RESTART_MS;
    is_near(group, at_risk, 4) && (is_idle || diagnosis.is_catching_up == Some(false))
}

#[cfg(test)]
mod tests;
