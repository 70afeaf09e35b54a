//! `CoordinatorState` on an in-memory log.

use super::*;
use crate::shard::toy;
use crate::shard::toy::{Ask, Toy};

#[derive(Default)]
struct ListLog {
    batches: Vec<Validated>,
    rejects: Option<ErrorCode>,
    bytes_max: Option<usize>,
}

impl Log for ListLog {
    fn append(
        &mut self,
        _: LeaderEpoch,
        batch: &Validated,
        _: Timestamp,
    ) -> Result<Offset, ErrorCode> {
        if let Some(code) = self.rejects {
            return Err(code);
        }
        self.batches.push(batch.clone());
        Ok(Offset(self.batches.len() as i64))
    }

    fn batch_bytes_max(&self) -> usize {
        self.bytes_max.unwrap_or(usize::MAX)
    }
}

const NOW: Timestamp = Timestamp(1000);

fn leading(log: &mut ListLog) -> CoordinatorState<Toy> {
    let mut state = CoordinatorState::new(Toy::default());
    state.on_elected(LeaderEpoch(3), NOW, log, &mut Vec::new());
    state
}

fn put(
    state: &mut CoordinatorState<Toy>,
    token: u64,
    text: &str,
    log: &mut ListLog,
) -> Replies<Toy> {
    let mut replies = Vec::new();
    state.handle(Token(token), Ask::Put("k", text.into()), NOW, log, &mut replies);
    replies
}

#[test]
fn response_is_sent_when_its_append_is_committed() {
    let mut log = ListLog::default();
    let mut state = leading(&mut log);
    assert!(put(&mut state, 1, "a", &mut log).is_empty());
    assert!(put(&mut state, 2, "b", &mut log).is_empty());
    assert_eq!((state.applied(), log.batches.len()), (Offset(0), 2));
    let mut replies = Vec::new();
    state.on_committed(NOW, &mut log, &mut replies);
    assert_eq!(replies, [(Token(1), Ok(Some("a".into())))]);
    assert_eq!((state.applied(), &*state.shard().committed["k"]), (Offset(1), "a"));
}

#[test]
fn a_rejected_append_gets_a_response_at_once() {
    let mut log = ListLog::default();
    let mut state = leading(&mut log);
    put(&mut state, 1, "a", &mut log);
    log.rejects = Some(ErrorCode::MessageTooLarge);
    let replies = put(&mut state, 2, "b", &mut log);
    assert_eq!(replies, [(Token(2), Err(ErrorCode::MessageTooLarge))]);
    let mut replies = Vec::new();
    state.on_committed(NOW, &mut log, &mut replies);
    assert_eq!(replies.len(), 1, "the one before it is not touched");
}

#[test]
fn too_large_batch_is_rejected_before_it_is_built() {
    let mut log = ListLog { bytes_max: Some(1_000), ..ListLog::default() };
    let mut state = leading(&mut log);
    let replies = put(&mut state, 1, &"x".repeat(1_000), &mut log);
    assert_eq!(replies, [(Token(1), Err(ErrorCode::MessageTooLarge))]);
    assert!(log.batches.is_empty());
}

#[test]
fn nothing_is_appended_after_rejected_append() {
    let mut log = ListLog { rejects: Some(ErrorCode::KafkaStorageError), ..ListLog::default() };
    let mut state = leading(&mut log);
    let mut replies = Vec::new();
    let twice = Ask::PutTwice("k", ["a".into(), "b".into()]);
    state.handle(Token(1), twice, NOW, &mut log, &mut replies);
    assert_eq!(replies.len(), 2, "both were taken back");
    assert!(log.batches.is_empty());
    log.rejects = None;
    put(&mut state, 2, "c", &mut log);
    replies.clear();
    state.on_committed(NOW, &mut log, &mut replies);
    assert_eq!(replies, [(Token(2), Ok(Some("c".into())))]);
}

#[test]
fn deposed_leader_keeps_only_committed_state() {
    let mut log = ListLog::default();
    let mut state = leading(&mut log);
    for (token, text) in [(1, "a"), (2, "b"), (3, "c")] {
        put(&mut state, token, text, &mut log);
    }
    state.on_committed(NOW, &mut log, &mut Vec::new());
    let mut replies = Vec::new();
    state.on_lost(&mut replies);
    let lost: Vec<_> =
        replies.iter().map(|(token, response)| (token.0, response.clone())).collect();
    let elsewhere = Err(ErrorCode::NotCoordinator);
    assert_eq!(lost, [(2, elsewhere.clone()), (3, elsewhere)]);
    assert_eq!((state.epoch(), state.applied()), (None, Offset(1)));
    state.on_lost(&mut replies);
    assert_eq!(replies.len(), 2, "it is lost once");

    // What another leader wrote in their place.
    state.replay(toy::record(b"k", b"other")).unwrap();
    state.advance(Offset(2));
    state.on_elected(LeaderEpoch(5), NOW, &mut log, &mut replies);
    assert_eq!(&*state.shard().committed["k"], "other");
    assert_eq!((state.shard().elections, state.epoch()), (2, Some(LeaderEpoch(5))));
}

#[test]
fn failed_sweeps_are_reported_until_one_completes() {
    let mut log = ListLog::default();
    let mut state = leading(&mut log);
    for (rows, is_reported) in [(None, false), (None, false), (None, true), (Some(vec![]), false)] {
        put(&mut state, 1, "a", &mut log);
        state.on_committed(NOW, &mut log, &mut Vec::new());
        let Some(SweepStep::ReadRows(until)) = state.sweep(Offset::ZERO, 1, NOW, &mut log) else {
            panic!("no sweep has begun");
        };
        state.on_rows(until, rows);
        state.sweep(Offset::ZERO, 1, NOW, &mut log);
        assert_eq!(state.keeps_failing_sweeps(), is_reported);
    }
}

#[test]
fn only_a_leader_has_deadlines() {
    let mut log = ListLog::default();
    let mut state = leading(&mut log);
    let mut replies = Vec::new();
    let wait = Ask::Wait(Some(Timestamp(2000)));
    state.handle(Token(1), wait, NOW, &mut log, &mut replies);
    assert_eq!(state.next_deadline(), Some(Timestamp(2000)));
    state.on_time(Timestamp(1999), &mut log, &mut replies);
    assert!(replies.is_empty());
    state.on_time(Timestamp(2000), &mut log, &mut replies);
    assert_eq!(replies, [(Token(1), Ok(None))]);
    state.handle(Token(2), Ask::Wait(Some(Timestamp(3000))), NOW, &mut log, &mut replies);
    state.on_lost(&mut replies);
    assert_eq!(state.next_deadline(), None);
}
