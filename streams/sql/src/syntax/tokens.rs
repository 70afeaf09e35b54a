//! The tokens of a text.
//!
//! `sqlparser` knows the keywords of a dozen dialects. All but those of our expressions become plain words
//! here, so that it never starts on syntax that we lack, and `user` or `date` can be fields.

use sqlparser::dialect::Dialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{self, Location, Token, TokenWithSpan, Tokenizer, Word};

use crate::error::{Span, SqlError, SqlState};

/// The most bytes of a text.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

/// How deep queries and patterns may be nested.
pub(super) const NESTING_MAX: usize = 12;

/// What can follow a part of a query that is in parentheses.
pub(super) const AFTER_QUERY: &str = ") union intersect except order limit offset fetch";

/// Words that are names only in quotes.
const RESERVED: &str = "and as asc case desc distinct else end false from group having in is join limit \
    not null on or order select then true union when where with";

/// Words that are an alias only after `AS`.
const NOT_ALIASES: &str = "after all at between collate cross define emit except fetch filter for full \
    ilike inner intersect into isnull lateral left like match_recognize natural offset one outer over \
    partition pattern qualify right tablesample using window within";

/// Types whose names have several words.
const LONG_TYPES: [&str; 4] = [
    "character varying",
    "double precision",
    "timestamp with time zone",
    "timestamp without time zone",
];

/// PostgreSQL's rules for names, literals and comments.
#[derive(Debug)]
pub(super) struct Lexical;

impl Dialect for Lexical {
    fn is_identifier_start(&self, ch: char) -> bool {
        ch.is_alphabetic() || ch == '_'
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        ch.is_alphanumeric() || ch == '_'
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        ch == '"'
    }

    fn supports_nested_comments(&self) -> bool {
        true
    }

    fn supports_string_escape_constant(&self) -> bool {
        true
    }
}

/// Whether a prompt can run this text: it ends with a semicolon that is outside of quotes and comments, or it
/// has an error that more lines cannot fix.
pub fn is_complete(text: &str) -> bool {
    match scan(text) {
        Ok(tokens) => tokens.last().is_some_and(|last| last.token == Token::SemiColon),
        Err(Unreadable::Open(_)) => false,
        Err(Unreadable::Invalid(_)) => true,
    }
}

enum Unreadable {
    /// A quote or a comment does not end.
    Open(SqlError),
    Invalid(SqlError),
}

/// The tokens without spaces and comments.
fn scan(text: &str) -> Result<Vec<TokenWithSpan>, Unreadable> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Unreadable::Invalid(
            SqlError::new(
                Span { line: 1, column: 1, length: 1 },
                format_args!(
                    "the text has {} bytes, and the limit is {TEXT_BYTES_MAX}",
                    text.len()
                ),
                "send fewer statements at a time, or join a table instead of a long list of values",
            )
            .with_state(SqlState::ProgramLimitExceeded),
        ));
    }
    let mut tokens = Vec::new();
    if Tokenizer::new(&Lexical, text).tokenize_with_location_into_buf(&mut tokens).is_ok() {
        tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
        return Ok(tokens);
    }
    let start = tokens.last().map_or(Location::new(1, 1), |last| last.span.end);
    let error =
        |message, help| SqlError::new(span_of(tokenizer::Span::new(start, start)), message, help);
    Err(match &text.as_bytes()[offset_of(text, start)..] {
        [b'\'', ..] => Unreadable::Open(error(
            "this text does not end",
            "close it with ', and write '' for a quote within it",
        )),
        [b'"', ..] => Unreadable::Open(error("this name does not end", "close it with \"")),
        [b'/', ..] => Unreadable::Open(error("this comment does not end", "close it with */")),
        [b'$', ..] => Unreadable::Open(error("this text does not end", "write it in ' quotes")),
        [b'.', ..] => Unreadable::Invalid(error(
            "a name that starts with _ needs quotes here",
            "write it like .\"_id\"",
        )),
        _ => Unreadable::Invalid(error(
            "this text does not end, or has an invalid escape",
            "write it in plain ' quotes, where a backslash is an ordinary character",
        )),
    })
}

