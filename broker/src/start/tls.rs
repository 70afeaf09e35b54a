//! TLS of the listeners. The files are read before the node opens its data, so that a mistake ends the start
//! at once.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use vltava_access::handshakes::Handshakes;
use vltava_access::{Access, Node};
use vltava_base::clock::Clock;
use vltava_base::supervisor::Supervisor;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::listeners::Listener;
use vltava_security::issued::IssuedCertificate;
use vltava_security::tls::{ListenerTls, TlsFiles};

use super::listeners::{Bound, anonymous_caller};
use super::{StartError, certificate};

/// Empty if no listener uses TLS.
#[derive(Debug, Default)]
pub(super) struct Tls {
    pub(super) files: Option<Arc<TlsFiles>>,
    /// Set if the node issues its own certificate.
    pub(super) issued: Option<Arc<IssuedCertificate>>,
    /// By the name of the listener.
    kafka: HashMap<String, Arc<ListenerTls>>,
    pub(super) http: Option<Arc<ListenerTls>>,
    pub(super) postgres: Option<Arc<ListenerTls>>,
}

impl Tls {
    pub(super) fn open(
        config: &BrokerConfig,
        listeners: &[Bound],
        clock: &Arc<Clock>,
        supervisor: &Supervisor,
    ) -> Result<Self, StartError> {
        let encrypted = listeners.iter().map(|(_, it)| &**it).filter(|it| it.is_encrypted);
        let encrypted: Vec<_> = encrypted.collect();
        let first = encrypted.first().map(|it| &*it.name);
        let first = first.or_else(|| config.has_postgres_tls().then_some("for PostgreSQL"));
        let Some(first) = first.or_else(|| config.http_ssl_enable.then_some("for HTTP")) else {
            return Ok(Self::default());
        };
        let issued = certificate::issue(config, listeners, supervisor)?;
        let paths = config.ssl_keystore_location.iter().flatten().map(PathBuf::from);
        let paths: Vec<_> = paths.chain(issued.iter().map(|it| it.path().to_owned())).collect();
        if paths.is_empty() {
            return Err(StartError::NoCertificate(first.to_owned()));
        }
        let hosts = certificate::hosts(&config.flags, &encrypted);
        let files = TlsFiles::open(paths, hosts, clock.clone())?;
        files.watch(supervisor);
        let mut kafka = HashMap::new();
        for listener in encrypted {
            warn_if_ignored(config, listener);
            kafka.insert(listener.name.clone(), files.listener(listener.client_auth.as_ref())?);
        }
        let auth = config.http_client_auth().expect("it was checked with the other keys");
        let http = config.http_ssl_enable.then(|| files.listener(auth.as_ref())).transpose()?;
        let auth = config.postgres_client_auth().expect("it was checked with the other keys");
        let postgres =
            config.has_postgres_tls().then(|| files.listener(auth.as_ref())).transpose()?;
        Ok(Self { files: Some(files), issued, kafka, http, postgres })
    }

    /// For a listener for Kafka clients, if it uses TLS.
    pub(super) fn of(&self, listener: &Listener, access: &Access) -> Option<Handshakes> {
        Some(Handshakes::new(
            access.clone(),
            Some(&listener.name),
            self.kafka.get(&listener.name)?.clone(),
        ))
    }

    /// For the HTTP ports, if they use TLS.
    pub(super) fn http(&self, node: &Arc<Node>) -> Option<Handshakes> {
        Some(Handshakes::new(
            Access::new(node.clone(), anonymous_caller()),
            None,
            self.http.clone()?,
        ))
    }
}

/// Whether a client's certificate names its user on any port.
pub(super) fn names_users(config: &BrokerConfig) -> bool {
    let kafka = config.listeners().into_iter().flatten().filter_map(|it| it.client_auth);
    let others = [config.http_client_auth(), config.postgres_client_auth()];
    kafka.chain(others.into_iter().flatten().flatten()).any(|it| it.mapping_rules.is_some())
}

/// An operator may expect `ssl.client.auth` to protect a listener with SASL, too.
fn warn_if_ignored(config: &BrokerConfig, listener: &Listener) {
    let has_own = config.settings.of_listener(&listener.name, "ssl.client.auth").is_some();
    if listener.needs_login && !has_own && config.ssl_client_auth != "none" {
        let name = listener.name.to_lowercase();
        tracing::warn!(
            "ssl.client.auth does not apply to a listener with SASL: set listener.name.{name}.ssl.client.auth"
        );
    }
}
