use super::{decode, encode, proto3, schema};
use crate::{Column, MessageId, Schema, SchemaType, Type};

fn everything() -> Schema {
    schema(&proto3(
        "import 'google/protobuf/timestamp.proto'; import 'google/protobuf/duration.proto';
         import 'google/protobuf/wrappers.proto'; import 'google/protobuf/struct.proto';
         import 'google/type/date.proto'; import 'google/type/timeofday.proto';
         import 'confluent/type/decimal.proto';
         message M {
             optional int32 small_number = 1; optional uint64 big = 2; optional string text = 3;
             M inner = 4; optional State state = 5; optional float ratio = 6;
             oneof choice { bool yes = 7; bytes data = 8; }
             google.protobuf.Timestamp at = 9; google.protobuf.Duration took = 10;
             google.protobuf.Int64Value count = 11; google.protobuf.Value any = 12;
             google.type.Date day = 13; google.type.TimeOfDay time = 14;
             confluent.type.Decimal amount = 15;
             confluent.type.Decimal price = 16 [(confluent.field_meta) = { params: [
                 { key: 'precision', value: '5' }, { key: 'scale', value: '2' }] }];
             Lists lists = 17;
         }
         message Lists { repeated sint32 numbers = 1; map<bool, string> names = 2; }
         enum State { NEW = 0; DONE = 1; }",
    ))
}

#[test]
fn json_survives_encoding_and_decoding() {
    let schema = everything();
    for json in [
        "{}",
        r#"{"small_number":-1,"big":18446744073709551615,"text":"\"é","inner":{"state":"DONE"}}"#,
        r#"{"state":7,"ratio":0.1,"data":"AP8="}"#,
        r#"{"ratio":"-Infinity","yes":false,"count":0}"#,
        r#"{"at":"9999-12-31T23:59:59.999999999Z","took":"-0.5s","day":"2026-03-01"}"#,
        r#"{"at":"1969-12-31T23:59:59.25Z","took":"100s","time":"12:30:00.25"}"#,
        r#"{"at":{"seconds":1,"nanos":-1},"day":{"year":0,"month":3,"day":1}}"#,
        r#"{"any":{"a":[1.5,null,"x",true,{}],"b":[]}}"#,
        r#"{"any":null}"#,
        r#"{"amount":-1234567890123456789012345678901234567890.10,"price":1.28}"#,
        r#"{"lists":{"numbers":[0,-1],"names":{"false":"","true":"y"}}}"#,
    ] {
        assert_eq!(decode(&schema, &encode(&schema, json).unwrap()).unwrap(), json);
    }
}

