//! Records with schemas, in the test driver.

use serde::Deserialize;
use vltava_schemas::Schema;
use vltava_schemas::wire::{self, VALUE_HEADER};
use vltava_streams::testing::{TestDriver, TestRecord};
use vltava_streams::{
    Encoding, OnFault, REASON_HEADER, SchemaType, Topology, decoded, int64, json, lazy_json,
    nullable, protobuf, raw, typed, utf8,
};

const AVRO: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"string"},{"name":"cents","type":"int"}]}"#;
const PROTOBUF: &str = r#"syntax = "proto3"; message Order { string id = 1; int32 cents = 2; }"#;
const JSON: &str =
    r#"{"type":"object","properties":{"id":{"type":"string"},"cents":{"type":"integer"}}}"#;
const ORDER: &str = r#"{"id":"o-1","cents":1200}"#;

#[derive(Deserialize)]
struct Order {
    cents: i64,
    #[serde(default)]
    fee: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Generated {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(int32, tag = "2")]
    cents: i32,
}

fn topology() -> Topology {
    Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()))
}

fn values(driver: &mut TestDriver, topic: &str) -> Vec<String> {
    let records = driver.read(topic);
    records.iter().map(|it| driver.decode(it.value.as_ref().unwrap())).collect()
}

fn reasons(driver: &mut TestDriver) -> Vec<String> {
    driver
        .read("errors")
        .iter()
        .map(|it| it.header_text(REASON_HEADER).unwrap().to_owned())
        .collect()
}

#[test]
fn each_format_is_read_and_written_as_each_other() {
    let inputs =
        [(SchemaType::Avro, AVRO), (SchemaType::Protobuf, PROTOBUF), (SchemaType::Json, JSON)];
    for encoding in
        [Encoding::avro(AVRO), Encoding::protobuf(PROTOBUF), Encoding::json_schema(JSON)]
    {
        let t = topology();
        t.stream("in", (utf8(), decoded(json())))
            .repartition("between")
            .to_encoded("out", (Encoding::unchanged(), encoding));
        let mut driver = TestDriver::new(t.build().unwrap()).crashing();
        for (schema_type, text) in inputs {
            driver.register("in-value", schema_type, text);
            driver.send("in", TestRecord::new("k", driver.encode("in-value", ORDER)));
        }
        driver.send("in", TestRecord::new("k", ORDER));
        assert_eq!(values(&mut driver, "out"), [ORDER; 4]);
    }
}

