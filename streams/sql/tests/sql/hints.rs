//! Follows the hints of errors. `hints.txt` has the statements, and describes its format.

use std::path::Path;

use vltava_sql::run::Mode;
use vltava_sql::{Plan, SqlError, parse};
use vltava_streams::testing::TestRecord;

use crate::support::{Cluster, LIMITS};

/// The first words of hints.
const VERBS: &str = "add call cast combine compare compute continue give group join leave move name put read \
    remove route select start use write";

/// Each topic has records with all fields that hints name.
fn cluster(has_first_dialect: bool) -> Cluster {
    let mut cluster = Cluster { has_first_dialect, ..Cluster::default() };
    let value = r#"{"id":1,"a":1,"b":2,"c":3,"x":1,"value":1,"price":1,"flags":4,"seconds":1704067200,
        "name":"pattern","text":"{}","part":"{","pattern":"}","separator":",","email":"a@b","customer":"k",
        "country":"cz","time":"2024-01-01T00:00:00Z","items":[1],"list":[1],"address":{"city":"Brno"}}"#;
    for topic in ["orders", "topic", "customers", "totals"].repeat(3) {
        cluster.send(topic, TestRecord::new("k", value));
    }
    cluster.create("totals").is_table = true;
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"id","type":"long"}]}"#;
    cluster.register("typed-value", vltava_schemas::SchemaType::Avro, schema);
    cluster.send("typed", cluster.encode("typed", TestRecord::new("k", r#"{"id":1}"#)));
    cluster
}

/// A case with the wrong (0) or the right (1) text in each pair of brackets.
fn plan(cluster: &Cluster, case: &str, choice: usize) -> Result<Option<Plan>, SqlError> {
    let parts = case.split(['«', '»']).map(|part| part.split('→').nth(choice).unwrap_or(part));
    let text =
        parts.collect::<String>().replace("PIPE ", "CREATE PIPELINE p AS INSERT INTO result ");
    cluster.plan(&parse(&text)?[0])
}

/// Checks a case, and adds its hint to `seen`.
fn follow(line: &str, seen: &mut Vec<String>) -> Result<(), String> {
    let has_third_dialect = line.starts_with("3: ");
    let cluster = Cluster { has_third_dialect, ..cluster(line.starts_with("1: ")) };
    let line = line.trim_start_matches("1: ").trim_start_matches("3: ");
    let first = line.split(['→', '»']).nth(1).unwrap();
    let (case, hint) = line.split_once(" -- ").unwrap_or((line, first));
    let error = plan(&cluster, case, 0).err().ok_or("it needs no hint")?;
    seen.push(error.help.clone());
    if hint.is_empty() || !error.help.contains(hint) {
        return Err(format!("it has another hint: {error}"));
    }
    let Some(plan) = plan(&cluster, case, 1).map_err(|it| it.to_string())? else { return Ok(()) };
    let answer = cluster.run(&plan, Mode::Try, LIMITS).map_err(|it| it.to_string())?;
    if answer.rows.is_empty() || !answer.rejected.is_empty() {
        return Err(format!(
            "it has {} rows, and rejects {:?}",
            answer.rows.len(),
            answer.rejected
        ));
    }
    Ok(())
}

/// The string literals in the source that are constant hints with keywords or calls.
fn hints_in(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|it| hints_in(&it.unwrap().path())).collect();
    }
    let source = std::fs::read_to_string(path).unwrap();
    let source: String = source.split("\\\n").map(str::trim_start).collect();
    let is_hint = |text: &&str| {
        let has_keyword =
            text.as_bytes().windows(2).any(|it| it.iter().all(u8::is_ascii_uppercase));
        text.split_once(' ').is_some_and(|(verb, _)| VERBS.split(' ').any(|it| it == verb))
            && (has_keyword || text.contains('(') && text.contains(')'))
            && !text.contains(['{', '\\', '\n'])
            && !path.ends_with("tests.rs")
    };
    source.split('"').filter(is_hint).map(str::to_owned).collect()
}

#[test]
fn every_hint_with_sql_leads_to_a_statement_that_gives_rows() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cases = std::fs::read_to_string(root.join("tests/sql/hints.txt")).unwrap();
    let mut seen = Vec::new();
    let mut failures = Vec::new();
    for line in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("not run: ") {
            Some(hint) => seen.push(hint.to_owned()),
            None => {
                failures.extend(follow(line, &mut seen).err().map(|it| format!("{line}\n  {it}")));
            }
        }
    }
    let mut hints = hints_in(&root.join("src"));
    assert!(hints.len() > 50, "{hints:?}");
    hints.retain(|hint| !seen.iter().any(|it| it.contains(hint)));
    failures.extend(hints.iter().map(|hint| format!("hints.txt has no case for: {hint}")));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
