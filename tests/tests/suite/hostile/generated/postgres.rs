//! The same variants and bounds for the messages of the PostgreSQL port, before and after the login.

use std::io::{ErrorKind, Read};

use postgres::types::Type;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Tested};

use super::mutations::{FEW, Value, Variant, encode, hostile_texts, variants};
use super::schema::Length;
use super::{check_bounds, check_log};
use crate::suite::BINARY;

/// The type of a message, which is empty at the start of a connection, and its fields.
type Message = (&'static str, Vec<Value>);

/// Sync and Terminate.
const END: &[u8] = b"S\0\0\0\x04X\0\0\0\x04";
/// The codes that take the place of the protocol's version.
const CANCEL_REQUEST: i32 = 80_877_102;
const SSL_REQUEST: i32 = 80_877_103;
const GSS_REQUEST: i32 = 80_877_104;

/// Statements for views, fresh reads and writes. `?` is a hostile name, and `…` repeats the previous word.
const STATEMENTS: [&str; 29] = [
    "CREATE VIEW ? AS SELECT id FROM v",
    "CREATE OR REPLACE VIEW w (?) AS SELECT id FROM v",
    "CREATE OR REPLACE VIEW w ( id…) AS SELECT id FROM v",
    "CREATE OR REPLACE VIEW w AS SELECT id FROM ?",
    "CREATE OR REPLACE VIEW w AS SELECT 1 AS one FROM v…",
    "CREATE MATERIALIZED VIEW ? AS SELECT id FROM v",
    "CREATE MATERIALIZED VIEW n (?) AS SELECT id FROM v; DROP MATERIALIZED VIEW n",
    "CREATE MATERIALIZED VIEW n WITH (? = 1) AS SELECT id FROM v",
    "CREATE MATERIALIZED VIEW n WITH (on_error = ?) AS SELECT id FROM v",
    "CREATE MATERIALIZED VIEW n AS SELECT id… FROM v",
    "ALTER VIEW ? RENAME TO w",
    "ALTER VIEW v RENAME TO ?",
    "SHOW CREATE VIEW ?",
    "REFRESH MATERIALIZED VIEW ?",
    "FLUSH ?",
    "FLUSH m…",
    "TRUNCATE ?",
    "TRUNCATE t…",
    "UPDATE t SET ? = id",
    "INSERT INTO t SELECT id… FROM t",
    "COPY t ( id…) TO STDOUT",
    "SET vltava.max_staleness = ?",
    "SET vltava.on_error = ?",
    "SET vltava.dialect = ?",
    "DROP VIEW IF EXISTS ?",
    "DROP MATERIALIZED VIEW ? CASCADE",
    "DROP VIEW IF EXISTS missing…",
    "DROP VIEW v…",
    "DROP TABLE t… CASCADE",
];
/// The entries of a long list, which still fit in a statement.
const LIST_ENTRIES: usize = 6_000;

pub(in super::super) fn messages_before_the_login_are_bounded() -> Tested {
    let mut target = Target::start(options().secured().set("postgres.ssl.enable", "false"))?;
    target.awaits_statements = false;
    target.mutate(&[], &[("", vec![int(CANCEL_REQUEST), int(1), int(1)])])?;
    target.mutate(&[], &[("", vec![int(GSS_REQUEST)]), ("", vec![int(SSL_REQUEST)])])?;
    let first = ("p", vec![text("SCRAM-SHA-256"), sized(b"n,,n=,r=nonce")]);
    target.mutate(&[], &[startup(), first, ("p", vec![text("c=biws,r=nonce,p=AAAA")])])?;
    for message in extended_query().into_iter().chain(single_messages()) {
        let response = target.send(&frames(&[startup(), message]), true)?;
        assert!(response.contains("must log in first"), "{response:?}");
    }
    check_log(&target.broker, target.failures)
}

pub(in super::super) fn messages_of_a_session_are_bounded() -> Tested {
    let mut target = Target::start(options())?;
    let table =
        "CREATE TABLE t (id text PRIMARY KEY); CREATE INDEX ON t; INSERT INTO t VALUES ('a')";
    target.check_valid(&[("Q", vec![text(table)])])?;
    target.mutate(&[], &[startup()])?;
    target.mutate(&[startup()], &extended_query())?;
    for message in single_messages() {
        target.mutate(&[startup()], &[message])?;
    }
    for messages in copies() {
        target.check_valid(&messages)?;
        target.mutate(&[startup()], &messages)?;
    }
    // The client cancels its COPY, or interrupts it with another message.
    let [copy, ..] = copies();
    for message in single_messages() {
        target.mutate(&[&[startup()][..], &copy[..2]].concat(), &[message])?;
    }
    for (ty, fields) in binary_values() {
        let test = if ty == Type::TEXT_ARRAY { "'a' = ANY($1)" } else { "$1" };
        let query = |value: &[u8]| [parse(&format!("SELECT {test}"), &ty), bind(value), execute()];
        target.check_valid(&query(&encode(&fields)))?;
        for Variant { label, bytes, repeats } in variants(&fields) {
            let bytes = [frames(&[startup()]), frames(&query(&bytes))].concat();
            target.attack(&Variant { label: format!("{ty} {label}"), bytes, repeats }, false)?;
        }
    }
    target.check_valid(&extended_query())?;
    check_log(&target.broker, target.failures)
}

pub(in super::super) fn statements_for_views_are_bounded() -> Tested {
    let mut target = Target::start(options().set("num.partitions", "1"))?;
    let model = "CREATE TABLE t (id text PRIMARY KEY); CREATE VIEW v AS SELECT id FROM t;
        CREATE MATERIALIZED VIEW m AS SELECT id FROM v";
    target.check_valid(&[("Q", vec![text(model)])])?;
    // A zero would end the text of the message.
    let names = hostile_texts().into_iter().map(|(_, name)| name.replace('\0', ""));
    let names: Vec<_> =
        names.chain(["__consumer_offsets", "m.errors"].map(str::to_owned)).collect();
    for statement in STATEMENTS {
        let texts = if let Some((before, after)) = statement.split_once('…') {
            let entry = before.rsplit(' ').next().unwrap_or_default();
            vec![[before, &format!(", {entry}").repeat(LIST_ENTRIES), after].concat()]
        } else {
            names.iter().map(|name| statement.replace('?', &format!("\"{name}\""))).collect()
        };
        for (at, query) in texts.iter().enumerate() {
            let bytes = frames(&[startup(), ("Q", vec![text(query)])]);
            let label = format!("{statement}, variant {at}");
            target.attack(&Variant { label, bytes, repeats: FEW }, false)?;
        }
    }
    target.check_valid(&[("Q", vec![text("DROP TABLE IF EXISTS t CASCADE")])])?;
    check_log(&target.broker, target.failures)
}

fn options() -> BrokerOptions {
    BrokerOptions::new(BINARY).postgres().environment("MIMALLOC_PURGE_DELAY", "0")
}

struct Target {
    broker: Broker,
    /// Otherwise, the client leaves after the changed message, so that it uses up few guesses of passwords.
    awaits_statements: bool,
    failures: Vec<String>,
}

impl Target {
    fn start(options: BrokerOptions) -> Tested<Self> {
        Ok(Self { broker: Broker::start(options)?, awaits_statements: true, failures: Vec::new() })
    }

    fn check_valid(&self, messages: &[Message]) -> Tested {
        let response = self.send(&[frames(&[startup()]), frames(messages)].concat(), false)?;
        let is_ready = response.ends_with("Z\0\0\0\x05I");
        assert!(is_ready && !response.contains("SERROR\0"), "{response:?}");
        Ok(())
    }

    /// Sends the messages once for each variant, cut and false length of each of them.
    fn mutate(&mut self, first: &[Message], messages: &[Message]) -> Tested {
        for (at, (kind, fields)) in messages.iter().enumerate() {
            let before = [frames(first), frames(&messages[..at])].concat();
            let body = encode(fields);
            let after =
                if self.awaits_statements { frames(&messages[at + 1..]) } else { Vec::new() };
            let cuts = (0..fields.len()).map(|count| Variant {
                label: format!("{count} missing"),
                bytes: encode(&fields[..count]),
                repeats: 0,
            });
            for Variant { label, bytes, repeats } in variants(fields).into_iter().chain(cuts) {
                let bytes = [&before[..], &frame(kind, &bytes), &after].concat();
                let label = format!("message {at} {kind:?}, field {label}");
                self.attack(&Variant { label, bytes, repeats }, !self.awaits_statements)?;
            }
            for length in [-1_i32, 0, 3, 4, 1 << 20, i32::MAX] {
                let bytes = [&before[..], kind.as_bytes(), &length.to_be_bytes(), &body].concat();
                let label = format!("message {at} {kind:?}, length {length}");
                self.attack(&Variant { label, bytes, repeats: 0 }, true)?;
            }
        }
        Ok(())
    }

    fn attack(&mut self, variant: &Variant, leaves: bool) -> Tested {
        let outcome = check_bounds(&self.broker, variant, || {
            let response = self.send(&variant.bytes, leaves)?;
            if response.contains("CXX000\0") {
                return Err("it causes an internal error".into());
            }
            Ok(response.len())
        });
        if let Err(failed) = outcome {
            self.failures.push(format!("{}: {failed:?}", variant.label));
            assert!(self.broker.is_running()?, "the broker has exited: {:#?}", self.failures);
        }
        Ok(())
    }

    /// Returns all responses on a new connection. A client that leaves at once cancels its statement.
    fn send(&self, bytes: &[u8], leaves: bool) -> Tested<String> {
        let mut client = RawClient::connect(self.broker.postgres()?)?;
        let mut response = Vec::new();
        // The broker may close the connection before it has read everything.
        let _ = client.send_bytes(bytes);
        let _ = if leaves { client.finish() } else { client.send_bytes(END) };
        match client.stream().read_to_end(&mut response) {
            Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error.into()),
            _ => Ok(String::from_utf8_lossy(&response).into_owned()),
        }
    }
}

