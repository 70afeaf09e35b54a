//! Regular expressions from clients, and the limits on their cost.
//!
//! A size limit bounds only the compiled program. Before that, parsing takes several kilobytes
//! for each Unicode class, and case folding visits every character of a class: about 7 ms for `(?i)[\s\S]`.
//! So both are bounded here first. An expression within the limits may still take a tenth of a second:
//! compile and match it on a thread that may block.
//!
//! **Matching is linear in the text.** It uses only a lazy DFA, and fails once that has too many states.
//! The crate `regex` would continue with an NFA, at the cost of the expression's size for each byte, and
//! nothing could interrupt that. A DFA cannot find Unicode's word boundaries, so `\b` is ASCII, as in RE2.

use regex_automata::hybrid::dfa::DFA;
use regex_automata::hybrid::regex::{Cache, Regex};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::util::prefilter::Prefilter;
use regex_automata::util::syntax;
use regex_automata::{Input, MatchKind};
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, Span, Visitor};
use regex_syntax::hir::{Hir, Look};

/// The longest expression that a client may send.
pub const PATTERN_BYTES_MAX: usize = 4 << 10;
/// The largest compiled expression.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// The most memory for the states that matching builds, in each direction. It also bounds the work on them.
const STATES_BYTES_MAX: usize = 8 << 20;
/// The deepest nesting of groups, classes and repetitions. The compiler recurses on it.
const DEPTH_MAX: u32 = 50;
/// The most character classes in an expression that ignores case.
const FOLDED_CLASSES_MAX: usize = 16;

/// Why an expression is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PatternError {
    #[error("it has {0} bytes, more than {PATTERN_BYTES_MAX}")]
    TooLong(usize),
    #[error("it ignores case and has more than {FOLDED_CLASSES_MAX} character classes")]
    TooManyClasses,
    #[error("it is too costly to match")]
    TooCostly,
    /// The reason of the parser or the compiler.
    #[error("{0}")]
    Invalid(String),
}

/// Checks the length of a client's text, before an expression is made of it.
pub fn check_length(text: &str) -> Result<(), PatternError> {
    if text.len() > PATTERN_BYTES_MAX { Err(PatternError::TooLong(text.len())) } else { Ok(()) }
}

/// Compiles an expression that must match a whole name. Clients write expressions for Java or RE2. Both
/// support quotes (`\Q…\E`), which Java's `Pattern.quote` writes.
///
/// Only an expression that our parser rejects is read in RE2's syntax. Groups and client metrics store their
/// expressions, so one that release 1.0 accepts must keep its meaning, as `[a-z&&[^b]]` does.
pub fn for_names(pattern: &str) -> Result<Matcher, PatternError> {
    check_length(pattern)?;
    let pattern = unquoted(pattern);
    // Alone, because `a)|(b` would be valid inside the group.
    let pattern = match checked(&pattern) {
        Err(PatternError::Invalid(_)) => checked(&from_re2(&pattern)),
        result => result,
    }?;
    Matcher::new(&format!("^(?:{pattern})$"))
}

/// Compiles an expression that may match anywhere. The caller must [check the length](check_length) of the
/// text that it is made of.
pub fn for_search(pattern: &str) -> Result<Matcher, PatternError> {
    Matcher::new(&checked(pattern)?)
}

/// A compiled expression, for one request. The limit on its states holds for all texts together.
#[derive(Debug)]
pub struct Matcher {
    regex: Box<Regex>,
    states: Box<Cache>,
}

impl Matcher {
    fn new(pattern: &str) -> Result<Self, PatternError> {
        let hir =
            syntax::parse_with(pattern, &syntax::Config::new().utf8(false)).map_err(invalid)?;
        let is_anchored = hir.properties().look_set_prefix().contains(Look::Start);
        let prefilter = if is_anchored {
            None
        } else {
            Prefilter::from_hir_prefix(MatchKind::LeftmostFirst, &hir)
        };
        let forward = lazy_dfa(&hir, false, DFA::config().prefilter(prefilter))?;
        let reverse = lazy_dfa(&hir, true, DFA::config().match_kind(MatchKind::All))?;
        let regex = Box::new(Regex::builder().build_from_dfas(forward, reverse));
        Ok(Self { states: Box::new(regex.create_cache()), regex })
    }

