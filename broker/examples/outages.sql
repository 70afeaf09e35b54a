-- The pipeline of docs/develop/sql.md. It reads the records of requests.csv.
CREATE OR REPLACE PIPELINE outages AS INSERT INTO outages
SELECT path, window_start AS minute, count(*) AS failures
FROM TUMBLE(requests, at, INTERVAL '1 minute')
WHERE status >= 500 GROUP BY path, window_start HAVING count(*) > 1;
