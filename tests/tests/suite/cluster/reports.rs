//! What the commands report while links are cut, or nodes are down.

use std::thread;

use vltava_tests::harness::http::request;
use vltava_tests::harness::process::{self, Output};
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, PeerProxy, RawBatch, RawClient, Tested, eventually, now_ms,
    requests,
};

use super::{NODES, TIMEOUT};
use crate::suite::admin::console::commit;
use crate::suite::{BINARY, vltava};

/// Their coordinators are in consecutive partitions, and so on different nodes.
const GROUPS: [&str; 3] = ["A", "B", "C"];

fn run(words: &str, option: &str, address: &str) -> Tested<Output> {
    process::run(vltava().args(words.split(' ')).args([option, address]), b"x\n", TIMEOUT)
}

/// Waits until a command on a node prints all that is `expected`, and nothing that is `wrong`.
fn await_report(
    cluster: &mut Cluster,
    node: usize,
    words: &str,
    expected: &[&str],
    wrong: &[&str],
) -> Tested {
    let broker = cluster.node(node);
    let (option, address) = match words {
        "doctor" => ("--admin", broker.admin().to_owned()),
        _ => ("--bootstrap", broker.bootstrap().to_owned()),
    };
    cluster.await_that(|_| {
        let Output { stdout, stderr, .. } = run(words, option, &address)?;
        let is_right = expected.iter().all(|it| stdout.contains(it))
            && !wrong.iter().any(|it| stdout.contains(it));
        if is_right {
            Ok(Some(()))
        } else {
            Err(format!("{words} on {node}:\n{stdout}{stderr}").into())
        }
    })
}

/// The first list that a node gives is complete.
fn assert_groups_are_listed(cluster: &mut Cluster, node: usize) -> Tested {
    let listed = run("group list", "--bootstrap", cluster.node(node).bootstrap())?;
    let names: Vec<_> =
        listed.stdout.lines().skip(1).filter_map(|it| it.split(' ').next()).collect();
    assert_eq!(names, GROUPS, "node {node}: {}", listed.stderr);
    Ok(())
}

/// Waits until a client that asks only this node finds all leaders, and its metric agrees.
fn await_all_leaders(broker: &Broker, topic: &str) -> Tested {
    let mut client = RawClient::connect(broker.bootstrap())?;
    eventually("the node names all leaders", || {
        let metadata = client.call(12, &requests::metadata_request(&[topic]))?;
        let metrics = request(broker.admin(), "GET /metrics", &[], "")?.body;
        Ok(metadata.brokers.len() == NODES
            && metadata.topics[0].partitions.iter().all(|it| it.error_code == 0)
            && metrics.contains("\nvltava_partitions_leaderless 0\n"))
    })
}

pub(super) fn reports_name_a_cut_link_on_every_node() -> Tested {
    const WRONG: [&str; 5] = ["is down", "unreachable", "no leader", "without a leader", "recover"];
    let proxy = PeerProxy::start(NODES)?;
    let mut cluster = Cluster::start_behind(BINARY, &proxy, |options, _| options)?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "cut", 6, &[])?;
    GROUPS.iter().try_for_each(|group| commit(cluster.node(1), group, &topic, 0))?;
    cluster.await_in_sync(&topic, NODES)?;
    proxy.cut(1, 2);
    for node in 1..=NODES {
        let link = ["Nodes 1 and 2 are running, but cannot reach each other"];
        await_report(&mut cluster, node, "cluster status", &link, &WRONG)?;
        let link = ["Nodes 1 and 2 cannot reach each other", "3 of 3. Topics", "Nodes: 3 of 3"];
        await_report(&mut cluster, node, "doctor", &link, &WRONG)?;
        assert_groups_are_listed(&mut cluster, node)?;
    }
    for node in 1..=NODES {
        await_all_leaders(cluster.node(node), &topic)?;
    }
    let mut client = RawClient::connect(cluster.node(2).bootstrap())?;
    let unclean = kafka_protocol::messages::ElectLeadersRequest::default()
        .with_election_type(1)
        .with_topic_partitions(None)
        .with_timeout_ms(requests::TIMEOUT_MS);
    let response = client.call(2, &unclean)?;
    let mut results = response.replica_election_results.iter().flat_map(|it| &it.partition_result);
    assert!(results.all(|it| it.error_code != 0), "a running node counts as lost: {response:?}");

    proxy.cut(2, 3);
    let links = ["Nodes 1 and 2 are running", "Nodes 2 and 3 are running"];
    await_report(&mut cluster, 2, "cluster explain", &links, &WRONG)?;
    await_report(
        &mut cluster,
        2,
        "doctor",
        &["Nodes 1 and 3 are unreachable", "Nodes: 1 of 3"],
        &[],
    )?;
    assert_groups_are_listed(&mut cluster, 2)?;
    let recover = "cluster recover --accept-loss --metadata";
    let rejected = run(recover, "--bootstrap", cluster.node(2).bootstrap())?;
    assert!(rejected.stderr.contains("repair the network"), "{rejected:?}");
    Ok(())
}

