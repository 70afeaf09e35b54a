-- The queries of Nexmark (https://github.com/nexmark/nexmark, Apache License 2.0) in our SQL.
-- A join of two streams needs a limit in time, so q4, q9 and q20 have one of a day, and q3 joins two tables.
-- q6 is missing: it needs avg(…) OVER the last ten rows of a changing table. Flink cannot run it either.

-- q0: pass through
SELECT auction, bidder, price, dateTime, extra FROM bid;

-- q1: currency conversion
SELECT auction, bidder, 0.908 * price AS price, dateTime, extra FROM bid;

-- q2: selection
SELECT auction, price FROM bid WHERE mod(auction, 123) = 0;

-- q3: local item suggestion
SELECT p.name, p.city, p.state, a.id FROM TABLE(auction) a JOIN TABLE(person) p ON a.seller = p._key
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');

-- q4: average price for a category
SELECT category, avg(highest) AS average FROM (
  SELECT max(b.price) AS highest, a.category
  FROM TIMED(auction, dateTime) a JOIN TIMED(bid, dateTime) b ON a.id = b.auction
    AND b._time BETWEEN a._time AND a._time + INTERVAL '1 day' AND b._time <= a.expires::timestamptz
  GROUP BY a.id, a.category) q
GROUP BY category;

-- q5: hot items
WITH counts AS (
  SELECT auction, count(*) AS num, window_end
  FROM HOP(bid, dateTime, INTERVAL '2 seconds', INTERVAL '10 seconds') GROUP BY auction, window_end),
most AS (
  SELECT max(num) AS num, window_end
  FROM TUMBLE((SELECT num FROM counts), _time, INTERVAL '2 seconds') GROUP BY window_end)
SELECT c.auction, c.num FROM counts c JOIN most m ON c.window_end = m.window_end AND c.num = m.num;

-- q7: highest bid
SELECT b.auction, b.price, b.bidder, b.dateTime, b.extra FROM TIMED(bid, dateTime) b
JOIN (SELECT max(price) AS price, window_start FROM TUMBLE(bid, dateTime, INTERVAL '10 seconds')
  GROUP BY window_start) m
ON b.price = m.price AND b._time >= m.window_start
  AND b._time BETWEEN m._time - INTERVAL '10 seconds' AND m._time + INTERVAL '1 millisecond';

-- q8: new users who sell
SELECT p.id, p.name, p.window_start AS starttime
FROM (SELECT id, name, window_start FROM TUMBLE(person, dateTime, INTERVAL '10 seconds')
  GROUP BY id, name, window_start) p
JOIN (SELECT seller, window_start FROM TUMBLE(auction, dateTime, INTERVAL '10 seconds')
  GROUP BY seller, window_start) a
ON p.id = a.seller AND p.window_start = a.window_start;

-- q9: winning bids
SELECT id, itemName, description, initialBid, reserve, dateTime, expires, seller, category, extra,
  auction, bidder, price, bid_time, bid_extra
FROM (
  SELECT a.id, a.itemName, a.description, a.initialBid, a.reserve, a.dateTime, a.expires, a.seller,
    a.category, a.extra, b.auction, b.bidder, b.price, b.dateTime AS bid_time, b.extra AS bid_extra,
    row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.dateTime) AS place
  FROM TIMED(auction, dateTime) a JOIN TIMED(bid, dateTime) b ON a.id = b.auction
    AND b._time BETWEEN a._time AND a._time + INTERVAL '1 day' AND b._time <= a.expires::timestamptz) q
WHERE place <= 1;

-- q10: log by day and minute, to a topic instead of files
SELECT auction, bidder, price, dateTime, extra,
  to_char(dateTime::timestamptz, 'YYYY-MM-DD') AS dt, to_char(dateTime::timestamptz, 'HH24:MI') AS hm
FROM bid;

-- q11: user sessions
SELECT bidder, count(*) AS bids, window_start AS starttime, window_end AS endtime
FROM SESSION(bid, dateTime, INTERVAL '10 seconds') GROUP BY bidder, window_start, window_end;

-- q12: windows in event time, instead of processing time
SELECT bidder, count(*) AS bids, window_start AS starttime, window_end AS endtime
FROM TUMBLE(bid, dateTime, INTERVAL '10 seconds') GROUP BY bidder, window_start, window_end;

-- q13: side input, from a topic instead of a file
SELECT b.auction, b.bidder, b.price, b.dateTime, s.label
FROM bid b JOIN TABLE(side, read_first => true) s ON mod(b.auction, 10000) = s._key;

-- q14: calculation, with replace instead of a user function
SELECT auction, bidder, 0.908 * price AS price,
  CASE WHEN extract(hour FROM dateTime::timestamptz) BETWEEN 8 AND 18 THEN 'dayTime'
    WHEN extract(hour FROM dateTime::timestamptz) NOT BETWEEN 7 AND 19 THEN 'nightTime'
    ELSE 'otherTime' END AS time_type,
  dateTime, extra, char_length(extra) - char_length(replace(extra, 'c', '')) AS c_counts
FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15: bidding statistics
SELECT to_char(dateTime::timestamptz, 'YYYY-MM-DD') AS dt,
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
FROM bid GROUP BY to_char(dateTime::timestamptz, 'YYYY-MM-DD');

-- q16: channel statistics
SELECT channel, to_char(dateTime::timestamptz, 'YYYY-MM-DD') AS dt,
  max(to_char(dateTime::timestamptz, 'HH24:MI')) AS hm,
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
FROM bid GROUP BY channel, to_char(dateTime::timestamptz, 'YYYY-MM-DD');

-- q17: auction statistics
SELECT auction, to_char(dateTime::timestamptz, 'YYYY-MM-DD') AS dt,
  count(*) AS total_bids,
  count(*) FILTER (WHERE price < 10000) AS rank1_bids,
  count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  count(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  min(price) AS min_price, max(price) AS max_price, avg(price) AS avg_price, sum(price) AS sum_price
FROM bid GROUP BY auction, to_char(dateTime::timestamptz, 'YYYY-MM-DD');

-- q18: last bid
SELECT auction, bidder, price, channel, url, dateTime, extra
FROM (SELECT *, row_number() OVER (PARTITION BY bidder, auction ORDER BY dateTime DESC) AS place FROM bid) q
WHERE place <= 1;

-- q19: the ten highest bids of each auction
SELECT auction, bidder, price, channel, url, dateTime, extra, place
FROM (SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid) q
WHERE place <= 10;

-- q20: bids with their auction
SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.dateTime, b.extra, a.itemName, a.description,
  a.initialBid, a.reserve, a.dateTime AS auction_time, a.expires, a.seller, a.category,
  a.extra AS auction_extra
FROM bid b JOIN auction a ON b.auction = a.id
  AND b._time BETWEEN a._time - INTERVAL '1 day' AND a._time + INTERVAL '1 day'
WHERE a.category = 10;

-- q21: channel ids
SELECT auction, bidder, price, channel,
  CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2'
    WHEN 'baidu' THEN '3' ELSE regexp_match(url, '(&|^)channel_id=([^&]*)') ->> 1 END AS channel_id
FROM bid
WHERE url ~ '(&|^)channel_id=([^&]*)'
  OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22: directories of the URL
SELECT auction, bidder, price, channel,
  split_part(url, '/', 4) AS dir1, split_part(url, '/', 5) AS dir2, split_part(url, '/', 6) AS dir3
FROM bid;
