//! A caller's limits and quotas, and its portion of the node's memory, cores and disk.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use vltava_base::limits::quotas::ClientQuota;
use vltava_base::resources::{Pool, Resources, Use};
use vltava_coordinator::shard::Sender;
use vltava_metadata::ClusterVersion;
use vltava_metadata::decide::limits::Limited;
use vltava_metadata::limits::{Exceeded, FULL_MEMORY_BYTES, UserLimits};
use vltava_node::partition::Partition;
use vltava_node::partition::producers::ProducerOwner;
use vltava_protocol::record::BatchHeader;
use vltava_protocol::record::memory::BatchMemory;
use vltava_streams::Jobs;
use vltava_streams::in_memory::Spill;

use super::Access;
use crate::Node;

impl Access {
    /// The limits of this node.
    pub fn limits(&self) -> &Arc<UserLimits> {
        &self.node.limits
    }

    /// The caller's name, and whether the limits per user apply to it.
    pub fn sender(&self) -> Sender<'_> {
        let is_limited = self.node.policy.is_limited(&self.caller.principal);
        Sender { user: self.caller.principal.name(), is_limited, is_node: self.caller.is_system() }
    }

    /// Whether any quota is set. If not, nobody needs a [`ClientQuota`].
    pub fn has_quotas(&self) -> bool {
        self.node.quotas.is_on()
    }

    /// The quotas of the caller, for a client with this id.
    pub fn quota(&self, client_id: &str) -> Arc<ClientQuota> {
        let user = self.caller.principal.name();
        Arc::new(ClientQuota::new(self.node.quotas.clone(), user, client_id))
    }

    /// The memory and the cores of this node.
    pub fn resources(&self) -> &Arc<Resources> {
        &self.node.resources
    }

    /// `pool` as the caller may use it: within the limit per user if that applies, or else with the reserve.
    pub fn portion(&self, pool: &Pool) -> Pool {
        let Sender { user, is_limited, .. } = self.sender();
        pool.of(is_limited.then_some(user))
    }

    /// Whether the node is short of memory, and the limits per user apply to the caller.
    pub fn must_save_memory(&self) -> bool {
        self.node.limits.is_short() && self.sender().is_limited
    }

    /// The caller's [portion](Self::portion) of the node's memory for one use, in bytes.
    pub fn memory(&self, of: Use) -> Pool {
        self.portion(self.node.resources.pool(of))
    }

    /// The caller's memory for the batches that it reads on a thread that may block. The work of
    /// [`Self::compute`] must not use it, because producers hold this memory while they wait for a core.
    pub fn batch_memory(&self) -> BatchMemory {
        self.node.resources.batch_memory(self.caller.principal.name(), Handle::current())
    }

    /// Like [`Self::batch_memory`], for readers whose number has no other limit. It waits while there are too
    /// many, so drop the result after one read.
    pub async fn admit_reader(&self) -> BatchMemory {
        self.node.resources.admit_reader(self.caller.principal.name()).await
    }

    /// The disk space of a new query, if this node grants any.
    pub fn query_spill(&self) -> Option<Spill> {
        self.node.pipelines.query_spill(self.node.partitions.log_dir().disk.clone())
    }

    /// The stream threads, for one query of the caller. Fails if they cannot start, or the node shuts down.
    pub fn stream_jobs(&self) -> std::io::Result<Jobs> {
        Ok(self.node.pipelines.runtime()?.jobs(self.caller.principal.name()))
    }

    /// Runs CPU-bound work on the blocking pool when it is the caller's turn, and propagates its panics.
    pub fn compute<T, F>(&self, work: F) -> impl Future<Output = T> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.node.resources.cpu.run(self.caller.principal.name(), work)
    }

    /// Charges the producer of a batch to the caller. It fails if the producer is new to the partition, and
    /// the caller has reached `user.max.producers` (from cluster version 6 on) or its part of
    /// [the node's limit](vltava_base::limits::producers).
    pub fn charge_producer(
        &self,
        partition: &Partition,
        header: &BatchHeader,
    ) -> Result<(), Exceeded> {
        if !header.has_producer() {
            return Ok(());
        }
        let Sender { user, is_limited, .. } = self.sender();
        let Node { limits, producer_limit, kernel, .. } = &*self.node;
        let owner = ProducerOwner { user, is_limited, limits, node_limit: producer_limit };
        partition.charge_producer(header, &owner, || {
            kernel.metadata.image().version >= ClusterVersion::V6
        })
    }

    /// Charges batches that have an idempotency key to the caller. On a small node, it fails if the caller
    /// has sent too many, with the time after which it may retry.
    pub fn charge_idempotency_keys(&self, batches: usize) -> Result<(), Duration> {
        let Sender { user, is_limited, .. } = self.sender();
        if is_limited && batches > 0 && self.node.limits.memory_bytes() < FULL_MEMORY_BYTES {
            self.node.quotas.charge_idempotency_keys(&self.node.limits, user, batches)?;
        }
        Ok(())
    }

    /// The caller, if the limits per user apply to it.
    pub fn limited(&self) -> Option<Limited<'_>> {
        let Sender { user, is_limited, .. } = self.sender();
        is_limited.then_some(Limited { user, limits: &self.node.limits })
    }
}
