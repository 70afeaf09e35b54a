//! The rules for the pages in `docs`: they stay short, they describe only the current release, and they have
//! what the product's messages refer to. The tests of `broker/cli` check the links between the pages.

use crate::{Source, collect, is_tidy, root, sources};

/// For all pages together, as `wc -w` counts them.
const WORDS_MAX: usize = 140_000;
const PAGE_WORDS_MAX: usize = 4_000;
/// These generated pages grow with the product, and nobody reads them from start to end.
const UNCOUNTED: [&str; 2] = ["docs/reference/cli.md", "docs/reference/settings.md"];

/// The pages and directories that may mention earlier releases.
const HISTORY_PAGES: [&str; 4] = [
    "docs/CONTRIBUTING.md",
    "docs/internals/",
    "docs/operate/upgrade.md",
    "docs/reference/sql/dialects.md",
];
/// How the sections and rows of the generated pages begin whose subject is an upgrade.
const HISTORY_ENTRIES: [&str; 5] = [
    "### vltava cluster finalize",
    "| `PipelinePlanOutdated` |",
    "| `SqlDialectOutdated` |",
    "| `UpgradeNotFinalized` |",
    "| `sql.dialect` |",
];

/// The pages that released builds name in their messages and packages, each with a heading or without one.
/// Those builds keep running, so never remove a line.
const RELEASED_REFERENCES: [(&str, &str); 12] = [
    ("docs/operate/backup.md", ""),
    ("docs/operate/cluster.md", "Cancel a move"),
    ("docs/operate/install.md", ""),
    ("docs/operate/kubernetes.md", ""),
    ("docs/operate/oauth.md", ""),
    ("docs/operate/sizing.md", ""),
    ("docs/operate/troubleshooting.md", "A damaged key"),
    ("docs/operate/troubleshooting.md", "Damaged metadata"),
    ("docs/operate/troubleshooting.md", "Damaged records"),
    ("docs/reference/sql-functions.md", ""),
    ("docs/reference/sql.md", ""),
    ("docs/reference/sql/unnest.md", ""),
];

fn pages() -> Vec<Source> {
    let mut pages = Vec::new();
    collect(&root().join("docs"), Some("md"), &mut pages);
    assert!(pages.len() > 30, "only {} pages found", pages.len());
    pages
}

/// The lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

#[test]
fn pages_are_short() {
    let mut findings = Vec::new();
    let mut total = 0;
    for page in pages().iter().filter(|page| !UNCOUNTED.contains(&page.path.as_str())) {
        let words = page.text.split_whitespace().count();
        if words > PAGE_WORDS_MAX {
            findings.push(format!("{}: {words} words, of at most {PAGE_WORDS_MAX}", page.path));
        }
        total += words;
    }
    if total > WORDS_MAX {
        findings.push(format!("all pages: {total} words, of at most {WORDS_MAX}"));
    }
    assert!(findings.is_empty(), "\n{}", findings.join("\n"));
}

/// The pairs of words with which a page mentions an earlier release. Code is exempt, since it shows real
/// commands and their output.
fn mentions_of_history(page: &str) -> Vec<String> {
    let mut is_exempt_section = false;
    let lines = prose(page).filter(|line| {
        let is_exempt = HISTORY_ENTRIES.iter().any(|start| line.starts_with(start));
        if line.starts_with('#') {
            is_exempt_section = is_exempt;
        }
        !is_exempt && !is_exempt_section
    });
    let text = lines.collect::<Vec<_>>().join(" ").to_lowercase();
    let text: String = text.split('`').step_by(2).collect();
    // The target of a link is attached to the last word of its text.
    let words = text.split_whitespace().map(|word| word.split_once("](").map_or(word, |it| it.0));
    let words: Vec<&str> =
        words.map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())).collect();
    let pairs = words.windows(2).filter(|pair| match (pair[0], pair[1]) {
        ("cluster", "version" | "versions")
        | ("dialect" | "dialects", "1" | "2" | "3")
        | ("release" | "releases" | "version" | "vltava", "1.0" | "1.1")
        | (_, "1.0.0" | "1.1.0") => true,
        (_, word) => word.starts_with("finaliz"),
    });
    pairs.map(|pair| pair.join(" ")).collect()
}

