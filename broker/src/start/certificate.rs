//! Issues the certificate of a node, for every host that it gives to clients.

use std::sync::Arc;

use vltava_base::supervisor::Supervisor;
use vltava_kafka::advertised::peer_host;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::Flags;
use vltava_metadata::config::listeners::Listener;
use vltava_security::issued::IssuedCertificate;

use super::listeners::Bound;
use super::{StartError, cluster};

/// Does nothing unless a listener needs a certificate, and there is a CA but no keystore.
pub(super) fn issue(
    config: &BrokerConfig,
    listeners: &[Bound],
    supervisor: &Supervisor,
) -> Result<Option<Arc<IssuedCertificate>>, StartError> {
    let encrypted = listeners.iter().map(|(_, it)| &**it).filter(|it| it.is_encrypted);
    let encrypted: Vec<_> = encrypted.collect();
    let is_needed = (config.http_ssl_enable || config.has_postgres_tls() || !encrypted.is_empty())
        && config.ssl_keystore_location.is_none();
    let Some(dir) = config.ssl_authority_dir.as_ref().filter(|_| is_needed) else {
        return Ok(None);
    };
    let hosts = hosts(&config.flags, &encrypted);
    Ok(Some(IssuedCertificate::open(dir.as_ref(), &config.flags.data_dir, hosts, supervisor)?))
}

/// The names of the listeners with TLS, each with a host that it gives to clients.
pub(super) fn advertised(
    flags: &Flags,
    listeners: &[Bound],
    own_address: &str,
) -> Vec<(String, String)> {
    let mut hosts = Vec::new();
    for (_, listener) in listeners.iter().filter(|(_, it)| it.is_encrypted) {
        let own = || cluster::advertised(flags, listener.listen, own_address);
        hosts.push((listener.name.clone(), listener.advertise.clone().unwrap_or_else(own).0));
        // The container image sets `localhost`, also where no client is outside.
        if let (None, None, Some((host, _))) =
            (&listener.advertise, &flags.advertise, &flags.advertise_external)
            && host != "localhost"
        {
            hosts.push((listener.name.clone(), host.clone()));
        }
    }
    hosts
}

/// The hosts at which clients may reach this node, including wildcard addresses.
pub(super) fn hosts(flags: &Flags, listeners: &[&Listener]) -> Vec<String> {
    let named = flags.advertise.iter().chain(&flags.advertise_external);
    let named = named.chain(listeners.iter().filter_map(|it| it.advertise.as_ref()));
    let named = named.map(|(host, _)| host.as_str()).chain(peer_host(flags)).map(str::to_owned);
    // If the peer address cannot be resolved, the start fails later.
    let others = [
        cluster::address(flags).ok().flatten(),
        flags.admin,
        flags.http,
        flags.registry,
        flags.postgres,
    ];
    let listened = listeners.iter().map(|it| it.listen).chain(others.into_iter().flatten());
    named.chain(listened.map(|address| address.ip().to_string())).collect()
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::broker::ClusterFlags;
    use vltava_metadata::config::settings::Settings;
    use vltava_protocol::ids::NodeId;

    use super::*;

    #[test]
    fn hosts_include_every_address_that_clients_are_given() {
        let flags = Flags {
            node_id: NodeId(1),
            data_dir: "data".into(),
            listen: "127.0.0.1:9092".parse().unwrap(),
            advertise: Some(("all".into(), 1)),
            advertise_external: Some(("outside".into(), 1)),
            admin: Some("10.0.0.2:9644".parse().unwrap()),
            http: None,
            registry: None,
            postgres: None,
            cluster: ClusterFlags {
                peers: [(NodeId(1), "[fd00:0::1]:9093".into()), (NodeId(2), "two:1".into())].into(),
                join: None,
                listen_peers: Some("10.0.0.1:9093".parse().unwrap()),
            },
        };
        let sets = ["listeners=SSL://:1", "advertised.listeners=SSL://named:1"].map(str::to_owned);
        let settings = Settings::collect(None, [], &sets).unwrap().settings;
        let config = BrokerConfig::new(flags, settings).unwrap();
        assert_eq!(
            hosts(&config.flags, &[&config.listeners().unwrap()[0]]),
            ["all", "outside", "named", "fd00:0::1", "::", "10.0.0.1", "10.0.0.2"]
        );
    }
}
