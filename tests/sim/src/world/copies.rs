//! Worlds that continue another one: from copies of its disks, or from a backup.

use vltava_metadata::image::PartitionImage;
use vltava_node::log_dir::{LogDir, OpenError};
use vltava_storage::log::{Durability, PartitionLog};

use super::memberships::Memberships;
use super::node::partition_of;
use super::{Setup, TICK, World};
use crate::cluster::GroupId;
use crate::network::Time;

/// More producer ids than any history uses.
const PRODUCER_IDS_SKIPPED: i64 = 100_000;

impl World {
    /// A second cluster that starts from copies of all disks. It has no clients.
    pub(crate) fn fork(&self) -> Self {
        let mut copy = Self {
            now: self.now,
            cluster: self.cluster.clone(),
            images: self.images.clone(),
            models: self.models.clone(),
            memberships: self.models.iter().map(|_| Memberships::default()).collect(),
            retargeted: self.retargeted.clone(),
            lossy: self.lossy.clone(),
            ..Self::new(Setup { groups: Vec::new(), ..self.setup.clone() })
        };
        for (machine, original) in copy.machines.iter_mut().zip(&self.machines) {
            machine.disk = original.disk.fork();
            machine.kernel = original.kernel;
            machine.followed = self.cluster.revision();
        }
        copy
    }

    /// Makes a world that has not started yet the successor of one that was saved at `time`.
    pub(crate) fn continue_from(&mut self, time: Time) {
        self.now = time + TICK;
        self.next_producer_id = PRODUCER_IDS_SKIPPED;
    }

    /// Opens the log of a group's only founder for a restore. A new one has no members.
    pub(crate) fn open_unfounded(
        &self,
        log_dir: &LogDir,
        group: GroupId,
    ) -> Result<PartitionLog, OpenError> {
        let this = &self.cluster.groups[group];
        let image = PartitionImage { founders: Vec::new(), ..this.image() };
        let config = self.setup.log_config(Durability::Fsync);
        Ok(log_dir.open_log(this.founders[0], partition_of(group), &image, config)?.0)
    }
}
