//! Changes of workers.

use vltava_metadata::decide::{ControlError, workers};
use vltava_metadata::workers::Worker;

use super::Controller;

impl Controller {
    /// Creates or replaces a worker. Returns whether one was replaced.
    pub async fn create_worker(
        &self,
        name: &str,
        worker: &Worker,
        may_replace: bool,
    ) -> Result<bool, ControlError> {
        self.change(|image| vec![workers::create(image, name, worker, may_replace)])
            .await?
            .remove(0)
    }

    pub async fn delete_worker(&self, name: &str) -> Result<(), ControlError> {
        self.change(|image| vec![workers::delete(image, name)]).await?.remove(0)
    }
}
