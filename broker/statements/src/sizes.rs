//! Measures the inputs of a new statement, whose plan depends on their sizes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vltava_access::Access;
use vltava_access::lag::{Lag, lags};
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::statements::Uses;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicPartition};
use vltava_sql::{Choices, TopicSize};

/// How long a statement waits for the leaders of its inputs, which may be new. After that, their sizes are
/// unknown.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// The sizes that binding has asked for. All clones use the same map.
#[derive(Clone, Debug, Default)]
pub(super) struct Sizes(Arc<Mutex<BTreeMap<String, Lookup>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lookup {
    Pending,
    Done(Option<TopicSize>),
}

impl Sizes {
    /// `None` until the size is [fetched](Self::fetch), and if it is unknown.
    pub(super) fn get(&self, topic: &str) -> Option<TopicSize> {
        match *self.0.lock().entry(topic.to_owned()).or_insert(Lookup::Pending) {
            Lookup::Pending => None,
            Lookup::Done(size) => size,
        }
    }

    /// Measures the topics that were asked for. Returns whether there were any.
    pub(super) async fn fetch(&self, access: &Access) -> bool {
        let mut pending = self.0.lock().clone();
        pending.retain(|_, lookup| *lookup == Lookup::Pending);
        let deadline = Instant::now() + LEADER_WAIT;
        for topic in pending.keys() {
            let size = measure(access, topic, deadline).await;
            self.0.lock().insert(topic.clone(), Lookup::Done(size));
        }
        !pending.is_empty()
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

async fn measure(access: &Access, topic: &str, deadline: Instant) -> Option<TopicSize> {
    let (name, count) = {
        let metadata = access.metadata();
        let topic = metadata.visible_topic(topic)?;
        (topic.name.clone(), topic.partitions.len() as i32)
    };
    let start = |index| (TopicPartition::new(name.clone(), PartitionIndex(index)), Offset::ZERO);
    let starts: Arc<[_]> = (0..count).map(start).collect();
    let mut attempts = access.unchecked_node().router.read_attempts(deadline);
    while Instant::now() < deadline {
        let (access, starts) = (access.clone(), Arc::clone(&starts));
        let found = spawn_blocking(move || lags(access.unchecked_node(), &starts, false)).await;
        let size = found.ok()?.into_iter().try_fold(TopicSize::default(), add);
        if size.is_some() || !attempts.retry_read().await {
            return size;
        }
    }
    None
}

/// Adds a partition, from the lag of its offset 0.
fn add(size: TopicSize, lag: Option<Lag>) -> Option<TopicSize> {
    let Lag { records, lost, bytes, .. } = lag?;
    let records = size.records.saturating_add(u64::try_from(records - lost).unwrap_or(0));
    Some(TopicSize { records, bytes: size.bytes.saturating_add(*bytes.get()?) })
}

/// What a statement has decided from the sizes when it was created.
pub(super) fn choices_of(uses: &Uses) -> Choices {
    Choices { width: uses.width, small_tables: uses.small_tables.clone() }
}
