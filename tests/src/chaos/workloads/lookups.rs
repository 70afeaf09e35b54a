//! A compacted table with an index, which one client writes and reads through the PostgreSQL ports of random
//! nodes, while a producer aborts transactions with the same keys.
//!
//! - No result has a row that was rolled back, aborted or rejected.
//! - A session finds its own writes at once.
//! - A lookup equals a scan, and both have each transaction completely or not at all.
//!
//! The last two rules do not apply to a result that warns of an open transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::sleep;
use std::time::Duration;

use parking_lot::Mutex;
use postgres::error::SqlState;
use postgres::{Client, Config, NoTls, Statement};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rdkafka::error::KafkaResult;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::events::Events;
use super::sql::any_node;
use super::{Counters, PAUSE, Restore, Started, Workload};
use crate::chaos::operator::retry;
use crate::chaos::site::{Change, PASSWORD, Site, User};
use crate::harness::load::producer_config;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, Tested, eventually, seed};

pub(super) const NAME: &str = "lookups";
/// Tombstones are kept, because they hide the rows from before partitions were added.
const CONFIGS: &[&str] = &[
    "cleanup.policy=compact",
    "max.compaction.lag.ms=5000",
    "vltava.index=key",
    "vltava.index.columns=id",
];
const SCAN: &str = "SELECT id, n FROM lookups";
const LOOKUP: &str = "SELECT id, n FROM lookups WHERE id = ANY($1)";
/// The number of keys that are in use at a time.
const KEYS: i32 = 8;
/// The value of all rows that are rolled back or aborted. Other rows have the number of their transaction.
const NEVER: i32 = -1;
const TIMEOUT: Duration = Duration::from_secs(10);

type Rows = BTreeMap<i32, i32>;
/// The changes of a transaction. `None` deletes a key.
type Changes = BTreeMap<i32, Option<i32>>;
/// An error is an effect of a fault. A violated rule is a panic.
type Attempt<T = ()> = Result<T, postgres::Error>;

#[derive(Clone, Default, Debug)]
struct Model {
    rows: Rows,
    /// The transactions with an unknown outcome. They may commit at any time, so their keys are not reused.
    unknown: Vec<Changes>,
    /// The values that were or may have been committed.
    possible: BTreeSet<i32>,
}

#[derive(Default)]
struct History {
    model: Model,
    /// The model after each transaction.
    models: Timeline<Model>,
    /// The number of the last transaction before the client has stopped.
    number: i32,
    commits: u64,
    /// The commits, and the first attempt at each. The reads and the commit each get the time of a stall.
    steps: u64,
    aborts: u64,
    /// The lookups that have used the index, and those of them that were compared with a scan.
    lookups: u64,
    comparisons: u64,
    errors: Events,
}

struct Lookups {
    history: Arc<Mutex<History>>,
    clients: Clients,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} alter-configs --topic {name}*"))?;
    site.create_topic(name, CONFIGS, Change::AddPartitions)?;
    any_node(site, name)?.run("CREATE TABLE lookups (id integer PRIMARY KEY, n integer)")?;
    let addresses: Vec<_> = site.addresses.iter().map(|it| it.postgres.clone()).collect();
    let history = Arc::<Mutex<History>>::default();
    let (of_client, of_producer) = (Arc::clone(&history), Arc::clone(&history));
    let mut clients = Clients::spawn(move |stop| {
        run_client(&addresses, &of_client, stop);
        Ok(())
    });
    clients.push(move |stop| run_producer(&user, &of_producer, stop));
    Ok(Box::new(Lookups { history, clients }))
}

impl Workload for Lookups {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        // Comparisons are no counter: the transaction of a killed node may stay open longer than a stall.
        let History { steps, lookups, .. } = *self.history.lock();
        Ok(vec![("steps of commits".to_owned(), steps), ("uses of the index".to_owned(), lookups)])
    }

    fn audit(&self, _: &Site) -> Tested {
        self.clients.check()
    }

    fn recent_events(&self) -> Vec<String> {
        self.history.lock().errors.lines()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.clients]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let rows = retry(|| {
            let session = Session::open(&site.addresses[0].postgres, &self.history);
            let found = session.and_then(|mut it| it.read(None)).map_err(|it| format!("{it:?}"))?;
            if found.is_held_back { Err("a transaction is open".into()) } else { Ok(found.rows) }
        })?;
        let History { model, models, .. } = &mut *self.history.lock();
        *model = models.rewind(restore.instant_ms, &rows, |it| it.accepts(&rows))?;
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let before = self.history.lock().comparisons;
        eventually("a last lookup equals a scan and the model", || {
            self.audit(site)?;
            let history = self.history.lock();
            Ok(history.comparisons > before && history.aborts > 0)
        })
        .inspect_err(|_| println!("{}", self.recent_events().join("\n")))?;
        self.clients.finish()?;
        let History { model, commits, aborts, lookups, comparisons, .. } = &*self.history.lock();
        Ok(format!(
            "{commits} committed, {aborts} aborted, {} unknown, {lookups} lookups, {comparisons} scans",
            model.unknown.len()
        ))
    }
}

