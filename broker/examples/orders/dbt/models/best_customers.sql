-- A plain view stores nothing. Its query runs whenever it is read.
{{ config(materialized='view') }}

select customer, revenue
from {{ ref('customer_sales') }}
order by revenue desc, customer
limit 3
