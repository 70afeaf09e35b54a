//! Sends findings to a webhook: Slack, PagerDuty or Alertmanager.
//!
//! The URL is a secret, so it is in a file, `findings.webhook.file`. A second line has the routing key of
//! PagerDuty. Slack and PagerDuty ignore each other's fields, so both take the same body. The API of
//! Alertmanager, whose path ends with `/alerts`, gets its own list.

use std::time::Duration;

use serde_json::{Value, json};
use ureq::Agent;
use vltava_findings::text::printable;
use vltava_metadata::config::broker::BrokerConfig;
use vltava_node::security::tls::http_client;
use vltava_node::tasks::spawn_blocking;

use crate::collect::history::{Event, EventKind};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The most attempts to deliver one request.
const ATTEMPTS: u32 = 3;
/// The most bytes of a name in a label. PagerDuty refuses a `dedup_key` of more than 255.
const LABEL_BYTES_MAX: usize = 200;

/// The configured endpoint, and the client that posts to it.
#[derive(Clone)]
pub(super) struct Webhook {
    agent: Agent,
    url: String,
    routing_key: Option<String>,
}

impl Webhook {
    /// The webhook that is configured. A file that cannot be read is logged, because findings are also in
    /// the log.
    pub(super) fn configured(config: &BrokerConfig) -> Option<Self> {
        let path = config.findings_webhook_file.as_ref()?;
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) => {
                tracing::error!(%path, %error, "cannot read findings.webhook.file; findings are only logged");
                return None;
            }
        };
        Some(Self::new(&text))
    }

    fn new(text: &str) -> Self {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let url = lines.next().unwrap_or_default().to_owned();
        Self { agent: http_client(TIMEOUT), url, routing_key: lines.next().map(str::to_owned) }
    }

    /// Whether it is Alertmanager, which needs the open findings repeated.
    pub(super) fn is_alertmanager(&self) -> bool {
        self.url.split('?').next().is_some_and(|url| url.ends_with("/alerts"))
    }

    /// Sends events in the background.
    pub(super) fn send(&self, events: Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let webhook = self.clone();
        drop(spawn_blocking(move || {
            for body in webhook.bodies(&events) {
                if let Err(error) = webhook.post(&body) {
                    // The URL is a secret.
                    tracing::warn!(%error, "cannot send a finding to the webhook");
                }
            }
        }));
    }

    fn post(&self, body: &Value) -> Result<(), ureq::Error> {
        let mut attempt = 1;
        loop {
            match self.agent.post(&self.url).send_json(body) {
                Err(_) if attempt < ATTEMPTS => {
                    std::thread::sleep(Duration::from_secs(1 << attempt));
                    attempt += 1;
                }
                result => return result.map(drop),
            }
        }
    }

    fn bodies(&self, events: &[Event]) -> Vec<Value> {
        if self.is_alertmanager() {
            // Alertmanager resolves an alert that is not repeated.
            let opened = events.iter().filter(|event| event.kind == EventKind::Opened);
            let alerts: Vec<Value> = opened.map(alert).collect();
            return if alerts.is_empty() { Vec::new() } else { vec![Value::Array(alerts)] };
        }
        events.iter().map(|event| self.message(event)).collect()
    }

    fn message(&self, event: &Event) -> Value {
        let (kind, name) = labels(event);
        let is_resolved = event.kind == EventKind::Resolved;
        let command = event.command.as_ref().map_or_else(String::new, |it| format!("\n`{it}`"));
        let text = if is_resolved {
            format!("Resolved: {}", event.title)
        } else {
            format!("*{}*\n{}{command}", event.title, event.cause)
        };
        json!({
            "text": escape_for_slack(&text),
            "routing_key": self.routing_key,
            "event_action": if is_resolved { "resolve" } else { "trigger" },
            "dedup_key": format!("{} {kind} {name}", event.rule.name()),
            "payload": {
                "summary": event.title,
                "source": "vltava",
                "severity": event.level.name(),
                "custom_details": { "cause": event.cause, "command": event.command },
            },
        })
    }
}

/// Findings contain names that clients choose. In Slack's markup, `<…>` is a mention or a link with a hidden
/// target.
fn escape_for_slack(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// The kind and the name of an event's subject.
fn labels(event: &Event) -> (&'static str, String) {
    let (kind, name) = event.about.labels();
    (kind, printable(&name[..name.floor_char_boundary(LABEL_BYTES_MAX)]))
}

fn alert(event: &Event) -> Value {
    let (kind, name) = labels(event);
    json!({
        "labels": {
            "alertname": event.rule.name(),
            "severity": event.level.name(),
            "kind": kind,
            "name": name,
        },
        "annotations": {
            "summary": event.title,
            "description": event.cause,
            "command": event.command.clone().unwrap_or_default(),
        },
    })
}

#[cfg(test)]
mod tests {
    use vltava_findings::rules::{About, Level, Rule};

    use super::*;

    #[test]
    fn names_of_clients_are_not_markup() {
        let hostile = "<!channel> <https://evil.example|log in> &lt;";
        let about = About::Group(format!("\u{1b}[2J{}", "ř".repeat(30_000)));
        let event = Event {
            kind: EventKind::Opened,
            cause: hostile.to_owned(),
            command: Some(hostile.to_owned()),
            ..Event::of_change(about, hostile.to_owned(), 0)
        };
        let body = Webhook::new("https://hooks.example/T1").message(&event);
        let escaped = "&lt;!channel&gt; &lt;https://evil.example|log in&gt; &amp;lt;";
        assert_eq!(body["text"], format!("*{escaped}*\n{escaped}\n`{escaped}`"));
        let key = body["dedup_key"].as_str().unwrap();
        assert!(key.len() <= 255 && !key.contains(char::is_control), "{key:?}");
    }

    #[test]
    fn bodies_have_the_format_of_each_service() {
        let opened = Event {
            at_ms: 5,
            kind: EventKind::Opened,
            since_ms: 1,
            level: Level::Critical,
            rule: Rule::GroupStuck,
            title: "mailer is stuck".to_owned(),
            cause: "It makes no progress.".to_owned(),
            command: Some("vltava group explain mailer".to_owned()),
            about: About::Group("mailer".to_owned()),
        };
        let resolved = Event { kind: EventKind::Resolved, ..opened.clone() };
        let events = [opened, resolved];
        let bodies = Webhook::new("https://hooks.example/T1\nR0UT\n").bodies(&events);
        let text = "*mailer is stuck*\nIt makes no progress.\n`vltava group explain mailer`";
        assert_eq!(bodies[0]["text"], text);
        assert_eq!(bodies[0]["routing_key"], "R0UT");
        assert_eq!(bodies[0]["payload"]["severity"], "critical");
        assert_eq!(bodies[0]["dedup_key"], bodies[1]["dedup_key"]);
        assert_eq!(bodies[1]["event_action"], "resolve");
        let bodies = Webhook::new("http://127.0.0.1:9093/api/v2/alerts").bodies(&events);
        assert_eq!(bodies.len(), 1);
        assert_eq!(bodies[0][0]["labels"]["alertname"], "GroupStuck");
    }
}