fn run_client(addresses: &[String], history: &Mutex<History>, stop: &AtomicBool) {
    let mut nodes: Vec<(_, Option<Session<'_>>)> = addresses.iter().map(|it| (it, None)).collect();
    let (mut random, mut number) = (ChaCha8Rng::seed_from_u64(seed()), history.lock().number);
    while !stop.load(Ordering::Relaxed) {
        nodes.shuffle(&mut random);
        for (address, kept) in &mut nodes {
            number += 1;
            let session = kept.take().map_or_else(|| Session::open(address, history), Ok);
            let used = session.and_then(|mut session| {
                // A node that was cut off may respond with old rows until it learns of the new leaders.
                // Nothing is overwritten meanwhile, so a lasting difference is a stall.
                while !session.compare()? && !stop.load(Ordering::Relaxed) {
                    sleep(PAUSE);
                }
                session.write(number, &mut random).map(|()| session)
            });
            match used {
                Ok(session) => {
                    *kept = Some(session);
                    break;
                }
                Err(error) => history.lock().errors.note(format!("{address}: {error:?}")),
            }
        }
        sleep(2 * PAUSE);
    }
    history.lock().number = number;
}

struct Session<'a> {
    client: Client,
    lookup: Statement,
    /// Whether the plan of the lookup is known to use the index.
    has_index: bool,
    warnings: Receiver<String>,
    history: &'a Mutex<History>,
}

struct Found {
    rows: Rows,
    is_held_back: bool,
    has_used_index: bool,
}

impl<'a> Session<'a> {
    fn open(address: &str, history: &'a Mutex<History>) -> Attempt<Self> {
        let mut config: Config =
            format!("postgres://{NAME}:{PASSWORD}@{address}/vltava").parse()?;
        let (sender, warnings) = channel();
        config.notice_callback(move |notice| drop(sender.send(notice.message().to_owned())));
        let mut client = config.connect(NoTls)?;
        let lookup = client.prepare(LOOKUP)?;
        let plan = client.query(format!("EXPLAIN {LOOKUP}").as_str(), &[&vec![0_i32]])?;
        let has_index = plan.iter().any(|line| line.get::<_, &str>(0).contains("in the index"));
        Ok(Self { client, lookup, has_index, warnings, history })
    }

    /// Looks up these keys, or scans without any.
    fn read(&mut self, keys: Option<Range<i32>>) -> Attempt<Found> {
        let is_lookup = self.has_index && keys.is_some();
        let result = match keys {
            Some(keys) => self.client.query(&self.lookup, &[&keys.collect::<Vec<_>>()]),
            None => self.client.query(SCAN, &[]),
        }?;
        let warnings: String = self.warnings.try_iter().collect();
        let rows: Rows = result.iter().map(|row| (row.get("id"), row.get("n"))).collect();
        assert_eq!(rows.len(), result.len(), "a key has several rows");
        let mut history = self.history.lock();
        let is_possible = rows.values().all(|value| history.model.possible.contains(value));
        assert!(is_possible, "{rows:?} has a row that was not committed: {:?}", history.model);
        let has_used_index = is_lookup && !warnings.contains("the query scans");
        let is_held_back = warnings.contains("an open transaction");
        history.lookups += u64::from(has_used_index);
        if !warnings.is_empty() {
            history.errors.note(warnings);
        }
        Ok(Found { rows, is_held_back, has_used_index })
    }

    /// Returns false if a lookup of all keys, a scan and the model differ.
    fn compare(&mut self) -> Attempt<bool> {
        let keys = 0..self.history.lock().model.keys().end;
        // The transaction of a killed node can hide the user's commits for as long as a stall. Once each
        // node has such a commit, all reads that wait for them would fail.
        self.change_setting("SET vltava.max_staleness = 'any'")?;
        let (lookup, scan) = (self.read(Some(keys))?, self.read(None)?);
        self.change_setting("RESET vltava.max_staleness")?;
        if lookup.is_held_back || scan.is_held_back {
            return Ok(true);
        }
        let History { model, comparisons, errors, .. } = &mut *self.history.lock();
        let is_equal = lookup.rows == scan.rows && model.accepts(&lookup.rows);
        *comparisons += u64::from(is_equal && lookup.has_used_index);
        if !is_equal {
            errors.note(format!("lookup {:?}, scan {:?}, {model:?}", lookup.rows, scan.rows));
        }
        Ok(is_equal)
    }

