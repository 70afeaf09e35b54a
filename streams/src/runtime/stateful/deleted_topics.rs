//! Finds out whether a task stores rows of a topic that was deleted and created again. The new topic may have
//! fewer partitions, so no reader may be left that knows the old one.
//!
//! Topic ids have no order, and an id that this node does not know may also be that of a newer topic.
//!
//! **Invariant:** a topic counts as deleted only if it is missing from metadata that was requested after its
//! rows had arrived. That metadata includes its creation.

use std::task::{Poll, Waker};

use vltava_protocol::ErrorCode;

use super::execution::Execution;
use crate::log_access::Pending;
use crate::repartition::is_weighted;
use crate::runtime::Pause;
use crate::task::generations::topic_hash;

/// Compares the topics of a task's tables with the cluster's metadata.
#[derive(Default)]
pub(super) struct DeletedTopics {
    /// The request for the newest metadata, and the topics that were unknown before it.
    asked: Option<(Pending<ErrorCode>, Vec<u32>)>,
    /// Whether the last request has failed. Only the first failure of a series is logged.
    has_failed: bool,
}

impl DeletedTopics {
    /// Whether the task may still have to remove the rows of a deleted topic.
    pub(super) fn is_unsure(&self, cx: &Execution) -> bool {
        self.asked.is_some() || !unknown_topics(cx).is_empty()
    }

    /// Tells the task about deleted topics. The task continues while it waits for metadata.
    pub(super) fn check(&mut self, cx: &mut Execution, waker: &Waker) -> Result<(), Pause> {
        if self.asked.is_none() {
            let suspects = unknown_topics(cx);
            self.asked =
                (!suspects.is_empty()).then(|| (cx.pipeline.access().catch_up(), suspects));
        }
        let Some((ticket, suspects)) = &mut self.asked else { return Ok(()) };
        let Poll::Ready(result) = ticket.poll(waker) else { return Ok(()) };
        let suspects = std::mem::take(suspects);
        self.asked = None;
        if let Err(code) = result
            && !self.has_failed
        {
            let (pipeline, source) = (cx.pipeline.name(), &cx.inputs.first().tp);
            tracing::warn!(
                pipeline, %source, ?code, "cannot get the metadata to check for deleted topics; retrying"
            );
        }
        self.has_failed = result.is_err();
        result.map_err(|_| Pause::Retry)?;
        for topic in unknown_topics(cx).into_iter().filter(|topic| suspects.contains(topic)) {
            cx.task.resources_mut().paged.on_topic_deleted(topic);
        }
        // Rows of another topic may have arrived meanwhile.
        waker.wake_by_ref();
        Ok(())
    }
}

/// The topics of stored rows that are not in this node's metadata. There are none while a topic has not been
/// created again, so that its deletion alone does not empty a result.
fn unknown_topics(cx: &Execution) -> Vec<u32> {
    let mut unknown: Vec<u32> = cx.task.resources().paged.topics.stored.iter().copied().collect();
    let program = cx.pipeline.program();
    for status in cx.inputs.statuses() {
        if unknown.is_empty() || !is_weighted(status.tp.topic.as_str()) {
            continue;
        }
        let Some(from) = program.written_from(&status.tp.topic) else { return Vec::new() };
        for name in program.read_with(&from) {
            let Some(topic) = cx.pipeline.access().topic(name) else { return Vec::new() };
            unknown.retain(|hash| *hash != topic_hash(topic.id));
        }
    }
    unknown
}
