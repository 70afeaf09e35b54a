//! Queries: `WITH`, and the clauses of a `SELECT` in the order in which they apply.

mod grouping;
mod ranking;
mod sets;

use std::collections::{BTreeMap, BTreeSet};

use vltava_schemas::Type;

use super::from::{Joined, needs_from};
use super::group::has_aggregate;
use super::options::count;
use super::over::Ordered;
use super::scope::{Names, conjuncts};
use super::sources::Sources;
use super::tree::{Column, Key, KeyForm, Node, Op, Slot, SortKey, Source, Top};
use super::workers::Before;
use super::{Binder, Relation, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{BinaryOperator, Expr, ExprKind, OrderBy, Over, Query, Select, SelectItem};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Program, children};

/// The most rows that `row_number()` or `LIMIT` keeps for one key.
const PLACES_MAX: usize = 1000;
/// Separates the name of a column from the suffix that makes its field unique. It is not a character.
pub(super) const SUFFIX: char = '\u{ffff}';
/// The bytes of an argument or a name that count as one unit of [work](Binder::charge), for each copy.
pub(super) const BYTES_PER_WORK: usize = 4;

/// The result of a query.
pub(super) struct Selected {
    pub(super) rows: Rows,
    pub(super) relation: Relation,
    /// Where each of its columns is written.
    pub(super) spans: Vec<Span>,
    /// The [input](Item::input) of each of its columns.
    pub(super) inputs: Vec<Option<usize>>,
    /// The order in which the caller must sort the rows.
    pub(super) order: Vec<SortKey>,
}

/// The columns of a `SELECT`, and the steps that compute them.
#[derive(Default)]
struct Projection {
    items: Vec<Item>,
    ops: Vec<Op>,
    ranking: Option<Ranking>,
    /// Whether two columns may have the same name.
    has_header: bool,
    /// Whether a column without an alias keeps its name although an earlier one has it.
    repeats_names: bool,
    /// For each name without `AS`, the number before which all its numbered forms are taken.
    numbers: BTreeMap<String, usize>,
    /// Whether it has `DISTINCT`, after which only its columns can be sort keys.
    is_distinct: bool,
}

struct Item {
    name: Option<String>,
    slot: Slot,
    span: Span,
    /// It is part of a `*`, so a column with its name replaces it.
    is_implicit: bool,
    /// The position of the relation from which a `*` has taken it, unless `USING` has merged it.
    input: Option<usize>,
}

/// `row_number() OVER (…)`, or `ORDER BY` with `LIMIT`.
struct Ranking {
    partition: Vec<Slot>,
    order: Vec<SortKey>,
    place: Slot,
    span: Span,
}

impl<'a> Binder<'a> {
    /// With `is_answer`, the caller sorts and limits the rows.
    pub(super) fn query(
        &mut self,
        query: &'a Query,
        is_answer: bool,
    ) -> Result<Selected, SqlError> {
        self.descend(query.selects[0].span)?;
        let depth = self.with.len();
        self.with.extend(&query.with);
        // A condition around a set operation or a `LIMIT` cannot limit a ranking within it.
        let limited = self.limited.clone();
        if query.selects.len() > 1 || query.limit.is_some() || query.offset.is_some() {
            self.limited.clear();
        }
        let mut selected = match &query.selects[..] {
            [select] => self.select(select, &query.order_by)?,
            _ => self.combine(query)?,
        };
        self.limited = limited;
        self.with.truncate(depth);
        self.ascend(&selected.rows.node, query.selects[0].span)?;
        selected.relation.rename(&query.columns)?;
        self.last_order = Some((selected.order.clone(), self.uses.ignores_order));
        self.apply_order(selected, query, is_answer)
    }

