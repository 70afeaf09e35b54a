//! A streams group whose members keep leaving and joining. No task is active twice, or twice in a process. No
//! member is forgotten during its session, no stale commit is accepted, and no acknowledged one is lost.
//!
//! One thread sends the requests of all members, so their order is known. The topics are empty: every commit
//! has offset 0, and a growing number as its metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use vltava_protocol::ErrorCode;

use super::events::Events;
use super::{Counters, PAUSE, Restore, Started, Workload};
use crate::chaos::message;
use crate::chaos::operator::retry;
use crate::chaos::site::{Change, Site, Topic, User};
use crate::harness::streams_group::{self, StreamsMember, Task};
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, RawClient, Tested, requests};

pub(super) const NAME: &str = "streams";
/// The process and the thread of each member.
const MEMBERS: [(usize, usize); 5] = [(1, 1), (2, 1), (3, 1), (1, 2), (2, 2)];
/// The turns between two leaves. It is a prime, so that each member leaves.
const LEAVE_EVERY: usize = 31;
/// A member can rely on its session for this long after it has sent a successful heartbeat, if the same node
/// then accepts its commit. A deposed coordinator can acknowledge a heartbeat, but not a commit.
const LEASE: Duration = streams_group::SESSION_TIMEOUT.saturating_sub(Duration::from_secs(1));
const TIMEOUT: Duration = Duration::from_secs(5);

struct Streams {
    topic: Topic,
    ledger: Arc<Mutex<Ledger>>,
    clients: Clients,
}

#[derive(Default)]
struct Ledger {
    /// The number of the last commit. The first has number 1.
    number: u64,
    sent: BTreeMap<Task, Timeline<u64>>,
    acknowledged: BTreeMap<Task, u64>,
    stale_commits: u64,
    abandoned_ids: u64,
    turns_with_standby: u64,
    events: Events,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} create --topic {name}*"))?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    let ledger = Arc::<Mutex<Ledger>>::default();
    let shared = Arc::clone(&ledger);
    // The ids outlast a restart of the thread, so a restore rarely leaves dead members.
    let members =
        Mutex::new(MEMBERS.map(|(process, thread)| StreamsMember::new(NAME, process, thread)));
    let clients = Clients::spawn(move |stop| run(&user, &mut members.lock(), &shared, stop));
    Ok(Box::new(Streams { topic, ledger, clients }))
}

impl Workload for Streams {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        let ledger = self.ledger.lock();
        let mut counters = vec![("standbys".to_owned(), ledger.turns_with_standby)];
        for task in streams_group::tasks(NAME, self.topic.partitions()) {
            let number = ledger.acknowledged.get(&task).copied().unwrap_or_default();
            counters.push((format!("commits of {} [{}]", task.0, task.1), number));
        }
        Ok(counters)
    }

    fn audit(&self, site: &Site) -> Tested {
        retry(|| check_stored(&self.ledger, &mut requests::coordinator(&site.plain(), NAME)?))
    }

    fn recent_events(&self) -> Vec<String> {
        self.ledger.lock().events.lines()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.clients]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let found = retry(|| stored(&mut requests::coordinator(&site.plain(), NAME)?))?;
        let mut ledger = self.ledger.lock();
        for (task, timeline) in &mut ledger.sent {
            let number = found.get(task).copied().unwrap_or_default();
            timeline.rewind(restore.instant_ms, &(task, number), |sent| *sent == number)?;
        }
        ledger.acknowledged = found;
        Ok(())
    }

    fn finish(mut self: Box<Self>, site: &Site) -> Tested<String> {
        self.stop(site)?;
        self.audit(site)?;
        let ledger = self.ledger.lock();
        Ok(format!("{} commits, {} stale ones rejected", ledger.number, ledger.stale_commits))
    }
}

/// Lets the members take turns. A failed turn is repeated on a new connection. A wrong response panics.
fn run(
    user: &User,
    members: &mut [StreamsMember; MEMBERS.len()],
    ledger: &Mutex<Ledger>,
    stop: &AtomicBool,
) -> Tested {
    let mut members = members.each_mut().map(|member| {
        member.reset(0);
        (member, Instant::now())
    });
    let mut turn = 1_usize;
    let mut coordinator = None;
    while !stop.load(Ordering::Relaxed) {
        let (member, lease_end) = &mut members[turn % MEMBERS.len()];
        let connected = coordinator.take().map_or_else(|| connect(user, ledger), Ok);
        let outcome = connected.and_then(|mut client| {
            take_turn(&mut client, member, lease_end, ledger).map(|()| client)
        });
        match outcome {
            Ok(client) => {
                if turn.is_multiple_of(LEAVE_EVERY) {
                    member.reset(-1);
                }
                turn += 1;
                coordinator = Some(client);
            }
            Err(failed) => ledger.lock().events.note(format!("{member:?}: {}", message(&failed))),
        }
        let live = members.iter().filter(|(_, lease_end)| Instant::now() < *lease_end);
        check_owners(&live.map(|(member, _)| &**member).collect::<Vec<_>>())?;
        std::thread::sleep(PAUSE / MEMBERS.len() as u32);
    }
    Ok(())
}

