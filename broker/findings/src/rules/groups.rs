//! Findings about consumer groups.

use vltava_metadata::shell::word;

use super::{About, Commands, Finding, LATE_MS, Level, Rule, Step, step};
use crate::action::Action;
use crate::figures::{GroupFigures, Loss, Place};
use crate::words::{count, list, name, plural, span};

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
const SOON_MS: i64 = 3_600_000;
/// A client that causes fewer rebalances may just have been restarted.
const RESTLESS_TIMES: u64 = 4;
const DAY_MS: i64 = 86_400_000;

pub(super) fn group(group: &GroupFigures, commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::new();
    let loss = loss(group, commands);
    found.extend(hung(group, commands));
    found.extend(uncommitted(group, commands));
    // A group is not slow while one of its members stands still.
    if loss.is_none() && found.is_empty() {
        found.extend(behind(group, commands));
        found.extend(unattended(group, commands));
    }
    found.extend(loss);
    found.extend(fails_at_record(group, commands).or_else(|| restless(group, commands)));
    found.extend(shared(group, commands));
    found.extend(set_aside(group, commands));
    found
}

/// Records of a share group that nobody has worked on to the end.
fn set_aside(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    (group.set_aside > 0).then(|| Finding {
        level: Level::Watch,
        rule: Rule::RecordsSetAside,
        title: format!("{} has set aside {}", name(&group.name), plural(group.set_aside, "record")),
        why: "What was rejected, or failed too often, is not delivered again by itself.".to_owned(),
        steps: vec![
            step("To see which, and why:", commands.about("group explain", &group.name)),
            step("To deliver them again:", commands.about("group redrive", &group.name)),
        ],
        about: About::Group(group.name.clone()),
    })
}

