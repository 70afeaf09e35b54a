//! Delivers records again that a share group has set aside.

use std::collections::BTreeSet;

use serde::Deserialize;
use vltava_access::group_changes::{GroupChange, TopicOffsets};
use vltava_client::group::scope::Scope;
use vltava_findings::group_report::SharedReport;
use vltava_findings::text::plural;
use vltava_metadata::security::Operation;
use vltava_monitor::collect::queries::SetAsideList;
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::target;
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;

#[derive(Deserialize)]
pub(super) struct Redrive {
    group: String,
    /// Empty for all.
    #[serde(default)]
    topic: String,
    /// Such as `0,2`; empty for all.
    #[serde(default)]
    partitions: String,
    /// Only this record, of a single partition.
    offset: Option<i64>,
}

/// The set-aside records that a [`Redrive`] names.
struct Selected {
    /// Only topics that have some.
    scopes: Vec<Scope>,
    offsets: TopicOffsets,
    records: u64,
}

impl Change for Redrive {
    /// The number of records is not among the effects: a busy queue sets more aside all the time.
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let Selected { scopes, records, .. } = self.select(cx).await?;
        let effect = |scope: &Scope| {
            let mut subject = scope.topic.clone();
            if let Some(partitions) = &scope.partitions {
                let names: Vec<_> = partitions.iter().map(|it| format!("{subject}-{it}")).collect();
                subject = names.join(", ");
            }
            let subject = match self.offset {
                Some(offset) => format!("Offset {offset} of {subject}"),
                None => format!("Records of {subject}"),
            };
            Effect::changed(subject, "set aside", "delivered again")
        };
        let mut options: Vec<_> = scopes.iter().map(target::topic_option).collect();
        options.extend(self.offset.map(|offset| format!("--offset {offset}")));
        Ok(Preview {
            effects: scopes.iter().map(effect).collect(),
            warnings: vec![format!(
                "{} will be delivered again. Copies in a dead letter topic stay there.",
                plural(records, "record")
            )],
            command: target::command(cx, "redrive", &options, &self.group),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let Selected { offsets, .. } = self.select(cx).await?;
        target::apply(cx, &self.group, GroupChange::Redrive(offsets)).await
    }
}

impl Redrive {
    /// Fails if there are no such records, because a change without offsets would redrive all.
    async fn select(&self, cx: &RequestContext) -> Result<Selected, ApiError> {
        let list = if self.offset.is_some() { SetAsideList::Long } else { SetAsideList::Short };
        let report = target::report(cx, Operation::Read, &self.group, list).await?;
        let scope = target::scope(&self.topic, &self.partitions)?;
        let listed = scope.as_ref().and_then(|scope| scope.partitions.as_ref());
        if self.offset.is_some() && listed.is_none_or(|partitions| partitions.len() != 1) {
            return Err(ApiError::field("partitions", "An offset needs a single partition."));
        }
        let scopes = scope.map_or_else(|| topics_with_set_aside(&report.shared), |it| vec![it]);
        let mut offsets = TopicOffsets::new();
        let mut records = 0;
        for scope in &scopes {
            let partitions = target::partitions(cx, scope)?;
            let is_named = |it: &&SharedReport| {
                it.topic == scope.topic
                    && partitions.binary_search(&PartitionIndex(it.partition)).is_ok()
            };
            for shared in report.shared.iter().filter(is_named) {
                let count = self.offset.map_or(shared.set_aside, |offset| {
                    shared.newest_set_aside.iter().filter(|it| it.offset == offset).count() as u64
                });
                if count > 0 {
                    let offset = self.offset.map_or(Offset::NONE, Offset);
                    let place = (PartitionIndex(shared.partition), offset);
                    offsets.entry(scope.topic.clone()).or_default().push(place);
                    records += count;
                }
            }
        }
        if records == 0 {
            return Err(ApiError::Conflict("No such record is set aside.".to_owned()));
        }
        Ok(Selected { scopes, offsets, records })
    }
}

fn topics_with_set_aside(partitions: &[SharedReport]) -> Vec<Scope> {
    let topics = partitions.iter().filter(|it| it.set_aside > 0).map(|it| &it.topic);
    let topics: BTreeSet<_> = topics.collect();
    topics.into_iter().map(|topic| Scope { topic: topic.clone(), partitions: None }).collect()
}
