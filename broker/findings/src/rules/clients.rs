//! Findings about producers.

use vltava_metadata::security::Principal;
use vltava_metadata::shell::word;
use vltava_protocol::error_code::ErrorCode;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::stats::{ClientStats, NonJsonRecords, RejectedWrites, WrongTimestamps};
use crate::text::{duration, name, plural, printable};

/// New connections per minute.
const CONNECTS_MIN: i64 = 20;
/// Fewer rejections are single bad records, for which their producer has got an error.
const REJECTIONS_MIN: u64 = 3;

pub(super) fn client(client: &ClientStats, commands: &Commands) -> Vec<Finding> {
    let found = [
        rejected(client, commands),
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
        title: format!("Client {shown} connects {per_minute} times per minute"),
        cause: format!(
            "The client has {} open. Each new connection costs more than many records.",
            plural(client.connections, "connection")
        ),
        steps: vec![step(
            format!(
                "Use one producer or consumer for the life of the program. To identify the \
                 program, run on {}:",
                name(&client.address)
            ),
            format!("ss -tnp dst :{}", word(port)),
        )],
        about: About::Client(client.client_id.clone()),
    })
}

/// A client whose records are rejected, and would be again.
fn rejected(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let RejectedWrites { user, topic, code, reason, batches, ahead_ms } =
        client.rejected.as_ref()?;
    let code = ErrorCode::from_code(*code)?;
    let (shown, named) = (name(&client.client_id), name(topic));
    let describe = || commands.about("topic describe", topic);
    let (cause, step) = match code {
        ErrorCode::InvalidTimestamp if *ahead_ms > 0 => (
            format!(
                "Their timestamps are {} ahead. The client's clock is ahead, the broker's is \
                 behind, or the client sets them on purpose, which message.timestamp.after.max.ms \
                 can allow",
                duration(*ahead_ms)
            ),
            step(
                format!(
                    "Check the clocks of the broker and of {}. To see whether one is synchronized:",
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
    let writes = plural(*batches, "write");
    let is_anonymous = user == Principal::Anonymous.name();
    let by = if is_anonymous { String::new() } else { format!(" as the user {}", name(user)) };
    Some(Finding {
        level: if *batches < REJECTIONS_MIN { Level::Info } else { Level::Critical },
        rule: Rule::RecordsRefused,
        title: format!("Records of client {shown} are rejected"),
        cause: format!("{cause}. So {writes} to topic {named}{by} failed."),
        steps: vec![step],
        about: About::Client(client.client_id.clone()),
    })
}

/// A user who writes without the permission. Every user can cause this finding, so it is not urgent, it does
/// not repeat the client id, and its command grants nothing.
fn denied(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let RejectedWrites { user, topic, .. } = client.denied.as_ref()?;
    let explain =
        format!("acl explain {} write --topic {}", word(&format!("User:{user}")), word(topic));
    Some(Finding {
        level: Level::Info,
        rule: Rule::WritesDenied,
        title: format!("The user {} may not write to topic {}", name(user), name(topic)),
        cause: "A client of this user sends records to the topic, and they are rejected."
            .to_owned(),
        steps: vec![step("To see which ACL applies:", commands.plain(&explain))],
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
        title: format!("Topic {topic} gets records that are not JSON"),
        cause: format!(
            "{share_text} % of the sampled records of client {shown} are affected, for {}. Most others in the \
             topic are JSON, so consumers may fail at these.",
            duration(*since_ms)
        ),
        steps: vec![step("To see the last one:", commands.about(&consume, &example.topic))],
        about: About::Topic(example.topic.clone()),
    })
}

/// A client whose timestamps are wrong, all in the same way.
fn wrong_timestamps(client: &ClientStats, commands: &Commands) -> Option<Finding> {
    let WrongTimestamps { topic, age_ms, are_seconds } = client.wrong_timestamps.as_ref()?;
    let shown = name(&client.client_id);
    let named = name(topic);
    let off = duration(age_ms.abs());
    let advice = "Unless it sets them on purpose, check the clocks of the broker and of";
    let clock = || step(format!("{advice} {}:", name(&client.address)), "timedatectl".to_owned());
    let (title, cause, step) = if *are_seconds {
        (
            format!("Topic {named} gets timestamps in seconds"),
            format!(
                "Kafka timestamps are in milliseconds, so the records of client {shown} seem to be \
                 from 1970. Retention deletes them early."
            ),
            step(
                "Multiply them by 1000. To see how long the topic keeps records:",
                commands.about("topic describe", topic),
            ),
        )
    } else if *age_ms > 0 {
        (
            format!("Topic {named} gets records that are {off} old"),
            format!(
                "The records come from client {shown}. Retention and windows use these timestamps, \
                 not the time of arrival."
            ),
            clock(),
        )
    } else {
        (
            format!("Topic {named} gets records from the future"),
            format!("The timestamps of client {shown} are {off} ahead."),
            clock(),
        )
    };
    Some(Finding {
        level: Level::Info,
        rule: Rule::TimestampsWrong,
        title,
        cause,
        steps: vec![step],
        about: About::Topic(topic.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::super::findings;
    use super::super::tests::{of_node, titles};
    use super::*;
    use crate::stats::{NodeStats, RecordPosition};

    #[test]
    fn rejected_producer_is_reported_with_the_reason() {
        let rejected = |code: ErrorCode, ahead_ms| {
            let (user, topic) = ("meters".into(), "metering".into());
            let code = code.code();
            let reason = Some("the value is\nnot Avro".to_owned());
            let rejected = RejectedWrites { user, topic, code, reason, batches: 239, ahead_ms };
            let client = ClientStats {
                client_id: "gateway-8".into(),
                address: "10.0.0.8".into(),
                rejected: Some(rejected),
                ..ClientStats::default()
            };
            let found = super::rejected(&client, &Commands::default()).unwrap();
            assert_eq!(found.title, "Records of client `gateway-8` are rejected");
            (found.cause, found.steps[0].command.clone())
        };
        let (cause, command) = rejected(ErrorCode::InvalidTimestamp, 2 * 86_400_000);
        assert!(cause.starts_with("Their timestamps are 2 days ahead. "), "{cause}");
        assert!(
            cause.ends_with(" So 239 writes to topic `metering` as the user `meters` failed."),
            "{cause}"
        );
        assert_eq!(command, "timedatectl");
        let (cause, _) = rejected(ErrorCode::InvalidRecord, 0);
        assert!(cause.contains("“the value is\u{fffd}not Avro”. So 239"), "{cause}");
    }

    #[test]
    fn denied_write_is_not_urgent_and_names_the_user_instead_of_the_client() {
        let (user, topic) = ("nobody".into(), "orders".into());
        let client = ClientStats {
            client_id: "billing".into(),
            user: "billing".into(),
            denied: Some(RejectedWrites { user, topic, ..RejectedWrites::default() }),
            ..ClientStats::default()
        };
        let found = super::client(&client, &Commands::default());
        assert_eq!(titles(&found), ["I The user `nobody` may not write to topic `orders`"]);
        assert_eq!(
            found[0].steps[0].command,
            "vltava acl explain User:nobody write --topic orders"
        );
        assert!(!format!("{found:?}").contains("billing"), "{found:?}");
    }

    #[test]
    fn producer_with_wrong_timestamps_or_format_is_reported() {
        let client = ClientStats {
            client_id: "gateway-8".into(),
            non_json: Some(NonJsonRecords {
                share: 0.4,
                since_ms: 12 * 60_000,
                example: RecordPosition { topic: "payments".into(), partition: 2, offset: 85 },
            }),
            wrong_timestamps: Some(WrongTimestamps {
                topic: "metering".into(),
                age_ms: 48 * 3_600_000,
                are_seconds: false,
            }),
            ..ClientStats::default()
        };
        // It is connected to two nodes.
        let nodes = [1, 2].map(|node| NodeStats {
            node,
            clients: vec![client.clone()],
            ..NodeStats::default()
        });
        let found = findings(&nodes, &[], &Commands::default());
        assert_eq!(
            titles(&found),
            [
                "I Topic `payments` gets records that are not JSON",
                "I Topic `metering` gets records that are 2 days old",
            ]
        );
        let cause = "40 % of the sampled records of client `gateway-8` are affected, for 12 min. ";
        assert!(found[0].cause.starts_with(cause), "{}", found[0].cause);
        assert_eq!(
            found[0].steps[0].command,
            "vltava consume --partition 2 --offset 85 --max-messages 1 payments"
        );
    }

    #[test]
    fn client_that_reconnects_repeatedly_is_reported() {
        let titles_of = |connects_per_s, connections| {
            let client_id = "cron".to_owned();
            let client =
                ClientStats { client_id, connections, connects_per_s, ..ClientStats::default() };
            titles(&of_node(NodeStats { clients: vec![client], ..NodeStats::default() }))
        };
        assert_eq!(titles_of(1.0, 1), ["I Client `cron` connects 60 times per minute"]);
        assert_eq!(titles_of(1.0, 60), [""; 0], "they stay connected");
        assert_eq!(titles_of(0.1, 0), [""; 0]);
    }

    #[test]
    fn rejections_need_a_person_only_if_they_repeat() {
        for (batches, level) in
            [(REJECTIONS_MIN - 1, Level::Info), (REJECTIONS_MIN, Level::Critical)]
        {
            let code = ErrorCode::MessageTooLarge.code();
            let writes = RejectedWrites { code, batches, ..RejectedWrites::default() };
            let client = ClientStats { rejected: Some(writes), ..ClientStats::default() };
            assert_eq!(rejected(&client, &Commands::default()).unwrap().level, level);
        }
    }
}
