//! `CREATE INDEX`, `DROP INDEX`, and the queries that an index answers without a run.

use std::sync::Arc;

use vltava_findings::text::excerpt;
use vltava_sql::ast::{self, Name, Statement, TableName};
use vltava_sql::run::{Lookup, Mode, Rejected};
use vltava_sql::{Catalog, Declaration, Plan, SqlError, SqlState, without_schema};

use super::{Runner, missing};
use crate::lookup::{self, FoundTables, Reusable};
use crate::query::Query;
use crate::session::Stop;

const REKEY: &str =
    "write the rows to another table with a pipeline, select the key AS _key, and index that";

impl Runner<'_> {
    /// Sends the result of a query, unless it needs a run. Returns whether it has.
    pub(super) fn send_directly(
        &mut self,
        (query, plan): (&ast::Query, &Plan),
        tables: &FoundTables,
        rows_max: usize,
    ) -> Result<bool, Stop> {
        let Some((topic, found)) = tables.first_key_value() else { return Ok(false) };
        let Some(bound) = self.session.prepare(|| Lookup::of(plan))? else { return Ok(false) };
        let lines = lookup::respond(self.session, &bound, found, rows_max)?;
        let Some(lines) = lines else { return Ok(false) };
        // A lookup is reused while its topic is unchanged, which says nothing about a view.
        if let Some(execution) = self.execution.filter(|_| plan.views().is_empty()) {
            let access = self.session.access().clone();
            let bind = || Lookup::of_prepared(query, &self.topics, execution.signature);
            let reusable = self.session.prepare(|| Reusable::new(&access, topic, bind))?;
            *execution.lookup.lock() = reusable.map(Arc::new);
        }
        lines.iter().try_for_each(|line| self.session.send(line))?;
        Ok(true)
    }

    pub(super) fn create_index(&mut self, name: &TableName, columns: &[Name]) -> Result<(), Stop> {
        let name = &self.table_name(name)?;
        let Declaration { topic, primary_key, .. } = self.indexable_table(name)?;
        let named: Vec<_> = columns.iter().map(|column| column.text.clone()).collect();
        let existing = self.topics.index(&topic);
        let mut key = existing.clone().unwrap_or_default();
        if named != ["_key"] {
            let written = self.inspect_writer(&topic, Plan::key_columns)?.unwrap_or_default();
            let known = [written, primary_key, key].into_iter().find(|it| !it.is_empty());
            key = known.unwrap_or_else(|| named.clone());
            let first = key.get(..named.len()).unwrap_or_default();
            if !named.iter().all(|column| first.contains(column)) {
                let message = format!("only the key ({}) can have an index", key.join(", "));
                return Err(unsupported(name, &message, REKEY));
            }
        }
        if existing.as_ref() == Some(&key) {
            return self.say(format!("index on {topic} exists already"));
        }
        if self.topics.view_owning(&topic).is_some() {
            let message = "a materialized view has only the index that it keeps itself";
            let help = "to look rows up by a column, group them by it in the view";
            return Err(unsupported(name, message, help));
        }
        if key.iter().any(|column| column.contains(',') || column.trim() != column.as_str()) {
            let message = "the name of an indexed column cannot have a comma or surrounding spaces";
            return Err(unsupported(name, message, "rename the column"));
        }
        if !key.is_empty() {
            self.topics.to_index = Some(key.clone());
            let checked = self.check_keys(&topic, name);
            self.topics.to_index = None;
            checked?;
        }
        self.session.complete(self.session.sql().create_index(&topic, &key, name.span))??;
        self.say(format!("index on {topic} created"))?;
        if key.is_empty() {
            self.say("Only conditions on _key use it.".to_owned())?;
        }
        Ok(())
    }

    /// Inspects the plan of the pipeline that writes a topic, and charges the time to bind it.
    pub(super) fn inspect_writer<T: Send + 'static>(
        &self,
        topic: &str,
        inspect: fn(&Plan) -> Option<T>,
    ) -> Result<Option<T>, Stop> {
        let found = self.session.sql().inspect_writer(topic, inspect);
        self.session.wait(self.session.quota.metered(found))
    }

    fn indexable_table(&mut self, name: &Name) -> Result<Declaration, Stop> {
        let table = match (self.declared(name)?, self.topics.topic(&name.text)) {
            (Some(table), _) => table,
            (None, Some(topic)) if topic.is_table => Declaration::plain(&name.text),
            (None, Some(_)) => {
                let message = format!("{} is not a table", name.text);
                let help = "write it to a table with a pipeline that has GROUP BY and no window, and \
                            index that";
                return Err(unsupported(name, &message, help));
            }
            (None, None) => return Err(self.missing_table(name)),
        };
        self.session.sql().check_index_change(&table.topic, name.span)?;
        let subject = format!("{}-key", table.topic);
        let failed = |reason| SqlError::new(name.span, reason, "try again");
        let key_schema = self.bind(&|topics| topics.schema(&subject).map_err(failed))?;
        if key_schema.is_some() || table.decodes_keys() {
            let message = "keys with a schema, an envelope or a key_format cannot have an index";
            return Err(unsupported(name, message, REKEY));
        }
        Ok(table)
    }

    /// Scans a table as if it had its index, and fails if a row does.
    fn check_keys(&mut self, topic: &str, name: &Name) -> Result<(), Stop> {
        let parsed = vltava_sql::parse(&format!("SELECT 1 FROM public.\"{topic}\" WHERE false"))?;
        let [Statement::Select { query, .. }] = &parsed[..] else {
            unreachable!("the name of a topic has no quotes")
        };
        let now = self.session.access().clock().now();
        let at_name = |error: SqlError| SqlError { span: name.span, ..error };
        let plan =
            self.bind(&|topics| Plan::of_query(query, false, now, topics).map_err(at_name))?;
        self.session.begin_reading(topic, name.span)?;
        let scan = Query::complete(self.session, plan, |session, plan| {
            Query::start(session, &self.topics, plan, Mode::Answer, 1, None, FoundTables::new())
        });
        let rejected = scan?.answer.rejected;
        let Some(Rejected { reason, origin, .. }) = rejected.last() else { return Ok(()) };
        let message = format!("cannot index {}: {reason}", origin.as_deref().unwrap_or(topic));
        Err(SqlError::new(name.span, message, REKEY).with_state(SqlState::DataException).into())
    }

    pub(super) fn drop_index(&mut self, name: &TableName, if_exists: bool) -> Result<(), Stop> {
        let name = &self.table_name(name)?;
        let topic = self.declared(name)?.map_or_else(|| name.text.clone(), |table| table.topic);
        if self.topics.index(&topic).is_some() {
            self.session.complete(self.session.sql().drop_index(&topic, name.span))??;
            self.say(format!("index on {topic} dropped"))
        } else if if_exists || self.topics.topic(&topic).is_some() {
            self.say(format!("{} has no index", excerpt(&topic)))
        } else {
            Err(self.missing_table(name))
        }
    }

    /// A name without `public.`. It first waits for a table that another node may have just created.
    pub(super) fn table_name(&self, written: &TableName) -> Result<Name, Stop> {
        self.session.wait(self.session.sql().await_declarations())??;
        Ok(without_schema(written, &self.topics)?)
    }

    fn declared(&self, name: &Name) -> Result<Option<Declaration>, Stop> {
        let invalid = |reason| SqlError::new(name.span, reason, Declaration::HOW_TO_REMOVE);
        Ok(self.topics.declaration(&name.text).map_err(invalid)?)
    }

    fn missing_table(&self, name: &Name) -> Stop {
        self.topics.report_missing(&name.text);
        missing("topic", name, "SHOW TOPICS")
    }
}

fn unsupported(name: &Name, message: &str, help: &str) -> Stop {
    SqlError::new(name.span, message, help).with_state(SqlState::FeatureNotSupported).into()
}
