//! `ssl.principal.mapping.rules` (KIP-371): from the subject of a certificate to the name of a user.
//!
//! The patterns are Java's. A rule must give the name that it gives in Kafka, so whatever our regular
//! expressions would read differently is translated or rejected. Text that is no rule and a reference to a
//! missing group are errors.
//!
//! `SPIFFE:domain` is our own rule. No other rule reads the URI of a certificate.

use std::str::{Chars, FromStr};

use regex_automata::meta::Regex;
use regex_automata::util::syntax;
use regex_automata::{Input, PatternID};

/// Java's `.` does not match these, and its `$` matches before them.
const LINE_ENDS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];
/// In Java, `\p{NAME}` of these has only ASCII characters.
const POSIX_CLASSES: [&str; 13] = [
    "ASCII", "Alnum", "Alpha", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct",
    "Space", "Upper", "XDigit",
];

#[derive(Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace(Box<Replacement>),
    /// Accepts the SPIFFE IDs of this trust domain as names.
    Spiffe(String),
}

#[derive(Debug)]
struct Replacement {
    /// The pattern, for the whole subject.
    whole: Regex,
    pattern: Regex,
    pieces: Vec<Piece>,
    case: Option<Case>,
}

/// Converts a name to lower or upper case.
type Case = fn(&str) -> String;

#[derive(Clone, Copy, Debug)]
enum Piece {
    Literal(char),
    Group(usize),
}

impl FromStr for MappingRules {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|it: char| it == ',' || it.is_whitespace());
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let (rule, after) =
                first_rule(rest).map_err(|reason| format!("{reason}, at: {rest}"))?;
            rules.push(rule);
            rest = after;
        }
    }
}

impl MappingRules {
    /// The name that the first matching rule gives a certificate with this subject and, if it has exactly
    /// one, this URI. A subject with a line end matches none.
    pub fn apply(&self, subject: &str, uri: Option<&str>) -> Option<String> {
        if subject.contains(LINE_ENDS) {
            return None;
        }
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(rule) => rule.whole.is_match(subject).then(|| rule.apply(subject)),
            Rule::Spiffe(domain) => uri.filter(|uri| is_workload(uri, domain)).map(str::to_owned),
        })
    }
}

/// Whether a URI is the SPIFFE ID of a workload in a trust domain. The syntax allows one spelling of each ID.
fn is_workload(uri: &str, domain: &str) -> bool {
    let is_segment = |it: &str| !["", ".", ".."].contains(&it) && it.chars().all(is_spiffe_char);
    let parts = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/'));
    parts.is_some_and(|(own, path)| own == domain && path.split('/').all(is_segment))
}

fn is_spiffe_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || ".-_".contains(character)
}

impl Replacement {
    /// Like Java's `replaceAll`: it searches anew, and also replaces an empty match after another match.
    fn apply(&self, subject: &str) -> String {
        let mut captures = self.pattern.create_captures();
        let mut name = String::new();
        let mut copied = 0;
        let mut from = 0;
        while from <= subject.len() {
            self.pattern.search_captures(&Input::new(subject).range(from..), &mut captures);
            let Some(found) = captures.get_match() else { break };
            name.push_str(&subject[copied..found.start()]);
            for piece in &self.pieces {
                match *piece {
                    Piece::Literal(character) => name.push(character),
                    Piece::Group(index) => {
                        name.push_str(
                            captures.get_group(index).map_or("", |it| &subject[it.range()]),
                        );
                    }
                }
            }
            copied = found.end();
            let next = subject[copied..].chars().next().map_or(1, char::len_utf8);
            from = if found.is_empty() { copied + next } else { copied };
        }
        name.push_str(&subject[copied..]);
        self.case.map_or_else(|| name.clone(), |case| case(&name))
    }
}

/// Parses the rule at the start of a text. Returns it with the rest.
fn first_rule(text: &str) -> Result<(Rule, &str), String> {
    const EXPECTED: &str = "expected DEFAULT or RULE:pattern/replacement/[LU] or SPIFFE:domain";
    let (rule, rest) = if let Some(rest) = text.strip_prefix("DEFAULT") {
        (Rule::Default, rest)
    } else if let Some(text) = text.strip_prefix("SPIFFE:") {
        let rest = text.trim_start_matches(|it: char| is_spiffe_char(it) && !it.is_uppercase());
        let domain = &text[..text.len() - rest.len()];
        if domain.is_empty() {
            return Err("expected a trust domain in lower case after SPIFFE:".to_owned());
        }
        (Rule::Spiffe(domain.to_owned()), rest)
    } else {
        let (pattern, rest) = text.strip_prefix("RULE:").and_then(until_slash).ok_or(EXPECTED)?;
        let (replacement, rest) = until_slash(rest).ok_or(EXPECTED)?;
        let (case, rest): (Option<Case>, _) = match rest.split_at_checked(1) {
            Some(("L", rest)) => (Some(str::to_lowercase), rest),
            Some(("U", rest)) => (Some(str::to_uppercase), rest),
            _ => (None, rest),
        };
        let translated = translate(pattern)?;
        let pattern = compile(&translated)?;
        let whole = compile(&format!(r"\A(?:{translated})\z"))?;
        let pieces = pieces(replacement, &pattern)?;
        (Rule::Replace(Box::new(Replacement { whole, pattern, pieces, case })), rest)
    };
    let rest = rest.trim_start();
    if rest.is_empty() || rest.starts_with(',') {
        Ok((rule, rest))
    } else {
        Err(EXPECTED.to_owned())
    }
}

