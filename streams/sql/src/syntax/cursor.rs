//! The place in the tokens, and the parts from which all clauses are made.

use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::dialect::Vltava;
use super::expression::{Converter, extend};
use super::hints;
use super::tokens::{is_bare_alias, is_one_of, is_reserved, offset_of, span_of, starts_with};
use crate::ast::{Expr, Name, OrderBy};
use crate::error::{Span, SqlError};

/// How deep `sqlparser` may recurse: a level for each pair of parentheses, and each right operand. A
/// level takes up to 56 KiB of the stack in a debug build.
const RECURSION_MAX: usize = 24;

/// How deep queries and patterns may be nested.
const NESTING_MAX: usize = 12;

pub(super) type Parsed<T> = Result<T, SqlError>;

/// Reads the tokens of a text from left to right. It never goes back.
pub(super) struct Cursor<'a> {
    text: &'a str,
    dialect: &'a Vltava,
    parser: Parser<'a>,
    nesting: usize,
    /// The number of `SELECT`s and relations in the current statement.
    pub(super) parts: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a str, dialect: &'a Vltava, tokens: Vec<TokenWithSpan>) -> Self {
        let parser = Parser::new(dialect).with_recursion_limit(RECURSION_MAX);
        let parser = parser.with_tokens_with_locations(tokens);
        Self { text, dialect, parser, nesting: 0, parts: 0 }
    }

    /// Resets the limits that apply to each statement, and returns the index of its first token.
    pub(super) fn begin_statement(&mut self) -> usize {
        self.parts = 0;
        self.dialect.operators.set(0);
        self.parser.index()
    }

    /// The text from the token with this index up to the cursor.
    pub(super) fn text_from(&self, index: usize) -> &'a str {
        let start = offset_of(self.text, self.parser.token_at(index).span.start);
        &self.text[start..offset_of(self.text, self.parser.get_current_token().span.end)]
    }

    /// The token that has `skipped` others between it and the cursor.
    pub(super) fn peek(&self, skipped: usize) -> &Token {
        &self.parser.token_at(self.parser.index() + skipped).token
    }

    /// The place of the next token.
    pub(super) fn span(&self) -> Span {
        span_of(self.parser.peek_token_ref().span)
    }

    /// Whether these words and symbols come next. They are separated by spaces.
    pub(super) fn sees(&self, words: &str) -> bool {
        starts_with((self.parser.index()..).map(|at| self.parser.token_at(at)), words)
    }

    /// Passes these words and symbols if they come next.
    pub(super) fn eat(&mut self, words: &str) -> bool {
        let is_next = self.sees(words);
        if is_next {
            words.split(' ').for_each(|_| self.parser.advance_token());
        }
        is_next
    }

    /// Passes these words and symbols, which must come next.
    pub(super) fn expect(&mut self, words: &str) -> Parsed<()> {
        if self.eat(words) { Ok(()) } else { Err(self.unexpected(words)) }
    }

    /// The error for the next token, in whose place the user should write `expected`.
    pub(super) fn unexpected(&self, expected: &str) -> SqlError {
        hints::unexpected(&self.parser, self.parser.index(), expected)
    }

    /// Fails if the next tokens start with one of these, which the dialect lacks although they could be read
    /// as something else.
    pub(super) fn refuse(&self, starts: &[&str]) -> Parsed<()> {
        let is_next = starts.iter().any(|start| self.sees(start));
        is_next
            .then(|| hints::lacking(&self.parser, self.parser.index()))
            .flatten()
            .map_or(Ok(()), Err)
    }

    /// Parses something that can contain itself.
    pub(super) fn nested<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.nesting == NESTING_MAX {
            let message = format_args!("this is nested more than {NESTING_MAX} levels deep");
            return Err(SqlError::new(self.span(), message, "split it into several pipelines"));
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    /// Parses one or more items with commas between them.
    pub(super) fn list<T>(&mut self, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.sees(",") {
            let span = self.span();
            self.eat(",");
            if self.sees_end_of_list() {
                return Err(SqlError::new(span, "a list cannot end with a comma", "remove it"));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Whether a list ends here. In `SELECT a, from FROM t`, the word is meant as a name instead.
    fn sees_end_of_list(&self) -> bool {
        let is_clause = is_one_of(self.peek(0), "from where having")
            && matches!(self.peek(1), Token::Word(_) | Token::LParen)
            && !is_one_of(self.peek(1), "from as");
        is_clause || [")", ";", "GROUP BY", "ORDER BY"].iter().any(|words| self.sees(words))
    }

    /// Parses a list after these words, if they come next.
    pub(super) fn list_after<T>(
        &mut self,
        words: &str,
        item: fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<Vec<T>> {
        if self.eat(words) { self.list(item) } else { Ok(Vec::new()) }
    }

    /// Parses a name where no keyword can stand, so that reserved words need no quotes.
    pub(super) fn label(&mut self) -> Parsed<Name> {
        let Token::Word(word) = self.peek(0) else { return Err(self.unexpected("a name")) };
        let name = Name { text: word.value.clone(), span: self.span() };
        self.parser.advance_token();
        Ok(name)
    }

    pub(super) fn name(&mut self) -> Parsed<Name> {
        if is_reserved(self.peek(0)) { Err(self.unexpected("a name")) } else { self.label() }
    }

    /// Parses the name of a topic or a pipeline, which may contain dots.
    pub(super) fn dotted_name(&mut self) -> Parsed<Name> {
        let start = self.parser.index();
        let mut name = self.name()?;
        while self.eat(".") {
            let Name { text, span } = self.label()?;
            name.text.extend([".", &text]);
            name.span = extend(name.span, span);
        }
        if !self.sees("-") {
            return Ok(name);
        }
        let rest = &self.text[offset_of(self.text, self.parser.token_at(start).span.start)..];
        let whole = rest.split(|ch: char| !ch.is_alphanumeric() && !"._-".contains(ch)).next();
        let whole = whole.filter(|it| !it.is_empty()).unwrap_or(&name.text);
        let span = Span { length: whole.chars().count() as u32, ..name.span };
        Err(SqlError::new(
            span,
            "a name with a dash needs quotes",
            format_args!("write \"{whole}\""),
        ))
    }

    /// Parses `AS name` or `name`, if one comes next.
    pub(super) fn alias(&mut self) -> Parsed<Option<Name>> {
        (self.eat("AS") || is_bare_alias(self.peek(0))).then(|| self.label()).transpose()
    }

    /// Parses a whole number without a sign.
    pub(super) fn number<T: std::str::FromStr>(&mut self) -> Parsed<T> {
        let number = match self.peek(0) {
            Token::Number(digits, _) => digits.parse().ok(),
            _ => None,
        };
        let number = number.ok_or_else(|| self.unexpected("a whole number, such as 10"))?;
        self.parser.advance_token();
        Ok(number)
    }

    pub(super) fn expr(&mut self) -> Parsed<Expr> {
        self.convert(Parser::parse_expr, |mut converter, expr| converter.expr(expr))
    }

    /// Parses an expression after these words, if they come next.
    pub(super) fn expr_after(&mut self, words: &str) -> Parsed<Option<Expr>> {
        self.eat(words).then(|| self.expr()).transpose()
    }

    pub(super) fn order_by(&mut self) -> Parsed<OrderBy> {
        self.convert(Parser::parse_order_by_expr, |mut converter, item| converter.order_by(item))
    }

    fn convert<Their, Our>(
        &mut self,
        parse: fn(&mut Parser<'a>) -> Result<Their, ParserError>,
        convert: fn(Converter<'_>, &Their) -> Parsed<Our>,
    ) -> Parsed<Our> {
        let start = self.parser.index();
        let tree = parse(&mut self.parser).map_err(|it| self.dialect.error(&self.parser, &it))?;
        convert(Converter::new(&self.parser, self.dialect.marks.take(), start), &tree)
    }
}
