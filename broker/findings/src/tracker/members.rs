//! The members of a group that have come and gone. A deployment replaces old members with new ones that stay;
//! in a crash loop, the new ones leave too.

use std::collections::{BTreeMap, VecDeque};

use super::observation::Observation;

/// Former members that are kept.
const VISITS_MAX: usize = 256;
/// Rejoins are counted over this time.
const REJOINS_MS: i64 = 300_000;
/// A client that rejoins less often may just have been restarted.
const REJOINS_MIN: u64 = 3;
/// The longest time between two attempts of a crash loop. Kubernetes waits up to five minutes.
pub const BACKOFF_MS_MAX: i64 = 600_000;
/// A member that stays for less has disturbed the measurement of rates, and so has its leaving.
const BRIEF_MS: i64 = 60_000;

/// The current and the former members.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// When each joined, and its client id.
    current: BTreeMap<u64, (i64, String)>,
    /// In the order in which they left.
    visits: VecDeque<Visit>,
    observed_at: Option<i64>,
}

/// A member that has left.
#[derive(Debug)]
struct Visit {
    id: u64,
    client_id: String,
    joined_at: i64,
    left_at: i64,
    /// False if another thread of its process was a member at the same time, and counts for both.
    is_attempt: bool,
}

/// The members that have joined since some time, and have left again.
pub(super) struct Attempts<'a> {
    pub(super) count: u64,
    /// That of the last one.
    pub(super) client_id: &'a str,
}

impl Members {
    /// Returns whether a member has both joined and left since the last observation.
    pub(super) fn update(&mut self, group: &Observation, now: i64) -> bool {
        let last = self.observed_at.replace(now);
        let mut before = std::mem::take(&mut self.current);
        for member in &group.members {
            let joined_at = if last.is_some() { now } else { group.changed_at.min(now) };
            let known = before.remove(&member.id);
            let known = known.unwrap_or_else(|| (joined_at, member.client_id.clone()));
            self.current.insert(member.id, known);
        }
        for (id, (joined_at, client_id)) in before {
            self.add_visit(id, client_id, joined_at, now);
        }
        let mut has_visitor = false;
        for (at, member) in group.rebalanced_by.iter().filter(|(at, _)| *at >= last.unwrap_or(now))
        {
            let id = member.id;
            if !self.current.contains_key(&id) && self.visits.iter().all(|it| it.id != id) {
                self.add_visit(id, member.client_id.clone(), *at, now);
                has_visitor = true;
            }
        }
        self.visits.drain(..self.visits.len().saturating_sub(VISITS_MAX));
        has_visitor
    }

    fn add_visit(&mut self, id: u64, client_id: String, joined_at: i64, left_at: i64) {
        let is_attempt = process_of(&client_id).is_none_or(|process| {
            let latest = self.visits.iter().rev().take(VISITS_MAX);
            let mut concurrent = latest.filter(|it| it.is_attempt && it.left_at > joined_at);
            concurrent.all(|it| process_of(&it.client_id) != Some(process))
        });
        self.visits.push_back(Visit { id, client_id, joined_at, left_at, is_attempt });
    }

    /// The latest time since which `count` members have joined and left again. `None` if that has ended.
    pub(super) fn attempts_began_at(&self, count: usize, now: i64) -> Option<i64> {
        self.visits.back().filter(|last| now - last.left_at <= BACKOFF_MS_MAX)?;
        let attempts = self.visits.iter().filter(|visit| visit.is_attempt);
        let mut joins: Vec<i64> = attempts.map(|visit| visit.joined_at).collect();
        joins.sort_unstable();
        joins.iter().rev().nth(count - 1).copied()
    }

    pub(super) fn attempts_since(&self, since: i64) -> Attempts<'_> {
        let visits = || self.visits.iter().filter(|visit| visit.joined_at >= since);
        let client_id = visits().next_back().map_or("", |last| last.client_id.as_str());
        Attempts { count: visits().count() as u64, client_id }
    }

    pub(super) fn has_just_left(&self, now: i64) -> bool {
        self.visits.back().is_some_and(|last| last.left_at == now)
    }

    /// Whether a member has just left that had only just joined.
    pub(super) fn restarts(&self, now: i64) -> bool {
        let mut recent = self.visits.iter().rev().take_while(|it| now - it.left_at < BRIEF_MS);
        recent.any(|visit| visit.left_at - visit.joined_at < BRIEF_MS)
    }

    /// The client that has recently joined and left most often, while another member stayed.
    pub(super) fn most_rejoins(&self, now: i64) -> Option<(String, u64)> {
        let oldest = self.current.values().map(|(joined_at, _)| *joined_at).min()?;
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        for visit in self.visits.iter().filter(|it| it.joined_at > oldest.max(now - REJOINS_MS)) {
            *counts.entry(&visit.client_id).or_default() += 1;
        }
        let (client_id, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count >= REJOINS_MIN).then(|| (client_id.to_owned(), count))
    }
}

/// The part of a client id that all threads of a Kafka Streams process have in common. Unlike the process id,
/// it is also known with the classic protocol, and for a member that has left before it was observed.
fn process_of(client_id: &str) -> Option<&str> {
    client_id.rsplit_once("-StreamThread-").map(|(process, _)| process)
}
