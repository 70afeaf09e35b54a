//! Resolves the names in an expression.

use std::collections::BTreeMap;

use vltava_schemas::SchemaType;

use super::group::Group;
use super::options::dotted;
use super::originals::TYPE_OF;
use super::tree::{Member, Op, Slot, SortKey, Window};
use super::unnesting::RowResult;
use super::{Binder, Relation, TEXT_BYTES_MAX, shorten};
use crate::ast::{Expr, ExprKind, Name, OrderBy};
use crate::column::{ColumnType, Modifier, Shape};
use crate::declaration::Declaration;
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Binding, Program, Scope, Typing, canonical_with, children, compile, quoted};
use crate::from_functions::check_scalar;
use crate::pg_catalog::{is_catalog_topic, unsupported};
use crate::value::{OwnedValue, Value};

const DAY_MS: i64 = 86_400_000;
/// The most columns that an error lists.
const LISTED_MAX: usize = 30;
/// The [work](Binder::charge) for a call, which may compute a constant or compile a pattern.
const CALL_WORK: usize = 32;
/// The bytes of an expression's text that count as one unit of work.
const BYTES_PER_WORK: usize = 16;
/// The same for a compiled regular expression, which stays in memory as long as the plan.
const REGEX_BYTES_PER_WORK: usize = 2;

/// The names that one clause of a `SELECT` can use.
pub(super) struct Names<'s, 'a> {
    pub(super) binder: &'s mut Binder<'a>,
    pub(super) relations: &'s [Relation],
    /// The slot of `_time` without a relation.
    pub(super) time: Slot,
    /// A window whose rows are not grouped yet, so that its bounds have no values.
    pub(super) window: Option<&'s Window>,
    /// After `GROUP BY`, only keys and aggregates have values.
    pub(super) group: Option<Group>,
    /// The slots of the expressions that are computed already, by their [identity](Self::identify).
    pub(super) computed: BTreeMap<String, Slot>,
    /// The results of the window functions, by their places in the text.
    pub(super) windows: Vec<(Span, Slot)>,
    /// The results of the functions that return rows.
    pub(super) row_results: Vec<RowResult>,
    /// The place of the last such function. An array with this place lists its rows, which may be arrays.
    pub(super) row_call: Option<Span>,
    /// The columns that only [`slot_column`] can name.
    pub(super) unnamed: Vec<Slot>,
    /// In `QUALIFY`: the columns of the `SELECT`.
    pub(super) aliases: BTreeMap<String, (Program, Shape)>,
    /// In a pattern: its variables, with which a path can start.
    pub(super) variables: Vec<String>,
    /// The declaration whose casts the expressions are. Those are the same in all dialects.
    pub(super) declaration: Option<&'s Declaration>,
}

impl<'s, 'a> Names<'s, 'a> {
    pub(super) fn new(binder: &'s mut Binder<'a>, relations: &'s [Relation], time: Slot) -> Self {
        let (computed, windows, aliases, variables) = Default::default();
        Self {
            binder,
            relations,
            time,
            window: None,
            group: None,
            computed,
            windows,
            row_results: Vec::new(),
            row_call: None,
            unnamed: Vec::new(),
            aliases,
            variables,
            declaration: None,
        }
    }

    /// Compiles an expression, and describes it.
    pub(super) fn program(&mut self, expr: &Expr) -> Result<(Program, String), SqlError> {
        let mut program = compile(expr, self)?;
        self.binder.check_size(expr.span, 0)?;
        program.time_kind = self.time_kind(expr);
        program.exact_text = Some(self.describe_exactly(expr).into());
        Ok((program, shorten(&self.describe(expr), TEXT_BYTES_MAX)))
    }

