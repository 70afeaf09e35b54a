//! The lag of committed offsets: in records, in time, and in records that retention deletes unread.
//!
//! A node measures the partitions of which it has a replica, and asks the leaders of the others. This reads
//! files and waits for other nodes, so it must run on a thread that may block.
//!
//! All positions of a call have one budget for decompression, so that one user's compressed batches cannot
//! delay the node's statistics. Beyond it, a record counts as being as old as the newest one of its batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::task::JoinSet;
use vltava_base::host;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::security::Operation;
pub use vltava_node::peers::messages::Lag;
use vltava_node::peers::messages::Lags;
use vltava_protocol::format::Since;
use vltava_protocol::ids::{NodeId, Offset, Timestamp, TopicPartition};
use vltava_protocol::record::batch::TimestampType;
use vltava_storage::log::{OFFSETS_SKIPPED, ReadError};
use vltava_storage::read_view::ReadView;
use vltava_storage::scan::{Batch, Inflater, PageCache};

use super::Access;
use crate::Node;

/// The maximum number of positions in one request. With the longest topic names, that is 600 kB.
const POSITIONS_MAX: usize = 2_000;
/// The bytes of each read that searches for the next record. It is usually in the first batch.
const NEXT_RECORD_READS: [usize; 4] = [1, 16 << 10, 16 << 10, 16 << 10];

/// Measures lag in the topics that one caller may describe.
#[derive(Debug)]
pub struct LagMeter<'a>(&'a Access);

impl Access {
    pub fn lag_meter(&self) -> LagMeter<'_> {
        LagMeter(self)
    }
}

impl LagMeter<'_> {
    /// How many records follow each of these positions; `None` if the partition is unavailable, or the
    /// principal may not describe its topic.
    pub fn records_after(&self, positions: &[(TopicPartition, Offset)]) -> Vec<Option<i64>> {
        let lags = lags(&self.0.node, positions, false).into_iter().zip(positions);
        let may_see =
            |tp: &TopicPartition| self.0.topic(Operation::Describe, tp.topic.as_str()).is_ok();
        lags.map(|(lag, (tp, _))| Some(lag.filter(|_| may_see(tp))?.records)).collect()
    }
}

/// Returns the lags of these positions, in order; `None` if the partition is unavailable. Without
/// times, no file is read.
pub fn lags(
    node: &Node,
    positions: &[(TopicPartition, Offset)],
    with_times: bool,
) -> Vec<Option<Lag>> {
    let mut elsewhere: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    let mut lags = Vec::with_capacity(positions.len());
    let image = node.metadata.image();
    let mut inflater = Inflater::default();
    for (at, (tp, offset)) in positions.iter().enumerate() {
        let leader = image.topic(&tp.topic).and_then(|it| node.router.leader(it.id, tp.partition));
        let other = leader.filter(|it| *it != node.node_id);
        // Only the leader has the arrival times of records.
        let lag = lag_here(node, tp, *offset, with_times && other.is_none(), &mut inflater);
        if let Some(other) = other.filter(|_| with_times || lag.is_none()) {
            elsewhere.entry(other).or_default().push(at);
        }
        lags.push(lag);
    }
    // The only thread of a simulation cannot block until other nodes have responded.
    if elsewhere.is_empty() || host::is_simulated() {
        return lags;
    }
    let responses = node.peers.runtime().block_on(async {
        let mut asked = JoinSet::new();
        for (leader, places) in elsewhere {
            for places in places.chunks(POSITIONS_MAX) {
                let peers = Arc::clone(&node.peers);
                let places = places.to_vec();
                let of = places.iter().map(|at| positions[*at].clone()).collect();
                let request = Lags { of, with_times };
                asked.spawn(async move { (places, peers.ask(leader, &request).await) });
            }
        }
        asked.join_all().await
    });
    for (places, response) in responses {
        // Other pages show which nodes do not respond.
        for (at, lag) in places.into_iter().zip(response.into_iter().flatten()) {
            lags[at] = lag.or(lags[at]);
        }
    }
    lags
}

/// Returns the lags that another node has requested, in the order of the request.
pub fn lags_here(node: &Node, request: &Lags) -> Vec<Option<Lag>> {
    let mut inflater = Inflater::default();
    let lag =
        |(tp, offset): &(_, _)| lag_here(node, tp, *offset, request.with_times, &mut inflater);
    request.of.iter().take(POSITIONS_MAX).map(lag).collect()
}

/// Makes a number of offsets after a position comparable with the lag of that position, which does not count
/// the offsets that a recovery or a restore has skipped.
pub fn without_skipped(offsets: i64, lag_records: i64) -> i64 {
    if offsets > lag_records { offsets % OFFSETS_SKIPPED } else { offsets }
}

