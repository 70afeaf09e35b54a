//! An `INSERT … VALUES` that is longer than other texts may be. It is parsed in pieces of the usual size, so
//! that its tokens and trees take no more memory than those of any text.

use sqlparser::tokenizer::{Location, Token, Tokenizer};

use super::cursor::{Cursor, Parsed};
use super::dialect::Vltava;
use super::tokens::{Lexical, TEXT_BYTES_MAX, offset_of, span_of, starts_with, tokenize};
use crate::ast::{Expr, RowsText, Statement};
use crate::error::{Span, SqlError, SqlState};

/// The most bytes of a text that has only an `INSERT … VALUES`.
pub const INSERT_BYTES_MAX: usize = 4 << 20;

const START: Span = Span { line: 1, column: 1, length: 1 };

/// Returns `None` unless the text is such a statement.
pub(super) fn parse(text: &str) -> Parsed<Option<Statement>> {
    if text.len() <= TEXT_BYTES_MAX || text.len() > INSERT_BYTES_MAX {
        return Ok(None);
    }
    let Some((first, mut rest)) = split(text, START) else { return Ok(None) };
    let tokens = tokenize(first)?;
    if !starts_with(tokens.iter(), "insert into") {
        return Ok(None);
    }
    let dialect = Vltava::new(tokens.len());
    let parsed = Cursor::new(first, &dialect, tokens).statements()?.pop();
    let Some(Statement::Insert(mut insert)) = parsed else { return Ok(None) };
    check_literals(&insert.rows)?;
    loop {
        let (text, start) = rest;
        let divided = (text.len() > TEXT_BYTES_MAX).then(|| {
            split(text, start).ok_or_else(|| {
                let message =
                    format!("a row or a further statement exceeds {TEXT_BYTES_MAX} bytes");
                too_long(start, &message, "pass long values as parameters")
            })
        });
        let divided = divided.transpose()?;
        let piece = RowsText { text: divided.map_or(text, |it| it.0).to_owned(), start };
        check_literals(&parse_rows(&piece)?)?;
        insert.more_rows.push(piece);
        let Some((_, next)) = divided else { return Ok(Some(Statement::Insert(insert))) };
        rest = next;
    }
}

/// The rows of a piece, with their places in the whole text.
pub(crate) fn parse_rows(RowsText { text, start }: &RowsText) -> Parsed<Vec<Vec<Expr>>> {
    let tokens = tokenize(text);
    let mut tokens = tokens.map_err(|it| SqlError { span: moved(it.span, *start), ..it })?;
    for place in tokens.iter_mut().flat_map(|it| [&mut it.span.start, &mut it.span.end]) {
        let span = Span { line: place.line as u32, column: place.column as u32, length: 1 };
        let Span { line, column, .. } = moved(span, *start);
        *place = Location::new(line.into(), column.into());
    }
    let dialect = Vltava::new(tokens.len());
    let mut cursor = Cursor::new(text, &dialect, tokens);
    let rows = cursor.inserted_rows()?;
    let is_ended = cursor.eat(";");
    while cursor.eat(";") {}
    match cursor.peek(0) {
        Token::EOF => Ok(rows),
        _ if is_ended => {
            let message = "no statement can follow a long INSERT";
            Err(too_long(cursor.span(), message, "send it separately"))
        }
        _ => Err(cursor.unexpected("a comma between the rows")),
    }
}

/// Divides a text at the last comma outside of parentheses in its first piece. The rest has its place.
fn split(text: &str, start: Span) -> Option<(&str, (&str, Span))> {
    let piece = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
    let mut tokens = Vec::new();
    // The piece may end within a quote or a comment. The tokens before that are valid.
    _ = Tokenizer::new(&Lexical, piece).tokenize_with_location_into_buf(&mut tokens);
    let (mut depth, mut comma) = (0, None);
    for token in &tokens {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Comma if depth == 0 => comma = Some(token.span),
            Token::SemiColon => break,
            _ => {}
        }
    }
    let comma = comma?;
    let (end, place) = (offset_of(piece, comma.start), span_of(comma));
    let next = moved(Span { column: place.column + 1, ..place }, start);
    Some((&text[..end], (&text[end + 1..], next)))
}

/// A place in the whole text, from that in a piece with this start.
fn moved(Span { line, column, length }: Span, start: Span) -> Span {
    let column = if line == 1 { column + start.column - 1 } else { column };
    Span { line: line + start.line - 1, column, length }
}

/// Only the limit of the text bounds the work of compiling other expressions.
fn check_literals(rows: &[Vec<Expr>]) -> Parsed<()> {
    let other = rows.iter().flatten().find(|it| !it.is_literal() && !it.is_default());
    other.map_or(Ok(()), |other| {
        let message = format!(
            "an INSERT of more than {TEXT_BYTES_MAX} bytes can have only constants and parameters"
        );
        Err(too_long(other.span, &message, "write the value, or insert fewer rows at a time"))
    })
}

fn too_long(span: Span, message: &str, help: &str) -> SqlError {
    SqlError::new(span, message, help).with_state(SqlState::ProgramLimitExceeded)
}
