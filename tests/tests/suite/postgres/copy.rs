//! `COPY`: the same statements and bytes against Vltava and PostgreSQL, and the limits of a transaction.

use std::io::{Read, Write};

use postgres::{Client, NoTls};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, eventually, rounds, seed};

use super::sessions::{code, connect, log_in, options, run, used_bytes};
use crate::suite::BINARY;
use crate::suite::databases::server::{Kind, Server};
use crate::suite::security::new_user;
use crate::suite::security::permissions::{Rules, TOPIC, WRITE};

/// Each type, with values in the text format.
const VALUES: [(&str, &[&str]); 15] = [
    ("boolean", &["t", "false", "YES", "0"]),
    ("smallint", &["-32768", " 7 ", "+1"]),
    ("integer", &["2147483647", "0"]),
    ("bigint", &["-9223372036854775808", "3000000000"]),
    ("real", &["0.5", "-1e3"]),
    ("double precision", &["0.1", "1e15", "-0.00001"]),
    ("numeric(12, 2)", &["1", "-0.005", "9999999999.99"]),
    ("text", &["", "\\\\N", "\\\\.", "a,b;c|d", "\"it's\"", "ž\\t\\n\\r\\b\\\\🍺", "NULL", " "]),
    ("date", &["2024-02-29", "1999-12-31"]),
    ("timestamp", &["2024-02-29 08:00", "1969-12-31T23:59:59.5"]),
    ("timestamptz", &["2024-03-01 10:00:00.123456+01", "2000-01-01 00:00"]),
    ("interval", &["1 day 02:30", "-14 months", "PT0.001S"]),
    ("jsonb", &["{\"b\": [1, \"x\\\\n\"], \"a\": null}", "1.5", "[]"]),
    ("uuid", &["A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"]),
    ("text[]", &["{}", "{a,\"b c\",NULL,\"\\\\\"\"}"]),
];

/// Options for both directions.
const FORMATS: [&str; 7] = [
    "",
    "WITH DELIMITER AS '|' NULL AS 'NULL'",
    "(HEADER, DELIMITER ',', NULL '')",
    "CSV HEADER",
    "(FORMAT 'csv', DELIMITER ';', NULL 'NULL', ENCODING 'utf-8')",
    "(FORMAT csv, QUOTE '''', ESCAPE '\\')",
    "CSV QUOTE '|' ESCAPE AS 'a'",
];

/// The options for random data, and the pieces from which that is made.
const INPUTS: [&str; 6] = [
    "",
    "(DELIMITER ',', NULL 'a')",
    "CSV",
    "(FORMAT csv, ESCAPE '\\', NULL 'a')",
    "(FORMAT csv, FORCE_NULL (a), FORCE_NOT_NULL (b))",
    "(FORMAT csv, HEADER)",
];
const PIECES: [&str; 20] = [
    "a", "a", "ž", " ", "\"", "\"\"", "\"a,\n\"", "\"\\\"\"", "\\N", "\\\\", "\\", "\\n", "\\101",
    "\\x4", "\\x", "\\,", ",", "\t", "\r", "\n",
];

/// Statements that may fail, each with its data.
const CASES: [(&str, &[u8]); 16] = [
    ("COPY pairs FROM STDIN", b"a\tb\r\nc\td\r\n\\.\r\n"),
    ("COPY pairs FROM STDIN", b"a\tb\rc\td"),
    ("COPY pairs FROM STDIN", b"a\t\\.b\n"),
    ("COPY pairs FROM STDIN", b"a\t\xff\n"),
    ("COPY pairs FROM STDIN", b"a\t\\0\n"),
    ("COPY pairs FROM STDIN", b"a\t\\303\\xa1\\777\n"),
    ("COPY pairs (b) FROM STDIN CSV", b"\n\"\\.\"\n\\.x\n\\.\n"),
    ("COPY pairs FROM STDIN (HEADER match)", b"a\tb\nc\td\n"),
    ("COPY pairs FROM STDIN (HEADER match)", b"b\ta\nc\td\n"),
    ("COPY pairs FROM STDIN (HEADER match)", b""),
    ("COPY pairs FROM STDIN (FREEZE false, HEADER)", b""),
    ("COPY typed (id) FROM STDIN", b"\\N\n"),
    ("COPY typed (id) FROM STDIN", b"1001\nx\n"),
    ("COPY typed (id, c1) FROM STDIN", b"1001\t40000\n"),
    ("COPY typed (id, c8) FROM STDIN", b"1001\tsoon\n"),
    ("COPY typed (id, c12) FROM STDIN", b"1001\t{\n"),
];

