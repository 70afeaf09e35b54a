//! A time that reaches a schema keeps its nanoseconds, or its row is rejected.

use vltava_schemas::SchemaType;
use vltava_streams::testing::TestRecord;

use crate::copies::with_field;
use crate::lost::{PATHS, fields, in_format, result};
use crate::support::Cluster;

const NANOS: &str = r#"{"type":"long","logicalType":"timestamp-nanos"}"#;

#[test]
fn nanoseconds_are_kept_or_need_a_cast() {
    let avro = with_field(NANOS);
    let protobuf = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto';
        message R { google.protobuf.Timestamp w = 1; }";
    let json = r#"{"type":"object","properties":{"w":{"type":"string","format":"date-time"}}}"#;
    let text =
        |digits: &str| format!(r#"{{"w":"1970-01-01T00:00:00.{digits}+00:00"}}"#).into_bytes();
    let others = [
        "SELECT ARRAY[$] #> coalesce(ARRAY['0'], NULL) AS w FROM a",
        "SELECT max($) AS w FROM a GROUP BY _key",
        "SELECT $ AS w FROM a GROUP BY $",
    ];
    // The times are 1,001 and 1,000 nanoseconds after 1970.
    for (format, schema, exact, cut) in [
        (SchemaType::Avro, &*avro, vec![0xd2, 15], vec![0xd0, 15]),
        (SchemaType::Protobuf, protobuf, vec![0, 10, 3, 16, 0xe9, 7], vec![0, 10, 3, 16, 0xe8, 7]),
        (SchemaType::Json, json, text("000001001"), text("000001")),
    ] {
        let subjects = [("a-value", schema), ("b-value", schema)];
        for subjects in [&subjects[..], &subjects[1..]] {
            let [new, even] = [&exact, &cut].map(|it| in_format(format, schema, it, subjects));
            let old = Cluster { has_first_dialect: true, ..new.clone() };
            for copy in ["SELECT w FROM a", "SELECT w FROM WORKER(echo, a, _key)", PATHS[8]] {
                assert_eq!(result(&new, copy).as_ref(), Ok(&exact), "{format}: {copy}");
            }
            assert_eq!(result(&new, &format!("{} WHERE _offset > 0", PATHS[0])), Ok(Vec::new()));
            for path in PATHS.iter().chain(&others).filter(|it| **it != PATHS[8]) {
                if format == SchemaType::Json && subjects.len() == 1 {
                    // Without a subject, it stays a text.
                    assert_eq!(result(&new, path).as_ref(), Ok(&exact), "{path}");
                } else {
                    let reason = result(&new, path).expect_err(path);
                    assert!(reason.contains("cast it to timestamptz"), "{path}: {reason}");
                }
                let cast = result(&new, &path.replace('$', "w::timestamptz"));
                assert_eq!(
                    [cast.as_ref(), result(&even, path).as_ref()],
                    [Ok(&cut); 2],
                    "{format}: {path}"
                );
                assert!(result(&old, path).is_ok(), "{format}: {path}");
            }
        }
    }
}

#[test]
fn plain_json_in_a_topic_with_a_subject_needs_the_same_cast() {
    let [new, even] = ["000001001", "000001000"].map(|digits| {
        let mut cluster = fields(NANOS, &[], NANOS);
        let json = format!(r#"{{"w":"1970-01-01T00:00:00.{digits}Z"}}"#);
        cluster.records[0].1 = TestRecord::new("k", json);
        cluster
    });
    let old = Cluster { has_first_dialect: true, ..new.clone() };
    assert_eq!(result(&new, "SELECT w FROM a"), Ok(vec![0xd2, 15]));
    assert_eq!(result(&new, &format!("{} WHERE _offset > 0", PATHS[0])), Ok(Vec::new()));
    for path in PATHS {
        let query = path.replace('$', "coalesce(w, NULL)");
        let reason = result(&new, &query).expect_err(path);
        assert!(reason.contains("w would lose its nanoseconds"), "{path}: {reason}");
        let cast = path.replace('$', "w::timestamptz");
        for (cluster, query) in [(&new, &cast), (&even, &query), (&old, &query)] {
            assert_eq!(result(cluster, query), Ok(vec![0xd0, 15]), "{query}");
        }
    }
}

#[test]
fn stripping_nulls_cuts_no_nanoseconds() {
    let query = "SELECT jsonb_strip_nulls(to_jsonb(w)) AS w FROM a";
    let reason = result(&fields(NANOS, &[0xd2, 15], NANOS), query).unwrap_err();
    assert!(reason.contains("w would lose its nanoseconds"), "{reason}");
}

#[test]
fn milliseconds_need_date_trunc() {
    let cluster = fields(NANOS, &[0xd2, 15], &NANOS.replace("nanos", "millis"));
    let reason = result(&cluster, "SELECT w FROM a").unwrap_err();
    assert!(reason.contains("date_trunc"), "{reason}");
    assert_eq!(result(&cluster, "SELECT date_trunc('milliseconds', w) AS w FROM a"), Ok(vec![0]));
}

#[test]
fn union_of_sealed_and_unsealed_inputs_cuts_no_nanoseconds() {
    let source = with_field(&format!(r#"{NANOS}}},{{"name":"x","type":"string""#));
    let subjects = [("a-value", &*source), ("b-value", &with_field(NANOS))];
    let cluster = in_format(SchemaType::Avro, &source, b"\xd2\x0f\x02x", &subjects);
    for columns in ["*", "w"] {
        let query = |plain: u8, sealed: u8| {
            format!(
                "SELECT w FROM (SELECT {columns} FROM a WHERE _offset = {plain} UNION ALL \
                 SELECT {columns} FROM SEAL((SELECT * FROM a WHERE _offset = {sealed}), 'keys', x))"
            )
        };
        assert_eq!(result(&cluster, &query(1, 0)), Ok(vec![0xd2, 15]));
        let reason = result(&cluster, &query(0, 1)).unwrap_err();
        assert!(reason.contains("w would lose its nanoseconds"), "{reason}");
    }
}
