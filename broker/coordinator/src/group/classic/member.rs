//! One member of a classic group.

use std::collections::BTreeSet;

use bytes::Bytes;
use vltava_protocol::ids::Timestamp;

use crate::group::Token;
use crate::group::client::{Client, Protocol};
use crate::group::history::Participant;
use crate::group::ids::{InstanceId, MemberId, Text};
use crate::group::records::MemberMetadata;
use crate::group::request::JoinRequest;

/// A member's parked request. Its connection may have closed since then. The member still counts as waiting,
/// until its session times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// `None` if the client no longer waits.
    pub token: Option<Token>,
}

impl Waiting {
    /// Clears the token if it is this one.
    pub fn forget(&mut self, token: Token) {
        if self.token == Some(token) {
            self.token = None;
        }
    }
}

#[derive(Clone, Debug)]
pub struct Member {
    /// `group.instance.id` of a static member.
    pub instance_id: Option<InstanceId>,
    pub client: Client,
    /// How long a rebalance waits for the member.
    pub rebalance_timeout_ms: i32,
    /// How long the member may go without a heartbeat.
    pub session_timeout_ms: i32,
    /// The supported protocols in order of preference, without duplicates.
    pub protocols: Vec<Protocol>,
    pub assignment: Bytes,
    /// Whether the member has never been sent a generation. It may not know its id yet.
    pub is_new: bool,
    /// The parked JoinGroup.
    pub join: Option<Waiting>,
    /// The parked SyncGroup.
    pub sync: Option<Waiting>,
    /// When the session expires.
    pub session_deadline: Timestamp,
    /// The time of the last JoinGroup.
    pub joined_at: Timestamp,
}

impl Member {
    /// A member that joins for the first time.
    pub fn new(request: &JoinRequest, now: Timestamp) -> Self {
        let mut member = Self {
            instance_id: request.instance_id.clone(),
            client: request.client.clone(),
            rebalance_timeout_ms: 0,
            session_timeout_ms: 0,
            protocols: Vec::new(),
            assignment: Bytes::new(),
            is_new: true,
            join: None,
            sync: None,
            session_deadline: now,
            joined_at: now,
        };
        member.update(request, now);
        member
    }

    /// Applies the values of another JoinGroup.
    pub fn update(&mut self, request: &JoinRequest, now: Timestamp) {
        self.rebalance_timeout_ms = request.rebalance_timeout_ms;
        self.session_timeout_ms = request.session_timeout_ms;
        self.protocols = without_duplicates(&request.protocols);
        self.joined_at = now;
    }

    /// Restores a member from a record. It supports only the protocol that was chosen.
    pub fn load(metadata: &MemberMetadata, protocol: Text, now: Timestamp) -> (MemberId, Self) {
        let client = Client { id: metadata.client_id.clone(), host: metadata.client_host.clone() };
        let rebalance_timeout_ms = match metadata.rebalance_timeout_ms {
            -1 => metadata.session_timeout_ms,
            timeout => timeout,
        };
        let member = Self {
            instance_id: metadata.instance_id.clone(),
            client,
            rebalance_timeout_ms,
            session_timeout_ms: metadata.session_timeout_ms,
            protocols: vec![Protocol { name: protocol, metadata: metadata.subscription.clone() }],
            assignment: metadata.assignment.clone(),
            is_new: false,
            join: None,
            sync: None,
            session_deadline: now,
            joined_at: now,
        };
        (metadata.member_id.clone(), member)
    }

    /// The member's part of a group record, with the given assignment.
    pub fn store(
        &self,
        member_id: &MemberId,
        protocol: Option<&str>,
        assignment: Bytes,
    ) -> MemberMetadata {
        MemberMetadata {
            member_id: member_id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: self.client.id.clone(),
            client_host: self.client.host.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            session_timeout_ms: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
        }
    }

    /// The member's metadata for a protocol; empty if it does not support it.
    pub fn metadata(&self, protocol: Option<&str>) -> Bytes {
        let named = |candidate: &&Protocol| Some(&*candidate.name) == protocol;
        self.protocols.iter().find(named).map_or_default(|found| found.metadata.clone())
    }

    /// Whether these are the protocols and metadata that the member already has.
    pub fn matches(&self, protocols: &[Protocol]) -> bool {
        self.protocols == without_duplicates(protocols)
    }

    /// The candidate that the member prefers.
    pub fn vote<'a>(&'a self, candidates: &BTreeSet<&str>) -> Option<&'a Text> {
        self.protocols
            .iter()
            .map(|protocol| &protocol.name)
            .find(|name| candidates.contains(&***name))
    }

    /// Whether a missing heartbeat is no sign of failure, because the member waits for a parked request. This
    /// does not hold for a new member, see
    /// [`NEW_MEMBER_JOIN_TIMEOUT_MS`](crate::group::config::NEW_MEMBER_JOIN_TIMEOUT_MS).
    pub fn needs_no_heartbeat(&self) -> bool {
        !self.is_new && (self.join.is_some() || self.sync.is_some())
    }

    /// The member as it appears in the history.
    pub fn participant(&self, member_id: &MemberId) -> Participant {
        Participant { member_id: member_id.clone(), client: self.client.clone() }
    }
}

/// Removes protocols with duplicate names; the first one counts.
fn without_duplicates(protocols: &[Protocol]) -> Vec<Protocol> {
    let mut names = BTreeSet::new();
    protocols.iter().filter(|protocol| names.insert(&protocol.name)).cloned().collect()
}
