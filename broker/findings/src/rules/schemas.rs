//! Findings about the schema registry, and about records with schemas.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use vltava_metadata::image::SCHEMAS_TOPIC;

use super::{About, Commands, Finding, Level, Rule, step};
use crate::schemas::{ChangedMeaning, DeferredWrites, MissingSchema};
use crate::stats::{NodeStats, RecordPosition};
use crate::text::{duration, name, plural, printable};

/// Shorter interruptions of the registry are elections.
const DEFERRED_MS_MIN: i64 = 10_000;

pub(super) fn all(nodes: &[NodeStats], commands: &Commands) -> Vec<Finding> {
    let mut found = Vec::new();
    for NodeStats { node, schemas, .. } in nodes {
        found.extend(schemas.failure.iter().map(|it| not_loaded(*node, it, commands)));
        found.extend(schemas.skipped.iter().map(|it| skipped(it, commands)));
        found.extend(schemas.busy_subjects.iter().map(|it| churning(it, commands)));
        found.extend(schemas.changed_meanings.iter().map(|it| changed_meaning(it, commands)));
    }
    // One finding for a topic, however many nodes lead its partitions.
    let mut deferred: Vec<_> = nodes.iter().flat_map(|node| &node.schemas.deferred).collect();
    deferred.sort_unstable_by_key(|it| (&it.topic, Reverse(it.ms)));
    deferred.dedup_by_key(|it| &it.topic);
    found.extend(deferred.into_iter().filter_map(|it| blocked(it, commands)));
    let mut missing: Vec<_> = nodes.iter().flat_map(|node| &node.schemas.missing).collect();
    missing.sort_unstable_by_key(|it| (&it.record.topic, it.record.partition));
    missing.dedup_by_key(|it| &it.record.topic);
    found.extend(missing.into_iter().map(|it| without_schema(it, commands)));
    let pipelines: BTreeSet<_> = nodes.iter().flat_map(|it| &it.schemas.undecoded_keys).collect();
    found.extend(pipelines.into_iter().map(|it| undecoded_keys(it, commands)));
    found
}

fn not_loaded(node: i32, failure: &str, commands: &Commands) -> Finding {
    Finding {
        level: Level::Critical,
        rule: Rule::RegistryNotLoaded,
        title: format!("Node {node} cannot load the schema registry"),
        cause: format!(
            "The node reports: “{}”. While it leads {SCHEMAS_TOPIC}, serializers can neither \
             register nor look up schemas.",
            printable(failure)
        ),
        steps: vec![step(
            "If it is damage, follow the finding about that. To see the leader and the other replicas:",
            commands.about("topic describe", SCHEMAS_TOPIC),
        )],
        about: About::Node(node),
    }
}

fn skipped((count, reason): &(u64, String), commands: &Commands) -> Finding {
    Finding {
        level: Level::Info,
        rule: Rule::RegistryRecordsSkipped,
        title: format!(
            "The schema registry ignores {} of {SCHEMAS_TOPIC}",
            plural(*count, "record")
        ),
        cause: format!(
            "The last one: “{}”. Schemas or settings of the registry that wrote the topic may be missing.",
            printable(reason)
        ),
        steps: vec![
            step(
                "Compare the subjects with those of that registry:",
                commands.plain("schema list"),
            ),
            step(
                "To see the records:",
                commands.about("consume --from-beginning --format '%o %k %v'", SCHEMAS_TOPIC),
            ),
        ],
        about: About::Topic(SCHEMAS_TOPIC.to_owned()),
    }
}

fn churning((subject, versions): &(String, u64), commands: &Commands) -> Finding {
    Finding {
        level: Level::Info,
        rule: Rule::SubjectChurning,
        title: format!(
            "Subject {} got {} within an hour",
            name(subject),
            plural(*versions, "new version")
        ),
        cause: "The registry keeps every version in memory, and each consumer fetches it."
            .to_owned(),
        steps: vec![step(
            "If a producer generates its schema, make that stable. To see the latest version:",
            commands.about("schema show", subject),
        )],
        about: About::Subject(subject.clone()),
    }
}

fn changed_meaning(changed: &ChangedMeaning, commands: &Commands) -> Finding {
    let ChangedMeaning { subject, version, sentence } = changed;
    Finding {
        level: Level::Warning,
        rule: Rule::SchemaMeaningChanged,
        title: format!("Version {version} of subject {} changes a unit or a scale", name(subject)),
        cause: format!(
            "“{}”. The version is compatible, but a consumer that reads with another version gets \
             wrong values.",
            printable(sentence)
        ),
        steps: vec![step(
            "Use a new field for the new unit; schema.logical.types=strict rejects such changes. \
             To see the version:",
            commands.about(&format!("schema show --version {version}"), subject),
        )],
        about: About::Subject(subject.clone()),
    }
}

