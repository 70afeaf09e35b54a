//! Findings about producers.

use vltava_metadata::security::Principal;
use vltava_metadata::shell::word;
use vltava_protocol::error_code::ErrorCode;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{ClientStats, NonJsonRecords, RefusedWrites, WrongTimestamps};
use crate::text::{duration, name, plural, printable};

/// New connections per minute.
const CONNECTS_MIN: i64 = 20;

pub(super) fn client(client: &ClientStats, commands: &Commands) -> Vec<Finding> {
    let found = [
        refused(client, commands),
        denied(client, commands),
        non_json(client, commands),
        wrong_timestamps(client, commands),
        reconnects(client, commands),
    ];
    found.into_iter().flatten().collect()
}

/// A client that does not keep its connections.
fn reconnects(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let per_minute = (60.0 * client.connects_per_s).round() as i64;
    // After a deployment or a restart of a node, many clients connect at once, and stay connected.
    if per_minute < CONNECTS_MIN || client.connections as i64 * 4 > per_minute {
        return None;
    }
    let shown = name(&client.client_id);
    let port = commands.bootstrap.rsplit_once(':').map_or("9092", |(_, port)| port);
    Some(Finding {
        level: Level::Info,
        rule: Rule::ClientReconnects,
        title: format!("{shown} connects {per_minute} times per minute"),
        cause: "It does not keep its connections. Each new one costs more than many records."
            .to_owned(),
        steps: vec![step(
            format!(
                "Use one producer or consumer for the life of the program. To see which one it is, on {}:",
                name(&client.address)
            ),
            format!("ss -tnp dst :{}", word(port)),
        )],
        about: About::Client(client.client_id.clone()),
    })
}

/// A client whose records are refused, and would be again.
pub(super) fn refused(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let RefusedWrites { user, topic, code, reason, batches, ahead_ms } = client.refused.as_ref()?;
    let code = ErrorCode::from_code(*code)?;
    let (shown, named) = (name(&client.client_id), name(topic));
    let describe = || commands.about("topic describe", topic);
    let (cause, step) = match code {
        ErrorCode::InvalidTimestamp if *ahead_ms > 0 => (
            format!(
                "Their timestamps are {} ahead. Its clock is ahead, or it sets them on purpose, which \
                 message.timestamp.after.max.ms can allow",
                duration(*ahead_ms)
            ),
            step(
                format!(
                    "Set the clock of {}. To see there whether it is synchronized:",
                    name(&client.address)
                ),
                "timedatectl".to_owned(),
            ),
        ),
        ErrorCode::InvalidTimestamp => (
            "Their timestamps are older than the topic allows".to_owned(),
            step("To see message.timestamp.before.max.ms:", describe()),
        ),
        ErrorCode::MessageTooLarge => (
            "They are larger than max.message.bytes".to_owned(),
            step("Send smaller records, or raise the limit. To see it:", describe()),
        ),
        ErrorCode::InvalidRecord => (
            reason.as_deref().map_or_else(
                || {
                    "They have no key, no valid schema, or break another rule of the topic"
                        .to_owned()
                },
                |reason| format!("They break a rule of the topic: “{}”", printable(reason)),
            ),
            step("To see whether the topic is compacted, or validates schemas:", describe()),
        ),
        _ => (
            "They were damaged in transit: their checksum is wrong".to_owned(),
            step("Check both machines for network errors:", "ip -s link".to_owned()),
        ),
    };
    let writes = if *batches == 1 { "write".to_owned() } else { plural(*batches as i64, "write") };
    let is_anonymous = user == Principal::Anonymous.name();
    let by = if is_anonymous { String::new() } else { format!(" as the user {}", name(user)) };
    Some(Finding {
        level: Level::Critical,
        rule: Rule::RecordsRefused,
        title: format!("Records of {shown} are refused"),
        cause: format!("{cause}. Its last {writes} to {named}{by} failed."),
        steps: vec![step],
        about: About::Client(client.client_id.clone()),
    })
}

/// A user who writes without the right. Every user can cause this finding, so it is not urgent, it does not
/// repeat the client id, and its command grants nothing.
fn denied(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let RefusedWrites { user, topic, .. } = client.denied.as_ref()?;
    let explain =
        format!("acl explain {} write --topic {}", word(&format!("User:{user}")), word(topic));
    Some(Finding {
        level: Level::Info,
        rule: Rule::WritesDenied,
        title: format!("The user {} may not write to {}", name(user), name(topic)),
        cause: "A client of this user sends records to the topic, and they are refused.".to_owned(),
        steps: vec![step("To see which rule decides:", commands.plain(&explain))],
        about: About::Topic(topic.clone()),
    })
}

/// A client that writes records that are not JSON to a topic whose other records are.
fn non_json(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let NonJsonRecords { share, since_ms, example } = client.non_json.as_ref()?;
    let (shown, topic) = (name(&client.client_id), name(&example.topic));
    let percent = (100.0 * share).round();
    let share_text = if percent < 1.0 { "Less than 1".to_owned() } else { percent.to_string() };
    let consume = format!(
        "consume --partition {} --offset {} --max-messages 1",
        example.partition, example.offset
    );
    Some(Finding {
        level: Level::Info,
        rule: Rule::RecordsNotJson,
        title: format!("{shown} writes records to {topic} that are not JSON"),
        cause: format!(
            "{share_text} % of its records there are affected, for {}. Most others in the topic are JSON, so \
             consumers may fail at these.",
            duration(*since_ms)
        ),
        steps: vec![step("To see the last one:", commands.about(&consume, &example.topic))],
        about: About::Client(client.client_id.clone()),
    })
}

/// A client whose timestamps are wrong, all in the same way.
fn wrong_timestamps(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let WrongTimestamps { topic, age_ms, are_seconds } = client.wrong_timestamps.as_ref()?;
    let (shown, named, off) = (name(&client.client_id), name(topic), duration(age_ms.abs()));
    let advice = "To see whether the clock is synchronized, on";
    let clock = || step(format!("{advice} {}:", name(&client.address)), "timedatectl".to_owned());
    let (title, cause, step) = if *are_seconds {
        (
            format!("{shown} writes timestamps in seconds"),
            format!(
                "Kafka's are in milliseconds, so its records in {named} seem to be from 1970. Retention \
                 deletes them early."
            ),
            step(
                "Multiply them by 1000. To see how long the topic keeps records:",
                commands.about("topic describe", topic),
            ),
        )
    } else if *age_ms > 0 {
        (
            format!("Records of {shown} are {off} old when they arrive"),
            format!(
                "Its clock is behind, or it copies records with their timestamps. Retention deletes them early \
                 from {named}, and windows count them where they belong by their timestamp."
            ),
            clock(),
        )
    } else {
        (
            format!("Records of {shown} are from the future"),
            format!(
                "Their timestamps in {named} are {off} ahead. Its clock is ahead, or it sets them on purpose."
            ),
            clock(),
        )
    };
    Some(Finding {
        level: Level::Info,
        rule: Rule::TimestampsWrong,
        title,
        cause,
        steps: vec![step],
        about: About::Client(client.client_id.clone()),
    })
}
