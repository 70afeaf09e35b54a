//! Each alert reaches the webhook once, despite failures of the webhook, mutes and restarts.
//!
//! The alerts are about groups that have missed records. Messages arrive in the order of their decisions, so
//! the message about a later alert proves that no other one was sent.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use serde_json::Value;
use tempfile::NamedTempFile;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawBatch, RawClient, Tested, eventually, http, now_ms, process,
    requests, until,
};

use super::console::{commit, get_json, request};
use crate::suite::{BINARY, vltava};

/// How long a message or a command may take.
const DEADLINE: Duration = Duration::from_mins(2);
const NODES: [usize; 3] = [1, 2, 3];

/// Records messages as `ACTION KEY`, and those that it rejects as `rejected ACTION KEY`.
struct Webhook {
    file: NamedTempFile,
    is_failing: Arc<AtomicBool>,
    messages: Receiver<String>,
}

impl Webhook {
    /// Accepts and ignores other keys than the watched ones: the machine may be busy, or short of space.
    fn start(is_watched: fn(&str) -> bool) -> Tested<Self> {
        let (sender, messages) = mpsc::channel();
        let is_failing = Arc::new(AtomicBool::new(false));
        let rejects = Arc::clone(&is_failing);
        let url = http::serve(move |(_, body)| {
            let body: Value = serde_json::from_slice(&body).ok()?;
            let (action, key) = (body["event_action"].as_str()?, body["dedup_key"].as_str()?);
            if !is_watched(key) {
                return Some((200, String::new()));
            }
            let (status, prefix) =
                if rejects.load(Ordering::SeqCst) { (503, "rejected ") } else { (200, "") };
            sender.send(format!("{prefix}{action} {key}")).ok()?;
            Some((status, String::new()))
        })?;
        let mut file = NamedTempFile::new()?;
        writeln!(file, "{url}/hook")?;
        Ok(Self { file, is_failing, messages })
    }

    fn configure(&self, options: BrokerOptions, interval_ms: &str) -> BrokerOptions {
        options
            .set("findings.webhook.file", &self.file.path().display().to_string())
            .set("findings.check.interval.ms", interval_ms)
            .set("offsets.topic.num.partitions", "3")
    }

    fn receive(&self) -> Tested<String> {
        Ok(self.messages.recv_timeout(DEADLINE)?)
    }

    /// The next message whose action does not begin with `skipped`.
    fn receive_except(&self, skipped: &str) -> Tested<String> {
        loop {
            let message = self.receive()?;
            if !message.starts_with(skipped) {
                return Ok(message);
            }
        }
    }
}

fn is_loss(key: &str) -> bool {
    key.starts_with("RecordsMissed ")
}

fn message(action: &str, group: &str) -> String {
    format!("{action} RecordsMissed group {group}")
}

/// Makes a group miss records of a new topic. The alert lasts until the returned topic is deleted.
fn lose_records(broker: &Broker, group: &str) -> Tested<String> {
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, group, 1, &[])?;
    let leader = || requests::leader(broker.bootstrap(), &topic, 0);
    // Leaders move after the start of a node.
    eventually("the records are written", || {
        let records = RawBatch::of(10, now_ms()).encode();
        Ok(requests::produce(&mut leader()?, &topic, records)?.error_code == 0)
    })?;
    commit(broker, group, &topic, 2)?;
    eventually("the records are deleted", || {
        let deleted = leader()?.call(2, &requests::delete_records_request(&topic, 8))?;
        Ok(deleted.topics[0].partitions[0].error_code == 0)
    })?;
    Ok(topic)
}

fn has_metric(broker: &Broker, part: &str) -> Tested<bool> {
    Ok(request(broker, "GET", "/metrics", "")?.1.contains(part))
}

