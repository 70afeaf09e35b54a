//! Runs three nodes through random histories: problems come and go, nodes crash at any step of a check,
//! groups move to coordinators that need time to detect a problem again, and the webhook is away.
//!
//! The oracle knows the true problems, and judges only what the webhook gets.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_metadata::config::mute::Mute;

use super::tests::{INTERVAL_MS, finding};
use super::*;
use crate::alerting::AlertingStats;
use crate::rules::{About, Finding, Level, Rule};
use crate::stats::{GroupStats, NodeStats};

const SEEDS: u64 = 80;
const TICKS: u32 = 600;
/// Without faults, everything is settled after so many checks.
const CALM_TICKS: u32 = 80;
const NODES: usize = 3;
/// The first [`NODES`] subjects are disks, the others are groups.
const SUBJECTS: usize = 6;
/// The checks for which a node must observe a problem to find it.
const DETECTION_TICKS: u32 = 15;

#[derive(Default)]
struct Node {
    is_down: bool,
    epoch: u64,
    uptime: u32,
    clock_error_ms: i64,
    /// Survives a crash.
    ledger: Ledger,
    tracker: Tracker,
}

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent facts of the model")]
struct Subject {
    host: usize,
    has_problem: bool,
    /// For how many checks its host has observed the problem.
    observed: u32,
    is_muted: bool,
    /// The number of its problems that a check has shown.
    episodes: u32,
    is_shown: bool,
    /// What the webhook has got.
    is_firing: bool,
    triggers: u32,
    /// Events after which another trigger is right: the end of a mute, a crash before an acknowledgement.
    excuses: u32,
    /// Whether a check has been entitled to withdraw it since it last began to fire, or a message was due.
    may_resolve: bool,
}

struct World {
    random: ChaCha8Rng,
    nodes: [Node; NODES],
    subjects: [Subject; SUBJECTS],
    leader: usize,
    is_webhook_down: bool,
    now_ms: i64,
    resolves: u32,
}

