//! Random expressions over random records give the same bytes as in PostgreSQL, or fail in both.
//!
//! `expressions.grammar` generates both sides, and `expressions.sql` prepares PostgreSQL's.

use std::collections::HashMap;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_sql::ast::{SelectItem, Statement};
use vltava_sql::{Expression, SqlError};

const RECORDS: usize = 500;
const BATCH_CASES: usize = 1000;
const DEPTH_MAX: u32 = 3;
const SESSION: &str = "SET timezone = 'UTC'; SET intervalstyle = 'postgres'; SET jit = off;";

/// Compares `count` expressions. `query` runs statements in an empty database, and returns the first column
/// of their rows.
pub(super) fn compare(count: usize, seed: u64, query: &dyn Fn(&str) -> Vec<String>) {
    let grammar = Grammar::load();
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let records: Vec<_> =
        (0..RECORDS).map(|_| grammar.expand("record", 0, &mut random).0).collect();
    query(include_str!("expressions.sql"));
    query(&format!(
        "INSERT INTO records SELECT (jsonb_populate_record(NULL::records, \
           record || jsonb_build_object('id', id - 1, 'record', record))).* \
         FROM jsonb_array_elements($json$[{}]$json$) WITH ORDINALITY AS rows (record, id)",
        records.join(",")
    ));
    let mut values = 0;
    let mut errors = 0;
    let mut skipped = 0;
    let mut differences = Vec::new();
    for first in (0..count).step_by(BATCH_CASES) {
        let cases: Vec<_> = (first..count.min(first + BATCH_CASES))
            .map(|_| {
                let depth = random.random_range(1..=DEPTH_MAX);
                let (ours, theirs) = grammar.expand("expression", depth, &mut random);
                let as_text = |text| format!("jsonb_build_array({text})::text");
                (as_text(ours), as_text(theirs), random.random_range(0..RECORDS))
            })
            .collect();
        let rows = cases.iter().map(|(_, theirs, id)| format!("($sql${theirs}$sql$, {id})"));
        let rows = rows.collect::<Vec<_>>().join(",");
        let answers = query(&format!(
            "{SESSION} SELECT evaluate(column1, column2) FROM (VALUES {rows}) AS cases"
        ));
        assert_eq!(answers.len(), cases.len());
        for ((ours, _, id), expected) in cases.iter().zip(answers) {
            let record = &records[*id];
            let actual = compile(ours).map(|expression| expression.evaluate(record.as_bytes()));
            let fails_always = |error: &SqlError| error.help.contains("fail for every record");
            match &actual {
                Ok(Ok(value)) if *value == expected => values += 1,
                Ok(Err(_)) if expected.starts_with("error") => errors += 1,
                Err(error) if fails_always(error) && expected.starts_with("error") => errors += 1,
                // A constant that fails is an error in the statement, also in a branch that is not taken.
                Err(error)
                    if fails_always(error)
                        && ["CASE", "AND", "OR", "coalesce"].iter().any(|it| ours.contains(it)) =>
                {
                    skipped += 1;
                }
                _ if expected == "skipped" => skipped += 1,
                _ => differences.push((
                    ours.len(),
                    format!("{ours}\n  {record}\n  {actual:?}\n  PostgreSQL: {expected}"),
                )),
            }
        }
    }
    println!("{values} equal values, {errors} errors in both, {skipped} not comparable");
    differences.sort_unstable();
    let shortest: Vec<_> = differences.iter().take(40).map(|(_, text)| &**text).collect();
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), shortest.join("\n"));
    assert!(values > count * 3 / 4 && errors > count / 50 && skipped < count / 50);
}

fn compile(text: &str) -> Result<Expression, SqlError> {
    let statements = vltava_sql::parse(&format!("SELECT {text}"))?;
    let [Statement::Select { query, .. }] = &*statements else { panic!("{text} is no query") };
    let [SelectItem::Expr { expr, .. }] = &*query.selects[0].items else {
        panic!("{text} is no expression")
    };
    Expression::new(expr)
}

/// The alternatives of each section.
struct Grammar(HashMap<&'static str, Vec<&'static str>>);

impl Grammar {
    fn load() -> Self {
        let mut sections = HashMap::<_, Vec<_>>::new();
        let mut name = "";
        for paragraph in include_str!("expressions.grammar").split("\n\n").skip(1) {
            for (index, line) in paragraph.lines().enumerate() {
                if index == 0 {
                    name = line.trim_matches(['[', ']']);
                    continue;
                }
                let weighted =
                    line.split_once("* ").and_then(|(it, rest)| Some((it.parse().ok()?, rest)));
                let (weight, line) = weighted.unwrap_or((1, line));
                sections.entry(name).or_default().extend(std::iter::repeat_n(line, weight));
            }
        }
        Self(sections)
    }

    /// Our text and PostgreSQL's.
    fn expand(&self, section: &str, depth: u32, random: &mut ChaCha8Rng) -> (String, String) {
        let leaves = self.0.get(&*format!("{section}_leaf"));
        let (lines, depth) = match leaves {
            Some(leaves) if depth == 0 || random.random_ratio(1, 8) => (leaves, 0),
            Some(_) => (&self.0[section], depth - 1),
            None => (&self.0[section], depth),
        };
        let line = lines[random.random_range(0..lines.len())];
        let (ours, theirs) = line.split_once(" ==> ").unwrap_or((line, line));
        let mut parts = Vec::new();
        let ours = replace(ours, &mut |name| {
            let (ours, theirs) = self.expand(name, depth, random);
            parts.push(theirs);
            ours
        });
        let mut in_order = parts.iter();
        let theirs = replace(theirs, &mut |name| match name.parse::<usize>() {
            Ok(number) => parts[number - 1].clone(),
            Err(_) => in_order.next().unwrap().clone(),
        });
        if leaves.is_some() || section.ends_with("_leaf") {
            (format!("({ours})"), format!("({theirs})"))
        } else {
            (ours, theirs)
        }
    }
}

/// Replaces each `$name` and `${name}`.
fn replace(template: &str, with: &mut dyn FnMut(&str) -> String) -> String {
    let template = template.replace('␣', " ").replace('␀', "");
    let mut pieces = template.split('$');
    let mut text = pieces.next().unwrap().to_owned();
    for piece in pieces {
        let end =
            piece.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(piece.len());
        let braced = piece.strip_prefix('{').and_then(|piece| piece.split_once('}'));
        let (name, rest) = braced.unwrap_or(piece.split_at(end));
        text += &if name.is_empty() { "$".to_owned() } else { with(name) };
        text += rest;
    }
    text
}