    /// Runs `SET` or `RESET`. A node of release 1.1 may not know the setting.
    fn change_setting(&mut self, statement: &str) -> Attempt {
        match self.client.batch_execute(statement) {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_OBJECT) => Ok(()),
            outcome => outcome,
        }
    }

    /// Commits random changes, sometimes after a rollback, and looks them up.
    fn write(&mut self, number: i32, random: &mut ChaCha8Rng) -> Attempt {
        let keys = self.history.lock().model.keys();
        if random.random_ratio(1, 3) {
            let text = statements(&draw(&keys, NEVER, random));
            self.client.batch_execute(&format!("BEGIN; {text}; ROLLBACK"))?;
        }
        // An odd number means that a commit was attempted, so further attempts are no progress.
        self.history.lock().steps |= 1;
        let changes = draw(&keys, number, random);
        let text = statements(&changes);
        let text = if random.random() { format!("BEGIN; {text}; COMMIT") } else { text };
        let span = Span::begin();
        let outcome = self.client.batch_execute(&text);
        let mut history = self.history.lock();
        match &outcome {
            Ok(()) => apply(&changes, &mut history.model.rows),
            Err(error) if is_rejection(error) => return outcome,
            Err(_) => history.model.unknown.push(changes.clone()),
        }
        history.model.possible.insert(number);
        let model = history.model.clone();
        history.models.push(span.end(), model);
        outcome?;
        history.commits += 1;
        history.steps += 1;
        drop(history);
        let Found { rows, is_held_back, .. } = self.read(Some(keys))?;
        assert!(is_held_back || is_applied(&changes, &rows), "{rows:?} is found after {text}");
        Ok(())
    }
}

fn draw(keys: &Range<i32>, value: i32, random: &mut ChaCha8Rng) -> Changes {
    let count = random.random_range(1..=4_u8);
    let change =
        |_| (random.random_range(keys.clone()), random.random_ratio(2, 3).then_some(value));
    (0..count).map(change).collect()
}

fn statements(changes: &Changes) -> String {
    let all = changes.iter().map(|(key, value)| match value {
        Some(value) => format!("INSERT INTO lookups VALUES ({key}, {value})"),
        None => format!("DELETE FROM lookups WHERE id = {key}"),
    });
    all.collect::<Vec<_>>().join("; ")
}

/// Whether the error promises that nothing was written.
pub(super) fn is_rejection(error: &postgres::Error) -> bool {
    error.as_db_error().is_some_and(|error| {
        error.severity() == "ERROR" && *error.code() != SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN
    })
}

/// Aborts transactions. After an error, a new producer ends the open one.
fn run_producer(user: &User, history: &Mutex<History>, stop: &AtomicBool) -> Tested {
    let mut config = user.config(producer_config);
    let timeout_ms = TIMEOUT.as_millis().to_string();
    config.set("transactional.id", NAME).set("partitioner", "murmur2");
    config.set("transaction.timeout.ms", &timeout_ms).set("message.timeout.ms", timeout_ms);
    while !stop.load(Ordering::Relaxed) {
        let producer: ThreadedProducer<DefaultProducerContext> = config.create()?;
        let mut result = producer.init_transactions(TIMEOUT);
        while result.is_ok() && !stop.load(Ordering::Relaxed) {
            let keys = history.lock().model.keys();
            result = abort(&producer, keys).map(|()| history.lock().aborts += 1);
            sleep(if result.is_ok() { 5 * PAUSE } else { PAUSE });
        }
    }
    Ok(())
}

fn abort(producer: &ThreadedProducer<DefaultProducerContext>, keys: Range<i32>) -> KafkaResult<()> {
    producer.begin_transaction()?;
    for id in keys {
        let (key, value) = (id.to_string(), format!(r#"{{"id":{id},"n":{NEVER}}}"#));
        let record = BaseRecord::<str, str>::to(NAME).key(&key);
        let record = if id % 2 == 0 { record.payload(&value) } else { record };
        producer.send(record).map_err(|(error, _)| error)?;
    }
    // An abort would otherwise discard the records before they are written.
    producer.flush(TIMEOUT)?;
    producer.abort_transaction(TIMEOUT)
}

impl Model {
    /// The keys that are in use.
    fn keys(&self) -> Range<i32> {
        let first = KEYS * self.unknown.len() as i32;
        first..first + KEYS
    }

    /// Whether these can be all rows of the table.
    fn accepts(&self, found: &Rows) -> bool {
        let mut expected = self.rows.clone();
        for changes in self.unknown.iter().filter(|it| is_applied(it, found)) {
            apply(changes, &mut expected);
        }
        expected == *found
    }
}

fn apply(changes: &Changes, rows: &mut Rows) {
    rows.retain(|key, _| !changes.contains_key(key));
    rows.extend(changes.iter().filter_map(|(key, value)| Some((*key, (*value)?))));
}

fn is_applied(changes: &Changes, rows: &Rows) -> bool {
    changes.iter().all(|(key, value)| rows.get(key) == value.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_rejects_a_partial_transaction_and_a_lost_row() {
        let unknown = vec![Changes::from([(0, None), (1, Some(2))])];
        let model = Model { rows: [(0, 1), (8, 3)].into(), unknown, ..Model::default() };
        let accepts = |rows: &[(i32, i32)]| model.accepts(&rows.iter().copied().collect());
        assert!(accepts(&[(0, 1), (8, 3)]) && accepts(&[(1, 2), (8, 3)]));
        assert!(!accepts(&[(0, 1), (1, 2), (8, 3)]) && !accepts(&[(8, 3)]), "partial");
        assert!(!accepts(&[(0, 1)]), "lost");
    }
}
