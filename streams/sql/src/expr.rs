//! Expressions: compiled to flat steps, and evaluated on a stack of values.
//!
//! Steps only jump forward, so an evaluation neither loops nor recurses. It allocates only in the record's
//! [`Arena`], which also bounds its work. The caller decides what names mean, through a [`Scope`], and passes
//! their values in slots.

mod aggregate;
mod canonical;
mod cast;
mod compile;
mod compose;
mod functions;
mod list;
mod operators;
mod patterns;
#[cfg(test)]
mod tests;
mod typing;

use std::fmt;
use std::sync::Arc;

use vltava_streams::Reject;

use crate::ast::{Expr, Name};
use crate::error::SqlError;
use crate::value::{Arena, Decimal, Failure, Fields, OwnedValue, Value, with_arena};

use aggregate::AGGREGATES;
pub(crate) use aggregate::{Accumulator, Aggregate, SORT_KEYS_MAX, Totals};
pub(crate) use canonical::{canonical, canonical_with, children, column_name, has, quoted, symbol};
pub(crate) use cast::{Cast, Type as CastType, to_bool};
pub(crate) use compile::{Binding, Scope, compile, constant, misplaced_now, no_parameter};
pub(crate) use compose::{Comparison, LowerBound, OneOf};
pub(crate) use functions::{Param, param_of};
pub(crate) use operators::{add, multiply};
pub(crate) use typing::{Operation, Typing};

/// Most expressions need no deeper stack. Theirs is on the thread's.
const SMALL_STACK: usize = 6;
/// The most steps of a common subexpression, and the most successive programs that share it.
pub(crate) const SEARCHED_MAX: usize = 32;

type Outcome<'a> = Result<Value<'a>, Failure>;

/// Computes a value from the values of its arguments.
pub(crate) type Run = Arc<dyn for<'a> Fn(&[Value<'a>], &'a Arena) -> Outcome<'a> + Send + Sync>;

/// A function, for completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FunctionInfo {
    /// In lower case.
    pub name: &'static str,
    /// Such as `round(number[, integer])`.
    pub signature: String,
}

/// All scalar functions and aggregates. A name with several signatures occurs once for each.
pub fn functions() -> impl Iterator<Item = FunctionInfo> {
    let scalars = functions::signatures().map(|(name, signature)| FunctionInfo { name, signature });
    let aggregate = |&(name, _)| FunctionInfo { name, signature: Aggregate::signature(name) };
    scalars.chain(AGGREGATES.iter().map(aggregate))
}

/// Which times the planner expects. A mix of both kinds has the greater one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimeKind {
    /// Dates or timestamps.
    Point,
    /// Intervals, or times that may be intervals.
    Any,
}

/// A compiled expression.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    steps: Arc<[Step]>,
    /// The most values on the stack.
    depth: usize,
    /// For failures.
    label: Label,
    /// See [`Self::lenient`].
    is_lenient: bool,
    /// Whether the planner expects a date, a timestamp or an interval as its result.
    pub(crate) time_kind: Option<TimeKind>,
    /// A text without aliases that no other expression has, if the planner knows one.
    pub(crate) exact_text: Option<Arc<str>>,
    comparison: Option<Arc<Comparison>>,
    pub(crate) one_of: Option<Arc<OneOf>>,
    pub(crate) lower_bound: Option<LowerBound>,
}

/// An expression's text, shortened.
type Label = Arc<str>;

/// A jump skips that many steps.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Slot(usize),
    /// A slot that has the value of a subexpression, and a jump over the other steps of that.
    Common(usize, usize),
    /// A slot that the next two steps compare with this number. If the slot has a number too, they are
    /// skipped, and the result is one of these: for less, equal and greater.
    Compared(usize, Decimal, [bool; 3]),
    Constant(Arc<OwnedValue>),
    /// Replaces its arguments with its result.
    Call(Arc<Call>),
    /// Converts the top.
    Check(Param, Label),
    Duplicate,
    Pop,
    Jump(usize),
    /// Pops a condition, and jumps unless it is true.
    When(usize, Label),
    /// Jumps unless the top is NULL, which it pops.
    Coalesce(usize),
    /// Pops an operand of `AND` or `OR` into the result so far, below it. Jumps if it is the decisive value.
    Logic {
        decisive: bool,
        jump: usize,
        label: Label,
    },
}