fn finding_of(subject: usize) -> Finding {
    if subject < NODES {
        finding(Level::Warning, Rule::DiskFilling, About::Node(subject as i32))
    } else {
        finding(Level::Warning, Rule::GroupStuck, About::Group(subject.to_string()))
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut error_ms = || i64::from(random.next_u32() % 120_000);
        Self {
            nodes: std::array::from_fn(|_| Node { clock_error_ms: error_ms(), ..Node::default() }),
            subjects: std::array::from_fn(|at| Subject { host: at % NODES, ..Subject::default() }),
            random,
            leader: 0,
            is_webhook_down: false,
            now_ms: 0,
            resolves: 0,
        }
    }

    fn one_in(&mut self, times: u32) -> bool {
        self.random.next_u32().is_multiple_of(times)
    }

    fn live_node(&mut self) -> usize {
        let first = self.random.next_u32() as usize % NODES;
        (first..first + NODES).map(|at| at % NODES).find(|at| !self.nodes[*at].is_down).unwrap()
    }

    /// Only one node is down at a time. Returns whether it has crashed.
    fn crash(&mut self, node: usize) -> bool {
        if self.nodes.iter().any(|node| node.is_down) {
            return false;
        }
        self.nodes[node].is_down = true;
        for at in NODES..SUBJECTS {
            if self.subjects[at].host == node {
                (self.subjects[at].host, self.subjects[at].observed) = (self.live_node(), 0);
            }
        }
        if self.leader == node {
            self.elect();
        }
        true
    }

    fn elect(&mut self) {
        self.leader = self.live_node();
        self.nodes[self.leader].tracker = Tracker::default();
    }

    fn restart(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_down) {
            node.is_down = false;
            node.epoch += 1;
            node.uptime = 0;
        }
    }

    fn disturb(&mut self) {
        for at in 0..SUBJECTS {
            let (toggles, mutes, moves) = (self.one_in(60), self.one_in(300), self.one_in(100));
            let host = self.live_node();
            let subject = &mut self.subjects[at];
            subject.has_problem ^= toggles;
            subject.is_muted ^= mutes;
            subject.excuses += u32::from(mutes && !subject.is_muted);
            if moves && at >= NODES && host != subject.host {
                subject.host = host;
                subject.observed = 0;
            }
        }
        self.is_webhook_down ^= self.one_in(if self.is_webhook_down { 20 } else { 80 });
        if self.one_in(30) {
            self.restart();
        } else if self.one_in(60) {
            let node = self.live_node();
            self.crash(node);
        } else if self.one_in(100) {
            self.elect();
        }
    }

    /// The statistics of the live nodes, and their findings.
    fn observe(&mut self) -> (Vec<NodeStats>, Vec<Finding>) {
        let mut stats = Vec::new();
        let mut found = Vec::new();
        for (at, subject) in self.subjects.iter_mut().enumerate() {
            let is_observed = subject.has_problem && !self.nodes[subject.host].is_down;
            subject.observed = if is_observed { subject.observed + 1 } else { 0 };
            subject.is_shown &= subject.has_problem;
            if subject.observed >= DETECTION_TICKS {
                subject.episodes += u32::from(!std::mem::replace(&mut subject.is_shown, true));
                found.push(finding_of(at));
            }
        }
        for (id, node) in self.nodes.iter_mut().enumerate().filter(|(_, node)| !node.is_down) {
            node.uptime += 1;
            let groups = (NODES..SUBJECTS).filter(|at| self.subjects[*at].host == id);
            let groups =
                groups.map(|at| GroupStats { name: at.to_string(), ..GroupStats::default() });
            let alerting = AlertingStats {
                broker_epoch: node.epoch,
                uptime_ms: i64::from(node.uptime) * INTERVAL_MS,
                ..AlertingStats::default()
            };
            let groups = groups.collect();
            stats.push(NodeStats { node: id as i32, groups, alerting, ..NodeStats::default() });
        }
        (stats, found)
    }

    /// Makes the copies of all live nodes equal.
    fn synchronize(&mut self) {
        let mut live = self.nodes.iter().filter(|it| !it.is_down).map(|it| &it.ledger);
        let first = live.next().unwrap();
        if live.all(|ledger| ledger == first) {
            return;
        }
        let mut all = Ledger::default();
        self.nodes.iter().filter(|it| !it.is_down).for_each(|it| all.merge(it.ledger.clone()));
        let digest = all.digest();
        for node in self.nodes.iter_mut().filter(|node| !node.is_down) {
            node.ledger.merge(all.clone());
            assert_eq!(node.ledger.digest(), digest);
        }
    }

    fn check(&mut self, has_faults: bool) {
        self.now_ms += INTERVAL_MS;
        self.synchronize();
        let (nodes, found) = self.observe();
        let down: Vec<_> =
            (0..NODES).filter(|at| self.nodes[*at].is_down).map(|at| at as i32).collect();
        let muted = (0..SUBJECTS).filter(|at| self.subjects[*at].is_muted);
        let entry = |at| format!("{}={at}", if at < NODES { "node" } else { "group" });
        let mutes: Vec<Mute> = muted.map(|at| entry(at).parse().unwrap()).collect();
        let by = self.leader;
        let leader = &mut self.nodes[self.leader];
        let now_ms = self.now_ms + leader.clock_error_ms;
        let check = Check {
            by: by as i32,
            now_ms,
            interval_ms: INTERVAL_MS,
            nodes: &nodes,
            down: &down,
            unresponsive: &[],
            is_leader: true,
        };
        let policy = Policy { mutes: &mutes, level: Level::Warning, has_webhook: true };
        leader.tracker.update(&mut leader.ledger, &check, found, &policy);
        if has_faults && self.one_in(100) && self.crash(by) {
            // What it has decided may come back with it, after its successor has decided the same.
            self.subjects.iter_mut().for_each(|subject| subject.excuses += 1);
            return;
        }
        self.synchronize();
        for message in self.nodes[by].ledger.due() {
            if self.is_webhook_down {
                break;
            }
            let at = self.receive(&message);
            if has_faults && self.one_in(8) && self.crash(by) {
                // The acknowledgements of this check are lost, too.
                self.subjects[at].may_resolve = true;
                self.subjects.iter_mut().for_each(|subject| subject.excuses += 1);
                return;
            }
            self.nodes[by].ledger.acknowledge(&message, now_ms, by as i32);
        }
        self.synchronize();
    }

    /// The webhook gets a message. Returns its subject.
    fn receive(&mut self, message: &Message) -> usize {
        let at = (0..SUBJECTS).find(|at| finding_of(*at) == message.finding).unwrap();
        let subject = &mut self.subjects[at];
        if message.kind == MessageKind::Trigger {
            subject.triggers += 1;
            assert!(subject.episodes > 0, "{at} never had a problem");
            assert!(subject.triggers <= subject.episodes + subject.excuses, "{at} is repeated");
        } else {
            assert!(subject.triggers > 0, "{at} is resolved before it was triggered");
            assert!(subject.may_resolve, "{at} is resolved while its problem lasts");
            self.resolves += 1;
        }
        subject.is_firing = message.kind == MessageKind::Trigger;
        at
    }

    /// Notes for which subjects a resolution would be true. One that a check has found again, and that the
    /// webhook is up to date about, has no such excuse anymore.
    fn judge(&mut self) {
        for (at, subject) in self.subjects.iter_mut().enumerate() {
            let key = finding_of(at).key();
            let is_settled = |node: &Node| {
                node.ledger.open(&key).is_some_and(|it| it.is_raised() && it.due().is_none())
            };
            if !subject.has_problem || subject.is_muted {
                subject.may_resolve = true;
            } else if subject.observed > DETECTION_TICKS && self.nodes.iter().all(is_settled) {
                subject.may_resolve = false;
            }
        }
    }
}

#[test]
fn webhook_gets_each_problem_once_and_no_false_resolution() {
    let mut resolves = 0;
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..TICKS {
            world.disturb();
            world.judge();
            world.check(true);
        }
        world.restart();
        world.is_webhook_down = false;
        for _ in 0..CALM_TICKS {
            world.judge();
            world.check(false);
        }
        for (at, subject) in world.subjects.iter().enumerate() {
            assert_eq!(subject.is_firing, subject.has_problem && !subject.is_muted, "{at}");
        }
        resolves += world.resolves;
    }
    assert!(u64::from(resolves) > 5 * SEEDS, "only {resolves} alerts were resolved");
}
