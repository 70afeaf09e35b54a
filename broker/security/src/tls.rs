//! TLS for client connections: the certificate of this node, and those of its clients. Both come from PEM
//! files, which are read again when they change. A file that cannot be used never replaces the one in use.
//!
//! ```text
//! TlsFiles ── keystore ───────────────┐
//!          └─ a truststore per file ──┴─> ListenerTls ──accept──> ClientCertificate ──> user name
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use vltava_base::clock::Clock;
use vltava_base::supervisor::{Supervisor, blocking};
use vltava_client::security::provider;
use vltava_metadata::config::listeners::ClientAuth;

use self::keystore::Keystore;
pub use self::listener::{ClientCertificate, HandshakeError, ListenerTls, certificate_ended};
pub use self::mapping::MappingRules;
pub use self::subject::distinguished_name;
pub use self::summary::{Role, Summary};
use self::truststore::Truststore;
use self::watched::Watched;

mod keystore;
mod listener;
mod mapping;
mod pem;
mod subject;
mod summary;
mod truststore;
mod watched;

/// How often to check whether the files have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const KEYSTORE: &str = "ssl.keystore.location";
const TRUSTSTORE: &str = "ssl.truststore.location";

/// Why the value or a file of a setting cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{setting}: {reason}")]
pub struct TlsError {
    pub setting: &'static str,
    pub reason: String,
}

/// The certificate and the key of this node's listeners, and the CAs of their clients.
#[derive(Debug)]
pub struct TlsFiles {
    keystore: Arc<Watched<Keystore>>,
    truststores: Mutex<Vec<Arc<Watched<Truststore>>>>,
    /// The hosts at which clients reach this node.
    hosts: Vec<String>,
    clock: Arc<Clock>,
}

impl TlsFiles {
    /// Reads the files that together contain the certificate chain and its key. A later certificate must
    /// stay valid for the `hosts`.
    ///
    /// An expired certificate is no error: the node still holds its replicas, and serves other listeners.
    pub fn open(
        paths: Vec<PathBuf>,
        hosts: Vec<String>,
        clock: Arc<Clock>,
    ) -> Result<Arc<Self>, TlsError> {
        let keystore = Watched::open(KEYSTORE, paths, |files| Keystore::read(files, clock.now()))?;
        if let Err(reason) = keystore.current().check_validity(clock.now()) {
            tracing::error!(reason, "clients cannot verify the certificate of {KEYSTORE}");
        }
        Ok(Arc::new(Self { keystore, truststores: Mutex::default(), hosts, clock }))
    }

    /// Starts the service that checks the files for changes.
    pub fn watch(self: &Arc<Self>, supervisor: &Supervisor) {
        supervisor.every("reload its certificates", POLL_INTERVAL, self, |files| {
            blocking(move || files.refresh())
        });
    }

    /// Prepares the handshakes of a listener. Its truststore is watched from now on.
    pub fn listener(&self, auth: Option<&ClientAuth>) -> Result<Arc<ListenerTls>, TlsError> {
        let Some(auth) = auth else { return Ok(ListenerTls::new(self.keystore.clone(), None)) };
        let rules = auth.mapping_rules.as_deref().map(str::parse).transpose();
        let rules =
            rules.map_err(|reason| TlsError { setting: "ssl.principal.mapping.rules", reason })?;
        let clients = listener::Clients {
            truststore: self.truststore(auth.truststore.clone().into())?,
            is_required: auth.is_required,
            rules,
            clock: self.clock.clone(),
        };
        Ok(ListenerTls::new(self.keystore.clone(), Some(clients)))
    }

    fn truststore(&self, path: PathBuf) -> Result<Arc<Watched<Truststore>>, TlsError> {
        let (paths, mut truststores) = (vec![path], self.truststores.lock());
        if let Some(known) = truststores.iter().find(|it| it.paths() == paths) {
            return Ok(known.clone());
        }
        let truststore = Watched::open(TRUSTSTORE, paths, Truststore::read)?;
        truststores.push(truststore.clone());
        Ok(truststore)
    }

    /// The certificate that new connections get.
    pub fn certificate(&self) -> CertificateDer<'static> {
        self.keystore.current().certificate().clone()
    }

    /// Whether a client that checks alternative names accepts that certificate for a host.
    pub fn is_valid_for(&self, host: &str) -> bool {
        self.keystore.current().is_valid_for(host)
    }

    /// All certificates in use: that of this node, its chain, and the CAs of clients.
    pub fn summaries(&self) -> Vec<Summary> {
        let mut all = self.keystore.current().summaries.clone();
        for truststore in &*self.truststores.lock() {
            all.extend_from_slice(&truststore.current().summaries);
        }
        all
    }

    /// Why files that have changed are not in use.
    pub fn rejections(&self) -> Vec<TlsError> {
        let truststores = self.truststores.lock();
        let others = truststores.iter().filter_map(|it| it.rejection());
        self.keystore.rejection().into_iter().chain(others).collect()
    }

    fn refresh(&self) {
        let now = self.clock.now();
        self.keystore.refresh(|files, current| {
            let new = Keystore::read(files, now)?;
            new.check_replacement(current, &self.hosts, now).map(|()| new)
        });
        let truststores = self.truststores.lock().clone();
        for truststore in truststores {
            truststore.refresh(|files, _| Truststore::read(files));
        }
    }
}

#[cfg(test)]
mod tests;
