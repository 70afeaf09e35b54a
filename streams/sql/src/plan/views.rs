//! Expands plain views, like the queries of `WITH`.
//!
//! The text of a view sees no name of the statement around it. The binder tells expressions apart by their
//! positions, so each text is parsed as if it started on a line that no other text can have.

use std::cell::OnceCell;
use std::mem::take;

use super::Binder;
use super::from::Joined;
use super::tree::{Node, Reading};
use super::used_views::{LINES_PER_TEXT, index_of};
use crate::ast::{Expr, Name, Query, TableName};
use crate::catalog::View;
use crate::error::{Span, SqlError, SqlState};
use crate::pg_catalog::is_catalog_topic;
use crate::pg_catalog::names::{catalog_relation, without_schema};
use crate::rules::needs_dialect;
use crate::syntax::parse_view;

/// The most topics, views, subqueries and functions in `FROM`, after views are expanded.
pub(super) const RELATIONS_MAX: usize = 256;
/// The most columns in all those parts. Each declared column counts twice for each use of its table.
pub(super) const COLUMNS_MAX: usize = 5000;
/// How deep views and subqueries may be nested, after views are expanded.
const LEVELS_MAX: usize = 32;
/// The longest path through the operators of a plan, which is cloned and lowered recursively. A debug build
/// takes 6 KiB of the stack for each.
const OPERATORS_MAX: usize = 160;
/// The expression around a subquery counts as one more level for each such part of its depth.
pub(super) const DEPTH_PER_LEVEL: usize = 4;

/// Owns the trees of the views while a statement is bound.
pub(super) struct ParsedViews([OnceCell<Box<ParsedView>>; RELATIONS_MAX]);

struct ParsedView {
    /// The name by which it was asked for, which may differ in case.
    key: String,
    name: String,
    view: View,
    query: Query,
    /// Where the statement itself names the view, or the one through which it reads it.
    site: Span,
}

/// The state of the expansion.
pub(super) struct Expansion<'a> {
    parsed: &'a ParsedViews,
    /// The view whose text is being bound.
    current: Option<&'a ParsedView>,
    /// How deep the current query is nested.
    pub(super) levels: usize,
}

impl ParsedViews {
    pub(super) fn new() -> Self {
        Self([const { OnceCell::new() }; RELATIONS_MAX])
    }

    pub(super) fn expansion(&self) -> Expansion<'_> {
        Expansion { parsed: self, current: None, levels: 0 }
    }

    /// Moves an error in the text of a view to the statement, and puts its position into its message.
    pub(super) fn explain(&self, error: SqlError) -> SqlError {
        let Some(parsed) = index_of(error.span).and_then(|at| self.0.get(at)?.get()) else {
            return error;
        };
        let (line, column) = (error.span.line % LINES_PER_TEXT, error.span.column);
        let message = format!(
            "in the query of the view {}, line {line}, column {column}: {}",
            parsed.name, error.message
        );
        SqlError { span: parsed.site, message, ..error }
    }

    fn all(&self) -> impl Iterator<Item = &ParsedView> {
        self.0.iter().map_while(|cell| cell.get().map(Box::as_ref))
    }
}

impl<'a> Binder<'a> {
    /// A plain view, or else a table, a topic or a relation of the catalog.
    pub(super) fn view_or_scan(
        &mut self,
        written: &TableName,
        reading: Reading,
        selected: Option<&Expr>,
    ) -> Result<Joined, SqlError> {
        let span = written.span;
        let is_own = self.views.current.is_none();
        let name = match self.input_of_view(written) {
            Some(name) => Some(name),
            None if !is_own || matches!(catalog_relation(written, self.catalog), Ok(Some(_))) => {
                None
            }
            None => without_schema(written, self.catalog).ok().map(|name| name.text),
        };
        let view = name.map(|name| self.find_view(&name, written)).transpose()?.flatten();
        // An earlier attempt to bind the statement may have parsed them.
        for parsed in self.views.parsed.all().skip(self.uses.views.sites.len()) {
            self.uses.views.sites.push(parsed.site);
            self.uses.views.all.insert(parsed.key.clone(), parsed.view.clone());
        }
        let (mut joined, input) = match view {
            Some(view) if reading == Reading::Records && selected.is_none() => {
                (self.expand(view, span)?, Some(view.name.clone()))
            }
            Some(ParsedView { name, .. }) => {
                let message = format!("{name} is a view, and the name of a topic is expected here");
                return Err(SqlError::new(span, message, format!("write FROM {name}"))
                    .with_state(SqlState::WrongObjectType));
            }
            None => {
                let joined = self.scan(written, reading, selected)?;
                let topic = self.reads.last().map(|read| read.topic.clone());
                (joined, topic.filter(|topic| !is_catalog_topic(topic)))
            }
        };
        if view.is_some() || !is_own && input.is_some() {
            let alias = written.in_public().text;
            self.qualified.extend((alias != written.text).then(|| written.text.clone()));
            joined.relations[0].alias = Some(alias);
        }
        self.uses.views.inputs.extend(input.filter(|_| is_own).map(|it| (key_of(written), it)));
        Ok(joined)
    }