#[test]
fn other_spellings_encode_the_same_value() {
    let schema = everything();
    for (json, expected) in [
        (r#"{"smallNumber":"12","big":1.0e3,"text":null}"#, r#"{"small_number":12,"big":1000}"#),
        (r#"{"state":1,"data":"-_8"}"#, r#"{"state":"DONE","data":"+/8="}"#),
        (r#"{"at":"2026-03-01T13:30:00+01:00"}"#, r#"{"at":"2026-03-01T12:30:00Z"}"#),
        (r#"{"amount":"12e-3","price":3}"#, r#"{"amount":0.012,"price":3.00}"#),
        (r#"{"amount":{"value":"DA==","scale":-2}}"#, r#"{"amount":12e2}"#),
        (r#"{"lists":{}}"#, r#"{"lists":{"numbers":[],"names":{}}}"#),
    ] {
        assert_eq!(decode(&schema, &encode(&schema, json).unwrap()).unwrap(), expected);
    }
}

#[test]
fn json_that_would_lose_something_is_rejected() {
    let schema = everything();
    for (json, expected) in [
        (r#"{"txet":""}"#, "field txet: is not a field of M; did you mean \"text\"?"),
        (r#"{"inner":{"big":-1}}"#, "field inner.big: -1 is not a value of uint64"),
        (
            r#"{"small_number":2147483648}"#,
            "field small_number: 2147483648 is not a value of int32",
        ),
        (r#"{"small_number":1.5}"#, "field small_number: 1.5 is not a value of int32"),
        (r#"{"ratio":1e39}"#, "field ratio: 1e39 is not a value of float"),
        (r#"{"state":"DOEN"}"#, "field state: \"DOEN\" is not a constant of State; did you mean"),
        (r#"{"yes":true,"data":""}"#, "field data: cannot be set together with yes"),
        (r#"{"big":1,"big":2}"#, "field big: appears twice"),
        (r#"{"price":1.001}"#, "field price: 1.001 does not fit into 5 digits with a scale of 2"),
        (r#"{"price":1000}"#, "field price: 1000 does not fit"),
        (r#"{"any":9007199254740993}"#, "field any: a double cannot hold 9007199254740993 exactly"),
        (r#"{"day":"2026-03-01T12:00"}"#, "field day: expected a date"),
        (
            r#"{"lists":{"numbers":[1,null]}}"#,
            "field lists.numbers[1]: expected a number, found null",
        ),
        ("[]", "expected an object, found an array"),
    ] {
        let error = encode(&schema, json).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{json}: {error}");
    }
}

#[test]
fn invalid_payload_gets_a_sentence() {
    let all = everything();
    let cases: [(&[u8], _); 7] = [
        (b"", "does not begin with the indexes of a message of its schema"),
        (b"\x02\x04", "does not begin with the indexes of a message of its schema"),
        (b"\0\x08", "ends in the middle of a value"),
        (b"\0\0", "0x00 is not the tag of a field"),
        (b"\0\x1a\xff\xff\xff\xff\x0f", "field number 3 has a length of 4294967295, with 0 left"),
        (b"\0\x22\x03\x1a\x01\xff", "field inner.text: is not UTF-8"),
        (b"\0\x0a\0", "field small_number: expected int32, found a value with a length"),
    ];
    for (payload, expected) in cases {
        assert_eq!(all.check(payload).unwrap_err().to_string(), expected);
        assert_eq!(decode(&all, payload).unwrap_err().to_string(), expected);
    }
    let required = schema("message M { required int32 a = 1; required int32 b = 2; }");
    let expected = "field b: is required, and missing";
    assert_eq!(required.check(b"\0\x08\x01\x08\x01").unwrap_err().to_string(), expected);
    assert_eq!(encode(&required, r#"{"a":1}"#).unwrap_err().to_string(), expected);
}

#[test]
fn message_indexes_count_declared_messages() {
    let schema = schema(&proto3(
        "package p; enum E { X = 0; } message A { map<int32, A> m = 1; message B {} } message C {}",
    ));
    let cases: [(_, &[u8]); 3] = [("p.A", b"\0"), ("p.A.B", b"\x04\0\0"), ("p.C", b"\x02\x02")];
    for (name, indexes) in cases {
        let message = schema.find_message(name).unwrap();
        let mut payload = Vec::new();
        schema.encode(message, b"{}", &mut payload).unwrap();
        assert_eq!((&payload[..], schema.name(message)), (indexes, Some(name)));
        assert_eq!(schema.message_of(indexes), Ok(message));
    }
    assert_eq!(schema.message_of(b"\x02\0"), Ok(MessageId::FIRST));
    assert_eq!(schema.find_message("p.A.MEntry"), None);
}

#[test]
fn depth_and_output_are_bounded() {
    let all = everything();
    let nested = |levels| "{\"inner\":".repeat(levels) + "{}" + &"}".repeat(levels);
    let deepest = encode(&all, &nested(63)).unwrap();
    assert_eq!(decode(&all, &deepest).unwrap(), nested(63));
    assert!(encode(&all, &nested(64)).unwrap_err().reason().contains("levels deep"));
    let mut deeper = b"\0\x22".to_vec();
    crate::protobuf::wire::put_bytes(&deepest[1..], &mut deeper);
    assert!(all.check(&deeper).unwrap_err().reason().contains("levels deep"));
    assert!(all.check(&[&[0][..], &b"\xfb\x01".repeat(50_000)].concat()).is_err());

    let wide = schema(&proto3(&format!("message M {{ repeated M {} = 1; }}", "a".repeat(50_000))));
    let error = decode(&wide, &[&[0][..], &b"\x0a\0".repeat(100)].concat()).unwrap_err();
    assert_eq!(error.reason(), "takes too much work for its size");
}

#[test]
fn fields_are_read_as_scalars_and_nothing_allocates() {
    let schema = everything();
    let json = r#"{"small_number":5,"big":6,"text":"x","inner":{"yes":true},"state":"DONE","ratio":0.1,
        "at":"1970-01-01T00:00:01Z","took":"1.5s","count":7,"any":"y","day":"1970-01-03",
        "time":"00:00:02","price":-1.5,"lists":{"names":{"true":"z"}}}"#;
    let payload = encode(&schema, json).unwrap();
    let mut wanted = [true; 16];
    let mut scratch = Vec::new();
    let mut seen = Vec::new();
    wanted[0] = false;
    let mut visit = |index, value: crate::Value<'_>| seen.push(format!("{index} {value:?}"));
    schema.read_fields(&payload, &wanted, &mut scratch, &mut visit).unwrap();
    let expected = [
        "1 Decimal { unscaled: 6, scale: 0 }",
        "2 Text(\"x\")",
        &format!("3 Json({:?})", br#"{"yes":true}"#),
        "4 Text(\"DONE\")",
        "5 Float(0.1)",
        "8 Timestamp(1000000000)",
        "9 Text(\"1.5s\")",
        "10 Integer(7)",
        "11 Text(\"y\")",
        "12 Date(2)",
        "13 Time(2000000000)",
        "15 Decimal { unscaled: -150, scale: 2 }",
    ];
    assert_eq!(seen, expected);

    let mut read_all = || {
        schema.check(&payload).unwrap();
        schema.read_fields(&payload, &[true; 17], &mut scratch, &mut |_, _| {}).unwrap();
        schema.to_json(&payload, &mut scratch).unwrap();
    };
    read_all();
    assert_eq!(allocation_counter::measure(read_all).count_total, 0);
}

#[test]
fn defined_schema_has_the_given_columns() {
    let column = |name: &str, ty, nullable| Column { name: name.to_owned(), ty, nullable };
    let record =
        Type::Record(vec![column("at", Type::Timestamp, true), column("n", Type::Int, false)]);
    let columns = [
        column("id", Type::Long, false),
        column("note", Type::Text, true),
        column("price", Type::Decimal { precision: 12, scale: 2 }, true),
        column("day", Type::Date, true),
        column("time", Type::Time, true),
        column("line_items", Type::Array(record.clone().into()), false),
        column("by_name", Type::Map(Type::Double.into()), false),
        column("last", record, true),
        column("extra", Type::Any, true),
    ];
    let defined = schema(&Schema::define(SchemaType::Protobuf, "Row", &columns).unwrap());
    assert_eq!(defined.columns(MessageId::FIRST).unwrap(), columns);
    super::oracle::compile(defined.text());

    for names in [["a b", "c"], ["a_b", "aB"]] {
        let columns = names.map(|name| column(name, Type::Int, true));
        assert!(Schema::define(SchemaType::Protobuf, "Row", &columns).is_err());
    }
}

#[test]
fn payload_with_too_many_fields_is_not_decoded() {
    let payload = [&[0][..], &b"\x08\0".repeat(crate::protobuf::decode::MAX_ENTRIES)].concat();
    let error = decode(&schema(&proto3("message M { int32 a = 1; }")), &payload).unwrap_err();
    assert_eq!(error.reason(), "has more than 1048576 fields");
}
