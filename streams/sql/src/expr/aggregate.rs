//! Aggregates, and their state as bytes.
//!
//! Sums are exact, with 76 digits. So the order of the rows does not matter, and subtracting a row leaves
//! nothing of it. Changelogs contain the state, so its bytes must never change:
//!
//! ```text
//! count                   count
//! min, max                count, a packed value
//! sum, avg                count, the sum of the numbers, the packed sum of the intervals or NULL
//! bool_and, bool_or       count, the number of trues as a sum, NULL
//! variances, deviations   count, the sum, NULL, the sum of the squares
//! array_agg, string_agg   the rows of a list, as a packed text
//! ```

use std::cmp::Ordering;

use ethnum::I256;

use super::compile::{Scope, compile};
use super::functions::Param;
use super::list::List;
use super::{Outcome, Program, operators};
use crate::ast::{Call, Expr, ExprKind};
use crate::error::SqlError;
use crate::value::encoding::{read_integer, read_value, write_integer, write_value};
use crate::value::{Arena, Decimal, Failure, Value, Wide};

/// A function of all rows of a group. Each one skips NULLs; the input of a list is an array of its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aggregate {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    BoolAnd,
    BoolOr,
    VarPop,
    VarSamp,
    StddevPop,
    StddevSamp,
    ArrayAgg,
    StringAgg,
}

pub(super) const AGGREGATES: &[(&str, Aggregate)] = &[
    ("count", Aggregate::Count),
    ("sum", Aggregate::Sum),
    ("avg", Aggregate::Avg),
    ("min", Aggregate::Min),
    ("max", Aggregate::Max),
    ("bool_and", Aggregate::BoolAnd),
    ("every", Aggregate::BoolAnd),
    ("bool_or", Aggregate::BoolOr),
    ("var_pop", Aggregate::VarPop),
    ("var_samp", Aggregate::VarSamp),
    ("variance", Aggregate::VarSamp),
    ("stddev_pop", Aggregate::StddevPop),
    ("stddev_samp", Aggregate::StddevSamp),
    ("stddev", Aggregate::StddevSamp),
    ("array_agg", Aggregate::ArrayAgg),
    ("jsonb_agg", Aggregate::ArrayAgg),
    ("json_agg", Aggregate::ArrayAgg),
    ("string_agg", Aggregate::StringAgg),
];

impl Aggregate {
    pub(crate) fn named(name: &str) -> Option<Self> {
        AGGREGATES.iter().find(|(it, _)| *it == name).map(|(_, aggregate)| *aggregate)
    }

    /// What a row adds: the argument, or NULL where `FILTER` does not hold. It fails for a value of the wrong
    /// type. `DISTINCT` and `OVER` are left to the caller.
    pub(crate) fn input(self, call: &Call, scope: &mut dyn Scope) -> Result<Program, SqlError> {
        let (name, span) = (&call.name.text, call.name.span);
        let mut input = match (self, &*call.args) {
            (Self::ArrayAgg, [_]) | (Self::StringAgg, [_, _]) => {
                Expr { kind: ExprKind::Array(call.args.clone()), span }
            }
            (Self::StringAgg, _) => {
                let help = "write string_agg(name, ', ')";
                return Err(SqlError::new(span, "string_agg takes two arguments", help));
            }
            (_, [arg]) => arg.clone(),
            (Self::Count, []) => Expr { kind: ExprKind::Bool(true), span },
            _ => {
                let message = format!("{name} takes one argument");
                return Err(SqlError::new(span, message, format_args!("write {name}(total)")));
            }
        };
        let label = super::canonical(&input).into();
        if let Some(filter) = &call.filter {
            let branches = vec![(filter.clone(), input)];
            input = Expr { kind: ExprKind::Case { value: None, branches, otherwise: None }, span };
        }
        let program = compile(&input, scope)?;
        Ok(match self {
            Self::Count | Self::ArrayAgg | Self::StringAgg => program,
            Self::Min | Self::Max => program.checked(Param::Scalar, label),
            Self::BoolAnd | Self::BoolOr => program.checked(Param::Bool, label),
            Self::Sum | Self::Avg => program.checked(Param::Amount, label),
            _ => program.checked(Param::Number, label),
        })
    }

