//! Regular expressions from clients, and the limits on their cost.
//!
//! The size limit of `regex` bounds only the compiled program. Before that, parsing takes several kilobytes
//! for each Unicode class, and case folding visits every character of a class: about 7 ms for `(?i)[\s\S]`.
//! So both are bounded here first. An expression within the limits may still take a tenth of a second:
//! compile and match it on a thread that may block.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ClassSetBinaryOp, ClassSetItem, Flag, Flags, Visitor};

/// The longest expression that a client may send.
pub const PATTERN_BYTES_MAX: usize = 4 << 10;
/// The largest compiled expression.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// The deepest nesting of groups, classes and repetitions. The compiler recurses on it.
const DEPTH_MAX: u32 = 50;
/// The most character classes in an expression that ignores case.
const FOLDED_CLASSES_MAX: usize = 16;

/// Why an expression is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PatternError {
    #[error("it has {0} bytes, more than {PATTERN_BYTES_MAX}")]
    TooLong(usize),
    #[error("it ignores case and has more than {FOLDED_CLASSES_MAX} character classes")]
    TooManyClasses,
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
pub fn for_names(pattern: &str) -> Result<NamePattern, PatternError> {
    check_length(pattern)?;
    let pattern = unquoted(pattern);
    // Alone, because `a)|(b` would be valid inside the group.
    check_syntax(&pattern)?;
    build(&format!("^(?:{pattern})$")).map(NamePattern)
}

/// Compiles an expression that may match anywhere. The caller must [check the length](check_length) of the
/// text that it is made of.
pub fn for_search(pattern: &str) -> Result<Regex, PatternError> {
    check_syntax(pattern)?;
    build(pattern)
}

/// An expression for whole names. Cheap to clone.
#[derive(Clone, Debug)]
pub struct NamePattern(Regex);

impl NamePattern {
    pub fn is_match(&self, name: &str) -> bool {
        self.0.is_match(name.as_bytes())
    }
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

/// Parses an expression without expanding its classes, and checks its depth and its case folding.
fn check_syntax(pattern: &str) -> Result<(), PatternError> {
    let parsed = ParserBuilder::new().nest_limit(DEPTH_MAX).build().parse(pattern);
    let parsed = parsed.map_err(|error| PatternError::Invalid(error.kind().to_string()))?;
    ast::visit(&parsed, Folding::default())
}

fn build(pattern: &str) -> Result<Regex, PatternError> {
    RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build().map_err(|error| {
        // The last line has the reason; the lines before it repeat the expression.
        let text = error.to_string();
        let last = text.lines().last().unwrap_or_default();
        PatternError::Invalid(last.strip_prefix("error: ").unwrap_or(last).to_owned())
    })
}

/// Counts the classes that the compiler folds if case is ignored. It does not fold `\d`, `\s` and `\w`
/// outside of brackets.
#[derive(Default)]
struct Folding {
    ignores_case: bool,
    classes: usize,
}

impl Folding {
    fn note(&mut self, flags: Option<&Flags>) {
        let state = flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive));
        self.ignores_case |= state == Some(true);
    }
}

impl Visitor for Folding {
    type Output = ();
    type Err = PatternError;

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), PatternError> {
        match ast {
            Ast::Flags(set) => self.note(Some(&set.flags)),
            Ast::Group(group) => self.note(group.flags()),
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

    fn finish(self) -> Result<(), PatternError> {
        if self.ignores_case && self.classes > FOLDED_CLASSES_MAX {
            return Err(PatternError::TooManyClasses);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_matches_whole_names_and_supports_quotes() {
        let matches = |pattern: &str, name: &str| for_names(pattern).unwrap().is_match(name);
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
    fn invalid_or_too_deep_pattern_is_refused() {
        let deep = format!("{}a{}", "(".repeat(60), ")".repeat(60));
        for pattern in ["(", "a)|(b", "a\\", r"\p{Nothing}", "a{1000000}", &deep] {
            assert!(matches!(for_names(pattern), Err(PatternError::Invalid(_))), "{pattern}");
        }
    }

    #[test]
    fn costly_pattern_is_refused_before_it_is_compiled() {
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