    /// `ORDER BY`, `OFFSET` and `LIMIT`. As a part of [`Self::query`], this would take stack at each level.
    fn apply_order(
        &mut self,
        mut selected: Selected,
        query: &Query,
        is_answer: bool,
    ) -> Result<Selected, SqlError> {
        let is_cut = query.limit.is_some() || query.offset.is_some();
        if !is_answer && (is_cut || !query.order_by.is_empty()) {
            selected.rows = self.with_input(selected.rows)?;
        }
        let offset = self.purpose.offset(query)?;
        match (query.order_by.first(), self.purpose.limit(query)?) {
            _ if is_answer && self.ends && is_cut => {
                selected.order.extend(self.ties(&selected.rows));
            }
            _ if is_answer => {
                if let Some((_, span)) = offset.filter(|_| selected.rows.table.is_some()) {
                    let message = "OFFSET would skip the first changes of this table, and not rows";
                    let error = SqlError::new(span, message, "add ORDER BY, or remove OFFSET");
                    return Err(error.with_state(SqlState::FeatureNotSupported));
                }
            }
            (_, limit) if let Some(offset) = offset => {
                selected = self.rows_after(selected, offset, limit)?;
            }
            (None, None) => {}
            (Some(_), None) if self.collected.contains(&query.selects[0].span) => {}
            (Some(_), None) if selected.rows.table.is_some() && self.rules.has_weights => {
                selected.order.clear();
                self.uses.ignores_order |=
                    query.selects[0].distinct.as_ref().is_none_or(Vec::is_empty);
            }
            (Some(first), None) => {
                let message = "rows that never end cannot be sorted";
                let help = "add LIMIT, to get a table of the first rows";
                return Err(SqlError::new(first.expr.span, message, help));
            }
            (_, Some(limit)) => {
                let order = std::mem::take(&mut selected.order);
                selected.rows = self.first_rows(selected.rows, order, limit)?;
                selected.relation.time = selected.rows.time;
            }
        }
        Ok(selected)
    }

    fn select(
        &mut self,
        select: &'a Select,
        order_by: &'a [OrderBy],
    ) -> Result<Selected, SqlError> {
        let outer = std::mem::take(&mut self.subqueries);
        let limited = self.note_limits(select);
        self.last_order = None;
        let from = self.from(select)?;
        let sorted = self.order_of_input(select);
        self.limited = limited;
        self.subqueries.allow(expressions(select).map(|(expr, _)| expr).chain(&select.group_by));
        self.subqueries
            .allow([&select.filter, &select.having, &select.qualify].into_iter().flatten());
        self.subqueries
            .allow(order_by.iter().map(|key| &key.expr).chain(select.distinct.iter().flatten()));
        // Those of `FROM` are about the inputs of its functions and joins.
        self.type_tests.clear();
        self.calls.allow(true);
        let mut from = self.joined(from, select.filter.as_ref())?;
        if select.grouping_sets.len() > 1 {
            self.separate_columns(&mut from);
        }
        if from.window.is_some() {
            from.check_stream(select.filter.as_ref().map_or(select.span, |it| it.span))?;
        }
        let selected = self.select_from(from, sorted, select, order_by);
        self.subqueries = outer;
        selected
    }

