//! Style rules that a test can check.
//!
//! It deliberately works on lines, not on syntax. What it cannot see (a misleading name, a comment that
//! repeats the code) is left to reviewers.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

mod docs;
mod imports;
mod installs;
mod manifests;

/// Aim for 600.
const FILE_LINES_MAX: usize = 700;
/// Aim for 100, which rustfmt enforces for code. This limit also applies to comments.
const LINE_CHARS_MAX: usize = 110;
/// Aim for 70.
const FUNCTION_LINES_MAX: usize = 100;
/// The crates.
const CRATES: [&str; 6] = ["benches", "broker", "protocol", "storage", "streams", "tests"];
/// The only files with unsafe code.
const UNSAFE_FILES: [&str; 6] = [
    "broker/cli/src/allocator.rs",
    "broker/cli/src/name_lookup.rs",
    "broker/client/src/net/disconnector.rs",
    "broker/src/process/hangup.rs",
    "storage/src/disk/mapped.rs",
    "tests/src/bin/simulate_nodes/system.rs",
];
/// The only files that name the raft crate, so that it can be replaced.
const RAFT_FILES: [&str; 3] = [
    "broker/replication/src/replica/raft_node.rs",
    "broker/replication/src/replica/raft_node/convert.rs",
    "broker/replication/src/replica/log_store.rs",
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

    /// Like [`Source::code`], without the unit tests at the end of the file.
    fn product_code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.code().take_while(|(_, line)| !line.ends_with("mod tests {"))
    }

    /// Whether the whole file is test code.
    fn is_test(&self) -> bool {
        self.path.contains("/tests/") || self.path.ends_with("/tests.rs")
    }
}

/// The root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is tests/tidy")
}

fn sources() -> Vec<Source> {
    let mut sources = Vec::new();
    for name in CRATES {
        collect(&root().join(name), Some("rs"), &mut sources);
    }
    assert!(sources.len() > 50, "only {} sources found", sources.len());
    sources
}

/// Adds the files below `directory` that have the extension, or all files.
fn collect(directory: &Path, extension: Option<&str>, sources: &mut Vec<Source>) {
    let entries = std::fs::read_dir(directory).expect("the tree can be read");
    for entry in entries {
        let path: PathBuf = entry.expect("the tree can be read").path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if path.is_dir() {
            if name != "target" && !name.starts_with('.') {
                collect(&path, extension, sources);
            }
        } else if extension.is_none_or(|wanted| path.extension().is_some_and(|it| it == wanted)) {
            let bytes = std::fs::read(&path).expect("the tree can be read");
            let text = String::from_utf8_lossy(&bytes).into_owned();
            let relative = path.strip_prefix(root()).expect("it lies below the root");
            let path = relative.to_str().expect("paths are UTF-8").to_owned();
            sources.push(Source { path, text });
        }
    }
}

