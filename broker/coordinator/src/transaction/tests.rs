use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::limits::{Limit, Maxima};
use vltava_protocol::ids::{PartitionIndex, ProducerEpoch, ProducerId, TopicId};
use vltava_protocol::record::TransactionResult;

use super::records::TransactionPartition;
use super::request::{EndRequest, InitRequest, Producer};
use super::*;

mod losses;

const TIMEOUT_MS: i32 = 60_000;
/// The last epoch of a producer id.
const LAST: i16 = i16::MAX - 1;
const EXPIRY: IdExpiry = IdExpiry { after_ms: 600_000, interval_ms: 500 };

/// A shard whose appends are committed when a test requests it, and the log of all replicas.
struct Scene {
    shard: TransactionShard,
    log: Vec<TransactionRecord>,
    appended: Vec<(Seq, Vec<TransactionRecord>)>,
    replies: BTreeMap<Token, TransactionResponse>,
    work: Vec<MarkersToWrite>,
    now: i64,
    next: u64,
}

impl Scene {
    fn new() -> Self {
        let mut scene = Self {
            shard: TransactionShard::new(EXPIRY),
            log: Vec::new(),
            appended: Vec::new(),
            replies: BTreeMap::new(),
            work: Vec::new(),
            now: 1_000_000,
            next: 0,
        };
        scene.act(TransactionShard::on_elected);
        scene
    }

    fn act(&mut self, act: impl FnOnce(&mut TransactionShard, Timestamp, &mut Vec<Effect>)) {
        let mut out = Vec::new();
        act(&mut self.shard, Timestamp(self.now), &mut out);
        for effect in out {
            match effect {
                Effect::Append { seq, records } => self.appended.push((seq, records)),
                Effect::Reply { token, response } => {
                    let earlier = self.replies.insert(token, response);
                    assert_eq!(earlier, None, "a request has one response");
                }
                Effect::Start(work) => self.work.push(work),
            }
        }
    }

    /// Sends a request, without committing anything.
    fn send(&mut self, request: TransactionRequest) -> Token {
        self.next += 1;
        let token = Token(self.next);
        self.act(|shard, now, out| shard.handle(token, ("t".into(), request), now, out));
        token
    }

    /// Commits everything that is appended, and what follows from it.
    fn commit(&mut self) {
        while !self.appended.is_empty() {
            for (seq, records) in std::mem::take(&mut self.appended) {
                self.log.extend(records);
                self.act(|shard, now, out| shard.on_committed(seq, now, out));
            }
        }
    }

    /// The response to a request, after all commits.
    fn ask(&mut self, request: TransactionRequest) -> TransactionResponse {
        let token = self.send(request);
        self.commit();
        self.replies.remove(&token).expect("a response")
    }

    /// Another node leads. It knows only the log.
    fn fail_over(&mut self) {
        self.appended.clear();
        self.act(|shard, _, out| shard.on_lost(out));
        let mut next = TransactionShard::new(EXPIRY).with_limits(self.shard.usages.limits.clone());
        for record in &self.log {
            let (key, value) = record.encode();
            let producer = ProducerId::NONE;
            let (key, value) = (Some(&key[..]), value.as_deref());
            next.replay(Replayed::Record { producer, key, value }).unwrap();
        }
        self.shard = next;
        self.work.clear();
        self.act(TransactionShard::on_elected);
    }

    /// A scene in which producer 7 has an open transaction in its last epoch.
    fn in_last_epoch() -> Self {
        let mut scene = Self::new();
        scene.ask(init(None, 7));
        let current = scene.shard.get("t").unwrap().clone();
        let value = TransactionMetadata { producer_epoch: ProducerEpoch(LAST), ..current };
        scene.log.push(TransactionRecord { id: "t".into(), value: Some(Arc::new(value)) });
        scene.fail_over();
        scene.ask(verify(producer(7, LAST), true));
        scene
    }

    /// Writes all markers, as the marker writer does.
    fn write_markers(&mut self) {
        for work in std::mem::take(&mut self.work) {
            self.ask(TransactionRequest::Complete { started: work.started });
        }
    }

