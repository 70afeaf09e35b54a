//! The problems of a node with the cluster's secrets, with the certificate that it issues, and with the hosts
//! in the certificate that it serves.

use std::net::IpAddr;

use vltava_access::Node;
use vltava_findings::health::{HealthProblem, ProblemKind};
use vltava_objects::object_store::key_choice;
use vltava_protocol::ids::Offset;
use vltava_security::issued::routed_address;

pub(super) fn problems(node: &Node) -> Vec<HealthProblem> {
    let issuing = node.issued.as_ref().and_then(|issued| issued.problem());
    let issuing = issuing.map(|reason| format!("cannot issue this node's certificate: {reason}"));
    let store_key = key_choice::problem(&node.metadata.image(), &node.objects.stores.keys);
    let store_key = store_key.or_else(|| missing_old_key(node));
    let files = node.peers.secret_problem().into_iter().chain(issuing).chain(store_key);
    let files = files.map(|line| HealthProblem { kind: ProblemKind::SecurityFiles, line });
    let name = missing_host(node);
    files
        .chain(name.map(|line| HealthProblem { kind: ProblemKind::CertificateName, line }))
        .collect()
}

/// Reports a key that the remote segments of this node's replicas need, and that it lacks.
fn missing_old_key(node: &Node) -> Option<String> {
    node.metadata.image().store_keys.active?;
    let keys = &node.objects.stores.keys;
    let partitions = node.partitions.readers();
    let mut tiered = partitions.iter().filter(|it| it.config().remote_storage_enable);
    let key = tiered.find_map(|partition| {
        let index = partition.view().remote;
        let mut needed = index.iter_from(Offset::ZERO).filter(|it| !it.is_lost);
        needed.find_map(|segment| segment.key.filter(|it| !keys.contains(*it)))
    })?;
    let remedy = if keys.is_lost(key) {
        "`vltava store accept-loss TOPIC PARTITION` lists those of a tiered partition"
    } else {
        "add it, and restart"
    };
    Some(format!(
        "remote segments need the key {key}, which is missing from store.key.file: {remedy}"
    ))
}

/// The first host that a listener with TLS gives to clients, and for which the certificate is not valid.
fn missing_host(node: &Node) -> Option<String> {
    let tls = node.tls.as_ref()?;
    node.tls_hosts.iter().find_map(|(listener, host)| {
        let (is_valid, host) = if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
            // Each client gets the address that it has connected to, and it is unknown which they use.
            let is_valid = ["127.0.0.1", "::1"].iter().any(|it| tls.is_valid_for(it))
                || routed_address().is_some_and(|it| tls.is_valid_for(&it.to_string()));
            (is_valid, "the IP address of this machine")
        } else {
            (tls.is_valid_for(host), host.as_str())
        };
        (!is_valid).then(|| {
            format!(
                "the certificate is not valid for {host}, which listener {listener} gives to clients: those \
                 that verify host names cannot connect. --advertise and advertised.listeners set that host"
            )
        })
    })
}
