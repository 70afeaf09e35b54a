//! Simulates transactions: producers write to two partitions in transactions, whose coordinators are on the
//! replicas of a third one. Meanwhile nodes crash, lose power, are isolated and transfer leadership;
//! producers time out, start again and run out of epochs; markers, requests and batches come late; idle
//! producers expire. In half of the histories, one partition is in the page cache only.
//!
//! ```text
//! producers ──▶ coordinators (state, shard) ──▶ markers
//!     └────────▶ partitions ◀──────────────────────┘ ──▶ readers ──▶ history
//! ```
//!
//! Checks: a reader of committed records sees each record of a committed transaction once, and none of an
//! aborted or undecided one, on any replica and at any time; a transaction is decided once, as a whole, and
//! committed only at its producer's request; a coordinator gives no producer a fatal error without a cause;
//! after all faults, every transaction ends, and no reader waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_coordinator::replay::Replayed;
use vltava_coordinator::shard::{CoordinatorShard, Token};
use vltava_coordinator::transaction::records::{
    TransactionMetadata, TransactionRecord, TransactionState,
};
use vltava_coordinator::transaction::request::{TransactionRequest, TransactionResponse};
use vltava_coordinator::transaction::{IdExpiry, TransactionShard};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Timestamp};
use vltava_replication::replica::AppendInfo;
use vltava_storage::ids::ReplicaId;
use vltava_storage::log::{Durability, LogConfig};

use self::history::History;
use self::late::Late;
use self::markers::Markers;
use self::producer::{Producer, Writing};
use crate::checker::{Violation, violated};
use crate::cluster::GroupId;
use crate::coordinators::{Coordinators, Outcome, Sent, faults, now, world};
use crate::coverage::Coverage;
use crate::network::Time;
use crate::world::{TICK, World};

mod history;
mod late;
mod markers;
mod producer;
mod restored;

/// The partition of the coordinators.
const STATE: GroupId = 0;
/// The partitions with records.
const TARGETS: std::ops::Range<GroupId> = 1..3;
/// Virtual microseconds between two rounds of coordinators and producers.
const SLICE: Time = TICK / 4;
/// How long faults occur.
const LENGTH: Time = 1_500 * TICK;
/// How long the transactions may take to end afterwards.
const SETTLE: Time = 4_000 * TICK;
/// How many of a thousand requests, and of a thousand responses, are lost.
const LOST_PERMILLE: u32 = 20;
/// One of so many rounds has a reader.
const READ_EVERY: u32 = 40;
/// In one of so many rounds, idle producers expire.
const EXPIRE_EVERY: u32 = 1_500;
/// How many of a thousand requests arrive late.
const LATE_PERMILLE: u32 = 30;
const PRODUCERS_MAX: usize = 4;
/// The first epoch of every second producer. They run out soon.
const HIGH_EPOCH: ProducerEpoch = ProducerEpoch(32_760);

/// Runs the history of a seed.
pub fn run(seed: u64) -> Outcome {
    let scenario = faults::plan(seed, LENGTH, TARGETS.end);
    let mut transactions = Transactions::new(seed);
    for (at, action) in &scenario {
        transactions.world.plan(*at, action.clone());
    }
    let violation = transactions.live().err();
    let mut coverage = std::mem::take(&mut transactions.world.coverage);
    coverage.add(&transactions.coverage);
    Outcome { steps: transactions.world.steps, coverage, violation, scenario }
}

/// The workload of transactions: producers, coordinators and markers.
pub(crate) struct Transactions {
    world: World,
    rng: ChaCha8Rng,
    coordinators: Coordinators<TransactionShard>,
    producers: Vec<Producer>,
    /// The producer that waits for each token.
    waiting: BTreeMap<Token, usize>,
    next_token: u64,
    markers: Markers,
    /// Requests on connections that their producers have closed.
    late_requests: Late<(ReplicaId, String, TransactionRequest)>,
    late_batches: Late<Writing>,
    history: History,
    /// The producer ids of a restore point. Its source may have assigned any of their later epochs.
    restored_ids: BTreeSet<ProducerId>,
    coverage: Coverage,
}

