-- Pipelines that have results only in the SQL of release 1.0. The rules of statements.sql apply.

-- These rows expire by the timestamps of later records.
CREATE PIPELINE table_recent AS INSERT INTO table_recent
SELECT sum(age) AS s FROM TABLE(people, keep => INTERVAL '150 minutes') GROUP BY city;
