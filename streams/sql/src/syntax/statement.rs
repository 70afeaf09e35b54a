//! Statements.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::is_one_of;
use crate::ast::{
    CreatePipeline, CreateTable, Expr, MaterializedView, Name, Statement, TableName, Target,
    TypeName,
};
use crate::error::{SqlError, SqlState};

const STATEMENTS: &str = "SELECT, CREATE PIPELINE, DROP PIPELINE, PAUSE PIPELINE, RESUME PIPELINE, EXPLAIN, \
    INSERT, UPDATE, DELETE, CREATE TABLE, DROP TABLE, CREATE [MATERIALIZED] VIEW, DROP [MATERIALIZED] VIEW, \
    SHOW PIPELINES, SHOW TOPICS or DESCRIBE";

impl Cursor<'_> {
    /// Parses all statements of the text.
    pub(super) fn statements(mut self) -> Parsed<Vec<Statement>> {
        let mut statements = Vec::new();
        loop {
            while self.eat(";") {}
            if *self.peek(0) == Token::EOF {
                return Ok(statements);
            }
            statements.push(self.statement()?);
            if !matches!(self.peek(0), Token::EOF | Token::SemiColon) {
                return Err(self.unexpected(
                    "a semicolon to end the statement, or clauses in the order FROM, JOIN, WHERE, \
                     GROUP BY, HAVING, ORDER BY, LIMIT, OFFSET",
                ));
            }
        }
    }

    fn statement(&mut self) -> Parsed<Statement> {
        // Without a further word, the second one is the name of a topic.
        if matches!(self.peek(2), Token::Word(_)) {
            self.reject_lacking(&["DESCRIBE"])?;
        }
        self.reject_lacking(&["EXPLAIN"])?;
        if self.eat("DROP PIPELINE") {
            let if_exists = self.eat("IF EXISTS");
            Ok(Statement::DropPipeline { name: self.dotted_name()?, if_exists })
        } else if let Some(statement) = self.view_statement()? {
            Ok(statement)
        } else if self.eat("CREATE TABLE") {
            self.create_table(false)
        } else if self.eat("CREATE OR REPLACE TABLE") {
            self.create_table(true)
        } else if self.eat("CREATE INDEX") {
            self.create_index()
        } else if self.eat("DROP INDEX") {
            let if_exists = self.eat("IF EXISTS");
            if !self.eat("ON") {
                return Err(self.unexpected("ON and the table, because an index has no name"));
            }
            Ok(Statement::DropIndex { table: self.table_name()?, if_exists })
        } else if self.eat("PAUSE PIPELINE") {
            self.dotted_name().map(Statement::PausePipeline)
        } else if self.eat("RESUME PIPELINE") {
            self.dotted_name().map(Statement::ResumePipeline)
        } else if self.eat("FLUSH") {
            let has_names = !matches!(self.peek(0), Token::EOF | Token::SemiColon);
            Ok(Statement::Flush(if has_names { self.list(Self::table_name)? } else { Vec::new() }))
        } else if self.eat("REFRESH MATERIALIZED VIEW") {
            self.refresh()
        } else if self.eat("INSERT INTO") {
            self.insert()
        } else if self.eat("DELETE FROM") {
            self.delete()
        } else if self.eat("UPDATE") {
            self.update()
        } else if self.eat("TRUNCATE") {
            self.truncate()
        } else if self.eat("SHOW PIPELINES") {
            Ok(Statement::ShowPipelines)
        } else if self.eat("SHOW TOPICS") {
            Ok(Statement::ShowTopics)
        } else if self.eat("DESCRIBE") {
            self.table_name().map(Statement::Describe)
        } else if self.eat("EXPLAIN") {
            Ok(Statement::Explain(Box::new(self.with_plan("SELECT or CREATE PIPELINE")?)))
        } else if let Some(statement) = self.session_statement()? {
            Ok(Statement::Session(statement))
        } else {
            self.with_plan(STATEMENTS)
        }
    }

    /// Parses a statement that has a plan.
    pub(super) fn with_plan(&mut self, expected: &str) -> Parsed<Statement> {
        let start = self.begin_statement();
        if self.sees_query() {
            return Ok(Statement::Select {
                query: self.query()?,
                emit_changes: self.eat("EMIT CHANGES"),
            });
        }
        let replaces_view = self.eat("CREATE OR REPLACE MATERIALIZED VIEW");
        if replaces_view || self.eat("CREATE MATERIALIZED VIEW") {
            return self.materialized_view(start, replaces_view).map(Statement::CreatePipeline);
        }
        let or_replace = self.eat("CREATE OR REPLACE PIPELINE");
        if !or_replace && !self.eat("CREATE PIPELINE") {
            return Err(self.unexpected(expected));
        }
        self.reject_lacking(&["IF NOT EXISTS"])?;
        let name = self.dotted_name()?;
        let rebuild = self.eat("REBUILD");
        let options = self.options()?;
        self.expect("AS")?;
        if !self.eat("INSERT INTO") {
            return Err(self.unexpected("INSERT INTO and the topic for the results"));
        }
        let ((target, query), words) = self.with_words(|it| Ok((it.target()?, it.query()?)))?;
        let text = self.text_from(start).to_owned();
        let new_syntax = self.dialect.new_syntax.get();
        let create = CreatePipeline {
            name,
            or_replace,
            rebuild,
            options,
            target,
            query,
            text,
            words,
            new_syntax,
            third_syntax: self.dialect.third_syntax.get(),
            view: None,
        };
        Ok(Statement::CreatePipeline(create))
    }

    /// Parses what follows `MATERIALIZED VIEW` in the statement that begins at `start`.
    fn materialized_view(&mut self, start: usize, or_replace: bool) -> Parsed<CreatePipeline> {
        let if_not_exists = self.eat("IF NOT EXISTS");
        let table = TableName::from(self.table_name()?.in_public());
        let columns = self.list_after("(", Self::label)?;
        if !columns.is_empty() {
            self.expect(")")?;
        }
        let options = self.options()?;
        self.expect("AS")?;
        let query_start = self.position();
        let (query, words) = self.with_words(Self::query)?;
        let query_text = self.text_from(query_start).to_owned();
        let with_no_data = !self.eat("WITH DATA") && self.eat("WITH NO DATA");
        Ok(CreatePipeline {
            name: Name { text: table.text.clone(), span: table.span },
            or_replace,
            rebuild: or_replace,
            options,
            target: Target::Topic(table),
            query,
            text: self.text_from(start).to_owned(),
            words,
            new_syntax: self.dialect.new_syntax.get(),
            third_syntax: self.dialect.third_syntax.get(),
            view: Some(MaterializedView { if_not_exists, columns, with_no_data, query_text }),
        })
    }

    fn options(&mut self) -> Parsed<Vec<(Name, Expr)>> {
        let options = self.list_after("WITH (", |this| {
            let name = this.label()?;
            this.expect("=")?;
            Ok((name, this.expr()?))
        })?;
        if !options.is_empty() {
            self.expect(")")?;
        }
        Ok(options)
    }

    fn refresh(&mut self) -> Parsed<Statement> {
        self.eat("CONCURRENTLY");
        let name = self.table_name()?;
        if self.sees("WITH NO DATA") {
            let help = "leave out WITH NO DATA, or drop the view";
            return Err(SqlError::new(self.span(), "a materialized view cannot be emptied", help)
                .with_state(SqlState::FeatureNotSupported));
        }
        self.eat("WITH DATA");
        Ok(Statement::Refresh(name))
    }

    fn create_index(&mut self) -> Parsed<Statement> {
        self.eat("IF NOT EXISTS");
        if !self.eat("ON") {
            self.name()?;
            self.expect("ON")?;
        }
        let table = self.table_name()?;
        self.eat("USING BTREE");
        Ok(Statement::CreateIndex { table, columns: self.columns()? })
    }

    fn create_table(&mut self, or_replace: bool) -> Parsed<Statement> {
        self.begin_statement();
        let if_not_exists = !or_replace && self.eat("IF NOT EXISTS");
        let name = self.table_name()?;
        let (columns, not_null, defaults, primary_key, options) = Default::default();
        let mut table = CreateTable {
            name,
            or_replace,
            if_not_exists,
            columns,
            not_null,
            defaults,
            primary_key,
            options,
        };
        if self.eat("(") {
            self.table_element(&mut table)?;
            while self.eat(",") {
                self.table_element(&mut table)?;
            }
            self.expect(")")?;
        }
        table.options = self.options()?;
        if self.sees("AS") {
            let help = "write CREATE MATERIALIZED VIEW name AS SELECT …, or CREATE PIPELINE name AS \
                        INSERT INTO topic SELECT …";
            return Err(SqlError::new(self.span(), "there is no CREATE TABLE with a query", help)
                .with_state(SqlState::FeatureNotSupported));
        }
        Ok(Statement::CreateTable(table))
    }

    /// Parses a column, or `PRIMARY KEY (…)`.
    fn table_element(&mut self, table: &mut CreateTable) -> Parsed<()> {
        let span = self.span();
        let key = if self.sees("PRIMARY KEY (") && self.eat("PRIMARY KEY") {
            self.columns()?
        } else {
            let (column, mut name) = (self.name()?, self.name()?);
            name.text.make_ascii_lowercase();
            let args = self.list_after("(", Self::number)?;
            if !args.is_empty() {
                self.expect(")")?;
            }
            if !self.eat("WITHOUT TIME ZONE") && self.eat("WITH TIME ZONE") {
                name.text.push_str("tz");
            }
            if self.eat("[ ]") {
                name.text.push_str("[]");
            }
            let ty = TypeName { name, args };
            table.columns.push((column.clone(), ty.of_float_bits().unwrap_or(ty)));
            if !self.column_constraints(&column.text, table)? {
                return Ok(());
            }
            vec![column]
        };
        self.eat("NOT ENFORCED");
        if std::mem::replace(&mut table.primary_key, key).is_empty() {
            return Ok(());
        }
        Err(SqlError::new(span, "a table has only one primary key", "write PRIMARY KEY (a, b)"))
    }

    /// Parses what follows the type of a column, in any order. Returns whether it has `PRIMARY KEY`.
    fn column_constraints(&mut self, column: &str, table: &mut CreateTable) -> Parsed<bool> {
        let (mut is_required, mut is_key, mut default) = (false, false, None);
        loop {
            let help = "write DEFAULT with a constant, now() or gen_random_uuid()";
            self.reject(&["GENERATED"], help)?;
            let help = "leave it out: a producer could write any record";
            self.reject(&["UNIQUE", "CHECK", "REFERENCES"], help)?;
            if self.eat("NOT NULL") {
                is_required = true;
            } else if !is_key && self.eat("PRIMARY KEY") {
                is_key = true;
            } else if default.is_none() && self.eat("DEFAULT") {
                default = Some(self.expr()?);
            } else if is_required || !self.eat("NULL") {
                break;
            }
        }
        table.not_null.extend((is_required && !is_key).then(|| column.to_owned()));
        table.defaults.extend(default.map(|it| (column.to_owned(), it)));
        Ok(is_key)
    }

    fn target(&mut self) -> Parsed<Target> {
        let is_topic = is_one_of(self.peek(1), "select with ( . -");
        let target = if !is_topic && self.eat("DATABASE") {
            let secret = self.name()?;
            if !self.eat(".") {
                return Err(self.unexpected("a dot and the table, as in DATABASE crm.customers"));
            }
            Target::Database { secret, table: self.dotted_name()? }
        } else if !is_topic && self.eat("WORKER") {
            Target::Worker(self.dotted_name()?)
        } else {
            Target::Topic(self.table_name()?)
        };
        if self.sees("(") && !self.sees("( SELECT") {
            if !self.sees_subquery(0) {
                let message = "there is no list of columns after a name";
                let help = "leave it out, and name the columns in SELECT, with AS";
                return Err(SqlError::new(self.span(), message, help));
            }
            self.dialect.note_new(self.span());
        }
        Ok(target)
    }
}
