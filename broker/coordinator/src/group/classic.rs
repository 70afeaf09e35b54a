//! A classic group: its members, its generation and its protocol.
//!
//! This file holds the group's data and its queries. The state transitions are in `join`, `sync` and `leave`.
//!
//! Invariants: an `Empty` group has no members. A `CompletingRebalance` or `Stable` group has members, one of
//! which is the leader, and a protocol. `supported` counts the members that support each protocol. All of
//! this is volatile: after a failover, the group is restored from its last record, as of its last completed
//! rebalance.

pub mod assignment;
mod join;
mod leave;
pub mod member;
pub mod state;
pub mod subscription;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Timestamp, TopicName};

use self::member::Member;
use self::state::State;
use self::subscription::{CONSUMER, read_topics};
use super::client::Protocol;
use super::history::History;
use super::ids::{GroupId, InstanceId, MemberId, Text};
use super::records::GroupMetadata;
use super::response::JoinedMember;
use super::usage::{MEMBER_BYTES, member_weight};

#[derive(Clone, Debug)]
pub struct ClassicGroup {
    pub id: GroupId,
    /// Increases with each rebalance.
    pub generation: i32,
    /// The type of the members' protocols; `None` before the first member.
    pub protocol_type: Option<Text>,
    /// The chosen protocol of this generation.
    pub protocol: Option<Text>,
    pub leader: Option<MemberId>,
    /// Members that were given an id and have not joined yet, each with its deadline.
    pub pending: BTreeMap<MemberId, Timestamp>,
    /// Members of this generation that have not sent a SyncGroup yet.
    pub unsynced: BTreeSet<MemberId>,
    /// Set while the first rebalance of an empty group waits for more members.
    pub initial: Option<InitialDelay>,
    pub history: History,
    state: State,
    state_since: Timestamp,
    members: BTreeMap<MemberId, Member>,
    /// The sum of the weights of `members`.
    weight: usize,
    statics: BTreeMap<InstanceId, MemberId>,
    supported: BTreeMap<Text, usize>,
    topics: Option<BTreeSet<TopicName>>,
}

/// The delay of an empty group's first rebalance, which waits for more members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitialDelay {
    /// The length of the current delay, in milliseconds.
    pub delay_ms: i32,
    /// How much longer the delay may be extended while members keep joining, in milliseconds.
    pub remaining_ms: i32,
    /// Whether a member joined during the current delay.
    pub member_added: bool,
}

impl ClassicGroup {
    /// A group without members.
    pub fn new(id: GroupId, now: Timestamp) -> Self {
        Self {
            id,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            pending: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            initial: None,
            history: History::default(),
            state: State::Empty,
            state_since: now,
            members: BTreeMap::new(),
            weight: 0,
            statics: BTreeMap::new(),
            supported: BTreeMap::new(),
            topics: None,
        }
    }

    /// Restores a group from its last record; it is stable if it has members. An inconsistent record
    /// (members, but no leader among them or no protocol) is loaded as an empty group of that generation.
    pub fn load(id: GroupId, metadata: &GroupMetadata, now: Timestamp) -> Self {
        let mut group = Self::new(id, now);
        group.generation = metadata.generation;
        group.state_since = metadata.state_timestamp;
        if !metadata.protocol_type.is_empty() {
            group.protocol_type = Some(metadata.protocol_type.clone());
        }
        if let Some(protocol) = &metadata.protocol {
            for member in &metadata.members {
                let (member_id, member) = Member::load(member, protocol.clone(), now);
                group.insert(member_id, member);
            }
        }
        if !group.members.is_empty() {
            group.state = State::Stable;
            group.protocol.clone_from(&metadata.protocol);
            let known = |leader: &&MemberId| group.members.contains_key(*leader);
            group.leader = metadata.leader.as_ref().filter(known).cloned();
            group.find_leader();
        }
        group.topics = group.read_topics();
        group
    }

    /// The group's record, with these assignments for its members.
    pub fn store(&self, assignments: &BTreeMap<MemberId, Bytes>) -> Arc<GroupMetadata> {
        let store = |(member_id, member): (&MemberId, &Member)| {
            let assignment = assignments.get(member_id).cloned().unwrap_or_default();
            member.store(member_id, self.protocol.as_deref(), assignment)
        };
        Arc::new(GroupMetadata {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            state_timestamp: self.state_since,
            members: self.members.iter().map(store).collect(),
        })
    }

