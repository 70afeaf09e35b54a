//! What `sqlparser` may do with an expression.
//!
//! It asks the dialect before each operand and each operator. That is where precedence is decided, where its
//! work is counted, and where the places of operators are noted, which its trees do not have.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use sqlparser::ast::{
    CastKind, DataType, Expr, ObjectName, TypedString, UnaryOperator, Value, ValueWithSpan,
};
use sqlparser::dialect::{Dialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::hints::unexpected;
use super::tokens::{
    Lexical, is, is_one_of, is_reserved, same_level, span_of, starts_query, starts_with,
};
use crate::error::{Span, SqlError, SqlState};

/// The most operators in a statement. A chain of them is a tree of that depth, which `sqlparser` drops
/// recursively.
const OPERATORS_MAX: usize = 500;

/// How often `sqlparser` may start an operand, for each token. It backtracks.
const ATTEMPTS_PER_TOKEN: usize = 4;

/// What is expected where an expression starts.
const OPERAND: &str = "a name, a literal or a function";

const UNITS: &str = "year years month months week weeks day days hour hours minute minutes second seconds \
    millisecond milliseconds";

/// PostgreSQL's levels of precedence, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Level {
    None,
    Or,
    And,
    Not,
    Is,
    Comparison,
    Between,
    Other,
    Sum,
    Product,
    Power,
    Zone,
    Sign,
    Cast,
}

/// The precedence of the operator that starts with these tokens.
#[rustfmt::skip]
pub(super) fn level(token: &Token, next: &Token) -> Level {
    match token {
        Token::Word(word) => match word.keyword {
            Keyword::OR => Level::Or,
            Keyword::AND => Level::And,
            Keyword::IS | Keyword::NOTNULL => Level::Is,
            Keyword::BETWEEN | Keyword::IN
            | Keyword::ILIKE | Keyword::LIKE | Keyword::SIMILAR => Level::Between,
            Keyword::NOT if is_one_of(next, "between ilike in like similar") => Level::Between,
            Keyword::AT => Level::Zone,
            _ => Level::None,
        },
        Token::Eq | Token::Neq | Token::Lt | Token::LtEq | Token::Gt | Token::GtEq => Level::Comparison,
        Token::StringConcat | Token::Arrow | Token::LongArrow | Token::HashArrow | Token::HashLongArrow
        | Token::AtArrow | Token::ArrowAt | Token::Tilde | Token::TildeAsterisk | Token::ExclamationMarkTilde
        | Token::ExclamationMarkTildeAsterisk | Token::CustomBinaryOperator(_) => Level::Other,
        Token::Plus | Token::Minus => Level::Sum,
        Token::Mul | Token::Div | Token::Mod => Level::Product,
        Token::Caret => Level::Power,
        Token::DoubleColon => Level::Cast,
        _ => Level::None,
    }
}

/// The dialect, with what it has noted about one text.
#[derive(Debug, Default)]
pub(super) struct Vltava {
    /// The index of the end token.
    end: usize,
    attempts_left: Cell<usize>,
    /// The operators of the current statement.
    pub(super) operators: Cell<usize>,
    /// The indexes of the tokens that are operators, or keywords that start an operand.
    pub(super) marks: RefCell<BTreeSet<usize>>,
    /// The index of the last token that was examined.
    pub(super) furthest: Cell<usize>,
    /// The indexes at which the queries in the current expression start.
    pub(super) queries: RefCell<BTreeSet<usize>>,
    /// See [`CreatePipeline::new_syntax`](crate::ast::CreatePipeline::new_syntax).
    pub(super) new_syntax: Cell<Option<Span>>,
    pub(super) third_syntax: Cell<Option<Span>>,
    /// The greatest depth of the expressions in the current subquery or window.
    pub(super) deepest: Cell<usize>,
    /// The size of what the names of windows and the comparisons of rows have repeated.
    pub(super) copied: Cell<usize>,
    /// Why the dialect has stopped the parser.
    rejection: RefCell<Option<SqlError>>,
}

impl Vltava {
    /// The dialect for a text with this number of tokens.
    pub(super) fn new(tokens: usize) -> Self {
        Self {
            end: tokens - 1,
            attempts_left: Cell::new(tokens * ATTEMPTS_PER_TOKEN),
            ..Self::default()
        }
    }

    /// Our form of an error of the parser.
    pub(super) fn error(&self, parser: &Parser<'_>, error: &ParserError) -> SqlError {
        if let Some(rejection) = self.rejection.take() {
            return rejection;
        }
        let ParserError::ParserError(text) = error else {
            return too_deep(parser, self.furthest.get());
        };
        // Its text is the only source of what it has expected and where.
        let furthest = self.furthest.get().max(parser.index()).min(self.end);
        let is_named = |at: &usize| text.ends_with(&parser.token_at(*at).span.start.to_string());
        let mut near = furthest.saturating_sub(1)..=self.end.min(furthest + 3);
        let index = near.find(is_named).unwrap_or(furthest);
        let expected = text.strip_prefix("Expected: ").and_then(|it| it.split_once(", found"));
        let expected = match expected.map_or("the rest of the expression", |it| it.0) {
            it if it.ends_with("after IS") => "NULL, TRUE, FALSE or DISTINCT FROM",
            it if it.contains("ROWS") => ")",
            "(" => "a list in parentheses",
            it => it,
        };
        unexpected(parser, index, expected)
    }

