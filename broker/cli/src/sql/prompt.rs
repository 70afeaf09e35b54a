//! Reads statements on a terminal, with line editing, history and completion.

use std::io::IsTerminal;
use std::path::PathBuf;

use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use vltava_node::tasks::spawn_blocking;

use super::completion::Names;
use super::printer::note;
use crate::{CommandError, output};

const HISTORY_MAX: usize = 1_000;
/// What other SQL prompts accept instead of Ctrl-D.
const EXITS: [&str; 3] = ["exit", "quit", "\\q"];

pub(super) struct Prompt {
    /// `None` while a thread reads with it.
    editor: Option<Editor<Names, FileHistory>>,
    history: Option<PathBuf>,
}

impl Prompt {
    /// Fails if the broker does not answer.
    pub(super) async fn open(admin: &str, history: Option<PathBuf>) -> Result<Self, CommandError> {
        let names = Names::connect(admin).await?;
        let config = Config::builder().completion_type(CompletionType::List);
        let config = config.max_history_size(HISTORY_MAX).map_err(CommandError::failed)?;
        let mut editor = Editor::with_config(config.build()).map_err(CommandError::failed)?;
        editor.set_helper(Some(names));
        if let Some(path) = history.as_ref().filter(|path| path.exists())
            && let Err(error) = editor.load_history(path)
        {
            output::warn(&format!("cannot read {}: {error}", path.display()));
        }
        note(
            "End a statement with a semicolon. Tab completes names, Ctrl-D exits. Start with SHOW TOPICS;",
        );
        Ok(Self { editor: Some(editor), history })
    }

    /// The next statements; `None` once the user exits. Not cancel-safe.
    pub(super) async fn read(&mut self) -> Result<Option<String>, CommandError> {
        let mut editor = self.editor.take().expect("no read was cancelled");
        // On another thread, because completion needs this one for its requests.
        let reading = spawn_blocking(move || (read_statements(&mut editor), editor));
        let (sql, editor) = reading.await.map_err(CommandError::failed)?;
        let editor = self.editor.insert(editor);
        let Some(sql) = sql.map_err(CommandError::failed)? else { return Ok(None) };
        editor.add_history_entry(sql.as_str()).map_err(CommandError::failed)?;
        if let Some(path) = self.history.take() {
            match editor.append_history(&path) {
                Ok(()) => self.history = Some(path),
                Err(error) => output::warn(&format!("cannot write {}: {error}", path.display())),
            }
        }
        Ok(Some(sql))
    }
}

/// Reads lines until they end with a semicolon. Ctrl-C discards them.
fn read_statements(editor: &mut Editor<Names, FileHistory>) -> rustyline::Result<Option<String>> {
    let mut sql = String::new();
    loop {
        if let Some(names) = editor.helper_mut() {
            names.begin_line(&sql);
        }
        match editor.readline(if sql.is_empty() { "sql> " } else { "...> " }) {
            Ok(line) if sql.is_empty() && line.trim().is_empty() => {}
            Ok(line) if sql.is_empty() && EXITS.contains(&line.trim().trim_end_matches(';')) => {
                return Ok(None);
            }
            Ok(line) => {
                sql += &line;
                if vltava_sql::is_complete(&sql) {
                    return Ok(Some(sql));
                }
                sql.push('\n');
            }
            Err(ReadlineError::Interrupted) => sql.clear(),
            Err(ReadlineError::Eof) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}

/// Asks a question. Without a terminal, the answer is no.
pub(super) fn confirm(question: &str) -> Result<bool, CommandError> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.map_err(|error| CommandError::Io { what: "standard input".to_owned(), error })?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
