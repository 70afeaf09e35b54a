"""Prints what psycopg, asyncpg or pandas gets from the server that the PG* variables name.

    postgres.py psycopg|asyncpg|pandas < statements.sql
"""

import asyncio
import sys
from contextlib import contextmanager
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from io import BytesIO

import psycopg
from psycopg.types.json import Jsonb

INSERT = "INSERT INTO notes VALUES (%s, %s)"
SOLD = datetime(2025, 6, 1, 12, 0, 0, 7, timezone(timedelta(hours=2)))
ITEM = ["'); -- ž", True, 7, 70000, Decimal("-10000.005"), 0.1, date(1990, 1, 2), datetime(2025, 1, 2, 3, 4), SOLD]
ITEM += [timedelta(days=2, microseconds=5), Jsonb({"a": ["ž", 1.5]})]


@contextmanager
def step(name):
    print(">", name)
    try:
        yield
    except Exception as error:
        print(name, repr(error), file=sys.stderr)
        # pandas and SQLAlchemy wrap the error of the driver.
        while error.__cause__:
            error = error.__cause__
        print("error", getattr(error, "sqlstate", None) or error.pgcode)


def show(connection, statement, arguments=None, **options):
    with step(statement):
        cursor = connection.execute(statement, arguments, **options)
        if cursor.description:
            print([(column.name, column.type_code) for column in cursor.description])
            print(*cursor.fetchall(), sep="\n")
        print(cursor.statusmessage)


def use_psycopg(statements):
    with psycopg.connect(autocommit=True) as connection:
        for key, mark in [(10, "%t"), (11, "%b")]:
            for statement in statements:
                show(connection, statement, binary=mark == "%b")
            show(connection, f"INSERT INTO items VALUES ({', '.join([mark] * 12)})", [key, *ITEM])
            for wanted in [key, 4, None]:
                show(connection, f"SELECT * FROM items WHERE id = {mark}", [wanted], prepare=True)
            show(connection, f"SELECT id FROM items WHERE id = ANY({mark}) ORDER BY id LIMIT {mark}", [[3, 1, key], 2])
            show(connection, f"SELECT id FROM items WHERE sold = {mark} AND name = {mark}", [SOLD, ITEM[0]])
            show(connection, f"DELETE FROM items WHERE id = {mark}", [key])
        with step("a nested transaction is rolled back"), connection.transaction():
            connection.cursor().executemany(INSERT, [(key, "committed") for key in range(8)])
            with connection.transaction(force_rollback=True):
                connection.execute(INSERT, (20, "rolled back"))
        with step("a copy"), connection.cursor() as cursor:
            with cursor.copy("COPY items FROM STDIN") as copy:
                copy.write_row([12, *ITEM])
            with cursor.copy("COPY (SELECT * FROM items WHERE id > %s ORDER BY id) TO STDOUT", [2]) as copy:
                print(*copy.rows(), cursor.statusmessage, sep="\n")
        with step("a batch fails"):
            connection.cursor().executemany(INSERT, [("21", "valid"), ("x", "invalid"), ("22", "skipped")])
    with psycopg.connect() as connection:
        with step("a named cursor"), connection.cursor("notes") as cursor:
            cursor.execute("SELECT * FROM notes WHERE id > %s ORDER BY id", [2])
            print(cursor.fetchone(), cursor.fetchmany(2), list(cursor))
        show(connection, "SELECT 1 / 0")
        print(connection.info.transaction_status.name)
        connection.rollback()
        print(connection.info.transaction_status.name)


async def use_pool(statements):
    import asyncpg

    # The pool resets its only connection after each of these calls.
    async with asyncpg.create_pool(min_size=1, max_size=1) as pool:
        for statement in statements:
            with step(statement):
                print([tuple(row) for row in await pool.fetch(statement)])
        with step("a write"):
            print(await pool.execute("INSERT INTO notes VALUES ($1, $2)", 1, "pool"), await pool.fetch("SELECT * FROM notes"))
        with step("a copy"):
            data = BytesIO()
            print(await pool.copy_to_table("notes", source=BytesIO(b'2,"a,b"\n3,\n'), format="csv"))
            print(await pool.copy_from_query("SELECT * FROM notes ORDER BY id", output=data, header=True), data.getvalue())
        with step("a setting ends with its use of the connection"):
            print(await pool.fetchval("SELECT set_config($1, $2, $3)", "lock_timeout", "5s", False))
            print(await pool.fetchval("SHOW lock_timeout"))


def use_asyncpg(statements):
    asyncio.run(use_pool(statements))


def use_pandas(statements):
    import pandas
    import sqlalchemy

    for driver in ["psycopg", "psycopg2"]:
        engine = sqlalchemy.create_engine(f"postgresql+{driver}://", pool_pre_ping=True)
        queries = [(statement, None) for statement in statements if statement.startswith(("SELECT", "WITH"))]
        queries.append((sqlalchemy.text("SELECT id FROM items WHERE id = :id AND sold < :sold"), {"id": 1, "sold": SOLD}))
        for query, arguments in queries:
            with step(query):
                frame = pandas.read_sql(query, engine, params=arguments)
                print(list(map(str, frame.dtypes)), frame.to_csv())
        with step("chunks"), engine.connect().execution_options(stream_results=True) as connection:
            print([len(chunk) for chunk in pandas.read_sql_query("SELECT * FROM sales", connection, chunksize=3)])
        with step("tables"):
            print([sqlalchemy.inspect(engine).has_table(name) for name in ["items", "missing"]])


{"psycopg": use_psycopg, "asyncpg": use_asyncpg, "pandas": use_pandas}[sys.argv[1]](sys.stdin.read().splitlines())
