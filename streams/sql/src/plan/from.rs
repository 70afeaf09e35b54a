//! The items of `FROM`: topics, subqueries, and the functions for tables, time and windows.

use std::sync::Arc;

use vltava_schemas::{Step, Type};

use super::options::{boolean, dotted, length};
use super::row_functions::RowCall;
use super::scope::Names;
use super::tree::{Key, KeyForm, Member, Node, Op, Reading, Source, ValueOf, Window};
use super::{Binder, Input, Placed, Relation, Rows, TEXT_BYTES_MAX, shorten};
use crate::ast::{self, Argument, Expr, ExprKind, Name, RelationKind, TableName};
use crate::error::{Span, SqlError, SqlState, closest};
use crate::from_functions::FUNCTIONS;
use crate::pg_catalog::names::{catalog_relation, name_in_pipeline, without_schema};
use crate::pg_catalog::{self, is_catalog_topic};

/// One or more joined items of `FROM`.
pub(super) struct Joined {
    pub(super) rows: Rows,
    pub(super) relations: Vec<Relation>,
    /// The window that the rows must be grouped by.
    pub(super) window: Option<Window>,
}

/// The arguments of a function in `FROM`.
pub(super) struct Arguments<'a> {
    function: &'a Name,
    pub(super) usage: &'static str,
    all: Vec<(Option<&'a Name>, &'a Expr)>,
}

impl<'a> Arguments<'a> {
    /// The arguments without a name. `names` are the others that are allowed.
    pub(super) fn positional<const N: usize>(
        &self,
        names: &[&str],
    ) -> Result<[&'a Expr; N], SqlError> {
        self.unnamed(names)?.try_into().map_err(|_| self.miscounted())
    }

    /// Like [`Self::positional`], for any number of them.
    pub(super) fn unnamed(&self, names: &[&str]) -> Result<Vec<&'a Expr>, SqlError> {
        let help = format!("write {}", self.usage);
        let is_known = |name: &Name| names.iter().any(|it| it.eq_ignore_ascii_case(&name.text));
        if let Some(name) = self.all.iter().filter_map(|it| it.0).find(|name| !is_known(name)) {
            let message = format!("{} has no argument {}", self.function.text, name.text);
            return Err(SqlError::new(name.span, message, help));
        }
        Ok(self.all.iter().filter(|it| it.0.is_none()).map(|it| it.1).collect())
    }

    pub(super) fn miscounted(&self) -> SqlError {
        let message = format!("{} has the wrong number of arguments", self.function.text);
        SqlError::new(self.span(), message, format!("write {}", self.usage))
    }

    /// The name of the function.
    pub(super) fn span(&self) -> Span {
        self.function.span
    }

    pub(super) fn named(&self, wanted: &str) -> Option<&'a Expr> {
        let is_wanted = |name: &Name| name.text.eq_ignore_ascii_case(wanted);
        self.all.iter().find(|(name, _)| name.is_some_and(is_wanted)).map(|(_, value)| *value)
    }
}

impl<'a> Binder<'a> {
    pub(super) fn relation(&mut self, relation: &'a ast::Relation) -> Result<Joined, SqlError> {
        self.relations += 1;
        self.check_size(relation.span, 0)?;
        if let Some(call) = RowCall::of(relation) {
            return self.rows_of_call(call);
        }
        let mut joined = match &relation.kind {
            RelationKind::Named(name) => self.named(name)?,
            RelationKind::Query(query) | RelationKind::Lateral(query) => self.subquery(query)?,
            RelationKind::Joined(first, joins) => {
                let all = self.sources(first, joins)?;
                self.joined(all, None)?
            }
            RelationKind::Function { name, args, .. } => {
                let args = args.iter().map(|Argument { name, value }| (name.as_ref(), value));
                self.with_streams(|binder| binder.function(name, args.collect()))?
            }
            RelationKind::Pattern(clause) => {
                self.require_streams("MATCH_RECOGNIZE", relation.span)?;
                self.with_streams(|binder| binder.pattern(clause, relation.span))?
            }
        };
        joined.relations[0].rename(&relation.columns)?;
        if let Some(alias) = &relation.alias {
            joined.relations[0].alias = Some(alias.text.clone());
        }
        Ok(joined)
    }

