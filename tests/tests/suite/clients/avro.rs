//! Our Avro against Apache Avro's Java library, on random schemas, their next versions, and values.
//!
//! `AvroReference.java` makes the cases and judges our answers: which schemas are valid, their canonical
//! texts, compatibility in both directions, and values decoded and encoded. A mutated payload that we accept
//! must be one that Java reads. A record that a pipeline has copied with `SELECT *` must have Java's bytes.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::Codec;
use vltava_schemas::{Branches, Import, MessageId, Schema, SchemaType, wire};
use vltava_sql::ast::Statement;
use vltava_sql::{Catalog, Plan, TopicInfo};
use vltava_streams::log_access::schemas::Registered;
use vltava_streams::testing::{Stepper, TestRecord};
use vltava_tests::harness::{self, Tested, process, toolchain};

/// The cases of one start of Java.
const CASES: u64 = 1500;
const DEADLINE: Duration = Duration::from_mins(5);

#[derive(Deserialize)]
struct Case {
    imports: Vec<String>,
    /// A schema and its next version.
    schemas: [String; 2],
    /// Of the first schema.
    values: Vec<Datum>,
}

#[derive(Deserialize)]
struct Datum {
    /// In base64.
    binary: String,
    /// In Avro's JSON encoding.
    tagged: String,
}

pub(super) fn avro_equals_java() -> Tested {
    let java = toolchain::maven("avro")?;
    for round in 0..harness::rounds(1) {
        let first = (harness::seed() << 32) + u64::from(round) * CASES;
        let run = |step: &str, input: &str| -> Tested<String> {
            let mut command = java.command("AvroReference");
            command.args([step, &first.to_string(), &CASES.to_string()]);
            Ok(process::succeed(&mut command, input.as_bytes(), DEADLINE)?.stdout)
        };
        let mut random = ChaCha8Rng::seed_from_u64(first);
        let mut answers = Vec::new();
        for line in run("ask", "")?.lines() {
            let answer = answer(&serde_json::from_str(line)?, &mut random);
            answers.push(answer.map_err(|error| format!("{error:?} in {line}"))?.to_string());
        }
        let counts: Value = serde_json::from_str(&run("verify", &answers.join("\n"))?)?;
        for kind in [
            "invalid schemas",
            "compatible",
            "incompatible",
            "decoded",
            "accepted mutations",
            "copied",
        ] {
            assert!(counts[kind].as_u64() > Some(CASES / 20), "too few are {kind}: {counts}");
        }
    }
    Ok(())
}

fn answer(case: &Case, random: &mut ChaCha8Rng) -> Tested<Value> {
    let imports: Vec<_> = case.imports.iter().map(|text| Import { name: "import", text }).collect();
    let schemas = case.schemas.each_ref().map(|text| {
        let schema = Schema::parse(SchemaType::Avro, text, &imports)?;
        schema.validate_new().map(|()| Arc::new(schema))
    });
    let texts = schemas.each_ref().map(|schema| match schema {
        Ok(schema) => json!({"text": schema.text(), "normalized": schema.normalized()}),
        Err(error) => json!({"error": error.to_string()}),
    });
    let mut answer = json!({"schemas": texts});
    if let [Ok(old), Ok(new)] = &schemas {
        let verdicts = [old.can_read(new)?, new.can_read(old)?];
        answer["reads"] = json!(verdicts.map(|verdict| verdict.is_compatible()));
    }
    if let Ok(schema) = &schemas[0] {
        let values = case.values.iter().map(|datum| convert(schema, datum, random));
        answer["values"] = values.collect::<Tested<_>>()?;
        if schema.has_unions() && schema.name(MessageId::FIRST).is_some() {
            // The second statement passes its rows through a repartition topic.
            let queries = ["SELECT * FROM a", "SELECT DISTINCT ON (_offset) * FROM a"];
            answer["copies"] =
                json!(copy(schema, &case.values, queries[random.random_range(0..2)])?);
        }
    }
    Ok(answer)
}

