//! `vltava sql`: sends statements to `POST /sql` on the admin listener of a broker, and prints the answers.
//!
//! Rows and messages go to standard output; summaries, warnings and rejected records to standard error.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use vltava_sql::response::{ROWS_MAX, Request};

use self::printer::Printer;
use self::response::Ending;
use super::{CommandError, output};
use crate::admin::locate;

mod completion;
mod printer;
pub(crate) mod prompt;
mod response;
mod rows;

/// The newest records of each topic that a dry run reads, unless `--last` is given.
const LAST_DEFAULT: u64 = 10_000;
/// The rows that a dry run shows, unless `--max-rows` is given.
const DRY_RUN_ROWS: usize = 10;

/// `vltava sql`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(
    after_help = "Without a file or -c, it reads standard input, or shows a prompt on a terminal. \
Statements run in order, up to the first that fails.

Examples:
  vltava sql
  vltava sql -c 'SELECT country, sum(total) FROM orders GROUP BY country'
  vltava sql -c 'SELECT * FROM orders EMIT CHANGES' --json
  vltava sql orders.sql --yes
  vltava sql try orders.sql

Exit status: 0 on success, 1 if a statement fails or is not confirmed, 2 if the command line is invalid, \
3 if a result lacks rows or rejected records."
)]
pub struct SqlArgs {
    #[command(subcommand)]
    dry_run: Option<SqlCommand>,
    #[command(flatten)]
    common: CommonArgs,
    /// Replace pipelines without asking.
    #[arg(long, short)]
    yes: bool,
    /// Also rebuild and drop without asking if that destroys results which cannot be computed again.
    #[arg(long)]
    accept_loss: bool,
    /// File for the history of the prompt [default: `~/.vltava_sql_history`].
    #[arg(long, value_name = "FILE", env = "VLTAVA_SQL_HISTORY")]
    history: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum SqlCommand {
    /// Run pipelines in memory over the newest records, and show their results. Changes nothing.
    #[command(
        after_help = "A pipeline that reads the output of an earlier one receives that output.

Examples:
  vltava sql try orders.sql --last 1000
  vltava sql try orders.sql --json > expected.jsonl
  vltava sql try orders.sql --expect expected.jsonl"
    )]
    Try(TryArgs),
}

#[derive(Debug, Args)]
struct TryArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Fail unless the rows are those in this file, in any order: one per line, as --json prints them.
    #[arg(long, value_name = "FILE", conflicts_with = "max_rows")]
    expect: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct CommonArgs {
    /// Files with statements.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Run these statements.
    #[arg(long, short, value_name = "SQL", conflicts_with = "files", allow_hyphen_values = true)]
    command: Option<String>,
    /// Read only the newest N records of each topic, but all of a table [default: all; 10000 with try; 0 with
    /// EMIT CHANGES].
    #[arg(long, value_name = "N")]
    last: Option<u64>,
    /// Print at most N rows of each result, or all with 0 [default: its LIMIT, or 100; 10 with try; 100000
    /// with --json].
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(0..=ROWS_MAX as u64))]
    max_rows: Option<usize>,
    /// Let queries and dry runs call the workers whose responses they need. They never push to one.
    #[arg(long)]
    call_workers: bool,
    /// Admin listener of any broker. It reads the whole cluster. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    /// Print JSON, one row per line.
    #[arg(long)]
    json: bool,
}

/// A text with statements.
struct Script {
    /// The file that it is from.
    name: Option<String>,
    sql: String,
}

impl CommonArgs {
    fn scripts(&self) -> Result<Vec<Script>, CommandError> {
        if let Some(sql) = &self.command {
            return Ok(vec![Script { name: None, sql: sql.clone() }]);
        }
        if self.files.is_empty() {
            let sql = std::io::read_to_string(std::io::stdin());
            let sql =
                sql.map_err(|error| CommandError::Io { what: "standard input".into(), error });
            return Ok(vec![Script { name: None, sql: sql? }]);
        }
        let script = |path: &PathBuf| {
            Ok(Script { name: Some(path.display().to_string()), sql: read_file(path)? })
        };
        self.files.iter().map(script).collect()
    }

