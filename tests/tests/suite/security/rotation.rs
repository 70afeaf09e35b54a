//! The secret and the certificate authority of a cluster change while it runs, and generated certificates
//! fit.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use vltava_security::setup::{PRIVATE, Setup, write_file};
use vltava_tests::harness::authority::{Authority, Profile};
use vltava_tests::harness::broker::Addresses;
use vltava_tests::harness::cluster::LoadedCluster;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, Need, Suite, Tested, eventually, paths, process,
};

use crate::suite::{BINARY, vltava};

const DEADLINE: Duration = Duration::from_mins(1);
const NODES: usize = 3;
const FILES: [&str; 4] = ["ca.key", "ca.pem", "cluster.secret", "admin.properties"];

pub(super) fn add(suite: &mut Suite) {
    suite.add(secret_and_ca_change_under_load).takes(20, 60);
    suite.add(files_of_secure_are_checked_and_only_read).takes(1, 50);
    suite.add(doctor_names_a_host_that_the_certificate_lacks).takes(1, 50);
    suite.add(issued_client_certificate_logs_in).takes(1, 50);
    suite
        .add(generated_certificates_pass_strict_verification)
        .needs(&[Need::Program("openssl", "openssl")])
        .takes(1, 50);
}

/// Runs a command in a directory, with its client settings if it has some.
fn run(dir: &Path, bootstrap: &str, arguments: &str) -> Tested<process::Output> {
    let mut command = vltava();
    command.args(arguments.split(' ')).current_dir(dir).env("VLTAVA_BOOTSTRAP", bootstrap);
    process::run(command.env("VLTAVA_COMMAND_CONFIG", "admin.properties"), b"", DEADLINE)
}

fn succeed(dir: &Path, bootstrap: &str, arguments: &str) -> Tested<String> {
    let output = run(dir, bootstrap, arguments)?;
    assert!(output.status.success(), "{arguments}: {}", output.stderr);
    Ok(output.stdout)
}

/// Copies the files of `--secure`. The client settings of the copy trust its own `ca.pem`.
fn copy(from: &Path, to: &Path) -> Tested<PathBuf> {
    std::fs::create_dir_all(to)?;
    for name in FILES {
        let text = std::fs::read_to_string(from.join(name))?;
        let text = text.replace(&from.display().to_string(), &to.display().to_string());
        write_file(&to.join(name), PRIVATE, text.as_bytes())?;
    }
    Ok(to.to_owned())
}