    fn advance(&mut self, ms: i32) {
        self.now += i64::from(ms);
        self.act(TransactionShard::on_time);
        self.commit();
    }
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

fn is(id: i64, epoch: i16) -> TransactionResponse {
    TransactionResponse::Producer(producer(id, epoch))
}

fn failed(code: ErrorCode) -> TransactionResponse {
    TransactionResponse::Failed(code)
}

fn init(expected: Option<Producer>, fresh: i64) -> TransactionRequest {
    let fresh = Some(ProducerId(fresh));
    TransactionRequest::Init(InitRequest { timeout_ms: TIMEOUT_MS, expected, fresh })
}

fn partition(index: i32) -> TransactionPartition {
    let topic = TopicName::new("a");
    let id = TopicId::from_bits(5);
    TransactionPartition { topic, id, partition: PartitionIndex(index) }
}

fn verify(of: Producer, may_add: bool) -> TransactionRequest {
    TransactionRequest::Verify { producer: of, partitions: vec![partition(0)], may_add }
}

fn add(of: Producer, connection: u64) -> TransactionRequest {
    TransactionRequest::AddPartitions {
        producer: of,
        partitions: [partition(0)].into(),
        connection,
    }
}

fn end(of: Producer, result: TransactionResult, starts_epoch: bool) -> TransactionRequest {
    let fresh = Some(ProducerId(90));
    TransactionRequest::End(EndRequest { producer: of, result, starts_epoch, fresh, connection: 1 })
}

const COMMIT: TransactionResult = TransactionResult::Commit;
const ABORT: TransactionResult = TransactionResult::Abort;

#[test]
fn the_next_transaction_waits_for_the_markers() {
    let mut scene = Scene::new();
    assert_eq!(scene.ask(init(None, 7)), is(7, 0));
    let first = scene.ask(verify(producer(7, 0), true));
    let TransactionResponse::Verified { started, are_members } = first else { panic!("{first:?}") };
    assert_eq!(are_members, [true]);

    let ending = scene.send(end(producer(7, 0), COMMIT, true));
    assert!(scene.replies.is_empty() && scene.work.is_empty(), "not before the commit");
    scene.commit();
    assert_eq!(scene.replies.remove(&ending), Some(is(7, 1)));
    let [markers] = &scene.work[..] else { panic!("{:?}", scene.work) };
    assert_eq!((markers.producer, markers.result), (producer(7, 1), COMMIT));
    assert_eq!((markers.started, &markers.partitions[..]), (started, &[partition(0)][..]));

    let next = scene.send(verify(producer(7, 1), true));
    scene.commit();
    assert!(scene.replies.is_empty(), "it waits");
    scene.write_markers();
    match scene.replies.remove(&next) {
        Some(TransactionResponse::Verified { started: later, .. }) => assert!(later > started),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_new_producer_fences_the_old_one() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 1));
    let next = scene.send(init(None, 8));
    scene.commit();
    assert_eq!((scene.work[0].producer, scene.work[0].result), (producer(7, 1), ABORT));
    assert_eq!(scene.ask(add(producer(7, 0), 1)), failed(ErrorCode::ProducerFenced));
    scene.write_markers();
    assert_eq!(scene.replies.remove(&next), Some(is(7, 2)));
    let fenced = failed(ErrorCode::ProducerFenced);
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, false)), fenced);
    assert_eq!(scene.ask(init(Some(producer(7, 0)), 8)), fenced);
    // It continues after an error, and repeats the request because the response was lost.
    assert_eq!(scene.ask(init(Some(producer(7, 2)), 8)), is(7, 3));
    assert_eq!(scene.ask(init(Some(producer(7, 2)), 8)), is(7, 3));
    scene.fail_over();
    assert_eq!(scene.ask(init(Some(producer(7, 2)), 8)), is(7, 3));
}

