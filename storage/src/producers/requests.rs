//! Requests with an idempotency key. Each is a producer with a single batch: its id is the hash of the key,
//! its first sequence the hash of the body.
//!
//! So a repeated request is a duplicate, and another request with the same key is out of order. There can be
//! many more of them than of ordinary producers, and the table is written with every snapshot. So only the
//! newest are kept, and only for a short time.

use std::collections::HashMap;

use vltava_protocol::ids::{Offset, ProducerId, Timestamp};
use vltava_protocol::record::batch::BatchHeader;

use super::chunks::Chunks;
use super::{Admission, Batch, ProducerError};

/// The most requests kept per partition; the oldest are dropped.
pub const REQUESTS_MAX: usize = 100_000;
/// How long a request is kept.
pub const REQUEST_EXPIRATION_MS: i64 = 600_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Request {
    pub(super) producer: ProducerId,
    pub(super) batch: Batch,
    /// When this process appended it, or first noticed it.
    seen: Option<Timestamp>,
}

/// The requests of a partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Requests {
    /// By the base offset of their batch, so in the order of the log.
    in_order: Chunks<Offset, Request>,
    /// The base offset of each request's batch.
    offsets: HashMap<ProducerId, Offset>,
}

impl Requests {
    pub(super) fn apply(&mut self, producer: ProducerId, batch: Batch, now: Option<Timestamp>) {
        if let Some(earlier) = self.offsets.insert(producer, batch.base_offset) {
            self.in_order.remove(&earlier);
        }
        let request = || Request { producer, batch, seen: now };
        self.in_order.get_or_insert(batch.base_offset, request);
        if self.in_order.len() > REQUESTS_MAX {
            self.forget_oldest();
        }
    }

    /// Checks a batch as if `ahead`, the last earlier one of its producer, were already in the log.
    pub(super) fn check(
        &self,
        header: &BatchHeader,
        ahead: Option<&BatchHeader>,
        now: Timestamp,
    ) -> Result<Admission, ProducerError> {
        let producer = header.producer_id;
        let kept = || self.find(producer).filter(|request| !is_expired(request, now));
        let earlier = ahead.map(Batch::of).or_else(|| kept().map(|request| request.batch));
        match earlier {
            None => Ok(Admission::Append),
            Some(earlier) if earlier.is_twin_of(header) => Ok(earlier.duplicate()),
            Some(Batch { last_sequence: last, .. }) => {
                let got = header.base_sequence;
                Err(ProducerError::OutOfOrderSequence { producer, got, last })
            }
        }
    }

    /// Removes old requests. For those that this process has not seen, the time starts at the first call.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.in_order.change(|request| request.seen.is_none(), |request| request.seen = Some(now));
        while self.in_order.iter().next().is_some_and(|(_, oldest)| is_expired(oldest, now)) {
            self.forget_oldest();
        }
    }

    pub(super) fn get(&self, producer: ProducerId) -> Option<&Batch> {
        self.find(producer).map(|request| &request.batch)
    }

    /// The requests, oldest first.
    pub(super) fn in_order(&self) -> &Chunks<Offset, Request> {
        &self.in_order
    }

    pub(super) fn producers(&self) -> impl Iterator<Item = ProducerId> {
        self.in_order.iter().map(|(_, request)| request.producer)
    }

    pub(super) fn len(&self) -> usize {
        self.in_order.len()
    }

    fn find(&self, producer: ProducerId) -> Option<&Request> {
        self.in_order.get(self.offsets.get(&producer)?)
    }

    fn forget_oldest(&mut self) {
        let oldest = self.in_order.iter().next().map(|(offset, _)| *offset);
        if let Some(oldest) = oldest.and_then(|offset| self.in_order.remove(&offset)) {
            self.offsets.remove(&oldest.producer);
        }
    }
}

