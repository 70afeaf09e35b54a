//! Values keep their branches, their messages and their digits. A system test copies random Avro records.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_schemas::SchemaType;
use vltava_schemas::wire;
use vltava_sql::{Catalog, Plan, parse};
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{Stepper, TestRecord};

use crate::support::{Cluster, batch};

const ENTRY: &str = r#"{"type":"record","name":"Entry","fields":[{"name":"id","type":"long"},
    {"name":"at","type":{"type":"long","logicalType":"timestamp-nanos"}},{"name":"w","type":["int","long",
    {"type":"record","name":"Credit","fields":[{"name":"cents","type":"long"}]},
    {"type":"record","name":"Debit","fields":[{"name":"cents","type":"long"}]}]}]}"#;
const SHOP: &str = r#"syntax = "proto3"; message Money { int64 cents = 1; }
    message Order { int64 id = 1; Money total = 2; }"#;
/// The second message, with the id 7.
const ORDER: &[u8] = &[2, 2, 8, 7];
/// The second one passes its rows through a repartition topic.
const COPIES: [&str; 2] = ["SELECT * FROM a", "SELECT DISTINCT ON (_offset) * FROM a"];

fn plan(cluster: &Cluster, options: &str, query: &str) -> Plan {
    let text = format!("CREATE PIPELINE p {options} AS INSERT INTO b {query}");
    let plan = cluster.plan(&parse(&text).unwrap()[0]);
    plan.unwrap_or_else(|error| panic!("{}", error.render(&text))).unwrap()
}

/// The values that a pipeline writes, without their ids, and the reasons of its dead letters. As in a
/// registry with a context for each topic, any id stands for the schema of the subject that is asked.
fn run(cluster: &Cluster, options: &str, query: &str) -> (Vec<Vec<u8>>, Vec<String>) {
    let plan = plan(cluster, options, query);
    let partitions = plan.reads.iter().map(|read| (read.topic.clone(), 1)).collect();
    let program = plan.topology("p", None).build().unwrap();
    let mut stepper = Stepper::new(program, &partitions, 1).unwrap();
    let mut values = Vec::new();
    let mut reasons = Vec::new();
    let mut note = |topic: &str, _: bool, record: TestRecord| {
        if topic == "b" {
            let value = record.value.unwrap();
            values.push(wire::split_prefix(&value).map_or(&value[..], |it| it.1).to_vec());
        } else if let Some((_, reason)) = record.headers.iter().find(|it| it.0 == REASON_HEADER) {
            reasons.push(String::from_utf8(reason.clone().unwrap()).unwrap());
        }
    };
    // The tables are complete before a stream looks them up.
    let (tables, streams): (Vec<_>, Vec<_>) = plan.reads.iter().partition(|read| read.is_table);
    for read in tables.into_iter().chain(streams) {
        let records = cluster.records.iter().filter(|(topic, _)| *topic == read.topic);
        let records: Vec<_> = records.map(|(_, record)| record.clone()).collect();
        stepper.feed(
            &TopicName::new(&read.topic),
            PartitionIndex(0),
            batch(0, Codec::None, &records),
        );
        loop {
            let has_more = stepper.step(&mut note).unwrap();
            match stepper.wanted_schema().zip(stepper.wanted_subject()) {
                Some((key, subject)) => {
                    stepper.provide_schema(key, &Ok(cluster.schema(&subject).unwrap().unwrap()));
                }
                None if has_more => {}
                None => break,
            }
        }
    }
    (values, reasons)
}

/// The topics `a`, with these payloads, and `b`.
fn cluster(format: SchemaType, [source, target]: [&str; 2], payloads: &[Vec<u8>]) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.register("a-value", format, source);
    cluster.register("b-value", format, target);
    for payload in payloads {
        cluster.send("a", TestRecord::keyless([&wire::prefix(1)[..], payload].concat()));
    }
    cluster
}

