//! The place in the tokens, and the parts from which all clauses are made.

use std::collections::BTreeMap;

use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::dialect::Vltava;
use super::expression::{Converter, Part, Windows, extend};
use super::hints;
use super::tokens::{
    AFTER_QUERY, NESTING_MAX, is_bare_alias, is_one_of, is_reserved, offset_of, same_level,
    span_of, starts_query, starts_with,
};
use crate::ast::{Expr, Name, OrderBy, Subquery, SubqueryKind, TableName};
use crate::error::{Span, SqlError, SqlState};

/// How deep `sqlparser` may recurse: a level for each pair of parentheses, and each right operand. A
/// level takes up to 56 KiB of the stack in a debug build.
const RECURSION_MAX: usize = 24;

pub(super) type Parsed<T> = Result<T, SqlError>;

/// Reads the tokens of a text from left to right. It goes back only for the queries in an expression, and
/// after it has read a `WINDOW` clause ahead.
pub(super) struct Cursor<'a> {
    text: &'a str,
    pub(super) dialect: &'a Vltava,
    parser: Parser<'a>,
    nesting: usize,
    /// The number of `SELECT`s and relations in the current statement.
    pub(super) parts: usize,
    /// The named windows of the current `SELECT`.
    pub(super) windows: Windows,
    /// Flink's `SESSION` in the current `FROM`, and its `PARTITION BY`.
    pub(super) session: Option<(Span, Vec<Name>)>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a str, dialect: &'a Vltava, tokens: Vec<TokenWithSpan>) -> Self {
        let parser = Parser::new(dialect).with_recursion_limit(RECURSION_MAX);
        let parser = parser.with_tokens_with_locations(tokens);
        Self { text, dialect, parser, nesting: 0, parts: 0, windows: Windows::new(), session: None }
    }

    /// Resets the limits that apply to each statement, and returns the index of its first token.
    pub(super) fn begin_statement(&mut self) -> usize {
        self.parts = 0;
        self.dialect.new_syntax.set(None);
        self.dialect.third_syntax.set(None);
        self.dialect.operators.set(0);
        self.parser.index()
    }

    /// The index of the next token.
    pub(super) fn position(&self) -> usize {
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

    /// Whether these words and symbols come just before the cursor.
    pub(super) fn follows(&self, words: &str) -> bool {
        let start = self.parser.index().checked_sub(words.split(' ').count());
        start.is_some_and(|start| starts_with((start..).map(|at| self.parser.token_at(at)), words))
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

    /// Passes the next token.
    pub(super) fn skip_token(&mut self) {
        self.parser.advance_token();
    }

    /// Like [`Self::eat`], for syntax that dialect 1 does not have.
    pub(super) fn eat_new(&mut self, words: &str) -> bool {
        if self.sees(words) {
            self.dialect.note_new(self.span());
        }
        self.eat(words)
    }

    /// Whether a query in parentheses follows `skipped` other tokens.
    pub(super) fn sees_subquery(&self, skipped: usize) -> bool {
        *self.peek(skipped) == Token::LParen
            && starts_query(&self.parser, self.parser.index() + skipped + 1, AFTER_QUERY)
    }

    /// Moves to the token with this index.
    fn seek(&mut self, index: usize) {
        (index..self.parser.index()).for_each(|_| self.parser.prev_token());
        (self.parser.index()..index).for_each(|_| self.parser.advance_token());
        self.dialect.furthest.set(index);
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
    pub(super) fn reject_lacking(&self, starts: &[&str]) -> Parsed<()> {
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
            return Err(SqlError::new(self.span(), message, "split it into several pipelines")
                .with_state(SqlState::ProgramLimitExceeded));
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

    /// Parses a name that may contain dots, such as that of a pipeline.
    pub(super) fn dotted_name(&mut self) -> Parsed<Name> {
        self.table_name().map(|TableName { text, span, .. }| Name { text, span })
    }

    /// Parses the name of a table or a topic.
    pub(super) fn table_name(&mut self) -> Parsed<TableName> {
        let start = self.parser.index();
        let mut path = vec![self.name()?];
        while self.eat(".") {
            path.push(self.label()?);
        }
        let span = path.iter().map(|name| name.span).reduce(extend).unwrap_or_default();
        let name = TableName::of_path(&path, span);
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
        let marks = self.dialect.marks.take();
        let end = self.parser.index();
        let mut queries = BTreeMap::new();
        for at in self.dialect.queries.take() {
            self.seek(at);
            queries.insert(at, self.measured(Self::query_in_expression)?);
        }
        self.seek(end);
        let parts = (queries, &self.windows);
        convert(Converter::new(&self.parser, self.dialect, marks, parts, start), &tree)
    }

    /// Parses something that becomes a part of an expression, and measures it.
    fn measured<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<Part<T>> {
        let position = |this: &Self| this.parser.index() + this.dialect.copied.get();
        let outer = self.dialect.deepest.take();
        let start = position(self);
        let tree = parse(self)?;
        let depth = self.dialect.deepest.replace(outer);
        Ok(Part { tree, depth, tokens: position(self) - start })
    }

    fn query_in_expression(&mut self) -> Parsed<Box<Subquery>> {
        let (query, text) = self.with_words(|this| this.nested(Self::query))?;
        self.expect(")")?;
        Ok(Box::new(Subquery { kind: SubqueryKind::Scalar, query, text }))
    }

    /// Like [`Self::text_from`], with fixed spacing and without comments.
    fn words_from(&self, start: usize) -> String {
        let words = (start..self.parser.index()).map(|at| match &self.parser.token_at(at).token {
            Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
            Token::Word(word) if word.quote_style.is_some() => {
                format!("\"{}\"", word.value.replace('"', "\"\""))
            }
            word if is_reserved(word) => word.to_string().to_uppercase(),
            other => other.to_string(),
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// Parses something, and also returns its [words](Self::words_from).
    pub(super) fn with_words<T>(
        &mut self,
        parse: fn(&mut Self) -> Parsed<T>,
    ) -> Parsed<(T, String)> {
        let start = self.parser.index();
        Ok((parse(self)?, self.words_from(start)))
    }

    /// Reads the `WINDOW` clause of the `SELECT` at the cursor ahead, because its names are used before it.
    /// Returns the indexes of its start and its end.
    pub(super) fn read_windows(&mut self) -> Parsed<Option<(usize, usize)>> {
        self.windows.clear();
        let parser = &self.parser;
        let here = self.parser.index();
        let sees = |at: usize, words| starts_with((at..).map(|at| parser.token_at(at)), words);
        let is_own = |at: &usize| !sees(*at, "select") || sees(at - 1, ".") || sees(at - 1, "as");
        let is_clause = |at: &usize| sees(*at, "window") && sees(at + 2, "as (");
        let found = same_level(parser, here).take_while(is_own).find(is_clause);
        let Some(start) = found else { return Ok(None) };
        self.seek(start);
        self.eat_new("WINDOW");
        self.list(|this| {
            let Name { text, span } = this.name()?;
            this.expect("AS (")?;
            let window = this.measured(|this| {
                this.convert(Parser::parse_window_spec, |mut converter, spec| {
                    converter.window(spec)
                })
            })?;
            match this.windows.insert(text, window) {
                Some(_) => Err(SqlError::new(span, "two windows have this name", "rename one")),
                None => Ok(()),
            }
        })?;
        let end = self.parser.index();
        self.seek(here);
        Ok(Some((start, end)))
    }

    /// Passes the clause that [`Self::read_windows`] has found, if it comes next.
    pub(super) fn skip_windows(&mut self, clause: Option<(usize, usize)>) {
        if let Some((_, end)) = clause.filter(|(start, _)| *start == self.parser.index()) {
            self.seek(end);
        }
    }
}