    /// Binds a function in `FROM`. Its arguments stay streams, so they cannot use the columns of outer rows.
    fn with_streams<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let outer =
            (std::mem::take(&mut self.enclosing), std::mem::replace(&mut self.is_argument, true));
        let result = bind(self);
        (self.enclosing, self.is_argument) = outer;
        result
    }

    /// A relation that is the argument of a function.
    pub(super) fn argument(&mut self, expr: &'a Expr) -> Result<Joined, SqlError> {
        self.relations += 1;
        self.check_size(expr.span, 0)?;
        let joined = match &expr.kind {
            ExprKind::Path(path) => self.named(&TableName::of_path(path, expr.span))?,
            ExprKind::Query(query) => self.subquery(query)?,
            ExprKind::Call(call) => {
                self.function(&call.name, call.args.iter().map(|arg| (None, arg)).collect())?
            }
            _ => {
                let help = "write its name, in double quotes if it has a dash, or a subquery";
                return Err(SqlError::new(expr.span, "a topic is expected here", help));
            }
        };
        joined.check_no_window(expr.span)?;
        Ok(joined)
    }

    pub(super) fn subquery(&mut self, query: &'a ast::Query) -> Result<Joined, SqlError> {
        let mut selected = self.query(query, false)?;
        selected.rows = self.with_input(selected.rows)?;
        if query.selects.iter().any(|select| self.is_table_in_pipeline(select)) {
            selected.rows = self.weighted(selected.rows);
        }
        Ok(Joined { rows: selected.rows, relations: vec![selected.relation], window: None })
    }

    /// A query of `WITH`, a plain view, or a topic.
    fn named(&mut self, name: &TableName) -> Result<Joined, SqlError> {
        let known = self.with.iter().map(|(own, _)| own.text.as_str());
        let text = self.spelled(&Name { text: name.text.clone(), span: name.span }, known).text;
        let Some(at) = self.with.iter().rposition(|(own, _)| own.text == text) else {
            return self.view_or_scan(name, Reading::Records, None);
        };
        // It sees only the queries before it.
        let later = self.with.split_off(at);
        let (_, query) = later[0];
        let inner = self.enclosing.split_off(self.enclosing.partition_point(|it| it.with <= at));
        let mut joined = self.subquery(query)?;
        self.enclosing.extend(inner);
        self.with.extend(later);
        joined.relations[0].alias = Some(text);
        Ok(joined)
    }

    /// A topic, a declared table, or a relation of PostgreSQL's catalog.
    pub(super) fn scan(
        &mut self,
        written: &TableName,
        reading: Reading,
        selected: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        let span = written.span;
        let (name, table) = if let Some(topic) = self.input_of_view(written) {
            let exact = TableName::from(Name { text: topic.clone(), span });
            let table = self.declaration(&topic, reading, &exact)?;
            (topic, table)
        } else if self.now.is_none() {
            let name = name_in_pipeline(written, self.catalog)?;
            if name != written.text {
                self.note_change(span, || {
                    format!("`{}` means {name}, and not a topic with this prefix", written.text)
                });
            }
            let table = self.declaration(&name, reading, written)?;
            (name, table)
        } else if let Some(found) = catalog_relation(written, self.catalog)? {
            let name = written.text.rsplit('.').next().unwrap_or(&written.text);
            self.qualified.insert(format!("pg_catalog.{name}"));
            (name.to_owned(), Some(found.declaration.clone()))
        } else {
            let name = without_schema(written, self.catalog)?.text;
            let table = self.declaration(&name, reading, written)?;
            (name, table)
        };
        if name != written.text && written.split_schema().is_some() {
            self.qualified.insert(written.text.clone());
        }
        let Some(table) = table else {
            let mut joined = self.scan_topic(&name, span, reading, selected)?;
            self.apply_index(&mut joined.rows.node, &joined.relations[0])?;
            return Ok(joined);
        };
        let reading =
            if reading == Reading::Records { Reading::Table { keep: None } } else { reading };
        let mut joined = self.scan_topic(&table.topic, span, reading, selected)?;
        if reading != Reading::Changes {
            if let Some(message) = selected.filter(|_| table.has_envelope()) {
                return Err(SqlError::new(
                    message.span,
                    "an envelope has no messages",
                    "leave it out",
                ));
            }
            self.apply_declaration(&table, &mut joined.rows, &mut joined.relations[0])?;
            self.note_catalog_relation(&table.topic, &joined.relations[0], joined.rows.node.span)?;
            self.apply_index(&mut joined.rows.node, &joined.relations[0])?;
        }
        joined.relations[0].alias = Some(name);
        Ok(joined)
    }

    fn scan_topic(
        &mut self,
        topic: &str,
        span: Span,
        reading: Reading,
        selected: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        let is_catalog = self.now.is_some() && is_catalog_topic(topic);
        let info =
            if is_catalog { Some(pg_catalog::Relation::TOPIC) } else { self.catalog.topic(topic) };
        let Some(info) = info else {
            self.catalog.report_missing(topic);
            let names = [self.catalog.topic_names(), self.catalog.view_names()].concat();
            // A name in a pipeline cannot have a schema.
            let own = topic.strip_prefix("public.").filter(|own| names.iter().any(|it| it == own));
            let help = match own.or_else(|| closest(topic, names.iter().map(String::as_str))) {
                Some(near) => format!("write {}", quoted(near)),
                None => "create it first; SHOW TOPICS lists those that exist".to_owned(),
            };
            let error = SqlError::new(span, format!("there is no topic {topic}"), help);
            if topic.starts_with("pg_") || topic.starts_with("information_schema.") {
                return Err(pg_catalog::unsupported(error));
            }
            return Err(error.with_state(SqlState::UndefinedTable));
        };
        if info.is_table && reading == Reading::Records {
            let message = format!("{topic} is a table: each record replaces an earlier one");
            let name = quoted(topic);
            let help =
                format!("write TABLE({name}) for its rows, or CHANGES({name}) for each change");
            return Err(SqlError::new(span, message, help));
        }
        let is_table = matches!(reading, Reading::Table { .. });
        // A replacement must notice if an expression takes a field from another use of the same topic.
        let record = match self.reads.iter().filter(|read| read.topic == topic).count() {
            0 => self.column(topic),
            before => self.column(&format!("{topic}#{}", before + 1)),
        };
        self.reads.push(Input { topic: topic.to_owned(), is_table, is_read_first: false, span });
        self.columns[record].value_of =
            Some(ValueOf { topic: topic.to_owned(), added: Vec::new() });
        let node = Node::new(Source::Scan { topic: topic.to_owned(), reading, record }, span);
        // Producers have chosen partitions by the encoded keys.
        let is_misplaced = !is_catalog && self.declare(topic, record, span)?
            || self.options.repartition
            || self.options.moved.contains(topic);
        let selected = selected.map(|name| self.select_message(record, name)).transpose()?;
        let key = self.member(record, &Member::Key);
        let own = Key { slots: vec![key], form: KeyForm::Topic };
        let placed = Placed { key: own.clone(), partitions: Some(info.partitions) };
        let mut rows = Rows {
            table: is_table.then_some(own),
            placed: (!is_misplaced).then_some(placed),
            has_state: false,
            ..self.after(node, topic, Vec::new())
        };
        match reading {
            Reading::Records => {}
            Reading::Changes => rows.origin = format!("CHANGES({topic})"),
            Reading::Table { .. } => rows.origin = format!("TABLE({topic})"),
        }
        if let Some(name) = selected {
            rows.note_condition(format!("message {name}"));
        }
        let relation = Relation {
            alias: Some(topic.to_owned()),
            items: vec![(None, record)],
            record: Some(record),
            key,
            time: rows.time,
            is_element: false,
        };
        Ok(Joined { rows, relations: vec![relation], window: None })
    }

    fn function(
        &mut self,
        function: &'a Name,
        all: Vec<(Option<&'a Name>, &'a Expr)>,
    ) -> Result<Joined, SqlError> {
        let name = function.text.to_ascii_lowercase();
        let span = function.span;
        let Some((_, usage)) = FUNCTIONS.into_iter().find(|(known, _)| *known == name) else {
            let names = FUNCTIONS.map(|(name, _)| name);
            let help = match closest(&name, names) {
                Some(near) => format!("write {}", near.to_uppercase()),
                None => format!("write one of {}", names.join(", ").to_uppercase()),
            };
            return Err(SqlError::new(span, format!("FROM has no function {name}"), help)
                .with_state(SqlState::FeatureNotSupported));
        };
        let args = Arguments { function, usage, all };
        if !matches!(name.as_str(), "table" | "message" | "tumble" | "hop") {
            self.require_streams(&name.to_uppercase(), span)?;
        }
        match name.as_str() {
            "table" => {
                let [topic] = args.positional(&["read_first", "keep", "message"])?;
                args.named("keep").map_or(Ok(()), |it| self.require_streams("keep", it.span))?;
                let keep = args.named("keep").map(length).transpose()?;
                let mut joined =
                    self.topic_of(topic, Reading::Table { keep }, args.named("message"))?;
                let is_read_first = args.named("read_first").map(boolean).transpose()?;
                joined.rows.is_read_first = is_read_first.unwrap_or(joined.rows.is_read_first);
                Ok(joined)
            }
            "changes" => {
                let [topic] = args.positional(&["message"])?;
                self.topic_of(topic, Reading::Changes, args.named("message"))
            }
            "message" => {
                let [topic, message] = args.positional(&[])?;
                self.topic_of(topic, Reading::Records, Some(message))
            }
            "timed" => {
                let [input, time] = args.positional(&[])?;
                self.timed_argument(input, time)
            }
            "seal" | "unseal" => self.sealed(&args, name == "seal"),
            "silence" => self.silence(&args),
            "rate_limit" => self.rate_limit(&args),
            "clusters" => self.clusters(&args),
            "association_rules" => self.association_rules(&args),
            "worker" => self.keyed_worker(&args),
            _ => self.windows(&name, &args),
        }
    }

    fn topic_of(
        &mut self,
        expr: &Expr,
        reading: Reading,
        message: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        match &expr.kind {
            ExprKind::Path(path) if self.with.iter().all(|(own, _)| own.text != dotted(path)) => {
                self.view_or_scan(&TableName::of_path(path, expr.span), reading, message)
            }
            _ => {
                let help = "use a subquery by itself: with GROUP BY, it is a table";
                Err(SqlError::new(expr.span, "the name of a topic is expected here", help))
            }
        }
    }

    /// A stream that is an argument, with its time from another one.
    pub(super) fn timed_argument(
        &mut self,
        input: &'a Expr,
        time: &Expr,
    ) -> Result<Joined, SqlError> {
        let joined = self.argument(input)?;
        joined.check_stream(input.span)?;
        let before = joined.rows.time;
        let mut joined = self.timed(joined, time)?;
        let relation = &mut joined.relations[0];
        if joined.rows.time != before {
            relation.items.retain(|(name, _)| name.as_deref() != Some("_time"));
        }
        relation.time = joined.rows.time;
        Ok(joined)
    }

    /// Makes an expression the time of the records, unless it is.
    pub(super) fn timed(&mut self, mut joined: Joined, expr: &Expr) -> Result<Joined, SqlError> {
        let rows = &mut joined.rows;
        let time = Names::new(self, &joined.relations, rows.time).slot(expr, &mut rows.node.ops)?;
        let time = self.as_instant((time, expr.span), &mut rows.node.ops)?;
        Names::new(self, &joined.relations, rows.time).note_event_time(expr);
        let rows = joined.rows;
        if time == rows.time {
            return Ok(Joined { rows, ..joined });
        }
        if rows.has_state {
            let message = "the time of these rows cannot be replaced any more";
            let help = "write _time without an alias, which after a join is the later of its two times; for \
                        another time, write TIMED(topic, time) where the topic is read";
            return Err(SqlError::new(expr.span, message, help));
        }
        self.is_timed = true;
        let text = self.columns[time].text.clone();
        let origin = format!("TIMED({}, {text})", rows.origin);
        let store = self.store(&format!("time of {text}"), shorten(&origin, TEXT_BYTES_MAX), &rows);
        let node = Node::new(Source::Timed { input: rows.node, time, store }, expr.span);
        let rows = Rows { placed: rows.placed, ..self.after(node, &origin, rows.filters) };
        Ok(Joined { rows, ..joined })
    }

    /// The rows of a call that uses no relation before it.
    fn rows_of_call(&mut self, call: RowCall<'a>) -> Result<Joined, SqlError> {
        let span = call.relation.span;
        let rows = self.after(Node::new(Source::Nothing, span), "", Vec::new());
        if call.is_plain_unnest() {
            let rows = self.with_input(rows)?;
            let time = rows.time;
            let items = Vec::new();
            let one =
                Relation { alias: None, items, record: None, key: time, time, is_element: false };
            let join = ast::Join {
                kind: ast::JoinKind::Cross,
                relation: call.relation.clone(),
                on: None,
                using: Vec::new(),
                is_comma: true,
            };
            let left = Joined { rows, relations: vec![one], window: None };
            let mut joined = self.unnest(left, &join, call.args)?;
            joined.relations.remove(0);
            return Ok(joined);
        }
        self.subqueries.allow_arguments(call.args);
        let (unnesting, relation) = Names::new(self, &[], rows.time).bind_relation(call)?;
        let rows = self.add_rows(rows, Some(unnesting), false)?;
        Ok(Joined { rows, relations: vec![relation], window: None })
    }

    /// Joins rows with the elements of an array in them.
    pub(super) fn unnest(
        &mut self,
        mut left: Joined,
        join: &ast::Join,
        args: &[Argument],
    ) -> Result<Joined, SqlError> {
        let span = join.relation.span;
        self.relations += 1;
        let ([Argument { value, .. }], Some(alias)) = (args, &join.relation.alias) else {
            unreachable!("all other calls are bound as functions that return rows")
        };
        if left.rows.table.is_some() {
            self.check_dialect("UNNEST over a table", span)?;
            left.rows = self.weighted(left.rows);
        }
        let on = join.on.as_ref().filter(|on| on.kind != ExprKind::Bool(true));
        let keeps_empty = keeps_empty(join).ok_or_else(|| cannot_join(span))?;
        let (array, text) = left.names(self).program(value)?;
        let element = self.column(&format!("unnest({text})"));
        self.columns[element].time_kind = left.names(self).item_time_kind(value);
        let time_type = left.names(self).note_element_shape(element, value);
        self.columns[element].flows =
            Some(left.names(self).flows(value, &|_| 0).member(&Step::Item));
        if let Some(Type::Array(item)) = left.names(self).type_of(value, &|_| 0).as_deref() {
            self.columns[element].ty = Some(Arc::new(Type::clone(item)));
        }
        let number = left.rows.table.as_mut().map(|key| {
            let number = self.member(element, &Member::Offset);
            *key = Key { slots: [&key.slots[..], &[number]].concat(), form: KeyForm::Typed };
            number
        });
        left.rows.rank = None;
        left.rows.node.ops.push(Op::Unnest { element, array, keeps_empty, number });
        let text_element = element;
        let element = match time_type {
            Some(ty) => self.cast_column((element, span), ty, &mut left.rows.node.ops)?,
            None => element,
        };
        // The author has not written this cast, so it does not allow a time to lose its nanoseconds.
        self.columns[element].flows = Some(self.flows(text_element));
        if let Some(name) = join.relation.columns.get(1) {
            return Err(SqlError::new(name.span, "UNNEST has one column", "remove this name"));
        }
        let column = join.relation.columns.first().map(|name| name.text.clone());
        let kind = if keeps_empty { " LEFT JOIN" } else { "," };
        left.rows.origin =
            shorten(&format!("{}{kind} UNNEST({text})", left.rows.origin), TEXT_BYTES_MAX);
        left.add(
            Relation {
                alias: Some(alias.text.clone()),
                is_element: column.is_none(),
                items: vec![(column, element)],
                ..left.relations[0].clone()
            },
            alias.span,
        )?;
        self.filter(left, on)
    }
}

