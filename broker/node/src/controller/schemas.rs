//! The highest schema id.

use vltava_metadata::decide::{self, ControlError};

use super::Controller;

impl Controller {
    /// Stores that the ids up to this one have been given.
    pub async fn raise_schema_id(&self, id: u32) -> Result<(), ControlError> {
        if id <= self.image().highest_schema_id {
            return Ok(());
        }
        self.change(|image| vec![Ok((decide::raise_schema_id(image, id), ()))]).await?.remove(0)
    }
}
