CREATE TABLE region (r_regionkey int, r_name text, r_comment text, PRIMARY KEY (r_regionkey));
CREATE TABLE nation (n_nationkey int, n_name text, n_regionkey int, n_comment text, PRIMARY KEY (n_nationkey));
CREATE TABLE supplier (s_suppkey int, s_name text, s_address varchar(40), s_nationkey int, s_phone text,
  s_acctbal decimal(15,2), s_comment text, PRIMARY KEY (s_suppkey));
CREATE TABLE customer (c_custkey int, c_name text, c_address varchar(40), c_nationkey int, c_phone text,
  c_acctbal decimal(15,2), c_mktsegment text, c_comment text, PRIMARY KEY (c_custkey));
CREATE TABLE part (p_partkey int, p_name text, p_mfgr text, p_brand text, p_type text, p_size int,
  p_container text, p_retailprice decimal(15,2), p_comment text, PRIMARY KEY (p_partkey));
CREATE TABLE partsupp (ps_partkey int, ps_suppkey int, ps_availqty int, ps_supplycost decimal(15,2),
  ps_comment text, PRIMARY KEY (ps_partkey, ps_suppkey));
CREATE TABLE orders (o_orderkey bigint, o_custkey int, o_orderstatus text, o_totalprice decimal(15,2),
  o_orderdate date, o_orderpriority text, o_clerk text, o_shippriority int, o_comment text,
  PRIMARY KEY (o_orderkey));
CREATE TABLE lineitem (l_orderkey bigint, l_partkey int, l_suppkey int, l_linenumber int,
  l_quantity decimal(15,2), l_extendedprice decimal(15,2), l_discount decimal(15,2), l_tax decimal(15,2),
  l_returnflag text, l_linestatus text, l_shipdate date, l_commitdate date, l_receiptdate date,
  l_shipinstruct text, l_shipmode text, l_comment text, PRIMARY KEY (l_orderkey, l_linenumber));
