//! Clients log in with certificates, on Kafka listeners and on the HTTPS ports.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;
use vltava_client::security::provider;
use vltava_security::setup::write_file;
use vltava_tests::harness::authority::{Authority, Issued, Profile};
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, eventually, paths, process};

use crate::suite::clients::library::{self, Library};
use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(certificate_names_the_user_on_every_port).takes(3, 10);
    suite.add(removed_ca_and_expiry_close_connections).takes(3, 10);
    suite.add(expiring_and_rejected_certificates_are_reported).takes(3, 10);
}
pub(super) const LIBRARIES: [&str; 3] =
    ["java_kafka_clients", "python_confluent_kafka", "go_franz_go"];

const DEADLINE: Duration = Duration::from_mins(1);
const DAY_S: i64 = 86_400;
/// An ApiVersions request of version 0.
const API_VERSIONS: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0xff, 0xff];

/// A broker with the listeners `SSL` (requires a certificate), `OPTIONAL` and `BOTH` (requires SASL, too).
struct Site {
    broker: Broker,
    authority: Authority,
    files: TempDir,
}

type Connection = StreamOwned<ClientConnection, TcpStream>;

impl Site {
    /// The broker's certificate is valid between these seconds from now.
    fn start(from_s: i64, until_s: i64) -> Tested<Self> {
        let authority = Authority::new("Acme")?;
        let files = paths::fresh("certificates")?;
        let own = authority.issue(&Profile::server(&["127.0.0.1"])?.valid(from_s, until_s))?;
        let [keystore, truststore] = ["broker.pem", "clients.pem"].map(|it| files.path().join(it));
        std::fs::copy(&own.keystore, &keystore)?;
        std::fs::copy(authority.truststore(), &truststore)?;
        let listeners =
            ["PLAINTEXT", "SSL", "OPTIONAL", "BOTH"].map(|it| format!("{it}://127.0.0.1:0"));
        let options = BrokerOptions::new(BINARY)
            .argument("--secure")
            .argument("--http")
            .argument("127.0.0.1:0")
            .set("listeners", &listeners.join(","))
            .set(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SSL:SSL,OPTIONAL:SSL,BOTH:SASL_SSL",
            )
            .set("group.initial.rebalance.delay.ms", "0")
            .set("ssl.keystore.location", &keystore.display().to_string())
            .set("ssl.truststore.location", &truststore.display().to_string())
            .set("ssl.principal.mapping.rules", "RULE:^CN=([^,]*),O=Acme$/$1/L")
            .set("ssl.client.auth", "required")
            .set("listener.name.optional.ssl.client.auth", "requested")
            .set("listener.name.both.ssl.client.auth", "required")
            .set("http.ssl.enable", "true")
            .set("http.ssl.client.auth", "requested");
        Ok(Self { broker: Broker::start(options)?, authority, files })
    }

    fn issue(&self, name: &str) -> Tested<Issued> {
        self.authority.issue(&Profile::client(&format!("CN={name},O=Acme"))?)
    }

    fn write(&self, name: &str, text: &str) -> Tested<PathBuf> {
        let path = self.files.path().join(name);
        write_file(&path, 0o600, text.as_bytes())?;
        Ok(path)
    }

    /// Runs a command. `more` are further client settings.
    fn run(
        &self,
        (listener, client, more): (&str, Option<&Issued>, &str),
        arguments: &str,
    ) -> Tested<process::Output> {
        let keystore = client.map(|it| format!("ssl.keystore.location={}", it.keystore.display()));
        let settings = format!(
            "security.protocol=SSL\nssl.truststore.location={}\n{}\n{more}",
            self.authority.truststore().display(),
            keystore.unwrap_or_default()
        );
        let mut command = vltava();
        command.args(arguments.split(' ')).args(["--bootstrap", self.broker.listener(listener)?]);
        command.arg("--command-config").arg(self.write("client.properties", &settings)?);
        process::run(&mut command, b"", DEADLINE)
    }