impl Transactions {
    /// The number of groups that it uses. They are the first ones of its world.
    pub(crate) const GROUPS: usize = TARGETS.end;

    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x7478_6e73);
        let last = if rng.random() { Durability::PageCache } else { Durability::Fsync };
        let world = world(seed, &[Durability::Fsync, Durability::Fsync, last], &mut rng);
        Self::in_world(world, rng)
    }

    pub(crate) fn in_world(world: World, mut rng: ChaCha8Rng) -> Self {
        let producers = 0..rng.random_range(2..=PRODUCERS_MAX);
        let producers = producers.map(|number| Producer::new(number, &mut rng));
        Self {
            producers: producers.collect(),
            world,
            rng,
            coordinators: Coordinators::new(STATE, |_| shard()),
            waiting: BTreeMap::new(),
            next_token: 0,
            markers: Markers::default(),
            late_requests: Late::default(),
            late_batches: Late::default(),
            history: History::default(),
            restored_ids: BTreeSet::new(),
            coverage: Coverage::default(),
        }
    }

    fn live(&mut self) -> Result<(), Violation> {
        while self.world.now() < LENGTH {
            self.step()?;
        }
        self.end()
    }

    /// Ends all faults and transactions, and checks all replicas.
    fn end(&mut self) -> Result<(), Violation> {
        self.world.heal();
        self.producers.iter_mut().for_each(Producer::finish);
        let deadline = self.world.now() + SETTLE;
        while !self.are_all_ended() {
            if self.world.now() > deadline {
                violated!("a transaction does not end after all faults: {:?}", self.producers);
            }
            self.step()?;
        }
        self.world.finish()?;
        for group in TARGETS {
            for (_, id, live) in self.world.lives(group) {
                let Some(log) = live.replica.log() else { violated!("replica {id} has no log") };
                self.history.check_end(id, group, &log.view().read())?;
            }
        }
        Ok(())
    }

    /// Whether no producer has a transaction, and no reader waits for one.
    fn are_all_ended(&self) -> bool {
        let is_stable = |group| {
            self.world.lives(group).into_iter().all(|(_, _, live)| {
                let view = live.replica.log().map(|log| log.view().read());
                view.is_some_and(|view| view.last_stable_offset == view.high_watermark)
            })
        };
        self.producers.iter().all(Producer::is_finished)
            && self.markers.are_written()
            && TARGETS.into_iter().all(is_stable)
    }

    /// Advances the world, then lets coordinators, producers and markers act.
    fn step(&mut self) -> Result<(), Violation> {
        self.world.run_until(self.world.now() + SLICE)?;
        self.round()
    }

    fn round(&mut self) -> Result<(), Violation> {
        self.coordinators.keep(&self.world, &mut self.rng, &mut self.coverage);
        for id in self.coordinators.ids() {
            let sent = self.coordinators.turn(id, &mut self.world, &mut self.coverage)?;
            self.deliver(id, sent)?;
        }
        for producer in 0..self.producers.len() {
            self.act(producer)?;
        }
        self.write_markers()?;
        self.deliver_late()?;
        if self.rng.random_ratio(1, EXPIRE_EVERY) {
            self.expire_producers()?;
        }
        if self.rng.random_ratio(1, READ_EVERY) {
            self.read()?;
        }
        Ok(())
    }

    fn deliver_late(&mut self) -> Result<(), Violation> {
        for (id, name, request) in self.late_requests.take_due(self.world.now()) {
            if self.coordinators.leading().contains(&id) {
                self.coverage.hit("request came late");
                if matches!(request, TransactionRequest::Init(_)) {
                    self.history.replaced.insert(name.clone());
                }
                let token = self.next_token();
                self.ask(id, token, (name.into(), request))?;
            }
        }
        for mut batch in self.late_batches.take_due(self.world.now()) {
            self.coverage.hit("batch came late");
            batch.append(&mut self.world);
        }
        self.world.end_event()
    }

    /// Lets a day pass for the producers in all partitions. Nothing is in transit for so long.
    fn expire_producers(&mut self) -> Result<(), Violation> {
        self.coverage.hit("producers expired");
        self.markers.late.clear();
        self.late_batches.clear();
        self.producers.iter_mut().for_each(Producer::forget_verification);
        let now = now(&self.world);
        let later = Timestamp(now.0 + LogConfig::default().producer_expiration_ms);
        let replicas = TARGETS.flat_map(|group| self.world.lives(group));
        for (node, id) in replicas.map(|(node, id, _)| (node, id)).collect::<Vec<_>>() {
            self.world.drive(node, id, |replica, _| {
                // On a follower, the day starts with the first call.
                replica.with_log(|log| [now, later].map(|at| log.expire_producers(at)))
            });
        }
        self.world.end_event()
    }

    /// Reads the committed records of any replica.
    fn read(&mut self) -> Result<(), Violation> {
        let group = self.rng.random_range(TARGETS);
        let lives = self.world.lives(group);
        if lives.is_empty() {
            return Ok(());
        }
        let (_, id, live) = lives[self.rng.random_range(0..lives.len())];
        match live.replica.log().map(|log| log.view().read()) {
            Some(view) => self.history.check_read(id, &view, &mut self.coverage),
            None => Ok(()),
        }
    }

    /// Passes on what a coordinator has sent.
    fn deliver(&mut self, id: ReplicaId, sent: Sent<TransactionShard>) -> Result<(), Violation> {
        for work in sent.work {
            self.history.decided(&work)?;
            let epoch = sent.epoch.expect("only a leader asks for work");
            self.markers.add(id, epoch, work);
        }
        for (token, response) in sent.replies {
            self.respond(token, response)?;
        }
        Ok(())
    }

    fn respond(&mut self, token: Token, response: TransactionResponse) -> Result<(), Violation> {
        if let TransactionResponse::Producer(identity) = &response
            && self.restored_ids.contains(&identity.id)
        {
            violated!("{identity:?} is assigned after a restore, although the source had that id");
        }
        let Some(producer) = self.waiting.remove(&token) else { return Ok(()) };
        if self.rng.random_ratio(LOST_PERMILLE, 1000) {
            self.coverage.hit("answer lost");
            return Ok(());
        }
        let Self { producers, history, coverage, rng, .. } = self;
        producers[producer].hear(response, rng, history, coverage)?;
        if let Some(batch) = producers[producer].held_up.take() {
            self.late_batches.push(batch, self.world.now(), rng);
        }
        Ok(())
    }

    /// Lets a producer do its next step.
    fn act(&mut self, producer: usize) -> Result<(), Violation> {
        let now = now(&self.world);
        // A deposed coordinator responds from its stale state, so producers do not return to one.
        let model = &self.world.models[STATE];
        let leader = self.world.leader(STATE).filter(|(.., epoch)| model.is_newest(*epoch));
        let newest = leader.map(|(_, id, _)| id);
        let coordinator = newest.filter(|id| self.coordinators.leading().contains(id));
        let Self { world, producers, rng, history, coverage, waiting, .. } = self;
        let this = &mut producers[producer];
        if let Some(token) = this.give_up(now) {
            coverage.hit("request timed out");
            waiting.remove(&token);
            self.coordinators.cancel(token);
            return Ok(());
        }
        this.connect(coordinator);
        let asked = this.act(world, rng, history, coverage);
        world.end_event()?;
        let Some(request) = asked else { return Ok(()) };
        let name = this.name();
        let token = self.next_token();
        self.producers[producer].wait(token, now);
        self.waiting.insert(token, producer);
        let Some(id) = coordinator else {
            return self.respond(token, TransactionResponse::Failed(ErrorCode::NotCoordinator));
        };
        // A partition's leader does not use the response to a verification that it has abandoned.
        let may_be_late = !matches!(request, TransactionRequest::Verify { .. });
        if self.rng.random_ratio(LOST_PERMILLE, 1000) {
            self.coverage.hit("request lost");
        } else if may_be_late && self.rng.random_ratio(LATE_PERMILLE, 1000) {
            self.late_requests.push((id, name, request), self.world.now(), &mut self.rng);
        } else {
            self.ask(id, token, (name.into(), request))?;
        }
        Ok(())
    }

    fn next_token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    fn ask(
        &mut self,
        id: ReplicaId,
        token: Token,
        request: <TransactionShard as CoordinatorShard>::Request,
    ) -> Result<(), Violation> {
        let sent = self.coordinators.ask(id, token, request, &mut self.world)?;
        self.deliver(id, sent)
    }

    /// Sends markers, and reports those that are written.
    fn write_markers(&mut self) -> Result<(), Violation> {
        let Self { world, rng, history, coverage, coordinators, markers, .. } = self;
        let is_leading = |id: ReplicaId, epoch: LeaderEpoch| {
            coordinators.get(id).is_some_and(|it| it.state.epoch() == Some(epoch))
        };
        let written = markers.act(world, rng, history, coverage, is_leading);
        world.end_event()?;
        for (id, name, started) in written {
            let token = self.next_token();
            self.ask(id, token, (name, TransactionRequest::Complete { started }))?;
        }
        Ok(())
    }
}

