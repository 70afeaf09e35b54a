//! Changes of SQL statements, and of their internal topics.

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::decide::{self, ControlError, Decision, NewTopic, statements};
use vltava_metadata::statements::Fence;

use super::{Controller, LEADER_WAIT, random_id};

/// One of the decisions in [`statements`].
pub(super) type Decide<'a, T> = &'a (dyn Fn(&MetadataImage) -> T + Send + Sync);

impl Controller {
    /// Changes the state of a statement, and returns the new one.
    pub async fn change_statement(
        &self,
        decide: Decide<'_, Decision<Fence>>,
    ) -> Result<Fence, ControlError> {
        let results = self.change(|image| vec![decide(image)]).await?;
        results.into_iter().next().expect("one decision has one result")
    }

    /// Deletes what a statement has left.
    pub async fn clear_statement(
        &self,
        decide: Decide<'_, Vec<Decision<()>>>,
    ) -> Result<(), ControlError> {
        self.change(decide).await?.into_iter().collect()
    }

    /// Creates an internal topic of a statement, unless that has changed: after a drop, nobody would delete
    /// the topic. It counts for `by`, the statement's owner.
    pub async fn create_for_statement(
        &self,
        by: Option<Limited<'_>>,
        fence: &Fence,
        topic: NewTopic,
    ) -> Result<(), ControlError> {
        let topics = [topic];
        let decide = |image: &MetadataImage| match statements::fenced(image, fence) {
            Ok(_) => self.with_living(image, |image| {
                decide::create_topics(image, &topics, &self.config, &mut random_id)
            }),
            Err(rejection) => vec![Err(rejection.into())],
        };
        let created = self.change_within(by, decide).await?.remove(0)?;
        self.partitions.await_leaders(created.id, LEADER_WAIT).await;
        Ok(())
    }
}