/// Members whose names look like different services.
fn shared(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let [first, second, ..] = &group.services[..] else { return None };
    let shown = name(&group.name);
    Some(Finding {
        level: Level::Watch,
        rule: Rule::GroupShared,
        title: format!("{} and {} share the group {shown}", name(first), name(second)),
        why: "Each gets only a part of the records. Different services need different groups."
            .to_owned(),
        steps: vec![step(
            "If they are not the same service, give one of them another group.id. To see all members:",
            commands.about("group describe", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A member that heartbeats, but does not go on.
fn hung(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let (member, others) = group.hung.split_first()?;
    let (client, shown) = (name(&member.client_id), name(&group.name));
    let more = match others.len() as i64 {
        0 => String::new(),
        more => format!(" and {}", plural(more, "other member")),
    };
    // Some commit rarely, such as those that write files.
    let (level, hangs, advice) = match (member.is_unusual, others.is_empty()) {
        (true, true) => (Level::Soon, "hangs", "Restart"),
        (true, false) => (Level::Soon, "hang", "Restart"),
        (false, _) => {
            (Level::Watch, "may hang", "If it does not commit rarely on purpose, restart")
        }
    };
    Some(Finding {
        level,
        rule: Rule::ConsumerHangs,
        title: format!("{client}{more} of {shown} {hangs}"),
        why: format!(
            "{client} has {} with {} to read, and has not committed any progress for {}.",
            plural(member.partitions as i64, "partition"),
            plural(member.lag_records, "record"),
            span(member.silent_ms)
        ),
        steps: vec![step(
            format!("{advice} {client}. To see its partitions:"),
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// Members that hang at their first record, or never commit.
fn uncommitted(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let waiting = group.uncommitted.as_ref()?;
    let client = name(&waiting.client_id);
    Some(Finding {
        level: Level::Soon,
        rule: Rule::NothingCommitted,
        title: format!("{} has never committed an offset", name(&group.name)),
        why: format!(
            "It got {} {} ago, and {} arrived since then. {client} hangs, or it does not commit what it reads.",
            plural(waiting.partitions as i64, "partition"),
            span(waiting.silent_ms),
            plural(waiting.lag_records, "record")
        ),
        steps: vec![step(
            format!(
                "Look into the log of {client}, and restart it if it hangs. To see its partitions:"
            ),
            commands.about("group explain", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

/// A client that starts again and again, and never gets past a record.
fn fails_at_record(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let restless = group.restless.as_ref()?;
    let place = restless.fails_at.as_ref()?;
    let (client, topic) = (name(&restless.client_id), name(&place.topic));
    let Place { partition, offset, .. } = place;
    let consume = format!("consume --partition {partition} --offset {offset} --max-messages 1");
    let of_partition = word(&format!("{}:{partition}", place.topic));
    let skip =
        format!("group reset-offsets --topic {of_partition} --to-offset {} --execute", offset + 1);
    Some(Finding {
        level: Level::Soon,
        rule: Rule::ConsumerFailsAtRecord,
        title: format!("{} fails again and again at the same record", name(&group.name)),
        why: format!(
            "{client} joined or left {} times in 5 minutes, and each time it starts at offset {offset} of \
             partition {partition} of {topic}.",
            restless.times
        ),
        steps: vec![
            step("To see the record:", commands.about(&consume, &place.topic)),
            step("To skip it:", commands.about(&skip, &group.name)).doing(Action::SetOffset {
                group: group.name.clone(),
                topic: place.topic.clone(),
                partition: *partition,
                offset: offset + 1,
            }),
        ],
        about: About::Group(group.name.clone()),
    })
}

/// Records that were deleted before they were read, or will be.
fn loss(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let shown = name(&group.name);
    let since = match group.members {
        0 => format!("It has had no members for {}.", span(group.silent_ms)),
        _ => format!("It is {} behind.", span(group.lag_ms)),
    };
    let (level, rule, title, why, loss) = if let Some(lost) = &group.lost {
        let (records, topic) = (plural(lost.records, "record"), name(&lost.topic));
        let title = format!("{shown} has missed {}", plural(lost.records, "record"));
        let why = format!("{since} {records} of {topic} were deleted before it read them.");
        // Less urgent if it is not running anyway.
        let level = if group.members == 0 { Level::Soon } else { Level::Now };
        (level, Rule::RecordsMissed, title, why, lost)
    } else {
        let losing = group.losing.as_ref().filter(|losing| is_at_risk(group, losing))?;
        let title = format!("{shown} is about to miss records");
        let when = match losing.in_ms {
            ..RESTART_MS => "At any moment".to_owned(),
            in_ms => format!("In {}", span(in_ms)),
        };
        let (records, topic) = (plural(losing.records, "record"), name(&losing.topic));
        let why = format!(
            "{since} {when}, retention starts to delete {records} of {topic} that it has not read."
        );
        (Level::Soon, Rule::RecordsAtRisk, title, why, losing)
    };
    let mut steps = vec![keep_longer(group, loss, commands)];
    if group.members == 0 {
        let delete = commands.about("group delete", &group.name);
        steps.push(step("If the group is no longer needed:", delete));
    }
    Some(Finding { level, rule, title, why, steps, about: About::Group(group.name.clone()) })
}

/// How to keep the records until the group has read them.
fn keep_longer(group: &GroupFigures, loss: &Loss, commands: &Commands) -> Step {
    let topic = name(&loss.topic);
    let advice = |longer: &str| match group.members {
        0 => format!("Restart its members, or keep {topic} {longer}:"),
        _ => format!("Keep {topic} {longer} until it has caught up:"),
    };
    if loss.retention_ms < 0 {
        // Then its size is limited. A time would delete what is kept for ever now.
        let larger = "topic alter --config retention.bytes=-1";
        return step(advice("whatever its size"), commands.about(larger, &loss.topic));
    }
    // Records may be much older than the group is late.
    let age_ms = loss.retention_ms.saturating_sub(loss.in_ms);
    let retention_ms = loss.retention_ms.max(age_ms).saturating_mul(2).max(DAY_MS);
    let longer = format!("topic alter --config retention.ms={retention_ms}");
    step(advice(&format!("for {}", span(retention_ms))), commands.about(&longer, &loss.topic))
        .doing(Action::SetRetention { topic: loss.topic.clone(), retention_ms })
}

/// A group with members is at risk only if its lag is most of the retention time, and does not shrink.
fn is_at_risk(group: &GroupFigures, losing: &Loss) -> bool {
    let is_near = losing.in_ms < SOON_MS;
    let is_restarted = group.silent_ms < RESTART_MS && losing.in_ms > RESTART_MS;
    let catches_up = group.measured_ms > 0 && group.records_per_s > group.arriving_per_s;
    is_near
        && (group.members == 0 && !is_restarted
            || group.lag_ms > losing.retention_ms / 2 && !catches_up)
}

/// A group that reads less than arrives.
fn behind(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let GroupFigures { members, partitions, records_per_s, arriving_per_s, .. } = *group;
    // Committed offsets may be as old as the commit interval, for which the measured time is a bound.
    let is_behind = group.lag_ms > LATE_MS.max(2 * group.measured_ms);
    let is_known = group.measured_ms >= MEASURED_MS_MIN;
    let is_slow = records_per_s < KEEPS_UP * arriving_per_s;
    if members == 0 || !(is_behind && is_known && is_slow) {
        return None;
    }
    // A few records more or less are chance.
    let missing = (arriving_per_s - records_per_s) * group.measured_ms as f64 / 1e3;
    if records_per_s > 0.0 && missing < MISSING_MIN {
        return None;
    }
    let (shown, lag) = (name(&group.name), span(group.lag_ms));
    let explain = commands.about("group explain", &group.name);
    let about = About::Group(group.name.clone());
    if records_per_s == 0.0 {
        return (group.silent_ms > group.measured_ms).then(|| Finding {
            level: Level::Soon,
            rule: Rule::GroupStuck,
            title: format!("{shown} is stuck"),
            why: format!(
                "It is {lag} behind and has {}, but has not committed any progress for {}.",
                plural(members as i64, "member"),
                span(group.silent_ms)
            ),
            steps: vec![step("To see which partitions and members are stuck:", explain)],
            about,
        });
    }
    let wanted = (arriving_per_s / records_per_s * members as f64).ceil() as u64;
    let (more, room) = (wanted.saturating_sub(members).max(1), partitions.saturating_sub(members));
    let advice = match room {
        0 => "More members will not help, as each partition already has one. To see which is slow:"
            .to_owned(),
        _ if more > room => format!(
            "Add {}, so that each partition has its own. To see which is slow:",
            plural(room as i64, "member")
        ),
        _ => format!(
            "Add {}; there are {partitions} partitions to share. To see which is slow:",
            plural(more as i64, "member")
        ),
    };
    Some(Finding {
        level: Level::Soon,
        rule: Rule::GroupBehind,
        title: format!("{shown} is falling behind"),
        why: format!(
            "It is {lag} behind. Its topics get {} per second, but its {} only {} {}.",
            plural(arriving_per_s.round() as i64, "record"),
            plural(members as i64, "member"),
            if members == 1 { "reads" } else { "read" },
            count(records_per_s.round() as i64)
        ),
        steps: vec![step(advice, explain)],
        about,
    })
}

/// A group whose members left within a day, with unread records.
fn unattended(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    let is_recent = (RESTART_MS..ABANDONED_MS).contains(&group.silent_ms);
    if group.members > 0 || group.lag_records == 0 || !is_recent {
        return None;
    }
    if group.is_unmanaged {
        return silent(group, commands);
    }
    Some(Finding {
        level: Level::Watch,
        rule: Rule::GroupStopped,
        title: format!("{} has stopped reading", name(&group.name)),
        why: format!(
            "Its last member left {} ago, with {} of {} still to read.",
            span(group.silent_ms),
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
fn silent(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    (group.silent_ms > CHECKPOINT_MS).then(|| Finding {
        level: Level::Watch,
        rule: Rule::GroupStopped,
        title: format!("{} has stopped committing", name(&group.name)),
        why: format!(
            "Its consumers choose their partitions themselves. Their last commit was {} ago, and {} of {} came \
             after it.",
            span(group.silent_ms),
            plural(group.lag_records, "record"),
            list(&group.topics)
        ),
        steps: vec![step(
            "If that was not intended, look into their logs. To see the offsets:",
            commands.about("group describe", &group.name),
        )],
        about: About::Group(group.name.clone()),
    })
}

fn restless(group: &GroupFigures, commands: &Commands) -> Option<Finding> {
    // A job that runs now and then holds nobody up.
    let restless = group.restless.as_ref().filter(|_| group.members > 1)?;
    // A deployment restarts each once.
    if restless.times < RESTLESS_TIMES.max(2 * restless.replicas + 2) {
        return None;
    }
    let client = name(&restless.client_id);
    Some(Finding {
        level: Level::Watch,
        rule: Rule::GroupRestless,
        title: format!("{} keeps rebalancing", name(&group.name)),
        why: format!(
            "{client} joined or left {} times in 5 minutes. Each time, all members paused, for {} in total.",
            restless.times,
            span(restless.waited_ms)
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
