//! Idle cursors and transactions: what they hold, and that other queries run beside them.

use postgres::Client;
use vltava_tests::harness::{Broker, Suite, Tested, eventually, until};

use super::sessions::{code, log_in, options, run, used_bytes};

/// The cursors of one user.
const IDLE_MAX: usize = 10;
const MIB: f64 = 1_048_576.0;

pub(super) fn add(suite: &mut Suite) {
    suite.add(idle_cursors_block_only_further_cursors).takes(4, 30);
    suite.add(smallest_node_runs_a_query_beside_changes_and_cursors).takes(14, 10);
    suite.add(changes_with_a_large_state_give_way_to_a_query).takes(3, 50);
}

fn start(mib: u64) -> Tested<(Broker, Client)> {
    let broker = Broker::start(options().set("memory.bytes", &(mib << 20).to_string()))?;
    let (_, mut client) = log_in(&broker)?;
    run(&mut client, "CREATE TABLE t (id integer PRIMARY KEY)")?;
    let rows: Vec<_> = (1..=300).map(|id| format!("({id})")).collect();
    run(&mut client, &format!("INSERT INTO t VALUES {}", rows.join(", ")))?;
    Ok((broker, client))
}

/// Opens a cursor over rows of about this size, and fetches the first one.
fn open(client: &mut Client, name: &str, bytes: usize, rest: &str) -> Tested {
    let query = format!("SELECT id, repeat('x', {bytes} + id) FROM t {rest}");
    run(client, &format!("DECLARE {name} CURSOR WITH HOLD FOR {query}; FETCH {name}")).map(drop)
}

fn idle_cursors_block_only_further_cursors() -> Tested {
    let (broker, mut client) = start(8192)?;
    // The first is idle before its scan has ended, and the second before a large row.
    open(&mut client, "early", 20_000, "")?;
    open(&mut client, "large", 200_000, "WHERE id <= 2 ORDER BY id")?;
    for number in 2..IDLE_MAX {
        open(&mut client, &format!("c{number}"), 1_000, "ORDER BY id")?;
    }
    assert_eq!(run(&mut client, "SELECT count(*) FROM t")?, ["300"]);
    eventually("all cursors are idle", || Ok(used_bytes(&broker, "queries")? < 1.0))?;
    assert!(used_bytes(&broker, "sql_sessions")? > 5.0 * MIB);

    // A further cursor waits, also if it is the portal of a driver. Other queries do not.
    let late =
        "SET LOCAL statement_timeout = 600; DECLARE late CURSOR WITH HOLD FOR SELECT id FROM t";
    assert_eq!(code(client.batch_execute(late)), "57014");
    let mut transaction = client.transaction()?;
    let portal = transaction.bind("SELECT id FROM t", &[])?;
    transaction.batch_execute("SET LOCAL statement_timeout = 600")?;
    assert_eq!(code(transaction.query_portal(&portal, 1)), "57014");
    drop(portal);
    transaction.rollback()?;
    assert_eq!(run(&mut client, "SELECT count(*) FROM t")?, ["300"]);
    let catalog = "SELECT relname FROM pg_class WHERE relname = 't'";
    assert_eq!(run(&mut client, catalog)?, ["t"]);

    run(&mut client, "CLOSE c2")?;
    open(&mut client, "late", 1_000, "ORDER BY id")?;
    assert_eq!(run(&mut client, "FETCH ALL FROM early")?.len(), 299);
    assert_eq!(run(&mut client, "FETCH ALL FROM large")?, [format!("2 {}", "x".repeat(200_002))]);

    // An open transaction ends its session, and so all cursors. Without one, the limit does not apply.
    run(&mut client, "SET idle_in_transaction_session_timeout = 1")?;
    eventually("the last cursor is idle", || Ok(used_bytes(&broker, "queries")? < 1.0))?;
    assert_eq!(run(&mut client, "SELECT 1")?, ["1"]);
    // The client may read the end of the session together with the response.
    if let Err(error) = client.batch_execute("BEGIN") {
        assert!(
            error.is_closed() || error.code().is_some_and(|it| it.code() == "25P03"),
            "{error:?}"
        );
    }
    eventually("the memory is returned", || Ok(used_bytes(&broker, "sql_sessions")? < 1.0))?;
    assert!(client.batch_execute("COMMIT").is_err());
    Ok(())
}

/// Its memory allows a user only one running query.
fn smallest_node_runs_a_query_beside_changes_and_cursors() -> Tested {
    let (_broker, mut client) = start(512)?;
    open(&mut client, "small", 1_000, "")?;

    // This one is too large to become idle. A short wait for it does not cancel it.
    open(&mut client, "large", 30_000, "ORDER BY id")?;
    // If `DECLARE` did not wait too, a later `TRUNCATE` could overtake its query.
    for start in ["", "DECLARE late CURSOR WITH HOLD FOR"] {
        let waiting = format!("SET LOCAL statement_timeout = 600; {start} SELECT count(*) FROM t");
        assert_eq!(code(client.batch_execute(&waiting)), "57014", "{start}");
    }
    assert_eq!(run(&mut client, "SELECT relname FROM pg_class WHERE relname = 't'")?, ["t"]);
    assert_eq!(run(&mut client, "FETCH 20 FROM large")?.len(), 20);
    assert_eq!(run(&mut client, "SELECT count(*) FROM t")?, ["300"]);
    assert_eq!(code(client.batch_execute("FETCH ALL FROM large")), "53000");

    let changes = "CURSOR WITH HOLD FOR SELECT id FROM t WHERE id > 300 EMIT CHANGES";
    run(&mut client, &format!("DECLARE one {changes}; DECLARE two {changes}"))?;
    assert_eq!(run(&mut client, "SELECT count(*) FROM t")?, ["300"]);

    // Such a cursor does not hold up the changes either.
    open(&mut client, "again", 30_000, "ORDER BY id")?;
    run(&mut client, "INSERT INTO t VALUES (301)")?;
    for fetch in ["FETCH one", "FETCH two"] {
        assert_eq!(until(fetch, || Ok(run(&mut client, fetch)?.pop()))?, "301 301 f");
    }
    assert_eq!(code(client.batch_execute("FETCH ALL FROM again")), "53000");
    assert_eq!(run(&mut client, "FETCH ALL FROM small")?.len(), 299);

    // While the changes wait for this write, they leave it the memory for its rows.
    run(&mut client, "CREATE TABLE notes (id integer PRIMARY KEY, note text)")?;
    run(&mut client, "INSERT INTO notes SELECT id, repeat('x', 3000 + id) FROM t")?;
    Ok(())
}

fn changes_with_a_large_state_give_way_to_a_query() -> Tested {
    let (_broker, mut client) = start(512)?;
    let changes = "SELECT id % 300, length(max(repeat('x', 30000 + id))) FROM t \
                   GROUP BY 1 HAVING count(*) > 1 EMIT CHANGES";
    run(&mut client, &format!("DECLARE pairs CURSOR WITH HOLD FOR {changes}"))?;
    for (id, change) in [(301, "1 30301 1 f"), (302, "2 30302 2 f")] {
        run(&mut client, &format!("INSERT INTO t VALUES ({id})"))?;
        assert_eq!(until("a change", || Ok(run(&mut client, "FETCH pairs")?.pop()))?, change);
        assert_eq!(run(&mut client, "SELECT count(*) FROM t")?, [id.to_string()]);
    }
    Ok(())
}
