//! A minimal key-value shard, to test the code that runs shards.

use std::collections::{BTreeMap, HashSet, VecDeque};

use bytes::Bytes;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::format::Newer;
use vltava_protocol::ids::{ProducerId, Timestamp, TopicId, TopicName};

use super::{CoordinatorShard, Effect, EffectOf, Token};
use crate::replay::Replayed;
use crate::timeline_map::Seq;

/// A request to the toy.
#[derive(Clone, Debug)]
pub enum Ask {
    /// Sets a key. The response has the value once it is committed.
    Put(&'static str, String),
    /// Sets a key to two values in turn, with one append each.
    PutTwice(&'static str, [String; 2]),
    /// Returns the committed value of a key at once.
    Get(&'static str),
    /// Waits until this time, or forever.
    Wait(Option<Timestamp>),
    /// Removes all keys without a record, and then panics: at once, or when the timers run next.
    Panic { in_timer: bool },
}

/// A map of strings.
#[derive(Default)]
pub struct Toy {
    pub committed: BTreeMap<String, String>,
    appended: VecDeque<(Seq, Token, String, String)>,
    pub waiting: BTreeMap<Token, Option<Timestamp>>,
    pub cancelled: HashSet<Token>,
    pub elections: u32,
    next: u64,
    panics_in_timer: bool,
}

/// A record as replay delivers it.
pub fn record<'a>(key: &'a [u8], value: &'a [u8]) -> Replayed<'a> {
    Replayed::Record { producer: ProducerId::NONE, key: Some(key), value: Some(value) }
}

impl Toy {
    fn put(&mut self, token: Token, key: &str, value: String, out: &mut Vec<EffectOf<Self>>) {
        self.next += 1;
        let seq = Seq(self.next);
        out.push(Effect::Append { seq, records: vec![(key.into(), value.clone())] });
        self.appended.push_back((seq, token, key.into(), value));
    }
}

impl CoordinatorShard for Toy {
    type Request = Ask;
    type Response = Result<Option<String>, ErrorCode>;
    type Record = (String, String);
    type Work = std::convert::Infallible;

    fn encode((key, value): &Self::Record) -> (Bytes, Option<Bytes>) {
        (Bytes::from(key.clone()), Some(Bytes::from(value.clone())))
    }

    fn replay(&mut self, replayed: Replayed<'_>) -> Result<(), Newer> {
        let Replayed::Record { key: Some(key), value, .. } = replayed else { return Ok(()) };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match value {
            Some(value) => self.committed.insert(text(key), text(value)),
            None => self.committed.remove(&text(key)),
        };
        Ok(())
    }

    fn on_elected(&mut self, _: Timestamp, _: &mut Vec<EffectOf<Self>>) {
        self.elections += 1;
    }

    fn on_lost(&mut self, out: &mut Vec<EffectOf<Self>>) {
        let puts = self.appended.drain(..).map(|(_, token, ..)| token);
        let waits = std::mem::take(&mut self.waiting).into_keys();
        for token in puts.chain(waits) {
            out.push(Effect::Reply { token, response: Err(ErrorCode::NotCoordinator) });
        }
    }

    fn handle(&mut self, token: Token, request: Ask, _: Timestamp, out: &mut Vec<EffectOf<Self>>) {
        match request {
            Ask::Put(key, value) => self.put(token, key, value, out),
            Ask::PutTwice(key, values) => {
                for value in values {
                    self.put(token, key, value, out);
                }
            }
            Ask::Get(key) => {
                let response = Ok(self.committed.get(key).cloned());
                out.push(Effect::Reply { token, response });
            }
            Ask::Wait(until) => {
                self.waiting.insert(token, until);
            }
            Ask::Panic { in_timer } => {
                self.committed.clear();
                assert!(in_timer, "a planned panic");
                self.panics_in_timer = true;
                self.waiting.insert(token, Some(Timestamp(0)));
            }
        }
    }

    fn on_committed(&mut self, seq: Seq, _: Timestamp, out: &mut Vec<EffectOf<Self>>) {
        while let Some((at, token, key, value)) = self.appended.pop_front() {
            if at > seq {
                self.appended.push_front((at, token, key, value));
                return;
            }
            out.push(Effect::Reply { token, response: Ok(Some(value.clone())) });
            self.committed.insert(key, value);
        }
    }

    fn on_rejected(
        &mut self,
        seq: Seq,
        code: ErrorCode,
        _: Timestamp,
        out: &mut Vec<EffectOf<Self>>,
    ) {
        self.next = seq.0 - 1;
        while let Some((_, token, ..)) = self.appended.pop_back_if(|(at, ..)| *at >= seq) {
            out.push(Effect::Reply { token, response: Err(code) });
        }
    }

    fn on_topics_deleted(&mut self, _: &BTreeMap<TopicName, TopicId>, _: &mut Vec<EffectOf<Self>>) {
    }

    fn on_time(&mut self, now: Timestamp, out: &mut Vec<EffectOf<Self>>) {
        assert!(!self.panics_in_timer, "a planned panic");
        let due = |until: &Option<Timestamp>| until.is_some_and(|until| until <= now);
        for (token, _) in self.waiting.extract_if(.., |_, until| due(until)) {
            out.push(Effect::Reply { token, response: Ok(None) });
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.waiting.values().flatten().min().copied()
    }

    fn cancel(&mut self, token: Token) {
        self.waiting.remove(&token);
        self.cancelled.insert(token);
    }
}
