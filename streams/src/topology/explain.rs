//! Describes a topology: as text for people, as JSON for programs.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::operator_kind::OperatorKind;
use crate::task::processor::{ProcessorId, ProcessorNode};

/// Incremented when the JSON changes in a way that could break its readers.
const VERSION: u32 = 1;

/// A topology's nodes: `to_string` draws them as a tree, [`Explanation::to_json`] lists them.
#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
pub struct Explanation {
    version: u32,
    topology: String,
    nodes: Vec<ExplainedNode>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Debug)]
struct ExplainedNode {
    name: String,
    #[serde(serialize_with = "by_name")]
    operator: OperatorKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// The name of the previous node.
    #[serde(skip_serializing_if = "Option::is_none")]
    input: Option<String>,
    /// The name of the node whose records it also reads, or whose table it looks up.
    #[serde(skip_serializing_if = "Option::is_none")]
    with: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_format: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_format: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pattern: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker: Option<String>,
    /// `None` if the topology was made from a text.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'static str>,
    line: u32,
    column: u32,
    #[serde(skip)]
    depth: usize,
}

impl Explanation {
    pub(crate) fn new(topology: &str, nodes: &[ProcessorNode]) -> Self {
        let mut explained = Vec::with_capacity(nodes.len());
        let roots = (0..nodes.len()).filter(|&at| nodes[at].input.is_none());
        roots.for_each(|root| visit(nodes, ProcessorId(root), 0, &mut explained));
        Self { version: VERSION, topology: topology.to_owned(), nodes: explained }
    }

    /// The graph as a Mermaid diagram: topics as cylinders, operators as boxes.
    pub fn to_mermaid(&self) -> String {
        let mut lines = vec!["flowchart LR".to_owned()];
        let quoted = |text: &str| text.replace('"', "#quot;");
        let mut topics: Vec<&str> =
            self.nodes.iter().filter_map(|it| it.topic.as_deref()).collect();
        topics.sort_unstable();
        topics.dedup();
        let topic = |name: &str| format!("t{}", topics.binary_search(&name).unwrap_or_default());
        let place = |name: &str| self.nodes.iter().position(|node| node.name == *name);
        lines.extend(topics.iter().map(|it| format!("  {}[(\"{}\")]", topic(it), quoted(it))));
        for (at, node) in self.nodes.iter().enumerate() {
            lines.push(format!("  n{at}[\"{}<br/>{}\"]", quoted(&node.name), node.operator));
            let before = node.input.as_deref().and_then(place);
            let beside = node.with.as_deref().and_then(place);
            lines.extend(before.map(|before| format!("  n{before} --> n{at}")));
            lines.extend(beside.map(|beside| format!("  n{beside} -.-> n{at}")));
            let is_source = before.is_none() && node.operator != OperatorKind::DeadLetters;
            lines.extend(node.topic.as_deref().map(|name| match () {
                () if is_source => format!("  {} --> n{at}", topic(name)),
                () => format!("  n{at} --> {}", topic(name)),
            }));
        }
        lines.join("\n") + "\n"
    }

    /// `{"version", "topology", "nodes": [{"name", "operator", "topic", "input", "with", "key_format",
    /// "value_format", "pattern", "worker", "file", "line", "column"}]}`, each node after its input.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("its keys are texts")
    }
}

fn by_name<S: Serializer>(kind: &OperatorKind, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(kind.name())
}

fn visit(
    nodes: &[ProcessorNode],
    id: ProcessorId,
    depth: usize,
    explained: &mut Vec<ExplainedNode>,
) {
    let node = &nodes[id.0];
    let (line, column) = node.site.position();
    explained.push(ExplainedNode {
        name: node.name.clone(),
        operator: node.operator,
        topic: node.topic.clone(),
        input: node.input.map(|input| nodes[input.0].name.clone()),
        with: node.with.map(|other| nodes[other.0].name.clone()),
        key_format: node.formats.map(|(key, _)| key),
        value_format: node.formats.map(|(_, value)| value),
        pattern: node.pattern.clone(),
        worker: node.worker.clone(),
        file: node.site.file(),
        line,
        column,
        depth,
    });
    let followers = (0..nodes.len()).filter(|&at| nodes[at].input == Some(id));
    followers.for_each(|at| visit(nodes, ProcessorId(at), depth + 1, explained));
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "topology {}", self.topology)?;
        for node in &self.nodes {
            let indent = "  ".repeat(node.depth + 1);
            write!(f, "{indent}{} ({}", node.name, node.operator)?;
            if let Some(target) = node.topic.as_ref().or(node.worker.as_ref()) {
                write!(f, " {target}")?;
            }
            write!(f, ")")?;
            if let Some(other) = &node.with {
                write!(f, " with {other}")?;
            }
            if let (Some(key), Some(value)) = (node.key_format, node.value_format) {
                write!(f, " -> {key}, {value}")?;
            }
            match node.file {
                Some(file) => writeln!(f, "  [{file}:{}]", node.line)?,
                None => writeln!(f, "  [line {}, column {}]", node.line, node.column)?,
            }
            if let Some(pattern) = &node.pattern {
                writeln!(f, "{indent}  {pattern}")?;
            }
        }
        Ok(())
    }
}