fn startup() -> Message {
    let parameters = ["user", "admin", "options", "-c application_name=a", ""].map(text);
    ("", [short(3), short(0)].into_iter().chain(parameters).collect())
}

fn extended_query() -> Vec<Message> {
    let named =
        |kind: &'static str, target: u8| (kind, vec![Value::Number(vec![target]), text("")]);
    let lookup = parse("SELECT id FROM t WHERE id = $1", &Type::TEXT);
    vec![lookup, named("D", b'S'), bind(b"a"), execute(), named("C", b'P')]
}

/// `COPY FROM` in a simple and in an extended query, and `COPY TO`.
fn copies() -> [Vec<Message>; 3] {
    let data = |bytes: &[u8]| ("d", vec![Value::Number(bytes.into())]);
    let done = || ("c", Vec::new());
    let query = |query: &str| ("Q", vec![text(query)]);
    let parse = parse("COPY t FROM STDIN (FORMAT csv, HEADER)", &Type::TEXT);
    let sync = ("S", Vec::new());
    [
        vec![query("COPY t FROM STDIN"), data(b"\\x62\n"), done()],
        vec![parse, bind(b"a"), execute(), sync, data(b"id\n\"b\"\n"), done()],
        vec![query("COPY t TO STDOUT (FORMAT binary)")],
    ]
}

