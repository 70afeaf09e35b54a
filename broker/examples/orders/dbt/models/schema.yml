sources:
  - name: shop
    schema: public
    tables:
      - name: orders
        description: The topic with the shop's valid orders.

models:
  - name: order_items
    description: The items of all orders.
    columns:
      - name: cents
        data_tests: [not_null]
      - name: category
        data_tests:
          - relationships:
              arguments:
                to: ref('categories')
                field: category

  - name: department_sales
    description: The revenue and the profit of each department.
    columns:
      - name: department
        data_tests:
          - unique
          - accepted_values:
              arguments:
                values: [media, play, devices, household]

  - name: customer_sales
    description: What each customer has bought so far.
    columns:
      - name: customer
        data_tests: [unique, not_null]

  - name: best_customers
    description: The three customers with the most orders.