#[test]
fn keys_and_typed_values_are_decoded_for_state_and_encoded_again() {
    let key = r#"{"type":"record","name":"Key","fields":[{"name":"customer","type":"long"}]}"#;
    let t = topology();
    t.stream("in", (decoded(int64()), decoded(typed::<Order>())))
        .repartition("by-customer")
        .aggregate("sum", int64(), |sum, order, out| {
            let Order { cents, fee } = order.value.get();
            out.int64(sum.unwrap_or(0) + cents + fee);
        })
        .to_encoded("out", (Encoding::avro(key), Encoding::avro(r#""long""#)));
    let mut driver = TestDriver::new(t.build().unwrap()).partitions("in", 3).crashing();
    driver.register("in-value", SchemaType::Avro, AVRO);
    for (schema, key) in [(key, r#"{"customer":-7}"#), (r#""int""#, "-7")] {
        driver.register("in-key", SchemaType::Avro, schema);
        driver.send(
            "in",
            TestRecord::new(driver.encode("in-key", key), driver.encode("in-value", ORDER)),
        );
    }
    let last = driver.read("out").pop().unwrap();
    assert_eq!(driver.decode(&last.key.unwrap()), r#"{"customer":-7}"#);
    assert_eq!(driver.decode(&last.value.unwrap()), "2400");
}

#[test]
fn unchanged_value_keeps_its_type_or_is_rejected_after_a_repartition() {
    let twins = "syntax = 'proto3'; message Credit { int64 n = 1; } message Debit { int64 n = 1; }";
    for (schema_type, text, payload) in [
        (SchemaType::Avro, r#"["int","long"]"#, &[2_u8, 10][..]),
        (SchemaType::Protobuf, twins, &[2, 2, 8, 5][..]),
    ] {
        let t = topology();
        let latest = || (Encoding::unchanged(), Encoding::latest());
        t.stream("in", (raw(), decoded(json()))).to_encoded("out", latest());
        t.stream("far", (raw(), decoded(json())))
            .repartition("between")
            .to_encoded("out", latest());
        let mut driver = TestDriver::new(t.build().unwrap());
        driver.register("out-value", schema_type, text);
        let value = [&wire::prefix(1)[..], payload].concat();
        for topic in ["in", "far"] {
            driver.send(topic, TestRecord::new("k", value.clone()));
        }
        let written: Vec<_> = driver.read("out").into_iter().map(|it| it.value).collect();
        assert_eq!(written, [Some(value)]);
        assert!(reasons(&mut driver)[0].contains("fits both"));
    }
}

#[test]
fn decoded_row_of_a_table_never_gets_a_guessed_branch() {
    let t = topology();
    let amounts = t.global_table("amounts", (utf8(), decoded(json())));
    t.stream("in", (utf8(), decoded(json())))
        .join_global(
            "amounts",
            &amounts,
            |it, key| key.text(it.key),
            decoded(json()),
            |_, amount, out| amount.into_iter().for_each(|it| out.text(it.text())),
        )
        .to_encoded("out", (Encoding::unchanged(), Encoding::latest()));
    let mut driver = TestDriver::new(t.build().unwrap());
    driver.register("out-value", SchemaType::Avro, r#"["int","long"]"#);
    driver.register("in-value", SchemaType::Avro, AVRO);
    driver.send("amounts", TestRecord::new("k", driver.encode("out-value", r#"{"long":5}"#)));
    driver.send("in", TestRecord::new("k", driver.encode("in-value", ORDER)));
    assert!(driver.read("out").is_empty());
    assert!(reasons(&mut driver)[0].contains("fits both int and long"));
}

#[test]
fn tables_have_decoded_rows_and_deletions() {
    let t = topology();
    let orders = t.global_table("orders", (utf8(), decoded(json())));
    t.stream("in", (utf8(), utf8()))
        .join_global(
            "orders",
            &orders,
            |it, key| key.text(it.key),
            json(),
            |_, order, out| order.into_iter().for_each(|it| out.text(it.text())),
        )
        .to("out");
    t.stream("orders", (utf8(), nullable(decoded(json()))))
        .to_encoded("copy", (Encoding::unchanged(), Encoding::latest()));
    let mut driver = TestDriver::new(t.build().unwrap());
    driver.register("copy-value", SchemaType::Avro, AVRO);
    for value in [Some(driver.encode("copy-value", ORDER)), None] {
        driver.send("orders", TestRecord { value: value.clone(), ..TestRecord::new("k", "") });
        driver.send("in", TestRecord::new("k", ""));
        assert_eq!(driver.read("copy")[0].value, value);
        let joined = driver.read("out");
        assert_eq!(joined.first().and_then(TestRecord::value_text), value.and(Some(ORDER)));
    }
}

#[test]
fn header_names_the_schema_and_is_removed() {
    let t = topology();
    t.stream("in", (raw(), decoded(json()))).to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    driver.register("in-value", SchemaType::Avro, AVRO);
    let guid =
        wire::guid(Schema::parse(SchemaType::Avro, AVRO, &[]).unwrap().text(), &[], None, None);
    let record = TestRecord::keyless(&driver.encode("in-value", ORDER)[wire::PREFIX_LEN..]);
    driver.send(
        "in",
        record.header(VALUE_HEADER, [&[1], &guid.as_bytes()[..]].concat()).header("trace", "1"),
    );
    let out = driver.read("out").remove(0);
    assert_eq!((out.value_text(), out.headers.len()), (Some(ORDER), 1));
}

#[test]
fn records_that_do_not_match_are_dead_letters_as_they_came() {
    let t = topology();
    t.stream("in", (raw(), decoded(json())))
        .to_encoded("out", (Encoding::unchanged(), Encoding::latest()));
    let mut driver = TestDriver::new(t.build().unwrap());
    driver.register("out-value", SchemaType::Avro, AVRO);
    let whole = driver.encode("out-value", ORDER);
    for (value, reason) in [
        (&[0, 0, 0, 0, 9, 1][..], "its value names the schema 9, which does not exist"),
        (&whole[..whole.len() - 1], "its value does not match the schema 1"),
        (br#"{"id":1,"cents":1}"#, "it does not match the schema of out-value: field id"),
    ] {
        driver.send("in", TestRecord::keyless(value));
        let letter = driver.read("errors").remove(0);
        assert!(letter.header_text(REASON_HEADER).unwrap().starts_with(reason), "{letter:?}");
        assert_eq!(letter.value.as_deref(), Some(value));
    }
    // An id that did not exist may be imported later.
    for symbol in 2..=9 {
        driver.register(
            "in-value",
            SchemaType::Avro,
            &AVRO.replace("Order", &format!("Order{symbol}")),
        );
    }
    driver.send("in", TestRecord::keyless([0, 0, 0, 0, 10]));
    driver.register("in-value", SchemaType::Protobuf, PROTOBUF);
    driver.send("in", TestRecord::keyless(driver.encode("in-value", ORDER)));
    assert_eq!(values(&mut driver, "out"), [ORDER]);
}

#[test]
fn json_skips_the_prefix_but_reads_no_other_format() {
    let t = topology();
    t.stream("in", (raw(), lazy_json()))
        .map_values(utf8(), |it, out| out.text(it.value.text()))
        .to("out");
    let mut driver = TestDriver::new(t.build().unwrap());
    for (schema_type, text) in [(SchemaType::Json, JSON), (SchemaType::Avro, AVRO)] {
        driver.register("in-value", schema_type, text);
        driver.send("in", TestRecord::keyless(driver.encode("in-value", ORDER)));
    }
    assert_eq!(
        driver.read("out").iter().map(TestRecord::value_text).collect::<Vec<_>>(),
        [Some(ORDER)]
    );
    assert!(reasons(&mut driver)[0].ends_with("read it with `decoded`"));
}

#[test]
fn generated_types_are_read_and_written_as_a_chosen_message() {
    let file = PROTOBUF.replace("message Order", "message Other { bool b = 9; } message Order");
    let t = topology();
    t.stream("in", (raw(), protobuf::<Generated>()))
        .map_values(protobuf::<Generated>(), |order, out| {
            out.protobuf(&Generated { cents: 1, ..order.value.get() });
        })
        .to_encoded("out", (Encoding::unchanged(), Encoding::protobuf(&file).message("Order")));
    let mut driver = TestDriver::new(t.build().unwrap());
    driver.register("in-value", SchemaType::Protobuf, PROTOBUF);
    driver.send("in", TestRecord::keyless(driver.encode("in-value", ORDER)));
    let written = driver.read("out").remove(0).value.unwrap();
    assert_eq!(written[wire::PREFIX_LEN..][..2], [2, 2], "the second message");
    driver.send("in", TestRecord::keyless(written));
    driver.send("in", TestRecord::keyless([0, 0, 0, 0, 1, 0x7e]));
    assert_eq!(values(&mut driver, "out"), [r#"{"id":"o-1","cents":1}"#]);
    assert_eq!(reasons(&mut driver).len(), 1);
}
