# It reads the same variables as psql.
vltava:
  target: default
  outputs:
    default:
      type: postgres
      host: "{{ env_var('PGHOST', '127.0.0.1') }}"
      port: "{{ env_var('PGPORT', '5433') | int }}"
      user: "{{ env_var('PGUSER', 'dbt') }}"
      password: "{{ env_var('PGPASSWORD', '') }}"
      dbname: vltava
      schema: public
      threads: 4
