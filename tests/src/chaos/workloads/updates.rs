//! A compacted table with an index, whose rows two clients update through the PostgreSQL ports of random
//! nodes, while a producer writes some of the same keys. No update may be lost:
//!
//! - The clients move amounts between accounts, whose total stays zero.
//! - The producer opens a ticket and then closes it. The clients update the open tickets, and a closed one
//!   must not be open again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;

use parking_lot::Mutex;
use postgres::error::SqlState;
use postgres::{Client, NoTls};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::events::Events;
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

#[derive(Default)]
struct History {
    /// The statements that have got a response. A killed node's transaction can fail them for half a minute.
    responses: u64,
    transfers: u64,
    touched_tickets: u64,
    conflicts: u64,
    tickets: i32,
    closed: BTreeSet<i32>,
    errors: Events,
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
    sql.run("CREATE TABLE updates (id integer PRIMARY KEY, n integer, is_open boolean)")?;
    retry(|| sql.run("INSERT INTO updates (id, n) VALUES (0, 0), (1, 0), (2, 0)"))?;
    let history = Arc::<Mutex<History>>::default();
    let of_producer = Arc::clone(&history);
    let mut clients = Clients::spawn(move |stop| run_producer(&user, &of_producer, stop));
    for number in 0..2 {
        let addresses: Vec<_> = site.addresses.iter().map(|it| it.postgres.clone()).collect();
        let history = Arc::clone(&history);
        clients.push(move |stop| {
            run_client(&addresses, seed().wrapping_add(number), &history, stop);
            Ok(())
        });
    }
    Ok(Box::new(Updates { history, clients }))
}

impl Workload for Updates {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        Ok(vec![("responses".to_owned(), self.history.lock().responses)])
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
        self.history.lock().closed.clear();
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        let before = self.history.lock().transfers;
        eventually("a last transfer is committed", || Ok(self.history.lock().transfers > before))
            .inspect_err(|_| println!("{}", self.recent_events().join("\n")))?;
        self.clients.finish()?;
        let rows = retry(|| {
            let mut client = connect(&site.addresses[0].postgres)?;
            client.batch_execute("FLUSH updates")?;
            Ok(client.query("SELECT id, n, is_open FROM updates ORDER BY id", &[])?)
        })?;
        let (accounts, tickets) = rows.split_at(ACCOUNTS as usize);
        let amounts: Vec<i32> = accounts.iter().map(|row| row.get("n")).collect();
        assert_eq!(amounts.iter().sum::<i32>(), 0, "a transfer has lost an update: {amounts:?}");
        let History { transfers, touched_tickets, conflicts, closed, .. } = &*self.history.lock();
        let mut open = tickets.iter().filter(|row| row.get("is_open")).map(|row| row.get("id"));
        assert_eq!(open.find(|id: &i32| closed.contains(id)), None, "a closed ticket is open");
        Ok(format!(
            "{transfers} transfers, {conflicts} conflicts, {touched_tickets} updates of {} tickets",
            tickets.len()
        ))
    }
}

fn connect(address: &str) -> Result<Client, postgres::Error> {
    Client::connect(&format!("postgres://{NAME}:{PASSWORD}@{address}/vltava"), NoTls)
}

fn run_client(addresses: &[String], seed: u64, history: &Mutex<History>, stop: &AtomicBool) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut nodes: Vec<(_, Option<Client>)> = addresses.iter().map(|it| (it, None)).collect();
    while !stop.load(Ordering::Relaxed) {
        nodes.shuffle(&mut random);
        for (address, kept) in &mut nodes {
            let client = kept.take().map_or_else(|| connect(address), Ok);
            let used = client.and_then(|mut it| update(&mut it, &mut random, history).map(|()| it));
            let is_response = used.as_ref().err().is_none_or(|it| it.as_db_error().is_some());
            let mut history = history.lock();
            history.responses += u64::from(is_response);
            match used {
                Ok(client) => *kept = Some(client),
                Err(error) if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) => {
                    history.conflicts += 1;
                }
                Err(error) => history.errors.note(format!("{address}: {error:?}")),
            }
            if is_response {
                break;
            }
        }
        sleep(2 * PAUSE);
    }
}

/// The pause in a transaction lets the other writers come in between.
fn update(
    client: &mut Client,
    random: &mut ChaCha8Rng,
    history: &Mutex<History>,
) -> Result<(), postgres::Error> {
    let from = random.random_range(0..ACCOUNTS);
    let (to, amount) = ((from + 1) % ACCOUNTS, random.random_range(1..1_000));
    if random.random() {
        let change = format!("CASE WHEN id = {from} THEN -{amount} ELSE {amount} END");
        client.batch_execute(&format!(
            "UPDATE updates SET n = n + {change} WHERE id IN ({from}, {to})"
        ))?;
        history.lock().transfers += 1;
        return Ok(());
    }
    let mut transaction = client.transaction()?;
    let touched = if random.random() {
        transaction.execute("UPDATE updates SET n = n + 1 WHERE is_open", &[])?
    } else {
        let text = "UPDATE updates SET n = n + $1 WHERE id = $2";
        transaction.execute(text, &[&-amount, &from])?;
        transaction.execute(text, &[&amount, &to])?;
        0
    };
    sleep(PAUSE);
    transaction.commit()?;
    history.lock().touched_tickets += touched;
    Ok(())
}

fn run_producer(user: &User, history: &Mutex<History>, stop: &AtomicBool) -> Tested {
    let mut config = user.config(producer_config);
    // Otherwise, a repeated request could open a ticket again.
    config.set("enable.idempotence", "true");
    let mut sender = Sender::new(&config)?;
    while !stop.load(Ordering::Relaxed) {
        history.lock().tickets += 1;
        let id = ACCOUNTS + history.lock().tickets;
        let send = |is_open: bool| {
            let row = format!(r#"{{"id":{id},"n":0,"is_open":{is_open}}}"#);
            let is_stopped = || stop.load(Ordering::Relaxed);
            sender.send_unless(NAME, 0, &id.to_string(), Some(row.as_bytes()), is_stopped)
        };
        let opened = send(true);
        sleep(2 * PAUSE);
        match opened.and_then(|()| send(false)) {
            Ok(()) => _ = history.lock().closed.insert(id),
            Err(_) => sender = Sender::new(&config)?,
        }
    }
    Ok(())
}