/// The tokens of a text, with an end token.
pub(super) fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>, SqlError> {
    let scanned = scan(text).map_err(|(Unreadable::Open(it) | Unreadable::Invalid(it))| it)?;
    let scanned = super::qualifiers::remove(&scanned);
    let mut tokens: Vec<TokenWithSpan> = Vec::with_capacity(scanned.len() + 1);
    let mut at = 0;
    while at < scanned.len() {
        let (token, count) = normalize(&scanned[..at], &scanned[at..])?;
        let span = tokenizer::Span::new(scanned[at].span.start, scanned[at + count - 1].span.end);
        tokens.push(TokenWithSpan::new(token, span));
        at += count;
    }
    let end = tokens.last().map_or(Location::new(1, 1), |last| last.span.end);
    tokens.push(TokenWithSpan::new(Token::EOF, tokenizer::Span::new(end, end)));
    Ok(tokens)
}

/// The token that stands for the first ones of `rest`, and their number.
fn normalize(before: &[TokenWithSpan], rest: &[TokenWithSpan]) -> Result<(Token, usize), SqlError> {
    let first = &rest[0];
    let touching = rest.get(1).filter(|next| next.span.start == first.span.end).map(|it| &it.token);
    let operator = |text: &str| (Token::CustomBinaryOperator(text.to_owned()), text.len());
    Ok(match &first.token {
        Token::Number(_, has_suffix) if *has_suffix || matches!(touching, Some(Token::Word(_))) => {
            return Err(SqlError::new(
                span_of(first.span),
                "a letter follows this number",
                "put a space between them, or write a name that starts with a digit in \" quotes",
            ));
        }
        Token::Word(word) if word.value.is_empty() => {
            let help = "write '' for an empty text";
            return Err(SqlError::new(span_of(first.span), "a name cannot be empty", help));
        }
        Token::Word(word) => {
            let is_next = |name: &&str| starts_with(rest.iter(), name);
            let keyword =
                if is_keyword(word, before, rest) { word.keyword } else { Keyword::NoKeyword };
            let (mut value, mut count) = match LONG_TYPES.into_iter().find(is_next) {
                Some(name) => (name.to_owned(), name.split(' ').count()),
                None => (word.value.clone(), 1),
            };
            // Elsewhere, the brackets are an index or belong to a declaration.
            if let [.., cast] = before
                && is_one_of(&cast.token, ":: as")
                && starts_with(rest[count..].iter(), "[ ]")
            {
                value.push_str("[]");
                count += 2;
            }
            (Token::Word(Word { value, quote_style: word.quote_style, keyword }), count)
        }
        Token::Period
            if !rest.get(1).is_some_and(|it| matches!(it.token, Token::Word(_) | Token::Mul)) =>
        {
            let help = "write a field as address.city, and an element as items[1]";
            return Err(SqlError::new(span_of(first.span), "no name follows this dot", help));
        }
        Token::EscapedStringLiteral(text) => (Token::SingleQuotedString(text.clone()), 1),
        Token::DollarQuotedString(text) => (Token::SingleQuotedString(text.value.clone()), 1),
        Token::CaretAt => (operator("^@").0, 1),
        Token::Placeholder(text) if text == "?" => {
            // In the pattern `a?|b`, it is a quantifier.
            let is_apart = before.last().is_some_and(|last| last.span.end != first.span.start);
            match touching {
                Some(Token::Pipe) if is_apart => operator("?|"),
                Some(Token::Ampersand) => operator("?&"),
                _ => operator("?"),
            }
        }
        other => (other.clone(), 1),
    })
}

/// Whether the first token of `rest` is a keyword of an expression.
#[rustfmt::skip]
fn is_keyword(word: &Word, before: &[TokenWithSpan], rest: &[TokenWithSpan]) -> bool {
    use Keyword as K;
    let follows = |words: &str| {
        let start = before.len().saturating_sub(words.split(' ').count());
        starts_with(before[start..].iter(), words)
    };
    let precedes = |words: &str| starts_with(rest[1..].iter(), words);
    !follows(".") && match word.keyword {
        K::AND | K::AS | K::ASC | K::BETWEEN | K::BOTH | K::BY | K::CASE | K::DESC | K::DISTINCT | K::ELSE
        | K::END | K::ESCAPE | K::FALSE | K::FIRST | K::FOR | K::FROM | K::ILIKE | K::IN | K::IS | K::LAST
        | K::LEADING | K::LIKE | K::NOT | K::NOTNULL | K::NULL | K::NULLS | K::OR | K::ORDER | K::PARTITION
        | K::PLACING | K::THEN | K::TO | K::TRAILING | K::TRUE | K::UNKNOWN | K::WHEN | K::WHERE => true,
        K::ALL | K::ANY | K::CAST | K::EXTRACT | K::OVERLAY | K::POSITION | K::SOME
        | K::SUBSTRING | K::TRIM | K::TRY_CAST => precedes("("),
        K::OVER => precedes("(") || follows(")"),
        K::ROWS | K::RANGE => !precedes(")"),
        K::PRECEDING | K::FOLLOWING => precedes("and") || precedes(")") || precedes("exclude"),
        K::UNBOUNDED => precedes("preceding") || precedes("following"),
        K::CURRENT => precedes("row"),
        K::ROW => follows("current"),
        K::WITHIN => precedes("group ("),
        K::GROUP => follows("within") && precedes("("),
        K::ARRAY => precedes("["),
        K::FILTER => precedes("( where"),
        K::SIMILAR => precedes("to"),
        K::AT => precedes("time zone"),
        K::TIME => follows("at") && precedes("zone"),
        K::ZONE => follows("at time"),
        _ => false,
    }
}

