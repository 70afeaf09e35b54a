//! What schemas cost: validation as a share of Produce, and a SQL filter beside one over plain JSON.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use vltava_benches::fixtures::NOW;
use vltava_kit::Broker;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};
use vltava_schemas::{MessageId, Schema, SchemaType, wire};

use crate::client::Client;
use crate::compare::contents::read_values;
use crate::error::{BenchError, foreign};
use crate::sql::admin::Admin;
use crate::sql::print_head;
use crate::vltava::{ANY_PORT, find_or_build, launch, serving};

const SETTINGS: [&str; 1] = ["log.durability=page-cache"];
/// The values of `confluent.value.schema.validation`. Each is also the name of a topic.
const VALIDATIONS: [&str; 3] = ["false", "true", "full"];
/// One record, and about Java's default `batch.size` in Avro.
const BATCH_RECORDS: [u32; 2] = [1, 100];
/// The requests of one turn. Turns are short, so that other work on the machine affects all topics alike.
const TURN_REQUESTS: u32 = 50;
/// The records of a batch of the filter's input.
const INPUT_RECORDS: u32 = 1_000;
const REPETITIONS: usize = 3;
/// It keeps every hundredth order.
const FILTER: &str = "SELECT id, cents FROM orders WHERE cents % 100 = 0";
const TEXTS: [&str; 7] = ["id", "customer", "email", "product", "currency", "city", "note"];
const NUMBERS: [&str; 5] = ["cents", "quantity", "created", "store", "discount"];

/// Which broker, and how much input.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not exist.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// The turns of each topic in the measurement of Produce.
    #[arg(long, default_value_t = 101, value_parser = clap::value_parser!(u32).range(1..=1000))]
    turns: u32,
    /// The input of the filter, in thousands of records.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    thousands: u32,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    print_head(&["Produce", "records", "bytes", "µs without validation", "`true`", "`full`"]);
    for format in SchemaType::ALL {
        for records in BATCH_RECORDS {
            produce(&binary, format, records, options.turns)?;
        }
    }
    print_head(&["SQL filter", "CPU seconds per million records", "ratio"]);
    let mut plain = None;
    for format in [None].into_iter().chain(SchemaType::ALL.map(Some)) {
        let runs = (0..REPETITIONS).map(|_| filter(&binary, format, options.thousands));
        let seconds = median(runs.collect::<Result<_, _>>()?);
        let name = format.map_or_else(|| "plain JSON".to_owned(), |it| it.to_string());
        println!("| {name} | {seconds:.2} | {:.2} |", seconds / *plain.get_or_insert(seconds));
    }
    Ok(())
}

/// Prints what validation adds to the CPU time of a request.
fn produce(binary: &Path, format: SchemaType, records: u32, turns: u32) -> Result<(), BenchError> {
    let (broker, mut client) = start(binary)?;
    let mut id = 0;
    for topic in VALIDATIONS {
        client.create_configured_topic(topic, 1, ("confluent.value.schema.validation", topic))?;
        id = register(&broker, topic, format)?;
    }
    let batch = batch(Some((format, id)), records)?;
    let mut turn = |topic| -> Result<f64, BenchError> {
        let before = broker.cpu_time()?;
        (0..TURN_REQUESTS).try_for_each(|_| client.produce(topic, &batch))?;
        let seconds = broker.cpu_time()?.saturating_sub(before).as_secs_f64();
        Ok(seconds * 1e6 / f64::from(TURN_REQUESTS))
    };
    let mut rounds = Vec::new();
    // The first round fills the cache of schemas.
    for round in 0..=turns as usize {
        let mut micros = [0.0; VALIDATIONS.len()];
        for at in (0..VALIDATIONS.len()).map(|at| (at + round) % VALIDATIONS.len()) {
            micros[at] = turn(VALIDATIONS[at])?;
        }
        rounds.extend((round > 0).then_some(micros));
    }
    let without = median(rounds.iter().map(|it| it[0]).collect());
    let [by_id, full] =
        [1, 2].map(|at| median(rounds.iter().map(|it| 100.0 * (it[at] / it[0] - 1.0)).collect()));
    let bytes = batch.len();
    println!("| {format} | {records} | {bytes} | {without:.1} | {by_id:+.1} % | {full:+.1} % |");
    Ok(())
}

