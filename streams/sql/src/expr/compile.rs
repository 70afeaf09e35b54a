//! Turns a tree into steps. What is constant is computed here, so that its errors have a place in the text.

use std::sync::Arc;

use super::aggregate::{AGGREGATES, Aggregate};
use super::canonical::{canonical, children};
use super::cast::Cast;
use super::functions::{self, Args, Body, Function, Param, json, number};
use super::typing::{self, Operation, Typing};
use super::{Call, Label, Program, Run, Step, operators};
use crate::ast::{self, BinaryOperator, Expr, ExprKind, Name};
use crate::error::{Span, SqlError, SqlState};
use crate::value::{DIGITS_MAX, Decimal, OwnedValue, Value, with_arena};

/// Bounds the stack, and what one expression costs for each record.
const STEPS_MAX: usize = 4096;
/// A longer constant is computed for each record, so that a short statement cannot hold much memory.
const FOLDED_BYTES_MAX: usize = 1024;
/// So is a constant that takes more work, so that a statement compiles quickly.
const FOLDING_WORK_MAX: usize = 128 << 10;
const LABEL_BYTES_MAX: usize = 80;

/// What the names in an expression mean.
pub(crate) trait Scope {
    /// Asked first, for every node from the top down. With `None`, the node is compiled as usual; an
    /// aggregate or `now()` is then an error.
    fn substitute(&mut self, _expr: &Expr) -> Result<Option<Binding>, SqlError> {
        Ok(None)
    }

    /// Counts the memory of a compiled regular expression, and fails if the statement has too much.
    fn charge_bytes(&mut self, _span: Span, _bytes: usize) -> Result<(), SqlError> {
        Ok(())
    }

    /// How the types of its operands change a node. It is asked after those are compiled.
    fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        Typing::untyped(expr)
    }

    /// What a path starts with, and how many of its names that takes. The rest are fields of that value.
    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError>;
}

/// What a [`Scope`] puts in the place of a name or an expression.
pub(crate) enum Binding {
    Slot(usize),
    Constant(OwnedValue),
    Computed(Program),
}

pub(crate) fn compile(expr: &Expr, scope: &mut dyn Scope) -> Result<Program, SqlError> {
    Ok(Compiler { scope }.expr(expr)?.into_program())
}

/// The value of an expression without columns.
pub(crate) fn constant(expr: &Expr) -> Result<OwnedValue, SqlError> {
    struct Nothing;
    impl Scope for Nothing {
        fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
            let Name { text, span } = &path[0];
            let help = format!("if it is a text, write '{text}'");
            Err(SqlError::new(*span, format_args!("{text} is not a constant"), help))
        }
    }
    let program = compile(expr, &mut Nothing)?;
    let value = with_arena(|arena| program.eval(&[], arena).map(OwnedValue::new));
    value.map_err(|failure| always_fails(expr.span, failure))
}

/// The error for a parameter that has no value, or is in a place that needs a literal.
pub(crate) fn no_parameter(number: u16, span: Span) -> SqlError {
    SqlError::new(span, format!("there is no parameter ${number} here"), "write the value")
        .with_state(SqlState::UndefinedParameter)
}

fn always_fails(span: Span, reason: impl std::fmt::Display) -> SqlError {
    let state = SqlState::of_failure(&reason.to_string());
    SqlError::new(span, reason, "correct it, because it would fail for every record")
        .with_state(state)
}

/// Steps that leave one value on the stack.
struct Code {
    steps: Vec<Step>,
    depth: usize,
    label: Label,
    span: Span,
    /// A text in quotes has no type yet: it is JSON where a function wants that.
    is_literal: bool,
    /// The memory of the regular expression of this node, without those of its children.
    regex_bytes: usize,
}

