//! The statements for plain views, and those that apply to tables and views alike.

use sqlparser::tokenizer::Token;

use super::cursor::{Cursor, Parsed};
use super::tokens::is_one_of;
use crate::ast::{CreateView, DropRelations, ObjectKind, Query, RenameView, Statement};
use crate::error::{SqlError, SqlState};

/// The words for each kind of relation.
const KINDS: [(&str, ObjectKind); 3] = [
    ("TABLE", ObjectKind::Table),
    ("VIEW", ObjectKind::View),
    ("MATERIALIZED VIEW", ObjectKind::MaterializedView),
];

impl Cursor<'_> {
    /// Parses one of these statements, if it comes next.
    pub(super) fn view_statement(&mut self) -> Parsed<Option<Statement>> {
        let or_replace = self.eat("CREATE OR REPLACE VIEW");
        let statement = if or_replace || self.eat("CREATE VIEW") {
            Statement::CreateView(self.create_view(or_replace)?)
        } else if let Some(kind) = self.kind_after("DROP") {
            let if_exists = self.eat("IF EXISTS");
            let names = self.list(Self::table_name)?;
            let cascades = !self.eat("RESTRICT") && self.eat("CASCADE");
            Statement::Drop(DropRelations { kind, names, if_exists, cascades })
        } else if let Some(kind) = self.kind_after("SHOW CREATE") {
            Statement::ShowCreate(kind, self.table_name()?)
        } else if self.sees_rename()
            && let Some(kind) = self.kind_after("ALTER")
        {
            let if_exists = self.eat("IF EXISTS");
            let name = self.table_name()?;
            self.expect("RENAME TO")?;
            Statement::RenameView(RenameView { kind, name, if_exists, to: self.name()? })
        } else {
            return Ok(None);
        };
        Ok(Some(statement))
    }

    /// Passes these words and a kind of relation, if both come next.
    fn kind_after(&mut self, words: &str) -> Option<ObjectKind> {
        KINDS.iter().find(|(kind, _)| self.eat(&format!("{words} {kind}"))).map(|it| it.1)
    }

    /// Whether the statement has `RENAME TO` after the longest possible start.
    fn sees_rename(&self) -> bool {
        let start =
            (0..12).take_while(|at| !matches!(self.peek(*at), Token::EOF | Token::SemiColon));
        start
            .into_iter()
            .any(|at| is_one_of(self.peek(at), "rename") && is_one_of(self.peek(at + 1), "to"))
    }

    fn create_view(&mut self, or_replace: bool) -> Parsed<CreateView> {
        self.begin_statement();
        if self.sees("IF NOT EXISTS") {
            let help = "write CREATE OR REPLACE VIEW";
            return Err(SqlError::new(self.span(), "CREATE VIEW has no IF NOT EXISTS", help));
        }
        let name = self.table_name()?.in_public();
        let columns = self.list_after("(", Self::label)?;
        if !columns.is_empty() {
            self.expect(")")?;
        }
        if self.sees("WITH (") {
            let help = "remove them; a view always has the permissions of its reader";
            return Err(SqlError::new(self.span(), "a plain view has no options", help)
                .with_state(SqlState::FeatureNotSupported));
        }
        self.expect("AS")?;
        let start = self.begin_statement();
        let query = Query { columns, ..self.query()? };
        Ok(CreateView { name, or_replace, query, text: self.text_from(start).to_owned() })
    }
}
