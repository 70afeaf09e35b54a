//! Subscriptions by regular expression (`SubscribedTopicRegex`).
//!
//! The handler [compiles](crate::patterns) an expression and matches it, outside the coordinator's lock,
//! against the topics that the client may describe. The coordinator asks for that when topics or ACLs have
//! changed, and stores the result.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_metadata::MetadataImage;

use crate::group::ids::{GroupId, Text};
use crate::group::request::ModernHeartbeat;
use crate::group::{Group, GroupShard};

/// Whether an expression may match other topics now.
fn may_match_others(before: &MetadataImage, now: &MetadataImage) -> bool {
    // A topic that was created again counts as new, because a pattern may have been resolved in between.
    let had = |name: &str| before.topic(name).map(|topic| topic.id);
    let is_new = || now.topics_unlike(before).any(|topic| had(&topic.name) != Some(topic.id));
    let is_gone = || before.topics_unlike(now).any(|topic| now.topic(&topic.name).is_none());
    !Arc::ptr_eq(&before.acls, &now.acls) || is_new() || is_gone()
}

impl GroupShard {
    /// Notes whether patterns must be resolved again, before newer metadata replaces that of the shard.
    pub(crate) fn compare_matches(&mut self, newer: &MetadataImage) {
        if may_match_others(&self.metadata, newer) {
            self.matches_changed_at = newer.applied;
        }
    }

    /// The patterns that must be resolved before this heartbeat is handled.
    pub(super) fn unresolved(
        &self,
        group_id: &GroupId,
        request: &ModernHeartbeat,
    ) -> Option<Vec<Text>> {
        let own = request.pattern.as_ref().filter(|pattern| !pattern.is_empty());
        let mut patterns = BTreeSet::new();
        match self.groups.get(group_id) {
            Some(Group::Modern(group)) => {
                patterns.extend(own.filter(|own| !group.patterns.contains_key(*own)));
                if group.roster.session.checked < Some(self.matches_changed_at) {
                    patterns.extend(own);
                    let members = group.roster.members().values();
                    patterns.extend(members.filter_map(|member| member.pattern.as_ref()));
                }
            }
            _ => patterns.extend(own),
        }
        let is_there =
            |pattern: &&Text| request.resolved.iter().any(|(known, _)| known == *pattern);
        // The handler replaces its earlier results, so it gets all patterns if one is missing.
        (!patterns.iter().all(is_there)).then(|| patterns.into_iter().cloned().collect())
    }
}