    /// Fails if the value could not be added even to an empty group.
    #[inline]
    pub(crate) fn check(self, value: Value<'_>) -> Result<(), Failure> {
        match (self, value) {
            (Self::Count | Self::Min | Self::Max, _)
            | (Self::Sum | Self::Avg, Value::Number(_))
            | (_, Value::Null) => Ok(()),
            _ => Accumulator::new(self).add(value),
        }
    }

    /// Writes the state after `old` has left the group and `new` has entered it. Either may be NULL.
    #[inline]
    pub(crate) fn update<'a>(
        self,
        mut state: &'a [u8],
        old: Value<'a>,
        new: Value<'a>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        if !old.is_null() || new.is_null() || self.add_directly(state, new, out).is_none() {
            let mut accumulator = Accumulator::read(self, &mut state)?;
            // `min` and `max` cannot subtract, not even a NULL.
            if !old.is_null() {
                accumulator.subtract(old)?;
            }
            accumulator.add(new)?;
            accumulator.write(out);
        }
        Ok(())
    }

    /// The most common updates, which need no [`Accumulator`]. With `None`, it has written nothing.
    #[inline]
    fn add_directly(self, mut state: &[u8], new: Value<'_>, out: &mut Vec<u8>) -> Option<()> {
        let count = i128::from(
            read_integer::<i64>(&mut state).filter(|it| (1..i64::MAX).contains(it))? + 1,
        );
        match (self, new) {
            (Self::Count, _) => write_integer(count, out),
            (Self::Sum | Self::Avg, Value::Number(number)) => {
                let sum = read_sum(state)?;
                let factor =
                    10_i128.checked_pow((sum.scale() - number.scale()).try_into().ok()?)?;
                let added = number.coefficient().checked_mul(factor)?;
                let sum = Decimal::new(sum.coefficient().checked_add(added)?, sum.scale())?;
                write_integer(count, out);
                write_wide(sum.into(), out);
                write_value(Value::Null, out);
            }
            (Self::Min | Self::Max, _) => {
                let best = self.extreme(read_value(&mut state)?, new).ok()?;
                write_integer(count, out);
                write_value(best, out);
            }
            _ => return None,
        }
        Some(())
    }

    /// The result of `min` or `max`. Of equal values, it is the new one.
    #[inline]
    fn extreme<'a>(self, old: Value<'a>, new: Value<'a>) -> Outcome<'a> {
        let worse = if self == Self::Min { Ordering::Greater } else { Ordering::Less };
        Ok(if new.compare(old)? == Some(worse) { old } else { new })
    }

    /// The result for a group with this state.
    #[inline]
    pub(crate) fn result<'a>(self, mut state: &'a [u8], arena: &'a Arena) -> Outcome<'a> {
        let mut rest = state;
        let direct = match (self, read_integer::<i64>(&mut rest)) {
            (Self::Min | Self::Max, Some(1..)) => read_value(&mut rest),
            (Self::Sum, Some(1..)) => read_sum(rest).map(Value::Number),
            _ => None,
        };
        direct.map_or_else(|| Accumulator::read(self, &mut state)?.result(arena), Ok)
    }

    /// Whether [`Accumulator::subtract`] works. `min` and `max` would need all values for that.
    pub(crate) fn can_subtract(self) -> bool {
        !matches!(self, Self::Min | Self::Max)
    }

    pub(crate) fn is_list(self) -> bool {
        matches!(self, Self::ArrayAgg | Self::StringAgg)
    }

    fn has_sum(self) -> bool {
        !matches!(self, Self::Count | Self::Min | Self::Max) && !self.is_list()
    }

    fn has_squares(self) -> bool {
        matches!(self, Self::VarPop | Self::VarSamp | Self::StddevPop | Self::StddevSamp)
    }
}

/// The state of an aggregate for one group.
#[derive(Clone, Debug)]
pub(crate) struct Accumulator<'a> {
    aggregate: Aggregate,
    count: i64,
    sum: Wide,
    squares: Wide,
    /// The least or greatest value, or the sum of intervals.
    value: Value<'a>,
    /// A list uses no other field.
    list: List<'a>,
}

