//! Regular expressions.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use regex_automata::nfa::thompson::pikevm::PikeVM;

use crate::json::pattern::{Memory, Pattern, PatternError};
use crate::limits::Budget;

fn is_match(pattern: &str, text: &str) -> Result<bool, PatternError> {
    let budget = &mut Budget::for_schemas();
    Pattern::new(pattern, budget)?.is_match(text, &mut Memory::default(), budget)
}

#[test]
fn syntax_of_ecma_262_and_java_matches() {
    for (pattern, matching, other) in [
        (r"^(?!\s*$).+", " a", " \u{a0}"),
        (r"^(?=.*\d)(?=.*[a-z]).{4,}$", "1bcd", "abcd"),
        (r"(?<=^a+é)b(?<!xb)", "aaéb", "caéb"),
        (r"^(\w+)-\1$", "ab-ab", "ab-a"),
        (r"(?<=\1(a))b", "aab", "cab"),
        (r"^(?<q>['_])a\k<q>$", "_a_", "'a_"),
        (r"^\d\w$", "1a", "١a"),
        (r"\bid\B", "an idea", "an id"),
        (r"^\p{Lu}\P{L}[^\p{Alpha}]$", "Ř1ř", "Ř1r"),
        (r"^[\w-.]{a}[]?[^]$", "-{a}\n", ",{a}\n"),
        (r"^\x41\u00e9\ud83d\ude00\u{1F600}\cJ\/$", "Aé😀😀\n/", "A"),
        (r"\A(?i:[^b]c)d\Z", "ACd\n", "BCd"),
        (r"(?ms)^a.b$", "x\na\nb\ny", "xa\nb"),
        (r"^(?>a|ab)c|^x*+x", "ac", "abc"),
        (r"^(a?){3}(b*)*$", "ab", "aaaa"),
        (r"^(ab){1,1000000000}$", "abab", ""),
    ] {
        let found = (is_match(pattern, matching), is_match(pattern, other));
        assert_eq!(found, (Ok(true), Ok(false)), "{pattern}");
    }
}

#[test]
fn invalid_expression_is_distinguished_from_an_unsupported_one() {
    for pattern in ["a)", "[a", "*", "a**", "[b-a]", "a{2,1}", r"\u12", "(?q)", "\\"] {
        assert!(matches!(is_match(pattern, ""), Err(PatternError::Invalid(_))), "{pattern}");
    }
    for pattern in ["(?x)a", r"\Qa\E", "[a-z&&[^b]]", r"\2(a)", &"(".repeat(10_000)] {
        assert!(matches!(is_match(pattern, ""), Err(PatternError::Unsupported(_))), "{pattern:.9}");
    }
}

fn expression(random: &mut ChaCha8Rng, depth: usize) -> String {
    let mut text = String::new();
    for _ in 0..random.random_range(1..4) {
        if depth > 0 && random.random_bool(0.3) {
            text.extend(["(", &expression(random, depth - 1), ")"]);
        } else {
            text +=
                ["a", "b", "é", ".", "[ab]", "[^a]", "[b-é]", "(^)", "($)"].choose(random).unwrap();
        }
        text += ["", "", "", "|", "*", "+", "?", "*?", "+?", "{2}", "{0,2}", "{2,}", "{1,2}?"]
            .choose(random)
            .unwrap();
    }
    text
}

#[test]
fn random_expressions_match_like_an_automaton() {
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    for round in 0..300 {
        let text = expression(random, 2);
        let text = if round % 4 == 0 { text } else { format!("^(?:{text})$") };
        let automaton = PikeVM::new(&text).unwrap();
        let mut cache = automaton.create_cache();
        let pattern = Pattern::new(&text, &mut Budget::for_schemas()).unwrap();
        for length in (0..5).cycle().take(15) {
            let input: String =
                (0..length).map(|_| ['a', 'b', 'é'].choose(random).unwrap()).collect();
            let found =
                pattern.is_match(&input, &mut Memory::default(), &mut Budget::for_schemas());
            assert_eq!(found, Ok(automaton.is_match(&mut cache, &input)), "{text} {input}");
        }
    }
}
