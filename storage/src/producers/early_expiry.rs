//! Expiry before `producer.id.expiration.ms`, for a node that has too many producers.
//!
//! **Invariant:** it can only duplicate a late retry, and never loses a record. So it spares tasks, and each
//! producer that has had a transaction here: without its state, a late marker could abort its next one.

use vltava_protocol::ids::{ProducerId, Timestamp};

use super::{Entry, ProducerTable, is_idle};

impl ProducerTable {
    /// The number of producers, without requests with an idempotency key.
    pub fn count_without_requests(&self) -> usize {
        self.entries.len()
    }

    /// The producers that may expire early, each with the time since this process last saw it, in ms.
    pub fn idle_times(&self, now: Timestamp) -> impl Iterator<Item = (ProducerId, i64)> {
        self.entries.iter().filter(|(producer, entry)| may_expire_early(**producer, entry)).map(
            move |(producer, entry)| {
                (*producer, entry.seen.map_or(0, |seen| now.0.saturating_sub(seen.0)))
            },
        )
    }

    /// Removes those of the `candidates` that may expire early, and have been idle for their expiration in
    /// ms. A candidate may have written a batch since it was chosen.
    pub fn expire_early(&mut self, now: Timestamp, candidates: &[(ProducerId, i64)]) {
        for (producer, expiration_ms) in candidates {
            let is_due = |entry: &Entry| {
                may_expire_early(*producer, entry) && is_idle(entry, now, *expiration_ms)
            };
            if self.entries.get(producer).is_some_and(is_due) {
                self.entries.remove(producer);
            }
        }
    }
}

fn may_expire_early(producer: ProducerId, entry: &Entry) -> bool {
    !producer.is_task() && entry.transaction.is_none() && entry.ended.is_none()
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Sequence;
    use vltava_protocol::record::batch::{Attributes, BatchHeader};

    use super::*;
    use crate::log::model::idempotent_batch;
    use crate::producers::EndedTransaction;

    #[test]
    fn only_idle_producers_without_transactions_expire_early() {
        let (idle, active, replicated, spared, open, ended) = (1, 2, 3, 4, 5, 6);
        let task = ProducerId::FIRST_OF_TASKS.0;
        let header = |producer| BatchHeader::parse(&idempotent_batch(producer, 0, 0, 1)).unwrap();
        let mut table = ProducerTable::default();
        let start = Some(Timestamp(0));
        for producer in [idle, spared, task] {
            table.apply(&header(producer), start);
        }
        table.apply(&header(active), Some(Timestamp(1)));
        table.apply(&header(replicated), None);
        let attributes = Attributes(0).with_transactional();
        table.apply(&BatchHeader { attributes, ..header(open) }, start);
        let attributes = attributes.with_control();
        let marker = BatchHeader { attributes, base_sequence: Sequence::NONE, ..header(ended) };
        let transaction = EndedTransaction { start: Timestamp(0), coordinator_epoch: 0 };
        table.apply_marker(&marker, transaction, start);

        let now = Timestamp(100);
        let times: Vec<_> = table.idle_times(now).map(|(producer, ms)| (producer.0, ms)).collect();
        assert_eq!(times, [(idle, 100), (active, 99), (replicated, 0), (spared, 100)]);
        let candidates = [idle, active, replicated, open, ended, task, 99];
        table.expire_early(now, &candidates.map(|producer| (ProducerId(producer), 100)));
        let kept: Vec<_> = table.producers().map(|producer| producer.0).collect();
        assert_eq!(kept, [active, replicated, spared, open, ended, task]);
    }
}
