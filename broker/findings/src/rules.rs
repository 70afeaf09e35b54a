//! Findings for operators: what is wrong, what causes it, and the command that helps. They are pure
//! functions of the figures, so that the console, `vltava doctor` and tests show the same.
//!
//! A finding must be something that an operator can act on. A lag that shrinks, a single restart of a
//! client, or a failure that the cluster repairs without loss is none.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vltava_metadata::shell::{argument, word};

pub use self::rule::Rule;
use super::figures::{
    DiskFigures, NodeFigures, PipelineFigures, Relief, TransactionFigures, UnevenTopic,
};
use super::words::{bytes, count, list, name, plural, span};
use crate::action::Action;
use crate::figures::all_clients;
use crate::health::{HealthProblem, ProblemKind};

mod clients;
mod groups;
mod rule;

/// Findings that are shown, the most urgent ones.
pub const FINDINGS_MAX: usize = 20;
/// A group counts as behind from this lag on. Clients commit every five seconds.
pub const LATE_MS: i64 = 10_000;
/// A disk that is full sooner is a finding.
const DISK_SOON_MS: i64 = 2 * 86_400_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Data is lost, or something does not work.
    Now,
    /// That will happen unless somebody acts.
    Soon,
    /// It works, but could be better.
    Watch,
}

impl Level {
    /// The name in labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Now => "now",
            Self::Soon => "soon",
            Self::Watch => "watch",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub level: Level,
    #[serde(default)]
    pub rule: Rule,
    pub title: String,
    /// The cause, with figures, in one or two sentences.
    pub why: String,
    /// What to do, the best option first.
    pub steps: Vec<Step>,
    pub about: About,
}

/// A recommendation, and the command for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    pub text: String,
    pub command: String,
    /// The same, for the page's button.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<Action>,
}

impl Step {
    pub fn new(text: impl Into<String>, command: String) -> Self {
        Self { text: text.into(), command, action: None }
    }

    #[must_use]
    pub fn doing(self, action: Action) -> Self {
        Self { action: Some(action), ..self }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "kind", content = "name")]
pub enum About {
    Group(String),
    Topic(String),
    Pipeline(String),
    Client(String),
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
            Self::Node(id) => ("node", id.to_string()),
            Self::Cluster => ("cluster", String::new()),
        }
    }
}

/// The addresses for commands; empty where the defaults work.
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
        let of_admin = ["pipeline", "find", "doctor", "group explain"];
        let is_of_admin = of_admin.iter().any(|it| what.starts_with(it));
        let options = [
            ("bootstrap", &self.bootstrap, !is_of_admin || what.starts_with("group")),
            ("admin", &self.admin, is_of_admin),
        ];
        for (option, value, is_taken) in options {
            if is_taken && !value.is_empty() {
                command.extend([" --", option, " ", &word(value)]);
            }
        }
        command
    }
}

/// All findings, the most urgent first. `down` are the nodes that are down.
pub fn findings(nodes: &[NodeFigures], down: &[i32], commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in nodes {
        found.extend(node.problems.iter().map(|problem| health(node, problem, commands)));
        found.extend(disk(node.node, &node.disk, commands));
        found.extend(node.uneven.iter().map(|topic| uneven(topic, commands)));
        found.extend(node.transactions.iter().map(|it| transaction(it, commands)));
        let groups = node.groups.iter().filter(|group| group.state != "Pipeline");
        found.extend(groups.flat_map(|it| groups::group(it, commands)));
        found.extend(node.pipelines.iter().flat_map(|it| pipeline(it, commands)));
    }
    found.extend(all_clients(nodes).iter().flat_map(|it| clients::client(it, commands)));
    found.extend(leaderless(nodes, commands));
    found.extend(replication(nodes, down, commands));
    found.sort_by(|a, b| (a.level, a.rule, &a.title).cmp(&(b.level, b.rule, &b.title)));
    // Several nodes may report the same.
    found.dedup();
    found
}

fn step(text: impl Into<String>, command: String) -> Step {
    Step::new(text, command)
}

