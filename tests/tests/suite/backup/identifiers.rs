//! A restored cluster assigns nothing that its source has assigned after the last restore point.

use std::sync::mpsc::{self, Receiver};

use vltava_tests::harness::requests::{self, PRODUCE_VERSION};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{RawBatch, RawClient, Suite, Tested, http, now_ms};

use super::{Cli, directory, start};
use crate::suite::cli::COMMAND_DEADLINE;

/// The body and the event id of each call to a worker.
type Calls = Receiver<(Vec<u8>, String)>;

pub(super) fn add(suite: &mut Suite) {
    suite.add(added_partition_repeats_no_offset_and_no_event_id).takes(8, 40);
}

/// The same partition is added after the last point of a cluster, and then in a chain of two restored ones.
fn added_partition_repeats_no_offset_and_no_event_id() -> Tested {
    let ((_store, url), (sender, calls)) = (directory()?, mpsc::channel());
    let worker = http::serve_with_headers(move |(_, body), headers| {
        let id = headers.lines().find(|line| line.starts_with("webhook-id"))?;
        sender.send((body, id.to_owned())).ok().map(|()| (200, String::new()))
    })?;
    let (mut nodes, mut cli) = start(1, &url)?;
    cli.run("topic create payments")?;
    cli.run(&format!("worker create bank --url {worker}"))?;
    let sql = Sql::at(nodes.node(1).admin());
    sql.run("CREATE PIPELINE notify AS INSERT INTO WORKER bank SELECT n FROM payments")?;
    let mut offsets = Vec::new();
    let mut ids = Vec::new();
    for round in 0..3 {
        if round > 0 {
            let mut client = RawClient::connect(&cli.bootstrap)?;
            let metadata = client.call(12, &requests::metadata_request(&[]))?;
            let source = metadata.cluster_id.ok_or("the cluster has no id")?.to_string();
            nodes.node(1).kill9()?;
            (nodes, cli) = start(1, &url)?;
            cli.run(&format!("restore start --from {url}/{source}"))?;
            cli.run("restore finish")?;
        }
        // The changelog exists once the pipeline has made a call.
        push(&cli, 0, 2 * round, &calls)?;
        cli.back_up()?;
        cli.run("topic alter payments --partitions 2")?;
        let (offset, id) = push(&cli, 1, 2 * round + 1, &calls)?;
        assert!(offsets.iter().all(|used| offset > *used), "{offset} after {offsets:?}");
        assert!(!ids.contains(&id), "{id} is repeated");
        offsets.push(offset);
        ids.push(id);
    }
    Ok(())
}

/// Writes a payment, and returns its offset and the id with which the worker gets it.
fn push(cli: &Cli, partition: i32, number: i32, calls: &Calls) -> Tested<(i64, String)> {
    let value = format!(r#"{{"n":{number}}}"#);
    let batch = RawBatch::of_value(&value, now_ms()).encode();
    let request = requests::produce_request("payments", partition, -1, batch);
    let mut leader = requests::leader(&cli.bootstrap, "payments", partition)?;
    let response = leader.call(PRODUCE_VERSION, &request)?;
    let appended = &response.responses[0].partition_responses[0];
    assert_eq!(appended.error_code, 0);
    // A call from before the restore may be repeated.
    loop {
        let (body, id) = calls.recv_timeout(COMMAND_DEADLINE)?;
        if body == value.as_bytes() {
            return Ok((appended.base_offset, id));
        }
    }
}
