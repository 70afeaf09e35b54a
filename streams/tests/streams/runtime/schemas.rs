//! Pipelines whose registry is down, or rejects requests.

use std::sync::Arc;

use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{Schema, SchemaType};
use vltava_streams::log_access::schemas::{NoSchema, Registered, SchemaRequest};
use vltava_streams::{Encoding, OnFault, Pipeline, Topology, WaitReason, decoded, raw, utf8};

use super::memory_log::MemoryLog;
use super::{runtime, start, until};

fn only_strings(request: &SchemaRequest) -> Result<Registered, NoSchema> {
    let schema = Arc::new(Schema::parse(SchemaType::Avro, r#""string""#, &[]).unwrap());
    let is_known =
        *request == SchemaRequest::Named { key: SchemaKey::Id(1), subject: "in-value".to_owned() };
    is_known.then_some(Registered { id: 1, schema }).ok_or(NoSchema::Missing)
}

#[test]
fn task_waits_for_the_registry_and_fails_only_what_does_not_exist() {
    let threads = runtime();
    let cases = [false, true].map(|is_at_least_once| {
        let log = MemoryLog::new(&[("in", 1), ("out", 1), ("errors", 1)]);
        *log.registry.lock() = Some(if is_at_least_once {
            |_| Err(NoSchema::Rejected("no permission".to_owned()))
        } else {
            |_| Err(NoSchema::Unavailable("no leader".to_owned()))
        });
        let t = Topology::new("t").on_fault(OnFault::DeadLetter("errors".to_owned()));
        t.stream("in", (raw(), decoded(utf8()))).to("out");
        let values = ["plain", "\0\0\0\0\x01\x02a", "\0\0\0\0\x02\x02b", "\0\0\0\0\x01\x02c"];
        log.append_all("in", 0, &values.map(|value| (None, Some(value))));
        log.append("in", 0, "last");
        let pipeline = start(if is_at_least_once { t.at_least_once() } else { t }, &log, &threads);
        (log, pipeline)
    });
    for ((log, pipeline), reason) in
        cases.iter().zip([WaitReason::Registry, WaitReason::SchemaRejected])
    {
        let waits = || pipeline.status().tasks[0].waits.as_ref().map(|wait| wait.reason);
        until("the wait", || waits() == Some(reason) && !log.values("out").is_empty());
        assert_eq!((log.values("out"), log.values("errors").len()), (vec!["plain".to_owned()], 0));
        *log.registry.lock() = Some(only_strings);
        until("the records", || log.values("out").len() == 4 && !log.values("errors").is_empty());
        assert_eq!(log.values("out"), ["plain", "a", "c", "last"]);
        assert_eq!(log.values("errors"), ["\0\0\0\0\x02\x02b"]);
        until("the end of the wait", || waits().is_none());
    }
}

#[test]
fn rejected_schema_of_an_output_ends_the_start() {
    let log = MemoryLog::new(&[("in", 1)]);
    let t = Topology::new("t");
    *log.registry.lock() = Some(|_| Err(NoSchema::Rejected("it is incompatible".to_owned())));
    t.stream("in", (raw(), utf8()))
        .to_encoded("out", (Encoding::unchanged(), Encoding::avro(r#""int""#)));
    let error = Pipeline::start(t.build().unwrap(), log, &runtime()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot write with a schema of the subject out-value: it is incompatible"
    );
}
