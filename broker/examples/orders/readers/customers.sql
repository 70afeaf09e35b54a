-- The customers who have spent the most so far.
SELECT _key AS customer, orders, cents FROM TABLE(customers) ORDER BY cents DESC LIMIT 3;
