//! Where the logs of many partitions start and end, according to their leaders. A follower may be behind.

use std::collections::HashMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use vltava_access::Access;
use vltava_metadata::security::Operation;
use vltava_node::peer_request;
use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp};

use super::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT};

/// Partitions in one query. With the longest topic names, that is 530 kB.
pub const PARTITIONS_MAX: usize = 2_000;

/// A topic's name and one of its partitions.
pub type Place = (String, PartitionIndex);

/// The bounds of those of these partitions that the receiver leads, and the caller may describe.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogBounds {
    partitions: Vec<Place>,
    time: Option<Timestamp>,
}

/// The bounds of one log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Bounds {
    pub start: Offset,
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
    /// The first record at or after the time of the query, if there is one before the last stable offset.
    pub at_time: Option<Offset>,
}

peer_request!(48, LogBounds -> Vec<(Place, Bounds)>, QUERY_TIMEOUT);

impl ClusterQuery for LogBounds {
    fn run(&self, collector: &Collector, cancellation: &Cancellation) -> Vec<(Place, Bounds)> {
        let deadline = Instant::now() + QUERY_TIMEOUT * 2 / 3;
        let places = self.partitions.iter().take(PARTITIONS_MAX);
        let places = places.take_while(|_| !cancellation.is_cancelled());
        places
            .filter_map(|it| {
                Some((it.clone(), bounds(&collector.access, it, self.time, deadline)?))
            })
            .collect()
    }
}

impl Collector {
    /// The bounds of at most [`PARTITIONS_MAX`] partitions. Those that are unavailable are missing.
    pub async fn log_bounds(
        &self,
        partitions: Vec<Place>,
        time: Option<Timestamp>,
    ) -> HashMap<Place, Bounds> {
        self.query_all(LogBounds { partitions, time }).await.parts.into_iter().flatten().collect()
    }
}

/// A download that is not complete at `deadline` continues, for the next query.
fn bounds(
    access: &Access,
    (topic, index): &Place,
    time: Option<Timestamp>,
    deadline: Instant,
) -> Option<Bounds> {
    let partition =
        access.topic(Operation::Describe, topic.as_str()).ok()?.partition(*index).ok()?;
    let leadership = partition.leadership();
    // A new leader does not know the high watermark yet.
    if leadership.check(LeaderEpoch::NONE).is_err() || !leadership.confirmed {
        return None;
    }
    let view = partition.view();
    let found = time.map(|time| {
        access.read_tiers_blocking(&partition, &view, deadline, |it| it.offset_for_timestamp(time))
    });
    let found = found.transpose().inspect_err(|error| {
        tracing::warn!(topic, partition = index.0, %error, "cannot look up an offset by time");
    });
    let at_time = found.ok()?.flatten().map(|(offset, ..)| offset);
    Some(Bounds {
        start: view.log_start_offset,
        last_stable_offset: view.last_stable_offset,
        high_watermark: view.high_watermark,
        at_time: at_time.filter(|offset| *offset < view.last_stable_offset),
    })
}
