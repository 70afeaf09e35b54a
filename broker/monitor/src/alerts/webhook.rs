//! Sends alerts to a webhook: Slack, PagerDuty or Alertmanager.
//!
//! The URL is a secret, so it is in a file, `findings.webhook.file`, and in no error. A second line has the
//! routing key of PagerDuty. Slack and PagerDuty ignore each other's fields, so both take the same body. The
//! API of Alertmanager, whose path ends with `/alerts`, gets its own list.

use std::io;

use serde_json::{Value, json};
use tokio::task::JoinError;
use vltava_client::http::outbound;
use vltava_findings::alerts::{Message, MessageKind};
use vltava_findings::rules::Finding;
use vltava_findings::text::printable;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

/// The most bytes of a name in a label. PagerDuty rejects a `dedup_key` of more than 255.
const LABEL_BYTES_MAX: usize = 200;

/// The configured endpoint.
#[derive(Clone)]
pub(super) struct Webhook {
    url: String,
    routing_key: Option<String>,
}

/// Why a message was not delivered.
#[derive(Debug, thiserror::Error)]
pub(super) enum WebhookError {
    #[error("cannot read findings.webhook.file: {0}")]
    File(io::Error),
    #[error("the first line of findings.webhook.file is not an HTTP or HTTPS URL")]
    Url,
    #[error("the webhook responds with status {0}")]
    Status(u16),
    #[error("cannot reach the webhook: {0}")]
    Unreachable(String),
    #[error("cannot run the delivery: {0}")]
    Task(#[from] JoinError),
}

impl WebhookError {
    /// Whether the webhook may accept other messages. Firewalls reject suspicious names with 403 or 406.
    pub(super) fn may_concern_only_the_message(&self) -> bool {
        matches!(self, Self::Status(400 | 403 | 406 | 413 | 422))
    }
}

impl Webhook {
    /// Reads the file. Blocks.
    pub(super) fn read(path: &str) -> Result<Self, WebhookError> {
        Self::parse(&std::fs::read_to_string(path).map_err(WebhookError::File)?)
    }

    fn parse(text: &str) -> Result<Self, WebhookError> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let url =
            lines.next().filter(|url| url.starts_with("http://") || url.starts_with("https://"));
        let url = url.ok_or(WebhookError::Url)?.to_owned();
        Ok(Self { url, routing_key: lines.next().map(str::to_owned) })
    }

    /// Whether it is Alertmanager, which needs the open alerts repeated.
    pub(super) fn is_alertmanager(&self) -> bool {
        self.url.split('?').next().is_some_and(|url| url.ends_with("/alerts"))
    }

    /// Posts messages, and returns once the webhook has accepted all. Blocks.
    pub(super) fn send(&self, messages: &[Message], now_ms: i64) -> Result<(), WebhookError> {
        for body in self.bodies(messages, now_ms) {
            let headers = [("content-type", "application/json; charset=utf-8")];
            let sent = outbound::post(&self.url, &headers, body.to_string().into_bytes());
            let status = sent.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidInput => WebhookError::Url,
                _ => WebhookError::Unreachable(error.to_string()),
            })?;
            if !status.is_success() {
                return Err(WebhookError::Status(status.as_u16()));
            }
        }
        Ok(())
    }

    fn bodies(&self, messages: &[Message], now_ms: i64) -> Vec<Value> {
        if self.is_alertmanager() && !messages.is_empty() {
            return vec![
                messages
                    .iter()
                    .map(|it| alert(it.kind, &it.finding, it.since_ms, now_ms))
                    .collect(),
            ];
        }
        messages.iter().map(|it| self.event(it.kind, &it.finding, it.since_ms)).collect()
    }

    fn event(&self, kind: MessageKind, finding: &Finding, since_ms: i64) -> Value {
        let Finding { title, cause, .. } = finding;
        let (subject, name) = labels(finding);
        let command = finding.steps.first().map(|step| &step.command);
        let text = match kind {
            MessageKind::Trigger => {
                let command = command.map_or_else(String::new, |it| format!("\n`{it}`"));
                format!("*{title}*\n{cause}{command}")
            }
            MessageKind::Resolve => format!("Resolved: {title}"),
            MessageKind::Withdraw => format!("Muted, or no longer urgent: {title}"),
        };
        json!({
            "text": escape_for_slack(&text),
            "routing_key": self.routing_key,
            "event_action": if kind == MessageKind::Trigger { "trigger" } else { "resolve" },
            "dedup_key": format!("{} {subject} {name}", finding.rule.name()),
            "payload": {
                "summary": title,
                "source": "vltava",
                "severity": finding.level.name(),
                "timestamp": time::show(Timestamp(since_ms)),
                "custom_details": { "cause": cause, "command": command },
            },
        })
    }
}