    /// The clauses after `WHERE`.
    fn select_from(
        &mut self,
        from: Joined,
        sorted: Vec<SortKey>,
        select: &Select,
        order_by: &[OrderBy],
    ) -> Result<Selected, SqlError> {
        let mut names = from.names(self);
        names.group_rows(select, order_by, &from.rows, sorted)?;
        let is_grouped = names.group.is_some();
        let having = select.having.iter().flat_map(conjuncts).map(|it| names.condition(it));
        let having = having.collect::<Result<Vec<_>, _>>().map_err(|it| in_having(select, it))?;
        let is_stream = from.rows.table.is_none() && (!is_grouped || from.window.is_some());
        let windows = names.windows_of(select, order_by, is_stream)?;
        let qualify = names.qualify(select)?;
        let unnesting = names.bind_row_calls(computed_last(select, order_by).collect())?;
        if unnesting.is_some() {
            names.binder.check_rows_precede_distinct(select, order_by)?;
        }
        let has_header = names.binder.with_header.contains(&select.span);
        let repeats_names = has_header && names.binder.now.is_none();
        let mut projection = Projection { has_header, repeats_names, ..Projection::default() };
        let is_tested = select.distinct.is_none() && names.binder.tested.contains(&select.span);
        for item in select
            .items
            .iter()
            .filter(|it| !is_tested || !matches!(it, SelectItem::All { of: None, .. }))
        {
            projection.add(&mut names, item)?;
        }
        let distinct = select.distinct.as_ref().map(|on| projection.distinct(&mut names, on));
        let mut distinct = distinct.transpose()?;
        let order = projection.order(&mut names, order_by, true)?;
        let group = names.group;
        let Joined { mut rows, relations, window } = from;
        self.check_type_tests(&rows.node)?;
        let (mut record, mut key) = (None, rows.time);
        if let Some(group) = group {
            key = group.key;
            rows = self.groups_of(select, rows, group, window)?;
        } else if let Some(first) = relations.first() {
            let written = first.items.iter().find(|(name, _)| name.as_deref() == Some("_key"));
            (record, key) = (first.record, written.map_or(first.key, |(_, slot)| *slot));
        }
        rows = having.into_iter().try_fold(rows, |rows, it| self.restrict(rows, it))?;
        rows = self.apply_windows(rows, windows, &qualify)?;
        rows = qualify.conditions.into_iter().try_fold(rows, |rows, it| self.restrict(rows, it))?;
        self.call_workers(&mut rows, Before::Columns);
        self.calls.allow(false);
        rows = self.join_subqueries(rows, true)?;
        if relations.is_empty() {
            key = rows.time;
        }
        rows = self.add_rows(rows, unnesting, false)?;
        if distinct.is_some() {
            rows = self.with_input(rows)?;
        }
        rows.node.ops.append(&mut projection.ops);
        if let Some(ranking) = projection.ranking {
            self.ranks.push((ranking.place, ranking.span));
            rows = self.top(rows, ranking)?;
        }
        let has_all_columns = select.distinct.as_ref().is_some_and(Vec::is_empty);
        let is_distinct_table = rows.table.is_some() && has_all_columns;
        let is_ranking = |on: &mut Vec<Slot>| {
            let chooses = self.rules.has_weights && order.iter().any(|key| !on.contains(&key.slot));
            !has_all_columns && (rows.table.is_some() || chooses)
        };
        if let Some(on) = distinct.take_if(is_ranking) {
            rows = self.first_of_each(rows, on, order.clone(), select.span)?;
        }
        if let Some(on) = distinct {
            if let Some(at) = order.iter().position(|key| !on.contains(&key.slot)) {
                let message = "DISTINCT keeps the row that arrives first, whatever the order";
                let help = "to choose a row, use row_number() OVER (PARTITION BY … ORDER BY …)";
                return Err(SqlError::new(order_by[at].expr.span, message, help));
            }
            if !is_distinct_table {
                rows = self.dedup(rows, on, select.span)?;
            }
        }
        let inputs = projection.items.iter().map(|item| item.input).collect();
        let spans = projection.items.iter().map(|item| item.span).collect();
        let items = projection.items.into_iter().map(|item| (item.name, item.slot)).collect();
        let time = rows.time;
        let relation = Relation { alias: None, items, record, key, time, is_element: false };
        let selected = Selected { rows, relation, spans, inputs, order };
        if is_distinct_table { self.distinct(selected, select.span) } else { Ok(selected) }
    }

    fn from(&mut self, select: &'a Select) -> Result<Sources, SqlError> {
        let Some(first) = &select.from else {
            let rows = self.after(Node::new(Source::Nothing, select.span), "", Vec::new());
            return Ok(Joined { rows, relations: Vec::new(), window: None }.into());
        };
        self.sources(first, &select.joins)
    }

    pub(super) fn filter(
        &mut self,
        mut from: Joined,
        all: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        // After the join with a subquery, the rows are no longer a ranking.
        for expr in all.filter(|it| has_subquery(it)).into_iter().flat_map(conjuncts) {
            if !has_subquery(expr) {
                self.limit_by(&mut from.rows, &from.relations, expr)?;
            }
        }
        for expr in all.into_iter().flat_map(conjuncts) {
            let condition = from.names(self).condition(expr)?;
            if !self.limit_by(&mut from.rows, &from.relations, expr)? {
                from.rows = self.restrict(from.rows, condition)?;
            }
        }
        Ok(from)
    }

