//! Real handshakes in memory, with files and a clock that the tests change.

use std::path::Path;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::UNIX_EPOCH;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::*;

const HOUR_MS: i64 = 3_600_000;
const HOST: &str = "broker.example";

/// A certificate in PEM, with its key.
struct Made {
    pem: String,
    key: String,
    params: CertificateParams,
}

/// A node whose certificate is issued by `authority`, which is also the one of its clients.
struct Site {
    dir: tempfile::TempDir,
    clock: Arc<Clock>,
    /// The start of the test.
    start_ms: i64,
    authority: Made,
}

impl Made {
    fn both(&self) -> String {
        [self.pem.as_str(), &self.key].concat()
    }

    fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()
    }
}

impl Site {
    fn new() -> Self {
        let clock = Arc::new(Clock::ahead_by(0));
        let start_ms = clock.now().0;
        let authority = sign(authority(params(start_ms, "authority", -1, 10_000)), None);
        let site = Self { dir: tempfile::tempdir().unwrap(), clock, start_ms, authority };
        let own = site.issue(HOST, -1, 10_000);
        site.write("tls.crt", &own.pem);
        site.write("tls.key", &own.key);
        site.write("ca.pem", &site.authority.pem);
        site
    }

    /// Valid between these hours since the start.
    fn params(&self, name: &str, from: i64, until: i64) -> CertificateParams {
        params(self.start_ms, name, from, until)
    }

    fn issue(&self, name: &str, from: i64, until: i64) -> Made {
        sign(self.params(name, from, until), Some(&self.authority))
    }

    #[allow(clippy::disallowed_methods, reason = "operators write these files")]
    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    fn open(&self) -> Result<Arc<TlsFiles>, TlsError> {
        let paths = ["tls.crt", "tls.key"].map(|name| self.dir.path().join(name));
        TlsFiles::open(paths.to_vec(), vec![HOST.to_owned()], self.clock.clone())
    }

    fn listener(&self, files: &TlsFiles, is_required: bool) -> Arc<ListenerTls> {
        let truststore = self.dir.path().join("ca.pem").display().to_string();
        let mapping_rules = Some("SPIFFE:acme,RULE:CN=(.*)/$1/".to_owned());
        files.listener(Some(&ClientAuth { is_required, truststore, mapping_rules })).unwrap()
    }

    /// `keystore` has the chain and the key of the client, or is empty.
    fn client(
        &self,
        keystore: &str,
        version: &'static SupportedProtocolVersion,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der()).unwrap();
        // The listeners must not need the groups that nodes use.
        let kx_groups = vec![ring::kx_group::SECP384R1];
        let provider = Arc::new(CryptoProvider { kx_groups, ..CryptoProvider::clone(&provider()) });
        let builder = ClientConfig::builder_with_provider(provider.clone());
        let builder =
            builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let Ok(key) = PrivateKeyDer::from_pem_slice(keystore.as_bytes()) else {
            return Arc::new(builder.with_no_client_auth());
        };
        let chain =
            CertificateDer::pem_slice_iter(keystore.as_bytes()).map(Result::unwrap).collect();
        let key = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).unwrap());
        Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))))
    }
}

fn params(start_ms: i64, name: &str, from: i64, until: i64) -> CertificateParams {
    let mut params =
        CertificateParams::new(Vec::from_iter(name.contains('.').then(|| name.to_owned())))
            .unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    let at =
        |hour: i64| UNIX_EPOCH + Duration::from_millis((start_ms + hour * HOUR_MS).unsigned_abs());
    (params.not_before, params.not_after) = (at(from).into(), at(until).into());
    params
}

fn authority(mut params: CertificateParams) -> CertificateParams {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn only_for(purpose: ExtendedKeyUsagePurpose, mut params: CertificateParams) -> CertificateParams {
    params.extended_key_usages = vec![purpose];
    params
}

fn sign(params: CertificateParams, issuer: Option<&Made>) -> Made {
    let key = KeyPair::generate().unwrap();
    let issuer =
        issuer.map(|it| Issuer::new(it.params.clone(), KeyPair::from_pem(&it.key).unwrap()));
    let made =
        issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, &issuer));
    Made { pem: made.unwrap().pem(), key: key.serialize_pem(), params }
}

