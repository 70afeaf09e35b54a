//! Tests of the documentation: the reference pages match the code, and all links resolve.
//!
//! Each submodule but `links` generates one page of `docs/reference`. With `UPDATE_DOCS=1` the tests write
//! the pages instead of comparing them.

mod apis;
mod cli;
mod findings;
mod links;
mod metrics;
mod settings;

use std::path::{Path, PathBuf};

const UPDATE_COMMAND: &str = "UPDATE_DOCS=1 cargo test --workspace --lib docs::";

/// The root of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

/// Fails unless `docs/reference/<name>` consists of `text`, or updates it if that is requested.
#[allow(clippy::disallowed_methods, reason = "a file of the repository, not of a broker")]
fn check_page(name: &str, text: &str) {
    let path = root().join("docs/reference").join(name);
    let expected = format!(
        "<!-- Generated from the code. To update: {UPDATE_COMMAND} -->\n\n{}\n",
        text.trim_end()
    );
    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    if actual != expected && std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        return std::fs::write(path, expected).unwrap();
    }
    let same = actual.lines().zip(expected.lines()).take_while(|(old, new)| old == new).count();
    assert!(
        actual == expected,
        "docs/reference/{name} is out of date. To regenerate it, run\n    {UPDATE_COMMAND}\n\
         Line {} is\n    {}\nbut the code gives\n    {}",
        same + 1,
        actual.lines().nth(same).unwrap_or("missing"),
        expected.lines().nth(same).unwrap_or("nothing"),
    );
}

/// A Markdown table.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line = |cells: [String; N]| {
        format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let head = [header.map(str::to_owned), header.map(|_| "---".to_owned())];
    head.into_iter().chain(rows).map(line).collect()
}

/// Plain text as Markdown: outside of code spans, `<` and `*` are escaped.
fn escaped(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| {
        if index % 2 == 0 { part.replace('<', "\\<").replace('*', "\\*") } else { part.to_owned() }
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Names in code spans, separated by commas.
fn code_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}
