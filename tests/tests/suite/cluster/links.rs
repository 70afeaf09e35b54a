//! Links between nodes that prove themselves with a common secret.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{BrokerOptions, Cluster, Tested, eventually, paths, process};

use super::{NODES, TIMEOUT, copied};
use crate::suite::{BINARY, vltava};

const SECRET: &str = "Q2VydGFpbmx5LCAzMiBieXRlcyBvZiByYW5kb21uZXNz";
const FILE: &str = "VLTAVA_CLUSTER_SECRET_FILE";
const OPTIONAL: &str = "VLTAVA_CLUSTER_TLS_OPTIONAL";

fn write_secret(path: &Path) -> Tested<String> {
    #[allow(clippy::disallowed_methods, reason = "an operator writes it")]
    std::fs::write(path, SECRET)?;
    Ok(path.display().to_string())
}

fn status(cluster: &mut Cluster) -> Tested<String> {
    let mut command = vltava();
    command.args(["cluster", "status", "--bootstrap", cluster.node(1).bootstrap()]);
    Ok(process::succeed(&mut command, b"", TIMEOUT)?.stdout)
}

/// Nodes get the secret one after the other, and then reject whoever has none. Clients notice nothing.
pub(crate) fn tls_between_nodes_is_enabled_under_load() -> Tested {
    let scratch = paths::fresh("secret")?;
    let file = write_secret(&scratch.path().join("cluster.secret"))?;
    let mut busy = LoadedCluster::start(Cluster::start(BINARY, NODES)?)?;
    let named = "Links without TLS: ";
    assert!(!status(&mut busy.cluster)?.contains(named));
    for optional in ["true", "false"] {
        for node in 1..=NODES {
            let broker = busy.cluster.node(node);
            assert!(broker.terminate()?.success());
            broker.next_environment(FILE, &file);
            broker.next_environment(OPTIONAL, optional);
            broker.restart()?;
            busy.await_in_sync()?;
            if optional == "true" && node == 1 {
                eventually("the status names the nodes without TLS", || {
                    Ok(status(&mut busy.cluster)?.contains(&format!("{named}nodes 2, 3 have")))
                })?;
                let health = busy.cluster.get_admin(1, "/health")?;
                assert!(health.contains("links without TLS: nodes 2, 3"), "{health}");
            }
        }
        eventually("all links use TLS", || Ok(!status(&mut busy.cluster)?.contains(named)))?;
        busy.await_progress()?;
    }
    for node in 1..=NODES {
        let mut plaintext = TcpStream::connect(busy.cluster.peer_address(node))?;
        plaintext
            .write_all(b"VLTV without a certificate, and long enough for any hello ........")?;
        let mut response = Vec::new();
        // The rest of the message may cause a reset.
        let _ = plaintext.read_to_end(&mut response);
        assert!(
            !response.starts_with(b"V"),
            "node {node} responds to a peer without a certificate: {response:?}"
        );
    }
    busy.cluster.node(1).kill9()?;
    busy.await_progress()?;
    busy.cluster.node(1).restart()?;
    busy.await_in_sync()?;
    busy.finish().map(drop)
}

/// A process has the cluster's secret, the address of node 3 and all its data, but not the key of its
/// directory.
pub(crate) fn node_without_its_directory_key_is_rejected() -> Tested {
    let scratch = paths::fresh("secret")?;
    let file = write_secret(&scratch.path().join("cluster.secret"))?;
    let closed = |options: BrokerOptions, _| options.environment(FILE, &file);
    let mut busy = LoadedCluster::start(Cluster::start_with(BINARY, NODES, closed)?)?;
    busy.await_in_sync()?;
    assert!(busy.cluster.node(3).terminate()?.success());
    let copy = copied(busy.cluster.node(3))?;
    std::fs::remove_file(copy.join("node.key"))?;
    let address = |node| format!("{node}={}", busy.cluster.peer_address(node));
    let peers = (1..=NODES).map(address).collect::<Vec<_>>().join(",");
    let mut impostor = vltava()
        .args(["serve", "--node-id", "3", "--peers", &peers, "--listen", "127.0.0.1:0"])
        .args(["--admin", "off", "--data-dir"])
        .arg(&copy)
        .env(FILE, &file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let rejected = busy.cluster.await_that(|cluster| {
        let reason = "node 3 does not have the key of its data directory";
        Ok(cluster.stderr_tails().contains(reason).then_some(()))
    });
    impostor.kill()?;
    impostor.wait()?;
    rejected?;
    busy.await_progress()?;
    busy.cluster.node(3).restart()?;
    busy.await_in_sync()?;
    // With an empty disk, a node gets another key.
    busy.cluster.node(2).wipe()?;
    busy.await_progress()?;
    busy.cluster.node(2).restart()?;
    busy.await_in_sync()?;
    busy.finish().map(drop)
}
