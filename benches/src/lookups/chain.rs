//! The time until a user reads their own write through an idle chain of three materialized views.

use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;
use vltava_kit::Tested;

use super::execute;

const CHAIN: [&str; 5] = [
    "CREATE TABLE items (id bigint PRIMARY KEY, kind bigint, amount bigint)",
    "CREATE INDEX ON items",
    "CREATE MATERIALIZED VIEW kept AS SELECT id, kind, amount FROM items WHERE amount > 0",
    "CREATE MATERIALIZED VIEW counts AS SELECT kind, count(*) AS n FROM kept GROUP BY kind",
    "CREATE MATERIALIZED VIEW results AS SELECT kind, 2 * n AS twice FROM counts",
];
const INSERT: &str = "INSERT INTO items VALUES ($1, 0, 1)";
const LOOKUP: &str = "SELECT twice FROM results WHERE kind = 0";
/// The pause before each write, in which the views become idle.
const PAUSE: Duration = Duration::from_millis(30);
const WARM_UP: u32 = 10;

/// Creates the chain. Returns the times from the start of each `INSERT` until the next lookup has its result,
/// and the times of those lookups alone.
pub(super) fn measure(client: &mut Client, samples: u32) -> Tested<(Vec<Duration>, Vec<Duration>)> {
    CHAIN.iter().try_for_each(|sql| execute(client, sql))?;
    let failed = |error: postgres::Error| format!("in the chain of views: {error:?}");
    let insert = client.prepare(INSERT).map_err(failed)?;
    let lookup = client.prepare(LOOKUP).map_err(failed)?;
    let (mut totals, mut reads) = (Vec::new(), Vec::new());
    for id in 1..=i64::from(WARM_UP + samples) {
        thread::sleep(PAUSE);
        let begun = Instant::now();
        client.execute(&insert, &[&id]).map_err(failed)?;
        let committed = Instant::now();
        let twice: i64 = client.query_one(&lookup, &[]).map_err(failed)?.try_get(0)?;
        if twice != 2 * id {
            return Err(format!("the lookup after row {id} returns {twice}").into());
        }
        if id > i64::from(WARM_UP) {
            totals.push(begun.elapsed());
            reads.push(committed.elapsed());
        }
    }
    Ok((totals, reads))
}