    /// The slot with the value of an expression. The step that computes it is added to `ops`.
    pub(super) fn slot(&mut self, expr: &Expr, ops: &mut Vec<Op>) -> Result<Slot, SqlError> {
        let (program, text) = self.program(expr)?;
        // Equal expressions share a slot, so a column is known to be the key that another clause computes.
        let identity = self.identify(expr);
        if let Some(slot) = self.computed.get(&identity) {
            return Ok(*slot);
        }
        let is_new = program.as_slot().is_none();
        let slot = self.binder.assign(program, &text, ops);
        let kind = self.item_time_kind(expr).max(self.binder.columns[slot].item_time_kind);
        self.binder.columns[slot].item_time_kind = kind;
        if is_new {
            if let ExprKind::Cast { to, .. } = &expr.kind {
                self.binder.columns[slot].modifier = Modifier::of(to);
            }
            self.binder.columns[slot].special_type = self.special_type(expr);
            self.binder.columns[slot].is_date =
                self.binder.columns[slot].time_kind.is_some() && self.is_date(expr);
            self.binder.columns[slot].exact_text = self.describe_exactly(expr);
            self.binder.columns[slot].ty = self.type_of(expr, &|_| 0);
            self.note_shape(slot, expr);
            self.binder.columns[slot].copy_of = self.copied(expr).ok().flatten();
            self.binder.columns[slot].flows = Some(self.flows(expr, &|_| 0));
        }
        self.computed.insert(identity, slot);
        Ok(slot)
    }

    /// The text of an expression without aliases: `sum(orders.total)`.
    pub(super) fn describe(&mut self, expr: &Expr) -> String {
        self.text(expr, |binder, slot| binder.columns[slot].text.clone(), str::to_owned)
    }

    /// Like [`Self::describe`], but it distinguishes `o."a.b"` from `o.a.b`, and the sides of a self-join.
    pub(super) fn describe_exactly(&mut self, expr: &Expr) -> String {
        shorten(&self.text(expr, exact_text, quoted), TEXT_BYTES_MAX)
    }

    /// A text that is equal only for equal expressions, also if a topic is read twice.
    pub(super) fn identify(&mut self, expr: &Expr) -> String {
        // Release 1.0 takes `o."a.b"` for `o.a.b`, and the stores of its statements depend on that.
        let field: fn(&str) -> String =
            if self.binder.rules.distinguishes_quoted_fields { quoted } else { str::to_owned };
        let mut text = self.text(expr, |_, slot| format!("#{slot}"), field);
        // The text has `decimal` for each of these types.
        let mut next: Vec<_> =
            self.binder.rules.has_typed_values.then_some(expr).into_iter().collect();
        while let Some(expr) = next.pop() {
            next.extend(children(expr));
            if let ExprKind::Cast { to, .. } = &expr.kind {
                text.extend(ColumnType::named(to).map(ColumnType::name));
            }
        }
        text
    }

