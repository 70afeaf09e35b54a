//! Aggregates, and their state as bytes.
//!
//! Sums are exact, with 76 digits. So the order of the rows does not matter, and subtracting a row leaves
//! nothing of it. Dialect 2 never subtracts from this state, and rounds a fraction with more digits.
//! Changelogs contain the state, so its bytes must never change:
//!
//! ```text
//! count                   count
//! min, max, first, last   count, a packed value
//! sum, avg                count, the sum of the numbers, the packed sum of the intervals or NULL
//! bool_and, bool_or       count, the number of trues as a sum, NULL
//! variances, deviations   count, the sum, NULL, the sum of the squares
//! array_agg, string_agg   the rows of a list, as a packed text
//! percentiles             count, each packed value with its count, NULL
//! ```

mod input;
mod percentile;
mod totals;

use std::cmp::Ordering;

use ethnum::I256;

use super::functions::Param;
use super::list::List;
use super::{Outcome, operators};
use crate::value::encoding::{read_integer, read_value, write_integer, write_value};
use crate::value::{Arena, DIGITS_MAX, Decimal, Failure, Value, Wide};
pub(crate) use input::SORT_KEYS_MAX;
use percentile::{Method, Percentile};
pub(crate) use totals::Totals;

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
    /// The lists with `ORDER BY`.
    SortedArray,
    SortedText,
    /// A sorted array that has one of the values with each sort key. Equal intervals differ as JSON.
    DistinctArray,
    /// The value of the first row in some order.
    First,
    Last,
    Percentile(Percentile),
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
    ("arg_min", Aggregate::First),
    ("first_value", Aggregate::First),
    ("arg_max", Aggregate::Last),
    ("last_value", Aggregate::Last),
    ("median", Aggregate::Percentile(Percentile::median(Method::Continuous))),
    ("percentile_cont", Aggregate::Percentile(Percentile::median(Method::Continuous))),
    ("percentile_disc", Aggregate::Percentile(Percentile::median(Method::Discrete))),
    ("approx_percentile", Aggregate::Percentile(Percentile::median(Method::Approximate))),
];

