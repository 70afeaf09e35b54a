//! Binds the call of an aggregate. Each aggregate has a single input, which includes its sort keys.
//!
//! ```text
//! first or last value   a text: the sort keys in hexadecimal, a space, the packed value in hexadecimal
//! list with an order    an array: the sort keys in hexadecimal, and the arguments
//! ```
//!
//! Such inputs sort as their rows do, so `arg_max` is a `max` in every operator.

use std::sync::Arc;

use super::Aggregate;
use super::percentile::{Method, Percentile, bucket};
use crate::ast::{Call, Expr, ExprKind, OrderBy};
use crate::error::SqlError;
use crate::expr::functions::Param;
use crate::expr::{Outcome, Program, Run, Scope, canonical, compile, constant};
use crate::value::{Arena, Failure, Value, Writer, jsonb, read_value, write_sort_key, write_value};

pub(crate) const SORT_KEYS_MAX: usize = 16;

impl Aggregate {
    /// What to [bind](Self::bind) for a call. `sorts` is the rule `sorts_distinct_lists`.
    pub(crate) fn of_call(self, call: &Call, sorts: bool) -> Self {
        match self {
            _ if !call.is_distinct || !sorts => self,
            Self::ArrayAgg => Self::DistinctArray,
            Self::StringAgg => Self::SortedText,
            _ => self,
        }
    }

    /// Checks the form of a call. Returns the aggregate with its parameters, and what a row adds to it: NULL
    /// where `FILTER` does not hold. `DISTINCT` and `OVER` are left to the caller.
    pub(crate) fn bind(
        self,
        call: &Call,
        scope: &mut dyn Scope,
    ) -> Result<(Self, Program), SqlError> {
        let name = call.name.text.as_str();
        let span = call.name.span;
        let is_set = name.starts_with("percentile_");
        if call.is_within_group != is_set {
            return Err(self.misuse(call));
        }
        let mut input = Input { call, scope };
        let (function, value) = match (self, &call.args[..], &call.order_by[..]) {
            (Self::First | Self::Last, [value, by], []) if name.starts_with("arg_") => {
                let by = OrderBy { expr: by.clone(), is_descending: false, nulls_first: false };
                return Ok((self, input.sorted(self, value, &[by])?));
            }
            (Self::First | Self::Last, [value], order @ [_, ..]) if name.ends_with("_value") => {
                return Ok((self, input.sorted(self, value, order)?));
            }
            (Self::Percentile(it), [fraction], [order]) if is_set => {
                (at_fraction(it, fraction, order.is_descending)?, order.expr.clone())
            }
            (Self::Percentile(it), [value, fraction], []) if it.method == Method::Approximate => {
                (at_fraction(it, fraction, false)?, value.clone())
            }
            (Self::Percentile(_), [value], []) if name == "median" => (self, value.clone()),
            (Self::DistinctArray, [value], order) | (Self::SortedText, [value, _], order) => {
                let own =
                    [OrderBy { expr: value.clone(), is_descending: false, nulls_first: false }];
                let order = if order.is_empty() { &own[..] } else { order };
                return Ok((self, input.sorted(self, &list_row(call), order)?));
            }
            (Self::ArrayAgg, [_], order) | (Self::StringAgg, [_, _], order) => {
                let row = list_row(call);
                if !order.is_empty() {
                    let list =
                        if self == Self::ArrayAgg { Self::SortedArray } else { Self::SortedText };
                    return Ok((list, input.sorted(list, &row, order)?));
                }
                (self, row)
            }
            // Their results do not depend on an order.
            (_, [value], _) if self.is_in_first_dialect() && !self.is_list() => {
                (self, value.clone())
            }
            (Self::Count, [], _) => (self, Expr { kind: ExprKind::Bool(true), span }),
            _ => return Err(self.misuse(call)),
        };
        let program = input.filtered(&value)?;
        let label = canonical(&value).into();
        let program = match function {
            Self::Count | Self::ArrayAgg | Self::StringAgg => program,
            Self::Min
            | Self::Max
            | Self::Percentile(Percentile { method: Method::Discrete, .. }) => {
                program.checked(Param::Scalar, label)
            }
            Self::BoolAnd | Self::BoolOr => program.checked(Param::Bool, label),
            Self::Sum
            | Self::Avg
            | Self::Percentile(Percentile { method: Method::Continuous, .. }) => {
                program.checked(Param::Amount, label)
            }
            Self::Percentile(_) if call.is_distinct => return Err(self.misuse(call)),
            Self::Percentile(_) => {
                let run: Run = Arc::new(|values, _| Ok(bucket(values[0])));
                Program::applied(run, &[program.checked(Param::Number, label)])
            }
            _ => program.checked(Param::Number, label),
        };
        Ok((function, program))
    }

    /// How the aggregate with this name is called.
    pub(crate) fn signature(name: &str) -> String {
        let arguments = match name {
            "string_agg" => "value, separator",
            "arg_min" | "arg_max" => "value, key",
            "first_value" | "last_value" => "value ORDER BY key",
            "percentile_cont" | "percentile_disc" => "0.9) WITHIN GROUP (ORDER BY value",
            "approx_percentile" => "value, 0.9",
            _ => "value",
        };
        format!("{name}({arguments})")
    }

