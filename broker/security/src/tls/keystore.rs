//! The certificate chain and the key of this node. The files may have them in any order, and the certificate
//! may have version 1: Kafka serves such files, too.

use std::cmp::Reverse;
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};
use vltava_client::security::certificate::Certificate;
use vltava_metadata::shell::word;
use vltava_protocol::ids::Timestamp;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;

use super::pem::{File, Store};
use super::provider;
use super::summary::{self, Role, Summary};
use crate::authority;

/// What the cryptography library implements.
pub(super) const SUPPORTED_KEYS: &str = "RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519";

#[derive(Debug)]
pub(super) struct Keystore {
    pub(super) certified: Arc<CertifiedKey>,
    /// In the order of the chain.
    pub(super) summaries: Vec<Summary>,
    /// Whether the extended key usage, if any, includes `serverAuth`.
    is_for_servers: bool,
    /// The encoded name of the certificate's issuer.
    issuer: Vec<u8>,
    /// Which certificate of the chain has signed it, if any.
    signer: Option<Signer>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Signer {
    /// Clients have their own copy. That includes a generated CA with its cross-certificate.
    Root,
    Intermediate,
}

/// A certificate in one of the files.
struct Found<'a> {
    file: &'a str,
    der: &'a CertificateDer<'static>,
    certificate: Certificate<'a>,
}

impl Keystore {
    /// Of several certificates that fit in one place, it takes one that is valid at `now`.
    pub(super) fn read(files: &[File], now: Timestamp) -> Result<Self, String> {
        let read: Result<Vec<_>, _> = files.iter().map(|it| it.certificates(Store::Keys)).collect();
        let read = read?;
        let mut others = Vec::new();
        for (File { name: file, .. }, certificates) in files.iter().zip(&read) {
            for der in certificates {
                let certificate = Certificate::parse(der);
                let certificate =
                    certificate.ok_or_else(|| format!("{file} has a malformed certificate"))?;
                if !others.iter().any(|other: &Found<'_>| other.der == der) {
                    others.push(Found { file, der, certificate });
                }
            }
        }
        let first = others.first();
        let first = first.ok_or_else(|| format!("no PEM certificate in {}", File::names(files)))?;
        let key = signing_key(files, first.file)?;
        others.sort_by_key(|it| {
            let validity = it.certificate.validity();
            (summary::check_validity(validity, now).is_err(), Reverse(summary::expiry(validity)))
        });
        let public = key.public_key().map(|public| public.to_vec());
        let own = others.iter().position(|it| it.certificate.key_info() == public);
        let own = own.ok_or_else(|| {
            format!("the private key belongs to no certificate in {}", File::names(files))
        })?;
        let mut chain = vec![others.remove(own)];
        while let Some(at) = others.iter().position(|it| {
            chain.last().is_some_and(|last| last.certificate.issuer() == it.certificate.subject())
        }) {
            chain.push(others.remove(at));
        }
        let has_issuer = chain.len() > 1;
        // Older certificates for the same key are of no use to a client.
        chain.extend(others.into_iter().filter(|it| it.certificate.key_info() != public));
        let summaries = chain.iter().enumerate().map(|(at, it)| {
            let role = match at {
                0 => Role::Node,
                1 if has_issuer => Role::Issuer,
                _ => Role::Chain,
            };
            Summary::new(role, it.file, &it.certificate)
        });
        let ders = chain.iter().map(|it| it.der.clone()).collect();
        Ok(Self {
            certified: Arc::new(CertifiedKey::new(ders, key)),
            summaries: summaries.collect(),
            is_for_servers: chain[0].certificate.allows(ID_KP_SERVER_AUTH),
            issuer: chain[0].certificate.issuer().to_vec(),
            signer: signer(&chain),
        })
    }

    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certified.cert[0]
    }

    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        let parsed = ParsedCertificate::try_from(self.certificate()).ok();
        let pair = parsed.zip(ServerName::try_from(host).ok());
        pair.is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
    }

    /// Checks the dates of the certificates that every client needs.
    pub(super) fn check_validity(&self, now: Timestamp) -> Result<(), String> {
        let mut essential = self.summaries.iter().filter(|it| it.role.is_essential());
        essential.try_for_each(|it| it.check_validity(now))
    }

    /// Checks that the clients of `current`, which reach this node at the `hosts`, will accept this one.
    pub(super) fn check_replacement(
        &self,
        current: &Self,
        hosts: &[String],
        now: Timestamp,
    ) -> Result<(), String> {
        self.check_validity(now)?;
        let Summary { subject, file, .. } = &self.summaries[0];
        if current.is_for_servers && !self.is_for_servers {
            return Err(format!(
                "the certificate of {subject} in {file} is not for servers: its extended key usage lacks \
                 serverAuth"
            ));
        }
        // Another issuer may be a root, which need not be in the files.
        if current.signer == Some(Signer::Intermediate)
            && self.issuer == current.issuer
            && self.signer.is_none()
        {
            return Err(format!(
                "the certificate of {subject} in {file} lacks the intermediate certificate that has signed \
                 it: use the file with the full chain"
            ));
        }
        match hosts.iter().find(|host| current.is_valid_for(host) && !self.is_valid_for(host)) {
            Some(host) => Err(format!(
                "the certificate of {subject} in {file} is not valid for {host}, at which clients reach \
                 this node"
            )),
            None => Ok(()),
        }
    }
}

fn signer(chain: &[Found<'_>]) -> Option<Signer> {
    let (own, others) = chain.split_first()?;
    let algorithms = provider().signature_verification_algorithms.all;
    let found =
        others.iter().find(|it| own.certificate.is_issued_by(&it.certificate, algorithms))?;
    let is_generated = !authority::issuers(std::slice::from_ref(own.der)).is_empty();
    let is_root = is_generated || found.certificate.issuer() == found.certificate.subject();
    Some(if is_root { Signer::Root } else { Signer::Intermediate })
}

/// The first key in the files. `certificate` is the file with the first certificate.
fn signing_key(files: &[File], certificate: &str) -> Result<Arc<dyn SigningKey>, String> {
    for file in files {
        let Some(key) = file.key()? else { continue };
        return provider().key_provider.load_private_key(key).map_err(|_| {
            format!(
                "the private key in {} is not {SUPPORTED_KEYS}. To create a P-384 key and a \
                 request for your certificate authority, run: openssl genpkey -algorithm EC \
                 -pkeyopt ec_paramgen_curve:P-384 -out new.key && openssl x509 -x509toreq \
                 -copy_extensions copy -in {} -signkey new.key -out new.csr",
                file.name,
                word(certificate)
            )
        });
    }
    Err(format!("no PEM private key in {}", File::names(files)))
}
