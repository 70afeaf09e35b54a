//! `LIKE` and regular expressions. Neither backtracks without a bound: a search takes at most the length of
//! the text times that of the pattern, and is charged for that.

use std::sync::Arc;

use regex_automata::meta::{Config, Regex};
use regex_automata::util::primitives::NonMaxUsize;
use regex_automata::{Input, Span};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind};

use super::functions::Param::{self, Text};
use super::functions::text::to_case;
use super::functions::{Args, ArgumentRejection, Body, Function, Prepared};
use super::{Outcome, Run};
use crate::value::json::write_string;
use crate::value::{Arena, Failure, Value};

const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 128 << 10;
/// The memory for the states that matching builds, in each thread and direction.
const STATES_BYTES_MAX: usize = 64 << 10;
/// The compiler recurses on groups and repetitions.
const NESTING_MAX: u32 = 32;
/// `\1` to `\9`, and the whole match.
const GROUPS_MAX: usize = 10;
/// Ignoring case expands a range character by character.
const FOLDED_RANGE_END_MAX: char = '\u{7ff}';

const THREE: &[Param] = &[Text; 3];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new("like", THREE, |args| like(args, false)).optional(1),
    Function::new("ilike", THREE, |args| like(args, true)).optional(1),
    Function::with_body("similar_to", THREE, Body::Prepared(similar_to)).optional(1),
    regex("regexp_like", THREE, |args| prepare(args, 2, "i", is_match)),
    regex("regexp_match", THREE, |args| prepare(args, 2, "i", groups)),
    regex("regexp_replace", &[Text; 4], |args| prepare(args, 3, "gi", replace)),
    regex("regexp_split_to_array", THREE, |args| prepare(args, 2, "i", split)),
    regex("regexp_substr", &[Text; 2], |args| prepare(args, 2, "", first)).optional(0),
    regex("regexp_count", &[Text; 2], |args| prepare(args, 2, "", count)).optional(0),
];

type Constants<'s, 'a> = &'s [Option<Value<'a>>];

const fn regex(
    name: &'static str,
    params: &'static [Param],
    prepare: fn(Constants<'_, '_>) -> Result<Prepared, ArgumentRejection>,
) -> Function {
    Function::with_body(name, params, Body::Prepared(prepare)).optional(1)
}

/// After a mismatch, only the last `%` takes one more character: earlier ones cannot help.
fn like<'a>(args: Args<'_, 'a>, ignores_case: bool) -> Outcome<'a> {
    let mut escapes = args.text_at(2).unwrap_or("\\").chars();
    let (escape, None) = (escapes.next(), escapes.next()) else {
        return Err(Failure::new("the escape must be one character"));
    };
    let fold = |it: char| if ignores_case { to_case(it, false) } else { it };
    let (mut text, mut pattern) = (args.text(0).chars(), args.text(1).chars());
    let mut retry = None;
    loop {
        let is_matched = match pattern.next() {
            Some(symbol) if Some(symbol) == escape => {
                let ended = || Failure::new("the pattern ends with its escape character");
                Some(fold(pattern.next().ok_or_else(ended)?)) == text.next().map(fold)
            }
            Some('%') if pattern.as_str().is_empty() => return Ok(Value::Bool(true)),
            Some('%') => {
                retry = Some((text.clone(), pattern.clone()));
                true
            }
            Some('_') => text.next().is_some(),
            Some(symbol) => Some(fold(symbol)) == text.next().map(fold),
            None if text.as_str().is_empty() => return Ok(Value::Bool(true)),
            None => false,
        };
        if !is_matched {
            let Some((start, rest)) = &mut retry else { return Ok(Value::Bool(false)) };
            args.arena.charge(rest.as_str().len() - pattern.as_str().len())?;
            if start.next().is_none() {
                return Ok(Value::Bool(false));
            }
            (text, pattern) = (start.clone(), rest.clone());
        }
    }
}

/// A compiled regular expression.
struct Pattern {
    regex: Regex,
    /// How many places of the expression a search may be at, at once.
    positions: usize,
    /// The longest match in bytes, if there is one.
    length_max: Option<usize>,
    /// The flag `g`.
    is_global: bool,
}

type Groups = [Option<NonMaxUsize>; 2 * GROUPS_MAX];
type Apply = for<'s, 'a> fn(&Pattern, Args<'s, 'a>) -> Outcome<'a>;

fn constant<'a>(
    args: Constants<'_, 'a>,
    index: usize,
) -> Result<Option<&'a str>, ArgumentRejection> {
    match args.get(index) {
        None => Ok(None),
        Some(Some(Value::Text(text))) => Ok(Some(text)),
        Some(_) => {
            let message = "a regular expression and its flags must be constant";
            Err((index, message.into(), "write a text in quotes; LIKE also takes a field"))
        }
    }
}

fn prepare(
    args: Constants<'_, '_>,
    flags_at: usize,
    known: &str,
    apply: Apply,
) -> Result<Prepared, ArgumentRejection> {
    let flags = constant(args, flags_at)?.unwrap_or_default();
    if let Some(flag) = flags.chars().find(|flag| !known.contains(*flag)) {
        let help = "i ignores case, and g replaces all matches";
        return Err((flags_at, format!("this function has no flag {flag}"), help));
    }
    build(constant(args, 1)?.unwrap_or_default(), flags, apply)
}

