//! Removes what PostgreSQL's clients write to be independent of the search path and of the collation.
//!
//! A `CREATE` statement stays as it is: its text is stored, and must mean the same to every release.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::{is, is_one_of, starts_with};
use crate::ast::{Expr, ExprKind, Name, TypeName};

/// The tokens without the `pg_catalog.` of a function or a type, the `OPERATOR(…)` around an operator,
/// `::regproc` after a name, and a `COLLATE` that orders by bytes. A relation keeps its schema, or it could
/// be mistaken for a topic. `&` becomes an operator, which only queries have.
pub(super) fn remove(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let mut kept = Vec::with_capacity(tokens.len());
    for mut rest in tokens.split_inclusive(|it| it.token == Token::SemiColon) {
        if starts_with(rest.iter(), "create") || starts_with(rest.iter(), "explain create") {
            kept.extend_from_slice(rest);
            continue;
        }
        while !rest.is_empty() {
            let (token, count) = reduce(kept.last(), rest);
            kept.extend(token);
            rest = &rest[count..];
        }
    }
    kept
}

/// What remains of the first tokens of `rest`, and their number.
fn reduce(last: Option<&TokenWithSpan>, rest: &[TokenWithSpan]) -> (Option<TokenWithSpan>, usize) {
    let sees = |at: usize, words: &str| starts_with(rest.iter().skip(at), words);
    let after_schema = |at: usize| if sees(at, "pg_catalog .") { at + 2 } else { at };
    let is_field = last.is_some_and(|it| it.token == Token::Period);
    match &rest[0].token {
        Token::SingleQuotedString(name) if sees(1, ":: regproc") => {
            let name = Token::SingleQuotedString(name.trim_start_matches("pg_catalog.").to_owned());
            return (Some(TokenWithSpan::new(name, rest[0].span)), 3);
        }
        Token::Ampersand if !last.is_some_and(|it| is(&it.token, "?")) => {
            let operator = Token::CustomBinaryOperator("&".to_owned());
            return (Some(TokenWithSpan::new(operator, rest[0].span)), 1);
        }
        _ if is_field => {}
        _ if sees(0, "information_schema . _pg_expandarray (") => return (None, 2),
        _ if sees(0, "pg_catalog .") && !sees(2, "*") && !may_be_relation(last, rest) => {
            return (None, 2);
        }
        _ if sees(0, "operator (") => {
            // Arithmetic is not accepted, because `OPERATOR` changes its precedence.
            let at = after_schema(2);
            for (symbols, word) in [("~ ~ )", "LIKE"), ("~ ~* )", "ILIKE")] {
                if sees(at, symbols) {
                    return (
                        Some(TokenWithSpan::new(Token::make_keyword(word), rest[at].span)),
                        at + 3,
                    );
                }
            }
            if sees(at + 1, ")") && is_one_of(&rest[at].token, "= <> < <= > >= ~ !~ ~* !~* ||") {
                return (Some(rest[at].clone()), at + 2);
            }
        }
        first if is(first, "collate") => {
            let at = after_schema(1);
            if let Some(Token::Word(name)) = rest.get(at).map(|it| &it.token)
                && ["default", "C", "POSIX"].contains(&name.value.as_str())
            {
                return (None, at + 1);
            }
        }
        _ => {}
    }
    (Some(rest[0].clone()), 1)
}

/// Whether `pg_catalog.x` at the start of `rest` may be the name of a relation, or its start.
fn may_be_relation(last: Option<&TokenWithSpan>, rest: &[TokenWithSpan]) -> bool {
    let follows = |words: &str| last.is_some_and(|it| is_one_of(&it.token, words));
    let next = rest.get(3).map(|it| &it.token);
    let is_call = matches!(next, Some(Token::LParen)) && !follows("into");
    let is_type = follows(":: as") || matches!(next, Some(Token::SingleQuotedString(_)));
    let is_star = starts_with(rest.iter().skip(3), ". *");
    !(is_call || is_type || is_star)
}

/// An operand of a comparison. A value of a type such as `regclass` is a name, so it is cast to its OID.
pub(super) fn compared(operand: Expr) -> Expr {
    match object_type(&operand) {
        Some(ty) => as_oid(operand, ty),
        None => operand,
    }
}

/// The type of an expression, if that is a cast to a type such as `regclass`, or a call of `to_regclass`.
pub(crate) fn object_type(expr: &Expr) -> Option<&'static str> {
    let ty = match &expr.kind {
        ExprKind::Cast { to, .. } => to.name.text.as_str(),
        ExprKind::Call(call) => call.name.text.strip_prefix("to_")?,
        _ => return None,
    };
    ["regclass", "regtype", "regnamespace"].into_iter().find(|it| *it == ty)
}

/// The OID of the object of such a type that an expression names.
pub(crate) fn as_oid(object: Expr, ty: &str) -> Expr {
    let span = object.span;
    let cast = |value: Expr, to: &str| {
        let to = TypeName { name: Name { text: to.to_owned(), span }, args: Vec::new() };
        Expr { kind: ExprKind::Cast { value: value.into(), to, is_try: false }, span }
    };
    cast(cast(object, ty), "oid")
}
