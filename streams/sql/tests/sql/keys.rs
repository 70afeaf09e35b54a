//! Keys keep their types, and so do values with unions that their statement does not know.

use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_schemas::{SchemaType, wire};
use vltava_sql::{Plan, SqlError, parse};
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{Stepper, TestRecord};

use crate::support::{Cluster, batch};

/// The branches of a union, and a value of each. All of them look like another one.
const TYPES: [(&str, &[u8]); 7] = [
    (r#""int""#, &[10]),
    (r#""long""#, &[10]),
    (r#""string""#, b"\x025"),
    (r#""bytes""#, &[2, 0xff]),
    (r#""null""#, &[]),
    (r#"{"type":"record","name":"Credit","fields":[{"name":"n","type":"long"}]}"#, &[10]),
    (r#"{"type":"record","name":"Debit","fields":[{"name":"n","type":"long"}]}"#, &[10]),
];

fn with_field(ty: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{{"name":"w","type":{ty}}}]}}"#)
}

/// A payload with the id of the schema that was registered last.
fn encoded(cluster: &Cluster, payload: &[u8]) -> Vec<u8> {
    [&wire::prefix(cluster.schemas.last().unwrap().1.id)[..], payload].concat()
}

fn plan(cluster: &Cluster, query: &str) -> Result<Plan, SqlError> {
    let text = format!("CREATE PIPELINE p AS INSERT INTO b {query}");
    cluster.plan(&parse(&text).unwrap()[0]).map(Option::unwrap)
}

/// The records that a pipeline writes from the topic `a`, and the number of its dead letters.
fn run(cluster: &Cluster, plan: &Plan) -> (Vec<TestRecord>, usize) {
    let partitions = plan.reads.iter().map(|read| (read.topic.clone(), 1)).collect();
    let program = plan.topology("p", None).build().unwrap();
    let mut stepper = Stepper::new(program, &partitions, 1).unwrap();
    let records: Vec<_> = cluster.records.iter().map(|(_, record)| record.clone()).collect();
    stepper.feed(&TopicName::new("a"), PartitionIndex(0), batch(0, Codec::None, &records));
    let mut written = Vec::new();
    let mut failed = 0;
    let mut note = |topic: &str, _: bool, record: TestRecord| {
        if topic == "b" {
            written.push(record);
        } else if record.headers.iter().any(|it| it.0 == REASON_HEADER) {
            failed += 1;
        }
    };
    loop {
        let has_more = stepper.step(&mut note).unwrap();
        match stepper.wanted_schema() {
            Some(key) => stepper.provide_schema(key, &cluster.named(key)),
            None if has_more => {}
            None => break,
        }
    }
    (written, failed)
}

/// Checks that a key is copied, or else rejected where only its text is left.
fn check_key(format: SchemaType, schema: &str, payload: &[u8]) {
    let mut cluster = Cluster::default();
    cluster.register("a-key", format, schema);
    cluster.register("b-key", format, schema);
    let key = encoded(&cluster, payload);
    cluster.send("a", TestRecord::new(key.clone(), "{}"));
    let keys = |query: &str| {
        let (written, failed) = run(&cluster, &plan(&cluster, query).unwrap());
        (written.into_iter().map(|it| it.key).collect::<Vec<_>>(), failed)
    };
    let copied = (vec![Some(key)], 0);
    for query in [
        "SELECT * FROM a",
        "SELECT DISTINCT ON (_offset) * FROM a",
        "SELECT * FROM a UNION ALL SELECT * FROM a WHERE _offset < 0",
    ] {
        assert_eq!(keys(query), copied, "{query}: {schema}, {payload:?}");
    }
    for query in [
        "SELECT * FROM TABLE(a)",
        "SELECT count(*) AS n FROM a GROUP BY _key",
        "SELECT count(*) AS n FROM TABLE(a) GROUP BY _key",
    ] {
        let result = keys(query);
        assert!(result == copied || result == (Vec::new(), 1), "{query}: {schema}, {result:?}");
    }
}

#[test]
fn random_keys_keep_their_types_or_are_rejected() {
    for seed in 0..12 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut types = TYPES.to_vec();
        types.shuffle(random);
        types.truncate(random.random_range(3..6));
        let union = format!("[{}]", types.iter().map(|it| it.0).collect::<Vec<_>>().join(","));
        let schema = if seed % 2 == 0 { with_field(&union) } else { union };
        for (at, (_, value)) in types.iter().enumerate() {
            check_key(SchemaType::Avro, &schema, &[&[2 * at as u8][..], *value].concat());
        }
    }
    let twins = "syntax = 'proto3'; message U { int64 id = 1; } message O { int64 id = 1; }";
    check_key(SchemaType::Protobuf, twins, &[0, 8, 5]);
    check_key(SchemaType::Protobuf, twins, &[2, 2, 8, 5]);
}

#[test]
fn key_whose_only_field_is_a_record_is_copied() {
    check_key(SchemaType::Avro, &with_field(TYPES[5].0), &[10]);
}

#[test]
fn key_of_an_older_version_keeps_its_type_or_is_rejected() {
    for (target, expected) in [(r#"["int","long"]"#, Some([2, 10])), (r#"["int","string"]"#, None)]
    {
        let mut cluster = Cluster::default();
        cluster.register("a-key", SchemaType::Avro, r#""long""#);
        let key = encoded(&cluster, &[10]);
        cluster.send("a", TestRecord::new(key, "{}"));
        cluster.register("b-key", SchemaType::Avro, target);
        let (written, failed) = run(&cluster, &plan(&cluster, "SELECT * FROM a").unwrap());
        assert_eq!(failed, usize::from(expected.is_none()), "{target}");
        let key = written.into_iter().find_map(|it| it.key);
        assert_eq!(key, expected.map(|payload| encoded(&cluster, &payload)), "{target}");
    }
}

#[test]
fn group_of_plain_json_has_no_branch_to_lose() {
    let mut cluster = Cluster::default();
    cluster.register("b-value", SchemaType::Avro, &with_field(r#"["int","long"]"#));
    cluster.send("a", TestRecord::keyless(r#"{"w":5}"#));
    let (written, _) = run(&cluster, &plan(&cluster, "SELECT w FROM a GROUP BY w").unwrap());
    assert_eq!(written[0].value, Some(encoded(&cluster, &[0, 10])));
}

#[test]
fn union_that_the_statement_does_not_know_is_kept_or_rejected() {
    for has_subject in [true, false] {
        let mut cluster = Cluster::default();
        cluster.create("a");
        cluster.register("b-value", SchemaType::Avro, &with_field(r#"["string","bytes"]"#));
        let expected = Some(encoded(&cluster, &[2, 2, 0xff]));
        if has_subject {
            cluster.register("a-value", SchemaType::Avro, &with_field(r#""string""#));
        }
        let [copy, computed, grouped] =
            ["SELECT w FROM a", "SELECT coalesce(w, w) AS w FROM a", "SELECT w FROM a GROUP BY w"]
                .map(|query| plan(&cluster, query).unwrap());
        cluster.register("later", SchemaType::Avro, &with_field(r#"["bytes","string"]"#));
        let value = encoded(&cluster, &[0, 2, 0xff]);
        cluster.send("a", TestRecord::keyless(value));
        assert_eq!(run(&cluster, &copy).0[0].value, expected);
        for plan in [computed, grouped] {
            let (written, failed) = run(&cluster, &plan);
            assert_eq!((written.len(), failed), (0, 1));
        }
    }
}

#[test]
fn type_of_another_version_is_not_taken_for_that_of_the_statement() {
    let credit = TYPES[5].0;
    let debit = TYPES[6].0;
    let string = r#""string""#;
    let both = format!("[{credit},{debit}]");
    let nested = |ty: &str| with_field(ty).replace(r#""R""#, r#""Inner""#);
    let (floats, doubles) = (nested(r#""float""#), nested(r#""double""#));
    let text = r#"["null","string"]"#;
    let bytes = r#"["null","bytes"]"#;
    let tenth = 0.1_f64.to_le_bytes();
    // The types of the statement, the record and the target; the record; whether it is written.
    let cases: [([&str; 3], &[u8], bool); 8] = [
        ([credit, both.as_str(), credit], &[2, 10], false),
        ([both.as_str(), debit, credit], &[10], false),
        ([credit, debit, credit], &[10], false),
        ([r#""bytes""#, string, r#""bytes""#], b"\x08abcd", false),
        ([text, bytes, text], &[2, 2, 0xff], false),
        ([text, bytes, text], &[0], true),
        ([floats.as_str(), doubles.as_str(), floats.as_str()], &tenth, false),
        ([floats.as_str(), doubles.as_str(), doubles.as_str()], &tenth, true),
    ];
    for (types @ [own, theirs, target], payload, is_written) in cases {
        let mut cluster = Cluster::default();
        cluster.create("a");
        cluster.register("a-value", SchemaType::Avro, &with_field(own));
        cluster.register("b-value", SchemaType::Avro, &with_field(target));
        let expected = is_written.then(|| encoded(&cluster, payload));
        cluster.register("other", SchemaType::Avro, &with_field(theirs));
        let value = encoded(&cluster, payload);
        cluster.send("a", TestRecord::keyless(value));
        for query in ["SELECT * FROM a", "SELECT w FROM a"] {
            let (written, failed) = run(&cluster, &plan(&cluster, query).unwrap());
            let value = written.into_iter().find_map(|it| it.value);
            assert_eq!(value, expected, "{query}: {types:?}");
            assert_eq!(failed, usize::from(!is_written), "{query}: {types:?}");
        }
    }
}

#[test]
fn renamed_nested_field_and_new_member_of_a_oneof_are_not_left_out() {
    let proto = |members: &str, money: &str| {
        format!(
            "syntax = 'proto3'; message R {{ int64 id = 1; Money w = 2; \
             oneof k {{ int64 credit = 3; {members} }} }} message Money {{ {money} }}"
        )
    };
    let avro = |fields: &str| {
        let money = format!(r#"["null",{{"type":"record","name":"Money","fields":[{fields}]}}]"#);
        with_field(&money).replacen('[', r#"[{"name":"id","type":"long"},"#, 1)
    };
    let cents = "int64 cents = 1;";
    let field = r#"{"name":"cents","type":"long","default":0}"#;
    let alias = r#"{"name":"amount","type":"long","aliases":["cents"]}"#;
    let added = format!(r#"{field},{{"name":"fee","type":"long"}}"#);
    // The record's version; the record; how many rows fail for `*` and for `w`.
    let cases: [(String, &[u8], [usize; 2]); 6] = [
        (proto("", "int64 amount = 1;"), &[0, 18, 2, 8, 5], [1, 1]),
        (proto("", "int64 cents = 1; int64 fee = 2;"), &[0, 18, 2, 16, 5], [0, 0]),
        (proto("int64 debit = 4;", cents), &[0, 32, 5], [1, 0]),
        (proto("int64 debit = 4;", cents), &[0, 24, 5], [0, 0]),
        (avro(alias), &[2, 2, 10], [1, 1]),
        (avro(&added), &[2, 2, 10, 10], [0, 0]),
    ];
    for (theirs, payload, [whole, named]) in cases {
        let (format, own) = if theirs.starts_with('{') {
            (SchemaType::Avro, avro(field))
        } else {
            (SchemaType::Protobuf, proto("", cents))
        };
        let mut cluster = Cluster::default();
        cluster.create("a");
        cluster.register("a-value", format, &own);
        cluster.register("b-value", format, &own);
        cluster.register("other", format, &theirs);
        let value = encoded(&cluster, payload);
        cluster.send("a", TestRecord::keyless(value));
        for (columns, expected) in [("*", whole), ("id, w", named), ("id", 0)] {
            let plan = plan(&cluster, &format!("SELECT {columns} FROM a")).unwrap();
            let (written, failed) = run(&cluster, &plan);
            assert_eq!((written.len(), failed), (1 - expected, expected), "{columns}: {theirs}");
        }
    }
}

/// A cluster whose topic `a` has one record of the schema `theirs`.
fn with_version(format: SchemaType, [own, theirs, target]: [&str; 3], payload: &[u8]) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.create("a");
    cluster.register("a-value", format, own);
    cluster.register("b-value", format, target);
    cluster.register("other", format, theirs);
    let value = encoded(&cluster, payload);
    cluster.send("a", TestRecord::new("k", value));
    cluster
}

/// The numbers of records that a query writes and rejects.
fn counts(cluster: &Cluster, query: &str) -> (usize, usize) {
    let (written, failed) = run(cluster, &plan(cluster, query).unwrap());
    (written.len(), failed)
}

#[test]
fn version_that_would_change_a_value_is_rejected() {
    let proto = |ty: &str| format!("syntax = 'proto3'; message R {{ {ty} w = 1; }}");
    let array = |ty: &str| with_field(&format!(r#"{{"type":"array","items":{ty}}}"#));
    let time =
        |unit: &str| with_field(&format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#));
    let doubles = [&[2][..], &0.1_f64.to_le_bytes()[..], &[0][..]].concat();
    // The versions of the statement and the record; the record; whether it fails.
    let cases: [(String, String, &[u8], bool); 7] = [
        (proto("string"), proto("bytes"), b"\0\n\x03abc", true),
        (proto("map<int32, string>"), proto("map<int32, bytes>"), b"\0\n\x03\x12\x01a", true),
        (proto("int64"), proto("int32"), &[0, 8, 5], false),
        (array(r#""string""#), array(r#""bytes""#), &[2, 2, 0xff, 0], true),
        (array(r#""float""#), array(r#""double""#), doubles.as_slice(), true),
        (array(r#""long""#), array(r#""int""#), &[2, 10, 0], false),
        (time("micros"), time("nanos"), &[2], true),
    ];
    for (own, theirs, payload, fails) in cases {
        let format = if own.starts_with('{') { SchemaType::Avro } else { SchemaType::Protobuf };
        let cluster = with_version(format, [own.as_str(), theirs.as_str(), own.as_str()], payload);
        for query in ["SELECT * FROM a", "SELECT w FROM a", "SELECT coalesce(w, w) AS w FROM a"] {
            let expected = (usize::from(!fails), usize::from(fails));
            assert_eq!(counts(&cluster, query), expected, "{query}: {theirs}");
        }
    }
}

#[test]
fn field_with_the_name_of_a_changed_one_is_not_rejected() {
    let avro = |ty: &str| with_field(&with_field(&format!(r#"["null","{ty}"]"#)).replace('R', "I"));
    let proto = |ty: &str| {
        format!("syntax = 'proto3'; message R {{ I w = 1; message I {{ optional {ty} w = 1; }} }}")
    };
    let (avro, proto) = (["string", "bytes"].map(avro), ["string", "bytes"].map(proto));
    for (format, [own, theirs], payload, expected) in [
        (SchemaType::Avro, &avro, &b"\0"[..], (1, 0)),
        (SchemaType::Avro, &avro, b"\x02\x02a", (0, 1)),
        (SchemaType::Protobuf, &proto, b"\0\n\0", (1, 0)),
        (SchemaType::Protobuf, &proto, b"\0\n\x03\n\x01a", (0, 1)),
    ] {
        let cluster = with_version(format, [own, theirs, own], payload);
        assert_eq!(counts(&cluster, "SELECT w FROM a"), expected, "{format}: {payload:?}");
    }
}

#[test]
fn branch_that_only_one_version_has_does_not_become_another_one() {
    let (credit, debit) = (TYPES[5].0, TYPES[6].0);
    let (one, both) = (with_field(credit), with_field(&format!("[{credit},{debit}]")));
    for (branch, expected) in [(0, (1, 0)), (2, (0, 1))] {
        let versions = [one.as_str(), both.as_str(), one.as_str()];
        let cluster = with_version(SchemaType::Avro, versions, &[branch, 10]);
        assert_eq!(counts(&cluster, "SELECT coalesce(w, w) AS w FROM a"), expected);
    }
    let array = |ty: &str| with_field(&format!(r#"{{"type":"array","items":{ty}}}"#));
    let (own, target) = (array(&format!("[{credit},{debit}]")), array(credit));
    for (theirs, expected) in [(array(credit), (1, 0)), (array(debit), (0, 1))] {
        let versions = [own.as_str(), theirs.as_str(), target.as_str()];
        let cluster = with_version(SchemaType::Avro, versions, &[2, 10, 0]);
        assert_eq!(counts(&cluster, "SELECT w FROM a"), expected, "{theirs}");
    }
}

#[test]
fn key_of_a_version_that_would_change_it_is_rejected() {
    for (theirs, expected) in [(r#""bytes""#, (0, 1)), (r#""string""#, (1, 0))] {
        let mut cluster = Cluster::default();
        cluster.register("a-key", SchemaType::Avro, r#""string""#);
        cluster.register("b-key", SchemaType::Avro, r#""string""#);
        cluster.register("other", SchemaType::Avro, theirs);
        let key = encoded(&cluster, b"\x06abc");
        cluster.send("a", TestRecord::new(key, "{}"));
        for query in ["SELECT * FROM a", "SELECT * FROM TABLE(a)"] {
            assert_eq!(counts(&cluster, query), expected, "{query}: {theirs}");
        }
    }
}

#[test]
fn looked_up_row_of_a_version_that_would_change_it_is_rejected() {
    let own = with_field(r#""string""#);
    let cases: [(String, &[u8], usize); 4] = [
        (with_field(r#""bytes""#), b"\x02a", 1),
        (own.replace(r#""w""#, r#""v","aliases":["w"]"#), b"\x02a", 1),
        (with_field(r#"["string","bytes"]"#), b"\x02\x02a", 1),
        (with_field(r#"["string","bytes"]"#), b"\0\x02a", 0),
    ];
    for (theirs, payload, failed) in cases {
        let versions = [own.as_str(), theirs.as_str(), own.as_str()];
        let mut cluster = with_version(SchemaType::Avro, versions, payload);
        cluster.create("s");
        let query = "SELECT t.w FROM s JOIN TABLE(a) AS t ON t._key = s._key";
        assert_eq!(counts(&cluster, query), (0, failed), "{theirs}");
    }
}

#[test]
fn number_in_a_key_of_json_schema_does_not_become_a_string() {
    check_key(SchemaType::Json, r#"{"type":["string","integer"]}"#, b"5");
}

#[test]
fn key_of_json_schema_keeps_its_undeclared_fields() {
    for (ty, id) in [("integer", "5"), ("string", r#""a""#)] {
        let schema = format!(r#"{{"type":"object","properties":{{"id":{{"type":"{ty}"}}}}}}"#);
        check_key(SchemaType::Json, &schema, format!(r#"{{"id":{id},"more":1}}"#).as_bytes());
    }
}

#[test]
fn record_whose_branch_is_lost_does_not_become_the_only_one_of_the_target() {
    let (credit, debit) = (TYPES[5].0, TYPES[6].0);
    let optional = format!(r#"["null",{credit}]"#);
    let fee = debit.replace(r#""n""#, r#""fee""#);
    // The other branch of the input; the target; the column; the branch of the record; whether it fails.
    for (other, target, column, branch, fails) in [
        (debit, optional.as_str(), "coalesce(w, w)", 2_u8, true),
        (debit, credit, "coalesce(w, w)", 2, true),
        (debit, optional.as_str(), "w", 0, false),
        (debit, optional.as_str(), "jsonb_build_object(type_of(w), w)", 0, false),
        (fee.as_str(), optional.as_str(), "coalesce(w, w)", 0, false),
    ] {
        let mut cluster = Cluster { is_stored: true, ..Cluster::default() };
        cluster.register("b-value", SchemaType::Avro, &with_field(target));
        cluster.register("a-value", SchemaType::Avro, &with_field(&format!("[{credit},{other}]")));
        let value = encoded(&cluster, &[branch, 10]);
        cluster.send("a", TestRecord::keyless(value));
        let plan = plan(&cluster, &format!("SELECT {column} AS w FROM a")).unwrap();
        let (written, failed) = run(&cluster, &plan);
        assert_eq!((written.is_empty(), failed), (fails, usize::from(fails)), "{column}: {target}");
    }
}

#[test]
fn new_statement_does_not_merge_branches() {
    let mut cluster = Cluster::default();
    let union = format!("[{},{}]", TYPES[5].0, TYPES[6].0);
    cluster.register("a-value", SchemaType::Avro, &with_field(&union));
    for payload in [[0, 10], [2, 10]] {
        let value = encoded(&cluster, &payload);
        cluster.send("a", TestRecord::keyless(value));
    }
    let mut stored = cluster.clone();
    stored.is_stored = true;
    for query in ["SELECT DISTINCT * FROM a", "SELECT count(*) AS n FROM a GROUP BY w"] {
        let help = plan(&cluster, query).err().unwrap().help;
        assert!(help.contains("add type_of(w)"), "{help}");
        assert!(plan(&stored, query).is_ok(), "{query}");
    }
    for (query, count) in [
        ("SELECT DISTINCT ON (w, type_of(w)) * FROM a", 2),
        ("SELECT DISTINCT ON (w::text) * FROM a", 1),
    ] {
        assert_eq!(run(&cluster, &plan(&cluster, query).unwrap()).0.len(), count, "{query}");
    }
    assert!(plan(&cluster, "SELECT count(*) AS n FROM a GROUP BY w, type_of(w)").is_ok());
}
