//! Addresses that change, resolve late, or depend on where a client is, as with containers.

use std::net::TcpListener;
use std::thread;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::{
    self, Broker, BrokerOptions, Cluster, Need, Network, RawClient, Suite, Tested, paths, requests,
};

use super::NODES;
use super::rollout::await_response;
use crate::suite::BINARY;

const EXTERNAL: &str = "VLTAVA_ADVERTISE_EXTERNAL";

pub(super) fn add(suite: &mut Suite) {
    suite.add(nodes_that_all_move_find_each_other_by_peers).takes(8, 30);
    suite.add(nodes_that_move_at_random_stay_one_cluster).takes(20, 30);
    suite.add(node_waits_for_its_own_name).needs(&[Need::Mounts]).takes(2, 30);
    suite
        .add(nodes_stop_together_after_their_names_are_removed)
        .needs(&[Need::Mounts])
        .takes(20, 10);
    suite
        .add(external_client_gets_the_external_address_of_every_node)
        .needs(&[Need::Namespaces])
        .takes(3, 50);
    suite.add(listener_without_a_host_serves_both_families).takes(2, 30);
    suite.add(pod_ignores_the_address_of_the_image).needs(&[Need::Namespaces]).takes(2, 50);
}

/// The addresses that a client of `bootstrap` gets, by node id.
fn advertised(bootstrap: &str) -> Tested<Vec<String>> {
    let response = RawClient::connect(bootstrap)?.call(12, &requests::metadata_request(&[]))?;
    let mut brokers = response.brokers;
    brokers.sort_unstable_by_key(|broker| broker.node_id.0);
    Ok(brokers.iter().map(|it| format!("{}:{}", it.host.as_str(), it.port)).collect())
}

/// Each client gets an address of its own family. A machine without IPv6 must still serve IPv4.
fn listener_without_a_host_serves_both_families() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).set("listeners", "PLAINTEXT://:0"))?;
    let port = broker.address().port();
    assert_eq!(advertised(&format!("127.0.0.1:{port}"))?, [format!("127.0.0.1:{port}")]);
    if TcpListener::bind("[::1]:0").is_ok() {
        assert_eq!(advertised(&format!("[::1]:{port}"))?, [format!("::1:{port}")]);
    }
    Ok(())
}

/// Before that, one node gets the list while the others have not moved yet. Afterwards, one moves once more,
/// and the `--peers` of the others become outdated.
fn nodes_that_all_move_find_each_other_by_peers() -> Tested {
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let [one, two, three, later] = [stable_port()?, stable_port()?, stable_port()?, stable_port()?];
    let peers = |last| format!("1=127.0.0.1:{one},2=127.0.0.1:{two},3=127.0.0.1:{last}");
    let early = format!("1=127.0.0.1:{},2=127.0.0.1:{two},3=127.0.0.1:{three}", stable_port()?);
    cluster.node(1).next_option("--peers", &early);
    cluster.node(1).restart()?;
    await_response(cluster.node(1).admin(), 200, "ready")?;
    for node in 1..=NODES {
        cluster.node(node).kill9()?;
        cluster.node(node).next_option("--peers", &peers(three));
    }
    cluster.restart(&[1, 2, 3])?;
    cluster.node(3).next_option("--peers", &peers(later));
    cluster.node(3).restart()?;
    cluster.node(1).kill9()?;
    // Node 2 needs node 3 for a majority.
    cluster.node(2).restart()?;
    await_response(cluster.node(2).admin(), 200, "ready")
}

/// Some nodes restart at other addresses, often at those that others had, and only they get the current list.
/// Then any node restarts with the list that it has. Afterwards, each must be able to change the metadata.
fn nodes_that_move_at_random_stay_one_cluster() -> Tested {
    const ROUNDS: usize = 5;
    let mut random = ChaCha8Rng::seed_from_u64(harness::seed());
    let mut cluster = Cluster::start(BINARY, NODES)?;
    let nodes: Vec<_> = (1..=NODES).collect();
    let mut used: Vec<_> = nodes.iter().map(|it| cluster.peer_address(*it).to_owned()).collect();
    let mut free = vec![format!("127.0.0.1:{}", stable_port()?)];
    for _ in 0..ROUNDS {
        let count = random.random_range(1..=NODES);
        let moving: Vec<_> = nodes.sample(&mut random, count).copied().collect();
        for node in &moving {
            cluster.node(*node).kill9()?;
            free.push(used[node - 1].clone());
        }
        free.shuffle(&mut random);
        for node in &moving {
            used[node - 1] = free.pop().ok_or("no free address")?;
        }
        let peers: Vec<_> = nodes.iter().map(|it| format!("{it}={}", used[it - 1])).collect();
        for node in &moving {
            cluster.node(*node).next_option("--peers", &peers.join(","));
        }
        cluster.restart(&moving)?;
        check_all_serve(&mut cluster)?;
        cluster.node(random.random_range(1..=NODES)).restart()?;
        check_all_serve(&mut cluster)?;
    }
    Ok(())
}

fn check_all_serve(cluster: &mut Cluster) -> Tested {
    for node in 1..=NODES {
        await_response(cluster.node(node).admin(), 200, "ready")?;
        let address = cluster.node(node).bootstrap().to_owned();
        cluster.await_that(|_| {
            requests::create_topic(&mut RawClient::connect(&address)?, "moved", 1, &[]).map(Some)
        })?;
    }
    Ok(())
}

