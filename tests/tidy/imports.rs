//! Rules for imports inside a crate. Between crates, Cargo enforces them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Source, check, check_words, identifier, sources};

/// The longest cycle of imports. A module and its submodules count as one.
const CYCLE_MODULES_MAX: usize = 3;

/// Crates whose modules have a fixed order, from the ground up: each may use only the earlier ones.
const LAYERS: [(&str, &[&str]); 3] =
    [("broker/node", NODE_LAYERS), ("broker/remote", REMOTE_LAYERS), ("streams", STREAMS_LAYERS)];

const NODE_LAYERS: &[&str] = &[
    "wakeups",
    "peers",
    "log_dir",
    "partition",
    "partitions",
    "router",
    "audit",
    "controller",
    "coordinator",
    "background",
];

const REMOTE_LAYERS: &[&str] = &[
    "runtime",
    "encryption",
    "store",
    "lineage",
    "pack",
    "names",
    "key_choice",
    "download",
    "cache",
    "cut",
    "agent",
    "load",
    "manifest",
    "catalog",
    "cluster",
    "owner",
    "expiry",
    "coordinator",
    "upload",
    "upkeep",
    "keeper",
];

const STREAMS_LAYERS: &[&str] = &[
    "linux",
    "unix",
    "bugs",
    "permits",
    "format",
    "typed",
    "windows",
    "record",
    "buffer",
    "schemas",
    "contract",
    "operator_kind",
    "state",
    "repartition",
    "task",
    "mining",
    "pattern",
    "topology",
    "operators",
    "weighted",
    "in_memory",
    "runtime",
    "testing",
    "debug",
    "simulation",
];

/// The code that may use `Node`: what defines and starts it, runs its statements, or collects its statistics.
const NODE_USERS: &[&str] =
    &["broker/access/", "broker/src/", "broker/statements/", "broker/monitor/"];

/// A module, as the directory of its crate followed by its path.
type Module = Vec<String>;

/// The module of a file in a crate's `src`, unless it is a test or a program.
fn module_of(source: &Source) -> Option<Module> {
    let (directory, path) = source.path.strip_suffix(".rs")?.split_once("/src/")?;
    let names = path.split('/').filter(|name| !["lib", "main", "mod"].contains(name));
    let module = std::iter::once(directory).chain(names).map(str::to_owned).collect();
    (!source.is_test() && !path.starts_with("bin/")).then_some(module)
}

/// The paths with which `text` starts: `a::{b, c::d}` is `a::b` and `a::c::d`. Returns the remaining text.
fn read_paths<'a>(text: &'a str, prefix: &[&'a str], paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = read_paths(rest, prefix, paths);
            let (end, after) = rest.split_at(rest.find([',', '}']).expect("the list ends") + 1);
            rest = after;
            if end.ends_with('}') {
                return rest;
            }
        }
    }
    let (name, rest) = text.split_at(identifier(text).len());
    let path = [prefix, &[name]].concat();
    if let Some(rest) = rest.strip_prefix("::") {
        return read_paths(rest, &path, paths);
    }
    paths.push(path);
    rest
}

/// The absolute paths that a file names through `crate` or `super`.
fn paths_in(source: &Source, module: &[String]) -> Vec<Module> {
    let code = source.product_code().map(|(_, line)| line).collect::<Vec<_>>().join(" ");
    let mut paths = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..at].ends_with(':') {
            read_paths(&code[at..], &[], &mut paths);
        }
    }
    let resolve = |path: Vec<&str>| {
        let parents = path.iter().take_while(|name| **name == "super").count();
        let base = if parents == 0 { 1 } else { module.len().saturating_sub(parents) };
        let rest = path[parents.max(1)..].iter().map(|name| (*name).to_owned());
        module[..base].iter().cloned().chain(rest).collect()
    };
    paths.into_iter().map(resolve).collect()
}

/// For each module, the siblings that it or its submodules import.
fn sibling_imports(sources: &[Source]) -> BTreeMap<Module, BTreeSet<Module>> {
    let modules: BTreeSet<Module> = sources.iter().filter_map(module_of).collect();
    let mut imports = BTreeMap::<Module, BTreeSet<Module>>::new();
    for source in sources {
        let Some(module) = module_of(source) else { continue };
        for path in paths_in(source, &module) {
            let shared = module.iter().zip(&path).take_while(|(own, other)| own == other).count();
            if let (Some(from), Some(to)) = (module.get(..=shared), path.get(..=shared))
                && modules.contains(to)
            {
                imports.entry(from.to_vec()).or_default().insert(to.to_vec());
            }
        }
    }
    imports
}

