//! Workers: as a function in an expression, as an operator with state in `FROM`, and as the target.
//!
//! A call cannot be a step of an expression, because its response comes later. It becomes a node before the
//! clause that has it, and the expression reads its result from a slot.
//!
//! A store can follow a worker only after a repartition, so the rows of these nodes are never placed.

use super::from::{Arguments, Joined, needs_from};
use super::scope::Names;
use super::special::retimed;
use super::tree::special::{Function, KeyedWorker, Special};
use super::tree::{Flows, Key, KeyForm, Member, Node, Op, Output, Slot, Source, Store};
use super::{Binder, Relation, Rows};
use crate::ast::{Call, Expr, ExprKind, Name};
use crate::error::{Span, SqlError};
use crate::expr::Program;

/// The most calls of functions in a statement. Each is an operator with a store.
const CALLS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// The calls of functions in a statement.
#[derive(Default)]
pub(super) struct Calls {
    /// Whether expressions can have calls now: in a `SELECT`, after its `FROM`.
    are_allowed: bool,
    /// The results in that `SELECT`, by the identity of the call and whether it follows `GROUP BY`.
    known: Vec<((String, bool), Slot)>,
    /// Those that have no node yet, in the order of their slots.
    pending: Vec<Pending>,
    count: usize,
}

struct Pending {
    function: Function,
    /// What computes the argument.
    ops: Vec<Op>,
    is_grouped: bool,
    span: Span,
}

/// Which of the pending calls are needed.
#[derive(Clone, Copy)]
pub(super) enum Before<'p> {
    Condition(&'p Program),
    Groups,
    Columns,
}

impl Calls {
    /// Sets the calls of a `SELECT` aside, while one of its subqueries is bound.
    pub(super) fn suspend(&mut self) -> Self {
        std::mem::replace(self, Self { count: self.count, ..Self::default() })
    }

    pub(super) fn resume(&mut self, outer: Self) {
        *self = Self { count: self.count, ..outer };
    }

    /// Starts or ends the clauses of a `SELECT` that can have calls.
    pub(super) fn allow(&mut self, are_allowed: bool) {
        *self = Self { are_allowed, count: self.count, ..Self::default() };
    }
}

impl Names<'_, '_> {
    /// The slot with the result, if the expression is `WORKER.name(…)`. Equal calls share one.
    pub(super) fn worker_result(&mut self, expr: &Expr) -> Result<Option<Slot>, SqlError> {
        let ExprKind::Call(call) = &expr.kind else { return Ok(None) };
        let Some(worker) = call.worker() else { return Ok(None) };
        let span = call.name.span;
        let is_grouped = self.group.is_some();
        self.binder.require_streams("a worker", span)?;
        check_call(call, &self.binder.calls)?;
        if self.relations.is_empty() {
            return Err(needs_from(span));
        }
        let identity = (self.identify(expr), is_grouped);
        if let Some((_, slot)) = self.binder.calls.known.iter().find(|it| it.0 == identity) {
            return Ok(Some(*slot));
        }
        let (program, text) = match &call.args[..] {
            [only] => self.program(only)?,
            all => self.program(&Expr { kind: ExprKind::Array(all.to_vec()), span })?,
        };
        let mut ops = Vec::new();
        let argument = self.binder.assign(program, &text, &mut ops);
        let text = self.describe(expr);
        let worker = self.binder.use_worker(worker, span)?;
        let result = self.binder.column(&text);
        self.binder.columns[result].flows = Some(self.flows(expr, &|_| 0));
        let calls = &mut self.binder.calls;
        calls.count += 1;
        if calls.count > CALLS_MAX {
            let message = format!("the statement has more than {CALLS_MAX} calls of workers");
            return Err(SqlError::new(span, message, "let one call return several values"));
        }
        calls.known.push((identity, result));
        let function = Function { worker, argument, result };
        calls.pending.push(Pending { function, ops, is_grouped, span });
        Ok(Some(result))
    }
}

impl<'a> Binder<'a> {
    /// Passes rows through the pending calls that a clause needs.
    pub(super) fn call_workers(&mut self, rows: &mut Rows, before: Before<'_>) {
        let is_needed = |it: &mut Pending| match before {
            Before::Condition(program) => program.slots().any(|slot| slot >= it.function.result),
            Before::Groups => !it.is_grouped,
            Before::Columns => true,
        };
        let needed: Vec<_> = self.calls.pending.extract_if(.., is_needed).collect();
        for Pending { function, ops, span, .. } in needed {
            rows.node.ops.extend(ops);
            // The results are stored by the keys of their rows, so a retraction needs no call.
            let needs_weights = self.needs_weights(rows);
            if needs_weights {
                self.convert(rows, Self::weighted);
                self.convert(rows, Self::upserts);
            }
            let shape = format!("the calls of {}", self.texts(&[function.result]));
            let store = self.inbox(&function.worker, shape);
            let input = std::mem::replace(&mut rows.node, Node::new(Source::Nothing, span));
            *rows.node.source =
                Source::Special { special: Special::Function { input, function }, store };
            rows.placed = None;
            rows.has_state = true;
            if needs_weights {
                self.convert(rows, Self::weighted);
            }
        }
    }

