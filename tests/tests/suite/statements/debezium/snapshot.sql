-- The database before Debezium starts.
CREATE TABLE customers (id int PRIMARY KEY, name text NOT NULL, tier text DEFAULT 'basic', notes text);
ALTER TABLE customers ALTER notes SET STORAGE EXTERNAL;
CREATE TABLE orders (
  day date, id numeric(6), customer int, total numeric(12, 2), rate numeric, weight numeric,
  placed timestamp, packed timestamp(3), paid timestamptz, slot time, is_gift boolean, share real,
  token uuid, details jsonb, tags text[], PRIMARY KEY (day, id)
);
CREATE PUBLICATION dbz_publication FOR TABLE customers, orders;

INSERT INTO customers VALUES (1, 'Ada', 'gold', repeat('x', 2100)), (2, 'Božena', NULL, NULL), (3, 'Cyril', DEFAULT, 'new');
INSERT INTO orders VALUES (
  '2024-02-29', 1, 1, 12.5, 0.000123, 12345678901234567890.123456789, '2024-02-29 10:30:00.123456',
  '2024-02-29 11:00:00.123', '2024-02-29 12:00:00.654321+02', '10:30:00.5', true, 0.1,
  'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{"floor": 3}', '{a,"b c"}'
);
INSERT INTO orders (day, id, customer, total) VALUES ('2024-03-01', 1, 2, 1.28), ('2024-03-01', 2, 3, 7);