impl Aggregate {
    pub(crate) fn of_no_rows(self) -> Value<'static> {
        if self == Self::Count { Value::integer(0) } else { Value::Null }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        AGGREGATES.iter().find(|(it, _)| *it == name).map(|(_, aggregate)| *aggregate)
    }

    pub(crate) fn is_in_first_dialect(self) -> bool {
        !matches!(self, Self::First | Self::Last | Self::Percentile(_)) && !self.is_sorted_list()
    }

    /// Fails if the value could not be added even to an empty group.
    #[inline]
    pub(crate) fn check(self, value: Value<'_>) -> Result<(), Failure> {
        match (self, value) {
            (Self::Count | Self::Min | Self::Max | Self::Percentile(_), _)
            | (Self::Sum | Self::Avg, Value::Number(_))
            | (_, Value::Null) => Ok(()),
            _ => Accumulator::new(self).add(value),
        }
    }

    /// Writes the state after `old` has left the group and `new` has entered it. Either may be NULL.
    /// See [`Accumulator::rounding`] for `rounds`.
    #[inline]
    pub(crate) fn update<'a>(
        self,
        mut state: &'a [u8],
        old: Value<'a>,
        new: Value<'a>,
        rounds: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        if !old.is_null() || self.add_directly(state, new, out).is_none() {
            if matches!(self, Self::Percentile(_)) && !new.is_null() {
                write_integer(read_integer::<i64>(&mut state).map_or(0, i128::from) + 1, out);
                return percentile::insert(if state.is_empty() { &[0] } else { state }, new, out);
            }
            let mut accumulator = Accumulator::read(self, &mut state)?.rounding(rounds);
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
        let before: i64 = if state.is_empty() { 0 } else { read_integer(&mut state)? };
        let count = i128::from(before.checked_add((!new.is_null()).into())?);
        match (self, new) {
            (Self::Count, _) => write_integer(count, out),
            _ if before < 0 || new.is_null() => return None,
            (Self::Sum | Self::Avg, Value::Number(number)) => {
                let sum =
                    if before == 0 { Decimal::new(0, number.scale()) } else { read_sum(state) }?;
                let mut added = number.coefficient();
                if sum.scale() != number.scale() {
                    let exponent = u32::try_from(sum.scale() - number.scale()).ok()?;
                    added = added.checked_mul(10_i128.checked_pow(exponent)?)?;
                }
                let sum = Decimal::new(sum.coefficient().checked_add(added)?, sum.scale())?;
                write_integer(count, out);
                write_wide(sum.into(), out);
                write_value(Value::Null, out);
            }
            (Self::Min | Self::Max, _) => {
                let best = if before == 0 {
                    new
                } else {
                    self.extreme(read_value(&mut state)?, new).ok()?
                };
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
        let worse = if self.is_least() { Ordering::Greater } else { Ordering::Less };
        Ok(if new.compare(old)? == Some(worse) { old } else { new })
    }

    /// The result for a group with this state.
    #[inline]
    pub(crate) fn result<'a>(
        self,
        mut state: &'a [u8],
        rounds: bool,
        arena: &'a Arena,
    ) -> Outcome<'a> {
        let mut rest = state;
        let direct = match (self, read_integer::<i64>(&mut rest)) {
            (Self::Min | Self::Max, Some(1..)) => read_value(&mut rest),
            (Self::Sum, Some(1..)) => read_sum(rest).map(Value::Number),
            (Self::Avg, Some(count @ 1..)) => read_sum(rest)
                .and_then(|sum| Wide::from(sum).divided(count.into()))
                .map(Value::Number),
            (Self::Percentile(it), Some(count @ 1..)) => {
                return it
                    .result((count, 0), std::iter::from_fn(|| percentile::read_entry(&mut rest)));
            }
            _ => None,
        };
        direct
            .map_or_else(|| Accumulator::read(self, &mut state)?.rounding(rounds).result(arena), Ok)
    }

    /// Whether [`Accumulator::subtract`] works. `min` and `max` would need all values for that.
    pub(crate) fn can_subtract(self) -> bool {
        !self.is_extreme() && !matches!(self, Self::Percentile(_))
    }

    /// Whether its result depends only on the least input, or only on the greatest.
    pub(crate) fn is_extreme(self) -> bool {
        matches!(self, Self::Min | Self::Max | Self::First | Self::Last)
    }

    pub(crate) fn is_least(self) -> bool {
        matches!(self, Self::Min | Self::First)
    }

    pub(crate) fn is_list(self) -> bool {
        matches!(self, Self::ArrayAgg | Self::StringAgg) || self.is_sorted_list()
    }

    fn is_sorted_list(self) -> bool {
        matches!(self, Self::SortedArray | Self::SortedText | Self::DistinctArray)
    }

    pub(crate) fn has_sum(self) -> bool {
        matches!(self, Self::Sum | Self::Avg | Self::BoolAnd | Self::BoolOr) || self.has_squares()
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
    /// The values of a percentile in any order, each with its count.
    histogram: Vec<(Value<'a>, i64)>,
    rounds: bool,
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
            histogram: Vec::new(),
            rounds: false,
        }
    }

    /// The state after `count` values. `total` is their sum, which is a number, or the best of them.
    pub(crate) fn of_total(aggregate: Aggregate, count: i64, total: Value<'a>) -> Self {
        match total {
            Value::Number(sum) if aggregate.has_sum() => {
                Self { count, sum: sum.into(), ..Self::new(aggregate) }
            }
            value => Self { count, value, ..Self::new(aggregate) },
        }
    }

    /// With `rounds`, a sum loses the digits after the point that do not fit, instead of rejecting a row.
    pub(crate) fn rounding(mut self, rounds: bool) -> Self {
        self.rounds = rounds;
        self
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
        while matches!(self.aggregate, Aggregate::Percentile(_)) && *bytes.first()? != 0 {
            self.histogram.push(percentile::read_entry(bytes)?);
        }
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
        if !self.histogram.is_empty() {
            for equal in self.sorted().chunk_by(|a, b| a.0.total_cmp(b.0).is_eq()) {
                percentile::write_entry((equal[0].0, equal.iter().map(|it| it.1).sum()), out);
            }
        }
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

    fn sorted(&self) -> Vec<(Value<'a>, i64)> {
        let mut all = self.histogram.clone();
        all.sort_by(|a, b| a.0.total_cmp(b.0));
        all
    }

    fn add_histogram(&mut self, more: &[(Value<'a>, i64)]) -> Result<(), Failure> {
        if let (Some(&(old, _)), Some(&(new, _))) = (self.histogram.first(), more.first())
            && old.rank() != new.rank()
        {
            return Err(Failure::mismatch("compare", new, old));
        }
        self.count += more.iter().map(|it| it.1).sum::<i64>();
        self.histogram.extend(more);
        Ok(())
    }

    #[inline]
    pub(crate) fn add(&mut self, value: Value<'a>) -> Result<(), Failure> {
        if self.aggregate == Aggregate::Count && self.count < i64::MAX {
            self.count += i64::from(!value.is_null());
            return Ok(());
        }
        self.change(value, 1)
    }

    /// Like [`Self::add`], for a state that is never written. Its sort keys count as work, and not toward the
    /// limit of a list.
    pub(crate) fn add_unstored(&mut self, value: Value<'a>, arena: &Arena) -> Result<(), Failure> {
        match value {
            Value::Json(row) if self.aggregate.is_sorted_list() => {
                arena.charge(row.len())?;
                self.list.push_sorted(row)
            }
            _ => self.add(value),
        }
    }

    /// Takes back a value that was added.
    pub(crate) fn subtract(&mut self, value: Value<'a>) -> Result<(), Failure> {
        assert!(self.aggregate.can_subtract(), "the plan rejects min and max over tables");
        self.change(value, -1)
    }

    fn change(&mut self, value: Value<'a>, sign: i64) -> Result<(), Failure> {
        use Aggregate::{Avg, BoolAnd, BoolOr, Count, First, Last, Max, Min, Sum};
        let mut sum = Wide::default();
        let mut squares = Wide::default();
        let mut kept = Value::Null;
        match (self.aggregate, value) {
            (_, Value::Null) => return Ok(()),
            (Aggregate::Percentile(_), _) => return self.add_histogram(&[(value, 1)]),
            (it, Value::Json(row)) if it.is_list() && sign > 0 => return self.list.push(row),
            (it, Value::Json(row)) if it.is_list() => {
                self.list.remove(row);
                return Ok(());
            }
            (Count, _) => {}
            (Min | Max | First | Last, _) => kept = value,
            (BoolAnd | BoolOr, Value::Bool(it)) => {
                sum = Decimal::from(sign * i64::from(it)).into();
            }
            (BoolAnd | BoolOr, _) => return Err(Param::Bool.reject(value, "the value")),
            (Sum | Avg, Value::Interval(it)) => kept = operators::interval(it.times(sign))?,
            (_, Value::Number(number)) => {
                sum = if sign < 0 { number.negated() } else { number }.into();
                if self.aggregate.has_squares() {
                    squares = sum.times(number.into()).ok_or_else(Failure::overflow)?;
                }
            }
            _ => return Err(Param::Number.reject(value, "the value")),
        }
        self.add_rows(sign, [sum, squares], kept)
    }

    /// Adds the rows of another one. After a failure, it is unchanged.
    pub(crate) fn merge(&mut self, other: &Self) -> Result<(), Failure> {
        if self.aggregate.is_list() {
            return self.list.append(&other.list);
        }
        if other.count == 0 {
            return Ok(());
        }
        if matches!(self.aggregate, Aggregate::Percentile(_)) {
            return self.add_histogram(&other.histogram);
        }
        self.add_rows(other.count, [other.sum, other.squares], other.value)
    }

    /// Adds some rows. `added` has the sum of their numbers, and that of the squares.
    fn add_rows(&mut self, rows: i64, added: [Wide; 2], value: Value<'a>) -> Result<(), Failure> {
        let value = match (self.aggregate, self.value, value) {
            (_, _, new) if self.count == 0 => new,
            (it, old, new) if it.is_extreme() => it.extreme(old, new)?,
            (_, Value::Null, Value::Null) => Value::Null,
            (_, Value::Interval(a), Value::Interval(b)) => operators::interval(a.plus(b))?,
            _ => return Err(Failure::new("cannot add numbers and intervals")),
        };
        let mut sum = self.sum;
        let mut squares = self.squares;
        let rounds = self.rounds;
        let plus = |a: Wide, b| if rounds { a.plus_rounded(b) } else { a.plus(b) };
        if self.aggregate.has_sum() {
            sum = plus(sum, added[0]).ok_or_else(Failure::overflow)?;
        }
        if self.aggregate.has_squares() {
            squares = plus(squares, added[1]).ok_or_else(Failure::overflow)?;
        }
        let count = self.count.checked_add(rows).ok_or_else(Failure::overflow)?;
        // The row that causes an overflow is rejected. A window that closes later could reject nothing.
        // A row can always leave its group: then it is the result that fails.
        if rows > 0 && self.aggregate.has_squares() {
            Self { count, sum, squares, value, rounds, ..Self::new(self.aggregate) }.scalar()?;
        } else if rows > 0 && self.aggregate.has_sum() {
            sum.narrowed().ok_or_else(Failure::overflow)?;
        }
        self.count = count;
        self.sum = sum;
        self.squares = squares;
        self.value = value;
        if count == 0 {
            *self = Self::new(self.aggregate);
        }
        Ok(())
    }

    pub(crate) fn result(&self, arena: &'a Arena) -> Outcome<'a> {
        match self.aggregate {
            Aggregate::ArrayAgg => self.list.to_array(arena),
            Aggregate::StringAgg => self.list.to_text(arena),
            Aggregate::SortedArray => self.list.sorted(false, arena)?.to_array(arena),
            Aggregate::DistinctArray => self.list.sorted(true, arena)?.to_array(arena),
            Aggregate::SortedText => self.list.sorted(false, arena)?.to_text(arena),
            Aggregate::First | Aggregate::Last => input::chosen(self.value, arena),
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
            it if it == Aggregate::Sum || it.is_extreme() => Ok(self.value),
            Aggregate::Percentile(it) => it.result((self.count, 0), self.sorted().into_iter()),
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
        let exact = || self.squares.times(count.into())?.plus(self.sum.times(negated)?);
        let rounded = || {
            let squares = self.squares.with_digits(DIGITS_MAX)?.times(count.into())?;
            let product =
                self.sum.with_digits(DIGITS_MAX)?.times(negated.with_digits(DIGITS_MAX)?)?;
            // Further digits of the difference would be those of rounding errors.
            let [squares, product] = [squares, product].map(|it| it.with_digits(DIGITS_MAX - 3));
            squares?.plus_rounded(product?)?.plus(Wide::default())
        };
        let numerator = exact().or_else(|| self.rounds.then(rounded)?)?;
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
