//! Rejects requests that would make a member, a group, or the groups of a user too large.
//!
//! A group counts for its *owner*: the first user with limits who has added something to it. The owner is a
//! record, so the next coordinator knows it. What a request adds is estimated before it is handled, and a
//! request that adds nothing is never rejected: members continue to commit and to rebalance at the limit.

use vltava_metadata::limits::{Exceeded, Limit};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::TopicPartition;

use super::ids::{GroupId, InstanceId, MemberId};
use super::records::{GroupRecord, OffsetKey};
use super::request::{JoinRequest, ModernHeartbeat, OffsetCommitRequest, SyncRequest};
use super::response::Rejection;
use super::share::administer::ShareChange;
use super::streams::member::StreamsHeartbeat;
use super::usage::{
    ENTRY_BYTES, GROUP_BYTES, GroupUsage, Weight, member_weight, offset_weight,
    subscription_weight, thread_weight,
};
use super::{Effect, Group, GroupRequest, GroupShard};
use crate::shard::Sender;

impl GroupShard {
    /// Checks a request against the limits. Returns its user, if that becomes the owner of the group.
    pub(super) fn admit<'a>(
        &self,
        sender: Sender<'a>,
        id: &GroupId,
        request: &GroupRequest,
    ) -> Result<Option<&'a str>, Rejection> {
        let reject = |exceeded: Exceeded| {
            let error = match request {
                _ if exceeded.limit == Limit::NameBytes && exceeded.wanted == id.len() => {
                    ErrorCode::InvalidGroupId
                }
                GroupRequest::OffsetCommit(_) | GroupRequest::CommitInTransaction(_) => {
                    ErrorCode::InvalidCommitOffsetSize
                }
                _ => ErrorCode::GroupMaxSizeReached,
            };
            Rejection { error, message: exceeded.to_string() }
        };
        let growth = match request {
            GroupRequest::Join(join) => self.join_growth(sender, id, join).map_err(reject)?,
            GroupRequest::ModernHeartbeat(heartbeat) => {
                self.heartbeat_growth(sender, id, heartbeat).map_err(reject)?
            }
            GroupRequest::StreamsHeartbeat(heartbeat) => {
                self.streams_growth(sender, id, heartbeat).map_err(reject)?
            }
            _ if !sender.is_limited => 0,
            GroupRequest::Sync(sync) => self.sync_growth(id, sync),
            GroupRequest::OffsetCommit(commit) => self.commit_growth(id, commit),
            GroupRequest::CommitInTransaction(it) => self.commit_growth(id, &it.commit),
            GroupRequest::AlterShareGroup(ShareChange::Reset(it) | ShareChange::Restart(it)) => {
                (ENTRY_BYTES + id.len()) * (1 + it.len())
            }
            _ => 0,
        };
        if growth == 0 || !sender.is_limited {
            return Ok(None);
        }
        let is_new_owner = self.check_owner(sender.user, id, growth).map_err(reject)?;
        Ok(is_new_owner.then_some(sender.user))
    }

    /// Checks that the owner of a group has room. Returns whether `user` would be a new owner.
    fn check_owner(&self, user: &str, id: &GroupId, growth: usize) -> Result<bool, Exceeded> {
        let group = self.groups.get(id);
        if let Some(usage) = self.store.usages.all.get(id).filter(|_| group.is_some()) {
            return usage.bytes.check(growth).map(|()| false);
        }
        if group.is_none() {
            self.limits.check(Limit::NameBytes, user, id.len())?;
        }
        let usage = GroupUsage::new(&self.limits, user, self.store.weight_of(id));
        usage.count.check(1)?;
        usage.bytes.check(usage.stored + group.map_or(GROUP_BYTES, Group::weight) + growth)?;
        Ok(true)
    }

    fn join_growth(
        &self,
        sender: Sender<'_>,
        id: &GroupId,
        join: &JoinRequest,
    ) -> Result<usize, Exceeded> {
        let member_id = &join.member_id;
        let instance_id = join.instance_id.as_ref();
        let old_bytes = match self.groups.get(id) {
            Some(Group::Classic(group)) => {
                let replaced = instance_id.and_then(|it| group.static_member(it));
                let member = group.member(replaced.unwrap_or(member_id));
                member.map(|member| member_weight(&member.client, &member.protocols))
            }
            Some(Group::Modern(group)) => {
                group.roster.member_or_replaced(member_id, instance_id).map(subscription_weight)
            }
            Some(Group::Streams(_)) | None => None,
        };
        let new_bytes = member_weight(&join.client, &join.protocols);
        // The id of a classic member is the coordinator's choice.
        self.member_growth(sender, id, (&MemberId::default(), instance_id), old_bytes, new_bytes)
    }

    fn heartbeat_growth(
        &self,
        sender: Sender<'_>,
        id: &GroupId,
        heartbeat: &ModernHeartbeat,
    ) -> Result<usize, Exceeded> {
        let ModernHeartbeat { member_id, instance_id, epoch, topics, pattern, rack, .. } =
            heartbeat;
        if *epoch < 0 || *epoch > 0 && topics.is_none() && pattern.is_none() && rack.is_none() {
            return Ok(0);
        }
        let member = match self.groups.get(id) {
            Some(Group::Modern(group)) => {
                group.roster.member_or_replaced(member_id, instance_id.as_ref())
            }
            _ => None,
        };
        let new_bytes = subscription_weight(&heartbeat.apply_to(member));
        let names = (member_id, instance_id.as_ref());
        self.member_growth(sender, id, names, member.map(subscription_weight), new_bytes)
    }

    fn streams_growth(
        &self,
        sender: Sender<'_>,
        id: &GroupId,
        heartbeat: &StreamsHeartbeat,
    ) -> Result<usize, Exceeded> {
        let group = self.groups.get(id).and_then(Group::streams);
        let names = (&heartbeat.member_id, heartbeat.instance_id.as_ref());
        let member = group.and_then(|group| group.roster.member_or_replaced(names.0, names.1));
        let old_bytes = member.map(thread_weight);
        let new_bytes = thread_weight(&heartbeat.apply_to(member));
        let has_grown = old_bytes.is_some_and(|it| it < new_bytes);
        let stored = group.and_then(|group| group.topology.as_ref());
        let topology = match &heartbeat.topology {
            Some(topology) => topology.weight().saturating_sub(stored.map_or(0, |it| it.weight())),
            None if heartbeat.request.member_epoch > 0 && has_grown => 0,
            None => return Ok(0),
        };
        Ok(self.member_growth(sender, id, names, old_bytes, new_bytes)? + topology)
    }

    /// Checks a member whose weight would change, and its group. Returns by how much both would grow.
    fn member_growth(
        &self,
        Sender { user, is_limited, .. }: Sender<'_>,
        id: &GroupId,
        (member_id, instance_id): (&MemberId, Option<&InstanceId>),
        old_bytes: Option<usize>,
        new_bytes: usize,
    ) -> Result<usize, Exceeded> {
        let growth = new_bytes.saturating_sub(old_bytes.unwrap_or(0));
        if is_limited {
            let longest = member_id.len().max(instance_id.map_or(0, |it| it.len()));
            self.limits.check(Limit::NameBytes, user, longest)?;
        }
        if growth > 0 {
            self.limits.check(Limit::BytesOfMember, user, new_bytes)?;
            let members = match self.groups.get(id) {
                Some(Group::Classic(group)) => group.members_weight(),
                Some(Group::Modern(group)) => group.members_weight(),
                Some(Group::Streams(group)) => {
                    group.roster.members().values().map(|member| thread_weight(member)).sum()
                }
                None => 0,
            };
            self.limits.check(Limit::BytesOfGroup, user, members + growth)?;
        }
        Ok(growth)
    }

    /// How much larger the assignments of a leader are than those that are stored.
    fn sync_growth(&self, id: &GroupId, sync: &SyncRequest) -> usize {
        let new_bytes: usize = sync.assignments.iter().map(|(_, it)| it.len()).sum();
        let stored = self.store.metadata.get(id).filter(|_| new_bytes > 0);
        let members = stored.iter().flat_map(|group| &group.members);
        new_bytes.saturating_sub(members.map(|member| member.assignment.len()).sum())
    }

    /// An offset of a transaction counts as if it were committed: until then, it replaces nothing.
    fn commit_growth(&self, id: &GroupId, commit: &OffsetCommitRequest) -> usize {
        let mut growth = 0;
        for topic in &commit.topics {
            for (partition, offset) in &topic.partitions {
                let tp = TopicPartition { topic: topic.name.clone(), partition: *partition };
                let key = OffsetKey { group_id: id.clone(), tp };
                let old_bytes = self.store.offsets.get(&key).map_or(0, |it| it.weight(&key));
                let new_bytes = offset_weight(id, &topic.name, &offset.metadata);
                growth += new_bytes.saturating_sub(old_bytes);
            }
        }
        growth
    }

    /// Makes a user the owner of a group, if the group exists.
    pub(super) fn set_owner(&mut self, id: &GroupId, user: &str, out: &mut Vec<Effect>) {
        if self.groups.contains_key(id) {
            self.store.append(vec![GroupRecord::Owner(id.clone(), Some(user.into()))], None, out);
            self.recount(id);
        }
    }

    /// Counts a group from its records.
    pub(super) fn recount(&mut self, id: &GroupId) {
        self.store.usages.all.remove(id);
        if let Some(user) = self.store.owners.get(id) {
            let usage = GroupUsage::new(&self.limits, user, self.store.weight_of(id));
            self.store.usages.all.insert(id.clone(), usage);
            self.store.usages.touch(id);
        }
    }

    /// Updates the charges at the end of a step. Returns the groups that are gone, but still have an owner.
    pub(super) fn update_charges(&mut self) -> Vec<GroupId> {
        let usages = &mut self.store.usages;
        let mut gone = Vec::new();
        for id in usages.touched.drain(..) {
            let Some(usage) = usages.all.get_mut(&id) else { continue };
            let group = self.groups.get(&id);
            usage.bytes.set(group.map_or(0, |group| group.weight() + usage.stored));
            usage.count.set(usize::from(group.is_some()));
            gone.extend(group.is_none().then_some(id));
        }
        gone
    }

    /// Updates the charges, and removes the owners of groups that are gone. Not after a rejected append,
    /// since the log would reject this one too, and so on forever. Those owners stay until the next election.
    pub(super) fn settle(&mut self, out: &mut Vec<Effect>) {
        let mut gone = self.update_charges();
        gone.retain(|id| self.store.usages.all.remove(id).is_some());
        let tombstones = gone.into_iter().map(|id| GroupRecord::Owner(id, None));
        self.store.append_in_batches(tombstones.collect(), out);
    }
}

impl Group {
    /// The memory of what is not in the group's records, in bytes.
    pub(super) fn weight(&self) -> usize {
        let own = match self {
            Self::Classic(group) => {
                let protocol_type = group.protocol_type.as_deref().map_or(0, str::len);
                group.members_weight() + group.history.weight() + protocol_type
            }
            Self::Modern(group) => group.roster.session.history.weight(),
            Self::Streams(group) => group.weight(),
        };
        GROUP_BYTES + self.id().len() + own
    }
}
