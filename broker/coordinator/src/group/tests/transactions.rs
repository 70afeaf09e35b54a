//! Offsets that belong to transactions.

use vltava_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, TopicName};
use vltava_protocol::record::TransactionResult;

use super::super::request::{
    ByTopic, EndedTransaction, OffsetCommitRequest, OffsetFetchRequest, OffsetToCommit,
    TransactionalCommit,
};
use super::super::*;
use crate::group::assignment::Assignment;
use crate::group::client::Client;
use crate::group::kind::Kind;
use crate::group::request::ModernHeartbeat;

const COMMIT: TransactionResult = TransactionResult::Commit;
const ABORT: TransactionResult = TransactionResult::Abort;

/// A shard whose appends are committed at once.
struct Scene {
    shard: GroupShard,
    log: Vec<GroupRecord>,
    tokens: u64,
}

impl Scene {
    fn new() -> Self {
        let mut shard = GroupShard::new(GroupConfig::default(), 1);
        shard.on_elected(Timestamp(0), &mut Vec::new());
        Self { shard, log: Vec::new(), tokens: 0 }
    }

    fn ask(&mut self, group: &str, request: GroupRequest) -> GroupResponse {
        self.tokens += 1;
        let token = Token(self.tokens);
        let now = Timestamp(self.tokens as i64);
        let mut out = Vec::new();
        self.shard.handle(token, (group.into(), request), now, &mut out);
        let mut response = None;
        while !out.is_empty() {
            for effect in std::mem::take(&mut out) {
                match effect {
                    Effect::Append { seq, records } => {
                        self.log.extend(records);
                        self.shard.on_committed(seq, now, &mut out);
                    }
                    Effect::Reply { response: it, .. } => response = Some(it),
                }
            }
        }
        response.expect("a response")
    }

    /// Another node leads. It knows only the log.
    fn fail_over(&mut self) {
        let mut shard = GroupShard::new(GroupConfig::default(), 2);
        for record in &self.log {
            let (key, value) = record.encode();
            let producer = ProducerId::NONE;
            shard
                .replay(Replayed::Record { producer, key: Some(&key), value: value.as_deref() })
                .unwrap();
        }
        shard.on_elected(Timestamp(0), &mut Vec::new());
        self.shard = shard;
    }

    fn commit(&mut self, offset: i64) {
        let response = self.ask("g", GroupRequest::OffsetCommit(commit(offset)));
        assert!(matches!(response, GroupResponse::OffsetCommit(_)), "{response:?}");
    }

    fn add(&mut self, producer: i64, started: i64, offset: i64) -> Option<ErrorCode> {
        let request = TransactionalCommit {
            producer: ProducerId(producer),
            started: Timestamp(started),
            commit: commit(offset),
        };
        match self.ask("g", GroupRequest::CommitInTransaction(request)) {
            GroupResponse::Failed(code) => Some(code),
            _ => None,
        }
    }

    fn end(&mut self, producer: i64, started: i64, result: TransactionResult) {
        let producer = ProducerId(producer);
        let started = Some(Timestamp(started));
        let ended = EndedTransaction { producer, started, result };
        let response = self.ask("", GroupRequest::EndTransaction(ended));
        assert_eq!(response, GroupResponse::TransactionEnded);
    }

    /// The committed offset, and what a consumer gets that waits for open transactions.
    fn offsets(&mut self) -> (i64, Result<i64, ErrorCode>) {
        let mut fetch = |require_stable| {
            let topics = vec![ByTopic { partitions: vec![(PartitionIndex(0), ())], ..topic() }];
            let request = OffsetFetchRequest { topics: Some(topics), require_stable, member: None };
            match self.ask("g", GroupRequest::OffsetFetch(request)) {
                GroupResponse::OffsetFetch(mut topics) => topics.remove(0).partitions.remove(0).1,
                other => panic!("{other:?}"),
            }
        };
        let (committed, stable) = (fetch(false), fetch(true));
        let is_stable = stable.error.is_none();
        (committed.offset.0, if is_stable { Ok(stable.offset.0) } else { Err(stable.error) })
    }
}

fn topic<T>() -> ByTopic<T> {
    ByTopic { name: TopicName::new("t"), topic_id: TopicId::ZERO, partitions: Vec::new() }
}

fn commit(offset: i64) -> OffsetCommitRequest {
    commit_with_log_start(offset, Offset::ZERO)
}

fn commit_with_log_start(offset: i64, log_start_offset: Offset) -> OffsetCommitRequest {
    let leader_epoch = LeaderEpoch::NONE;
    let metadata = "".into();
    let offset =
        OffsetToCommit { offset: Offset(offset), leader_epoch, metadata, log_start_offset };
    OffsetCommitRequest {
        member_id: "".into(),
        instance_id: None,
        generation: -1,
        retention_ms: None,
        knows_group_id_not_found: true,
        restarts_members: false,
        topics: vec![ByTopic { partitions: vec![(PartitionIndex(0), offset)], ..topic() }],
    }
}

#[test]
fn abort_of_a_transaction_that_seemed_to_hang_keeps_the_offsets_of_the_next() {
    let mut scene = Scene::new();
    assert_eq!(scene.add(7, 1, 20), None);
    let seen = scene.shard.open_transactions();
    scene.end(7, 1, COMMIT);
    assert_eq!(scene.add(7, 2, 30), None);
    assert_ne!(scene.shard.open_transactions(), seen);
    scene.end(7, seen[&ProducerId(7)].0, ABORT);
    scene.end(7, 2, COMMIT);
    assert_eq!(scene.offsets(), (30, Ok(30)));
}