#[test]
fn abort_ends_only_the_named_transaction_unless_it_commits() {
    let abort = |scene: &Scene, later_ms: i64| {
        let started = Timestamp(scene.shard.get("t").unwrap().started.0 + later_ms);
        TransactionRequest::Abort { started }
    };
    let mut scene = Scene::new();
    let rejected = failed(ErrorCode::InvalidTxnState);
    scene.ask(init(None, 7));
    scene.ask(verify(producer(7, 0), true));
    assert_eq!(scene.ask(abort(&scene, 1)), rejected, "another transaction");
    scene.send(end(producer(7, 0), COMMIT, true));
    assert_eq!(scene.ask(abort(&scene, 0)), rejected, "its commit is being replicated");
    scene.write_markers();
    scene.ask(verify(producer(7, 1), true));
    let last = Scene::in_last_epoch();
    for (mut scene, expected) in [(scene, is(7, 3)), (last, TransactionResponse::Done)] {
        let token = scene.send(abort(&scene, 0));
        scene.commit();
        assert_eq!(scene.work[0].result, ABORT);
        scene.write_markers();
        assert_eq!(scene.replies.remove(&token), Some(expected));
    }
}

#[test]
fn producer_with_exhausted_epochs_gets_new_id() {
    let last = producer(7, i16::MAX - 1);
    for times_out in [false, true] {
        let mut scene = Scene::new();
        scene.ask(init(None, 7));
        for epoch in 0..last.epoch.0 {
            assert_eq!(scene.ask(init(Some(producer(7, epoch)), 8)), is(7, epoch + 1));
        }
        scene.ask(add(last, 1));
        if times_out {
            scene.advance(TIMEOUT_MS);
            scene.write_markers();
            assert_eq!(scene.ask(end(last, ABORT, true)), is(90, 0));
            assert_eq!(scene.ask(end(last, ABORT, true)), is(90, 0), "the response was lost");
        } else {
            let next = scene.send(init(Some(last), 8));
            scene.commit();
            scene.write_markers();
            assert_eq!(scene.replies.remove(&next), Some(is(8, 0)));
        }
    }
}

#[test]
fn producer_continues_after_timeout() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 1));
    scene.advance(TIMEOUT_MS);
    scene.write_markers();
    assert_eq!(scene.ask(add(producer(7, 0), 1)), failed(ErrorCode::ProducerFenced));
    assert_eq!(scene.ask(init(Some(producer(7, 0)), 8)), is(7, 1));
}

#[test]
fn a_failover_loses_no_decision() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 1));
    // The decision is appended, but not committed: it never happened.
    let lost = scene.send(end(producer(7, 0), COMMIT, false));
    scene.fail_over();
    assert_eq!(scene.replies.remove(&lost), Some(failed(ErrorCode::NotCoordinator)));
    assert!(scene.work.is_empty());
    let first = scene.ask(end(producer(7, 0), ABORT, false));
    assert_eq!(first, failed(ErrorCode::ConcurrentTransactions), "it may be a late one");
    assert_eq!(scene.ask(end(producer(7, 0), ABORT, false)), is(7, 0));
    // Now it is committed, but the markers are not written.
    scene.fail_over();
    assert_eq!((scene.work.len(), scene.work[0].result), (1, ABORT));
    scene.write_markers();
    assert_eq!(scene.ask(end(producer(7, 0), ABORT, false)), is(7, 0), "a retry");
    scene.fail_over();
    assert!(scene.work.is_empty());
}

#[test]
fn deposed_coordinator_confirms_no_retry_of_the_old_protocol() {
    let of = producer(7, 0);
    for request in [add(of, 1), end(of, COMMIT, false), end(of, ABORT, false)] {
        let mut scene = Scene::new();
        scene.ask(init(None, 7));
        scene.ask(add(of, 1));
        let first = scene.ask(request.clone());
        scene.write_markers();
        let token = scene.send(request.clone());
        scene.fail_over();
        assert_eq!(scene.replies.remove(&token), Some(failed(ErrorCode::NotCoordinator)));
        assert_eq!(scene.ask(request), first);
        assert!(scene.work.is_empty());
    }
}

