-- What the tools that inspect a schema find on both servers.
CREATE TABLE customers (
  id bigint PRIMARY KEY, name text NOT NULL DEFAULT 'n''a', token uuid DEFAULT gen_random_uuid(),
  tags text[], active boolean DEFAULT true, rank smallint DEFAULT 0, weight double precision,
  joined date, opens timestamp, seen timestamptz DEFAULT now(), waits interval, details jsonb,
  country varchar(2) DEFAULT 'cz', city varchar
);
CREATE TABLE "Lines" (note varchar(20), "order" integer, "Item" bigint, price numeric(12, 2) NOT NULL, share numeric, PRIMARY KEY ("Item", "order"));
INSERT INTO customers (id, name) VALUES (1, 'Ada'), (2, 'Bob');
INSERT INTO "Lines" VALUES ('Praha', 1, 1, 12.5, 0.5);
CREATE VIEW prices AS SELECT "Item" AS item, price, note FROM "Lines";
CREATE MATERIALIZED VIEW totals AS SELECT name, country, sum(price)::numeric(14, 2) AS total FROM customers JOIN prices ON item = id GROUP BY name, country;
