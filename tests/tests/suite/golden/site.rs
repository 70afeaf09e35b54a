//! The nodes of an archive, with their users and settings. They get other ports at each start.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::AlterClientQuotasRequest;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use vltava_tests::harness::broker::Addresses;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Cluster, RawClient, Release, Tested, eventually, http, process,
};

use super::{TIMEOUT, check, retry};
use crate::suite::vltava;

const USER: &str = "ada";
const PASSWORD: &str = "golden password";
/// The file with the key of the store, in the directory of an archive. The key must never change.
const STORE_KEY_FILE: &str = "store.key";
const STORE_KEY: &str = "the key of the golden archives, which is no secret";
const HOUR_MS: &str = "3600000";
const SETTINGS: [(&str, &str); 12] = [
    ("cluster.node.timeout.ms", "3000"),
    ("group.consumer.max.session.timeout.ms", HOUR_MS),
    ("group.consumer.session.timeout.ms", HOUR_MS),
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.share.session.timeout.ms", HOUR_MS),
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.max.session.timeout.ms", HOUR_MS),
    ("group.streams.session.timeout.ms", HOUR_MS),
    ("log.cleaner.backoff.ms", "200"),
    ("log.retention.ms", "-1"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
];

/// The machine on which an archive is opened.
#[derive(Clone, Copy)]
pub(super) struct Machine<'a> {
    pub(super) ahead_ms: i64,
    pub(super) boot_id: &'a str,
}

/// Returns the object store in the directory of an archive, and creates it if it is missing.
pub(super) fn store_in(dir: &Path) -> Tested<PathBuf> {
    let store = dir.join("store");
    std::fs::create_dir_all(&store)?;
    Ok(store)
}

/// Makes the nodes that start in a directory encrypt their store. Returns the file of the key.
pub(super) fn add_store_key(dir: &Path) -> Tested<PathBuf> {
    let file = dir.join(STORE_KEY_FILE);
    std::fs::write(&file, STORE_KEY)?;
    Ok(file)
}

pub(super) struct Site {
    cluster: Cluster,
    /// The addresses of all nodes, for clients without a login.
    pub(super) bootstrap: String,
}

impl Site {
    pub(super) fn start(
        binary: &str,
        dir: &Path,
        nodes: usize,
        machine: Option<Machine<'_>>,
    ) -> Tested<Self> {
        let url = store_in(dir)?.display().to_string();
        Self::start_with(binary, dir, nodes, machine, |options| options.set("store.url", &url))
    }

    /// Like [`Site::start`], with other options for each node instead of the store.
    pub(super) fn start_with(
        binary: &str,
        dir: &Path,
        nodes: usize,
        machine: Option<Machine<'_>>,
        set: impl Fn(BrokerOptions) -> BrokerOptions,
    ) -> Tested<Self> {
        let peers = if nodes > 1 { Cluster::peer_addresses(nodes)? } else { Vec::new() };
        let configure = |options: BrokerOptions, node: usize| {
            let addresses = Addresses::choose()?;
            let mut options = options
                .data_dir(&dir.join(node.to_string()))
                .secured_at(&addresses, &dir.join("keys"))
                .argument(&format!("--http={}", addresses.http));
            options =
                SETTINGS.iter().fold(options, |options, (key, value)| options.set(key, value));
            let key_file = dir.join(STORE_KEY_FILE);
            if key_file.exists() {
                options = options.set("store.key.file", &key_file.display().to_string());
            }
            if let Some(Machine { ahead_ms, boot_id }) = machine {
                options = options.environment("VLTAVA_CLOCK_AHEAD_MS", &ahead_ms.to_string());
                options = options.environment("VLTAVA_BOOT_ID", boot_id);
            }
            Ok(set(options))
        };
        let cluster = Cluster::form(binary, nodes, peers, configure)?;
        Ok(Self { bootstrap: cluster.bootstrap(), cluster })
    }

    /// Kills all nodes, and starts them as a newer release.
    pub(super) fn restart_as_next_release(&mut self) -> Tested {
        self.kill()?;
        self.cluster.in_parallel(|broker, _| Release::Next.restart(broker))
    }

    pub(super) fn kill(&mut self) -> Tested {
        (1..=self.cluster.len()).try_for_each(|node| self.cluster.node(node).kill9())
    }

    pub(super) fn terminate(&mut self) -> Tested {
        self.cluster.in_parallel(|broker, node| match broker.terminate()? {
            status if status.success() => Ok(()),
            status => Err(format!("node {node} stops with {status}").into()),
        })
    }

    /// Adds a user, rules and settings: some before a snapshot of the metadata, and some after it.
    pub(super) fn configure(&self) -> Tested {
        self.run(&format!("user add {USER}"))?;
        for resource in ["--topic *", "--group *", "--subject *", "--cluster"] {
            self.run(&format!("acl allow User:{USER} all {resource}"))?;
        }
        self.run("quota set --user bo producer_byte_rate=1000000")?;
        self.run("topic create deleted")?;
        self.run("topic create settings --partitions 3 --config max.message.bytes=70000")?;
        self.run("topic delete deleted")?;
        self.cause_snapshot()?;
        self.run("user add bo")?;
        self.run("acl deny User:bo write --topic ledger* --host 10.0.0.1")?;
        self.run("config alter topic settings --set retention.bytes=5000000")
    }

    /// Sets and removes quotas until the metadata log is long enough to be replaced.
    fn cause_snapshot(&self) -> Tested {
        let mut client = RawClient::connect(&self.bootstrap)?;
        for round in 0..52 {
            let entry = |number: u32| {
                let entity = EntityData::default().with_entity_type("client-id".into());
                let change = OpData::default().with_key("producer_byte_rate".into());
                EntryData::default()
                    .with_entity(vec![entity.with_entity_name(Some(number.to_string().into()))])
                    .with_ops(vec![change.with_value(1e6).with_remove(round % 2 == 1)])
            };
            let request =
                AlterClientQuotasRequest::default().with_entries((0..100).map(entry).collect());
            client.call(1, &request)?.entries.iter().try_for_each(|it| check(it.error_code))?;
        }
        eventually("a snapshot of the metadata", || {
            let logs =
                self.cluster.brokers().iter().map(Broker::stderr).collect::<Tested<String>>()?;
            Ok(logs.contains("replaced the metadata log with a snapshot"))
        })
    }

    /// Runs a command that must succeed.
    pub(super) fn run(&self, arguments: &str) -> Tested {
        let mut command = vltava();
        command.args(arguments.split(' ')).args(["--bootstrap", &self.bootstrap]);
        process::succeed(command.env("VLTAVA_PASSWORD", PASSWORD), b"", TIMEOUT).map(drop)
    }

    pub(super) fn run_until_success(&self, arguments: &str) -> Tested {
        retry(arguments, || self.run(arguments))
    }

    pub(super) fn sql(&self) -> Sql {
        Sql::at(self.cluster.brokers()[0].admin()).logged_in(USER, PASSWORD)
    }

    /// Sends a request to the API for records and schemas, with a login. Returns the body of a success.
    pub(super) fn http(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Tested<String> {
        let login = format!("Basic {}", STANDARD.encode(format!("{USER}:{PASSWORD}")));
        let common = [("authorization", &*login), ("content-type", "application/json")];
        let response = http::request(
            self.cluster.brokers()[0].http()?,
            line,
            &[&common, headers].concat(),
            body,
        )?;
        if response.status == 200 {
            Ok(response.body)
        } else {
            Err(format!("{line}: {response:?}").into())
        }
    }
}