/// A problem from `/health`, with a recommendation.
fn health(node: &NodeFigures, problem: &HealthProblem, commands: &Commands) -> Finding {
    let id = node.node;
    let log = "journalctl -u vltava -n 100".to_owned();
    let rule = match problem.kind {
        ProblemKind::DiskFull => Rule::DiskFull,
        ProblemKind::DiskFailed => Rule::DiskFailing,
        ProblemKind::Damage => Rule::DataDamaged,
        ProblemKind::NodesMissing => Rule::NodesMissing,
        _ => Rule::NodeProblem,
    };
    let about = About::Node(id);
    let (title, step) = match problem.kind {
        ProblemKind::DiskFull => {
            let title = format!("The disk of node {id} is full");
            let (why, steps) = (sentence(&problem.line), less_data(&node.disk, commands));
            return Finding { level: Level::Now, rule, title, why, steps, about };
        }
        ProblemKind::Metadata => (
            format!("Node {id} cannot apply the cluster's metadata"),
            step("To see the nodes of the cluster:", commands.plain("cluster status")),
        ),
        ProblemKind::Refused => (
            format!("Other nodes reject node {id}"),
            step("To see the state of the cluster:", commands.plain("cluster explain")),
        ),
        ProblemKind::NodesMissing => (
            "Too many nodes are down".to_owned(),
            step("Restart them. To see what is affected:", commands.plain("cluster explain")),
        ),
        ProblemKind::DiskFailed => (
            format!("The disk of node {id} is failing"),
            step(
                "Look for disk errors in the kernel log:",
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
        ProblemKind::Groups => (
            format!("Coordinators on node {id} are unavailable"),
            step("For details, see its log:", log),
        ),
        ProblemKind::ProducersLost => (
            format!("Node {id} has lost the state of producers"),
            step(
                "No records were lost. Look for disk errors in the kernel log:",
                "dmesg --level=err,warn | tail -n 20".to_owned(),
            ),
        ),
        ProblemKind::Crowded => (
            format!("Node {id} is close to its partition limit"),
            step(
                "Raise the limit, or add a node. To see how partitions are spread:",
                commands.plain("cluster status"),
            ),
        ),
        ProblemKind::OpenLinks => (
            "Some nodes do not use TLS".to_owned(),
            step("Restart them with the secret. To see which:", commands.plain("cluster status")),
        ),
        ProblemKind::Other => {
            (format!("Node {id} has a problem"), step("For details, see its log:", log))
        }
    };
    let why = sentence(&problem.line);
    let level = if problem.kind.is_warning() { Level::Soon } else { Level::Now };
    Finding { level, rule, title, why, steps: vec![step], about }
}

/// Turns a log line into a sentence.
fn sentence(line: &str) -> String {
    let mut chars = line.chars();
    let first = chars.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}.", chars.as_str().trim_end_matches('.'))
}

/// How to free space on a disk, the least harmful option first.
fn less_data(disk: &DiskFigures, commands: &Commands) -> Vec<Step> {
    let keep_less = |relief: &Relief| {
        let (retention_ms, freed) = relief.shorter?;
        let topic = name(&relief.topic);
        let text = format!(
            "Keep only the last {} of {topic}, to free {}:",
            span(retention_ms),
            bytes(freed)
        );
        let alter = format!("topic alter --config retention.ms={retention_ms}");
        let action = Action::SetRetention { topic: relief.topic.clone(), retention_ms };
        Some(step(text, commands.about(&alter, &relief.topic)).doing(action))
    };
    let mut steps: Vec<_> = disk.reliefs.iter().filter_map(keep_less).take(2).collect();
    match disk.reliefs.first() {
        Some(Relief { topic, bytes: size, .. }) => steps.push(step(
            format!("If {} is no longer needed, delete it to free {}:", name(topic), bytes(*size)),
            commands.about("topic delete", topic),
        )),
        None => steps.push(step(
            "To see what uses the space:",
            format!("du -xh {} | sort -h", word(&disk.path)),
        )),
    }
    steps
}

fn disk(node: i32, disk: &DiskFigures, commands: &Commands) -> Option<Finding> {
    let full_in_ms = disk.full_in_ms.filter(|ms| *ms < DISK_SOON_MS)?;
    Some(Finding {
        level: Level::Soon,
        rule: Rule::DiskFilling,
        title: format!("The disk of node {node} will be full in {}", span(full_in_ms)),
        why: format!(
            "{} of {} are free. At the current growth of topics, that is used up before retention deletes \
             enough.",
            bytes(disk.free_bytes),
            bytes(disk.total_bytes)
        ),
        steps: less_data(disk, commands),
        about: About::Node(node),
    })
}

/// Partitions without a leader, as reported by the node that knows the most leaders.
fn leaderless(nodes: &[NodeFigures], commands: &Commands) -> Option<Finding> {
    let partitions = nodes.iter().map(|node| node.leaderless).min().filter(|it| *it > 0)?;
    let (title, them, their) = match partitions {
        1 => ("1 partition has no leader".to_owned(), "it", "its"),
        more => (format!("{} partitions have no leader", count(more as i64)), "them", "their"),
    };
    Some(Finding {
        level: Level::Now,
        rule: Rule::PartitionsLeaderless,
        title,
        why: format!("Clients cannot use {them} until a majority of {their} replicas is up."),
        steps: vec![
            step("To see which nodes are down:", commands.plain("cluster explain")),
            step("If their disks are lost for good:", commands.plain("cluster recover")),
        ],
        about: About::Cluster,
    })
}

/// Nodes that are down, and replicas that are not in sync.
fn replication(nodes: &[NodeFigures], down: &[i32], commands: &Commands) -> Vec<Finding> {
    let mut behind: BTreeMap<i32, i64> = down.iter().map(|node| (*node, 0)).collect();
    for (node, replicas) in nodes.iter().flat_map(|node| &node.behind) {
        *behind.entry(*node).or_default() += *replicas as i64;
    }
    let finding = |(node, replicas): (i32, i64)| {
        let partitions = match replicas {
            0 => "No partition with a leader is under-replicated".to_owned(),
            1 => "1 partition is under-replicated".to_owned(),
            more => format!("{} partitions are under-replicated", count(more)),
        };
        let is_down = down.contains(&node);
        let (level, title, why, todo) = if is_down {
            let title = format!("Node {node} is down");
            (Level::Soon, title, format!("{partitions}."), "Restart it. To see what is affected:")
        } else {
            let title = format!("Node {node} is catching up");
            let why = format!("{partitions}. The other nodes are sending the missing records.");
            (Level::Watch, title, why, "To see how long it takes:")
        };
        let steps = vec![step(todo, commands.plain("cluster explain"))];
        let rule = if is_down { Rule::NodeDown } else { Rule::NodeCatchingUp };
        Finding { level, rule, title, why, steps, about: About::Node(node) }
    };
    behind.into_iter().map(finding).collect()
}

fn pipeline(pipeline: &PipelineFigures, commands: &Commands) -> Vec<Finding> {
    let shown = name(&pipeline.name);
    let about = About::Pipeline(pipeline.name.clone());
    let mut found = Vec::new();
    if let Some(stopped) = &pipeline.stopped {
        found.push(Finding {
            level: Level::Now,
            rule: Rule::PipelineStopped,
            title: format!("{shown} has stopped"),
            why: sentence(&name(stopped)),
            steps: vec![
                step(
                    "Fix the cause, and resume the pipeline where it stopped:",
                    commands.about("pipeline resume", &pipeline.name),
                )
                .doing(Action::ResumePipeline { pipeline: pipeline.name.clone() }),
            ],
            about: about.clone(),
        });
    } else if pipeline.state == "stuck" {
        found.push(Finding {
            level: Level::Soon,
            rule: Rule::PipelineHangs,
            title: format!("{shown} hangs"),
            why: "It has been processing the same records for more than 10 s: its code blocks or loops."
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
            level: Level::Now,
            rule: Rule::PipelineOffsetsBlocked,
            title: format!("{shown} cannot commit its offsets"),
            why: "Consumers are members of the group with its name. After a restart, it would continue at \
                  their offsets."
                .to_owned(),
            steps: vec![step(
                "Give these consumers another group.id:",
                commands.about("group describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    if !pipeline.scattered.is_empty() {
        found.push(Finding {
            level: Level::Soon,
            rule: Rule::PipelineScattered,
            title: format!("{shown} reads topics that are not co-partitioned"),
            why: format!(
                "Records with equal keys reach {} from different partitions, so its results are incomplete. \
                 The producers use different partitioners, as Java and librdkafka do by default.",
                list(&pipeline.scattered)
            ),
            steps: vec![step(
                "Set partitioner=murmur2_random in clients based on librdkafka (Python, Go, .NET, kcat), or \
                 add `repartition` to the stream. To see where:",
                commands.about("pipeline describe", &pipeline.name),
            )],
            about: about.clone(),
        });
    }
    let a_minute = (pipeline.rejects_per_s * 60.0).round() as i64;
    // A record at which it has stopped is counted, too, but was not set aside.
    if a_minute > 0 && pipeline.stopped.is_none() {
        found.push(rejects(pipeline, a_minute, about, commands));
    }
    found
}

/// Records that were deleted before a pipeline read them, or lost after it did.
fn missing(pipeline: &PipelineFigures, commands: &Commands) -> impl Iterator<Item = Finding> {
    let shown = name(&pipeline.name);
    let records = |count: u64| plural(i64::try_from(count).unwrap_or(i64::MAX), "record");
    let (unread, lost) = (pipeline.deleted_unread, pipeline.lost_after_reading);
    let unread = (unread > 0).then(|| {
        (
            format!("{shown} has missed {}", records(unread)),
            "They were deleted before it read them, so its outputs lack them.",
        )
    });
    let lost = (lost > 0).then(|| {
        (
            format!("{shown} has read {} that later got lost", records(lost)),
            "A source topic lost its newest records in a power failure or a recovery. The outputs that were \
             made from them remain.",
        )
    });
    let about = About::Pipeline(pipeline.name.clone());
    let command = commands.about("pipeline describe", &pipeline.name);
    unread.into_iter().chain(lost).map(move |(title, why)| Finding {
        level: Level::Watch,
        rule: Rule::RecordsMissed,
        title,
        why: why.to_owned(),
        steps: vec![step("To see which partitions are affected:", command.clone())],
        about: about.clone(),
    })
}

fn rejects(
    pipeline: &PipelineFigures,
    a_minute: i64,
    about: About,
    commands: &Commands,
) -> Finding {
    let share = 100.0 * pipeline.rejects_per_s / pipeline.records_per_s.max(pipeline.rejects_per_s);
    let total: u64 = pipeline.reasons.iter().map(|(_, times)| times).sum();
    let reason = |(reason, times): &(String, u64)| {
        format!("“{}” ({} %)", name(reason), (100 * times + total / 2) / total)
    };
    let reasons: Vec<_> = pipeline.reasons.iter().take(2).map(reason).collect();
    let because =
        if reasons.is_empty() { String::new() } else { format!(": {}", reasons.join(", ")) };
    let steps = match &pipeline.dead_letter_topic {
        Some(topic) => vec![step(
            "Fix their producer. To see them, with the reasons:",
            commands.about("consume --from-beginning --format '%h %v'", topic),
        )],
        None => vec![step(
            "They are not kept. To see where they are rejected:",
            commands.about("pipeline describe", &pipeline.name),
        )],
    };
    Finding {
        level: Level::Watch,
        rule: Rule::PipelineRejects,
        title: format!(
            "{} rejects {} per minute",
            name(&pipeline.name),
            plural(a_minute, "record")
        ),
        why: format!("That is {share:.1} % of its input{because}."),
        steps,
        about,
    }
}

/// A transaction that holds readers up.
fn transaction(transaction: &TransactionFigures, commands: &Commands) -> Finding {
    let id = &transaction.transactional_id;
    let (shown, open) = (name(id), span(transaction.open_ms));
    let waiting = if transaction.topics.is_empty() {
        "Consumers that ask for its offsets wait for it".to_owned()
    } else {
        let topics = list(&transaction.topics);
        format!("Consumers of {topics} that read only committed records wait for it")
    };
    let describe = commands.about("txn describe", id);
    let (level, rule, title, why, steps) = if transaction.is_ending {
        (
            Level::Now,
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
            Level::Watch,
            Rule::TransactionOpen,
            format!("{shown} has kept a transaction open for {open}"),
            format!(
                "{waiting}. If producer {} does not end it, it is aborted in {}.",
                transaction.producer_id,
                span(transaction.left_ms)
            ),
            vec![
                step("To see its partitions:", describe),
                step("If the producer is gone, abort it now:", commands.about("txn abort", id)),
            ],
        )
    };
    let about = transaction.topics.first().cloned().map_or(About::Cluster, About::Topic);
    Finding { level, rule, title, why, steps, about }
}

fn uneven(uneven: &UnevenTopic, commands: &Commands) -> Finding {
    let UnevenTopic { topic, partition, share, partitions, key } = uneven;
    let shown = name(topic);
    let key = key.as_ref().map(|(key, share)| {
        format!(" {:.0} % of its newest records have the key {}.", 100.0 * share, name(key))
    });
    Finding {
        level: Level::Watch,
        rule: Rule::PartitionsUneven,
        title: format!("The partitions of {shown} are uneven"),
        why: format!(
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
mod tests;
