//! Simulates groups: every replica of a simulated partition of `__consumer_offsets` has a coordinator
//! shard. Consumers of a classic group and of a modern one join, commit, fetch, time out and leave, and the
//! workers of a share group take records. One group has consumers of both kinds, so it changes its protocol
//! again and again, and another one gets its offsets in transactions. Meanwhile nodes crash, lose power, are
//! isolated and transfer leadership, and replicas are removed and return.
//!
//! Members call the [coordinators](crate::coordinators) directly; some requests and some responses are lost.
//!
//! ```text
//! world ──▶ replicas ──▶ coordinators (state, shard) ◀──▶ members ──▶ promises
//! ```
//!
//! Checks:
//! - a group continues from the acknowledged commits, whichever node coordinates it;
//! - an offset of a transaction counts if and when the transaction is committed;
//! - no partition has two owners in one generation;
//! - no two workers have records with the same key, and what was accepted does not come again;
//! - no record of the queue is skipped, delivered early, or set aside because its batch failed;
//! - no worker loses a partition of which it has records;
//! - no request gets two responses;
//! - after all faults, every member works again, and every record of the queue is accepted or set aside;
//! - and at the end, all replicas have the same groups.
//!
//! [`run_streams`] has the threads of a streams group as its members instead. It also checks that:
//! - no task is active twice or in a process twice, and no thread is removed before its session ends;
//! - a thread may commit a task in an older epoch if and only if it has had the task since then;
//! - an acknowledged request to shut down reaches all threads;
//! - after all faults, the assignment becomes complete, balanced and stable.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::group::config::{ModernSettings, TaskSettings};
use vltava_coordinator::group::{GroupConfig, GroupRecord, GroupResponse, GroupShard, Token};
use vltava_coordinator::replay;
use vltava_coordinator::replay::{ReplayError, Replayed};
use vltava_coordinator::shard::CoordinatorShard;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::resource::ResourceKind;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, Offset, ProducerId, TopicId};
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::Durability;

use self::application::{Application, PROCESSES};
use self::classic::ClassicConsumer;
use self::jobs::Queue;
use self::member::{Client, Member, Promises, Said, Turn};
use self::modern::ModernConsumer;
use self::owners::Owners;
use self::queue::Worker;
use self::thread::StreamThread;
use self::transactional::TransactionalProducer;
use crate::checker::{Violation, violated};
use crate::coordinators::{
    Continuation, Coordinators, Outcome, Sent, Workload, faults, now, world,
};
use crate::coverage::Coverage;
use crate::network::Time;
use crate::world::{TICK, World};

mod application;
mod classic;
pub(crate) mod commits;
mod jobs;
mod member;
mod modern;
mod owners;
mod queue;
mod thread;
mod transactional;

/// What all groups but the share group read.
const TOPIC: (&str, TopicId) = ("t", TopicId(uuid::Uuid::from_u128(1)));
const PARTITIONS: i32 = 7;
/// The group with consumers of both protocols.
const MIXED: &str = "mixed";
const SESSION_MS: i32 = 3_000;
const STREAMS_SESSION_MS: i32 = 1_000;
const HEARTBEAT_MS: i32 = 150;
/// How long a worker may have a record.
const LOCK_MS: i32 = 1_000;
/// In one of so many histories, a record that was given back waits for [`RETRY_DELAY_MS`]. Without a delay it
/// is the oldest one that is due, so it comes first even if it does not block its key.
const RETRY_DELAY_EVERY: u64 = 12;
const RETRY_DELAY_MS: i32 = 5;
/// Virtual microseconds between two rounds of coordinators and members.
const SLICE: Time = TICK / 4;
/// How long faults occur.
const LENGTH: Time = 1_500 * TICK;
/// How long the groups may take to recover at the end.
const SETTLE: Time = 4_000 * TICK;
/// The partition's group.
const GROUP: usize = 0;
/// How many of a thousand requests, and of a thousand responses, are lost.
const LOST_PERMILLE: u32 = 20;

/// Runs the history of a seed.
pub fn run(seed: u64) -> Outcome {
    run_with(seed, Groups::new(seed))
}

