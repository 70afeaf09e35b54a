//! Offsets that a producer commits with its transaction: TxnOffsetCommit, and the end of the transaction.
//!
//! They are *pending* until the transaction is decided. A pending offset is a record of its own, and the
//! decision turns it into an ordinary one, in the same batch. So `__consumer_offsets` needs no markers, and
//! every reader of the log sees committed offsets only.
//!
//! **A pending offset names its transaction**, as the decision does. So a decision that arrives late or twice
//! does not touch the offsets of the next transaction.
//!
//! **Of two commits of a partition, the later record counts**, not the one that is decided last, as in Kafka.
//! So an ordinary commit drops the pending ones before it, and so does the commit of a later pending one.

use std::collections::BTreeMap;

use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{ProducerId, Timestamp, TopicPartition};
use vltava_protocol::record::TransactionResult;
use vltava_storage::bugs::{Bug, planted};

use super::ids::GroupId;
use super::offsets::check_commit;
use super::records::{GroupRecord, OffsetKey, PendingKey, PendingOffset};
use super::request::{EndedTransaction, TransactionalCommit};
use super::response::{GroupResponse, Outcome};
use super::store::AfterCommit;
use super::{Effect, GroupShard, Token};

/// How many ended transactions are remembered. Verifying a request takes much less time than this many
/// transactions.
const ENDED_MAX: usize = 10_000;

/// The newest ended transaction of each producer, on a leader. Offsets that arrive later are rejected.
#[derive(Debug, Default)]
pub(crate) struct EndedTransactions(BTreeMap<ProducerId, Timestamp>);

impl EndedTransactions {
    fn insert(&mut self, producer: ProducerId, started: Timestamp) {
        if self.0.len() >= ENDED_MAX {
            // Drops the older half, by start time.
            let mut starts: Vec<_> = self.0.values().copied().collect();
            let (_, middle, _) = starts.select_nth_unstable(ENDED_MAX / 2);
            let middle = *middle;
            self.0.retain(|_, started| *started > middle);
        }
        let newest = self.0.entry(producer).or_insert(started);
        *newest = (*newest).max(started);
    }

    fn has(&self, producer: ProducerId, started: Timestamp) -> bool {
        self.0.get(&producer).is_some_and(|newest| started <= *newest)
    }
}

impl GroupShard {
    /// TxnOffsetCommit. The transaction must have been verified by its coordinator.
    pub(crate) fn commit_in_transaction(
        &mut self,
        token: Token,
        group_id: &GroupId,
        request: TransactionalCommit,
        now: Timestamp,
        out: &mut Vec<Effect>,
    ) -> Outcome {
        let TransactionalCommit { producer, started, commit } = request;
        if self.ended.has(producer, started) {
            // Clients repeat the request, and the transaction is verified again.
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        let knows_errors = commit.knows_group_id_not_found;
        match self.groups.get(group_id) {
            // As in Kafka (`OffsetMetadataManager.validateTransactionalOffsetCommit`): before KIP-1319,
            // producers do not know the error of the new protocol, and could not even abort.
            Some(group) => check_commit(group, &commit, true).map_err(|error| match error {
                ErrorCode::StaleMemberEpoch if !knows_errors => ErrorCode::IllegalGeneration,
                error => error,
            })?,
            None if commit.generation < 0 => {}
            None if knows_errors => return Err(ErrorCode::GroupIdNotFound),
            None => return Err(ErrorCode::IllegalGeneration),
        }
        self.with_classic(group_id, now, out, |group, cx| {
            group.committed_offsets(&commit.member_id, cx);
        });
        let (offsets, results) = self.new_offsets(group_id, commit, now);
        let response = GroupResponse::OffsetCommit(results);
        if offsets.is_empty() {
            return Ok(Some(response));
        }
        let first = self.store.pending.range(&PendingKey::first());
        let order = first.map(|(_, pending)| pending.order).max().map_or(0, |last| last + 1);
        let pending = |(OffsetKey { group_id, tp }, offset)| {
            let key = PendingKey { group_id, tp, producer };
            GroupRecord::Pending(key, Some(PendingOffset { order, started, offset }))
        };
        let records = offsets.into_iter().map(pending).collect();
        self.make_simple(group_id, now);
        self.store.append(records, Some(AfterCommit::Reply(token, response)), out);
        Ok(None)
    }

    /// Commits or drops the pending offsets of a producer, for all groups of this partition.
    pub(crate) fn end_transaction(
        &mut self,
        token: Token,
        EndedTransaction { producer, started, result }: EndedTransaction,
        out: &mut Vec<Effect>,
    ) {
        if let Some(started) = started {
            self.ended.insert(producer, started);
        }
        let pending = self.store.pending.range(&PendingKey::first());
        let started = started.filter(|_| !planted(Bug::DecisionWithoutName));
        let is_meant = |it: &PendingOffset| started.is_none_or(|started| it.started <= started);
        let of_producer = pending.filter(|(key, it)| key.producer == producer && is_meant(it));
        let ended: Vec<_> = of_producer.map(|(key, value)| (key.clone(), value.clone())).collect();
        let mut records = Vec::with_capacity(2 * ended.len());
        for (key, PendingOffset { order, started: own, offset }) in ended {
            // Offsets of an earlier transaction are left if its decision was lost.
            if result == TransactionResult::Commit && started.is_none_or(|started| own == started) {
                let PendingKey { group_id, tp, .. } = &key;
                records.extend(self.drop_pending(group_id, tp, |it| it.order < order));
                let key = OffsetKey { group_id: group_id.clone(), tp: tp.clone() };
                records.push(GroupRecord::Offset(key, Some(offset)));
            }
            records.push(GroupRecord::Pending(key, None));
        }
        if records.is_empty() {
            // This node may have been deposed, and the next leader may have the offsets. Only a commit rules
            // that out.
            records
                .push(GroupRecord::Pending(PendingKey { producer, ..PendingKey::first() }, None));
        }
        self.store.append_in_batches(records, out);
        self.store.reply_after_last(token, GroupResponse::TransactionEnded, out);
    }

    /// The producers with pending offsets, and the start of the newest transaction that has any.
    pub fn open_transactions(&self) -> BTreeMap<ProducerId, Timestamp> {
        let mut open = BTreeMap::new();
        for (key, pending) in self.store.pending.range(&PendingKey::first()) {
            let last = open.entry(key.producer).or_insert(pending.started);
            *last = pending.started.max(*last);
        }
        open
    }

    /// Tombstones for some of the pending offsets of a partition.
    pub(crate) fn drop_pending(
        &self,
        group_id: &GroupId,
        tp: &TopicPartition,
        is_dropped: impl Fn(&PendingOffset) -> bool,
    ) -> Vec<GroupRecord> {
        let from = PendingKey::first_of(group_id, tp);
        let pending = self.store.pending.range(&from);
        let of_it = pending.take_while(|(key, _)| key.group_id == *group_id && key.tp == *tp);
        let dropped = of_it.filter(|(_, pending)| is_dropped(pending));
        dropped.map(|(key, _)| GroupRecord::Pending(key.clone(), None)).collect()
    }

    /// Tombstones for all pending offsets of a group.
    pub(crate) fn drop_pending_of(&self, group_id: &GroupId) -> Vec<GroupRecord> {
        let pending = self.store.pending_of(group_id);
        pending.map(|key| GroupRecord::Pending(key.clone(), None)).collect()
    }
}
