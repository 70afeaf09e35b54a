//! The listeners for Kafka clients. Binding them is the first step of the start, and serving them the last.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;
use vltava_access::handshakes::Handshakes;
use vltava_access::listener::{self, Limits, ListenerSecurity, Server};
use vltava_access::{Access, Node};
use vltava_base::limits::request_memory::RequestMemory;
use vltava_base::resources::Use;
use vltava_client::net::TcpListener;
use vltava_kafka::connection::ConnectionConfig;
use vltava_kafka::context::Shared;
use vltava_kafka::context::shared_metrics;
use vltava_kafka::router::router;
use vltava_kafka::server;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::listeners::Listener;
use vltava_metadata::image::BrokerInfo;
use vltava_metadata::security::{Caller, Policy, Principal};

use super::{Faults, StartError, cluster};

/// A listener and its bound socket.
pub(super) type Bound = (TcpListener, Arc<Listener>);

/// Binds all listeners.
pub(super) fn bind(config: &BrokerConfig, policy: &Policy) -> Result<Vec<Bound>, StartError> {
    let listeners = config.listeners().expect("they were checked with the other keys");
    let bound = |(index, mut of): (usize, Listener)| {
        let option =
            if of.listen == config.flags.listen { "--listen" } else { "the setting listeners" };
        let socket = listen_or_simulate(option, of.listen)?;
        // The port of `--advertise` leads to the first listener. The others share only its host.
        if let Some((host, _)) = config.flags.advertise.as_ref().filter(|_| index > 0) {
            let port = socket.local_addr().unwrap_or(of.listen).port();
            of.advertise.get_or_insert_with(|| (host.clone(), port));
        }
        Ok((socket, Arc::new(of)))
    };
    let listeners =
        listeners.into_iter().enumerate().map(bound).collect::<Result<Vec<_>, StartError>>()?;
    check_anonymous(config, policy, &listeners)?;
    Ok(listeners)
}

/// The addresses of all listeners, with their actual ports.
pub(super) fn addresses(
    kafka: &[Bound],
    pages: &[Option<tokio::net::TcpListener>],
    peers: Option<&TcpListener>,
) -> Vec<SocketAddr> {
    let sockets = kafka.iter().map(|(socket, _)| socket).chain(peers).map(TcpListener::local_addr);
    let pages = pages.iter().flatten().map(tokio::net::TcpListener::local_addr);
    sockets.chain(pages).flatten().collect()
}

/// This node's entry in the metadata. Clients get the address of its first listener if theirs is not listed
/// there by name.
pub(super) fn broker_info(
    config: &BrokerConfig,
    listeners: &[Bound],
    own_address: &str,
) -> BrokerInfo {
    let rack = config.broker_rack.clone();
    let version = ClusterVersion::newest();
    let address = |(socket, listener): &Bound| {
        let listened = socket.local_addr().unwrap_or(listener.listen);
        let own = listener.advertise.clone();
        own.unwrap_or_else(|| cluster::advertised(&config.flags, listened, own_address))
    };
    let (host, port) = address(&listeners[0]);
    let named = listeners.iter().map(|bound| (bound.1.name.clone(), address(bound)));
    let listeners = if listeners.len() > 1 { named.collect() } else { BTreeMap::new() };
    let flags = &config.flags;
    let external = flags.advertise_external.clone().filter(|_| flags.advertise.is_none());
    BrokerInfo { host, port, rack, version, listeners, external }
}

/// Fails the start if any client on another machine would be a super user. Also warns if passwords for HTTP
/// are not encrypted, or if a reverse proxy leads to a console without logins.
fn check_anonymous(
    config: &BrokerConfig,
    policy: &Policy,
    listeners: &[Bound],
) -> Result<(), StartError> {
    let kafka = listeners.iter().filter(|(_, it)| it.admits_anonymous());
    let kafka = kafka.map(|(_, it)| (it.name.as_str(), it.listen));
    let flags = &config.flags;
    let pages = [("--admin", flags.admin), ("--http", flags.http), ("--registry", flags.registry)];
    let mut pages = pages.into_iter().filter_map(|(name, address)| Some((name, address?)));
    let mut open = kafka.chain(pages.clone()).filter(|(_, it)| !it.ip().is_loopback());
    if let Some((name, _)) = open.next()
        && policy.super_users.contains(Principal::Anonymous.name())
    {
        return Err(StartError::AnonymousSuperUser(name.to_owned()));
    }
    let is_readable = |address: SocketAddr| !address.ip().is_loopback() && !config.http_ssl_enable;
    if policy.is_enforced && pages.any(|(_, address)| is_readable(address)) {
        tracing::warn!("HTTP passwords are sent unencrypted: set http.ssl.enable");
    }
    let is_open = !policy.is_enforced || policy.super_users.contains(Principal::Anonymous.name());
    if is_open && !config.console_url.is_empty() {
        tracing::warn!(
            "the console needs no login: the proxy at console.url must authenticate its users"
        );
    }
    Ok(())
}