#[test]
fn deposed_coordinator_verifies_no_offsets_of_the_old_protocol() {
    let mut scene = Scene::new();
    let of = producer(7, 0);
    let offsets = TransactionPartition { topic: TopicName::new(OFFSETS_TOPIC), ..partition(0) };
    scene.ask(init(None, 7));
    let partitions = [offsets.clone()].into();
    scene.ask(TransactionRequest::AddPartitions { producer: of, partitions, connection: 1 });
    let request =
        TransactionRequest::Verify { producer: of, partitions: vec![offsets], may_add: false };
    let first = scene.ask(request.clone());
    let token = scene.send(request.clone());
    scene.fail_over();
    assert_eq!(scene.replies.remove(&token), Some(failed(ErrorCode::NotCoordinator)));
    assert_eq!(scene.ask(request), first);
}

#[test]
fn a_transaction_ends_after_its_timeout() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 1));
    scene.advance(TIMEOUT_MS / 2);
    scene.fail_over();
    scene.advance(TIMEOUT_MS / 2 - 1);
    assert!(scene.work.is_empty());
    scene.fail_over();
    scene.advance(FAILOVER_GRACE_MS as i32 - 1);
    assert!(scene.work.is_empty(), "the producer may still be looking for its coordinator");
    scene.advance(1);
    assert_eq!((scene.work[0].producer, scene.work[0].result), (producer(7, 1), ABORT));
    scene.write_markers();
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, false)), failed(ErrorCode::ProducerFenced));
}

#[test]
fn a_rejected_append_changes_nothing() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 1));
    let ending = scene.send(end(producer(7, 0), COMMIT, false));
    let (seq, _) = scene.appended.pop().unwrap();
    scene.act(|shard, now, out| shard.on_rejected(seq, ErrorCode::KafkaStorageError, now, out));
    assert_eq!(scene.replies.remove(&ending), Some(failed(ErrorCode::NotCoordinator)));
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, false)), is(7, 0));
    // The markers are written, but the log rejects the record of that.
    let work = scene.work.pop().unwrap();
    scene.send(TransactionRequest::Complete { started: work.started });
    let (seq, _) = scene.appended.pop().unwrap();
    scene.act(|shard, now, out| shard.on_rejected(seq, ErrorCode::KafkaStorageError, now, out));
    scene.advance(RETRY_MS as i32);
    assert_eq!(scene.work, [work]);
}

#[test]
fn exhausted_epochs_move_producer_to_new_id() {
    let mut scene = Scene::in_last_epoch();
    assert_eq!(scene.ask(end(producer(7, LAST), COMMIT, true)), is(90, 0));
    assert_eq!(scene.work[0].producer, producer(7, i16::MAX), "the markers are the old producer's");
    scene.write_markers();
    assert_eq!(scene.ask(end(producer(7, LAST), COMMIT, true)), is(90, 0), "a retry");
    assert!(matches!(
        scene.ask(verify(producer(90, 0), true)),
        TransactionResponse::Verified { .. }
    ));
}

#[test]
fn requests_with_the_next_producer_id_wait_for_the_markers() {
    let next = producer(90, 0);
    for request in [verify(next, true), add(next, 1), end(next, ABORT, true), init(Some(next), 91)]
    {
        for fails_over in [false, true] {
            let mut scene = Scene::in_last_epoch();
            assert_eq!(scene.ask(end(producer(7, LAST), COMMIT, true)), is(90, 0));
            if fails_over {
                scene.fail_over();
            }
            let token = scene.send(request.clone());
            scene.commit();
            assert_eq!(scene.replies.get(&token), None, "{request:?}");
            scene.write_markers();
            let response = &scene.replies[&token];
            assert!(
                !matches!(response, TransactionResponse::Failed(_)),
                "{request:?}: {response:?}"
            );
        }
    }
}

#[test]
fn commit_after_the_timeout_is_fenced_and_abort_succeeds() {
    let mut first = Scene::new();
    first.ask(init(None, 7));
    first.ask(verify(producer(7, 0), true));
    let last = Scene::in_last_epoch();
    for (mut scene, late, next) in
        [(first, producer(7, 0), is(7, 1)), (last, producer(7, LAST), is(90, 0))]
    {
        scene.advance(TIMEOUT_MS);
        scene.write_markers();
        assert_eq!(scene.ask(end(late, COMMIT, true)), failed(ErrorCode::ProducerFenced));
        assert_eq!(scene.ask(end(late, ABORT, true)), next);
        assert_eq!(scene.ask(end(late, COMMIT, true)), failed(ErrorCode::ProducerFenced));
    }
}