/// Each node has its own copy of the files, and gets them at another time.
fn secret_and_ca_change_under_load() -> Tested {
    let scratch = paths::fresh("rotation")?;
    let operator = scratch.path().join("operator");
    Setup::prepare(&operator)?;
    let distribute = |name: &str| copy(&operator, &scratch.path().join(name));
    let dirs = [distribute("1")?, distribute("2")?, distribute("3")?];
    let old_client = distribute("old")?;
    let addresses = [Addresses::choose()?, Addresses::choose()?, Addresses::choose()?];
    let secured = |options: BrokerOptions, node: usize| {
        let options = options.secured_at(&addresses[node - 1], &dirs[node - 1]);
        options
            .set("offsets.topic.num.partitions", "1")
            .set("group.initial.rebalance.delay.ms", "0")
    };
    let mut busy = LoadedCluster::start(Cluster::start_with(BINARY, NODES, secured)?)?;
    busy.await_in_sync()?;
    let before = busy.count();
    let tls = &addresses[0].tls;
    let operate = |arguments| succeed(&operator, tls, arguments);
    assert!(!operate("cluster status")?.contains("in use"));

    operate("security add-secret cluster.secret")?;
    operate("security add-authority .")?;
    distribute("1")?;
    distribute("2")?;
    eventually("the status names the nodes with the new files", || {
        let status = operate("cluster status")?;
        Ok(status.matches("on nodes 1, 2, 3; ").count() == 2
            && status.matches("on nodes 1, 2. ").count() == 2)
    })?;
    let early =
        run(&operator, tls, "security retire-secret cluster.secret --request-timeout 1000")?;
    assert!(early.stderr.contains("was not reported by node 3"), "{}", early.stderr);
    distribute("3")?;
    operate("security retire-secret cluster.secret")?;
    operate("security retire-authority .")?;
    let new_client = distribute("new")?;
    let reaches = |client: &Path, node: &Addresses| {
        Ok(run(client, &node.tls, "topic list --request-timeout 1000")?.status.success())
    };
    for node in &addresses {
        eventually("a client with the new authority connects", || reaches(&new_client, node))?;
        succeed(&old_client, &node.tls, "topic list")?;
    }

    for node in ["1", "2", "3"] {
        distribute(node)?;
        busy.await_progress()?;
    }
    eventually("only one secret and one authority are in use", || {
        Ok(!operate("cluster status")?.contains("in use"))
    })?;
    eventually("the old authority is not accepted", || Ok(!reaches(&old_client, &addresses[0])?))?;
    for node in 1..=NODES {
        let log = busy.cluster.node(node).stderr()?;
        assert!(!log.contains("retired secret") && !log.contains("differ from"), "{log}");
    }
    println!("the longest pause of a producer: {} ms", busy.longest_delay_ms(before));
    let cluster = busy.finish()?;

    // The old secret is worthless now.
    let mut joining = vltava();
    joining.args(["serve", "--node-id", "4", "--listen", "127.0.0.1:0", "--admin", "off"]);
    joining.args(["--listen-peers", "127.0.0.1:0", "--join", cluster.peer_address(1), "--secure"]);
    await_log(joining.arg(&old_client), scratch.path(), "has none of the secrets")
}

/// Starts a broker that never becomes ready, and waits for a text in its log.
fn await_log(serve: &mut Command, scratch: &Path, text: &str) -> Tested {
    let path = scratch.join("log");
    let log = std::fs::OpenOptions::new().create(true).append(true).open(&path)?;
    let mut broker = serve.arg("--data-dir").arg(scratch.join("data")).stderr(log).spawn()?;
    let logged = eventually(text, || Ok(std::fs::read_to_string(&path)?.contains(text)));
    broker.kill()?;
    broker.wait()?;
    logged
}

