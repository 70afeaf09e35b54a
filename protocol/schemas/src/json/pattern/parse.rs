//! The syntax of regular expressions. Where ECMA-262 and Java differ, ECMA-262 wins.

use std::collections::HashMap;

use regex_syntax::hir::{Class, HirKind};

use super::PatternError::{self, Invalid, Unsupported};
use crate::limits::Budget;

/// The deepest nesting of groups. Parsing and matching recurse on it.
const MAX_GROUP_DEPTH: usize = 32;
/// What a Unicode property takes from the budget. The largest ones have about 800 ranges.
const PROPERTY_STEPS: usize = 2000;

const DIGITS: &str = "09";
const WORD: &str = "09AZ__az";
const LINE_ENDS: &str = "\n\n\r\r\u{2028}\u{2029}";
const SPACES: &str = "\t\r  \u{a0}\u{a0}\u{1680}\u{1680}\u{2000}\u{200a}\u{2028}\u{2029}\
    \u{202f}\u{202f}\u{205f}\u{205f}\u{3000}\u{3000}\u{feff}\u{feff}";
/// Java's names for sets of ASCII.
const POSIX: [(&str, &str); 11] = [
    ("ASCII", "\0\x7f"),
    ("Alnum", "09AZaz"),
    ("Alpha", "AZaz"),
    ("Blank", "\t\t  "),
    ("Digit", DIGITS),
    ("Graph", "!~"),
    ("Lower", "az"),
    ("Print", " ~"),
    ("Punct", "!/:@[`{~"),
    ("Upper", "AZ"),
    ("XDigit", "09AFaf"),
];

