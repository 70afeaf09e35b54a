use std::fmt::Write;

use super::{parse, proto3, schema};
use crate::protobuf::builtin;
use crate::{MessageId, SchemaError};

pub(super) const ORDER: &str = r#"
    // Comments do not count.
    syntax = 'proto3'; package shop;
    import "google/protobuf/timestamp.proto"; import "confluent/meta.proto";
    option java_package = "com." "shop"; option go_package = "a\"b\x41";
    enum State { option allow_alias = true; NEW = 0; DONE = 2; OLD = 0 [deprecated = true]; }
    service Shop { rpc Watch(Order) returns (stream Order) { option deprecated = true; } }
    message Order {
        oneof payment { string card = 0x9; bool cash = 8; }
        message Item { /* nor this */ reserved 9 to max, 3; reserved "old"; optional State state = 1; }
        map<string,Item> items = 2;
        google.protobuf.Timestamp at = 1 [json_name = "when", (confluent.field_meta).tags = "b",
            (confluent.field_meta) = { tags: "a" doc: "Paid" }];
    }"#;

#[test]
fn canonical_text_has_confluents_layout() {
    let expected = r#"syntax = "proto3";
package shop;

import "google/protobuf/timestamp.proto";
import "confluent/meta.proto";

option java_package = "com.shop";
option go_package = "a\"bA";

message Order {
  map<string, Item> items = 2;
  google.protobuf.Timestamp at = 1 [
    (confluent.field_meta).tags = "b",
    (confluent.field_meta) = {
      tags: "a",
      doc: "Paid"
    },
    json_name = "when"
  ];

  oneof payment {
    string card = 9;
    bool cash = 8;
  }

  message Item {
    reserved 9 to max, 3;
    reserved "old";
~~
    optional State state = 1;
  }
}
enum State {
  option allow_alias = true;
  NEW = 0;
  DONE = 2;
  OLD = 0 [deprecated = true];
}

service Shop {
  rpc Watch (Order) returns (stream Order) {
    option deprecated = true;
  };
}
"#
    .replace('~', " ");
    assert_eq!(schema(ORDER).text(), expected);
    assert_eq!(schema(&expected).text(), expected);
}

#[test]
fn normalized_text_has_full_names_and_a_fixed_order() {
    let expected = r#"syntax = "proto3";
package shop;

import "confluent/meta.proto";
import "google/protobuf/timestamp.proto";

option go_package = "a\"bA";
option java_package = "com.shop";

message Order {
  .google.protobuf.Timestamp at = 1 [
    (confluent.field_meta) = {
      doc: "Paid",
      tags: [
        "b",
        "a"
      ]
    },
    json_name = "when"
  ];
  map<string, .shop.Order.Item> items = 2;

  oneof payment {
    bool cash = 8;
    string card = 9;
  }

  message Item {
    reserved 3;
    reserved 9 to max;
    reserved "old";
~~
    optional .shop.State state = 1;
  }
}
enum State {
  option allow_alias = true;
  NEW = 0;
  OLD = 0 [deprecated = true];
  DONE = 2;
}

service Shop {
  rpc Watch (.shop.Order) returns (stream .shop.Order) {
    option deprecated = true;
  };
}
"#
    .replace('~', " ");
    let order = schema(ORDER);
    assert_eq!(order.normalized(), expected);
    assert_eq!(schema(&expected).normalized(), expected);
    assert_eq!(schema(&order.serialized().unwrap()).normalized(), expected);
}

#[test]
fn normalized_default_keeps_its_value() {
    let text = "message M { optional double a = 1 [default = 1e-4]; optional int32 b = 2 [default = 0x10]; }";
    let normalized = schema(text).normalized();
    assert!(normalized.contains("[default = 0.0001]") && normalized.contains("[default = 16]"));
}