    /// The group's record, with the current assignments of its members.
    pub fn store_assigned(&self) -> Arc<GroupMetadata> {
        let assigned = |(id, member): (&MemberId, &Member)| (id.clone(), member.assignment.clone());
        self.store(&self.members.iter().map(assigned).collect())
    }

    /// The first record of a new group.
    pub fn store_empty(&self) -> Arc<GroupMetadata> {
        Arc::new(GroupMetadata {
            protocol_type: Text::default(),
            generation: 0,
            protocol: None,
            leader: None,
            state_timestamp: self.state_since,
            members: Vec::new(),
        })
    }

    pub fn state(&self) -> State {
        self.state
    }

    /// When the group entered its state, or [`Timestamp::NONE`].
    pub fn state_since(&self) -> Timestamp {
        self.state_since
    }

    /// Treats an empty group as if it had become empty now.
    pub(crate) fn restart_retention(&mut self, now: Timestamp) {
        self.state_since = now;
    }

    /// Changes the state.
    ///
    /// # Panics
    /// If the transition from the current state is not allowed.
    pub fn enter(&mut self, state: State, now: Timestamp) {
        let allowed = match state {
            State::PreparingRebalance => self.state != State::PreparingRebalance,
            State::Empty | State::CompletingRebalance => self.state == State::PreparingRebalance,
            State::Stable => self.state == State::CompletingRebalance,
            State::Dead => false,
        };
        assert!(allowed, "{state} cannot follow {}", self.state);
        self.state = state;
        self.state_since = now;
    }

