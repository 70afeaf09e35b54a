use std::fmt::Write;

use super::{parse, proto3, schema};

/// The kinds of the problems, if `reader` has to read `writer`.
fn problems(writer: &str, reader: &str) -> String {
    let report = schema(reader).can_read(&schema(writer)).unwrap();
    report.problems.iter().map(|problem| problem.kind).collect::<Vec<_>>().join(" ")
}

#[test]
fn changes_of_fields_get_confluents_verdicts() {
    let two = "int32 a = 1; int32 b = 2;";
    let oneof = "oneof o { int32 a = 1; int32 b = 2; }";
    let cases = [
        (two, "int32 a = 1;", ""),
        ("int32 a = 1;", two, ""),
        ("int32 a = 1;", "int32 renamed = 1;", ""),
        ("int32 a = 1;", "int64 a = 1;", ""),
        ("int32 a = 1;", "bool a = 1;", ""),
        ("int32 a = 1;", "E a = 1; enum E { X = 0; }", ""),
        ("string a = 1;", "bytes a = 1;", ""),
        ("fixed32 a = 1;", "sfixed32 a = 1;", ""),
        ("int32 a = 1;", "sint32 a = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("fixed32 a = 1;", "fixed64 a = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("float a = 1;", "double a = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("int32 a = 1;", "string b = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("bytes a = 1;", "M a = 1;", "FIELD_KIND_CHANGED"),
        ("string a = 1;", "repeated string a = 1;", ""),
        ("int32 a = 1;", "repeated int32 a = 1;", ""),
        ("optional int32 a = 1;", "repeated int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
        (two, "oneof o { int32 a = 1; int32 c = 3; } int32 b = 2;", ""),
        (two, oneof, "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
        ("oneof o { int32 a = 1; } int32 b = 2;", oneof, "FIELD_MOVED_TO_EXISTING_ONEOF"),
        // Confluent's registry accepts these two changes, although a reader would lose values.
        ("int32 a = 1;", "oneof o { string a = 1; }", "FIELD_SCALAR_KIND_CHANGED"),
        (
            "oneof o { int32 a = 1; } oneof p { int32 b = 2; }",
            oneof,
            "FIELD_MOVED_TO_EXISTING_ONEOF",
        ),
        (oneof, "oneof o { int32 a = 1; }", "ONEOF_FIELD_REMOVED"),
        (oneof, "oneof o { int32 a = 1; } int32 b = 2;", "ONEOF_FIELD_REMOVED"),
        (oneof, "int32 a = 1;", ""),
        (oneof, "oneof renamed { int32 a = 1; }", ""),
        (oneof, "oneof renamed { int32 a = 1; int32 b = 2; }", ""),
        (oneof, two, ""),
        (oneof, "", ""),
        ("enum E { X = 0; Y = 1; }", "enum E { X = 0; }", ""),
        ("enum E { X = 0; }", "", ""),
        ("map<string, M> a = 1;", "", ""),
        ("map<string, M> a = 1;", "map<string, .M> renamed = 1;", ""),
        ("map<string, M> a = 1;", "map<int32, M> a = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("map<string, M> a = 1;", "repeated M a = 1;", "FIELD_KIND_CHANGED"),
        ("message N {}", "", "MESSAGE_REMOVED"),
        ("message N { int32 a = 1; }", "message N { string a = 1; }", "FIELD_SCALAR_KIND_CHANGED"),
        ("message N {} N a = 1;", "message N {} M a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
    ];
    for (writer, reader, expected) in cases {
        let [old, new] =
            [writer, reader].map(|fields| proto3(&format!("message M {{ {fields} }}")));
        assert_eq!(problems(&old, &new), expected, "{writer} -> {reader}");
    }
}

#[test]
fn changes_of_files_get_confluents_verdicts() {
    let required = "message M { required int32 a = 1; }";
    let cases = [
        ("message M {}", "message First {} message M {}", ""),
        ("message M {} message N {}", "message M {}", "MESSAGE_REMOVED"),
        ("message M {}", "message Renamed {}", "MESSAGE_REMOVED"),
        ("package a; message M {}", "package b; message M {}", "PACKAGE_CHANGED"),
        (
            "package a; message M { optional M m = 1; }",
            "package a; message M { optional .a.M m = 1; }",
            "",
        ),
        ("message M {}", required, "REQUIRED_FIELD_ADDED"),
        (required, "message M {}", "REQUIRED_FIELD_REMOVED"),
    ];
    for (writer, reader, expected) in cases {
        assert_eq!(problems(writer, reader), expected, "{writer} -> {reader}");
    }
}

#[test]
fn map_of_a_descriptor_is_the_map_of_its_text() {
    let text = proto3("message M { map<string, int32> a = 1; }");
    let descriptor = schema(&text).serialized().unwrap();
    assert_eq!(problems(&text, &descriptor), "");
    assert_eq!(problems(&descriptor, &text), "");
    assert_eq!(problems(&descriptor, &proto3("message M {}")), "");
}

#[test]
fn change_in_an_import_names_the_field_and_a_remedy() {
    let text = proto3("import 'money.proto'; message M { map<string, Money> prices = 1; }");
    let [writer, reader] = ["int64", "double"].map(|cents| {
        let money = proto3(&format!("message Money {{ {cents} cents = 1; }}"));
        parse(&text, &[("money.proto", &money)]).unwrap()
    });
    let problems = reader.can_read(&writer).unwrap().problems;
    assert_eq!(
        problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["Money.cents: field number 1 is double in the reader, and int64 in the writer; keep the \
          type, or add a field with a new number"]
    );
}

#[test]
fn long_chain_of_shared_types_is_compared_to_its_end_and_has_columns() {
    let [writer, reader] = ["int32", "string"].map(|last| {
        let mut chain = proto3(&format!("message M500 {{ {last} end = 1; }}"));
        for i in 0..500 {
            write!(chain, "message M{i} {{ M{0} a = 1; M{0} b = 2; }}", i + 1).unwrap();
        }
        let text = proto3("import 'chain'; message Top { M0 first = 1; }");
        parse(&text, &[("chain", &chain)]).unwrap()
    });
    assert_eq!(reader.can_read(&writer).unwrap().problems[0].path, "M500.end");
    assert_eq!(reader.columns(crate::MessageId::FIRST).unwrap().len(), 1);
}
