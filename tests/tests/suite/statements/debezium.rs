//! From PostgreSQL through Debezium and a join back into PostgreSQL, with the connector of the guide.

use std::path::Path;

use vltava_kit::Process;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Tested, eventually, toolchain};

use super::database::POSITIONS;
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};

const GUIDE: &str = include_str!("../../../../docs/develop/sql-databases.md");
/// The class path of Confluent's Avro converter, which the tests cannot install.
const AVRO_CONVERTER: &str = "VLTAVA_TEST_AVRO_CONVERTER";

/// What JSON without schemas needs.
const DECLARED: &str = "(day date, id numeric(6), total numeric(12, 2), rate numeric, weight numeric, \
    placed timestamp, packed timestamp(3), paid timestamptz, slot time, details jsonb)";
const COLUMNS: &str = "c.id, c.name, c.tier, sum(o.total) AS spent, count(o.id) AS orders, \
    min(o.day) AS day, sum(o.rate) AS rate, sum(o.weight) AS weight, max(o.placed) AS placed, \
    max(o.packed) AS packed, max(o.paid) AS paid, max(o.slot) AS slot";

fn from(prefix: &str) -> String {
    format!(
        "FROM {prefix}customers c LEFT JOIN {prefix}orders o ON o.customer = c.id \
         GROUP BY c.id, c.name, c.tier"
    )
}

#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
pub(super) fn joined_table_equals_its_query_in_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let scratch = tempfile::tempdir()?;
    let write = |name: &str, text: &str| {
        let path = scratch.path().join(name);
        std::fs::write(&path, text).map(|()| path)
    };
    server.run("", include_str!("debezium/snapshot.sql"));
    let role = GUIDE.lines().filter(|it| it.starts_with("CREATE ROLE") || it.starts_with("GRANT"));
    server.run("", &role.collect::<String>());
    server.run("", &format!("{POSITIONS}; CREATE VIEW expected AS SELECT {COLUMNS} {}", from("")));
    write("reports", &server.address("postgres"))?;
    let directory = scratch.path().display().to_string();
    let options = BrokerOptions::new(BINARY).set("secrets.dir", &directory);
    let broker = Broker::start(options.argument("--http=127.0.0.1:0"))?;

    let mut java = toolchain::maven("connect")?;
    let both = |rest: &str| format!("key.converter{rest}\nvalue.converter{rest}\n");
    let mut formats = vec![("wrapped", String::new()), ("plain", both(".schemas.enable=false"))];
    if let Some(classes) = std::env::var_os(AVRO_CONVERTER) {
        java = java.with_classes(Path::new(&classes));
        let url = format!(".schema.registry.url=http://{}", broker.http()?);
        let avro = [
            "=io.confluent.connect.avro.AvroConverter",
            &url,
            ".ignore.default.for.nullables=true",
        ];
        formats.push(("avro", avro.map(both).concat()));
    }
    let worker = format!(
        "bootstrap.servers={}\noffset.storage.file.filename={directory}/offsets\n\
         listeners=http://127.0.0.1:0\nplugin.discovery=service_load\n{}",
        broker.bootstrap(),
        both("=org.apache.kafka.connect.json.JsonConverter"),
    );
    let mut command = java.command("org.apache.kafka.connect.cli.ConnectStandalone");
    command.arg(write("worker", &worker)?);
    let connector =
        GUIDE.split("```").find_map(|it| it.strip_prefix("properties")).ok_or("no connector")?;
    for (format, converters) in &formats {
        let connector = connector.replace("shop", format);
        let port = server.port;
        let text =
            format!("{connector}database.port={port}\ndatabase.dbname=postgres\n{converters}");
        command.arg(write(format, &text)?);
    }
    let connect = Process::start(&mut command)?;
    eventually("Debezium has created its topics", || {
        let topics = super::topics(broker.bootstrap())?;
        Ok(topics.iter().filter(|it| it.contains(".public.")).count() == 2 * formats.len())
    })
    .map_err(|error| format!("{error:?}\n{}", connect.stderr_tail()))?;

    for (format, _) in &formats {
        server.run("", &format!("CREATE TABLE {format} (LIKE expected, PRIMARY KEY (id))"));
        create_pipeline(&Sql::at(broker.admin()), format)?;
    }
    for changes in ["", include_str!("debezium/changes.sql")] {
        server.run("", changes);
        for (format, _) in &formats {
            await_expected(&server, format)
                .map_err(|error| format!("{error:?}\n{}", connect.stderr_tail()))?;
        }
    }
    Ok(())
}

fn create_pipeline(sql: &Sql, format: &str) -> Tested {
    for (table, columns) in
        [("customers", ""), ("orders", if format == "plain" { DECLARED } else { "" })]
    {
        let options = format!("topic = '{format}.public.{table}', envelope = 'debezium'");
        sql.run(&format!("CREATE TABLE {format}_{table} {columns} WITH ({options})"))?;
    }
    let query = format!("SELECT {COLUMNS}, c.id AS _key {}", from(&format!("{format}_")));
    sql.run(&format!("CREATE PIPELINE {format} AS INSERT INTO DATABASE reports.{format} {query}"))?;
    Ok(())
}

fn await_expected(server: &Server, table: &str) -> Tested {
    let select = format!(
        "SELECT 'lacks ' || r::text FROM (TABLE expected EXCEPT TABLE {table}) r UNION ALL \
         SELECT 'has ' || r::text FROM (TABLE {table} EXCEPT TABLE expected) r"
    );
    eventually("the table is complete", || Ok(server.run("", &select).is_empty()))
        .map_err(|_| format!("the table {table} {:?}", server.run("", &select)).into())
}
