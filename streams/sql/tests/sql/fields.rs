//! The types that a pipeline counts for the fields of its inputs, against a plain loop.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_streams::JsonType;
use vltava_streams::testing::{TestDriver, TestRecord};

use crate::plans::plan;

/// `None` is a missing field.
const VALUES: [(Option<&str>, JsonType); 7] = [
    (None, JsonType::Null),
    (Some("null"), JsonType::Null),
    (Some("false"), JsonType::Boolean),
    (Some("1"), JsonType::Number),
    (Some("\"1\""), JsonType::Text),
    (Some("[1]"), JsonType::Array),
    (Some("{}"), JsonType::Object),
];

#[test]
fn each_field_that_is_read_is_counted_once_per_record_also_if_that_fails() {
    for (query, fields) in [
        ("SELECT * FROM a", &[][..]),
        ("SELECT y FROM a WHERE x > 0", &["a.x", "a.y"]),
        ("SELECT x FROM a, UNNEST(ARRAY[1, 2]) AS twice", &["a.x"]),
        ("SELECT count(y) AS n FROM TUMBLE(a, x, '1 s') GROUP BY window_start", &["a.x", "a.y"]),
        ("SELECT count(y) AS n FROM TABLE(a)", &["a.y"]),
        ("SELECT a.x, b.y FROM a JOIN TABLE(b) ON a._key = b._key", &["a.x", "b.y"]),
    ] {
        let program = plan("", query).topology("p", None).build().unwrap();
        let nodes = program.nodes().to_vec();
        let mut driver = TestDriver::new(program);
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let (mut expected, mut counted) = (BTreeMap::new(), BTreeMap::new());
        for round in 0..200 {
            for topic in ["b", "a"].into_iter().filter(|it| *it == "a" || query.contains("(b)")) {
                let mut members = Vec::new();
                for name in ["x", "y", "z"] {
                    let (value, kind) = VALUES[random.random_range(0..VALUES.len())];
                    members.extend(value.map(|value| format!("\"{name}\":{value}")));
                    *expected.entry((format!("{topic}.{name}"), kind)).or_insert(0) += 1;
                }
                driver.send(topic, TestRecord::new("k", format!("{{{}}}", members.join(","))));
            }
            if round % 7 == 0 {
                driver.fail_over();
            }
            for (node, meter) in nodes.iter().zip(driver.meters()) {
                for (field, counts) in node.fields.iter().zip(meter.fields) {
                    for kind in JsonType::ALL {
                        let path = format!("{}.{}", field.topic, field.name);
                        *counted.entry((path, kind)).or_insert(0) += counts.of(kind);
                    }
                }
            }
        }
        expected.retain(|(path, _), _| fields.contains(&path.as_str()));
        assert_eq!(counted, expected, "{query}");
    }
}
