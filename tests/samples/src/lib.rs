//! Compares what encoders write with the samples in `tests/testdata/releases/VERSION/FORMAT.txt`.
//!
//! In a test of an upgrade, old and new nodes share their code, so it cannot notice a changed format. These
//! samples do. Each line has a name and a value. The samples of all cluster versions must be reproduced, and
//! each value of a test must be among them. `VLTAVA_BLESS=1` adds missing lines to the directory of this
//! build's newest version, and never changes or removes one.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::io::Write as _;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use vltava_protocol::format::from_json;
use vltava_protocol::version::ClusterVersion;

mod generate;

/// The samples of one format, as this build encodes them.
#[derive(Debug)]
#[must_use = "call `check`"]
pub struct Samples {
    file: String,
    /// The lines of all cluster versions.
    stored: String,
    lines: Vec<String>,
    failures: Vec<String>,
}

impl Samples {
    /// `format` is the name of the file, without its extension.
    pub fn new(format: &str) -> Self {
        let file = format!("{format}.txt");
        let read = |dir: &PathBuf| std::fs::read_to_string(dir.join(&file)).unwrap_or_default();
        let stored = versions().iter().map(read).collect();
        Self { file, stored, lines: Vec::new(), failures: Vec::new() }
    }

    /// Adds a sample of one line.
    pub fn text(&mut self, name: impl Display, text: impl Display) {
        self.lines.push(format!("{name} {text}"));
    }

    /// Adds a sample in hexadecimal.
    pub fn bytes(&mut self, name: impl Display, bytes: &[u8]) {
        self.text(name, hex(bytes));
    }

    /// Adds the key and the value of a record. A tombstone is `-`.
    pub fn record(&mut self, name: impl Display, key: &[u8], value: Option<&[u8]>) {
        self.text(name, format!("{} {}", hex(key), value.map_or_else(|| "-".to_owned(), hex)));
    }

    /// For a text with a random part: the stored sample, or else a new one.
    pub fn stored_or(&mut self, name: &str, new: impl FnOnce() -> String) -> String {
        let stored =
            self.stored.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let text = stored.map_or_else(new, str::to_owned);
        self.text(name, &text);
        text
    }

    /// Adds JSON values of `T` that together have every field and every variant of all types in it. They
    /// are derived from its `Deserialize`, so none can be forgotten. Each one must be read back exactly,
    /// and so must the stored ones, which lack the fields of later cluster versions.
    pub fn json<T: Serialize + DeserializeOwned>(&mut self, name: &str) {
        let reencode = |json: &str| serde_json::to_string(&from_json::<T>(json.as_bytes())?);
        let is_reproduced = |line: &&str| {
            let (path, json) = line.split_once(' ').unwrap_or_default();
            path.split('.').next() == Some(name) && reencode(json).is_ok_and(|again| again == json)
        };
        self.lines.extend(self.stored.lines().filter(is_reproduced).map(str::to_owned));
        let values =
            generate::values(&|generator| serde_json::to_string(&T::deserialize(generator)?));
        for (variant, json) in values {
            match json.and_then(|json| Ok((reencode(&json)?, json))) {
                Ok((again, json)) if again == json => self.text(format!("{name}{variant}"), json),
                other => self.failures.push(format!("{name}{variant}: {other:?}")),
            }
        }
    }

    /// Panics unless the added samples are exactly the stored ones.
    pub fn check(mut self) {
        let own: BTreeSet<&str> = self.lines.iter().map(String::as_str).collect();
        for line in self.stored.lines().filter(|line| !own.contains(line)) {
            self.failures.push(format!("the format has changed; no encoder writes: {line}"));
        }
        let stored: BTreeSet<&str> = self.stored.lines().collect();
        self.lines.retain(|line| !stored.contains(line.as_str()));
        let is_blessed = std::env::var_os("VLTAVA_BLESS").is_some();
        if is_blessed && self.failures.is_empty() && !self.lines.is_empty() {
            let dir = releases().join(ClusterVersion::newest().to_string());
            std::fs::create_dir_all(&dir).expect("the samples can be written");
            let path = dir.join(&self.file);
            let file = std::fs::File::options().create(true).append(true).open(path);
            let mut file = file.expect("the samples can be written");
            for line in self.lines.drain(..) {
                writeln!(file, "{line}").expect("the samples can be written");
            }
        }
        let missing = self.lines.iter().map(|line| format!("no release has this sample: {line}"));
        self.failures.extend(missing);
        assert!(self.failures.is_empty(), "{}:\n{}", self.file, self.failures.join("\n"));
    }
}

/// The paths of all fields in the JSON of `T`, at any depth and in any variant, such as `root.groups.name`.
pub fn field_paths<T: Serialize + DeserializeOwned>(root: &str) -> BTreeSet<String> {
    let values = generate::values(&|generator| serde_json::to_string(&T::deserialize(generator)?));
    let mut paths = BTreeSet::new();
    for (_, json) in values {
        let json = json.expect("a value of the type can be generated");
        let value: Value = serde_json::from_str(&json).expect("it was written as JSON");
        add_paths(root, &value, &mut paths);
    }
    paths
}

fn add_paths(path: &str, value: &Value, paths: &mut BTreeSet<String>) {
    for element in value.as_array().into_iter().flatten() {
        add_paths(path, element, paths);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_paths(&path, field, paths);
        paths.insert(path);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string can grow");
        text
    })
}

/// The directory of all samples. A test runs in the directory of its crate.
fn releases() -> PathBuf {
    let current = std::env::current_dir().expect("the test has a directory");
    let mut candidates = current.ancestors().map(|dir| dir.join("tests/testdata/releases"));
    candidates.find(|dir| dir.is_dir()).expect("the test runs in the repository")
}

/// The directories of the cluster versions, ascending.
fn versions() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(releases()).expect("the samples can be read");
    let version = |entry: std::fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    let mut versions: Vec<u16> = entries.flatten().filter_map(version).collect();
    versions.sort_unstable();
    versions.iter().map(|version| releases().join(version.to_string())).collect()
}
