//! The partition of `_schemas`, for one request on its leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use vltava_coordinator::registry::RegistryError;
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_node::partition::admission::Writer;
use vltava_node::partition::{Partition, Waiter};
use vltava_node::peers::messages::LogEnds;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::validate::Validated;
use vltava_storage::ids::ReplicaId;

use super::{Failure, RegistryRuntime};

/// A batch ends once it has this size. Only the deletion of a subject with very many versions needs several.
const BATCH_BYTES: usize = 256 << 10;
/// How long another replica may take to confirm the leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// This node has led the partition in `epoch`, and its copy has all that was committed then.
pub(super) struct Leader<'a> {
    runtime: &'a RegistryRuntime,
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
}

impl<'a> Leader<'a> {
    pub(super) async fn new(runtime: &'a RegistryRuntime) -> Result<Self, Failure> {
        let partition = runtime.copy.partition().ok_or_else(not_leader)?;
        let leadership = partition.leadership();
        if !leadership.is_leader || !leadership.confirmed {
            return Err(not_leader());
        }
        runtime.copy.catch_up(&partition).await?;
        Ok(Self { runtime, partition, epoch: leadership.epoch })
    }

    /// Identifies this leadership, also if the topic is created again.
    pub(super) fn term(&self) -> (ReplicaId, LeaderEpoch) {
        (self.partition.replica_id(), self.epoch)
    }

    /// Whether another registry writes to the topic.
    pub(super) fn follows(&self) -> bool {
        self.partition.config().follows_registry
    }

    pub(super) fn is_only_replica(&self) -> bool {
        self.partition.replica_count() == 1
    }

    fn check(&self) -> Result<(), Failure> {
        self.partition.leadership().check(self.epoch).map_err(|_| not_leader())
    }

    /// Checks that no later leader has committed anything: it would be in the log of a majority, and so in
    /// one of any half.
    pub(super) async fn confirm(&self) -> Result<(), Failure> {
        let RegistryRuntime { peers, controller, .. } = self.runtime;
        let request = LogEnds { of: vec![(self.partition.topic_id(), PartitionIndex(0))] };
        let term_of = |ends: &[Option<(u64, u64)>]| ends.first().copied().flatten().map(|it| it.0);
        let own = term_of(&controller.log_ends(&request.of)).ok_or_else(not_leader)?;
        self.check()?;
        let nodes = self.partition.nodes();
        let mut missing = nodes.len().div_ceil(2).saturating_sub(1);
        for node in nodes {
            if missing > 0 && node != peers.own_id() && peers.is_alive(node) {
                let ends = tokio::time::timeout(CONFIRM_TIMEOUT, peers.ask(node, &request)).await;
                let term = ends.ok().and_then(Result::ok).and_then(|ends| term_of(&ends));
                missing -= usize::from(term.is_some_and(|term| term <= own));
            }
        }
        if missing > 0 { Err(not_leader()) } else { Ok(()) }
    }

    /// Waits until the copy has the whole log. A request that was canceled may have left a batch uncommitted.
    pub(super) async fn settle(&self) -> Result<(), Failure> {
        let mut waiter = None;
        loop {
            self.check()?;
            let view = self.partition.view();
            if view.high_watermark >= view.log_end_offset {
                return Ok(self.runtime.copy.catch_up(&self.partition).await?);
            }
            match &waiter {
                None => self.partition.watch(waiter.insert(Waiter::new())),
                Some(waiter) => waiter.notified().await,
            }
        }
    }

    /// Appends records if the log still ends at `start`, and waits until they are committed.
    pub(super) async fn append(
        &self,
        start: Offset,
        records: &[(Bytes, Option<Bytes>)],
    ) -> Result<(), Failure> {
        let now = self.runtime.clock.now();
        let mut at = start;
        let mut builder = BatchBuilder::new(Codec::None, None);
        for (index, (key, value)) in records.iter().enumerate() {
            builder.append(now, Some(key), value.as_deref(), &[]);
            if builder.bytes() < BATCH_BYTES && index + 1 < records.len() {
                continue;
            }
            let batch = builder.build(&BatchFields::default()).expect("nothing is compressed");
            let batch = Validated::own(batch);
            let appended =
                self.partition.admit(Writer::Coordinator(self.epoch)).and_then(|mut it| {
                    if batch.batch.len() > usize::try_from(it.rules.max_message_bytes).unwrap_or(0)
                    {
                        return Err(ErrorCode::MessageTooLarge);
                    }
                    it.at = Some(at);
                    self.partition.append(&it, &batch, now).map_err(|rejected| rejected.code())
                });
            let ack = match appended {
                Ok(appended) => appended.ack,
                Err(code) if at == start => return Err(rejection(code)),
                Err(code) => return Err(rejection(code).after_write()),
            };
            ack.await.map_err(|code| rejection(code).after_write())?;
            at = at + i64::from(batch.header.record_count);
            builder.clear();
        }
        Ok(())
    }
}

fn not_leader() -> Failure {
    Failure::NotDone(format!("the topic {SCHEMAS_TOPIC} has no leader"))
}

fn rejection(code: ErrorCode) -> Failure {
    match code {
        ErrorCode::MessageTooLarge => {
            RegistryError::TooLarge(format!("raise max.message.bytes of {SCHEMAS_TOPIC}")).into()
        }
        _ => Failure::NotDone(format!("cannot write to {SCHEMAS_TOPIC}: {}", code.name())),
    }
}
