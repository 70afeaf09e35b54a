//! The settings of the process, which come from the flags of `vltava serve`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use vltava_protocol::ids::NodeId;

use crate::config::settings::Settings;

/// The host and the port that clients connect to.
pub type HostPort = (String, u16);

/// `HOST:PORT`, with an IPv6 address in brackets.
pub fn host_and_port(host: &str, port: impl Display) -> String {
    let needs_brackets = host.contains(':') && !host.starts_with('[');
    if needs_brackets { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Parses an address to listen on. Resolves a name.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    let mut addresses = text.to_socket_addrs().map_err(|error| error.to_string())?;
    addresses.next().ok_or_else(|| "the name does not resolve to an address".to_owned())
}

/// The values of the flags of `vltava serve`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flags {
    /// This node's id, 0 or more.
    pub node_id: NodeId,
    /// The directory for all data of the node.
    pub data_dir: PathBuf,
    /// The address for Kafka clients; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The address that clients get, if it is not the one that they already use.
    pub advertise: Option<HostPort>,
    /// The address that clients outside our networks get, if `advertise` is not set.
    pub advertise_external: Option<HostPort>,
    /// The address of the admin HTTP listener; `None` disables it.
    pub admin: Option<SocketAddr>,
    /// The address of the listener for records and schemas over HTTP; `None` disables it.
    pub http: Option<SocketAddr>,
    /// The address of a listener for the schema registry alone; `None` disables it.
    pub registry: Option<SocketAddr>,
    /// The address for PostgreSQL clients; `None` disables it.
    pub postgres: Option<SocketAddr>,
    /// How the node finds the others of its cluster.
    pub cluster: ClusterFlags,
}

/// How a node finds the others of its cluster. By default, it is the only one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterFlags {
    /// The nodes that found a cluster together, including this one, and their addresses for
    /// each other (`HOST:PORT`).
    pub peers: BTreeMap<NodeId, String>,
    /// The addresses of nodes of the cluster that this node should join, separated by commas.
    pub join: Option<String>,
    /// The address to listen on for other nodes, if it differs from this node's address in `peers`.
    pub listen_peers: Option<SocketAddr>,
}

/// Adds the flags under Kafka's names for them.
pub(super) fn add_flags(settings: &mut Settings, flags: &Flags) {
    let id = flags.node_id.0.to_string();
    settings.insert("node.id", id.clone());
    settings.insert("broker.id", id);
    settings.insert("log.dirs", flags.data_dir.display().to_string());
    if settings.get("listeners").is_none() {
        settings.insert("listeners", format!("PLAINTEXT://{}", flags.listen));
        if let Some((host, port)) = &flags.advertise
            && settings.get("advertised.listeners").is_none()
        {
            let address = host_and_port(host, port);
            settings.insert("advertised.listeners", format!("PLAINTEXT://{address}"));
        }
    }
}