/// The other types, including a function call, the data of a copy and an unknown type.
fn single_messages() -> Vec<Message> {
    let call = ("F", vec![int(1), list(short(1)), list(sized(b"a")), short(1)]);
    let with_text = ["Q", "d", "f", "?"].map(|kind| (kind, vec![text("SELECT 1")]));
    let empty = ["H", "S", "X", "c"].map(|kind| (kind, Vec::new()));
    [call].into_iter().chain(with_text).chain(empty).collect()
}

fn binary_values() -> [(Type, Vec<Value>); 8] {
    let long = || Value::Number(vec![0; 8]);
    let element = int(Type::TEXT.oid() as i32);
    [
        (Type::INT8, vec![long()]),
        (Type::FLOAT8, vec![long()]),
        (Type::DATE, vec![int(1)]),
        (Type::TIMESTAMPTZ, vec![long()]),
        (Type::INTERVAL, vec![long(), int(1), int(1)]),
        (Type::UUID, vec![long(), long()]),
        (Type::NUMERIC, [1, 0, 0, 0, 1].map(short).into()),
        (Type::TEXT_ARRAY, vec![int(1), int(0), element, int(1), int(1), sized(b"a")]),
    ]
}

fn parse(query: &str, parameter: &Type) -> Message {
    ("P", vec![text(""), text(query), list(int(parameter.oid() as i32))])
}

/// The parameter and the result are binary.
fn bind(value: &[u8]) -> Message {
    ("B", vec![text(""), text(""), list(short(1)), list(sized(value)), list(short(1))])
}

fn execute() -> Message {
    ("E", vec![text(""), int(0)])
}

fn short(number: i16) -> Value {
    Value::Number(number.to_be_bytes().into())
}

fn int(number: i32) -> Value {
    Value::Number(number.to_be_bytes().into())
}

fn text(text: &str) -> Value {
    Value::Text(Length::Terminated, Some(text.into()))
}

fn sized(bytes: &[u8]) -> Value {
    Value::Text(Length::Int, Some(bytes.into()))
}

fn list(entry: Value) -> Value {
    let sample = vec![entry];
    Value::List { length: Length::Short, entries: Some(vec![sample.clone()]), sample }
}

fn frames(messages: &[Message]) -> Vec<u8> {
    messages.iter().flat_map(|(kind, fields)| frame(kind, &encode(fields))).collect()
}

fn frame(kind: &str, body: &[u8]) -> Vec<u8> {
    [kind.as_bytes(), &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}
