//! The commands of the README, the guides and the recipes print what their pages show.
//!
//! - In a `console` block, each command follows `$ `. In its output, `…` stands for any text.
//! - A command that ends with ` &` runs until the page ends.
//! - A `python` block is saved as the file that a comment in its first line names.

#![allow(clippy::disallowed_methods, reason = "the examples use real files")]

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use vltava_kit::Process;
use vltava_tests::harness::broker::stable_port;
use vltava_tests::harness::process::{self, Output};
use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite, Tested, paths, toolchain};

use crate::suite::BINARY;
use crate::suite::cli::{COMMAND_DEADLINE, without_waits};
use crate::suite::databases::server::{Kind, Server};
use crate::suite::postgres::PSQL;

/// The addresses in the recipes, which a test replaces with those of its own servers.
const BROKER: &str = "127.0.0.1:9092";
const OTHER_KAFKA: &str = "127.0.0.1:19092";
const DATABASE: &str = "postgres://localhost:5432/shop";
const WEBHOOK_PORT: &str = "8003";

/// The pages of `docs/reference/sql` that have commands, in the order in which they use their shared table.
const STATEMENTS: [&str; 13] = [
    "create-table",
    "insert",
    "update",
    "copy",
    "transactions",
    "create-index",
    "create-view",
    "flush",
    "declare",
    "set",
    "show",
    "replace-pipeline",
    "drop",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(readme_commands_print_what_it_shows).takes(2, 30);
    suite.add(psql_prints_what_the_guides_show).needs(&[PSQL]).takes(4, 40);
    suite.add(sql_guides_and_statements_print_what_they_show).needs(&[PSQL]).takes(8, 40);

    // The recipes run on one broker, one after the other, as a reader would run them.
    let broker = Shared::new(1, start_broker);
    for (name, page) in recipes().expect("the repository has the recipes") {
        let tools = [("psql", PSQL), ("python3", Need::Python), (DATABASE, Kind::Postgres.need())];
        let needs: Vec<Need> =
            tools.iter().filter(|(word, _)| page.contains(word)).map(|(_, need)| *need).collect();
        suite
            .add_case_with(&broker, recipe_prints_what_it_shows, &name, move |test, broker| {
                test(broker, page)
            })
            .needs(&needs)
            .takes(2, 30);
    }
}

fn start_broker() -> Tested<Broker> {
    Broker::start(BrokerOptions::new(BINARY).postgres())
}

fn root() -> PathBuf {
    paths::tests_crate().join("..")
}

/// The name and the text of each page in `docs/recipes` except the index, so that no recipe lacks a test.
fn recipes() -> Tested<Vec<(String, String)>> {
    let mut recipes = Vec::new();
    for entry in std::fs::read_dir(root().join("docs/recipes"))? {
        let path = entry?.path();
        let name = path.file_stem().ok_or("a page has no name")?.display().to_string();
        if name != "README" {
            recipes.push((name.replace('-', "_"), std::fs::read_to_string(&path)?));
        }
    }
    recipes.sort_unstable();
    Ok(recipes)
}

fn readme_commands_print_what_it_shows() -> Tested {
    run_guide("README.md", "# Vltava", "## Try it")
}

fn psql_prints_what_the_guides_show() -> Tested {
    run_guide("docs/start.md", "## Query a topic with SQL", "## Open the console")?;
    run_guide("docs/develop/postgres.md", "## Connect", "## Logins")
}

fn sql_guides_and_statements_print_what_they_show() -> Tested {
    let reference = root().join("docs/reference/sql");
    let statements = STATEMENTS.map(|name| reference.join(format!("{name}.md")));
    for entry in std::fs::read_dir(reference)? {
        let path = entry?.path();
        let has_commands = std::fs::read_to_string(&path)?.contains("```console");
        assert_eq!(has_commands, statements.contains(&path), "{}", path.display());
    }
    let guides = ["sql.md", "views.md"].map(|name| root().join("docs/develop").join(name));
    let mut pages = String::new();
    for path in guides.iter().chain(&statements) {
        pages += &std::fs::read_to_string(path)?;
    }
    run_examples(&start_broker()?, &root(), &pages, Waiting::ByPage)
}

/// Runs the commands between two headings of a page, in the root of the repository.
fn run_guide(page: &str, from: &str, to: &str) -> Tested {
    let page = std::fs::read_to_string(root().join(page))?;
    let part = page.split_once(from).and_then(|(_, rest)| rest.split_once(to));
    let part = part.ok_or("a heading is missing")?.0;
    run_examples(&start_broker()?, &root(), part, Waiting::ByTest)
}

