//! The rules that turn statistics into findings: what is wrong, what causes it, and the command that helps.
//!
//! A finding must be something that an operator can act on. A lag that shrinks, a single restart of a
//! client, or a failure that the cluster repairs without loss is not a finding.
//!
//! **No command of a finding deletes, skips or discards records.** Alerts carry a command without the text
//! around it, and somebody will run it at night. Where only a loss would help, the command shows the facts.
//!
//! To add one, add a row to the table of [`Rule`], a function that checks the statistics, and a test.

use serde::{Deserialize, Serialize};
use vltava_metadata::shell::{argument, word};

pub(crate) use self::backups::is_backup_undecided;
use self::evaluation::Evaluation;
#[cfg(test)]
pub(crate) use self::evaluation::failure_of_a_rule;
pub(crate) use self::evaluation::is_incomplete;
pub use self::groups::is_group_undecided;
pub use self::nodes::unresponsive_node;
pub use self::pipelines::restart_step;
pub use self::rule::Rule;
pub use self::statements::statement_warnings;
pub(crate) use self::upgrade::not_finalized;
use crate::action::Action;
use crate::health::{
    DELETED_LINE_END, DISK_OFFLINE_LINE, HealthProblem, MEMORY_LINE_START, PRODUCERS_LINE_START,
    ProblemKind,
};
use crate::overview::all_pipelines;
use crate::stats::{GroupKind, NodeStats, all_clients};
use crate::text::sentence;

mod abandoned;
mod audit;
mod backups;
mod certificates;
mod clients;
mod disks;
mod effects;
mod evaluation;
mod exposure;
mod groups;
mod jumps;
mod limits;
mod nodes;
mod pipelines;
mod placement;
mod queues;
mod quotas;
mod rejects;
mod rule;
mod schemas;
mod space;
mod statements;
mod tiering;
mod tokens;
mod transactions;
mod uneven;
mod upgrade;
mod waits;
mod workers;

/// Findings that are shown, the most urgent ones.
pub const FINDINGS_MAX: usize = 20;
/// A group counts as behind from this lag on. Clients commit every five seconds.
pub const LATE_MS: i64 = 10_000;
/// A pipeline that waits this long for a partition or a worker needs a person. An election or a deployment
/// takes less.
const OUTAGE_MS: i64 = 45_000;

/// How urgent a finding is, the most urgent level first. The names are `PagerDuty`'s severities.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Data is lost, or something does not work.
    Critical,
    /// Data will be lost, or something will stop working, unless somebody acts.
    Warning,
    /// It works, but could be better.
    Info,
}

impl Level {
    /// The name in alerts, metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Info => "info",
        }
    }
}

/// A problem, its cause, and what to do about it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub level: Level,
    pub rule: Rule,
    /// What is wrong, in one line.
    pub title: String,
    /// The cause, with numbers, in one or two sentences.
    pub cause: String,
    /// What to do, the best option first.
    pub steps: Vec<Step>,
    pub about: About,
}

impl Finding {
    /// The rule and the subject, which identify its alert.
    pub fn key(&self) -> (Rule, About) {
        (self.rule, self.about.clone())
    }
}

/// A recommendation, and the command for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    pub text: String,
    pub command: String,
    /// The same change as data, for a button in the console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
}

impl Step {
    pub fn new(text: impl Into<String>, command: String) -> Self {
        Self { text: text.into(), command, action: None }
    }

    /// Adds the action that does the same as the command.
    #[must_use]
    pub fn with_action(self, action: Action) -> Self {
        Self { action: Some(action), ..self }
    }
}

/// The subject of a finding.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "kind", content = "name")]
pub enum About {
    Group(String),
    Topic(String),
    Pipeline(String),
    Client(String),
    User(String),
    /// A subject of the schema registry.
    Subject(String),
    Node(i32),
    Cluster,
}

impl About {
    /// The kind and the name, for labels.
    pub fn labels(&self) -> (&'static str, String) {
        match self {
            Self::Group(name) => ("group", name.clone()),
            Self::Topic(name) => ("topic", name.clone()),
            Self::Pipeline(name) => ("pipeline", name.clone()),
            Self::Client(id) => ("client", id.clone()),
            Self::User(name) => ("user", name.clone()),
            Self::Subject(name) => ("subject", name.clone()),
            Self::Node(id) => ("node", id.to_string()),
            Self::Cluster => ("cluster", String::new()),
        }
    }
}

