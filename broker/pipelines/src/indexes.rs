//! The indexes of this node's replicas of the topics with `vltava.index=key`. `background::indexer` fills
//! them, and `access::look_up` reads them.
//!
//! An index is a cache. If it is damaged or does not match its log, it is deleted and built again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use vltava_base::resources::CpuPool;
use vltava_metadata::config::topic::INDEX;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_node::partition::{Partition, Waiter};
use vltava_node::peers::request::PeerRejection;
use vltava_protocol::ErrorCode;
use vltava_storage::ids::ReplicaId;
use vltava_storage::read_view::ReadView;

use self::index::{Index, LogState, Search};
use self::row::FoundRecord;

pub mod index;
pub mod row;
#[cfg(test)]
mod tests;

/// The keys of an index are shorter than this.
pub const KEY_BYTES_MAX: usize = 8 << 10;
/// The most keys that are searched on the caller's thread.
const FEW_KEYS_MAX: usize = 16;

/// The replicas of this node that have an index.
#[derive(Default)]
pub struct Indexes(pub RwLock<BTreeMap<ReplicaId, Arc<IndexedReplica>>>);

/// A replica, and the state of its index.
pub struct IndexedReplica {
    pub partition: Arc<Partition>,
    /// It also reports each step of the index as a change.
    pub status: watch::Sender<Status>,
    /// Wakes the task that fills the index.
    pub waiter: Arc<Waiter>,
}

#[derive(Clone)]
pub enum Status {
    Opening,
    Open(Arc<Index>),
    Failed,
    TooLarge,
}

/// The keys of a lookup. They may repeat and overlap.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    pub exact: Vec<Bytes>,
    /// Each selects all keys that start with it.
    pub prefixes: Vec<Bytes>,
}

impl Keys {
    fn are_few(&self) -> bool {
        self.exact.len() <= FEW_KEYS_MAX && self.prefixes.is_empty()
    }
}

/// Why the indexes of a node have no result for a lookup.
#[derive(Debug, Serialize, Deserialize)]
pub enum Miss {
    /// The rows exceed the requested size.
    TooLarge,
    /// Only a scan can find the records, for this reason.
    Scan(String),
    /// Another attempt may succeed.
    Unavailable(PeerRejection),
}

impl From<ErrorCode> for Miss {
    fn from(code: ErrorCode) -> Self {
        Self::Unavailable(code.into())
    }
}

impl IndexedReplica {
    pub fn new(partition: Arc<Partition>) -> Arc<Self> {
        let waiter = Waiter::new();
        partition.watch(&waiter);
        Arc::new(Self { partition, status: watch::Sender::new(Status::Opening), waiter })
    }

    /// The current state of the log, and the view that it is from.
    pub fn log(&self) -> (LogState, ReadView) {
        // Read the leadership first, so that the view includes everything that it has confirmed.
        let (leadership, view) = (self.partition.leadership(), self.partition.view());
        let log = LogState {
            log_start_offset: view.log_start_offset,
            tombstones_dropped: view.tombstones_dropped,
            tombstones_removed: view.tombstones_from.min(view.tombstones_dropped),
            compacted_end: view.compacted_end,
            last_stable_offset: view.last_stable_offset,
            high_watermark: view.high_watermark,
            leads_in: (leadership.is_leader && leadership.confirmed).then_some(leadership.epoch),
        };
        (log, view)
    }

    /// Waits until the index has reached `log`, and returns the records of `keys` and the bytes that it has
    /// read. A search that may block takes a core in the turn of `user`. Cancel-safe.
    pub async fn search(
        &self,
        (cpu, user): (&CpuPool, &str),
        keys: &Keys,
        log: LogState,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<(Vec<FoundRecord>, usize), Miss> {
        let scan =
            |problem: &str| Miss::Scan(format!("the index of {} {problem}", self.partition.tp()));
        let mut changes = self.status.subscribe();
        loop {
            let leadership = self.partition.leadership();
            if !leadership.is_leader || log.leads_in != Some(leadership.epoch) {
                return Err(ErrorCode::NotLeaderOrFollower.into());
            }
            let status = changes.borrow_and_update().clone();
            match status {
                _ if leadership.is_offline => return Err(scan("is offline with its replica")),
                Status::Failed => return Err(scan("has failed; see the log of its leader")),
                Status::TooLarge => {
                    return Err(scan("would be much larger than its compressed log"));
                }
                Status::Opening => {}
                Status::Open(index) => {
                    let mut search = index.search(keys, &log, bytes_max, false);
                    if matches!(search, Ok(Search::WouldBlock)) {
                        let keys = keys.clone();
                        let is_short = keys.are_few();
                        let work = move || index.search(&keys, &log, bytes_max, true);
                        search = if is_short {
                            cpu.run_in_place(user, work).await
                        } else {
                            cpu.run(user, work).await
                        };
                    }
                    if matches!(search, Err(Miss::Scan(_))) {
                        // The search may have found damage.
                        self.waiter.notify();
                    }
                    if let Search::Found(records, bytes) = search? {
                        return Ok((records, bytes));
                    }
                }
            }
            if Instant::now() >= deadline || timeout_at(deadline, changes.changed()).await.is_err()
            {
                return Err(scan("is still being built, or is behind its log"));
            }
        }
    }
}

/// Whether the replicas of a topic keep an index. The setting has no effect on an internal topic.
pub fn is_indexed(topic: &TopicImage) -> bool {
    topic.config.contains_key(INDEX) && topic.kind() == TopicKind::Data
}

impl fmt::Debug for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.read().keys()).finish()
    }
}