/// Checks the commits at each new coordinator, before later ones hide a loss.
fn connect(user: &User, ledger: &Mutex<Ledger>) -> Tested<RawClient> {
    let mut client = user.connect_to_coordinator(TIMEOUT)?;
    check_stored(ledger, &mut client).map(|()| client)
}

fn take_turn(
    client: &mut RawClient,
    member: &mut StreamsMember,
    lease_end: &mut Instant,
    ledger: &Mutex<Ledger>,
) -> Tested {
    let sent = Instant::now();
    let epoch = member.epoch;
    let before = member.held();
    let response = member.heartbeat(client);
    if response.is_err() && epoch <= 0 {
        // This join or leave may still arrive, and would release the tasks that its id has by then.
        let mut ledger = ledger.lock();
        ledger.abandoned_ids += 1;
        member.id = format!("successor-{}", ledger.abandoned_ids);
        member.reset(0);
        *lease_end = sent;
    }
    let code = response?;
    if code == ErrorCode::UnknownMemberId && epoch > 0 {
        assert!(Instant::now() >= *lease_end, "{} is forgotten during its session", member.id);
    }
    if !code.is_none() {
        return Err(code.into());
    }
    let held = member.held();
    ledger.lock().turns_with_standby += u64::from(!held.standby.is_empty());
    if epoch > 0 && member.epoch > epoch {
        // The previous epoch may commit no task that is released, or only a standby.
        for task in before.active.union(&held.standby).filter(|it| !held.active.contains(*it)) {
            let code = commit(client, member, epoch, task, 0)?;
            assert!(!code.is_none(), "{task:?} is committed in epoch {epoch} by {member:?}");
            ledger.lock().stale_commits += u64::from(code == ErrorCode::StaleMemberEpoch);
        }
    }
    for task in held.active {
        let span = Span::begin();
        let number = ledger.lock().number + 1;
        let code = commit(client, member, member.epoch, &task, number);
        let mut ledger = ledger.lock();
        ledger.number = number;
        let timeline = ledger.sent.entry(task.clone()).or_default();
        if !matches!(code, Ok(ErrorCode::None)) {
            timeline.push(span, number);
            return Err(code?.into());
        }
        timeline.push(span.end(), number);
        ledger.acknowledged.insert(task, number);
        *lease_end = sent + LEASE;
    }
    Ok(())
}

fn commit(
    client: &mut RawClient,
    member: &StreamsMember,
    epoch: i32,
    (topic, partition): &Task,
    number: u64,
) -> Tested<ErrorCode> {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(*partition)
        .with_committed_metadata(Some(StrBytes::from_string(number.to_string())));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(requests::topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(NAME.into()))
        .with_member_id(StrBytes::from_string(member.id.clone()))
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![topic]);
    let code = client.call(9, &request)?.topics[0].partitions[0].error_code;
    Ok(ErrorCode::from_code(code).ok_or("an unknown error code")?)
}

/// The number of the last commit of each task.
fn stored(coordinator: &mut RawClient) -> Tested<BTreeMap<Task, u64>> {
    let request = OffsetFetchRequest::default().with_group_id(GroupId(NAME.into()));
    let response = coordinator.call(7, &request.with_topics(None))?;
    if response.error_code != 0 {
        return Err(format!("OffsetFetch: error {}", response.error_code).into());
    }
    let mut found = BTreeMap::new();
    for topic in response.topics {
        for partition in topic.partitions {
            let number: u64 = partition.metadata.as_deref().unwrap_or_default().parse()?;
            found.insert((topic.name.0.to_string(), partition.partition_index), number);
        }
    }
    Ok(found)
}

/// Panics if an acknowledged commit is lost. Errors: the request fails.
fn check_stored(ledger: &Mutex<Ledger>, coordinator: &mut RawClient) -> Tested {
    let acknowledged = ledger.lock().acknowledged.clone();
    let found = stored(coordinator)?;
    for (task, number) in &acknowledged {
        assert!(found.get(task) >= Some(number), "commit {number} of {task:?} is lost: {found:?}");
    }
    Ok(())
}

fn check_owners(members: &[&StreamsMember]) -> Tested {
    let mut active = BTreeSet::new();
    let mut in_process = BTreeSet::new();
    for member in members {
        let held = member.held();
        for task in held.active.union(&held.standby) {
            if held.active.contains(task) && !active.insert(task.clone()) {
                return Err(format!("{task:?} is active twice: {members:?}").into());
            }
            if !in_process.insert((&member.process, task.clone())) {
                return Err(format!("{task:?} is twice in {}: {members:?}", member.process).into());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreleased_task_may_only_have_a_standby_in_another_process() {
        let mut owner = StreamsMember::new(NAME, 1, 1);
        owner.reported.active = streams_group::tasks(NAME, 0);
        for (process, is_active, passes) in [(2, false, true), (2, true, false), (1, false, false)]
        {
            let mut other = StreamsMember::new(NAME, process, 2);
            let tasks = &mut other.assigned;
            let role = if is_active { &mut tasks.active } else { &mut tasks.standby };
            *role = streams_group::tasks(NAME, 0);
            assert_eq!(check_owners(&[&owner, &other]).is_ok(), passes, "{other:?}");
        }
    }
}