fn is_expired(request: &Request, now: Timestamp) -> bool {
    request.seen.is_some_and(|seen| now.0.saturating_sub(seen.0) >= REQUEST_EXPIRATION_MS)
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::{LeaderEpoch, ProducerEpoch, Sequence};
    use vltava_protocol::record::batch::Attributes;

    use super::*;
    use crate::ids::LogIndex;
    use crate::producers::ProducerTable;

    fn request(key: i64, body: i32, records: i32, offset: i64) -> BatchHeader {
        BatchHeader {
            base_offset: Offset(offset),
            batch_length: 49,
            leader_epoch: LeaderEpoch(1),
            magic: 2,
            crc: 0,
            attributes: Attributes(0),
            last_offset_delta: records - 1,
            base_timestamp: Timestamp(offset),
            max_timestamp: Timestamp(offset),
            producer_id: ProducerId(ProducerId::FIRST_OF_REQUESTS.0 + key),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(body),
            record_count: records,
        }
    }

    /// `Ok(None)` for an append, `Ok(Some(offset))` for a duplicate.
    fn verdict(table: &ProducerTable, header: &BatchHeader, now: i64) -> Result<Option<i64>, ()> {
        match table.check(header, std::iter::empty(), Timestamp(now), i64::MAX) {
            Ok(Admission::Append) => Ok(None),
            Ok(Admission::Duplicate { base_offset, .. }) => Ok(Some(base_offset.0)),
            Err(ProducerError::OutOfOrderSequence { .. }) => Err(()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn idempotency_key_is_valid_for_one_body() {
        let mut table = ProducerTable::default();
        assert_eq!(verdict(&table, &request(1, 70, 2, 0), 0), Ok(None));
        table.apply(&request(1, 70, 2, 5), Some(Timestamp(0)));
        assert_eq!(verdict(&table, &request(1, 70, 2, 0), 0), Ok(Some(5)));
        assert_eq!(verdict(&table, &request(1, 70, 3, 0), 0), Err(()), "a record more");
        assert_eq!(verdict(&table, &request(1, 72, 2, 0), 0), Err(()), "its sequence would follow");
        assert_eq!(verdict(&table, &request(2, 70, 2, 0), 0), Ok(None), "another key");
        let (first, again) = (request(3, 9, 1, 7), request(3, 9, 1, 0));
        let ahead = table.check(&again, [&first].into_iter(), Timestamp(0), i64::MAX);
        assert!(matches!(ahead, Ok(Admission::Duplicate { base_offset: Offset(7), .. })));
    }

    #[test]
    fn old_and_excess_requests_are_evicted() {
        let mut table = ProducerTable::default();
        table.apply(&request(1, 70, 1, 0), Some(Timestamp(0)));
        assert_eq!(verdict(&table, &request(1, 71, 1, 0), REQUEST_EXPIRATION_MS - 1), Err(()));
        assert_eq!(verdict(&table, &request(1, 71, 1, 0), REQUEST_EXPIRATION_MS), Ok(None));
        table.apply(&request(1, 71, 1, 1), Some(Timestamp(REQUEST_EXPIRATION_MS)));
        assert_eq!(table.len(), 1, "one batch a key");
        table.expire(Timestamp(2 * REQUEST_EXPIRATION_MS - 1), i64::MAX);
        assert_eq!(table.len(), 1);
        table.expire(Timestamp(2 * REQUEST_EXPIRATION_MS), i64::MAX);
        assert!(table.is_empty());
        for number in 0..=REQUESTS_MAX as i64 {
            table.apply(&request(number, 1, 1, 10 + number), None);
        }
        assert_eq!(table.len(), REQUESTS_MAX);
        assert_eq!(verdict(&table, &request(0, 2, 1, 0), 0), Ok(None), "it made room");
        assert_eq!(verdict(&table, &request(1, 2, 1, 0), 0), Err(()));
    }

    #[test]
    fn snapshots_keep_requests_in_order() {
        let mut table = ProducerTable::default();
        for (key, offset) in [(9, 0), (3, 1), (7, 2)] {
            table.apply(&request(key, 70, 1, offset), None);
        }
        let file = table.encode(LogIndex(40), LeaderEpoch(3));
        let (_, _, read) = ProducerTable::decode(&file).unwrap().unwrap();
        assert_eq!(read, table);
    }
}
