//! Compares the check of random batches with a plain loop over a model of the registry.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use vltava_protocol::record::record::{Header, Headers};
use vltava_schemas::SchemaType;
use vltava_schemas::wire::Guid;

use super::*;
use crate::schemas::{Definition, Listed, Stored, SubjectVersion};

/// Message `A` has a text, and `B` a number.
const PROTOBUF: &str =
    r#"syntax = "proto3"; message A { string s = 1; } message B { int32 n = 1; }"#;
/// The schemas with the ids 1, 2 and 3. The id 4 does not exist.
const SCHEMAS: [(SchemaType, &str); 3] = [
    (SchemaType::Avro, r#"{"type":"record","name":"A","fields":[{"name":"n","type":"int"}]}"#),
    (SchemaType::Json, r#"{"type":"integer"}"#),
    (SchemaType::Protobuf, PROTOBUF),
];
const PAYLOADS: [Payload; 8] = [
    (1, b"\x02", 0, Some("A"), true),
    (1, b"\x02\x02", 0, Some("A"), false),
    (2, b"7", 0, None, true),
    (2, b"[]", 0, None, false),
    (3, b"\0\x0a\x01a", 1, Some("A"), true),
    (3, b"\x02\x02\x08\x07", 2, Some("B"), true),
    (3, b"\x02\x02\x08", 2, Some("B"), false),
    (4, b"", 0, None, true),
];
const SUBJECTS: [&str; 6] = ["t-key", "t-value", "A", "B", "t-A", "t-B"];
const VALIDATIONS: [SchemaValidation; 3] =
    [SchemaValidation::Off, SchemaValidation::Id, SchemaValidation::Full];
const STRATEGIES: [SubjectNameStrategy; 3] =
    [SubjectNameStrategy::Topic, SubjectNameStrategy::Record, SubjectNameStrategy::TopicRecord];

/// The schema's id, the bytes, how many of them are message indexes, the name of their type, and whether they
/// are valid.
type Payload = (u32, &'static [u8], usize, Option<&'static str>, bool);

/// Pairs of an id and a subject that has it.
type Registry = Vec<(u32, &'static str)>;

/// A key or a value.
#[derive(Clone, Default, Debug)]
struct Data {
    bytes: Option<Vec<u8>>,
    header: Option<Vec<u8>>,
    /// Its index in [`PAYLOADS`], unless it names no schema.
    payload: Option<usize>,
}

fn below(random: &mut ChaCha8Rng, end: usize) -> usize {
    random.next_u32() as usize % end
}

fn guid(id: u32) -> Guid {
    Guid::from_u128(id.into())
}

/// Mostly the `usual` payload, as in real batches.
fn random_data(random: &mut ChaCha8Rng, usual: usize) -> Data {
    let payload = if below(random, 4) == 0 { below(random, PAYLOADS.len()) } else { usual };
    let (id, bytes, indexes, ..) = PAYLOADS[payload];
    let prefixed = Some([&wire::prefix(id), bytes].concat());
    let header = |name: &[u8]| Some([name, &bytes[..indexes]].concat());
    let payload = Some(payload);
    let rest = Some(bytes[indexes..].to_vec());
    match below(random, 24) {
        0 => Data { bytes: Some(b"{}".to_vec()), ..Data::default() },
        // The header wins over a prefix that earlier records have made known.
        1 => Data { bytes: prefixed, header: Some(vec![9]), payload: None },
        2..6 => Data::default(),
        6..8 => Data { bytes: rest, header: header(&wire::prefix(id)), payload },
        8..10 => Data {
            bytes: rest,
            header: header(&[&[1], &guid(id).as_bytes()[..]].concat()),
            payload,
        },
        _ => Data { bytes: prefixed, header: None, payload },
    }
}

fn is_valid(
    data: &Data,
    side: Side,
    (validation, strategy): (SchemaValidation, SubjectNameStrategy),
    registry: &Registry,
) -> bool {
    if data.bytes.is_none() || validation == SchemaValidation::Off {
        return true;
    }
    let Some((id, _, _, name, is_valid)) = data.payload.map(|at| PAYLOADS[at]) else {
        return false;
    };
    let subject = match strategy {
        SubjectNameStrategy::Topic => Some(format!("t-{}", side.name())),
        SubjectNameStrategy::Record => name.map(str::to_owned),
        SubjectNameStrategy::TopicRecord => name.map(|name| format!("t-{name}")),
    };
    subject.is_some_and(|subject| registry.iter().any(|it| it.0 == id && it.1 == subject))
        && (is_valid || validation == SchemaValidation::Id)
}

fn resolve(schemas: &[Arc<Schema>], registry: &Registry, key: SchemaKey) -> Option<Arc<Resolved>> {
    let id = match key {
        SchemaKey::Id(id) => id,
        SchemaKey::Guid(guid) => guid.as_u128() as u32,
    };
    let schema_type = SchemaType::Avro;
    let version = 1;
    let is_deleted = false;
    let timestamp = None;
    let subjects = registry.iter().filter(|it| it.0 == id).map(|it| it.1.to_owned());
    let listed = |subject| Listed { subject, version, id, schema_type, is_deleted, timestamp };
    let mut usages: Vec<_> = subjects.map(listed).collect();
    usages.sort_unstable_by(|a, b| a.subject.cmp(&b.subject));
    let subject = usages.first()?.subject.clone();
    let definition = Arc::<Definition>::default();
    let version =
        SubjectVersion { subject, version, id, guid: guid(id), is_deleted, timestamp, definition };
    let schema = Ok(Arc::clone(&schemas[id as usize - 1]));
    Some(Arc::new(Resolved { stored: Stored { version, usages }, schema, bytes: 0 }))
}

fn pass(mut check: SchemaCheck<'_>, records: &[[Data; 2]]) -> Result<(), Objection> {
    let mut buffer = Vec::new();
    for (offset_delta, [key, value]) in (0..).zip(records) {
        let headers = [(Side::Key, key), (Side::Value, value)].map(|(side, data)| Header {
            key: if data.header.is_some() { side.header().as_bytes() } else { b"trace" },
            value: data.header.as_deref(),
        });
        let count = if key.header.is_some() || value.header.is_some() { 2 } else { 0 };
        let (key, value) = (key.bytes.as_deref(), value.bytes.as_deref());
        let headers = Headers::write(&headers[..count], &mut buffer);
        check.visit(&Record {
            attributes: 0,
            timestamp_delta: 0,
            offset_delta,
            key,
            value,
            headers,
        });
    }
    check.finish()
}

#[test]
fn random_batches_get_the_verdict_of_a_plain_loop_whatever_is_cached() {
    let schemas = SCHEMAS.map(|(format, text)| Arc::new(Schema::parse(format, text, &[]).unwrap()));
    let mut accepted = 0;
    for seed in 0..2_000 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let all = (1..=3).flat_map(|id| SUBJECTS.map(|subject| (id, subject)));
        let registry: Registry = all.filter(|_| below(random, 6) > 0).collect();
        // The cache lacks the newest registrations.
        let stale: Registry = registry.iter().copied().filter(|_| below(random, 3) == 0).collect();
        let [key, value] =
            [(); 2].map(|()| (VALIDATIONS[below(random, 3)], STRATEGIES[below(random, 3)]));
        let usual = [0, 2, 4, 5][below(random, 4)];
        let records: Vec<_> =
            (0..=below(random, 5)).map(|_| [(); 2].map(|()| random_data(random, usual))).collect();
        let is_valid = |[k, v]: &[Data; 2]| {
            is_valid(k, Side::Key, key, &registry) && is_valid(v, Side::Value, value, &registry)
        };
        let cache = |key, _: &str| resolve(&schemas, &stale, key);
        let rules = SchemaRules { key, value };
        let mut responses = Responses::new();
        let mut rounds = 0;
        let rejected = loop {
            let check = SchemaCheck::new("t", rules, (&cache, &responses), Duration::from_hours(1));
            match pass(check, &records) {
                Ok(()) => break Vec::new(),
                Err(Objection::Invalid(rejected)) => break rejected.record_errors,
                Err(Objection::TooSlow) => panic!("seed {seed}"),
                Err(Objection::Unresolved(questions)) => {
                    responses.extend(questions.into_iter().map(|it| {
                        let response = resolve(&schemas, &registry, it.key)
                            .filter(|found| it.is_satisfied_by(found));
                        (it, response)
                    }));
                }
            }
            rounds += 1;
            assert!(rounds <= 2, "seed {seed}");
        };
        assert_eq!(rejected.is_empty(), records.iter().all(is_valid), "seed {seed}: {rejected:?}");
        assert!(rejected.iter().all(|(at, _)| !is_valid(&records[*at as usize])), "seed {seed}");
        accepted += usize::from(rejected.is_empty());
    }
    assert!((500..1_500).contains(&accepted), "{accepted}");
}

#[test]
fn work_for_a_hostile_batch_is_bounded() {
    let schemas = [Arc::new(Schema::parse(SCHEMAS[0].0, SCHEMAS[0].1, &[]).unwrap())];
    let cache = |key, _: &str| resolve(&schemas, &vec![(1, "t-value")], key);
    let value = (SchemaValidation::Full, SubjectNameStrategy::Topic);
    let rules = SchemaRules { value, ..SchemaRules::default() };
    let responses = Responses::new();
    let judge = |ids: &mut dyn Iterator<Item = u32>, decoding_max| {
        let bytes = ids.map(|id| Some([&wire::prefix(id)[..], b"\x02"].concat()));
        let records: Vec<_> =
            bytes.map(|bytes| [Data::default(), Data { bytes, ..Data::default() }]).collect();
        pass(SchemaCheck::new("t", rules, (&cache, &responses), decoding_max), &records)
    };
    let slow = judge(&mut std::iter::repeat_n(1, CLOCK_INTERVAL as usize), Duration::ZERO);
    assert!(matches!(slow, Err(Objection::TooSlow)), "{slow:?}");
    let large =
        Data { bytes: Some([&wire::prefix(2)[..], &[0; LARGE_BYTES]].concat()), ..Data::default() };
    let check = SchemaCheck::new("t", rules, (&cache, &responses), Duration::ZERO);
    let slow = pass(check, &[[Data::default(), large]]);
    assert!(matches!(slow, Err(Objection::TooSlow)), "{slow:?}");
    let Err(Objection::Invalid(rejected)) = judge(&mut (1..5_000), Duration::from_hours(1)) else {
        panic!("the batch is not rejected");
    };
    assert!(rejected.message.ends_with("exceeds the limit of 1000 schemas in one batch"));
    assert_eq!(rejected.record_errors.len(), RECORD_ERRORS_MAX);
}
