//! Checks that no identifier is assigned again after a loss. The offsets and epochs of the partition itself
//! are in the [checker](super::checker).
//!
//! 1. Before each loss of metadata, and at the end, records that are then lost assign one id of each kind,
//!    and add a partition. All numbers are higher than those of the time before.
//! 2. The partition also stands for one of `__transaction_state`: each acknowledged record initializes a
//!    producer on a real coordinator that has replayed the leader's log. No two get the same id and epoch.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vltava_coordinator::replay::{self, ReplayError, Replayed};
use vltava_coordinator::shard::{CoordinatorShard, Effect, Token};
use vltava_coordinator::transaction::request::{InitRequest, TransactionRequest};
use vltava_coordinator::transaction::{IdExpiry, TransactionShard};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::{ClusterVersion, MetadataImage, decide};
use vltava_protocol::ids::{Offset, ProducerId, Timestamp};
use vltava_storage::log::OFFSETS_SKIPPED;
use vltava_storage::read_view::ReadView;

use super::checker::Record;
use super::metadata::{KEY, TOPIC};
use crate::checker::{Violation, violated};

/// How many numbers of each kind the lost records use, and how many epochs the added partition uses.
const USED: i64 = 1_000;

#[derive(Default)]
pub(super) struct Ids {
    /// The highest number of each kind that lost metadata has used.
    used: BTreeMap<&'static str, i64>,
    /// The coordinator's record for which each acknowledged record stands, as a key and a value.
    states: BTreeMap<Offset, (Bytes, Option<Bytes>)>,
    producers: BTreeSet<(i64, i16)>,
}

impl Ids {
    /// Invariant 1.
    pub(super) fn assign(&mut self, image: &MetadataImage) -> Result<(), Violation> {
        let (_, producers) = decide::allocate_producer_ids(image)?;
        let mut firsts = vec![
            ("producer id", producers.start, USED),
            ("schema id", i64::from(image.highest_schema_id) + 1, USED),
            ("replica id", image.next_replica_id as i64, USED),
            ("replica id of the metadata", image.next_controller_id as i64, USED),
        ];
        // Earlier cluster versions cannot store where an added partition begins.
        if image.version >= ClusterVersion::V7 {
            let (mut image, added) = (image.clone(), vec![vec![(image.next_replica_id, 0)]]);
            image.apply(image.applied, MetadataRecord::Partitions { id: KEY.0, added })?;
            let added = &image.topic(TOPIC).expect("the topic is never deleted").partitions[1];
            let founder = added.founders[0];
            firsts.extend([
                ("offset of an added partition", added.first_offset(founder).0, OFFSETS_SKIPPED),
                ("epoch of an added partition", added.first_state(founder).vote.term as i64, USED),
            ]);
        }
        for (kind, first, count) in firsts {
            if self.used.insert(kind, first + count).is_some_and(|used| first <= used) {
                violated!("the {kind} {first} is assigned again after a loss of metadata");
            }
        }
        Ok(())
    }

    /// Before cluster version 6, a partition that restarts empty may assign its offsets again.
    pub(super) fn forget_offsets(&mut self) {
        self.states.clear();
    }

    /// Invariant 2, for a record that the replica with this view has acknowledged. Returns whether the
    /// producer has got a new id although the coordinator knew one.
    pub(super) fn initialize(
        &mut self,
        record: Record,
        view: &ReadView,
    ) -> Result<bool, Violation> {
        let offset = record.info.base_offset;
        // A coordinator with a damaged log serves no request.
        let Some(mut shard) = self.load(view, offset) else { return Ok(false) };
        let was_known = shard.get("id").is_some();
        let (fresh, mut effects) = (ProducerId(record.number.into()), Vec::new());
        let request = InitRequest { timeout_ms: 1, expected: None, fresh: Some(fresh) };
        shard.on_elected(Timestamp(0), &mut effects);
        let request = ("id".into(), TransactionRequest::Init(request));
        shard.handle(Token(0), request, Timestamp(0), &mut effects);
        let Some(Effect::Append { records, .. }) = effects.pop() else {
            violated!("the coordinator initializes no producer");
        };
        let producer = records[0].value.as_ref().expect("it is no tombstone").producer();
        if !self.producers.insert((producer.id.0, producer.epoch.0)) {
            violated!("{producer:?} is assigned twice");
        }
        self.states.insert(offset, TransactionShard::encode(&records[0]));
        Ok(was_known && producer.id == fresh)
    }

    /// A coordinator that has replayed the log up to `end`, if that can be read.
    fn load(&self, view: &ReadView, end: Offset) -> Option<TransactionShard> {
        let expiry = IdExpiry { after_ms: i64::MAX, interval_ms: i64::MAX };
        let mut shard = TransactionShard::new(expiry);
        let replayed = replay::visit::<ReplayError>(view, Offset::ZERO, |offset, replayed| {
            match (replayed, self.states.get(&offset)) {
                _ if offset >= end => {}
                (Replayed::Record { producer, .. }, Some((key, value))) => {
                    let (key, value) = (Some(&key[..]), value.as_deref());
                    shard.replay(Replayed::Record { producer, key, value })?;
                }
                (Replayed::Loss, _) => shard.replay(replayed)?,
                _ => {}
            }
            Ok(())
        });
        (replayed.is_ok() && view.high_watermark >= end).then_some(shard)
    }
}