    /// Limits the ranking of these rows, if a condition does. Returns whether that replaces the condition.
    pub(super) fn limit_by(
        &mut self,
        rows: &mut Rows,
        relations: &[Relation],
        condition: &Expr,
    ) -> Result<bool, SqlError> {
        if let Some((column, most, is_all)) = upper_limit(condition)
            && rows.rank.is_some()
            && Names::new(self, relations, rows.time).program(column)?.0.as_slot() == rows.rank
        {
            self.limit(rows, most, condition.span)?;
            return Ok(is_all);
        }
        Ok(false)
    }

    fn top(&mut self, rows: Rows, ranking: Ranking) -> Result<Rows, SqlError> {
        let rows = self.with_input(rows)?;
        let Ranking { partition, order, place, span } = ranking;
        if rows.table.is_some() && self.rules.has_weights {
            return Ok(self.over(rows, vec![Ordered::numbering(partition, order, place, span)]));
        }
        let by = self.order_text(&order);
        let origin = format!("({} first by {by} per [{}])", rows.origin, self.texts(&partition));
        self.columns[place].text = shorten(&format!("place in {origin}"), TEXT_BYTES_MAX);
        let first = self.texts(&[order[0].slot]);
        let store = self.store(&format!("top {first}"), origin.clone(), &rows);
        let table = Key { slots: [&partition[..], &[place]].concat(), form: KeyForm::Typed };
        let filters = rows.filters.clone();
        let (input, _) = self.grouped(rows, partition);
        let node = Node::new(Source::Top(Top { input, order, place, store }), span);
        Ok(Rows { table: Some(table), rank: Some(place), ..self.after(node, &origin, filters) })
    }

    /// Sets how many places the ranking keeps.
    fn limit(&mut self, rows: &mut Rows, places: usize, span: Span) -> Result<(), SqlError> {
        let is_over =
            rows.node.is_weighted() && self.ranks.iter().all(|it| Some(it.0) != rows.rank);
        if !is_over && !(1..=PLACES_MAX).contains(&places) {
            let message = format!("a ranking has 1 to {PLACES_MAX} places");
            return Err(SqlError::new(span, message, "write a limit in that range"));
        }
        self.keep_places(rows, places);
        Ok(())
    }

    fn dedup(&mut self, rows: Rows, on: Vec<Slot>, span: Span) -> Result<Rows, SqlError> {
        self.check_branches_differ(&on, "DISTINCT ON (…)", span)?;
        let by = self.texts(&on);
        let origin = format!("({} distinct on {by})", rows.origin);
        let store = self.store(&format!("distinct {by}"), origin.clone(), &rows);
        let time = rows.time;
        let window = rows.window.clone();
        let filters = rows.filters.clone();
        let (input, placed) = self.grouped(rows, on);
        let rows = self.after(Node::new(Source::Dedup { input, store }, span), &origin, filters);
        Ok(Rows { time, window, placed: Some(placed), ..rows })
    }
}

impl Rows {
    pub(super) fn filter(&mut self, condition: Program, text: String, columns: &[Column]) {
        self.node.filter(condition, &text, columns);
        self.note_condition(text);
    }

    /// A stream has passed its old conditions, and its state can continue. But the rows of a table that do
    /// not change would never be tested again, so what is stored of them depends on the condition.
    pub(super) fn note_condition(&mut self, text: String) {
        if self.table.is_some() {
            self.origin = shorten(&format!("{} WHERE {text}", self.origin), TEXT_BYTES_MAX);
        } else {
            self.filters.push(text);
        }
    }
}

impl Projection {
    fn add(&mut self, names: &mut Names<'_, '_>, item: &SelectItem) -> Result<(), SqlError> {
        let (expr, alias) = match item {
            SelectItem::Expr { expr, alias } => (expr, alias),
            SelectItem::Fields(object) => return self.add_fields(names, object),
            SelectItem::All { of: None, span } => return self.add_all(names, None, *span),
            SelectItem::All { of: Some(name), span } => {
                let aliases = names.relations.iter().filter_map(|it| it.alias.as_deref());
                let name = names.binder.spelled(name, aliases);
                if !names.is_only_column(&name) {
                    return self.add_all(names, Some(&name.text), *span);
                }
                let span = name.span;
                return self.add_fields(names, &Expr { kind: ExprKind::Path(vec![name]), span });
            }
        };
        let slot = match &expr.kind {
            ExprKind::Call(call)
                if call.name.text == "row_number"
                    && call.args.is_empty()
                    && names.windows.is_empty() =>
            {
                self.rank(names, call.over.as_ref(), call.name.span)?
            }
            _ => names.slot(expr, &mut self.ops)?,
        };
        let name = if let Some(alias) = alias {
            names.binder.alias_of_column(alias)
        } else {
            let plain = names.column_name(expr).unwrap_or_else(|| "column".to_owned());
            if self.repeats_names { plain } else { self.free_name(&plain) }
        };
        if name == "_topic" && !matches!(expr.kind, ExprKind::Path(_)) {
            names.binder.columns[slot].prefix = prefix(expr).unwrap_or_default();
        }
        let span = alias.as_ref().map_or(expr.span, |alias| alias.span);
        names.binder.check_size(span, self.items.len())?;
        self.push(Item { name: Some(name), slot, span, is_implicit: false, input: None })
    }

