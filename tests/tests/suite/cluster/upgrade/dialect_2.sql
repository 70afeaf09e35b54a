-- Pipelines for the stateful operators that release 1.1 has added. The rules of statements.sql apply.

CREATE PIPELINE table_neighbors AS INSERT INTO table_neighbors
SELECT p.city, count(*) AS c, max(q.age) AS high FROM TABLE(people) p JOIN TABLE(people) q ON p.city = q.city GROUP BY p.city;
CREATE PIPELINE table_above AS INSERT INTO table_above
SELECT age FROM TABLE(people) p WHERE age >= (SELECT avg(age) FROM TABLE(people) q WHERE q.city = p.city);
CREATE PIPELINE table_uninhabited AS INSERT INTO table_uninhabited
SELECT age FROM TABLE(people) p WHERE NOT EXISTS (SELECT 1 FROM TABLE(people) q WHERE q.city = p._key);
CREATE PIPELINE table_framed AS INSERT INTO table_framed
SELECT age, rank() OVER (ORDER BY age) AS place, sum(age) OVER (PARTITION BY city ORDER BY age) AS s FROM TABLE(people);
CREATE PIPELINE table_remainders AS INSERT INTO table_remainders
SELECT age % 7 AS r FROM TABLE(people) EXCEPT SELECT n FROM TABLE(places);
CREATE PIPELINE running AS INSERT INTO running
SELECT id, sum(n) OVER (PARTITION BY who ORDER BY at) AS s, lag(id) OVER (PARTITION BY who ORDER BY at) AS earlier
FROM TIMED(events, at);

-- These rows expire by the wall clock, so the test checks only that they stay.
CREATE PIPELINE table_recent AS INSERT INTO table_recent
SELECT sum(age) AS s FROM TABLE(people, keep => INTERVAL '36000 days') GROUP BY city;

-- Dialect 3 would truncate this division.
CREATE PIPELINE table_thirds AS INSERT INTO table_thirds
SELECT count(*) / 3 AS third FROM events GROUP BY who;