/// Runs the history of a seed with a streams group.
pub fn run_streams(seed: u64) -> Outcome {
    let mut groups = Groups { is_streams: true, members: Vec::new(), ..Groups::new(seed) };
    groups.promises.application = Application::new(metadata(false), &mut groups.rng);
    for number in 0..groups.rng.random_range(PROCESSES + 1..3 * PROCESSES) {
        let thread = StreamThread::new(number, groups.rng.random_ratio(1, 3));
        groups.members.push(Member::new(Box::new(thread)));
    }
    run_with(seed, groups)
}

fn run_with(seed: u64, mut groups: Groups) -> Outcome {
    let scenario = faults::plan(seed, LENGTH, 1);
    for (at, action) in &scenario {
        groups.world.plan(*at, action.clone());
    }
    let violation = groups.live().err();
    let mut coverage = std::mem::take(&mut groups.world.coverage);
    coverage.add(&groups.coverage);
    Outcome { steps: groups.world.steps, coverage, violation, scenario }
}

/// The workload of groups: their coordinators, and their simulated members.
pub(crate) struct Groups {
    world: World,
    rng: ChaCha8Rng,
    coordinators: Coordinators<GroupShard>,
    members: Vec<Member>,
    /// The member that waits for each token.
    waiting: BTreeMap<Token, usize>,
    next_token: u64,
    promises: Promises,
    coverage: Coverage,
    /// There are no more faults.
    is_steady: bool,
    is_streams: bool,
}

