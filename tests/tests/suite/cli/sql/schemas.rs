//! SQL over topics with schemas, with the registry of a real node.

use vltava_tests::harness::{Broker, BrokerOptions, Tested, eventually};

use super::super::commands::on;
use super::{produce, sql, succeed};
use crate::suite::BINARY;

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"country","type":"string"},
    {"name":"total","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}]}"#;

pub(super) fn pipeline_reads_and_defines_schemas() -> Tested {
    let broker = &Broker::start(BrokerOptions::new(BINARY))?;
    let rejected = |text: &str, expected: &str| -> Tested {
        let output = sql(broker, &["--yes"], text)?;
        assert!(!output.status.success() && output.stderr.contains(expected), "{}", output.stderr);
        Ok(())
    };
    let has = |query: &str, expected: &str| {
        eventually(query, || Ok(sql(broker, &[], query)?.stdout.contains(expected)))
    };
    // This record names a schema that does not exist.
    produce(broker, "orders", "\0\0\0\0\x63\n")?;
    on(broker, &["schema", "register", "orders-value", "-", "--type", "avro"], ORDER)?;
    produce(broker, "orders", r#"{"country":"CZ","total":10.25}"#)?;
    rejected("SELECT totl FROM orders", "write total")?;
    assert!(succeed(broker, &[], "DESCRIBE orders")?.contains("decimal(9, 2)"));

    let create = |sum: &str| {
        format!(
            "CREATE OR REPLACE PIPELINE sums WITH (format = 'avro') AS INSERT INTO sums \
             SELECT country, {sum} AS total FROM orders GROUP BY country"
        )
    };
    succeed(broker, &[], &create("sum(total)"))?;
    has("SELECT total FROM TABLE(sums)", "10.25")?;
    has(r#"SELECT _headers['vltava.reason'] AS why FROM "sums.errors""#, "names the schema 99")?;
    rejected(&create("sum(total) > 0"), "cannot register the schema of the result")?;

    // The pipeline reads a version that is newer than itself.
    let newer = ORDER.replace("[{", r#"[{"name":"note","type":"string","default":""},{"#);
    on(broker, &["schema", "register", "orders-value", "-", "--type", "avro"], &newer)?;
    produce(broker, "orders", r#"{"note":"gift","country":"CZ","total":1}"#)?;
    has("SELECT total FROM TABLE(sums)", "11.25")?;
    let first = on(broker, &["consume", "sums", "--from-beginning", "--max", "1", "--raw"], "")?;
    assert!(first.starts_with("\0\0\0\0\x02"), "{first:?}");
    Ok(())
}
