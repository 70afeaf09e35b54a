-- The queries of Nexmark (https://github.com/nexmark/nexmark, Apache License 2.0) for Flink, with the changes
-- that benches/src/nexmark/queries.sql names, except that q3 and q20 keep their joins without a limit in time.
-- After its name, a query whose rows change has its key.

-- q0:
SELECT auction, bidder, price, `dateTime`, extra FROM bid;

-- q1:
SELECT auction, bidder, 0.908 * price AS price, `dateTime`, extra FROM bid;

-- q2:
SELECT auction, price FROM bid WHERE mod(auction, 123) = 0;

-- q3:
SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');

-- q4: category
SELECT category, avg(highest) AS average FROM (
  SELECT max(b.price) AS highest, a.category
  FROM auction a JOIN bid b ON a.id = b.auction
    AND b.`dateTime` BETWEEN a.`dateTime` AND a.`dateTime` + INTERVAL '1' DAY AND b.`dateTime` <= a.expires
  GROUP BY a.id, a.category) q
GROUP BY category;

-- q5:
WITH counts AS (
  SELECT auction, count(*) AS num, window_start AS starttime, window_end AS endtime
  FROM TABLE(HOP(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY auction, window_start, window_end)
SELECT c.auction, c.num FROM counts c
JOIN (SELECT max(num) AS num, starttime, endtime FROM counts GROUP BY starttime, endtime) m
  ON c.starttime = m.starttime AND c.endtime = m.endtime AND c.num >= m.num;

-- q7:
SELECT b.auction, b.price, b.bidder, b.`dateTime`, b.extra FROM bid b
JOIN (SELECT max(price) AS price, window_time
  FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end, window_time) m
ON b.price = m.price
  AND b.`dateTime` BETWEEN m.window_time - INTERVAL '9.999' SECOND AND m.window_time + INTERVAL '0.001' SECOND;

-- q8:
SELECT p.id, p.name, p.starttime
FROM (SELECT id, name, window_start AS starttime, window_end AS endtime
  FROM TABLE(TUMBLE(TABLE person, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
  GROUP BY id, name, window_start, window_end) p
JOIN (SELECT seller, window_start AS starttime, window_end AS endtime
  FROM TABLE(TUMBLE(TABLE auction, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
  GROUP BY seller, window_start, window_end) a
ON p.id = a.seller AND p.starttime = a.starttime AND p.endtime = a.endtime;

-- q9: id
SELECT id, `itemName`, description, `initialBid`, reserve, `dateTime`, expires, seller, category, extra,
  auction, bidder, price, bid_time, bid_extra
FROM (
  SELECT a.id, a.`itemName`, a.description, a.`initialBid`, a.reserve, a.`dateTime`, a.expires, a.seller,
    a.category, a.extra, b.auction, b.bidder, b.price, CAST(b.`dateTime` AS TIMESTAMP(3)) AS bid_time,
    b.extra AS bid_extra,
    row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.`dateTime`) AS place
  FROM auction a JOIN bid b ON a.id = b.auction
    AND b.`dateTime` BETWEEN a.`dateTime` AND a.`dateTime` + INTERVAL '1' DAY AND b.`dateTime` <= a.expires) q
WHERE place <= 1;

-- q10:
SELECT auction, bidder, price, `dateTime`, extra,
  DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS dt, DATE_FORMAT(`dateTime`, 'HH:mm') AS hm
FROM bid;

-- q11:
SELECT bidder, count(*) AS bids, SESSION_START(`dateTime`, INTERVAL '10' SECOND) AS starttime,
  SESSION_END(`dateTime`, INTERVAL '10' SECOND) AS endtime
FROM bid GROUP BY bidder, SESSION(`dateTime`, INTERVAL '10' SECOND);

-- q12:
SELECT bidder, count(*) AS bids, window_start AS starttime, window_end AS endtime
FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
GROUP BY bidder, window_start, window_end;

-- q13:
SELECT b.auction, b.bidder, b.price, b.`dateTime`, s.label
FROM bid b JOIN side FOR SYSTEM_TIME AS OF b.`dateTime` AS s
ON CAST(mod(b.auction, 10000) AS STRING) = s.id;

-- q14:
SELECT auction, bidder, 0.908 * price AS price,
  CASE WHEN extract(hour FROM `dateTime`) BETWEEN 8 AND 18 THEN 'dayTime'
    WHEN extract(hour FROM `dateTime`) NOT BETWEEN 7 AND 19 THEN 'nightTime'
    ELSE 'otherTime' END AS time_type,
  `dateTime`, extra, char_length(extra) - char_length(replace(extra, 'c', '')) AS c_counts
FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15: dt
SELECT DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS dt,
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
FROM bid GROUP BY DATE_FORMAT(`dateTime`, 'yyyy-MM-dd');

-- q16: channel,dt
SELECT channel, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS dt,
  max(DATE_FORMAT(`dateTime`, 'HH:mm')) AS hm,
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
FROM bid GROUP BY channel, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd');

-- q17: auction,dt
SELECT auction, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd') AS dt,
  count(*) AS total_bids,
  count(*) FILTER (WHERE price < 10000) AS rank1_bids,
  count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  count(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  min(price) AS min_price, max(price) AS max_price, avg(price) AS avg_price, sum(price) AS sum_price
FROM bid GROUP BY auction, DATE_FORMAT(`dateTime`, 'yyyy-MM-dd');

-- q18: bidder,auction
SELECT auction, bidder, price, channel, url, `dateTime`, extra
FROM (SELECT *, row_number() OVER (PARTITION BY bidder, auction ORDER BY `dateTime` DESC) AS place FROM bid) q
WHERE place <= 1;

-- q19: auction,place
SELECT auction, bidder, price, channel, url, `dateTime`, extra, place
FROM (SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid) q
WHERE place <= 10;

-- q20:
SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.`dateTime`, b.extra, a.`itemName`, a.description,
  a.`initialBid`, a.reserve, a.`dateTime` AS auction_time, a.expires, a.seller, a.category,
  a.extra AS auction_extra
FROM bid b JOIN auction a ON b.auction = a.id
WHERE a.category = 10;

-- q21:
SELECT auction, bidder, price, channel,
  CASE lower(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' WHEN 'facebook' THEN '2'
    WHEN 'baidu' THEN '3' ELSE REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) END AS channel_id
FROM bid
WHERE REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) IS NOT NULL
  OR lower(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22:
SELECT auction, bidder, price, channel,
  SPLIT_INDEX(url, '/', 3) AS dir1, SPLIT_INDEX(url, '/', 4) AS dir2, SPLIT_INDEX(url, '/', 5) AS dir3
FROM bid;

-- The remaining queries are those of benches/src/nexmark/untrained.sql.

-- contacts:
SELECT id, upper(name) AS name, concat(initcap(city), ', ', state) AS place,
  substring(`emailAddress` FROM position('@' IN `emailAddress`) + 1) AS provider,
  lpad(right(`creditCard`, 4), 16, '*') AS card
FROM person WHERE name LIKE '%a %';

-- turnover:
SELECT auction, bidder, price, total
FROM (SELECT auction, bidder, price, sum(price) OVER (PARTITION BY auction ORDER BY `dateTime`) AS total
  FROM bid) q
WHERE total > 50000000 AND total - price <= 50000000;
