-- The pipeline of main.rs: the flights from New York in 2013, per airline and local day.
-- `check.py --sql` compares its results with pandas.

CREATE PIPELINE flights WITH (grace = '1 day', late = 'flights.late', errors = 'flights.rejected') AS
INSERT INTO flights.daily
SELECT carrier, airline, window_start, window_end, count(*) AS flights, sum(distance) AS miles
FROM TUMBLE(
  (SELECT f.carrier, a.name AS airline, f.distance
   FROM TIMED(flights, time_hour) f JOIN TABLE(airlines, read_first => true) a ON f.carrier = a._key),
  _time, INTERVAL '1 day', zone => 'America/New_York')
GROUP BY carrier, airline, window_start, window_end;
