//! Deletes a group without members, and its offsets.

use std::collections::BTreeMap;

use serde::Deserialize;
use vltava_access::group_changes::GroupChange;
use vltava_findings::text::plural;
use vltava_metadata::security::Operation;
use vltava_monitor::collect::queries::SetAsideList;

use super::target;
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;

#[derive(Deserialize)]
pub(super) struct DeleteGroup {
    group: String,
}

impl Change for DeleteGroup {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let report =
            target::report(cx, Operation::Delete, &self.group, SetAsideList::Short).await?;
        if !report.members.is_empty() {
            return Err(target::in_use());
        }
        let mut topics: BTreeMap<&str, usize> = BTreeMap::new();
        let committed = report.offsets.iter().map(|it| it.topic.as_str());
        for topic in committed.chain(report.shared.iter().map(|it| it.topic.as_str())) {
            *topics.entry(topic).or_default() += 1;
        }
        let mut effects = vec![Effect::removed(format!("Group {}", self.group), &report.state)];
        effects.extend(topics.into_iter().map(|(topic, partitions)| {
            Effect::removed(format!("Offsets in {topic}"), plural(partitions, "partition"))
        }));
        let reset = if target::is_queue(&report) { "share.auto" } else { "auto" };
        let mut warnings = vec![format!(
            "Consumers that use this name again start at the position set by {reset}.offset.reset, \
             so they may skip records or read them again."
        )];
        let set_aside: u64 = report.shared.iter().map(|partition| partition.set_aside).sum();
        if set_aside > 0 {
            warnings.push(format!(
                "{} can no longer be redriven.",
                plural(set_aside, "set-aside record")
            ));
        }
        Ok(Preview {
            effects,
            warnings,
            command: target::command(cx, "delete", &[], &self.group),
            confirm_name: Some(self.group.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        target::apply(cx, &self.group, GroupChange::Delete).await
    }
}
