//! Programs that the planner makes from other programs.

use std::sync::Arc;

use vltava_streams::Timestamp;

use super::functions::{Args, Body};
use super::{Outcome, Program, Run, Step, operators};
use crate::ast::BinaryOperator;
use crate::value::{Failure, OwnedValue, Value, read_value, write_value};

/// The parts of a condition that compares two values. A join can compute each of them on its own side.
#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    /// `None` for `IS NOT DISTINCT FROM`.
    pub(crate) operator: Option<BinaryOperator>,
    /// Each with its text.
    pub(crate) operands: [(Program, String); 2],
}

/// The parts of a condition that is true only if a column equals one of some values.
#[derive(Debug)]
pub(crate) struct OneOf {
    pub(crate) column: usize,
    /// Whether the column is known to have dates, timestamps or intervals.
    pub(crate) has_times: bool,
    /// They read only parameters.
    pub(crate) values: Vec<Program>,
    /// Whether the column is compared with their elements.
    pub(crate) is_array: bool,
}

/// Says that a condition is not true if a column has an instant before some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LowerBound {
    pub(crate) column: usize,
    pub(crate) time: Timestamp,
    /// Whether the condition has `AND` or `OR`, so that another part of it may fail for such an instant.
    pub(crate) is_combined: bool,
}

impl Comparison {
    pub(crate) fn is_equality(&self) -> bool {
        self.operator.is_none_or(|it| it == BinaryOperator::Equal)
    }

    pub(crate) fn into_program(self) -> Program {
        let function = self.operator.map_or(operators::IS_NOT_DISTINCT, operators::binary);
        let Body::Plain(run) = function.body else { unreachable!("no operator is prepared") };
        let run: Run = Arc::new(move |values, arena| {
            if function.is_strict && values.iter().any(|it| it.is_null()) {
                Ok(Value::Null)
            } else {
                run(Args { values, arena })
            }
        });
        let operands = self.operands.clone().map(|(program, _)| program);
        Program::applied(run, &operands).comparing(self)
    }
}

impl Program {
    pub(crate) fn constant(value: Value<'_>) -> Self {
        Self { steps: [Step::Constant(OwnedValue::new(value).into())].into(), ..Self::slot(0) }
    }

    /// Calls a function with the results of programs, also if they are NULL.
    pub(crate) fn combining(
        operands: &[Self],
        run: for<'a> fn(&[Value<'a>]) -> Outcome<'a>,
    ) -> Self {
        Self::applied(Arc::new(move |values, _| run(values)), operands)
    }

    /// The first result that is not NULL.
    pub(crate) fn first_of(operands: &[Self]) -> Self {
        Self::combining(operands, |values| {
            Ok(values.iter().copied().find(|it| !it.is_null()).unwrap_or(Value::Null))
        })
    }

    /// A text with one character for each byte of a packed value. So no key takes 1.50 for 1.5.
    pub(crate) fn packed(slot: usize) -> Self {
        let run: Run = Arc::new(|values, arena| {
            let mut bytes = arena.buffer();
            let mut text = arena.row_writer();
            write_value(values[0], &mut bytes);
            for byte in bytes.as_slice() {
                text.push(char::from(*byte));
            }
            text.finish().map(Value::Text)
        });
        Self::call(run, slot)
    }

    /// The inverse of [`Self::packed`].
    pub(crate) fn unpacked(slot: usize) -> Self {
        let run: Run = Arc::new(|values, arena| {
            let Value::Text(text) = values[0] else { return Err(Failure::damaged()) };
            let mut bytes = arena.buffer();
            bytes.extend(text.chars().filter_map(|it| u8::try_from(it).ok()));
            read_value(&mut bytes.finish()).ok_or_else(Failure::damaged)
        });
        Self::call(run, slot)
    }

    /// Notes the parts of a condition.
    pub(crate) fn comparing(self, comparison: Comparison) -> Self {
        Self { comparison: Some(comparison.into()), ..self }
    }

    pub(crate) fn comparison(&self) -> Option<&Comparison> {
        self.comparison.as_deref()
    }

    /// The same computation from other slots.
    pub(crate) fn renamed(&self, new: &dyn Fn(usize) -> usize) -> Self {
        let lower_bound = self.lower_bound.map(|it| LowerBound { column: new(it.column), ..it });
        let mut copy = Self { one_of: None, lower_bound, ..self.clone() };
        for step in Arc::make_mut(&mut copy.steps) {
            if let Step::Slot(slot) | Step::Common(slot, _) | Step::Compared(slot, ..) = step {
                *slot = new(*slot);
            }
        }
        for (operand, _) in
            copy.comparison.iter_mut().flat_map(|it| &mut Arc::make_mut(it).operands)
        {
            *operand = operand.renamed(new);
        }
        copy
    }
}
