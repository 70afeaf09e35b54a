//! The exact deliberate differences from Kafka Streams. `docs/develop/pipelines.md` has a table with the
//! reasons.

use std::collections::{BTreeMap, BTreeSet};

use super::topologies::{GAP, HISTORY, LATE, named, reach};
use super::{Made, Sent};

/// Follows a history, and computes our output where it differs from that of Kafka Streams.
pub(super) struct Differences<'a> {
    name: &'a str,
    /// The timestamp of the newest record.
    newest: i64,
    /// The same without the records of a table, which do not advance time.
    newest_streamed: i64,
    /// The rows of a table, or sessions, with their values.
    rows: BTreeMap<String, String>,
    /// The records that wait in a stream join, by value: until when, and what they emit if they find no
    /// match.
    waiting: BTreeMap<String, (i64, Option<Made>)>,
    /// The values that Kafka Streams emits sooner or later, alone or in a pair.
    passed_on: BTreeSet<String>,
    /// The content of a versioned table, by key and time, and the keys with a row that came later than the
    /// history allows.
    versions: BTreeMap<(&'static str, i64), Option<String>>,
    came_late: BTreeSet<&'static str>,
    /// From now on, the outputs cannot be compared.
    pub(super) go_apart: bool,
}

impl<'a> Differences<'a> {
    pub(super) fn new(name: &'a str, theirs: &[Vec<Made>]) -> Self {
        let values = theirs.iter().flatten().flat_map(|(_, _, value)| value.split('+'));
        Self {
            name,
            newest: 0,
            newest_streamed: i64::MIN,
            rows: BTreeMap::new(),
            waiting: BTreeMap::new(),
            passed_on: values.map(ToOwned::to_owned).collect(),
            versions: BTreeMap::new(),
            came_late: BTreeSet::new(),
            go_apart: false,
        }
    }

    /// Our expected output for a record, given the output of Kafka Streams.
    pub(super) fn expected(&mut self, sent: &Sent, theirs: Vec<Made>) -> Vec<Made> {
        self.newest = self.newest.max(sent.at);
        // Kafka Streams finds a record's predecessor in the windows that have it. After a record that has
        // missed a closed one, it may leave out the window that starts after that record.
        let is_late = sent.at < self.newest - LATE.as_millis() as i64;
        self.go_apart |= self.name.ends_with("sliding") && is_late && !self.fails(sent);
        match self.name {
            "count" | "aggregate" | "reduce" | "cogroup" | "group_by" | "flat_map" => {
                at(theirs, |_| sent.at)
            }
            "join_table" | "left_join_table" | "outer_join_table" | "join_foreign"
            | "left_join_foreign" => self.delete_once(at(theirs, |_| sent.at)),
            "sessions" => self.sessions(sent, theirs),
            "join_versioned" | "left_join_versioned" => self.look_up(sent, theirs),
            "join_within" | "left_join_within" | "outer_join_within" => self.meet(sent, theirs),
            name if name.starts_with("closed") || name.starts_with("suppressed") => {
                at(theirs, |key| window(key).1 - 1)
            }
            _ => theirs,
        }
    }

    /// Whether a record fails because its key or value is missing. Kafka Streams drops it instead.
    pub(super) fn fails(&self, sent: &Sent) -> bool {
        let (has_key, has_value) = (sent.key.is_some(), sent.value.is_some());
        match self.name {
            "merge" | "join_within" | "left_join_within" | "outer_join_within" => false,
            "group_by" => sent.value.as_deref().and_then(named).is_none(),
            "count" | "aggregate" | "cogroup" | "flat_map" | "sliding" | "closed_sliding" => {
                !has_key || !has_value
            }
            "join"
            | "left_join"
            | "join_kept"
            | "join_versioned"
            | "left_join_versioned"
            | "join_global"
            | "left_join_global"
                if sent.topic == "in" =>
            {
                !has_value
            }
            _ => !has_key,
        }
    }

    /// A row is deleted only once.
    fn delete_once(&mut self, mut theirs: Vec<Made>) -> Vec<Made> {
        theirs.retain(|(key, _, value)| {
            let before = self.rows.remove(key);
            if value != "-" {
                self.rows.insert(key.clone(), value.clone());
            }
            value != "-" || before.is_some()
        });
        theirs
    }

    /// A closed session cannot become part of a new one.
    fn sessions(&mut self, sent: &Sent, theirs: Vec<Made>) -> Vec<Made> {
        let (mut gone, mut there): (Vec<_>, Vec<_>) =
            theirs.into_iter().partition(|(_, _, value)| value == "-");
        let closed = self.newest - GAP.as_millis() as i64 - LATE.as_millis() as i64;
        let is_closed = |(session, ..): &Made| window(session).1 <= closed;
        if gone.iter().any(is_closed) {
            self.go_apart = true;
            let (mut start, mut end) = (sent.at, sent.at + 1);
            for open in gone.iter().filter(|it| !is_closed(it)).map(|(session, ..)| window(session))
            {
                (start, end) = (start.min(open.0), end.max(open.1));
            }
            for (session, at, value) in &mut there {
                for (closed, ..) in gone.iter().filter(|it| is_closed(it)) {
                    *value = value.replacen(&self.rows[closed], "", 1);
                }
                let key = session.split(' ').next().unwrap_or_default();
                *session = format!("{key} {start}/{end}");
                *at = end - 1;
            }
            gone.retain(|it| !is_closed(it));
        }
        self.rows.extend(there.iter().map(|(session, _, value)| (session.clone(), value.clone())));
        gone.append(&mut there);
        gone
    }

