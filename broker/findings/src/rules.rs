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

pub use self::groups::is_group_undecided;
pub use self::nodes::unresponsive_node;
pub use self::rule::Rule;
use crate::action::Action;
use crate::health::{HealthProblem, ProblemKind};
use crate::overview::all_pipelines;
use crate::stats::{
    GroupKind, NodeStats, PipelineState, PipelineStats, TransactionStats, UnevenTopic, all_clients,
};
use crate::text::{duration, list, name, plural, printable, sentence};

mod audit;
mod certificates;
mod clients;
mod disks;
mod groups;
mod jumps;
mod limits;
mod nodes;
mod placement;
mod queues;
mod quotas;
mod rejects;
mod rule;
mod schemas;
mod space;
mod tokens;
mod waits;
mod workers;

/// Findings that are shown, the most urgent ones.
pub const FINDINGS_MAX: usize = 20;
/// A group counts as behind from this lag on. Clients commit every five seconds.
pub const LATE_MS: i64 = 10_000;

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
        let admin_commands =
            ["pipeline", "worker", "find", "doctor", "group explain", "topic explain"];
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

/// All findings, the most urgent first. `down` are the nodes that are down.
pub fn findings(nodes: &[NodeStats], down: &[i32], commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in nodes {
        found.extend(node.problems.iter().filter_map(|problem| health(node, problem, commands)));
        found.extend(disks::filling(node.node, &node.disk, commands));
        found.extend(space::blocked(node));
        found.extend(tokens::outage(node));
        found.extend(audit::incomplete(node, commands));
        found.extend(node.uneven.iter().map(|topic| uneven(topic, commands)));
        found.extend(node.transactions.iter().map(|it| transaction(it, commands)));
        let groups = node.groups.iter().filter(|group| group.kind != GroupKind::Pipeline);
        found.extend(groups.flat_map(|it| groups::group(it, commands)));
        found.extend(node.pipelines.iter().flat_map(|it| pipeline(it, commands)));
    }
    for pipeline in &all_pipelines(nodes) {
        found.extend(rejects::pipeline(pipeline, commands));
        found.extend(jumps::pipeline(pipeline, commands));
        found.extend(waits::waiting(pipeline, commands));
        found.extend(waits::unattended(pipeline, nodes, commands));
        found.extend(workers::pipeline(pipeline, commands));
    }
    found.extend(all_clients(nodes).iter().flat_map(|it| clients::client(it, commands)));
    found.extend(quotas::throttled(nodes, commands));
    found.extend(limits::all(nodes, commands));
    found.extend(schemas::all(nodes, commands));
    found.extend(placement::apart_inputs(nodes, commands));
    found.extend(nodes::cluster(nodes, down, commands));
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

/// A problem from `/health`, with a recommendation.
fn health(node: &NodeStats, problem: &HealthProblem, commands: &Commands) -> Option<Finding> {
    let is_full = node.problems.iter().any(|it| it.kind == ProblemKind::DiskFull);
    let id = node.node;
    let log = "journalctl -u vltava -n 100".to_owned();
    let rule = match problem.kind {
        ProblemKind::DiskFull => Rule::DiskFull,
        ProblemKind::DiskFailed => Rule::DiskFailing,
        ProblemKind::Damage => Rule::DataDamaged,
        _ => Rule::NodeProblem,
    };
    let about = About::Node(id);
    let (title, step) = match problem.kind {
        ProblemKind::DiskFull => {
            let title = format!("The disk of node {id} is full");
            let (cause, steps) =
                (disks::full_cause(&node.disk), disks::steps(&node.disk, commands));
            return Some(Finding { level: Level::Critical, rule, title, cause, steps, about });
        }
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
        ProblemKind::DiskFailed if is_full => return None,
        ProblemKind::DiskFailed => (
            format!("The disk of node {id} is failing"),
            step(
                "Check the kernel log for disk errors:",
                "dmesg --level=err,warn | tail -n 20".to_owned(),
            ),
        ),
        ProblemKind::Damage => (
            format!("Data on node {id} is damaged"),
            step(
                "Stop the node, and check what is intact:",
                format!("vltava log repair --data-dir {}", word(&node.disk.path)),
            ),
        ),
        ProblemKind::OutOfService => (
            format!("Partitions on node {id} are out of service"),
            step("Restart the node to recover them. For the cause, see its log:", log),
        ),
        ProblemKind::Coordinators => (
            format!("Coordinators on node {id} are unavailable"),
            step("For details, see its log:", log),
        ),
        ProblemKind::ProducersLost => (
            format!("Node {id} has lost the state of producers"),
            step(
                "No records were lost. Check the kernel log for disk errors:",
                "dmesg --level=err,warn | tail -n 20".to_owned(),
            ),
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
            format!("Node {id} does not use its security files as they are"),
            step(
                "To see the secrets and authorities of the nodes:",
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
        ProblemKind::Other => {
            (format!("Node {id} has a problem"), step("For details, see its log:", log))
        }
    };
    let cause = sentence(&problem.line);
    let level = if problem.kind.is_warning() { Level::Warning } else { Level::Critical };
    Some(Finding { level, rule, title, cause, steps: vec![step], about })
}

fn out_of_order(pipeline: &PipelineStats, commands: &Commands) -> Option<Finding> {
    let (shown, records) = (name(&pipeline.name), plural(pipeline.out_of_order, "record"));
    (pipeline.out_of_order > 0).then(|| Finding {
        level: Level::Info,
        rule: Rule::PipelineOutOfOrder,
        title: format!("{shown} has processed at least {records} out of order"),
        cause: "They arrived after newer records of the same key, so a pattern may have missed matches."
            .to_owned(),
        steps: vec![step(
            "Add `timed` to the stream, with a disorder that covers the delay. To see where:",
            commands.about("pipeline describe", &pipeline.name),
        )],
        about: About::Pipeline(pipeline.name.clone()),
    })
}

/// What to do about a pipeline that has stopped.
pub fn restart_step(pipeline: &PipelineStats, commands: &Commands) -> Step {
    if pipeline.cannot_start {
        let text =
            "It continues by itself once the cause is fixed. To see its statement and its owner:";
        return step(text, commands.about("pipeline describe", &pipeline.name));
    }
    if pipeline.needs_decision {
        let text = "Resuming does not help. The command in the reason discards state, so first see which \
                    tasks have stopped:";
        return step(text, commands.about("pipeline describe", &pipeline.name));
    }
    let text = "Fix the cause, and resume the pipeline where it stopped:";
    step(text, commands.about("pipeline resume", &pipeline.name))
        .with_action(Action::ResumePipeline { pipeline: pipeline.name.clone() })
}

fn pipeline(pipeline: &PipelineStats, commands: &Commands) -> Vec<Finding> {
    let shown = name(&pipeline.name);
    let about = About::Pipeline(pipeline.name.clone());
    let mut found = Vec::new();
    if let Some(stopped) = &pipeline.stopped {
        found.push(Finding {
            level: Level::Critical,
            rule: Rule::PipelineStopped,
            title: format!("{shown} has stopped"),
            cause: sentence(&printable(stopped)),
            steps: rejects::steps_after_stop(pipeline, commands),
            about: about.clone(),
        });
    } else if pipeline.state == PipelineState::Stuck {
        found.push(Finding {
            level: Level::Warning,
            rule: Rule::PipelineHangs,
            title: format!("{shown} hangs"),
            cause: "It has been processing the same records for more than 10 s: its code blocks or loops."
                .to_owned(),
            steps: vec![step(
                "To see which partition is affected:",
                commands.about("pipeline describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found.extend(missing(pipeline, commands));
    if pipeline.group_taken {
        found.push(Finding {
            level: Level::Critical,
            rule: Rule::PipelineOffsetsBlocked,
            title: format!("{shown} cannot commit its offsets"),
            cause: "Consumers are members of the group with its name. After a restart, it would continue at \
                  their offsets."
                .to_owned(),
            steps: vec![step(
                "Give these consumers another group.id:",
                commands.about("group describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found.extend(out_of_order(pipeline, commands));
    if !pipeline.scattered.is_empty() {
        found.push(Finding {
            level: Level::Warning,
            rule: Rule::PipelineNotCopartitioned,
            title: format!("{shown} reads topics that are not co-partitioned"),
            cause: format!(
                "Records with equal keys reach {} from different partitions, so its results are incomplete. \
                 The producers use different partitioners, as Java and librdkafka do by default, or \
                 partitions were added after keys were written.",
                list(&pipeline.scattered)
            ),
            steps: vec![step(
                "Set partitioner=murmur2_random in clients based on librdkafka (Python, Go, .NET, kcat), or \
                 add `repartition` to the stream (in SQL, the option repartition = true). Load a table into \
                 a new topic. To see where:",
                commands.about("pipeline describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    found
}

/// Records that were deleted before a pipeline read them, or lost after it did.
fn missing(pipeline: &PipelineStats, commands: &Commands) -> impl Iterator<Item = Finding> {
    let shown = name(&pipeline.name);
    let records = |count: u64| plural(i64::try_from(count).unwrap_or(i64::MAX), "record");
    let (unread, lost) = (pipeline.deleted_unread, pipeline.lost_after_reading);
    let unread = (unread > 0).then(|| {
        (
            format!("{shown} has missed {}", records(unread)),
            "This input was deleted before the pipeline read it, so its outputs are incomplete.",
        )
    });
    let lost = (lost > 0).then(|| {
        (
            format!("{shown} has read {} that the log lost later", records(lost)),
            "A source topic lost its newest records in a power failure or a recovery. The outputs that were \
             made from them remain.",
        )
    });
    let recreated = (pipeline.recreated > 0).then(|| {
        (
            format!("{shown} reads a topic that was deleted and created again"),
            "What it had not read of the old topic is lost. What it had read stays in its state until a \
             reset, also the rows of a table that the new topic does not have.",
        )
    });
    let about = About::Pipeline(pipeline.name.clone());
    let command = commands.about("pipeline describe", &pipeline.name);
    let all = [(Level::Info, unread), (Level::Info, lost), (Level::Warning, recreated)];
    let all = all.into_iter().filter_map(|(level, found)| Some((level, found?)));
    all.map(move |(level, (title, cause))| Finding {
        level,
        rule: Rule::RecordsMissed,
        title,
        cause: cause.to_owned(),
        steps: vec![step("To see which partitions are affected:", command.clone())],
        about: about.clone(),
    })
}

/// A transaction that blocks readers.
fn transaction(transaction: &TransactionStats, commands: &Commands) -> Finding {
    let id = &transaction.transactional_id;
    let (shown, open) = (name(id), duration(transaction.open_ms));
    let waiting = if transaction.topics.is_empty() {
        "Consumers that fetch its offsets wait for it".to_owned()
    } else {
        let topics = list(&transaction.topics);
        format!("Consumers of {topics} that read only committed records wait for it")
    };
    let describe = commands.about("txn describe", id);
    let (level, rule, title, cause, steps) = if transaction.is_ending {
        (
            Level::Critical,
            Rule::TransactionStuck,
            format!("The transaction of {shown} cannot end"),
            format!("{waiting}. It was decided, but some of its partitions have no leader."),
            vec![
                step("To see its partitions:", describe),
                step("To see which nodes are down:", commands.plain("cluster explain")),
            ],
        )
    } else {
        (
            Level::Info,
            Rule::TransactionOpen,
            format!("{shown} has kept a transaction open for {open}"),
            format!(
                "{waiting}. If producer {} does not end it, it is aborted in {}.",
                transaction.producer_id,
                duration(transaction.left_ms)
            ),
            vec![step("Check whether the producer hangs. To see its partitions:", describe)],
        )
    };
    let about = transaction.topics.first().cloned().map_or(About::Cluster, About::Topic);
    Finding { level, rule, title, cause, steps, about }
}

fn uneven(uneven: &UnevenTopic, commands: &Commands) -> Finding {
    let UnevenTopic { topic, partition, share, partitions, key } = uneven;
    let shown = name(topic);
    let key = key.as_ref().map(|(key, share)| {
        format!(" {:.0} % of its newest records have the key {}.", 100.0 * share, name(key))
    });
    Finding {
        level: Level::Info,
        rule: Rule::PartitionsUneven,
        title: format!("The partitions of {shown} are uneven"),
        cause: format!(
            "Partition {partition} of {partitions} has {:.0} % of the records. More consumers do not help, \
             because a single one reads all of them.{}",
            100.0 * share,
            key.unwrap_or_default()
        ),
        steps: vec![step(
            "Use more distinct keys in the producer. To find the most frequent one:",
            commands.about(
                &format!("consume --partition {partition} --format %k --max-messages 100"),
                topic,
            ),
        )],
        about: About::Topic(topic.clone()),
    }
}

#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod tests;
