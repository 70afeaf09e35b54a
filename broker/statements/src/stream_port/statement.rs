//! How the logs differ for the pipeline of a SQL statement.
//!
//! It creates its outputs with its owner's permissions, and never an input. What it leaves in the cluster,
//! internal topics and offsets, is [fenced](Fence). These topics count toward its owner's limits.

use std::sync::Arc;

use vltava_access::statements::EXTERNAL;
use vltava_access::{Access, Node};
use vltava_metadata::config::topic::{ROWS, ROWS_TABLE};
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::security::Caller;
use vltava_metadata::statements::{Fence, Statement, Uses, namespace_of};
use vltava_metadata::views::ViewResult;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicName;

use super::{CHANGELOG_CONFIG, access, create, new_topic};
use crate::results::{declaration_of, declared};

/// 16 MiB. Only complete segments are compacted, and a query reads every record that is not.
const TABLE_SEGMENT_BYTES: &str = "16777216";
const REBUILT_ROWS: &[(&str, &str)] = &[("cleanup.policy", "delete")];
/// A database needs only the newest row of a key. Deletions wait a year for one that is down, or restored.
const DATABASE_ROWS: &[(&str, &str)] =
    &[("cleanup.policy", "compact"), ("delete.retention.ms", "31536000000")];

/// The statement that a pipeline runs.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) fence: Fence,
    pub(super) statement: Arc<Statement>,
}

impl Running {
    /// The name under which its owner's requests count in the pools.
    pub(super) fn user(&self) -> String {
        self.caller().map_or_default(|owner| owner.principal.name().to_owned())
    }

    /// Its owner, who may no longer exist.
    pub(super) fn caller(&self) -> Option<Caller> {
        Caller::from_setting(self.statement.owner.trim_end_matches(EXTERNAL))
    }

    /// The access of its owner, if that may still run it.
    pub(super) fn owner(&self, node: Arc<Node>) -> Result<Access, ErrorCode> {
        let owner = access(node).authorize_statement(&self.fence.name, &self.statement);
        owner.map_err(|_| ErrorCode::TopicAuthorizationFailed)
    }

    /// Creates a topic that the tasks miss.
    pub(super) async fn create_topic(
        self: Arc<Self>,
        node: Arc<Node>,
        name: TopicName,
        partitions: Option<i32>,
    ) -> Result<(), ErrorCode> {
        let Statement { uses, namespace, .. } = &*self.statement;
        if namespace_of(&name) == Some(namespace) {
            let image = node.metadata.image();
            let (partitions, policy, follows) = match uses.table.as_ref() {
                // The rows of a rebuild are compared with its table partition by partition, as of an offset.
                Some(table) if self.statement.rebuilt_rows().is_some() => {
                    let table = image.topic(table).ok_or(ErrorCode::UnknownTopicOrPartition)?;
                    (table.partitions.len() as i32, REBUILT_ROWS, Some(table.name.clone()))
                }
                _ => (partitions.unwrap_or(widest(uses)), DATABASE_ROWS, None),
            };
            let topic = new_topic(&name, partitions, &[&CHANGELOG_CONFIG[..], policy].concat());
            return create(node, topic, follows, Some(self)).await;
        }
        // The topics of a materialized view are created and deleted with it.
        if !uses.writes_to(&name) || uses.is_view {
            return Err(ErrorCode::UnknownTopicOrPartition);
        }
        let owner = self.owner(node.clone())?;
        let mut topic = output_topic(uses, &name);
        if uses.table.as_ref() == Some(&topic.name) {
            // Binding needs the schema registry, which may be between two leaders.
            let result = declaration_of(&node, &self.statement).await;
            topic = declared(topic, uses, result.or(Err(ErrorCode::LeaderNotAvailable))?.as_ref());
        }
        topic.partitions = partitions.unwrap_or(topic.partitions);
        match owner.create_topics(vec![topic], false).await.remove(0) {
            Ok(_) | Err(ControlError::Exists(_)) => Ok(()),
            Err(error) => Err(error.code()),
        }
    }
}

/// An output of a statement, as it is created if it does not exist. It is compacted if it is a table.
pub(crate) fn output_topic(uses: &Uses, name: &str) -> NewTopic {
    let configs: &[_] = if uses.table.as_deref() == Some(name) {
        &[("cleanup.policy", "compact"), (ROWS, ROWS_TABLE), ("segment.bytes", TABLE_SEGMENT_BYTES)]
    } else if uses.has_old_timestamps {
        &[("retention.ms", "-1")]
    } else {
        &[]
    };
    let mut topic = new_topic(&TopicName::new(name), widest(uses), configs);
    let view = uses.result.as_ref().filter(|_| uses.table.as_deref() == Some(name));
    for (key, value) in view.into_iter().flat_map(ViewResult::settings) {
        topic.configs.retain(|(other, _)| other != key);
        topic.configs.push((key.to_owned(), Some(value)));
    }
    topic
}

/// The partitions of a new output: the width of a materialized view, or else those of the largest input.
fn widest(uses: &Uses) -> i32 {
    let width = uses.width.filter(|_| uses.is_view);
    width.or(uses.reads.values().copied().max()).unwrap_or(1)
}