    fn convert(&mut self, rows: &mut Rows, convert: fn(&mut Self, Rows) -> Rows) {
        let empty = Rows::of_table(Node::new(Source::Nothing, rows.node.span), Vec::new(), 0, "");
        *rows = convert(self, std::mem::replace(rows, empty));
    }

    /// `WORKER(name, input, key)`: a record for each output of the worker.
    pub(super) fn keyed_worker(&mut self, args: &Arguments<'a>) -> Result<Joined, SqlError> {
        let [worker, input, key] = args.positional(&[])?;
        let worker = match &worker.kind {
            ExprKind::Path(path) if path.len() == 1 => self.use_worker(&path[0].text, worker.span),
            _ => Err(invalid_name(worker.span)),
        }?;
        let Joined { mut rows, relations, .. } = self.stream_argument(input)?;
        let key = Names::new(self, &relations, rows.time).slot(key, &mut rows.node.ops)?;
        let origin = format!("WORKER({worker}, {}, {})", rows.origin, self.texts(&[key]));
        let store = self.store(&format!("worker {worker}"), origin.clone(), &rows);
        let fields = relations[0].items.clone();
        let filters = rows.filters.clone();
        let (input, _) = self.keyed(rows, Key { slots: vec![key], form: KeyForm::Topic });
        let record = self.column(&origin);
        let key = self.member(record, &Member::Key);
        self.make_key(key, &input.key.slots);
        self.columns[record].flows =
            Some(self.flows_of_row(&fields).into_iter().map(Flows::echoed).collect());
        let special = Special::Worker(KeyedWorker { input, worker, fields, record });
        let rows = Rows { filters, ..self.special(special, store, args.span(), &origin) };
        let relation = Relation {
            alias: None,
            items: vec![(None, record)],
            record: Some(record),
            key,
            time: rows.time,
            is_element: false,
        };
        Ok(retimed(rows, vec![relation]))
    }

    /// Makes the results go to a worker.
    pub(super) fn push(&mut self, worker: &Name, output: &Output) -> Result<(), SqlError> {
        if output.topic.is_some() {
            return Err(SqlError::new(worker.span, "a worker has no topics", "remove _topic"));
        }
        check_name(&worker.text, worker.span)?;
        let store = self.inbox(&worker.text, format!("the rows for {}", worker.text));
        self.uses.push = Some((worker.text.clone(), store));
        Ok(())
    }

    /// A store that has only the rows that wait for a worker, so that no result rests on old conditions.
    fn inbox(&mut self, worker: &str, shape: String) -> Store {
        Store { name: self.name(&format!("inbox {worker}"), &shape), shape, filters: Vec::new() }
    }

    fn use_worker(&mut self, name: &str, span: Span) -> Result<String, SqlError> {
        check_name(name, span)?;
        if self.uses.calls.iter().all(|known| known.text != name) {
            self.uses.calls.push(Name { text: name.to_owned(), span });
        }
        Ok(name.to_owned())
    }
}

fn check_call(call: &Call, calls: &Calls) -> Result<(), SqlError> {
    let (message, help) = if !calls.are_allowed {
        ("a worker cannot be called here", "call it in a column of a subquery, and use that")
    } else if call.args.is_empty() {
        ("a worker needs an argument", "write a column, or _value for the whole record")
    } else if call.is_distinct || call.filter.is_some() {
        ("a worker is not an aggregate", "remove DISTINCT and FILTER")
    } else {
        return Ok(());
    };
    Err(SqlError::new(call.name.span, message, help))
}

fn check_name(name: &str, span: Span) -> Result<(), SqlError> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it));
    let is_valid = is_plain && (1..=NAME_BYTES_MAX).contains(&name.len());
    if is_valid { Ok(()) } else { Err(invalid_name(span)) }
}

fn invalid_name(span: Span) -> SqlError {
    let help = "write one from `vltava worker list`, in double quotes if it has a dash";
    SqlError::new(span, "the name of a worker is expected here", help)
}