/// The name first has the address of another machine.
fn node_waits_for_its_own_name() -> Tested {
    let scratch = paths::fresh("hosts")?;
    let hosts = scratch.path().join("hosts");
    #[allow(clippy::disallowed_methods, reason = "the system's resolver reads it")]
    let publish = |address: &str| std::fs::write(&hosts, format!("{address} pod.test\n"));
    publish("203.0.113.7")?;
    let admin = format!("127.0.0.1:{}", stable_port()?);
    let mount = format!("mount --bind {} /etc/hosts && exec \"$0\" \"$@\"", hosts.display());
    let options = BrokerOptions::new(BINARY)
        .admin(&admin)
        .environment("VLTAVA_PEERS", &format!("1=pod.test:{}", stable_port()?))
        .after_shell(&format!("exec unshare --mount sh -c '{mount}' \"$0\" \"$@\""));
    let starting = thread::spawn(|| Broker::start(options));
    let reason = "waiting until this node's name in --peers resolves to this machine";
    let waited = await_response(&admin, 503, reason);
    publish("127.0.0.1")?;
    let _broker = starting.join().map_err(|_| "the start panicked")??;
    waited?;
    await_response(&admin, 200, "ready")
}

/// As in `helm uninstall`. The two last nodes first wait for the one that has stopped, for longer than they
/// reuse connections. Then each must still learn that the other one is stopping.
#[allow(clippy::disallowed_methods, reason = "the system's resolver reads these files")]
fn nodes_stop_together_after_their_names_are_removed() -> Tested {
    let scratch = paths::fresh("hosts")?;
    let (hosts, resolver) = (scratch.path().join("hosts"), scratch.path().join("resolv.conf"));
    std::fs::write(&hosts, "127.0.0.1 pod.test\n")?;
    // No server listens there, so a lookup fails at once.
    std::fs::write(&resolver, "nameserver 127.0.0.9\n")?;
    let mounts = format!(
        "mount --bind {} /etc/hosts && mount --bind {} /etc/resolv.conf && exec \"$0\" \"$@\"",
        hosts.display(),
        resolver.display()
    );
    let mut cluster = Cluster::start_with(BINARY, NODES, move |options, _| {
        options
            .set("cluster.node.timeout.ms", "2500")
            .environment("VLTAVA_STOP_TIMEOUT", "10m")
            .after_shell(&format!("exec unshare --mount sh -c '{mounts}' \"$0\" \"$@\""))
    })?;
    let named =
        |node| format!("{node}={}", cluster.peer_address(node).replace("127.0.0.1", "pod.test"));
    let peers = (1..=NODES).map(named).collect::<Vec<_>>().join(",");
    for node in 1..=NODES {
        cluster.node(node).kill9()?;
        cluster.node(node).next_option("--peers", &peers);
    }
    cluster.restart(&[1, 2, 3])?;
    (1..=NODES).try_for_each(|node| await_response(cluster.node(node).admin(), 200, "ready"))?;
    std::fs::write(&hosts, "")?;
    for stopping in [&[3][..], &[1, 2]] {
        stopping.iter().try_for_each(|node| cluster.node(*node).signal(Signal::TERM))?;
        for node in stopping {
            assert!(cluster.node(*node).await_exit()?.success());
        }
    }
    Ok(())
}

/// Adds the listener `BRIDGE` on the test's own address in the network. A client that connects to it comes
/// from the broker's own address, as through a port that rootless Podman publishes.
fn with_bridge(options: BrokerOptions, network: &Network) -> BrokerOptions {
    let listeners = format!("PLAINTEXT://127.0.0.1:0,BRIDGE://{}:0", network.own_address());
    let protocols = "PLAINTEXT:PLAINTEXT,BRIDGE:PLAINTEXT";
    options.set("listeners", &listeners).set("listener.security.protocol.map", protocols)
}

fn external_client_gets_the_external_address_of_every_node() -> Tested {
    let network = Network::new(0)?;
    let mut cluster = Cluster::start_with(BINARY, NODES, |options, node| {
        with_bridge(options, &network).environment(EXTERNAL, &format!("localhost:{node}9092"))
    })?;
    let bridge = cluster.node(2).listener("BRIDGE")?.to_owned();
    let outside =
        cluster.await_that(|_| Ok(Some(advertised(&bridge)?).filter(|it| it.len() == NODES)))?;
    assert_eq!(outside, ["localhost:19092", "localhost:29092", "localhost:39092"]);
    assert_eq!(advertised(cluster.node(2).bootstrap())?.join(","), cluster.bootstrap());
    Ok(())
}

fn pod_ignores_the_address_of_the_image() -> Tested {
    let network = Network::new(0)?;
    for (is_pod, external, is_used) in [
        (false, "localhost:9092", true),
        (false, "", false),
        (true, "localhost:9092", false),
        (true, "broker.example:9092", true),
    ] {
        let mut options = with_bridge(BrokerOptions::new(BINARY), &network)
            .environment("VLTAVA_ADVERTISE", "")
            .environment(EXTERNAL, external);
        if is_pod {
            options = options.environment("KUBERNETES_SERVICE_HOST", "10.96.0.1");
        }
        let broker = Broker::start(options)?;
        let bridge = broker.listener("BRIDGE")?;
        assert_eq!(advertised(bridge)?, [if is_used { external } else { bridge }], "{is_pod}");
    }
    Ok(())
}
