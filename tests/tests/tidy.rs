//! Style rules that a test can check.
//!
//! It deliberately works on lines, not on syntax. What it cannot see (a misleading name, a comment that
//! repeats the code) is left to reviewers.

use std::path::{Path, PathBuf};

/// Aim for 600.
const FILE_LINES_MAX: usize = 700;
/// Aim for 100, which rustfmt enforces for code. This limit also applies to comments.
const LINE_CHARS_MAX: usize = 110;
/// Aim for 70.
const FUNCTION_LINES_MAX: usize = 100;
/// The crates.
const CRATES: [&str; 6] = ["benches", "broker", "protocol", "storage", "streams", "tests"];
/// The only file with unsafe code.
const UNSAFE_FILES: [&str; 1] = ["storage/src/disk/mapped.rs"];
/// The only files that name the raft crate, so that it can be replaced.
const RAFT_FILES: [&str; 3] = [
    "broker/replication/src/replica/raft_node.rs",
    "broker/replication/src/replica/raft_node/convert.rs",
    "broker/replication/src/replica/log_store.rs",
];

/// Source directories whose modules have a fixed order, from the ground up: each module may use only the
/// earlier ones.
const ROOMS: [(&str, &[&str]); 2] = [("broker/src/", BROKER_ROOMS), ("streams/src/", STREAM_ROOMS)];

/// Only embedding programs use `start`, which itself uses everything.
const BROKER_ROOMS: &[&str] = &[
    "logging",
    "config",
    "advertised",
    "clock",
    "metrics",
    "shell",
    "security",
    "metadata",
    "request_memory",
    "connection_limit",
    "connection",
    "server",
    "http",
    "fetch_sessions",
    "share_sessions",
    "peers",
    "log_dir",
    "partition",
    "partitions",
    "replay",
    "otlp",
    "controller",
    "coordinator",
    "pipelines",
    "node",
    "access",
    "login",
    "context",
    "stream_port",
    "handlers",
    "admin",
    "rest",
    "console",
    "peer_handlers",
    "scrubber",
    "cleaner",
    "leader_balance",
    "threads",
    "start",
    "process",
    "embedded",
];

const STREAM_ROOMS: &[&str] = &[
    "bugs",
    "buffer",
    "crash_notes",
    "log_access",
    "format",
    "typed",
    "windows",
    "record",
    "state",
    "repartition",
    "task",
    "mining",
    "pattern",
    "topology",
    "operators",
    "testing",
    "runtime",
    "debug",
    "simulation",
];

/// The modules and files of the broker that may use `Node`: those that run it, and those that read its
/// metrics.
const NODE_FILES: &[&str] = &[
    "access",
    "admin",
    "cleaner",
    "console.rs",
    "console/clients.rs",
    "console/disk.rs",
    "console/first_commits.rs",
    "console/formats.rs",
    "console/groups.rs",
    "console/mirror.rs",
    "console/pipelines.rs",
    "console/sampler.rs",
    "console/time_lags.rs",
    "console/topics.rs",
    "console/transactions.rs",
    "embedded",
    "leader_balance",
    "node",
    "peer_handlers",
    "scrubber",
    "start",
    "stream_port",
    "threads",
];

/// A source file: its path relative to the root of the repository, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    /// The lines that are not comments, with their numbers.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate().map(|(index, line)| (index + 1, line));
        lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
    let mut sources = Vec::new();
    for name in CRATES {
        collect(root, &root.join(name), &mut sources);
    }
    assert!(sources.len() > 50, "only {} sources found", sources.len());
    sources
}

