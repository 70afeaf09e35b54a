-- Pipelines for the stateful operators in the SQL of release 1.0. Each writes to the topic with its name,
-- which begins with `table_` if the result is a table. The chaos test covers keyed workers and rebuilds.
-- Nothing covers the functions of workers, or a lookup in a table that changes.

-- Groups.
CREATE PIPELINE table_sums AS INSERT INTO table_sums
SELECT count(*) AS c, sum(n) AS s, avg(n) AS a, min(n) AS low, max(n) AS high, stddev(n) AS d, bool_and(n > 0) AS b,
  count(*) FILTER (WHERE n > 2) AS f, array_agg(n) AS ns, string_agg(id, ',') AS ids
FROM events GROUP BY _key;
CREATE PIPELINE table_kinds AS INSERT INTO table_kinds
SELECT count(DISTINCT n) AS c, sum(DISTINCT n) AS s, count(*) AS all_rows FROM events GROUP BY who, n > 2 HAVING count(*) <> 2;
CREATE PIPELINE table_kept WITH (keep = '150 minutes') AS INSERT INTO table_kept
SELECT count(DISTINCT n) AS c, sum(n) AS s FROM TIMED(events, at) GROUP BY who;
CREATE PIPELINE table_twice AS INSERT INTO table_twice
SELECT sum(x) AS s FROM (SELECT who, n AS x FROM events UNION ALL SELECT who, id FROM events) GROUP BY who;
CREATE PIPELINE table_cities AS INSERT INTO table_cities
SELECT count(*) AS c, sum(age) AS s, count(DISTINCT age % 3) AS d FROM TABLE(people) GROUP BY city;
CREATE PIPELINE table_avro WITH (format = 'avro') AS INSERT INTO table_avro
SELECT count(*) AS c FROM events GROUP BY who;
CREATE PIPELINE table_decoded AS INSERT INTO table_decoded
SELECT sum(c) AS s FROM TABLE(table_avro);

-- Windows.
CREATE PIPELINE tumbled AS INSERT INTO tumbled
SELECT window_start, sum(n) AS s, count(DISTINCT n) AS c, sum(DISTINCT n) AS d
FROM TUMBLE(events, at, INTERVAL '3 hours', zone => 'CET-1CEST,M3.5.0,M10.5.0/3') GROUP BY window_start, who;
CREATE PIPELINE tumbled_live WITH (grace = '30 minutes') AS INSERT INTO tumbled_live
SELECT window_start, sum(n) AS s FROM TUMBLE(events, _time, INTERVAL '3 hours') GROUP BY window_start, who;
CREATE PIPELINE hopped AS INSERT INTO hopped
SELECT window_end, sum(n) AS s, count(DISTINCT n) AS c
FROM HOP(events, at, INTERVAL '1 hour', INTERVAL '4 hours') GROUP BY window_end;
CREATE PIPELINE sessions AS INSERT INTO sessions
SELECT window_start, window_end, sum(n) AS s, count(DISTINCT n) AS c
FROM SESSION(events, at, INTERVAL '90 minutes') GROUP BY window_start, who;

-- Joins.
CREATE PIPELINE looked_up AS INSERT INTO looked_up
SELECT e.id, p.land FROM events e LEFT JOIN TABLE(places, read_first => true) p ON e.who = p._key;
CREATE PIPELINE looked_up_by_column AS INSERT INTO looked_up_by_column
SELECT e.id, p.land FROM events e JOIN TABLE(places, read_first => true) p ON e.n = p.n;
CREATE PIPELINE table_located AS INSERT INTO table_located
SELECT p.age, q.age AS other FROM TABLE(people) p LEFT JOIN TABLE(people) q ON p.city = q._key;
CREATE PIPELINE table_both AS INSERT INTO table_both
SELECT e.s, r.c FROM (SELECT who, sum(n) AS s FROM events GROUP BY who) e
FULL JOIN (SELECT who, count(*) AS c FROM replies GROUP BY who) r ON e.who = r.who;
CREATE PIPELINE paired WITH (grace = '10 minutes') AS INSERT INTO paired
SELECT e.id, r.id AS reply FROM events e JOIN replies r
ON r.who = e.who AND r._time BETWEEN e._time - INTERVAL '90 minutes' AND e._time + INTERVAL '210 minutes';
CREATE PIPELINE followed AS INSERT INTO followed
SELECT e.id, f.id AS later FROM events e JOIN events f
ON f.n = e.n AND f.at BETWEEN e.at AND e.at + INTERVAL '210 minutes' AND f.id > e.id AND f.n > 1;
CREATE PIPELINE answered AS INSERT INTO answered
SELECT e.id, r.id AS reply FROM events e FULL JOIN replies r
ON r.who = e.who AND r.at BETWEEN e.at AND e.at + INTERVAL '90 minutes';

-- Duplicates and rankings.
-- A value recurs only in every second round, because it would race with its expiry in the third one.
CREATE PIPELINE firsts WITH (keep = '150 minutes') AS INSERT INTO firsts
SELECT DISTINCT ON (id % 20) id FROM TIMED(events, at);
CREATE PIPELINE different WITH (keep = '1 day') AS INSERT INTO different
SELECT DISTINCT who, n FROM events;
CREATE PIPELINE table_ranked AS INSERT INTO table_ranked
SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY who ORDER BY n DESC, id DESC) AS place FROM events) WHERE place <= 3;
CREATE PIPELINE table_best AS INSERT INTO table_best
SELECT * FROM (SELECT id, row_number() OVER (PARTITION BY n ORDER BY id % 30 DESC, id DESC) AS place FROM events) WHERE place = 1;
CREATE PIPELINE table_oldest AS INSERT INTO table_oldest
SELECT age FROM TABLE(people) ORDER BY age DESC LIMIT 3;

-- Patterns, and the functions in FROM.
CREATE PIPELINE matched WITH (within = '330 minutes') AS INSERT INTO matched
SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY who ORDER BY at
  MEASURES low.id AS low, sum(up.n) AS s, count(*) AS c PATTERN (low up+) DEFINE up AS n >= PREV(n));
CREATE PIPELINE overlapping AS INSERT INTO overlapping
SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY _key
  MEASURES FIRST(x.id) AS first_id, max(x.n) AS high AFTER MATCH SKIP TO NEXT ROW PATTERN (x{3}) DEFINE x AS n >= 0);
CREATE PIPELINE silent AS INSERT INTO silent
SELECT id, _time AS noticed FROM SILENCE(TIMED(events, at), who, INTERVAL '150 minutes');
CREATE PIPELINE limited AS INSERT INTO limited
SELECT id, _time AS released FROM RATE_LIMIT(TIMED(events, at), 1, wait => 100);
CREATE PIPELINE table_clusters AS INSERT INTO table_clusters
SELECT max(records) AS records FROM CLUSTERS(events, n, k => 1, half_life => INTERVAL '1000 days');
CREATE PIPELINE rules AS INSERT INTO rules
WITH baskets AS (SELECT at, items FROM events, UNNEST(ARRAY[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]) AS copy)
SELECT window_start, antecedent, consequent, baskets, all_baskets FROM ASSOCIATION_RULES(baskets, at, INTERVAL '3 hours', items);
