//! A `SELECT` that calls `set_config`. It changes the session, so it is never a query with a plan.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::is;
use crate::ast::{Expr, ExprKind, SessionStatement, SettingCall, SettingOperand};
use crate::error::{Span, SqlError, SqlState};

impl Cursor<'_> {
    /// Whether a `SELECT` comes next that calls `set_config` anywhere.
    pub(super) fn sees_set_config(&self) -> bool {
        let is_select = self.sees("SELECT");
        let mut at = 0;
        while is_select && !matches!(self.peek(at), Token::EOF | Token::SemiColon) {
            if is(self.peek(at), "set_config") && is(self.peek(at + 1), "(") {
                return true;
            }
            at += 1;
        }
        false
    }

    pub(super) fn setting_calls(&mut self) -> Parsed<SessionStatement> {
        self.begin_statement();
        self.expect("SELECT")?;
        let calls = self.list(Self::setting_call)?;
        if !matches!(self.peek(0), Token::EOF | Token::SemiColon) {
            return Err(unsupported(self.span()));
        }
        Ok(SessionStatement::SetConfig(calls))
    }

    fn setting_call(&mut self) -> Parsed<SettingCall> {
        let span = self.span();
        let ExprKind::Call(call) = self.expr()?.kind else { return Err(unsupported(span)) };
        let (name, change) = match (call.name.text.as_str(), &call.args[..]) {
            ("current_setting", [name]) => (name, None),
            ("set_config", [name, value, is_local]) => {
                (name, Some((operand(value)?, operand(is_local)?)))
            }
            _ => return Err(unsupported(span)),
        };
        let label = self.alias()?.map_or_else(|| call.name.text.clone(), |alias| alias.text);
        Ok(SettingCall { label, name: operand(name)?, change })
    }
}

fn operand(expr: &Expr) -> Parsed<SettingOperand> {
    Ok(match &expr.kind {
        ExprKind::Null => SettingOperand::Constant(None),
        ExprKind::Bool(value) => SettingOperand::Constant(Some(value.to_string())),
        ExprKind::Text(text) => SettingOperand::Constant(Some(text.clone())),
        ExprKind::Parameter(number) => SettingOperand::Parameter(*number),
        ExprKind::Cast { value, to, .. }
            if ["text", "varchar"].contains(&to.name.text.as_str()) && to.args.is_empty() =>
        {
            operand(value)?
        }
        _ => return Err(unsupported(expr.span)),
    })
}

fn unsupported(span: Span) -> SqlError {
    let message = "set_config is supported only in a SELECT that has nothing but calls of it and of \
        current_setting, with constants or parameters";
    SqlError::new(span, message, "write SET name = value").with_state(SqlState::FeatureNotSupported)
}
