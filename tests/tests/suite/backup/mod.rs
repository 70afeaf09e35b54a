//! Backups and restores through the command line. `golden::backup` restores every kind of state.

#![allow(clippy::disallowed_methods, reason = "it damages the files of a store")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::s3::{CREDENTIALS, SECRET_KEY};
use vltava_tests::harness::{BrokerOptions, Cluster, Suite, Tested, paths, process};

use crate::suite::cli::COMMAND_DEADLINE;
use crate::suite::{BINARY, vltava};

mod expiry;
mod faults;
mod identifiers;
mod restores;
mod s3;

/// A restore skips at least this many offsets.
pub(super) const OFFSETS_SKIPPED: i64 = 1_000_000_000;
/// A part of the error for a store that is down.
pub(super) const UNREACHABLE: &str = "network connection";
/// A busy machine cannot keep the default.
const FREEZE_MS_MAX: i64 = 10_000;

pub(super) fn add(suite: &mut Suite) {
    expiry::add(suite);
    faults::add(suite);
    identifiers::add(suite);
    restores::add(suite);
    s3::add(suite);
}

/// Runs commands for one cluster and one store.
pub(crate) struct Cli {
    pub(super) bootstrap: String,
    /// Replaces the word `URL` in a command.
    pub(super) url: String,
}

impl Cli {
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = vltava();
        command.args(line.split(' ').map(|it| if it == "URL" { self.url.as_str() } else { it }));
        command.env("VLTAVA_BOOTSTRAP", &self.bootstrap).envs(CREDENTIALS);
        command
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(super) fn run(&self, line: &str) -> Tested<String> {
        let output = execute(&mut self.command(line))?;
        assert!(output.status.success(), "{line}: {output:?}");
        Ok(output.stdout)
    }

    /// Runs a command that must fail, and print `cause`.
    pub(super) fn fail(&self, line: &str, cause: &str) -> Tested {
        expect_failure(&mut self.command(line), cause)
    }

    pub(super) fn json(&self, line: &str) -> Tested<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{line} --json"))?)?)
    }

    /// Takes a complete restore point, and returns its id.
    pub(super) fn back_up(&self) -> Tested<String> {
        point_id(&self.json("backup now")?)
    }

    /// Whether `doctor` has a finding that contains `text`.
    pub(super) fn has_finding(&self, text: &str) -> Tested<bool> {
        let output = execute(&mut self.command("doctor --json"))?;
        let overview: Value = serde_json::from_str(&output.stdout).map_err(|_| &output.stderr)?;
        Ok(overview["findings"].to_string().contains(text))
    }

    /// The values in the first partition of a topic, as librdkafka reads them.
    pub(super) fn values(&self, topic: &str) -> Tested<Vec<String>> {
        let records = read_topic(&self.bootstrap, topic, 1)?.into_iter().flatten();
        records.map(|record| Ok(String::from_utf8(record.value.unwrap_or_default())?)).collect()
    }
}

/// Runs a command, and checks that it does not print the secret key.
fn execute(command: &mut Command) -> Tested<process::Output> {
    let output = process::run(command, b"", 2 * COMMAND_DEADLINE)?;
    assert!(!has_printed(&output, SECRET_KEY), "{command:?}: {output:?}");
    Ok(output)
}

fn expect_failure(command: &mut Command, cause: &str) -> Tested {
    let output = execute(command)?;
    let has_failed = matches!(output.status.code(), Some(1 | 2));
    assert!(has_failed && has_printed(&output, cause), "{command:?}, {cause:?}: {output:?}");
    Ok(())
}

fn has_printed(output: &process::Output, text: &str) -> bool {
    output.stdout.contains(text) || output.stderr.contains(text)
}

pub(super) fn point_id(point: &Value) -> Tested<String> {
    Ok(point["point"].as_str().ok_or_else(|| format!("no point in {point}"))?.to_owned())
}

/// Lets a node write its backups to `url`, and restore from there.
pub(super) fn with_store(options: BrokerOptions, url: &str) -> BrokerOptions {
    CREDENTIALS
        .iter()
        .fold(options, |options, (name, value)| options.environment(name, value))
        .set("store.url", url)
        .set("store.restore.urls", url)
        .set("backup.freeze.max.ms", &FREEZE_MS_MAX.to_string())
}

fn start(nodes: usize, url: &str) -> Tested<(Cluster, Cli)> {
    start_with(nodes, url, |options| options)
}

pub(super) fn start_with(
    nodes: usize,
    url: &str,
    set: impl Fn(BrokerOptions) -> BrokerOptions,
) -> Tested<(Cluster, Cli)> {
    let peers = if nodes > 1 { Cluster::peer_addresses(nodes)? } else { Vec::new() };
    let cluster = Cluster::form(BINARY, nodes, peers, |options, _| {
        let options = with_store(options, url)
            .set("cluster.node.timeout.ms", "3000")
            .set("group.initial.rebalance.delay.ms", "0")
            .set("offsets.topic.num.partitions", "3");
        set(options).stable_port()
    })?;
    let cli = Cli { bootstrap: cluster.bootstrap(), url: url.to_owned() };
    Ok((cluster, cli))
}

/// A store in a new directory, and its URL.
pub(super) fn directory() -> Tested<(TempDir, String)> {
    let dir = paths::fresh("store")?;
    let url = dir.path().display().to_string();
    Ok((dir, url))
}

/// The contents of the files in a store whose paths have this component, such as `packs`.
pub(super) fn objects(dir: &Path, component: &str) -> Tested<BTreeMap<PathBuf, Vec<u8>>> {
    let mut found = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in std::fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else if path.strip_prefix(dir)?.iter().any(|it| it == component) {
            let content = std::fs::read(&path)?;
            found.insert(path, content);
        }
    }
    Ok(found)
}

pub(super) fn file_name(path: &Path) -> Tested<String> {
    Ok(path.file_name().ok_or("the path has no file name")?.to_string_lossy().into_owned())
}