impl Groups {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x6f66_6673);
        let world = world(seed, &[Durability::Fsync], &mut rng);
        Self::in_world(world, rng)
    }

    /// It uses the first group of the world.
    pub(crate) fn in_world(world: World, mut rng: ChaCha8Rng) -> Self {
        let image = metadata(world.setup.seed % RETRY_DELAY_EVERY == RETRY_DELAY_EVERY - 1);
        let metadata = || Arc::clone(&image);
        let mut members: Vec<Box<dyn Client>> = Vec::new();
        for number in 0..rng.random_range(2..6) {
            members.push(Box::new(ClassicConsumer::new("classic", number, metadata())));
        }
        for number in 0..rng.random_range(2..5) {
            members.push(Box::new(ModernConsumer::new("modern", number, metadata())));
        }
        for number in 0..rng.random_range(2..6) {
            members.push(Box::new(Worker::new(number, &image)));
        }
        for number in 0..2 {
            members.push(Box::new(ClassicConsumer::new(MIXED, number, metadata())));
            members.push(Box::new(TransactionalProducer::new(number as i32)));
        }
        members.push(Box::new(ModernConsumer::new(MIXED, 0, metadata())));
        Self {
            world,
            rng,
            coordinators: Coordinators::new(GROUP, |seed| GroupShard::new(config(), seed)),
            members: members.into_iter().map(Member::new).collect(),
            waiting: BTreeMap::new(),
            next_token: 0,
            promises: Promises {
                commits: BTreeMap::new(),
                queue: Queue::new(metadata()),
                application: Application::default(),
                owners: Owners::default(),
                shutdown_at: None,
            },
            coverage: Coverage::default(),
            is_steady: false,
            is_streams: false,
        }
    }

    fn live(&mut self) -> Result<(), Violation> {
        while self.world.now() < LENGTH {
            self.step()?;
        }
        self.end()
    }

    /// Ends all faults, waits until all members work, and checks all replicas.
    fn end(&mut self) -> Result<(), Violation> {
        self.world.heal();
        self.is_steady = true;
        let before = self.acknowledged();
        let deadline = self.world.now() + SETTLE;
        while !self.is_alive(&before) {
            if self.world.now() > deadline {
                if self.is_streams {
                    violated!("the streams group does not converge: {:?}", self.promises.owners);
                }
                let idle = self.members.iter().filter(|member| !member.is_working());
                let idle: Vec<_> = idle.map(Member::group).collect();
                violated!(
                    "no life in the groups after all faults ended, members do not work: {idle:?}"
                );
            }
            self.step()?;
        }
        self.world.finish()?;
        self.keep_coordinators()?;
        self.check_end()
    }

    /// The number of acknowledged commits of each group.
    fn acknowledged(&self) -> Vec<usize> {
        self.promises.commits.values().map(|commits| commits.acknowledged).collect()
    }

    /// Whether all members work, and much was acknowledged since there were so many commits.
    fn is_alive(&self, before: &[usize]) -> bool {
        let is_done = self.coordinators.leading().into_iter().any(|id| {
            if self.is_streams {
                let Promises { owners, application, .. } = &self.promises;
                return owners.has_converged(application, now(&self.world));
            }
            let coordinator = self.coordinators.get(id);
            coordinator.is_some_and(|it| self.promises.queue.is_done(it.state.shard()))
        });
        let mut progress = self.acknowledged().into_iter().zip(before);
        let goes_on = progress.all(|(now, before)| now >= before + self.members.len());
        self.members.iter().all(Member::is_working) && is_done && goes_on
    }

    /// Advances the world, then lets coordinators and members act.
    fn step(&mut self) -> Result<(), Violation> {
        self.world.run_until(self.world.now() + SLICE)?;
        if self.is_streams {
            self.promises.application.change(now(&self.world), self.is_steady, &mut self.rng);
        }
        self.act()
    }

    /// Every active replica has a coordinator, which checks for changes.
    fn keep_coordinators(&mut self) -> Result<(), Violation> {
        self.coordinators.keep(&self.world, &mut self.rng, &mut self.coverage);
        for id in self.coordinators.ids() {
            let sent = self.coordinators.turn(id, &mut self.world, &mut self.coverage)?;
            self.deliver(sent)?;
        }
        Ok(())
    }

    fn deliver(&mut self, sent: Sent<GroupShard>) -> Result<(), Violation> {
        for (token, response) in sent.replies {
            self.respond(token, response, sent.epoch)?;
        }
        Ok(())
    }

    fn respond(
        &mut self,
        token: Token,
        response: GroupResponse,
        epoch: Option<LeaderEpoch>,
    ) -> Result<(), Violation> {
        let Some(member) = self.waiting.remove(&token) else { return Ok(()) };
        if self.rng.random_ratio(LOST_PERMILLE, 1000) {
            self.coverage.hit("answer lost");
            return Ok(());
        }
        let is_newest = epoch.is_some_and(|epoch| self.world.models[GROUP].is_newest(epoch));
        if epoch.is_some() && !is_newest {
            self.coverage.hit("answer of a deposed coordinator");
        }
        let (member, mut turn) = self.turn(member, is_newest);
        member.hear(token, response, &mut turn)
    }

    fn turn(&mut self, member: usize, is_newest: bool) -> (&mut Member, Turn<'_>) {
        let now = now(&self.world);
        let Self { members, rng, promises, coverage, is_steady, .. } = self;
        let is_steady = *is_steady;
        (&mut members[member], Turn { now, is_steady, is_newest, rng, promises, coverage })
    }

    /// Sends the next request of a member, if it has one, to the coordinator that it knows.
    fn ask(&mut self, member: usize) -> Result<(), Violation> {
        let leading = self.coordinators.leading();
        let now = now(&self.world);
        let newest = self.world.leader(GROUP).map(|(_, id, _)| id);
        let found = if self.rng.random_ratio(1, 10) {
            // Any node that believes it leads.
            let pick = self.rng.random_range(0..leading.len().max(1));
            leading.get(pick).copied()
        } else {
            newest.filter(|id| leading.contains(id))
        };
        if let Some(token) = self.members[member].give_up(now) {
            self.coverage.hit("request timed out");
            self.waiting.remove(&token);
            self.coordinators.cancel(token);
            return Ok(());
        }
        let (this, mut turn) = self.turn(member, true);
        let Some(Said { coordinator, group, request }) = this.speak(found, &mut turn) else {
            return Ok(());
        };
        self.next_token += 1;
        let token = Token(self.next_token);
        self.members[member].wait(token, now);
        self.waiting.insert(token, member);
        if self.rng.random_ratio(LOST_PERMILLE, 1000) {
            self.coverage.hit("request lost");
            return Ok(());
        }
        if !leading.contains(&coordinator) {
            let rejected = GroupResponse::Failed(ErrorCode::NotCoordinator);
            return self.respond(token, rejected, None);
        }
        let request = (group.into(), request);
        let sent = self.coordinators.ask(coordinator, token, request, &mut self.world)?;
        self.deliver(sent)
    }

    /// Checks that all replicas have the same groups, with everything that was promised.
    fn check_end(&mut self) -> Result<(), Violation> {
        let mut first: Option<(ReplicaId, Vec<GroupRecord>)> = None;
        for (_, id, live) in self.world.lives(GROUP) {
            let Some(log) = live.replica.log() else { violated!("replica {id} has no log") };
            let mut shard = GroupShard::new(config(), 0);
            let view = log.view().read();
            if let Err(error) = replay::visit::<ReplayError>(&view, Offset::ZERO, |_, replayed| {
                // Only the world's last check writes with a producer id, and its records are not a group's.
                if matches!(replayed, Replayed::Record { producer: ProducerId::NONE, .. }) {
                    shard.replay(replayed)?;
                }
                Ok(())
            }) {
                violated!("replica {id} cannot be replayed: {error}");
            }
            let records: Vec<_> = shard.iter_committed().collect();
            for (group, commits) in &self.promises.commits {
                commits.check(group, &shard)?;
            }
            // Only a leader's shard has groups, not only records.
            shard.on_elected(now(&self.world), &mut Vec::new());
            if !self.is_streams {
                self.promises.queue.check(&shard)?;
            } else if shard.group(application::GROUP).is_none_or(|it| it.streams().is_none()) {
                violated!("replica {id} does not load the application as a streams group");
            }
            match &first {
                None => first = Some((id, records)),
                Some((other, known)) if *known != records => {
                    violated!("replicas {other} and {id} hold different groups");
                }
                Some(_) => {}
            }
            // A coordinator that kept up has the same state as a newly loaded one.
            let Some(coordinator) = self.coordinators.get(id) else { continue };
            if coordinator.state.applied() == view.high_watermark || coordinator.is_settled() {
                let kept: Vec<_> = coordinator.state.shard().iter_committed().collect();
                if first.as_ref().is_some_and(|(_, known)| *known != kept) {
                    violated!("the coordinator of replica {id} holds other groups than its log");
                }
                self.coverage.hit("coordinator compared with its log");
            }
        }
        Ok(())
    }
}