    /// Kafka Streams drops records that are older than the history of a versioned table, or finds nothing for
    /// them. Here, a row counts unless a newer one is also too old, and lookups find everything that was not
    /// deleted.
    fn look_up(&mut self, sent: &Sent, theirs: Vec<Made>) -> Vec<Made> {
        if sent.topic != "other" {
            self.newest_streamed = self.newest_streamed.max(sent.at);
        }
        let since = self.newest_streamed.saturating_sub(HISTORY.as_millis() as i64);
        let their_since = self.newest - HISTORY.as_millis() as i64;
        self.forget_versions(since);
        let Some(key) = sent.key else { return theirs };
        if sent.topic == "other" {
            let newer = (key, sent.at + 1)..(key, since.max(sent.at) + 1);
            if self.versions.range(newer).next().is_none() {
                self.versions.insert((key, sent.at), sent.value.clone());
            }
            if sent.at < their_since {
                self.came_late.insert(key);
            }
            self.forget_versions(since);
            return theirs;
        }
        let Some(value) = sent.value.as_deref() else { return theirs };
        if sent.at >= their_since && !self.came_late.contains(key) {
            return theirs;
        }
        let row = self.versions.range((key, i64::MIN)..=(key, sent.at)).next_back();
        let row = row.and_then(|(_, row)| row.as_deref());
        if row.is_none() && self.name == "join_versioned" {
            return Vec::new();
        }
        vec![(key.to_owned(), sent.at, format!("{value}+{}", row.unwrap_or("null")))]
    }

    /// Of the versions before `since`, only the last one is kept.
    fn forget_versions(&mut self, since: i64) {
        let old = self.versions.keys().copied().filter(|(_, at)| *at <= since);
        let last: BTreeMap<_, _> = old.collect();
        self.versions.retain(|(key, at), row| {
            last.get(key).is_none_or(|last| at > last || at == last && row.is_some())
        });
    }

    /// Records can match as long as they wait, and one without a match is emitted when its time is over.
    /// Kafka Streams emits a late record at once, and it may still match others; and some wait longer there.
    fn meet(&mut self, sent: &Sent, mut made: Vec<Made>) -> Vec<Made> {
        made.retain(|(_, _, pair)| !pair.contains("null"));
        let newest = self.newest;
        let over = self.waiting.extract_if(.., |_, (until, _)| *until <= newest);
        let mut over: Vec<_> = over.map(|(value, (_, made))| (value, made)).collect();
        let is_left = sent.topic == "in";
        let Some(value) = &sent.value else { return self.left_alone(over) };
        made.retain(|(_, _, both)| {
            let other = both.split('+').find(|it| it != value).unwrap_or_default();
            self.waiting.get_mut(other).map(|(_, alone)| *alone = None).is_some()
        });
        let pair = if is_left { format!("{value}+null") } else { format!("null+{value}") };
        let alone = (sent.key.unwrap_or("-").to_owned(), sent.at, pair);
        let alone = made.is_empty().then_some(alone);
        let (older, newer) = reach(self.name);
        let reach = if is_left { newer } else { older };
        let until = sent.at + (reach + LATE).as_millis() as i64 + 1;
        if sent.key.is_some() && until > newest {
            self.waiting.insert(value.clone(), (until, alone));
        } else {
            over.push((value.clone(), alone));
        }
        made.extend(self.left_alone(over));
        made
    }

    /// The output of records that have found no match.
    fn left_alone(&self, over: Vec<(String, Option<Made>)>) -> Vec<Made> {
        let is_passed_on = |(_, _, pair): &Made| match self.name {
            "join_within" => false,
            "left_join_within" => pair.ends_with("null"),
            _ => true,
        };
        let alone = over
            .into_iter()
            .filter_map(|(value, made)| made.filter(|_| self.passed_on.contains(&value)));
        alone.filter(is_passed_on).collect()
    }
}

/// The same records with timestamps that depend on the key.
fn at(made: Vec<Made>, time: impl Fn(&str) -> i64) -> Vec<Made> {
    made.into_iter().map(|(key, _, value)| (key.clone(), time(&key), value)).collect()
}

/// The start and the end of the window in a key.
fn window(key: &str) -> (i64, i64) {
    let window = key.split_once(' ').and_then(|(_, window)| window.split_once('/'));
    let (start, end) = window.expect("it has one");
    (start.parse().expect("a time"), end.parse().expect("a time"))
}