    fn connect(&self, address: &str, client: Option<&Issued>) -> Tested<Connection> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.authority.pem().as_bytes())?)?;
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        let config = match client {
            Some(Issued { certificate, key, .. }) => config.with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes())?],
                PrivateKeyDer::from_pem_slice(key.as_bytes())?,
            )?,
            None => config.with_no_client_auth(),
        };
        let socket = TcpStream::connect(address)?;
        socket.set_read_timeout(Some(DEADLINE))?;
        Ok(StreamOwned::new(
            ClientConnection::new(Arc::new(config), "127.0.0.1".try_into()?)?,
            socket,
        ))
    }

    /// A connection that has got a response; none if the broker rejects it.
    fn kafka(&self, listener: &str, client: Option<&Issued>) -> Tested<Option<Connection>> {
        let mut connection = self.connect(self.broker.listener(listener)?, client)?;
        Ok(is_served(&mut connection).then_some(connection))
    }

    /// The whole response, or nothing. `headers` end with a line break.
    fn get(
        &self,
        address: &str,
        client: Option<&Issued>,
        path: &str,
        headers: &str,
    ) -> Tested<String> {
        let mut connection = self.connect(address, client)?;
        let request = format!("GET {path} HTTP/1.0\r\n{headers}\r\n");
        let mut response = Vec::new();
        // A rejection shows in the empty response.
        let _ = connection
            .write_all(request.as_bytes())
            .and_then(|()| connection.read_to_end(&mut response));
        Ok(String::from_utf8(response)?)
    }

    fn await_log(&self, text: &str) -> Tested {
        eventually(&format!("{text:?} is logged"), || Ok(self.broker.stderr()?.contains(text)))
    }
}

fn is_served(connection: &mut Connection) -> bool {
    let mut length = [0; 4];
    connection.write_all(&API_VERSIONS).is_ok()
        && connection.read_exact(&mut length).is_ok()
        && connection.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).is_ok()
}

/// Waits without sending anything.
fn expect_closed(mut connection: Connection) {
    let error = connection.read_to_end(&mut Vec::new()).err().map(|error| error.kind());
    assert_ne!(error, Some(std::io::ErrorKind::WouldBlock), "the connection is still open");
}

fn certificate_names_the_user_on_every_port() -> Tested {
    let site = Site::start(-DAY_S, 365 * DAY_S)?;
    let (admin, alice) = (site.issue("Admin")?, site.issue("alice")?);
    let first_user = std::fs::read_to_string(site.broker.client_settings())?;
    let sasl: Vec<_> = first_user.lines().filter(|line| !line.starts_with("ssl.")).collect();
    let sasl = sasl.join("\n");
    for (client, arguments, is_allowed) in [
        (("SSL", Some(&alice), ""), "topic create orders", false),
        (("SSL", Some(&admin), ""), "acl allow User:alice all --topic orders*", true),
        (("SSL", Some(&alice), ""), "topic create orders", true),
        (("OPTIONAL", Some(&alice), ""), "topic create orders-2", true),
        (("OPTIONAL", None, ""), "topic create orders-3", false),
        // The user is that of the SASL login.
        (("BOTH", Some(&alice), sasl.as_str()), "topic create other", true),
    ] {
        let output = site.run(client, arguments)?;
        assert_eq!(
            output.status.success(),
            is_allowed,
            "{} {arguments}: {}",
            client.0,
            output.stderr
        );
    }

    let pages = site.broker.admin();
    let rest = site.broker.http()?;
    let wrong_password = "Authorization: Basic YWRtaW46eA==\r\n";
    for (address, client, path, headers, status) in [
        (pages, Some(&admin), "/metrics", "", 200),
        (pages, Some(&alice), "/metrics", "", 403),
        (pages, None, "/metrics", "", 401),
        (pages, None, "/health", "", 200),
        (pages, Some(&admin), "/metrics", wrong_password, 401),
        (pages, Some(&admin), "/metrics", "Sec-Fetch-Site: cross-site\r\n", 403),
        (rest, Some(&alice), "/topics/orders", "", 200),
        (rest, Some(&alice), "/topics/other", "", 404),
    ] {
        let response = site.get(address, client, path, headers)?;
        assert_eq!(response.get(9..12), Some(&*status.to_string()), "{path} {headers}: {response}");
    }

    assert!(site.kafka("SSL", None)?.is_none() && site.kafka("BOTH", None)?.is_none());
    site.await_log("has sent no certificate")?;
    let namesake = Authority::new("Acme")?;
    for (client, reason) in [
        (
            namesake.issue(&Profile::client("CN=admin,O=Acme")?)?,
            "is not signed by a certificate authority",
        ),
        (
            site.authority.issue(&Profile::client("CN=old,O=Acme")?.valid(-9, -5))?,
            "O=Acme expired at",
        ),
        (site.authority.issue(&Profile::client("CN=admin,O=Other")?)?, "matches CN=admin,O=Other"),
    ] {
        assert!(site.kafka("OPTIONAL", Some(&client))?.is_none(), "{reason}");
        site.await_log(reason)?;
        assert_eq!(site.get(pages, Some(&client), "/health", "")?, "");
    }
    Ok(())
}

