//! Findings about producers.

use vltava_metadata::shell::{argument, word};
use vltava_protocol::error_code::ErrorCode;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::figures::{ClientFigures, ForeignRecords, RefusedFigures, WrongTimes};
use crate::words::{name, plural, span};

/// A larger `max.message.bytes`, for producers that need one.
const LARGER_BYTES: u32 = 10 << 20;
/// New connections per minute.
const CONNECTS_MIN: i64 = 20;

pub(super) fn client(client: &ClientFigures, commands: &Commands) -> Vec<Finding> {
    let found = [
        refused(client, commands),
        foreign(client, commands),
        wrong_times(client, commands),
        reconnects(client, commands),
    ];
    found.into_iter().flatten().collect()
}

/// A client that does not keep its connections.
fn reconnects(client: &ClientFigures, commands: &Commands) -> Option<Finding> {
    let a_minute = (60.0 * client.connects_per_s).round() as i64;
    // After a deployment or a restart of a node, many connect, and stay.
    if a_minute < CONNECTS_MIN || client.connections as i64 * 4 > a_minute {
        return None;
    }
    let shown = name(&client.client_id);
    let port = commands.bootstrap.rsplit_once(':').map_or("9092", |(_, port)| port);
    Some(Finding {
        level: Level::Watch,
        rule: Rule::ClientReconnects,
        title: format!("{shown} connects {a_minute} times per minute"),
        why: "It does not keep its connections. Each new one costs more than many records."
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
pub(super) fn refused(client: &ClientFigures, commands: &Commands) -> Option<Finding> {
    let RefusedFigures { topic, code, batches, ahead_ms } = client.refused.as_ref()?;
    let code = ErrorCode::from_code(*code)?;
    let (shown, named) = (name(&client.client_id), name(topic));
    let describe = || commands.about("topic describe", topic);
    let (why, step) = match code {
        ErrorCode::InvalidTimestamp if *ahead_ms > 0 => (
            format!(
                "Their timestamps are {} ahead. Its clock is, or it sets them on purpose, which \
                 message.timestamp.after.max.ms can allow",
                span(*ahead_ms)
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
            step(
                "Send smaller records, or allow larger ones:",
                commands.about(
                    &format!("topic alter --config max.message.bytes={LARGER_BYTES}"),
                    topic,
                ),
            ),
        ),
        ErrorCode::TopicAuthorizationFailed => (
            format!("The user {} may not write to the topic", name(&client.user)),
            step(
                "If it should be allowed:",
                commands.plain(&format!(
                    "acl allow {} write --topic {}",
                    word(&format!("User:{}", client.user)),
                    argument(topic)
                )),
            ),
        ),
        ErrorCode::InvalidRecord => (
            "They have no key, or break another rule of the topic".to_owned(),
            step("To see whether the topic is compacted:", describe()),
        ),
        _ => (
            "They were damaged on the way: their checksum is wrong".to_owned(),
            step("Look for network errors on both machines:", "ip -s link".to_owned()),
        ),
    };
    Some(Finding {
        level: Level::Now,
        rule: Rule::RecordsRefused,
        title: format!("Records of {shown} are refused"),
        why: format!("{why}. Its last {} to {named} failed.", plural(*batches as i64, "write")),
        steps: vec![step],
        about: About::Client(client.client_id.clone()),
    })
}

/// A client that writes something else than JSON to a topic of JSON.
fn foreign(client: &ClientFigures, commands: &Commands) -> Option<Finding> {
    let ForeignRecords { share, since_ms, example } = client.foreign.as_ref()?;
    let (shown, topic) = (name(&client.client_id), name(&example.topic));
    let percent = (100.0 * share).round();
    let much = if percent < 1.0 { "Less than 1".to_owned() } else { percent.to_string() };
    let consume = format!(
        "consume --partition {} --offset {} --max-messages 1",
        example.partition, example.offset
    );
    Some(Finding {
        level: Level::Watch,
        rule: Rule::RecordsForeign,
        title: format!("{shown} writes records to {topic} that are not JSON"),
        why: format!(
            "{much} % of its records there are affected, for {}. Most others in the topic are JSON, so \
             consumers may fail at these.",
            span(*since_ms)
        ),
        steps: vec![step("To see the last one:", commands.about(&consume, &example.topic))],
        about: About::Client(client.client_id.clone()),
    })
}

/// A client whose timestamps are wrong, all in the same way.
fn wrong_times(client: &ClientFigures, commands: &Commands) -> Option<Finding> {
    let WrongTimes { topic, age_ms, are_seconds } = client.wrong_times.as_ref()?;
    let (shown, named, off) = (name(&client.client_id), name(topic), span(age_ms.abs()));
    let look = "To see whether the clock is synchronized, on";
    let clock = || step(format!("{look} {}:", name(&client.address)), "timedatectl".to_owned());
    let (title, why, step) = if *are_seconds {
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
            format!("Records of {shown} are {off} old when they come"),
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
        level: Level::Watch,
        rule: Rule::TimestampsWrong,
        title,
        why,
        steps: vec![step],
        about: About::Client(client.client_id.clone()),
    })
}