impl Workload for Groups {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn act(&mut self) -> Result<(), Violation> {
        self.keep_coordinators()?;
        (0..self.members.len()).try_for_each(|member| self.ask(member))
    }

    /// The members return to this moment too, so the restore must look to them like a power cut of all nodes.
    fn continuation(&self) -> Continuation {
        let members: Vec<_> = self.members.iter().map(Member::disconnected).collect();
        let promises = self.promises.clone();
        Arc::new(move |world: World| {
            let rng = ChaCha8Rng::seed_from_u64(world.setup.seed);
            let members = members.iter().map(Member::disconnected).collect();
            let mut restored =
                Self { members, promises: promises.clone(), ..Self::in_world(world, rng) };
            restored.end().map(|()| "groups continued")
        })
    }
}

fn config() -> GroupConfig {
    let modern = ModernSettings {
        session_timeout_ms: SESSION_MS,
        heartbeat_interval_ms: HEARTBEAT_MS,
        assignment_interval_ms: 0,
    };
    GroupConfig {
        min_session_timeout_ms: 1,
        initial_rebalance_delay_ms: 50,
        consumer: modern,
        share: modern,
        streams: ModernSettings {
            session_timeout_ms: STREAMS_SESSION_MS,
            assignment_interval_ms: 50,
            ..modern
        },
        tasks: TaskSettings { initial_rebalance_delay_ms: 50, ..GroupConfig::default().tasks },
        ..GroupConfig::default()
    }
}

/// The topics, and the settings of the share group.
fn metadata(has_retry_delay: bool) -> Arc<MetadataImage> {
    let mut image = MetadataImage::default();
    let topic = |(name, id): (&str, TopicId), partitions| MetadataRecord::Topic {
        name: name.to_owned(),
        id,
        partitions: vec![vec![(1, 1)]; partitions],
        config: BTreeMap::new(),
    };
    let retry_delay_ms = if has_retry_delay { RETRY_DELAY_MS } else { 0 };
    let config = [
        ("share.order", "key".to_owned()),
        ("share.record.lock.duration.ms", LOCK_MS.to_string()),
        ("share.retry.delay.ms", retry_delay_ms.to_string()),
    ];
    let config = MetadataRecord::ResourceConfig {
        kind: ResourceKind::Group,
        name: jobs::GROUP.to_owned(),
        config: config.map(|(name, value)| (name.to_owned(), value)).into(),
    };
    let records = [topic(TOPIC, PARTITIONS as usize), topic(jobs::TOPIC, 1), config];
    for (record, offset) in records.into_iter().zip(1..) {
        image.apply(Offset(offset), record).expect("nothing else is there");
    }
    Arc::new(image)
}
