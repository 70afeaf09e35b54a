//! A chain of three materialized views counts the rows of a table. One client writes the table and reads the
//! count, through the PostgreSQL ports of random nodes. A read may fail. Otherwise:
//!
//! - It has every write that its session has committed.
//! - It has every write that any node has shown at least a second earlier. An acknowledgement alone does not
//!   suffice for that, because the open transaction of a killed node can hide a later commit.
//! - It has no write that was not attempted.
//!
//! After a restore and at the end, each view equals its query.
//!
//! A view is exact only once writes pause, so the counted rows are never changed. Each write also replaces
//! one of a few other rows, whose retractions pass through the whole chain.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use postgres::{Client, NoTls, SimpleQueryMessage};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::events::Events;
use super::sql::any_node;
use super::{Counters, Restore, Started, Workload};
use crate::chaos::operator::retry;
use crate::chaos::site::{Change, PASSWORD, Site};
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, Tested, eventually, seed};

pub(super) const NAME: &str = "views";
const CONFIGS: &[&str] = &["cleanup.policy=compact", "max.compaction.lag.ms=5000"];
const INPUT: [&str; 2] = [
    "CREATE TABLE views (id integer PRIMARY KEY, n integer)",
    "CREATE VIEW views_kinds AS SELECT id, n, id >= 0 AS is_counted FROM views",
];
/// The name, the partitions and the query of each materialized view.
const CHAIN: [(&str, u8, &str); 3] = [
    ("views_rows", 2, "SELECT id, n, is_counted FROM views_kinds WHERE n >= 0"),
    (
        "views_pairs",
        1,
        "SELECT a.id, a.is_counted, b.n FROM views_rows a JOIN views_rows b ON b.id = a.n",
    ),
    (
        "views_totals",
        2,
        "SELECT is_counted, count(*) AS count, sum(n) AS sum FROM views_pairs GROUP BY is_counted",
    ),
];
const COUNT_IN_VIEW: &str = "SELECT count FROM views_totals WHERE is_counted = true";
const COUNT_IN_TABLE: &str = "SELECT count(*) FROM views WHERE id >= 0";
/// The number of rows that are replaced in turn.
const REPLACED_ROWS: u64 = 5;
/// The default of `vltava.max_staleness`.
const STALENESS_MAX: Duration = Duration::from_secs(1);

/// An error is an effect of a fault.
type Attempt<T = ()> = Result<T, postgres::Error>;

/// A read that has succeeded.
#[derive(Clone, Copy, Debug)]
struct Read {
    began: Instant,
    ended: Instant,
    /// Otherwise it has read the table, which does not wait for the writes of other sessions.
    is_of_view: bool,
    count: u64,
    /// The count after the last write that its own session has committed.
    own: u64,
    acknowledged: u64,
    attempted: u64,
}

#[derive(Default)]
struct History {
    /// The count after each attempt at a write. A write is repeated until it is acknowledged.
    attempted: Timeline<u64>,
    acknowledged: u64,
    /// The reads since the last restore.
    reads: Vec<Read>,
    failures: u64,
    errors: Events,
}

struct Views {
    history: Arc<Mutex<History>>,
    client: Clients,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    site.add_user(name)?;
    site.run(&format!("acl allow User:{name} create,alter-configs --topic {name}*"))?;
    site.run(&format!("acl allow User:{name} alter-configs,delete --group {name}*"))?;
    site.create_topic(name, CONFIGS, Change::AddPartitions)?;
    let sql = any_node(site, name)?;
    for text in INPUT {
        sql.run(text)?;
    }
    for (view, partitions, query) in CHAIN {
        sql.run(&format!(
            "CREATE MATERIALIZED VIEW {view} WITH (partitions = {partitions}) AS {query}"
        ))?;
    }
    let addresses: Vec<_> = site.addresses.iter().map(|it| it.postgres.clone()).collect();
    let history = Arc::<Mutex<History>>::default();
    let of_client = Arc::clone(&history);
    let client = Clients::spawn(move |stop| run_client(&addresses, &of_client, stop));
    Ok(Box::new(Views { history, client }))
}

