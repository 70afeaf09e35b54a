//! Writes a dead letter for each record that a share group has set aside, in Kafka's format (KIP-1191).
//!
//! Each one is the batch of a producer of its own, whose id is a hash of where the record was and when it
//! was set aside. So a repeated copy is a duplicate, which the log drops. If a copy fails, the coordinator
//! requests it again in its next response. A dead letter that the topic will never accept is written without
//! the content of its record, so that it does not block others. A topic that rejects even that would reject
//! all of them, so they wait.
//!
//! Each copy needs a permit ([`vltava_access::dead_letters`]). Without one, the records wait, whereas
//! Kafka drops them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::dead_letters::CopyDenied;
use vltava_base::tasks;
use vltava_coordinator::group::share::request::{SetAside, ShareRequest};
use vltava_coordinator::group::share::run::Reason;
use vltava_coordinator::replay::ReplayError;
use vltava_metadata::security::{Caller, Operation};
use vltava_node::partition::Partition;
use vltava_node::partition::committed::Isolation;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch, ProducerId, Sequence};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec, Header, Record, Records};
use vltava_storage::read_view::ReadView;

use crate::context::RequestContext;
use crate::handlers::blocking;

/// How long the append of one copy may take.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies the set-aside records of one partition for one group.
struct Copier {
    /// Has the permissions of the node. Only for the coordinator: it does not authorize a copy.
    access: Access,
    group: String,
    to: String,
    from: Arc<Partition>,
}

/// Why copying has stopped.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Denied(#[from] CopyDenied),
    #[error("{0}")]
    Failed(ErrorCode),
}

impl From<ErrorCode> for CopyError {
    fn from(code: ErrorCode) -> Self {
        Self::Failed(code)
    }
}

/// Starts to copy records in the background, unless a copy for this group and partition is in progress.
pub(super) fn start_copy(
    cx: &RequestContext,
    group: &str,
    from: &Arc<Partition>,
    to: &str,
    to_copy: Vec<SetAside>,
) {
    if to_copy.is_empty() {
        return;
    }
    let shared = Arc::clone(&cx.shared);
    let key = (group.to_owned(), from.topic_id(), from.tp().partition);
    if !shared.share_sessions.begin_copy(key.clone()) {
        return;
    }
    let copier = Copier {
        access: cx.access.acting_as(Caller::system("node")),
        group: group.to_owned(),
        to: to.to_owned(),
        from: Arc::clone(from),
    };
    let copier = Arc::new(copier);
    tasks::spawn(async move {
        if let Err(error) = copier.copy_all(to_copy).await {
            let Copier { group, to, from, .. } = &*copier;
            tracing::warn!(%group, from = %from.tp(), %to, %error, "cannot copy records to the dead letter topic; will retry");
        }
        shared.share_sessions.end_copy(&key);
    });
}

/// Whether a topic rejects a record for a reason that a retry does not change.
fn is_permanent(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::InvalidTopicException
    )
}

impl Copier {
    async fn copy_all(self: &Arc<Self>, mut to_copy: Vec<SetAside>) -> Result<(), CopyError> {
        while !to_copy.is_empty() {
            for aside in &to_copy {
                self.copy(*aside).await?;
            }
            let partition = (self.from.topic_id(), self.from.tp().partition);
            let request = ShareRequest::Copied { partition, records: to_copy };
            let response = self.access.group(Operation::Read, &self.group)?.share(request).await?;
            to_copy = response.partitions.into_iter().flat_map(|it| it.to_copy).collect();
        }
        Ok(())
    }

    async fn copy(self: &Arc<Self>, aside: SetAside) -> Result<(), CopyError> {
        if self.from.tp().topic.as_str() == self.to {
            // A group that reads its own dead letter topic would copy the record forever.
            return Ok(());
        }
        let group = self.access.group(Operation::Read, &self.group)?;
        let permit = group.permit_dead_letter(self.from.topic_id(), &self.to).await?;
        let topic = permit.owner.topic(Operation::Write, self.to.as_str())?;
        let count = topic.image()?.partitions.len() as i32;
        // The records of a partition stay together, in order.
        let index = PartitionIndex(self.from.tp().partition.0 % count.max(1));
        let with_content =
            if permit.has_content { self.read(&permit.owner, aside).await? } else { None };
        let append = async |batch: &Bytes| {
            let appended = topic.append(index, batch, Instant::now() + APPEND_TIMEOUT).await;
            appended.map(drop).map_err(|it| it.code)
        };
        if let Some(batch) = with_content {
            match append(&batch).await {
                Err(code) if is_permanent(code) => tracing::warn!(
                    group = %self.group, from = %self.from.tp(), offset = %aside.offset,
                    to = %self.to, %code, "cannot copy record to the dead letter topic; omitting its content"
                ),
                appended => return Ok(appended?),
            }
        }
        let without_content = self.batch(&aside, Codec::None, None);
        Ok(append(&without_content.ok_or(ErrorCode::InvalidRecord)?).await?)
    }