/// Fails with all findings of `rule`, so that one run shows all of them.
fn check(rule: impl Fn(&Source) -> Vec<String>) {
    let findings: Vec<String> = sources().iter().flat_map(rule).collect();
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
                let path = &source.path;
                let line = start + 1;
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

/// These tests contain the forbidden words themselves.
fn is_tidy(path: &str) -> bool {
    path.starts_with("tests/tidy/")
}

#[test]
fn no_placeholders_or_ignored_tests_remain() {
    check_words(&["todo!(", "unimplemented!(", "dbg!("], is_tidy);
    check_words(&["#[ignore", "#[should_panic"], is_tidy);
    check(|source| {
        let words = ["TODO", "FIXME", "XXX"];
        let lines = source.text.lines().enumerate().filter(|(_, line)| {
            line.trim_start().starts_with("//") && words.iter().any(|word| line.contains(word))
        });
        lines.map(|(index, _)| format!("{}:{}: left to do", source.path, index + 1)).collect()
    });
}

#[test]
fn unsafe_code_is_only_in_listed_files() {
    let words = ["unsafe {", "unsafe fn", "unsafe impl", "unsafe trait", "allow(unsafe_code"];
    check_words(&words, |path| {
        // The crate root must allow unsafe code for the module.
        is_tidy(path) || UNSAFE_FILES.contains(&path) || path == "storage/src/disk.rs"
    });
}

#[test]
fn state_machines_do_not_read_the_clock() {
    const CRATES: [&str; 3] = ["broker/coordinator/", "broker/metadata/", "broker/replication/"];
    check(|source| {
        if source.is_test() || !CRATES.iter().any(|it| source.path.starts_with(it)) {
            return Vec::new();
        }
        let reads = |line: &str| line.contains("Instant::now") || line.contains(".elapsed()");
        let lines = source.product_code().filter(|(_, line)| reads(line));
        lines.map(|(number, _)| format!("{}:{number}: pass the time", source.path)).collect()
    });
}

/// A pool is a row of a table in `resources`, unless its size is derived from such a row or from a setting.
#[test]
fn pools_are_created_from_the_tables_of_resources() {
    const DERIVED: [&str; 5] = [
        "broker/base/src/limits/request_memory.rs",
        "broker/node/src/peers/appends.rs",
        "broker/node/src/peers/request/pool.rs",
        "broker/pipelines/src/workers/client.rs",
        "broker/web/src/http/admission.rs",
    ];
    check(|source| {
        let path = source.path.as_str();
        let is_exempt = path.starts_with("broker/base/src/resources") || DERIVED.contains(&path);
        if !path.starts_with("broker/") || source.is_test() || is_exempt {
            return Vec::new();
        }
        let creates = |line: &str| {
            let calls =
                line.match_indices("Pool::new").chain(line.match_indices("Pool::with_limits"));
            // A longer name, such as `ConnectionPool`, is another type.
            calls.map(|(at, _)| &line[..at]).any(|before| !before.ends_with(char::is_alphanumeric))
        };
        let lines = source.product_code().filter(|(_, line)| creates(line));
        lines.map(|(number, _)| format!("{path}:{number}: add a row to `FixedPool`")).collect()
    });
}

/// Platform-specific code is in a `linux.rs` and a `unix.rs`, one pair per crate.
#[test]
fn platform_is_selected_once_per_crate() {
    let choices = [
        "broker/cli/src/dev_cluster/node.rs",
        "broker/kafka/src/connection.rs",
        "storage/src/disk.rs",
        "streams/port/src/lib.rs",
        "streams/src/lib.rs",
        "tests/kit/src/child.rs",
    ];
    check_words(&["target_os"], |path| is_tidy(path) || choices.contains(&path));
}

#[test]
fn only_the_raft_adapter_names_the_raft_crate() {
    check_words(&["use raft::", " raft::", "(raft::"], |path| {
        is_tidy(path) || RAFT_FILES.contains(&path)
    });
}

/// A variable for tests must not work in a shipped program, where it could delete records. Those belong in
/// `tests/src/under_test.rs`.
#[test]
fn only_listed_files_of_the_product_read_the_environment() {
    let readers = [
        "broker/cli/src/admin/locate.rs",
        "broker/cli/src/serve.rs",
        "broker/cli/src/user.rs",
        "broker/fixtures/rust/src/lib.rs",
        "broker/client/src/http/outbound.rs",
        "broker/objects/src/object_store.rs",
        "broker/base/src/telemetry/otlp.rs",
        "broker/src/process.rs",
        "streams/src/windows/zone.rs",
    ];
    let test_modules = [
        "broker/access/src/freshness/tests.rs",
        "broker/cli/src/docs.rs",
        "broker/mirror/src/tests.rs",
        "protocol/schemas/src/tests.rs",
        "streams/sql/tests/sql/fuzz.rs",
        "streams/src/simulation.rs",
    ];
    check_words(&["env::var"], |path| {
        let is_tool = path.starts_with("tests/") || path.starts_with("benches/");
        is_tool
            || path == "broker/web/build.rs"
            || readers.contains(&path)
            || test_modules.contains(&path)
    });
}

/// Its values may change with the compiler, so they must stay inside the process. Others use `stable_hash`.
#[test]
fn only_listed_files_use_the_default_hasher() {
    let users = [
        "broker/access/src/commit/conflicts.rs",
        "broker/statements/src/differences.rs",
        "streams/src/operators/disorder.rs",
        "streams/src/simulation/checker.rs",
    ];
    check_words(&["DefaultHasher"], |path| {
        path.starts_with("tests/") || path.starts_with("benches/") || users.contains(&path)
    });
}

/// `serve` passes on the faults of its `TestSetup`, which the shipped binary leaves at the default.
#[test]
fn only_dev_node_creates_faults_in_the_product() {
    let creations = [
        "Faults {",
        "RequestFaults::new(",
        "clock.advance(",
        "clock.jump(",
        "Clock::ahead_by(",
        "Clock::simulated(",
    ];
    check(|source| {
        let is_checked = source.path.starts_with("broker/")
            && !source.is_test()
            && source.path != "broker/src/dev_node.rs";
        let lines = source.product_code().filter(|(_, line)| {
            let is_definition = line.contains("struct ") || line.starts_with("impl ");
            is_checked && !is_definition && creations.iter().any(|word| line.contains(word))
        });
        lines.map(|(number, _)| format!("{}:{number}: creates a fault", source.path)).collect()
    });
    check_words(&["dev_node::run("], |path| {
        is_tidy(path) || path == "broker/cli/src/dev_cluster/node.rs"
    });
}

/// A tooltip shows only the documentation of the type.
#[test]
fn no_item_is_documented_only_by_its_module() {
    check(|source| {
        let lines = source.text.lines().enumerate();
        let lines = lines.filter(|(_, line)| line.trim_start() == "/// See the module.");
        lines.map(|(index, _)| format!("{}:{}: describe it", source.path, index + 1)).collect()
    });
}

/// A key with a field claims to have an effect. The compiler cannot check that across crates.
#[test]
fn every_setting_with_a_field_is_read() {
    let sources = sources();
    let product = sources.iter().filter(|it| it.path.starts_with("broker/") && !it.is_test());
    let lines = product.flat_map(Source::product_code).map(|(_, line)| line);
    let accesses = lines.flat_map(|line| line.split('.').skip(1));
    let read: HashSet<&str> = accesses.map(identifier).collect();
    let mut fields = 0;
    for table in sources.iter().filter(|it| it.text.contains("config_table! {\n")) {
        let rows = table.text.split("config_table! {\n").skip(1);
        let rows = rows.flat_map(|rest| rest.lines().take_while(|line| *line != "}"));
        let is_inserted = table.text.contains("$($before)*");
        let indent = " ".repeat(if is_inserted { 12 } else { 4 });
        for row in rows.filter_map(|line| line.strip_prefix(&indent)) {
            let field = identifier(row);
            if field.len() > 1 && row[field.len()..].starts_with(": ") {
                assert!(read.contains(field), "{}: nothing reads {field}", table.path);
                fields += 1;
            }
        }
    }
    assert!(fields > 50, "only {fields} fields found");
}

/// The identifier with which `text` starts; empty if there is none.
fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// The guides show parts of examples, which are tested.
#[test]
fn guides_quote_the_tested_examples() {
    let root = root();
    let read = |path| std::fs::read_to_string(root.join(path)).expect("the tree can be read");
    for (guide, example, count) in [
        ("docs/develop/pipelines.md", "broker/examples/floods.rs", 2),
        ("docs/develop/event-time.md", "broker/examples/flights/main.rs", 1),
    ] {
        let (guide, example) = (read(guide), read(example));
        let parts = guide.split("```rust\n").skip(1).map(|rest| rest.split("```").next());
        let parts: Vec<&str> = parts.flatten().collect();
        assert_eq!(parts.len(), count);
        for part in parts {
            assert!(example.contains(part), "not in the example:\n{part}");
        }
    }
    let guide = read("docs/develop/testing.md");
    for example in [
        "tests/clients/fixtures/test_orders.py",
        "tests/clients/fixtures/OrdersTest.java",
        "tests/clients/fixtures/orders.test.js",
        "tests/clients/fixtures/orders_test.go",
        "tests/clients/fixtures/orders.rs",
    ] {
        assert!(guide.contains(&read(example)), "the guide does not quote {example}");
    }
    let guide = read("docs/develop/workers.md");
    assert!(guide.contains(&read("broker/examples/workers/spent.py")));
    let signed = read("broker/examples/workers/signed.py");
    let check = signed.split("\n\n").find(|part| part.starts_with("def is_signed"));
    assert!(guide.contains(check.expect("the example has this function")));
}