fn recipe_prints_what_it_shows(broker: &Broker, mut page: String) -> Tested {
    for block in blocks(&page) {
        let is_run = block.starts_with("console\n") || python_file(block).is_some();
        assert!(is_run || block.starts_with("text\n"), "no test runs this block: {block}");
    }
    let kafka = page.contains(OTHER_KAFKA).then(start_broker).transpose()?;
    let database = page.contains(DATABASE).then(|| Server::start(Kind::Postgres)).transpose()?;
    // This comes first, because another port may contain these digits.
    page = page.replace(WEBHOOK_PORT, &stable_port()?.to_string());
    page = page.replace(BROKER, broker.bootstrap());
    if let Some(kafka) = &kafka {
        page = page.replace(OTHER_KAFKA, kafka.bootstrap());
    }
    if let Some(database) = &database {
        page = page.replace(DATABASE, &database.address("postgres"));
    }
    run_examples(broker, paths::fresh("recipe")?.path(), &page, Waiting::ByPage)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    /// A query may lack the last second of a producer's records, and waits only a second for a pipeline.
    /// A test types faster than a reader, so it runs `FLUSH` after those two kinds of command.
    ByTest,
    /// The page itself waits for its results.
    ByPage,
}

fn run_examples(broker: &Broker, directory: &Path, page: &str, waiting: Waiting) -> Tested {
    let programs = paths::fresh("programs")?;
    std::os::unix::fs::symlink(BINARY, programs.path().join("vltava"))?;
    let path = search_path(programs.path(), page)?;
    let (host, port) = broker.postgres()?.split_once(':').ok_or("the address has no port")?;
    let shell = |command: &str| {
        let mut shell = process::isolated("sh");
        shell.current_dir(directory).args(["-c", command]).env("PATH", &path);
        shell.envs([("PGHOST", host), ("PGPORT", port), ("PSQLRC", "/dev/null")]);
        shell.env("VLTAVA_BOOTSTRAP", broker.bootstrap());
        shell
    };

    for (name, program) in blocks(page).filter_map(python_file) {
        std::fs::write(directory.join(name), program)?;
    }
    let examples = blocks(page).filter(|block| block.starts_with("console\n"));
    let steps: Vec<&str> = examples.flat_map(|example| example.split("\n$ ").skip(1)).collect();
    assert!(steps.len() >= 3, "{steps:?}");
    let mut background = Vec::new();
    for (command, shown) in steps.into_iter().map(split_step) {
        if let Some(command) = command.strip_suffix(" &") {
            assert_eq!(shown.trim(), "", "the output of {command} is not compared");
            background.push(Process::start(&mut shell(&format!("exec {command}")))?);
            continue;
        }
        let printed = output_of(&mut shell(command), command)?;
        assert!(is_shown(&printed, shown.trim()), "$ {command}\n{printed}\nThe page shows:{shown}");
        let needs_flush = command.contains("vltava produce") || command.contains("CREATE PIPELINE");
        if waiting == Waiting::ByTest && needs_flush {
            process::succeed(&mut shell("vltava sql -c FLUSH"), b"", COMMAND_DEADLINE)?;
        }
    }
    for process in &mut background {
        assert_eq!(process.exit_status()?, None, "a command in the background has ended");
    }
    Ok(())
}

/// `PATH`, after `programs` and, if the page uses it, the Python that has the Kafka clients.
fn search_path(programs: &Path, page: &str) -> Tested<OsString> {
    let mut directories = vec![programs.to_owned()];
    if page.contains("$ python3 ") {
        directories.extend(toolchain::python()?.parent().map(Path::to_owned));
    }
    directories.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    Ok(std::env::join_paths(directories)?)
}

/// The fenced blocks of a page. Each begins with the line that names its language.
fn blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").skip(1).step_by(2)
}

/// The name and the text of the program in a block, if it has one.
fn python_file(block: &str) -> Option<(&str, &str)> {
    block.strip_prefix("python\n# ")?.split_once('\n')
}

/// Splits a step into its command and its output. The command ends with the first line that leaves no quote
/// open, and does not end with a backslash or a pipe.
fn split_step(step: &str) -> (&str, &str) {
    let mut quote = None;
    for (at, character) in step.char_indices() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (None, '\n') if !step[..at].ends_with(['\\', '|']) => return step.split_at(at),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
    }
    (step, "")
}

/// What a terminal shows of a command that must succeed, without the spaces at the ends of its lines.
fn output_of(shell: &mut Command, command: &str) -> Tested<String> {
    let Output { stdout, stderr, .. } = process::succeed(shell, b"", COMMAND_DEADLINE)
        .map_err(|error| format!("$ {command}\n{}", error.message().unwrap_or_default()))?;
    let stderr = without_waits(&stderr);
    // The notices of psql, and the preview of a confirmed change, come before the result.
    let is_result_last = command.starts_with("psql") || command.starts_with("vltava sql --yes");
    let printed = if is_result_last { stderr + &stdout } else { stdout + &stderr };
    Ok(printed.trim().lines().map(str::trim_end).collect::<Vec<_>>().join("\n"))
}

/// Whether `printed` equals `shown`, in which `…` stands for any text.
fn is_shown(printed: &str, shown: &str) -> bool {
    let Some((start, rest)) = shown.split_once('…') else { return printed == shown };
    printed.strip_prefix(start).is_some_and(|after| {
        (0..=after.len()).filter_map(|at| after.get(at..)).any(|end| is_shown(end, rest))
    })
}
