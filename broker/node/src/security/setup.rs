//! Secures a broker in one step: writes certificates, the cluster's secret, and the first user with a
//! random password to one directory. Existing files stay unchanged.
//!
//! | file | content |
//! | --- | --- |
//! | `ca.pem`, `ca.key` | the authority of this directory, for clients to trust |
//! | `broker.pem` | certificate and key of the broker |
//! | `cluster.secret` | the secret with which nodes authenticate each other |
//! | `admin.properties` | client settings of the first user, for `vltava` and for Kafka's tools |

use std::io::{self, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use vltava_client::security::random;

/// The default directory, within the data directory.
pub const DIR: &str = "security";
/// The name of the first user.
const ADMIN: &str = "admin";
const BROKER: &str = "broker.pem";
const SECRET: &str = "cluster.secret";
const TRUSTSTORE: &str = "ssl.truststore.location=";
/// The text before a generated certificate. PEM allows text before the first block.
const HEADING: &str = "Vltava made this certificate for ";

/// A directory with all these files.
#[derive(Clone, Debug)]
pub struct Setup {
    dir: PathBuf,
}

impl Setup {
    /// Creates the files that are missing. `hosts` are names and addresses at which clients reach the
    /// broker, in addition to those of this machine.
    pub fn prepare(dir: &Path, hosts: &[String]) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let setup = Self { dir: std::path::absolute(dir)? };
        let (authority, secret) = (setup.authority(), setup.path(SECRET));
        write_certificate(&setup.path(BROKER), &issuer(&authority, &setup.path("ca.key"))?, hosts)?;
        create(&secret, || Ok(format!("{}\n", random_text())))?;
        create(&setup.client_settings(), || Ok(client_properties(&random_text(), &authority)))?;
        setup.find_authority()?;
        Ok(setup)
    }

    /// Corrects the path of the authority in client settings that were copied from another machine.
    fn find_authority(&self) -> io::Result<()> {
        let (path, authority) = (self.client_settings(), self.authority());
        let settings = std::fs::read_to_string(&path)?;
        let Some(line) = settings.lines().find(|line| line.starts_with(TRUSTSTORE)) else {
            return Ok(());
        };
        let is_there = Path::new(&line[TRUSTSTORE.len()..]).exists();
        let own = format!("{TRUSTSTORE}{}", authority.display());
        if is_there { Ok(()) } else { write(&path, 0o600, &settings.replace(line, &own)) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The certificate of the authority, which clients should trust.
    pub fn authority(&self) -> PathBuf {
        self.path("ca.pem")
    }

    /// The client settings of the first user, for `--command-config`.
    pub fn client_settings(&self) -> PathBuf {
        self.path("admin.properties")
    }

    /// The defaults of a broker that listens at `address` for Kafka clients and at `pages` for HTTP. They
    /// are for [`Settings::set_defaults`](vltava_metadata::config::settings::Settings::set_defaults).
    pub fn defaults(
        &self,
        address: SocketAddr,
        pages: &[Option<SocketAddr>],
    ) -> Vec<(&'static str, String)> {
        let is_remote = |page: &SocketAddr| !page.ip().is_loopback();
        let path = |name: &str| self.path(name).display().to_string();
        vec![
            ("listeners", format!("SASL_SSL://{address}")),
            ("authorizer.class.name", vltava_metadata::security::AUTHORIZER.to_owned()),
            ("super.users", format!("User:{ADMIN}")),
            ("ssl.keystore.location", path(BROKER)),
            ("http.ssl.enable", pages.iter().flatten().any(is_remote).to_string()),
            ("cluster.secret.file", path(SECRET)),
            ("cluster.first.user.file", self.client_settings().display().to_string()),
        ]
    }
}

fn random_text() -> String {
    URL_SAFE_NO_PAD.encode(random::<32>())
}

fn client_properties(password: &str, authority: &Path) -> String {
    format!(
        "security.protocol=SASL_SSL\n\
         sasl.mechanism=SCRAM-SHA-512\n\
         sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
         username=\"{ADMIN}\" password=\"{password}\";\n\
         ssl.truststore.type=PEM\n\
         {TRUSTSTORE}{}\n",
        authority.display()
    )
}

fn params(names: Vec<String>, common_name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (date_time_ymd(2026, 1, 1), date_time_ymd(2056, 1, 1));
    Ok(params)
}

/// The authority of the directory. Its certificate file is only for clients: here, the name and the key are
/// enough to sign others.
fn issuer(certificate: &Path, key: &Path) -> io::Result<Issuer<'static, KeyPair>> {
    create(key, || Ok(KeyPair::generate()?.serialize_pem()))?;
    let key = KeyPair::from_pem(&std::fs::read_to_string(key)?).map_err(io::Error::other)?;
    let mut params = params(Vec::new(), "Vltava").map_err(io::Error::other)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    if !certificate.exists() {
        write(certificate, 0o644, &params.self_signed(&key).map_err(io::Error::other)?.pem())?;
    }
    Ok(Issuer::new(params, key))
}

/// Writes the certificate and the key of the broker, unless the file has a certificate for the same names,
/// or one that was not generated here.
fn write_certificate(
    path: &Path,
    issuer: &Issuer<'static, KeyPair>,
    hosts: &[String],
) -> io::Result<()> {
    let own = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut names: Vec<String> =
        own.into_iter().chain(names_of_machine()).chain(hosts.iter().cloned()).collect();
    names.sort_unstable();
    names.dedup();
    let heading = format!("{HEADING}{}\n", names.join(", "));
    let is_kept = |text: String| text.starts_with(&heading) || !text.starts_with(HEADING);
    if std::fs::read_to_string(path).is_ok_and(is_kept) {
        return Ok(());
    }
    let make = || {
        let mut params = params(names, "Vltava broker")?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // RFC 5280 requires it, and so do Python 3.13 and `openssl verify -x509_strict`.
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok::<_, rcgen::Error>(params.signed_by(&key, issuer)?.pem() + &key.serialize_pem())
    };
    write(path, 0o600, &(heading + &make().map_err(io::Error::other)?))
}

/// The host name, and the address at which most others reach this machine.
fn names_of_machine() -> impl Iterator<Item = String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    let name = Some(name).filter(|name| !name.is_empty() && is_valid);
    // This sends nothing: connecting a datagram socket only selects a route.
    let way = UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
        socket.connect("192.0.2.1:9")?;
        socket.local_addr()
    });
    name.into_iter().chain(way.ok().map(|way| way.ip().to_string()))
}