    /// A dead letter with the content of the record. `None` if that is not in the log any more.
    async fn read(
        self: &Arc<Self>,
        owner: &Access,
        aside: SetAside,
    ) -> Result<Option<Bytes>, ErrorCode> {
        let view = self.from.view();
        let offset = aside.offset;
        if offset < view.log_start_offset {
            return Ok(None);
        }
        let failed = |error: ReplayError| {
            tracing::warn!(%error, %offset, "cannot read record for the dead letter topic");
            ErrorCode::KafkaStorageError
        };
        let topic = owner.topic(Operation::Read, self.from.topic_id())?;
        let from = Arc::clone(&self.from);
        // The group has already applied its isolation level to this record.
        let read = move |view: &ReadView| Isolation::ReadUncommitted.read(&from, view, offset, 1);
        let slices = topic.read_tiers(&self.from, &view, read).await;
        let slices = slices.map_err(|error| failed(error.into()))?;
        let copier = Arc::clone(self);
        let memory = owner.admit_reader().await;
        blocking(move || copier.find(&slices, &aside, &memory)).await.map_err(failed)
    }

    /// Finds the record in these batches, and returns its dead letter.
    fn find(
        &self,
        slices: &[Bytes],
        aside: &SetAside,
        memory: &BatchMemory,
    ) -> Result<Option<Bytes>, ReplayError> {
        let mut inflated = Vec::new();
        for slice in slices {
            for batch in split_batches(slice) {
                let (header, batch) = batch?;
                let payload = memory
                    .payload(&header, &batch, &mut inflated)
                    .map_err(|error| ReplayError::Inflate(header.base_offset, error))?;
                for record in Records::new(&payload, header.record_count).map_while(Result::ok) {
                    if header.offset_of(record.offset_delta) == aside.offset {
                        let codec = header.attributes.codec().unwrap_or(Codec::None);
                        return Ok(self.batch(aside, codec, Some(&record)));
                    }
                }
            }
        }
        Ok(None)
    }

    /// A batch with one dead letter. It has the current time, so that retention counts from now.
    fn batch(&self, aside: &SetAside, codec: Codec, content: Option<&Record<'_>>) -> Option<Bytes> {
        let origin = self.origin_headers(aside);
        let origin = origin
            .iter()
            .map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
        let own = content.into_iter().flat_map(|record| record.headers.iter());
        let headers: Vec<_> = own.chain(origin).collect();
        let (key, value) = content.map_or((None, None), |record| (record.key, record.value));
        let mut builder = BatchBuilder::new(codec, None);
        builder.append(self.access.clock().now(), key, value, &headers);
        builder.build(&self.producer(aside)).ok()
    }

    fn origin_headers(&self, aside: &SetAside) -> [(&'static str, String); 6] {
        let message = match aside.reason {
            Reason::Rejected => "Offset rejected by client.",
            Reason::Undeliverable => "Offset delivery count exceeded the threshold.",
            Reason::InvalidDeliverAt => "Header deliver-at is not a valid time.",
        };
        [
            ("__dlq.errors.topic", self.from.tp().topic.to_string()),
            ("__dlq.errors.partition", self.from.tp().partition.0.to_string()),
            ("__dlq.errors.offset", aside.offset.to_string()),
            ("__dlq.errors.group", self.group.clone()),
            ("__dlq.errors.delivery.count", aside.deliveries.to_string()),
            ("__dlq.errors.message", message.to_owned()),
        ]
    }

    fn producer(&self, SetAside { offset, at, .. }: &SetAside) -> BatchFields {
        let (topic, partition) = (self.from.topic_id(), self.from.tp().partition.0);
        let origin = format!("{}\0{topic}\0{partition}\0{offset}\0{at}", self.group);
        let hash = Sha256::digest(origin);
        let number = u64::from_be_bytes(*hash.first_chunk().expect("a SHA-256 hash has 32 bytes"));
        let first = ProducerId::FIRST_OF_REQUESTS.0;
        let range = ProducerId::FIRST_OF_TASKS.0 - first;
        BatchFields {
            producer_id: ProducerId(first + (number % range as u64) as i64),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            ..BatchFields::default()
        }
    }
}
