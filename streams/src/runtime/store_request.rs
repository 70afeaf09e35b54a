//! Requests to a task about its stores, and its replies.

use std::ops::Bound;
use std::sync::mpsc::SyncSender;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vltava_protocol::format::{Newer, from_json};
use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};

use crate::state::store::{FullKey, StateStore};
use crate::task::outcome::{InputRecord, Outcome};

/// The most rows per response.
pub const ROWS_MAX: usize = 1000;
/// A page ends with the row at which its keys and values reach this size.
const PAGE_BYTES: usize = 256 << 10;
/// As the limit of a [`RowRange`], this requests a page and the row after it. Release 1.0 never sends it, so
/// its nodes, which would not notice that a page is cut, get all rows that they request.
pub(crate) const PAGE_AND_NEXT: usize = ROWS_MAX + 1;

/// A full key and its value.
type Row = (Vec<u8>, Vec<u8>);

/// The first of `rows` that `limit` admits, and whether the last of them is the row after a page.
pub(crate) fn limited(rows: impl Iterator<Item = Row>, limit: usize) -> (Vec<Row>, bool) {
    let mut taken = Vec::new();
    let mut bytes = 0;
    for row in rows.take(limit) {
        let is_full = bytes >= PAGE_BYTES || taken.len() == ROWS_MAX;
        bytes += row.0.len() + row.1.len();
        taken.push(row);
        if is_full && limit == PAGE_AND_NEXT {
            return (taken, true);
        }
    }
    (taken, false)
}

/// A request about the stores of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StoreRequest {
    /// Read these rows.
    Rows(RowRange),
    /// Remove the store of this name. If it existed, the reply is [`StoreReply::store_removed`].
    Forget(String),
    /// Once the inputs have been read up to these offsets, by topic, advance time to `until`.
    Finish { ends: Vec<(String, Offset)>, until: Option<Timestamp> },
    /// Whether the sink of this name has written the partition up to `end`. The leader of that partition
    /// replies.
    Written { sink: String, end: Offset },
    /// Records before this time are skipped.
    Start(Timestamp),
    /// Fail the event with this id instead of sending it. The reply has one row if the task has stopped.
    Skip(String),
    /// Explain a record of the input with this index.
    Why { input: usize, record: InputRecord },
}

/// The rows between two full keys, both inclusive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowRange {
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    pub(crate) limit: usize,
    /// Whether the limit keeps the last rows instead of the first.
    pub(crate) from_end: bool,
}

impl RowRange {
    /// Reads the rows from the store of a task that has read its inputs up to `positions`.
    pub(crate) fn read<'t>(
        &self,
        all: &StateStore,
        positions: impl Iterator<Item = (&'t TopicPartition, Offset)>,
    ) -> StoreReply {
        let owned = |(row, value): (FullKey, &[u8])| (row.to_vec(), value.to_vec());
        let rows = || all.scan(Bound::Included(&self.first), Bound::Included(&self.last));
        let rows = if self.first > self.last {
            // The caller may have swapped the bounds.
            Vec::new()
        } else if self.from_end {
            let (mut rows, _) = limited(rows().rev().map(owned), self.limit);
            rows.reverse();
            rows
        } else {
            limited(rows().map(owned), self.limit).0
        };
        let position =
            |(tp, at): (&TopicPartition, Offset)| (tp.topic.to_string(), tp.partition.0, at.0);
        StoreReply { rows, positions: positions.map(position).collect(), ..StoreReply::default() }
    }
}

/// A request to another node.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) request: StoreRequest,
}

/// The text with which another node is asked about the task of a partition.
pub(crate) fn forwarded(tp: &TopicPartition, request: StoreRequest) -> String {
    let (topic, partition) = (tp.topic.to_string(), tp.partition.0);
    let forwarded = ForwardedRequest { topic, partition, request };
    serde_json::to_string(&forwarded).expect("texts and numbers are JSON")
}

/// A request to a task on this node.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) request: StoreRequest,
    pub(crate) reply: SyncSender<StoreReply>,
}

/// A task's reply.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct StoreReply {
    /// Sorted by key.
    pub(crate) rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// Topic, partition and offset.
    pub(crate) positions: Vec<(String, i32, i64)>,
    /// Why the task has rejected the request.
    #[serde(rename = "refusal")]
    pub(crate) rejection: Option<String>,
    /// A [`StoreRequest::Finish`] is complete and its outputs are committed, or a sink has written enough.
    #[serde(default)]
    pub(crate) is_finished: bool,
    /// The response to [`StoreRequest::Why`].
    pub(crate) outcome: Option<Outcome>,
}

impl StoreReply {
    /// The reply to a [`StoreRequest::Forget`] that has removed a store. The protocol between nodes has no
    /// field for that result, and represents it as one row whose key is the name of the store.
    pub(crate) fn store_removed(store: &str) -> Self {
        Self { rows: vec![(store.into(), Vec::new())], ..Self::default() }
    }
}

/// Decodes a request or a reply of another node, and logs one that has unknown content.
pub(crate) fn decode<T: DeserializeOwned>(json: &str) -> Option<T> {
    let log = |error: &serde_json::Error| {
        let error = Newer::new(format!("a query or its reply ({error})"));
        tracing::warn!(%error, "cannot decode a message from a node");
    };
    from_json(json.as_bytes()).inspect_err(log).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_limited_at_either_end_and_may_be_empty() {
        let mut rows = StateStore::default();
        for key in [b"a", b"b", b"c", b"d"] {
            rows.put_by_full_key(key, Some(b""));
        }
        let found = |first: &[u8], last: &[u8], limit, from_end| {
            let range = RowRange { first: first.to_vec(), last: last.to_vec(), limit, from_end };
            let reply = range.read(&rows, std::iter::empty());
            reply.rows.into_iter().flat_map(|(key, _)| key).collect::<Vec<_>>()
        };
        assert_eq!(found(b"a", b"c", 9, false), b"abc");
        assert_eq!(found(b"a", b"c", 2, false), b"ab");
        assert_eq!(found(b"a", b"c", 2, true), b"bc");
        assert_eq!(found(b"c", b"a", 9, false), b"");
    }

    #[test]
    fn a_page_is_limited_by_rows_and_by_bytes() {
        for (rows, bytes, limit, expected) in [
            (ROWS_MAX, 1, PAGE_AND_NEXT, (ROWS_MAX, false)),
            (2 * ROWS_MAX, 1, PAGE_AND_NEXT, (ROWS_MAX + 1, true)),
            (2, PAGE_BYTES / 2, PAGE_AND_NEXT, (2, false)),
            (9, PAGE_BYTES / 2, PAGE_AND_NEXT, (3, true)),
            (9, 2 * PAGE_BYTES, PAGE_AND_NEXT, (2, true)),
            (9, PAGE_BYTES, ROWS_MAX, (9, false)),
        ] {
            let (taken, is_cut) = limited((0..rows).map(|_| (Vec::new(), vec![0; bytes])), limit);
            assert_eq!((taken.len(), is_cut), expected, "{rows} rows of {bytes} bytes");
        }
    }

    #[test]
    fn requests_and_replies_match_their_samples() {
        let mut samples = vltava_samples::Samples::new("pipeline-queries");
        samples.json::<ForwardedRequest>("request");
        samples.json::<StoreReply>("reply");
        samples.check();
    }
}
