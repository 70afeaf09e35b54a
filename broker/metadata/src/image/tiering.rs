//! The topics that may have objects in the store. A deleted one is *purging* until its objects are gone.

use std::sync::Arc;

use vltava_protocol::ids::TopicId;

use super::{MetadataImage, TopicImage};
use crate::config::layers::Overrides;
use crate::config::topic::TIERED;

impl MetadataImage {
    /// Whether the store may have remote segments of this cluster. It visits all topics.
    pub fn uses_tiering(&self) -> bool {
        !self.purging.is_empty() || self.topics().any(|topic| topic.was_tiered)
    }

    pub(super) fn set_was_tiered(&mut self, id: TopicId) {
        let Some(topic) = self.topic_by_id(id) else {
            Arc::make_mut(&mut self.purging).insert(id);
            return;
        };
        if !topic.was_tiered {
            let topic = TopicImage { was_tiered: true, ..TopicImage::clone(topic) };
            self.topics.insert(topic.name.clone(), Arc::new(topic));
        }
    }

    pub(super) fn forget_purged(&mut self, ids: &[TopicId]) {
        for id in ids {
            Arc::make_mut(&mut self.purging).remove(id);
        }
    }
}

/// Whether the settings of a topic enable tiering. The key inherits nothing from a node.
pub(crate) fn is_tiered(config: &Overrides) -> bool {
    config.get(TIERED).is_some_and(|value| value == "true")
}
