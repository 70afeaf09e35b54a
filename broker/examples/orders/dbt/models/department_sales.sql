select
    categories.department,
    count(*) as items,
    round(sum(order_items.cents) / 100, 2) as revenue,
    round(sum(order_items.cents * categories.margin::numeric) / 100, 2) as profit
from {{ ref('order_items') }} as order_items
join {{ ref('categories') }} as categories using (category)
group by categories.department