/// Waits until one of the nodes exports an open finding with these labels, and returns that node.
fn checker(cluster: &Cluster, nodes: &[usize], labels: &str) -> Tested<usize> {
    until(&format!("a finding with {labels}"), || {
        for &node in nodes {
            if cluster.metrics(node)?.contains(labels) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    })
}

/// Waits until all nodes have stored that the alerts of exactly these groups are open at the webhook. A crash
/// before that may repeat a message.
fn await_stored(cluster: &mut Cluster, groups: &[&str]) -> Tested {
    for node in NODES {
        let path = cluster.node(node).data_dir().join("alerts.json");
        eventually(&format!("node {node} has stored the alerts of {groups:?}"), || {
            let Ok(text) = std::fs::read(&path) else { return Ok(false) };
            let alerts: Vec<Value> = serde_json::from_slice(&text)?;
            let open = alerts.iter().filter(|alert| {
                alert["finding"]["rule"] == "RecordsMissed" && alert["delivered"][1] == true
            });
            let names = open.filter_map(|alert| alert["finding"]["about"]["name"].as_str());
            Ok(names.collect::<Vec<_>>() == groups)
        })?;
    }
    Ok(())
}

fn delete_topic(cluster: &Cluster, topic: &str) -> Tested {
    cluster.await_that(|cluster| {
        requests::delete_topic(&mut RawClient::connect(&cluster.bootstrap())?, topic).map(Some)
    })
}

pub(super) fn alert_is_repeated_until_the_webhook_accepts_it() -> Tested {
    let webhook = Webhook::start(is_loss)?;
    webhook.is_failing.store(true, Ordering::SeqCst);
    let broker = Broker::start(webhook.configure(BrokerOptions::new(BINARY), "100"))?;
    lose_records(&broker, "mailer")?;
    for _ in 0..3 {
        assert_eq!(webhook.receive()?, message("rejected trigger", "mailer"));
    }
    eventually("the failure is exported", || has_metric(&broker, "vltava_webhook_failing 1"))?;

    webhook.is_failing.store(false, Ordering::SeqCst);
    assert_eq!(webhook.receive_except("rejected")?, message("trigger", "mailer"));
    eventually("the failure ends", || has_metric(&broker, "vltava_webhook_failing 0"))?;
    lose_records(&broker, "marker")?;
    assert_eq!(webhook.receive()?, message("trigger", "marker"));
    Ok(())
}

pub(super) fn muted_alert_is_withdrawn_until_unmute() -> Tested {
    let webhook = Webhook::start(is_loss)?;
    let broker = Broker::start(webhook.configure(BrokerOptions::new(BINARY), "100"))?;
    let run = |arguments: &str| {
        let mut command = vltava();
        command.args(arguments.split(' ')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        process::succeed(&mut command, b"", DEADLINE)
    };
    lose_records(&broker, "mailer")?;
    assert_eq!(webhook.receive()?, message("trigger", "mailer"));

    // Mutes that have ended leave room for a new one.
    let ended: Vec<_> = (0..500).map(|n| format!("group=g{n};until=2020-01-01")).collect();
    run(&format!("config alter cluster --set findings.mutes={}", ended.join(",")))?;
    run("alert mute --group mailer --for 2h")?;
    assert_eq!(webhook.receive()?, message("resolve", "mailer"));
    lose_records(&broker, "marker")?;
    assert_eq!(webhook.receive()?, message("trigger", "marker"));
    assert!(has_metric(&broker, "vltava_findings_muted 1")?);
    let explained = run(&format!("group explain mailer --admin {}", broker.admin()))?.stdout;
    assert!(explained.contains("(muted)") && !explained.contains("\n! "), "{explained}");
    assert!(!has_metric(&broker, r#"rule="RecordsMissed",kind="group",name="mailer""#)?);

    run("alert unmute --group mailer")?;
    assert_eq!(webhook.receive()?, message("trigger", "mailer"));
    Ok(())
}

/// The markers are resolutions, because a wrong resolution would take as many checks as they do.
pub(super) fn crashes_neither_repeat_nor_resolve_an_alert() -> Tested {
    const KEPT: &str = r#"rule="RecordsMissed",kind="group",name="kept""#;
    let webhook = Webhook::start(is_loss)?;
    let mut cluster = Cluster::start_with(BINARY, NODES.len(), |options, _| {
        webhook.configure(options, "100").set("cluster.node.timeout.ms", "3000")
    })?;
    let mut topics = Vec::new();
    for group in ["first", "second", "kept"] {
        let broker = &*cluster.node(1);
        let topic = lose_records(broker, group)?;
        assert_eq!(webhook.receive()?, message("trigger", group));
        // Once a commit has counted the loss, it does not depend on what a replica knows after its start.
        eventually("the loss is stored with the offset", || {
            commit(broker, group, &topic, 2)?;
            let overview = get_json(broker, "overview")?;
            let rows = overview["groups"].as_array().ok_or("no groups")?;
            Ok(rows.iter().any(|it| it["name"] == group && it["missed_ago_ms"].as_i64() > Some(0)))
        })?;
        topics.push(topic);
    }
    await_stored(&mut cluster, &["first", "kept", "second"])?;

    let controller = checker(&cluster, &NODES, KEPT)?;
    cluster.node(controller).kill9()?;
    let others: Vec<_> = NODES.into_iter().filter(|node| *node != controller).collect();
    checker(&cluster, &others, KEPT)?;
    delete_topic(&cluster, &topics[0])?;
    assert_eq!(webhook.receive()?, message("resolve", "first"));
    cluster.restart(&[controller])?;
    await_stored(&mut cluster, &["kept", "second"])?;

    NODES.into_iter().try_for_each(|node| cluster.node(node).kill9())?;
    cluster.restart(&NODES)?;
    checker(&cluster, &NODES, KEPT)?;
    delete_topic(&cluster, &topics[1])?;
    assert_eq!(webhook.receive()?, message("resolve", "second"));
    delete_topic(&cluster, &topics[2])?;
    assert_eq!(webhook.receive()?, message("resolve", "kept"));
    Ok(())
}

/// With checks more frequent than samples, one sample during an election would be an alert.
pub(super) fn orderly_restart_sends_no_alert() -> Tested {
    let webhook = Webhook::start(|key| !key.starts_with("DiskFilling "))?;
    let mut cluster = Cluster::start_with(BINARY, NODES.len(), |options, _| {
        webhook.configure(options, "1000").set("cluster.node.timeout.ms", "3000")
    })?;
    lose_records(cluster.node(1), "before")?;
    // A node that starts late is an alert.
    while webhook.receive()? != message("trigger", "before") {}
    await_stored(&mut cluster, &["before"])?;

    let stopped = checker(&cluster, &NODES, r#"rule="RecordsMissed",kind="group",name="before""#)?;
    assert!(cluster.node(stopped).terminate()?.success());
    let others: Vec<_> = NODES.into_iter().filter(|node| *node != stopped).collect();
    checker(&cluster, &others, &format!(r#"rule="NodeDown",kind="node",name="{stopped}""#))?;
    cluster.restart(&[stopped])?;
    lose_records(cluster.node(stopped), "after")?;
    assert_eq!(webhook.receive_except("resolve")?, message("trigger", "after"));
    Ok(())
}
