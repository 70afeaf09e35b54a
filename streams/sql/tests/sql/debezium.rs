//! Records that Debezium 3.7.1 has written for the scripts in `tests/tests/suite/statements/debezium`,
//! followed by `TRUNCATE orders`. Those in Avro are from Confluent's converter 8.3.1.
//!
//! The fields of a line in `debezium.tsv` are one of:
//!
//! ```text
//! schema  SUBJECT  ID  TEXT
//! define  NAME  TEXT                the name stands for the text in later records
//! record  TOPIC  KEY  VALUE         Avro is in base64, and `-` is null
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;
use vltava_schemas::{Schema, SchemaType};
use vltava_sql::run::{Answer, Mode};
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::testing::TestRecord;

use crate::run::plan;
use crate::support::{Cluster, LIMITS, values};

const FORMATS: [&str; 3] = ["wrapped", "plain", "avro"];
const ORDERS: &str = "(day date, id numeric(6), total numeric(12, 2), rate numeric, weight numeric, \
    placed timestamp, packed timestamp(3), paid timestamptz, slot time, details jsonb)";

fn answer(format: &str, text: &str) -> Answer {
    let mut cluster = Cluster::default();
    let mut defined = Vec::new();
    for (table, columns) in [("customers", "(credit numeric(8, 3))"), ("orders", ORDERS)] {
        let columns = if format == "plain" { columns } else { "" };
        let options = format!("topic = '{format}.public.{table}', envelope = 'debezium'");
        cluster.declare(&format!("CREATE TABLE {table} {columns} WITH ({options})"));
    }
    for line in include_str!("debezium.tsv").lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            ["schema", subject, id, text] if subject.starts_with(format) => {
                let schema = Arc::new(Schema::parse(SchemaType::Avro, text, &[]).unwrap());
                cluster
                    .schemas
                    .push((subject.to_owned(), Registered { id: id.parse().unwrap(), schema }));
            }
            ["define", name, text] => defined.push((name, text)),
            ["record", topic, key, value] if topic.starts_with(format) => {
                let [key, value] = [key, value].map(|text| match text {
                    "-" => None,
                    _ if format == "avro" => Some(BASE64_STANDARD.decode(text).unwrap()),
                    _ => Some(
                        defined
                            .iter()
                            .fold(text.to_owned(), |all, it| all.replace(it.0, it.1))
                            .into_bytes(),
                    ),
                });
                cluster.send(topic, TestRecord { key, value, ..TestRecord::keyless("") });
            }
            _ => {}
        }
    }
    cluster.run(&plan(&cluster, text), Mode::Answer, LIMITS).unwrap()
}

/// The exact texts of a row's fields, without their order: `*` puts declared columns last.
fn fields(row: &str) -> String {
    format!("{:?}", serde_json::from_str::<BTreeMap<&str, &RawValue>>(row).unwrap())
}

#[test]
fn columns_have_the_values_of_the_database() {
    let columns = "day, id, customer, total, rate, weight, placed, packed, paid, slot, is_gift, share, \
        token, details, tags";
    // Debezium drops the trailing zeros of a numeric without a scale.
    let expected = [
        concat!(
            r#"{"day":"1969-12-31","id":128,"customer":2,"total":-1.29,"rate":-1.5,"weight":1000000,"#,
            r#""placed":"1969-12-31T23:59:59.999999","packed":"1900-01-01T00:00:00","#,
            r#""paid":"1969-12-31T23:00:00+00:00","slot":"00:00:00","is_gift":false,"share":-2.5,"#,
            r#""token":null,"details":[1, null],"tags":[]}"#,
        ),
        concat!(
            r#"{"day":"2024-02-29","id":1,"customer":1,"total":12.50,"rate":0.000123,"#,
            r#""weight":12345678901234567890.123456789,"placed":"2024-02-29T10:30:00.123456","#,
            r#""packed":"2024-02-29T11:00:00.123","paid":"2024-02-29T10:00:00.654321+00:00","#,
            r#""slot":"10:30:00.5","is_gift":true,"share":0.1,"#,
            r#""token":"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11","details":{"floor": 3},"tags":["a","b c"]}"#,
        ),
    ];
    for format in FORMATS {
        for columns in ["*", columns] {
            let text =
                format!("SELECT {columns} FROM orders WHERE day < date '2024-03-02' ORDER BY day");
            let found: Vec<_> =
                values(&answer(format, &text)).iter().map(|it| fields(it)).collect();
            assert_eq!(found, expected.map(fields), "{format}: {text}");
        }
        let text = "SELECT day + 1 AS next, o.details.floor FROM orders o WHERE is_gift AND packed > placed";
        assert_eq!(
            values(&answer(format, text)),
            [r#"{"next":"2024-03-01","floor":3}"#],
            "{format}"
        );
    }
}

#[test]
fn join_follows_updates_deletions_changed_keys_and_a_new_column() {
    let text = "SELECT c._key AS id, name, tier, credit, sum(total) AS spent, max(o._key) AS last \
        FROM customers c LEFT JOIN orders o ON customer = c.id GROUP BY 1, 2, 3, 4 ORDER BY 1";
    let expected = [
        r#"{"id":"1","name":"Adéla","tier":"gold","credit":null,"spent":10000000012.49,"last":"[\"2024-03-02\",1]"}"#,
        r#"{"id":"2","name":"Božena","tier":null,"credit":2.500,"spent":-1.29,"last":"[\"1969-12-31\",128]"}"#,
        r#"{"id":"4","name":"Cyril","tier":"basic","credit":null,"spent":null,"last":null}"#,
    ];
    for format in FORMATS {
        assert_eq!(values(&answer(format, text)), expected, "{format}");
    }
}

#[test]
fn omitted_value_and_truncation_are_reported() {
    for format in FORMATS {
        for (text, rows, reason) in [
            ("SELECT id, notes FROM customers", 2, "REPLICA IDENTITY FULL"),
            ("SELECT * FROM customers", 2, "REPLICA IDENTITY FULL"),
            ("SELECT id FROM orders", 3, "TRUNCATE"),
        ] {
            let Answer { rows: found, rejected, .. } = answer(format, text);
            assert_eq!((found.len(), rejected.len()), (rows, 1), "{format}: {text}: {rejected:?}");
            assert!(rejected[0].reason.contains(reason), "{format}: {rejected:?}");
        }
    }
}
