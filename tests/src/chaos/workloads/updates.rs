//! A compacted table with an index, whose rows are updated through the PostgreSQL ports of random nodes,
//! while a producer writes some of the same keys. No update and no record may be lost:
//!
//! - Two clients move amounts between accounts. The total stays zero, and the accounts count each transfer.
//! - The producer opens a ticket, and a third client updates it. The producer then closes the ticket before
//!   or during the commit of a second update. A closed ticket must never be open again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use parking_lot::Mutex;
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::events::Events;
use super::lookups::is_rejection;
use super::sender::Sender;
use super::sql::any_node;
use super::{Counters, PAUSE, Restore, Started, Workload};
use crate::chaos::operator::retry;
use crate::chaos::site::{Change, PASSWORD, Site, User};
use crate::harness::load::producer_config;
use crate::harness::{Clients, Tested, eventually, seed};

pub(super) const NAME: &str = "updates";
const CONFIGS: &[&str] = &[
    "cleanup.policy=compact",
    "max.compaction.lag.ms=5000",
    "vltava.index=key",
    "vltava.index.columns=id",
];
/// Their ids start at 0, and those of the tickets follow.
const ACCOUNTS: i32 = 3;

/// The transaction of a killed node fails all updates for as long as a stall lasts. Each of them waits ten
/// seconds for it, and this many such failures after a commit count as progress.
const WAITS_MAX: u64 = 6;
/// The longest delay between the start of a commit and the record that races with it, in microseconds.
const RACE_MICROS_MAX: u64 = 20_000;

#[derive(Default)]
struct History {
    transfers: Commits,
    /// The transfers that were acknowledged since the last restore.
    certain_transfers: u64,
    /// The transfers that were begun, and not rejected.
    possible_transfers: u64,
    /// The updates of rows that the producer has written.
    touches: Commits,
    /// The commits that have raced with the producer, and those of them that have had a conflict.
    races: u64,
    conflicts: u64,
    tickets: i32,
    closed: BTreeSet<i32>,
    errors: Events,
}

/// The commits of one kind of update.
#[derive(Default)]
struct Commits {
    count: u64,
    /// The failed waits for an open transaction since the last commit, up to [`WAITS_MAX`].
    waits: u64,
}

impl Commits {
    fn note(&mut self, error: Option<&postgres::Error>) {
        match error {
            None => *self = Self { count: self.count + 1, waits: 0 },
            Some(error) if error.code() == Some(&SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE) => {
                self.waits = WAITS_MAX.min(self.waits + 1);
            }
            Some(_) => {}
        }
    }

    fn steps(&self) -> u64 {
        self.count * (WAITS_MAX + 1) + self.waits
    }
}

/// The columns `id`, `n`, `moves` and `is_open`.
type Row = (i32, i32, i32, bool);

impl History {
    /// Checks all rows of the table, after the clients have stopped.
    fn check(&self, rows: &[Row]) -> Tested {
        let (accounts, tickets) = rows.split_at(ACCOUNTS as usize);
        let total: i32 = accounts.iter().map(|row| row.1).sum();
        let moves: u64 = accounts.iter().map(|row| row.2 as u64).sum();
        let expected = 2 * self.certain_transfers..=2 * self.possible_transfers;
        if total != 0 || !expected.contains(&moves) {
            return Err(format!("{accounts:?} need the total 0, and {expected:?} moves").into());
        }
        let is_closed = |id: &&i32| tickets.iter().any(|row| row.0 == **id && !row.3);
        match self.closed.iter().find(|id| !is_closed(id)) {
            Some(id) => Err(format!("the record that has closed ticket {id} is lost").into()),
            None => Ok(()),
        }
    }
}