/// Builds `vltava` command lines for a cluster. An address is empty if the default works.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Commands {
    pub bootstrap: String,
    pub admin: String,
}

impl Commands {
    /// `vltava WHAT NAME`, quoted for a shell.
    pub fn about(&self, what: &str, name: &str) -> String {
        format!("{} {}", self.plain(what), argument(name))
    }

    /// `vltava WHAT`.
    pub fn plain(&self, what: &str) -> String {
        let mut command = format!("vltava {what}");
        let admin_commands = [
            "pipeline",
            "worker",
            "find",
            "doctor",
            "backup",
            "restore",
            "store",
            "group explain",
            "topic explain",
        ];
        let uses_admin = admin_commands.iter().any(|it| what.starts_with(it));
        let options = [
            ("bootstrap", &self.bootstrap, !uses_admin || what.starts_with("group")),
            ("admin", &self.admin, uses_admin),
        ];
        for (option, value, applies) in options {
            if applies && !value.is_empty() {
                command.extend([" --", option, " ", &word(value)]);
            }
        }
        command
    }
}

/// All findings, the most urgent first. `down` are the nodes that are down. A rule that panics gives a
/// finding about that, and the others still run.
pub fn findings(nodes: &[NodeStats], down: &[i32], commands: &Commands) -> Vec<Finding> {
    let mut all = Evaluation::default();
    for node in nodes {
        for problem in &node.problems {
            all.add("the problems of nodes", || {
                abandoned::finding(node, problem)
                    .or_else(|| space::checkpoints(node, problem))
                    .or_else(|| health(node, problem, commands))
            });
        }
        if node.problems.iter().all(|problem| problem.kind != ProblemKind::DiskFull) {
            all.add("disks", || disks::filling(node.node, &node.disk, commands));
            all.add("disks", || space::blocked(node));
        }
        all.add("the identity provider", || tokens::outage(node));
        all.add("the audit log", || audit::incomplete(node, commands));
        all.add("topics", || node.uneven.iter().map(|topic| uneven::topic(topic, commands)));
        for group in node.groups.iter().filter(|group| group.kind != GroupKind::Pipeline) {
            all.add("groups", || groups::group(group, commands));
        }
        for pipeline in &node.pipelines {
            all.add("pipelines", || pipelines::pipeline(pipeline, node, commands));
        }
    }
    for pipeline in &all.run("pipelines", |_| all_pipelines(nodes)).unwrap_or_default() {
        all.add("pipelines", || pipelines::unread_input(pipeline, nodes, commands));
        all.add("pipelines", || rejects::pipeline(pipeline, commands));
        all.add("pipelines", || jumps::pipeline(pipeline, commands));
        all.add("pipelines", || statements::pipeline(pipeline, commands));
        all.add("pipelines", || waits::waiting(pipeline, commands));
        all.add("pipelines", || waits::unattended(pipeline, nodes, commands));
        all.add("workers", || workers::pipeline(pipeline, commands));
    }
    for client in &all.run("clients", |_| all_clients(nodes)).unwrap_or_default() {
        all.add("clients", || clients::client(client, commands));
    }
    all.add("transactions", || transactions::all(nodes, commands));
    all.add("quotas", || quotas::throttled(nodes, commands));
    all.add("limits", || limits::all(nodes, commands));
    all.add("schemas", || schemas::all(nodes, commands));
    all.add("the placement of partitions", || placement::apart_inputs(nodes, commands));
    all.add("the upgrade", || not_finalized(nodes, commands, false));
    all.add("the upgrade", || upgrade::old_dialect(nodes, commands));
    all.add("nodes", || nodes::cluster(nodes, down, commands));
    all.add("backups", || backups::all(nodes, commands));
    all.add("tiered storage", || tiering::all(nodes, commands));
    if let Some(node) = nodes.first() {
        all.add("security", || exposure::all(&node.observed.exposure, commands));
    }
    all.run("backups", |found| backups::remove_effects_of_restore(found, nodes, down));
    all.run("the effects of outages", |found| effects::demote(found, nodes));
    let mut found = all.finish();
    #[cfg(test)]
    assert!(!is_incomplete(&found), "a rule has panicked");
    found.sort_unstable_by(|a, b| {
        (a.level, a.rule, &a.title, &a.about, &a.cause)
            .cmp(&(b.level, b.rule, &b.title, &b.about, &b.cause))
    });
    // Several nodes may report the same finding.
    found.dedup();
    for Finding { rule, level, .. } in &found {
        debug_assert!(rule.levels().contains(level), "the row of {rule:?} lacks {level:?}");
    }
    found
}