    /// Errors: [`PatternError::TooCostly`]. Then the matcher is exhausted.
    pub fn is_match(&mut self, text: &[u8]) -> Result<bool, PatternError> {
        let (states, _) = self.states.as_parts_mut();
        let found = self.regex.forward().try_search_fwd(states, &Input::new(text).earliest(true));
        Ok(found.map_err(|_| PatternError::TooCostly)?.is_some())
    }

    /// Where the first match begins. Errors: those of [`Matcher::is_match`].
    pub fn find(&mut self, text: &[u8]) -> Result<Option<usize>, PatternError> {
        let found = self.regex.try_search(&mut self.states, &Input::new(text));
        Ok(found.map_err(|_| PatternError::TooCostly)?.map(|found| found.start()))
    }
}

fn lazy_dfa(
    hir: &Hir,
    is_reverse: bool,
    config: regex_automata::hybrid::dfa::Config,
) -> Result<DFA, PatternError> {
    let nfa = thompson::Config::new()
        .utf8(false)
        .reverse(is_reverse)
        .which_captures(WhichCaptures::None)
        .nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let nfa = thompson::Compiler::new().configure(nfa).build_from_hir(hir).map_err(invalid)?;
    let config = config.cache_capacity(STATES_BYTES_MAX).minimum_cache_clear_count(Some(0));
    DFA::builder().configure(config).build_from_nfa(nfa).map_err(invalid)
}

/// Escapes the text between `\Q` and `\E`.
fn unquoted(mut rest: &str) -> String {
    let mut pattern = String::with_capacity(rest.len());
    while let Some((before, escaped)) = rest.split_once('\\') {
        pattern.push_str(before);
        if let Some(quote) = escaped.strip_prefix('Q') {
            let (quoted, after) = quote.split_once(r"\E").unwrap_or((quote, ""));
            regex_syntax::escape_into(quoted, &mut pattern);
            rest = after;
        } else {
            // The escaped character may be a backslash, which starts no quote.
            let mut after = escaped.chars();
            pattern.push('\\');
            pattern.extend(after.next());
            rest = after.as_str();
        }
    }
    pattern + rest
}

/// Translates RE2's syntax, by escaping the characters that are special only for our parser.
fn from_re2(mut rest: &str) -> String {
    let mut pattern = String::with_capacity(rest.len());
    while let Some(token) = next_token(&mut rest) {
        match token {
            "[" => translate_class(&mut rest, &mut pattern),
            "{" if !starts_with_bounds(rest) => pattern.push_str(r"\{"),
            _ => pattern.push_str(token),
        }
    }
    pattern
}

/// Translates a class, after its opening bracket. RE2 has neither nested classes nor set operations, and a
/// hyphen is literal unless it is between two single characters. So `[\w-.]` is valid.
fn translate_class(rest: &mut &str, pattern: &mut String) {
    let push = |pattern: &mut String, token: &str| match token {
        "[" | "]" | "-" | "&" | "~" => pattern.extend(["\\", token]),
        _ => pattern.push_str(token),
    };
    pattern.push_str(if rest.starts_with('^') { "[^" } else { "[" });
    *rest = rest.strip_prefix('^').unwrap_or(*rest);
    let start = pattern.len();
    while let Some(token) = next_token(rest) {
        if token == "]" && pattern.len() > start {
            pattern.push(']');
            return;
        }
        if token == "["
            && let Some((name, after)) = rest.split_once(":]")
            && name.starts_with(':')
        {
            pattern.extend(["[", name, ":]"]);
            *rest = after;
            continue;
        }
        push(pattern, token);
        let escaped = token.strip_prefix('\\').unwrap_or_default();
        let is_class = escaped.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']);
        if let Some(after) = rest.strip_prefix('-').filter(|it| !is_class && !it.starts_with(']')) {
            *rest = after;
            pattern.push('-');
            push(pattern, next_token(rest).unwrap_or_default());
        }
    }
}

/// Removes the first character or escape sequence from a text, and returns it.
fn next_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let text = *rest;
    let characters = match text.as_bytes() {
        [] => return None,
        [b'\\', b'p' | b'P' | b'x', b'{', ..] => {
            text.chars().take_while(|it| *it != '}').count() + 1
        }
        [b'\\', b'x', ..] => 4,
        [b'\\', b'p' | b'P', ..] => 3,
        [b'\\', ..] => 2,
        _ => 1,
    };
    let (token, after) = text.split_at(text.chars().take(characters).map(char::len_utf8).sum());
    *rest = after;
    // Our parser would read these as word boundaries.
    Some(if matches!(token, r"\<" | r"\>") { &token[1..] } else { token })
}