/// Findings contain names that clients choose. In Slack's markup, `<…>` is a mention or a link with a hidden
/// target.
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// The kind and the name of a finding's subject. A name that is changed ends with its checksum, so that the
/// resolution of one alert does not close another.
fn labels(finding: &Finding) -> (&'static str, String) {
    let (kind, name) = finding.about.labels();
    let shown = printable(&name);
    if shown == name && name.len() <= LABEL_BYTES_MAX {
        return (kind, name);
    }
    let start = &shown[..shown.floor_char_boundary(LABEL_BYTES_MAX)];
    (kind, format!("{start} {:08x}", crc32fast::hash(name.as_bytes())))
}

fn alert(kind: MessageKind, finding: &Finding, since_ms: i64, now_ms: i64) -> Value {
    let (subject, name) = labels(finding);
    let mut alert = json!({
        "labels": {
            "alertname": finding.rule.name(),
            "severity": finding.level.name(),
            "kind": subject,
            "name": name,
        },
        "annotations": {
            "summary": finding.title,
            "description": finding.cause,
            "command": finding.steps.first().map_or("", |step| &step.command),
        },
        // It must not be after the end, and comes from the clock of another node.
        "startsAt": time::show(Timestamp(since_ms.min(now_ms))),
    });
    if kind != MessageKind::Trigger {
        alert["endsAt"] = time::show(Timestamp(now_ms)).into();
    }
    alert
}

#[cfg(test)]
mod tests {
    use vltava_findings::rules::{About, Level, Rule, Step};

    use super::*;

    fn finding(group: &str, text: &str) -> Finding {
        Finding {
            level: Level::Critical,
            rule: Rule::GroupStuck,
            title: text.to_owned(),
            cause: text.to_owned(),
            steps: vec![Step::new("", text.to_owned())],
            about: About::Group(group.to_owned()),
        }
    }

    #[test]
    fn names_of_clients_are_not_markup_and_keep_their_own_keys() {
        let hostile = "<!channel> <https://evil.example|log in> &lt;";
        let webhook = Webhook::parse("https://hooks.example/T1").unwrap();
        let [body, other] = ["a", "b"].map(|end| {
            let group = format!("{}{}{end}", "\u{1b}".repeat(99), "ř".repeat(30_000));
            webhook.event(MessageKind::Trigger, &finding(&group, hostile), 0)
        });
        let escaped = "&lt;!channel&gt; &lt;https://evil.example|log in&gt; &amp;lt;";
        assert_eq!(body["text"], format!("*{escaped}*\n{escaped}\n`{escaped}`"));
        let key = body["dedup_key"].as_str().unwrap();
        assert!(key.len() <= 255 && !key.contains(char::is_control), "{key:?}");
        assert_ne!(key, other["dedup_key"]);
    }

    #[test]
    fn bodies_have_the_format_of_each_service() {
        let stuck = finding("mailer", "x");
        let webhook = Webhook::parse("https://hooks.example/T1\nR0UT\n").unwrap();
        let [trigger, resolve] =
            [MessageKind::Trigger, MessageKind::Resolve].map(|kind| webhook.event(kind, &stuck, 1));
        assert_eq!(trigger["routing_key"], "R0UT");
        assert_eq!(trigger["payload"]["severity"], "critical");
        assert_eq!(trigger["dedup_key"], resolve["dedup_key"]);
        assert_eq!(resolve["event_action"], "resolve");
        let [trigger, resolve] =
            [MessageKind::Trigger, MessageKind::Resolve].map(|kind| alert(kind, &stuck, 1, 2));
        assert_eq!(trigger["labels"]["alertname"], "GroupStuck");
        assert_eq!(trigger["labels"], resolve["labels"]);
        assert_eq!(
            (trigger.get("endsAt"), &resolve["endsAt"]),
            (None, &"1970-01-01T00:00:00.002Z".into())
        );
    }
}
