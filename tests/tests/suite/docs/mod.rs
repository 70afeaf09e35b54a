//! The examples in the docs work, and the page of compatibility agrees with the tests, the clients' manifests
//! and the served APIs.

mod examples;

use std::collections::BTreeSet;

use vltava_tests::harness::{Suite, Tested, paths};

const PAGE: &str = "compatibility.md";

/// Add this area last: it knows only the tests that `suite` already has.
pub(super) fn add(suite: &mut Suite) {
    examples::add(suite);
    let tests: BTreeSet<String> = suite.names().map(str::to_owned).collect();
    suite.add_case(page_names_only_existing_tests, "compatibility", move |test| test(&tests));
    suite.add(compatibility_page_has_the_tested_versions);
    suite.add(compatibility_page_has_every_served_api);
}

/// Reads a file, whose path is relative to `docs/reference`.
fn read(path: &str) -> Tested<String> {
    Ok(std::fs::read_to_string(paths::tests_crate().join("../docs/reference").join(path))?)
}

/// A code span with `::` is a test. A span that begins with `…` is a case, which completes each later span
/// of its line that ends with `…`.
fn page_names_only_existing_tests(tests: &BTreeSet<String>) -> Tested {
    let mut named = Vec::new();
    for line in read(PAGE)?.lines() {
        let mut case = "";
        for span in line.split('`').skip(1).step_by(2).filter(|span| *span != "…") {
            if let Some(end) = span.strip_prefix('…') {
                case = end;
            } else if let Some(start) = span.strip_suffix('…') {
                named.push(format!("{start}{case}"));
            } else if span.contains("::") {
                named.push(span.to_owned());
            }
        }
    }
    assert!(named.len() > 100, "only {} names found", named.len());
    named.retain(|name| !tests.contains(name));
    assert!(named.is_empty(), "{PAGE} names tests that do not exist: {named:?}");
    Ok(())
}

/// A link whose text is a version leads to the manifest that has this version.
fn compatibility_page_has_the_tested_versions() -> Tested {
    let page = read(PAGE)?;
    let links = page.split('[').filter_map(|rest| rest.split(')').next()?.split_once("]("));
    let versions: Vec<_> = links.filter(|(text, _)| text.starts_with(char::is_numeric)).collect();
    assert!(versions.len() > 10, "only {} versions found", versions.len());
    for (version, manifest) in versions {
        assert!(read(manifest)?.contains(version), "{manifest} does not have {version}");
    }
    Ok(())
}

fn compatibility_page_has_every_served_api() -> Tested {
    let (page, apis) = (read(PAGE)?, read("kafka-apis.md")?);
    let (served, _) = apis.split_once("\n## Not served\n").ok_or("no such section")?;
    let served = served.lines().filter_map(|line| line.split(" | ").nth(1));
    // The first two rows are the table's header.
    let served: Vec<&str> = served.skip(2).collect();
    assert!(served.len() > 50, "only {} APIs found", served.len());
    let first_cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed: BTreeSet<&str> = first_cells.flat_map(|cell| cell.split(", ")).collect();
    for api in served {
        assert!(listed.contains(api), "{PAGE} names no test for {api}");
    }
    Ok(())
}