/// Whether the text after a brace continues a repetition, such as `{2,3}`.
fn starts_with_bounds(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_digit())
        && text.trim_start_matches(|it: char| it.is_ascii_digit() || it == ',').starts_with('}')
}

/// Parses an expression without expanding its classes, and checks its depth and its case folding. Returns it
/// with ASCII word boundaries.
fn checked(pattern: &str) -> Result<String, PatternError> {
    let parsed = ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(pattern);
    let parsed = parsed.map_err(|error| PatternError::Invalid(error.kind().to_string()))?;
    let mut pattern = pattern.to_owned();
    for Span { start, end } in ast::visit(&parsed, Survey::default())?.into_iter().rev() {
        pattern.insert(end.offset, ')');
        pattern.insert_str(start.offset, "(?-u:");
    }
    Ok(pattern)
}

fn invalid(error: impl std::error::Error) -> PatternError {
    // The last line has the reason; the lines before it repeat the expression.
    let text = error.to_string();
    let last = text.lines().last().unwrap_or_default();
    PatternError::Invalid(last.strip_prefix("error: ").unwrap_or(last).to_owned())
}

/// Counts the classes that the compiler folds if case is ignored. It does not fold `\d`, `\s` and `\w`
/// outside of brackets. Also finds the assertions, such as `\b`.
#[derive(Default)]
struct Survey {
    ignores_case: bool,
    classes: usize,
    assertions: Vec<Span>,
}

impl Survey {
    fn note(&mut self, flags: Option<&Flags>) {
        let state = flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive));
        self.ignores_case |= state == Some(true);
    }
}