#[test]
fn unused_id_expires_at_the_next_check() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.advance(EXPIRY.after_ms as i32 - 1);
    scene.advance(EXPIRY.interval_ms as i32 - 1);
    assert!(scene.shard.get("t").is_some());
    scene.advance(1);
    assert!(scene.shard.get("t").is_none());
    assert_eq!(scene.ask(add(producer(7, 0), 1)), failed(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(scene.ask(init(Some(producer(7, 0)), 8)), is(8, 0));
}

#[test]
fn id_that_is_overdue_at_a_failover_gets_one_more_period() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.now += 100 * EXPIRY.after_ms;
    for _ in 0..2 {
        scene.fail_over();
        scene.advance(EXPIRY.after_ms as i32 / 2);
        assert!(scene.shard.get("t").is_some());
    }
    scene.fail_over();
    scene.advance(EXPIRY.after_ms as i32 / 2);
    assert!(scene.shard.get("t").is_none(), "failovers do not restart the period");
}

#[test]
fn error_codes_match_kafka() {
    let unknown = failed(ErrorCode::InvalidProducerIdMapping);
    let invalid = failed(ErrorCode::InvalidTxnState);
    let mut scene = Scene::new();
    assert_eq!(scene.ask(add(producer(7, 0), 1)), unknown);
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, true)), unknown);
    scene.ask(init(None, 7));
    assert_eq!(scene.ask(add(producer(8, 0), 1)), unknown);
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, false)), invalid, "nothing is open");
    assert_eq!(scene.ask(end(producer(7, 0), COMMIT, true)), invalid);
    assert_eq!(scene.ask(end(producer(7, 0), ABORT, true)), is(7, 1), "which may be unknown");
    scene.write_markers();
    let outside = scene.ask(verify(producer(7, 1), false));
    assert!(
        matches!(outside, TransactionResponse::Verified { are_members, .. } if !are_members[0])
    );
    scene.ask(add(producer(7, 1), 9));
    let late = scene.ask(end(producer(7, 1), COMMIT, false));
    assert_eq!(late, failed(ErrorCode::ConcurrentTransactions), "from another connection");
    let again = scene.ask(end(producer(7, 1), COMMIT, false));
    assert_eq!(again, is(7, 1), "its client is alive, and uses both");
}

#[test]
fn a_late_end_does_not_decide_the_next_transaction_after_a_failover() {
    let mut scene = Scene::new();
    scene.ask(init(None, 7));
    scene.ask(add(producer(7, 0), 9));
    scene.fail_over();
    let late = scene.ask(end(producer(7, 0), COMMIT, false));
    assert_eq!(late, failed(ErrorCode::ConcurrentTransactions));
    assert_eq!(scene.shard.get("t").map(|it| it.state), Some(TransactionState::Ongoing));
    let fenced = scene.ask(end(producer(7, 1), COMMIT, false));
    assert_eq!(fenced, failed(ErrorCode::ProducerFenced), "other errors come first");
}

impl Scene {
    /// A request of a random user for a random id, which fits the id's state.
    fn send_random(&mut self, rng: &mut ChaCha8Rng) {
        let id = TransactionalId::from(rng.random_range(0..8).to_string());
        let request =
            match (self.shard.ids.get(&id).map(|it| it.producer()), rng.random_range(0..6)) {
                (None, _) | (_, 0) => init(None, self.next as i64),
                (Some(producer), 1) => {
                    let result = TransactionResult::Commit;
                    let starts_epoch = true;
                    let end =
                        EndRequest { producer, result, starts_epoch, fresh: None, connection: 0 };
                    TransactionRequest::End(end)
                }
                (Some(producer), _) => {
                    let partitions = vec![partition(rng.random_range(0..9))];
                    TransactionRequest::Verify { producer, partitions, may_add: true }
                }
            };
        let user = ["a", "b", "admin"][rng.random_range(0..3)];
        self.send_for(Sender { user, is_limited: user != "admin", is_node: false }, id, request);
    }