fn build(text: &str, flags: &str, apply: Apply) -> Result<Prepared, ArgumentRejection> {
    let invalid = |reason: &dyn std::fmt::Display| {
        // The last line has the reason; those before it repeat the expression.
        let reason = reason.to_string();
        let reason = reason.lines().last().unwrap_or_default().trim_start_matches("error: ");
        let help = "simplify it; there are no back references and no lookaround";
        (1, format!("the regular expression is not valid: {reason}"), help)
    };
    if text.len() > PATTERN_BYTES_MAX {
        return Err(invalid(&format_args!("it is longer than {PATTERN_BYTES_MAX} bytes")));
    }
    let ignores_case = flags.contains('i') || text.starts_with("(?i)");
    let text =
        translate(text.trim_start_matches("(?i)"), ignores_case).map_err(|it| invalid(&it))?;
    let mut parser = ParserBuilder::new();
    parser.nest_limit(NESTING_MAX).case_insensitive(ignores_case).dot_matches_new_line(true);
    let hir = parser.build().parse(&text).map_err(|error| invalid(&error))?;
    let config = Config::new().nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let regex = Regex::builder()
        .configure(config.hybrid_cache_capacity(STATES_BYTES_MAX))
        .build_from_hir(&hir)
        .map_err(|_| invalid(&"it is too large"))?;
    if regex.captures_len() > GROUPS_MAX {
        return Err(invalid(&"it has more than 9 groups: start the others with (?:"));
    }
    let positions = positions(&hir);
    let length_max = hir.properties().maximum_len();
    let bytes = regex.memory_usage();
    let pattern = Pattern { regex, positions, length_max, is_global: flags.contains('g') };
    let run: Run = Arc::new(move |values, arena| {
        let args = Args { values, arena };
        arena.charge(args.text(0).len().saturating_mul(pattern.positions) / 2)?;
        apply(&pattern, args)
    });
    Ok((run, bytes))
}

fn positions(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(it) => {
            positions(&it.sub).saturating_mul(it.max.unwrap_or(it.min).max(1) as usize)
        }
        kind => kind.subs().iter().map(positions).fold(1, usize::saturating_add),
    }
}

/// From PostgreSQL's syntax to the library's. Classes are ASCII, so that they compile quickly and stay small.
fn translate(text: &str, ignores_case: bool) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text.chars();
    // Where the content of the open bracket starts.
    let mut bracket = None;
    let too_wide = || Err("a class is too wide to ignore case".to_owned());
    while let Some(symbol) = rest.next() {
        match (symbol, bracket) {
            ('\\', _) => match rest.next().ok_or("it ends with a backslash")? {
                'D' | 'S' | 'W' if bracket.is_some() && ignores_case => return too_wide(),
                class @ ('d' | 's' | 'w' | 'D' | 'S' | 'W') => {
                    out.push_str(if class.is_uppercase() { "[^" } else { "[" });
                    out.push_str(match class.to_ascii_lowercase() {
                        'd' => "0-9]",
                        's' => "[:space:]]",
                        _ => "[:word:]]",
                    });
                }
                'y' => out.push_str(r"(?-u:\b)"),
                'Y' => out.push_str(r"(?-u:\B)"),
                'm' => out.push_str(r"(?-u:\<)"),
                'M' => out.push_str(r"(?-u:\>)"),
                'Z' => out.push_str(r"\z"),
                known @ ('A' | 'f' | 'n' | 'r' | 't' | 'v') => out.extend(['\\', known]),
                'b' => return Err(r"a word boundary is \y".into()),
                other if other.is_alphanumeric() => {
                    return Err(format!("\\{other} is not supported"));
                }
                other if ignores_case && other > FOLDED_RANGE_END_MAX && out.ends_with('-') => {
                    return too_wide();
                }
                other => regex_syntax::escape_into(other.encode_utf8(&mut [0; 4]), &mut out),
            },
            ('(', None) if rest.as_str().starts_with('?') && !rest.as_str().starts_with("?:") => {
                return Err("a group can only start with ( or (?:".into());
            }
            ('[', None) => {
                out.push('[');
                if let Some(negated) = rest.as_str().strip_prefix('^') {
                    out.push('^');
                    rest = negated.chars();
                }
                bracket = Some(out.len());
            }
            ('[', Some(_)) if rest.as_str().starts_with(':') => {
                let class = rest.as_str()[1..].split_once(":]");
                let class =
                    class.filter(|(name, _)| name.bytes().all(|it| it.is_ascii_lowercase()));
                let (name, after) = class.ok_or("a class is not like [:alpha:]")?;
                out.extend(["[:", name, ":]"]);
                rest = after.chars();
            }
            (']', Some(start)) if out.len() > start => {
                out.push(']');
                bracket = None;
            }
            ('[' | ']' | '&' | '~', Some(_)) => out.extend(['\\', symbol]),
            (_, Some(_)) if ignores_case && symbol > FOLDED_RANGE_END_MAX && out.ends_with('-') => {
                return too_wide();
            }
            _ => out.push(symbol),
        }
    }
    Ok(out)
}

