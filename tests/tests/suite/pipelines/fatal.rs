//! A record at which a closure overflows its stack usually ends two processes, and then fails like any other
//! bad record: on one node, and in a cluster that temporarily loses its majority.

use vltava_streams::REASON_HEADER;
use vltava_tests::fragile::{FATAL, FRAGILE, failed, survived};
use vltava_tests::harness::batch::RawBatch;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawClient, Tested, load, now_ms, requests, until,
};

use crate::suite::PIPELINES_BINARY;

const NODES: usize = 3;
const BEFORE: i32 = 300;

/// Sends some records, a fatal one, and one after it.
fn send(client: &mut RawClient, topic: &str) -> Tested {
    requests::await_leaders(client, topic, 1)?;
    let mut batch = RawBatch::of(BEFORE + 2, now_ms());
    for record in &mut batch.records {
        (record.key, record.value) = (Some("k".into()), Some("harmless".into()));
    }
    batch.records[BEFORE as usize].value = Some(FATAL.into());
    // The process may end before it responds.
    if let Ok(response) = requests::produce(client, topic, batch.encode()) {
        assert_eq!(response.error_code, 0);
    }
    Ok(())
}

/// Whether all other records were processed, and the fatal one has failed.
fn is_through(bootstrap: &str, name: &str) -> Tested<Option<()>> {
    let (_, letters) = load::read_from_leader(bootstrap, &failed(name), 0)?;
    let Some((_, letter)) = letters.first() else { return Ok(None) };
    assert_eq!((letters.len(), letter.value.as_deref()), (1, Some(FATAL.as_bytes())));
    let reason = letter.headers.iter().find(|(name, _)| name == REASON_HEADER);
    let reason = reason.and_then(|(_, reason)| reason.as_deref()).unwrap_or_default();
    assert!(String::from_utf8_lossy(reason).contains("crashed twice"));
    let (_, survived) = load::read_from_leader(bootstrap, &survived(name), 0)?;
    assert!(survived.len() <= BEFORE as usize + 1, "{} outputs", survived.len());
    Ok((survived.len() > BEFORE as usize).then_some(()))
}

pub(crate) fn fatal_record_is_skipped_after_two_crashes() -> Tested {
    let options = BrokerOptions::new(PIPELINES_BINARY).argument("--fragile");
    let mut broker = Broker::start(options.stable_port()?)?;
    for name in FRAGILE {
        send(&mut RawClient::connect(broker.bootstrap())?, name)?;
        broker.await_exit()?;
        // The second process may reach the record before it prints its ready line.
        let _ = broker.restart();
        broker.await_exit()?;
        broker.restart()?;
        until("the third process", || is_through(broker.bootstrap(), name))?;
        assert!(broker.is_running()?, "{}", broker.stderr_tail());
    }
    Ok(())
}

/// The nodes whose processes have ended.
fn ended(cluster: &mut Cluster) -> Tested<Vec<usize>> {
    let mut nodes = Vec::new();
    for node in 1..=NODES {
        if !cluster.node(node).is_running()? {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

pub(crate) fn fatal_record_is_skipped_after_it_crashed_two_nodes() -> Tested {
    let binary = PIPELINES_BINARY;
    let mut cluster =
        Cluster::start_with(binary, NODES, |options, _| options.argument("--fragile"))?;
    for name in FRAGILE {
        cluster.await_in_sync(name, NODES)?;
        let leader = cluster.leader(name, 0)?;
        send(&mut RawClient::connect(cluster.node(leader).bootstrap())?, name)?;
        until("the end of two nodes", || Ok((ended(&mut cluster)?.len() >= 2).then_some(())))?;
        // If the second node takes over before it misses the first, both note only a range of records. Then
        // it takes a third crash to identify the record.
        let mut crashes = 0;
        until("the result", || {
            for node in ended(&mut cluster)? {
                crashes += 1;
                cluster.node(node).begin_restart()?;
            }
            assert!(crashes <= 3, "{}", cluster.stderr_tails());
            let mut are_ready = true;
            for node in 1..=NODES {
                are_ready &= cluster.node(node).is_ready()?;
            }
            if !are_ready {
                return Ok(None);
            }
            // That crash can interrupt a read.
            Ok(is_through(&cluster.bootstrap(), name).ok().flatten())
        })?;
        cluster.await_in_sync(name, NODES)?;
        for node in 1..=NODES {
            assert!(cluster.node(node).is_running()?, "{}", cluster.stderr_tails());
        }
    }
    Ok(())
}
