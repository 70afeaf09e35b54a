//! How the known types of its operands change an operator, in a dialect with typed values.

use std::sync::Arc;

use super::Run;
use super::cast::{Cast, Type};
use crate::ast::{Expr, ExprKind};
use crate::error::{SqlError, SqlState};
use crate::value::Value;

/// The changes to one node of an expression. The default has none.
#[derive(Default)]
pub(crate) struct Typing {
    /// The cast of each of its first [children](super::children), if it needs one.
    pub(crate) operands: Vec<Option<Cast>>,
    pub(crate) operation: Option<Operation>,
    /// The cast of its result. That of an integer detects an overflow.
    pub(crate) result: Option<Cast>,
}

/// What replaces the operator of a node.
#[derive(Clone, Copy)]
pub(crate) enum Operation {
    /// A cast from a known type.
    Cast(Cast),
    /// A division that truncates.
    Quotient,
    /// `to_hex` of an integer with 32 bits.
    IntegerHex,
    /// `exp` of a float, which fails instead of giving zero.
    FloatExp,
    /// `||` with an array. It has whether each operand is one.
    Concat([bool; 2]),
    /// `||` of two values of the type `jsonb`, in which a scalar counts as an array of itself.
    JsonbConcat,
}

impl Typing {
    /// The changes to the read of a declared column. A derived declaration may be older or newer than a row,
    /// so its casts must not round.
    pub(crate) fn declared(expr: &Expr, is_derived: bool) -> Result<Self, SqlError> {
        let operation = match &expr.kind {
            ExprKind::Cast { to, .. } if is_derived => {
                Some(Operation::Cast(Cast::named(to)?.exact()))
            }
            _ => None,
        };
        Ok(Self { operation, ..Self::default() })
    }

    /// No changes, for a dialect without typed values. Such a dialect lacks the casts to `uuid` and to
    /// arrays, which release 1.1 cannot bind. It has always had those of parameters to arrays.
    pub(crate) fn untyped(expr: &Expr) -> Result<Self, SqlError> {
        if let ExprKind::Cast { value, to, .. } = &expr.kind
            && let Ok(cast) = Cast::named(to)
            && (cast.to == Type::Uuid
                || cast.is_array && !matches!(value.kind, ExprKind::Parameter(_)))
        {
            let message = format!("there is no type {cast} here, or before dialect 3");
            let help = "write text or jsonb, or select dialect 3 with the setting sql.dialect";
            return Err(
                SqlError::new(to.name.span, message, help).with_state(SqlState::UndefinedObject)
            );
        }
        Ok(Self::default())
    }
}

/// Concatenates arrays and elements. An array that is NULL counts as empty, unless both are.
pub(super) fn concat(are_arrays: [bool; 2]) -> Run {
    Arc::new(move |values, arena| {
        if are_arrays == [true; 2] && values.iter().all(|it| it.is_null()) {
            return Ok(Value::Null);
        }
        let mut out = arena.writer();
        out.push('[');
        for (value, is_array) in values.iter().zip(are_arrays) {
            if is_array {
                for member in value.members('[', arena)? {
                    out.separate();
                    out.push_str(member?.json);
                }
            } else {
                out.separate();
                value.write_json(&mut out);
            }
        }
        out.push(']');
        out.finish().map(Value::Json)
    })
}
