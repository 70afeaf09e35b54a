//! What a statement writes: the parts of its records, and the checks of its topics.

use std::sync::Arc;

use super::from::needs_from;
use super::join::WRITE_TABLE;
use super::options::{Options, check_written};
use super::select::Selected;
use super::tree::weighted::Weighted;
use super::tree::{Key, KeyForm, KeyTypes, Keyed, Node, Op, Output, Slot, Source, Store, Tree};
use super::{Binder, Bound, Input, Rows};
use crate::ast::{CreatePipeline, Target};
use crate::error::{Span, SqlError, SqlState};

impl Binder<'_> {
    /// `create` is `None` for a query, whose columns are all fields of its rows.
    pub(super) fn finish(
        mut self,
        selected: Selected,
        create: Option<&CreatePipeline>,
    ) -> Result<Bound, SqlError> {
        if let Some((_, span)) =
            self.ranks.iter().find(|(it, _)| self.columns[*it].places.is_none())
        {
            let message = "row_number() needs a limit, because all rows could change their places";
            let help = "write SELECT * FROM (SELECT …, row_number() OVER (…) AS place …) WHERE place <= 10";
            return Err(SqlError::new(*span, message, help));
        }
        let Selected { mut rows, relation, spans, order, .. } = selected;
        let named = relation.items.iter().find(|it| it.0.as_deref() == Some("_key"));
        let named = named.filter(|_| create.is_some()).map(|(_, slot)| *slot);
        let mut key = relation.key;
        if self.rules.has_weights && rows.table.is_some() {
            (rows, key) = self.keyed_result(rows, relation.key, named);
        }
        let time = relation.items.iter().zip(&spans).find(|it| it.0.0.as_deref() == Some("_time"));
        let time = time.filter(|_| create.is_some()).map(|(item, span)| (item.1, *span));
        let time = time.map(|it| self.as_instant(it, &mut rows.node.ops)).transpose()?;
        let is_copy = self.make_copy(&mut rows);
        let mut output = Output {
            fields: Vec::new(),
            untyped: Vec::new(),
            table: rows.table,
            origin: rows.origin,
            key,
            is_copy,
            has_null_key: self.rules.allows_null_key,
            marks_keys: false,
            time: None,
            headers: None,
            topic: None,
            order,
            cutoff: None,
            needs_order: Arc::default(),
            is_query: create.is_none(),
            key_encoder: None,
            key_types: KeyTypes::default(),
            value_encoder: None,
            row_type: None,
            originals: Vec::new(),
            new_unions: Vec::new(),
            rounding: None,
            reads_schemas: self.columns.iter().any(|it| it.schema.is_some()),
            copied_id: None,
            takes_first_branch: !self.rules.preserves_types,
            is_dry: false,
        };
        let mut field_spans = Vec::new();
        for ((name, slot), span) in relation.items.into_iter().zip(spans) {
            match name.as_deref().filter(|_| create.is_some()) {
                Some("_key") => set_key(&mut output, slot, span)?,
                Some("_time") => output.time = time,
                Some("_headers") => output.headers = Some(slot),
                Some("_topic") => self.set_topic(&mut output, slot, span)?,
                Some(name @ ("_partition" | "_offset" | "_value")) => {
                    let message = format!("{name} cannot be written");
                    return Err(SqlError::new(
                        span,
                        message,
                        "give the column another name, with AS",
                    ));
                }
                _ => {
                    output.fields.push((name, slot));
                    field_spans.push(span);
                }
            }
        }
        self.uses.column_types = output.fields.iter().map(|it| self.result_type(it.1)).collect();
        if let Some(create) = create {
            self.bind_target(create, &mut output, &mut rows.node, &field_spans)?;
            self.choose(&rows.node)?;
            self.uses.result = self.declare_result(create, &mut output, &field_spans)?;
        }
        self.check_lookups()?;
        self.check_keys()?;
        // Such a query may have to be repeated, which must not repeat a call or a row.
        let sends_early = output.table.is_none() && rows.node.bypasses_windows();
        let combines_groups = self.ends && self.uses.calls.is_empty() && !sends_early;
        let Self {
            columns, options, is_timed, has_only_tables, reads, uses, fields, rules, ..
        } = self;
        let tree = Tree {
            root: rows.node,
            output,
            columns,
            options,
            uses,
            fields,
            is_timed,
            has_only_tables,
            combines_groups,
            rules,
            shared: Vec::new(),
        };
        Ok(Bound { tree, reads: each_once(reads) })
    }

    /// Checks what a pipeline writes, and chooses its schemas. `spans` has the place of each field.
    fn bind_target(
        &mut self,
        create: &CreatePipeline,
        output: &mut Output,
        node: &mut Node,
        spans: &[Span],
    ) -> Result<(), SqlError> {
        self.check_target(create, output)?;
        // A materialized view sets the index and the declaration of its topic itself.
        let mut other_key = None;
        if create.view.is_none() {
            self.check_indexed_target(&create.target, output)?;
            other_key = self.other_key(create, output);
        }
        let warnings = [other_key, self.grouped_lookup(node)];
        self.uses.warnings.extend(warnings.into_iter().flatten());
        let root = match &*node.source {
            Source::Weighted(Weighted::Source(source)) if output.is_copy => &source.input,
            _ => &*node,
        };
        self.encode(create, output, root, spans)?;
        // A schema or a database would take the key of NULL for a text.
        output.has_null_key &= output.key_encoder.is_none() && self.uses.database.is_none();
        if let Some(message) = &self.options.message {
            if output.value_encoder.is_none() || self.options.format.is_some() {
                let reason = "only a schema that the target already has can have this message";
                return Err(SqlError::new(
                    message.span,
                    reason,
                    "register it, or remove the option",
                ));
            }
            self.uses.names_types = Some(message.span);
        }
        let is_filter = |op: &Op| matches!(op, Op::Filter(_));
        match &mut *node.source {
            Source::Nothing => return Err(needs_from(node.span)),
            // A record whose group is NULL fails at once, where it is still whole, unless a condition may
            // drop that group. The row of a table must not fail there, because it would stay in its old
            // group. In both cases the NULL group is computed, and only its result fails.
            Source::Aggregation(groups) if output.table.is_some() && groups.window.is_none() => {
                let is_over_table = groups.input.rows.is_some();
                groups.needs_key =
                    !output.has_null_key && !is_over_table && !node.ops.iter().any(is_filter);
                if groups.input.key.slots.len() == 1 {
                    self.key_as_written(&mut groups.input, &groups.store);
                    output.table = Some(groups.input.key.clone());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether rows are a table of dialect 2 that no operator over streams has made.
    pub(super) fn needs_weights(&self, rows: &Rows) -> bool {
        let is_scan = matches!(*rows.node.source, Source::Scan { .. });
        self.rules.has_weights && rows.table.is_some() && (is_scan || rows.node.is_weighted())
    }

    /// A table with the key of its records, and the slot with the text of that key. `own` is the `_key` that
    /// its rows have, and `named` the column that the statement calls `_key`.
    fn keyed_result(&mut self, rows: Rows, own: Slot, named: Option<Slot>) -> (Rows, Slot) {
        if !self.needs_weights(&rows) && named.is_none_or(|it| it == own || rows.key() == [it]) {
            return (rows, own);
        }
        let mut rows = self.weighted(rows);
        let slot = named.unwrap_or(own);
        let is_key = rows.key() == [slot] || self.columns[slot].key_of == [rows.key()];
        if !is_key && named.is_some() {
            rows.table = Some(Key { slots: vec![slot], form: KeyForm::Topic });
        }
        self.used_keys.extend(rows.key());
        (rows, if is_key || named.is_some() { slot } else { self.hidden_column("_key") })
    }

    /// If each row comes from one record of a table and has its key, moves all steps to the task that reads
    /// the record. See [`Output::is_copy`].
    fn make_copy(&self, rows: &mut Rows) -> bool {
        let Rows { node: Node { source, ops, .. }, table: Some(key), .. } = rows else {
            return false;
        };
        let Source::Weighted(Weighted::Source(source)) = &mut **source else { return false };
        let is_copy = source.key(&self.columns).is_some_and(|own| key.slots == [own])
            && !ops.iter().any(|op| matches!(op, Op::Unnest { .. }));
        if is_copy {
            source.input.ops.append(ops);
        }
        is_copy
    }

    fn key_as_written(&mut self, input: &mut Keyed, store: &Store) {
        input.key.form = KeyForm::Written;
        if input.repartition.is_none() && input.placed_by.is_none() {
            // An earlier operator has placed the rows by their typed values.
            let by = format!("by {}", self.texts(&input.key.slots));
            input.repartition = Some(self.name(&by, &store.shape));
        }
    }

    /// Checks that a query which ends can complete each table before it reads the streams that look it up.
    fn check_lookups(&self) -> Result<(), SqlError> {
        let is_first =
            |topic: &str| self.reads.iter().any(|it| it.is_read_first && it.topic == topic);
        let Some(stream) = self.looking_up.iter().find(|it| is_first(&it.topic)) else {
            return Ok(());
        };
        let message = format!(
            "{} looks up a table, and a table is made from it, so neither can be read first",
            stream.topic
        );
        Err(SqlError::new(stream.span, message, WRITE_TABLE))
    }

    fn set_topic(&self, output: &mut Output, slot: Slot, span: Span) -> Result<(), SqlError> {
        if output.table.is_some() {
            let message = "a table is written to one topic";
            return Err(SqlError::new(span, message, "route its CHANGES(…) in another pipeline"));
        }
        let prefix = &self.columns[slot].prefix;
        if prefix.is_empty() {
            let message = "_topic must start with a fixed text, so that permissions and \
                cycles can be checked";
            return Err(SqlError::new(span, message, "write 'orders.' || country AS _topic"));
        }
        // More follows the prefix, so it need not be a valid name by itself.
        check_written(&format!("{prefix}_"), span)?;
        if let Some(read) = self.reads.iter().find(|read| read.topic.starts_with(prefix)) {
            let message = format!("_topic could be {}, which the pipeline reads", read.topic);
            return Err(SqlError::new(span, message, "start it with another text"));
        }
        output.topic = Some(slot);
        Ok(())
    }

    fn check_target(&mut self, create: &CreatePipeline, output: &Output) -> Result<(), SqlError> {
        let target = match &create.target {
            Target::Topic(target) => {
                check_written(&target.text, target.span).map(|()| Some(target))?
            }
            Target::Database { secret, table } => {
                self.database((secret, table), output).map(|()| None)?
            }
            Target::Worker(worker) => self.push(worker, output).map(|()| None)?,
        };
        let Options { errors, late, .. } = &self.options;
        let others = || std::iter::once(errors).chain(late).chain(&self.uses.topics);
        for written in others().chain(target.map(|target| &target.text)) {
            if let Some(read) = self.reads.iter().find(|read| read.topic == *written) {
                if self.has_only_tables {
                    let message = format!("the view would read {written}, which is its own name");
                    return Err(SqlError::new(read.span, message, "choose another name")
                        .with_state(SqlState::DuplicateTable));
                }
                let message =
                    format!("the pipeline would read {written} and write to it, without end");
                return Err(SqlError::new(read.span, message, "write to another topic"));
            }
        }
        let is_table = |topic: &str| self.catalog.topic(topic).is_some_and(|topic| topic.is_table);
        if let Some(topic) =
            others().find(|topic| target.is_some_and(|it| it.text == **topic) || is_table(topic))
        {
            if create.view.is_some() {
                let message =
                    format!("a table has the name {topic}, which the view needs for errors");
                return Err(SqlError::new(create.name.span, message, "choose another name")
                    .with_state(SqlState::DuplicateTable));
            }
            let message = format!("{topic} cannot take the records that fail or are late");
            return Err(SqlError::new(create.name.span, message, "give them a topic of their own"));
        }
        if let Some(target) = target.filter(|it| output.table.is_none() && is_table(&it.text)) {
            let message = format!("{} is a table, and the result is a stream", target.text);
            return Err(SqlError::new(target.span, message, "write to another topic"));
        }
        Ok(())
    }
}

fn set_key(output: &mut Output, slot: Slot, span: Span) -> Result<(), SqlError> {
    if output.table.as_ref().is_some_and(|key| key.slots != [slot] && slot != output.key) {
        let message = "the key of a table cannot be replaced, because it identifies the row";
        return Err(SqlError::new(span, message, "remove _key, or GROUP BY its value"));
    }
    output.key = slot;
    Ok(())
}

/// Each topic once, tables first.
fn each_once(all: Vec<Input>) -> Vec<Input> {
    let mut reads: Vec<Input> = Vec::new();
    for read in all {
        if let Some(known) = reads.iter_mut().find(|known| known.topic == read.topic) {
            known.is_table |= read.is_table;
            known.is_read_first |= read.is_read_first;
        } else {
            reads.push(read);
        }
    }
    reads.sort_by_key(|read| !read.is_table);
    reads
}