struct Call {
    run: Run,
    /// What each argument must be converted to, and its label.
    args: Vec<(Param, Label)>,
    /// Whether the result is NULL if an argument is.
    is_strict: bool,
    /// `None` if its failures are passed on as they are.
    label: Option<Label>,
}

impl Program {
    pub(crate) fn step_count(&self) -> usize {
        self.steps.len()
    }

    pub(crate) fn slot(slot: usize) -> Self {
        let steps = [Step::Slot(slot)].into();
        let label = "the value".into();
        Self {
            steps,
            depth: 1,
            label,
            is_lenient: false,
            time_kind: None,
            exact_text: None,
            comparison: None,
            one_of: None,
            lower_bound: None,
        }
    }

    /// A condition that is true where this one fails. It suits an early test that is repeated later.
    pub(crate) fn lenient(&self) -> Self {
        let lower_bound = self.lower_bound.filter(|it| !it.is_combined);
        Self { is_lenient: true, lower_bound, ..self.clone() }
    }

    /// Calls a function with the value in a slot, also with NULL.
    pub(crate) fn call(run: Run, slot: usize) -> Self {
        Self::applied(run, &[Self::slot(slot)])
    }

    /// Calls a function with the results of some programs, also with NULLs.
    pub(crate) fn applied(run: Run, parts: &[Self]) -> Self {
        let args = parts.iter().map(|part| (Param::Any, part.label.clone())).collect();
        let call = Step::Call(Call { run, args, is_strict: false, label: None }.into());
        let steps =
            parts.iter().flat_map(|part| part.steps.iter().cloned()).chain([call]).collect();
        let depth = parts.iter().enumerate().map(|(below, part)| below + part.depth).max();
        Self { steps, depth: depth.unwrap_or(1), ..Self::slot(0) }
    }

    pub(crate) fn as_slot(&self) -> Option<usize> {
        if let [Step::Slot(slot)] = *self.steps { Some(slot) } else { None }
    }