impl Joined {
    pub(super) fn names<'s, 'a>(&'s self, binder: &'s mut Binder<'a>) -> Names<'s, 'a> {
        Names {
            window: self.window.as_ref(),
            ..Names::new(binder, &self.relations, self.rows.time)
        }
    }

    fn add(&mut self, relation: Relation, span: Span) -> Result<(), SqlError> {
        check_alias(&self.relations, &relation, span)?;
        self.relations.push(relation);
        Ok(())
    }

    pub(super) fn check_stream(&self, span: Span) -> Result<(), SqlError> {
        if self.rows.table.is_none() {
            return Ok(());
        }
        let help = "group a table by date_trunc('day', time), or use a stream; CHANGES(topic) has \
            every version of each row";
        Err(SqlError::new(span, "this is a table, whose rows have no order in time", help))
    }

    pub(super) fn check_no_window(&self, span: Span) -> Result<(), SqlError> {
        if self.window.is_none() {
            return Ok(());
        }
        let help = "group them in a subquery: (SELECT … FROM TUMBLE(…) GROUP BY window_start)";
        Err(SqlError::new(span, "rows in windows must be grouped before this", help))
    }
}

impl Relation {
    /// Gives its first columns other names.
    pub(super) fn rename(&mut self, names: &[Name]) -> Result<(), SqlError> {
        for (at, name) in names.iter().enumerate() {
            let Some((Some(own), _)) = self.items.get_mut(at) else {
                let help = "select the columns by their names, without *";
                return Err(SqlError::new(name.span, "no column is known at this position", help));
            };
            own.clone_from(&name.text);
        }
        let count =
            |name: &Name| self.items.iter().filter(|it| it.0.as_ref() == Some(&name.text)).count();
        names.iter().find(|name| count(name) > 1).map_or(Ok(()), |Name { text, span }| {
            let message = format!("two columns are called {text}");
            let error = SqlError::new(*span, message, "choose another name");
            Err(error.with_state(SqlState::DuplicateColumn))
        })
    }
}

