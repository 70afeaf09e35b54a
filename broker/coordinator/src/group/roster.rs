//! The members of a group whose assignment the coordinator computes, with their epochs, sessions and
//! assignments. The group decides what is assigned to whom; the roster has the rules that all kinds share.
//!
//! The methods `set_…` apply a loaded record. All other changes also produce their records, in an order
//! in which no assignment outlives its member: a failover may keep only the first of several batches.
//!
//! | file | contains |
//! | --- | --- |
//! | `membership` | who may send a heartbeat; members join, pause and replace each other |
//! | `rebalance` | a new epoch, a new target assignment, and a member's next step |
//! | `sessions` | session timeouts, and the removal of members |
//! | `offsets` | who may commit and fetch offsets |

mod membership;
mod offsets;
mod rebalance;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use vltava_protocol::ids::{Offset, Timestamp};

pub(crate) use self::membership::Membership;
use super::assignment::MemberAssignment;
use super::client::Client;
use super::history::{History, Participant};
use super::ids::{GroupId, InstanceId, MemberId};
use super::kind::Kind;
use super::records::GroupRecord;
use super::records::modern::{ModernKey, ModernValue, Part};

/// The members of a group, their assignments and the group's epochs.
#[derive(Clone, Debug)]
pub struct Roster<M: RosterMember> {
    pub id: GroupId,
    pub kind: Kind,
    /// Increases whenever the members or their topics change.
    pub epoch: i32,
    /// The epoch of the target assignment.
    pub target_epoch: i32,
    members: BTreeMap<MemberId, Arc<M>>,
    targets: BTreeMap<MemberId, Arc<BTreeSet<M::Item>>>,
    current: BTreeMap<MemberId, Arc<MemberAssignment<M::Item>>>,
    statics: BTreeMap<InstanceId, MemberId>,
    /// An index of `current`. It is empty in a share group, whose members never wait for each other.
    owners: BTreeSet<(M::Item, MemberId)>,
    pub(crate) session: Session,
}

/// The member of a kind of group, and the values of the records that describe it.
pub trait RosterMember: PartialEq + Sized {
    /// What is assigned to members.
    type Item: Clone + Debug + Ord;

    fn member_value(member: Arc<Self>) -> ModernValue;
    fn target_value(target: Arc<BTreeSet<Self::Item>>) -> ModernValue;
    fn current_value(current: Arc<MemberAssignment<Self::Item>>) -> ModernValue;
    fn instance_id(&self) -> Option<&InstanceId>;
    fn client(&self) -> &Client;
    fn rebalance_timeout_ms(&self) -> i32;

    /// The session timeout that the member has chosen, if it uses the classic protocol.
    fn classic_timeout_ms(&self) -> Option<i32> {
        None
    }
}

/// The state that is not in the log. A new coordinator starts without it.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// When each member's session expires.
    pub(crate) deadlines: BTreeMap<MemberId, Timestamp>,
    /// The offset of the metadata that the target assignment and the patterns were checked against. With the
    /// image itself, each group could keep another old one in memory.
    pub(crate) checked: Option<Offset>,
    /// When the last target assignment was computed.
    pub(crate) assigned_at: Timestamp,
    pub(crate) history: History,
    /// When the group was loaded, or last changed its epoch.
    pub(crate) since: Timestamp,
}

/// The state of a group (`ConsumerGroupState`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ModernState {
    Empty,
    /// The topics of a streams group are missing, or have the wrong number of partitions.
    NotReady,
    /// The target assignment is older than the group's epoch.
    Assigning,
    /// Members have not reached the target assignment yet.
    Reconciling,
    Stable,
}

impl ModernState {
    /// Kafka's name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::NotReady => "NotReady",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
        }
    }
}

impl<M: RosterMember> Roster<M> {
    pub(crate) fn new(id: GroupId, kind: Kind, now: Timestamp) -> Self {
        let session = Session {
            deadlines: BTreeMap::new(),
            checked: None,
            assigned_at: Timestamp(0),
            history: History::default(),
            since: now,
        };
        Self {
            id,
            kind,
            epoch: 0,
            target_epoch: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            current: BTreeMap::new(),
            statics: BTreeMap::new(),
            owners: BTreeSet::new(),
            session,
        }
    }

    pub(crate) fn set_member(&mut self, member_id: &MemberId, member: &Arc<M>) {
        // A member may join again with another instance id.
        self.unset_member(member_id);
        if let Some(instance_id) = member.instance_id() {
            self.statics.insert(instance_id.clone(), member_id.clone());
        }
        self.members.insert(member_id.clone(), Arc::clone(member));
    }

    fn unset_member(&mut self, member_id: &MemberId) {
        if let Some(member) = self.members.remove(member_id)
            && let Some(instance_id) = member.instance_id()
            && self.statics.get(instance_id) == Some(member_id)
        {
            self.statics.remove(instance_id);
        }
    }

