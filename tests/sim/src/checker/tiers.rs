//! Tiered logs: their objects have other batches than were committed, and no aborted records.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use vltava_protocol::ids::{LeaderEpoch, Offset};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::control::{InternalBatch, InternalKind};
use vltava_protocol::record::{EndTxnMarker, TransactionResult};
use vltava_storage::remote_index::RemoteSegment;

use super::Model;
use super::tables::{Record, records_of};

impl Model {
    /// The segments of all committed uploads.
    pub(crate) fn uploads(&self) -> impl Iterator<Item = RemoteSegment> {
        let internal = self.entries.iter().filter(|entry| entry.is_internal);
        internal.filter_map(|entry| match InternalBatch::parse(&entry.bytes) {
            Ok((InternalKind::Uploaded, body)) => RemoteSegment::decode(&body),
            _ => None,
        })
    }

    /// The leader epoch of a committed offset.
    pub(crate) fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let at = self.entries.partition_point(|entry| entry.end_offset <= offset);
        self.entries.get(at).map(|entry| entry.epoch)
    }

    /// The records in `offsets`, without those of open and aborted transactions.
    pub(crate) fn visible_records(&self, offsets: Range<Offset>) -> Vec<Record> {
        let mut committing = BTreeSet::new();
        let mut records = Vec::new();
        let entries = self.entries.iter().rev().take_while(|it| it.end_offset > offsets.start);
        for entry in entries.filter(|it| !it.is_internal && !it.bytes.is_empty()) {
            let header = BatchHeader::parse(&entry.bytes).expect("the model has checked it");
            let attributes = header.attributes;
            let producer = header.producer_id;
            if attributes.is_control() && is_abort(&entry.bytes) {
                committing.remove(&producer);
            } else if attributes.is_control() {
                committing.insert(producer);
            } else if entry.base_offset < offsets.end
                && (!attributes.is_transactional() || committing.contains(&producer))
            {
                records.extend(records_of(&entry.bytes));
            }
        }
        records.retain(|record| offsets.contains(&record.offset));
        records.sort_unstable_by_key(|record| record.offset);
        records
    }
}

/// Whether a control batch aborts its transaction.
pub(crate) fn is_abort(batch: &Bytes) -> bool {
    EndTxnMarker::parse(batch).is_ok_and(|marker| marker.result == TransactionResult::Abort)
}