pub(super) enum Expression {
    Character(Set),
    Anchor(Anchor),
    Sequence(Vec<Self>),
    /// At least one.
    Choice(Vec<Self>),
    /// Groups count from 0.
    Group(usize, Box<Self>),
    Backreference(usize),
    Look(Look, Box<Self>),
    Repeat(Repeat, Box<Self>),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Repeat {
    pub(super) min: usize,
    pub(super) max: usize,
    pub(super) is_greedy: bool,
}

/// A part that is matched once, without backtracking into it. The flag says whether it must match.
#[derive(Debug, Clone, Copy)]
pub(super) enum Look {
    Ahead(bool),
    Behind(bool),
    Atomic,
}

impl Look {
    pub(super) fn reads_backward(self, outside: bool) -> bool {
        match self {
            Self::Ahead(_) => false,
            Self::Behind(_) => true,
            Self::Atomic => outside,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Anchor {
    Start,
    End,
    LineStart,
    LineEnd,
    /// At the end, or before a line feed there.
    LastLineEnd,
    WordBoundary(bool),
}

impl Anchor {
    pub(super) fn holds(self, text: &str, at: usize) -> bool {
        let (before, after) = (text.as_bytes()[..at].last(), text.as_bytes().get(at));
        let is_word =
            |it: Option<&u8>| it.is_some_and(|it| it.is_ascii_alphanumeric() || *it == b'_');
        match self {
            Self::Start => before.is_none(),
            Self::End => after.is_none(),
            Self::LineStart => matches!(before, None | Some(b'\n' | b'\r')),
            Self::LineEnd => matches!(after, None | Some(b'\n' | b'\r')),
            Self::LastLineEnd => matches!(&text[at..], "" | "\n"),
            Self::WordBoundary(wanted) => (is_word(before) != is_word(after)) == wanted,
        }
    }
}

/// Inclusive ranges of code points, which ascend and do not overlap.
#[derive(Debug, Default)]
pub(super) struct Set(Vec<(u32, u32)>);

impl Set {
    pub(super) fn contains(&self, character: char) -> bool {
        let point = u32::from(character);
        self.0.get(self.0.partition_point(|range| range.1 < point)).is_some_and(|it| it.0 <= point)
    }

    fn new(mut ranges: Vec<(u32, u32)>) -> Self {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            kept.1 = if overlaps { kept.1.max(next.1) } else { kept.1 };
            overlaps
        });
        Self(ranges)
    }

    /// `ends` has the first and the last character of each range.
    fn of(ends: &str) -> Self {
        let ends: Vec<u32> = ends.chars().map(u32::from).collect();
        Self(ends.chunks(2).map(|range| (range[0], range[1])).collect())
    }

    fn negated_if(self, is_negated: bool) -> Self {
        if !is_negated {
            return self;
        }
        let mut gaps = Vec::new();
        let mut start = 0;
        for (first, last) in self.0 {
            gaps.extend((first > start).then(|| (start, first - 1)));
            start = last + 1;
        }
        gaps.push((start, start.max(char::MAX.into())));
        Self(gaps)
    }

    /// With both cases of its ASCII letters, which is what `(?i)` means in Java.
    fn folded(mut self) -> Self {
        for letter in
            ('a'..='z').chain('A'..='Z').filter(|it| self.contains(*it)).collect::<Vec<_>>()
        {
            let other = u32::from(letter) ^ 0x20;
            self.0.push((other, other));
        }
        Self::new(self.0)
    }
}

/// One character, or a set such as `\d`.
enum Item {
    Point(u32),
    Set(Set),
}

impl Item {
    fn ranges(self) -> Vec<(u32, u32)> {
        match self {
            Self::Point(point) => vec![(point, point)],
            Self::Set(set) => set.0,
        }
    }
}

type Parsed<T> = Result<T, PatternError>;

/// Returns the expression, and the number of groups if it has a backreference, or else 0.
pub(super) fn parse(text: &str, budget: &mut Budget) -> Parsed<(Expression, usize)> {
    let flags = Flags::default();
    let names = HashMap::new();
    let mut parser = Parser { rest: text, budget, flags, names, groups: 0, referenced: 0 };
    let expression = parser.choice(0)?;
    if !parser.rest.is_empty() {
        return Err(Invalid("a ) has no ("));
    } else if parser.referenced > parser.groups {
        return Err(Unsupported("a reference to a group that does not exist"));
    }
    Ok((expression, if parser.referenced > 0 { parser.groups } else { 0 }))
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_all: bool,
}

struct Parser<'a> {
    rest: &'a str,
    budget: &'a mut Budget,
    flags: Flags,
    names: HashMap<&'a str, usize>,
    groups: usize,
    /// How many groups the backreferences need.
    referenced: usize,
}

impl<'a> Parser<'a> {
    fn take(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn next(&mut self) -> Parsed<char> {
        let character = self.rest.chars().next().ok_or(Invalid("it ends too early"))?;
        self.rest = &self.rest[character.len_utf8()..];
        Ok(character)
    }

    /// The text before `end`, which is skipped.
    fn until(&mut self, end: char) -> Parsed<&'a str> {
        let (text, rest) = self.rest.split_once(end).ok_or(Invalid("it ends too early"))?;
        self.rest = rest;
        Ok(text)
    }