    pub(crate) fn set_target(&mut self, member_id: &MemberId, target: &Arc<BTreeSet<M::Item>>) {
        self.targets.insert(member_id.clone(), Arc::clone(target));
    }

    pub(crate) fn set_current(
        &mut self,
        member_id: &MemberId,
        current: &Arc<MemberAssignment<M::Item>>,
    ) {
        self.unset_current(member_id);
        if self.kind != Kind::Share {
            self.owners.extend(current.owned().map(|item| (item.clone(), member_id.clone())));
        }
        self.current.insert(member_id.clone(), Arc::clone(current));
    }

    fn unset_current(&mut self, member_id: &MemberId) {
        let Some(before) = self.current.remove(member_id) else { return };
        for item in before.owned() {
            self.owners.remove(&(item.clone(), member_id.clone()));
        }
    }

    fn write_target(
        &mut self,
        member_id: &MemberId,
        target: Arc<BTreeSet<M::Item>>,
        records: &mut Vec<GroupRecord>,
    ) {
        self.set_target(member_id, &target);
        records.push(self.record(Part::Target(member_id.clone()), Some(M::target_value(target))));
    }

    fn write_current(
        &mut self,
        member_id: &MemberId,
        current: MemberAssignment<M::Item>,
        records: &mut Vec<GroupRecord>,
    ) {
        let current = Arc::new(current);
        self.set_current(member_id, &current);
        let value = M::current_value(current);
        records.push(self.record(Part::Current(member_id.clone()), Some(value)));
    }

    /// Tombstones for the members, for the `others` of the group's records, and for its epochs.
    pub(crate) fn tombstones(&self, others: impl Iterator<Item = Part>) -> Vec<GroupRecord> {
        let ids = || self.members.keys().chain(self.targets.keys()).chain(self.current.keys());
        let mut ids: Vec<&MemberId> = ids().collect();
        ids.sort_unstable();
        ids.dedup();
        let of_member = |id: &MemberId| {
            [Part::Current(id.clone()), Part::Target(id.clone()), Part::Member(id.clone())]
        };
        let parts = ids.into_iter().flat_map(of_member).chain(others);
        parts.chain([Part::TargetEpoch, Part::Epoch]).map(|part| self.record(part, None)).collect()
    }

    pub(crate) fn key(&self, part: Part) -> ModernKey {
        ModernKey { group_id: self.id.clone(), kind: self.kind, part }
    }

    pub(crate) fn record(&self, part: Part, value: Option<ModernValue>) -> GroupRecord {
        GroupRecord::Modern(self.key(part), value)
    }

    pub fn state(&self) -> ModernState {
        let is_reconciled = |id: &MemberId| {
            self.current.get(id).is_some_and(|it| it.is_reconciled(self.target_epoch))
        };
        if self.members.is_empty() {
            ModernState::Empty
        } else if self.epoch > self.target_epoch {
            ModernState::Assigning
        } else if self.members.keys().all(is_reconciled) {
            ModernState::Stable
        } else {
            ModernState::Reconciling
        }
    }

    pub fn members(&self) -> &BTreeMap<MemberId, Arc<M>> {
        &self.members
    }

    pub fn member(&self, member_id: &str) -> Option<&Arc<M>> {
        self.members.get(member_id)
    }

    /// The current id of a static member.
    pub fn static_member(&self, instance_id: &str) -> Option<&MemberId> {
        self.statics.get(instance_id)
    }

    /// The current assignment of a member; empty if it has just joined.
    pub fn current(&self, member_id: &str) -> Arc<MemberAssignment<M::Item>> {
        self.current.get(member_id).cloned().unwrap_or_default()
    }

    /// The target assignment of a member.
    pub fn target(&self, member_id: &str) -> Arc<BTreeSet<M::Item>> {
        self.targets.get(member_id).cloned().unwrap_or_default()
    }

    /// The target assignment. It lacks the members that have joined since it was computed.
    pub(crate) fn targets(&self) -> &BTreeMap<MemberId, Arc<BTreeSet<M::Item>>> {
        &self.targets
    }

    /// The members other than `member_id` that have an item, or are still revoking it.
    pub(crate) fn other_owners(
        &self,
        item: M::Item,
        member_id: &MemberId,
    ) -> impl Iterator<Item = &MemberId> {
        let from = self.owners.range((item.clone(), MemberId::default())..);
        let owners = from.take_while(move |(owned, _)| *owned == item).map(|(_, owner)| owner);
        owners.filter(move |owner| *owner != member_id)
    }

    /// A member as it appears in the history.
    pub(crate) fn participant(&self, member_id: &MemberId) -> Participant {
        let client = self.members.get(member_id).map(|member| member.client().clone());
        Participant { member_id: member_id.clone(), client: client.unwrap_or_default() }
    }
}