    /// Whether the members use the standard consumer protocol.
    pub fn is_of_consumers(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER)
    }

    pub fn members(&self) -> &BTreeMap<MemberId, Member> {
        &self.members
    }

    pub fn member(&self, member_id: &str) -> Option<&Member> {
        self.members.get(member_id)
    }

    /// A member. Change its protocols only through [`change`](Self::change).
    pub fn member_mut(&mut self, member_id: &str) -> Option<&mut Member> {
        self.members.get_mut(member_id)
    }

    /// All members. Change their protocols only through [`change`](Self::change).
    pub fn members_mut(&mut self) -> impl Iterator<Item = (&MemberId, &mut Member)> {
        self.members.iter_mut()
    }

    /// The current id of a static member.
    pub fn static_member(&self, instance_id: &str) -> Option<&MemberId> {
        self.statics.get(instance_id)
    }

    pub fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    /// Adds a member. The first one becomes the leader.
    pub fn insert(&mut self, member_id: MemberId, member: Member) {
        self.pending.remove(&member_id);
        self.count(&member);
        if let Some(instance_id) = &member.instance_id {
            self.statics.insert(instance_id.clone(), member_id.clone());
        }
        if self.leader.is_none() {
            self.leader = Some(member_id.clone());
        }
        let earlier = self.members.insert(member_id, member);
        assert!(earlier.is_none(), "a member is added once");
    }

    /// Removes a member or a pending one. If it was the leader, another member takes over.
    pub fn remove(&mut self, member_id: &str) -> Option<Member> {
        self.pending.remove(member_id);
        self.unsynced.remove(member_id);
        let member = self.members.remove(member_id)?;
        self.discount(&member);
        if let Some(instance_id) = &member.instance_id {
            self.statics.remove(instance_id);
        }
        self.find_leader();
        Some(member)
    }

    /// Changes a member, including its protocols.
    pub fn change(&mut self, member_id: &str, change: impl FnOnce(&mut Member)) {
        let Some(mut member) = self.members.remove(member_id) else {
            return;
        };
        self.discount(&member);
        change(&mut member);
        self.count(&member);
        self.members.insert(member_id.into(), member);
    }

    /// The memory of the members and the pending members, in bytes.
    pub(crate) fn members_weight(&self) -> usize {
        self.weight + MEMBER_BYTES * self.pending.len()
    }

    fn count(&mut self, member: &Member) {
        self.weight += member_weight(&member.client, &member.protocols);
        for protocol in &member.protocols {
            *self.supported.entry(protocol.name.clone()).or_default() += 1;
        }
    }

    fn discount(&mut self, member: &Member) {
        self.weight -= member_weight(&member.client, &member.protocols);
        for Protocol { name, .. } in &member.protocols {
            let members = self.supported.get_mut(name).expect("a member's protocols are counted");
            *members -= 1;
            if *members == 0 {
                self.supported.remove(name);
            }
        }
    }

    /// Ensures that the group has a leader if it has members.
    fn find_leader(&mut self) {
        let leads = self.leader.as_ref().is_some_and(|leader| self.members.contains_key(leader));
        if !leads {
            self.leader = self.members.keys().next().cloned();
        }
    }

    pub fn rename(&mut self, old: &str, new: MemberId) {
        let member = self.members.remove(old).expect("a static member's id is a member's");
        let instance_id = member.instance_id.clone().expect("only static members are replaced");
        if self.is_leader(old) {
            self.leader = Some(new.clone());
        }
        self.unsynced.remove(old);
        self.statics.insert(instance_id, new.clone());
        self.members.insert(new, member);
    }

    /// Checks the sender of a request (`ClassicGroup.validateMember`).
    pub fn check_member(
        &self,
        member_id: &str,
        instance_id: Option<&InstanceId>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            match self.statics.get(instance_id) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(present) if **present != *member_id => {
                    return Err(ErrorCode::FencedInstanceId);
                }
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// Whether a member with these protocols can join this group (`ClassicGroup.supportsProtocols`).
    pub fn supports(&self, protocol_type: &Text, protocols: &[Protocol]) -> bool {
        if self.state == State::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let common = |protocol: &Protocol| {
            self.supported.get(&protocol.name).copied().unwrap_or(0) == self.members.len()
        };
        self.protocol_type.as_ref() == Some(protocol_type) && protocols.iter().any(common)
    }

    /// The protocol that most members prefer, among those that all members support.
    pub fn select_protocol(&self) -> Option<Text> {
        let common = |(_, members): &(&Text, &usize)| **members == self.members.len();
        let candidates: BTreeSet<&str> =
            self.supported.iter().filter(common).map(|(name, _)| &**name).collect();
        let mut votes: BTreeMap<&Text, usize> = BTreeMap::new();
        for member in self.members.values() {
            *votes.entry(member.vote(&candidates)?).or_default() += 1;
        }
        let most = votes.values().max()?;
        votes.iter().find(|(_, count)| *count == most).map(|(name, _)| (*name).clone())
    }

    /// Starts the next generation with the current members.
    pub fn next_generation(&mut self, now: Timestamp) {
        // Kafka's generation wraps around as well. Generations are only compared for equality.
        self.generation = if self.generation == i32::MAX { 0 } else { self.generation + 1 };
        self.unsynced.clear();
        self.initial = None;
        self.protocol = self.select_protocol();
        assert_eq!(self.protocol.is_none(), self.members.is_empty(), "members have one in common");
        self.topics = self.read_topics();
        let state = match self.protocol {
            Some(_) => State::CompletingRebalance,
            None => State::Empty,
        };
        self.enter(state, now);
    }

    /// The topics that the members of this generation read, if they are known.
    fn read_topics(&self) -> Option<BTreeSet<TopicName>> {
        if !self.is_of_consumers() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            read_topics(&member.metadata(self.protocol.as_deref()), &mut topics).ok()?;
        }
        Some(topics)
    }

    /// Whether the members' topics are known.
    pub fn knows_topics(&self) -> bool {
        self.topics.is_some()
    }

    /// Whether members read a topic. If their topics are unknown, consumers are assumed to read it.
    pub fn reads(&self, topic: &TopicName) -> bool {
        match &self.topics {
            Some(topics) => topics.contains(topic),
            None => self.is_of_consumers(),
        }
    }

    /// Whether all members that the join phase waits for have joined.
    pub fn all_joined(&self) -> bool {
        self.pending.is_empty() && self.members.values().all(|member| member.join.is_some())
    }

    /// The number of members with a parked JoinGroup.
    pub fn joining(&self) -> usize {
        self.members.values().filter(|member| member.join.is_some()).count()
    }

    /// The longest rebalance timeout of any member.
    pub fn rebalance_timeout_ms(&self) -> i32 {
        let timeouts = self.members.values().map(|member| member.rebalance_timeout_ms);
        timeouts.max().unwrap_or(0).max(0)
    }

    /// The members, as the leader sees them.
    pub fn joined_members(&self) -> Vec<JoinedMember> {
        let joined = |(member_id, member): (&MemberId, &Member)| JoinedMember {
            member_id: member_id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(self.protocol.as_deref()),
        };
        self.members.iter().map(joined).collect()
    }

    /// Whether the group has no state apart from its records.
    pub fn is_idle(&self) -> bool {
        self.state == State::Empty && self.pending.is_empty()
    }
}
