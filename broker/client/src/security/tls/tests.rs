//! Handshakes in memory, with the certificates that `testdata/generate.sh` has written.

use rustls::pki_types::ServerName;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConnection, Connection, RootCertStore, ServerConfig, ServerConnection};

use super::*;

const TESTDATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
const NO_NAME_CHECK: &str = "ssl.endpoint.identification.algorithm=";

fn pem(name: &str) -> Pem {
    Pem { key: "", text: std::fs::read_to_string(format!("{TESTDATA}/{name}.pem")).unwrap() }
}

fn trusting(name: &str) -> String {
    format!("ssl.truststore.location={TESTDATA}/{name}.pem\n")
}

/// A setting whose value is a file, written as Kafka's documentation shows it.
fn inline(key: &str, name: &str) -> String {
    format!("{key}={}\n", pem(name).text.trim().replace('\n', " \\\n  "))
}

#[derive(Clone, Copy)]
struct Broker {
    host: &'static str,
    certificate: &'static str,
    key: &'static str,
    requires_certificate: bool,
}

fn broker(certificate: &'static str) -> Broker {
    Broker { host: "kafka.example", certificate, key: "key", requires_certificate: false }
}

/// Connects with TLS 1.2 and with TLS 1.3. Both must succeed, or fail with this text in the error.
#[track_caller]
fn check(settings: &str, broker: Broker, expected: Result<(), &str>) {
    for version in [&TLS12, &TLS13] {
        let client = config(&mut Properties::parse(settings).unwrap()).unwrap();
        let provider = client.crypto_provider().clone();
        let key = provider.key_provider.load_private_key(pem(broker.key).private_key().unwrap());
        let key = CertifiedKey::new(pem(broker.certificate).certificates().unwrap(), key.unwrap());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pem("authority").certificates().unwrap());
        let clients = if broker.requires_certificate {
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build()
        } else {
            Ok(WebPkiClientVerifier::no_client_auth())
        };
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_client_cert_verifier(clients.unwrap())
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        let host = ServerName::try_from(broker.host).unwrap();
        let client = ClientConnection::new(client.into(), host).unwrap();
        let result = handshake(client.into(), ServerConnection::new(server.into()).unwrap().into());
        let result = result.map_err(|error| explain(io::Error::other(error)).to_string());
        match (&result, expected) {
            (Ok(()), Ok(())) => {}
            (Err(error), Err(expected)) if error.contains(expected) => {}
            _ => panic!("{version:?}: {result:?}, expected {expected:?}"),
        }
    }
}

/// Returns the client's error.
fn handshake(mut client: Connection, mut server: Connection) -> Result<(), Error> {
    let send = |from: &mut Connection, to: &mut Connection| {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets()?;
        }
        Ok::<_, Error>(())
    };
    while client.wants_write() {
        // The server reports its error with an alert.
        send(&mut client, &mut server).ok();
        send(&mut server, &mut client)?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

#[test]
fn certificates_of_private_clusters_are_accepted() {
    for certificate in ["modern", "version-1", "subject-only", "wildcard"] {
        check(&trusting("authority"), broker(certificate), Ok(()));
        check(&trusting(certificate), broker(certificate), Ok(()));
    }
    check(&trusting("self-signed"), broker("self-signed"), Ok(()));
    check(&inline("ssl.truststore.certificates", "authority"), broker("modern"), Ok(()));
}

#[test]
fn certificate_of_another_issuer_is_rejected() {
    // It has the name of the true CA.
    let other = trusting("other-authority") + NO_NAME_CHECK;
    for settings in [&*other, NO_NAME_CHECK] {
        check(settings, broker("modern"), Err("certificate"));
        check(settings, broker("version-1"), Err("neither the certificate nor its direct issuer"));
        check(settings, broker("self-signed"), Err("self-signed, and not in the truststore"));
    }
    check(&trusting("self-signed"), broker("modern"), Err("lacks the certificate authority"));
}

#[test]
fn certificate_for_another_host_is_rejected_unless_the_check_is_off() {
    for (trusted, certificate, host, error) in [
        ("authority", "modern", "other.example", "not valid for name"),
        // Its subject does not count, because it has alternative names.
        ("authority", "modern", "subject.example", "not valid for name"),
        ("authority", "version-1", "other.example", "its subject is \"kafka.example\""),
        ("authority", "subject-only", "127.0.0.1", "not valid for an IP address"),
        ("authority", "wildcard", "a.kafka.example", "its subject is \"*.example\""),
        ("self-signed", "self-signed", "other.example", "its subject is"),
        ("constrained-authority", "subject-only", "kafka.example", "name constraints"),
    ] {
        let broker = Broker { host, ..broker(certificate) };
        check(&trusting(trusted), broker, Err(error));
        check(&(trusting(trusted) + NO_NAME_CHECK), broker, Ok(()));
    }
    check(&trusting("constrained-authority"), broker("version-1"), Err("has version 1"));
}

#[test]
fn expired_certificate_is_rejected() {
    for trusted in ["authority", "expired"] {
        check(&trusting(trusted), broker("expired"), Err("Expired"));
    }
}

#[test]
fn broker_without_the_key_of_its_certificate_is_rejected() {
    for certificate in ["modern", "version-1", "self-signed"] {
        let broker = Broker { key: "other-key", ..broker(certificate) };
        check(&trusting(certificate), broker, Err("BadSignature"));
    }
}

#[test]
fn client_certificate_is_sent() {
    let trust = trusting("authority");
    let broker = Broker { requires_certificate: true, ..broker("modern") };
    check(&trust, broker, Err("requires a client certificate"));
    check(&format!("{trust}ssl.keystore.location={TESTDATA}/keystore.pem"), broker, Ok(()));
    let values =
        inline("ssl.keystore.key", "key") + &inline("ssl.keystore.certificate.chain", "modern");
    check(&(trust + &values), broker, Ok(()));
}

#[test]
fn unusable_store_is_explained() {
    let chain = inline("ssl.keystore.certificate.chain", "version-1");
    let with_key = |name| chain.clone() + &inline("ssl.keystore.key", name);
    assert!(config(&mut Properties::parse(&with_key("key")).unwrap()).is_ok());
    for (settings, expected) in [
        (format!("ssl.truststore.location={TESTDATA}/store.p12"), "keytool -list -rfc"),
        (format!("ssl.keystore.location={TESTDATA}/store.p12"), "openssl pkcs12"),
        (format!("ssl.keystore.location={TESTDATA}/modern.pem"), "no private key"),
        (trusting("key"), "no certificate"),
        (inline("ssl.keystore.key", "key"), "ssl.keystore.certificate.chain is missing"),
        (with_key("other-key"), "does not belong to the first certificate"),
        (with_key("encrypted-key"), "openssl pkey"),
        (with_key("p521-key"), "P-521 and DSA are not supported"),
    ] {
        let error = config(&mut Properties::parse(&settings).unwrap()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn damaged_certificate_is_not_trusted() {
    let [authority, certificate] =
        ["authority", "version-1"].map(|name| pem(name).certificates().unwrap().remove(0));
    let authority = Certificate::parse(&authority).unwrap();
    let client = config(&mut Properties::parse("").unwrap()).unwrap();
    let algorithms = client.crypto_provider().signature_verification_algorithms.all;
    for at in 0..certificate.len() {
        assert!(Certificate::parse(&certificate[..at]).is_none());
        let mut damaged = certificate.to_vec();
        damaged[at] ^= 0x81;
        let parsed = Certificate::parse(&damaged);
        assert!(!parsed.is_some_and(|it| it.is_issued_by(&authority, algorithms)), "byte {at}");
    }
}
