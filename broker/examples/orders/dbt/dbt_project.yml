# A live model of the shop's sales. docs/develop/dbt.md shows how to build it.
name: shop
profile: vltava

models:
  shop:
    +materialized: materialized_view

flags:
  send_anonymous_usage_stats: false