    /// Stops the parser, with the one error after which it does not backtrack.
    fn reject(&self, error: SqlError) -> Result<Expr, ParserError> {
        self.attempts_left.set(0);
        self.rejection.borrow_mut().get_or_insert(error);
        Err(ParserError::RecursionLimitExceeded)
    }

    /// Notes syntax that dialect 1 does not have.
    pub(super) fn note_new(&self, span: Span) {
        self.new_syntax.set(self.new_syntax.get().or(Some(span)));
    }

    /// Notes syntax that dialect 2 does not have either.
    pub(super) fn note_third(&self, span: Span) {
        self.third_syntax.set(self.third_syntax.get().or(Some(span)));
    }

    /// Skips a query, which the cursor parses after the expression. A placeholder has its index.
    fn skip_query(&self, parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
        let start = parser.index();
        let span = parser.peek_token_ref().span;
        self.note_new(span_of(span));
        self.queries.borrow_mut().insert(start);
        self.count_operators(parser, 1).transpose()?;
        let end = same_level(parser, start).last().unwrap_or(start);
        (start..end).for_each(|_| parser.advance_token());
        Ok(Expr::Value(ValueWithSpan { value: Value::Placeholder(start.to_string()), span }))
    }

    /// Stops the parser if the statement has too many operators.
    fn count_operators(
        &self,
        parser: &Parser<'_>,
        more: usize,
    ) -> Option<Result<Expr, ParserError>> {
        self.operators.set(self.operators.get() + more);
        (self.operators.get() > OPERATORS_MAX).then(|| {
            self.reject(SqlError::new(
                span_of(parser.peek_token_ref().span),
                format_args!("the statement has more than {OPERATORS_MAX} operators"),
                "write x IN (1, 2, …) instead of a chain of OR, or split it into several pipelines",
            ).with_state(SqlState::ProgramLimitExceeded))
        })
    }

    fn reach(&self, parser: &Parser<'_>) {
        self.furthest.set(self.furthest.get().max(parser.index()));
    }

    /// Notes the place of the next token. Returns whether it is new.
    fn mark(&self, parser: &Parser<'_>) -> bool {
        self.marks.borrow_mut().insert(parser.index())
    }

    #[rustfmt::skip]
    fn word(&self, parser: &mut Parser<'_>, keyword: Keyword) -> Option<Result<Expr, ParserError>> {
        let [first, second] = parser.peek_tokens_ref().map(|it| &it.token);
        match keyword {
            Keyword::NULL | Keyword::TRUE | Keyword::FALSE => None,
            Keyword::ARRAY | Keyword::CASE | Keyword::CAST | Keyword::EXTRACT | Keyword::NOT
            | Keyword::OVERLAY | Keyword::POSITION | Keyword::SUBSTRING | Keyword::TRIM
            | Keyword::TRY_CAST => {
                self.mark(parser);
                Some(special(parser, keyword))
            }
            _ if is_reserved(first) || is(first, "descriptor") && *second == Token::LParen => {
                Some(self.reject(unexpected(parser, parser.index(), OPERAND)))
            }
            _ => Some(named(self, parser)),
        }
    }
}

/// Parses an operand that starts with a keyword. The way that `sqlparser` takes there needs twice the stack,
/// and backtracks after an error.
fn special(parser: &mut Parser<'_>, keyword: Keyword) -> Result<Expr, ParserError> {
    if keyword == Keyword::SUBSTRING {
        return parser.parse_substring();
    }
    let word = parser.parse_identifier()?;
    match keyword {
        Keyword::ARRAY => {
            parser.expect_token(&Token::LBracket).and_then(|_| parser.parse_array_expr(true))
        }
        Keyword::CASE => parser.parse_case_expr(),
        Keyword::CAST => parser.parse_cast_expr(CastKind::Cast),
        Keyword::EXTRACT => parser.parse_extract_expr(),
        Keyword::OVERLAY => parser.parse_overlay_expr(),
        Keyword::POSITION => parser.parse_position_expr(word),
        Keyword::TRIM => parser.parse_trim_expr(),
        Keyword::TRY_CAST => parser.parse_cast_expr(CastKind::TryCast),
        _ => parser.parse_not(),
    }
}

