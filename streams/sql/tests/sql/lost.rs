//! A value that reaches a schema without its record keeps its branch and its digits, or is rejected.

use vltava_protocol::ids::{PartitionIndex, TopicName};
use vltava_protocol::record::compression::Codec;
use vltava_schemas::{SchemaType, wire};
use vltava_sql::parse;
use vltava_streams::REASON_HEADER;
use vltava_streams::testing::{Stepper, TestRecord};

use crate::copies::with_field;
use crate::support::{Cluster, batch};
use crate::workers::respond;

const INT: &str = r#""int""#;
const LONG: &str = r#""long""#;
const FLOAT: &str = r#""float""#;
const DOUBLE: &str = r#""double""#;
const STRING: &str = r#""string""#;
const BYTES: &str = r#""bytes""#;
const NULL: &str = r#""null""#;
const ENUM: &str = r#"{"type":"enum","name":"E","symbols":["YWJj"]}"#;
const MAP: &str = r#"{"type":"map","values":"long"}"#;
const CREDIT: &str = r#"{"type":"record","name":"Credit","fields":[{"name":"n","type":"long"}]}"#;
const DEBIT: &str = r#"{"type":"record","name":"Debit","fields":[{"name":"n","type":"long"}]}"#;
const FEE: &str = r#"{"type":"record","name":"Fee","fields":[{"name":"fee","type":"long"}]}"#;
/// A later version of `DEBIT`. Its new field takes no bytes.
const GROWN: &str = r#"{"type":"record","name":"Debit","fields":[{"name":"n","type":"long"},
    {"name":"memo","type":"null","default":null}]}"#;
/// 2^53 + 1, which no double holds.
const LARGE: &[u8] = &[0x82, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x20];

/// A type, a value of it, and the other types that take the JSON of that value.
const VALUES: [(&str, &[u8], &[&str]); 9] = [
    (LONG, &[10], &[INT]),
    (LONG, LARGE, &[DOUBLE]),
    (DOUBLE, &5_f64.to_le_bytes(), &[LONG, FLOAT]),
    (DOUBLE, &f64::INFINITY.to_le_bytes(), &[STRING]),
    (STRING, b"\x08YWJj", &[BYTES, ENUM]),
    (BYTES, b"\x06abc", &[STRING]),
    (ENUM, &[0], &[STRING]),
    (MAP, b"\x02\x02n\x0a\x00", &[CREDIT]),
    (DEBIT, &[10], &[CREDIT, MAP]),
];

/// Each of them passes on the value at `$`.
pub(crate) const PATHS: [&str; 12] = [
    "SELECT coalesce($, NULL) AS w FROM a",
    "SELECT CASE WHEN _offset = 0 THEN $ ELSE 'x' END AS w FROM a",
    "SELECT e AS w FROM a, UNNEST(ARRAY[$]) AS e",
    "SELECT (array_agg($))[1] AS w FROM a GROUP BY _key",
    "SELECT jsonb_build_object('x', ARRAY[$], 'y', 1) #> '{x,0}' AS w FROM a",
    "SELECT jsonb_build_object('x', $) -> 'x' AS w FROM a",
    "SELECT $ AS w FROM a UNION ALL SELECT v AS w FROM s WHERE _offset < 0",
    "SELECT w FROM (SELECT $ AS v FROM a) MATCH_RECOGNIZE (MEASURES x.v AS w PATTERN (x) DEFINE x AS true)",
    "SELECT $ AS w FROM (SELECT 1 AS one FROM s) AS s JOIN TABLE(a) AS t ON t._key = s._key",
    "SELECT WORKER.echo($) AS w FROM a",
    "SELECT * FROM WORKER(echo, (SELECT $ AS w FROM a), _key)",
    "SELECT coalesce($, NULL) AS w FROM TABLE(a)",
];

/// The same, for constructs that only dialect 2 has.
const NEW_PATHS: [&str; 3] = [
    "SELECT first_value($) OVER (ORDER BY _key) AS w FROM TABLE(a)",
    "SELECT arg_max($, _key) AS w FROM TABLE(a) GROUP BY _key",
    "SELECT w FROM (SELECT (SELECT x.w FROM (SELECT $ AS w FROM TABLE(a)) x) AS w FROM TABLE(a)) \
     WHERE w IS NOT NULL",
];