/// Serves Kafka clients. `tls_of` returns `None` for a listener without TLS.
pub(super) fn serve(
    listeners: Vec<Bound>,
    tls_of: impl Fn(&Listener, &Access) -> Option<Handshakes>,
    node: &Arc<Node>,
    faults: &Faults,
) -> Result<Vec<(Arc<Listener>, Server)>, StartError> {
    let settings = &node.config;
    // A negative value means no limit.
    let millis = |ms: i64| u64::try_from(ms).ok().map(Duration::from_millis);
    let connection = ConnectionConfig {
        request_bytes_max: at_most(settings.socket_request_max_bytes),
        idle_max: millis(settings.connections_max_idle_ms),
        receive_max: millis(settings.socket_request_receive_timeout_ms),
        memory: RequestMemory::of(node.resources.pool(Use::KafkaRequests)),
        metrics: node.metrics.connections.clone(),
    };
    let (seed, _) = uuid::Uuid::new_v4().as_u64_pair();
    let shared = Shared {
        faults: faults.requests.clone(),
        #[cfg(feature = "otlp")]
        otlp: node.otlp.clone(),
        ..Shared::new(settings, node.limits.clone(), node.resources.bytes(), seed)
    };
    let shared = Arc::new(shared);
    let memory = connection.memory.clone();
    node.metrics.gather(&shared, move |shared, page| shared_metrics::write(shared, &memory, page));
    let of_users = shared.clone();
    node.metadata.subscribe_early(move |before, image| {
        if !Arc::ptr_eq(&before.users, &image.users) {
            of_users.sessions.follow(image);
        }
    });
    if let Some(provider) = &node.identity_provider {
        let shared = shared.clone();
        let loader = node.metadata.clone();
        provider.subscribe(move || shared.sessions.follow(&loader.image()));
    }
    let limited = connection_limits(node);
    follow_quotas(node);
    let access = Access::new(Arc::clone(node), anonymous_caller());
    let start = |(socket, listener): Bound| {
        let security = security(node, tls_of(&listener, &access), listener.needs_login);
        let service = router(access.clone(), shared.clone(), listener.clone());
        let server = server::start(socket, limited.clone(), connection.clone(), security, service)?;
        Ok((listener, server))
    };
    listeners.into_iter().map(start).collect::<io::Result<_>>().map_err(StartError::Thread)
}

fn at_most(most: i32) -> usize {
    usize::try_from(most).unwrap_or(0)
}

/// The limits of each listener for Kafka or PostgreSQL clients. They follow the settings.
pub(super) fn connection_limits(node: &Node) -> watch::Receiver<Limits> {
    let settings = &node.config;
    let kafka = settings.listeners().expect("they were checked with the other keys").len();
    let descriptors =
        connections_by_descriptors() / (kafka + usize::from(settings.flags.postgres.is_some()));
    let limits = move |config: &BrokerConfig| Limits {
        connections_max: at_most(config.max_connections).min(descriptors),
        connections_per_ip_max: at_most(config.max_connections_per_ip),
        overrides: config.max_connections_per_ip_overrides.clone(),
    };
    let (sender, limited) = watch::channel(limits(settings));
    node.live_config.subscribe(move |config| {
        sender.send_if_modified(|current| {
            let new = limits(config);
            let is_new = *current != new;
            *current = new;
            is_new
        });
    });
    limited
}

pub(super) fn security(
    node: &Node,
    tls: Option<Handshakes>,
    needs_login: bool,
) -> ListenerSecurity {
    let login_ms = node.config.connection_authentication_timeout_ms.unsigned_abs();
    ListenerSecurity {
        tls,
        needs_login,
        login_timeout: Duration::from_millis(login_ms.into()),
        limits: node.limits.clone(),
        quotas: Some(node.quotas.clone()),
        failures: node.partitions.log_dir().failures.clone(),
        supervisor: node.supervisor.clone(),
    }
}

/// Applies the quotas and `max.connection.creation.rate`, now and after each change.
fn follow_quotas(node: &Node) {
    let quotas = node.quotas.clone();
    node.metadata.subscribe(move |_, image| quotas.follow(&image.quotas));
    let quotas = node.quotas.clone();
    node.live_config
        .subscribe(move |config| quotas.limit_connections(config.max_connection_creation_rate));
}

/// The caller before a client has connected.
pub(super) fn anonymous_caller() -> Caller {
    Caller::anonymous(Ipv4Addr::LOCALHOST.into())
}

/// The maximum number of connections, according to the limit on file descriptors. Half of the descriptors
/// are for log files, and an eighth for HTTP and for files that are only opened briefly.
fn connections_by_descriptors() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit / 8 * 3).unwrap_or(usize::MAX))
}

/// Listens for Kafka clients or for nodes, which are all that the simulator has. `option` has set the
/// address.
pub(super) fn listen_or_simulate(
    option: &'static str,
    addr: SocketAddr,
) -> Result<TcpListener, StartError> {
    TcpListener::bind_with(addr, listener::bind).map_err(|source| StartError::Listen {
        option,
        addr,
        source,
    })
}

pub(super) fn listen(
    option: &'static str,
    addr: SocketAddr,
) -> Result<tokio::net::TcpListener, StartError> {
    listener::bind(addr).map_err(|source| StartError::Listen { option, addr, source })
}
