//! Decides where this node may connect for a worker: the allow-list, and never the cluster itself.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_metadata::MetadataImage;
use vltava_metadata::workers::{AllowList, Host, Permit, WorkerUrl};
use vltava_protocol::ids::NodeId;

/// The rules of one node.
pub(super) struct Guard {
    node: NodeId,
    allowed: AllowList,
    /// All addresses at which this node listens.
    listeners: Vec<SocketAddr>,
    /// Whether other machines reach this node through a reverse proxy, even if it listens on loopback.
    is_proxied: bool,
    cluster: Mutex<Arc<Cluster>>,
}

/// What the metadata says about the nodes.
#[derive(Default)]
struct Cluster {
    id: String,
    is_single: bool,
    /// The addresses of all nodes, for clients and for each other.
    endpoints: Vec<(String, u16)>,
}

impl Guard {
    pub(super) fn new(
        node: NodeId,
        allowed: AllowList,
        listeners: Vec<SocketAddr>,
        is_proxied: bool,
    ) -> Self {
        Self { node, allowed, listeners, is_proxied, cluster: Mutex::default() }
    }

    pub(super) fn follow(&self, before: &MetadataImage, image: &MetadataImage) {
        if Arc::ptr_eq(&before.brokers, &image.brokers)
            && Arc::ptr_eq(&before.controllers, &image.controllers)
        {
            return;
        }
        let members = &image.controllers.members;
        let peers = members.iter().filter_map(|member| {
            let (host, port) = member.address.rsplit_once(':')?;
            Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
        });
        let brokers = image.brokers.values().flat_map(|broker| {
            broker.listeners.values().cloned().chain([(broker.host.clone(), broker.port)])
        });
        *self.cluster.lock() = Arc::new(Cluster {
            id: image.cluster_id.clone(),
            is_single: members.len() <= 1 && image.brokers.len() <= 1,
            endpoints: peers.chain(brokers).collect(),
        });
    }

    pub(super) fn cluster_id(&self) -> String {
        self.cluster.lock().id.clone()
    }

    /// Checks a URL against the allow-list.
    pub(super) fn permit(&self, url: &WorkerUrl) -> Result<Permit, String> {
        let is_isolated = self.cluster.lock().is_single
            && !self.is_proxied
            && self.listeners.iter().all(|listener| listener.ip().to_canonical().is_loopback());
        self.allowed.permit(url, is_isolated).map_err(|reason| self.rejection(&reason))
    }

    /// Checks all that can be checked without resolving the host.
    pub(super) async fn check_url(&self, url: &WorkerUrl) -> Result<(), String> {
        let permit = self.permit(url)?;
        let address = match url.host {
            Host::Address(address) => address,
            Host::Name(_) if url.host.is_loopback() => [127, 0, 0, 1].into(),
            Host::Name(_) => return Ok(()),
        };
        self.check_address(&permit, (address, url.port).into()).await
    }

    /// Checks an address to which the host of a permitted URL has resolved.
    pub(super) async fn check_address(
        &self,
        permit: &Permit,
        address: SocketAddr,
    ) -> Result<(), String> {
        permit.check(address.ip()).map_err(|reason| self.rejection(&reason))?;
        if self.is_of_cluster(address.ip().to_canonical(), address.port()).await {
            return Err(self.rejection(&format!("{address} is a port of the cluster")));
        }
        Ok(())
    }

    /// Whether any node listens on this port, and any node has this address. The metadata lacks the HTTP
    /// ports of other nodes, which are usually the same as here; [`super::CLUSTER_HEADER`] covers the rest.
    async fn is_of_cluster(&self, address: IpAddr, port: u16) -> bool {
        let cluster = self.cluster.lock().clone();
        if !self.listeners.iter().any(|listener| listener.port() == port)
            && !cluster.endpoints.iter().any(|(_, other)| *other == port)
        {
            return false;
        }
        // Only an address of this machine can be bound.
        if address.is_loopback() || UdpSocket::bind((address, 0)).is_ok() {
            return true;
        }
        for (host, _) in &cluster.endpoints {
            // The name of a node that is down may not resolve.
            let found = tokio::net::lookup_host((host.as_str(), port)).await;
            if found.is_ok_and(|mut found| found.any(|it| it.ip().to_canonical() == address)) {
                return true;
            }
        }
        false
    }

    fn rejection(&self, reason: &str) -> String {
        format!("not allowed on node {}: {reason}", self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_behind_a_proxy_may_not_call_its_own_machine() {
        let url: WorkerUrl = "http://127.0.0.1:8000/".parse().unwrap();
        for is_proxied in [false, true] {
            let listeners = vec!["127.0.0.1:9644".parse().unwrap()];
            let guard = Guard::new(NodeId(1), AllowList::default(), listeners, is_proxied);
            *guard.cluster.lock() = Arc::new(Cluster { is_single: true, ..Cluster::default() });
            assert_eq!(guard.permit(&url).is_err(), is_proxied);
        }
    }
}