/// Writes a file unless it exists.
fn create(path: &Path, text: impl FnOnce() -> Result<String, rcgen::Error>) -> io::Result<()> {
    if path.exists() { Ok(()) } else { write(path, 0o600, &text().map_err(io::Error::other)?) }
}

fn write(path: &Path, mode: u32, text: &str) -> io::Result<()> {
    write_file(path, mode, text.as_bytes())
}

/// Writes a file durably and atomically.
pub fn write_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    let new = path.with_extension(format!("new-{}", std::process::id()));
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(mode).open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(new, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    std::fs::OpenOptions::new().read(true).open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use vltava_client::security::ClientSecurity;

    use super::*;

    #[test]
    fn certificate_identifies_the_key_of_its_authority() {
        /// The object identifier 2.5.29.35 in DER.
        const AUTHORITY_KEY_IDENTIFIER: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x23];
        let dir = tempfile::tempdir().unwrap();
        let setup = Setup::prepare(dir.path(), &[]).unwrap();
        let pem = std::fs::read_to_string(setup.path(BROKER)).unwrap();
        let base64 = pem.split("-----").nth(2).unwrap().replace('\n', "");
        let der = base64::engine::general_purpose::STANDARD.decode(base64).unwrap();
        assert!(der.windows(5).any(|bytes| bytes == AUTHORITY_KEY_IDENTIFIER));
    }

    #[test]
    fn setup_keeps_existing_files() {
        let dir = tempfile::tempdir().unwrap();
        let first = Setup::prepare(dir.path(), &["broker.example".to_owned()]).unwrap();
        let read = |path: &Path| std::fs::read_to_string(path).unwrap();
        let (settings, authority) = (read(&first.client_settings()), read(&first.authority()));
        let certificate = read(&first.path(BROKER));
        let security = ClientSecurity::from_properties(&settings).unwrap();
        assert_eq!(security.user().unwrap().0, ADMIN);
        for name in ["ca.key", "broker.pem", "cluster.secret", "admin.properties"] {
            let mode = dir.path().join(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        let second = Setup::prepare(dir.path(), &[]).unwrap();
        assert_eq!(
            (read(&second.client_settings()), read(&second.authority())),
            (settings, authority)
        );
        assert_ne!(read(&second.path(BROKER)), certificate, "it is for other names");
        write(&second.path(BROKER), 0o600, "my own").unwrap();
        Setup::prepare(dir.path(), &["another.example".to_owned()]).unwrap();
        assert_eq!(read(&second.path(BROKER)), "my own");
    }
}