struct Updates {
    history: Arc<Mutex<History>>,
    clients: Clients,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} alter-configs --topic {name}*"))?;
    site.create_topic(name, CONFIGS, Change::AddPartitions)?;
    let sql = any_node(site, name)?;
    sql.run("CREATE TABLE updates (id int PRIMARY KEY, n int, moves int, is_open boolean)")?;
    let rows = "(0, 0, 0, false), (1, 0, 0, false), (2, 0, 0, false)";
    retry(|| sql.run(&format!("INSERT INTO updates VALUES {rows}")))?;
    let history = Arc::<Mutex<History>>::default();
    let addresses: Vec<_> = site.addresses.iter().map(|it| it.postgres.clone()).collect();
    let (of_tickets, ports) = (Arc::clone(&history), addresses.clone());
    let mut clients = Clients::spawn(move |stop| run_tickets(&user, &ports, &of_tickets, stop));
    for number in 1..=2 {
        let (history, addresses) = (Arc::clone(&history), addresses.clone());
        clients.push(move |stop| {
            run_transfers(&mut Ports::new(&addresses, number), &history, stop);
            Ok(())
        });
    }
    Ok(Box::new(Updates { history, clients }))
}

impl Workload for Updates {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        let History { transfers, touches, .. } = &*self.history.lock();
        Ok(vec![
            ("steps of transfers".to_owned(), transfers.steps()),
            ("steps of updates of tickets".to_owned(), touches.steps()),
        ])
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

    /// The total is zero at each instant, so the last check also covers the restore.
    fn rewind(&mut self, _: &Site, _: &Restore) -> Tested {
        let mut history = self.history.lock();
        history.closed.clear();
        history.certain_transfers = 0;
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let counts = || {
            let history = self.history.lock();
            (history.transfers.count, history.touches.count, history.races)
        };
        let before = counts();
        eventually(
            "both kinds of update are committed, and one has raced with the producer",
            || {
                let now = counts();
                Ok(now.0 > before.0 && now.1 > before.1 && now.2 > 0)
            },
        )
        .inspect_err(|_| println!("{}", self.recent_events().join("\n")))?;
        self.clients.finish()?;
        let rows = retry(|| {
            let client = site.addresses.iter().find_map(|it| connect(&it.postgres).ok());
            let mut client = client.ok_or("no node accepts a connection")?;
            client.batch_execute("FLUSH updates")?;
            Ok(client.query("SELECT id, n, moves, is_open FROM updates ORDER BY id", &[])?)
        })?;
        let rows: Vec<Row> =
            rows.iter().map(|row| (row.get(0), row.get(1), row.get(2), row.get(3))).collect();
        let history = self.history.lock();
        history.check(&rows)?;
        Ok(format!(
            "{} transfers, {} updates of {} tickets, {} races with {} conflicts",
            history.transfers.count,
            history.touches.count,
            history.tickets,
            history.races,
            history.conflicts
        ))
    }
}

fn connect(address: &str) -> Result<Client, postgres::Error> {
    Client::connect(&format!("postgres://{NAME}:{PASSWORD}@{address}/vltava"), NoTls)
}

/// The connections of one client.
struct Ports<'a> {
    nodes: Vec<(&'a str, Option<Client>)>,
    random: ChaCha8Rng,
}

type Statements<'a> = dyn FnMut(&mut Client, &mut ChaCha8Rng) -> Result<(), postgres::Error> + 'a;

impl<'a> Ports<'a> {
    fn new(addresses: &'a [String], number: u64) -> Self {
        let nodes = addresses.iter().map(|it| (it.as_str(), None)).collect();
        Self { nodes, random: ChaCha8Rng::seed_from_u64(seed().wrapping_add(number)) }
    }

    /// Runs statements once, on a random node that accepts a connection. An error closes that connection.
    fn run(&mut self, history: &Mutex<History>, statements: &mut Statements<'_>) {
        let first = self.random.random_range(0..self.nodes.len());
        self.nodes.rotate_left(first);
        for (address, kept) in &mut self.nodes {
            let Ok(mut client) = kept.take().map_or_else(|| connect(address), Ok) else { continue };
            match statements(&mut client, &mut self.random) {
                Ok(()) => *kept = Some(client),
                Err(error) => history.lock().errors.note(format!("{address}: {error:?}")),
            }
            return;
        }
        history.lock().errors.note("no node accepts a connection".to_owned());
    }
}

fn run_transfers(ports: &mut Ports<'_>, history: &Mutex<History>, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        ports.run(history, &mut |client, random| {
            history.lock().possible_transfers += 1;
            let outcome = transfer(client, random);
            let mut history = history.lock();
            history.transfers.note(outcome.as_ref().err());
            history.certain_transfers += u64::from(outcome.is_ok());
            history.possible_transfers -= u64::from(outcome.as_ref().is_err_and(is_rejection));
            outcome
        });
        sleep(PAUSE);
    }
}