    pub(crate) fn as_constant(&self) -> Option<Value<'_>> {
        if let [Step::Constant(value)] = &*self.steps { Some(value.get()) } else { None }
    }

    /// The slots that it reads.
    pub(crate) fn slots(&self) -> impl Iterator<Item = usize> {
        self.steps.iter().filter_map(|step| match step {
            Step::Slot(slot) | Step::Common(slot, _) | Step::Compared(slot, ..) => Some(*slot),
            _ => None,
        })
    }

    /// Returns the longest subexpression that the first program computes first, if it occurs again. All
    /// programs then read it from `slot`. So nothing leaves its `CASE`, and failures keep their order.
    pub(crate) fn extract_common(programs: &mut [&mut Self], slot: usize) -> Option<Self> {
        let first = (**programs.first().filter(|it| !it.is_lenient)?).clone();
        let common = first.leading().into_iter().rfind(|&part| {
            let all = programs.iter().flat_map(|it| it.steps.windows(part.len()));
            all.filter(|other| *other == part).count() > 1
        })?;
        for program in programs {
            for at in 0..program.steps.len() {
                if program.steps[at..].starts_with(common) {
                    Arc::make_mut(&mut program.steps)[at] = Step::Common(slot, common.len() - 1);
                }
            }
        }
        Some(Self { steps: common.into(), ..first.clone() })
    }

    /// The subexpressions before which no step can fail or jump, from the shortest to the longest.
    fn leading(&self) -> Vec<&[Step]> {
        // `starts` has the first step of each value on the stack.
        let (mut parts, mut starts, mut first_operation) = (Vec::new(), Vec::new(), None);
        for (at, step) in self.steps.iter().enumerate().take(SEARCHED_MAX) {
            let (operands, is_complete) = match step {
                Step::Slot(_) | Step::Compared(..) | Step::Constant(_) => {
                    starts.push(at);
                    continue;
                }
                Step::Call(call) if !call.args.is_empty() => (call.args.len(), true),
                Step::Logic { jump, .. } => (2, *jump == 0),
                _ => break,
            };
            starts.truncate(starts.len() + 1 - operands);
            let start: usize = starts[starts.len() - 1];
            if start < *first_operation.get_or_insert(at) && is_complete {
                parts.push(&self.steps[start..=at]);
            }
        }
        parts
    }

    /// Fails where the result does not fit `param`.
    fn checked(self, param: Param, label: Label) -> Self {
        let steps = self.steps.iter().cloned().chain([Step::Check(param, label)]).collect();
        Self { steps, ..self }
    }

    #[inline]
    pub(crate) fn eval<'a>(&'a self, slots: &[Value<'a>], arena: &'a Arena) -> Outcome<'a> {
        match self.direct(slots) {
            Some(Step::Slot(slot)) => Ok(slots[*slot]),
            Some(Step::Constant(value)) => Ok(value.get()),
            _ => self.run(slots, arena),
        }
    }

    /// Like [`Self::eval`], but a simple value is built in its slot, and not copied out of a `Result`.
    #[inline]
    pub(crate) fn assign<'a>(
        &'a self,
        target: usize,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        match self.direct(slots) {
            Some(Step::Slot(slot)) => slots[target] = slots[*slot],
            Some(Step::Constant(value)) => slots[target] = value.get(),
            _ => slots[target] = self.run(slots, arena)?,
        }
        Ok(())
    }

    /// The step that gives the result, if it is found without a stack.
    #[inline]
    fn direct(&self, slots: &[Value<'_>]) -> Option<&Step> {
        match &*self.steps {
            [only] => Some(only),
            // This is the input of most aggregates.
            [read @ Step::Slot(slot), Step::Check(param, _)] => {
                param.takes_as_it_is(&slots[*slot]).then_some(read)
            }
            // This is the input of an aggregate with a common `FILTER`.
            [Step::Common(slot, jump), rest @ .., Step::When(2, _), then, Step::Jump(1), other]
                if rest.len() == *jump =>
            {
                let Value::Bool(holds) = slots[*slot] else { return None };
                Some(if holds { then } else { other })
            }
            _ => None,
        }
    }

    /// For `WHERE` and the like: NULL is false.
    pub(crate) fn is_true<'a>(
        &'a self,
        slots: &[Value<'a>],
        arena: &'a Arena,
    ) -> Result<bool, Failure> {
        match self.eval(slots, arena).and_then(|value| truth(value, &self.label)) {
            Err(_) if self.is_lenient => Ok(true),
            result => Ok(result? == Some(true)),
        }
    }

    fn run<'a>(&'a self, slots: &[Value<'a>], arena: &'a Arena) -> Outcome<'a> {
        arena.charge(self.steps.len())?;
        let mut small = [Value::Null; SMALL_STACK];
        let stack =
            if self.depth <= SMALL_STACK { &mut small[..] } else { arena.slots(self.depth) };
        let (mut next, mut height) = (0, 0);
        while let Some(step) = self.steps.get(next) {
            next += 1;
            let mut push = |value| {
                stack[height] = value;
                height += 1;
            };
            match step {
                Step::Slot(slot) => push(slots[*slot]),
                Step::Common(slot, jump) => {
                    push(slots[*slot]);
                    next += jump;
                }
                Step::Compared(slot, constant, results) => match &slots[*slot] {
                    Value::Number(number) => {
                        push(Value::Bool(results[(number.cmp(constant) as isize + 1) as usize]));
                        arena.charge(2 * slots[*slot].size())?;
                        next += 2;
                    }
                    other => push(*other),
                },
                Step::Constant(value) => push(value.get()),
                Step::Call(call) => {
                    let first = height - call.args.len();
                    stack[first] = call.apply(&mut stack[first..height], arena)?;
                    height = first + 1;
                }
                Step::Check(param, label) => {
                    param.check(&mut stack[height - 1], label, arena)?;
                }
                Step::Duplicate => {
                    stack[height] = stack[height - 1];
                    height += 1;
                }
                Step::Pop => height -= 1,
                Step::Jump(jump) => next += jump,
                Step::When(jump, label) => {
                    height -= 1;
                    if truth(stack[height], label)? != Some(true) {
                        next += jump;
                    }
                }
                Step::Coalesce(_) if stack[height - 1].is_null() => height -= 1,
                Step::Coalesce(jump) => next += *jump,
                Step::Logic { decisive, jump, label } => {
                    height -= 1;
                    let operand = truth(stack[height], label)?;
                    if operand != Some(!decisive) {
                        stack[height - 1] = operand.map_or(Value::Null, Value::Bool);
                    }
                    if operand == Some(*decisive) {
                        next += jump;
                    }
                }
            }
        }
        Ok(stack[0])
    }
}