    fn text(
        &mut self,
        expr: &Expr,
        column: fn(&Binder<'_>, Slot) -> String,
        field: fn(&str) -> String,
    ) -> String {
        let mut texts = BTreeMap::new();
        let mut next = vec![expr];
        while let Some(expr) = next.pop() {
            self.binder.work += 1;
            next.extend(children(expr));
            if let ExprKind::Path(path) = &expr.kind
                && let Ok((slot, taken)) = self.resolve(path)
            {
                let fields =
                    path[taken..].iter().flat_map(|name| [".".to_owned(), field(&name.text)]);
                texts.insert(words(path), column(self.binder, slot) + &fields.collect::<String>());
            }
        }
        let text = canonical_with(expr, &|path| {
            texts.get(&words(path)).cloned().unwrap_or_else(|| dotted(path))
        });
        self.binder.work += text.len() / BYTES_PER_WORK;
        text
    }

    /// The column with which a path starts, and how many of its names that takes.
    pub(super) fn resolve(&mut self, path: &[Name]) -> Result<(Slot, usize), SqlError> {
        if let [Name { text, span: Span { line: 0, .. } }] = path
            && let Some(slot) = self.unnamed.iter().find(|it| slot_name(**it) == *text)
        {
            return Ok((*slot, 1));
        }
        let skipped = self.schema_names(path);
        let respelled = self.respelled(&path[skipped..]);
        let path = respelled.as_deref().unwrap_or(&path[skipped..]);
        let (slot, taken) =
            self.resolve_outside(path)?.map_or_else(|| self.resolve_here(path), Ok)?;
        self.binder.type_within(slot, &path[taken..])?;
        Ok((slot, skipped + taken))
    }

    pub(super) fn resolve_here(&mut self, path: &[Name]) -> Result<(Slot, usize), SqlError> {
        let first = &path[0];
        let relations = self.relations;
        let by_alias = relations.iter().find(|it| it.alias.as_ref() == Some(&first.text));
        match (by_alias, path.get(1)) {
            (Some(relation), Some(name)) => return Ok((self.column_of(relation, name)?, 2)),
            (Some(relation), None) if relation.is_element => return Ok((relation.items[0].1, 1)),
            _ => {}
        }
        if let Some(slot) =
            relations.iter().rev().filter(|it| it.is_merged()).find_map(|it| named(it, first))
        {
            return Ok((slot, 1));
        }
        let named: Vec<_> = relations.iter().filter(|it| named(it, first).is_some()).collect();
        let is_open =
            |it: &&Relation| !it.is_element && self.objects_with(it, first).next().is_some();
        // A column of a subquery hides the fields of topics, but a declared column must not.
        let has_declared = self.binder.uses.tables.values().any(|it| !it.columns.is_empty());
        let mut candidates = match first.text.as_str() {
            name if has_declared && !named.is_empty() && !is_metadata(name) => {
                relations.iter().collect()
            }
            _ if !named.is_empty() => named,
            "_time" if !relations.is_empty() => return Ok((self.time, 1)),
            name if name == "_key" || part_of_record(name).is_some() => {
                relations.iter().take(1).collect()
            }
            _ => relations.iter().filter(is_open).collect(),
        };
        self.binder.narrow(&mut candidates, |binder, it| binder.has_column(it, &first.text));
        match candidates[..] {
            [relation] => Ok((self.column_of(relation, first)?, 1)),
            [] => Err(self.unknown(first, relations)),
            _ => {
                let aliases = candidates.iter().map(|it| it.alias.as_deref().unwrap_or("alias"));
                let all: Vec<_> = aliases.map(|alias| format!("{alias}.{}", first.text)).collect();
                let message = format!("{} could be in more than one of the inputs", first.text);
                Err(SqlError::new(first.span, message, format!("write {}", all.join(" or ")))
                    .with_state(SqlState::AmbiguousColumn))
            }
        }
    }

    fn column_of(&mut self, relation: &Relation, name: &Name) -> Result<Slot, SqlError> {
        if let Some(slot) = named(relation, name) {
            return Ok(slot);
        }
        // As in PostgreSQL, the alias of an `UNNEST` is also the name of its column.
        if let ([(None, element)], true) = (&relation.items[..], relation.is_element)
            && relation.alias.as_ref() == Some(&name.text)
            && self.binder.certain_type(*element).is_some()
        {
            return Ok(*element);
        }
        if !relation.is_element {
            match (name.text.as_str(), part_of_record(&name.text), relation.record) {
                ("_key", ..) => return Ok(relation.key),
                ("_time", ..) => return Ok(relation.time),
                (_, Some(member), Some(record)) => return Ok(self.binder.member(record, &member)),
                (_, Some(_), None) => {
                    let message = format!("these rows are not records, and have no {}", name.text);
                    let help = "select it under another name where the topic is read";
                    return Err(SqlError::new(name.span, message, help));
                }
                _ => {}
            }
        }
        let mut objects: Vec<_> = self.objects_with(relation, name).collect();
        self.binder.narrow(&mut objects, |binder, it| binder.has_field(it, &name.text));
        match objects[..] {
            [object] => Ok(self.binder.member(object, &Member::Field(name.text.clone()))),
            [] => {
                let hidden = self.binder.hidden_catalog_column(relation, name);
                hidden.ok_or_else(|| self.unknown(name, std::slice::from_ref(relation)))
            }
            _ => {
                let message = format!("{} could be in more than one * of the subquery", name.text);
                Err(SqlError::new(name.span, message, "select it there by its name"))
            }
        }
    }

    /// The objects of a relation that may have a field.
    fn objects_with(&self, relation: &Relation, name: &Name) -> impl Iterator<Item = Slot> {
        objects(relation).filter(|object| {
            let declared = self.binder.declared(*object);
            declared.is_none_or(|columns| columns.iter().any(|it| it.name == name.text))
        })
    }

    fn unknown(&self, name: &Name, relations: &[Relation]) -> SqlError {
        let items = relations.iter().flat_map(|relation| &relation.items);
        let reads_first_message = items.clone().any(|(_, slot)| {
            let column = &self.binder.columns[*slot];
            let format = column.schema.as_ref().map(|schema| schema.schema_type());
            format == Some(SchemaType::Protobuf) && column.message.is_none()
        });
        let objects =
            relations.iter().filter(|it| !it.is_element || relations.len() == 1).flat_map(objects);
        let fields = objects.filter_map(|object| self.binder.declared(object)).flatten();
        let named = items.filter_map(|(name, _)| name.as_deref());
        let mut error = unknown_among(name, named.chain(fields.map(|it| it.name.as_str())));
        if reads_first_message {
            error
                .help
                .push_str("; for another message than the first, read MESSAGE(topic, 'name')");
        }
        let reads_catalog = self.binder.reads.iter().any(|it| is_catalog_topic(&it.topic));
        if reads_catalog { unsupported(error) } else { error }
    }
}

impl Scope for Names<'_, '_> {
    fn charge_bytes(&mut self, span: Span, bytes: usize) -> Result<(), SqlError> {
        self.binder.charge(span, bytes / REGEX_BYTES_PER_WORK)
    }

