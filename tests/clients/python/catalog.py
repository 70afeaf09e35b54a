"""Prints what a tool finds in the catalog of the server that the PG* variables name.

    catalog.py sqlalchemy|django|pgcli|asyncpg|pandas|ibis|adbc|odbc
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

    from django.db import models

    class Customer(models.Model):
        id = models.BigIntegerField(primary_key=True)
        name = models.TextField()
        rank = models.SmallIntegerField()

        class Meta:
            app_label, db_table = "shop", "customers"

    Customer.objects.bulk_create([Customer(id=3, name="Cy", rank=1), Customer(id=4, name="Di", rank=2)])
    Customer.objects.create(id=5, name="Ed", rank=3)
    customer = Customer.objects.get(pk=3)
    customer.name = "Cyril"
    customer.save()
    show("updated", Customer.objects.filter(name__icontains="D").update(rank=models.F("rank") + 10))
    show("deleted", Customer.objects.filter(rank__gt=12).delete())
    show("page", list(Customer.objects.order_by("id").values_list()[1:4]))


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
    show("rows", [list(result[1]) for result in executor.run("SELECT * FROM prices")])


def use_asyncpg():
    import asyncio
    import uuid

    import asyncpg

    async def run():
        connection = await asyncpg.connect()
        # It reads the catalog when it first sees the type of an array.
        show("parameter", await connection.fetch("SELECT name FROM customers WHERE id = ANY($1) ORDER BY id", [2, 1]))
        show("result", await connection.fetch("SELECT ARRAY[price], $1::uuid[] AS tokens FROM prices", [uuid.UUID(int=7)]))
        show("names", await connection.fetch("SELECT array_agg(relname ORDER BY relname) FROM pg_class WHERE relnamespace = 2200"))
        await connection.close()

    asyncio.run(run())


def use_pandas():
    import pandas
    import sqlalchemy

    engine = sqlalchemy.create_engine("postgresql+psycopg://")
    frame = pandas.read_sql_table("Lines", engine)
    show("table", frame.to_csv())
    frame["sold"] = pandas.Timestamp("2025-06-01 12:00", tz="UTC")
    for if_exists in ["fail", "append", "replace", "append"]:
        frame.to_sql("copied", engine, index=False, if_exists=if_exists)
        show(if_exists, pandas.read_sql_table("copied", engine).to_csv())


def use_ibis():
    import ibis

    connection = ibis.postgres.connect(port=int(os.environ["PGPORT"]))
    show("database", [connection.current_catalog, connection.current_database])
    show("tables", sorted(connection.list_tables()))
    for name in NAMES:
        show(name, connection.table(name).schema())
    customers, prices = connection.table("customers"), connection.table("prices")
    joined = customers.join(prices, customers.id == prices.item)
    show("rows", joined.group_by("name").aggregate(total=joined.price.sum()).order_by("name").to_pyarrow().to_pylist())


def use_adbc():
    from adbc_driver_postgresql import dbapi

    with dbapi.connect("postgresql://") as connection, connection.cursor() as cursor:
        [database] = connection.adbc_get_objects(catalog_filter="vltava", db_schema_filter="public").read_all().to_pylist()
        [schema] = database["catalog_db_schemas"]
        for table in sorted(schema["db_schema_tables"], key=lambda table: table["table_name"]):
            show("object", table)
        for name in NAMES:
            show(name, connection.adbc_get_table_schema(name))
        cursor.execute('SELECT * FROM "Lines"')
        show("rows", cursor.fetch_arrow_table())
        cursor.execute("SELECT name, tags, active, joined FROM customers WHERE id = $1", [2])
        show("parameter", cursor.fetch_arrow_table())


def use_odbc():
    import pyodbc

    options = {"Servername": "HOST", "Port": "PORT", "Database": "DATABASE", "UID": "USER", "PWD": "PASSWORD", "SSLmode": "SSLMODE"}
    options = {option: os.environ[f"PG{name}"] for option, name in options.items()}
    with pyodbc.connect(Driver="PostgreSQL Unicode", **options) as connection:
        cursor = connection.cursor()
        show("tables", cursor.tables(schema="public").fetchall())
        for name in NAMES:
            # The driver appends columns of its own, with OIDs.
            show(f"columns of {name}", [row[:18] for row in cursor.columns(name)])
            for part in ["primaryKeys", "foreignKeys", "statistics"]:
                show(f"{part} of {name}", getattr(cursor, part)(name).fetchall())
        cursor.execute('INSERT INTO "Lines" VALUES (?, ?, ?, ?, NULL)', "Brno", 2, 1, 7)
        connection.commit()
        show("rows", cursor.execute('SELECT * FROM "Lines" WHERE "Item" = ? ORDER BY "order"', 1).fetchall())
        show("types", [column[:2] for column in cursor.description])


globals()[f"use_{sys.argv[1]}"]()