impl Code {
    fn empty(expr: &Expr) -> Self {
        let mut label = canonical(expr);
        if label.len() > LABEL_BYTES_MAX {
            label.truncate(label.floor_char_boundary(LABEL_BYTES_MAX));
            label.push('…');
        }
        let is_literal = matches!(expr.kind, ExprKind::Text(_));
        Self {
            steps: Vec::new(),
            depth: 1,
            label: label.into(),
            span: expr.span,
            is_literal,
            regex_bytes: 0,
        }
    }

    /// No steps, for the same expression.
    fn fresh(&self) -> Self {
        Self { steps: Vec::new(), depth: 1, label: self.label.clone(), ..*self }
    }

    fn with_constant(mut self, value: Value<'_>) -> Self {
        self.steps = vec![Step::Constant(OwnedValue::new(value).into())];
        self
    }

    fn bound(mut self, binding: Binding) -> Self {
        match binding {
            Binding::Slot(slot) => self.steps.push(Step::Slot(slot)),
            Binding::Computed(it) => (self.steps, self.depth) = (it.steps.to_vec(), it.depth),
            Binding::Constant(value) => self.steps.push(Step::Constant(value.into())),
        }
        self
    }

    fn as_constant(&self) -> Option<Value<'_>> {
        if let [Step::Constant(value)] = &*self.steps { Some(value.get()) } else { None }
    }

    fn into_program(self) -> Program {
        let Self { steps, depth, label, .. } = self;
        Program {
            steps: steps.into(),
            depth,
            label,
            is_lenient: false,
            time_kind: None,
            exact_text: None,
            comparison: None,
            one_of: None,
            lower_bound: None,
        }
    }

    /// Appends steps that run with `below` values on the stack.
    fn append(&mut self, other: Self, below: usize) -> Result<(), SqlError> {
        self.depth = self.depth.max(below + other.depth);
        self.steps.extend(other.steps);
        if self.steps.len() > STEPS_MAX {
            let message = format!("the expression has more than {STEPS_MAX} steps");
            return Err(SqlError::new(self.span, message, "compute a part of it in a subquery")
                .with_state(SqlState::ProgramLimitExceeded));
        }
        Ok(())
    }

    /// Appends a step that jumps, and returns its index for [`Code::land`].
    fn jump(&mut self, step: Step) -> usize {
        self.steps.push(step);
        self.steps.len() - 1
    }

    /// Makes these steps jump to the next one that is appended.
    fn land(&mut self, jumps: &[usize]) {
        let target = self.steps.len();
        for &index in jumps {
            if let Step::Jump(jump)
            | Step::When(jump, _)
            | Step::Coalesce(jump)
            | Step::Logic { jump, .. } = &mut self.steps[index]
            {
                *jump = target - index - 1;
            }
        }
    }

    /// Converts a constant argument now. Returns what is left to do for each record.
    fn convert(&mut self, param: Param) -> Result<Param, SqlError> {
        let Some(value) = self.as_constant() else { return Ok(param) };
        let converted = with_arena(|arena| {
            let mut value = match value {
                Value::Text(text) if self.is_literal && param.takes_json() => {
                    Value::parse_json(text.as_bytes(), arena)
                        .map_err(|it| it.within(&self.label))?
                }
                _ => value,
            };
            param.check(&mut value, &self.label, arena).map(|()| OwnedValue::new(value))
        });
        let converted = converted.map_err(|failure| always_fails(self.span, failure))?;
        self.steps = vec![Step::Constant(converted.into())];
        Ok(Param::Any)
    }

    /// Calls a function of the table.
    fn function(mut self, function: &Function, mut args: Vec<Self>) -> Result<Self, SqlError> {
        let mut params = Vec::new();
        for (index, arg) in args.iter_mut().enumerate() {
            params.push(arg.convert(function.param(index))?);
        }
        let run: Run = match function.body {
            Body::Plain(run) => Arc::new(move |values, arena| run(Args { values, arena })),
            Body::Prepared(prepare) => {
                let constants: Vec<_> = args.iter().map(Self::as_constant).collect();
                let (run, bytes) = prepare(&constants).map_err(|(index, message, help)| {
                    SqlError::new(args.get(index).map_or(self.span, |arg| arg.span), message, help)
                })?;
                self.regex_bytes = bytes;
                run
            }
            Body::Special => unreachable!("the compiler has its own steps for it"),
        };
        let call = self.call_of(run, &params, &args, function.is_strict);
        if function.is_folded { self.folded(call, args) } else { self.call(call, args) }
    }

    fn binary(self, operator: BinaryOperator, args: Vec<Self>) -> Result<Self, SqlError> {
        let mut code = self.function(&operators::binary(operator), args)?;
        let results = match operator {
            BinaryOperator::Less => [true, false, false],
            BinaryOperator::LessOrEqual => [true, true, false],
            BinaryOperator::Equal => [false, true, false],
            BinaryOperator::NotEqual => [true, false, true],
            BinaryOperator::GreaterOrEqual => [false, true, true],
            BinaryOperator::Greater => [false, false, true],
            _ => return Ok(code),
        };
        if let [Step::Slot(slot), Step::Constant(constant), _] = &*code.steps
            && let Value::Number(number) = constant.get()
        {
            code.steps[0] = Step::Compared(*slot, number, results);
        }
        Ok(code)
    }

    fn call_of(&self, run: Run, params: &[Param], args: &[Self], is_strict: bool) -> Call {
        let param = |index: usize| params.get(index).copied().unwrap_or(Param::Any);
        let args = args.iter().enumerate().map(|(index, arg)| (param(index), arg.label.clone()));
        Call { run, args: args.collect(), is_strict, label: Some(self.label.clone()) }
    }

    /// Calls a closure with one argument that is not NULL.
    fn unary(self, run: Run, arg: Self) -> Result<Self, SqlError> {
        let args = vec![arg];
        let call = self.call_of(run, &[], &args, true);
        self.folded(call, args)
    }

    fn cast(self, to: Cast, is_try: bool, value: Self) -> Result<Self, SqlError> {
        self.unary(Arc::new(move |values, arena| to.apply(values[0], is_try, arena)), value)
    }

    /// The same expression with a cast that it does not show.
    fn converted(self, to: Option<Cast>) -> Result<Self, SqlError> {
        let Some(to) = to else { return Ok(self) };
        Self { is_literal: false, ..self.fresh() }.cast(to, false, self)
    }

    /// Like [`Code::call`], but makes the call now if all arguments are constant.
    fn folded(self, call: Call, args: Vec<Self>) -> Result<Self, SqlError> {
        let constants: Option<Vec<_>> = args.iter().map(Self::as_constant).collect();
        if let Some(constants) = constants {
            let limit = FOLDED_BYTES_MAX.max(constants.iter().map(|it| it.size()).sum());
            let folded = with_arena(|arena| {
                arena.restrict(FOLDING_WORK_MAX + 4 * limit);
                match call.apply(&mut constants.clone(), arena) {
                    Ok(value) => Ok((value.size() <= limit).then(|| OwnedValue::new(value))),
                    Err(_) if arena.charge(0).is_err() => Ok(None),
                    Err(failure) => Err(failure),
                }
            });
            if let Some(value) = folded.map_err(|failure| always_fails(self.span, failure))? {
                return Ok(self.with_constant(value.get()));
            }
        }
        self.call(call, args)
    }

    fn call(mut self, call: Call, args: Vec<Self>) -> Result<Self, SqlError> {
        for (below, arg) in args.into_iter().enumerate() {
            self.append(arg, below)?;
        }
        self.steps.push(Step::Call(call.into()));
        Ok(self)
    }

    fn field(self, of: Self, name: &Name) -> Result<Self, SqlError> {
        let name = name.text.clone();
        self.unary(Arc::new(move |values, arena| values[0].field(&name, arena)), of)
    }

    fn logic(mut self, decisive: bool, operands: Vec<Self>) -> Result<Self, SqlError> {
        self = self.with_constant(Value::Bool(!decisive));
        let mut jumps = Vec::new();
        for mut operand in operands {
            operand.convert(Param::Bool)?;
            let label = operand.label.clone();
            self.append(operand, 1)?;
            jumps.push(self.jump(Step::Logic { decisive, jump: 0, label }));
        }
        self.land(&jumps);
        Ok(self)
    }

    fn coalesce(mut self, operands: Vec<Self>) -> Result<Self, SqlError> {
        let mut jumps = Vec::new();
        for operand in operands {
            if !self.steps.is_empty() {
                jumps.push(self.jump(Step::Coalesce(0)));
            }
            self.append(operand, 0)?;
        }
        self.land(&jumps);
        Ok(self)
    }

    /// `parts` are the value if `has_value`, then pairs of `WHEN` and `THEN`, then that of `ELSE` if any.
    fn case(mut self, has_value: bool, parts: Vec<Self>) -> Result<Self, SqlError> {
        let mut parts = parts.into_iter();
        let mut value = None;
        if has_value && let Some(code) = parts.next() {
            value = Some(code.fresh());
            self.append(code, 0)?;
        }
        let mut ends = Vec::new();
        let mut otherwise = self.fresh().with_constant(Value::Null);
        while let Some(mut when) = parts.next() {
            let Some(then) = parts.next() else {
                otherwise = when;
                break;
            };
            if let Some(value) = &value {
                let copy = Self { steps: vec![Step::Duplicate], ..value.fresh() };
                let equal = operators::binary(BinaryOperator::Equal);
                when = self.fresh().function(&equal, vec![copy, when])?;
            }
            when.convert(Param::Bool)?;
            let label = when.label.clone();
            self.append(when, usize::from(has_value))?;
            let next = self.jump(Step::When(0, label));
            self.steps.extend(has_value.then_some(Step::Pop));
            self.append(then, 0)?;
            ends.push(self.jump(Step::Jump(0)));
            self.land(&[next]);
        }
        self.steps.extend(has_value.then_some(Step::Pop));
        self.append(otherwise, 0)?;
        self.land(&ends);
        Ok(self)
    }

    /// A list of constants of one type is sorted and searched, however long it is.
    fn membership(self, mut args: Vec<Self>) -> Result<Self, SqlError> {
        let list: Option<Vec<_>> = args[1..].iter().map(Self::as_constant).collect();
        let all = |list: &[Value<'_>], name| list.iter().all(|it| it.type_name() == name);
        let Some(mut list) =
            list.filter(|it| !it.is_empty() && (all(it, "text") || all(it, "number")))
        else {
            return self.function(&operators::IN, args);
        };
        list.sort_unstable_by(|a, b| a.total_cmp(*b));
        let list: Vec<_> = list.into_iter().map(OwnedValue::new).collect();
        let label = args[0].label.clone();
        let run: Run = Arc::new(move |values, arena| match (values[0], list[0].get()) {
            (Value::Text(_), Value::Text(_)) | (Value::Number(_), Value::Number(_)) => {
                Ok(Value::Bool(list.binary_search_by(|it| it.get().total_cmp(values[0])).is_ok()))
            }
            (text @ Value::Text(_), _) => Err(Param::Number.reject(text, &label)),
            (value, _) => {
                arena.charge(list.len() * 64)?;
                let mut orders = list.iter().map(|it| value.compare(it.get()));
                orders.try_fold(Value::Bool(false), |found, order| {
                    Ok(if order?.is_some_and(std::cmp::Ordering::is_eq) {
                        Value::Bool(true)
                    } else {
                        found
                    })
                })
            }
        });
        self.unary(run, args.swap_remove(0))
    }
}

