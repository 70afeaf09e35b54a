//! Findings about consumer groups.

use super::{About, Commands, Finding, LATE_MS, Level, Rule, STALLED_MS, Step, step};
use crate::action::Action;
use crate::stats::{GroupKind, GroupStats, RecordLoss, RecordPosition};
use crate::text::{count, duration, list, name, plural};

/// Rates over less time are meaningless, because clients commit every five seconds.
const MEASURED_MS_MIN: i64 = 10_000;
/// A group that reads this share of the new records keeps up.
const KEEPS_UP: f64 = 0.9;
/// Records that it would have to read more, during the measurement.
const MISSING_MIN: f64 = 10.0;
/// A group whose members left longer ago is probably no longer used.
const ABANDONED_MS: i64 = 86_400_000;
/// Time to restart a consumer before it becomes a finding.
const RESTART_MS: i64 = 60_000;
/// The longest usual time between two checkpoints of a stream processor.
const CHECKPOINT_MS: i64 = 15 * 60_000;
/// Unread records that are deleted sooner than this are a finding.
const AT_RISK_MS: i64 = 3_600_000;
/// A client that causes fewer rebalances may just have been restarted.
const REBALANCES_MIN: u64 = 4;
/// Records that a consumer processes between two commits, by default (`max.poll.records`).
const POLL_RECORDS: i64 = 500;
const DAY_MS: i64 = 86_400_000;

pub(super) fn group(group: &GroupStats, commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::new();
    let is_missing = group.missed.is_some() && group.missed_ago_ms < RESTART_MS;
    // An earlier loss must not hide what happens now.
    let at_risk = at_risk(group, commands).filter(|_| !is_missing);
    found.extend(hung(group, commands));
    found.extend(uncommitted(group, commands));
    found.extend(stalled(group, commands));
    // A group is not slow while one of its members hangs.
    if !is_missing && at_risk.is_none() && found.is_empty() {
        found.extend(behind(group, commands));
        found.extend(without_members(group, commands));
    }
    found.extend(missed(group, commands));
    found.extend(at_risk);
    found.extend(fails_at_record(group, commands).or_else(|| rebalancing(group, commands)));
    found.extend(shared(group, commands));
    found.extend(set_aside(group, commands));
    found.extend(super::queues::queue(group, commands));
    found
}