    /// A request without its text.
    fn request(&self) -> Request {
        let max_rows = self.max_rows.or(self.json.then_some(ROWS_MAX));
        Request { last: self.last, max_rows, call_workers: self.call_workers, ..Request::default() }
    }
}

impl SqlArgs {
    /// A request without its text.
    fn request(&self) -> Request {
        Request { accept_loss: self.accept_loss, ..self.common.request() }
    }
}

fn read_file(path: &Path) -> Result<String, CommandError> {
    let text = std::fs::read_to_string(path);
    text.map_err(|error| CommandError::Io { what: path.display().to_string(), error })
}

pub async fn run(args: SqlArgs) -> Result<(), CommandError> {
    if let Some(SqlCommand::Try(args)) = args.dry_run {
        return dry_run(args).await;
    }
    let common = &args.common;
    if common.command.is_none() && common.files.is_empty() && std::io::stdin().is_terminal() {
        return run_prompt(&args).await;
    }
    let mut printer = Printer::new(common.json);
    for script in common.scripts()? {
        execute(&common.admin, &script, args.request(), &mut printer, args.yes).await?;
    }
    printer.check_complete()
}

async fn run_prompt(args: &SqlArgs) -> Result<(), CommandError> {
    let common = &args.common;
    let default = || Some(std::env::home_dir()?.join(".vltava_sql_history"));
    let mut prompt =
        prompt::Prompt::open(&common.admin, args.history.clone().or_else(default)).await?;
    while let Some(sql) = prompt.read().await? {
        let script = Script { name: None, sql };
        let mut printer = Printer::new(common.json);
        let done = tokio::select! {
            done = execute(&common.admin, &script, args.request(), &mut printer, args.yes) => done,
            () = crate::consume::interrupted() => Err(CommandError::failed("interrupted")),
        };
        match done {
            Err(CommandError::OutputClosed) => break,
            Ok(()) | Err(CommandError::Reported) => {}
            Err(error) => output::warn(&error.to_string()),
        }
    }
    Ok(())
}

async fn dry_run(TryArgs { common, expect }: TryArgs) -> Result<(), CommandError> {
    let mut request = Request { dry_run: true, ..common.request() };
    request.last.get_or_insert(LAST_DEFAULT);
    request.max_rows.get_or_insert(if expect.is_some() { ROWS_MAX } else { DRY_RUN_ROWS });
    let expected =
        expect.map(|path| rows::Expected::parse(&path, &read_file(&path)?)).transpose()?;
    let mut printer = Printer::new(common.json).expecting(expected);
    for script in common.scripts()? {
        execute(&common.admin, &script, request.clone(), &mut printer, false).await?;
    }
    printer.check_dry_run()
}

/// Runs all statements of a script. Before one replaces a pipeline or loses history, it prints what that
/// changes, and asks.
async fn execute(
    admin: &str,
    script: &Script,
    mut request: Request,
    printer: &mut Printer,
    is_confirmed: bool,
) -> Result<(), CommandError> {
    request.sql.clone_from(&script.sql);
    // Nodes of release 1.1 reject this field, so it is sent only if a node asks for it.
    let accepts_loss = std::mem::take(&mut request.accept_loss);
    loop {
        match response::read(admin, &request, &mut |line| printer.print(line)).await? {
            Ending::Done => return Ok(()),
            Ending::Failed(error) => {
                printer::report(&error, script.name.as_deref(), &script.sql);
                return Err(CommandError::Reported);
            }
            Ending::Unconfirmed(changes, confirmed) => {
                for change in &changes {
                    printer::note(change);
                }
                request.accept_loss = confirmed.loses_history();
                let (is_accepted, question, outcome, flag) = if request.accept_loss {
                    (accepts_loss, "Accept this loss?", "not changed", "--accept-loss")
                } else {
                    (is_confirmed, "Replace it?", "not replaced", "--yes")
                };
                if !is_accepted && !prompt::confirm(question)? {
                    let was_asked = std::io::stdin().is_terminal();
                    let help =
                        if was_asked { String::new() } else { format!(": confirm it with {flag}") };
                    return Err(CommandError::Failed(format!("{outcome}{help}")));
                }
                request.confirmed = Some(confirmed);
            }
        }
    }
}
