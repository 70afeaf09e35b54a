//! Commits what a node has found out about missing and corrupt objects, so that all replicas learn of it.

use vltava_metadata::MetadataImage;
use vltava_metadata::decide::{ControlError, Decision};
use vltava_metadata::image::Suspects;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::Offset;
use vltava_remote::pack::PartitionKey;

use super::Controller;

impl Controller {
    /// Each report has a partition, its new suspects and its log start. Needs cluster version 7.
    pub async fn report_suspects(
        &self,
        reports: &[(PartitionKey, Suspects, Offset)],
    ) -> Result<(), ControlError> {
        let decide = |image: &MetadataImage| -> Vec<Decision<()>> {
            let records = reports.iter().map(|&(key, found, log_start)| {
                let earlier = image.suspects.get(&(key.topic, key.partition)).copied();
                let suspects = found.including(earlier, log_start);
                MetadataRecord::Suspects { id: key.topic, partition: key.partition.0, suspects }
            });
            records.map(|record| Ok((Some(record), ()))).collect()
        };
        self.change(decide).await?.into_iter().collect()
    }
}