/// Checks that no other relation has the alias of a new one.
pub(super) fn check_alias(all: &[Relation], new: &Relation, span: Span) -> Result<(), SqlError> {
    match &new.alias {
        Some(alias) if !new.is_merged() && all.iter().any(|other| other.alias == new.alias) => {
            let message = format!("two inputs are called {alias}");
            Err(SqlError::new(span, message, "give one of them another name, with AS")
                .with_state(SqlState::DuplicateAlias))
        }
        _ => Ok(()),
    }
}

/// Whether a join keeps a row for which a function returns none. `None` if a step without state cannot
/// compute the join.
pub(super) fn keeps_empty(join: &ast::Join) -> Option<bool> {
    let has_condition = join.on.iter().any(|on| on.kind != ExprKind::Bool(true));
    match join.kind {
        _ if !join.using.is_empty() => None,
        ast::JoinKind::Cross | ast::JoinKind::Inner => Some(false),
        ast::JoinKind::Left if !has_condition => Some(true),
        _ => None,
    }
}

pub(super) fn cannot_join(span: Span) -> SqlError {
    let help = "write LEFT JOIN UNNEST(o.items) AS item ON true, and use WHERE";
    SqlError::new(span, "the rows of this function cannot be joined in this way", help)
        .with_state(SqlState::FeatureNotSupported)
}

pub(super) fn needs_from(span: Span) -> SqlError {
    SqlError::new(span, "this SELECT has no records to read", "add FROM and a topic")
        .with_state(SqlState::FeatureNotSupported)
}

/// The name of a topic as it must be written.
pub(crate) fn quoted(topic: &str) -> String {
    let is_plain = topic.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    if is_plain { topic.to_owned() } else { format!("\"{topic}\"") }
}
