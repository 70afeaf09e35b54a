//! Tools that inspect a schema must find the same in Vltava as in PostgreSQL, and nothing that is hidden.

use std::process::Command;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Suite, Tested, paths, report, toolchain};

use super::sessions::{code, connect, connect_with_notices, options, run};
use super::{Login, PSQL, psql};
use crate::suite::BINARY;
use crate::suite::databases::server::{self, Kind, Server};
use crate::suite::security::permissions::{ALL, DESCRIBE, GROUP, READ, Rules, TOPIC, WRITE};
use crate::suite::security::{PASSWORD, new_user};

const SCHEMA: &str = include_str!("../../../clients/postgres/schema.sql");
const PSQL_SESSION: &str = include_str!("../../../clients/postgres/schema.psql");
const RELATIONS: &str = include_str!("../../../../streams/sql/src/pg_catalog/relations.txt");

/// Runs a tool, and returns its output.
type Tool = fn(&Login) -> Tested<String>;

pub(super) fn add(suite: &mut Suite) {
    const ODBC: Need = Need::Program("odbcinst", "odbc-postgresql");
    let tools: [(&str, &[Need], Tool); 14] = [
        ("psql", &[], run_psql),
        ("jdbc", &[Need::JAVA], |login| {
            output(login, &mut toolchain::java()?.command("JdbcCatalog"), "")
        }),
        ("sqlalchemy", &[Need::Python], |login| run_python(login, "python", "sqlalchemy")),
        ("asyncpg", &[Need::Python], |login| run_python(login, "python", "asyncpg")),
        ("pandas", &[Need::Python], |login| run_python(login, "python", "pandas")),
        ("django", &[Need::Python], |login| run_python(login, "catalog", "django")),
        ("pgcli", &[Need::Python], |login| run_python(login, "catalog", "pgcli")),
        ("ibis", &[Need::Python], |login| run_python(login, "catalog", "ibis")),
        ("adbc", &[Need::Python], |login| run_python(login, "catalog", "adbc")),
        ("odbc", &[Need::Python, ODBC], |login| run_python(login, "catalog", "odbc")),
        ("knex", &[Need::Node], |login| run_node(login, "knex")),
        ("sequelize", &[Need::Node], |login| run_node(login, "sequelize")),
        ("typeorm", &[Need::Node], |login| run_node(login, "typeorm")),
        ("postgres_js", &[Need::Node], |login| run_node(login, "postgres_js")),
    ];
    for (name, needs, tool) in tools {
        suite
            .add_case(schema_equals_postgresql, name, move |test| test(tool))
            .needs(&[&[Kind::Postgres.need(), PSQL][..], needs].concat())
            .extended_if(!["psql", "jdbc", "sqlalchemy"].contains(&name))
            .takes(4, 90);
    }
    suite.add(hidden_topics_stay_hidden).takes(2, 30);
    suite.add(listing_of_many_topics_has_smaller_samples_and_limited_memory).takes(2, 40);
}

/// The relations of the catalog, without the one that stands for a function.
fn relations() -> impl Iterator<Item = &'static str> {
    let names = RELATIONS.lines().filter_map(|line| line.split(' ').next());
    names.filter(|name| !["", "#", "pg_get_keywords"].contains(name))
}

fn schema_equals_postgresql(tool: Tool) -> Tested {
    let server = Server::start(Kind::Postgres)?;
    server.run("", "CREATE DATABASE vltava TEMPLATE template0 LOCALE 'C' ENCODING 'UTF8'");
    let address = format!("127.0.0.1:{}", server.port);
    let reference = Login::new(&address, &server.authority(), "vltava", server::PASSWORD)?;
    reference.execute(SCHEMA)?;
    let expected = tool(&reference)?;
    assert!(expected.contains("price") || expected.contains("12.50"), "{expected}");

    let broker = Broker::start(BrokerOptions::new(BINARY).secured().postgres())?;
    let user = new_user(&broker)?;
    allow_all(&broker, &user)?;
    let login = Login::at(&broker, &user, PASSWORD)?;
    login.execute(SCHEMA)?;
    let found = tool(&login)?;
    if let Some((found, expected)) = found.lines().zip(expected.lines()).find(|it| it.0 != it.1) {
        return Err(format!("Vltava: {found}\n\nPostgreSQL: {expected}").into());
    }
    assert_eq!(found, expected);
    Ok(())
}

/// A materialized view needs a permission on its group too.
pub(super) fn allow_all(broker: &Broker, user: &str) -> Tested {
    let mut rules = Rules::of(broker, user)?;
    rules.allow(TOPIC, ALL)?;
    rules.allow(GROUP, ALL)
}

fn output(login: &Login, command: &mut Command, input: &str) -> Tested<String> {
    let output = login.run(command, input)?;
    report::attach("error messages", &output.stderr);
    assert!(!output.stderr.contains("__pg_catalog"), "a warning names an internal topic");
    assert!(!output.stderr.contains("found no match"), "a join of the catalog has a warning");
    Ok(output.stdout)
}

fn run_python(login: &Login, clients: &str, tool: &str) -> Tested<String> {
    let program = paths::tests_crate().join("clients/python/catalog.py");
    output(
        login,
        Command::new(toolchain::python_with(clients)?).arg("-B").arg(program).arg(tool),
        "",
    )
}