/// A coordinator before its log is replayed. It knows every second producer from earlier times.
fn shard() -> TransactionShard {
    let mut shard = TransactionShard::new(IdExpiry { after_ms: i64::MAX, interval_ms: i64::MAX });
    for number in (0..PRODUCERS_MAX).step_by(2) {
        let metadata = TransactionMetadata {
            producer_id: ProducerId(1_000 + number as i64),
            previous_producer_id: ProducerId::NONE,
            next_producer_id: ProducerId::NONE,
            producer_epoch: HIGH_EPOCH,
            previous_epoch: ProducerEpoch::NONE,
            timeout_ms: 1,
            state: TransactionState::Empty,
            partitions: BTreeSet::new(),
            updated: Timestamp(0),
            started: Timestamp::NONE,
            client_version: 0,
            owner: None,
        };
        let id = producer::name(number).into();
        let value = Some(Arc::new(metadata));
        let (key, value) = TransactionShard::encode(&TransactionRecord { id, value });
        let (key, value) = (Some(&key[..]), value.as_deref());
        shard
            .replay(Replayed::Record { producer: ProducerId::NONE, key, value })
            .expect("this build has written it");
    }
    shard
}

/// Whether an append is committed, as far as the newest leader knows. `Some(false)` if it is lost.
fn is_committed(world: &World, group: GroupId, info: &AppendInfo) -> Option<bool> {
    let (_, id, _) = world.leader(group)?;
    let log = world.live(id)?.replica.log()?;
    let is_there =
        log.epoch_at(info.index) == Some(info.epoch) && !world.models[group].skips_at(info.index);
    if is_there && log.committed() < info.index { None } else { Some(is_there) }
}