    /// In the text of a view, the current name of the relation that a name has meant.
    pub(super) fn input_of_view(&self, written: &TableName) -> Option<String> {
        self.views.current?.view.inputs.get(&key_of(written)).cloned()
    }

    /// Each view is looked up and parsed once, so a concurrent change cannot give it two texts.
    fn find_view(
        &mut self,
        key: &str,
        written: &TableName,
    ) -> Result<Option<&'a ParsedView>, SqlError> {
        let (parsed, span) = (self.views.parsed, written.span);
        if let Some(known) = parsed.all().find(|it| it.key == key) {
            return Ok(Some(known));
        }
        let respelled = self.respelled_view(key, written);
        let name = respelled.as_deref().unwrap_or(key);
        let found = self.catalog.view(name).map_err(|error| SqlError { span, ..error })?;
        let Some(view) = found else { return Ok(None) };
        if !self.rules.has_views {
            return Err(needs_dialect("a view", span));
        }
        self.charge(span, view.text.len())?;
        let index = parsed.all().count();
        let site = self.uses.views.place(span);
        let mut query =
            parse_view(&view.text, (index as u32 + 1) * LINES_PER_TEXT).map_err(|it| {
                let message = format!("the text of the view {name} is invalid: {}", it.message);
                SqlError::new(span, message, "replace the view")
            })?;
        query.columns = view.aliases.iter().map(|it| Name { text: it.clone(), span }).collect();
        let new =
            Box::new(ParsedView { key: key.to_owned(), name: name.to_owned(), view, query, site });
        // Each view has been counted as a relation.
        Ok(Some(parsed.0[index].get_or_init(|| new)))
    }

    /// The only view that differs just in case from a name that means nothing. A stored statement has its
    /// copy under the name that it has written.
    fn respelled_view(&self, name: &str, written: &TableName) -> Option<String> {
        let is_quoted = written.span.length as usize > written.text.chars().count();
        if is_quoted
            || !self.rules.ignores_case
            || self.views.current.is_some()
            || self.catalog.origin().is_stored
            || self.catalog.topic(name).is_some()
        {
            return None;
        }
        let name = Name { text: name.to_owned(), span: Span::default() };
        let other = name.respelled(self.catalog.view_names().iter().map(String::as_str))?;
        matches!(self.catalog.declaration(&name.text), Ok(None)).then_some(other.text)
    }

    fn expand(&mut self, parsed: &'a ParsedView, span: Span) -> Result<Joined, SqlError> {
        let first_read = self.reads.len();
        let names = (take(&mut self.with), take(&mut self.enclosing), take(&mut self.qualified));
        let outer = self.views.current.replace(parsed);
        let joined = self.subquery(&parsed.query);
        self.views.current = outer;
        (self.with, self.enclosing, self.qualified) = names;
        let mut joined = joined?;
        for read in &mut self.reads[first_read..] {
            read.span = span;
        }
        // As in PostgreSQL, a `*` does not get the columns that were added later. It does get new fields of
        // records, which nobody has declared.
        let items = &mut joined.relations[0].items;
        let columns = &parsed.view.columns;
        if items.iter().all(|(name, _)| name.is_some()) && columns.iter().all(|it| it.0 != "_value")
        {
            let own = columns.iter().map(|(name, _)| {
                items.iter().find(|item| item.0.as_ref() == Some(name)).cloned().ok_or_else(|| {
                    let message = format!("the view {} has lost its column {name}", parsed.name);
                    SqlError::new(span, message, "declare the column again, or drop the view")
                        .with_state(SqlState::UndefinedColumn)
                })
            });
            *items = own.collect::<Result<_, _>>()?;
        }
        Ok(joined)
    }

    /// Counts a nested query. The parser has limited each single text.
    pub(super) fn descend(&mut self, span: Span) -> Result<(), SqlError> {
        self.views.levels += 1;
        if self.views.levels <= LEVELS_MAX || self.views.current.is_none() {
            return Ok(());
        }
        let message = format!("views and subqueries are nested more than {LEVELS_MAX} levels deep");
        Err(SqlError::new(span, message, "make one of the views a materialized view")
            .with_state(SqlState::ProgramLimitExceeded))
    }

    /// Ends a nested query, whose rows come from `node`.
    pub(super) fn ascend(&mut self, node: &Node, span: Span) -> Result<(), SqlError> {
        self.views.levels -= 1;
        let levels = std::iter::successors(Some(vec![node]), |level| {
            let next: Vec<_> = level.iter().flat_map(|node| node.inputs()).collect();
            (!next.is_empty()).then_some(next)
        });
        if !self.rules.has_views || levels.count() <= OPERATORS_MAX {
            return Ok(());
        }
        let message = format!("a row would pass more than {OPERATORS_MAX} operators");
        Err(SqlError::new(span, message, "compute a part of it in a materialized view")
            .with_state(SqlState::ProgramLimitExceeded))
    }
}

/// A name as a key of [`View::inputs`]. The topic `"public.t"` is not the table `public.t`.
fn key_of(written: &TableName) -> String {
    let text = written.in_public().text;
    if text == written.text { text } else { format!("public \"{text}\"") }
}
