//! The tested clients: how each is started, and which scenes it must pass.
//!
//! All programs take the same arguments, whatever their language: `exchange BOOTSTRAP`, `transactions
//! BOOTSTRAP`, `member BOOTSTRAP GROUP TOPIC default|range|consumer old|new`, `describe BOOTSTRAP GROUP
//! TOPIC` and `delete BOOTSTRAP GROUP TOPIC`. With `CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY"` they
//! use TLS and log in; the authority is a PEM file. They print `ok NAME` for every successful run or call,
//! and exit with a nonzero status at the first failure. A member prints what it owns and reads.

use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::toolchain::{self, Toolchain};
use vltava_tests::harness::{Tested, paths, process};

/// The time limit for one scene of a program.
const SCENE_DEADLINE: Duration = Duration::from_mins(3);
/// Makes this test's own executable run the Rust client.
pub(crate) const AS_RUST_CLIENT: &str = "VLTAVA_TEST_AS_RUST_CLIENT";

/// One client library.
#[derive(Clone, Copy)]
pub(crate) struct Library {
    /// The prefix of its test names.
    pub(crate) name: &'static str,
    /// The number of runs in its exchange.
    pub(crate) runs: usize,
    /// The number of scenes with transactions.
    pub(crate) transactions: usize,
    /// The number of administrative calls in its `describe` and its `delete`.
    pub(crate) calls: (usize, usize),
    /// The ways in which it logs in.
    pub(crate) logins: &'static [&'static str],
    /// Whether it can use old versions of the protocol.
    pub(crate) old_versions: bool,
    /// Whether it speaks the consumer protocol (KIP-848).
    pub(crate) consumer_protocol: bool,
    /// Its program, without the arguments of a scene.
    pub(crate) command: fn() -> Toolchain<Command>,
}

pub(crate) const LIBRARIES: [Library; 8] = [
    Library {
        name: "rust_rdkafka",
        runs: 10,
        transactions: 0,
        logins: &[],
        calls: (3, 2),
        old_versions: true,
        consumer_protocol: true,
        command: || {
            let mut command = Command::new(std::env::current_exe()?);
            command.env(AS_RUST_CLIENT, "1");
            Ok(Ok(command))
        },
    },
    Library {
        name: "python_confluent_kafka",
        runs: 11,
        transactions: 2,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 2),
        old_versions: true,
        consumer_protocol: true,
        command: || python("confluent.py"),
    },
    Library {
        name: "python_kafka_python",
        runs: 9,
        transactions: 0,
        logins: &["SCRAM-SHA-256", "PLAIN"],
        calls: (4, 2),
        old_versions: true,
        consumer_protocol: false,
        command: || python("kafka_python.py"),
    },
    Library {
        name: "python_aiokafka",
        runs: 8,
        transactions: 0,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 1),
        old_versions: false,
        consumer_protocol: false,
        command: || python("aiokafka_client.py"),
    },
    Library {
        name: "java_kafka_clients",
        runs: 8,
        transactions: 3,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 2),
        old_versions: false,
        consumer_protocol: true,
        command: || Ok(toolchain::java()?.map(|java| java.command("Client"))),
    },
    Library {
        name: "go_franz_go",
        runs: 10,
        transactions: 2,
        logins: &["SCRAM-SHA-256", "PLAIN"],
        calls: (4, 2),
        old_versions: true,
        consumer_protocol: true,
        command: || go("franz"),
    },
    Library {
        name: "go_sarama",
        runs: 10,
        transactions: 0,
        logins: &["PLAIN"],
        calls: (4, 2),
        old_versions: true,
        consumer_protocol: false,
        command: || go("sarama"),
    },
    Library {
        name: "node_kafkajs",
        runs: 8,
        transactions: 2,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 2),
        old_versions: false,
        consumer_protocol: false,
        command: || {
            Ok(toolchain::node()?.map(|directory| {
                let mut command = Command::new("node");
                command.arg(directory.join("kafkajs.js"));
                command
            }))
        },
    },
];

impl Library {
    /// The library with this name.
    pub(crate) fn named(name: &str) -> Tested<Library> {
        let found = LIBRARIES.iter().find(|library| library.name == name);
        Ok(*found.ok_or_else(|| format!("no library {name}"))?)
    }
}

fn python(program: &str) -> Toolchain<Command> {
    Ok(toolchain::python()?.map(|interpreter| {
        let mut command = Command::new(interpreter);
        command.arg("-B").arg(paths::tests_crate().join("clients/python").join(program));
        command
    }))
}

fn go(library: &str) -> Toolchain<Command> {
    Ok(toolchain::go()?.map(|program| {
        let mut command = Command::new(program);
        command.arg(library);
        command
    }))
}

/// A copy of a command, to run the same program again.
pub(crate) fn again(command: &Command) -> Command {
    let mut copy = Command::new(command.get_program());
    copy.args(command.get_args());
    for (name, value) in command.get_envs() {
        if let Some(value) = value {
            copy.env(name, value);
        }
    }
    copy
}

/// Runs one scene to its end. It must print "ok" `expected` times.
pub(crate) fn play(command: &Command, arguments: &[&str], expected: usize) -> Tested {
    let mut command = again(command);
    command.args(arguments);
    let output = process::succeed(&mut command, b"", SCENE_DEADLINE)?;
    let said = output.stdout.lines().filter(|line| line.starts_with("ok ")).count();
    assert_eq!(said, expected, "{arguments:?} passed over some of its runs:\n{}", output.stdout);
    Ok(())
}