struct Compiler<'a> {
    scope: &'a mut dyn Scope,
}

impl Compiler<'_> {
    /// This is what recurses, so its frame is kept small.
    fn expr(&mut self, expr: &Expr) -> Result<Code, SqlError> {
        if let Some(binding) = self.scope.substitute(expr)? {
            return Ok(Code::empty(expr).bound(binding));
        }
        let function = match &expr.kind {
            ExprKind::Path(path) => return self.path(expr, path),
            ExprKind::Call(call) if call.name.text == "current_date" && call.args.is_empty() => {
                let is_misplaced = |error: &SqlError| *error == misplaced_now(error.span);
                let date = self.expr(&current_date(call));
                return date
                    .map_err(|it| if is_misplaced(&it) { misplaced_date(it.span) } else { it });
            }
            ExprKind::Call(call) => Some(resolve(call)?),
            _ => None,
        };
        let mut args = Vec::new();
        for child in children(expr) {
            args.push(self.expr(child)?);
        }
        self.combine_charged(expr, function, args)
    }

    fn combine_charged(
        &mut self,
        expr: &Expr,
        function: Option<&Function>,
        args: Vec<Code>,
    ) -> Result<Code, SqlError> {
        let Typing { operands, operation, result } = self.scope.typing(expr)?;
        let casts = operands.into_iter().chain(std::iter::repeat(None));
        let args = args.into_iter().zip(casts).map(|(arg, to)| arg.converted(to));
        let mut args = args.collect::<Result<Vec<_>, _>>()?;
        let code = match operation {
            None => combine(expr, function, args)?,
            Some(Operation::Quotient) => Code::empty(expr).function(&number::QUOTIENT, args)?,
            Some(Operation::IntegerHex) => {
                Code::empty(expr).function(&functions::text::INTEGER_HEX, args)?
            }
            Some(Operation::FloatExp) => Code::empty(expr).function(&number::FLOAT_EXP, args)?,
            Some(Operation::JsonbConcat) => {
                Code::empty(expr).function(&functions::json::JSONB_CONCAT, args)?
            }
            Some(Operation::Cast(to)) => {
                let is_try = matches!(expr.kind, ExprKind::Cast { is_try: true, .. });
                Code::empty(expr).cast(to, is_try, args.swap_remove(0))?
            }
            Some(Operation::Concat(are_arrays)) => {
                let code = Code::empty(expr);
                let call = code.call_of(typing::concat(are_arrays), &[], &args, false);
                code.folded(call, args)?
            }
        };
        self.scope.charge_bytes(expr.span, code.regex_bytes)?;
        code.converted(result)
    }

    fn path(&mut self, expr: &Expr, path: &[Name]) -> Result<Code, SqlError> {
        let (binding, taken) = self.scope.column(path)?;
        let whole = Code::empty(expr);
        let mut code = whole.fresh().bound(binding);
        for name in path.iter().skip(taken) {
            code = whole.fresh().field(code, name)?;
        }
        Ok(code)
    }
}