impl<'a> Accumulator<'a> {
    pub(crate) fn new(aggregate: Aggregate) -> Self {
        let zero = Wide::default();
        Self {
            aggregate,
            count: 0,
            sum: zero,
            squares: zero,
            value: Value::Null,
            list: List::default(),
        }
    }

    /// Reads what [`Accumulator::write`] has written, and advances. No bytes are no rows.
    pub(crate) fn read(aggregate: Aggregate, bytes: &mut &'a [u8]) -> Result<Self, Failure> {
        let mut it = Self::new(aggregate);
        if !bytes.is_empty() {
            it.read_parts(bytes).ok_or_else(Failure::damaged)?;
        }
        Ok(it)
    }

    fn read_parts(&mut self, bytes: &mut &'a [u8]) -> Option<()> {
        if self.aggregate.is_list() {
            let Value::Text(rows) = read_value(bytes)? else { return None };
            return self.list.push(rows).ok();
        }
        self.count = read_integer(bytes)?;
        if self.aggregate.has_sum() {
            self.sum = read_wide(bytes)?;
        }
        if self.aggregate != Aggregate::Count {
            self.value = read_value(bytes)?;
        }
        if self.aggregate.has_squares() {
            self.squares = read_wide(bytes)?;
        }
        Some(())
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        if self.aggregate.is_list() {
            return self.list.write(out);
        }
        write_integer(self.count.into(), out);
        if self.aggregate.has_sum() {
            write_wide(self.sum, out);
        }
        if self.aggregate != Aggregate::Count {
            write_value(self.value, out);
        }
        if self.aggregate.has_squares() {
            write_wide(self.squares, out);
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, value: Value<'a>) -> Result<(), Failure> {
        if self.aggregate == Aggregate::Count && self.count < i64::MAX {
            self.count += i64::from(!value.is_null());
            return Ok(());
        }
        self.change(value, 1)
    }

    /// Takes back a value that was added.
    pub(crate) fn subtract(&mut self, value: Value<'a>) -> Result<(), Failure> {
        assert!(self.aggregate.can_subtract(), "the plan rejects min and max over tables");
        self.change(value, -1)
    }

    fn change(&mut self, value: Value<'a>, sign: i64) -> Result<(), Failure> {
        use Aggregate::{ArrayAgg, Avg, BoolAnd, BoolOr, Count, Max, Min, StringAgg, Sum};
        let mut one = Self { count: sign, ..Self::new(self.aggregate) };
        match (self.aggregate, value) {
            (_, Value::Null) => return Ok(()),
            (ArrayAgg | StringAgg, Value::Json(row)) if sign > 0 => return self.list.push(row),
            (ArrayAgg | StringAgg, Value::Json(row)) => {
                self.list.remove(row);
                return Ok(());
            }
            (Count, _) => {}
            (Min | Max, _) => one.value = value,
            (BoolAnd | BoolOr, Value::Bool(it)) => {
                one.sum = Decimal::from(sign * i64::from(it)).into();
            }
            (BoolAnd | BoolOr, _) => return Err(Param::Bool.refuse(value, "the value")),
            (Sum | Avg, Value::Interval(it)) => one.value = operators::interval(it.times(sign))?,
            (_, Value::Number(number)) => {
                one.sum = if sign < 0 { number.negated() } else { number }.into();
                if self.aggregate.has_squares() {
                    one.squares = one.sum.times(number.into()).ok_or_else(Failure::overflow)?;
                }
            }
            _ => return Err(Param::Number.refuse(value, "the value")),
        }
        self.merge(&one)
    }

    /// Adds the rows of another one. After a failure, it is unchanged.
    pub(crate) fn merge(&mut self, other: &Self) -> Result<(), Failure> {
        if self.aggregate.is_list() {
            return self.list.append(&other.list);
        }
        if other.count == 0 {
            return Ok(());
        }
        let value = match (self.aggregate, self.value, other.value) {
            (_, _, new) if self.count == 0 => new,
            (Aggregate::Min | Aggregate::Max, old, new) => self.aggregate.extreme(old, new)?,
            (_, Value::Null, Value::Null) => Value::Null,
            (_, Value::Interval(a), Value::Interval(b)) => operators::interval(a.plus(b))?,
            _ => return Err(Failure::new("cannot add numbers and intervals")),
        };
        let (mut sum, mut squares) = (self.sum, self.squares);
        if self.aggregate.has_sum() {
            sum = sum.plus(other.sum).ok_or_else(Failure::overflow)?;
        }
        if self.aggregate.has_squares() {
            squares = squares.plus(other.squares).ok_or_else(Failure::overflow)?;
        }
        let count = self.count.checked_add(other.count).ok_or_else(Failure::overflow)?;
        let merged = Self { count, sum, squares, value, ..Self::new(self.aggregate) };
        // The row that causes an overflow is refused. A window that closes later could refuse nothing.
        // A row can always leave its group: then it is the result that fails.
        if other.count > 0 && self.aggregate.has_squares() {
            merged.scalar()?;
        } else if other.count > 0 && self.aggregate.has_sum() {
            sum.narrowed().ok_or_else(Failure::overflow)?;
        }
        *self = if count == 0 { Self::new(self.aggregate) } else { merged };
        Ok(())
    }

    pub(crate) fn result(&self, arena: &'a Arena) -> Outcome<'a> {
        match self.aggregate {
            Aggregate::ArrayAgg => self.list.to_array(arena),
            Aggregate::StringAgg => self.list.to_text(arena),
            _ => self.scalar(),
        }
    }

    /// The result of an aggregate that is not a list.
    pub(super) fn scalar(&self) -> Outcome<'a> {
        match self.aggregate {
            Aggregate::Count => Ok(Value::integer(self.count)),
            _ if self.count <= 0 => Ok(Value::Null),
            Aggregate::BoolAnd => Ok(Value::Bool(self.sum.coefficient == I256::from(self.count))),
            Aggregate::BoolOr => Ok(Value::Bool(self.sum.coefficient > 0)),
            Aggregate::Sum if self.value.is_null() => operators::decimal(self.sum.narrowed()),
            Aggregate::Sum | Aggregate::Min | Aggregate::Max => Ok(self.value),
            Aggregate::Avg if self.value.is_null() => {
                operators::decimal(self.sum.divided(self.count.into()))
            }
            Aggregate::Avg => operators::divide(self.value, Value::integer(self.count)),
            Aggregate::VarSamp | Aggregate::StddevSamp if self.count == 1 => Ok(Value::Null),
            _ => operators::decimal(self.spread()),
        }
    }

    /// The variance or its root, by PostgreSQL's formula.
    fn spread(&self) -> Option<Decimal> {
        let is_sample = matches!(self.aggregate, Aggregate::VarSamp | Aggregate::StddevSamp);
        let count = Decimal::from(self.count);
        let negated = Wide { coefficient: self.sum.coefficient.checked_neg()?, ..self.sum };
        let numerator = self.squares.times(count.into())?.plus(self.sum.times(negated)?)?;
        if numerator.coefficient <= 0 {
            return Some(0.into());
        }
        let variance =
            numerator.divided(count.times((self.count - i64::from(is_sample)).into())?)?;
        let is_root = matches!(self.aggregate, Aggregate::StddevPop | Aggregate::StddevSamp);
        if is_root { variance.sqrt_at(variance.scale()) } else { Some(variance) }
    }
}

/// The scale, the low half as a signed number, and what the high half adds to its sign: mostly nothing.
fn write_wide(number: Wide, out: &mut Vec<u8>) {
    let (high, low) = number.coefficient.into_words();
    for integer in [number.scale.into(), low, high ^ low >> 127] {
        write_integer(integer, out);
    }
}

/// What follows the count in the state of a sum, if that is a number that fits a [`Decimal`].
#[inline]
fn read_sum(mut state: &[u8]) -> Option<Decimal> {
    let Wide { coefficient, scale } = read_wide(&mut state)?;
    let sum = Decimal::new(coefficient.try_into().ok()?, scale)?;
    read_value(&mut state)?.is_null().then_some(sum)
}

#[inline]
fn read_wide(bytes: &mut &[u8]) -> Option<Wide> {
    let scale = read_integer::<u16>(bytes)?.into();
    let (low, high) = (read_integer::<i128>(bytes)?, read_integer::<i128>(bytes)?);
    Some(Wide { coefficient: I256::from_words(high ^ low >> 127, low), scale })
}
