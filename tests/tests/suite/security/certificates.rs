//! The certificate of a listener changes while clients use it.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use vltava_security::setup::write_file;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Tested, requests};

use super::commands::run_as;
use crate::suite::{BINARY, vltava};

const DEADLINE: Duration = Duration::from_mins(1);

/// A producer continues over its connection, and new clients get the new certificate.
pub(crate) fn certificates_change_under_load() -> Tested {
    let broker = Broker::start(BrokerOptions::new(BINARY).secured())?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let settings = broker.client_settings().display().to_string();
    let mut producer = vltava()
        .args(["produce", &topic, "--bootstrap", broker.listener("SASL_SSL")?])
        .args(["--command-config", &settings])
        .stdin(Stdio::piped())
        .spawn()?;
    let mut lines = producer.stdin.take().ok_or("standard input is piped")?;
    let (mut written, mut changes) = (0, 0);
    let end = Instant::now() + DEADLINE;
    while changes < 2 {
        assert!(Instant::now() < end, "no new certificate: {}", broker.stderr_tail());
        writeln!(lines, "{written}")?;
        written += 1;
        let seen = broker.stderr_tail().matches("reloaded the certificate").count();
        if written == 1 || seen > changes {
            changes = seen;
            // The broker issues it again.
            write_file(&broker.data_dir().join("security/broker.pem"), 0o600, b"")?;
            let listed = run_as(&broker, &settings, "topic list")?;
            assert!(listed.stdout.contains(&topic), "{}", listed.stderr);
        }
    }
    drop(lines);
    assert!(producer.wait()?.success());
    let mut client = RawClient::connect(broker.bootstrap())?;
    assert_eq!(requests::list_offsets(&mut client, 7, &topic, -1)?.offset, written);
    Ok(())
}
