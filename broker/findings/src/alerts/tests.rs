//! Short histories of one node that checks.

use super::coverage::SETTLE_CHECKS;
use super::ledger::BYTES_MAX;
use super::tracker::CLEAR_CHECKS;
use super::*;
use crate::alerting::AlertingStats;
use crate::rules::{About, Finding, Level, Rule};
use crate::stats::{GroupStats, NodeStats};

pub(super) const INTERVAL_MS: i64 = 5_000;
const NOTHING: [(MessageKind, Level); 0] = [];

pub(super) fn finding(level: Level, rule: Rule, about: About) -> Finding {
    Finding { level, rule, title: String::new(), cause: String::new(), steps: Vec::new(), about }
}

fn stuck(level: Level) -> Finding {
    finding(level, Rule::GroupStuck, About::Group("mailer".to_owned()))
}

/// Three nodes, of which the second coordinates `mailer`.
struct Scene {
    tracker: Tracker,
    ledger: Ledger,
    nodes: Vec<NodeStats>,
    down: Vec<i32>,
    mutes: Vec<vltava_metadata::config::mute::Mute>,
    is_leader: bool,
    is_webhook_up: bool,
    now_ms: i64,
}

impl Scene {
    fn new() -> Self {
        let alerting = AlertingStats { uptime_ms: 1 << 30, ..AlertingStats::default() };
        let node = |node| NodeStats { node, alerting: alerting.clone(), ..NodeStats::default() };
        let mut nodes = vec![node(1), node(2), node(3)];
        nodes[1].groups.push(GroupStats { name: "mailer".to_owned(), ..GroupStats::default() });
        Self {
            tracker: Tracker::default(),
            ledger: Ledger::default(),
            nodes,
            down: Vec::new(),
            mutes: Vec::new(),
            is_leader: true,
            is_webhook_up: true,
            now_ms: 0,
        }
    }

    /// With an alert for a finding that the webhook has got.
    fn with(finding: &Finding) -> Self {
        let mut scene = Self::new();
        assert_eq!(scene.run(CONFIRM_CHECKS, &[finding]), [(MessageKind::Trigger, finding.level)]);
        scene
    }

    /// Runs checks, and returns what the webhook gets.
    fn run(&mut self, checks: u32, found: &[&Finding]) -> Vec<(MessageKind, Level)> {
        let mut received = Vec::new();
        for _ in 0..checks {
            self.now_ms += INTERVAL_MS;
            let check = Check {
                by: 1,
                now_ms: self.now_ms,
                interval_ms: INTERVAL_MS,
                nodes: &self.nodes,
                down: &self.down,
                unresponsive: &[],
                is_leader: self.is_leader,
            };
            let policy = Policy { mutes: &self.mutes, level: Level::Warning, has_webhook: true };
            let found = found.iter().copied().cloned().collect();
            self.tracker.update(&mut self.ledger, &check, found, &policy);
            for message in self.ledger.due().iter().filter(|_| self.is_webhook_up) {
                received.push((message.kind, message.finding.level));
                self.ledger.acknowledge(message, self.now_ms, 1);
            }
        }
        received
    }
}

#[test]
fn short_finding_and_short_gap_send_nothing() {
    let mut scene = Scene::new();
    let warning = stuck(Level::Warning);
    for _ in 0..3 {
        assert_eq!(scene.run(CONFIRM_CHECKS - 1, &[&warning]), NOTHING);
        assert_eq!(scene.run(1, &[]), NOTHING);
    }
    let mut scene = Scene::with(&warning);
    for _ in 0..3 {
        assert_eq!(scene.run(CLEAR_CHECKS - 1, &[]), NOTHING);
        assert_eq!(scene.run(1, &[&warning]), NOTHING);
    }
    assert_eq!(scene.ledger.open(&warning.key()).unwrap().since_ms, INTERVAL_MS);
    assert_eq!(scene.run(CLEAR_CHECKS, &[]), [(MessageKind::Resolve, Level::Warning)]);
}

#[test]
fn only_a_confirmed_rise_above_the_sent_level_is_sent() {
    let [info, warning, critical] = [Level::Info, Level::Warning, Level::Critical].map(stuck);
    let mut scene = Scene::new();
    assert_eq!(scene.run(9, &[&info]), NOTHING);
    assert_eq!(scene.run(CONFIRM_CHECKS - 1, &[&warning]), NOTHING);
    assert_eq!(scene.run(1, &[&critical]), [(MessageKind::Trigger, Level::Warning)]);
    assert_eq!(scene.run(CONFIRM_CHECKS, &[&critical]), [(MessageKind::Trigger, Level::Critical)]);
    assert_eq!(scene.run(9, &[&warning]), NOTHING);
    assert_eq!(scene.run(9, &[&critical]), NOTHING);
    assert_eq!(scene.run(9, &[&info]), [(MessageKind::Withdraw, Level::Critical)]);
}

