//! SQL pipelines are charged to the quotas of their owner.

use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, Tested, eventually};

use super::{broker, quota, run};
use crate::suite::statements::life::produce_lines;
use crate::suite::statements::{create_topic, records};

const RECORDS: usize = 12;

/// A broker whose topic `orders` has a few small records in one partition.
fn start() -> Tested<(Broker, Sql)> {
    let broker = broker()?;
    for topic in ["orders", "wide_out", "narrow_out"] {
        create_topic(broker.bootstrap(), topic)?;
    }
    produce_lines(&broker, "orders", &"k|{\"s\":\"x\"}\n".repeat(RECORDS))?;
    let sql = Sql::at(broker.admin());
    Ok((broker, sql))
}

fn statement(name: &str, column: &str) -> String {
    format!("CREATE PIPELINE {name} AS INSERT INTO {name}_out SELECT {column} AS x FROM orders")
}

fn await_throttled(broker: &Broker, name: &str) -> Tested {
    let describe = format!("pipeline describe {name} --admin {}", broker.admin());
    eventually("the pipeline names the quota", || {
        Ok(run(broker, &describe)?.stdout.contains("a quota of the pipeline's owner throttles"))
    })
}

pub(super) fn expanding_batch_is_throttled_within_the_batch() -> Tested {
    let (broker, sql) = start()?;
    let count = |topic: &str| records(broker.bootstrap(), topic).map(|all| all.len());
    quota(&broker, "set --default-user producer_byte_rate=10000")?;
    sql.run(&statement("wide", "repeat(s, 500000)"))?;
    eventually("the first step is delivered", || Ok(count("wide_out")? > 0))?;
    sql.run(&statement("narrow", "s"))?;
    await_throttled(&broker, "wide")?;
    await_throttled(&broker, "narrow")?;
    assert!(count("wide_out")? < RECORDS);
    assert_eq!(count("narrow_out")?, 0, "a second pipeline has no quota of its own");

    sql.run("DROP PIPELINE wide")?;
    quota(&broker, "delete --default-user producer_byte_rate")?;
    eventually("the other pipeline continues", || Ok(count("narrow_out")? == RECORDS))
}

pub(super) fn reads_and_cpu_time_are_charged() -> Tested {
    for rate in ["consumer_byte_rate=1", "request_percentage=0.000001"] {
        let (broker, sql) = start()?;
        quota(&broker, &format!("set --client-id pipelines {rate}"))?;
        sql.run(&statement("copier", "s"))?;
        await_throttled(&broker, "copier")?;
    }
    Ok(())
}