fn step(text: impl Into<String>, command: String) -> Step {
    Step::new(text, command)
}

/// The remedy for a damaged log. Only a single replica may be truncated: a majority of truncated replicas
/// would assign the discarded offsets again.
fn damage_step(node: &NodeStats, problem: &HealthProblem, commands: &Commands) -> Step {
    if problem.exact_kind() == ProblemKind::ReplicatedDamage {
        return step(
            "Start all nodes with their data, and keep them running: the other replicas repair it. To see \
             the progress:",
            commands.plain("cluster explain"),
        );
    }
    if problem.line.ends_with(DELETED_LINE_END) {
        return step("To see how the partition can continue:", commands.plain("cluster recover"));
    }
    step(
        "Stop the node, and check what is intact:",
        format!("vltava log repair --data-dir {}", word(&node.disk.path)),
    )
}

/// The last resort for a damaged replica. It is offered only while some partition has long had no leader.
fn recovery_step(node: &NodeStats, problem: &HealthProblem, commands: &Commands) -> Option<Step> {
    let advice = "Only if the partition remains without a leader while all nodes that still have their \
                  disks are ready, check what is intact:";
    (problem.exact_kind() == ProblemKind::ReplicatedDamage && node.alerting.lasting_leaderless > 0)
        .then(|| step(advice, commands.plain("cluster recover")))
}

/// Part of the findings after a loss of metadata and after a restore.
const OLD_ACCESS: &str = "Deleted users, old passwords and revoked permissions may have returned: check \
                          `vltava user list` and `vltava acl list`, and repeat recent changes.";

/// The cause of the finding about a problem from `/health`.
fn cause_of(problem: &HealthProblem) -> String {
    let cause = sentence(&problem.line);
    if problem.kind == ProblemKind::CleanupPaused { format!("{cause} {OLD_ACCESS}") } else { cause }
}

/// The title and the remedy of a [`ProblemKind::CleanupPaused`]. Only the operator knows the right values, so
/// the command changes nothing.
fn cleanup_paused(commands: &Commands) -> (String, Step) {
    let advice = "Check the settings of these topics, and correct those that are outdated. To see them, and \
                  the command that resumes all topics:";
    let step = step(advice, commands.plain("cluster resume-retention"));
    ("Retention and compaction are paused".to_owned(), step)
}

/// The rule under which a problem from `/health` is reported, and what the finding is about.
fn rule_and_subject(kind: ProblemKind, node: &NodeStats) -> (Rule, About) {
    let own = About::Node(node.node);
    match kind {
        ProblemKind::DiskFailed => (Rule::DiskFailing, own),
        ProblemKind::Damage | ProblemKind::ReplicatedDamage | ProblemKind::DamagedRecords => {
            (Rule::DataDamaged, own)
        }
        // Every node reports the same links and topics.
        ProblemKind::LinksWithoutTls | ProblemKind::CleanupPaused => {
            (Rule::NodeProblem, About::Cluster)
        }
        _ => (Rule::NodeProblem, own),
    }
}

