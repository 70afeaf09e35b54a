//! Hostile requests of every API, generated from the schemas: each list repeated, each string long, nested or
//! full of control characters, and each number at its ends.
//!
//! They are variants of the valid calls in [`permissions`], and of invented requests in the oldest and the
//! newest version that is served. Each request must stay within the bounds below, and the log must have no
//! panic and no unescaped text of a client. A new API needs a row in `tests/fuzz/served.rs`.
//!
//! The variants with thousands of entries take most of the time. The longest form of each list is sent for
//! the first example of every API, and a seeded sample of the others. `VLTAVA_TEST_SCALE=10` sends all, and
//! longer ones.

mod mutations;
pub(super) mod postgres;
mod schema;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_metadata::shell::is_hidden;
use vltava_protocol::frame::{FRAME_LENGTH_BYTES, parse_head};
use vltava_tests::harness::{self, Broker, BrokerOptions, RawClient, Tested, requests};

use self::mutations::{FEW, FORGED, Names, VERY_MANY, Value, Variant, encode, hostile_texts};
use self::schema::{Length, SCHEMAS, Schema};
use super::costs;
use crate::suite::BINARY;
use crate::suite::security::permissions;

/// The most CPU time for a request, and for each entry of a repeated list, in a build without
/// optimization. It stands for the work, which cannot be counted from outside of a process. An audit event
/// for each entry takes two thirds of it on a slow core. Comparing each entry of the longest list with all
/// others takes more than all of it.
const CPU_TIME_MAX: Duration = Duration::from_secs(5);
const CPU_TIME_PER_ENTRY_MAX: Duration = Duration::from_micros(100);
/// The most that one request may add to the broker's memory at any time.
const MEMORY_BYTES_MAX: u64 = 128 << 20;
/// A request that repeats an entry may get the state that it names once, and a multiple of its own size.
const STATE_BYTES_MAX: usize = 128 << 10;
const AMPLIFICATION_MAX: usize = 50;
/// The sample has one in this many variants.
const SAMPLE: u32 = 10;
const LOG_LINE_BYTES_MAX: usize = 16 << 10;
/// These continue after their timeout. With a short one, their cost would be charged to a later request.
const CHANGES_WITH_TIMEOUT: [ApiKey; 4] = [
    ApiKey::AlterPartitionReassignments,
    ApiKey::CreatePartitions,
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
];

/// A request whose variants are sent.
struct Example {
    /// The requests that must come before it on its connection, with their length prefixes.
    before: Vec<Vec<u8>>,
    version: i16,
    values: Vec<Value>,
}

pub(super) fn requests_without_permissions_are_bounded() -> Tested {
    attack_all("User:admin")
}

pub(super) fn requests_with_permissions_are_bounded() -> Tested {
    attack_all("User:admin;User:ANONYMOUS")
}

/// The hostile client is `ANONYMOUS`, because each request has a connection of its own and logins are slow.
fn attack_all(super_users: &str) -> Tested {
    let options = BrokerOptions::new(BINARY)
        .secured()
        // Otherwise, a request that reuses the memory of an earlier one seems to need less.
        .environment("MIMALLOC_PURGE_DELAY", "0")
        .set("super.users", super_users)
        .set("auto.create.topics.enable", "false")
        .set("group.initial.rebalance.delay.ms", "0")
        .set("group.min.session.timeout.ms", "1");
    let mut broker = Broker::start(options)?;
    let mut admin = connect_as_admin(&broker)?;
    let advertised = requests::advertised(&mut admin)?;
    for key in advertised.keys() {
        assert!(
            SCHEMAS.iter().any(|schema| schema.key == *key),
            "API {key} needs a row in served.rs"
        );
    }
    let mut failures = Vec::new();
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let share = harness::rounds(1).min(SAMPLE);
    for schema in SCHEMAS {
        for (at, example) in examples(&mut admin, schema, &advertised)?.iter().enumerate() {
            for variant in requests_of(schema, example) {
                let is_required = variant.repeats <= FEW || at == 0 && variant.repeats == VERY_MANY;
                if !is_required && !random.random_ratio(share, SAMPLE) {
                    continue;
                }
                if let Err(failed) = attack(&broker, example, &variant) {
                    let name = schema.api().name;
                    let reason = failed.message().unwrap_or_default();
                    failures
                        .push(format!("{name} v{}, {}: {reason}", example.version, variant.label));
                    assert!(broker.is_running()?, "the broker has exited: {failures:#?}");
                }
            }
        }
    }
    check_log(&broker, failures)
}

/// Fails if there are failures so far, or unsafe lines in the log.
fn check_log(broker: &Broker, mut failures: Vec<String>) -> Tested {
    failures.extend(
        broker
            .stderr()?
            .split('\n')
            .filter(|line| is_unsafe(line))
            .map(|line| format!("in the log: {:?}", &line[..line.floor_char_boundary(300)])),
    );
    assert!(failures.is_empty(), "{failures:#?}");
    Ok(())
}

fn connect_as_admin(broker: &Broker) -> Tested<RawClient> {
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let password = settings.split("password=\"").nth(1).and_then(|rest| rest.split('"').next());
    let mut admin = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    admin.log_in("admin", password.ok_or("no password in the client settings")?)?;
    Ok(admin)
}