/// The pause in a transaction lets the other client come in between.
fn transfer(client: &mut Client, random: &mut ChaCha8Rng) -> Result<(), postgres::Error> {
    let from = random.random_range(0..ACCOUNTS);
    let (to, amount) = ((from + 1) % ACCOUNTS, random.random_range(1..1_000_i32));
    if random.random() {
        let change = format!("CASE WHEN id = {from} THEN -{amount} ELSE {amount} END");
        return client.batch_execute(&format!(
            "UPDATE updates SET n = n + {change}, moves = moves + 1 WHERE id IN ({from}, {to})"
        ));
    }
    let mut transaction = client.transaction()?;
    let text = "UPDATE updates SET n = n + $1, moves = moves + 1 WHERE id = $2";
    transaction.execute(text, &[&-amount, &from])?;
    transaction.execute(text, &[&amount, &to])?;
    sleep(PAUSE);
    transaction.commit()
}

fn run_tickets(
    user: &User,
    addresses: &[String],
    history: &Mutex<History>,
    stop: &AtomicBool,
) -> Tested {
    let mut config = user.config(producer_config);
    // Otherwise, a repeated request could open a ticket again.
    config.set("enable.idempotence", "true");
    let (mut sender, mut ports) = (Sender::new(&config)?, Ports::new(addresses, 0));
    while !stop.load(Ordering::Relaxed) {
        history.lock().tickets += 1;
        let id = ACCOUNTS + history.lock().tickets;
        let send = |is_open: bool| {
            let row = format!(r#"{{"id":{id},"n":0,"moves":0,"is_open":{is_open}}}"#);
            let is_stopped = || stop.load(Ordering::Relaxed);
            sender.send_unless(NAME, 0, &id.to_string(), Some(row.as_bytes()), is_stopped).is_ok()
        };
        let mut is_usable = send(true);
        if is_usable {
            ports.run(history, &mut |client, random| {
                race(client, id, random, history, &mut || {
                    is_usable = send(false);
                    history.lock().closed.extend(is_usable.then_some(id));
                })
            });
        }
        if !is_usable {
            sender = Sender::new(&config)?;
        }
        sleep(PAUSE);
    }
    Ok(())
}

/// Updates an open ticket, and does so again while the producer closes it.
fn race(
    client: &mut Client,
    id: i32,
    random: &mut ChaCha8Rng,
    history: &Mutex<History>,
    close: &mut dyn FnMut(),
) -> Result<(), postgres::Error> {
    let update = format!("UPDATE updates SET n = n + 1 WHERE id = {id}");
    let touched = client.execute(&update, &[]);
    // A node that was cut off may not see the ticket yet.
    if !matches!(touched, Ok(0)) {
        history.lock().touches.note(touched.as_ref().err());
    }
    touched?;
    client.batch_execute(&format!("BEGIN; {update}"))?;
    let committed = if random.random() {
        close();
        client.batch_execute("COMMIT")
    } else {
        thread::scope(|scope| {
            let commit = scope.spawn(|| client.batch_execute("COMMIT"));
            sleep(Duration::from_micros(random.random_range(0..RACE_MICROS_MAX)));
            close();
            commit.join().expect("it does not panic")
        })
    };
    let is_conflict =
        |it: &postgres::Error| it.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE);
    let has_conflict = committed.as_ref().is_err_and(is_conflict);
    if !has_conflict {
        committed?;
    }
    let mut history = history.lock();
    history.races += 1;
    history.conflicts += u64::from(has_conflict);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_update_and_lost_record_are_rejected() {
        let (certain_transfers, possible_transfers, closed) = (1, 2, [4].into());
        let history =
            History { certain_transfers, possible_transfers, closed, ..History::default() };
        let rows = [(0, -5, 1, false), (1, 5, 1, false), (2, 0, 0, false), (4, 0, 0, false)];
        assert!(history.check(&rows).is_ok());
        assert!(history.check(&rows[..3]).is_err());
        for (at, row) in [(0, (0, 0, 1, false)), (0, (0, -5, 0, false)), (3, (4, 1, 0, true))] {
            let mut rows = rows;
            rows[at] = row;
            assert!(history.check(&rows).is_err(), "{row:?}");
        }
    }
}