/// The sets of more than [`CYCLE_MODULES_MAX`] modules that all import each other, directly or not.
fn long_cycles(sources: &[Source]) -> BTreeSet<Vec<String>> {
    let imports = sibling_imports(sources);
    let reachable = |from: &Module| {
        let mut reached = BTreeSet::new();
        let mut pending = vec![from];
        while let Some(module) = pending.pop() {
            let imported = imports.get(module).into_iter().flatten();
            pending.extend(imported.filter(|it| reached.insert(it.join("::"))));
        }
        reached
    };
    let reach: BTreeMap<_, _> = imports.keys().map(|it| (it.join("::"), reachable(it))).collect();
    let cycles = reach.iter().map(|(module, reached)| {
        let leads_back = |other: &&String| reach.get(*other).is_some_and(|it| it.contains(module));
        reached.iter().filter(leads_back).cloned().collect::<Vec<_>>()
    });
    cycles.filter(|cycle| cycle.len() > CYCLE_MODULES_MAX).collect()
}

#[test]
fn import_cycles_are_short() {
    assert_eq!(long_cycles(&sources()), BTreeSet::new());
}

#[test]
fn cycle_through_submodules_and_nested_imports_is_found() {
    let source =
        |name: &str, text: &str| Source { path: format!("x/src/{name}.rs"), text: text.to_owned() };
    let mut sources = vec![
        source("a", "use crate::{Top, b::{self, B}};"),
        source("b", "fn f() { super::c::g() }"),
        source("c", "mod inner;"),
        source("c/inner", "use super::super::d::D;"),
        source("d", "use crate::b::B;"),
    ];
    assert!(long_cycles(&sources).is_empty(), "b, c and d are three");
    sources[4].text.push_str("\nuse crate::a::A as Other;");
    assert_eq!(Vec::from_iter(long_cycles(&sources)), [["x::a", "x::b", "x::c", "x::d"]]);
}

#[test]
fn layers_use_only_earlier_layers() {
    check(|source| {
        let Some(module) = module_of(source) else { return Vec::new() };
        let layers = LAYERS.iter().find(|(directory, _)| *directory == module[0]);
        let (Some((_, layers)), Some(name)) = (layers, module.get(1)) else { return Vec::new() };
        let layer = |name: &str| layers.iter().position(|known| *known == name);
        let file = &source.path;
        let Some(own) = layer(name) else { return vec![format!("{file}: {name} has no layer")] };
        let used = paths_in(source, &module).into_iter().filter_map(|path| path.get(1).cloned());
        let later = used.filter(|used| layer(used).is_some_and(|layer| layer > own));
        later.map(|used| format!("{file}: uses {used}, a later layer")).collect()
    });
}

/// `Access` checks permissions; `Node` does not.
#[test]
fn requests_reach_the_node_only_through_access() {
    check(|source| {
        let is_allowed = NODE_USERS.iter().any(|name| source.path.starts_with(name));
        let mut paths = Vec::new();
        for (at, _) in source.text.match_indices("use vltava_access::") {
            read_paths(&source.text[at + "use ".len()..], &[], &mut paths);
        }
        let is_used = paths.contains(&vec!["vltava_access", "Node"])
            || source.code().any(|(_, line)| line.contains("vltava_access::Node"));
        let is_wrong = is_used && !is_allowed && module_of(source).is_some();
        is_wrong.then(|| format!("{}: uses Node", source.path)).into_iter().collect()
    });
}

/// These methods of `Access` are public only because `vltava-statements` is a crate of its own.
#[test]
fn front_ends_cannot_bypass_the_checks_of_access() {
    let users = ["broker/access/", "broker/statements/", "tests/tidy/"];
    check_words(&["unchecked_node", "acting_as_owner", "change.discard("], |path| {
        users.iter().any(|user| path.starts_with(user))
    });
}

/// A `Partition` has methods that wait for its replica's lock, which a disk that hangs can hold forever.
#[test]
fn statistics_and_metrics_use_only_readers_of_partitions() {
    let words = [
        "<Partition>",
        "&Partition,",
        "&Partition)",
        "node.partitions.all(",
        "node.partitions.get",
        "node.partitions.by_replica(",
    ];
    let monitors = ["broker/monitor/src/collect", "broker/monitor/src/metrics"];
    check_words(&words, |path| !monitors.iter().any(|monitor| path.starts_with(monitor)));
}

#[test]
fn pure_crates_do_not_use_tokio() {
    // The client library for PostgreSQL has no other way to set a timeout.
    const USERS: &[&str] = &[
        "broker/src/",
        "broker/access/",
        "broker/base/",
        "broker/cli/",
        "broker/client/",
        "broker/examples/",
        "broker/kafka/",
        "broker/mirror/",
        "broker/monitor/",
        "broker/node/",
        "broker/objects/",
        "broker/pipelines/",
        "broker/postgres/",
        "broker/query/",
        "broker/security/",
        "broker/statements/",
        "broker/tests/",
        "broker/web/",
        "benches/",
        "tests/",
        "streams/sinks/src/postgres.rs",
    ];
    check_words(&["tokio::"], |path| USERS.iter().any(|user| path.starts_with(user)));
}
