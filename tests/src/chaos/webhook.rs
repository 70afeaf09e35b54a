//! Receives the alerts of all nodes, and checks them at the end of a round.
//!
//! Faults may repeat a message, or delay it beyond the round. So only what holds for every prefix of the
//! messages is checked: no resolution precedes the first trigger of its key, and no command loses data.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::mpsc::Receiver;

use parking_lot::Mutex;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::harness::http::{self, Message};
use crate::harness::{BrokerOptions, Tested};

/// Parts of commands that delete, skip or discard something.
const HARMFUL: [&str; 14] = [
    " --execute",
    " --force",
    " rm ",
    " cluster recover",
    " cluster remove",
    " consume --group",
    " group delete",
    " pipeline forget",
    " pipeline reset",
    " pipeline skip",
    " schema delete",
    " store accept-loss",
    " topic delete",
    " txn abort",
];

pub(super) struct Webhook {
    file: NamedTempFile,
    messages: Mutex<Receiver<Message>>,
}

impl Webhook {
    pub(super) fn start() -> Tested<Self> {
        let (url, messages) = http::server()?;
        let mut file = NamedTempFile::new()?;
        writeln!(file, "{url}/hook")?;
        Ok(Self { file, messages: Mutex::new(messages) })
    }

    /// Makes a node send its alerts here, and its remarks too.
    pub(super) fn configure(&self, options: BrokerOptions) -> BrokerOptions {
        let path = self.file.path().display().to_string();
        options.set("findings.webhook.file", &path).set("findings.webhook.level", "info")
    }

    /// Checks all messages of the round.
    pub(super) fn finish(&self) -> Tested {
        let mut messages: Vec<Value> = Vec::new();
        for (_, body) in self.messages.lock().try_iter() {
            messages.push(serde_json::from_slice(&body)?);
        }
        let alerts = check(&messages)?;
        println!("        alerts: {alerts}, messages to the webhook: {}", messages.len());
        Ok(())
    }
}

/// Returns the number of distinct alerts.
fn check(messages: &[Value]) -> Tested<usize> {
    let mut triggered = BTreeSet::new();
    for message in messages {
        let key = message["dedup_key"].as_str().ok_or("an alert has no key")?;
        if message["event_action"] == "trigger" {
            triggered.insert(key);
        } else if !triggered.contains(key) {
            return Err(format!("an alert is resolved before its trigger: {message}").into());
        }
        let command = message["payload"]["custom_details"]["command"].as_str();
        let command = format!(" {}", command.unwrap_or_default());
        if HARMFUL.iter().any(|part| command.contains(part)) {
            return Err(format!("an alert has a harmful command: {message}").into());
        }
    }
    Ok(triggered.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn early_resolution_and_harmful_command_are_rejected() {
        let message = |action: &str, key: &str, command: &str| {
            let payload = json!({ "custom_details": { "command": command } });
            json!({ "event_action": action, "dedup_key": key, "payload": payload })
        };
        for (action, key, command, passes) in [
            ("resolve", "a", "vltava group explain a", true),
            ("trigger", "a", "", true),
            ("resolve", "b", "", false),
            ("trigger", "b", "vltava topic delete b", false),
        ] {
            let messages = [message("trigger", "a", ""), message(action, key, command)];
            assert_eq!(check(&messages).is_ok(), passes, "{messages:?}");
        }
    }
}
