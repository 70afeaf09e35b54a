//! The leader of a partition, and the errors for clients that believe in another one.

use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId};

/// The leader of a partition, as known to this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The node that leads.
    pub leader: Option<NodeId>,
    /// The epoch of the last known leader. A candidate's term is no epoch yet.
    pub epoch: LeaderEpoch,
    /// This node leads.
    pub is_leader: bool,
    /// An entry of this epoch is committed, so the leader knows the true high watermark.
    pub confirmed: bool,
    /// The local replica is out of service: fenced, or its disk failed. If it is the only one, this node
    /// still leads, so that what is intact can be read.
    pub is_offline: bool,
}

impl Leadership {
    /// No leader is known.
    pub const UNKNOWN: Self = Self {
        leader: None,
        epoch: LeaderEpoch(0),
        is_leader: false,
        confirmed: false,
        is_offline: false,
    };

    /// Checks that this node leads, and that the client has the current epoch. The epoch is checked first, as
    /// in Kafka (`Partition.checkCurrentLeaderEpoch`).
    pub fn check(&self, believed: LeaderEpoch) -> Result<(), ErrorCode> {
        if self.is_offline && !self.is_leader {
            Err(ErrorCode::KafkaStorageError)
        } else if believed != LeaderEpoch::NONE && believed < self.epoch {
            Err(ErrorCode::FencedLeaderEpoch)
        } else if believed != LeaderEpoch::NONE && believed > self.epoch {
            Err(ErrorCode::UnknownLeaderEpoch)
        } else if self.is_leader {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower)
        }
    }

    /// The node at which a client should retry after the error `code`. A leader that is transferring its
    /// leadership knows none: if it named itself, the client would retry there at once.
    pub fn redirect(&self, code: ErrorCode) -> Option<NodeId> {
        self.leader.filter(|_| !self.is_leader || code != ErrorCode::NotLeaderOrFollower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn epoch_is_checked_before_the_role() {
        let at = |is_leader| Leadership {
            epoch: LeaderEpoch(5),
            is_leader,
            confirmed: true,
            ..Leadership::UNKNOWN
        };
        for (believed, is_leader, expected) in [
            (-1, true, Ok(())),
            (5, true, Ok(())),
            (-1, false, Err(ErrorCode::NotLeaderOrFollower)),
            (5, false, Err(ErrorCode::NotLeaderOrFollower)),
            (4, true, Err(ErrorCode::FencedLeaderEpoch)),
            (4, false, Err(ErrorCode::FencedLeaderEpoch)),
            (6, true, Err(ErrorCode::UnknownLeaderEpoch)),
        ] {
            assert_eq!(at(is_leader).check(LeaderEpoch(believed)), expected, "{believed}");
        }
    }

    #[test]
    fn leader_that_rejects_requests_does_not_redirect_to_itself() {
        let node = Some(NodeId(1));
        for (leader, is_leader, code, expected) in [
            (node, false, ErrorCode::NotLeaderOrFollower, node),
            (node, true, ErrorCode::NotLeaderOrFollower, None),
            (node, true, ErrorCode::FencedLeaderEpoch, node),
            (None, false, ErrorCode::NotLeaderOrFollower, None),
        ] {
            let leadership = Leadership { leader, is_leader, ..Leadership::UNKNOWN };
            assert_eq!(leadership.redirect(code), expected, "{leadership:?}, {code:?}");
        }
    }
}
