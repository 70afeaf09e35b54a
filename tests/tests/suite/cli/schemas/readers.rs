//! All readers show the same values and types, for random schemas with references and imported ids. Each id
//! stands for another schema in each context.

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use vltava_tests::harness::{self, Broker, BrokerOptions, RawClient, Tested, http, requests};

use super::{ok, run};
use crate::suite::BINARY;

/// What begins the paths of the registry for each context.
const CONTEXTS: [&str; 3] = ["", "/contexts/.eu", "/contexts/.us"];
const TOPICS_PER_CONTEXT: usize = 4;
const RECORDS: usize = 6;

/// A type in Avro, in Protobuf and in JSON Schema.
type Scalar = (&'static str, &'static str, &'static str);
type Fields = Vec<(String, Scalar)>;

const SCALARS: [Scalar; 5] = [
    ("int", "sint32", "integer"),
    ("long", "int64", "integer"),
    ("double", "double", "number"),
    ("string", "string", "string"),
    ("boolean", "bool", "boolean"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Avro,
    Protobuf,
    Json,
}

/// A schema with its own fields, and the field `part`, whose type is in a referenced schema.
struct Case {
    format: Format,
    own: Fields,
    part: Fields,
    /// In Avro, the union of the field `choice`. `Twin` has the fields of `Part`.
    branches: [&'static str; 6],
}

/// A value, and the types that its JSON does not show.
struct Sample {
    value: Value,
    /// The type of the whole value.
    name: Option<&'static str>,
    branch: Option<&'static str>,
}

pub(super) fn sql_shows_what_consume_http_and_the_console_show() -> Tested {
    let options = BrokerOptions::new(BINARY).argument("--http").argument("127.0.0.1:0");
    let broker = &Broker::start(options)?;
    let mut client = RawClient::connect(broker.bootstrap())?;
    let random = &mut ChaCha8Rng::seed_from_u64(harness::seed());
    let first_id = random.random_range(1..1_000_000_usize);
    let mut topics = Vec::new();
    for context in CONTEXTS {
        send(broker, &format!("PUT {context}/mode"), &json!({ "mode": "IMPORT" }))?;
        for index in 0..TOPICS_PER_CONTEXT {
            let topic = requests::create_topic(&mut client, "readers", 1, &[])?;
            let format = [Format::Avro, Format::Protobuf, Format::Json][topics.len() % 3];
            let case = Case::new(format, topics.len(), random);
            let id = first_id + 2 * index;
            case.import(broker, context, &topic, id)?;
            let samples: Vec<_> = (0..RECORDS).map(|_| case.sample(random)).collect();
            for sample in &samples {
                let record =
                    json!({ "value": sample.value, "value_schema_branches": sample.branches() });
                let body = json!({
                    "value_schema_id": id, "value_schema_message": sample.message(), "records": [record],
                });
                let written = send(broker, &format!("POST /topics/{topic}"), &body)?;
                assert!(written["offsets"][0]["error_code"].is_null(), "{body}: {written}");
            }
            topics.push((topic, samples));
        }
    }
    topics.iter().try_for_each(|(topic, samples)| compare(broker, topic, samples))
}

fn compare(broker: &Broker, topic: &str, samples: &[Sample]) -> Tested {
    let get =
        |address: &str, path: &str| http::request(address, &format!("GET {path}"), &[], "")?.json();
    let page = get(broker.http()?, &format!("/topics/{topic}/partitions/0/records"))?;
    let consume = format!("consume {topic} --from-beginning --max {RECORDS} --json");
    let consumed = documents(&ok(broker, &consume, "")?)?;
    let query = |columns: &str| -> Tested<Vec<Value>> {
        let query = format!("SELECT {columns} FROM \"{topic}\"");
        let output = run(&["sql", "--json", "--admin", broker.admin()], &query)?;
        let rows = documents(&output.stdout)?;
        assert!(output.status.success() && rows.len() == RECORDS, "{query}: {}", output.stderr);
        Ok(rows)
    };
    let rows = query("*")?;
    // SQL reads a named field from the payload, without the JSON of the whole value.
    let columns = query("f0, type_of(_value) AS whole, type_of(_value.choice) AS branch")?;
    for (offset, sample) in samples.iter().enumerate() {
        let path = format!("/console/api/record?topic={topic}&partition=0&offset={offset}");
        let console = get(broker.admin(), &path)?;
        let text =
            console["record"]["value"].as_str().ok_or_else(|| format!("{path}: {console}"))?;
        let read = &page["records"][offset]["value"];
        let consumed = &consumed[offset];
        let shown = json!({
            "sql": [rows[offset], columns[offset]],
            "http": [read["data"], read["schema_message"], read["schema_branches"]],
            "consume": [
                consumed["value"],
                consumed["value_schema"]["message"],
                consumed["value_schema"]["branches"],
            ],
            "console": serde_json::from_str::<Value>(text)?,
        });
        let Sample { value, name, branch } = sample;
        let typed = json!([value, sample.message(), sample.branches()]);
        let expected = json!({
            "sql": [value, { "f0": value["f0"], "whole": name, "branch": branch }],
            "http": typed,
            "consume": typed,
            "console": value,
        });
        assert_eq!(shown, expected, "offset {offset} of {topic}");
    }
    Ok(())
}

/// Sends a request to the registry or the REST API. It must succeed.
fn send(broker: &Broker, line: &str, body: &Value) -> Tested<Value> {
    let headers = [("content-type", "application/json")];
    let response = http::request(broker.http()?, line, &headers, body.to_string())?;
    assert_eq!(response.status, 200, "{line} {body}: {}", response.body);
    response.json()
}

fn documents(text: &str) -> Tested<Vec<Value>> {
    let documents: Result<_, _> = serde_json::Deserializer::from_str(text).into_iter().collect();
    Ok(documents?)
}

impl Case {
    /// Schemas with different numbers have different fields.
    fn new(format: Format, number: usize, random: &mut ChaCha8Rng) -> Self {
        let [own, part] = ["f".to_owned(), format!("p{number}_")].map(|prefix| -> Fields {
            let count = random.random_range(1..4_usize);
            let mut scalar = || SCALARS[random.random_range(0..SCALARS.len())];
            (0..count).map(|index| (format!("{prefix}{index}"), scalar())).collect()
        });
        let mut branches = ["int", "long", "double", "string", "Part", "Twin"];
        branches.shuffle(random);
        Self { format, own, part, branches }
    }

    /// Imports the schema with this id, and the one that it references with the next id.
    fn import(&self, broker: &Broker, context: &str, topic: &str, id: usize) -> Tested {
        let (schema_type, name, [part, own]) = match self.format {
            Format::Avro => ("AVRO", "Part", self.avro()),
            Format::Protobuf => ("PROTOBUF", "part.proto", self.protobuf()),
            Format::Json => ("JSON", "part.json", self.json_schema()),
        };
        let reference = json!({ "name": name, "subject": format!("{topic}-part"), "version": 1 });
        for (suffix, id, text, references) in
            [("part", id + 1, part, json!([])), ("value", id, own, json!([reference]))]
        {
            let body = json!({
                "schemaType": schema_type, "schema": text, "references": references, "id": id, "version": 1,
            });
            send(broker, &format!("POST {context}/subjects/{topic}-{suffix}/versions"), &body)?;
        }
        Ok(())
    }

    fn avro(&self) -> [String; 2] {
        let field = |name: &str, ty: Value| json!({ "name": name, "type": ty });
        let record = |name: &str, fields: &Fields, more: Vec<Value>| {
            let fields = fields.iter().map(|(name, scalar)| field(name, json!(scalar.0)));
            let fields: Vec<_> = fields.chain(more).collect();
            json!({ "type": "record", "name": name, "fields": fields })
        };
        let union = self.branches.map(|name| {
            if name == "Twin" { record(name, &self.part, Vec::new()) } else { json!(name) }
        });
        let more = vec![field("part", json!("Part")), field("choice", json!(union))];
        [record("Part", &self.part, Vec::new()), record("First", &self.own, more)]
            .map(|schema| schema.to_string())
    }

    fn protobuf(&self) -> [String; 2] {
        let [part, own] = [&self.part, &self.own].map(|fields| {
            let numbered = fields.iter().zip(1..);
            let lines =
                numbered.map(|((name, scalar), number)| format!("{} {name} = {number};", scalar.1));
            lines.collect::<Vec<_>>().join(" ")
        });
        let body = format!("{{ {own} Part part = 9; }}");
        [
            format!("syntax = 'proto3'; message Part {{ {part} }}"),
            format!(
                "syntax = 'proto3'; import 'part.proto'; message First {body} message Second {body}"
            ),
        ]
    }

    fn json_schema(&self) -> [String; 2] {
        let [part, mut own] = [&self.part, &self.own].map(|fields| {
            let properties =
                fields.iter().map(|(name, scalar)| (name.clone(), json!({ "type": scalar.2 })));
            json!({ "type": "object", "properties": properties.collect::<Value>() })
        });
        own["properties"]["part"] = json!({ "$ref": "part.json" });
        [part, own].map(|schema| schema.to_string())
    }

    fn sample(&self, random: &mut ChaCha8Rng) -> Sample {
        let mut value = object(&self.own, random);
        value["part"] = object(&self.part, random);
        let branch = self.branches.choose(random).copied().filter(|_| self.format == Format::Avro);
        if let Some(branch) = branch {
            let is_record = matches!(branch, "Part" | "Twin");
            value["choice"] =
                if is_record { object(&self.part, random) } else { scalar(branch, random) };
        }
        let name = match self.format {
            Format::Protobuf if random.random() => Some("Second"),
            Format::Avro | Format::Protobuf => Some("First"),
            Format::Json => None,
        };
        Sample { value, name, branch }
    }
}

impl Sample {
    /// The Protobuf message, unless it is the first one.
    fn message(&self) -> Option<&str> {
        self.name.filter(|name| *name != "First")
    }

    fn branches(&self) -> Option<Value> {
        self.branch.map(|branch| json!({ "/choice": branch }))
    }
}

fn object(fields: &[(String, Scalar)], random: &mut ChaCha8Rng) -> Value {
    fields.iter().map(|(name, ty)| (name.clone(), scalar(ty.0, random))).collect()
}

/// A value of an Avro type. Half of the longs fit an int. No double is whole, because SQL shows 5.0 as 5.
fn scalar(ty: &str, random: &mut ChaCha8Rng) -> Value {
    let number = random.random::<i32>();
    match ty {
        "long" if random.random() => json!(random.random::<i64>()),
        "int" | "long" => json!(number),
        "double" => json!(f64::from(number) + 0.5),
        "string" => json!(format!("\"é\\{number}")),
        _ => json!(number < 0),
    }
}
