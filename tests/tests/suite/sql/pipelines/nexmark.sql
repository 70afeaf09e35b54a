-- The queries of benches/src/nexmark/queries.sql for PostgreSQL. `at` is "dateTime" as an instant.
-- The word `table` marks those whose result is a table in a pipeline.

-- q0:
SELECT auction, bidder, price, "dateTime", extra FROM bid;

-- q1:
SELECT auction, bidder, 0.908 * price AS price, "dateTime", extra FROM bid;

-- q2:
SELECT auction, price FROM bid WHERE mod(auction, 123) = 0;

-- q3: table
SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');

-- q4: table
SELECT category, avg(highest) AS average FROM (
  SELECT max(b.price) AS highest, a.category
  FROM auction a JOIN bid b ON a.id = b.auction AND b.at BETWEEN a.at AND a.expires::timestamptz
  GROUP BY a.id, a.category) q
GROUP BY category;

-- q5:
WITH counts AS (
  SELECT auction, count(*) AS num, bin(2, at) - step * INTERVAL '2 seconds' AS start
  FROM bid, generate_series(0, 4) step GROUP BY auction, start)
SELECT c.auction, c.num FROM counts c
JOIN (SELECT max(num) AS num, start FROM counts GROUP BY start) m ON c.start = m.start AND c.num >= m.num;

-- q7:
SELECT b.auction, b.price, b.bidder, b."dateTime", b.extra FROM bid b
JOIN (SELECT max(price) AS price, bin(10, at) AS start FROM bid GROUP BY start) m
ON b.price = m.price AND b.at BETWEEN m.start AND m.start + INTERVAL '10 seconds';

-- q8:
SELECT p.id, p.name, p.starttime
FROM (SELECT DISTINCT id, name, bin(10, at) AS starttime FROM person) p
JOIN (SELECT DISTINCT seller, bin(10, at) AS starttime FROM auction) a
ON p.id = a.seller AND p.starttime = a.starttime;

-- q9: table
SELECT id, "itemName", description, "initialBid", reserve, "dateTime", expires, seller, category, extra,
  auction, bidder, price, bid_time, bid_extra
FROM (
  SELECT a.id, a."itemName", a.description, a."initialBid", a.reserve, a."dateTime", a.expires, a.seller,
    a.category, a.extra, b.auction, b.bidder, b.price, b."dateTime" AS bid_time, b.extra AS bid_extra,
    row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b."dateTime") AS place
  FROM auction a JOIN bid b ON a.id = b.auction AND b.at BETWEEN a.at AND a.expires::timestamptz) q
WHERE place <= 1;

-- q10:
SELECT auction, bidder, price, "dateTime", extra,
  to_char(at, 'YYYY-MM-DD') AS dt, to_char(at, 'HH24:MI') AS hm
FROM bid;

-- q11:
SELECT bidder, count(*) AS bids, min(at) AS starttime, max(at) + INTERVAL '10 seconds' AS endtime
FROM (
  SELECT *, count(*) FILTER (WHERE gap > INTERVAL '10 seconds') OVER (PARTITION BY bidder ORDER BY at) AS n
  FROM (SELECT bidder, at, at - lag(at) OVER (PARTITION BY bidder ORDER BY at) AS gap FROM bid) gaps) q
GROUP BY bidder, n;

-- q12:
SELECT bidder, count(*) AS bids, bin(10, at) AS starttime, bin(10, at) + INTERVAL '10 seconds' AS endtime
FROM bid GROUP BY bidder, bin(10, at);

-- q13:
SELECT b.auction, b.bidder, b.price, b."dateTime", s.label
FROM bid b JOIN side s ON mod(b.auction, 10000) = s.id;

-- q14:
SELECT auction, bidder, 0.908 * price AS price,
  CASE WHEN extract(hour FROM at) BETWEEN 8 AND 18 THEN 'dayTime'
    WHEN extract(hour FROM at) NOT BETWEEN 7 AND 19 THEN 'nightTime'
    ELSE 'otherTime' END AS time_type,
  "dateTime", extra, char_length(extra) - char_length(replace(extra, 'c', '')) AS c_counts
FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15: table
SELECT to_char(at, 'YYYY-MM-DD') AS dt,
  count(*) AS total_bids,
  count(*) FILTER (WHERE price < 10000) AS rank1_bids,
  count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  count(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  count(DISTINCT bidder) AS total_bidders,
  count(DISTINCT bidder) FILTER (WHERE price < 10000) AS rank1_bidders,
  count(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bidders,
  count(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS rank3_bidders,
  count(DISTINCT auction) AS total_auctions,
  count(DISTINCT auction) FILTER (WHERE price < 10000) AS rank1_auctions,
  count(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_auctions,
  count(DISTINCT auction) FILTER (WHERE price >= 1000000) AS rank3_auctions
FROM bid GROUP BY to_char(at, 'YYYY-MM-DD');

-- q16: table
SELECT channel, to_char(at, 'YYYY-MM-DD') AS dt,
  max(to_char(at, 'HH24:MI')) AS hm,
  count(*) AS total_bids,
  count(*) FILTER (WHERE price < 10000) AS rank1_bids,
  count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  count(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  count(DISTINCT bidder) AS total_bidders,
  count(DISTINCT bidder) FILTER (WHERE price < 10000) AS rank1_bidders,
  count(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bidders,
  count(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS rank3_bidders,
  count(DISTINCT auction) AS total_auctions,
  count(DISTINCT auction) FILTER (WHERE price < 10000) AS rank1_auctions,
  count(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_auctions,
  count(DISTINCT auction) FILTER (WHERE price >= 1000000) AS rank3_auctions
FROM bid GROUP BY channel, to_char(at, 'YYYY-MM-DD');

-- q17: table
SELECT auction, to_char(at, 'YYYY-MM-DD') AS dt,
  count(*) AS total_bids,
  count(*) FILTER (WHERE price < 10000) AS rank1_bids,
  count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  count(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  min(price) AS min_price, max(price) AS max_price, avg(price) AS avg_price, sum(price) AS sum_price
FROM bid GROUP BY auction, to_char(at, 'YYYY-MM-DD');

-- q18: table
SELECT auction, bidder, price, channel, url, "dateTime", extra
FROM (SELECT *, row_number() OVER (PARTITION BY bidder, auction ORDER BY "dateTime" DESC) AS place FROM bid) q
WHERE place <= 1;

-- q19: table
SELECT auction, bidder, price, channel, url, "dateTime", extra, place
FROM (SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid) q
WHERE place <= 10;

-- q20:
SELECT b.auction, b.bidder, b.price, b.channel, b.url, b."dateTime", b.extra, a."itemName", a.description,
  a."initialBid", a.reserve, a."dateTime" AS auction_time, a.expires, a.seller, a.category,
  a.extra AS auction_extra
FROM bid b JOIN auction a ON b.auction = a.id
WHERE a.category = 10;

-- q21:
SELECT auction, bidder, price, channel,
  CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2'
    WHEN 'baidu' THEN '3' ELSE (regexp_match(url, '(&|^)channel_id=([^&]*)'))[2] END AS channel_id
FROM bid
WHERE regexp_match(url, '(&|^)channel_id=([^&]*)') IS NOT NULL
  OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22:
SELECT auction, bidder, price, channel,
  split_part(url, '/', 4) AS dir1, split_part(url, '/', 5) AS dir2, split_part(url, '/', 6) AS dir3
FROM bid;