/// Splits a text at the first slash that is not escaped.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|character| {
        let is_end = character == '/' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    })
}

/// Without Unicode, `\w`, `\d`, `\s`, `\b` and `(?i)` are about ASCII, as in Java.
fn compile(pattern: &str) -> Result<Regex, String> {
    let built = Regex::builder().syntax(syntax::Config::new().unicode(false)).build(pattern);
    built.map_err(|error| {
        let text = error.syntax_error().map_or_else(|| error.to_string(), ToString::to_string);
        let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!("cannot read the pattern: {reason}")
    })
}

/// Translates a pattern of Java's for [`compile`]. Unicode is turned on for what can match more than ASCII.
fn translate(pattern: &str) -> Result<String, String> {
    let mut text = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        match character {
            '.' => text.push_str("(?u:.)"),
            '[' => text.push_str(&widened(class(&mut characters)?)),
            '\\' if rest.starts_with('Q') => {
                let (quoted, rest) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                text.extend(quoted.chars().map(literal));
                characters = rest.chars();
            }
            '\\' => text.push_str(&widened(escape(&mut characters)?)),
            '*' | '+' | '?' | '}' if rest.starts_with('+') => {
                return Err("possessive quantifiers are not supported".to_owned());
            }
            '(' if rest.starts_with('?') && !rest.starts_with("?<") => {
                let flags = rest[1..].split([':', ')']).next().unwrap_or_default();
                if !flags.chars().all(|flag| "ims-".contains(flag)) {
                    return Err(
                        "look-around and flags other than i, m and s are not supported".to_owned()
                    );
                }
                text.push('(');
            }
            _ => text.push(character),
        }
    }
    Ok(text)
}

/// Turns Unicode on for a class that needs it.
fn widened(class: String) -> String {
    let is_wide = !class.is_ascii() || ["[^", r"\p", r"\P"].iter().any(|it| class.contains(it));
    if is_wide { format!("(?u:{class})") } else { class }
}

/// Translates a class, after its opening bracket.
fn class(characters: &mut Chars<'_>) -> Result<String, String> {
    let mut text = "[".to_owned();
    loop {
        let character = characters.next();
        let rest = characters.as_str();
        match character.ok_or("a class is not closed")? {
            '\\' => text.push_str(&escape(characters)?),
            ']' if text != "[" && text != "[^" => return Ok(text + "]"),
            '[' => return Err("nested classes are not supported".to_owned()),
            '-' if rest.starts_with('-') => return Err("write \\- for a hyphen".to_owned()),
            special @ (']' | '~') => text.push_str(&literal(special)),
            other => text.push(other),
        }
    }
}

/// Translates an escape, after its backslash. The result is valid inside a class, too.
fn escape(characters: &mut Chars<'_>) -> Result<String, String> {
    let letter = characters.next().ok_or("a pattern ends with a backslash")?;
    let posix = |name: &str| {
        format!("[{}[:{}:]]", if letter.is_uppercase() { "^" } else { "" }, name.to_lowercase())
    };
    let rest = characters.as_str();
    Ok(match letter {
        'd' | 'D' => posix("digit"),
        's' | 'S' => posix("space"),
        'w' | 'W' => posix("word"),
        'p' | 'P' => {
            let name = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
            let (name, rest) = name.ok_or("expected \\p{NAME}")?;
            *characters = rest.chars();
            if POSIX_CLASSES.contains(&name) {
                posix(name)
            } else {
                format!("\\{letter}{{{name}}}")
            }
        }
        'x' | 'u' => {
            let digits = rest.split_at_checked(if letter == 'x' { 2 } else { 4 });
            let (digits, rest) = digits.unwrap_or_default();
            *characters = rest.chars();
            let code = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32);
            literal(code.ok_or("expected \\xHH or \\uHHHH")?)
        }
        'A' | 'z' | 'b' | 'a' | 'f' | 'n' | 'r' | 't' => format!("\\{letter}"),
        _ if letter.is_ascii_alphanumeric() => return Err(format!("\\{letter} is not supported")),
        _ => literal(letter),
    })
}

fn literal(character: char) -> String {
    if character.is_ascii() { format!("\\x{:02x}", u32::from(character)) } else { character.into() }
}

