-- One row for each item of an order. The casts give the fields of the JSON records their types.
select
    orders.id::text as order_id,
    orders.customer::text as customer,
    item ->> 'sku' as sku,
    item ->> 'category' as category,
    (item ->> 'cents')::bigint as cents
from {{ source('shop', 'orders') }} as orders,
    jsonb_array_elements(orders.items) as item