/// A record in each branch, and a target whose schema has another id.
fn entries() -> (Cluster, Vec<Vec<u8>>) {
    let payloads: Vec<_> = (0..4).map(|branch| vec![2 * branch, 2, 2 * branch, 10]).collect();
    let target = ENTRY.replacen('{', r#"{"doc":"A copy.","#, 1);
    (cluster(SchemaType::Avro, [ENTRY, &target], &payloads), payloads)
}

#[test]
fn branches_and_nanoseconds_reach_the_target() {
    let (cluster, payloads) = entries();
    for query in COPIES.into_iter().chain([
        "SELECT w, id, at FROM a",
        "SELECT id, at, v AS w FROM (SELECT id, at, _value.w AS v FROM a)",
        "SELECT *, jsonb_build_object(type_of(w), w) AS w FROM a",
        "SELECT id, at, w FROM a UNION ALL SELECT id, at, w FROM a WHERE id < 0",
        "SELECT id, at, w FROM (SELECT * FROM a UNION ALL SELECT * FROM a WHERE id < 0)",
        "SELECT id, at, w FROM (SELECT *, row_number() OVER (PARTITION BY id ORDER BY at) AS n FROM a) \
         WHERE n <= 1",
    ]) {
        assert_eq!(run(&cluster, "", query), (payloads.clone(), Vec::new()), "{query}");
        // Without a schema for the target, the plan has the columns of release 1.0.
        let stores = |options| plan(&cluster, options, query).stores;
        assert_eq!(stores(""), stores("WITH (format = 'json')"), "{query}");
    }
}

#[test]
fn value_whose_branch_is_lost_or_has_no_place_is_rejected() {
    let (mut cluster, payloads) = entries();
    let old = Cluster { has_first_dialect: true, ..cluster.clone() };
    let (values, reasons) = run(&old, "", "SELECT id, at, coalesce(w, w) AS w FROM a");
    assert!(values.is_empty() && reasons.len() == 4, "{reasons:?}");
    assert!(reasons.iter().all(|it| it.contains("field w: fits both")), "{reasons:?}");

    cluster.register("b-value", SchemaType::Avro, &ENTRY.replace("Debit", "Refund"));
    let (values, reasons) = run(&cluster, "", COPIES[0]);
    assert_eq!(values, payloads[..3]);
    assert!(reasons[0].contains("has the type Debit, which the union lacks"), "{reasons:?}");
}

/// The types of a union, and a value of each. Many of them have the same JSON.
const TYPES: [(&str, &[u8]); 10] = [
    (r#""int""#, &[10]),
    // 2^53 + 1, which no double holds.
    (r#""long""#, &[0x82, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x20]),
    (r#""float""#, &0.1_f32.to_le_bytes()),
    (r#""double""#, &0.1_f64.to_le_bytes()),
    (r#""string""#, b"\x08YWJj"),
    (r#""bytes""#, b"\x06abc"),
    (r#"{"type":"enum","name":"E","symbols":["YWJj"]}"#, &[0]),
    (r#"{"type":"map","values":"long"}"#, b"\x02\x02n\x0a\x00"),
    (r#"{"type":"record","name":"Credit","fields":[{"name":"n","type":"long"}]}"#, &[10]),
    (r#"{"type":"record","name":"Debit","fields":[{"name":"n","type":"long"}]}"#, &[10]),
];

pub(crate) fn with_field(ty: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{{"name":"w","type":{ty}}}]}}"#)
}

#[test]
fn value_keeps_its_type_in_any_other_union_or_is_promoted_exactly() {
    let union = |types: &[usize]| {
        let texts: Vec<_> = types.iter().map(|it| TYPES[*it].0).collect();
        format!(r#"["null",{}]"#, texts.join(","))
    };
    for seed in 0..120 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut types: Vec<_> = (0..TYPES.len()).collect();
        types.shuffle(random);
        let (own, other) = (types[0], types[1]);
        let (source, index) = match seed % 3 {
            0 => (TYPES[own].0.to_owned(), &[][..]),
            1 => (union(&[own]), &[2_u8][..]),
            _ => (union(&[other, own]), &[4_u8][..]),
        };
        types.shuffle(random);
        types.truncate(random.random_range(2..8));
        let mut results = vec![(own, TYPES[own].1.to_vec())];
        match own {
            0 => results.extend([
                (1, vec![10]),
                (3, 5_f64.to_le_bytes().to_vec()),
                (2, 5_f32.to_le_bytes().to_vec()),
            ]),
            2 => results.push((3, f64::from(0.1_f32).to_le_bytes().to_vec())),
            _ => {}
        }
        let expected = results.iter().find_map(|(ty, bytes)| {
            let position = types.iter().position(|it| it == ty)?;
            Some([&[2 * position as u8 + 2][..], &bytes[..]].concat())
        });
        let (source, target) = (with_field(&source), with_field(&union(&types)));
        let payloads = [[index, TYPES[own].1].concat()];
        let cluster = cluster(SchemaType::Avro, [source.as_str(), target.as_str()], &payloads);
        let query = [COPIES[0], COPIES[1], "SELECT w FROM a"].choose(random).copied().unwrap();
        let (values, reasons) = run(&cluster, "", query);
        assert_eq!(values.first(), expected.as_ref(), "seed {seed}: {reasons:?}");
        assert_eq!(values.len() + reasons.len(), 1, "seed {seed}");
    }
}

#[test]
fn record_keeps_its_name_in_a_union() {
    let (credit, debit) = (TYPES[8].0, TYPES[9].0);
    let optional = |ty: &str| with_field(&format!(r#"["null",{ty}]"#));
    let moved = debit.replace("Debit", "old.Debit");
    // The last value says whether a statement of release 1.0 still writes the record.
    for (source, target, payload, is_written) in [
        (debit.to_owned(), format!(r#"[{credit},"int"]"#), vec![10], true),
        (optional(&format!("{moved},{debit}")), optional(debit), vec![2, 10], true),
        (optional(&format!("{debit},{credit}")), optional(credit), vec![2, 10], false),
    ] {
        let mut cluster = cluster(SchemaType::Avro, [source.as_str(), target.as_str()], &[payload]);
        let (values, reasons) = run(&cluster, "", COPIES[0]);
        assert!(values.is_empty() && reasons[0].contains("the union lacks"), "{reasons:?}");
        cluster.has_first_dialect = true;
        assert_eq!(run(&cluster, "", COPIES[0]).0.len(), usize::from(is_written), "{source}");
    }
    let (source, target) = (optional(debit), optional(&format!("{credit},{debit}")));
    let mut cluster = cluster(SchemaType::Avro, [source.as_str(), target.as_str()], &[vec![2, 10]]);
    // A schema that the pipeline defines has its own names for records.
    assert_eq!(run(&cluster, "WITH (format = 'avro')", COPIES[0]).0, [[2, 10]]);
    cluster.has_first_dialect = true;
    assert_eq!(run(&cluster, "", COPIES[0]).0, [[4, 10]]);
}

#[test]
fn optional_record_only_has_to_fit_as_a_required_one_does() {
    let optional = |at: usize| with_field(&format!(r#"["null",{}]"#, TYPES[at].0));
    let (source, target) = (optional(8), optional(9));
    let cluster = cluster(SchemaType::Avro, [source.as_str(), target.as_str()], &[vec![2, 10]]);
    for query in [COPIES[0], "SELECT w FROM a"] {
        assert_eq!(run(&cluster, "", query).0, [[2, 10]], "{query}");
    }
}

#[test]
fn whole_double_never_becomes_a_long() {
    let source = r#"{"type":"record","name":"R","fields":[{"name":"w","type":["long","double"]}]}"#;
    let payloads = [5.0, 5.5_f64].map(|number| [&[2][..], &number.to_le_bytes()[..]].concat());
    let cluster = cluster(SchemaType::Avro, [source; 2], &payloads);
    assert_eq!(run(&cluster, "", "SELECT w FROM a").0, payloads);
    let old = Cluster { has_first_dialect: true, ..cluster };
    let (values, reasons) = run(&old, "", "SELECT coalesce(w, w) AS w FROM a");
    assert_eq!(values, payloads[1..]);
    assert!(reasons[0].contains("fits both long and double"), "{reasons:?}");
}

#[test]
fn statement_of_release_1_0_gives_plain_json_the_first_branch() {
    let mut cluster = Cluster::default();
    cluster.register("b-value", SchemaType::Avro, ENTRY);
    cluster.send("a", TestRecord::keyless(r#"{"id":0,"at":0,"w":{"cents":5}}"#));
    assert!(run(&cluster, "", COPIES[0]).1[0].contains("fits both Credit and Debit"));
    cluster.has_first_dialect = true;
    assert_eq!(run(&cluster, "", COPIES[0]).0, [[0, 0, 4, 10]]);
}

#[test]
fn named_column_keeps_the_sign_of_zero() {
    let source = r#"{"type":"record","name":"R","fields":[{"name":"x","type":"double"}]}"#;
    let payloads = [-0.0, 0.0_f64].map(|zero| zero.to_le_bytes().to_vec());
    let cluster = cluster(SchemaType::Avro, [source; 2], &payloads);
    for query in [
        "SELECT x FROM a",
        "SELECT x FROM a WHERE _value IS NOT NULL",
        "SELECT DISTINCT ON (_offset) x FROM a",
    ] {
        assert_eq!(run(&cluster, "", query).0, payloads, "{query}");
    }
}

#[test]
fn nested_field_keeps_the_sign_of_zero() {
    let target = r#"{"type":"record","name":"R","fields":[{"name":"x","type":"double"}]}"#;
    let source =
        format!(r#"{{"type":"record","name":"O","fields":[{{"name":"r","type":{target}}}]}}"#);
    let payloads = [-0.0, 0.0, -1.5_f64].map(|number| number.to_le_bytes().to_vec());
    let cluster = cluster(SchemaType::Avro, [source.as_str(), target], &payloads);
    for query in [
        "SELECT r.x AS x FROM a",
        "SELECT _value.r.x AS x FROM a",
        "SELECT s.x AS x FROM (SELECT r AS s FROM a)",
        "SELECT DISTINCT ON (_offset) r.x AS x FROM a",
    ] {
        assert_eq!(run(&cluster, "", query).0, payloads, "{query}");
    }
}

#[test]
fn named_columns_keep_well_known_messages_and_their_absence() {
    let schema = r#"syntax = "proto3"; import "google/protobuf/struct.proto";
        import "google/protobuf/timestamp.proto";
        message M { google.protobuf.Value v = 1; google.protobuf.Timestamp at = 2; }"#;
    let negative_zero = [&[10, 9, 17][..], &(-0.0_f64).to_le_bytes()[..]].concat();
    let values: [&[u8]; 4] = [&[], &[10, 2, 8, 0], &[10, 2, 32, 1], &negative_zero];
    // The last nanosecond of the year 9999.
    let last = [18, 13, 8, 255, 130, 209, 255, 175, 7, 16, 255, 147, 235, 220, 3];
    let times: [&[u8]; 2] = [&[], &last];
    let both = values.into_iter().flat_map(|value| times.map(|at| [&[0][..], value, at].concat()));
    let payloads: Vec<_> = both.collect();
    let cluster = cluster(SchemaType::Protobuf, [schema; 2], &payloads);
    for query in [
        "SELECT v, at FROM a",
        "SELECT v, at FROM a WHERE _value IS NOT NULL",
        "SELECT DISTINCT ON (_offset) v, at FROM a",
    ] {
        assert_eq!(run(&cluster, "", query), (payloads.clone(), Vec::new()), "{query}");
    }
}

#[test]
fn row_of_a_looked_up_table_never_becomes_a_message_with_the_same_fields() {
    let twins =
        "syntax = 'proto3'; message Credit { int64 id = 1; } message Debit { int64 id = 1; }";
    let mut cluster = cluster(SchemaType::Protobuf, [twins; 2], &[]);
    cluster.send("a", TestRecord::new("k", [&wire::prefix(1)[..], ORDER].concat()));
    cluster.send("s", TestRecord::new("k", "{}"));
    let query =
        |table: &str| format!("SELECT t.* FROM s JOIN TABLE({table}) AS t ON t._key = s._key");
    let (values, reasons) = run(&cluster, "", &query("a"));
    assert!(values.is_empty() && reasons[0].contains("may be Debit"), "{values:?}, {reasons:?}");
    assert_eq!(run(&cluster, "", &query("a, message => 'Debit'")).0, [ORDER]);
    cluster.has_first_dialect = true;
    assert_eq!(run(&cluster, "", &query("a")).0, [[0, 8, 7]]);
}

#[test]
fn row_of_a_looked_up_table_keeps_its_branch() {
    let (source, target) = (with_field(r#"["string","bytes"]"#), with_field(r#""string""#));
    for (branch, expected) in [(0, (1, 0)), (2, (0, 1))] {
        let mut cluster = cluster(SchemaType::Avro, [source.as_str(), target.as_str()], &[]);
        cluster.send(
            "a",
            TestRecord::new("k", [&wire::prefix(1)[..], &[branch, 2, b'a'][..]].concat()),
        );
        cluster.send("s", TestRecord::new("k", "{}"));
        let query = "SELECT t.w FROM s JOIN TABLE(a) AS t ON t._key = s._key";
        let (values, reasons) = run(&cluster, "", query);
        assert_eq!((values.len(), reasons.len()), expected, "{reasons:?}");
        // That needs another store, so a statement of dialect 1 keeps its dialect when it is replaced.
        let old = Cluster { has_first_dialect: true, ..cluster.clone() };
        assert!(!plan(&old, "", query).has_stores_of(&plan(&cluster, "", query)));
    }
}

#[test]
fn other_message_in_a_table_that_is_looked_up_is_rejected() {
    let mut cluster = cluster(SchemaType::Protobuf, [SHOP; 2], &[]);
    cluster.send("a", TestRecord::new("k", [&wire::prefix(1)[..], ORDER].concat()));
    cluster.send("s", TestRecord::new("k", "{}"));
    let (values, reasons) =
        run(&cluster, "", "SELECT t.* FROM s JOIN TABLE(a) AS t ON t._key = s._key");
    assert!(values.is_empty() && reasons.len() == 1, "{values:?}, {reasons:?}");
    assert!(reasons[0].contains("does not match the schema of its topic"), "{reasons:?}");
}

#[test]
fn message_is_selected_and_never_becomes_another_one() {
    let payloads = [ORDER.to_vec(), vec![0, 8, 99]];
    let money = r#"syntax = "proto3"; message Money { int64 cents = 1; }"#;
    let (values, reasons) =
        run(&cluster(SchemaType::Protobuf, [SHOP, money], &payloads), "", COPIES[0]);
    assert_eq!(values, payloads[1..]);
    assert!(reasons[0].contains("has the type Order, which the schema lacks"), "{reasons:?}");

    let cluster = cluster(SchemaType::Protobuf, [SHOP; 2], &payloads);
    for (options, query) in [
        ("", "SELECT * FROM MESSAGE(a, 'Order')"),
        ("", "SELECT * FROM a WHERE type_of(_value) = 'Order'"),
        ("WITH (message = 'Order')", "SELECT id FROM MESSAGE(a, 'Order')"),
    ] {
        assert_eq!(run(&cluster, options, query), (vec![ORDER.to_vec()], Vec::new()), "{query}");
        assert!(plan(&cluster, options, query).names_types().is_some(), "{query}");
    }
}

#[test]
fn statement_that_would_guess_its_message_is_rejected() {
    let credit = "syntax = 'proto3'; message Credit { int64 id = 1; }";
    let twins = format!("{credit} message Debit {{ int64 id = 1; }}");
    let twins = twins.as_str();
    let payloads = [ORDER.to_vec()];
    for (target, query, expected) in [
        (twins, "SELECT id FROM a", "the rows fit both Credit and Debit"),
        (twins, "SELECT id FROM MESSAGE(a, 'Debit')", "the rows fit both Credit and Debit"),
        (credit, "SELECT * FROM MESSAGE(a, 'Debit')", "the message Debit would become Credit"),
    ] {
        let mut cluster = cluster(SchemaType::Protobuf, [twins, target], &payloads);
        let text = format!("CREATE PIPELINE p AS INSERT INTO b {query}");
        let error = cluster.plan(&parse(&text).unwrap()[0]).err().map(|it| it.message);
        assert_eq!(error.as_deref(), Some(expected), "{query}");
        assert_eq!(run(&cluster, "WITH (message = 'Credit')", query).0, [[0, 8, 7]], "{query}");
        cluster.has_first_dialect = true;
        assert_eq!(run(&cluster, "", query).0, [[0, 8, 7]], "{query}");
    }
    let cluster = cluster(SchemaType::Protobuf, [twins; 2], &payloads);
    for query in [
        "SELECT *, id + 0 AS id FROM a",
        "SELECT *, id + 0 AS id FROM MESSAGE(a, 'Debit')",
        "SELECT * FROM MESSAGE(a, 'Debit') UNION ALL SELECT * FROM MESSAGE(a, 'Debit') WHERE id < 0",
    ] {
        assert_eq!(run(&cluster, "", query).0, [ORDER], "{query}");
    }
}

#[test]
fn errors_about_types_give_advice_that_works() {
    let mut cluster = Cluster::default();
    cluster.register("a-value", SchemaType::Avro, &ENTRY.replace("Entry", "bank.Entry"));
    cluster.register("t-value", SchemaType::Protobuf, &SHOP.replacen(';', "; package shop;", 1));
    for topic in ["a", "t"] {
        cluster.send(topic, TestRecord::keyless("{}"));
    }
    let help = |text: &str| cluster.plan(&parse(text).unwrap()[0]).err().map(|it| it.help);
    for (text, expected) in [
        ("SELECT id FROM a WHERE type_of(w) = 'Debit'", "write 'bank.Debit'"),
        ("SELECT id FROM a WHERE 'Debit' <> type_of(w)", "write 'bank.Debit'"),
        ("SELECT cents FROM t WHERE type_of(_value) IN ('x', 'Order')", "write 'shop.Order'"),
        ("SELECT * FROM MESSAGE(t, 'shop.Ordr')", "choose one of shop.Money, shop.Order"),
        (
            "CREATE PIPELINE p WITH (format = 'avro') AS INSERT INTO b SELECT * FROM a",
            "keep a union",
        ),
    ] {
        assert!(help(text).is_some_and(|it| it.contains(expected)), "{text}: {:?}", help(text));
    }
    assert_eq!(help("SELECT id FROM a WHERE type_of(w) IN ('bank.Debit', 'long', 'Later')"), None);
}

#[test]
fn copy_with_the_same_schema_keeps_unknown_fields() {
    let payloads = vec![[ORDER, &[0x78, 1]].concat()];
    assert_eq!(
        run(&cluster(SchemaType::Protobuf, [SHOP; 2], &payloads), "", COPIES[0]).0,
        payloads
    );
}

#[test]
fn one_id_is_looked_up_for_each_topic() {
    let mut cluster = Cluster::default();
    for topic in ["x", "y"] {
        let fields = json!([{"name": topic, "type": "int"}]);
        let text = json!({"type": "record", "name": "R", "fields": fields}).to_string();
        cluster.register(&format!("{topic}-value"), SchemaType::Avro, &text);
        cluster.schemas.last_mut().unwrap().1.id = 1;
        cluster.send(topic, TestRecord::keyless([0_u8, 0, 0, 0, 1, 2]));
    }
    let (mut values, _) = run(&cluster, "", "SELECT * FROM x UNION ALL SELECT * FROM y");
    values.sort_unstable();
    assert_eq!(values, [br#"{"x":1}"#, br#"{"y":1}"#]);
}

fn random_messages(random: &mut ChaCha8Rng) -> String {
    let types = ["sint32", "int64", "fixed64", "double", "string", "bytes", "E", "M0", "M1", "M2"];
    let messages = (0..3).map(|message| {
        let fields = (1..=random.random_range(1..5)).map(|number| {
            let field = format!("{} f{number} = {number};", types.choose(random).unwrap());
            match random.random_range(0..4) {
                0 => format!("repeated {field}"),
                1 => format!("oneof choice{number} {{ {field} bool b{number} = 1{number}; }}"),
                _ => field,
            }
        });
        format!("message M{message} {{ {} }}", fields.collect::<Vec<_>>().join(" "))
    });
    format!(
        "syntax = 'proto3'; {} enum E {{ A = 0; B = 1; }}",
        messages.collect::<Vec<_>>().join(" ")
    )
}

fn random_message(
    descriptor: &MessageDescriptor,
    depth: u32,
    random: &mut ChaCha8Rng,
) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        if depth == 3 || random.random_bool(0.3) {
            continue;
        }
        let bits = random.random::<i64>() >> random.random_range(0..64);
        let value = match field.kind() {
            Kind::Sint32 => Value::I32(bits as i32),
            Kind::Int64 => Value::I64(bits),
            Kind::Fixed64 => Value::U64(bits as u64),
            Kind::Double => Value::F64(bits as f64 / 7e-90),
            Kind::String => Value::String(format!("\"é{bits}")),
            Kind::Bytes => Value::Bytes(bits.to_le_bytes().to_vec().into()),
            Kind::Enum(_) => Value::EnumNumber(bits as i32 % 3),
            Kind::Message(inner) => Value::Message(random_message(&inner, depth + 1, random)),
            _ => Value::Bool(bits < 0),
        };
        message
            .set_field(&field, if field.is_list() { Value::List(vec![value; 2]) } else { value });
    }
    message
}

#[test]
fn random_messages_are_copied_as_prost_reflect_reads_them() {
    for seed in 0..20 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let source = random_messages(random);
        // The last message has another index there.
        let target = source.replace("message M2", "message Other {} message M2");
        let mut cluster = cluster(SchemaType::Protobuf, [&source, &target], &[]);
        let file =
            BASE64_STANDARD.decode(cluster.schemas[0].1.schema.serialized().unwrap()).unwrap();
        let mut pool = DescriptorPool::new();
        pool.decode_file_descriptor_proto(&file[..]).unwrap();
        let descriptor = |index: usize| pool.get_message_by_name(&format!("M{index}")).unwrap();
        let indexes: [[&[u8]; 2]; 3] = [[&[0], &[0]], [&[2, 2], &[2, 2]], [&[2, 4], &[2, 6]]];
        let bodies: Vec<_> = (0..9)
            .map(|at| random_message(&descriptor(at % 3), 0, random).encode_to_vec())
            .collect();
        for (at, body) in bodies.iter().enumerate() {
            cluster.send(
                "a",
                TestRecord::keyless([&wire::prefix(1)[..], indexes[at % 3][0], body].concat()),
            );
        }
        for query in COPIES {
            let (values, reasons) = run(&cluster, "", query);
            assert_eq!(values.len(), bodies.len(), "seed {seed}: {reasons:?}");
            for (at, (value, body)) in values.iter().zip(&bodies).enumerate() {
                let read =
                    |bytes: &[u8]| DynamicMessage::decode(descriptor(at % 3), bytes).unwrap();
                let copy = value.strip_prefix(indexes[at % 3][1]).expect("it is the same message");
                assert_eq!(read(copy), read(body), "seed {seed}: {query}");
            }
        }
    }
}

#[test]
fn random_documents_are_copied_with_all_their_digits() {
    let branches = [
        ("integer", "12345678901234567890123456789012345678901"),
        ("string", r#""é""#),
        ("array", "[1.50,-0.0]"),
        ("object", r#"{"z":1e40,"a":{}}"#),
        ("null", "null"),
    ];
    for seed in 0..10 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let own: Vec<_> = branches.iter().filter(|it| it.0 == "null" || random.random()).collect();
        let union: Vec<_> = own.iter().map(|(name, _)| json!({"type": name})).collect();
        let schema = json!({"type": "object", "properties": {"v": {"oneOf": union}}}).to_string();
        let payloads: Vec<_> =
            own.iter().map(|(_, json)| format!(r#"{{"v":{json}}}"#).into_bytes()).collect();
        let cluster = cluster(SchemaType::Json, [schema.as_str(); 2], &payloads);
        for query in COPIES {
            assert_eq!(run(&cluster, "", query), (payloads.clone(), Vec::new()), "{schema}");
        }
    }
}
