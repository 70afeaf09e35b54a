-- The shop of pipeline.rs, in SQL. in_sql.rs checks that both give the same results.
-- docs/develop/sql.md shows how to run it. It needs the topics orders.in and orders.confirmed, and the
-- secret `shop` with the keys for the cards.

-- Emits each valid order once, with its card sealed. If one item fails, the whole order does.
CREATE PIPELINE receive WITH (errors = 'orders.invalid', keep = '10 minutes') AS INSERT INTO orders
WITH checked AS (
  SELECT * FROM "orders.in"
  WHERE CASE WHEN coalesce(card::text, '') !~ '^[0-9]{16}$' THEN reject('card is not a card number')
             WHEN coalesce(id, '') = '' OR coalesce(customer, '') = '' THEN reject('id or customer is empty')
             WHEN coalesce(cardinality(items), 0) = 0 THEN reject('there are no items')
             WHEN cardinality(items) > 1000 THEN reject('there are too many items')
             ELSE true END)
SELECT DISTINCT ON (o.id) o.*, o.id AS _key
FROM SEAL(checked, 'shop', card) o, UNNEST(o.items) AS item
WHERE CASE WHEN coalesce(item.cents, 0) <= 0 THEN reject('an item has no price')
           WHEN item.sku IS NULL OR item.category IS NULL THEN reject('an item has no sku or no category')
           ELSE true END;

-- Routes each item to the topic of its category.
CREATE PIPELINE split AS INSERT INTO "items-of-others"
SELECT item.*, 'items.' || item.category AS _topic FROM orders o, UNNEST(o.items) AS item;

-- Sends orders no faster than the warehouse accepts them.
CREATE PIPELINE ship AS INSERT INTO "orders.to-ship"
SELECT * FROM RATE_LIMIT(orders, 5000, excess => 'orders.later');

-- An order that the warehouse does not confirm is sent again after 30 and 60 seconds, and is an alarm after 90.
-- Confirmations arrive over HTTP, so their keys are JSON strings.
CREATE PIPELINE remind AS INSERT INTO "orders.again"
SELECT o.* FROM orders o LEFT JOIN "orders.confirmed" c
  ON btrim(c._key, '"') = o.id AND c._time BETWEEN o._time AND o._time + INTERVAL '30 seconds'
WHERE c._key IS NULL
UNION ALL
SELECT o.* FROM orders o LEFT JOIN "orders.confirmed" c
  ON btrim(c._key, '"') = o.id AND c._time BETWEEN o._time AND o._time + INTERVAL '60 seconds'
WHERE c._key IS NULL;

CREATE PIPELINE unconfirmed AS INSERT INTO alarms
SELECT 'The warehouse never confirmed ' || o.id || '.' AS text
FROM orders o LEFT JOIN "orders.confirmed" c
  ON btrim(c._key, '"') = o.id AND c._time BETWEEN o._time AND o._time + INTERVAL '90 seconds'
WHERE c._key IS NULL;

-- The revenue per minute and category in cents, final ten seconds after the minute.
CREATE PIPELINE revenue WITH (grace = '10 seconds', late = 'items.late') AS INSERT INTO revenue
SELECT item.category, (extract(epoch FROM window_start) * 1000)::bigint AS minute, sum(item.cents) AS cents
FROM TUMBLE(orders, _time, INTERVAL '1 minute') o, UNNEST(o.items) AS item
GROUP BY item.category, window_start;

-- The price of each order. Its items have the same time, so they meet in one window.
CREATE PIPELINE priced WITH (grace = '10 seconds') AS INSERT INTO "orders.priced"
SELECT o.id, o.customer, o.card_token, count(*) AS items, sum(item.cents) AS cents
FROM TUMBLE(orders, _time, INTERVAL '1 second') o, UNNEST(o.items) AS item
GROUP BY o.id, o.customer, o.card_token, window_start;

-- What each customer has bought so far.
CREATE PIPELINE customers AS INSERT INTO customers
SELECT count(*) AS orders, sum(items) AS items, sum(cents) AS cents FROM "orders.priced" GROUP BY customer;

-- Detects a tiny payment that is followed by three large ones within ten minutes.
CREATE PIPELINE fraud WITH (within = '10 minutes') AS INSERT INTO alarms
SELECT 'The card of ' || customer || ' paid a tiny amount, and then ' || div(total, 100) || ' in three orders.' AS text
FROM (SELECT * FROM "orders.priced" WHERE cents < 200 OR cents > 50000) MATCH_RECOGNIZE (
  PARTITION BY card_token ORDER BY _time
  MEASURES LAST(burst.customer) AS customer, sum(burst.cents) AS total
  PATTERN (probe burst{3})
  DEFINE probe AS cents < 200, burst AS cents > 50000);

CREATE PIPELINE quiet AS INSERT INTO alarms
SELECT 'No orders have come for 30 seconds.' AS text FROM SILENCE(orders, 'the shop', INTERVAL '30 seconds');

-- Products that are bought together, and customers that are alike.
CREATE PIPELINE together AS INSERT INTO together
SELECT * FROM ASSOCIATION_RULES(orders, _time, INTERVAL '1 minute', items, item => 'sku');

CREATE PIPELINE alike AS INSERT INTO groups
SELECT * FROM CLUSTERS(
  (SELECT items::numeric / orders AS items_an_order, ln(cents / items) AS price FROM TABLE(customers)),
  items_an_order, price, k => 3);
