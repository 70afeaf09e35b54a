//! The counts and sums of an aggregate over weighted rows.
//!
//! Each scale has its own exact sum, which is removed with its last row. So the state depends only on the
//! current rows, and adding one cannot fail. Only the result is rounded, and only the result can fail.
//!
//! ```text
//! totals   count | number of terms | for each term: kind | count | scale | sum
//! ```

use ethnum::I256;
use smallvec::SmallVec;
use vltava_streams::weighted::planted;

use super::{Accumulator, Aggregate, read_wide, write_wide};
use crate::expr::{Outcome, operators};
use crate::value::encoding::{read_integer, write_integer};
use crate::value::{DIGITS_MAX, Failure, Interval, Value, Wide};

const NUMBERS: u8 = 0;
/// A square has two parts, so that no sum of them overflows.
const SQUARES_HIGH: u8 = 1;
const SQUARES_LOW: u8 = 2;
/// Its "scales" are the months, the days and the microseconds.
const INTERVALS: u8 = 3;
/// Of an aggregate without a sum. Its "scale" is the type of the values.
const TYPES: u8 = 4;

#[derive(Clone, Default)]
pub(crate) struct Totals {
    /// The number of values that are not NULL.
    pub(crate) count: i64,
    terms: SmallVec<Term, 2>,
}

#[derive(Clone, Copy)]
struct Term {
    kind: u8,
    count: i64,
    sum: Wide,
}

impl Totals {
    pub(crate) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let (count, terms): (i64, usize) = (read_integer(bytes)?, read_integer(bytes)?);
        let term = |_| {
            Some(Term {
                kind: read_integer(bytes)?,
                count: read_integer(bytes)?,
                sum: read_wide(bytes)?,
            })
        };
        Some(Self { count, terms: (0..terms).map(term).collect::<Option<_>>()? })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        write_integer(self.count.into(), out);
        write_integer(self.terms.len() as i128, out);
        for term in &self.terms {
            write_integer(term.kind.into(), out);
            write_integer(term.count.into(), out);
            write_wide(term.sum, out);
        }
    }

    /// Adds a value that is not NULL. Returns `None` if more is retracted than was added.
    #[inline]
    pub(crate) fn add(&mut self, function: Aggregate, value: Value<'_>, weight: i64) -> Option<()> {
        self.count = self.count.checked_add(weight).filter(|count| *count >= 0)?;
        let mut add = |kind, scale, amount: i128| {
            self.add_term((kind, scale), weight, I256::new(amount), weight)
        };
        match (function.has_sum(), value) {
            _ if function == Aggregate::Count => Some(()),
            (true, Value::Bool(it)) => add(NUMBERS, 0, it.into()),
            (true, Value::Number(it)) => {
                if function.has_squares() {
                    let square = I256::new(it.coefficient()).pow(2);
                    let (high, low) =
                        square.checked_div_rem(I256::new(10_i128.pow(DIGITS_MAX as u32)))?;
                    add(SQUARES_HIGH, 2 * it.scale(), high.as_i128())?;
                    add(SQUARES_LOW, 2 * it.scale(), low.as_i128())?;
                }
                add(NUMBERS, it.scale(), it.coefficient())
            }
            (true, Value::Interval(it)) => {
                add(INTERVALS, 0, it.months.into())?;
                add(INTERVALS, 1, it.days.into())?;
                add(INTERVALS, 2, it.micros.into())
            }
            _ => add(TYPES, value.rank().into(), 0),
        }
    }

    /// Adds `count` numbers with one scale, whose sum is `times` the coefficient. See [`Self::add`].
    pub(crate) fn add_sum(
        &mut self,
        count: i64,
        (scale, coefficient): (i32, i128),
        times: i64,
    ) -> Option<()> {
        self.count = self.count.checked_add(count).filter(|count| *count >= 0)?;
        self.add_term((NUMBERS, scale), count, I256::new(coefficient), times)
    }

    /// Adds all values of other totals, `weight` times. See [`Self::add`].
    pub(crate) fn merge(&mut self, other: &Self, weight: i64) -> Option<()> {
        let added = other.count.checked_mul(weight)?;
        self.count = self.count.checked_add(added).filter(|count| *count >= 0)?;
        other.terms.iter().try_for_each(|&Term { kind, count, sum }| {
            self.add_term((kind, sum.scale), count.checked_mul(weight)?, sum.coefficient, weight)
        })
    }

    fn add_term(
        &mut self,
        (kind, scale): (u8, i32),
        count: i64,
        amount: I256,
        weight: i64,
    ) -> Option<()> {
        let found = self.terms.binary_search_by_key(&(kind, scale), |it| (it.kind, it.sum.scale));
        let at = found.unwrap_or_else(|at| {
            self.terms
                .insert(at, Term { kind, count: 0, sum: Wide { coefficient: I256::ZERO, scale } });
            at
        });
        let term = &mut self.terms[at];
        term.count = term.count.checked_add(count).filter(|count| *count >= 0)?;
        // A value has 128 bits, and all weights together have 64.
        let product = amount.wrapping_mul(weight.into());
        term.sum.coefficient = term.sum.coefficient.wrapping_add(product);
        if term.count == 0 && !(kind == NUMBERS && planted("sum keeps an old scale")) {
            self.terms.remove(at);
        }
        Some(())
    }

    /// Fails if the values of an aggregate without a sum have several types.
    pub(crate) fn check_types(&self) -> Result<(), Failure> {
        if self.terms.len() > 1 {
            return Err(Failure::new(
                "cannot compare the values of an aggregate, whose types differ",
            ));
        }
        Ok(())
    }

    /// The result of `count`, or of an aggregate with a sum.
    pub(crate) fn result(&self, function: Aggregate) -> Outcome<'static> {
        let mut all = Accumulator { count: self.count, rounds: true, ..Accumulator::new(function) };
        if let [others @ .., months @ Term { kind: INTERVALS, .. }, days, micros] = &self.terms[..]
        {
            if !others.is_empty() {
                return Err(Failure::new("cannot add numbers and intervals"));
            }
            let [months, days, micros] = [months, days, micros].map(|it| it.sum.coefficient);
            let parts =
                months.try_into().ok().zip(days.try_into().ok()).zip(micros.try_into().ok());
            let sum = parts.map(|((months, days), micros)| Interval { months, days, micros });
            all.value = operators::interval(sum)?;
            return all.scalar();
        }
        for &Term { kind, mut sum, .. } in &self.terms {
            sum.scale -= if kind == SQUARES_HIGH { DIGITS_MAX } else { 0 };
            let total = if kind == NUMBERS { &mut all.sum } else { &mut all.squares };
            *total = total.plus_rounded(sum).ok_or_else(Failure::overflow)?;
        }
        all.scalar()
    }
}