/// The lag of a position; `None` without a local replica.
fn lag_here(
    node: &Node,
    tp: &TopicPartition,
    offset: Offset,
    with_time: bool,
    inflater: &mut Inflater,
) -> Option<Lag> {
    let partition = node.partitions.get(&tp.topic, tp.partition)?;
    let view = partition.view();
    let now = node.clock.now();
    // A client can commit any number.
    let offset = offset.max(Offset::ZERO);
    let mut lag = in_records(&view, offset, &partition.config(), now);
    if !with_time {
        let bytes = view.pieces_of_both_tiers(offset).map(|piece| piece.bytes).sum();
        lag.bytes = Since::new(node.metadata.image().version, bytes);
    }
    // Each request would otherwise block one more thread, and one more connection of another node.
    let with_time = with_time && !node.partitions.log_dir().health().is_blocked();
    let from = offset.max(view.log_start_offset);
    if with_time && from < view.local_start() {
        // The index gives a lower bound. In the last segment of the log, only markers may be left to read.
        let segment = view.remote.find(from).filter(|it| it.end_offset < lag.end_offset);
        let newest_ms = segment.map(|it| it.max_timestamp.0).filter(|ms| *ms >= 0);
        lag.ms = newest_ms.map(|ms| now.0.saturating_sub(ms).max(0));
    } else if with_time {
        // After an error, the time is unknown.
        let report = |error: &ReadError| partition.on_read_error(error);
        lag.next_record = next_record(&view, offset).inspect_err(report).ok().flatten();
        let oldest = if lag.lost > 0 { Some(offset) } else { lag.next_record };
        lag.ms = oldest.and_then(|oldest| {
            let stay = partition.stay(oldest).filter(|_| oldest < lag.end_offset);
            let age = age(&view, oldest, now, inflater).inspect_err(report).ok()??;
            Some(stay.map_or(age, |stay| stay.waited(age)))
        });
    }
    Some(lag)
}

fn in_records(view: &ReadView, offset: Offset, config: &TopicConfig, now: Timestamp) -> Lag {
    let end_offset = view.high_watermark;
    let unread = view.pieces_of_both_tiers(offset).next();
    let deletes = config.retention_ms >= 0 && config.cleanup_policy.delete;
    let next = unread.filter(|piece| deletes && piece.max_timestamp.0 >= 0);
    Lag {
        end_offset,
        records: view.records_between(offset, end_offset),
        readable: view.records_between(offset, view.last_stable_offset),
        ms: None,
        next_record: None,
        lost: (view.log_start_offset - offset).max(0),
        expiring: next.map(|piece| {
            let expires_at = piece.max_timestamp.0.saturating_add(config.retention_ms);
            (piece.records_between(offset, end_offset), expires_at - now.0)
        }),
        retention_ms: config.retention_ms,
        bytes: Since::default(),
    }
}

/// The first offset from `offset` on that is neither a marker nor in an aborted transaction, or the end.
/// It is never before `offset`. `None` if it is further away than [`NEXT_RECORD_READS`] reach.
fn next_record(view: &ReadView, offset: Offset) -> Result<Option<Offset>, ReadError> {
    let mut from = offset.max(view.log_start_offset);
    for bytes_max in NEXT_RECORD_READS {
        if from >= view.high_watermark {
            break;
        }
        let chunk = view.chunk(from..view.high_watermark, bytes_max, PageCache::Fill)?;
        if let Some(batch) = chunk.batches().into_iter().find(Batch::has_data) {
            return Ok(Some(from.max(batch.header.base_offset)));
        }
        from = chunk.end().unwrap_or(from);
    }
    Ok((from >= view.high_watermark).then_some(from))
}

/// The age of the record at `offset`.
fn age(
    view: &ReadView,
    offset: Offset,
    now: Timestamp,
    inflater: &mut Inflater,
) -> Result<Option<i64>, ReadError> {
    if offset >= view.high_watermark {
        return Ok(Some(0));
    }
    let timestamp =
        timestamp_at(view, offset, inflater)?.filter(|&timestamp| timestamp != Timestamp::NONE);
    Ok(timestamp.map(|timestamp| now.0.saturating_sub(timestamp.0).max(0)))
}

/// The time of the first record at or after `offset`.
fn timestamp_at(
    view: &ReadView,
    offset: Offset,
    inflater: &mut Inflater,
) -> Result<Option<Timestamp>, ReadError> {
    let from = offset.max(view.log_start_offset);
    let first = view.scan(from..view.high_watermark, 1, PageCache::Fill).next();
    let Some(batch) = first.transpose()? else { return Ok(None) };
    let header = batch.header;
    if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Ok(Some(header.max_timestamp));
    }
    let Ok(records) = inflater.records(&batch) else {
        // The batch exceeds what is left of the budget.
        return Ok(Some(header.max_timestamp));
    };
    let mut records = records.map_while(Result::ok);
    let record = records.find(|record| header.offset_of(record.offset_delta) >= from);
    Ok(record.map(|record| header.timestamp_of(record.timestamp_delta)))
}
