//! Reads statements on a terminal, with line editing, history and completion.

use std::io::IsTerminal;
use std::path::PathBuf;

use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use vltava_base::tasks::spawn_blocking;

use super::completion::Names;
use super::printer::note;
use crate::{CommandError, output};

const HISTORY_MAX: usize = 1_000;
const HELP: &str = r"A statement ends with a semicolon:
  SELECT * FROM topic LIMIT 10;        with EMIT CHANGES at its end, it follows new records
  CREATE PIPELINE name AS INSERT INTO topic SELECT …;
  CREATE TABLE name (id int PRIMARY KEY, …) WITH (topic = 'topic');
  EXPLAIN SELECT …;
  SHOW PIPELINES;                      also PAUSE, RESUME or DROP PIPELINE name;
  SHOW TOPICS;                         or \dt
  DESCRIBE topic;                      or \d topic
Tab completes names. Ctrl-C discards the input, or ends a query. Ctrl-D, \q, quit and exit end the prompt.";

/// A line that needs no semicolon, as in `psql`.
#[derive(Debug, PartialEq, Eq)]
enum Shortcut {
    Exit,
    Help,
    Unknown,
    Statement(String),
}

pub(super) struct Prompt {
    /// `None` while a thread reads with it.
    editor: Option<Editor<Names, FileHistory>>,
    history: Option<PathBuf>,
}

impl Prompt {
    /// Fails if the broker does not respond.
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
            "End a statement with a semicolon. Tab completes names, Ctrl-D exits. Start with help.",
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
            Ok(line) => {
                if let Some(shortcut) = shortcut(&line).filter(|_| sql.is_empty()) {
                    match shortcut {
                        Shortcut::Exit => return Ok(None),
                        Shortcut::Statement(statement) => return Ok(Some(statement)),
                        Shortcut::Help => HELP.lines().for_each(note),
                        Shortcut::Unknown => note(r"There is no such command. \? lists them."),
                    }
                    continue;
                }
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

/// What the first line of a statement means, if it is not SQL.
fn shortcut(line: &str) -> Option<Shortcut> {
    let line = line.trim().trim_end_matches(';');
    let (command, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    Some(match (command.to_lowercase().as_str(), rest.trim()) {
        (r"\q" | r"\quit" | "quit" | "exit", _) => Shortcut::Exit,
        (r"\?" | r"\h" | "help" | "?", _) => Shortcut::Help,
        (r"\d" | r"\d+" | r"\dt" | r"\dt+", "") => Shortcut::Statement("SHOW TOPICS;".to_owned()),
        (r"\d" | r"\d+", topic) => {
            Shortcut::Statement(format!("DESCRIBE \"{}\";", topic.trim_matches('"')))
        }
        _ if command.starts_with('\\') => Shortcut::Unknown,
        _ => return None,
    })
}

/// Asks a question. Without a terminal, the answer is no.
pub(crate) fn confirm(question: &str) -> Result<bool, CommandError> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.map_err(|error| CommandError::Io { what: "standard input".to_owned(), error })?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_psql_need_no_semicolon() {
        let statement = |text: &str| Some(Shortcut::Statement(text.to_owned()));
        for (line, expected) in [
            (r" \dt ", statement("SHOW TOPICS;")),
            (r"\d orders-eu;", statement("DESCRIBE \"orders-eu\";")),
            ("\\d \"Orders\"", statement("DESCRIBE \"Orders\";")),
            (r"\?", Some(Shortcut::Help)),
            ("HELP select", Some(Shortcut::Help)),
            (r"\q", Some(Shortcut::Exit)),
            ("Quit;", Some(Shortcut::Exit)),
            ("exit", Some(Shortcut::Exit)),
            (r"\timing on", Some(Shortcut::Unknown)),
            ("SELECT help", None),
        ] {
            assert_eq!(shortcut(line), expected, "{line}");
        }
    }
}