/// A problem from `/health`, with a recommendation.
fn health(node: &NodeStats, problem: &HealthProblem, commands: &Commands) -> Option<Finding> {
    let is_full = node.problems.iter().any(|it| it.kind == ProblemKind::DiskFull);
    let id = node.node;
    let log = "journalctl -u vltava -n 100".to_owned();
    let kernel_log = "dmesg --level=err,warn | tail -n 20".to_owned();
    let (rule, about) = rule_and_subject(problem.kind, node);
    let (title, step) = match problem.kind {
        ProblemKind::DiskFull => return Some(disks::full(id, &node.disk, commands)),
        ProblemKind::Metadata => (
            format!("Node {id} cannot apply the cluster's metadata"),
            step("To see the nodes of the cluster:", commands.plain("cluster status")),
        ),
        ProblemKind::RejectedByPeers => (
            format!("Other nodes reject node {id}"),
            step("To see the state of the cluster:", commands.plain("cluster explain")),
        ),
        // One node cannot know that: see `nodes`.
        ProblemKind::NodesMissing => return None,
        // Writes fail because it is full.
        ProblemKind::DiskFailed if is_full && problem.line != DISK_OFFLINE_LINE => return None,
        ProblemKind::DiskFailed => (
            format!("The disk of node {id} is failing"),
            step("Check the kernel log for disk errors:", kernel_log),
        ),
        ProblemKind::Damage | ProblemKind::ReplicatedDamage => {
            (format!("Data on node {id} is damaged"), damage_step(node, problem, commands))
        }
        ProblemKind::DamagedRecords => (
            format!("Records on node {id} are damaged"),
            step(
                "Keep all nodes running with their data. A batch is repaired only if another replica has it \
                 intact, so never on a single broker. If a tiered topic has uploaded it, lower \
                 local.retention.ms to read it from the store. Without any intact copy, move its readers \
                 past it, or restore a backup. Compacted records and the cluster's metadata need a replica \
                 without any damage, and so may all records until an upgrade is finished. If no node has \
                 intact metadata, first read \"Damaged metadata\" in docs/operate/troubleshooting.md: a \
                 restarted node then needs a repair by hand. Check the kernel log for disk errors:",
                kernel_log,
            ),
        ),
        ProblemKind::NewerData => (
            format!("Node {id} has data of a newer version"),
            step("Nothing is damaged: upgrade the node. For the partitions, see its log:", log),
        ),
        ProblemKind::OutOfService => (
            format!("Partitions on node {id} are out of service"),
            step(
                "If the problem persists, restart the node: without a leader that is intact, they return \
                 only then, even if their damaged batches were repaired. For the cause, see its log:",
                log,
            ),
        ),
        ProblemKind::Coordinators => (
            format!("Coordinators on node {id} are unavailable"),
            step("If it is damage, follow the finding about that. For details, see its log:", log),
        ),
        ProblemKind::ProducersLost => (
            format!("Node {id} has lost the state of producers"),
            step("No records were lost. Check the kernel log for disk errors:", kernel_log),
        ),
        ProblemKind::NearPartitionLimit => (
            format!("Node {id} is close to its partition limit"),
            step(
                "Raise the limit, or add a node. To see how partitions are spread:",
                commands.plain("cluster status"),
            ),
        ),
        ProblemKind::LinksWithoutTls => (
            "Some nodes do not use TLS".to_owned(),
            step("Restart them with the secret. To see which:", commands.plain("cluster status")),
        ),
        ProblemKind::SecurityFiles => (
            format!("Node {id} has a problem with its security files"),
            step(
                "To see the secrets and certificate authorities of the nodes:",
                commands.plain("cluster status"),
            ),
        ),
        ProblemKind::CertificateName => (
            format!("The certificate of node {id} lacks its advertised host"),
            step(
                "Add the host to the certificate, or advertise one that it has. To see the addresses:",
                commands.plain("cluster status"),
            ),
        ),
        ProblemKind::CertificateInvalid
        | ProblemKind::CertificateExpiring
        | ProblemKind::CertificateNotReloaded => return certificates::finding(id, problem),
        ProblemKind::WorkFailing => work_failing(id, &problem.line, commands),
        ProblemKind::CleanupPaused => cleanup_paused(commands),
        ProblemKind::ReplicasAbandoned | ProblemKind::Other => {
            (format!("Node {id} has a problem"), step("For details, see its log:", log))
        }
    };
    let level = if problem.kind.is_warning() { Level::Warning } else { Level::Critical };
    let steps = [step].into_iter().chain(recovery_step(node, problem, commands)).collect();
    Some(Finding { level, rule, title, cause: cause_of(problem), steps, about })
}

fn work_failing(id: i32, line: &str, commands: &Commands) -> (String, Step) {
    if line.starts_with(PRODUCERS_LINE_START) {
        let advice = "Make the clients of that topic reuse their producers, instead of creating one \
                      for each request. Or raise memory.bytes. To see the current value:";
        let settings = commands.plain(&format!("config describe broker {id} --key memory.bytes"));
        return (format!("Node {id} has too many producers"), step(advice, settings));
    }
    if !line.starts_with(MEMORY_LINE_START) {
        let log = step("For the cause, see its log:", "journalctl -u vltava".to_owned());
        return (format!("Background work on node {id} keeps failing"), log);
    }
    let advice = "Reduce its load, or raise memory.bytes and restart it. To see the current value:";
    let settings = commands.plain(&format!("config describe broker {id} --key memory.bytes"));
    (format!("Node {id} is short of memory"), step(advice, settings))
}

#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod tests;
