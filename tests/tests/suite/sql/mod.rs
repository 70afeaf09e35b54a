//! SQL against a real PostgreSQL. `VLTAVA_TEST_SCALE` multiplies the number of cases, for long runs.

#![allow(clippy::unwrap_used)]

mod expressions;
mod pipelines;
mod tables;
mod tpch_cluster;
#[path = "../../../../benches/src/sql/tpch/source.rs"]
mod tpch_source;
mod width;

use postgres::{Client, NoTls, SimpleQueryMessage};
use vltava_tests::harness::{Suite, Tested, rounds, seed};

use super::databases::server::{Kind, Server};

pub(super) fn add(suite: &mut Suite) {
    let needs = [Kind::Postgres.need()];
    suite.add(expressions_equal_postgresql).needs(&needs).takes(6, 100);
    suite.add(pipelines::nexmark_equals_postgresql).needs(&needs).takes(10, 100);
    suite.add(pipelines::pipelines_equal_postgresql).needs(&needs).takes(10, 100);
    suite.add(tables_equal_postgresql_after_any_history).needs(&needs).takes(12, 100);
    suite.add(tables::port::both_formats_equal_postgresql).needs(&needs).takes(8, 100);
    suite.add(tables::typed::typed_values_equal_postgresql).needs(&needs).takes(10, 100);
    suite.add(random_histories_find_the_planted_bugs).needs(&needs).takes(4, 100);
    suite.add(materialized_views_equal_postgresql).needs(&needs).takes(12, 100);
    suite.add(tables::chains::chains_of_views_equal_postgresql).needs(&needs).takes(6, 100);
    suite.add(tpch_equals_postgresql).needs(&needs).takes(9, 100);
    suite.add(width::plan_keeps_the_choices_of_its_creation).takes(5, 60);
    suite.add(tpch_survives_kills_while_the_cluster_grows).needs(&needs).exclusive();
}

fn tables_equal_postgresql_after_any_history() -> Tested {
    with_postgres(|postgres| {
        tables::random::check(seed()..seed() + u64::from(rounds(200)), postgres);
    })
}

fn random_histories_find_the_planted_bugs() -> Tested {
    with_postgres(tables::random::find_planted_bugs)
}

fn materialized_views_equal_postgresql() -> Tested {
    with_postgres(|postgres| {
        tables::materialized::check(seed()..seed() + u64::from(rounds(150)), postgres);
    })
}

fn tpch_equals_postgresql() -> Tested {
    with_postgres(tables::tpch::check)
}

fn tpch_survives_kills_while_the_cluster_grows() -> Tested {
    with_postgres(tpch_cluster::check)?
}

fn with_postgres<T>(test: impl FnOnce(&mut tables::Postgres<'_>) -> T) -> Tested<T> {
    let server = Server::start(Kind::Postgres)?;
    let mut client = Client::connect(&server.address("postgres"), NoTls)?;
    client.batch_execute("SET timezone = 'UTC'; SET jit = off")?;
    Ok(test(&mut |sql| {
        let messages = client.simple_query(sql).map_err(|error| format!("{error:?}"))?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        });
        Ok(rows.collect())
    }))
}

fn expressions_equal_postgresql() -> Tested {
    let cases = rounds(10_000) as usize;
    let server = Server::start(Kind::Postgres)?;
    expressions::compare(cases, 1, &|sql| server.try_run("", sql).unwrap());
    Ok(())
}