    /// The first of `plain`, `plain_2`, `plain_3` and so on that no explicit item has.
    fn free_name(&mut self, plain: &str) -> String {
        let number = self.numbers.entry(plain.to_owned()).or_insert(1);
        loop {
            let name = if *number == 1 { plain.to_owned() } else { format!("{plain}_{number}") };
            *number += 1;
            if !self.items.iter().any(|it| !it.is_implicit && it.name.as_ref() == Some(&name)) {
                return name;
            }
        }
    }

    fn add_fields(&mut self, names: &mut Names<'_, '_>, object: &Expr) -> Result<(), SqlError> {
        let slot = names.object(object, &mut self.ops)?;
        self.push(Item { name: None, slot, span: object.span, is_implicit: true, input: None })
    }

    fn add_all(
        &mut self,
        names: &mut Names<'_, '_>,
        of: Option<&str>,
        span: Span,
    ) -> Result<(), SqlError> {
        if names.group.is_some() && !names.keep_all_in_groups(of) {
            let help = "list the keys of GROUP BY, and aggregates such as count(*)";
            let error = SqlError::new(span, "* has no single value for a group", help);
            return Err(error.with_state(SqlState::GroupingError));
        }
        let is_meant = |it: &&Relation| of.is_none() || it.alias.as_deref() == of;
        let relations: Vec<_> = names.relations.iter().filter(is_meant).collect();
        if relations.is_empty() {
            let Some(of) = of else { return Err(needs_from(span)) };
            let message = format!("no input is called {of}");
            return Err(SqlError::new(
                span,
                message,
                format!("use a name or an alias from FROM, or write ({of}).* for a field"),
            ));
        }
        let (merged, others): (Vec<_>, Vec<_>) =
            relations.into_iter().partition(|it| it.is_merged());
        let mut hidden = BTreeSet::new();
        for relation in merged.into_iter().rev().chain(others) {
            let position = names.relations.iter().position(|it| std::ptr::eq(it, relation));
            let input = position.filter(|_| !relation.is_merged());
            for (name, slot) in &relation.items {
                if hidden.contains(name) {
                    continue;
                }
                hidden.extend(relation.is_merged().then_some(name));
                // An element need not be an object, so a plain `*` has it as one column.
                let is_whole = relation.is_element && of.is_none() && name.is_none();
                let name = if is_whole { relation.alias.clone() } else { name.clone() };
                names.binder.charge(span, name.as_ref().map_or(0, String::len) / BYTES_PER_WORK)?;
                self.push(Item { name, slot: *slot, span, is_implicit: true, input })?;
            }
        }
        names.binder.check_size(span, self.items.len())
    }

    fn push(&mut self, item: Item) -> Result<(), SqlError> {
        let same =
            self.items.iter_mut().find(|other| other.name.is_some() && other.name == item.name);
        match same {
            None => self.items.push(item),
            Some(other) if other.is_implicit == item.is_implicit && self.has_header => {
                let name = item.name.as_ref().map(|name| unique_field(name, self.items.len()));
                self.items.push(Item { name, ..item });
            }
            Some(other) if other.is_implicit == item.is_implicit => {
                let message = format!("two columns are called {}", item.name.unwrap_or_default());
                let help = "give one of them another name, with AS";
                let error = SqlError::new(item.span, message, help);
                return Err(error.with_state(SqlState::DuplicateColumn));
            }
            Some(other) if other.is_implicit => *other = item,
            Some(_) => {}
        }
        Ok(())
    }