#[test]
fn invalid_text_gets_a_sentence() {
    let cases = [
        ("message M { int32 a = 1 }", "line 1, column 44: expected ';', found '}'"),
        ("message M { int32 a = 0; }", "a field's number is from 1 to 536870911"),
        ("message M { required int32 a = 1; }", "proto3 has no required fields"),
        ("message M { int32 a = 1; bool b = 1; }", "a and b of M have the same number, 1"),
        ("message M { int32 a = 1; bool a = 2; }", "the field M.a is defined twice"),
        ("message M {} enum M {}", "the type M is defined twice"),
        ("message M { map<float, M> a = 1; }", "the key of the map M.a must be"),
        ("message M { N a = 1; }", "unknown type N in M; define it, or import its file"),
        ("import 'n.proto'; message M { N a = 1; }", "the import \"n.proto\" needs a reference"),
        ("message M { /* ", "expected a name, found '/'"),
        ("option a = 'b", "a string has no end"),
    ];
    for (declarations, expected) in cases {
        let error = parse(&proto3(declarations), &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{declarations}: {error}");
    }
    for (text, expected) in [
        ("message M { int32 a = 1; }", "is the line syntax = \"proto3\"; missing?"),
        ("edition = '2023';", "editions are not supported"),
        ("hello", "expected a declaration such as 'message', found 'hello'"),
        ("abcd", "neither a .proto file nor a descriptor"),
    ] {
        let error = parse(text, &[]).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn imports_need_not_match_references() {
    let unused =
        schema(&proto3("import 'rules.proto'; message M { string a = 1 [(rules).min = 1]; }"));
    unused.validate_new().unwrap();
    assert!(!schema(&unused.serialized().unwrap()).text().contains("import"));
    for import in ["", "import 'other.proto';"] {
        let text = proto3(&format!("{import} message M {{ N n = 1; }}"));
        parse(&text, &[("n.proto", "message N {}")]).unwrap().validate_new().unwrap();
    }
}

#[test]
fn built_in_type_needs_no_import() {
    let parsed = schema(&proto3("message M { google.protobuf.Timestamp at = 1; }"));
    assert_eq!(super::decode(&parsed, b"\0\x0a\0").unwrap(), r#"{"at":"1970-01-01T00:00:00Z"}"#);
    parsed.validate_new().unwrap();
}

#[test]
fn group_has_the_statements_of_a_message() {
    let with = |body: &str| format!("message M {{ optional group G = 1 {{ {body} }} }}");
    assert!(!schema(&with("optional int32 a = 1;")).has_extended_groups());
    for (body, printed) in [
        ("option deprecated = true; optional int32 a = 1;", "option deprecated"),
        ("reserved 2; optional int32 a = 1;", "reserved 2"),
        ("extensions 5 to 9; optional int32 a = 1;", "extensions 5 to 9"),
        ("oneof o { int32 a = 1; }", "oneof o"),
        ("message N {} optional int32 a = 1; optional N n = 2;", "message N"),
    ] {
        let parsed = schema(&with(body));
        assert!(parsed.has_extended_groups() && parsed.normalized().contains(printed), "{body}");
        assert_eq!(schema(parsed.text()).text(), parsed.text());
        assert_eq!(super::decode(&parsed, b"\0\x0b\x08\x07\x0c").unwrap(), r#"{"g":{"a":7}}"#);
    }
    assert!(parse(&with("option map_entry = true;"), &[]).is_err());
}

#[test]
fn every_built_in_file_can_be_imported_and_replaced() {
    let mut text = String::new();
    builtin::all().for_each(|(path, _)| write!(text, "import '{path}';").unwrap());
    schema(&text).validate_new().unwrap();

    let text = proto3("import 'google/type/date.proto'; message M { google.type.Date day = 1; }");
    let own = proto3("package google.type; message Date { string year = 1; }");
    let replaced = parse(&text, &[("google/type/date.proto", &own)]).unwrap();
    assert_eq!(super::decode(&replaced, b"\0\x0a\0").unwrap(), r#"{"day":{"year":""}}"#);
}

#[test]
fn file_with_only_a_public_import_stands_for_it() {
    let imports = [("m.proto", "package p; message M {}")];
    let alias = parse("import public 'm.proto';", &imports).unwrap();
    assert_eq!(alias.name(MessageId::FIRST), Some("p.M"));
    assert_eq!(parse("import 'm.proto';", &imports).unwrap().name(MessageId::FIRST), None);
}

#[test]
fn deep_or_expanding_text_is_rejected() {
    let nested = |levels| "message M {".repeat(levels) + &"}".repeat(levels);
    let deepest = schema(&nested(64));
    assert_eq!(schema(&deepest.serialized().unwrap()).normalized(), deepest.text());
    for text in [
        nested(65),
        format!("option a = {}", "[".repeat(10_000)),
        format!("option a = {}", "{a".repeat(10_000)),
        format!("option (a){} = 1;", ".b".repeat(10_000)),
        format!("message M {{ {}", "optional group G = 1 {".repeat(10_000)),
    ] {
        assert_eq!(parse(&text, &[]).unwrap_err(), SchemaError::TooDeep);
    }
    let indented =
        format!("option a = {}{}{};", "[".repeat(60), "1,".repeat(10_000), "]".repeat(60));
    assert_eq!(parse(&indented, &[]).unwrap_err(), SchemaError::TooLarge);
    let long_names = format!("package {}; {}", "p".repeat(50_000), "message M {}".repeat(1000));
    assert_eq!(parse(&long_names, &[]).unwrap_err(), SchemaError::TooComplex);
}