/// Statements that fail before any data is sent. The driver survives that only in a simple query.
const REJECTED: [&str; 15] = [
    "COPY pairs (missing) FROM STDIN",
    "COPY missing FROM STDIN",
    "COPY pairs FROM STDIN (FORMAT xml)",
    "COPY pairs FROM STDIN (COLOR 'red')",
    "COPY pairs FROM STDIN (HEADER, HEADER)",
    "COPY pairs FROM STDIN (HEADER maybe)",
    "COPY pairs FROM STDIN (DELIMITER 'ab')",
    "COPY pairs FROM STDIN (DELIMITER 'n')",
    "COPY pairs FROM STDIN (DELIMITER ',', NULL 'a,b')",
    "COPY pairs FROM STDIN (QUOTE '|')",
    "COPY pairs FROM STDIN CSV DELIMITER '\"'",
    "COPY pairs FROM STDIN CSV FORCE QUOTE a",
    "COPY pairs FROM STDIN CSV FORCE NULL missing",
    "COPY pairs TO STDOUT (FORMAT binary, HEADER)",
    "COPY pairs TO STDOUT (HEADER match)",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(copy_equals_postgresql).needs(&[Kind::Postgres.need()]).takes(6, 80);
    suite.add(copy_that_does_not_complete_writes_nothing).takes(4, 50);
}

/// The number of rows, or the SQLSTATE.
fn copy_in(client: &mut Client, statement: &str, data: &[u8]) -> Result<u64, String> {
    let mut copy = || {
        let mut writer = client.copy_in(statement)?;
        // A message may end anywhere. After an error, `finish` reports it.
        for part in data.chunks(1 + data.len() / 3) {
            _ = writer.write_all(part).and_then(|()| writer.flush());
        }
        writer.finish()
    };
    copy().map_err(|error| code::<()>(Err(error)))
}

fn copy_out(client: &mut Client, statement: &str) -> Tested<Vec<u8>> {
    let mut data = Vec::new();
    let mut reader =
        client.copy_out(statement).map_err(|error| format!("{statement}: {error:?}"))?;
    reader.read_to_end(&mut data).map_err(|error| format!("{statement}: {error:?}"))?;
    Ok(data)
}

/// Connections to Vltava and to PostgreSQL.
struct Both([Client; 2]);

impl Both {
    fn run(&mut self, text: &str) -> Tested {
        self.0.iter_mut().try_for_each(|client| run(client, text).map(drop))
    }

    fn copy_in(&mut self, statement: &str, data: &[u8]) -> Result<u64, String> {
        let [found, expected] = self.0.each_mut().map(|client| copy_in(client, statement, data));
        assert_eq!(found, expected, "{statement} with {}", data.escape_ascii());
        found
    }

    fn copy_out(&mut self, statement: &str) -> Tested<Vec<u8>> {
        let [found, expected] = self.0.each_mut().map(|client| copy_out(client, statement));
        let (found, expected) = (found?, expected?);
        let lines = |data: &[u8]| -> Vec<String> {
            data.split(|byte| *byte == b'\n').map(|line| line.escape_ascii().to_string()).collect()
        };
        for (found, expected) in lines(&found).into_iter().zip(lines(&expected)) {
            assert_eq!(found, expected, "{statement}");
        }
        assert_eq!(found.len(), expected.len(), "{statement}");
        Ok(found)
    }
}

fn copy_equals_postgresql() -> Tested {
    let server = Server::start(Kind::Postgres)?;
    let broker = Broker::start(BrokerOptions::new(BINARY).postgres().set("num.partitions", "2"))?;
    let reference = Client::connect(&server.address("postgres"), NoTls)?;
    let both = &mut Both([connect(&broker, "anyone")?, reference]);
    let random = &mut ChaCha8Rng::seed_from_u64(seed());
    both.run("SET timezone = 'UTC'; CREATE TABLE pairs (a text, b text)")?;
    compare_types(both, random)?;

    for (statement, data) in CASES {
        _ = both.copy_in(statement, data);
    }
    for statement in REJECTED {
        let [found, expected] = both.0.each_mut().map(|it| code(it.batch_execute(statement)));
        assert_eq!(found, expected, "{statement}");
    }
    let mut accepted = 0;
    for _ in 0..rounds(300) {
        let options = INPUTS.choose(random).ok_or("there are no options")?;
        let delimiter = if options.is_empty() { "\t" } else { "," };
        let end = ["\n", "\n", "\r\n"][random.random_range(0..3)];
        let mut data = String::new();
        for separator in
            [delimiter, end, delimiter, end].into_iter().take(random.random_range(1..=4))
        {
            data.extend(
                (0..random.random_range(0..3)).filter_map(|_| PIECES.choose(random).copied()),
            );
            data.push_str(separator);
        }
        let statement = format!("COPY pairs FROM STDIN {options}");
        accepted += u32::from(both.copy_in(&statement, data.as_bytes()).is_ok());
    }
    assert!((rounds(300) / 4..rounds(300) * 3 / 4).contains(&accepted), "{accepted}");
    both.copy_out("COPY (SELECT * FROM pairs ORDER BY a, b) TO STDOUT")?;
    both.copy_out("COPY (SELECT b FROM pairs ORDER BY b) TO STDOUT CSV")?;
    Sql::at(broker.admin()).reject("COPY pairs TO STDOUT", "only the PostgreSQL port has COPY")
}

