//! Counts the transactional ids of each user, and the partitions in their transactions.
//!
//! An id counts for its *owner*: the first user with limits who has changed it. The owner is part of the id's
//! state, so the next coordinator knows it.

use std::collections::BTreeMap;
use std::sync::Arc;

use vltava_metadata::limits::{Charge, Exceeded, Limit, UserLimits};

use super::records::{TransactionMetadata, TransactionalId};
use crate::group::ids::Text;

/// The usage of each owner in one shard. Only a leader has any.
#[derive(Debug, Default)]
pub(super) struct TransactionUsages {
    pub(super) limits: Arc<UserLimits>,
    owners: BTreeMap<Text, TransactionUsage>,
}

#[derive(Debug)]
struct TransactionUsage {
    ids: Charge,
    partitions: Charge,
}

impl TransactionUsage {
    fn new(limits: &Arc<UserLimits>, user: &str) -> Self {
        let [ids, partitions] = [Limit::TransactionalIds, Limit::TransactionPartitions]
            .map(|limit| limits.charge(limit, user));
        Self { ids, partitions }
    }
}

impl TransactionUsages {
    /// Checks a change that `user` asks for. A new id gets `user` as its owner, and so does one without an
    /// owner that gets more partitions.
    pub(super) fn admit(
        &self,
        user: &str,
        id: &TransactionalId,
        current: Option<&TransactionMetadata>,
        next: &mut TransactionMetadata,
    ) -> Result<(), Exceeded> {
        let added =
            next.partitions.len().saturating_sub(current.map_or(0, |it| it.partitions.len()));
        if let Some(usage) = next.owner.as_ref().and_then(|owner| self.owners.get(owner)) {
            return usage.partitions.check(added);
        }
        if current.is_none() {
            self.limits.check(Limit::NameBytes, user, id.len())?;
        } else if added == 0 {
            return Ok(());
        }
        let usage = TransactionUsage::new(&self.limits, user);
        usage.ids.check(1)?;
        usage.partitions.check(next.partitions.len())?;
        next.owner = Some(user.into());
        Ok(())
    }

    /// Notes that the state of an id is replaced.
    pub(super) fn replace(
        &mut self,
        old: Option<&TransactionMetadata>,
        new: Option<&TransactionMetadata>,
    ) {
        if let Some(TransactionMetadata { owner: Some(owner), partitions, .. }) = new {
            let new = || TransactionUsage::new(&self.limits, owner);
            let usage = self.owners.entry(owner.clone()).or_insert_with(new);
            usage.ids.set(usage.ids.amount() + 1);
            usage.partitions.set(usage.partitions.amount() + partitions.len());
        }
        if let Some(TransactionMetadata { owner: Some(owner), partitions, .. }) = old {
            let usage = self.owners.get_mut(owner).expect("every state was counted");
            usage.ids.set(usage.ids.amount() - 1);
            usage.partitions.set(usage.partitions.amount() - partitions.len());
            if usage.ids.amount() == 0 {
                self.owners.remove(owner);
            }
        }
    }

    /// Counts these states, and forgets all others.
    pub(super) fn recount<'a>(&mut self, states: impl Iterator<Item = &'a TransactionMetadata>) {
        self.owners.clear();
        states.for_each(|state| self.replace(None, Some(state)));
    }
}
