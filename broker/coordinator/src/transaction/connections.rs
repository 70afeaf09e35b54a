//! Distinguishes a late EndTxn from a current one, for clients of the old protocol.
//!
//! Their epoch stays the same from one transaction to the next. So an EndTxn that its client abandoned, and
//! retried on a new connection, would end the *next* transaction when it arrives after all (Jepsen's report
//! on Bufstream 0.1.0, KAFKA-17754). But it is the last request on its connection. So an EndTxn counts only
//! if its connection has carried another request during the open transaction. Otherwise it gets an error that
//! makes a live client retry it. That includes the first one after a failover.

use std::collections::{BTreeMap, VecDeque};

use super::records::TransactionalId;

/// How many connections are remembered for a transaction. Most clients have one.
const CONNECTIONS_MAX: usize = 16;

/// The connections that were used during the open transaction of each id, the oldest first. Only the leader
/// knows them.
#[derive(Debug, Default)]
pub(super) struct Connections(BTreeMap<TransactionalId, VecDeque<u64>>);

impl Connections {
    /// Records a request. Returns whether it is the first one on its connection during this transaction.
    pub(super) fn insert(&mut self, id: &TransactionalId, connection: u64) -> bool {
        let known = self.0.entry(id.clone()).or_default();
        if known.contains(&connection) {
            return false;
        }
        if known.len() == CONNECTIONS_MAX {
            known.pop_front();
        }
        known.push_back(connection);
        true
    }

    /// The transaction is complete.
    pub(super) fn remove(&mut self, id: &TransactionalId) {
        self.0.remove(id);
    }
}