fn run_node(login: &Login, tool: &str) -> Tested<String> {
    let program = toolchain::node_with("orms")?.join("catalog.js");
    output(login, Command::new("node").arg(program).arg(tool), "")
}

fn run_psql(login: &Login) -> Tested<String> {
    // These show sizes, roles, databases, extensions and the texts of views, which differ.
    login.execute("\\d+\n\\d+ prices\n\\d+ totals\n\\dt+\n\\l+\n\\du\n\\dn\n\\dx\n\\sv prices")?;
    let headers = relations().map(|name| format!("SELECT * FROM {name} WHERE false;\n"));
    let script: String = [PSQL_SESSION.to_owned()].into_iter().chain(headers).collect();
    output(login, psql().args(["--echo-all", "--no-align", "--pset=null=NULL"]), &script)
}

fn hidden_topics_stay_hidden() -> Tested {
    let broker = Broker::start(options())?;
    let (owner, user) = (new_user(&broker)?, new_user(&broker)?);
    allow_all(&broker, &owner)?;
    let (mut writer, mut reader) = (connect(&broker, &owner)?, connect(&broker, &user)?);
    run(
        &mut writer,
        "CREATE TABLE secret (id integer PRIMARY KEY); CREATE TABLE listed (secret_id integer PRIMARY KEY);
         CREATE TABLE unread (note text DEFAULT 'secret');
         CREATE VIEW plain AS SELECT id FROM secret; CREATE VIEW secret_view AS SELECT * FROM listed;
         CREATE TABLE stream WITH (topic = 'stream'); CREATE VIEW indirect AS SELECT * FROM stream;
         CREATE MATERIALIZED VIEW shared AS SELECT id FROM secret",
    )?;
    let mut rules = Rules::of(&broker, &user)?;
    for (name, operation) in [
        ("listed", DESCRIBE),
        ("unread", DESCRIBE),
        ("stream", DESCRIBE),
        ("indirect", READ),
        ("plain", READ),
        ("shared", READ),
    ] {
        rules.allow_on(TOPIC, name, operation)?;
    }
    let oids = run(&mut writer, "SELECT oid FROM pg_class WHERE relname LIKE 'secret%'")?;
    let hidden: Vec<_> = oids.iter().map(String::as_str).chain(["secret", &owner]).collect();
    let calls = |oid: &str| {
        format!(
            "SELECT {oid}::regclass, pg_get_viewdef({oid}), pg_get_indexdef({oid}), \
             pg_get_constraintdef({oid}), pg_table_size({oid}), has_table_privilege({oid}, 'select')"
        )
    };
    let all = relations().map(|name| format!("SELECT * FROM {name}"));
    let mut revealing = 0;
    for text in all.chain([calls("oid") + " FROM pg_class"]) {
        let reveals = |rows: Vec<String>| hidden.iter().any(|it| rows.concat().contains(it));
        revealing += usize::from(reveals(run(&mut writer, &text)?));
        assert!(!reveals(run(&mut reader, &text)?), "{text}");
    }
    assert!(revealing >= 18, "the owner finds them in only {revealing} statements");
    assert_eq!(oids.len(), 3);
    for oid in &oids {
        assert_eq!(run(&mut reader, &calls(oid))?, [format!("{oid} NULL NULL NULL NULL NULL")]);
    }
    rules.allow_on(TOPIC, "unread", WRITE)?;
    let text = "SELECT relname, has_table_privilege(oid, 'select'), has_table_privilege(oid, 'insert'), \
        to_regclass('secret') FROM pg_class ORDER BY 1";
    assert_eq!(
        run(&mut reader, text)?,
        [
            "indirect t f NULL",
            "listed f f NULL",
            "plain t f NULL",
            "shared t f NULL",
            "stream f f NULL",
            "unread f t NULL"
        ]
    );
    assert_eq!(code(reader.batch_execute("SELECT 'secret'::regclass")), "42P01");
    assert_eq!(run(&mut reader, "SELECT current_user, 1")?, [format!("{user} 1")]);
    Ok(())
}

fn listing_of_many_topics_has_smaller_samples_and_limited_memory() -> Tested {
    const TOPICS: usize = 60;
    let broker = Broker::start(options().set("memory.bytes", &(256 << 20).to_string()))?;
    let user = new_user(&broker)?;
    allow_all(&broker, &user)?;
    let (mut client, notices) = connect_with_notices(&broker, &user)?;
    for at in 0..TOPICS {
        run(&mut client, &format!("CREATE TABLE t{at} WITH (topic = 't{at}')"))?;
        run(&mut client, &format!("INSERT INTO t{at} (_key, f{at}) VALUES ('1', 1)"))?;
    }
    let text = "SELECT count(DISTINCT column_name), min(data_type) FROM information_schema.columns";
    assert_eq!(run(&mut client, text)?, [format!("{TOPICS} numeric")]);
    assert!(notices.try_iter().any(|it| it.contains("60 topics come from about 833")));
    assert_eq!(run(&mut client, &format!("{text} WHERE table_name = 't7'"))?, ["1 numeric"]);
    assert_eq!(notices.try_iter().next(), None);

    let name = "x".repeat(16_000);
    for at in 0..TOPICS {
        run(&mut client, &format!("CREATE OR REPLACE TABLE t{at} ({name} text)"))?;
    }
    assert_eq!(code(client.batch_execute("SELECT count(*) FROM pg_class")), "53200");
    Ok(())
}
