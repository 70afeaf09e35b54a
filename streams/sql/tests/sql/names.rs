//! A whole record or key keeps its name and its shape, or is rejected.

use vltava_schemas::SchemaType::{self, Avro, Protobuf};

use crate::copies::with_field;
use crate::lost::{in_format, result, result_with};
use crate::support::Cluster;

const BOTH: &str = "syntax = 'proto3'; message Credit { int64 w = 1; string memo = 2; }
    message Debit { int64 w = 1; }";
const TWINS: &str =
    "syntax = 'proto3'; message Credit { int64 w = 1; } message Debit { int64 w = 1; }";
const CREDIT: &[u8] = &[0, 8, 5];
const DEBIT: &[u8] = &[2, 2, 8, 5];
const COPY: &str = "SELECT * FROM a";
const GROUP: &str = "SELECT count(*) AS n FROM a GROUP BY _key";
const LOOKUP: &str = "SELECT t.* FROM s JOIN TABLE(a) AS t ON t._key = s._key";
const WORKER: &str = "SELECT * FROM WORKER(echo, a, _key)";

fn with_key(format: SchemaType, schema: &str, payload: &[u8]) -> Cluster {
    let mut cluster = in_format(format, schema, payload, &[("a-key", schema), ("b-key", schema)]);
    let record = &mut cluster.records[0].1;
    record.key = record.value.replace(br#"{"x":1}"#.to_vec());
    cluster
}

/// A statement of release 1.0 must still write the record.
fn assert_rejected(cluster: &Cluster, query: &str, expected: &str) {
    let reason = result(cluster, query).expect_err(query);
    assert!(reason.contains(expected), "{query}: {reason}");
    let old = Cluster { has_first_dialect: true, ..cluster.clone() };
    assert!(!result(&old, query).unwrap().is_empty(), "{query}");
}

#[test]
pub(crate) fn key_does_not_become_the_first_message() {
    for query in [GROUP, WORKER] {
        assert_rejected(&with_key(Protobuf, BOTH, DEBIT), query, "Debit could become Credit");
        assert_eq!(result(&with_key(Protobuf, BOTH, CREDIT), query).as_deref(), Ok(CREDIT));
    }
    let twins = with_key(Protobuf, TWINS, CREDIT);
    assert_rejected(&twins, GROUP, "_key::text");
    assert_eq!(result(&twins, &format!("{GROUP}::text")).as_deref(), Ok(CREDIT));
}

#[test]
fn only_field_of_a_key_is_not_read_as_another_value() {
    let value = "syntax = 'proto3'; import 'google/protobuf/struct.proto';
        message K { google.protobuf.Value w = 1; }";
    let map = with_field(r#"["null",{"type":"map","values":"long"}],"default":null"#);
    for (format, schema, payload, cast) in [
        (Protobuf, value, &[0_u8, 10, 3, 26, 1, b'5'][..], "_key::text"),
        (Avro, map.as_str(), &[2, 0][..], "_key::jsonb"),
    ] {
        let cluster = with_key(format, schema, payload);
        assert_rejected(&cluster, GROUP, cast);
        let built = GROUP.replace("_key", &format!("jsonb_build_object('w', {cast})"));
        for query in [COPY, built.as_str()] {
            assert_eq!(result(&cluster, query).as_deref(), Ok(payload), "{query}");
        }
    }
}

#[test]
fn key_is_not_read_as_another_value_in_another_format() {
    for (source, payload, target, cast, expected) in [
        (
            r#""string""#,
            &[2, b'5'][..],
            "google.protobuf.Value",
            "_key::text",
            &[0, 10, 3, 26, 1, b'5'][..],
        ),
        (
            r#"{"type":"map","values":"long"}"#,
            &[0][..],
            "map<string, int64>",
            "_key::jsonb",
            &[0][..],
        ),
    ] {
        let mut cluster = with_key(Avro, &with_field(source), payload);
        let target = format!(
            "syntax = 'proto3'; import 'google/protobuf/struct.proto'; message K {{ {target} w = 1; }}"
        );
        cluster.register("b-key", Protobuf, &target);
        assert_rejected(&cluster, COPY, cast);
        let mut migrated = cluster.clone();
        migrated.register("a-key", Protobuf, &target);
        assert_rejected(&migrated, COPY, cast);
        let built = format!("SELECT x, jsonb_build_object('w', {cast}) AS _key FROM a");
        assert_eq!(result(&cluster, &built).as_deref(), Ok(expected), "{built}");
    }
}

#[test]
fn message_of_any_version_or_depth_keeps_its_name() {
    let later = BOTH.replace("1; }", "1; string why = 3; }");
    let nested =
        "syntax = 'proto3'; message Credit { int64 w = 1; message Debit { int64 w = 1; } }";
    for (writer, payload, own, query) in [
        (BOTH, DEBIT, later.as_str(), LOOKUP),
        (nested, &[4, 0, 0, 8, 5][..], nested, LOOKUP),
        (BOTH, DEBIT, BOTH, WORKER),
    ] {
        let cluster = in_format(Protobuf, writer, payload, &[("a-value", own), ("b-value", own)]);
        assert_rejected(&cluster, query, "Debit could become Credit");
        assert_eq!(result(&cluster, &query.replace('*', "w")).as_deref(), Ok(CREDIT));
    }
}

#[test]
fn record_without_a_subject_keeps_its_full_name() {
    let record = |name: &str| with_field(r#""long""#).replace('R', name);
    for (other, query) in [("a.Credit", WORKER), ("b.Debit", LOOKUP)] {
        let cluster = in_format(Avro, &record("a.Debit"), &[10], &[("b-value", &record(other))]);
        assert_rejected(&cluster, query, &format!("a.Debit could become {other}"));
        assert_eq!(result(&cluster, &query.replace('*', "w")), Ok(vec![10]));
    }
}

#[test]
fn option_does_not_convert_a_copy_whose_message_the_target_has() {
    let cluster = in_format(Protobuf, TWINS, CREDIT, &[("a-value", TWINS), ("b-value", TWINS)]);
    let option = "WITH (message = 'Debit')";
    for query in [COPY, LOOKUP] {
        let reason = result_with(&cluster, option, query).unwrap_err();
        assert!(reason.contains("Credit would become Debit"), "{reason}");
    }
    assert_eq!(result(&cluster, COPY).as_deref(), Ok(CREDIT));
    assert_eq!(result_with(&cluster, option, "SELECT w FROM a").as_deref(), Ok(DEBIT));
}
