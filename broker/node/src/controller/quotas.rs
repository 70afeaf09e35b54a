//! Changes of client quotas.

use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::quotas::{self, QuotaChange};

use super::{Controller, results_only};

impl Controller {
    /// Changes the quotas of entities, each on its own.
    pub async fn alter_quotas(
        &self,
        changes: Vec<QuotaChange>,
        validate_only: bool,
    ) -> Vec<Result<(), ControlError>> {
        if validate_only || changes.is_empty() {
            return results_only(quotas::alter(&self.image(), &changes));
        }
        let results = self.change(|image| quotas::alter(image, &changes)).await;
        results.unwrap_or_else(|error| vec![Err(error); changes.len()])
    }
}
