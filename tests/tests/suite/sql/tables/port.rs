//! The random statements give PostgreSQL's rows through the PostgreSQL port, in both formats.

use std::error::Error;

use bytes::BytesMut;
use postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use postgres::{Client, NoTls, SimpleQueryMessage};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, now_ms, requests, rounds, seed,
};

use super::history::{self, TOPICS};
use super::random::COLUMNS;
use super::statements::{self, ours, theirs};
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};

/// The rows of each topic.
const ROWS: i32 = 6;

type Rows = Result<Vec<String>, postgres::Error>;

pub(crate) fn both_formats_equal_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let mut oracle = Client::connect(&server.address("postgres"), NoTls)?;
    oracle.batch_execute("SET jit = off; CREATE TEMP VIEW clock AS SELECT now()")?;
    let broker = Broker::start(BrokerOptions::new(BINARY).postgres())?;
    let mut port =
        Client::connect(&format!("postgres://any@{}/vltava", broker.postgres()?), NoTls)?;
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    load(&broker, &mut oracle, &mut random)?;
    port.batch_execute(&format!("CREATE TABLE declared ({COLUMNS}); CREATE INDEX ON declared"))?;

    let cases = rounds(60) as usize;
    let mut with_rows = 0;
    let mut failures = Vec::new();
    let all = std::iter::from_fn(|| statements::generate(&mut random).pop());
    // Which rows fail depends on the order of evaluation.
    for statement in all.filter(|it| !it.contains("/* can fail */")).take(cases) {
        let text = ours(&statement);
        let expected = as_text(&mut oracle, &theirs(&statement))?;
        with_rows += usize::from(!expected.is_empty());
        for (format, found) in [
            ("text", as_text(&mut port, &text)),
            ("binary", as_binary(&mut port, &text, &mut oracle)),
        ] {
            if found.as_ref().ok() != Some(&expected) {
                failures.push(format!("{text}\n  {format}: {found:?}\n  PostgreSQL: {expected:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(with_rows > cases / 2, "only {with_rows} of {cases} cases have rows");
    Ok(())
}

/// Writes the same random rows to the topics and to PostgreSQL.
fn load(broker: &Broker, oracle: &mut Client, random: &mut ChaCha8Rng) -> Tested {
    let mut kafka = RawClient::connect(broker.bootstrap())?;
    for topic in TOPICS {
        let mark = (topic == "marked").then_some(("vltava.rows", "table"));
        let created = kafka.call(7, &requests::create_topic_request(topic, 1, mark.as_slice()))?;
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        requests::await_elected(&mut kafka, topic)?;
        oracle.batch_execute(&format!("CREATE TEMP TABLE {topic} ({COLUMNS})"))?;
        let mut batch = RawBatch::of(ROWS, now_ms());
        for record in &mut batch.records {
            let key = format!("k{}", record.offset_delta);
            let row = history::row(random, &key);
            oracle.batch_execute(&format!(
                "INSERT INTO {topic} SELECT * FROM jsonb_populate_record(NULL::{topic}, '{row}')"
            ))?;
            (record.key, record.value) = (Some(key.into_bytes()), Some(row.into_bytes()));
        }
        assert_eq!(requests::produce(&mut kafka, topic, batch.encode())?.error_code, 0);
    }
    Ok(())
}

fn as_text(client: &mut Client, query: &str) -> Rows {
    let mut rows = Vec::new();
    for message in client.simple_query(query)? {
        if let SimpleQueryMessage::Row(row) = message {
            let columns = row.columns().iter().enumerate();
            rows.push(columns.map(|(at, it)| cell(it.name(), row.get(at))).collect::<String>());
        }
    }
    rows.sort_unstable();
    Ok(rows)
}

/// PostgreSQL decodes the values, as parameters of the types that the port has announced.
fn as_binary(client: &mut Client, query: &str, oracle: &mut Client) -> Rows {
    let statement = client.prepare(query)?;
    let found = client.query(&statement, &[])?;
    let mut rows = vec![String::new(); found.len()];
    for (at, column) in statement.columns().iter().enumerate() {
        let decode =
            oracle.prepare_typed("SELECT $1::text", std::slice::from_ref(column.type_()))?;
        for (row, text) in found.iter().zip(&mut rows) {
            let value: Option<Binary<'_>> = row.try_get(at)?;
            let decoded = oracle.query_one(&decode, &[&value])?;
            text.push_str(&cell(column.name(), decoded.get(0)));
        }
    }
    rows.sort_unstable();
    Ok(rows)
}

fn cell(name: &str, value: Option<&str>) -> String {
    format!("{name}={} ", value.map_or("NULL", super::rows::without_trailing_zeros))
}

/// A value of any type in the binary format.
#[derive(Debug)]
pub(super) struct Binary<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Binary<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for Binary<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
