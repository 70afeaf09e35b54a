//! Random statements over random records give the rows that PostgreSQL gives: as pipelines on several
//! partitions whose tasks fail over, and as finished queries. `VLTAVA_TEST_SCALE` multiplies the cases.

mod case;
mod nexmark;
mod statements;

use postgres::{Client, NoTls};
use vltava_tests::harness::{Tested, rounds};

use crate::suite::databases::server::{Kind, Server};
use case::{Case, SCHEMA};

pub(super) fn pipelines_equal_postgresql() -> Tested {
    let cases = u64::from(rounds(300));
    let server = Server::start(Kind::Postgres)?;
    let mut client = Client::connect(&server.address("postgres"), NoTls).unwrap();
    client.batch_execute(SCHEMA).unwrap();
    let mut failures = Vec::new();
    let mut with_rows = 0;
    for seed in 0..cases {
        let case = Case::new(seed);
        let rows =
            client.query(&case.question, &[]).unwrap_or_else(|it| panic!("seed {seed}: {it:?}"));
        let rows: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
        with_rows += u64::from(!rows.is_empty());
        failures.extend(case.check(&rows).err().map(|error| format!("seed {seed}: {error}")));
    }
    assert!(
        failures.is_empty(),
        "{} of {cases} cases differ:\n{}",
        failures.len(),
        failures.join("\n\n")
    );
    assert!(with_rows > cases / 2, "only {with_rows} of {cases} cases have rows");
    Ok(())
}

pub(super) fn nexmark_equals_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let mut client = Client::connect(&server.address("postgres"), NoTls).unwrap();
    client.batch_execute(&nexmark::schema()).unwrap();
    nexmark::compare(&mut |question| {
        client.query(question, &[]).unwrap().iter().map(|row| row.get(0)).collect()
    });
    Ok(())
}