/// Files that OpenSSL has written.
fn test_data(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/testdata");
    std::fs::read_to_string(directory.join(name)).unwrap()
}

/// Two reads that agree.
fn reload(files: &TlsFiles) {
    files.refresh();
    files.refresh();
}

/// Returns the client's certificate, and whether the session was resumed.
async fn handshake(
    listener: &ListenerTls,
    client: &Arc<ClientConfig>,
) -> Result<(Option<ClientCertificate>, bool), String> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let connecting = async {
        let connector = TlsConnector::from(client.clone());
        // Tickets for resumption come before this byte.
        connector.connect(HOST.try_into().unwrap(), near).await?.read_u8().await
    };
    let accepting = async {
        let (mut stream, certificate) = listener.accept(far).await?;
        stream.write_u8(0).await.map_err(HandshakeError::Failed)?;
        Ok((certificate, stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed)))
    };
    let (connected, accepted) = tokio::join!(connecting, accepting);
    assert_eq!(connected.is_ok(), accepted.is_ok(), "{connected:?} {accepted:?}");
    accepted.map_err(|error| match error {
        HandshakeError::Rejected(reason) => reason,
        HandshakeError::Failed(error) => panic!("{error}"),
    })
}

fn has_ended(certificate: &ClientCertificate) -> bool {
    pin!(certificate_ended(Some(certificate)))
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

#[tokio::test]
async fn client_is_named_by_a_trusted_certificate_or_rejected_with_the_reason() {
    let site = Site::new();
    let valid = |name| site.params(name, -1, 1);
    let pinned = sign(valid("pinned"), None);
    let ada = site.issue("ada", -1, 1);
    let namesake = sign(authority(valid("authority")), None);
    let team = sign(authority(valid("team")), Some(&site.authority));
    let old_team = sign(authority(site.params("team", -2, -1)), Some(&site.authority));
    let for_servers = only_for(ExtendedKeyUsagePurpose::ServerAuth, valid("ada"));
    let with_uris = |uris: &[&str]| {
        let mut params = valid("");
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.subject_alt_names =
            uris.iter().map(|uri| rcgen::SanType::URI(uri.parse().unwrap())).collect();
        sign(params, Some(&site.authority)).both()
    };
    let trusted = [site.authority.pem.as_str(), &pinned.pem, &test_data("authority.pem")];
    site.write("ca.pem", &trusted.concat());
    let files = site.open().unwrap();
    let listener = site.listener(&files, true);
    let version_1 = test_data("version-1.pem");
    for (keystore, expected) in [
        (ada.both(), Ok("ada")),
        (pinned.both(), Ok("pinned")),
        (sign(valid("bob"), Some(&team)).both() + &team.pem, Ok("bob")),
        (version_1.clone() + &test_data("key.pem"), Ok("kafka.example")),
        (version_1.clone() + &ada.key, Err("does not have the key")),
        (ada.pem.clone() + &pinned.key, Err("does not have the key of the certificate of CN=ada")),
        (namesake.both(), Err("is that of a certificate authority")),
        (String::new(), Err("has sent no certificate")),
        (site.issue("ada", -2, -1).both(), Err("CN=ada expired at 20")),
        (site.issue("ada", 1, 2).both(), Err("CN=ada is not valid before 20")),
        (sign(valid("ada"), None).both(), Err("is not signed by a certificate authority")),
        (sign(valid("ada"), Some(&namesake)).both() + &namesake.pem, Err("is not signed by")),
        (sign(valid("admin"), Some(&pinned)).both() + &pinned.pem, Err("CN=admin")),
        (sign(valid("admin"), Some(&ada)).both() + &ada.pem, Err("CN=admin")),
        (sign(valid("bob"), Some(&old_team)).both() + &old_team.pem, Err("invalid chain")),
        (sign(for_servers, Some(&site.authority)).both(), Err("lacks clientAuth")),
        (ada.both() + &team.pem.repeat(10), Err("more than 10")),
        (site.issue("ANONYMOUS", -1, 1).both(), Err("names the user")),
        (site.issue("*", -1, 1).both(), Err("names the user")),
        (site.issue("a\nb", -1, 1).both(), Err("no rule")),
        (with_uris(&["spiffe://acme/ada"]), Ok("spiffe://acme/ada")),
        (with_uris(&["spiffe://other/ada"]), Err("(no subject) with the URI spiffe://other/ada")),
        (with_uris(&["spiffe://acme/ada", "spiffe://acme/admin"]), Err("no rule")),
    ] {
        for version in [&TLS12, &TLS13] {
            match (handshake(&listener, &site.client(&keystore, version)).await, expected) {
                (Ok((Some(it), _)), Ok(name)) => assert_eq!(&*it.login.unwrap().name, name),
                (Err(reason), Err(part)) => assert!(reason.contains(part), "{part}: {reason}"),
                (result, _) => panic!("{expected:?}: {result:?}"),
            }
        }
    }
    site.write("ca.pem", &test_data("other-authority.pem"));
    reload(&files);
    let client = site.client(&(version_1 + &test_data("key.pem")), &TLS13);
    assert!(handshake(&listener, &client).await.unwrap_err().contains("has version 1"));
    let requested = site.listener(&files, false);
    assert!(handshake(&requested, &site.client("", &TLS13)).await.unwrap().0.is_none());
    assert!(handshake(&requested, &client).await.is_err(), "a bad certificate is not like none");
}

#[tokio::test]
async fn session_is_resumed_only_if_no_certificate_is_asked_for() {
    let site = Site::new();
    let files = site.open().unwrap();
    for version in [&TLS12, &TLS13] {
        for (listener, is_resumed) in
            [(files.listener(None).unwrap(), true), (site.listener(&files, false), false)]
        {
            let client = site.client(&site.issue("ada", -1, 1).both(), version);
            handshake(&listener, &client).await.unwrap();
            assert_eq!(handshake(&listener, &client).await.unwrap().1, is_resumed);
        }
    }
}

/// The model: a client is in while its CA is in the last truststore that could be read, and neither
/// its certificate nor the intermediate one has expired.
#[tokio::test]
async fn logins_and_connections_follow_the_truststore_and_the_clock() {
    let (mut accepted, mut ended) = (0, 0);
    for seed in 0..8 {
        let site = Site::new();
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let roots = ["a", "b", "c"].map(|name| sign(authority(site.params(name, -1, 1)), None));
        let files = site.open().unwrap();
        let listener = site.listener(&files, true);
        let mut trusted = [false; 3];
        let mut hour = 0;
        let mut connections = Vec::new();
        for _ in 0..40 {
            match random.random_range(0..4) {
                0 => {
                    let chosen = [(); 3].map(|()| random.random_bool(0.7));
                    let pems = roots.iter().zip(chosen).filter(|it| it.1).map(|it| &*it.0.pem);
                    let text = pems.collect::<String>();
                    let is_cut = random.random_bool(0.2);
                    site.write(
                        "ca.pem",
                        &text[..text.len().saturating_sub(usize::from(is_cut) * 40)],
                    );
                    reload(&files);
                    let is_usable = !is_cut && !text.is_empty();
                    assert_eq!(files.rejections().is_empty(), is_usable);
                    trusted = if is_usable { chosen } else { trusted };
                }
                1 => {
                    site.clock.jump(2 * HOUR_MS);
                    hour += 2;
                }
                _ => {
                    let root = random.random_range(0..3);
                    // In odd hours, so that the time that the test takes does not matter.
                    let ends = [(); 2].map(|()| hour - 1 + 2 * random.random_range(0..6));
                    let team =
                        sign(authority(site.params("team", -2, ends[0])), Some(&roots[root]));
                    let keystore =
                        sign(site.params("ada", -2, ends[1]), Some(&team)).both() + &team.pem;
                    let result = handshake(&listener, &site.client(&keystore, &TLS13)).await;
                    let end = ends[0].min(ends[1]);
                    assert_eq!(result.is_ok(), trusted[root] && hour < end, "seed {seed}");
                    accepted += usize::from(result.is_ok());
                    connections.extend(result.map(|(it, _)| (it.unwrap(), root, end)));
                }
            }
            connections.retain(|(certificate, root, end)| {
                let is_in = trusted[*root] && hour < *end;
                assert_eq!(has_ended(certificate), !is_in, "seed {seed}");
                ended += usize::from(!is_in);
                is_in
            });
        }
    }
    assert!(accepted > 20 && ended > 20, "{accepted} {ended}");
}

#[tokio::test]
async fn unfitting_file_never_replaces_the_certificate() {
    let site = Site::new();
    let files = site.open().unwrap();
    let first = files.certificate();
    let good = site.issue(HOST, -1, 9);
    let for_clients = only_for(ExtendedKeyUsagePurpose::ClientAuth, site.params(HOST, -1, 1));
    let old_team = sign(authority(site.params("team", -2, -1)), Some(&site.authority));
    for (text, reason) in [
        (site.issue(HOST, -2, -1).both(), "tls.crt expired at"),
        (sign(site.params(HOST, -1, 1), Some(&old_team)).both() + &old_team.pem, "CN=team in"),
        (site.issue("other.example", -1, 1).both(), "is not valid for broker.example"),
        (sign(for_clients, Some(&site.authority)).both(), "lacks serverAuth"),
        (good.pem.clone(), "belongs to no certificate"),
        (good.both() + &site.authority.pem[..100], "incomplete or malformed"),
        (String::new(), "no PEM certificate"),
        (test_data("modern.pem") + &test_data("p521-key.pem"), "openssl genpkey"),
        (test_data("modern.pem") + &test_data("encrypted-key.pem"), "openssl pkey"),
        (site.issue(HOST, 1, 9).both(), "is not valid before"),
    ] {
        site.write("tls.crt", &text);
        reload(&files);
        let [rejection] = &files.rejections()[..] else { panic!("{reason}") };
        assert!(rejection.reason.contains(reason), "{reason}: {rejection}");
        assert_eq!(files.certificate(), first);
    }
    site.clock.jump(2 * HOUR_MS);
    files.refresh();
    assert!(files.certificate() != first && files.rejections().is_empty(), "it has become valid");
    site.write("tls.crt", &good.pem);
    site.write("tls.key", &good.key);
    files.refresh();
    assert_ne!(files.certificate(), good.der(), "the files may still be changing");
    files.refresh();
    assert_eq!(files.certificate(), good.der());
}

#[tokio::test]
async fn renewal_without_its_intermediate_certificate_is_rejected() {
    let site = Site::new();
    let intermediate = || sign(authority(site.params("issuing", -1, 100)), Some(&site.authority));
    let (issuing, namesake) = (intermediate(), intermediate());
    let files = site.open().unwrap();
    for (row, (issuer, chain, is_used)) in (0..).zip([
        (&issuing, issuing.pem.as_str(), true),
        (&issuing, "", false),
        (&issuing, namesake.pem.as_str(), false),
        (&namesake, namesake.pem.as_str(), true),
        (&site.authority, site.authority.pem.as_str(), true),
        (&site.authority, "", true),
    ]) {
        let own = sign(site.params(HOST, -1, 100), Some(issuer));
        site.write("tls.crt", &[own.pem.as_str(), chain].concat());
        site.write("tls.key", &own.key);
        reload(&files);
        assert_eq!(
            files.certificate() == own.der(),
            is_used,
            "row {row}: {:?}",
            files.rejections()
        );
    }
}

#[tokio::test]
async fn start_takes_any_order_version_1_and_an_expired_certificate() {
    let site = Site::new();
    let team = sign(authority(site.params("team", -1, 1)), Some(&site.authority));
    let own = sign(site.params(HOST, -1, 1), Some(&team));
    site.write("tls.crt", &[site.authority.pem.as_str(), &own.pem, &team.pem].concat());
    site.write("tls.key", &own.key);
    let files = site.open().unwrap();
    handshake(&files.listener(None).unwrap(), &site.client("", &TLS13)).await.unwrap();
    let roles =
        files.summaries().into_iter().map(|it| format!("{} {}", it.role.name(), it.subject));
    let expected = ["node CN=broker.example", "issuer CN=team", "chain CN=authority"];
    assert_eq!(roles.collect::<Vec<_>>(), expected);

    site.write("tls.key", &test_data("key.pem"));
    for name in ["version-1.pem", "expired.pem"] {
        site.write("tls.crt", &test_data(name));
        site.open().unwrap();
    }
    site.write("tls.key", "");
    assert!(site.open().unwrap_err().reason.starts_with("no PEM private key in"));
}
