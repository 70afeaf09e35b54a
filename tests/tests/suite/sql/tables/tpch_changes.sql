-- One round of changes; $ is its number. First the refreshes: new orders, and deleted ones.
INSERT INTO orders SELECT * FROM all_orders WHERE o_orderkey % 23 = $;
INSERT INTO lineitem SELECT * FROM all_lineitem WHERE l_orderkey % 23 = $;
DELETE FROM orders WHERE o_orderkey % 19 = $;
DELETE FROM lineitem WHERE l_orderkey % 19 = $;
-- The updates prefer the values that the queries select, so that each has rows at a small scale.
UPDATE region SET r_name = (ARRAY['EUROPE', 'ASIA', 'AMERICA'])[1 + $ % 3] WHERE r_regionkey IN (0, 4);
UPDATE nation SET n_regionkey = (n_regionkey + 1) % 5 WHERE n_nationkey > 8 AND n_nationkey % 3 = $ % 3;
UPDATE supplier SET s_nationkey = (ARRAY[2, 3, 6, 7, 8, 20])[1 + (s_suppkey + $) % 6], s_acctbal = s_acctbal + 1,
  s_comment = CASE s_suppkey % 7 WHEN $ THEN 'Customer Complaints' ELSE 'none' END WHERE s_suppkey % 10 < 8;
UPDATE customer SET c_nationkey = (ARRAY[2, 6, 7, 8])[1 + c_custkey / 3 % 4], c_acctbal = c_acctbal + 500.25,
  c_mktsegment = 'BUILDING' WHERE c_custkey % 3 = $ % 3;
UPDATE part SET p_size = 15, p_type = 'SMALL PLATED BRASS', p_name = 'forest green' WHERE p_partkey % 17 = $;
UPDATE part SET p_type = 'ECONOMY ANODIZED STEEL', p_brand = 'Brand#23', p_container = 'MED BOX', p_size = 9
  WHERE p_partkey % 7 = $;
UPDATE partsupp SET ps_supplycost = ps_supplycost / 2, ps_availqty = ps_availqty / 3
  WHERE (ps_partkey + ps_suppkey) % 13 = $;
DELETE FROM partsupp WHERE (ps_partkey + ps_suppkey) % 41 = $;
UPDATE orders SET o_custkey = o_custkey + 3, o_orderdate = o_orderdate - 200 WHERE o_orderkey % 11 = $;
UPDATE lineitem SET l_quantity = l_quantity + 40, l_discount = 0.06 WHERE l_orderkey % 37 = $;
UPDATE lineitem SET l_shipmode = 'AIR', l_shipinstruct = 'DELIVER IN PERSON', l_quantity = 15,
  l_receiptdate = l_commitdate WHERE (l_orderkey + l_linenumber) % 29 = $;
