//! If two mirrors copy a topic to the same cluster, the one that was started later takes over.
//!
//! The other cluster has no conditional append, so the mirrors must take turns. The new one writes its
//! claim, and then reads the tables. The old one writes a table, and then reads the claim before it sends the
//! batch. So either the old one stops, or the new one knows of the batch. The claim is not in the table,
//! because each would overwrite what the other has just written.

use std::time::Duration;

use vltava_client::ClientError;
use vltava_client::security::random;
use vltava_findings::mirror::{GROUP, mirror_group_of};
use vltava_protocol::ids::{Offset, PartitionIndex};

use super::super::environment::Client;
use crate::MirrorError;

/// How long another mirror may need to finish saving a table.
const TAKEOVER_DELAY: Duration = Duration::from_millis(200);
/// The claim of a topic is the metadata of an offset of this partition.
const PARTITION: PartitionIndex = PartitionIndex(0);

/// A random name of this mirror.
#[derive(Clone, Debug)]
pub(super) struct Owner(String);

impl Default for Owner {
    fn default() -> Self {
        Self(format!("{:016x}", u64::from_ne_bytes(random())))
    }
}

impl Owner {
    /// Records this mirror as the owner of a topic.
    pub(super) async fn claim(&self, target: &mut Client, topic: &str) -> Result<(), ClientError> {
        let claim = [((topic.to_owned(), PARTITION), (Offset::ZERO, self.0.clone()))].into();
        target.set_noted_offsets(&mirror_group_of(GROUP), &claim).await?;
        tokio::time::sleep(TAKEOVER_DELAY).await;
        Ok(())
    }

    /// Fails if another mirror has taken a topic over.
    pub(super) async fn check(&self, target: &mut Client, topic: &str) -> Result<(), MirrorError> {
        let asked = [(topic.to_owned(), vec![PARTITION])].into();
        let claims = target.committed(&mirror_group_of(GROUP), Some(&asked)).await?;
        if claims.values().any(|claim| claim.metadata != self.0) {
            return Err(MirrorError::Failed(format!("another mirror copies {topic} now")));
        }
        Ok(())
    }
}
