//! TLS for client connections. The certificate and its key come from PEM files, which are read
//! again when they change.
//!
//! Only X25519 and P-256 are offered for the key exchange, because each further group makes
//! all handshakes slower.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;
use ureq::Agent;
use ureq::tls::TlsConfig;

use crate::tasks;

/// How often to check whether the files have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0} contains no PEM certificate")]
    NoCertificate(String),
    #[error("{0} contains no unencrypted PEM private key")]
    NoKey(String),
    #[error("the certificate and key do not match, or are not supported: {0}")]
    Mismatch(#[from] rustls::Error),
}

/// The cryptography for all TLS connections of this process.
pub fn provider() -> Arc<CryptoProvider> {
    let kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1];
    #[expect(deprecated, reason = "there is no other way to what else is in it")]
    let provider = ring::default_provider();
    Arc::new(CryptoProvider { kx_groups, ..provider })
}

/// For requests of this process to other servers.
pub fn http_client(timeout: Duration) -> Agent {
    let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider()).build();
    Agent::config_builder().timeout_global(Some(timeout)).tls_config(tls).build().new_agent()
}

/// The certificate and the key of this node's listeners.
#[derive(Debug)]
pub struct TlsFiles {
    /// The files that together contain the certificate chain and its key.
    paths: Vec<PathBuf>,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    /// The contents of the files at the last attempt to load them.
    tried: Vec<u8>,
    config: Arc<ServerConfig>,
}

impl TlsFiles {
    /// Reads the files, and watches them. To be called on a tokio runtime.
    pub fn open(paths: Vec<PathBuf>) -> Result<Arc<Self>, TlsError> {
        let pem = read(&paths)?;
        let config = config_of(&paths, &pem)?;
        let current = Mutex::new(Current { tried: pem, config });
        let files = Arc::new(Self { paths, current });
        tasks::spawn(watch(Arc::downgrade(&files)));
        Ok(files)
    }

    /// Returns an acceptor with the newest certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        TlsAcceptor::from(self.current.lock().config.clone())
    }

    /// Reads the files again. The certificate and the key may be replaced one after the other: as long as
    /// they do not match, the last pair stays in use.
    fn refresh(&self) {
        let pem = match read(&self.paths) {
            Ok(pem) if pem == self.current.lock().tried => return,
            Ok(pem) => pem,
            Err(error) => {
                tracing::warn!(%error, "cannot reload the certificate; keeping the current one");
                return;
            }
        };
        let config = config_of(&self.paths, &pem);
        let mut current = self.current.lock();
        current.tried = pem;
        match config {
            Ok(config) => {
                current.config = config;
                tracing::info!(
                    files = names(&self.paths),
                    "reloaded the certificate for new connections"
                );
            }
            Err(error) => {
                tracing::warn!(%error, "cannot use the new certificate; keeping the current one");
            }
        }
    }
}

/// Checks the files for changes, as long as they are in use.
async fn watch(files: Weak<TlsFiles>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(files) = files.upgrade() else { return };
        // Only the TLS library could panic here, and the panic hook logs that.
        let _ = tasks::spawn_blocking(move || files.refresh()).await;
    }
}

fn read(paths: &[PathBuf]) -> Result<Vec<u8>, TlsError> {
    let mut pem = Vec::new();
    for path in paths {
        let file = std::fs::read(path);
        pem.extend(file.map_err(|source| TlsError::File { path: path.clone(), source })?);
        pem.push(b'\n');
    }
    Ok(pem)
}

fn config_of(paths: &[PathBuf], pem: &[u8]) -> Result<Arc<ServerConfig>, TlsError> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect();
    if chain.is_empty() {
        return Err(TlsError::NoCertificate(names(paths)));
    }
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| TlsError::NoKey(names(paths)))?;
    let config =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_no_client_auth().with_single_cert(chain, key)?))
}

fn names(paths: &[PathBuf]) -> String {
    let names = paths.iter().map(|path| path.display().to_string());
    names.collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[allow(clippy::disallowed_methods, reason = "operators write these files")]
    fn write(path: &Path, text: &str) {
        std::fs::write(path, text).unwrap();
    }

    fn pair(name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[tokio::test]
    async fn reload_requires_matching_certificate_and_key() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["tls.crt", "tls.key"].map(|name| dir.path().join(name));
        let (first, second) = (pair("a"), pair("b"));
        write(&paths[0], &first.0);
        assert!(matches!(TlsFiles::open(paths.to_vec()), Err(TlsError::File { .. })));
        write(&paths[1], "");
        assert!(matches!(TlsFiles::open(paths.to_vec()), Err(TlsError::NoKey(_))));
        write(&paths[1], &first.1);
        let files = TlsFiles::open(paths.to_vec()).unwrap();
        let config = || files.current.lock().config.clone();
        let before = config();
        files.refresh();
        assert!(Arc::ptr_eq(&before, &config()), "nothing has changed");
        write(&paths[0], &second.0);
        files.refresh();
        assert!(Arc::ptr_eq(&before, &config()), "the key is still the old one");
        write(&paths[1], &second.1);
        files.refresh();
        assert!(!Arc::ptr_eq(&before, &config()));
    }
}