/// The groups have missed records of a partition of which at most one coordinator has a replica.
pub(super) fn reports_name_killed_nodes_and_what_commands_wait_for() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let first = cluster.node(1).bootstrap().to_owned();
    for create in ["single --replication-factor 1", "triple"] {
        let created = run(&format!("topic create {create} --partitions 1"), "--bootstrap", &first)?;
        assert!(created.status.success(), "{created:?}");
    }
    let mut leader = requests::leader(&first, "single", 0)?;
    requests::produce(&mut leader, "single", RawBatch::of(10, now_ms()).encode())?;
    GROUPS.iter().try_for_each(|group| commit(cluster.node(1), group, "single", 2))?;
    leader.call(2, &requests::delete_records_request("single", 7))?;
    let missed =
        ["`A` has missed 5 records", "`B` has missed 5 records", "`C` has missed 5 records"];
    await_report(&mut cluster, 1, "doctor", &missed, &[])?;
    GROUPS.iter().try_for_each(|group| commit(cluster.node(1), group, "single", 10))?;

    cluster.node(3).kill9()?;
    await_report(&mut cluster, 1, "cluster status", &["Node 3 is down"], &[])?;
    let explained = run("cluster explain", "--bootstrap", &first)?;
    assert!(explained.stdout.contains("Node 3 is down"), "{explained:?}");
    let expected = [&missed[..], &["Node 3 is down", "Nodes: 2 of 3"]].concat();
    await_report(&mut cluster, 2, "doctor", &expected, &[])?;
    assert_groups_are_listed(&mut cluster, 1)?;

    cluster.node(2).kill9()?;
    let status = "cluster status --request-timeout 1000";
    await_report(
        &mut cluster,
        1,
        status,
        &["Node 2 is down, or cut off", "The metadata has no leader"],
        &[],
    )?;
    cluster.await_that(|it| Ok((it.partitions("triple")?[0].leader_id.0 < 0).then_some(())))?;
    let commands =
        ["group list", "group describe A", "txn list", "produce triple", "consume triple"];
    thread::scope(|scope| {
        let running = commands.map(|words| {
            let words = format!("{words} --request-timeout 6000");
            let first = &first;
            scope.spawn(move || run(&words, "--bootstrap", first))
        });
        for (words, running) in commands.into_iter().zip(running) {
            let Output { status, stdout, stderr } = running.join().map_err(|_| "a panic")??;
            assert!(!status.success() && stdout.is_empty(), "{words}: {stdout}{stderr}");
            for part in ["cannot reach nodes 2, 3", "still waiting: "] {
                assert!(stderr.contains(part), "{words}: {stderr}");
            }
        }
        Ok(())
    })
}

pub(super) fn reports_of_a_suspended_node_blame_no_other() -> Tested {
    // Long enough that the load of the machine does not fail a node.
    let patient = |options: BrokerOptions, _| options.set("cluster.node.timeout.ms", "3000");
    let mut cluster = Cluster::start_with(BINARY, NODES, patient)?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "paused", 3, &[])?;
    cluster.await_in_sync(&topic, NODES)?;
    let blames = |cluster: &mut Cluster| {
        cluster.node(3).stderr_tail().matches("the node is unreachable").count()
    };
    let before = blames(&mut cluster);
    cluster.node(3).freeze()?;
    eventually("the others close their links", || {
        let is_closed = |line: &str| {
            ["disconnected", "Control", "timed out"].iter().all(|it| line.contains(it))
        };
        Ok([1, 2].into_iter().all(|node| cluster.node(node).stderr_tail().lines().any(is_closed)))
    })?;
    cluster.node(3).thaw()?;
    await_report(&mut cluster, 3, "cluster status", &["any single node can be stopped"], &[])?;
    eventually("the node reports its pause", || {
        Ok(cluster.node(3).stderr_tail().contains("this node was suspended"))
    })?;
    assert!(blames(&mut cluster) <= before);
    Ok(())
}