    fn substitute(&mut self, expr: &Expr) -> Result<Option<Binding>, SqlError> {
        self.binder.charge(expr.span, 1)?;
        if let Some(value) = self.binder.purpose.typed_literal(expr) {
            return Ok(Some(Binding::Constant(OwnedValue::new(value))));
        }
        if let Some(program) = self.instant_column(expr)? {
            return Ok(Some(Binding::Computed(program)));
        }
        if let Some(binding) = self.parameter(expr)? {
            return Ok(Some(binding));
        }
        if let ExprKind::Path(path) = &expr.kind
            && let Some((program, _)) = self.aliases.get(&path[0].text).filter(|_| path.len() == 1)
        {
            self.binder.charge(expr.span, program.step_count())?;
            return Ok(Some(Binding::Computed(program.clone())));
        }
        if let ExprKind::Call(call) = &expr.kind {
            self.binder.charge(expr.span, CALL_WORK)?;
            self.check_counts_column(call)?;
            self.check_sorted_arguments(call)?;
            check_scalar(call)?;
            if call.over.is_some() {
                return Ok(Some(Binding::Slot(self.window_result(call)?)));
            }
            let now = self.binder.now.filter(|_| call.args.is_empty());
            let value = match (call.name.text.as_str(), now) {
                ("now", Some(now)) => Some(Value::from_millis(now.0)),
                ("current_date", Some(now)) => Some(Value::Date(now.0.div_euclid(DAY_MS) as i32)),
                _ => None,
            };
            if let Some(value) = value {
                return Ok(Some(Binding::Constant(OwnedValue::new(value))));
            }
        }
        if let Some(program) = self.grouping(expr)? {
            return Ok(Some(Binding::Computed(program)));
        }
        self.check_aggregate_is_inner(expr)?;
        self.note_comparison(expr);
        self.check_comparison(expr)?;
        self.check_compared_literals(expr)?;
        self.binder.check_type_names(expr)?;
        let known = match self.grouped(expr)? {
            None => self.row_result(expr)?,
            slot => slot,
        };
        match (known, &expr.kind) {
            (Some(slot), _) => Ok(Some(Binding::Slot(slot))),
            (None, ExprKind::Call(call)) if call.name.text == TYPE_OF => {
                Ok(Some(Binding::Slot(self.type_test(call)?)))
            }
            (None, ExprKind::Subquery(_)) => {
                Ok(Some(Binding::Computed(self.subquery_value(expr)?)))
            }
            (None, _) => match self.catalog_call(expr)? {
                Some(program) => Ok(Some(Binding::Computed(program))),
                None => Ok(self.worker_result(expr)?.map(Binding::Slot)),
            },
        }
    }

    fn typing(&mut self, expr: &Expr) -> Result<Typing, SqlError> {
        self.typing_of(expr)
    }