impl Workload for Views {
    fn progress(&self) -> Tested<Counters> {
        self.client.check()?;
        let reads = &self.history.lock().reads;
        check(reads)?;
        // Writes are no counter: the transaction of a killed node may hide one for longer than a stall.
        let of_view = reads.iter().filter(|read| read.is_of_view).count();
        Ok(vec![("reads of the chain".to_owned(), of_view as u64)])
    }

    fn audit(&self, _: &Site) -> Tested {
        let before = self.history.lock().acknowledged;
        eventually("a new write passes through the chain", || {
            self.progress()?;
            let history = self.history.lock();
            Ok(history.reads.iter().any(|read| read.is_of_view && read.count > before))
        })
        .inspect_err(|_| println!("{}", self.recent_events().join("\n")))
    }

    fn recent_events(&self) -> Vec<String> {
        self.history.lock().errors.lines()
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.client]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let count = compare_with_queries(site)?;
        let History { attempted, acknowledged, reads, .. } = &mut *self.history.lock();
        check(reads)?;
        reads.clear();
        *acknowledged = attempted.rewind(restore.instant_ms, &count, |it| *it == count)?;
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        self.client.finish()?;
        let count = compare_with_queries(site)?;
        let History { attempted, acknowledged, reads, failures, .. } = &*self.history.lock();
        check(reads)?;
        if !(*acknowledged..=*attempted.last()).contains(&count) {
            return Err(format!("{count} rows remain of {acknowledged} acknowledged ones").into());
        }
        Ok(format!("{count} rows counted, {} reads, {failures} failures", reads.len()))
    }
}

fn run_client(addresses: &[String], history: &Mutex<History>, stop: &AtomicBool) -> Tested {
    let mut nodes: Vec<(_, Option<Session<'_>>)> = addresses.iter().map(|it| (it, None)).collect();
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    while !stop.load(Ordering::Relaxed) {
        nodes.shuffle(&mut random);
        for (address, kept) in &mut nodes {
            let open = || connect(address).map(|client| Session { client, own: 0, history });
            // A node may be down, or may not have joined yet.
            let Ok(mut session) = kept.take().map_or_else(open, Ok) else { continue };
            let outcome = session.take_turn(random.random());
            *kept = (!session.client.is_closed()).then_some(session);
            let Err(error) = outcome else { break };
            // No fault makes a row fail, or a key ambiguous.
            if error.code().is_some_and(|it| ["21", "22"].contains(&&it.code()[..2])) {
                return Err(format!("{address}: {error:?}").into());
            }
            let mut history = history.lock();
            history.failures += 1;
            history.errors.note(format!("{address}: {error:?}"));
        }
        // The next read must have all that this turn has seen.
        sleep(STALENESS_MAX);
    }
    Ok(())
}

struct Session<'a> {
    client: Client,
    /// The count after its last write.
    own: u64,
    history: &'a Mutex<History>,
}

impl Session<'_> {
    /// Reads the chain, writes a row, and reads either the chain or the table. After the latter, only the
    /// staleness makes the next node wait for that row.
    fn take_turn(&mut self, reads_view_again: bool) -> Attempt {
        let count = self.read(true)?;
        let acknowledged = self.history.lock().acknowledged;
        // While a write is hidden, further ones would make the reads through all nodes wait.
        if count >= acknowledged {
            self.write(acknowledged)?;
        }
        self.read(reads_view_again).map(drop)
    }

    fn write(&mut self, id: u64) -> Attempt {
        let replaced = 1 + id % REPLACED_ROWS;
        let text = format!("INSERT INTO views VALUES ({id}, {id}), (-{replaced}, {id})");
        let span = Span::begin();
        let outcome = self.client.batch_execute(&text);
        let mut history = self.history.lock();
        history.attempted.push(if outcome.is_ok() { span.end() } else { span }, id + 1);
        outcome?;
        (history.acknowledged, self.own) = (id + 1, id + 1);
        Ok(())
    }

    fn read(&mut self, is_of_view: bool) -> Attempt<u64> {
        let began = Instant::now();
        let query = if is_of_view { COUNT_IN_VIEW } else { COUNT_IN_TABLE };
        let count = read_count(&mut self.client, query)?;
        let History { attempted, acknowledged, reads, .. } = &mut *self.history.lock();
        reads.push(Read {
            began,
            ended: Instant::now(),
            is_of_view,
            count,
            own: self.own,
            acknowledged: *acknowledged,
            attempted: *attempted.last(),
        });
        Ok(count)
    }
}

