//! Secures a broker in one step: writes a certificate authority, the cluster's secret, and the first user
//! with a random password to one directory. Existing files stay unchanged, so a complete directory may be
//! read-only. Each node [issues](super::issued) its own certificate.
//!
//! | file | content |
//! | --- | --- |
//! | `ca.pem`, `ca.key` | the CA of this directory, for clients to trust |
//! | `cluster.secret` | the secret with which nodes authenticate each other |
//! | `admin.properties` | client settings of the first user, for `vltava` and for Kafka's tools |

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use vltava_base::clock::Clock;

use super::authority::{Authority, CERTIFICATES};
use super::files::replace_file;
pub use super::files::{PRIVATE, write_file};
use super::secrets::random_text;

/// The default directory, within the data directory.
pub const DIR: &str = "security";
/// The name of the first user.
const ADMIN: &str = "admin";
const SECRET: &str = "cluster.secret";
const TRUSTSTORE: &str = "ssl.truststore.location=";

/// A directory with all these files.
#[derive(Clone, Debug)]
pub struct Setup {
    dir: PathBuf,
}

impl Setup {
    /// Creates the files that are missing. `ca.key` is not missing if there is a `ca.pem`: it may be kept
    /// elsewhere.
    pub fn prepare(dir: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        // Nodes that share the directory may start together. Not every file system can lock a directory.
        let directory = std::fs::OpenOptions::new().read(true).open(dir);
        let _locked = directory.inspect(|directory| drop(directory.lock()));
        let setup = Self { dir: std::path::absolute(dir)? };
        Authority::create(&setup.dir, Clock::default().now()).map_err(io::Error::other)?;
        create(&setup.path(SECRET), &format!("{}\n", random_text()))?;
        create(&setup.client_settings(), &client_properties(&random_text(), &setup.authority()))?;
        setup.find_authority()?;
        Ok(setup)
    }

    /// Corrects the path of the CA in client settings that were copied from another machine, unless
    /// they are read-only. The broker only takes the login from them.
    fn find_authority(&self) -> io::Result<()> {
        let path = self.client_settings();
        let authority = self.authority();
        let settings = std::fs::read_to_string(&path)?;
        let line = settings.lines().find(|line| line.starts_with(TRUSTSTORE));
        let Some(line) = line.filter(|line| !Path::new(&line[TRUSTSTORE.len()..]).exists()) else {
            return Ok(());
        };
        let own = format!("{TRUSTSTORE}{}", authority.display());
        replace_file(&path, settings.replace(line, &own).as_bytes()).or_else(|error| {
            match error.kind() {
                ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied => Ok(()),
                _ => Err(error),
            }
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// The certificate of the CA, which clients should trust.
    pub fn authority(&self) -> PathBuf {
        self.path(CERTIFICATES)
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
            ("ssl.authority.dir", self.dir.display().to_string()),
            ("ssl.truststore.location", path(CERTIFICATES)),
            ("http.ssl.enable", pages.iter().flatten().any(is_remote).to_string()),
            ("cluster.secret.file", path(SECRET)),
            ("cluster.first.user.file", self.client_settings().display().to_string()),
        ]
    }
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

/// Writes a file unless it exists.
fn create(path: &Path, text: &str) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    write_file(path, PRIVATE, text.as_bytes()).map_err(named)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use vltava_client::security::ClientSecurity;

    use super::*;

    #[test]
    fn concurrent_setups_get_the_same_files() {
        let dir = tempfile::tempdir().unwrap();
        let prepare = || {
            Setup::prepare(dir.path()).unwrap();
            ["ca.pem", "ca.key", SECRET].map(|name| std::fs::read(dir.path().join(name)).unwrap())
        };
        let found = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(prepare)).map(|it| it.join().unwrap())
        });
        assert!(found.iter().all(|files| *files == found[0]));
    }

    #[test]
    fn setup_keeps_existing_files() {
        let dir = tempfile::tempdir().unwrap();
        let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
        let names = ["ca.pem", "ca.key", "cluster.secret", "admin.properties"];
        Setup::prepare(dir.path()).unwrap();
        let before = names.map(read);
        ClientSecurity::from_properties(&before[3]).unwrap();
        for name in &names[1..] {
            let mode = dir.path().join(name).metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
        }
        Setup::prepare(dir.path()).unwrap();
        assert_eq!(names.map(read), before);
    }
}