fn union(types: &[&str]) -> String {
    format!("[{}]", types.join(","))
}

fn in_branch(position: usize, value: &[u8]) -> Vec<u8> {
    [&[2 * position as u8][..], value].concat()
}

/// The topic `a` with one record of the schema `writer`, and a stream `s` that can look it up.
fn topics(writer: &str, payload: &[u8], subjects: &[(&str, &str)]) -> Cluster {
    in_format(SchemaType::Avro, writer, payload, subjects)
}

/// Like [`topics`], in any format.
pub(crate) fn in_format(
    format: SchemaType,
    writer: &str,
    payload: &[u8],
    subjects: &[(&str, &str)],
) -> Cluster {
    let mut cluster = Cluster::default();
    for (subject, schema) in [("other", writer)].iter().chain(subjects) {
        cluster.register(subject, format, schema);
    }
    cluster.send("a", TestRecord::new("k", [&wire::prefix(1)[..], payload].concat()));
    cluster.send("s", TestRecord::new("k", "{}"));
    cluster
}

/// The same, with the types of the field `w` in `a` and `b`.
pub(crate) fn fields(source: &str, payload: &[u8], target: &str) -> Cluster {
    let source = with_field(source);
    topics(&source, payload, &[("a-value", &source), ("b-value", &with_field(target))])
}

/// The payload of the value or else the key that a pipeline writes, or why it or the record is rejected.
pub(crate) fn result(cluster: &Cluster, query: &str) -> Result<Vec<u8>, String> {
    let options =
        if query.contains("PATTERN") { "WITH (within = INTERVAL '1 minute')" } else { "" };
    result_with(cluster, options, query)
}

pub(crate) fn result_with(
    cluster: &Cluster,
    options: &str,
    query: &str,
) -> Result<Vec<u8>, String> {
    let text = format!("CREATE PIPELINE p {options} AS INSERT INTO b {}", query.replace('$', "w"));
    // Dialect 3 would give the text in this path the type of the value, and reject it.
    let has_third_dialect = cluster.has_third_dialect && !query.contains("ELSE 'x'");
    let plan = Cluster { has_third_dialect, ..cluster.clone() }.plan(&parse(&text).unwrap()[0]);
    let plan = plan.map_err(|it| format!("CREATE: {}; {}", it.message, it.help))?.unwrap();
    let partitions = plan.reads.iter().map(|read| (read.topic.clone(), 1)).collect();
    let mut stepper =
        Stepper::new(plan.topology("p", None).build().unwrap(), &partitions, 1).unwrap();
    let mut results = Vec::new();
    let mut note = |topic: &str, _: bool, record: TestRecord| {
        // A group whose result fails is also deleted.
        if topic == "b" && record.value.is_some() {
            let part = record.value.filter(|it| it[0] == 0).or(record.key);
            results.push(Ok(part.unwrap().split_off(5)));
        } else if let Some((_, reason)) = record.headers.iter().find(|it| it.0 == REASON_HEADER) {
            results.push(Err(String::from_utf8(reason.clone().unwrap()).unwrap()));
        }
    };
    for (topic, record) in
        cluster.records.iter().filter(|it| plan.reads.iter().any(|read| read.topic == it.0))
    {
        let records = batch(0, Codec::None, std::slice::from_ref(record));
        stepper.feed(&TopicName::new(topic), PartitionIndex(0), records);
        loop {
            let has_more = stepper.step(&mut note).unwrap();
            if let Some(key) = stepper.wanted_schema() {
                stepper.provide_schema(key, &cluster.named(key));
            } else if let Some((worker, call)) = stepper.next_call() {
                stepper.answer(&respond(&worker, &call.body)).unwrap();
            } else if !has_more {
                break;
            }
        }
    }
    assert!(results.len() <= 1, "{query}: {results:?}");
    results.pop().unwrap_or(Ok(Vec::new()))
}