/// The output of `vltava doctor`, in one line.
fn doctor(broker: &Broker) -> Tested<String> {
    let output = process::run(vltava().args(["doctor", "--admin", broker.admin()]), b"", DEADLINE)?;
    Ok(output.stdout.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn doctor_names_a_host_that_the_certificate_lacks() -> Tested {
    let authority = Authority::new("Company")?;
    let keystore = authority.issue(&Profile::server(&["*.vltava.example"])?)?.keystore;
    for (advertised, expected) in [
        ("SSL://pod1.vltava.example:1", "No problems"),
        ("SSL://pod1:1", "is not valid for pod1, which listener SSL gives"),
        ("PLAINTEXT://pod1:1", "is not valid for 127.0.0.1, which listener SSL gives"),
    ] {
        let options = BrokerOptions::new(BINARY)
            .set("listeners", "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0")
            .set("ssl.keystore.location", &keystore.display().to_string());
        let report = doctor(&Broker::start(options.set("advertised.listeners", advertised))?)?;
        assert!(report.contains(expected), "{advertised}: {report}");
    }
    Ok(())
}

/// The broker has not got the new authority yet, so it needs the cross-certificate.
fn issued_client_certificate_logs_in() -> Tested {
    let scratch = paths::fresh("client")?;
    let keys = scratch.path().join("keys");
    Setup::prepare(&keys)?;
    let client = copy(&keys, &scratch.path().join("client"))?;
    succeed(&client, "", "security add-authority .")?;
    succeed(&client, "", "security issue . ada --out ada.pem")?;
    let options = BrokerOptions::new(BINARY).argument("--secure").argument(&keys.to_string_lossy());
    let options = options.set("listeners", "SSL://127.0.0.1:0").set("ssl.client.auth", "required");
    let broker = Broker::start(options.set("super.users", "User:CN=ada"))?;
    let settings =
        "security.protocol=SSL\nssl.truststore.location=ca.pem\nssl.keystore.location=ada.pem";
    write_file(&client.join("admin.properties"), PRIVATE, settings.as_bytes())?;
    succeed(&client, broker.bootstrap(), "topic create t").map(drop)
}

fn files_of_secure_are_checked_and_only_read() -> Tested {
    let scratch = paths::fresh("files")?;
    let [keys, other] = ["keys", "other"].map(|name| scratch.path().join(name));
    Setup::prepare(&keys)?;
    Setup::prepare(&other)?;
    let addresses = Addresses::choose()?;
    let named = addresses.tls.replace("127.0.0.1", "SASL_SSL://localhost");
    let options = BrokerOptions::new(BINARY).secured_at(&addresses, &keys);
    let mut broker = Broker::start(options.set("advertised.listeners", &named))?;
    assert_eq!(std::fs::read_dir(&keys)?.count(), FILES.len(), "nothing was written there");
    let health = || doctor(&broker);
    assert!(health()?.contains("No problems"), "{}", health()?);

    for name in ["ca.key", "cluster.secret"] {
        write_file(&keys.join(name), PRIVATE, &std::fs::read(other.join(name))?)?;
    }
    for problem in
        ["was replaced in one step", "is not the key of a certificate authority in ca.pem"]
    {
        eventually(problem, || Ok(health()?.contains(problem)))?;
    }
    succeed(&keys, &addresses.tls, "topic list")?;

    // Without the key, a certificate that fits is used, and no other is made.
    std::fs::remove_file(keys.join("ca.key"))?;
    broker.kill9()?;
    broker.restart()?;
    succeed(&keys, &addresses.tls, "topic list")?;
    broker.kill9()?;
    write_file(&keys.join("ca.pem"), PRIVATE, &std::fs::read(other.join("ca.pem"))?)?;
    let rejected = broker.restart().err().ok_or("it has started with a foreign certificate")?;
    assert!(rejected.message().is_some_and(|it| it.contains("is needed to issue")), "{rejected:?}");

    // A new authority.
    std::fs::remove_file(keys.join("ca.pem"))?;
    broker.restart()?;
    succeed(&keys, &addresses.tls, "topic list").map(drop)
}

/// Python 3.13 verifies with the same flag of OpenSSL.
fn generated_certificates_pass_strict_verification() -> Tested {
    let scratch = paths::fresh("strict")?;
    let keys = scratch.path().join("keys");
    Setup::prepare(&keys)?;
    let old = copy(&keys, &scratch.path().join("old"))?;
    succeed(&keys, "", "security add-authority .")?;
    succeed(&keys, "", "security issue . ada --out ada.pem")?;
    let options = BrokerOptions::new(BINARY).secured_at(&Addresses::choose()?, &keys);
    let broker = Broker::start(options.set("advertised.listeners", "SASL_SSL://named.example:1"))?;
    let own = broker.data_dir().join("security/broker.pem");
    for (chain, options, is_valid) in [
        (&own, "-purpose sslserver -verify_hostname named.example", true),
        (&own, "-purpose sslserver -verify_ip 127.0.0.1", true),
        (&own, "-purpose sslclient", false),
        (&keys.join("ada.pem"), "-purpose sslclient", true),
        (&keys.join("ada.pem"), "-purpose sslserver", false),
    ] {
        for trusted in [&old, &keys] {
            let mut verify = process::isolated("openssl");
            verify.args(["verify", "-x509_strict"]).args(options.split(' '));
            verify
                .arg("-CAfile")
                .arg(trusted.join("ca.pem"))
                .arg("-untrusted")
                .args([chain, chain]);
            let output = process::run(&mut verify, b"", DEADLINE)?;
            assert_eq!(output.status.success(), is_valid, "{options}: {}", output.stderr);
        }
    }
    Ok(())
}