    fn rank(
        &mut self,
        names: &mut Names<'_, '_>,
        over: Option<&Over>,
        span: Span,
    ) -> Result<Slot, SqlError> {
        let Some(over) = over.filter(|over| !over.order_by.is_empty() && self.ranking.is_none())
        else {
            let message = "a SELECT can have one row_number(), and it needs an order";
            let help = "write row_number() OVER (PARTITION BY … ORDER BY …)";
            return Err(SqlError::new(span, message, help));
        };
        names.binder.check_size(span, over.partition_by.len())?;
        let partition = over.partition_by.iter().map(|key| names.slot(key, &mut self.ops));
        let partition = partition.collect::<Result<_, _>>()?;
        let order = self.order(names, &over.order_by, false)?;
        let place = names.binder.typed_column("place", Type::Long);
        self.ranking = Some(Ranking { partition, order, place, span });
        Ok(place)
    }

    fn distinct(&mut self, names: &mut Names<'_, '_>, on: &[Expr]) -> Result<Vec<Slot>, SqlError> {
        self.is_distinct = true;
        if on.is_empty() {
            return Ok(self.items.iter().map(|item| item.slot).collect());
        }
        names.binder.check_size(on[0].span, on.len())?;
        on.iter().map(|key| self.column_or_slot(names, key)).collect()
    }

    /// With `sees_columns`, a name or a number can stand for a column of the result.
    fn order(
        &mut self,
        names: &mut Names<'_, '_>,
        keys: &[OrderBy],
        sees_columns: bool,
    ) -> Result<Vec<SortKey>, SqlError> {
        let key = |OrderBy { expr, is_descending, nulls_first }: &OrderBy| {
            names.binder.check_size(expr.span, keys.len())?;
            let mut slot = if sees_columns {
                self.column_or_slot(names, expr)?
            } else {
                names.slot(expr, &mut self.ops)?
            };
            if !self.is_distinct {
                slot = names.binder.sort_column((slot, expr.span), &mut self.ops)?;
            }
            names.binder.check_order(slot, expr.span)?;
            Ok(SortKey { slot, is_descending: *is_descending, nulls_first: *nulls_first })
        };
        keys.iter().map(key).collect()
    }

    fn column_or_slot(&mut self, names: &mut Names<'_, '_>, expr: &Expr) -> Result<Slot, SqlError> {
        let item = match &expr.kind {
            ExprKind::Path(path) if path.len() == 1 => {
                let known = self.items.iter().filter_map(|item| item.name.as_deref());
                let name = names.binder.spelled(&path[0], known);
                self.items.iter().find(|item| item.name.as_ref() == Some(&name.text))
            }
            ExprKind::Number(_) => {
                let before = self.items.get(..count(expr)?);
                let before = before.filter(|items| items.iter().all(|item| item.name.is_some()));
                Some(before.and_then(<[Item]>::last).ok_or_else(|| {
                    SqlError::new(expr.span, "no column has this number", "write its name")
                })?)
            }
            _ => None,
        };
        match item {
            Some(item) => Ok(item.slot),
            None => names.slot(expr, &mut self.ops),
        }
    }
}

/// The expressions of the columns, with their aliases.
fn expressions(select: &Select) -> impl Iterator<Item = (&Expr, Option<&str>)> {
    select.items.iter().filter_map(|item| match item {
        SelectItem::Expr { expr, alias } => Some((expr, alias.as_ref().map(|it| it.text.as_str()))),
        SelectItem::Fields(expr) => Some((expr, None)),
        SelectItem::All { .. } => None,
    })
}

/// The expressions that follow the groups and the window functions.
fn computed_last<'e>(
    select: &'e Select,
    order_by: &'e [OrderBy],
) -> impl Iterator<Item = &'e Expr> {
    let keys = order_by.iter().map(|key| &key.expr).chain(select.distinct.iter().flatten());
    expressions(select).map(|(expr, _)| expr).chain(keys)
}