fn convert(schema: &Schema, datum: &Datum, random: &mut ChaCha8Rng) -> Tested<Value> {
    let binary = STANDARD.decode(&datum.binary).map_err(|error| error.to_string())?;
    let [mut json, mut from_tagged, mut from_plain] = [const { Vec::new() }; 3];
    schema.check(&binary)?;
    schema.to_json(&binary, &mut json)?;
    let tagged = datum.tagged.as_bytes();
    schema.encode_standard(MessageId::FIRST, tagged, &Branches::default(), &mut from_tagged)?;
    let from_plain = match schema.encode(MessageId::FIRST, &json, &mut from_plain) {
        Err(error) if error.reason().starts_with("fits both") => None,
        encoded => Some(encoded.map(|()| STANDARD.encode(from_plain))?),
    };
    let mutations = (0..binary.len().min(4)).map(|_| {
        let mut mutated = binary.clone();
        mutated[random.random_range(0..binary.len())] ^= 1 << random.random_range(0..8);
        mutated
    });
    let accepted = mutations.filter(|mutated| schema.check(mutated).is_ok());
    Ok(json!({
        "json": String::from_utf8(json)?,
        "from_tagged": STANDARD.encode(from_tagged),
        "from_plain": from_plain,
        "accepted_mutations": accepted.map(|mutated| STANDARD.encode(mutated)).collect::<Vec<_>>(),
    }))
}

/// The topics `a` and `b`. They have the same schema under different ids, so each record is encoded again.
struct Topics(Arc<Schema>);

impl Topics {
    fn registered(&self, id: u32) -> Registered {
        Registered { id, schema: self.0.clone() }
    }
}

impl Catalog for Topics {
    fn topic(&self, _: &str) -> Option<TopicInfo> {
        Some(TopicInfo { partitions: 1, is_table: false })
    }

    fn topic_names(&self) -> Vec<String> {
        Vec::new()
    }

    fn schema(&self, subject: &str) -> Result<Option<Registered>, String> {
        let id = match subject {
            "a-value" => 1,
            "b-value" => 2,
            _ => return Ok(None),
        };
        Ok(Some(self.registered(id)))
    }
}

/// The payloads that a pipeline writes for these values, in base64.
fn copy(schema: &Arc<Schema>, values: &[Datum], query: &str) -> Result<Vec<String>, String> {
    fn text(error: impl std::fmt::Debug) -> String {
        format!("{error:?}")
    }
    let statements =
        vltava_sql::parse(&format!("CREATE PIPELINE p AS INSERT INTO b {query}")).map_err(text)?;
    let [Statement::CreatePipeline(create)] = &statements[..] else { return Err(text(query)) };
    let topics = Topics(schema.clone());
    let plan = Plan::of_pipeline(create, &topics).map_err(text)?;
    let program = plan.topology("p", None).build().map_err(text)?;
    let mut stepper = Stepper::new(program, &[("a".to_owned(), 1)].into(), 1).map_err(text)?;
    let mut batch = BatchBuilder::new(Codec::None, None);
    for datum in values {
        let value =
            [wire::prefix(1).to_vec(), STANDARD.decode(&datum.binary).map_err(text)?].concat();
        batch.append(Timestamp(0), None, Some(&value[..]), &[]);
    }
    stepper.feed(
        &TopicName::new("a"),
        PartitionIndex(0),
        batch.build(&BatchFields::default()).expect("it has records"),
    );
    let mut written: Vec<(String, TestRecord)> = Vec::new();
    loop {
        let has_more = stepper
            .step(&mut |topic, _, record| written.push((topic.to_owned(), record)))
            .map_err(text)?;
        match stepper.wanted_schema() {
            Some(key) => stepper.provide_schema(key, &Ok(topics.registered(1))),
            None if has_more => {}
            None => break,
        }
    }
    if let Some(rejected) = written.iter().find(|(topic, _)| topic == "p.errors") {
        return Err(text(rejected));
    }
    let copies = written
        .into_iter()
        .filter(|(topic, _)| topic == "b")
        .filter_map(|(_, record)| record.value);
    Ok(copies.map(|value| STANDARD.encode(&value[wire::PREFIX_LEN..])).collect())
}
