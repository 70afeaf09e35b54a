//! The tested clients: how each is started, and which steps it must pass.
//!
//! All programs take the same arguments, whatever their language: `exchange BOOTSTRAP`, `transactions
//! BOOTSTRAP`, `member BOOTSTRAP GROUP TOPIC default|range|consumer old|new`, `describe BOOTSTRAP GROUP
//! TOPIC` and `delete BOOTSTRAP GROUP TOPIC`. With `CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY"` they
//! use TLS and log in; `AUTHORITY` is the CA's PEM file. With the mechanism `SSL`, the password is a PEM file
//! with the client's certificate and key. They print `ok NAME` for every successful run or call, and exit
//! with a nonzero status at the first failure. A member prints what it owns and reads.

use std::process::Command;
use std::time::Duration;

use vltava_tests::harness::{Need, Tested, paths, process, toolchain};

use super::AS_RUST_CLIENT;

/// The time limit for one step of a program.
const STEP_DEADLINE: Duration = Duration::from_mins(3);

/// One client library.
#[derive(Clone, Copy)]
pub(crate) struct Library {
    /// The prefix of its test names.
    pub(crate) name: &'static str,
    /// Its toolchain.
    pub(crate) needs: &'static [Need],
    /// The number of runs in its exchange.
    pub(crate) runs: usize,
    /// The number of steps with transactions.
    pub(crate) transactions: usize,
    /// The number of administrative calls in its `describe` and its `delete`.
    pub(crate) calls: (usize, usize),
    /// The ways in which it logs in.
    pub(crate) logins: &'static [&'static str],
    /// Whether it can use old versions of the protocol.
    pub(crate) old_versions: bool,
    /// Whether it speaks the consumer protocol (KIP-848).
    pub(crate) consumer_protocol: bool,
    /// Its program, without the arguments of a step.
    pub(crate) command: fn() -> Tested<Command>,
}

pub(crate) const LIBRARIES: [Library; 8] = [
    Library {
        name: "rust_rdkafka",
        needs: &[],
        runs: 10,
        transactions: 0,
        logins: &[],
        calls: (3, 2),
        old_versions: true,
        consumer_protocol: true,
        command: || {
            let mut command = Command::new(std::env::current_exe()?);
            command.env(AS_RUST_CLIENT, "1");
            Ok(command)
        },
    },
    Library {
        name: "python_confluent_kafka",
        needs: &[Need::Python],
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
        needs: &[Need::Python],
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
        needs: &[Need::Python],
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
        needs: &[Need::JAVA],
        runs: 8,
        transactions: 3,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 2),
        old_versions: false,
        consumer_protocol: true,
        command: || Ok(toolchain::java()?.command("Client")),
    },
    Library {
        name: "go_franz_go",
        needs: &[Need::Go],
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
        needs: &[Need::Go],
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
        needs: &[Need::Node],
        runs: 8,
        transactions: 2,
        logins: &["SCRAM-SHA-512", "PLAIN"],
        calls: (4, 2),
        old_versions: false,
        consumer_protocol: false,
        command: || {
            let mut command = Command::new("node");
            command.arg(toolchain::node()?.join("kafkajs.js"));
            Ok(command)
        },
    },
];

impl Library {
    /// The toolchains of the libraries with these names.
    pub(crate) fn needs_of(names: &[&str]) -> Vec<Need> {
        let named = LIBRARIES.iter().filter(|library| names.contains(&library.name));
        named.flat_map(|library| library.needs).copied().collect()
    }

    /// The library with this name.
    pub(crate) fn named(name: &str) -> Tested<Library> {
        let found = LIBRARIES.iter().find(|library| library.name == name);
        Ok(*found.ok_or_else(|| format!("no library {name}"))?)
    }
}

pub(super) fn python(program: &str) -> Tested<Command> {
    let mut command = Command::new(toolchain::python()?);
    command.arg("-B").arg(paths::tests_crate().join("clients/python").join(program));
    Ok(command)
}

pub(super) fn go(library: &str) -> Tested<Command> {
    let mut command = Command::new(toolchain::go()?);
    command.arg(library);
    Ok(command)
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

/// Runs one step to its end. It must print "ok" `expected` times.
pub(crate) fn run(command: &Command, arguments: &[&str], expected: usize) -> Tested {
    let mut command = again(command);
    command.args(arguments);
    let output = process::succeed(&mut command, b"", STEP_DEADLINE)?;
    let result = output.stdout.lines().filter(|line| line.starts_with("ok ")).count();
    assert_eq!(result, expected, "{arguments:?} passed over some of its runs:\n{}", output.stdout);
    Ok(())
}