/// The [work](Binder::charge) of [`selected_as`], which compares the key with each alias, and visits the
/// expressions of those that match.
fn search_work(select: &Select, key: &Expr) -> usize {
    const COMPARISONS_PER_WORK: usize = 16;
    let comparisons = select.items.len() / COMPARISONS_PER_WORK;
    let ExprKind::Path(path) = &key.kind else { return comparisons };
    let named = expressions(select).filter(|(_, alias)| *alias == Some(path[0].text.as_str()));
    comparisons + named.map(|(expr, _)| node_count(expr)).sum::<usize>()
}

fn node_count(expr: &Expr) -> usize {
    1 + children(expr).into_iter().map(node_count).sum::<usize>()
}

fn has_subquery(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Subquery(_)) || children(expr).into_iter().any(has_subquery)
}

/// Corrects an error in `HAVING` that is about the alias of a column.
fn in_having(select: &Select, error: SqlError) -> SqlError {
    let mut left: Vec<_> = select.having.iter().collect();
    while let Some(expr) = left.pop() {
        left.extend(children(expr));
        if let ExprKind::Path(path) = &expr.kind
            && let [name] = &path[..]
            && name.span == error.span
            && expressions(select).any(|(_, alias)| alias == Some(&name.text))
        {
            let message = format!("HAVING cannot use the alias {}", name.text);
            return SqlError::new(name.span, message, "repeat the expression before its AS");
        }
    }
    error
}

/// The column that a key of `GROUP BY` names by its number or its alias; otherwise the key itself.
fn selected_as<'e>(binder: &Binder<'_>, select: &'e Select, key: &'e Expr) -> &'e Expr {
    let column = match &key.kind {
        ExprKind::Number(_) => {
            count(key).ok().and_then(|number| expressions(select).nth(number - 1))
        }
        ExprKind::Path(path) if path.len() == 1 => {
            let name = binder.spelled(&path[0], expressions(select).filter_map(|it| it.1));
            expressions(select)
                .find(|(expr, alias)| *alias == Some(&name.text) && !has_aggregate(expr))
        }
        _ => None,
    };
    column.map_or(key, |(expr, _)| expr)
}

/// For a condition such as `place <= 3`: the column, its greatest value, and whether all smaller ones pass.
fn upper_limit(condition: &Expr) -> Option<(&Expr, usize, bool)> {
    use BinaryOperator::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    let (column, operator, limit) = match &condition.kind {
        ExprKind::Between { value, high, .. } => return Some((value, count(high).ok()?, false)),
        ExprKind::Binary(limit, operator, column) if matches!(limit.kind, ExprKind::Number(_)) => {
            let flipped = [(Greater, Less), (GreaterOrEqual, LessOrEqual), (Equal, Equal)];
            (column, flipped.into_iter().find(|(own, _)| own == operator)?.1, limit)
        }
        ExprKind::Binary(column, operator, limit) => (column, *operator, limit),
        _ => return None,
    };
    let limit = count(limit).ok()?;
    match operator {
        Less => Some((column, limit - 1, true)),
        LessOrEqual => Some((column, limit, true)),
        Equal => Some((column, limit, limit == 1)),
        _ => None,
    }
}

/// The text with which all values of an expression start, as far as it is written there. `None` if the
/// expression is NULL.
fn prefix(expr: &Expr) -> Option<String> {
    match &expr.kind {
        ExprKind::Null => None,
        ExprKind::Text(text) => Some(text.clone()),
        ExprKind::Binary(first, BinaryOperator::Concat, _) => prefix(first),
        ExprKind::Case { branches, otherwise, .. } => {
            let results = branches.iter().map(|(_, result)| result).chain(otherwise.as_deref());
            let prefixes: Vec<_> = results.filter_map(prefix).collect();
            Some(common(prefixes.iter().map(String::as_str)))
        }
        _ => Some(String::new()),
    }
}

/// The longest text with which all of these start.
fn common<'t>(mut texts: impl Iterator<Item = &'t str>) -> String {
    let mut common = texts.next().unwrap_or_default().to_owned();
    for text in texts {
        while !text.starts_with(&common) {
            common.pop();
        }
    }
    common
}

/// The field for the column at this position, whose name another column has too.
pub(super) fn unique_field(name: &str, position: usize) -> String {
    format!("{name}{SUFFIX}{position}")
}
