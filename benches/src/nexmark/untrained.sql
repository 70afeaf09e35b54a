-- Two queries over Nexmark's events that are not part of Nexmark, and never train the compiler's profile.
-- Neither Nexmark nor TPC-H has their functions for text, or a running total.

-- contacts: masks the personal data of half of the persons
SELECT id, upper(name) AS name, concat(initcap(city), ', ', state) AS place,
  substring(emailAddress FROM position('@' IN emailAddress) + 1) AS provider,
  lpad(right(creditCard, 4), 16, '*') AS card
FROM person WHERE name LIKE '%a %';

-- turnover: the bid with which the sum of an auction's bids passes a limit
SELECT auction, bidder, price, total
FROM (SELECT auction, bidder, price, sum(price) OVER (PARTITION BY auction ORDER BY _time) AS total
  FROM TIMED(bid, dateTime)) q
WHERE total > 50000000 AND total - price <= 50000000;