/// Copies random rows of all types in, and then out and in again in each format.
fn compare_types(both: &mut Both, random: &mut ChaCha8Rng) -> Tested {
    const ROWS: u64 = 40;
    let columns: Vec<_> = (0..).zip(VALUES).map(|(at, (ty, _))| format!("c{at} {ty}")).collect();
    let definition = format!("(id integer PRIMARY KEY, {})", columns.join(", "));
    both.run(&format!("CREATE TABLE typed {definition}; CREATE TABLE again {definition}"))?;
    let mut data = Vec::<u8>::new();
    for id in 0..ROWS {
        let value = |(_, all): (&str, &[&'static str])| {
            all.get(random.random_range(0..=all.len())).copied().unwrap_or("\\N")
        };
        writeln!(data, "{id}\t{}", VALUES.map(value).join("\t"))?;
    }
    assert_eq!(both.copy_in("COPY typed FROM STDIN", &data), Ok(ROWS));

    let export = |table: &str, options: &str| {
        format!("COPY (SELECT * FROM {table} ORDER BY id) TO STDOUT {options}")
    };
    for options in FORMATS {
        let data = both.copy_out(&export("typed", options))?;
        both.run("DELETE FROM again")?;
        assert_eq!(both.copy_in(&format!("COPY again FROM STDIN {options}"), &data), Ok(ROWS));
        both.copy_out(&export("again", ""))?;
    }
    for options in
        ["(FORMAT binary)", "CSV HEADER FORCE QUOTE *", "(FORMAT csv, FORCE_QUOTE (id, c7))"]
    {
        both.copy_out(&export("typed", options))?;
    }
    both.copy_out("COPY pairs TO STDOUT WITH BINARY").map(drop)
}

fn copy_that_does_not_complete_writes_nothing() -> Tested {
    const COPY: &str = "COPY t FROM STDIN";
    let broker = Broker::start(options())?;
    let (user, mut client) = log_in(&broker)?;
    run(&mut client, "CREATE TABLE t (id integer PRIMARY KEY, note text)")?;
    let rows = |count: usize, bytes: usize| -> Vec<u8> {
        (0..count).flat_map(|id| format!("{id}\t{}\n", "x".repeat(bytes)).into_bytes()).collect()
    };
    let memory =
        || Tested::Ok(used_bytes(&broker, "sql_sessions")? + used_bytes(&broker, "queries")?);

    // The data is too large, and then the records of the transaction are.
    let large = rows(10, 100_000);
    let mut writer = client.copy_in(COPY)?;
    _ = (0..20).try_for_each(|_| writer.write_all(&large));
    assert_eq!(code(writer.finish()), "54000");
    run(&mut client, "BEGIN")?;
    let failure = (0..20).find_map(|_| copy_in(&mut client, COPY, &large).err());
    assert_eq!(failure.as_deref(), Some("54000"));
    run(&mut client, "ROLLBACK")?;

    // A writer that is dropped sends `CopyFail`.
    client.copy_in(COPY)?.write_all(&large)?;
    run(&mut client, "SELECT 1")?;
    eventually("the memory is returned", || Ok(memory()? < 100_000.0))?;

    let token = client.cancel_token();
    let mut writer = client.copy_in(COPY)?;
    writer.write_all(&large)?;
    eventually("the data is charged", || {
        // The driver sends only while it writes.
        writer.write_all(b"1\tx\n")?;
        writer.flush()?;
        Ok(memory()? > 1_000_000.0)
    })?;
    token.cancel_query(NoTls)?;
    eventually("the stalled statement ends", || Ok(memory()? < 100_000.0))?;
    assert_eq!(code(writer.finish()), "57014");

    // The check of the keys needs the permission to read, and the client learns that before it sends data.
    let writing_user = new_user(&broker)?;
    Rules::of(&broker, &writing_user)?.allow(TOPIC, WRITE)?;
    assert_eq!(code(connect(&broker, &writing_user)?.batch_execute(COPY)), "42501");

    run(&mut client, "BEGIN READ ONLY")?;
    assert_eq!(code(client.batch_execute(COPY)), "25006");
    run(&mut client, "ROLLBACK")?;

    let mut writer = client.copy_in(COPY)?;
    writer.write_all(b"1\tx\n")?;
    Rules::of(&broker, &user)?.deny(TOPIC, WRITE)?;
    assert_eq!(code(writer.finish()), "42501");
    assert_eq!(code(client.batch_execute(COPY)), "42501");
    assert!(copy_out(&mut client, "COPY t TO STDOUT")?.is_empty());
    Ok(())
}