/// Parses a replacement as `Matcher.appendReplacement` does: `$1`, `${name}`, and a backslash before a
/// literal character.
fn pieces(replacement: &str, pattern: &Regex) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut characters = replacement.chars();
    while let Some(character) = characters.next() {
        pieces.push(match character {
            '\\' => Piece::Literal(characters.next().ok_or("a replacement ends with a backslash")?),
            '$' => {
                let group = group(characters.as_str(), pattern);
                let (index, rest) = group.ok_or("a $ must name a group of the pattern")?;
                characters = rest.chars();
                Piece::Group(index)
            }
            _ => Piece::Literal(character),
        });
    }
    Ok(pieces)
}

/// The group that a text starts with, and the rest. A number has as many digits as name a group.
fn group<'a>(text: &'a str, pattern: &Regex) -> Option<(usize, &'a str)> {
    if let Some(named) = text.strip_prefix('{') {
        let (name, rest) = named.split_once('}')?;
        return Some((pattern.group_info().to_index(PatternID::ZERO, name)?, rest));
    }
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let numbers = (1..=digits).filter_map(|end| Some((text[..end].parse().ok()?, &text[end..])));
    numbers.take_while(|(index, _)| *index < pattern.captures_len()).last()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_rule_gives_the_name() {
        for (rules, subject, expected) in [
            ("DEFAULT", "CN=a,O=b", Some("CN=a,O=b")),
            ("RULE:^CN=(.*?),OU=Ops.*$/$1/U, DEFAULT", "CN=ada,OU=Ops,O=b", Some("ADA")),
            ("RULE:^CN=(.*?),OU=Ops.*$/$1/U, DEFAULT", "CN=ada,O=b", Some("CN=ada,O=b")),
            (r"RULE:CN=(?<n>\w+),O=(.+)/${n}\/$20/L", "CN=Ada,O=Ü", Some("ada/ü0")),
            ("RULE:CN=([a-z]+)/$1/", "CN=ada,O=b", None),
            (r"RULE:CN=(\w+)/$1/", "CN=Müller", None),
            ("RULE:(?i)CN=sam/x/", "CN=ſam", None),
            ("RULE:^.*CN=([a-z]+).*$/$1/", r"CN=mallory,O=x\,CN\=admin", Some("mallory")),
            ("RULE:^.*CN=([a-z]+).*$/$1/", "CN=first,CN=last", Some("last")),
            ("RULE:(.*)/<$1>/", "CN=a", Some("<CN=a><>")),
            ("DEFAULT", "CN=a\n", None),
            ("", "CN=a", None),
        ] {
            let name = rules.parse::<MappingRules>().unwrap().apply(subject, None);
            assert_eq!(name.as_deref(), expected, "{rules} on {subject}");
        }
    }

    #[test]
    fn spiffe_rule_matches_only_workloads_of_its_trust_domain() {
        let rules: MappingRules = "SPIFFE:a.example, SPIFFE:b.example".parse().unwrap();
        for (uri, is_accepted) in [
            ("spiffe://a.example/ns/shop/sa/Billing_1", true),
            ("spiffe://b.example/x", true),
            ("spiffe://a.example", false),
            ("spiffe://a.example/", false),
            ("spiffe://a.example.org/x", false),
            ("spiffe://a.example@c.example/x", false),
            ("spiffe://c.example/a.example/x", false),
            ("spiffe://a.example/x/../y", false),
            ("spiffe://a.example/%78", false),
            ("https://a.example/x", false),
        ] {
            let name = rules.apply("O=SPIRE,C=US", Some(uri));
            assert_eq!(name.as_deref(), is_accepted.then_some(uri), "{uri}");
        }
        assert_eq!(rules.apply("spiffe://a.example/x", None), None);
    }

    #[test]
    fn rule_that_would_be_read_differently_is_rejected() {
        for (rules, reason) in [
            ("RULE:CN=(.*)/$1", "expected DEFAULT or RULE"),
            ("RULE:a/b/X", "expected DEFAULT or RULE"),
            ("SPIFFE:", "expected a trust domain"),
            ("SPIFFE:*", "expected a trust domain"),
            ("SPIFFE:acme.example/ns", "or SPIFFE:domain"),
            ("DEFAULT,default", "at: default"),
            ("RULE:(a)/$2/", "must name a group"),
            ("RULE:(?!a).*/b/", "look-around"),
            ("RULE:(?<!a).*/b/", "look-around"),
            (r"RULE:(a)\1/b/", r"\1 is not supported"),
            ("RULE:a*+a/b/", "possessive"),
            ("RULE:[[:alpha:]]/b/", "nested"),
            ("RULE:a)(b/c/", "cannot read the pattern"),
        ] {
            let error = rules.parse::<MappingRules>().unwrap_err();
            assert!(error.contains(reason), "{rules}: {error}");
        }
    }
}
