"""Prints what a tool finds in the catalog of the server that the PG* variables name.

    catalog.py sqlalchemy|django|pgcli|asyncpg
"""

import os
import sys

NAMES = ["customers", "Lines", "prices", "totals"]


def show(title, value):
    print(">", title)
    print(value)


def use_sqlalchemy():
    import sqlalchemy

    for driver in ["psycopg", "psycopg2"]:
        engine = sqlalchemy.create_engine(f"postgresql+{driver}://")
        inspector = sqlalchemy.inspect(engine)
        for kind in ["schema", "table", "view", "materialized_view", "sequence", "temp_table"]:
            show(kind, sorted(getattr(inspector, f"get_{kind}_names")()))
        show("types", [inspector.get_enums(), inspector.get_domains()])
        for name in NAMES:
            for part in "columns pk_constraint foreign_keys indexes unique_constraints check_constraints table_comment table_options".split():
                show(f"{part} of {name}", getattr(inspector, f"get_{part}")(name))
        show("definition", "price" in inspector.get_view_definition("prices"))
        metadata = sqlalchemy.MetaData()
        metadata.reflect(engine, schema="public", views=True)
        for name, table in sorted(metadata.tables.items()):
            show(name, sqlalchemy.schema.CreateTable(table).compile(engine))
        with engine.connect() as connection:
            show("rows", connection.execute(metadata.tables["public.Lines"].select()).all())


def use_django():
    import django
    from django.conf import settings
    from django.core.management import call_command

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}})
    django.setup()
    call_command("inspectdb", "--include-views")


def use_pgcli():
    from pgcli.pgexecute import PGExecute

    executor = PGExecute(*(os.environ[f"PG{name}"] for name in ["DATABASE", "USER", "PASSWORD", "HOST", "PORT"]))
    show("path", executor.search_path())
    show("schemas", "public" in executor.schemata())
    show("databases", "vltava" in executor.databases())
    for part in ["tables", "views", "table_columns", "view_columns", "datatypes"]:
        show(part, [row for row in getattr(executor, part)() if row[0] == "public"])
    show("keys", list(executor.foreignkeys()))
    show("functions", [function for function in executor.functions() if function.schema_name == "public"])


def use_asyncpg():
    import asyncio
    import uuid

    import asyncpg

    async def run():
        connection = await asyncpg.connect()
        # It reads the catalog when it first sees the type of an array.
        show("parameter", await connection.fetch("SELECT name FROM customers WHERE id = ANY($1) ORDER BY id", [2, 1]))
        show("result", await connection.fetch("SELECT ARRAY[price], $1::uuid[] AS tokens FROM prices", [uuid.UUID(int=7)]))
        await connection.close()

    asyncio.run(run())


globals()[f"use_{sys.argv[1]}"]()