/// The CPU seconds per million records, from the start of the filter until it has processed a backlog.
fn filter(binary: &Path, format: Option<SchemaType>, thousands: u32) -> Result<f64, BenchError> {
    let (broker, mut client) = start(binary)?;
    client.create_lasting_topic("orders", 1)?;
    let schema = format.map(|format| register(&broker, "orders", format).map(|id| (format, id)));
    let batch = batch(schema.transpose()?, INPUT_RECORDS)?;
    (0..thousands).try_for_each(|_| client.produce("orders", &batch))?;
    client.await_coordinator()?;
    let admin = Admin::of(&broker);
    let before = broker.cpu_time()?;
    admin.create("filter", "results", FILTER)?;
    admin.catch_up("filter", None)?;
    let seconds = broker.cpu_time()?.saturating_sub(before).as_secs_f64();
    admin.check("filter")?;
    let records = thousands * INPUT_RECORDS;
    if read_values(broker.address(), "results")?.records != u64::from(records / 100) {
        return Err(BenchError::Malformed("the results of the filter"));
    }
    Ok(seconds * 1e6 / f64::from(records))
}

fn start(binary: &Path) -> Result<(Broker, Client), BenchError> {
    let broker =
        launch(serving(binary, &SETTINGS).admin(ANY_PORT).argument("--http").argument(ANY_PORT))?;
    let client = Client::connect(broker.address())?;
    Ok((broker, client))
}

/// Registers the schema of an order for the values of a topic, and returns its id.
fn register(broker: &Broker, topic: &str, format: SchemaType) -> Result<u32, BenchError> {
    let http = broker.http()?;
    let request = ureq::post(format!("http://{http}/subjects/{topic}-value/versions"));
    let response = request.send_json(json!({ "schemaType": format, "schema": text(format) }));
    let registered = response.and_then(|mut it| it.body_mut().read_json::<Value>());
    let id = registered.map_err(foreign("registering a schema"))?["id"].as_u64();
    id.and_then(|id| id.try_into().ok()).ok_or(BenchError::Malformed("a registration"))
}

/// The schema of an order.
fn text(format: SchemaType) -> String {
    let fields = |text, number| {
        let texts = TEXTS.into_iter().map(move |name| (name, text));
        texts.chain(NUMBERS.into_iter().map(move |name| (name, number)))
    };
    match format {
        SchemaType::Avro => {
            let field = |(name, kind)| json!({ "name": name, "type": kind });
            let fields: Value = fields("string", "long").map(field).collect();
            json!({ "type": "record", "name": "Order", "fields": fields }).to_string()
        }
        SchemaType::Json => {
            let property = |(name, kind)| (name, json!({ "type": kind }));
            let properties: Value = fields("string", "integer").map(property).collect();
            json!({ "type": "object", "properties": properties }).to_string()
        }
        SchemaType::Protobuf => {
            let field = |((name, kind), number)| format!("{kind} {name} = {number};");
            let fields: Vec<_> = fields("string", "int64").zip(1..).map(field).collect();
            format!("syntax = \"proto3\"; message Order {{ {} }}", fields.join(" "))
        }
    }
}

/// A batch of orders: encoded with the schema that has this id, or as plain JSON.
fn batch(schema: Option<(SchemaType, u32)>, records: u32) -> Result<Bytes, BenchError> {
    let parse = |(format, id)| Schema::parse(format, &text(format), &[]).map(|schema| (schema, id));
    let schema = schema.map(parse).transpose().map_err(foreign("parsing a schema"))?;
    let mut builder = BatchBuilder::new(Codec::None, None);
    for number in 0..records {
        let texts = TEXTS.map(|name| (name, json!(format!("{name}-{number:012}"))));
        let numbers = NUMBERS.map(|name| (name, json!(10_000 + number)));
        let order: Value = texts.into_iter().chain(numbers).collect();
        let mut value = order.to_string().into_bytes();
        if let Some((schema, id)) = &schema {
            let json = std::mem::replace(&mut value, wire::prefix(*id).to_vec());
            schema.encode(MessageId::FIRST, &json, &mut value).map_err(foreign("encoding"))?;
        }
        builder.append(NOW, None, Some(&value), &[]);
    }
    Ok(builder.build(&BatchFields::default()).expect("it has records"))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
