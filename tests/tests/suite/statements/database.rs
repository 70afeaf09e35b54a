//! `INSERT INTO DATABASE`, with a real PostgreSQL.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use tempfile::TempDir;
use vltava_streams::Keys;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, Tested, batch, eventually, now_ms, requests,
};

use super::life::output;
use super::{PARTITIONS, create_topic};
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};

const KEYS: &str = "a=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
pub(super) const POSITIONS: &str = "CREATE TABLE vltava_positions (sink text, topic_id text, part int, \
    next bigint NOT NULL, epoch int NOT NULL, generation int NOT NULL, PRIMARY KEY (sink, topic_id, part))";

/// A node with the topic `accounts`, and the secrets `crm` and `keys`.
struct Setup {
    broker: Broker,
    server: Server,
    _secrets: TempDir,
}

impl Setup {
    #[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
    fn start(tables: &str) -> Tested<Self> {
        let server = Server::start(Kind::Postgres)?;
        let secrets = tempfile::tempdir()?;
        server.run("", &format!("{POSITIONS}; {tables}"));
        std::fs::write(secrets.path().join("crm"), server.address("postgres"))?;
        std::fs::write(secrets.path().join("keys"), KEYS)?;
        let directory = secrets.path().display().to_string();
        let broker = Broker::start(BrokerOptions::new(BINARY).set("secrets.dir", &directory))?;
        create_topic(broker.bootstrap(), "accounts")?;
        Ok(Self { broker, server, _secrets: secrets })
    }

    fn sql(&self) -> Sql {
        Sql::at(self.broker.admin())
    }

    /// Writes or deletes an account. Doing that twice has the same result.
    fn set(&self, id: i32, account: Option<Value>) -> Tested {
        let mut written = RawBatch::of(1, now_ms());
        let partition = id % PARTITIONS;
        written.records[0].key = Some(id.to_string().into_bytes());
        written.records[0].value = account.map(|it| it.to_string().into_bytes());
        let request = requests::produce_request("accounts", partition, -1, written.encode());
        eventually("an account is written", || {
            let mut leader = requests::leader(self.broker.bootstrap(), "accounts", partition)?;
            Ok(leader.call(9, &request)?.responses[0].partition_responses[0].error_code == 0)
        })
    }

    fn await_rows(&self, select: &str, expected: &[String]) -> Tested {
        let mut found = Vec::new();
        let waited = eventually("the table is complete", || {
            found = self.server.run("", select);
            Ok(found == expected)
        });
        waited.map_err(|_| format!("`{select}` gives {found:?} instead of {expected:?}").into())
    }
}

pub(super) fn postgresql_table_equals_a_loop_through_sigkill() -> Tested {
    let mut setup = Setup::start(
        "CREATE TABLE rich (id int PRIMARY KEY, balance int); \
         CREATE TABLE branches (branch int PRIMARY KEY, balance int)",
    )?;
    setup.sql().run(
        "CREATE PIPELINE rich AS INSERT INTO DATABASE crm.rich \
         SELECT _key AS id, balance FROM TABLE(accounts) WHERE balance > 50",
    )?;
    setup.sql().run(
        "CREATE PIPELINE branches AS INSERT INTO DATABASE crm.branches \
         SELECT branch, sum(balance) AS balance FROM TABLE(accounts) GROUP BY branch",
    )?;
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut accounts = BTreeMap::new();
    for is_killed in [false, true] {
        for change in 0..150 {
            if is_killed && change == 100 {
                setup.broker.kill9()?;
                setup.broker.restart()?;
            }
            let [id, branch, balance] = [30, 20, 100].map(|end| random.random_range(0..end));
            let exists = random.random_range(0..4) > 0;
            setup.set(id, exists.then(|| json!({ "branch": branch, "balance": balance })))?;
            accounts.insert(id, exists.then_some((branch, balance)));
        }
        let mut rich = Vec::new();
        let mut branches = BTreeMap::<i32, i32>::new();
        for (id, account) in &accounts {
            let Some((branch, balance)) = *account else { continue };
            *branches.entry(branch).or_default() += balance;
            rich.extend((balance > 50).then(|| format!("{id}|{balance}")));
        }
        let branches: Vec<_> = branches.iter().map(|(id, sum)| format!("{id}|{sum}")).collect();
        setup.await_rows("SELECT id || '|' || balance FROM rich ORDER BY id", &rich)?;
        setup.await_rows(
            "SELECT branch || '|' || balance FROM branches ORDER BY branch",
            &branches,
        )?;
    }
    Ok(())
}

pub(super) fn rejected_row_stays_sealed_and_outage_is_shown() -> Tested {
    let setup = Setup::start("CREATE TABLE cards (id int PRIMARY KEY, card bigint)")?;
    let keys = Keys::parse(KEYS).map_err(|error| error.to_string())?;
    setup.sql().run(
        "CREATE PIPELINE cards AS INSERT INTO DATABASE crm.cards \
         SELECT _key AS id, card FROM UNSEAL(accounts, 'keys', card)",
    )?;
    setup.set(1, Some(json!({ "card": keys.seal("card", "4111 1111") })))?;
    setup.set(2, Some(json!({ "card": keys.seal("card", "4222") })))?;
    setup.await_rows("SELECT id || '|' || card FROM cards", &["2|4222".to_owned()])?;
    let mut client = requests::leader(setup.broker.bootstrap(), "cards.errors", 0)?;
    let mut batches = Vec::new();
    eventually("the row is rejected", || {
        let fetched = requests::fetch(&mut client, "cards.errors", 0)?;
        batches = batch::split(&fetched.records.unwrap_or_default())?;
        Ok(!batches.is_empty())
    })?;
    let letter = batches[0].records()?.remove(0);
    let reason = letter.headers.iter().find(|(name, _)| name == "vltava.reason");
    for sealed in [&letter.value, &reason.ok_or("no reason")?.1] {
        let sealed = String::from_utf8_lossy(sealed.as_deref().unwrap_or_default());
        assert!(keys.open(&sealed).is_some_and(|it| it.contains("4111 1111")), "{sealed}");
    }

    let doctor_says = |text: &str| output(&setup.broker, "doctor").map(|it| it.contains(text));
    setup.set(2, Some(json!({ "card": keys.seal("card", "4222 2222") })))?;
    eventually("the rejected update is reported too", || doctor_says("2 failing rows"))?;
    setup.set(1, Some(json!({ "card": keys.seal("card", "4111") })))?;
    eventually("the repaired row no longer counts", || doctor_says("1 failing row"))?;

    setup.server.kill();
    setup.set(2, Some(json!({ "card": keys.seal("card", "4333") })))?;
    let body = json!({ "sql": "SHOW PIPELINES" }).to_string();
    eventually("the list has the cause", || {
        Ok(setup.sql().request("POST /sql", &body)?.body.contains("error connecting to server"))
    })?;
    eventually("the task waits for its sink", || {
        let report = setup.sql().report("cards")?;
        Ok(report["tasks"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|it| it["waits"]["reason"] == "sink"))
    })
}