/// The code of a node, from that of its children.
fn combine(
    expr: &Expr,
    function: Option<&Function>,
    mut args: Vec<Code>,
) -> Result<Code, SqlError> {
    let code = Code::empty(expr);
    let function = match (&expr.kind, function) {
        (ExprKind::Null, _) => return Ok(code.with_constant(Value::Null)),
        (ExprKind::Bool(value), _) => return Ok(code.with_constant(Value::Bool(*value))),
        (ExprKind::Text(text), _) => return Ok(code.with_constant(Value::Text(text))),
        (ExprKind::Number(digits), _) => {
            let number = Decimal::parse(digits).ok_or_else(|| {
                let help = format!("write a number of at most {DIGITS_MAX} digits");
                SqlError::new(expr.span, "the number is not valid, or has too many digits", help)
            });
            return Ok(code.with_constant(Value::Number(number?)));
        }
        (ExprKind::Parameter(number), _) => return Err(no_parameter(*number, expr.span)),
        (ExprKind::Field(_, name), _) => return code.field(args.swap_remove(0), name),
        (ExprKind::And(_), _) => return code.logic(false, args),
        (ExprKind::Or(_), _) => return code.logic(true, args),
        (ExprKind::Case { value, .. }, _) => return code.case(value.is_some(), args),
        (ExprKind::In { .. }, _) => return code.membership(args),
        (ExprKind::Cast { to, is_try, .. }, _) => {
            return code.cast(Cast::named(to)?, *is_try, args.swap_remove(0));
        }
        (ExprKind::Call(call), _) if call.name.text == "coalesce" => return code.coalesce(args),
        (ExprKind::Call(call), _) if call.name.text == "reject" => {
            let call = code.call_of(Arc::new(functions::reject), &[], &args, false);
            return code.call(Call { label: None, ..call }, args);
        }
        (ExprKind::Call(_), Some(function)) => *function,
        (ExprKind::Index(..), _) => json::INDEX,
        (ExprKind::Array(_), _) => json::BUILD_ARRAY,
        (ExprKind::Not(_), _) => operators::NOT,
        (ExprKind::Negate(_), _) => operators::NEGATE,
        (ExprKind::Binary(_, operator, _), _) => return code.binary(*operator, args),
        (ExprKind::IsNotDistinct(..), _) => operators::IS_NOT_DISTINCT,
        (ExprKind::Between { .. }, _) => operators::BETWEEN,
        _ => {
            let help = "join it in FROM instead";
            return Err(SqlError::new(expr.span, "a query cannot be a value", help));
        }
    };
    code.function(&function, args)
}