#[test]
fn alert_that_ends_while_the_webhook_is_away_arrives_before_its_resolution() {
    let mut scene = Scene { is_webhook_up: false, ..Scene::new() };
    scene.run(9, &[&stuck(Level::Warning)]);
    scene.run(99, &[]);
    let mut forgotten = scene.ledger.clone();
    assert_eq!(forgotten.prune(scene.now_ms), []);
    assert_eq!(forgotten.prune(scene.now_ms + 86_400_000).len(), 1, "it is dropped after a day");
    scene.is_webhook_up = true;
    let kinds: Vec<_> = scene.run(9, &[]).into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds, [MessageKind::Trigger, MessageKind::Resolve]);
}

#[test]
fn alert_about_a_node_stays_open_until_it_is_back_or_removed() {
    let filling = finding(Level::Warning, Rule::DiskFilling, About::Node(3));
    let mut scene = Scene::with(&filling);
    let mut third = scene.nodes.pop().unwrap();
    scene.down.push(3);
    assert_eq!(scene.run(999, &[]), NOTHING);
    third.alerting.uptime_ms = INTERVAL_MS;
    scene.nodes.push(third);
    scene.down.clear();
    assert_eq!(scene.run(9, &[]), NOTHING, "it has not measured its disk yet");
    scene.nodes.pop();
    assert_eq!(scene.run(CLEAR_CHECKS, &[]), [(MessageKind::Resolve, Level::Warning)]);
}

#[test]
fn alert_about_a_group_waits_for_its_new_observers() {
    let changes: [fn(&mut Scene); 3] = [
        |scene| scene.nodes[0].groups = std::mem::take(&mut scene.nodes[1].groups),
        |scene| scene.nodes[1].alerting.broker_epoch += 1,
        |scene| scene.tracker = Tracker::default(),
    ];
    for change in changes {
        let mut scene = Scene::with(&stuck(Level::Warning));
        change(&mut scene);
        assert_eq!(scene.run(SETTLE_CHECKS + CLEAR_CHECKS - 1, &[]), NOTHING);
        assert_eq!(scene.run(1, &[]), [(MessageKind::Resolve, Level::Warning)]);
    }
}

#[test]
fn alert_about_a_group_stays_open_while_partitions_are_down_with_their_node() {
    let mut scene = Scene::with(&stuck(Level::Warning));
    scene.nodes.remove(1);
    scene.down.push(2);
    scene.nodes.iter_mut().for_each(|node| node.leaderless = 1);
    assert_eq!(scene.run(999, &[]), NOTHING);
}

#[test]
fn mute_withdraws_an_alert_until_it_ends() {
    let warning = stuck(Level::Warning);
    let mut scene = Scene::with(&warning);
    scene.mutes.push("group=mailer;until=1970-01-01T00:01:00Z".parse().unwrap());
    assert_eq!(scene.run(8, &[&warning]), [(MessageKind::Withdraw, Level::Warning)]);
    assert_eq!(scene.run(1, &[&warning]), [(MessageKind::Trigger, Level::Warning)]);
}

#[test]
fn node_without_a_leader_only_reports_that() {
    let mut scene = Scene { is_leader: false, ..Scene::new() };
    let missing = finding(Level::Critical, Rule::NodesMissing, About::Cluster);
    let received = scene.run(9, &[&missing, &stuck(Level::Warning)]);
    assert_eq!(received, [(MessageKind::Trigger, Level::Critical)]);
}

#[test]
fn flood_of_findings_is_bounded_and_leaves_room_for_nodes() {
    let about = |at: usize| About::Group(format!("{at}{}", "x".repeat(30_000)));
    let mut found: Vec<_> =
        (0..200).map(|at| finding(Level::Warning, Rule::RecordsMissed, about(at))).collect();
    found.push(finding(Level::Critical, Rule::NodeDown, About::Node(3)));
    let mut scene = Scene::new();
    scene.run(CONFIRM_CHECKS, &found.iter().collect::<Vec<_>>());
    assert!(scene.ledger.bytes() < BYTES_MAX + 40_000);
    assert!(scene.ledger.open(&(Rule::NodeDown, About::Node(3))).is_some());
}

#[test]
fn no_alert_is_resolved_while_a_rule_panics() {
    let mut scene = Scene::with(&stuck(Level::Critical));
    let failure = crate::rules::failure_of_a_rule();
    assert_eq!(scene.run(99, &[&failure]), [(MessageKind::Trigger, Level::Warning)]);
    let kinds: Vec<_> = scene.run(99, &[]).into_iter().map(|(kind, _)| kind).collect();
    assert_eq!(kinds, [MessageKind::Resolve, MessageKind::Resolve]);
}