#[test]
fn pending_offsets_apply_when_transaction_commits() {
    let unstable = Err(ErrorCode::UnstableOffsetCommit);
    let mut scene = Scene::new();
    scene.commit(10);
    assert_eq!(scene.add(7, 1, 20), None);
    assert_eq!(scene.offsets(), (10, unstable));
    scene.fail_over();
    assert_eq!(scene.offsets(), (10, unstable), "a failover decides nothing");
    scene.end(7, 1, COMMIT);
    assert_eq!(scene.offsets(), (20, Ok(20)));
    scene.add(7, 2, 30);
    scene.end(7, 2, ABORT);
    scene.fail_over();
    assert_eq!(scene.offsets(), (20, Ok(20)));
}

/// The later record in the log wins, whichever transaction is decided last.
#[test]
fn the_later_commit_wins() {
    let mut scene = Scene::new();
    scene.add(7, 1, 50);
    scene.commit(100);
    scene.end(7, 1, COMMIT);
    assert_eq!(scene.offsets(), (100, Ok(100)), "an ordinary commit came after it");
    scene.add(7, 2, 150);
    scene.add(8, 2, 160);
    scene.end(8, 2, COMMIT);
    scene.end(7, 2, COMMIT);
    assert_eq!(scene.offsets(), (160, Ok(160)), "another transaction's came after it");
    scene.add(7, 3, 170);
    scene.add(8, 3, 180);
    scene.end(8, 3, ABORT);
    scene.end(7, 3, COMMIT);
    assert_eq!(scene.offsets(), (170, Ok(170)), "the later one was aborted");
}

#[test]
fn offsets_after_the_end_are_rejected() {
    let mut scene = Scene::new();
    scene.end(7, 5, ABORT);
    assert_eq!(scene.add(7, 5, 50), Some(ErrorCode::CoordinatorLoadInProgress));
    assert_eq!(scene.add(7, 6, 60), None);
}

#[test]
fn a_deleted_group_stays_deleted() {
    let mut scene = Scene::new();
    scene.commit(10);
    scene.add(7, 1, 50);
    assert_eq!(scene.ask("g", GroupRequest::Delete), GroupResponse::Delete);
    scene.end(7, 1, COMMIT);
    assert_eq!(scene.offsets(), (-1, Ok(-1)));
}

/// Before KIP-1319, producers only know the errors of the classic protocol.
#[test]
fn stale_epoch_and_missing_group_are_an_illegal_generation_for_old_producers() {
    let mut scene = Scene::new();
    let joined = ModernHeartbeat {
        kind: Kind::Consumer,
        member_id: "m".into(),
        epoch: 0,
        instance_id: None,
        rack: None,
        client: Client::default(),
        rebalance_timeout_ms: Some(20_000),
        topics: Some(["t".into()].into()),
        pattern: None,
        assignor: None,
        owned: Some(Assignment::default()),
        resolved: Vec::new(),
        metadata: Arc::default(),
    };
    scene.ask("g", GroupRequest::ModernHeartbeat(Box::new(joined)));
    for (group, knows_group_id_not_found, expected) in [
        ("g", false, ErrorCode::IllegalGeneration),
        ("g", true, ErrorCode::StaleMemberEpoch),
        ("missing", false, ErrorCode::IllegalGeneration),
        ("missing", true, ErrorCode::GroupIdNotFound),
    ] {
        let commit = OffsetCommitRequest {
            member_id: "m".into(),
            generation: 7,
            knows_group_id_not_found,
            ..commit(5)
        };
        let request =
            TransactionalCommit { producer: ProducerId(1), started: Timestamp(1), commit };
        let response = scene.ask(group, GroupRequest::CommitInTransaction(request));
        assert_eq!(response, GroupResponse::Failed(expected));
    }
}

#[test]
fn a_decision_that_finds_nothing_is_confirmed_only_after_a_commit() {
    let producer = ProducerId(7);
    let started = Some(Timestamp(10));
    let ended = EndedTransaction { producer, started, result: COMMIT };
    let request = ("".into(), GroupRequest::EndTransaction(ended));
    let mut out = Vec::new();
    Scene::new().shard.handle(Token(1), request, Timestamp(0), &mut out);
    assert!(matches!(out[..], [Effect::Append { .. }]), "a deposed coordinator cannot commit");
}

#[test]
fn late_decision_does_not_affect_next_transaction() {
    let mut scene = Scene::new();
    scene.add(7, 10, 100);
    scene.end(7, 10, COMMIT);
    scene.add(7, 20, 200);
    scene.fail_over();
    scene.end(7, 10, COMMIT);
    assert_eq!(scene.offsets(), (100, Err(ErrorCode::UnstableOffsetCommit)));
    scene.end(7, 20, ABORT);
    assert_eq!(scene.offsets(), (100, Ok(100)));
}

#[test]
fn missed_records_count_once_with_the_transaction_and_survive_a_failover() {
    let missed = |scene: &Scene| {
        let group = "g".into();
        let (_, committed) = scene.shard.committed_offsets_of(&group).next().unwrap();
        committed.missed.map_or(0, |missed| missed.records)
    };
    let mut scene = Scene::new();
    scene.commit(10);
    for (started, result, expected) in [(1, ABORT, 0), (2, COMMIT, 15)] {
        let commit = commit_with_log_start(30, Offset(25));
        let request =
            TransactionalCommit { producer: ProducerId(7), started: Timestamp(started), commit };
        scene.ask("g", GroupRequest::CommitInTransaction(request));
        scene.end(7, started, result);
        assert_eq!(missed(&scene), expected);
    }
    scene.fail_over();
    scene.ask("g", GroupRequest::OffsetCommit(commit_with_log_start(50, Offset(32))));
    assert_eq!(missed(&scene), 17);
}