/// The scalar function of a call, if it is called correctly.
fn resolve(call: &ast::Call) -> Result<&'static Function, SqlError> {
    let name = &*call.name.text;
    let error = |message: String, help: &str| Err(SqlError::new(call.name.span, message, help));
    if call.over.is_some() {
        let help = "use it in SELECT or QUALIFY";
        return error(format!("{name} cannot have OVER here"), help);
    }
    if ["row_number", "rank", "dense_rank", "lag", "lead"].contains(&name) {
        return error(format!("{name} needs OVER"), "add OVER (PARTITION BY … ORDER BY …)");
    }
    if Aggregate::named(name).is_some() {
        let help = "use it in SELECT or HAVING, and not within another aggregate";
        return error(format!("the aggregate {name} is not allowed here"), help);
    }
    if name == "now" {
        return Err(misplaced_now(call.name.span));
    }
    let function = functions::find(&call.name, call.args.len(), AGGREGATES.iter().map(|it| it.0))?;
    if !call.order_by.is_empty() {
        return error(format!("{name} is not an aggregate"), "remove ORDER BY");
    }
    if call.is_distinct || call.filter.is_some() {
        return error(format!("{name} is not an aggregate"), "remove DISTINCT and FILTER");
    }
    Ok(function)
}

/// The error for `now()` in a stored statement, anywhere but in a time filter.
pub(crate) fn misplaced_now(span: Span) -> SqlError {
    let help = "write WHERE time > now() - INTERVAL '1 hour' to keep recent rows, or _time for the time of a \
        record; for anything else, use now() in the query that reads the result";
    SqlError::new(span, "a stored statement can use now() only to keep recent rows", help)
        .with_state(SqlState::FeatureNotSupported)
}

/// The same for `current_date`. A date has no zone, so its filter needs one.
fn misplaced_date(span: Span) -> SqlError {
    let help = "write WHERE day::timestamp AT TIME ZONE 'UTC' > now() - INTERVAL '7 days' to keep recent \
        rows; for anything else, use current_date in the query that reads the result";
    SqlError::new(span, "a stored statement cannot use current_date", help)
        .with_state(SqlState::FeatureNotSupported)
}

/// `now()::date`, because the scope knows the time.
fn current_date(call: &ast::Call) -> Expr {
    let name = |text: &str| Name { text: text.into(), span: call.name.span };
    let expr = |kind| Expr { kind, span: call.name.span };
    let now = expr(ExprKind::Call(ast::Call { name: name("now"), ..call.clone() }.into()));
    let to = ast::TypeName { name: name("date"), args: Vec::new() };
    expr(ExprKind::Cast { value: now.into(), to, is_try: false })
}