    fn send_for(&mut self, by: Sender<'_>, id: TransactionalId, request: TransactionRequest) {
        self.next += 1;
        let token = Token(self.next);
        self.act(|shard, now, out| shard.handle_for(by, token, (id, request), now, out));
    }

    /// The usage according to the encoded records.
    fn recount(&self) -> BTreeMap<(Limit, String), usize> {
        let records = self.log.iter().chain(self.appended.iter().flat_map(|it| &it.1));
        let latest: BTreeMap<_, _> = records.map(TransactionRecord::encode).collect();
        let mut usage = BTreeMap::new();
        for (key, value) in latest {
            let record = TransactionRecord::decode(&key, value.as_deref()).unwrap();
            let Some(state) = record.value else { continue };
            let Some(owner) = state.owner.as_deref() else { continue };
            *usage.entry((Limit::TransactionalIds, owner.to_owned())).or_default() += 1;
            *usage.entry((Limit::TransactionPartitions, owner.to_owned())).or_default() +=
                state.partitions.len();
        }
        usage.retain(|_, used| *used > 0);
        usage
    }
}

#[test]
fn usage_equals_a_recount_in_random_histories() {
    let maxima = Maxima::unlimited().with(Limit::TransactionalIds, 3);
    let limits = Arc::new(UserLimits::new(maxima.with(Limit::TransactionPartitions, 4)));
    for seed in 0..30 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut scene = Scene::new();
        scene.shard.usages.limits = Arc::clone(&limits);
        for step in 0..200 {
            match rng.random_range(0..20) {
                0 => scene.fail_over(),
                1 => scene.advance([1_000, TIMEOUT_MS, 400_000][rng.random_range(0..3)]),
                2 => {
                    if let Some((seq, _)) = scene.appended.pop() {
                        let code = ErrorCode::NotEnoughReplicas;
                        scene.act(|shard, now, out| shard.on_rejected(seq, code, now, out));
                    }
                }
                3..6 => {
                    scene.commit();
                    for MarkersToWrite { id, started, .. } in std::mem::take(&mut scene.work) {
                        scene.send_for(Sender::NODE, id, TransactionRequest::Complete { started });
                    }
                }
                _ => scene.send_random(&mut rng),
            }
            let usage = limits.usage().into_iter();
            let usage: BTreeMap<_, _> =
                usage.map(|it| ((it.limit, it.user.to_string()), it.used)).collect();
            assert_eq!(usage, scene.recount(), "seed {seed}, step {step}");
            let ids = usage.iter().filter(|((limit, _), _)| *limit == Limit::TransactionalIds);
            assert!(ids.map(|(_, used)| *used).max() <= Some(3), "seed {seed}, step {step}");
        }
    }
    assert!(limits.rejection_count(Limit::TransactionalIds) > 20);
    assert!(limits.rejection_count(Limit::TransactionPartitions) > 20);
}

#[test]
fn restore_aborts_only_undecided_transactions_and_fences_every_epoch() {
    for result in [ABORT, COMMIT] {
        let mut scene = Scene::new();
        scene.ask(init(None, 7));
        scene.ask(verify(producer(7, 0), true));
        if result == COMMIT {
            scene.ask(end(producer(7, 0), COMMIT, true));
        }
        for _ in 0..2 {
            scene.fail_over();
            scene.ask(TransactionRequest::Settle);
            assert_eq!((scene.work[0].result, scene.shard.unsettled().count()), (result, 1));
        }
        scene.write_markers();
        scene.send(TransactionRequest::Settle);
        assert_eq!(scene.shard.unsettled().count(), 1, "not before the commit");
        scene.commit();
        scene.fail_over();
        assert_eq!(scene.shard.unsettled().count(), 0);

        for old in [0, 1, 2, 500, LAST].map(|epoch| producer(7, epoch)) {
            for request in [verify(old, true), end(old, COMMIT, true), init(Some(old), 8)] {
                assert_eq!(scene.ask(request), failed(ErrorCode::ProducerFenced), "{old:?}");
            }
        }
        assert_eq!(scene.ask(init(None, 8)), is(8, 0));
    }
}
