//! The certificate that a node issues for itself from the certificate authority in `ssl.authority.dir`.
//!
//! It is issued again when it lacks a name, when the authority changes, and when a third of its lifetime is
//! left. This module only writes the file; [`super::tls`] serves it like any other. A file that was not
//! generated here is never changed, and neither is a usable one while the authority cannot be read.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use vltava_base::clock::Clock;
use vltava_base::supervisor::{Supervisor, Watchdog, blocking};
use vltava_client::security::provider;
use vltava_protocol::ids::Timestamp;

use super::authority::{self, Authority, AuthorityError, BROKER_DAYS, CERTIFICATES, DAY, KEY};
use super::files::{PRIVATE, write_file};
use super::setup::DIR;

const FILE: &str = "broker.pem";
/// The text before a generated certificate. PEM allows text before the first block.
const HEADING: &str = "Vltava made this certificate for ";
/// How often to check the files.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The addresses of the machine are read once in this many checks.
const POLLS_PER_ADDRESSES: usize = 30;
/// The most addresses of the machine in a certificate. A Kubernetes node may have one for each service.
const ADDRESSES_MAX: usize = 64;

/// Why a node has no certificate from its authority.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(
        "{} is missing, has expired or was not issued by a certificate authority in \
         {CERTIFICATES}, and {} is needed to issue it again",
        certificate.display(),
        key.display()
    )]
    NoKey { certificate: PathBuf, key: PathBuf },
}

/// The file with the certificate of this node, which is kept up to date.
#[derive(Debug)]
pub struct IssuedCertificate {
    dir: PathBuf,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    authorities: Vec<String>,
    problem: Option<String>,
}

impl IssuedCertificate {
    /// Issues the certificate if necessary, and starts the service that continues to. `hosts` are the names
    /// and addresses that clients are given; a wildcard address stands for all of this machine.
    ///
    /// # Errors
    ///
    /// There is no certificate that `ca.pem` verifies, and none can be issued.
    pub fn open(
        dir: &Path,
        data_dir: &Path,
        hosts: Vec<String>,
        supervisor: &Supervisor,
    ) -> Result<Arc<Self>, IssueError> {
        let issued = Arc::new(Self::new(dir, data_dir));
        // Clients verify with their own clocks, so a simulated one must not be used.
        let (names, now) = (names(&hosts), Clock::default().now());
        match issued.refresh(&names, now) {
            Err(error) if !issued.is_usable(now) => return Err(error),
            refreshed => issued.report(refreshed),
        }
        supervisor.run("renew its certificate", &(issued.clone(), hosts), renew);
        Ok(issued)
    }

    /// Nodes may share the directory of the authority, or get it read-only, so each writes to its own.
    fn new(dir: &Path, data_dir: &Path) -> Self {
        let is_given = |text: String| !text.starts_with(HEADING) || !dir.join(KEY).exists();
        let is_given = std::fs::read_to_string(dir.join(FILE)).is_ok_and(is_given);
        let path = if is_given { dir.join(FILE) } else { data_dir.join(DIR).join(FILE) };
        Self { dir: dir.to_owned(), path, state: Mutex::default() }
    }

    /// The PEM file with the certificate chain and the key.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The ids of the authorities that vouch for the certificate, the newest last.
    pub fn authorities(&self) -> Vec<String> {
        self.state.lock().authorities.clone()
    }

    /// Why the certificate could not be issued again at the last check.
    pub fn problem(&self) -> Option<String> {
        self.state.lock().problem.clone()
    }

    fn refresh(&self, names: &[String], now: Timestamp) -> Result<(), IssueError> {
        let text = self.text();
        if !text.is_empty() && !text.starts_with(HEADING) {
            return Ok(());
        }
        let key = self.dir.join(KEY);
        if !key.exists() {
            let error = IssueError::NoKey { certificate: self.path.clone(), key };
            return if self.is_usable(now) { Ok(()) } else { Err(error) };
        }
        let authority = Authority::open(&self.dir)?;
        let chain = authority::certificates(&text);
        let trusted = authority::trusted(&self.dir)?;
        let renewal = Timestamp(now.0 + (DAY * BROKER_DAYS / 3).as_millis() as i64);
        let reason = if chain.is_empty() {
            "there was none"
        } else if authority::issuers(&chain) != authority.ids() {
            "the certificate authority has changed"
        } else if !is_valid(&chain, &trusted, now) || !is_valid(&chain, &trusted, renewal) {
            "it was due for renewal"
        } else if !names.iter().all(|name| has_name(&chain[0], name)) {
            "it lacked a name"
        } else {
            return Ok(());
        };
        let pem = authority.issue_for_broker(names, now)?;
        let names = names.join(", ");
        let write = || {
            std::fs::create_dir_all(self.path.parent().expect("it is a file in a directory"))?;
            write_file(&self.path, PRIVATE, format!("{HEADING}{names}\n{pem}").as_bytes())
        };
        write().map_err(authority::about(&self.path))?;
        tracing::info!(authority = authority.id(), names, reason, "issued this node's certificate");
        Ok(())
    }

