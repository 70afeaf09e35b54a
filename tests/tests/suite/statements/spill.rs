//! The files of queries that exceed their memory.

use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, RawBatch, Tested, now_ms, requests};

use crate::suite::BINARY;

pub(super) fn files_are_limited_and_removed_also_after_a_crash() -> Tested {
    // A query gets 128 MiB of this on any machine, and can borrow another 256.
    let options = BrokerOptions::new(BINARY).set("memory.bytes", "8589934592");
    let mut broker = Broker::start(options.set("sql.query.disk.bytes", "1000"))?;
    super::create_topic(broker.bootstrap(), "t")?;
    let request = requests::produce_request("t", 0, -1, RawBatch::of(3000, now_ms()).encode());
    let response = requests::leader(broker.bootstrap(), "t", 0)?.call(9, &request)?;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    let query = |groups: i32| {
        format!(
            "SELECT count(*) FROM t WHERE _offset < {groups} GROUP BY _offset \
             HAVING max(repeat('x', 100000)) = ''"
        )
    };
    // Without borrowed memory, stores move to the disk at 64 MiB.
    Sql::at(broker.admin()).run(&query(700))?;
    Sql::at(broker.admin()).reject(&query(3000), "need more than 1000 bytes")?;
    let directory = broker.data_dir().join("query-state");
    assert_eq!(directory.read_dir()?.count(), 0);

    broker.kill9()?;
    std::fs::create_dir(directory.join("0"))?;
    broker.restart()?;
    assert!(!directory.exists());
    Ok(())
}
