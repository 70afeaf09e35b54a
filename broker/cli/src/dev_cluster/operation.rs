//! The lines of the control protocol. `docs/reference/dev-cluster-control.md` describes them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use vltava::dev_node::messages::DiskState;
use vltava_protocol::ids::NodeId;

/// Changes only if a program that follows the reference could break.
pub(super) const PROTOCOL: u32 = 1;
/// Without the line's end.
pub(super) const LINE_BYTES_MAX: usize = 64 << 10;
const TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// The longest timeout, and the longest delay of a response.
pub(super) const WAIT_MS_MAX: u32 = 3_600_000;

#[derive(Debug, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Operation {
    Topic(NewTopic),
    Kill { node: Target },
    Stop { node: Target },
    Start { node: Target },
    Pause { node: Target },
    Resume { node: Target },
    Cut { node: Target, to: Option<Target> },
    // Without the braces, unknown fields would be accepted.
    Heal {},
    Disk { node: Target, state: DiskState },
    Clock { advance_ms: u64 },
    Fault(NewFault),
    Wait { fault: Option<NonZeroUsize>, node: Option<Target> },
    Close {},
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopic {
    pub(super) name: String,
    pub(super) partitions: Option<NonZeroU16>,
    pub(super) replicas: Option<NonZeroU16>,
    #[serde(default)]
    pub(super) settings: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewFault {
    pub(super) api: String,
    #[serde(rename = "do")]
    pub(super) action: Action,
    pub(super) delay_ms: Option<u32>,
    pub(super) error: Option<String>,
    pub(super) after: Option<bool>,
    pub(super) client: Option<String>,
    pub(super) node: Option<Target>,
    pub(super) count: Option<NonZeroU32>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    LoseResponse,
    DelayResponse,
    Error,
}

/// How an operation names a node.
#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "a node is an id, or an object with one of leader: [TOPIC, PARTITION], coordinator: \
                 GROUP, transaction_coordinator: TRANSACTIONAL_ID"
)]
pub(super) enum Target {
    Id(NodeId),
    Role(Role),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    Leader(String, usize),
    Coordinator(String),
    TransactionCoordinator(String),
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(topic, index) => write!(f, "the leader of {topic}-{index}"),
            Self::Coordinator(group) => write!(f, "the coordinator of group {group}"),
            Self::TransactionCoordinator(id) => {
                write!(f, "the coordinator of transactional id {id}")
            }
        }
    }
}

/// The fields of a reply besides `ok`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Reply {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) node: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) to: Option<NodeId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ahead_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fault: Option<usize>,
}

impl From<NodeId> for Reply {
    fn from(node: NodeId) -> Self {
        Self { node: Some(node), ..Self::default() }
    }
}

/// The fields of the first line besides `ok`.
#[derive(Debug, Serialize)]
pub(super) struct Ready {
    pub(super) protocol: u32,
    pub(super) bootstrap: String,
    pub(super) data_dir: String,
    pub(super) nodes: Vec<ReadyNode>,
}

#[derive(Debug, Serialize)]
pub(super) struct ReadyNode {
    pub(super) id: NodeId,
    pub(super) kafka: SocketAddr,
    pub(super) admin: SocketAddr,
    pub(super) http: SocketAddr,
    pub(super) log: String,
}

/// Returns the operation of a line, and its timeout.
pub(super) fn parse(line: &[u8]) -> Result<(Operation, Duration), String> {
    if line.len() > LINE_BYTES_MAX {
        return Err(format!("a line has at most {LINE_BYTES_MAX} bytes"));
    }
    let mut fields: Map<String, Value> = serde_json::from_slice(line)
        .map_err(|error| format!("the line is not a JSON object: {error}"))?;
    let timeout_ms = fields.remove("timeout_ms").map_or(Some(TIMEOUT_MS_DEFAULT), |it| it.as_u64());
    let timeout_ms = timeout_ms.filter(|ms| (1..=u64::from(WAIT_MS_MAX)).contains(ms));
    let timeout_ms =
        timeout_ms.ok_or_else(|| format!("timeout_ms must be from 1 to {WAIT_MS_MAX}"))?;
    // Serde would also take the number of a variant.
    if !fields.get("op").is_some_and(Value::is_string) {
        return Err("the field op must name an operation".to_owned());
    }
    let operation = serde_json::from_value(Value::Object(fields));
    let operation = operation.map_err(|error| format!("invalid operation: {error}"))?;
    Ok((operation, Duration::from_millis(timeout_ms)))
}

/// The line for a result, without its end. `ok` is the first key.
pub(super) fn encode(result: &Result<impl Serialize, String>) -> String {
    #[derive(Serialize)]
    struct Line<'a, T> {
        ok: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<&'a String>,
        #[serde(flatten)]
        fields: Option<&'a T>,
    }
    let line =
        Line { ok: result.is_ok(), error: result.as_ref().err(), fields: result.as_ref().ok() };
    serde_json::to_string(&line).expect("all keys are strings")
}
