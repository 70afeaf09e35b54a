"""Runs a query of `vltava-benches queries` in DuckDB, and prints its times and rows as JSON.

Usage: query.py DIRECTORY SQL. The query runs twice, and only the second run counts.
"""

import json
import os
import sys
import time

import duckdb

COLUMNS = {
    "orders": {
        "id": "bigint", "customer": "text", "region": "text", "amount": "bigint", "quantity": "int",
        "status": "text", "url": "text", "note": "text", "created_ms": "bigint",
    },
    "customers": {"customer": "text", "region": "text", "balance": "bigint"},
    "regions": {"region": "text", "zone": "text"},
}

os.chdir(sys.argv[1])
database = duckdb.connect(config={"threads": len(os.sched_getaffinity(0))})
database.execute("SET enable_progress_bar = false")
for name, columns in COLUMNS.items():
    source = f"read_json('{name}.jsonl', format = 'newline_delimited', columns = {columns})"
    database.execute(f"CREATE VIEW {name} AS SELECT * FROM {source}")

for _ in range(2):
    wall, cpu = time.perf_counter(), time.process_time()
    rows = database.execute(sys.argv[2]).fetchall()
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu

rows = ["|".join(map(str, row)) for row in rows]
json.dump({"wall": wall, "cpu": cpu, "rows": rows}, sys.stdout)