fn removed_ca_and_expiry_close_connections() -> Tested {
    let site = Site::start(-DAY_S, 365 * DAY_S)?;
    // If the machine is too slow for a certificate, the next one lives longer.
    let mut lifetime_s = 1;
    let brief = loop {
        lifetime_s *= 2;
        let client =
            site.authority.issue(&Profile::client("CN=brief,O=Acme")?.valid(-60, lifetime_s))?;
        match site.kafka("SSL", Some(&client))? {
            Some(connection) => break connection,
            None => assert!(lifetime_s < 60, "a valid certificate is rejected"),
        }
    };
    let partner = Authority::new("Partner")?;
    let ada = site.issue("ada")?;
    let bob = partner.issue(&Profile::client("CN=admin,O=Acme")?)?;
    site.write("clients.pem", &[site.authority.pem(), partner.pem()].concat())?;
    site.await_log("reloaded the certificates")?;
    let mut stays = site.kafka("SSL", Some(&ada))?.ok_or("ada is rejected")?;
    let ends = site.kafka("SSL", Some(&bob))?.ok_or("the new authority is rejected")?;
    let mut page = site.connect(site.broker.http()?, Some(&bob))?;
    page.write_all(b"GET /topics HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    page.read_exact(&mut [0])?;

    site.write("clients.pem", site.authority.pem())?;
    for connection in [ends, page, brief] {
        expect_closed(connection);
    }
    for reason in ["issuer CN=Partner", "CN=brief,O=Acme expired at", "HTTP connection closed"] {
        site.await_log(reason)?;
    }
    assert!(is_served(&mut stays) && site.kafka("SSL", Some(&bob))?.is_none());
    Ok(())
}

fn expiring_and_rejected_certificates_are_reported() -> Tested {
    let mut site = Site::start(-355 * DAY_S, 10 * DAY_S)?;
    let admin = site.issue("admin")?;
    let page = |path| site.get(site.broker.admin(), Some(&admin), path, "");
    let health = page("/health")?;
    assert!(
        health.contains(" 200 ") && health.contains("broker.pem expires in 10 days"),
        "{health}"
    );
    let metrics = page("/metrics")?;
    let role = |role: &str| {
        let start = format!("vltava_certificate_expiry_timestamp_seconds{{role=\"{role}\"");
        let value = metrics.lines().find(|line| line.starts_with(&start))?.rsplit(' ').next()?;
        let left_s = value.parse::<i64>().ok()? - vltava_tests::harness::now_ms() / 1000;
        Some((left_s + DAY_S / 2) / DAY_S)
    };
    assert_eq!((role("node"), role("client-authority")), (Some(10), Some(365)), "{metrics}");

    let replace = |until_s| {
        let new = site.authority.issue(&Profile::server(&["127.0.0.1"])?.valid(-DAY_S, until_s))?;
        site.write("broker.pem", &(new.certificate + &new.key))
    };
    replace(-60)?;
    eventually("both are findings", || {
        let overview = page("/console/api/overview?all=true")?;
        Ok(["CertificateExpiring", "CertificateNotReloaded"].iter().all(|it| overview.contains(it)))
    })?;
    replace(365 * DAY_S)?;
    eventually("the node is healthy", || Ok(page("/health")?.ends_with("\r\n\r\nok\n")))?;

    // It expires only by the broker's clock, so that this client still connects.
    replace(DAY_S)?;
    site.broker.kill9()?;
    site.broker.next_environment("VLTAVA_CLOCK_AHEAD_MS", &(2_000 * DAY_S).to_string());
    site.broker.restart()?;
    let health = site.get(site.broker.admin(), Some(&admin), "/health", "")?;
    assert!(health.contains(" 503 ") && health.contains("broker.pem expired at"), "{health}");
    site.await_log("clients cannot verify the certificate")
}

/// Each library deletes a group and a topic, as a user who is a super user by the mapping rule alone.
pub(super) fn java_librdkafka_and_franz_go_log_in_with_certificates() -> Tested {
    let site = Site::start(-DAY_S, 365 * DAY_S)?;
    let admin = site.issue("Admin")?;
    let truststore = site.authority.truststore();
    let login = format!("SSL admin {} {}", admin.keystore.display(), truststore.display());
    for name in LIBRARIES {
        for arguments in [
            format!("topic create {name}"),
            format!("group reset-offsets {name} --topic {name} --to-earliest --execute"),
        ] {
            let output = site.run(("SSL", Some(&admin), ""), &arguments)?;
            assert!(output.status.success(), "{arguments}: {}", output.stderr);
        }
        let library = Library::named(name)?;
        let mut program = (library.command)()?;
        program.env("CLIENT_LOGIN", &login);
        library::run(
            &program,
            &["delete", site.broker.listener("SSL")?, name, name],
            library.calls.1,
        )?;
    }
    Ok(())
}