/// Whether a token is this word, in any case and without quotes, or this symbol.
pub(super) fn is(token: &Token, text: &str) -> bool {
    match token {
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text),
        Token::Number(..) | Token::SingleQuotedString(_) | Token::EOF => false,
        symbol => !text.starts_with(char::is_alphabetic) && symbol.to_string() == text,
    }
}

/// Whether tokens start with these words and symbols, which are separated by spaces.
pub(super) fn starts_with<'a>(
    mut tokens: impl Iterator<Item = &'a TokenWithSpan>,
    words: &str,
) -> bool {
    words.split(' ').all(|word| tokens.next().is_some_and(|next| is(&next.token, word)))
}

/// Whether a token is one of these words and symbols, which are separated by spaces.
pub(super) fn is_one_of(token: &Token, words: &str) -> bool {
    words.split(' ').any(|word| is(token, word))
}

/// Whether a token is a word that is a name only in quotes.
pub(super) fn is_reserved(token: &Token) -> bool {
    is_one_of(token, RESERVED)
}

/// Whether a token can be an alias without `AS`.
pub(super) fn is_bare_alias(token: &Token) -> bool {
    matches!(token, Token::Word(_)) && !is_reserved(token) && !is_one_of(token, NOT_ALIASES)
}

/// The indexes of the tokens from `start` on that are not in further parentheses. The last one is that of
/// the closing parenthesis, or of the end of the statement.
pub(super) fn same_level<'p>(
    parser: &'p Parser<'_>,
    start: usize,
) -> impl Iterator<Item = usize> + 'p {
    let mut depth = 0;
    let all = (start..).map_while(move |at| {
        let before = depth;
        match parser.token_at(at).token {
            _ if depth < 0 => return None,
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::EOF | Token::SemiColon => depth = -1,
            _ => {}
        }
        Some((before == 0 || depth < 0).then_some(at))
    });
    all.flatten()
}

/// Whether a query starts at an index. If its first part is in parentheses, one of the words `next` must
/// follow them.
pub(super) fn starts_query(parser: &Parser<'_>, start: usize, next: &str) -> bool {
    let token = |at: usize| &parser.token_at(at).token;
    let first = (start..start + NESTING_MAX).find(|at| *token(*at) != Token::LParen);
    let is_start = |at: &usize| {
        is_one_of(token(*at), "select with") || is(token(*at), "values") && is(token(at + 1), "(")
    };
    let Some(first) = first.filter(is_start) else { return false };
    (start..first).all(|open| {
        let after = same_level(parser, open).nth(1);
        after.is_some_and(|at| is_one_of(token(at), if open == start { next } else { AFTER_QUERY }))
    })
}

/// Our form of a span. Of one with several lines, it keeps the first character.
pub(super) fn span_of(tokenizer::Span { start, end }: tokenizer::Span) -> Span {
    let length = if start.line == end.line { end.column.saturating_sub(start.column) } else { 1 };
    Span { line: start.line as u32, column: start.column as u32, length: length.max(1) as u32 }
}

/// The byte offset of a place in a text.
pub(super) fn offset_of(text: &str, place: Location) -> usize {
    let lines = text.split_inclusive('\n').take(place.line as usize - 1);
    let line: usize = lines.map(str::len).sum();
    line + text[line..].chars().take(place.column as usize - 1).map(char::len_utf8).sum::<usize>()
}
