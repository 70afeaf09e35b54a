//! The changes of the metadata that make up a restore. [`restore`] decides on them.

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::restore::{self, Source};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::restore::{Phase, Restore};

use super::Controller;

impl Controller {
    /// Returns what [`Self::start_restore`] would record, or its error. It changes nothing.
    pub async fn plan_restore(
        &self,
        wanted: Restore,
        source: &Source,
    ) -> Result<Restore, ControlError> {
        let image = self.newest_image().await?;
        restore::plan(&image, wanted, source, &self.config, &self.balance(&image))
    }

    pub async fn start_restore(
        &self,
        wanted: &Restore,
        source: &Source,
    ) -> Result<(), ControlError> {
        let decide = |image: &MetadataImage| {
            vec![restore::start(image, wanted.clone(), source, &self.config, &self.balance(image))]
        };
        self.change(decide).await?.remove(0)
    }

    /// Fails unless this node leads group 0: the records may be too many for a request to the leader.
    pub async fn import(&self, source: &Source) -> Result<(), ControlError> {
        let decide = |image: &MetadataImage| {
            restore::import(image, source, &self.config, &self.balance(image))
        };
        self.change_here(decide).await.map_err(|failed| failed.error)?.into_iter().collect()
    }

    pub async fn advance_restore(&self, completed: Phase) -> Result<(), ControlError> {
        self.change(|image| vec![Ok((restore::advance(image, completed), ()))]).await?.remove(0)
    }

    pub async fn finish_restore(&self) -> Result<(), ControlError> {
        self.change(|image| vec![restore::finish(image)]).await?.remove(0)
    }

    pub async fn remove_sources(&self) -> Result<(), ControlError> {
        let record = MetadataRecord::Sources { urls: Vec::new() };
        self.change(|_| vec![Ok((Some(record.clone()), ()))]).await?.remove(0)
    }

    pub fn unfilled_partitions(&self, image: &MetadataImage) -> usize {
        restore::unfilled_partitions(image, &self.balance(image))
    }
}
