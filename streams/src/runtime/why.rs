//! Asks the task of a partition what it has done with a record.

use std::time::{Duration, Instant};

use vltava_protocol::ids::TopicPartition;

use crate::runtime::pipeline::Pipeline;
use crate::runtime::store_request::StoreRequest;
use crate::task::outcome::{InputRecord, Outcome};

/// How long to wait for the task, whose closures may block.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Pipeline {
    /// What the task that reads `source` has done with a record. `None` if no such task runs on this node.
    ///
    /// A task that works exactly once reports only state and outputs that are committed. Blocks for up to a
    /// second, so do not call it on an async worker.
    pub fn why(&self, source: &TopicPartition, record: InputRecord) -> Option<Outcome> {
        let group = self.program().group_of(&source.topic);
        let input = group.iter().position(|topic| *topic == source.topic)?;
        let first = TopicPartition::new(group[0].clone(), source.partition);
        let request = StoreRequest::Why { input, record };
        self.ask_here(&first, request, Instant::now() + TIMEOUT)?.outcome
    }
}
