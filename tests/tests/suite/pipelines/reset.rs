//! Resets of pipelines, and the deletion of their changelogs.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use vltava::{Broker, Config};
use vltava_protocol::ids::TopicName;
use vltava_streams::{Host, Topology, raw, utf8};
use vltava_tests::harness::batch::RawBatch;
use vltava_tests::harness::{
    RawClient, Tested, eventually, load, now_ms, process, requests, until,
};

use super::state::request;
use crate::suite::vltava;

const SOME: i32 = 10;
const DEADLINE: Duration = Duration::from_mins(1);

/// New results are appended after the old ones, exactly once.
pub(crate) fn own_outputs_are_read_once_after_a_reset() -> Tested {
    let data = tempfile::tempdir()?;
    let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
    let broker =
        Broker::start(Config::new().data_dir(data.path()).listen(anywhere).admin(anywhere))?;
    let mut client = RawClient::connect(&broker.bootstrap())?;
    let first = requests::create_topic(&mut client, "first", 1, &[])?;
    let second = requests::create_topic(&mut client, "second", 1, &[])?;
    let third = requests::create_topic(&mut client, "third", 1, &[])?;
    let topology = Topology::new("again");
    drop(topology.stream(&first, (raw(), raw())).to(&second));
    drop(topology.stream(&second, (raw(), raw())).to(&third));
    let _pipeline = topology.run_in(&broker)?;

    send(&mut client, &first, SOME, "before")?;
    assert_eq!(read_up_to(&mut client, &third, "before")?, SOME as usize);
    let admin = broker.admin_addr().ok_or("it has an admin listener")?.to_string();
    let mut reset = vltava();
    reset.args(["pipeline", "reset", "again", "--to-earliest", "--admin", &admin]);
    process::succeed(reset.args(["--bootstrap", &broker.bootstrap()]), b"", DEADLINE)?;
    send(&mut client, &first, 1, "after")?;
    assert_eq!(read_up_to(&mut client, &third, "after")?, 2 * SOME as usize + 1);
    Ok(())
}

pub(crate) fn only_a_reset_deletes_the_changelog_that_a_pipeline_has_created() -> Tested {
    const OWN: &str = "__streams.merged.clicks";
    const STRAY: &str = "__streams.merged.views";
    let data = tempfile::tempdir()?;
    let anywhere = SocketAddr::from(([127, 0, 0, 1], 0));
    let broker =
        Broker::start(Config::new().data_dir(data.path()).listen(anywhere).admin(anywhere))?;
    let topology = Topology::new("merged");
    let [clicks, views] = ["clicks", "views"].map(|it| topology.stream(it, (utf8(), utf8())));
    drop(clicks.boxed().merge(views).boxed().count("seen").to("out"));
    let pipeline = topology.run_in(&broker)?;

    // This is how a node of release 1.0 creates the topic for a Metadata request.
    let _creation = broker.log_access().create_topic(&TopicName::new(STRAY), None, None);
    eventually("the pipeline stops", || Ok(pipeline.status().state == "stopped"))?;
    requests::await_leaders(&mut RawClient::connect(&broker.bootstrap())?, STRAY, 1)?;
    let delete = |topic: &str| {
        let mut command = vltava();
        command.args(["topic", "delete", topic, "--bootstrap", &broker.bootstrap()]);
        process::run(&mut command, b"", DEADLINE)
    };
    let rejected = delete(OWN)?;
    assert!(rejected.stderr.contains("is internal"), "{}", rejected.stderr);
    let deleted = delete(STRAY)?;
    assert!(deleted.status.success(), "{}", deleted.stderr);
    eventually("the pipeline continues", || Ok(pipeline.status().state == "running"))?;

    drop(pipeline);
    let admin = broker.admin_addr().ok_or("it has an admin listener")?.to_string();
    let response: Value = serde_json::from_str(&request(&admin, "POST", "merged/reset")?)?;
    assert_eq!(response["deleted"], json!([OWN]));
    Ok(())
}

/// Sends records. The last one has this value.
fn send(client: &mut RawClient, topic: &str, count: i32, value: &'static str) -> Tested {
    let mut batch = RawBatch::of(count, now_ms());
    let last = batch.records.last_mut().ok_or("a batch has records")?;
    last.value = Some(value.into());
    let response = requests::produce(client, topic, batch.encode())?;
    assert_eq!(response.error_code, 0);
    Ok(())
}

/// Waits until the topic ends with this value. Returns the number of its records.
fn read_up_to(client: &mut RawClient, topic: &str, value: &str) -> Tested<usize> {
    until(&format!("{topic} ends with {value:?}"), || {
        let records = load::read(client, topic, 0)?;
        let last = records.last().and_then(|(_, record)| record.value.as_deref());
        Ok((last == Some(value.as_bytes())).then_some(records.len()))
    })
}