/// Records of a share group that no consumer has processed successfully.
fn set_aside(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    (group.set_aside > 0).then(|| Finding {
        level: Level::Info,
        rule: Rule::RecordsSetAside,
        title: format!("{} has set aside {}", name(&group.name), plural(group.set_aside, "record")),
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
        title: format!("{} and {} share the group {shown}", name(first), name(second)),
        cause: "Each gets only a part of the records. Different services need different groups."
            .to_owned(),
        steps: vec![step(
            "If they are not the same service, give one of them another group.id. To see all members:",
            commands.about("group describe", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A member that sends heartbeats, but makes no progress.
fn hung(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let (member, others) = group.hung.split_first()?;
    let (client, shown) = (name(&member.client_id), name(&group.name));
    let more = match others.len() as i64 {
        0 => String::new(),
        more => format!(" and {}", plural(more, "other member")),
    };
    // Some commit rarely, such as those that write files.
    let (level, hangs, advice) = match (member.is_unusual, others.is_empty()) {
        (true, true) => (Level::Warning, "hangs", "Restart"),
        (true, false) => (Level::Warning, "hang", "Restart"),
        (false, _) => (Level::Info, "may hang", "Unless it commits rarely by design, restart"),
    };
    Some(Finding {
        level,
        rule: Rule::ConsumerHangs,
        title: format!("{client}{more} of {shown} {hangs}"),
        cause: format!(
            "{client} has {} with {} to read, and has not committed any progress for {}.",
            plural(member.partitions as i64, "partition"),
            plural(member.lag_records, "record"),
            duration(member.idle_ms)
        ),
        steps: vec![step(
            format!("{advice} {client}. To see its partitions:"),
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// Members of a share group that send heartbeats and hold no records, but fetch none.
fn stalled(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let stalled = group.stalled?;
    Some(Finding {
        level: Level::Warning,
        rule: Rule::GroupStuck,
        title: format!("{} is stuck", name(&group.name)),
        cause: format!(
            "For {} or more, no member has fetched from {} with {} to deliver. Its members hang, may not \
             read the topic, or fetch from a node that is down or cannot reach the coordinator.",
            duration(STALLED_MS),
            plural(stalled.partitions, "partition"),
            plural(stalled.records, "record")
        ),
        steps: vec![step(
            "Check the logs of its members. To see them and their partitions:",
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// Members that hang at their first record, or never commit.
fn uncommitted(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let waiting = group.uncommitted.as_ref()?;
    let client = name(&waiting.client_id);
    Some(Finding {
        level: Level::Warning,
        rule: Rule::NothingCommitted,
        title: format!("{} has never committed an offset", name(&group.name)),
        cause: format!(
            "It got {} {} ago, and {} arrived since then. {client} hangs, or it does not commit what it reads.",
            plural(waiting.partitions as i64, "partition"),
            duration(waiting.idle_ms),
            plural(waiting.lag_records, "record")
        ),
        steps: vec![step(
            format!(
                "Check the log of {client}, and restart it if it hangs. To see its partitions:"
            ),
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A client that restarts repeatedly, and never gets past its committed offset. Consumers commit after a
/// batch, so only their own log shows which record is the cause: skipping the first may lose a good one.
fn fails_at_record(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let cause = group.rebalance_cause.as_ref()?;
    let place = cause.fails_at.as_ref()?;
    let (client, topic) = (name(&cause.client_id), name(&place.topic));
    let RecordPosition { partition, offset, .. } = place;
    let records = group.lag_records.clamp(1, POLL_RECORDS);
    let consume = format!(
        "consume --partition {partition} --offset {offset} --max-messages {records} --format '%o %k %v'"
    );
    Some(Finding {
        level: Level::Warning,
        rule: Rule::ConsumerFailsAtRecord,
        title: format!("{} keeps failing at or after offset {offset}", name(&group.name)),
        cause: format!(
            "{client} joined or left {} times in 5 minutes, and each time it starts at offset {offset} of \
             partition {partition} of {topic}. The cause may be any record that it reads before its next commit.",
            cause.rebalances
        ),
        steps: vec![step(
            format!(
                "Find the record in the log of {client}, and make it handle that. To see the next records:"
            ),
            commands.about(&consume, &place.topic),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// Records that were deleted before they were read.
fn missed(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let lost = group.missed.as_ref()?;
    let (records, topic) = (plural(lost.records, "record"), name(&lost.topic));
    let (were, them) = if lost.records == 1 { ("was", "it") } else { ("were", "them") };
    let when = match group.missed_ago_ms {
        ..RESTART_MS => lateness(group),
        ago_ms => format!("The last loss was {} ago.", duration(ago_ms)),
    };
    let fetched =
        if group.members == 0 { "" } else { " Its members may have fetched some in time." };
    Some(Finding {
        // Less urgent if it is not running anyway.
        level: if group.members == 0 { Level::Warning } else { Level::Critical },
        rule: Rule::RecordsMissed,
        title: format!("{} has missed {records}", name(&group.name)),
        cause: format!(
            "{when} {records} of {topic} {were} deleted before it committed {them}.{fetched}"
        ),
        steps: vec![
            extend_retention(group, lost, commands),
            step("To see its offsets:", commands.about("group explain", &group.name)),
        ],
        about: About::Group(group.name.clone()),
    })
}

/// Unread records that retention deletes soon.
fn at_risk(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let at_risk = group.at_risk.as_ref().filter(|at_risk| is_at_risk(group, at_risk))?;
    let when = match at_risk.in_ms {
        ..RESTART_MS => "At any moment".to_owned(),
        in_ms => format!("In {}", duration(in_ms)),
    };
    Some(Finding {
        level: Level::Warning,
        rule: Rule::RecordsAtRisk,
        title: format!("{} is about to miss records", name(&group.name)),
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
        0 => format!("It has had no members for {}.", duration(group.idle_ms)),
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
    // Records may be much older than the group is late.
    let age_ms = current_ms.saturating_sub(loss.in_ms);
    let retention_ms = current_ms.max(age_ms).saturating_mul(2).max(DAY_MS);
    let longer = format!("topic alter --config retention.ms={retention_ms}");
    step(advice(&format!("for {}", duration(retention_ms))), commands.about(&longer, &loss.topic))
        .with_action(Action::ExtendRetention { topic: loss.topic.clone(), retention_ms })
}

/// A group with members is at risk only if its lag is most of the retention time, and does not shrink.
fn is_at_risk(group: &GroupStats, at_risk: &RecordLoss) -> bool {
    let is_near = at_risk.in_ms < AT_RISK_MS;
    let is_restarted = group.idle_ms < RESTART_MS && at_risk.in_ms > RESTART_MS;
    let catches_up = group.measured_ms > 0 && group.records_per_s > group.produced_per_s;
    let retention_ms = at_risk.retention_ms.unwrap_or(group.lag_ms.saturating_add(at_risk.in_ms));
    is_near
        && (group.members == 0 && !is_restarted || group.lag_ms > retention_ms / 2 && !catches_up)
}

/// A group that reads less than arrives.
fn behind(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let GroupStats { members, partitions, records_per_s, produced_per_s, .. } = *group;
    // Committed offsets may be as old as the commit interval, for which the measured time is a bound.
    let is_behind = group.lag_ms > LATE_MS.max(2 * group.measured_ms);
    let is_known = group.measured_ms >= MEASURED_MS_MIN;
    let is_slow = records_per_s < KEEPS_UP * produced_per_s;
    if members == 0 || !(is_behind && is_known && is_slow) {
        return None;
    }
    // A few records more or less are noise.
    let missing = (produced_per_s - records_per_s) * group.measured_ms as f64 / 1e3;
    if records_per_s > 0.0 && missing < MISSING_MIN {
        return None;
    }
    let (shown, lag) = (name(&group.name), duration(group.lag_ms));
    let explain = commands.about("group explain", &group.name);
    let about = About::Group(group.name.clone());
    if records_per_s == 0.0 {
        return (group.idle_ms > group.measured_ms).then(|| Finding {
            level: Level::Warning,
            rule: Rule::GroupStuck,
            title: format!("{shown} is stuck"),
            cause: format!(
                "It is {lag} behind and has {}, but has not committed any progress for {}.",
                plural(members as i64, "member"),
                duration(group.idle_ms)
            ),
            steps: vec![step("To see which partitions and members are stuck:", explain)],
            about,
        });
    }
    let wanted = (produced_per_s / records_per_s * members as f64).ceil() as u64;
    let (more, unassigned) =
        (wanted.saturating_sub(members).max(1), partitions.saturating_sub(members));
    let advice = match unassigned {
        0 => "More members will not help, as each partition already has one. To see which is slow:"
            .to_owned(),
        _ if more > unassigned => format!(
            "Add {}, so that each partition has its own. To see which is slow:",
            plural(unassigned as i64, "member")
        ),
        _ => format!(
            "Add {}; there are {partitions} partitions to share. To see which is slow:",
            plural(more as i64, "member")
        ),
    };
    Some(Finding {
        level: Level::Warning,
        rule: Rule::GroupBehind,
        title: format!("{shown} is falling behind"),
        cause: format!(
            "It is {lag} behind. Its topics get {} per second, but its {} only {} {}.",
            plural(produced_per_s.round() as i64, "record"),
            plural(members as i64, "member"),
            if members == 1 { "reads" } else { "read" },
            count(records_per_s.round() as i64)
        ),
        steps: vec![step(advice, explain)],
        about,
    })
}

/// A group whose members left within a day, with unread records.
fn without_members(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    let is_recent = (RESTART_MS..ABANDONED_MS).contains(&group.idle_ms);
    if group.members > 0 || group.lag_records == 0 || !is_recent {
        return None;
    }
    if group.kind == GroupKind::Unmanaged {
        return not_committing(group, commands);
    }
    Some(Finding {
        level: Level::Info,
        rule: Rule::GroupStopped,
        title: format!("{} has stopped reading", name(&group.name)),
        cause: format!(
            "Its last member left {} ago, with {} of {} still to read.",
            duration(group.idle_ms),
            plural(group.lag_records, "record"),
            list(&group.topics)
        ),
        steps: vec![step(
            "If that was not intended, restart its members. To see why they left:",
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A group without members, whose consumers no longer commit. Some do so only at checkpoints.
fn not_committing(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    (group.idle_ms > CHECKPOINT_MS).then(|| Finding {
        level: Level::Info,
        rule: Rule::GroupStopped,
        title: format!("{} has stopped committing", name(&group.name)),
        cause: format!(
            "Its consumers choose their partitions themselves. Their last commit was {} ago, and {} of {} came \
             after it.",
            duration(group.idle_ms),
            plural(group.lag_records, "record"),
            list(&group.topics)
        ),
        steps: vec![step(
            "If that was not intended, check their logs. To see the offsets:",
            commands.about("group describe", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A client that joins and leaves repeatedly.
fn rebalancing(group: &GroupStats, commands: &Commands) -> Option<Finding> {
    // A job that runs now and then delays nobody.
    let cause = group.rebalance_cause.as_ref().filter(|_| group.members > 1)?;
    // A deployment restarts each replica once.
    if cause.rebalances < REBALANCES_MIN.max(2 * cause.replicas + 2) {
        return None;
    }
    let client = name(&cause.client_id);
    Some(Finding {
        level: Level::Info,
        rule: Rule::GroupRebalancing,
        title: format!("{} keeps rebalancing", name(&group.name)),
        cause: format!(
            "{client} joined or left {} times in 5 minutes. Each time, all members paused, for {} in total.",
            cause.rebalances,
            duration(cause.paused_ms)
        ),
        steps: vec![step(
            format!(
                "Find out why {client} restarts. If that is intended, set its group.instance.id to avoid the \
                 rebalances:"
            ),
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}