    fn report(&self, refreshed: Result<(), IssueError>) {
        let problem = refreshed.err().map(|error| error.to_string());
        let authorities = authority::issuers(&authority::certificates(&self.text()));
        let mut state = self.state.lock();
        if let Some(error) = problem.as_ref().filter(|_| problem != state.problem) {
            tracing::warn!(error, "cannot issue this node's certificate; keeping the current one");
        }
        *state = State { authorities, problem };
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.path).unwrap_or_default()
    }

    fn is_usable(&self, now: Timestamp) -> bool {
        let chain = authority::certificates(&self.text());
        authority::trusted(&self.dir).is_ok_and(|trusted| is_valid(&chain, &trusted, now))
    }
}

/// Keeps the certificate up to date.
async fn renew((issued, hosts): (Arc<IssuedCertificate>, Vec<String>), watchdog: Watchdog) {
    loop {
        let hosts = hosts.clone();
        let names = blocking(move || Arc::new(names(&hosts))).await;
        for _ in 0..POLLS_PER_ADDRESSES {
            tokio::time::sleep(POLL_INTERVAL).await;
            let (_pass, issued, names) = (watchdog.pass(), issued.clone(), names.clone());
            blocking(move || issued.report(issued.refresh(&names, Clock::default().now()))).await;
        }
    }
}

/// Whether a client that trusts these authorities accepts the chain of a broker at that time.
fn is_valid(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>], at: Timestamp) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let at = UnixTime::since_unix_epoch(Duration::from_millis(at.0.unsigned_abs()));
    let algorithms = provider().signature_verification_algorithms.all;
    let Some((own, others)) = chain.split_first() else { return false };
    ParsedCertificate::try_from(own).is_ok_and(|own| {
        verify_server_cert_signed_by_trust_anchor(&own, &roots, others, at, algorithms).is_ok()
    })
}

fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate).ok().zip(ServerName::try_from(name).ok());
    parsed.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

/// The names for a certificate: `hosts`, and those of this machine. What no client could verify is left out.
fn names(hosts: &[String]) -> Vec<String> {
    let is_wildcard = |host: &String| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let mut names = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
    names.push(rustix::system::uname().nodename().to_string_lossy().into_owned());
    names.extend(routed_address().map(|address| address.to_string()));
    if hosts.iter().any(is_wildcard) {
        let table = |path| std::fs::read_to_string(path).unwrap_or_default();
        let all = local_addresses(&table("/proc/net/fib_trie"), &table("/proc/net/if_inet6"));
        names.extend(all.iter().take(ADDRESSES_MAX).map(ToString::to_string));
    }
    names.extend(hosts.iter().filter(|host| !is_wildcard(host)).cloned());
    for name in &mut names {
        // A certificate has no absolute names.
        name.truncate(name.trim_end_matches('.').len());
    }
    names.retain(|name| ServerName::try_from(name.as_str()).is_ok());
    names.sort_unstable();
    names.dedup();
    names
}

/// The address at which most others reach this machine.
pub fn routed_address() -> Option<IpAddr> {
    // This sends nothing: connecting a datagram socket only selects a route.
    [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")].into_iter().find_map(
        |(from, to)| {
            let socket = UdpSocket::bind(from).ok()?;
            socket.connect(to).ok()?;
            Some(socket.local_addr().ok()?.ip())
        },
    )
}

/// The addresses in the tables of Linux, without those that are only valid on one link.
fn local_addresses(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    // A line that ends with an address is followed by its routes.
    let lines = fib_trie.lines().zip(fib_trie.lines().skip(1));
    let local = lines.filter(|(_, route)| route.trim() == "/32 host LOCAL");
    let ipv4 = local.filter_map(|(line, _)| line.rsplit(' ').next()?.parse::<IpAddr>().ok());
    let ipv6 = if_inet6.lines().filter_map(|row| u128::from_str_radix(row.get(..32)?, 16).ok());
    let ipv6 = ipv6.map(Ipv6Addr::from_bits).filter(|it| !it.is_unicast_link_local());
    let mut all: Vec<_> = ipv4.chain(ipv6.map(IpAddr::V6)).collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[cfg(test)]
mod tests;
