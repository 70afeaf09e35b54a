//! A certificate authority for tests. It issues certificates of clients and servers, with any subject and
//! dates, and writes them as PEM files to a directory of its own.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use tempfile::TempDir;

use super::{Tested, paths, requests};

const DAY: Duration = Duration::from_hours(24);

/// A certificate authority. Its files are deleted when it is dropped.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    directory: TempDir,
}

/// What a certificate says. By default, it is valid from yesterday for a year.
#[derive(Clone, Debug)]
pub struct Profile(CertificateParams);

/// A certificate and its key, in PEM.
#[derive(Clone, Debug)]
pub struct Issued {
    pub certificate: String,
    /// In PKCS #8, which all clients read.
    pub key: String,
    /// A file with both.
    pub keystore: PathBuf,
}

impl Profile {
    /// `subject` is written as Kafka shows it, such as `CN=alice,OU=Ops,O=Acme`, without escapes.
    pub fn client(subject: &str) -> Tested<Self> {
        let mut profile = Self::of(subject, &[])?;
        profile.0.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(profile)
    }

    /// For a server with these names and addresses.
    pub fn server(hosts: &[&str]) -> Tested<Self> {
        let mut profile = Self::of("CN=server", hosts)?;
        profile.0.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(profile)
    }

    /// Sets the validity period, in seconds from now.
    #[must_use]
    pub fn valid(mut self, from_s: i64, until_s: i64) -> Self {
        let now = SystemTime::now();
        let at = |seconds: i64| {
            let distance = Duration::from_secs(seconds.unsigned_abs());
            if seconds < 0 { now - distance } else { now + distance }
        };
        (self.0.not_before, self.0.not_after) = (at(from_s).into(), at(until_s).into());
        self
    }

    fn of(subject: &str, hosts: &[&str]) -> Tested<Self> {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name = DistinguishedName::new();
        for attribute in subject.rsplit(',') {
            let (kind, value) = match attribute.split_once('=') {
                Some(("CN", value)) => (DnType::CommonName, value),
                Some(("OU", value)) => (DnType::OrganizationalUnitName, value),
                Some(("O", value)) => (DnType::OrganizationName, value),
                Some(("C", value)) => (DnType::CountryName, value),
                _ => return Err(format!("unknown attribute in a subject: {attribute}").into()),
            };
            params.distinguished_name.push(kind, value);
        }
        params.use_authority_key_identifier_extension = true;
        let now = SystemTime::now();
        (params.not_before, params.not_after) = ((now - DAY).into(), (now + 365 * DAY).into());
        Ok(Self(params))
    }
}

impl Authority {
    /// A new authority with the subject `CN=name`.
    pub fn new(name: &str) -> Tested<Self> {
        let Profile(mut params) = Profile::of(&format!("CN={name}"), &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate()?;
        let pem = params.self_signed(&key)?.pem();
        let directory = paths::fresh("authority")?;
        let authority = Self { issuer: Issuer::new(params, key), pem, directory };
        std::fs::write(authority.truststore(), &authority.pem)?;
        Ok(authority)
    }

    /// Its own certificate.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// A file with its own certificate.
    pub fn truststore(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    pub fn issue(&self, profile: &Profile) -> Tested<Issued> {
        let key = KeyPair::generate()?;
        let certificate = profile.0.signed_by(&key, &self.issuer)?.pem();
        let key = key.serialize_pem();
        let keystore = self.directory.path().join(requests::unique("keystore") + ".pem");
        std::fs::write(&keystore, [key.as_str(), &certificate].concat())?;
        Ok(Issued { certificate, key, keystore })
    }
}

impl Issued {
    /// Writes the settings of a client that logs in with this certificate, and trusts the authorities in
    /// `truststore`. Returns the file, which Java clients and `--command-config` take.
    pub fn client_settings(&self, truststore: &Path) -> Tested<PathBuf> {
        let path = self.keystore.with_extension("properties");
        let settings = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\n",
            truststore.display(),
            self.keystore.display()
        );
        std::fs::write(&path, settings)?;
        Ok(path)
    }
}
