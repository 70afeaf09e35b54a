//! Changes that count toward the limits of a user.

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::limits::{self, Limited};
use vltava_metadata::decide::{ControlError, Decision};

use super::{Controller, results_only};

impl Controller {
    /// Makes a change, without the items that would exceed a limit.
    pub(super) async fn change_within<T>(
        &self,
        by: Option<Limited<'_>>,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Result<Vec<Result<T, ControlError>>, ControlError> {
        let results = self.change(|image| limits::apply(image, by, decide(image))).await?;
        Ok(results.into_iter().filter_map(Result::transpose).collect())
    }

    /// The results that [`Self::change_within`] would have.
    pub(super) fn validate_within<T>(
        &self,
        by: Option<Limited<'_>>,
        decide: impl Fn(&MetadataImage) -> Vec<Decision<T>>,
    ) -> Vec<Result<T, ControlError>> {
        let image = self.image();
        let results = results_only(limits::apply(&image, by, decide(&image)));
        results.into_iter().filter_map(Result::transpose).collect()
    }
}