/// Parses a field, a function, or a literal with a type.
fn named(dialect: &Vltava, parser: &mut Parser<'_>) -> Result<Expr, ParserError> {
    let is_interval = is(&parser.peek_token_ref().token, "interval");
    let name = parser.parse_identifier()?;
    let [next, unit] = parser.peek_tokens_ref();
    let has_unit = is_interval && is_one_of(&unit.token, UNITS);
    let text = match &next.token {
        Token::LParen => return parser.parse_function(ObjectName::from(vec![name])),
        Token::SingleQuotedString(text) | Token::Number(text, _) if has_unit => {
            format!("{text} {}", unit.token.to_string().to_lowercase())
        }
        Token::SingleQuotedString(text) => text.clone(),
        _ => return Ok(Expr::Identifier(name)),
    };
    let value = ValueWithSpan { value: Value::SingleQuotedString(text), span: next.span };
    parser.advance_token();
    if has_unit {
        parser.advance_token();
        // The precision in `DAY (3)` does not change the value. That of seconds would round it.
        let is_whole = is_one_of(&parser.get_current_token().token, "year month day hour minute");
        let next = parser.peek_tokens_ref().map(|it| &it.token);
        if is_whole && matches!(next, [Token::LParen, Token::Number(..), Token::RParen]) {
            dialect.note_new(span_of(parser.peek_token_ref().span));
            (0..3).for_each(|_| parser.advance_token());
        }
    }
    let data_type = DataType::Custom(ObjectName::from(vec![name]), Vec::new());
    Ok(Expr::TypedString(TypedString { data_type, value, uses_odbc_syntax: false }))
}

/// The number in a token such as `$1`.
pub(super) fn parameter_number(token: &str) -> Option<u16> {
    token.strip_prefix('$')?.parse().ok().filter(|number| *number > 0)
}

/// The error for an expression that is nested too deeply at the token with this index.
pub(super) fn too_deep(parser: &Parser<'_>, index: usize) -> SqlError {
    SqlError::new(
        span_of(parser.token_at(index).span),
        "the expression is nested too deeply",
        "put a part of a long chain in parentheses, or compute it in a query of WITH",
    )
    .with_state(SqlState::ProgramLimitExceeded)
}

impl Dialect for Vltava {
    fn is_identifier_start(&self, ch: char) -> bool {
        Lexical.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        Lexical.is_identifier_part(ch)
    }

    fn parse_prefix(&self, parser: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        self.reach(parser);
        let Some(left) = self.attempts_left.get().checked_sub(1) else {
            return Some(self.reject(too_deep(parser, self.furthest.get())));
        };
        self.attempts_left.set(left);
        if parser.get_current_token().token == Token::LParen
            && starts_query(parser, parser.index(), "union intersect except")
        {
            return Some(self.skip_query(parser));
        }
        match &parser.peek_token_ref().token {
            Token::Word(word) => {
                let keyword = word.keyword;
                self.word(parser, keyword)
            }
            Token::Number(..) | Token::SingleQuotedString(_) | Token::LParen => None,
            Token::Placeholder(text) if parameter_number(text).is_some() => {
                let value = Value::Placeholder(text.clone());
                Some(Ok(Expr::Value(ValueWithSpan { value, span: parser.next_token().span })))
            }
            sign @ (Token::Minus | Token::Plus) => {
                let op =
                    if *sign == Token::Plus { UnaryOperator::Plus } else { UnaryOperator::Minus };
                self.mark(parser);
                parser.advance_token();
                let operand = parser.parse_subexpr(Level::Sign as u8);
                Some(operand.map(|operand| Expr::UnaryOp { op, expr: Box::new(operand) }))
            }
            Token::LBracket => Some(self.reject(unexpected(parser, parser.index(), "ARRAY[…]"))),
            _ => Some(self.reject(unexpected(parser, parser.index(), OPERAND))),
        }
    }

    fn parse_infix(
        &self,
        parser: &mut Parser<'_>,
        _: &Expr,
        _: u8,
    ) -> Option<Result<Expr, ParserError>> {
        // After `IN (`, it first tries a query, whose parentheses need far more stack.
        let is_list =
            |at: &usize| starts_with((*at..).map(|at| parser.token_at(at)), "in ( ( ( ( ( (");
        if let Some(at) = (parser.index()..parser.index() + 2).find(is_list) {
            return Some(self.reject(too_deep(parser, at + 6)));
        }
        self.count_operators(parser, usize::from(self.mark(parser)))
    }

    fn get_next_precedence(&self, parser: &Parser<'_>) -> Option<Result<u8, ParserError>> {
        self.reach(parser);
        let [token, next] = parser.peek_tokens_ref();
        Some(Ok(level(&token.token, &next.token) as u8))
    }

    /// It asks only for the operands of `NOT`, `BETWEEN` and `LIKE`.
    fn prec_value(&self, precedence: Precedence) -> u8 {
        (if matches!(precedence, Precedence::UnaryNot) { Level::Not } else { Level::Between }) as u8
    }

    fn allow_extract_custom(&self) -> bool {
        true
    }

    fn allow_extract_single_quotes(&self) -> bool {
        true
    }

    fn supports_comma_separated_trim(&self) -> bool {
        true
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    fn supports_notnull_operator(&self) -> bool {
        true
    }
}
