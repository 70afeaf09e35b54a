//! Random statements over tables.
//!
//! Every relation has the same columns, so any operator can follow any other: the texts `k` and `j`, and the
//! numbers `n` and `m`. All can be NULL, and rows can be equal. Where ties would leave a choice, rows are
//! ordered by all columns.
//!
//! In [`GRAMMAR`], `<name>` is one choice of that rule, and `<R>` is a relation of a lower depth. The use
//! `<condition b>` replaces `@` with the alias. `«ours¦theirs»` has the texts for Vltava and for PostgreSQL.

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

pub(super) const GRAMMAR: &str = include_str!("statements.grammar");

/// The text for Vltava.
pub(super) fn ours(statement: &str) -> String {
    without(statement, 2)
}

/// The text for PostgreSQL.
pub(super) fn theirs(statement: &str) -> String {
    without(statement, 1)
}

fn without(statement: &str, side: usize) -> String {
    let pieces = statement.split(['«', '¦', '»']).enumerate();
    pieces.filter(|(at, _)| at % 3 != side).map(|(_, piece)| piece).collect()
}

/// The subqueries of a random statement that can run alone, the innermost first, and then the statement.
pub(super) fn generate(random: &mut ChaCha8Rng) -> Vec<String> {
    generate_from(GRAMMAR, "query", random)
}

/// The same for a rule of any grammar. Its relations are those of the rules `query` and `table`.
pub(super) fn generate_from(grammar: &str, rule: &str, random: &mut ChaCha8Rng) -> Vec<String> {
    let depth = *[0, 0, 1, 1, 1, 2].choose(random).unwrap();
    let mut generator = Generator { grammar, random, queries: Vec::new() };
    generator.query(rule, depth);
    generator.queries
}

struct Generator<'a> {
    grammar: &'a str,
    random: &'a mut ChaCha8Rng,
    queries: Vec<String>,
}

impl Generator<'_> {
    fn query(&mut self, rule: &str, depth: u32) -> String {
        let query = self.expand(rule, depth);
        self.queries.push(query.clone());
        query
    }

    fn expand(&mut self, rule: &str, depth: u32) -> String {
        if let Some((rule, alias)) = rule.split_once(' ') {
            return self.expand(rule, depth).replace('@', alias);
        }
        if rule == "R" {
            return if depth > 0 && self.queries.len() < 3 && self.random.random_ratio(2, 3) {
                format!("({})", self.query("query", depth - 1))
            } else {
                self.expand("table", 0)
            };
        }
        let (_, lines) = self.grammar.split_once(&format!("\n{rule}:\n")).expect(rule);
        let lines = lines.lines().map_while(|line| line.strip_prefix("  "));
        let choices: Vec<_> = lines.flat_map(|line| line.split(" | ")).collect();
        let mut pieces = choices.choose(self.random).unwrap().split('<');
        let mut text = pieces.next().unwrap().replace('ε', "");
        for piece in pieces {
            match piece.split_once('>').filter(|_| piece.starts_with(char::is_alphabetic)) {
                Some((rule, rest)) => text.extend([self.expand(rule, depth).as_str(), rest]),
                None => text.extend(["<", piece]),
            }
        }
        text
    }
}
