//! Statements.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::is_one_of;
use crate::ast::{CreatePipeline, Statement, Target};

const STATEMENTS: &str = "SELECT, CREATE PIPELINE, DROP PIPELINE, PAUSE PIPELINE, RESUME PIPELINE, EXPLAIN, \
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
                     GROUP BY, HAVING, ORDER BY, LIMIT",
                ));
            }
        }
    }

    fn statement(&mut self) -> Parsed<Statement> {
        // Without a further word, the second one is the name of a topic.
        if matches!(self.peek(2), Token::Word(_)) {
            self.refuse(&["DESCRIBE"])?;
        }
        if self.eat("DROP PIPELINE") {
            let if_exists = self.eat("IF EXISTS");
            Ok(Statement::DropPipeline { name: self.dotted_name()?, if_exists })
        } else if self.eat("PAUSE PIPELINE") {
            self.dotted_name().map(Statement::PausePipeline)
        } else if self.eat("RESUME PIPELINE") {
            self.dotted_name().map(Statement::ResumePipeline)
        } else if self.eat("SHOW PIPELINES") {
            Ok(Statement::ShowPipelines)
        } else if self.eat("SHOW TOPICS") {
            Ok(Statement::ShowTopics)
        } else if self.eat("DESCRIBE") {
            self.dotted_name().map(Statement::Describe)
        } else if self.eat("EXPLAIN") {
            Ok(Statement::Explain(Box::new(self.with_plan("SELECT or CREATE PIPELINE")?)))
        } else {
            self.with_plan(STATEMENTS)
        }
    }

    /// Parses a statement that has a plan.
    fn with_plan(&mut self, expected: &str) -> Parsed<Statement> {
        let start = self.begin_statement();
        if self.sees_query() {
            return Ok(Statement::Select {
                query: self.query()?,
                emit_changes: self.eat("EMIT CHANGES"),
            });
        }
        let or_replace = self.eat("CREATE OR REPLACE PIPELINE");
        if !or_replace && !self.eat("CREATE PIPELINE") {
            return Err(self.unexpected(expected));
        }
        self.refuse(&["IF NOT EXISTS"])?;
        let name = self.dotted_name()?;
        let rebuild = self.eat("REBUILD");
        let options = self.list_after("WITH (", |this| {
            let name = this.label()?;
            this.expect("=")?;
            Ok((name, this.expr()?))
        })?;
        if !options.is_empty() {
            self.expect(")")?;
        }
        self.expect("AS")?;
        if !self.eat("INSERT INTO") {
            return Err(self.unexpected("INSERT INTO and the topic for the results"));
        }
        let (target, query) = (self.target()?, self.query()?);
        let text = self.text_from(start).to_owned();
        let create = CreatePipeline { name, or_replace, rebuild, options, target, query, text };
        Ok(Statement::CreatePipeline(create))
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
            Target::Topic(self.dotted_name()?)
        };
        self.refuse_columns()?;
        Ok(target)
    }
}
