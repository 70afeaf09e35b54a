select
    customer,
    count(distinct order_id) as orders,
    round(sum(cents) / 100, 2) as revenue
from {{ ref('order_items') }}
group by customer
