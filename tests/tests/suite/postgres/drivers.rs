//! Each driver runs one program against Vltava and PostgreSQL, with equal tables. The program prints names,
//! types, values, command tags and error codes, and its two outputs must be equal.

use std::process::Command;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Suite, Tested, paths, report, toolchain};

use super::{Login, PSQL, psql};
use crate::suite::BINARY;
use crate::suite::databases::server::{self, Kind, Server};
use crate::suite::security::permissions::{ALL, Rules, TOPIC};
use crate::suite::security::{PASSWORD, new_user};

const TABLES: &str = include_str!("../../../clients/postgres/tables.sql");
/// What every program runs first, with one statement on each line.
const STATEMENTS: &str = include_str!("../../../clients/postgres/statements.sql");
const PSQL_SESSION: &str = include_str!("../../../clients/postgres/session.psql");
/// Their data follows them in the script, so nothing can be put between these lines.
const PSQL_COPIES: &str = r#"
\copy notes (note, id) from stdin csv header
note,id
"two
lines",7
\.
COPY notes FROM stdin (DELIMITER '|');
8|\N
\.
\copy (SELECT * FROM notes ORDER BY id) to stdout with csv header
\copy items (id, details) to '/dev/null'
"#;

/// Runs a program, and returns its output.
type Program = fn(&Login) -> Tested<String>;

pub(super) fn add(suite: &mut Suite) {
    let programs: [(&str, Need, Program); 7] = [
        ("psql", PSQL, run_psql),
        ("psycopg", Need::Python, |login| run_python(login, "psycopg")),
        ("asyncpg", Need::Python, |login| run_python(login, "asyncpg")),
        ("pandas", Need::Python, |login| run_python(login, "pandas")),
        ("jdbc", Need::JAVA, |login| run(login, &mut toolchain::java()?.command("Jdbc"))),
        ("pgx", Need::Go, |login| run(login, Command::new(toolchain::go()?).arg("pgx"))),
        ("node_postgres", Need::Node, |login| {
            run(login, Command::new("node").arg(toolchain::node()?.join("postgres.js")))
        }),
    ];
    for (name, need, program) in programs {
        suite
            .add_case(results_equal_postgresql, name, move |test| test(program))
            .needs(&[Kind::Postgres.need(), PSQL, need])
            .takes(4, 90);
    }
}

fn results_equal_postgresql(program: Program) -> Tested {
    let server = Server::start(Kind::Postgres)?;
    server.run("", "CREATE DATABASE vltava");
    server.run("", "ALTER DATABASE vltava SET timezone = 'UTC'");
    let address = format!("127.0.0.1:{}", server.port);
    let reference = Login::new(&address, &server.authority(), "vltava", server::PASSWORD)?;
    reference.execute(TABLES)?;
    let expected = program(&reference)?;
    assert!(expected.contains("Praha") && expected.contains("22012"), "{expected}");

    let options = BrokerOptions::new(BINARY).secured().postgres();
    let broker = Broker::start(options.set("num.partitions", "3"))?;
    let user = new_user(&broker)?;
    Rules::of(&broker, &user)?.allow(TOPIC, ALL)?;
    let login = Login::at(&broker, &user, PASSWORD)?;
    login.execute(TABLES)?;
    let found = program(&login)?;
    for (found, expected) in found.split("\n> ").zip(expected.split("\n> ")) {
        if found != expected {
            return Err(format!("Vltava: {found}\n\nPostgreSQL: {expected}").into());
        }
    }
    assert_eq!(found, expected);
    Ok(())
}

/// The wording of errors differs, so the programs print it to their standard error.
fn run(login: &Login, command: &mut Command) -> Tested<String> {
    let output = login.run(command, STATEMENTS)?;
    report::attach("error messages", &output.stderr);
    Ok(output.stdout)
}

fn run_python(login: &Login, library: &str) -> Tested<String> {
    let program = paths::tests_crate().join("clients/python/postgres.py");
    run(login, Command::new(toolchain::python()?).arg("-B").arg(program).arg(library))
}

fn run_psql(login: &Login) -> Tested<String> {
    // PostgreSQL has further databases.
    login.execute("\\l")?;
    let script: Vec<_> = STATEMENTS.lines().chain(PSQL_SESSION.lines()).collect();
    let script = script.join("\n\\echo > :SQLSTATE\n") + PSQL_COPIES;
    let output = login.run(psql().args(["--echo-queries", "--pset=null=NULL"]), &script)?;
    report::attach("error messages", &output.stderr);
    Ok(output.stdout)
}