fn connect(address: &str) -> Attempt<Client> {
    Client::connect(&format!("postgres://{NAME}:{PASSWORD}@{address}/vltava"), NoTls)
}

/// The sorted rows of a query, with a space between the values.
fn read_rows(client: &mut Client, query: &str) -> Attempt<Vec<String>> {
    let mut rows = Vec::new();
    for message in client.simple_query(query)? {
        if let SimpleQueryMessage::Row(row) = message {
            let values: Vec<_> = (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect();
            rows.push(values.join(" "));
        }
    }
    rows.sort_unstable();
    Ok(rows)
}

/// The group of the counted rows is missing until the first write.
fn read_count(client: &mut Client, query: &str) -> Attempt<u64> {
    let rows = read_rows(client, query)?;
    assert!(rows.len() <= 1, "{query} returns {rows:?}");
    Ok(rows.first().map_or(0, |count| count.parse().expect("a count is a number")))
}

/// Checks that each view equals its query, while nobody writes. Returns the count of the table.
fn compare_with_queries(site: &Site) -> Tested<u64> {
    let read_all = |mut client: Client| -> Attempt<_> {
        client.batch_execute("FLUSH")?;
        let mut pairs = Vec::new();
        for (view, _, query) in CHAIN {
            let rows = read_rows(&mut client, &format!("SELECT * FROM {view}"))?;
            pairs.push((view, rows, read_rows(&mut client, query)?));
        }
        Ok((pairs, read_count(&mut client, COUNT_IN_TABLE)?))
    };
    // Only errors are retried. The first result must be right.
    let (pairs, count) = retry(|| {
        let client = site.addresses.iter().find_map(|it| connect(&it.postgres).ok());
        Ok(read_all(client.ok_or("no node responds")?).map_err(|error| format!("{error:?}"))?)
    })?;
    match pairs.iter().find(|(_, rows, expected)| rows != expected) {
        Some((view, rows, expected)) => {
            Err(format!("{view} has {rows:?}, not {expected:?}").into())
        }
        None => Ok(count),
    }
}

/// Checks the reads of one client, in their order, against the rules of this module.
fn check(reads: &[Read]) -> Tested {
    let (mut earlier, mut shown) = (reads.iter().peekable(), 0);
    for read in reads {
        while let Some(old) = earlier.next_if(|it| it.ended + STALENESS_MAX <= read.began) {
            // A row that is not acknowledged is written again, so it may be missing for a moment.
            shown = old.count.min(old.acknowledged).max(shown);
        }
        let count_min = if read.is_of_view { shown.max(read.own) } else { 0 };
        if !(count_min..=read.attempted).contains(&read.count) {
            return Err(format!("the count must be at least {count_min}: {read:?}").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_a_stale_count_a_missed_own_write_and_an_invented_one() {
        let ended = Instant::now();
        let shown = Read {
            began: ended,
            ended,
            is_of_view: false,
            count: 5,
            own: 5,
            acknowledged: 5,
            attempted: 6,
        };
        let accepted = |after_ms: u64, own: u64| {
            let began = ended + Duration::from_millis(after_ms);
            let read = Read { began, ended: began, is_of_view: true, own, ..shown };
            let passes = |count: &u64| check(&[shown, Read { count: *count, ..read }]).is_ok();
            (3..8).filter(passes).collect::<Vec<u64>>()
        };
        assert_eq!(accepted(999, 0), [3, 4, 5, 6]);
        assert_eq!(accepted(1000, 0), [5, 6]);
        assert_eq!(accepted(0, 4), [4, 5, 6]);
    }
}