fn similar_to(args: Constants<'_, '_>) -> Result<Prepared, ArgumentRejection> {
    let escape = constant(args, 2)?.unwrap_or("\\").chars().next();
    let mut symbols = constant(args, 1)?.unwrap_or_default().chars();
    let mut regex = "^(?:".to_owned();
    let mut is_in_bracket = false;
    while let Some(symbol) = symbols.next() {
        match symbol {
            _ if Some(symbol) == escape => {
                regex.extend(symbols.next().into_iter().flat_map(|it| ['\\', it]));
            }
            '\\' => regex.push_str(r"\\"),
            _ if is_in_bracket || symbol == '[' => {
                regex.push(symbol);
                is_in_bracket = symbol != ']';
            }
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            '(' => regex.push_str("(?:"),
            '.' | '^' | '$' => regex.extend(['\\', symbol]),
            _ => regex.push(symbol),
        }
    }
    build(&(regex + ")$"), "", is_match)
}

impl Pattern {
    fn find(&self, text: &str, start: usize, groups: &mut Groups) -> Option<Span> {
        let slots = &mut groups[..2 * self.regex.captures_len()];
        self.regex.search_slots(&Input::new(text).range(start..), slots)?;
        Some(Span { start: groups[0]?.get(), end: groups[1]?.get() })
    }

    /// Calls `each` for the matches, in order, until it returns false.
    fn each(
        &self,
        text: &str,
        arena: &Arena,
        each: &mut dyn FnMut(Span, &Groups) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut start = 0;
        let mut groups = [None; 2 * GROUPS_MAX];
        while let Some(found) = self.find(text, start, &mut groups) {
            if !each(found, &groups)? || (found.is_empty() && found.end == text.len()) {
                break;
            }
            start = text.ceil_char_boundary(found.end + usize::from(found.is_empty()));
            // The search may have read beyond its match, and the next one reads that again.
            let again = (text.len() - start).min(self.length_max.unwrap_or(usize::MAX));
            arena.charge(16 + again.saturating_mul(self.positions) / 4)?;
        }
        Ok(())
    }
}

fn group<'a>(text: &'a str, groups: &Groups, index: usize) -> Option<&'a str> {
    Some(&text[groups[2 * index]?.get()..groups[2 * index + 1]?.get()])
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of all that apply a pattern")]
fn is_match<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    Ok(Value::Bool(pattern.regex.is_match(args.text(0))))
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of all that apply a pattern")]
fn first<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    let found = pattern.regex.find(args.text(0));
    Ok(found.map_or(Value::Null, |found| Value::Text(&args.text(0)[found.range()])))
}

fn count<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    let mut count = 0;
    pattern.each(args.text(0), args.arena, &mut |_, _| {
        count += 1;
        Ok(true)
    })?;
    Ok(Value::integer(count))
}

/// The groups of the first match, or the whole match if there are none.
fn groups<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    let text = args.text(0);
    let mut groups = [None; 2 * GROUPS_MAX];
    let count = pattern.regex.captures_len();
    if pattern.find(text, 0, &mut groups).is_none() {
        return Ok(Value::Null);
    }
    let mut out = args.arena.writer();
    out.push('[');
    for index in usize::from(count > 1)..count {
        out.separate();
        group(text, &groups, index).map_or(Value::Null, Value::Text).write_json(&mut out);
    }
    out.push(']');
    out.finish().map(Value::Json)
}

fn replace<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    let text = args.text(0);
    let mut out = args.arena.writer();
    let mut copied = 0;
    pattern.each(text, args.arena, &mut |found, groups| {
        out.push_str(&text[copied..found.start]);
        copied = found.end;
        let mut rest = args.text(2);
        args.arena.charge(rest.len())?;
        while let Some((plain, after)) = rest.split_once('\\') {
            out.push_str(plain);
            let (inserted, length) = match after.as_bytes().first() {
                Some(digit @ b'1'..=b'9') => (group(text, groups, usize::from(digit - b'0')), 1),
                Some(b'&') => (group(text, groups, 0), 1),
                next => (Some("\\"), usize::from(next == Some(&b'\\'))),
            };
            out.push_str(inserted.unwrap_or_default());
            rest = &after[length..];
        }
        out.push_str(rest);
        Ok(pattern.is_global)
    })?;
    out.push_str(&text[copied..]);
    out.finish().map(Value::Text)
}

fn split<'a>(pattern: &Pattern, args: Args<'_, 'a>) -> Outcome<'a> {
    let text = args.text(0);
    let mut out = args.arena.writer();
    let mut copied = 0;
    out.push('[');
    pattern.each(text, args.arena, &mut |found, _| {
        // An empty match splits nothing at an end of the text, or right behind another match.
        if found.start < text.len() && found.end > copied {
            write_string(&text[copied..found.start], &mut out);
            out.push(',');
            copied = found.end;
        }
        Ok(true)
    })?;
    write_string(&text[copied..], &mut out);
    out.push(']');
    out.finish().map(Value::Json)
}
