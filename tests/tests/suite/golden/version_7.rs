//! The state that needs cluster version 7 and dialect 3, which the archives before release 1.2 lack: typed
//! tables, a plain view, materialized views, and the operators that only this dialect plans.

use vltava_tests::harness::Tested;

use super::site::Site;
use super::version_6::execute;

/// The table that most views read.
pub(super) const ITEMS: &str = "items";
/// The topics whose settings are listed. The second half drops the last one.
pub(super) const CONFIGURED: [&str; 3] = [ITEMS, "zones", "dropped"];
/// The tables and the materialized views whose rows are listed.
pub(super) const TABLES: [&str; 8] =
    [ITEMS, "regions", "copies", "zones", "overall", "periods", "typed", "inverse"];
/// The output of a pipeline that has the input of the other [`pipelines`](super::pipelines).
pub(super) const STREAM: &str = "kinds";

const FIRST_HALF: [&str; 15] = [
    "CREATE TABLE regions (id int PRIMARY KEY, zone varchar(10) NOT NULL DEFAULT 'north')",
    "CREATE TABLE items (id bigint PRIMARY KEY, region int, price numeric(12, 2), added date, \
     sold timestamptz, term interval, ref uuid, tags text[], doc jsonb)",
    "CREATE TABLE copies (id bigint PRIMARY KEY, half bigint, due date)",
    "CREATE TABLE dropped (id int)",
    "INSERT INTO regions VALUES (1, 'north'), (2, 'south')",
    "INSERT INTO items VALUES \
     (1, 1, 19.90, '2026-01-31', '2026-01-01 12:00+01', '1 year', NULL, '{new}', '1'), \
     (2, 1, 5, '2026-02-01', '2026-01-02 00:00Z', '1 month', \
      'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{red,old}', '[true]'), \
     (3, 2, 0, '2026-03-01', NULL, '1 year', NULL, '{}', NULL), \
     (5, 3, 40, '2026-01-01', NULL, '1 year', NULL, NULL, NULL)",
    "CREATE VIEW priced AS SELECT id, region, price, id / 2 AS half, added + 30 AS due FROM items",
    "CREATE MATERIALIZED VIEW zones AS SELECT zone, count(*) AS n, sum(price) AS total \
     FROM priced p JOIN regions r ON p.region = r.id GROUP BY zone",
    "CREATE MATERIALIZED VIEW overall AS SELECT sum(total) AS total, sum(n) AS n FROM zones",
    "CREATE MATERIALIZED VIEW terms WITH (partitions = 2) AS SELECT term, min(added) AS added, \
     count(DISTINCT region) AS regions, array_agg(id ORDER BY id) AS ids FROM items GROUP BY term",
    // A listing has only the first partition of a topic.
    "CREATE MATERIALIZED VIEW periods WITH (partitions = 1) AS SELECT * FROM terms",
    "CREATE MATERIALIZED VIEW typed AS \
     SELECT id, sold + term AS ends, ref, tags[1] AS tag, doc -> 0 AS head FROM items",
    // One row fails until the second half corrects it.
    "CREATE MATERIALIZED VIEW inverse WITH (on_error = 'skip') AS \
     SELECT id, round(100 / price, 1) AS ratio FROM items",
    "CREATE PIPELINE kinds AS INSERT INTO kinds SELECT window_end, count(DISTINCT n) AS kinds \
     FROM HOP(events, at, INTERVAL '1 minute', INTERVAL '2 minutes') GROUP BY window_end",
    "FLUSH overall",
];

/// Each statement needs the stored declarations, and its results need the stored state of the views.
const SECOND_HALF: [&str; 7] = [
    "UPDATE items SET price = 8, region = 1 WHERE id = 3",
    "DELETE FROM items WHERE price = 19.9",
    "UPDATE regions SET zone = 'west' WHERE id = 1",
    "INSERT INTO regions (id) VALUES (3)",
    "INSERT INTO copies SELECT id, half, due FROM priced",
    "DROP TABLE IF EXISTS dropped",
    "FLUSH overall",
];

pub(super) fn begin(site: &Site) -> Tested {
    FIRST_HALF.into_iter().try_for_each(|statement| execute(site, statement))
}

pub(super) fn complete(site: &Site) -> Tested {
    SECOND_HALF.into_iter().try_for_each(|statement| execute(site, statement))
}