#[inline]
fn truth(value: Value<'_>, label: &str) -> Result<Option<bool>, Failure> {
    match value {
        Value::Bool(value) => Ok(Some(value)),
        Value::Null => Ok(None),
        _ => Err(Param::Bool.reject(value, label)),
    }
}

impl Call {
    #[inline]
    fn apply<'a>(&self, args: &mut [Value<'a>], arena: &'a Arena) -> Outcome<'a> {
        if self.is_strict && args.iter().any(|arg| arg.is_null()) {
            return Ok(Value::Null);
        }
        let mut work = 0;
        for (arg, (param, label)) in args.iter_mut().zip(&self.args) {
            work += arg.size();
            param.check(arg, label, arena)?;
        }
        arena.charge(work)?;
        (self.run)(args, arena).map_err(|failure| self.explain(failure, args))
    }

    #[cold]
    fn explain(&self, failure: Failure, args: &[Value<'_>]) -> Failure {
        let texts = args.iter().zip(&self.args).filter(|(arg, _)| matches!(arg, Value::Text(_)));
        let mut fields = texts.filter(|(_, (_, label))| !label.starts_with('\''));
        if failure.is_mismatch()
            && args.iter().any(|arg| matches!(arg, Value::Number(_)))
            && let Some((text, (_, label))) = fields.next()
        {
            return Param::Number.reject(*text, label);
        }
        match &self.label {
            Some(label) => failure.within(label),
            None => failure,
        }
    }
}

/// A label identifies the function, unless it is shortened or is that of all fields of a path.
impl PartialEq for Call {
    fn eq(&self, other: &Self) -> bool {
        let is_exact = |it: &Label| !it.ends_with('…') && self.args.iter().all(|arg| arg.1 != *it);
        self.label == other.label && self.args == other.args && self.label.iter().any(is_exact)
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.label.fmt(f)
    }
}

/// An expression over the fields of one JSON record, outside of any statement.
#[derive(Clone, Debug)]
pub struct Expression {
    fields: Fields,
    program: Program,
}

impl Expression {
    /// Compiles it. Every name is a field of the record.
    pub fn new(expr: &Expr) -> Result<Self, SqlError> {
        let mut fields = Fields::default();
        let program = compile(expr, &mut fields)?;
        Ok(Self { fields, program })
    }

    /// Its value for a record, as JSON, or why a pipeline would reject the record.
    pub fn evaluate(&self, record: &[u8]) -> Result<String, Reject> {
        with_arena(|arena| {
            let slots = arena.slots(self.fields.iter().count());
            self.fields.read(record, slots, arena)?;
            Ok(self.program.eval(slots, arena)?.to_json(arena)?.to_owned())
        })
    }
}

impl Scope for Fields {
    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
        let slot = self.slot(&path[0].text).unwrap_or_else(|| {
            let slot = self.iter().count();
            self.add(&path[0].text, slot);
            slot
        });
        Ok((Binding::Slot(slot), 1))
    }
}