    fn column(&mut self, path: &[Name]) -> Result<(Binding, usize), SqlError> {
        self.check_session_keyword(path)?;
        let (slot, taken) = self.resolve(path)?;
        self.binder.note_field(path, (slot, taken));
        let is_bound = self.window.is_some_and(|it| slot == it.start || slot == it.end);
        let name = &path[taken - 1];
        if self.group.is_some() && !is_bound && self.binder.columns[slot].outer.is_none() {
            return self.grouped_column(path, slot, taken);
        }
        if self.group.is_none() && is_bound {
            let message = format!("{} has a value only after the rows are grouped", name.text);
            let help = "use it by itself in GROUP BY, and then in SELECT or HAVING";
            return Err(SqlError::new(name.span, message, help));
        }
        Ok((Binding::Slot(slot), taken))
    }
}

/// The name of a column in an expression that the binder builds.
pub(super) fn slot_name(slot: Slot) -> String {
    format!("#{slot}")
}

/// The column with that name. Without a line, it cannot be mistaken for an expression of the statement.
pub(super) fn slot_column(slot: Slot, span: Span) -> Expr {
    let span = Span { line: 0, ..span };
    Expr { kind: ExprKind::Path(vec![Name { text: slot_name(slot), span }]), span }
}

/// The `ORDER BY` of such columns.
pub(super) fn slot_order(keys: &[SortKey], span: Span) -> Vec<OrderBy> {
    let written = keys.iter().map(|&SortKey { slot, is_descending, nulls_first }| OrderBy {
        expr: slot_column(slot, span),
        is_descending,
        nulls_first,
    });
    written.collect()
}

pub(super) fn words(path: &[Name]) -> Vec<String> {
    path.iter().map(|name| name.text.clone()).collect()
}

pub(super) fn is_metadata(name: &str) -> bool {
    matches!(name, "_key" | "_time") || part_of_record(name).is_some()
}

fn part_of_record(name: &str) -> Option<Member> {
    match name {
        "_value" => Some(Member::Value),
        "_headers" => Some(Member::Headers),
        "_topic" => Some(Member::Topic),
        "_partition" => Some(Member::Partition),
        "_offset" => Some(Member::Offset),
        _ => None,
    }
}

fn named(relation: &Relation, name: &Name) -> Option<Slot> {
    let found = relation.items.iter().find(|(own, _)| own.as_ref() == Some(&name.text));
    found.map(|(_, slot)| *slot)
}

fn objects(relation: &Relation) -> impl Iterator<Item = Slot> {
    relation.items.iter().filter(|(name, _)| name.is_none()).map(|(_, slot)| *slot)
}

/// The error for a name that is none of these columns.
pub(super) fn unknown_among<'n>(name: &Name, names: impl Iterator<Item = &'n str>) -> SqlError {
    let names: Vec<_> = names.collect();
    let same = names.iter().copied().find(|other| other.eq_ignore_ascii_case(&name.text));
    let help = match (same, crate::error::closest(&name.text, names.iter().copied())) {
        (Some(same), _) => format!("names keep their case: write {same}"),
        (_, Some(near)) => format!("write {near}"),
        _ if names.is_empty() => "add FROM, or write a text in single quotes".to_owned(),
        _ if names.len() > LISTED_MAX => "DESCRIBE lists the columns of a topic".to_owned(),
        _ => format!("the columns are {}", names.join(", ")),
    };
    SqlError::new(name.span, format!("there is no column {}", name.text), help)
        .with_state(SqlState::UndefinedColumn)
}

/// The conditions that `AND` connects.
pub(super) fn conjuncts(expr: &Expr) -> Vec<&Expr> {
    match &expr.kind {
        ExprKind::And(all) => all.iter().flat_map(conjuncts).collect(),
        _ => vec![expr],
    }
}

/// A column in [`Names::describe_exactly`]. Unlike its slot, this stays when other columns are added.
fn exact_text(binder: &Binder<'_>, slot: Slot) -> String {
    let column = &binder.columns[slot];
    if !column.exact_text.is_empty() {
        return column.exact_text.clone();
    }
    if let Some(outer) = column.member_of
        && let Some((Member::Field(name), _)) =
            binder.columns[outer].members.iter().find(|it| it.1 == slot)
    {
        return format!("{}.{}", exact_text(binder, outer), quoted(name));
    }
    let earlier = binder.columns[..slot].iter().filter(|it| it.text == column.text).count();
    let parts: Vec<_> = column.parts.iter().map(|part| exact_text(binder, *part)).collect();
    shorten(&format!("{}#{earlier}({})", column.text, parts.join(", ")), TEXT_BYTES_MAX)
}
