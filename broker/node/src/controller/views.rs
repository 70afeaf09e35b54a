//! Changes of views, and of the topics that SQL owns.

use std::time::Instant;

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::configs::{self, ConfigChange};
use vltava_metadata::decide::limits::{self, Limited};
use vltava_metadata::decide::statements::NewStatement;
use vltava_metadata::decide::{ControlError, Decision, NewTopic, views};
use vltava_metadata::statements::Fence;
use vltava_metadata::views::{RelationId, View};

use super::statements::Decide;
use super::{Controller, LEADER_WAIT, random_id};

impl Controller {
    /// Renames or drops views.
    pub async fn change_views(
        &self,
        decide: Decide<'_, Vec<Decision<()>>>,
    ) -> Result<(), ControlError> {
        self.change(decide).await?.into_iter().collect()
    }

    /// Creates a plain view that was planned with the image `bound`, or replaces the one with this id.
    pub async fn define_view(
        &self,
        by: Option<Limited<'_>>,
        replaced: Option<RelationId>,
        (view, bound): (&View, &MetadataImage),
    ) -> Result<(), ControlError> {
        self.change_views(&|image| match views::check_view_inputs(image, bound, view) {
            Ok(()) => vec![views::define(image, by, (replaced, view), &mut random_id)],
            Err(rejection) => vec![Err(rejection.into())],
        })
        .await
    }

    /// Makes a change of a topic's declaration, if [its views allow that](views::check_declaration).
    pub async fn declare_table(
        &self,
        by: Option<Limited<'_>>,
        (topic, change): (&str, &ConfigChange),
        extends: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), ControlError> {
        let decide = |image: &MetadataImage| match views::check_declaration(image, topic, extends) {
            Ok(()) => configs::alter_all(image, std::slice::from_ref(change), &self.config),
            Err(rejection) => vec![Err(rejection.into())],
        };
        self.change_within(by, decide).await?.into_iter().collect()
    }

    /// Stores a statement that was planned with the image `bound`. A new materialized view is created
    /// together with its `topics`.
    pub async fn define(
        &self,
        by: Option<Limited<'_>>,
        (new, bound): (&NewStatement, &MetadataImage),
        topics: &[NewTopic],
    ) -> Result<Fence, ControlError> {
        self.create_together(by, topics, &|image| {
            if let Err(rejection) = views::check_inputs(image, bound, new) {
                return vec![Err(rejection.into())];
            }
            views::define_with_topics(image, by, (new, topics), &self.config, &mut random_id)
        })
        .await
    }

    /// Creates the topic of a table that `DROP TABLE` will delete.
    pub async fn create_table(
        &self,
        by: Option<Limited<'_>>,
        topic: NewTopic,
    ) -> Result<(), ControlError> {
        let decide = |image: &MetadataImage| {
            views::create_table(image, &topic, &self.config, &mut random_id)
        };
        self.create_together(by, std::slice::from_ref(&topic), &decide).await.map(drop)
    }

    /// Makes a change that creates `topics`, or no part of it. Returns the result of its first decision.
    async fn create_together<T>(
        &self,
        by: Option<Limited<'_>>,
        topics: &[NewTopic],
        decide: Decide<'_, Vec<Decision<T>>>,
    ) -> Result<T, ControlError> {
        let decide = |image: &MetadataImage| {
            views::all_or_nothing(limits::apply(image, by, self.with_living(image, decide)))
        };
        let created = self.change(decide).await?.remove(0)?;
        let deadline = Instant::now() + LEADER_WAIT;
        let image = self.image();
        for topic in topics.iter().filter_map(|topic| image.topic(&topic.name)) {
            self.partitions.await_leaders(topic.id, deadline.duration_since(Instant::now())).await;
        }
        Ok(created.expect("only the records of owners have no result, and they come last"))
    }
}