/// Creates new state for an API, and returns requests that name it.
fn examples(
    admin: &mut RawClient,
    schema: &Schema,
    advertised: &BTreeMap<i16, (i16, i16)>,
) -> Tested<Vec<Example>> {
    let name = costs::create_state(admin)?;
    // A group with members rejects these from others.
    let needs_empty_group = [ApiKey::OffsetCommit, ApiKey::OffsetDelete, ApiKey::JoinGroup];
    if !needs_empty_group.iter().any(|key| *key as i16 == schema.key) {
        costs::add_member(admin, &name, STATE_BYTES_MAX / 2)?;
    }
    let names = Names { name: &name, topic_id: requests::topic_id(admin, &name)? };
    let mut examples = Vec::new();
    for mut before in permissions::record_calls(admin, schema.key, &name)? {
        let last = before.pop().ok_or("a call without a request")?;
        let mut body = Bytes::from(last).split_off(FRAME_LENGTH_BYTES);
        let head = parse_head(&mut body)?;
        assert_eq!(head.api_key, schema.key, "a call ends with a request of its API");
        let version = head.api_version;
        let mut rest = &body[..];
        let values = mutations::parse(&schema.fields(version), &mut rest, &names);
        assert!(rest.is_empty(), "the schema of {} v{version} is incomplete", schema.api().name);
        examples.push(Example { before, version, values });
    }
    let (min, max) = advertised.get(&schema.key).copied().unwrap_or((0, i16::MAX));
    for version in [max.min(schema.api().max), min.max(schema.api().min)] {
        if examples.iter().all(|example| example.version != version) {
            let mut values = mutations::invent(&schema.fields(version), &names);
            if CHANGES_WITH_TIMEOUT.iter().any(|key| *key as i16 == schema.key) {
                extend_timeout(&mut values);
            }
            examples.push(Example { before: Vec::new(), version, values });
        }
    }
    Ok(examples)
}

/// Sets the timeout of one of [`CHANGES_WITH_TIMEOUT`], which is its only 32-bit number outside of lists.
fn extend_timeout(values: &mut [Value]) {
    for value in values {
        if matches!(value, Value::Number(bytes) if bytes.len() == size_of::<i32>()) {
            *value = Value::Number(60_000_i32.to_be_bytes().into());
        }
    }
}

/// The variants of an example, with their headers.
fn requests_of(schema: &Schema, example: &Example) -> Vec<Variant> {
    let request = |client_id: &str, body: &[u8]| {
        let client_id = Value::Text(Length::Short, Some(client_id.into())).encode();
        let tags: &[u8] =
            if schema.api().request_header_version(example.version) >= 2 { &[0] } else { &[] };
        let key = schema.key.to_be_bytes();
        let version = example.version.to_be_bytes();
        [&key[..], &version, &[0; 4], &client_id, tags, body].concat()
    };
    let valid = encode(&example.values);
    let of_client_id = hostile_texts().into_iter().map(|(label, client_id)| Variant {
        label: format!("client id {label}"),
        bytes: request(&client_id, &valid),
        repeats: 0,
    });
    let of_body = mutations::variants(&example.values).into_iter().map(|variant| Variant {
        label: format!("field {}", variant.label),
        bytes: request("hostile", &variant.bytes),
        ..variant
    });
    // The repeated lists first: other variants may remove the state that they refer to.
    let mut all: Vec<_> = of_body.chain(of_client_id).collect();
    all.sort_by_key(|variant| variant.repeats == 0);
    all
}

/// Sends one request. The broker may respond to it or close the connection. Errors: a bound is exceeded.
fn attack(broker: &Broker, example: &Example, request: &Variant) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    for earlier in &example.before {
        client.send_bytes(earlier)?;
        client.read_frame()?;
    }
    // A request that is too large is rejected before it is sent completely. Closing the sending side ends
    // the requests that would wait for records or for other members.
    check_bounds(broker, request, || {
        let is_sent = client.send_frame(&request.bytes).and_then(|()| client.finish()).is_ok();
        let response = if is_sent { client.read_frame()? } else { None };
        Ok(response.map_or(0, |frame| frame.len()))
    })
}

/// Measures what `send` costs the broker. It returns the size of the response.
fn check_bounds(
    broker: &Broker,
    request: &Variant,
    send: impl FnOnce() -> Tested<usize>,
) -> Tested {
    broker.take_peak_bytes()?;
    let resident = broker.resident_bytes()?;
    let time = broker.cpu_time()?;
    let asked = request.bytes.len();
    let received = send()?;
    let time = broker.cpu_time()?.saturating_sub(time);
    let memory = broker.take_peak_bytes()?.unwrap_or(0).saturating_sub(resident.unwrap_or(0));
    let is_amplified =
        request.repeats == FEW && received > STATE_BYTES_MAX + AMPLIFICATION_MAX * asked;
    let time_max = CPU_TIME_MAX + CPU_TIME_PER_ENTRY_MAX * request.repeats as u32;
    if time > time_max || memory > MEMORY_BYTES_MAX || is_amplified {
        return Err(format!(
            "{asked} bytes cost {time:?}, {memory} of memory, {received} of response"
        )
        .into());
    }
    Ok(())
}

fn is_unsafe(line: &str) -> bool {
    line.starts_with(FORGED)
        || line.contains(is_hidden)
        || line.contains("panicked")
        || line.len() > LOG_LINE_BYTES_MAX
}
