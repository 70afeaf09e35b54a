-- The tables that each client finds on both servers.
CREATE TABLE items (
  id bigint PRIMARY KEY, name text, active boolean, shelf smallint, stock integer, price numeric(12, 2), weight double precision,
  added date, opens timestamp, sold timestamptz, lasts interval, details jsonb
);
INSERT INTO items VALUES
  (1, 'tea', true, 1, 20, 12.5, 0.25, '2024-02-29', '2024-02-29 08:00', '2024-03-01 10:00:00.123456+01', '1 day 02:30', '{"a": [1, "x"], "b": true}'),
  (2, 'Plzeň ''\ "🍺"', false, -32768, -2147483648, -0.01, -1500, '1999-12-31', '1969-12-31 23:59:59.5', '1999-12-31 23:59:59Z', '-14 months', '1.5'),
  (9223372036854775807, '', true, 1, 2147483647, 10000, 0, '9999-12-31', '2000-01-01 00:00', '2000-01-01 00:00Z', '0.001 seconds', '[]');
INSERT INTO items (id) VALUES (3);
CREATE INDEX ON items (id);

CREATE TABLE sales (shop text, item bigint, amount integer, PRIMARY KEY (shop, item));
INSERT INTO sales VALUES ('Brno', 1, 3), ('Brno', 2, 4), ('Praha', 1, 5), ('Praha', 7, NULL);
CREATE INDEX ON sales USING btree (shop, item);

CREATE TABLE public.notes (id integer PRIMARY KEY, note text);
