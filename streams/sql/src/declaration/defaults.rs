//! The defaults of columns. They are stored in one spelling, which needs no dialect.

use super::Declaration;
use crate::ast::{CreateTable, Expr, ExprKind};
use crate::error::{Span, SqlError, SqlState};

const SERIALS: [&str; 6] = ["smallserial", "serial", "bigserial", "serial2", "serial4", "serial8"];

impl Declaration {
    /// Takes the defaults of a statement, and rejects those that need a sequence.
    pub(super) fn set_defaults(&mut self, create: &CreateTable) -> Result<(), SqlError> {
        let unsupported = |span: Span, message: &str, help: &str| {
            Err(SqlError::new(span, message, help).with_state(SqlState::FeatureNotSupported))
        };
        let mut types = create.columns.iter().map(|(_, ty)| &ty.name);
        if let Some(serial) = types.find(|it| SERIALS.contains(&it.text.as_str())) {
            let help = "write uuid DEFAULT gen_random_uuid(), or bigint and provide the numbers";
            return unsupported(serial.span, "there are no sequences", help);
        }
        for (column, default) in &create.defaults {
            if !default.is_literal() || text_of(default).is_none() {
                let help = "write a constant, now(), current_date or gen_random_uuid()";
                return unsupported(default.span, "a default cannot be this expression", help);
            }
            self.defaults.insert(column.clone(), default.clone());
        }
        Ok(())
    }

    /// The default of a column, as SQL.
    pub fn default_of(&self, column: &str) -> Option<String> {
        text_of(self.defaults.get(column)?)
    }
}

/// The text of a [literal](Expr::is_literal), unless it has a parameter.
fn text_of(expr: &Expr) -> Option<String> {
    Some(match &expr.kind {
        ExprKind::Null => "NULL".to_owned(),
        ExprKind::Bool(value) => value.to_string(),
        ExprKind::Number(digits) => digits.clone(),
        ExprKind::Text(text) => format!("'{}'", text.replace('\'', "''")),
        ExprKind::Negate(number) => format!("-{}", text_of(number)?),
        ExprKind::Array(all) => {
            format!("ARRAY[{}]", all.iter().map(text_of).collect::<Option<Vec<_>>>()?.join(", "))
        }
        ExprKind::Cast { value, to, .. } => {
            let value = text_of(value)?;
            let value = if value.starts_with('-') { format!("({value})") } else { value };
            let args: Vec<_> = to.args.iter().map(u32::to_string).collect();
            let args = (!args.is_empty()).then(|| format!("({})", args.join(", ")));
            format!("{value}::{}{}", to.name.text, args.unwrap_or_default())
        }
        _ => match expr.plain_call()? {
            "current_date" => "CURRENT_DATE".to_owned(),
            function => format!("{function}()"),
        },
    })
}
