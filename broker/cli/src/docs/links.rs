//! Checks that every relative link in the Markdown files leads to a file, and to a heading in it.

use std::path::{Path, PathBuf};

use super::root;

/// Directories with generated or downloaded files.
const SKIPPED: [&str; 2] = ["target", "node_modules"];
/// The files in `docs` that list all pages: the index, and the book's table of contents.
const INDEXES: [&str; 2] = ["README.md", "SUMMARY.md"];

#[test]
fn relative_links_and_anchors_resolve() {
    let files = markdown_files(&root());
    assert!(files.iter().any(|file| file.ends_with("docs/operate/cluster.md")), "{files:?}");
    let mut broken = Vec::new();
    for file in &files {
        let links = links(&std::fs::read_to_string(file).unwrap()).into_iter();
        broken.extend(
            links
                .filter(|link| !resolves(file, link))
                .map(|link| format!("{}: {link}", file.display())),
        );
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn index_and_table_of_contents_link_to_every_page() {
    let docs = root().join("docs");
    let pages = markdown_files(&docs);
    for index in INDEXES {
        let listed = links(&std::fs::read_to_string(docs.join(index)).unwrap());
        for page in &pages {
            let page = page.strip_prefix(&docs).unwrap().to_str().unwrap();
            assert!(
                INDEXES.contains(&page) || listed.iter().any(|link| link == page),
                "docs/{index} lacks {page}"
            );
        }
    }
}

#[test]
fn broken_links_are_detected() {
    let text = "[a](a.md#b) [c](https://example.com) `[d](d.md)`\n```\n[e](e.md)\n```\n<img src=\"f.png\">";
    assert_eq!(links(text), ["a.md#b", "f.png"]);
    let index = root().join("docs/README.md");
    for (link, expected) in [
        ("../README.md#what-works-and-what-is-missing", true),
        ("#develop", true),
        ("#no-such-heading", false),
        ("start.md#develop", false),
        ("no-such-page.md", false),
    ] {
        assert_eq!(resolves(&index, link), expected, "{link}");
    }
}

fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().unwrap().is_dir() {
            // Cargo marks its build directories, whatever their names are.
            if !name.starts_with('.')
                && !SKIPPED.contains(&&*name)
                && !path.join("CACHEDIR.TAG").exists()
            {
                files.extend(markdown_files(&path));
            }
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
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

/// The targets of all relative links and images.
fn links(text: &str) -> Vec<String> {
    let prose = prose(text).collect::<Vec<_>>().join("\n");
    let without_code_spans: String = prose.split('`').step_by(2).collect();
    let mut links = Vec::new();
    for (start, end) in [("](", ')'), (" src=\"", '"'), (" srcset=\"", '"'), (" href=\"", '"')] {
        let targets =
            without_code_spans.split(start).skip(1).filter_map(|rest| rest.split(end).next());
        links.extend(targets.filter(|target| !target.contains("://")).map(str::to_owned));
    }
    links
}

fn resolves(from: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let file = if path.is_empty() { from.to_owned() } else { from.parent().unwrap().join(path) };
    if anchor.is_empty() {
        return file.exists();
    }
    let text = std::fs::read_to_string(file).unwrap_or_default();
    prose(&text).filter(|line| line.starts_with('#')).any(|heading| anchor_of(heading) == anchor)
}

/// The anchor that GitHub gives a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}
