-- A plain view stores nothing. Its query runs whenever it is read.
{{ config(materialized='view') }}

select customer::text as customer, count(*) as orders
from {{ source('shop', 'orders') }}
group by 1
order by 2 desc, 1
limit 3
