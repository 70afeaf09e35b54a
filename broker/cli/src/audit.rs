//! `vltava audit`: prints the events of the audit log that match a filter, oldest first.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use vltava_client::{Client, ClientError, ClusterTopic, EARLIEST, LATEST};
use vltava_metadata::audit::{Event, Kind, Outcome};
use vltava_metadata::image::AUDIT_TOPIC;
use vltava_metadata::time;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp};

use super::consume::interrupted;
use super::{ClientArgs, CommandError, output};

const PARTITION: PartitionIndex = PartitionIndex(0);
/// How long a Fetch waits for records; at most half of the request timeout.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(500);

/// `vltava audit`.
#[derive(Debug, Args)]
#[command(
    after_help = "It needs the permission `read --topic __audit`, which a rule for * or for a prefix does \
not grant.
In --user, --action and --resource, a * at the end matches any suffix.

Examples:
  vltava audit    # the last 24 hours
  vltava audit --kind change --resource topic:orders --since 30d
  vltava audit --kind login --result failed --follow
  vltava audit --user alice --action 'acl.*' --json"
)]
pub struct AuditArgs {
    /// Start at this time (2026-11-24T18:30Z), or this long ago (90s, 30m, 2h, 7d).
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = point_in_time)]
    since: Timestamp,
    /// Show only events before this time.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, conflicts_with = "follow")]
    until: Option<Timestamp>,
    /// Wait for new events.
    #[arg(long)]
    follow: bool,
    /// Show only this kind of event.
    #[arg(long, value_enum)]
    kind: Option<KindArg>,
    /// Show only the events of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show only events from this IP address.
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Show only this action, such as topic.delete, login or read.
    #[arg(long)]
    action: Option<String>,
    /// Show only events about this resource, such as topic:orders or cluster.
    #[arg(long, value_name = "TYPE:NAME")]
    resource: Option<String>,
    /// Show only events with this result.
    #[arg(long, value_enum)]
    result: Option<ResultArg>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum KindArg {
    Change,
    Login,
    Access,
    Dropped,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum ResultArg {
    Ok,
    Denied,
    Failed,
    Unknown,
}

fn point_in_time(text: &str) -> Result<Timestamp, &'static str> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
    let ago = time::short_duration_ms(text).map(|ms| Timestamp(now.saturating_sub(ms)));
    ago.or_else(|_| time::datetime(text))
        .map_err(|_| "expected a time such as 2026-11-24T18:30Z, or a duration such as 2h")
}

pub async fn run(args: AuditArgs) -> Result<(), CommandError> {
    tokio::select! {
        done = print(&args) => done,
        () = interrupted() => Ok(()),
    }
}

async fn print(args: &AuditArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut topic = client.topic(AUDIT_TOPIC, false).await.map_err(explained)?;
    let end = offset_at(&mut client, &topic, LATEST).await?;
    // A record is written after its event has happened, so no earlier one can match.
    let start = offset_at(&mut client, &topic, args.since.0.max(0)).await?;
    let mut positions = BTreeMap::from([(PARTITION, if start.0 < 0 { end } else { start })]);
    let wait = FETCH_WAIT_MAX.min(client.timeout() / 2);
    let mut is_empty = true;
    while args.follow || positions[&PARTITION] < end {
        let consumed =
            client.fetch_with_retries(&mut topic, &mut positions, wait).await.map_err(explained)?;
        if !consumed.out_of_range.is_empty() {
            output::warn("retention has deleted events before they were read");
            positions.insert(PARTITION, offset_at(&mut client, &topic, EARLIEST).await?);
        }
        for record in consumed.records {
            match serde_json::from_slice(record.value.as_deref().unwrap_or_default()) {
                Ok(event) if args.matches(&event) => {
                    is_empty = false;
                    if args.client.json {
                        output::json_line(&event)
                    } else {
                        output::line(&line(&event))
                    }?;
                }
                Ok(_) => {}
                Err(error) => {
                    output::warn(&format!(
                        "cannot parse the event at offset {}: {error}",
                        record.offset
                    ));
                }
            }
        }
    }
    if is_empty {
        output::warn(&format!("no matching events since {}", time::show(args.since)));
    }
    Ok(())
}

async fn offset_at(
    client: &mut Client,
    topic: &ClusterTopic,
    time: i64,
) -> Result<Offset, CommandError> {
    let found = client.list_offsets(topic, &[PARTITION], time).await?;
    Ok(found.get(&PARTITION).copied().unwrap_or(Offset::NONE))
}

fn explained(error: ClientError) -> CommandError {
    let code = match &error {
        ClientError::Rejected { code, .. } => ErrorCode::from_code(*code),
        _ => None,
    };
    CommandError::Failed(match code {
        Some(ErrorCode::UnknownTopicOrPartition) => {
            "there is no audit log yet: it begins with the first event, on nodes that have an authorizer or \
             audit.enable=true"
                .to_owned()
        }
        Some(ErrorCode::TopicAuthorizationFailed) => format!(
            "not authorized: this needs the permission `read --topic {AUDIT_TOPIC}`, by that exact \
             name"
        ),
        _ => return error.into(),
    })
}

impl AuditArgs {
    fn matches(&self, event: &Event) -> bool {
        let kind = match event.kind {
            Kind::Change => KindArg::Change,
            Kind::Login => KindArg::Login,
            Kind::Access => KindArg::Access,
            Kind::Dropped => KindArg::Dropped,
        };
        let result = match event.result {
            Outcome::Ok => ResultArg::Ok,
            Outcome::Denied => ResultArg::Denied,
            Outcome::Failed => ResultArg::Failed,
            Outcome::Unknown => ResultArg::Unknown,
        };
        let fits = |pattern: Option<&str>, text: &str| {
            pattern
                .is_none_or(|it| it.strip_suffix('*').map_or(it == text, |it| text.starts_with(it)))
        };
        let pattern = self.user.as_deref();
        let user = event.user.as_deref().unwrap_or_default();
        event.timestamp >= self.since.0
            && self.until.is_none_or(|until| event.timestamp < until.0)
            && self.kind.is_none_or(|it| it == kind)
            && self.result.is_none_or(|it| it == result)
            && self.address.is_none_or(|it| event.address == Some(it.to_canonical()))
            && (fits(pattern, user)
                || user.strip_prefix("User:").is_some_and(|it| fits(pattern, it)))
            && fits(self.action.as_deref(), &event.action)
            && fits(self.resource.as_deref(), &event.resource)
    }
}

fn line(event: &Event) -> String {
    let Event { action, resource, count, .. } = event;
    let address = event.address.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let user = event.user.as_deref().unwrap_or("-");
    let result = format!("{:?}", event.result).to_lowercase();
    let at = time::show(Timestamp(event.timestamp));
    let mut parts = vec![format!("{at}  {result:<7}  {user}  {address}  {action} {resource}")];
    parts.extend((*count != 1).then(|| format!("{count} times")));
    parts.extend(event.error.clone());
    parts.extend((!event.details.is_empty()).then(|| output::json_text(&event.details)));
    parts.extend((!event.rules.is_empty()).then(|| format!("[{}]", event.rules.join("; "))));
    parts.join("  ")
}