/// Calls `check` for each combination of types, with the only payload that is right, if there is one. The
/// last argument says whether the record has a union.
fn each_case(subject: &str, mut check: impl FnMut(&Cluster, Option<Vec<u8>>, bool)) {
    for (own, value, rivals) in VALUES {
        for &rival in rivals {
            let later = if own == DEBIT { GROWN } else { own };
            let mut targets = vec![
                (union(&[rival, own]), Some(1)),
                (union(&[later, NULL, rival]), Some(0)),
                (union(&[FEE, later]), Some(1)),
                (union(&[rival, FEE]), None),
            ];
            for (is_union, writer) in [(false, union(&[NULL, own])), (true, union(&[rival, own]))] {
                targets.extend(is_union.then(|| (rival.to_owned(), None)));
                let versions = [&writer, &union(&[rival, later]), rival].map(with_field);
                for (target, position) in &targets {
                    let target =
                        if subject == "b-key" { target.clone() } else { with_field(target) };
                    for version in versions.iter().map(Some).chain([None]) {
                        let mut subjects = vec![(subject, &*target)];
                        subjects.extend(version.map(|it| ("a-value", &**it)));
                        let cluster = topics(&versions[0], &in_branch(1, value), &subjects);
                        check(&cluster, position.map(|it| in_branch(it, value)), is_union);
                    }
                }
            }
        }
    }
}

fn schemas(cluster: &Cluster) -> Vec<&str> {
    cluster.schemas.iter().map(|it| it.1.schema.text()).collect()
}

#[test]
fn value_keeps_its_branch_on_every_path_or_is_rejected() {
    for path in PATHS.into_iter().chain(NEW_PATHS) {
        let (mut written, mut repaired) = (0, 0);
        each_case("b-value", |cluster, expected, is_union| {
            let all = schemas(cluster);
            // A worker that gets a single type other than a record may compute any type from it.
            if path.contains("WORKER")
                && expected.is_none()
                && !is_union
                && !all[0].contains("Debit")
            {
                return;
            }
            match result(cluster, path) {
                Ok(value) => {
                    assert_eq!(Some(value), expected, "{path}: {all:?}");
                    written += 1;
                }
                Err(reason) => {
                    let Some((_, tag)) = reason.split_once("its topic is read: ") else { return };
                    let (tag, _) = tag.split_once("; for min or max").unwrap();
                    let tagged = result(cluster, &path.replace('$', tag));
                    // A record of another version can have a second reason to fail.
                    if tagged.is_ok() || all.get(2).is_none_or(|it| *it == all[0]) {
                        assert_eq!(tagged.clone().ok(), expected, "{path}: {all:?}, {tagged:?}");
                        repaired += 1;
                    }
                }
            }
        });
        assert!(written > 40 && repaired > 10, "{path}: {written}, {repaired}");
    }
}

#[test]
fn key_keeps_its_branch_and_the_bytes_of_release_1_0_or_is_rejected() {
    let query = "SELECT count(*) AS n FROM a GROUP BY w";
    let mut written = 0;
    each_case("b-key", |cluster, expected, _| {
        if let Ok(key) = result(cluster, query) {
            let old = result(&Cluster { has_first_dialect: true, ..cluster.clone() }, query);
            assert_eq!(
                (Some(&key), Ok(&key)),
                (expected.as_ref(), old.as_ref()),
                "{:?}",
                schemas(cluster)
            );
            written += 1;
        }
    });
    assert!(written > 40, "{written}");
}

#[test]
fn key_that_release_1_0_wrote_as_a_string_needs_a_cast() {
    let source = with_field(LONG);
    let key = union(&[STRING, LONG]);
    let new = topics(&source, &[10], &[("a-value", &source), ("b-key", &key)]);
    let old = Cluster { has_first_dialect: true, ..new.clone() };
    for query in ["SELECT count(*) AS n FROM a GROUP BY $", "SELECT * FROM WORKER(echo, a, $)"] {
        assert_eq!(result(&old, query), Ok(b"\0\x025".to_vec()));
        assert!(result(&new, query).unwrap_err().contains("cast the key to text"));
        assert_eq!(result(&new, &query.replace('$', "w::text")), result(&old, query));
    }
    let deep = "SELECT count(*) AS n FROM a GROUP BY ARRAY[w] #> coalesce(ARRAY['0'], NULL)";
    let reason = result(&new, deep).unwrap_err();
    assert!(reason.contains("could become string"), "{reason}");
    let in_field = topics(&source, &[10], &[("a-value", &source), ("b-key", &with_field(&key))]);
    let reason = result(&in_field, "SELECT count(*) AS n FROM a GROUP BY w").unwrap_err();
    assert!(reason.ends_with("jsonb_build_object, or use keys without a union"), "{reason}");
    let whole = "SELECT count(*) AS n FROM a GROUP BY jsonb_build_object('w', w)";
    assert_eq!(result(&in_field, whole), Ok(vec![2, 10]));
}