impl Visitor for Survey {
    type Output = Vec<Span>;
    type Err = PatternError;

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), PatternError> {
        match ast {
            Ast::Flags(set) => self.note(Some(&set.flags)),
            Ast::Group(group) => self.note(group.flags()),
            Ast::Assertion(assertion) => self.assertions.push(assertion.span),
            Ast::ClassUnicode(_) | Ast::ClassBracketed(_) => self.classes += 1,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), PatternError> {
        if matches!(item, ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_)) {
            self.classes += 1;
        }
        Ok(())
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), PatternError> {
        // Both operands are folded.
        self.classes += 2;
        Ok(())
    }

    fn finish(self) -> Result<Vec<Span>, PatternError> {
        if self.ignores_case && self.classes > FOLDED_CLASSES_MAX {
            return Err(PatternError::TooManyClasses);
        }
        Ok(self.assertions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names_and_supports_quotes() {
        let matches = |pattern: &str, name: &str| {
            for_names(pattern).unwrap().is_match(name.as_bytes()).unwrap()
        };
        assert!(matches("a|b", "a") && !matches("a|b", "ab"));
        assert!(matches(r"\Qa.b\E.*", "a.bc") && !matches(r"\Qa.b\E.*", "axbc"));
        assert!(matches(r"\Qa.b", "a.b") && matches(r"x\Q*\E|\Q+\E", "+"));
        assert!(matches(r"a\\Q.", r"a\Qb"), "an escaped backslash starts no quote");
        assert!(matches(r"\p{L}+-\d", "řeky-1") && !matches(r"\p{L}+-\d", "_-1"));
        assert!(matches("(?i)[a-z]+-[0-9]+", "ORDERS-1"));
        assert!(matches(&r"\Q\E".repeat(PATTERN_BYTES_MAX / 4), ""));
        assert!(
            matches(&"[a-z]".repeat(100), &"a".repeat(100)),
            "case matters, so nothing is folded"
        );
    }

    #[test]
    fn pattern_that_release_1_0_accepts_keeps_its_meaning() {
        for (pattern, name, other) in [
            ("[a-z&&[^b]]", "c", "b"),
            ("[a-z--b]", "c", "b"),
            ("[a[0-9]]", "1", "1]"),
            (r"[\Qa-z\E]", "-", "b"),
            (r"\<a\>", "a", "<a>"),
        ] {
            let mut matcher = for_names(pattern).unwrap();
            let results = [name, other].map(|text| matcher.is_match(text.as_bytes()));
            assert_eq!(results, [Ok(true), Ok(false)], "{pattern}");
        }
    }

    #[test]
    fn pattern_for_names_may_have_the_syntax_of_re2() {
        for (pattern, name, expected) in [
            (r"^orders[\w-.]+", "orders-a.b", true),
            (r"[\d-z]+", "1-z", true),
            (r"[\d-z]", "a", false),
            (r"[\pL-.]+", "a-.", true),
            (r"[\p{Lu}-.]+", "A-.", true),
            ("[a-c-e]+", "b-e", true),
            ("[a-c-e]", "d", false),
            (r"[\d-.+--]", ",", true),
            ("[a-]+", "a-", true),
            (r"[\w-.&&~~]+", "a&~", true),
            (r"\Q[a]{\E[\w-.]", "[a]{.", true),
            ("[a[]+", "a[", true),
            ("[]a]+", "a]", true),
            ("[^]a]", "b", true),
            ("[[:digit:]-_]+", "1-_", true),
            (r"[\x41-\x43-z]+", "B-z", true),
            (r"[\x41-\x43-z]", "a", false),
            (r"[\x{41}-C]", "B", true),
            ("a|b{", "a", true),
            ("a{,2}", "a{,2}", true),
            ("a{1,2}b{2}", "aabb", true),
            (r"\<a[\>]", "<a>", true),
        ] {
            let mut matcher = for_names(pattern).unwrap();
            assert_eq!(matcher.is_match(name.as_bytes()), Ok(expected), "{pattern} on {name}");
        }
    }

    #[test]
    fn search_finds_the_first_match_with_ascii_word_boundaries() {
        for (pattern, text, expected) in [
            ("b+", "abbc", Some(1)),
            (r"\bsum\b", "součet, sums, sum", Some(15)),
            (r"^a\B\w+$", "ahoj", Some(0)),
            (r"(?m)^b|\<c\b{end}", "ab\nb c", Some(3)),
            ("^b", "ab", None),
        ] {
            let mut matcher = for_search(pattern).unwrap();
            assert_eq!(matcher.find(text.as_bytes()), Ok(expected), "{pattern}");
            assert_eq!(matcher.is_match(text.as_bytes()), Ok(expected.is_some()), "{pattern}");
        }
    }

    #[test]
    fn matching_fails_once_it_has_built_too_many_states() {
        // Each different run of 20 digits is a state. Each letter makes the states larger.
        let letters: String = ('A'..='Z').chain('a'..='z').chain('à'..='ÿ').collect();
        let text: Vec<u8> = (0..5_000).flat_map(|it| format!("{it:b}").into_bytes()).collect();
        let is_match = |digits| {
            let pattern = format!("[01]*1[01]{{{digits}}}{letters}");
            for_names(&pattern).unwrap().is_match(&text)
        };
        assert_eq!((is_match(5), is_match(20)), (Ok(false), Err(PatternError::TooCostly)));
    }

    #[test]
    fn invalid_or_too_deep_pattern_is_rejected() {
        let deep = format!("{}a{}", "(".repeat(60), ")".repeat(60));
        for pattern in
            ["(", "[a", "[z-a]", r"[a-\d]", "a)|(b", "a\\", r"\p{Nothing}", "a{1000000}", &deep]
        {
            assert!(matches!(for_names(pattern), Err(PatternError::Invalid(_))), "{pattern}");
        }
    }

    #[test]
    fn costly_pattern_is_rejected_before_it_is_compiled() {
        for (start, part, count, error) in [
            ("", r"\Q\E", 20_000, PatternError::TooLong(80_000)),
            ("", r"\w", 100_000, PatternError::TooLong(200_000)),
            ("(?i)", r"[\s\S]", 100, PatternError::TooManyClasses),
            ("", r"(?i:\p{Any})", 17, PatternError::TooManyClasses),
            ("(?x)( ?i)", r"[\s\S]", 17, PatternError::TooManyClasses),
            ("(?i)", r"[[^a][^b][^c]]", 5, PatternError::TooManyClasses),
            ("(?i)", r"[\S&&\D&&\W]", 4, PatternError::TooManyClasses),
        ] {
            let pattern = start.to_owned() + &part.repeat(count);
            assert_eq!(for_names(&pattern).err(), Some(error), "{start}{part}");
        }
    }
}