    fn decimal(&mut self) -> Option<usize> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(usize::MAX))
    }

    fn choice(&mut self, depth: usize) -> Parsed<Expression> {
        if depth > MAX_GROUP_DEPTH {
            return Err(Unsupported("groups that are nested too deeply"));
        }
        let mut choices = Vec::new();
        let mut parts = Vec::new();
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            if self.take("|") {
                choices.push(Expression::Sequence(std::mem::take(&mut parts)));
            } else {
                let atom = self.atom(depth)?;
                parts.push(self.repeated(atom)?);
            }
        }
        choices.push(Expression::Sequence(parts));
        Ok(Expression::Choice(choices))
    }

    fn repeated(&mut self, atom: Expression) -> Parsed<Expression> {
        let counts = [("*", 0, usize::MAX), ("+", 1, usize::MAX), ("?", 0, 1)];
        let symbol = counts.into_iter().find(|it| self.take(it.0)).map(|it| (it.1, it.2));
        let Some((min, max)) = symbol.or_else(|| self.counts()) else { return Ok(atom) };
        if min > max {
            return Err(Invalid("the counts of a repetition are in the wrong order"));
        }
        let is_greedy = !self.take("?");
        let repeat = Expression::Repeat(Repeat { min, max, is_greedy }, atom.into());
        let is_possessive = is_greedy && self.take("+");
        Ok(if is_possessive { Expression::Look(Look::Atomic, repeat.into()) } else { repeat })
    }

    /// `{2}`, `{2,}` or `{2,5}`. Any other `{` is a character.
    fn counts(&mut self) -> Option<(usize, usize)> {
        let before = self.rest;
        if self.take("{")
            && let Some(min) = self.decimal()
        {
            let max = if self.take(",") { self.decimal().unwrap_or(usize::MAX) } else { min };
            if self.take("}") {
                return Some((min, max));
            }
        }
        self.rest = before;
        None
    }

    fn atom(&mut self, depth: usize) -> Parsed<Expression> {
        let Flags { is_multiline, dot_matches_all, .. } = self.flags;
        Ok(match self.next()? {
            '(' => self.group(depth)?,
            '[' => Expression::Character(self.class()?),
            '\\' => self.escaped_atom()?,
            '^' => Expression::Anchor(if is_multiline { Anchor::LineStart } else { Anchor::Start }),
            '$' => Expression::Anchor(if is_multiline { Anchor::LineEnd } else { Anchor::End }),
            '.' => {
                let excluded = if dot_matches_all { "" } else { LINE_ENDS };
                Expression::Character(Set::of(excluded).negated_if(true))
            }
            '*' | '+' | '?' => return Err(Invalid("a repetition has nothing to repeat")),
            other => Expression::Character(self.set(Item::Point(other.into()).ranges())),
        })
    }

    fn set(&self, ranges: Vec<(u32, u32)>) -> Set {
        if self.flags.ignores_case { Set::new(ranges).folded() } else { Set::new(ranges) }
    }

    fn group(&mut self, depth: usize) -> Parsed<Expression> {
        let looks = [
            ("?=", Look::Ahead(true)),
            ("?!", Look::Ahead(false)),
            ("?<=", Look::Behind(true)),
            ("?<!", Look::Behind(false)),
            ("?>", Look::Atomic),
        ];
        let look = looks.into_iter().find(|(prefix, _)| self.take(prefix));
        let outer_flags = self.flags;
        let mut group = None;
        if look.is_none() {
            if self.take("?<") || self.take("?P<") {
                let name = self.until('>')?;
                self.names.insert(name, self.groups);
                group = Some(self.groups);
            } else if !self.take("?") {
                group = Some(self.groups);
            } else if self.read_flags()? == ')' {
                return Ok(Expression::Sequence(Vec::new()));
            }
        }
        self.groups += usize::from(group.is_some());
        let body = self.choice(depth + 1)?;
        self.flags = outer_flags;
        if !self.take(")") {
            return Err(Invalid("a ( has no )"));
        }
        Ok(match (look, group) {
            (Some((_, look)), _) => Expression::Look(look, body.into()),
            (_, Some(group)) => Expression::Group(group, body.into()),
            _ => body,
        })
    }

    /// Returns the character that ends them.
    fn read_flags(&mut self) -> Parsed<char> {
        let mut value = true;
        loop {
            match self.next()? {
                end @ (':' | ')') => return Ok(end),
                '-' => value = false,
                'i' => self.flags.ignores_case = value,
                'm' => self.flags.is_multiline = value,
                's' => self.flags.dot_matches_all = value,
                'd' | 'u' | 'x' | 'U' => return Err(Unsupported("a flag other than i, m and s")),
                _ => return Err(Invalid("a group has an unknown flag")),
            }
        }
    }

    fn escaped_atom(&mut self) -> Parsed<Expression> {
        let anchors = [
            ("b", Anchor::WordBoundary(true)),
            ("B", Anchor::WordBoundary(false)),
            ("A", Anchor::Start),
            ("z", Anchor::End),
            ("Z", Anchor::LastLineEnd),
        ];
        if let Some((_, anchor)) = anchors.into_iter().find(|(name, _)| self.take(name)) {
            return Ok(Expression::Anchor(anchor));
        }
        let group = if self.take("k<") {
            let name = self.until('>')?;
            *self.names.get(name).ok_or(Unsupported("a reference to a later group"))?
        } else if !self.rest.starts_with('0')
            && let Some(number) = self.decimal()
        {
            number - 1
        } else {
            let item = self.escape()?;
            return Ok(Expression::Character(self.set(item.ranges())));
        };
        if self.flags.ignores_case {
            return Err(Unsupported("a backreference that ignores case"));
        }
        self.referenced = self.referenced.max(group + 1);
        Ok(Expression::Backreference(group))
    }

    fn class(&mut self) -> Parsed<Set> {
        let is_negated = self.take("^");
        let mut ranges = Vec::new();
        while !self.take("]") {
            if self.rest.starts_with("&&[") {
                return Err(Unsupported("an intersection of classes"));
            }
            let first = self.class_item()?;
            if self.rest.starts_with("-]") || !self.take("-") {
                ranges.extend(first.ranges());
                continue;
            }
            match (first, self.class_item()?) {
                (Item::Point(first), Item::Point(last)) if first <= last => {
                    ranges.push((first, last));
                }
                (Item::Point(_), Item::Point(_)) => {
                    return Err(Invalid("the ends of a range are in the wrong order"));
                }
                (first, last) => {
                    ranges.extend(
                        [first, Item::Point('-'.into()), last].into_iter().flat_map(Item::ranges),
                    );
                }
            }
        }
        Ok(self.set(ranges).negated_if(is_negated))
    }

    fn class_item(&mut self) -> Parsed<Item> {
        match self.next()? {
            '\\' => self.escape(),
            other => Ok(Item::Point(other.into())),
        }
    }

    /// What follows a backslash, both inside and outside of a class.
    fn escape(&mut self) -> Parsed<Item> {
        let letter = self.next()?;
        let set = |set: Set| Ok(Item::Set(set.negated_if(letter.is_ascii_uppercase())));
        Ok(Item::Point(match letter {
            'd' | 'D' => return set(Set::of(DIGITS)),
            'w' | 'W' => return set(Set::of(WORD)),
            's' | 'S' => return set(Set::of(SPACES)),
            'p' | 'P' => return set(self.property()?),
            '0' if !self.rest.starts_with(|it: char| it.is_ascii_digit()) => 0,
            'b' => 0x08,
            't' => 0x09,
            'n' => 0x0a,
            'v' => 0x0b,
            'f' => 0x0c,
            'r' => 0x0d,
            'c' => u32::from(self.next()?) % 32,
            'x' => self.code_point(2)?,
            'u' => match self.code_point(4)? {
                high @ 0xd800..0xdc00 if self.take("\\u") => match self.code_point(4)? {
                    low @ 0xdc00..0xe000 => 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00),
                    _ => return Err(Unsupported("half of a surrogate pair")),
                },
                point => point,
            },
            _ if letter.is_ascii_alphanumeric() => return Err(Unsupported("an unknown escape")),
            other => other.into(),
        }))
    }

    /// `length` hexadecimal digits, or any number of them in braces.
    fn code_point(&mut self, length: usize) -> Parsed<u32> {
        let invalid = Invalid("an escape has no valid code point");
        let digits;
        if self.take("{") {
            digits = self.until('}')?;
        } else {
            (digits, self.rest) = self.rest.split_at_checked(length).ok_or(invalid)?;
        }
        u32::from_str_radix(digits, 16).ok().filter(|it| *it <= char::MAX.into()).ok_or(invalid)
    }

    fn property(&mut self) -> Parsed<Set> {
        let name = if self.take("{") { self.until('}')?.to_owned() } else { self.next()?.into() };
        if let Some((_, ends)) = POSIX.iter().find(|(posix, _)| *posix == name) {
            return Ok(Set::of(ends));
        }
        self.budget.spend(PROPERTY_STEPS)?;
        let parsed = regex_syntax::parse(&format!("\\p{{{name}}}"));
        match parsed.as_ref().map(regex_syntax::hir::Hir::kind) {
            Ok(HirKind::Class(Class::Unicode(class))) => {
                Ok(Set(class.iter().map(|it| (it.start().into(), it.end().into())).collect()))
            }
            _ => Err(Unsupported("a Unicode property other than a general category")),
        }
    }
}