fn blocked(deferred: &DeferredWrites, commands: &Commands) -> Option<Finding> {
    let DeferredWrites { topic, reason, ms } = deferred;
    (*ms >= DEFERRED_MS_MIN).then(|| Finding {
        level: Level::Critical,
        rule: Rule::ValidationBlocked,
        title: format!("Records for topic {} cannot be validated", name(topic)),
        cause: format!(
            "For {}, batches have been rejected with NOT_ENOUGH_REPLICAS: “{}”. Producers retry \
             until their timeout.",
            duration(*ms),
            printable(reason)
        ),
        steps: vec![step(
            "To see whether the schema registry has a leader:",
            commands.about("topic describe", SCHEMAS_TOPIC),
        )],
        about: About::Topic(topic.clone()),
    })
}

fn without_schema(missing: &MissingSchema, commands: &Commands) -> Finding {
    let RecordPosition { topic, partition, offset } = &missing.record;
    let consume = format!("consume --partition {partition} --offset {offset} --max-messages 1");
    Finding {
        level: Level::Warning,
        rule: Rule::RecordsWithoutSchema,
        title: format!("Records of topic {} have a schema that does not exist", name(topic)),
        cause: format!(
            "The schema {} was deleted permanently, or is from another registry. Consumers fail at these \
             records.",
            name(&missing.schema)
        ),
        steps: vec![step(
            "Import the schema with this id: registering it again gives it another one. To see a record:",
            commands.about(&consume, topic),
        )],
        about: About::Topic(topic.clone()),
    }
}

fn undecoded_keys(pipeline: &str, commands: &Commands) -> Finding {
    Finding {
        level: Level::Warning,
        rule: Rule::PipelineKeysNotDecoded,
        title: format!("Pipeline {} does not decode the keys of an input", name(pipeline)),
        cause: "The schema of the keys was registered after the pipeline was created. So the \
            pipeline's _key is the encoded bytes, which equal no text or number in a join or a \
            condition."
            .to_owned(),
        steps: vec![step(
            "To decode them, replace the pipeline with the same statement. Keys that it passes on then \
             change too. To see the statement:",
            commands.about("pipeline describe", pipeline),
        )],
        about: About::Pipeline(pipeline.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schemas::SchemaStats;

    /// The title and the first command of each finding.
    fn of_nodes(nodes: Vec<SchemaStats>) -> Vec<String> {
        let node = |(node, schemas)| NodeStats { node, schemas, ..NodeStats::default() };
        let nodes: Vec<_> = (1..).zip(nodes).map(node).collect();
        let found = all(&nodes, &Commands::default());
        found.iter().map(|it| format!("{} | {}", it.title, it.steps[0].command)).collect()
    }

    #[test]
    fn problems_of_the_registry_are_reported_with_their_subject() {
        assert_eq!(of_nodes(vec![SchemaStats::default()]), [""; 0]);
        let subject = "my orders".to_owned();
        let sentence = String::new();
        let stats = SchemaStats {
            failure: Some("checksum mismatch".to_owned()),
            skipped: Some((2, "not JSON".to_owned())),
            busy_subjects: vec![("pay-value".to_owned(), 60)],
            changed_meanings: vec![ChangedMeaning { subject, version: 3, sentence }],
            ..SchemaStats::default()
        };
        assert_eq!(
            of_nodes(vec![stats]),
            [
                "Node 1 cannot load the schema registry | vltava topic describe _schemas",
                "The schema registry ignores 2 records of _schemas | vltava schema list",
                "Subject `pay-value` got 60 new versions within an hour | vltava schema show pay-value",
                "Version 3 of subject `my orders` changes a unit or a scale | \
                 vltava schema show --version 3 'my orders'",
            ]
        );
    }

    #[test]
    fn pipeline_that_does_not_decode_keys_is_reported_once() {
        let node =
            SchemaStats { undecoded_keys: vec!["sums".to_owned()], ..SchemaStats::default() };
        assert_eq!(
            of_nodes(vec![node.clone(), node]),
            [
                "Pipeline `sums` does not decode the keys of an input | vltava pipeline describe sums"
            ]
        );
    }

    #[test]
    fn topic_is_reported_once_and_an_election_not_at_all() {
        let node = |partition, ms| {
            let topic = || "orders".to_owned();
            let record = RecordPosition { topic: topic(), partition, offset: 7 };
            SchemaStats {
                deferred: vec![DeferredWrites { topic: topic(), reason: String::new(), ms }],
                missing: vec![MissingSchema { record, schema: "5".to_owned() }],
                ..SchemaStats::default()
            }
        };
        let blocked =
            "Records for topic `orders` cannot be validated | vltava topic describe _schemas";
        let missing = "Records of topic `orders` have a schema that does not exist | vltava consume \
                       --partition 0 --offset 7 --max-messages 1 orders";
        assert_eq!(of_nodes(vec![node(1, 3_000), node(0, 9_999)]), [missing]);
        assert_eq!(
            of_nodes(vec![node(2, 0), node(1, 10_000), node(0, 20_000)]),
            [blocked, missing]
        );
    }
}