    fn misuse(self, call: &Call) -> SqlError {
        let name = &call.name.text;
        let (problem, example) = match self {
            _ if call.is_within_group || !self.is_in_first_dialect() => {
                ("cannot be called in this way", Self::signature(name))
            }
            Self::StringAgg => ("takes two arguments", "string_agg(name, ', ')".to_owned()),
            _ => ("takes one argument", format!("{name}(total)")),
        };
        SqlError::new(call.name.span, format!("{name} {problem}"), format!("write {example}"))
    }
}

/// The arguments of a list as an array. Unlike `ARRAY[…]`, this takes values of different types.
fn list_row(call: &Call) -> Expr {
    Expr::call("jsonb_build_array", call.name.span, call.args.clone())
}

struct Input<'a> {
    call: &'a Call,
    scope: &'a mut dyn Scope,
}

impl Input<'_> {
    fn filtered(&mut self, value: &Expr) -> Result<Program, SqlError> {
        let Some(filter) = &self.call.filter else { return compile(value, self.scope) };
        let branches = vec![(filter.clone(), value.clone())];
        let kind = ExprKind::Case { value: None, branches, otherwise: None };
        compile(&Expr { kind, span: self.call.name.span }, self.scope)
    }

    fn sorted(
        &mut self,
        function: Aggregate,
        value: &Expr,
        order: &[OrderBy],
    ) -> Result<Program, SqlError> {
        let call = self.call;
        if let Some(key) = order.get(SORT_KEYS_MAX) {
            let message = format!("an aggregate can have {SORT_KEYS_MAX} sort keys");
            return Err(SqlError::new(key.expr.span, message, "remove the others"));
        }
        let is_argument = |key: &OrderBy| canonical(&key.expr) == canonical(&call.args[0]);
        if call.is_distinct && !order.iter().all(is_argument) {
            let message = "an aggregate with DISTINCT can be sorted only by its argument";
            return Err(SqlError::new(call.name.span, message, "remove DISTINCT"));
        }
        let passes = Expr { kind: ExprKind::Bool(true), span: value.span };
        let parts = [&passes, value].into_iter().chain(order.iter().map(|key| &key.expr));
        let parts = parts.map(|it| self.filtered(it)).collect::<Result<Vec<_>, _>>()?;
        // Only `arg_min` and `arg_max` skip NULLs.
        let required =
            if call.order_by.is_empty() && !function.is_list() { parts.len() } else { 1 };
        let order: Vec<_> = order.iter().map(|key| (key.is_descending, key.nulls_first)).collect();
        let run: Run = Arc::new(move |values, arena| {
            if values[..required].iter().any(|it| it.is_null()) {
                return Ok(Value::Null);
            }
            let mut bytes = arena.buffer();
            let mut out = arena.row_writer();
            for (&key, &(is_descending, nulls_first)) in values[2..].iter().zip(&order) {
                let key = match key {
                    Value::Json(_) if function == Aggregate::DistinctArray => {
                        Value::Json(jsonb::canonical(key, arena)?)
                    }
                    _ => key,
                };
                write_sort_key(key, is_descending, nulls_first, &mut bytes);
            }
            if let (true, Value::Json(row)) = (function.is_list(), values[1]) {
                out.push_str("[\"");
                write_hex(&bytes, &mut out);
                write!(out, "\",{}", &row[1..]);
                return out.finish().map(Value::Json);
            }
            write_hex(&bytes, &mut out);
            out.push(' ');
            bytes.clear();
            write_value(values[1], &mut bytes);
            write_hex(&bytes, &mut out);
            out.finish().map(Value::Text)
        });
        Ok(Program::applied(run, &parts))
    }
}

fn at_fraction(of: Percentile, expr: &Expr, is_descending: bool) -> Result<Aggregate, SqlError> {
    of.at(constant(expr)?.get(), is_descending).map(Aggregate::Percentile).ok_or_else(|| {
        let message = "a percentile is a number from 0 to 1, with at most 9 digits after the point";
        SqlError::new(expr.span, message, "write 0.95 for the 95th percentile")
    })
}

fn write_hex(bytes: &[u8], out: &mut Writer<'_>) {
    for digit in bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]) {
        out.push(b"0123456789abcdef"[usize::from(digit)].into());
    }
}

/// The value in an input of [`Aggregate::First`] or [`Aggregate::Last`].
pub(super) fn chosen<'a>(input: Value<'_>, arena: &'a Arena) -> Outcome<'a> {
    let Value::Text(text) = input else { return Ok(Value::Null) };
    let (_, digits) = text.split_once(' ').ok_or_else(Failure::damaged)?;
    let digit = |it: u8| (it & 15) + 9 * (it >> 6);
    let mut bytes = arena.buffer();
    bytes.extend(
        digits.as_bytes().as_chunks().0.iter().map(|&[high, low]| digit(high) << 4 | digit(low)),
    );
    read_value(&mut bytes.finish()).ok_or_else(Failure::damaged)
}