/// The topic `a` with one key of the schema `writer`.
fn keyed(writer: &str, payload: &[u8], subjects: &[(&str, &str)]) -> Cluster {
    let mut cluster = topics(writer, payload, subjects);
    let record = &mut cluster.records[0].1;
    record.key = record.value.replace(br#"{"x":1}"#.to_vec());
    cluster
}

#[test]
fn text_for_a_union_in_the_only_field_of_a_key_needs_the_whole_record() {
    let both = with_field(&union(&[NULL, STRING, LONG]));
    for key in ["_key", "coalesce(_key, 'y')", "w", "w::text"] {
        let with_text = |text: &str| {
            let mut cluster = Cluster::default();
            cluster.register("b-key", SchemaType::Avro, &both);
            cluster.send("a", TestRecord::new(text, format!(r#"{{"w":"{text}"}}"#)));
            cluster
        };
        for query in ["SELECT count(*) AS n FROM a GROUP BY $", "SELECT w, $ AS _key FROM a"] {
            let whole = query.replace('$', &format!("jsonb_build_object('w', {key})"));
            let query = query.replace('$', key);
            let new = with_text("5");
            let reason = result(&new, &query).unwrap_err();
            assert!(reason.ends_with("jsonb_build_object('w', …)"), "{reason}");
            assert_eq!(result(&new, &whole), Ok(b"\x02\x025".to_vec()));
            assert_eq!(result(&with_text("x"), &query), Ok(b"\x02\x02x".to_vec()));
            assert_eq!(
                result(&Cluster { has_first_dialect: true, ..new }, &query),
                Ok(vec![4, 10])
            );
        }
    }
}

#[test]
fn key_inside_another_key_needs_a_cast_if_either_has_a_union() {
    let both = union(&[STRING, LONG]);
    let query = "SELECT count(*) AS n FROM a GROUP BY _key, x";
    let pair = |ty: &str| with_field(&format!(r#"{ty}}},{{"name":"x","type":"long""#));
    let (open, text) = (pair(&both), pair(STRING));
    let long = keyed(LONG, &[10], &[("a-key", LONG), ("b-key", &open)]);
    assert_eq!(result(&long, &query.replace("_key", "_key::bigint")), Ok(vec![2, 10, 2]));
    for (new, string) in [
        (long, &b"\0\x025\x02"[..]),
        (keyed(LONG, &[10], &[("a-key", STRING), ("b-key", &open)]), b"\0\x025\x02"),
        (keyed(&both, &[2, 10], &[("a-key", &both), ("b-key", &text)]), b"\x025\x02"),
    ] {
        assert!(result(&new, query).unwrap_err().ends_with("such as _key::text"));
        assert_eq!(result(&new, &query.replace("_key", "_key::text")).as_deref(), Ok(string));
        let old = Cluster { has_first_dialect: true, ..new };
        assert_eq!(result(&old, query).as_deref(), Ok(string));
    }
    let string = keyed(STRING, b"\x025", &[("a-key", STRING), ("b-key", &open)]);
    assert_eq!(result(&string, query), Ok(b"\0\x025\x02".to_vec()));
}

#[test]
fn key_of_any_version_and_shape_keeps_its_branch_or_is_rejected() {
    let pair = |ty: &str| with_field(&format!(r#"{ty}}},{{"name":"x","type":"long""#));
    let whole = ["SELECT x, $ AS _key FROM a", "SELECT count(*) AS n FROM a GROUP BY $"];
    let part =
        ["SELECT x, ARRAY[$, x] AS _key FROM a", "SELECT count(*) AS n FROM a GROUP BY $, x"];
    let column = [
        "SELECT $ AS w FROM a",
        "SELECT $ AS w FROM (SELECT count(*) AS n FROM a GROUP BY coalesce(_key, 'y'))",
    ];
    let mut written = 0;
    let five = &b"\x025"[..];
    for (own, value, rival) in
        [(LONG, &[10][..], STRING), (LONG, &[10], INT), (STRING, five, LONG), (BYTES, five, STRING)]
    {
        let both = union(&[rival, own]);
        let versions = [own.to_owned(), with_field(own), rival.to_owned(), with_field(rival)];
        for (subject, target, queries, rest) in [
            ("b-key", both.clone(), whole, &[][..]),
            ("b-key", with_field(&both), whole, &[]),
            ("b-key", pair(&both), part, &[2]),
            ("b-value", with_field(&both), column, &[]),
        ] {
            for (writer, version) in
                versions.iter().flat_map(|it| [(&versions[0], it), (&versions[1], it)])
            {
                let cluster = keyed(writer, value, &[("a-key", version), (subject, &target)]);
                for query in ["_key", "coalesce(_key, 'y')"]
                    .map(|key| queries.map(|it| it.replace('$', key)))
                    .concat()
                {
                    if let Ok(payload) = result(&cluster, &query) {
                        assert_eq!(
                            payload,
                            [&[2], value, rest].concat(),
                            "{query}: {:?}",
                            schemas(&cluster)
                        );
                        written += 1;
                    }
                }
            }
        }
    }
    assert!(written > 40, "{written}");
}

#[test]
fn key_of_another_shape_or_precision_needs_a_cast() {
    let both = with_field(&union(&[STRING, LONG]));
    let rounded = 2_f64.powi(53).to_le_bytes();
    for (target, key, expected) in [
        (&*both, "jsonb_build_object('w', _key::bigint)", in_branch(1, LARGE)),
        (DOUBLE, "_key::double", rounded.to_vec()),
    ] {
        let new = keyed(LONG, LARGE, &[("a-key", LONG), ("b-key", target)]);
        assert!(result(&new, "SELECT x FROM a").unwrap_err().contains("cast"));
        assert_eq!(
            result(&new, &format!("SELECT x, {key} AS _key FROM a")).as_ref(),
            Ok(&expected)
        );
        assert_eq!(
            result(&Cluster { has_first_dialect: true, ..new }, "SELECT x FROM a"),
            Ok(expected)
        );
    }
}

#[test]
fn items_of_an_array_keep_their_branches_as_the_fields_of_a_key() {
    let source = with_field(r#"{"type":"array","items":"long"}"#);
    let [ambiguous, clear] = [INT, STRING].map(|rival| {
        let key = with_field(&format!(r#"[{rival},"long"]}},{{"name":"x","type":"long""#));
        topics(&source, &[4, 10, 12, 0], &[("a-value", &source), ("b-key", &key)])
    });
    let old = Cluster { has_first_dialect: true, ..ambiguous.clone() };
    for query in ["SELECT 1 AS n, w AS _key FROM a", "SELECT count(*) AS n FROM a GROUP BY w"] {
        let reason = result(&ambiguous, query).unwrap_err();
        assert!(reason.contains("long in the field w could become int"), "{reason}");
        assert_eq!(result(&clear, query), Ok(vec![2, 10, 12]));
        assert_eq!(result(&old, query), Ok(vec![0, 10, 12]));
    }
}

#[test]
fn looked_up_record_of_an_unknown_type_keeps_its_name() {
    let query = "SELECT t.* FROM s JOIN TABLE(a) AS t ON t._key = s._key";
    let [debit, credit] =
        ["Debit", "Credit"].map(|it| format!("syntax = 'proto3'; message {it} {{ int64 n = 1; }}"));
    for (format, debit, credit, payload) in [
        (SchemaType::Avro, DEBIT, CREDIT, &[10][..]),
        (SchemaType::Protobuf, &debit, &credit, &[0, 8, 5]),
    ] {
        let same = in_format(format, debit, payload, &[("b-value", debit)]);
        assert_eq!(result(&same, query).as_deref(), Ok(payload));
        let subjects = [("a-value", credit), ("b-value", credit)];
        for subjects in [&subjects[..], &subjects[1..]] {
            let new = in_format(format, debit, payload, subjects);
            assert!(result(&new, query).unwrap_err().contains("Debit could become Credit"));
            assert_eq!(result(&new, &query.replace('*', "n")).as_deref(), Ok(payload));
            assert_eq!(
                result(&Cluster { has_first_dialect: true, ..new }, query).as_deref(),
                Ok(payload)
            );
        }
    }
}

#[test]
fn looked_up_record_is_compared_with_the_message_that_is_written() {
    let query = "SELECT t.* FROM s JOIN TABLE(a) AS t ON t._key = s._key";
    let schema =
        "syntax = 'proto3'; message Debit { int64 n = 1; } message Credit { int64 n = 1; }";
    let [debit, credit] = [&[0_u8, 8, 5][..], &[2, 2, 8, 5]].map(|payload| {
        let cluster = in_format(SchemaType::Protobuf, schema, payload, &[("b-value", schema)]);
        result_with(&cluster, "WITH (message = 'Credit')", query)
    });
    assert!(debit.unwrap_err().contains("Debit could become Credit"));
    assert_eq!(credit, Ok(vec![2, 2, 8, 5]));
}

#[test]
fn sealed_text_that_looks_like_nanoseconds_stays_sealed() {
    let query = "SELECT w FROM SEAL((SELECT * FROM a WHERE w <> ''), 'keys', w)";
    let schema = with_field(&union(&[STRING, LONG]));
    let subjects = [("a-value", &*schema), ("b-value", &schema)];
    for subjects in [&subjects[..], &subjects[1..]] {
        let mut cluster = topics(&schema, &[], subjects);
        cluster.records[0].1 = TestRecord::new("k", r#"{"w":"0.1234567"}"#);
        let sealed = result(&cluster, query).unwrap();
        assert!(sealed.len() > 20 && !sealed.ends_with(b"0.1234567"), "{sealed:?}");
    }
}

#[test]
fn remedy_for_max_tags_its_result() {
    let five = 5_f64.to_le_bytes();
    let query = "SELECT max(w) AS w FROM a GROUP BY _key";
    let cluster = fields(DOUBLE, &five, &union(&[LONG, DOUBLE]));
    let tagged = "jsonb_build_object('double', max(w))";
    assert!(result(&cluster, query).unwrap_err().contains(tagged));
    assert_eq!(result(&cluster, &query.replace("max(w)", tagged)), Ok(in_branch(1, &five)));
}

/// No flow describes these values, so only the encoder can reject them.
#[test]
fn value_that_a_worker_moves_does_not_become_another_branch_of_its_input() {
    let query = "SELECT WORKER.split(ARRAY[w]) AS w FROM a";
    let texts = with_field(&union(&[STRING, BYTES]));
    let reason = result(&fields(&union(&[CREDIT, DEBIT]), &[2, 10], CREDIT), query).unwrap_err();
    assert!(reason.contains("may have had the type Debit"), "{reason}");
    let reason =
        result(&topics(&texts, b"\x02\x06abc", &[("b-value", &texts)]), query).unwrap_err();
    assert!(reason.contains("fits both string and bytes"), "{reason}");
}

#[test]
fn computed_key_can_name_a_field_of_an_optional_record() {
    let inner = r#"{"type":"record","name":"Inner","fields":[{"name":"k","type":["int","long"]}]}"#;
    let new = fields(LONG, &[10], &union(&[NULL, inner]));
    let query = "SELECT jsonb_build_object(_key, w) AS w FROM a";
    let reason = result(&new, query).unwrap_err();
    assert!(reason.contains("could become int") && reason.contains("constant key"), "{reason}");
    let tagged = query.replace("_key, w", "'k', jsonb_build_object(type_of(w), w)");
    assert_eq!(result(&new, &tagged), Ok(vec![2, 2, 10]));
    assert_eq!(result(&Cluster { has_first_dialect: true, ..new }, query), Ok(vec![2, 0, 10]));
}

#[test]
fn whole_record_does_not_become_another_one() {
    let both = union(&[CREDIT, DEBIT]);
    for target in [CREDIT.to_owned(), union(&[CREDIT, GROWN]), union(&[CREDIT, FEE])] {
        for (writer, payload, own) in [(&*both, &[2, 10][..], &*both), (DEBIT, &[10], CREDIT)] {
            let cluster = topics(writer, payload, &[("a-value", own), ("b-value", &target)]);
            for query in [
                "SELECT * FROM WORKER(echo, a, _key)",
                "SELECT t.* FROM s JOIN TABLE(a) AS t ON t._key = s._key",
            ] {
                match result(&cluster, query) {
                    Ok(value) => assert_eq!(value, [2, 10], "{query}: {target}"),
                    Err(reason) => assert!(reason.contains("Debit"), "{reason}"),
                }
            }
        }
    }
}

#[test]
fn record_that_a_worker_moves_must_fit_only_one_branch() {
    let cluster = fields(&union(&[DEBIT, FEE]), &[0, 10], &union(&[CREDIT, GROWN]));
    let reason = result(&cluster, "SELECT WORKER.split(ARRAY[w]) AS w FROM a").unwrap_err();
    let expected = r#"fits both Credit and Debit; name its branch, as in {"<type>": …}"#;
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn ordinary_statements_are_accepted() {
    let wide = union(&[NULL, LONG, DOUBLE, STRING]);
    let half = 0.5_f64.to_le_bytes();
    let events = union(&[DEBIT, FEE, STRING]);
    let large = 1.234_567_8e12_f32.to_le_bytes();
    let mut plain = Cluster::default();
    plain.register("b-value", SchemaType::Avro, &with_field(&wide));
    plain.send("a", TestRecord::new("k", r#"{"w":5}"#));
    plain.send("s", TestRecord::new("k", "{}"));
    let unrelated = with_field(r#""string"},{"name":"x","type":["string","bytes"]"#);
    let subjects = [("a-value", &*unrelated), ("b-value", &with_field(STRING))];
    for (cluster, expected) in [
        (plain, vec![2, 10]),
        (topics(&unrelated, b"\x08Anna\0\0", &subjects), b"\x08Anna".to_vec()),
        (fields(INT, &[10], &wide), vec![2, 10]),
        (fields(STRING, b"\x025", &wide), b"\x06\x025".to_vec()),
        (fields(DOUBLE, &half, &union(&[STRING, DOUBLE])), in_branch(1, &half)),
        (fields(FLOAT, &large, FLOAT), large.to_vec()),
        (fields(&events, &[2, 10], &events), vec![2, 10]),
        (fields(&events, &[0, 10], &union(&[STRING, FEE, GROWN])), vec![4, 10]),
        (fields(&union(&[NULL, DEBIT]), &[2, 10], &union(&[NULL, CREDIT])), vec![2, 10]),
    ] {
        for path in PATHS {
            assert_eq!(
                result(&cluster, path).as_ref(),
                Ok(&expected),
                "{path}: {:?}",
                schemas(&cluster)
            );
        }
    }
}

#[test]
fn type_that_cannot_be_written_does_not_reject_the_others() {
    let (both, debit) = (union(&[CREDIT, DEBIT]), union(&[NULL, DEBIT]));
    let events = format!(r#"{{"type":"array","items":[{DEBIT},{FEE}]}}"#);
    let map = r#"{"type":"map","values":["double","long","string"]}"#;
    let case = "SELECT CASE WHEN type_of(w) = 'Debit' THEN w END AS w FROM a";
    let fees = "SELECT e AS w FROM a, UNNEST(w) AS e WHERE e.fee > 0";
    for (cluster, query, expected) in [
        (fields(&both, &[0, 10], &debit), case, &[0][..]),
        (fields(&both, &[2, 10], &debit), case, &[2, 10]),
        (fields(&events, &[4, 0, 10, 2, 12, 0], FEE), fees, &[12]),
        (
            fields(map, b"\x04\x02m\x02\x02\x02n\x04\x02x\0", STRING),
            "SELECT w -> 'n' AS w FROM a",
            b"\x02x",
        ),
    ] {
        assert_eq!(result(&cluster, query).as_deref(), Ok(expected), "{query}");
    }
    let reason = result(&fields(&both, &[0, 10], &debit), &case.replace("END", "ELSE w END"));
    assert!(reason.unwrap_err().contains("Credit in the field w"));
}

#[test]
fn concatenation_and_a_default_do_not_hide_a_value() {
    let array = |ty: &str| format!(r#"{{"type":"array","items":[{ty},"string"]}}"#);
    let query = "SELECT '[]'::jsonb || w AS w FROM a";
    let reason = result(&fields(DEBIT, &[10], &array(CREDIT)), query).unwrap_err();
    assert!(reason.contains("Debit in the field w"), "{reason}");
    let reason = result(&fields(LONG, &[10], &array(r#""int","long""#)), query).unwrap_err();
    assert!(reason.contains("long in the field w could become int"), "{reason}");
    let debits = array(DEBIT);
    let payload = [2, 0, 10, 0];
    assert_eq!(result(&fields(&debits, &payload, &debits), query), Ok(payload.to_vec()));
    let reason = result(&fields(LONG, LARGE, DOUBLE), "SELECT coalesce(w, 0.0) AS w FROM a");
    assert!(reason.unwrap_err().contains("cannot hold"));
}

#[test]
fn value_with_too_many_flows_counts_as_any_part_of_its_record() {
    let query = |length: usize| {
        let name = "x".repeat(length);
        format!(
            "SELECT jsonb_build_object('a', v, 'b', v, 'c', v, 'd', v) -> 'e' AS w \
             FROM (SELECT jsonb_build_object('{name}', w) AS v FROM a)"
        )
    };
    let both = union(&[NULL, CREDIT, DEBIT]);
    let cluster = fields(&both, &[4, 10], &both);
    assert_eq!(result(&cluster, &query(1)), Ok(vec![0]));
    assert!(result(&cluster, &query(20_000)).unwrap_err().contains(" in the field "));
}

#[test]
fn other_remedies_work() {
    let both = union(&[CREDIT, DEBIT, NULL]);
    let filtered = "SELECT coalesce(w, w) AS w FROM a WHERE type_of(w) = 'Credit'";
    let tagged =
        "SELECT CASE WHEN w IS NOT NULL THEN jsonb_build_object(type_of(w), w) END AS w FROM a";
    for (cluster, remedy, query, expected) in [
        (fields(&both, &[0, 10], CREDIT), "WHERE and type_of", filtered, &[10][..]),
        (fields(&both, &[2, 10], CREDIT), "WHERE and type_of", filtered, &[]),
        (fields(&both, &[4], &both), "tag it", tagged, &[4]),
        (fields(LONG, &[10], &union(&[INT, LONG, MAP])), "as it is", "SELECT w FROM a", &[2, 10]),
    ] {
        let reason = result(&cluster, PATHS[0]).unwrap_err();
        assert!(reason.starts_with("CREATE") && reason.contains(remedy), "{reason}");
        assert_eq!(result(&cluster, query).as_deref(), Ok(expected), "{query}");
    }
    let reason = result(&fields(LONG, &[10], &union(&[LONG, MAP])), tagged).unwrap_err();
    assert!(reason.contains("could become map"), "{reason}");
}

#[test]
fn value_is_rounded_only_by_a_cast_or_in_a_statement_of_release_1_0() {
    let time = |unit: &str| format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#);
    let array = |ty: &str| format!(r#"{{"type":"array","items":{ty}}}"#);
    let third = (1.0_f64 / 3.0).to_le_bytes();
    let paths = &PATHS[..9];
    let mut protobuf = fields(LONG, LARGE, LONG);
    protobuf.register(
        "b-value",
        SchemaType::Protobuf,
        "syntax = 'proto3'; message R { double w = 1; }",
    );
    for (new, cast, paths) in [
        (fields(LONG, LARGE, &union(&[NULL, DOUBLE])), "double", &PATHS[..]),
        (protobuf, "double", paths),
        (fields(DOUBLE, &third, FLOAT), "float", paths),
        (fields(&array(LONG), &[&[2], LARGE, &[0]].concat(), &array(DOUBLE)), "jsonb", paths),
        (fields(&time("nanos"), &[2], &time("micros")), "timestamptz", &[]),
    ] {
        let old = Cluster { has_first_dialect: true, ..new.clone() };
        for path in paths.iter().chain(&["SELECT $ AS w FROM a"]) {
            assert!(
                result(&new, path).unwrap_err().contains(&format!("to {cast}")),
                "{path}: {cast}"
            );
            let rounded = result(&new, &path.replace('$', &format!("w::{cast}")));
            assert_eq!(rounded, Ok(result(&old, path).unwrap()), "{path}: {cast}");
        }
    }
}