fn collect(root: &Path, directory: &Path, sources: &mut Vec<Source>) {
    let entries = std::fs::read_dir(directory).expect("the tree can be read");
    for entry in entries {
        let path: PathBuf = entry.expect("the tree can be read").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() {
            if name != "target" && !name.starts_with('.') {
                collect(root, &path, sources);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("sources are UTF-8");
            let relative = path.strip_prefix(root).expect("it lies below the root");
            let path = relative.to_str().expect("paths are UTF-8").to_owned();
            sources.push(Source { path, text });
        }
    }
}

/// Fails with all findings of `look`, so that one run shows all of them.
fn check(look: impl Fn(&Source) -> Vec<String>) {
    let findings: Vec<String> = sources().iter().flat_map(look).collect();
    assert!(findings.is_empty(), "\n{}", findings.join("\n"));
}

#[test]
fn files_are_short() {
    check(|source| {
        let lines = source.text.lines().count();
        let long = lines > FILE_LINES_MAX;
        long.then(|| format!("{}: {lines} lines", source.path)).into_iter().collect()
    });
}

#[test]
fn lines_are_short() {
    check(|source| {
        // rustfmt does not break literals and the arguments of attributes.
        let lines = source.text.lines().enumerate();
        let lines = lines.filter(|(_, line)| !line.contains('"') && !line.contains("#["));
        let long = lines.filter(|(_, line)| line.chars().count() > LINE_CHARS_MAX);
        long.map(|(index, _)| format!("{}:{}: long line", source.path, index + 1)).collect()
    });
}

/// A function extends from its first line to the closing brace with the same indentation.
#[test]
fn functions_are_short() {
    check(|source| {
        let lines: Vec<&str> = source.text.lines().collect();
        let mut findings = Vec::new();
        for (start, line) in lines.iter().enumerate() {
            let indent = line.len() - line.trim_start().len();
            if !starts_function(line.trim_start()) {
                continue;
            }
            let closing = format!("{}}}", " ".repeat(indent));
            let length = lines[start..].iter().position(|line| *line == closing);
            if let Some(length) = length
                && length >= FUNCTION_LINES_MAX
            {
                let (path, line) = (&source.path, start + 1);
                findings.push(format!("{path}:{line}: function of {} lines", length + 1));
            }
        }
        findings
    });
}

fn starts_function(line: &str) -> bool {
    let words = ["pub", "pub(crate)", "pub(super)", "const", "async", "fn"];
    let head: Vec<&str> = line.split(' ').take_while(|word| words.contains(word)).collect();
    head.last() == Some(&"fn") && line.ends_with('{')
}

/// Fails if code contains one of `words`, except in files for which `allowed` is true.
fn check_words(words: &[&str], allowed: impl Fn(&str) -> bool) {
    check(|source| {
        if allowed(&source.path) {
            return Vec::new();
        }
        let mut findings = Vec::new();
        for (number, line) in source.code() {
            for word in words {
                if line.contains(word) {
                    findings.push(format!("{}:{number}: {word}", source.path));
                }
            }
        }
        findings
    });
}

/// This file contains the forbidden words itself.
fn is_this_file(path: &str) -> bool {
    path == "tests/tests/tidy.rs"
}

#[test]
fn nothing_is_left_to_do() {
    check_words(&["todo!(", "unimplemented!(", "dbg!("], is_this_file);
    check_words(&["#[ignore", "#[should_panic"], is_this_file);
    check(|source| {
        let words = ["TODO", "FIXME", "XXX"];
        let lines = source.text.lines().enumerate().filter(|(_, line)| {
            line.trim_start().starts_with("//") && words.iter().any(|word| line.contains(word))
        });
        lines.map(|(index, _)| format!("{}:{}: left to do", source.path, index + 1)).collect()
    });
}

#[test]
fn unsafe_code_has_two_rooms() {
    let words = ["unsafe {", "unsafe fn", "unsafe impl", "unsafe trait", "allow(unsafe_code"];
    check_words(&words, |path| {
        // The crate root must allow unsafe code for the module.
        is_this_file(path) || UNSAFE_FILES.contains(&path) || path == "storage/src/disk.rs"
    });
}

/// Platform-specific code is in a `linux.rs` and a `unix.rs`, one pair per crate.
#[test]
fn systems_are_told_apart_once_a_crate() {
    let choices = ["broker/src/connection.rs", "storage/src/disk.rs", "streams/src/runtime.rs"];
    check_words(&["target_os"], |path| is_this_file(path) || choices.contains(&path));
}

#[test]
fn raft_has_one_room() {
    // Exceptions: tests of the dependency's behavior, and their generated messages.
    check_words(&["use raft::", " raft::", "(raft::"], |path| {
        is_this_file(path) || RAFT_FILES.contains(&path) || path.starts_with("broker/tests/raft")
    });
}

/// Tests are excluded: they start whole nodes.
#[test]
fn rooms_use_only_what_is_below() {
    check(|source| {
        let of =
            |(prefix, rooms): (&'static str, _)| Some((source.path.strip_prefix(prefix)?, rooms));
        let Some((path, rooms)) = ROOMS.into_iter().find_map(of) else { return Vec::new() };
        let floor = |room: &str| rooms.iter().position(|known| *known == room);
        let room = path.split(['/', '.']).next().unwrap_or_default();
        if ["lib", "main"].contains(&room) || path.contains("tests") {
            return Vec::new();
        }
        let path = &source.path;
        let Some(own) = floor(room) else { return vec![format!("{path}: {room} has no floor")] };
        let code = source.code().take_while(|(_, line)| !line.contains("#[cfg(test)]"));
        let uses = code.flat_map(|(number, line)| {
            let rooms = line.split("crate::").skip(1);
            rooms.map(move |rest| (number, rest.split(|c: char| !c.is_alphanumeric() && c != '_')))
        });
        let used = uses.filter_map(|(number, mut words)| Some((number, words.next()?)));
        let above = used.filter(|(_, used)| floor(used).is_some_and(|floor| floor > own));
        above.map(|(number, used)| format!("{path}:{number}: uses {used}, above it")).collect()
    });
}

/// Requests use `access`, which checks permissions.
#[test]
fn few_rooms_reach_the_node_itself() {
    let may = |path: &str| {
        let Some(path) = path.strip_prefix("broker/src/") else { return true };
        path.contains("tests") || NODE_FILES.iter().any(|name| path.starts_with(name))
    };
    check_words(&["crate::node::"], may);
}

#[test]
fn only_the_broker_knows_tokio() {
    // The client library for this database has no other way to set a timeout.
    const ELSEWHERE: &str = "streams/sinks/src/postgres.rs";
    let may = |path: &str| {
        let rooms = ["broker/", "tests/", "benches/", ELSEWHERE];
        rooms.iter().any(|room| path.starts_with(room))
    };
    check_words(&["tokio::"], may);
}

/// The guide to pipelines shows parts of an example, which is compiled and tested.
#[test]
fn the_guide_shows_the_example() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent");
    let read = |path| std::fs::read_to_string(root.join(path)).expect("the tree can be read");
    let (guide, example) = (read("docs/develop/pipelines.md"), read("broker/examples/floods.rs"));
    let parts = guide.split("```rust\n").skip(1).map(|rest| rest.split("```").next());
    let parts: Vec<&str> = parts.flatten().collect();
    assert_eq!(parts.len(), 2);
    for part in parts {
        assert!(example.contains(part), "not in the example:\n{part}");
    }
}