#[test]
fn only_listed_pages_mention_earlier_releases() {
    let mut findings = Vec::new();
    for page in pages() {
        if !HISTORY_PAGES.iter().any(|start| page.path.starts_with(start)) {
            let mentions = mentions_of_history(&page.text);
            findings.extend(mentions.iter().map(|words| format!("{}: {words}", page.path)));
        }
    }
    assert!(findings.is_empty(), "move these to docs/operate/upgrade.md:\n{}", findings.join("\n"));
}

#[test]
fn mentions_of_earlier_releases_are_detected() {
    for (page, expected) in [
        ("It needs cluster\nversion 6.", "cluster version"),
        ("As in [release 1.0](upgrade.md), it waits.", "release 1.0"),
        ("In dialect 2, it is a text.", "dialect 2"),
        ("It waits until you finalize.", "you finalize"),
        ("It uses HTTP/1.1. See [upgrades](upgrade.md#finalize) and `cluster finalize`.", ""),
        ("```text\ncluster version 7\n```", ""),
        (
            "### vltava cluster finalize\nRaise the cluster version.\n### next\nSince 1.1.0.",
            "since 1.1.0",
        ),
    ] {
        assert_eq!(mentions_of_history(page).join(", "), expected, "{page}");
    }
}

/// The pages that a file names, each with a heading or without one. A heading is written as
/// `"Heading" in PATH`, or as `PATH#heading`.
fn references(file: &str) -> Vec<(String, String)> {
    // A string or a comment can continue on the next line.
    let words = file.split_whitespace().filter(|word| !["\\", "//", "///", "//!"].contains(word));
    let text = words.collect::<Vec<_>>().join(" ").replace("\\\"", "\"").replace('`', "");
    let mut references = Vec::new();
    for (start, _) in text.match_indices("docs/") {
        let (before, rest) = text.split_at(start);
        let end = rest.find(|c: char| !c.is_alphanumeric() && !"/-_.#".contains(c));
        let target = rest[..end.unwrap_or(rest.len())].trim_end_matches('.');
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let quoted = before.strip_suffix("\" in ").and_then(|before| before.rsplit('"').next());
        if path.rsplit('.').next() == Some("md") {
            references.push((path.to_owned(), quoted.unwrap_or(anchor).to_owned()));
        }
    }
    references
}

/// The anchor that GitHub and the book give a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

fn exists(pages: &[Source], path: &str, heading: &str) -> bool {
    pages.iter().find(|page| page.path == path).is_some_and(|page| {
        let mut headings = prose(&page.text).filter(|line| line.starts_with('#'));
        heading.is_empty() || headings.any(|line| anchor_of(line) == anchor_of(heading))
    })
}

#[test]
fn pages_that_the_product_names_exist() {
    let pages = pages();
    let mut files = sources();
    for directory in ["broker/packaging", "broker/web/ui"] {
        collect(&root().join(directory), None, &mut files);
    }
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.text.contains("docs/") && !is_tidy(&file.path)) {
        for (path, heading) in references(&file.text) {
            if !exists(&pages, &path, &heading) {
                findings.push(format!("{}: {path} {heading}", file.path));
            }
        }
    }
    for (path, heading) in RELEASED_REFERENCES {
        if !exists(&pages, path, heading) {
            findings.push(format!("a released build: {path} {heading}"));
        }
    }
    assert!(findings.is_empty(), "missing pages or headings:\n{}", findings.join("\n"));
}

#[test]
fn references_are_found_and_resolved() {
    let pages = [Source { path: "docs/a.md".to_owned(), text: "# A\n## Lost keys\n".to_owned() }];
    for (file, expected) in [
        ("\"see \\\"Lost keys\\\" in \\\n    docs/a.md.\"", true),
        ("\"see \\\"Lost disks\\\" in \\\n    docs/a.md.\"", false),
        ("//! See `docs/a.md#lost-keys`.", true),
        ("//! See `docs/a.md#lost-disks`.", false),
        ("# See (docs/b.md).", false),
    ] {
        let (path, heading) = &references(file)[0];
        assert_eq!(exists(&pages, path, heading), expected, "{file}");
    }
}
