//! What a tenant can hold in sessions of the PostgreSQL port: cursors, writes and prepared statements;
//! and what it can store there: views.

use postgres::{Client, NoTls};
use vltava_tests::harness::{Broker, RawClient, Tested, requests};

use super::super::PASSWORD;
use super::attacks::Tenant;

/// Each limit is far below this number of requests, even on the largest node.
const GRANTED_MAX: usize = 2_000;
/// Insufficient resources, no memory, and a limit of the program.
const REJECTIONS: [&str; 3] = ["53000", "53200", "54000"];

/// Takes all that the hostile tenant can get, and checks that the other one is served meanwhile.
pub(super) fn reach_limits(broker: &Broker, hostile: &Tenant, honest: &Tenant) -> Tested {
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "rows", 1, &[])?;
    let insert = format!("INSERT INTO \"{topic}\" (note) VALUES ($1)");
    let select = format!("SELECT note::text FROM \"{topic}\"");
    let (mut reader, mut writer) = (connect(broker, hostile)?, connect(broker, hostile)?);
    exhaust("cursors", |number| {
        reader
            .batch_execute(&format!("DECLARE c{number} CURSOR WITH HOLD FOR {select} EMIT CHANGES"))
    })?;
    let long = format!("{select} WHERE note <> '{}'", " ".repeat(50_000));
    exhaust("views", |number| writer.batch_execute(&format!("CREATE VIEW v{number} AS {long}")))?;
    // Rows of this size are rejected without a wait for memory.
    let note = "x".repeat(400_000);
    writer.batch_execute("BEGIN")?;
    exhaust("uncommitted rows", |_| writer.execute(insert.as_str(), &[&note]))?;
    let long = format!("SELECT '{}'", " ".repeat(10_000));
    let _kept = exhaust("prepared statements", |_| reader.prepare(&long))?;

    let mut client = connect(broker, honest)?;
    client.execute(insert.as_str(), &[&"honest"])?;
    client.batch_execute(&format!("CREATE VIEW honest AS {select}"))?;
    assert_eq!(client.query_one("SELECT note FROM honest", &[])?.get::<_, &str>(0), "honest");
    Ok(())
}

fn connect(broker: &Broker, tenant: &Tenant) -> Tested<Client> {
    let url = format!("postgres://{}:{PASSWORD}@{}/vltava", tenant.user, broker.postgres()?);
    Ok(Client::connect(&url, NoTls)?)
}

/// Repeats a request until a limit rejects it, and returns what was granted.
fn exhaust<T>(
    name: &str,
    mut request: impl FnMut(usize) -> Result<T, postgres::Error>,
) -> Tested<Vec<T>> {
    let mut granted = Vec::new();
    while granted.len() < GRANTED_MAX {
        match request(granted.len()) {
            Ok(value) => granted.push(value),
            Err(error) => {
                let is_limit = error.code().is_some_and(|it| REJECTIONS.contains(&it.code()));
                if !is_limit || granted.is_empty() {
                    return Err(format!("{name}: {error:?}").into());
                }
                println!("{name}: {} granted", granted.len());
                return Ok(granted);
            }
        }
    }
    Err(format!("{name} have no limit").into())
}
